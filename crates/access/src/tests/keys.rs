//! Clients that sign with an access key.

use std::fs;
use std::sync::Arc;

use tempfile::NamedTempFile;
use trine_gateway::{Credentials, Gateway, Signed};
use trine_settings::Secret;
use trine_tls::Proof;

use super::{Behind, access};
use crate::{Access, Authorizer, Keys};

const LINE: &str = "billing KEY1 sesame-sesame-sesame\n";

fn shown(key: &str, is_right: bool) -> Credentials<'_> {
    let signed = Signed { key, check: if is_right { &|_| Ok(()) } else { &|_| Err("wrong".to_owned()) } };
    Credentials { proof: &Proof::InClear, name: None, secret: None, signed: Some(signed) }
}

#[test]
fn only_a_right_signature_of_a_known_key_is_an_identity() {
    for (access, want) in [
        (access("enforce", &[]), ["billing", "refused", "refused"]),
        (access("observe", &[]), ["billing", "anyone", "anyone"]),
    ] {
        access.replace_keys(Keys::parse(LINE).unwrap());
        let authorizer = Authorizer::new(Behind::default(), Some(access));
        let who = |shown| {
            authorizer
                .admit(&shown)
                .map_or("refused".to_owned(), |client| client.unwrap().client_permissions().identity)
        };
        assert_eq!([shown("KEY1", true), shown("KEY1", false), shown("KEY2", true)].map(who), want);
        assert_eq!(authorizer.memory_for(&shown("KEY2", true)).is_err(), want[2] == "refused");
    }
}

#[test]
fn each_file_changes_although_the_other_has_a_mistake() {
    let [rules, keys] = [(); 2].map(|()| NamedTempFile::new().unwrap());
    let write = |of_rules: &str, of_keys: &str| fs::write(&rules, of_rules).and(fs::write(&keys, of_keys)).unwrap();
    write("[identity.a]", LINE);
    let access = Access::open(rules.path().into(), Secret::default()).unwrap();
    let access = Arc::new(access.with_keys(Some(keys.path().into())).unwrap());
    let client =
        Authorizer::new(Behind::default(), Some(Arc::clone(&access))).admit(&shown("KEY1", true)).unwrap().unwrap();
    let mut seen = (None, None);
    let mut poll = || (access.poll(&mut seen.0).ok(), access.poll_keys(&mut seen.1).ok());
    write("[identity.billing]", "billing KEY1");
    assert_eq!([poll(), poll()], [(Some(false), None), (Some(true), None)]);
    assert_eq!(client.review(false), Ok(()));
    write("[", &LINE.replace("sesame", "barley"));
    assert_eq!([poll(), poll(), poll()], [(None, Some(false)), (None, Some(true)), (None, Some(false))]);
    assert!(client.review(false).unwrap_err().message.contains("revoked"));
}

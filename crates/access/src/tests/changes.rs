//! Credentials as they are saved, and what a change of the file leaves of an admitted client.

use std::path::PathBuf;
use std::sync::Arc;

use trine_gateway::{Credentials, Gateway};
use trine_protocol::ErrorCode;
use trine_protocol::needs::{Action, Need};
use trine_settings::Secret;
use trine_tls::Proof;

use super::{Behind, rules};
use crate::{Access, Authorizer, Digest, Rules};

fn admit(access: &Arc<Access>, proof: &Proof, secret: &str) -> Option<Authorizer<Behind>> {
    let shown = Credentials { proof, name: None, secret: Some(secret.as_bytes()), signed: None };
    Authorizer::new(Behind::default(), Some(Arc::clone(access))).admit(&shown).ok().flatten()
}

fn access(own: &str, rules: Rules) -> Arc<Access> {
    Arc::new(Access::new(PathBuf::new(), Secret::from(own.to_owned()), rules))
}

#[test]
fn invisible_characters_around_a_token_or_the_secret_do_not_count() {
    let file = format!("[identity.a]\ntokens = [\"{}\", \"{}\"]", Digest::of(b"token"), Digest::of(b"exact\n"));
    let access = access("sesame\n", Rules::parse(&file).unwrap());
    for secret in ["token", "\u{feff}token \r\n", "exact\n", "sesame", "sesame\n", " sesame\r"] {
        let client = admit(&access, &Proof::Nothing, secret).expect(secret);
        assert_eq!(client.review(false), Ok(()), "{secret:?}");
    }
    for secret in ["to ken", "token\nmore", "\n"] {
        assert!(admit(&access, &Proof::Nothing, secret).is_none(), "{secret:?}");
    }
}

#[test]
fn a_blank_token_is_nobodys_even_if_the_file_lists_it() {
    let file = format!("[identity.a]\ntokens = [\"{}\", \"{}\"]", Digest::of(b""), Digest::of(b"\n"));
    let access = access("sesame", Rules::parse(&file).unwrap());
    for secret in ["", "\n"] {
        let admitted = admit(&access, &Proof::Nothing, secret);
        assert!(admitted.is_none_or(|client| client.identity() == "anyone"), "{secret:?}");
    }
}

#[test]
fn whoever_was_only_tolerated_leaves_when_the_file_is_enforced() {
    let access = access("", rules("observe", "billing", &[]));
    let clients =
        [(Proof::Nothing, "token"), (Proof::Nothing, ""), (Proof::InClear, "token"), (Proof::Nothing, "wrong")];
    let clients = clients.map(|(proof, secret)| admit(&access, &proof, secret).unwrap());
    assert!(clients.iter().all(|client| client.review(false).is_ok()));
    access.replace(rules("enforce", "billing", &[]));
    assert_eq!(clients.map(|client| client.review(false).is_ok()), [true, true, false, false]);
}

#[test]
fn copies_end_with_any_permission_that_they_needed() {
    let all = ["cache:* a/*", "cache:read,copy price"];
    for (mode, may, stay) in [
        ("enforce", &["cache:read,copy *"][..], true),
        ("enforce", &["cache:read,copy a/*", "cache:* price", "queue:* *"], true),
        ("enforce", &["cache:* a/*"], false),
        ("enforce", &["cache:* a/b*", "cache:* price"], false),
        ("enforce", &["cache:* a/*", "cache:copy price"], false),
        ("enforce", &["cache:* a/*", "cache:read price"], false),
        ("observe", &[], true),
    ] {
        let owned = |may: &[&str]| may.iter().map(ToString::to_string).collect::<Vec<_>>();
        let access = access("", rules("enforce", "billing", &owned(&all)));
        let [with, without] = [(); 2].map(|()| admit(&access, &Proof::Nothing, "token").unwrap());
        access.replace(rules(mode, "billing", &owned(may)));
        assert_eq!(
            with.review(true).map_err(|error| error.code),
            if stay { Ok(()) } else { Err(ErrorCode::Forbidden) },
            "{may:?}"
        );
        assert_eq!(without.review(false), Ok(()));
        access.replace(rules("enforce", "billing", &owned(may)));
        assert_eq!(with.review(true).is_ok(), mode == "enforce", "while the file observed, it could copy any key");
    }
}

#[test]
fn credentials_that_a_certificate_overrides_are_mentioned() {
    let access = access("sesame", rules("enforce", "billing", &[]));
    for (secret, is_mentioned) in [("", false), ("token", false), ("sesame", false), ("wrong", true)] {
        let client = admit(&access, &Proof::Client("billing".into()), secret).unwrap();
        let error = client.permit(&[Need::On(Action::QueueSend, "q")]).unwrap_err();
        let is_noted = access.refusals().refusals.iter().any(|it| it.need.contains("beside its certificate"));
        assert_eq!([error.message.contains("credentials are ignored"), is_noted], [is_mentioned; 2], "{secret}");
    }
}

#[test]
fn everybody_may_know_why_a_file_is_refused_but_no_name_in_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("access.toml");
    std::fs::write(&path, "[identity.payroll]\n").unwrap();
    let access = Access::open(path.clone(), Secret::default()).unwrap();
    std::fs::write(&path, "[identity.payroll]\nmay = [\"queue:take bob's*salary\"]\n").unwrap();
    access.complain(access.poll(&mut None).err());
    assert_eq!(access.complaint().unwrap(), "line 2: '...' has a `*` before its end, where it has no meaning");
    access.complain(None);
    assert_eq!(access.complaint(), None);
}

//! Access keys, with which clients of SQS sign their requests.
//!
//! A signature is an HMAC, so a node needs the secret itself, and not its digest. The keys therefore have a file of
//! their own, with a line `IDENTITY KEY_ID SECRET` for each. No error repeats any part of it, or its path.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use trine_protocol::saved;
use trine_settings::Secret;

use super::file::{ANYONE, check_name, contents};
use super::{Digest, new_token, token};

/// Fewest characters of a secret. Whoever sees one signed request can try secrets without asking a node.
const SECRET_BYTES_MIN: usize = 16;
/// The permissions that the file must not have. Its group may read it, because Kubernetes mounts secrets so.
const FORBIDDEN_MODE: u32 = 0o027;

#[derive(Debug, PartialEq, Eq)]
pub struct Key {
    pub identity: String,
    pub id: String,
    pub secret: Secret,
}

impl Key {
    /// A new key. No character of it needs an escape in a URL.
    ///
    /// # Errors
    /// If the operating system gives no randomness.
    pub fn new(identity: String) -> Result<Self, getrandom::Error> {
        Ok(Self { identity, id: format!("TRINE{:015X}", getrandom::u64()? >> 4), secret: new_token()?.into() })
    }

    /// Checks that an identity of this name can have keys.
    ///
    /// # Errors
    /// One line.
    pub fn check_identity(name: &str) -> Result<(), String> {
        if name == ANYONE || check_name(name).is_err() || token::stands_in(name) {
            return Err(format!("expected an identity other than {ANYONE}: letters, digits and ._- without quotes"));
        }
        Ok(())
    }

    fn of_words(words: &[&str]) -> Result<Self, String> {
        let &[identity, id, secret] = words else {
            return Err("expected IDENTITY KEY_ID SECRET with spaces between, as `trine access key` prints it".into());
        };
        Self::check_identity(identity)?;
        if !id.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit()) {
            return Err("expected a key id of capital letters and digits, without quotes".into());
        }
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_/+=".contains(&byte);
        if secret.len() < SECRET_BYTES_MIN || !secret.bytes().all(fits) {
            return Err(format!(
                "expected a secret of {SECRET_BYTES_MIN} or more letters, digits and -_/+= without quotes"
            ));
        }
        Ok(Self { identity: identity.into(), id: id.into(), secret: secret.to_owned().into() })
    }
}

/// The keys of a valid file, by their ids.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Keys(pub BTreeMap<String, Arc<Key>>);

impl Keys {
    /// Reads a file. An empty one is valid, so that the last key can be revoked.
    ///
    /// # Errors
    /// One line, which everybody may read.
    pub fn read(path: &Path) -> Result<Self, String> {
        let read = || match path.metadata().map_err(|error| error.to_string())? {
            file if !file.is_file() => Err("expected an ordinary file, which can be read again".to_owned()),
            file if file.permissions().mode() & FORBIDDEN_MODE != 0 => {
                Err("other users have access to the file: run chmod 600 on it".to_owned())
            }
            _ => Self::parse(&contents(path)?),
        };
        read().map_err(|why| format!("--access-keys: {why}"))
    }

    /// Reads the text of a file.
    ///
    /// # Errors
    /// The first mistake, with its line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut keys = BTreeMap::new();
        for (line, number) in text.lines().flat_map(|line| line.split('\r')).map(saved::visible).zip(1..) {
            let words: Vec<_> = line.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
            if words.is_empty() {
                continue;
            }
            let key = Key::of_words(&words).map_err(|why| format!("line {number}: {why}"))?;
            if keys.insert(key.id.clone(), Arc::new(key)).is_some() {
                return Err(format!("line {number}: an earlier line has this key id already"));
            }
        }
        Ok(Self(keys))
    }

    /// The digest of the ids and their identities. Every client may read it, so the secrets are no part of it.
    pub fn digest(&self) -> Digest {
        Digest::of(String::from_iter(self.0.values().flat_map(|key| [&key.identity, " ", &key.id, "\n"])).as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;

    const LINE: &str = "billing KEY1 sesame/sesame+sesame";

    #[test]
    fn a_file_is_read_as_editors_save_it_unless_others_can_read_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(Keys::read(file.path()), Ok(Keys::default()));
        let text = format!("\u{feff}# ours\r\n\r\n # old\r {}\u{a0} # since May\r\n\u{1a}", LINE.replace(' ', "\t "));
        for bytes in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
            fs::write(&file, bytes).unwrap();
            let keys = Keys::read(file.path()).unwrap();
            assert_eq!(keys.0["KEY1"].secret.reveal(), "sesame/sesame+sesame");
            assert!(!format!("{keys:?}").contains("sesame"));
        }
        for (mode, is_refused) in [(0o440, false), (0o644, true), (0o660, true)] {
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            assert_eq!(Keys::read(file.path()).is_err_and(|why| why.contains("chmod 600")), is_refused, "{mode:o}");
        }
    }

    #[test]
    fn a_mistake_has_its_line_and_repeats_nothing() {
        for (line, words) in [
            (LINE, "this key id already"),
            ("KEY2:sesame-sesame-sesame", "IDENTITY KEY_ID SECRET"),
            ("billing sesame-sesame-sesame KEY2", "capital letters"),
            ("sesame/sesame+sesame KEY2 billing", "an identity"),
            ("anyone KEY2 sesame-sesame-sesame", "other than anyone"),
            ("billing KEY2 \"sesame-sesame-sesame\"", "without quotes"),
            ("billing KEY2 sesame", "16 or more"),
        ] {
            let why = Keys::parse(&format!("{LINE}\r\n\r\n{line}")).unwrap_err();
            assert!(why.starts_with("line 3: ") && why.contains(words) && !why.contains("sesame"), "{why}");
        }
    }
}

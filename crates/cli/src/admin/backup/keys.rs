//! The keys of encrypted backups, which have the format of `age`.
//!
//! `age` draws a key for each file, and stores that key encrypted for each recipient. The writer remembers it in a
//! [`Witness`], and so reads its own file back without any private key. No error quotes a key: it may be a private one.

use std::cell::Cell;
use std::collections::HashSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use age::secrecy::ExposeSecret;
use age::{DecryptError, EncryptError, Encryptor, Identity, IdentityFile, Recipient};
use age_core::format::{FILE_KEY_BYTES, FileKey, Stanza};
use trine_protocol::saved;

use crate::terminal::Failure;

use super::{is_stream, unusable};

const PUBLIC_EXPECTED: &str = "expected a public key such as age1..., which `age-keygen -y KEY_FILE` prints";
const PRIVATE_EXPECTED: &str = "expected the file that `age-keygen` writes, with a line AGE-SECRET-KEY-...";

/// A key that may open a file.
pub(super) type Key = Box<dyn Identity + Send + Sync>;

/// The public keys for which a backup is encrypted. Without any, it is not.
#[derive(Clone, Default)]
pub(super) struct Recipients(Vec<Arc<dyn Recipient + Send + Sync>>);

impl Recipients {
    pub(super) fn read(given: &[String], files: &[PathBuf]) -> Result<Self, Failure> {
        let mut all = Self::default();
        for (key, number) in given.iter().zip(1..) {
            all.add(key.trim(), &format!("--recipient number {number}"))?;
        }
        for file in files {
            for (key, number) in keys_in(file, PUBLIC_EXPECTED)?.iter().zip(1..) {
                all.add(key, &format!("key {number} of {}", file.display()))?;
            }
        }
        // Some kinds of keys do not go together, which should show before the cluster is copied.
        all.seal(io::sink(), |_| Ok(())).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(all)
    }

    #[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
    fn add(&mut self, key: &str, origin: &str) -> Result<(), Failure> {
        match (key.parse::<age::x25519::Recipient>(), key.parse::<age::pq::Recipient>()) {
            (Ok(classic), _) => self.0.push(Arc::new(classic)),
            (_, Ok(post_quantum)) => self.0.push(Arc::new(post_quantum)),
            _ => return Err(Failure::usage(format!("{origin}: {PUBLIC_EXPECTED}"))),
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Passes what `write` writes to `out`, encrypted if there are recipients. Returns the key that opens it.
    pub(super) fn seal(
        &self,
        mut out: impl Write,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<Option<Key>> {
        if self.is_empty() {
            return write(&mut out).map(|()| None);
        }
        let seen = Cell::default();
        let watched: Vec<_> = self.0.iter().map(|key| Watched { recipient: key.as_ref(), seen: &seen }).collect();
        let encryptor = Encryptor::with_recipients(watched.iter().map(|watched| watched as &dyn Recipient));
        let mut sealed = encryptor.map_err(|error| io::Error::other(error.to_string()))?.wrap_output(out)?;
        write(&mut sealed)?;
        sealed.finish()?;
        Ok(Some(Box::new(Witness(seen.get()))))
    }
}

/// A recipient that shows the key of the file.
struct Watched<'a> {
    recipient: &'a dyn Recipient,
    seen: &'a Cell<[u8; FILE_KEY_BYTES]>,
}

impl Recipient for Watched<'_> {
    fn wrap_file_key(&self, key: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        self.seen.set(*key.expose_secret());
        self.recipient.wrap_file_key(key)
    }
}

/// The key of one file. It authenticates the header too, so damage to a recipient's part is found.
struct Witness([u8; FILE_KEY_BYTES]);

impl Identity for Witness {
    fn unwrap_stanza(&self, _: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        Some(Ok(FileKey::new(Box::new(self.0))))
    }
}

/// Reads the private keys in these files.
pub(super) fn identities(files: &[PathBuf]) -> Result<Vec<Key>, Failure> {
    let mut all = Vec::new();
    for file in files {
        let wrong = || Failure::usage(format!("--identity {}: {PRIVATE_EXPECTED}", file.display()));
        let text = keys_in(file, PRIVATE_EXPECTED)?.join("\n");
        let parsed = IdentityFile::from_buffer(text.as_bytes()).map_err(|_| wrong())?;
        all.extend(parsed.into_identities().map_err(|_| wrong())?);
    }
    Ok(all)
}

/// The lines of a file that are no comments. An empty file is an error, or it would turn the encryption off.
fn keys_in(file: &Path, expected: &str) -> Result<Vec<String>, Failure> {
    if file.to_string_lossy().contains("AGE-SECRET-KEY-") {
        return Err(Failure::usage(
            "each of --identity and --recipients-file takes the name of a file, and not the key itself",
        ));
    }
    let file = if is_stream(file) { Path::new("/dev/stdin") } else { file };
    let bytes = saved::decoded(std::fs::read(file).map_err(|error| unusable(file, &error))?);
    let text = saved::visible(&String::from_utf8_lossy(&bytes));
    let keys: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
    if keys.is_empty() {
        return Err(Failure::usage(format!("{} has no key: {expected}", file.display())));
    }
    Ok(keys)
}

//! Fingerprints of commands: a session keeps one for each sequence number, and so detects a number that is reused.
//!
//! From feature level 3 that is a [`digest`] of the whole command. Below, it is a [`Fingerprint`] of a few fields. Both
//! are stored, so their rules never change.

use serde::Serialize;
use trine_protocol::queue::Enqueue;
use trine_protocol::{Command, codec};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::record;

/// Set in every digest, and in no fingerprint.
const DIGEST_BIT: u64 = 1 << 63;

/// The digest of all bytes of a command.
pub fn digest(command: &impl Serialize) -> u64 {
    codec::with_encoded(command, |bytes| xxh3_64(bytes)) | DIGEST_BIT
}

pub fn is_digest(stored: u64) -> bool {
    stored & DIGEST_BIT != 0
}

pub struct Fingerprint(u64);

impl Fingerprint {
    /// Begins with the command's name in lower-case words, such as `ack many`.
    pub fn of(command: Command) -> Self {
        Self::of_name(command.name())
    }

    /// The same for any command of the log, which need not be in the protocol's table.
    pub fn of_name(name: &str) -> Self {
        let (mut words, mut length) = ([0; 64], 0);
        for letter in name.bytes() {
            if letter.is_ascii_uppercase() && length > 0 {
                words[length] = b' ';
                length += 1;
            }
            words[length] = letter.to_ascii_lowercase();
            length += 1;
        }
        Self(0).bytes(&words[..length])
    }

    pub fn text(self, text: &str) -> Self {
        self.bytes(text.as_bytes())
    }

    fn bytes(self, bytes: &[u8]) -> Self {
        Self(xxh3_64_with_seed(bytes, self.0))
    }

    pub fn all(self, value: &impl Serialize) -> Self {
        self.bytes(&record::encode(value))
    }

    pub fn enqueue(self, enqueue: &Enqueue) -> Self {
        let print = self.text(&enqueue.queue).bytes(&enqueue.body);
        match enqueue.options.as_deref() {
            None => print,
            Some(options) => print.text(&options.key).text(&options.tenant).text(&options.dedup_id),
        }
    }

    pub fn finish(self) -> u32 {
        self.0 as u32
    }
}

//! Keeps an old edit from following a newer one through a change of partitions.
//!
//! An *edit* is a job that is sent to replace the one with its unique key. It marks the older jobs with that key as
//! outdated, also those that have left as dead letters. But it finds them only under its own name, and after a change of
//! partitions the key may belong to another name in another group. So a job that returns is checked in two places:
//!
//! ```text
//!   job leaves mail#0 ------------ change of partitions ------------ job returns to mail#2
//!       edits until here mark its trace in mail#0 | edits from here are remembered by mail#2
//! ```
//!
//! # Caveats
//! Where the two cannot tell, the job counts as outdated, and so stays a dead letter:
//! - The partitions have changed twice since it left. Nobody remembers the edits in between.
//! - Its new partition has had edits for more than [`KEYS_MAX`] keys since the change.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use xxhash_rust::xxh3::xxh3_64;

/// The keys that one name remembers, which take 16 KiB. Replicas must agree on it: another number needs a new feature
/// level.
const KEYS_MAX: usize = 4_096;

/// What a queue or a partition remembers of its changes of partitions, and of the edits since the last one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Edits {
    /// The token of the last change that has involved this name; 0 if none has.
    change_token: u64,
    /// Jobs with lower ids are from before the change that preceded that one.
    previous_change_id: Index,
    /// Jobs with lower ids are from before the last change.
    change_id: Index,
    /// The hashes of the keys, in rising order. Empty once they are too many.
    key_hashes: Vec<u32>,
    has_too_many_keys: bool,
    /// The change that has closed this partition, and may yet be refused.
    closing: Option<Closing>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Closing {
    token: u64,
    /// Of how many partitions this was one; 0 if of none.
    partitions: u32,
}

/// Two keys with the same hash only keep a job from returning.
fn hash_of(key: &str) -> u32 {
    xxh3_64(key.as_bytes()) as u32
}

impl Edits {
    pub(super) const NONE: &Self = &Self {
        change_token: 0,
        previous_change_id: 0,
        change_id: 0,
        key_hashes: Vec::new(),
        has_too_many_keys: false,
        closing: None,
    };

    /// Notes a change of partitions in the entry with this id.
    pub(crate) fn note_change(&mut self, token: u64, id: Index) {
        *self = Self { change_token: token, previous_change_id: self.change_id, change_id: id, ..Self::default() };
    }

    /// Notes that a change closes one of so many partitions. It may be closed already, by a change whose node has died.
    pub(crate) fn note_close(&mut self, token: u64, partitions: u32) {
        self.closing.get_or_insert(Closing { token, partitions }).token = token;
    }

    /// Notes that a partition is now one of so many. A change that was refused leaves the number, and does not count.
    pub(crate) fn note_settle(&mut self, partitions: u32, id: Index) {
        if let Some(closing) = self.closing.take().filter(|closing| closing.partitions != partitions) {
            self.note_change(closing.token, id);
        }
    }

    /// Whether an edit of this key may have come since the last change.
    pub(super) fn may_have(&self, key: &str) -> bool {
        self.has_too_many_keys || self.key_hashes.binary_search(&hash_of(key)).is_ok()
    }

    pub(super) fn add(&mut self, key: &str) {
        let hash = hash_of(key);
        if self.key_hashes.len() == KEYS_MAX {
            self.key_hashes = Vec::new();
            self.has_too_many_keys = true;
        } else if let Err(position) = self.key_hashes.binary_search(&hash) {
            self.key_hashes.insert(position, hash);
        }
    }

    /// The token of the last change, unless there were several since the job with this id was here.
    pub(crate) fn only_change_since(&self, id: Index) -> Option<u64> {
        match self.closing {
            // The new partitions may be open already.
            Some(closing) => (id >= self.change_id).then_some(closing.token),
            None => (id >= self.previous_change_id).then_some(self.change_token),
        }
    }

    /// Whether an edit of this key may have come since the change with this token.
    pub(crate) fn may_have_since(&self, token: u64, key: &str) -> bool {
        self.change_token > token || self.may_have(key)
    }
}

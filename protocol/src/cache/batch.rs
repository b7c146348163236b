//! Writes of many keys in one command.

use serde::{Deserialize, Serialize};

use super::{Delete, OnlyIf, Put, Written};
use crate::error::{Error, ErrorCode};
use crate::lock::IfToken;
use crate::needs::Need;
use crate::spec::{Needs, Spec, specs};

/// The content type that marks an evictable value as one that cannot be computed again, such as a login session. A
/// full cache evicts it only if evicting all other evictable values does not free enough space.
pub const EVICT_LAST_CONTENT_TYPE: &str = "application/x-trine-evict-last";

/// Writes and deletes keys. The keys of each group take one log entry, and a majority has them before the answer. No
/// node owns them afterwards. Each write succeeds or fails by itself, unless `atomic` is set. Writes of one key are
/// done in their order.
///
/// Errors: with `atomic`, the error of the first write that fails, and nothing is written; `NotColocated`;
/// `InvalidArgument` if a key is named twice, or for a condition among several writes if Redis is main memory.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WriteKeys {
    /// 1 to [`crate::limits::MULTI_MAX`] writes, with values of [`crate::limits::MULTI_BYTES_MAX`] bytes in total.
    pub writes: Vec<KeyWrite>,
    /// All writes or none, at one instant. Their keys and locks must be in one group.
    #[serde(default)]
    pub atomic: bool,
    /// The values may be evicted when main memory is full. A later write without the mark removes the mark.
    #[serde(default)]
    pub evictable: bool,
}

/// One write of [`WriteKeys`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyWrite {
    /// Writes a value.
    Put(Put),
    /// Deletes a key.
    Delete(Delete),
}

/// Answer to [`WriteKeys`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysWritten {
    /// One result per write, in the order of the request.
    pub results: Vec<Result<Written, Error>>,
}

impl KeyWrite {
    /// The key.
    pub fn key(&self) -> &str {
        match self {
            Self::Put(Put { key, .. }) | Self::Delete(Delete { key, .. }) => key,
        }
    }

    /// The condition that the key must meet.
    pub fn only_if(&self) -> OnlyIf {
        match self {
            Self::Put(Put { only_if, .. }) | Self::Delete(Delete { only_if, .. }) => *only_if,
        }
    }

    /// The lock grant that must be active.
    pub fn if_token(&self) -> Option<&IfToken> {
        match self {
            Self::Put(Put { if_token, .. }) | Self::Delete(Delete { if_token, .. }) => if_token.as_ref(),
        }
    }

    /// The write, unless it is a deletion.
    pub fn put(&self) -> Option<&Put> {
        match self {
            Self::Put(put) => Some(put),
            Self::Delete(_) => None,
        }
    }

    fn check(&self) -> Result<(), Error> {
        let checked = match self {
            Self::Put(put) => put.check(),
            Self::Delete(delete) => delete.check(),
        };
        // Not its index: a client may have split its caller's list. The key is cut, because it may be too long.
        checked.map_err(|error| Error { message: format!("key '{:.64}': {}", self.key(), error.message), ..error })
    }
}

impl From<KeyWrite> for crate::Request {
    fn from(write: KeyWrite) -> Self {
        match write {
            KeyWrite::Put(put) => put.into(),
            KeyWrite::Delete(delete) => delete.into(),
        }
    }
}

/// Checks the number of writes, and that no key is written twice, as one entry requires.
///
/// # Errors
/// `InvalidArgument`.
#[doc(hidden)]
pub fn check_distinct(writes: &[KeyWrite]) -> Result<(), Error> {
    crate::validate::count("writes", writes, 1, crate::limits::MULTI_MAX)?;
    let mut keys: Vec<&str> = writes.iter().map(KeyWrite::key).collect();
    keys.sort_unstable();
    let Some(twice) = keys.windows(2).find(|pair| pair[0] == pair[1]) else { return Ok(()) };
    let what = format!("an atomic batch writes each key once, and this one names '{}' twice", twice[0]);
    Err(Error::new(ErrorCode::InvalidArgument, what))
}

struct Each<'a>(&'a [KeyWrite]);

impl<'a> Needs<'a> for Each<'a> {
    fn visit(self, visit: &mut dyn FnMut(Need<'a>)) {
        for write in self.0 {
            match write {
                KeyWrite::Put(put) => put.each_need(visit),
                KeyWrite::Delete(delete) => delete.each_need(visit),
            }
        }
    }
}

fn value_bytes(writes: &[KeyWrite]) -> usize {
    writes.iter().filter_map(KeyWrite::put).map(|put| put.value.len()).sum()
}

specs! {
    WriteKeys { writes, atomic, evictable } {
        check: [
            count("writes", writes, 1, MULTI_MAX),
            writes.iter().try_for_each(KeyWrite::check),
            at_most("the batch", value_bytes(writes), MULTI_BYTES_MAX),
            if *atomic { check_distinct(writes) } else { Ok(()) },
        ],
        needs: [Each(writes)],
        routing: if *atomic { Names } else { Node },
        class: {
            sends: Sends::Nothing,
            // A batch spans groups, and its client would get a refusal for some of the keys, which it does not retry.
            begins_work: false,
            frees_room: writes.iter().all(|write| write.put().is_none()),
            applies_to_topic: false,
        },
        effect: Effect {
            payload_bytes: value_bytes(writes),
            grows: writes.iter().any(|write| write.put().is_some()).then_some(Growth::Other),
            ..Effect::NONE
        },
    }
}

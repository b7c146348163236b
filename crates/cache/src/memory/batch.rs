//! Writes of many keys in one entry.
//!
//! The log checks their conditions, so the home only has to hold the keys: see `home::batch`. It proposes
//! the entry when no node serves a copy of any of them. A key that still has an owner then is one whose owner is away.

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index, NodeId};
use trine_base::ledger::{Fill, Payer, Table};
use trine_base::record;
use trine_protocol::cache::{KeyWrite, KeysWritten, OnlyIf, Version, WriteKeys, Written};
use trine_protocol::lock::IfToken;
use trine_protocol::{Error, ErrorCode};

use super::{Cell, Clocks, Memory};
use crate::message::Versioned;
use crate::mutation::check_condition;

/// The writes of one group. No key is among them twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// What the client has asked for.
    pub request: WriteKeys,
    /// The node that it has asked.
    pub writer: NodeId,
    /// The bound of main memory at the home, which is a setting and may differ between the replicas. None if the
    /// home has found space for the batch.
    pub bytes_max: Option<u64>,
    /// The places of the writes whose right to fill is over, which only the home knows.
    pub stale_fills: Vec<u16>,
}

impl std::hash::Hash for Batch {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        record::encode(self).hash(hasher);
    }
}

/// The result of a batch, as its session stores it. The errors name no key, which may be long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchDone {
    /// Index of the entry: the epoch of all its values.
    pub epoch: Index,
    /// The number of writes.
    pub writes: u16,
    /// The writes that were not done, by their place.
    pub failed: Vec<(u16, Error)>,
}

impl BatchDone {
    /// Whether the write at this place was done.
    pub fn has_written(&self, place: usize) -> bool {
        self.failed.binary_search_by_key(&place, |(place, _)| usize::from(*place)).is_err()
    }
}

impl From<BatchDone> for KeysWritten {
    fn from(BatchDone { epoch, writes, failed }: BatchDone) -> Self {
        let mut results = vec![Ok(Written { version: Version { epoch, count: 0 } }); writes.into()];
        for (place, error) in failed {
            if let Some(result) = results.get_mut(usize::from(place)) {
                *result = Err(error);
            }
        }
        Self { results }
    }
}

/// The bytes that a write leaves in main memory.
pub(crate) fn size_of(write: &KeyWrite) -> usize {
    write.put().map_or(0, |put| put.key.len() + put.value.len() + put.content_type.len())
}

/// How a write changes the use of main memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Growth {
    /// Bytes that its payer gets.
    pub(crate) more: usize,
    /// Bytes that another payer loses, because the writer takes the whole value over.
    pub(crate) taken: usize,
}

impl Memory {
    /// The growth by a key's new size. A value that is no larger than the old one adds nothing, and keeps its payer.
    pub(crate) fn growth(&self, key: &str, size: usize, payer: &Payer) -> Growth {
        match self.cells.get(key).map(|old| old.parts()).filter(|old| old.has_value()) {
            None => Growth { more: size, taken: 0 },
            Some(old) if size <= old.size() => Growth::default(),
            Some(old) if old.identity() == *payer.identity() => Growth { more: size - old.size(), taken: 0 },
            Some(old) => Growth { more: size, taken: old.size() },
        }
    }

    /// Checks that main memory and the payer's quota have space, and returns how full main memory is.
    pub(crate) fn check_room(&self, payer: &Payer, growth: Growth, bytes_max: usize) -> Result<Fill, Error> {
        let fill = Table::CacheBytes.at(self.bytes - growth.taken, bytes_max);
        if growth.more > 0 {
            self.ledger.check_for(payer, fill, growth.more).map_err(|error| match self.is_backed_by_redis() {
                // Values leave main memory as soon as Redis has them.
                true => Error::new(ErrorCode::Overloaded, error.message).retry_after(1_000),
                false => error,
            })?;
        }
        Ok(fill)
    }

    /// Applies a batch. `check_token` refuses a lock grant that is not active.
    ///
    /// # Errors
    /// Those of the first write that fails, if the batch is atomic.
    pub fn write_batch(
        &mut self,
        at: At,
        batch: &Batch,
        check_token: impl Fn(&IfToken) -> Result<(), Error>,
    ) -> Result<BatchDone, Error> {
        let WriteKeys { writes, atomic, evictable } = &batch.request;
        let payer = self.ledger.payer().clone();
        let bytes_max = batch.bytes_max.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        // Without a bound, a key's old value decides only who pays. That is worth no search if one payer has all values.
        let is_sole_payer = match payer.identity() {
            nobody if nobody.is_nobody() => self.ledger.sum(Table::CacheBytes) == 0,
            identity => self.ledger.of(Table::CacheBytes, identity) == self.bytes as u64,
        };
        let check = |memory: &Self, place: u16, write: &KeyWrite, before: Growth| {
            if batch.stale_fills.contains(&place) {
                let what = "the right to fill the key is over: it has expired, or somebody wrote the key";
                return Err(Error::new(ErrorCode::StaleFill, what));
            }
            memory.check_condition(at, write)?;
            write.if_token().map_or(Ok(()), &check_token)?;
            let own = match bytes_max {
                None if is_sole_payer => Growth { more: size_of(write), taken: 0 },
                _ => memory.growth(write.key(), size_of(write), &payer),
            };
            let all = Growth { more: before.more + own.more, taken: before.taken + own.taken };
            if let Some(bytes_max) = bytes_max {
                memory.check_room(&payer, all, bytes_max).map_err(|error| match before.more {
                    0 => error,
                    _ => Error {
                        message: format!("the batch needs {} bytes up to this key, {}", all.more, error.message),
                        ..error
                    },
                })?;
            }
            Ok((own, all))
        };
        let is_atomic = *atomic && !bugs::has(Bug::AtomicBatchHalfWritten);
        let mut growths = Vec::new();
        if is_atomic {
            let mut all = Growth::default();
            for (place, write) in (0..).zip(writes) {
                let checked = check(self, place, write, all).map_err(|error| naming(write, error))?;
                growths.push(checked.0);
                all = checked.1;
            }
        }
        let mut failed = Vec::new();
        for (place, write) in (0..).zip(writes) {
            let checked = growths.get(usize::from(place)).copied();
            match checked.map_or_else(|| check(self, place, write, Growth::default()).map(|(own, _)| own), Ok) {
                Ok(growth) => self.write_one(at, write, batch.writer, *evictable, growth),
                Err(error) if *atomic => return Err(naming(write, error)),
                Err(error) => failed.push((place, error)),
            }
        }
        Ok(BatchDone { epoch: at.index, writes: writes.len() as u16, failed })
    }

    fn check_condition(&self, at: At, write: &KeyWrite) -> Result<(), Error> {
        if write.only_if() == OnlyIf::Anything {
            return Ok(());
        }
        if self.is_backed_by_redis() {
            let what = "a batch cannot check a condition while Redis is main memory: send the write by itself";
            return Err(Error::new(ErrorCode::InvalidArgument, what));
        }
        if let Some(owner) = self.owner(write.key()) {
            let what = format!("{} has the newest value of the key and is away", owner.node);
            return Err(Error::new(ErrorCode::OwnerAway, what).with_hint(owner.node.as_str()).retry_after(1_000));
        }
        // The value may have expired while the batch waited for its other keys.
        let now = Clocks { log_ms: at.log_ms, elapsed_ms: at.elapsed_ms, uncounted_ms: 0 };
        let has_expired = |expires_ms| self.counts_outages && now.is_past(expires_ms);
        let version = self
            .summary(write.key())
            .filter(|cell| cell.has_value && !has_expired(cell.expires_ms))
            .map(|cell| cell.version);
        check_condition(write.only_if(), &"the key", version)
    }

    fn write_one(&mut self, at: At, write: &KeyWrite, writer: NodeId, evictable: bool, growth: Growth) {
        let mut stored = Versioned::new(Version { epoch: at.index, count: 0 }, None);
        if let Some(put) = write.put() {
            stored.value = Some(put.value.clone());
            stored.content_type.clone_from(&put.content_type);
            stored.expires_ms = self.expiry(at, put.ttl_ms);
        }
        let old = (growth.more == 0).then(|| self.cells.get(write.key())).flatten();
        let identity = old.map_or_else(|| self.ledger.identity(), |old| old.parts().identity());
        let evictable = evictable && stored.value.is_some();
        self.put(write.key(), Cell { identity, evictable, ..Cell::new(stored, writer) });
    }
}

fn naming(write: &KeyWrite, mut error: Error) -> Error {
    error.message = format!("nothing is written, because of key '{}': {}", write.key(), error.message);
    error
}

//! Writes of many keys in one entry.
//!
//! The log checks their conditions, so the home only has to hold the keys: see `home::batch`. It proposes
//! the entry when no node serves a copy of any of them. A key that still has an owner then is one whose owner is away.

use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index, NodeId};
use trine_primitives::ledger::{Fill, Payer, Table};
use trine_primitives::record;
use trine_protocol::cache::{KeyWrite, KeysWritten, OnlyIf, Version, WriteKeys, Written};
use trine_protocol::lock::IfToken;
use trine_protocol::{Error, ErrorCode};

use super::{Cell, Clocks, Memory};
use crate::message::Versioned;
use crate::mutation::{check_condition, is_holders_update};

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
    /// The indexes of the writes whose fill lease is over, which only the home knows.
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
    /// The writes that were not done, by their index in the batch.
    pub failed: Vec<(u16, Error)>,
}

impl BatchDone {
    /// Whether the write at this index was done.
    pub fn has_written(&self, index: usize) -> bool {
        let failure = self.failed.binary_search_by_key(&index, |(failed, _)| usize::from(*failed));
        failure.is_err()
    }
}

impl From<BatchDone> for KeysWritten {
    fn from(BatchDone { epoch, writes, failed }: BatchDone) -> Self {
        let mut results = vec![Ok(Written { version: Version { epoch, count: 0 } }); writes.into()];
        for (index, error) in failed {
            if let Some(result) = results.get_mut(usize::from(index)) {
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
    /// Bytes that are added to its payer's usage.
    pub(crate) more: usize,
    /// Bytes that leave another payer's usage, because the writer takes the whole value over.
    pub(crate) taken: usize,
}

impl Growth {
    fn plus(self, other: Self) -> Self {
        Self { more: self.more + other.more, taken: self.taken + other.taken }
    }
}

impl Memory {
    /// The growth if `payer` gives the key this size. A value that is no larger than the old one adds nothing, and
    /// keeps its payer.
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
        if growth.more == 0 {
            return Ok(fill);
        }
        match self.ledger.check_for(payer, fill, growth.more) {
            Ok(()) => Ok(fill),
            // Values leave main memory as soon as Redis has them, so a retry may succeed.
            Err(error) if self.redis.may_free_space() => {
                Err(Error::new(ErrorCode::Overloaded, error.message).retry_after(1_000))
            }
            Err(error) => Err(error),
        }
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
        // Without a bound, a key's old value decides only who pays. If one payer has all values, that needs no lookup.
        let identity = payer.identity();
        let is_sole_payer = if identity.is_nobody() {
            self.ledger.sum(Table::CacheBytes) == 0
        } else {
            self.ledger.of(Table::CacheBytes, identity) == self.bytes as u64
        };
        // Checks one write and returns its growth. `before` is the growth of the writes that are checked but not
        // applied.
        let check = |memory: &Self, index: u16, write: &KeyWrite, before: Growth| {
            if batch.stale_fills.contains(&index) {
                // Sessions store this text and replicas compare it, so its wording must stay.
                let what = "the right to fill the key is over: it has expired, or somebody wrote the key";
                return Err(Error::new(ErrorCode::StaleFill, what));
            }
            memory.check_condition(at, write)?;
            if let Some(if_token) = write.if_token() {
                check_token(if_token)?;
            }
            let growth = if bytes_max.is_none() && is_sole_payer {
                Growth { more: size_of(write), taken: 0 }
            } else {
                memory.growth(write.key(), size_of(write), &payer)
            };
            let total = before.plus(growth);
            if let Some(bytes_max) = bytes_max
                && let Err(mut error) = memory.check_room(&payer, total, bytes_max)
            {
                if before.more > 0 {
                    error.message = format!("the batch needs {} bytes up to this key, {}", total.more, error.message);
                }
                return Err(error);
            }
            Ok(growth)
        };

        // An atomic batch checks all its writes before it applies the first.
        let mut growths = Vec::new();
        if *atomic && !bugs::has(Bug::AtomicBatchHalfWritten) {
            let mut total = Growth::default();
            for (index, write) in (0..).zip(writes) {
                let growth = check(self, index, write, total).map_err(|error| naming(write, error))?;
                growths.push(growth);
                total = total.plus(growth);
            }
        }

        let mut failed = Vec::new();
        for (index, write) in (0..).zip(writes) {
            let checked = match growths.get(usize::from(index)) {
                Some(growth) => Ok(*growth),
                None => check(self, index, write, Growth::default()),
            };
            match checked {
                Ok(growth) => self.write_one(at, write, batch.writer, *evictable, growth),
                Err(error) if *atomic => return Err(naming(write, error)),
                Err(error) => failed.push((index, error)),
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
        // The home proposes no batch whose condition meets an expired value, but homes of earlier versions did.
        let now = Clocks { log_ms: at.log_ms, elapsed_ms: at.elapsed_ms, uncounted_ms: 0 };
        let has_expired = |expires_ms| self.counts_outages && now.is_past(expires_ms);
        let version = match self.summary(write.key()) {
            Some(cell) if cell.has_value && !has_expired(cell.expires_ms) => Some(cell.version),
            _ => None,
        };
        check_condition(write.only_if(), &"the key", version)
    }

    fn write_one(&mut self, at: At, write: &KeyWrite, writer: NodeId, evictable: bool, growth: Growth) {
        let mut stored = Versioned::new(Version { epoch: at.index, count: 0 }, None);
        if let Some(put) = write.put() {
            stored.value = Some(put.value.clone());
            stored.content_type.clone_from(&put.content_type);
            stored.expires_ms = self.expiry(at, put.ttl_ms);
            if self.keeps_grants
                && put.if_token.is_some()
                && let Some(old) = self.summary(&put.key)
                && is_holders_update(put.if_token.as_ref(), put.ttl_ms, old.expires_ms)
            {
                stored.expires_ms = old.expires_ms;
            }
        }
        // A value that does not grow keeps its payer.
        let identity = if growth.more == 0
            && let Some(old) = self.cells.get(write.key())
        {
            old.parts().identity()
        } else {
            self.ledger.identity()
        };
        let evictable = evictable && stored.value.is_some();
        self.put(write.key(), Cell { identity, evictable, ..Cell::new(stored, writer) });
    }
}

/// Adds to the error of an atomic batch which key has caused it.
fn naming(write: &KeyWrite, mut error: Error) -> Error {
    error.message = format!("nothing is written, because of key '{}': {}", write.key(), error.message);
    error
}

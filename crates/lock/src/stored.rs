//! The records that store the locks of a group.
//!
//! ```text
//! key    'l'  length of the name, u16 big-endian  the name       value  [ [grant...], delayed until ]    a lock that is held or delayed
//! key    'l'  255 'f'  the resource                              value  its highest token, or [ token, identity, time to live, end ]
//! key    'l'  255 'p'  the lock                                  value  [ ending, client, token, left, ended ]
//! key    'l'  255 'w'  ticket, u64 big-endian                    value  [ session, sequence, acquire, since, time limit, silence limit ]
//! ```
//!
//! From feature level 3 the other values may end with the identity that pays.
//!
//! A name has at most 512 bytes, so the length of a name never begins with 255. Wait queues are
//! rebuilt from the waiters. Values are MessagePack arrays: the order of the fields is part of the
//! format, their names are not.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trine_primitives::ledger::{Identity, Table};
use trine_primitives::record::{self, BadRecord, Change, prefix};
use trine_primitives::refusal::check_name;

use super::delay::LeastTime;
use super::fence::KeptFence;
use super::grant::{Grant, Lock, NEVER_MS, StoredGrant};
use super::previous::PreviousGrant;
use super::state::{Due, State};
use super::wait::Waiter;

/// Identifies a record of this module.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Record {
    Lock(Arc<str>),
    Fence(Arc<str>),
    Previous(Arc<str>),
    Waiter(u64),
}

/// Takes the place of a name's length in the keys of other records.
const OTHER: u8 = 255;

/// A [`Lock`] as stored in a record.
#[derive(Serialize, Deserialize)]
struct StoredLock {
    grants: Vec<StoredGrant>,
    delayed_until_ms: u64,
    /// Who pays for the delay. Fields are known by their position, so this one is written whenever the next one is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    delayed_by: Option<Identity>,
    /// See [`State::least_times`]. From feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    least_time: Option<u64>,
    /// See [`LeastTime::ends_elapsed_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    least_time_ends: Option<u64>,
}

impl Record {
    fn key(&self) -> Vec<u8> {
        match self {
            Self::Lock(name) => {
                let name_bytes = u16::try_from(name.len()).expect("the length of a name is bounded");
                [&[prefix::LOCK], name_bytes.to_be_bytes().as_slice(), name.as_bytes()].concat()
            }
            Self::Fence(resource) => [&[prefix::LOCK, OTHER, b'f'], resource.as_bytes()].concat(),
            Self::Previous(lock) => [&[prefix::LOCK, OTHER, b'p'], lock.as_bytes()].concat(),
            Self::Waiter(ticket) => [&[prefix::LOCK, OTHER, b'w'], ticket.to_be_bytes().as_slice()].concat(),
        }
    }

    fn of(key: &[u8]) -> Result<Self, String> {
        let name = |bytes: &[u8]| std::str::from_utf8(bytes).map(Arc::from).map_err(|error| error.to_string());
        match key {
            [prefix::LOCK, OTHER, b'f', resource @ ..] => name(resource).map(Self::Fence),
            [prefix::LOCK, OTHER, b'p', lock @ ..] => name(lock).map(Self::Previous),
            [prefix::LOCK, OTHER, b'w', ticket @ ..] => {
                let ticket = ticket.try_into().map_err(|_| format!("a ticket has 8 bytes, not {}", ticket.len()))?;
                Ok(Self::Waiter(u64::from_be_bytes(ticket)))
            }
            [prefix::LOCK, high, low, lock @ ..] => {
                let name_bytes = usize::from(u16::from_be_bytes([*high, *low]));
                match name_bytes == lock.len() {
                    true => name(lock).map(Self::Lock),
                    false => Err(format!("the key gives a name of {name_bytes} bytes but has {}", lock.len())),
                }
            }
            _ => Err("the key does not consist of 'l', a length and a name".into()),
        }
    }
}

impl State {
    /// Marks a record as changed. Call this before the change.
    pub(super) fn touch(&mut self, record: Record) {
        if !self.dirty.contains_key(&record) {
            let stored = self.value(&record).is_some();
            self.dirty.insert(record, stored);
        }
    }

    /// The value of a record, or None if there is none.
    fn value(&self, record: &Record) -> Option<Vec<u8>> {
        match record {
            Record::Lock(name) => {
                let lock = self.locks.get(name)?;
                let is_there = !lock.grants.is_empty() || lock.delayed_until_ms != 0;
                let grants = lock.grants.iter().map(Grant::stored).collect();
                let least_time = self.least_times.get(name).copied();
                let delayed_by = self.delayed_by.get(name).cloned().or(least_time.map(|_| Identity::default()));
                is_there.then(|| {
                    record::encode(&StoredLock {
                        grants,
                        delayed_until_ms: lock.delayed_until_ms,
                        delayed_by,
                        least_time: least_time.map(|time| time.delay_until_ms),
                        least_time_ends: least_time.and_then(|time| time.ends_elapsed_ms),
                    })
                })
            }
            Record::Fence(resource) => self.fences.get(resource).map(KeptFence::encode),
            Record::Previous(lock) => self.previous_grants.table.get(lock).map(record::encode),
            Record::Waiter(ticket) => self.waiters.table.get(ticket).map(record::encode),
        }
    }

    /// The records that changed since the last call, in key order. A lock that was taken and
    /// released in between leaves no trace.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let dirty = std::mem::take(&mut self.dirty);
        let changed = dirty.into_iter().filter_map(|(record, stored)| {
            let value = self.value(&record);
            (stored || value.is_some()).then(|| Change { key: record.key(), value })
        });
        let mut changes: Vec<Change> = changed.collect();
        record::sort_changes(&mut changes);
        changes
    }

    /// All records, in key order.
    pub fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let locks = self.locks.keys().cloned().map(Record::Lock);
        let fences = self.fences.keys().cloned().map(Record::Fence);
        let previous = self.previous_grants.table.keys().cloned().map(Record::Previous);
        let waiters = self.waiters.table.keys().copied().map(Record::Waiter);
        let all = locks.chain(fences).chain(previous).chain(waiters);
        let mut records: Vec<_> = all.filter_map(|record| Some((record.key(), self.value(&record)?))).collect();
        record::sort_records(&mut records);
        records
    }

    /// Restores one record of [`State::records`]. Call this on a new state, once for each record,
    /// in any order.
    ///
    /// # Errors
    /// If this module cannot have written the record. The state must then be discarded.
    pub fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let bad = |why: String| BadRecord { key: key.to_vec(), why };
        match Record::of(key).map_err(bad)? {
            Record::Lock(name) => self.restore_lock(name, record::decode(key, value)?).map_err(bad)?,
            Record::Fence(resource) => {
                check_name("resource", &resource).map_err(|error| bad(error.message))?;
                if self.fences.contains_key(&resource) {
                    return Err(bad("duplicate resource".into()));
                }
                self.add_fence(resource, KeptFence::decode(key, value)?);
            }
            Record::Previous(lock) => {
                check_name("lock", &lock).map_err(|error| bad(error.message))?;
                self.previous_grants.insert(lock, record::decode::<PreviousGrant>(key, value)?);
            }
            Record::Waiter(ticket) => {
                let waiter: Waiter = record::decode(key, value)?;
                waiter.acquire.check().map_err(|error| bad(error.message))?;
                let twice = self.waiters.table.contains_key(&ticket);
                if twice || ticket == 0 || self.waiters.find_by_command(waiter.session, waiter.sequence).is_some() {
                    return Err(bad(format!("ticket {ticket} is invalid or already in use")));
                }
                // The last entry may have put off this waiter's grant until the next entry. `retries` is not stored, so
                // every wait queue is scanned again.
                for name in waiter.acquire.locks() {
                    self.retries.insert((0, Arc::from(name)));
                }
                self.add_waiter(ticket, waiter);
                self.dirty.clear();
            }
        }
        Ok(())
    }

    fn restore_lock(&mut self, name: Arc<str>, stored: StoredLock) -> Result<(), String> {
        check_name("lock", &name).map_err(|error| error.message)?;
        if self.locks.get(&name).is_some_and(|lock| !lock.grants.is_empty() || lock.delayed_until_ms != 0) {
            return Err("duplicate lock".into());
        }
        if stored.grants.is_empty() && stored.delayed_until_ms == 0 {
            return Err("nobody holds the lock".into());
        }
        if stored.delayed_until_ms != 0 {
            self.deadlines.insert((stored.delayed_until_ms, Due::Delay(Arc::clone(&name))));
            self.charge_delay(&name, &stored.delayed_by.unwrap_or_default());
            if let Some(delay_until_ms) = stored.least_time {
                let least_time = LeastTime { delay_until_ms, ends_elapsed_ms: stored.least_time_ends };
                self.least_times.insert(Arc::clone(&name), least_time);
            }
        }
        let mut lock = Lock { delayed_until_ms: stored.delayed_until_ms, ..Lock::default() };
        for stored in stored.grants {
            check_name("client", &stored.client).map_err(|error| error.message)?;
            let StoredGrant { client, token, granted_ms, deadline_ms, mode, extras } = stored;
            let extras = extras.map(Box::new);
            let grant = Grant { client: client.into(), token, granted_ms, deadline_ms, mode, extras };
            let endless = grant.deadline_ms == NEVER_MS;
            if token == 0
                || endless != (grant.session() != 0)
                || lock.grants.last().is_some_and(|last| last.token > token)
            {
                return Err(format!("token {token} is invalid or out of order"));
            }
            if !lock.admits(mode, &grant.client, grant.identity()) {
                return Err(format!("'{}' cannot hold the lock together with the others", grant.client));
            }
            self.index_grant(&name, &grant);
            self.ledger.add(Table::Locks, grant.identity(), 1);
            lock.grants.push(grant);
        }
        // Its waiters may already have created the lock.
        let restored = self.locks.entry(name).or_default();
        restored.grants = lock.grants;
        restored.delayed_until_ms = lock.delayed_until_ms;
        Ok(())
    }
}

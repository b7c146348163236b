//! Main memory in front of Redis.
//!
//! Main memory then decides only about what Redis may lack: keys that have an owner, and values and absences on their
//! way to Redis. Redis decides about the rest. Whether the group uses Redis is part of the state, so that every replica
//! keeps and forgets the same keys.
//!
//! A value that expires stays here after Redis has it, marked `flushed`: as a reminder to delete it, and for nothing
//! else. The value in Redis may have been replaced since.

use std::collections::BTreeSet;
use std::ops::Bound;

use trine_base::bugs::{self, Bug};
use trine_base::record::{self, Change, prefix};
use trine_protocol::cache::Version;

use super::packed::{Packed, Parts};
use super::{Applied, Cell, Memory, Remove};

/// The record that says that the group uses Redis. It sorts between the generation and the members of the bus.
pub const REDIS_KEY: &[u8] = &[prefix::META, b'm', b'a', b'i', b'n'];

/// Whether the group uses Redis, and what that lacks.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RedisBacking {
    enabled: bool,
    changed: bool,
    /// Keys without an owner whose value Redis lacks.
    values: BTreeSet<(Version, String)>,
    /// Keys without an owner whose deletion Redis lacks.
    deletions: BTreeSet<(Version, String)>,
    /// Values that expire and that Redis has, by time.
    pub(super) expiring: BTreeSet<(u64, String)>,
}

/// The change that Redis may lack. A full Redis refuses values, and takes deletions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lacking {
    /// Its value.
    Value,
    /// Its deletion.
    Deletion,
}

impl RedisBacking {
    fn lacks(&self, is_flushed: bool, is_owned: bool) -> bool {
        self.enabled && !is_owned && !is_flushed
    }

    fn unflushed(&mut self, cell: &Parts<'_>) -> &mut BTreeSet<(Version, String)> {
        if cell.has_value() { &mut self.values } else { &mut self.deletions }
    }

    /// A cell is in main memory now.
    pub(super) fn inserted(&mut self, key: &str, cell: &Parts<'_>, is_owned: bool) {
        if self.lacks(cell.is_flushed(), is_owned) {
            self.unflushed(cell).insert((cell.version, key.to_owned()));
        }
        if cell.is_flushed() {
            self.expiring.insert((cell.expires_ms, key.to_owned()));
        }
    }

    /// A cell is not in main memory any more.
    pub(super) fn removed(&mut self, key: &str, cell: &Parts<'_>, is_owned: bool) {
        if self.lacks(cell.is_flushed(), is_owned) {
            self.unflushed(cell).remove(&(cell.version, key.to_owned()));
        }
        if cell.is_flushed() {
            self.expiring.remove(&(cell.expires_ms, key.to_owned()));
        }
    }

    pub(super) fn record(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        if self.enabled { Some((REDIS_KEY.to_vec(), record::encode(&true))) } else { None }
    }

    pub(super) fn take_change(&mut self) -> Option<Change> {
        if !self.changed {
            return None;
        }
        self.changed = false;
        Some(Change { key: REDIS_KEY.to_vec(), value: Some(record::encode(&true)) })
    }
}

impl Memory {
    /// Whether the group's values are in Redis, and main memory has only what that may lack.
    pub fn is_backed_by_redis(&self) -> bool {
        self.redis.enabled
    }

    /// Cells without an owner that Redis lacks, oldest first, from the one after that version and key.
    pub fn unflushed<'a>(
        &'a self,
        lacking: Lacking,
        after: Option<&(Version, String)>,
    ) -> impl Iterator<Item = (&'a String, Cell)> + use<'a> {
        let keys = match lacking {
            Lacking::Value => &self.redis.values,
            Lacking::Deletion => &self.redis.deletions,
        };
        let from = after.cloned().map_or(Bound::Unbounded, Bound::Excluded);
        keys.range((from, Bound::Unbounded)).filter_map(|(_, key)| Some((key, self.cell(key)?)))
    }

    /// Whether main memory has the last word on a key; otherwise Redis has.
    pub fn is_authoritative(&self, key: &str) -> bool {
        let is_newer = |cell: &Packed| !cell.parts().is_flushed() || bugs::has(Bug::ExpiringKeyIgnoresRedis);
        !self.redis.enabled || self.cells.get(key).is_some_and(is_newer)
    }

    pub(super) fn use_redis(&mut self) -> Applied {
        if !self.redis.enabled {
            self.redis.enabled = true;
            self.redis.changed = true;
            for cell in self.cells.from("") {
                self.redis.inserted(cell.key(), &cell.parts(), self.cells.owner(cell.key()).is_some());
            }
        }
        Applied::Noted
    }

    pub(super) fn flushed(&mut self, flushed: &Remove) -> Applied {
        let is_meant = |cell: &Cell| {
            self.redis.lacks(cell.flushed, cell.owner.is_some()) && cell.stored.version == flushed.version
        };
        let Some(cell) = self.cell(&flushed.key).filter(is_meant) else { return Applied::Void };
        match cell.stored.expires_ms {
            0 => self.remove(&flushed.key),
            _ => self.put(&flushed.key, Cell { flushed: true, ..cell }),
        }
        Applied::Noted
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use trine_base::ids::{At, Incarnation, NodeId};

    use super::*;
    use crate::memory::{Clocks, Command, Own};
    use crate::message::WriteId;
    use crate::mutation::Expires;

    fn apply(memory: &mut Memory, index: u64, command: &Command) -> Applied {
        let applied = memory.apply(At { index, log_ms: 100, elapsed_ms: 0, generation: 0, token_floor: 0 }, command);
        memory.take_changes();
        let mut restored = Memory::default();
        for (key, value) in memory.records() {
            restored.restore(&key, &value).expect("our own record");
        }
        restored.advance(index);
        assert_eq!(restored, *memory, "after {command:?}");
        applied
    }

    fn through(key: &str, value: Option<&'static str>, expires: Expires) -> Command {
        let write = WriteId { session: 1, sequence: 1 };
        let own = Own::refusal(key.into(), NodeId::numbered(1), Incarnation(1), write);
        Command::Own(Own { value: value.map(Bytes::from), expires, through: true, refused: false, ..own })
    }

    fn flushed(key: &str, epoch: u64) -> Command {
        Command::Flushed(Remove { key: key.into(), version: Version { epoch, count: 0 } })
    }

    fn lacking(memory: &Memory) -> [Vec<&str>; 2] {
        let keys = |lacking| memory.unflushed(lacking, None).map(|(key, _)| key.as_str()).collect();
        [keys(Lacking::Value), keys(Lacking::Deletion)]
    }

    #[test]
    fn what_redis_has_is_forgotten_and_what_it_lacks_is_kept_in_order() {
        let mut memory = Memory::default();
        apply(&mut memory, 1, &through("early", Some("v"), Expires::Never));
        assert!(memory.is_authoritative("nothing") && lacking(&memory).concat().is_empty(), "there is no Redis");
        assert_eq!(apply(&mut memory, 2, &flushed("early", 1)), Applied::Void);
        apply(&mut memory, 3, &Command::UseRedis);
        apply(&mut memory, 4, &through("z", Some("v"), Expires::Never));
        apply(&mut memory, 5, &through("a", None, Expires::Never));
        assert_eq!(lacking(&memory), [vec!["early", "z"], vec!["a"]]);
        let early = (Version { epoch: 1, count: 0 }, "early".to_owned());
        assert_eq!(memory.unflushed(Lacking::Value, Some(&early)).map(|(key, _)| key).collect::<Vec<_>>(), ["z"]);
        assert!(
            memory.is_authoritative("a") && memory.stored("a").value.is_none() && !memory.is_authoritative("nothing")
        );
        assert_eq!(apply(&mut memory, 6, &flushed("z", 3)), Applied::Void, "another value");
        assert_eq!(apply(&mut memory, 7, &flushed("z", 4)), Applied::Noted);
        assert_eq!(apply(&mut memory, 8, &flushed("a", 5)), Applied::Noted);
        assert!(!memory.is_authoritative("z") && !memory.is_authoritative("a"));
        assert_eq!(lacking(&memory), [vec!["early"], vec![]]);
        // Of a value that expires, only the reminder stays here. Redis is told of its end.
        apply(&mut memory, 9, &through("t", Some("v"), Expires::In(50)));
        assert!(memory.is_authoritative("t") && memory.expired(Clocks::default().after(150)).eq(["t"]));
        assert_eq!(apply(&mut memory, 10, &flushed("t", 9)), Applied::Noted);
        assert_eq!((lacking(&memory), memory.is_authoritative("t")), ([vec!["early"], vec![]], false));
        assert!(
            memory.expired(Clocks::default().after(150)).next().is_none()
                && memory.expired_in_redis(Clocks::default().after(149)).next().is_none()
        );
        assert!(memory.expired_in_redis(Clocks::default().after(150)).eq(["t"]));
        let remove = Command::Remove(Remove { key: "t".into(), version: Version { epoch: 9, count: 0 } });
        assert_eq!(apply(&mut memory, 11, &remove), Applied::Removed);
        assert_eq!((lacking(&memory), memory.is_authoritative("t")), ([vec!["early"], vec!["t"]], true));
        assert_eq!(memory.expired_in_redis(Clocks::default().after(150)).next(), None);
        assert_eq!(apply(&mut memory, 12, &flushed("t", 11)), Applied::Noted);
        assert_eq!((memory.is_authoritative("t"), memory.bytes()), (false, 6));
    }
}

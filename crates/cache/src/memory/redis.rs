//! Main memory in front of Redis.
//!
//! Redis decides the users' keys. Main memory has such a key only while it has an owner or is on its way to Redis. A value
//! that expires leaves a *reminder*: a cell marked `flushed`, which makes the home remove the value and its copies on
//! time, unless it was replaced or prolonged in Redis.
//!
//! The log decides the keys of `coordination`. They stay here, and Redis only gets a copy.
//!
//! The group's [`RedisStage`] is part of the state, so that every replica keeps and forgets the same keys.

use std::collections::BTreeSet;
use std::ops::Bound;

use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_primitives::record::{self, BadRecord, Change, prefix};
use trine_protocol::cache::Version;
use trine_protocol::cache::is_reserved_name;

use super::coordination::is_lock;
use super::packed::Parts;
use super::{Applied, Cell, Memory, Remove};
use crate::legacy::may_be_lock_token;
use crate::message::Versioned;

/// The record of the group's [`RedisStage`]. It sorts between the generation and the members of the bus.
pub const REDIS_KEY: &[u8] = &[prefix::META, b'm', b'a', b'i', b'n'];

/// How far a group has gone with Redis.
///
/// ```text
///   Unused ◀─▶ Unreached ─▶ Importing ─▶ InUse ◀─▶ Leaving ─▶ Left
///      └─────▶ AllKeys ───────┘
/// ```
///
/// An operator who gives up on Redis takes the group straight to `Left`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RedisStage {
    /// Main memory decides every key.
    #[default]
    Unused,
    /// A leader was started with Redis, and has not reached it yet. Redis may have keys already, so their absence here
    /// proves nothing. No value has left, so a leader without Redis returns to `Unused`.
    Unreached,
    /// Like `Unreached`, in a cluster from a backup. Its Redis may have keys of coordination too.
    Restored,
    /// Below feature level 6: Redis decides the keys of coordination too.
    AllKeys,
    /// The home is copying the keys of coordination out of Redis.
    Importing,
    /// Redis decides the users' keys, and the log those of coordination.
    InUse,
    /// The home is copying all keys out of Redis, and no value goes there any more.
    Leaving,
    /// Main memory decides every key. What Redis still has is out of date, so the group never reads it again.
    Left,
}

impl RedisStage {
    fn uses_redis(self) -> bool {
        !matches!(self, Self::Unused | Self::Left)
    }

    /// Whether values go to Redis.
    pub(crate) fn stores(self) -> bool {
        matches!(self, Self::AllKeys | Self::Importing | Self::InUse)
    }

    /// Whether a key of coordination that the log lacks does not exist.
    pub(crate) fn log_decides_coordination(self) -> bool {
        !matches!(self, Self::Restored | Self::AllKeys | Self::Importing)
    }
}

/// See [`Command::Import`](super::Command::Import).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Import {
    /// The key.
    pub key: String,
    /// Its value in Redis, with the version and the expiry that it has there.
    pub value: Versioned,
    /// The node that counts as its writer, if that is unknown.
    pub writer: NodeId,
}

/// Whether the group uses Redis, and what that lacks.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RedisBacking {
    stage: RedisStage,
    changed: bool,
    /// See [`Memory::set_locks_are_declared`].
    locks_are_declared: bool,
    /// Keys without an owner whose value Redis lacks.
    values: BTreeSet<(Version, String)>,
    /// Keys without an owner whose deletion Redis lacks.
    deletions: BTreeSet<(Version, String)>,
    /// The reminders, by time.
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
        self.stage.uses_redis() && !is_owned && !is_flushed
    }

    pub(super) fn is_reminder(&self, cell: &Parts<'_>) -> bool {
        cell.is_flushed() && cell.expires_ms > 0 && (self.stage == RedisStage::AllKeys || !self.is_coordination(cell))
    }

    fn is_coordination(&self, cell: &Parts<'_>) -> bool {
        cell.is_coordination() || (cell.has_value() && self.is_undeclared_lock(cell.value))
    }

    /// Replay only.
    fn is_undeclared_lock(&self, value: &[u8]) -> bool {
        !self.locks_are_declared && may_be_lock_token(value)
    }

    /// Whether main memory will shrink when Redis has taken what it lacks.
    pub(super) fn may_free_space(&self) -> bool {
        self.stage == RedisStage::AllKeys || !self.values.is_empty()
    }

    fn unflushed(&mut self, cell: &Parts<'_>) -> &mut BTreeSet<(Version, String)> {
        if cell.has_value() { &mut self.values } else { &mut self.deletions }
    }

    /// A cell is in main memory now.
    pub(super) fn inserted(&mut self, key: &str, cell: &Parts<'_>, is_owned: bool) {
        if self.lacks(cell.is_flushed(), is_owned) {
            self.unflushed(cell).insert((cell.version, key.to_owned()));
        }
        if self.is_reminder(cell) {
            self.expiring.insert((cell.expires_ms, key.to_owned()));
        }
    }

    /// A cell is not in main memory any more.
    pub(super) fn removed(&mut self, key: &str, cell: &Parts<'_>, is_owned: bool) {
        if self.lacks(cell.is_flushed(), is_owned) {
            self.unflushed(cell).remove(&(cell.version, key.to_owned()));
        }
        if self.is_reminder(cell) {
            self.expiring.remove(&(cell.expires_ms, key.to_owned()));
        }
    }

    pub(super) fn record(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let value = match self.stage {
            RedisStage::Unused => return None,
            RedisStage::AllKeys => record::encode(&true),
            stage => record::encode(&stage),
        };
        Some((REDIS_KEY.to_vec(), value))
    }

    pub(super) fn take_change(&mut self) -> Option<Change> {
        if !self.changed {
            return None;
        }
        self.changed = false;
        Some(Change { key: REDIS_KEY.to_vec(), value: self.record().map(|(_, value)| value) })
    }
}

impl Memory {
    /// Whether the group's values are in Redis, and main memory has only what that may lack.
    pub fn is_backed_by_redis(&self) -> bool {
        self.redis.stage.uses_redis()
    }

    /// How far the group has gone with Redis.
    pub fn redis_stage(&self) -> RedisStage {
        self.redis.stage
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
        if self.decides_prefix(key) {
            return true;
        }
        let Some(cell) = self.cells.get(key) else { return false };
        !self.redis.is_reminder(&cell.parts()) || bugs::has(Bug::ExpiringKeyIgnoresRedis)
    }

    /// Whether main memory has the last word on every key with this prefix, also on those that it lacks.
    pub fn decides_prefix(&self, prefix: &str) -> bool {
        let stage = self.redis.stage;
        !stage.uses_redis() || (stage.log_decides_coordination() && is_reserved_name(prefix))
    }

    /// Whether the next cell of a key is kept from Redis. The mark passes from a lock to its renewal, its release and the
    /// next lock. Any other write is meant to replace what Redis has.
    pub(super) fn spares_redis(&self, key: &str, new: &Cell) -> bool {
        let Some(old) = self.cells.get(key).map(|packed| packed.parts()) else { return new.spares_redis };
        let continues_lock = || match &new.stored.value {
            _ if new.stored.version == old.version => true,
            Some(value) => is_lock(new.stored.content_type.as_bytes()) || self.redis.is_undeclared_lock(value),
            None => old.has_value(),
        };
        old.spares_redis() && continues_lock()
    }

    pub(super) fn use_redis(&mut self) -> Applied {
        self.change_stage(RedisStage::Unused, RedisStage::AllKeys);
        Applied::Noted
    }

    pub(super) fn change_stage(&mut self, from: RedisStage, to: RedisStage) -> Applied {
        if self.redis.stage != from {
            return Applied::Void;
        }
        if to == RedisStage::Left {
            self.drop_reminders_and_deletions();
        }
        self.enter(to);
        self.redis.changed = true;
        Applied::Noted
    }

    pub(super) fn restore_stage(&mut self, record: &[u8]) -> Result<(), BadRecord> {
        let is_first_form = record == record::encode(&true);
        self.enter(if is_first_form { RedisStage::AllKeys } else { record::decode(REDIS_KEY, record)? });
        Ok(())
    }

    /// Sets the stage, and rebuilds the indexes if it has other rules for them.
    fn enter(&mut self, stage: RedisStage) {
        let old = std::mem::replace(&mut self.redis.stage, stage);
        let has_same_reminders = (old == RedisStage::AllKeys) == (stage == RedisStage::AllKeys);
        if has_same_reminders && old.uses_redis() == stage.uses_redis() {
            return;
        }
        self.rebuild_redis_indexes();
    }

    /// Says whether only its content type makes a value a lock. Below feature level 7, its bytes may too.
    #[inline]
    pub fn set_locks_are_declared(&mut self, are_declared: bool) {
        let has_changed = std::mem::replace(&mut self.redis.locks_are_declared, are_declared) != are_declared;
        if has_changed && self.redis.stage.uses_redis() {
            self.rebuild_redis_indexes();
        }
    }

    fn rebuild_redis_indexes(&mut self) {
        let RedisBacking { stage, changed, locks_are_declared, .. } = self.redis;
        self.redis = RedisBacking { stage, changed, locks_are_declared, ..RedisBacking::default() };
        for packed in self.cells.from("") {
            let (key, cell) = (packed.key(), packed.parts());
            self.redis.inserted(key, &cell, self.cells.owner(key).is_some());
            if self.redis.is_reminder(&cell) {
                self.expiring.remove(&(cell.expires_ms, key.to_owned()));
            } else if cell.is_flushed() && cell.expires_ms > 0 {
                self.expiring.insert((cell.expires_ms, key.to_owned()));
            }
        }
    }

    fn drop_reminders_and_deletions(&mut self) {
        // A reminder from the stage `AllKeys` has its value. If Redis is given up, that is the best one there is. After a
        // copy, it is one that Redis no longer had.
        let has_copied = self.redis.stage == RedisStage::Leaving;
        let has_value = |key: &str| self.summary(key).is_some_and(|cell| cell.has_value);
        let reminders = self.redis.expiring.iter().map(|(_, key)| key).filter(|key| has_copied || !has_value(key));
        let deletions = self.redis.deletions.iter().map(|(_, key)| key);
        let keys: Vec<String> = reminders.chain(deletions).cloned().collect();
        for key in keys {
            self.remove(&key);
        }
    }

    pub(super) fn flushed(&mut self, flushed: &Remove) -> Applied {
        let Remove { key, version } = flushed;
        let stage = self.redis.stage;
        let may_leave = stage.stores() || bugs::has(Bug::StoredWhileLeavingRedis);
        let is_meant = |cell: &Cell| {
            may_leave && self.redis.lacks(cell.flushed, cell.owner.is_some()) && cell.stored.version == *version
        };
        let Some(cell) = self.cell(key).filter(is_meant) else { return Applied::Void };
        let expires_ms = cell.stored.expires_ms;
        let keeps_value = match stage {
            RedisStage::AllKeys => expires_ms > 0,
            _ => self.cells.get(key).is_some_and(|packed| self.redis.is_coordination(&packed.parts())),
        };
        if keeps_value {
            self.put(key, Cell { flushed: true, ..cell });
        } else if expires_ms > 0 {
            let stored = Versioned { expires_ms, ..Versioned::new(*version, None) };
            self.put(key, Cell { flushed: true, stored, blob: None, ..cell });
        } else {
            self.remove(key);
        }
        Applied::Noted
    }

    pub(super) fn drop_reminder(&mut self, reminder: &Remove) -> Applied {
        if self.is_authoritative(&reminder.key) || self.version(&reminder.key) != reminder.version {
            return Applied::Void;
        }
        self.remove(&reminder.key);
        Applied::Removed
    }

    /// The value counts as one that Redis lacks. So if the group stays with Redis after all, it leaves in the usual way.
    pub(super) fn import(&mut self, import: &Import) -> Applied {
        if self.is_authoritative(&import.key) {
            return Applied::Void;
        }
        let stored = import.value.clone();
        let cell = match self.cell(&import.key) {
            Some(reminder) => Cell { stored, flushed: false, blob: None, ..reminder },
            None => Cell::new(stored, import.writer),
        };
        self.put(&import.key, cell);
        Applied::Noted
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use trine_primitives::ids::{At, Incarnation};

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
    fn the_bytes_of_a_value_make_it_a_lock_only_until_locks_are_declared() {
        let token = Bytes::from_static(b"\x80\x04\x95\x07\0\0\0\0\0\0\0C\x03abc\x94.");
        let Command::Own(own) = through("lock", None, Expires::In(50)) else { unreachable!() };
        let mut memory = Memory::default();
        apply(&mut memory, 1, &Command::ChangeRedisStage { from: RedisStage::Unused, to: RedisStage::InUse });
        apply(&mut memory, 2, &Command::Own(Own { value: Some(token), ..own }));
        apply(&mut memory, 3, &flushed("lock", 2));
        let later = Clocks::default().after(150);
        assert!(memory.is_authoritative("lock") && memory.expired(later).eq(["lock"]));

        memory.set_locks_are_declared(true);
        assert!(!memory.is_authoritative("lock") && memory.expired(later).next().is_none());
    }

    #[test]
    fn the_stages_keep_results_and_drop_what_only_served_redis() {
        use RedisStage::{AllKeys, Importing, InUse, Leaving, Left};
        const RESULT: &str = "{q}:job:1";
        let stage = |from, to| Command::ChangeRedisStage { from, to };
        let later = Clocks::default().after(150);
        let mut memory = Memory::default();
        apply(&mut memory, 1, &Command::UseRedis);
        apply(&mut memory, 2, &through(RESULT, Some("v"), Expires::In(50)));
        apply(&mut memory, 3, &flushed(RESULT, 2));
        assert!(!memory.is_authoritative(RESULT));
        apply(&mut memory, 4, &stage(AllKeys, Importing));
        assert!(memory.expired(later).eq([RESULT]) && !memory.is_authoritative("{q}:job:2"));
        apply(&mut memory, 5, &stage(Importing, InUse));
        assert!(memory.is_authoritative("{q}:job:2"));

        let before = memory.bytes();
        apply(&mut memory, 6, &through("page", Some("long text"), Expires::In(50)));
        apply(&mut memory, 7, &flushed("page", 6));
        assert_eq!(memory.bytes() - before, "page".len());
        assert!(memory.expired_in_redis(later).eq(["page"]));

        apply(&mut memory, 8, &through("deleted", None, Expires::Never));
        apply(&mut memory, 9, &stage(InUse, Leaving));
        assert_eq!(apply(&mut memory, 10, &flushed("deleted", 8)), Applied::Void);
        assert_eq!(apply(&mut memory, 11, &stage(InUse, Left)), Applied::Void);
        apply(&mut memory, 12, &stage(Leaving, Left));
        apply(&mut memory, 13, &Command::UseRedis);
        assert!(memory.cells().map(|(key, _)| key).eq([RESULT]) && !memory.is_backed_by_redis());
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

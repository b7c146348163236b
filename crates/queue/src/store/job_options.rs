//! The options of a message that was sent as a job. The parts in `jobs` read them to learn which of them a job uses.

use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::ids::Index;

use super::side_table::Row;

/// [`DeadFlags::given_up`] in words.
pub(crate) const GIVEN_UP: &str = "its caller has gone on without it";

/// A record stores the fields by their positions, so a new one goes last, with a default that is left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct JobOptions {
    /// Its unique key; empty for none.
    pub(crate) unique: String,
    /// The log time at which it was sent. A job that replaces another one inherits this time.
    pub(crate) first_ms: u64,
    /// How long its tombstone is kept.
    pub(crate) keep_ms: u64,
    /// The join that it is a member of.
    pub(crate) member: Option<MemberKey>,
    #[serde(default)]
    pub(crate) flags: DeadFlags,
    /// The task of a unique job; empty if it calls none. None for any other job, and for one that was stored below
    /// feature level 7 until the leader has read its body.
    #[serde(default)]
    pub(crate) task: Option<String>,
    #[serde(default)]
    pub(crate) link: Link,
}

/// How a job is tied to others, from feature level 7.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    /// It goes on when its parent leaves undone.
    pub(crate) is_detached: bool,
    /// It is a member of a map.
    pub(crate) is_mapped: bool,
    /// For such a member: a hash of the key of the map's step, which is the same if the map is sent again.
    pub(crate) map_hash: u64,
    /// For such a member: one of its ancestors blocks an ordering key.
    pub(crate) is_under_key: bool,
    /// It is a join that has died, so a dead-letter queue gets a copy of it.
    pub(crate) is_copied: bool,
    /// It is such a copy. It has no members, so it never moves to a queue where it would run as the join.
    pub(crate) is_copy: bool,
}

impl Serialize for JobOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { unique, first_ms, keep_ms, member, flags, task, link } = self;
        if *link != Link::default() {
            (unique, first_ms, keep_ms, member, flags, task, link).serialize(serializer)
        } else if task.is_some() {
            (unique, first_ms, keep_ms, member, flags, task).serialize(serializer)
        } else if !flags.is_default() {
            (unique, first_ms, keep_ms, member, flags).serialize(serializer)
        } else {
            (unique, first_ms, keep_ms, member).serialize(serializer)
        }
    }
}

/// Names one member of a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct MemberKey {
    pub(crate) join: Index,
    /// Its index among the members, from 0.
    pub(crate) index: u32,
}

/// What is special about a job once it is dead, from feature level 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct DeadFlags {
    /// A job with its unique key and `replace` was stored while this one was dead or ran. A redrive takes it only if
    /// it names its id.
    pub(crate) outdated: bool,
    /// It has circled through dead-letter queues, or is too large for the next one. A redrive clears this.
    pub(crate) cannot_move: bool,
    /// A step has called it, and that job has gone on without it. A redrive takes it only if it names its id, and no move
    /// task takes it. From feature level 5.
    #[serde(default)]
    pub(crate) given_up: bool,
    /// It has done its work, but its result cannot be stored. A redrive clears this. From feature level 6.
    #[serde(default)]
    pub(crate) result_unstored: bool,
}

/// Leaves out the newer flags while they are unset, so that an older replica writes the same record.
impl Serialize for DeadFlags {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let flags = [self.outdated, self.cannot_move, self.given_up, self.result_unstored];
        let count = match (self.given_up, self.result_unstored) {
            (false, false) => 2,
            (true, false) => 3,
            (_, true) => 4,
        };
        flags[..count].serialize(serializer)
    }
}

impl DeadFlags {
    pub(crate) fn after_redrive(self) -> Self {
        Self { outdated: self.outdated, ..Self::default() }
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl JobOptions {
    pub(crate) fn unique_key(&self) -> Option<&str> {
        if self.unique.is_empty() { None } else { Some(&self.unique) }
    }
}

impl Row for JobOptions {
    const LETTER: u8 = b'j';
}

/// The deliveries of a job since its last redrive that count for its steps, and not for the job. From feature level 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Excused(pub(crate) u32);

impl Row for Excused {
    const LETTER: u8 = b'E';
}

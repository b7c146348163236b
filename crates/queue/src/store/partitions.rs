//! The marks that a change of the number of partitions leaves at a queue and at each partition.
//! `commands::settings::repartition` has the steps of such a change.
//!
//! | partition | enqueue | dequeue |
//! | --- | --- | --- |
//! | open | accepted; after a change, `QueuePartitioned` for a key that belongs to another partition | as usual |
//! | closed | `QueueDraining`, which clients retry | finds nothing |
//! | retired | `QueuePartitioned`, on which clients read the number again | `QueuePartitioned` |
//!
//! # Invariants
//! - A name without a mark behaves as before feature level 3, also a plain queue that is called `foo#1`.
//!
//! # Caveats
//! - A group keeps [`MARKS_MAX`] marks and evicts the oldest of the identity that has the most. An evicted partition
//!   accepts messages like any queue.
//! - Declaring a retired partition with one partition makes it a plain queue, until a change aims at a number that
//!   includes it.

use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Identity, Ledger, Table};
use trine_primitives::record::{self, Change};
use trine_protocol::placement::{partition, partition_of};
use trine_protocol::{Error, ErrorCode};

use super::edits::Edits;
use super::stored::{self, Kind};
use super::tracked::Tracked;

/// Marks of one group. Each takes about 100 bytes besides its name. Replicas must agree on it: another number needs a
/// new feature level.
pub(crate) const MARKS_MAX: usize = 16_384;
/// When a client should retry at a closed partition. A change takes a few round trips.
const RETRY_AFTER_MS: u32 = 20;

/// The state of the changes at one name. A partition may have partitions itself, so a name can have both parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Mark {
    /// The entry that wrote the mark last.
    written: Index,
    pub(crate) queue: Option<QueueMark>,
    pub(crate) partition: Option<PartitionMark>,
    /// Who paid for that entry.
    #[serde(default)]
    identity: Identity,
    /// From feature level 7.
    #[serde(default)]
    pub(crate) edits: Edits,
}

/// Leaves out the newer fields while they are unset, so that an older replica writes the same record.
impl Serialize for Mark {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { written, queue, partition, identity, edits } = self;
        if edits != Edits::NONE {
            (written, queue, partition, identity, edits).serialize(serializer)
        } else if !identity.is_nobody() {
            (written, queue, partition, identity).serialize(serializer)
        } else {
            (written, queue, partition).serialize(serializer)
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueueMark {
    /// The fencing token of the newest change.
    pub(crate) token: u64,
    /// The number that the unfinished change aims at; 0 if there is no such change.
    pub(crate) target: u32,
    /// Whether the queue may get that number.
    pub(crate) allowed: bool,
    /// The most partitions that the queue has had.
    pub(crate) widest: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionMark {
    /// The fencing token of the newest change that has reached the partition.
    pub(crate) token: u64,
    pub(crate) phase: Phase,
    /// Whether the partition was ever closed. Only then can a sender choose it by an outdated number.
    pub(crate) was_closed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// It belongs to no queue.
    #[default]
    Plain,
    /// It is one of so many partitions.
    Open(u32),
    Closed,
    Retired,
}

/// The marks of a group, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Marks(Tracked<Arc<str>, Mark>);

/// The error for a step of a change that a later change has overtaken.
pub(crate) fn superseded(queue: &str) -> Error {
    Error::new(ErrorCode::VersionMismatch, format!("another client has changed the partitions of '{queue}': try again"))
}

impl Marks {
    pub(crate) fn get(&self, name: &str) -> Option<&Mark> {
        self.0.get(name)
    }

    fn partition(&self, name: &str) -> Option<PartitionMark> {
        self.0.get(name)?.partition
    }

    pub(crate) fn edits_of(&self, name: &str) -> &Edits {
        self.0.get(name).map_or(Edits::NONE, |mark| &mark.edits)
    }

    /// Notes that a queue gets another number of partitions in the entry with this id.
    pub(crate) fn note_new_count(&mut self, name: &str, id: Index) {
        if let Some(Mark { queue: Some(queue), edits, .. }) = self.0.get_mut(&name.into()) {
            edits.note_change(queue.token, id);
        }
    }

    /// Remembers an edit of a unique key, if its queue has or has had partitions.
    pub(crate) fn note_edit(&mut self, ledger: &mut Ledger, name: &str, key: &str) {
        // A new partition takes jobs a moment before it is settled. The mark that it gets here must not push out another.
        if self.0.get(name).is_none() && partition(name).is_some() && self.0.len() < MARKS_MAX {
            self.write(ledger, 0, name, Mark::default());
        }
        let is_news = self.0.get(name).is_some_and(|mark| !mark.edits.may_have(key));
        if is_news && let Some(mark) = self.0.get_mut(&name.into()) {
            mark.edits.add(key);
        }
    }

    /// Stores a mark for the entry with this index, whose payer takes it over.
    pub(crate) fn write(&mut self, ledger: &mut Ledger, index: Index, name: &str, mark: Mark) {
        let identity = ledger.identity();
        ledger.remove(Table::Marks, &mark.identity, 1);
        ledger.add(Table::Marks, &identity, 1);
        self.0.insert(name.into(), Mark { written: index, identity, ..mark });
        if self.0.len() > MARKS_MAX {
            self.evict(ledger);
        }
    }

    fn evict(&mut self, ledger: &mut Ledger) {
        let largest = ledger.largest(Table::Marks, self.0.len());
        let of_largest = self.0.iter().filter(|(_, mark)| mark.identity == largest);
        let (oldest, _) = of_largest.min_by_key(|(_, mark)| mark.written).expect("there are marks");
        self.0.remove(&Arc::clone(oldest));
        ledger.remove(Table::Marks, &largest, 1);
    }

    /// Refuses to give a queue that has `current` partitions another number, unless a change has prepared that.
    pub(crate) fn check_count(&self, name: &str, current: u32, wanted: u32) -> Result<(), Error> {
        let Some(queue) = self.0.get(name).and_then(|mark| mark.queue) else { return Ok(()) };
        let wanted = wanted.max(1);
        let is_prepared = queue.allowed && queue.target == wanted;
        if is_prepared || wanted == current { Ok(()) } else { Err(superseded(name)) }
    }

    pub(crate) fn is_retired(&self, name: &str) -> bool {
        self.partition(name).is_some_and(|partition| partition.phase == Phase::Retired)
    }

    /// Makes a retired partition a plain queue.
    pub(crate) fn revive(&mut self, name: &str) {
        if self.is_retired(name)
            && let Some(Mark { partition: Some(partition), .. }) = self.0.get_mut(&name.into())
        {
            partition.phase = Phase::Plain;
        }
    }

    /// Refuses a command for a retired partition.
    pub(crate) fn check_not_retired(&self, name: &str) -> Result<(), Error> {
        if !self.is_retired(name) {
            return Ok(());
        }
        let why = format!("partition '{name}' was removed: use the name of its queue, or declare it with 1 partition");
        Err(Error::new(ErrorCode::QueuePartitioned, why))
    }

    /// Refuses a message that a change of partitions would strand, or that could overtake others with its key.
    pub(crate) fn check_accepts(&self, name: &str, key: &str) -> Result<(), Error> {
        let Some(mark) = self.partition(name) else { return Ok(()) };
        match (mark.phase, partition(name)) {
            (Phase::Closed, Some((queue, _))) => {
                let why = format!("the partitions of '{queue}' are changing; if this lasts, declare the queue again");
                Err(Error::new(ErrorCode::QueueDraining, why).retry_after(RETRY_AFTER_MS))
            }
            (Phase::Open(count), Some((queue, number))) if mark.was_closed && !key.is_empty() => {
                let right = partition_of(key, count);
                if right == number {
                    return Ok(());
                }
                let why =
                    format!("queue '{queue}' has {count} partitions now, and this key belongs to '{queue}#{right}'");
                // No hint: clients would take it for the number of partitions of this very name.
                Err(Error::new(ErrorCode::QueuePartitioned, why))
            }
            _ => self.check_not_retired(name),
        }
    }

    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        self.0.take_changes(|name| stored::name_key(Kind::Mark, name), record::encode)
    }

    pub(super) fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.0.records(|name| stored::name_key(Kind::Mark, name), record::encode)
    }

    /// Adds a mark that was read from its record. Returns false if it exists already.
    pub(super) fn restore(&mut self, ledger: &mut Ledger, name: &str, mark: Mark) -> bool {
        ledger.add(Table::Marks, &mark.identity, 1);
        self.0.restore(name.into(), mark)
    }
}

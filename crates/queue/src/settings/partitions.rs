//! Changes of the number of partitions that strand no message.
//!
//! A queue and its partitions are in different groups, so no single entry can check that all are empty and change the
//! number. The node that receives the `Declare` or `Undeclare` sends these steps around it, and each leaves a [`Mark`]
//! at its name:
//!
//! ```text
//!   the queue        Begin ----------> Allow --> Declare or Undeclare --> End ----------.
//!                       \             /                                                  v
//!   each partition       '-> Close --'  only if it is empty            Settle: open, or retired
//! ```
//!
//! | partition | enqueue | dequeue |
//! | --- | --- | --- |
//! | open | accepted; after a change, `QueuePartitioned` for a key that belongs to another partition | as usual |
//! | closed | `QueueDraining`, which clients retry | finds nothing |
//! | retired | `QueuePartitioned`, on which clients read the number again | `QueuePartitioned` |
//!
//! # Invariants
//! - The number of a marked queue changes only between `Allow` and `End`, while all its partitions are closed and
//!   empty.
//! - `Begin` and `End` issue fencing tokens, and a step with an older token is refused. So the later of two declarers
//!   wins, and settles the partitions that the earlier one has closed. In the same way, the next declaration repairs a
//!   change whose node died.
//! - A name without a mark behaves as before feature level 3, also a plain queue that is called `foo#1`.
//!
//! # Caveats
//! - A group keeps [`MARKS_MAX`] marks and evicts the oldest of the identity that has the most. An evicted partition
//!   accepts messages like any queue.
//! - Declaring a retired partition with one partition makes it a plain queue, until a change aims at a number that includes it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trine_base::ids::{At, Index};
use trine_base::ledger::{Identity, Table};
use trine_base::refusal::invalid;
use trine_protocol::placement::{partition, partition_of};
use trine_protocol::queue::{Repartition, RepartitionStep, Repartitioned};
use trine_protocol::{Error, ErrorCode};

use crate::state::State;
use crate::{Handle, Progress};

/// Marks of one group. Each takes about 100 bytes besides its name. Replicas must agree on it: another number needs a
/// new feature level.
const MARKS_MAX: usize = 16_384;
/// When a client should retry at a closed partition. A change takes a few round trips.
const RETRY_AFTER_MS: u32 = 20;

/// The traces of changes at one name, as they are stored. A partition may have partitions itself, so a name can have
/// both parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The entry that wrote the mark last.
    written: Index,
    queue: Option<QueueMark>,
    partition: Option<PartitionMark>,
    /// Who paid for that entry.
    #[serde(default, skip_serializing_if = "Identity::is_nobody")]
    pub(crate) identity: Identity,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct QueueMark {
    token: u64,
    /// The number that the unfinished change aims at; 0 if there is no such change.
    target: u32,
    /// Whether the queue may get that number.
    allowed: bool,
    widest: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PartitionMark {
    token: u64,
    phase: Phase,
    /// Whether the partition was ever closed. Only then can a sender choose it by an outdated number.
    was_closed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    /// It belongs to no queue.
    #[default]
    Plain,
    /// It is one of so many partitions.
    Open(u32),
    Closed,
    Retired,
}

impl Handle<Repartition> for State {
    fn handle(&mut self, at: At, request: &Repartition, _: Progress) -> Result<Repartitioned, Error> {
        request.check()?;
        let name = request.queue.as_str();
        let mut mark = self.marks.get(name).cloned().unwrap_or_default();
        let (messages, partitions) = self.size_of(name);
        let mut queue = mark.queue.unwrap_or_default();
        match request.step {
            // A queue that never had partitions needs no mark.
            RepartitionStep::Begin { partitions: 1 } if partitions == 1 && mark.queue.is_none() => {
                return Ok(Repartitioned { token: 0, partitions, widest: 1 });
            }
            RepartitionStep::Begin { partitions: target } if target == queue.target => {}
            RepartitionStep::Begin { partitions: target } => {
                queue = QueueMark { token: at.token(), target, allowed: false, ..queue };
            }
            RepartitionStep::Allow { token } | RepartitionStep::End { token } if token != queue.token => {
                return Err(replaced(name));
            }
            RepartitionStep::Allow { .. } => queue.allowed = true,
            RepartitionStep::End { .. } => queue = QueueMark { token: at.token(), target: 0, allowed: false, ..queue },
            RepartitionStep::Close { token } => {
                fence(name, &mark, token)?;
                if messages > 0 {
                    let why = format!("the partitions cannot change while '{name}' has {messages} messages");
                    return Err(Error::new(ErrorCode::QueuePartitioned, why));
                }
                mark.partition = Some(PartitionMark { token, phase: Phase::Closed, was_closed: true });
                self.write_mark(at, name, mark);
                return Ok(Repartitioned::default());
            }
            RepartitionStep::Settle { token, partitions } => {
                let number = fence(name, &mark, token)?;
                let phase = if partitions > 1 && number < partitions {
                    Phase::Open(partitions)
                } else if messages > 0 || mark.partition.is_some_and(|part| part.phase == Phase::Plain) {
                    Phase::Plain
                } else {
                    self.remove_declaration(name);
                    self.retired.push(name.into());
                    Phase::Retired
                };
                mark.partition = Some(PartitionMark { token, phase, ..mark.partition.unwrap_or_default() });
                self.write_mark(at, name, mark);
                return Ok(Repartitioned::default());
            }
        }
        queue.widest = queue.widest.max(partitions);
        self.write_mark(at, name, Mark { queue: Some(queue), ..mark });
        Ok(Repartitioned { token: queue.token, partitions, widest: queue.widest })
    }
}

impl State {
    /// The numbers of messages and of partitions.
    fn size_of(&self, name: &str) -> (u64, u32) {
        let queue = self.queues.find(name).map(|slot| &self.queues[slot]);
        queue.map_or((0, 1), |queue| (queue.len(), queue.policy().partitions.max(1)))
    }

    fn write_mark(&mut self, at: At, name: &str, mark: Mark) {
        let identity = self.ledger.identity();
        self.ledger.remove(Table::Marks, &mark.identity, 1);
        self.ledger.add(Table::Marks, &identity, 1);
        self.marks.insert(name.into(), Mark { written: at.index, identity, ..mark });
        if self.marks.len() > MARKS_MAX {
            let largest = self.ledger.largest(Table::Marks, self.marks.len());
            let own = self.marks.iter().filter(|(_, mark)| mark.identity == largest);
            let oldest = own.min_by_key(|(_, mark)| mark.written).map(|(name, _)| Arc::clone(name));
            self.marks.remove(&oldest.expect("there are marks"));
            self.ledger.remove(Table::Marks, &largest, 1);
        }
    }

    /// Refuses a number of partitions that no change has prepared.
    pub(crate) fn check_partitions(&self, name: &str, partitions: u32) -> Result<(), Error> {
        let Some(queue) = self.marks.get(name).and_then(|mark| mark.queue) else { return Ok(()) };
        let partitions = partitions.max(1);
        let is_prepared = queue.allowed && queue.target == partitions;
        if is_prepared || partitions == self.size_of(name).1 { Ok(()) } else { Err(replaced(name)) }
    }

    /// Makes a retired partition a plain queue.
    pub(crate) fn revive_partition(&mut self, name: &str) {
        if let Some(mut mark) = self.marks.get(name).cloned()
            && let Some(part) = mark.partition.as_mut().filter(|part| part.phase == Phase::Retired)
        {
            part.phase = Phase::Plain;
            self.marks.insert(name.into(), mark);
        }
    }

    /// Refuses a dequeue at a retired partition.
    pub(crate) fn check_not_retired(&self, name: &str) -> Result<(), Error> {
        if self.marks.get(name).and_then(|mark| mark.partition).is_some_and(|part| part.phase == Phase::Retired) {
            let why =
                format!("partition '{name}' was removed: use the name of its queue, or declare it with 1 partition");
            return Err(Error::new(ErrorCode::QueuePartitioned, why));
        }
        Ok(())
    }

    /// Refuses a message that a change of partitions would strand, or that could overtake others with its key.
    pub(crate) fn check_partition_of(&self, name: &str, key: &str) -> Result<(), Error> {
        let Some(part) = self.marks.get(name).and_then(|mark| mark.partition) else { return Ok(()) };
        match (part.phase, partition(name)) {
            (Phase::Closed, Some((queue, _))) => {
                let why = format!("the partitions of '{queue}' are changing; if this lasts, declare the queue again");
                Err(Error::new(ErrorCode::QueueDraining, why).retry_after(RETRY_AFTER_MS))
            }
            (Phase::Open(count), Some((queue, number)))
                if part.was_closed && !key.is_empty() && partition_of(key, count) != number =>
            {
                let right = partition_of(key, count);
                let why =
                    format!("queue '{queue}' has {count} partitions now, and this key belongs to '{queue}#{right}'");
                // No hint: clients would take it for the number of partitions of this very name.
                Err(Error::new(ErrorCode::QueuePartitioned, why))
            }
            _ => self.check_not_retired(name),
        }
    }
}

/// Refuses a step for a partition that has seen a newer token. Returns the partition's number.
fn fence(name: &str, mark: &Mark, token: u64) -> Result<u32, Error> {
    let Some((queue, number)) = partition(name) else {
        let why = format!("'{name}' is not the name of a partition, such as '{name}#0'");
        return Err(invalid(why));
    };
    if mark.partition.is_some_and(|part| part.token > token) { Err(replaced(queue)) } else { Ok(number) }
}

fn replaced(queue: &str) -> Error {
    Error::new(ErrorCode::VersionMismatch, format!("another client has changed the partitions of '{queue}': try again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identity_with_the_most_marks_loses_its_own() {
        let mut state = State::default();
        for index in 1..=MARKS_MAX as u64 + 1 {
            state.ledger.set_payer(Some(trine_base::ledger::Payer::named(if index == 1 { "b" } else { "a" })));
            let at = At { index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
            let step = RepartitionStep::Settle { token: 1, partitions: 1 };
            state.handle(at, &Repartition { queue: format!("q{index}#0"), step }, Progress::new(index)).unwrap();
        }
        assert!(state.check_not_retired("q1#0").is_err() && state.check_not_retired("q2#0").is_ok());
    }

    #[test]
    fn the_oldest_mark_is_evicted() {
        let mut state = State::default();
        for index in 1..=MARKS_MAX as u64 + 1 {
            let at = At { index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
            let step = RepartitionStep::Settle { token: 1, partitions: 1 };
            state.handle(at, &Repartition { queue: format!("q{index}#0"), step }, Progress::new(index)).unwrap();
        }
        assert_eq!(state.marks.len(), MARKS_MAX);
        assert!(state.check_not_retired("q1#0").is_ok() && state.check_not_retired("q2#0").is_err());
        assert_eq!(
            [state.deliverable("q1#0"), state.deliverable("q2#0")],
            [0, 1],
            "a waiting dequeue gets the refusal"
        );
        assert!(state.take_refilled(true).contains(&"q2#0".into()), "also one that waited before");
    }
}

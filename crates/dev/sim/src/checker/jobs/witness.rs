//! A state machine beside the cluster, which applies each committed entry of a group once.
//!
//! - It is restored from its own records again and again, and must keep the state of the replicas.
//! - The invariants of its queues hold.
//! - A dequeue takes what the leader would count as deliverable. Otherwise the leader proposes it without end.
//! - The leader is told when a queue has more to deliver than it counted. Otherwise consumers wait in vain.

use std::collections::BTreeMap;
use std::sync::Arc;

use trine_cache::{Applied as Written, Own, Steps, WriteDone};
use trine_primitives::ids::{GroupId, Index};
use trine_primitives::record;
use trine_protocol::queue::QueueReceipt;
use trine_protocol::{Error, ErrorCode};
use trine_queue::{self as queue, Firing};
use trine_raft::{Entry, Snapshot};
use trine_replica::{Answer, Command, Machine, Operation, Outcome};

use crate::checker::Check;
use crate::checker::raft::{COMPARED_EVERY, RaftChecker, hash_of};
use crate::world::GENERATION;
use crate::world::network::NodeIndex;

/// Entries between two restores; a multiple of [`COMPARED_EVERY`].
const RESTORED_EVERY: Index = 4 * COMPARED_EVERY;
/// The messages that one entry changes at most.
const CHANGES_MAX: u64 = 256;
/// The number of the witness in a report that names nodes.
const WITNESS_INDEX: NodeIndex = 99;

/// The effect of an entry, as its sender learns it.
#[derive(Debug)]
pub(super) enum Event {
    /// A command for a queue has succeeded.
    Queue(Box<queue::Command>, queue::Answer),
    /// It was refused.
    Refused(Box<queue::Command>, ErrorCode),
    /// A cache write under this delivery has succeeded.
    Write(QueueReceipt),
    /// An entry of a schedule, and whether a message has come of it.
    Fire(Box<Firing>, bool),
    /// The wall clock is so far ahead of elapsed time.
    WallClock(i64),
    /// A duplicate, or something that is not about queues.
    Nothing,
}

/// An entry that was applied.
#[derive(Debug)]
pub(super) struct Applied {
    pub(super) event: Event,
    /// The id for a message that it enqueues.
    pub(super) id: Index,
    /// Whether its delays count in log time.
    pub(super) by_log: bool,
    /// The deliveries of all queues that have timed out with it.
    pub(super) timed_out: u64,
    /// Whether a replacement runs after a holder that it cannot replace, and a topic keeps later messages with the adopted.
    pub(super) from_level_7: bool,
}

impl Applied {
    /// Whether it may have left work to the next entries. Timeouts share their budget with back-offs.
    pub(super) fn is_near_budget(&self) -> bool {
        let changed = match &self.event {
            Event::Queue(_, queue::Answer::QueueDeleted(it)) => it.messages,
            Event::Queue(_, queue::Answer::Redriven(it)) => it.messages.into(),
            Event::Queue(_, queue::Answer::Purged(it)) => it.messages.into(),
            _ => 0,
        };
        changed.max(2 * self.timed_out) >= CHANGES_MAX
    }
}

#[derive(Debug)]
pub(super) struct Witness {
    group: GroupId,
    machine: Machine,
    /// For each queue, the messages that a leader has counted on and that no dequeue has taken since.
    counted: BTreeMap<String, u64>,
}

impl Witness {
    pub(super) fn new(group: GroupId, queues: impl Iterator<Item = String>) -> Self {
        Self { group, machine: Machine::new(GENERATION), counted: queues.map(|queue| (queue, 0)).collect() }
    }

    /// The last entry that it has applied.
    pub(super) fn index(&self) -> Index {
        self.machine.applied().index
    }

    pub(super) fn queues(&self) -> &queue::State {
        self.machine.queue()
    }

    pub(super) fn locks(&self) -> &trine_lock::State {
        self.machine.lock()
    }

    pub(super) fn apply(&mut self, entry: &Entry) -> Result<Applied, String> {
        let command = Command::read(entry, u32::MAX).map_err(|bad| bad.to_string())?;
        let timed_out = |machine: &Machine| machine.queue().totals().counts.timed_out;
        let before = timed_out(&self.machine);
        let id = entry.index + self.machine.queue().id_offset();
        let outcome = self.machine.apply(entry, command.as_ref());
        let by_log = matches!(command, Some(Command::OnceBeforeGap(..)));
        let event = match (command, outcome) {
            (
                Some(Command::Once(once) | Command::OnceBeforeGap(once, _)),
                Outcome::Once { result, repeated: false },
            ) => event_of(once.operation, result),
            (Some(Command::PollFor(.., dequeue)), Outcome::Polled(result))
                if result.is_ok() || matches!(*dequeue, queue::Command::Receive(_)) =>
            {
                event_of(Operation::Queue(*dequeue), result.map(Answer::Queue))
            }
            (Some(Command::Fire(firing)), _) => Event::Fire(firing, self.machine.queue().is_live(id)),
            (Some(Command::Date(ahead_ms)), _) => Event::WallClock(ahead_ms),
            _ => Event::Nothing,
        };
        Ok(Applied {
            event,
            id,
            by_log,
            from_level_7: self.machine.level() >= trine_primitives::level::QUEUE_RULES_V7,
            timed_out: timed_out(&self.machine) - before,
        })
    }

    /// Checks what the last entry tells the dequeues that wait. Returns the queues at which it wakes them.
    pub(super) fn check(&mut self, applied: &Applied) -> Result<Vec<Arc<str>>, String> {
        let refilled = self.machine.take_refilled_queues(true);
        let queues = self.machine.queue();
        // A change of a deep queue's policy goes on in the next entry.
        let is_busy = queues.next_deadline_ms() == Some(0);
        for (name, counted) in &mut self.counted {
            let deliverable = queues.deliverable(name);
            if let Event::Queue(command, queue::Answer::Delivered(messages)) = &applied.event
                && let queue::Command::Dequeue(dequeue) = &**command
                && dequeue.queue == *name
            {
                *counted = counted.saturating_sub(messages.len() as u64);
                if messages.len() < dequeue.count_max.max(1) as usize && deliverable > 0 && !is_busy {
                    return Err(format!("a dequeue leaves {deliverable} deliverable messages in {name}"));
                }
            }
            if refilled.iter().any(|queue| **queue == **name) {
                *counted = deliverable;
            } else if deliverable > *counted {
                return Err(format!("{name} can deliver {deliverable} messages, and the leader knows of {counted}"));
            }
        }
        Ok(refilled)
    }

    /// Compares the state with that of the replicas, and restores it, if either is due.
    pub(super) fn compare(&mut self, consensus: &mut RaftChecker) -> Check {
        let index = self.index();
        if !index.is_multiple_of(COMPARED_EVERY) {
            return Ok(());
        }
        self.machine.queue().check_invariants();
        let records = self.machine.records();
        consensus.state(self.group, WITNESS_INDEX, index, hash_of(index, &records))?;
        if index.is_multiple_of(RESTORED_EVERY) {
            let restored = Machine::restore(GENERATION, self.machine.applied().clone(), records.into_iter());
            self.machine = restored.map_err(|bad| bad.to_string())?;
        }
        Ok(())
    }

    /// Goes on with the state of a backup.
    pub(super) fn restore(&mut self, Snapshot { meta, data, .. }: &Snapshot) -> Check {
        if meta.index != self.index() {
            return Err(format!("{}: the backup ends at {}, its log at {}", self.group, meta.index, self.index()));
        }
        let records = record::decode_records(data).map_err(|bad| bad.to_string())?;
        self.machine =
            Machine::restore(GENERATION, meta.clone(), records.into_iter()).map_err(|bad| bad.to_string())?;
        Ok(())
    }
}

fn event_of(operation: Operation, answer: Result<Answer, Error>) -> Event {
    match (operation, answer) {
        // The checkers judge a `SendJob` as the `Submit` that it equals.
        (Operation::Queue(queue::Command::SendJob(send)), answer) => {
            let answer = match answer {
                Ok(Answer::Queue(queue::Answer::JobSent(sent))) => {
                    Ok(Answer::Queue(queue::Answer::Submitted(sent.job)))
                }
                other => other,
            };
            event_of(Operation::Queue(queue::Command::Submit(send.into_job())), answer)
        }
        (Operation::Queue(command), Err(error)) => Event::Refused(Box::new(command), error.code),
        (Operation::Queue(command), Ok(Answer::Queue(answer))) => Event::Queue(Box::new(command), answer),
        (
            Operation::Own(Own { steps: Some(Steps(transact)), .. }),
            Ok(Answer::Own(Written::Transacted(WriteDone { steps: Some(_), .. }))),
        ) => transact.if_delivery.map_or(Event::Nothing, Event::Write),
        _ => Event::Nothing,
    }
}

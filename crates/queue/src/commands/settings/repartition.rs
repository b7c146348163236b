//! Changes of the number of partitions that strand no message.
//!
//! A queue and its partitions are in different groups, so no single entry can check that all are empty and change the
//! number. The node that receives the `Declare` or `Undeclare` sends these steps around it, and each leaves a [`Mark`]
//! at its name. `store::partitions` says what the marks do to other commands.
//!
//! ```text
//!   the queue        Begin ----------> Allow --> Declare or Undeclare --> End ----------.
//!                       \             /                                                  v
//!   each partition       '-> Close --'  only if it is empty            Settle: open, or retired
//! ```
//!
//! # Invariants
//! - The number of a marked queue changes only between `Allow` and `End`, while all its partitions are closed and
//!   empty.
//! - `Begin` and `End` issue fencing tokens, and a step with an older token is refused. So the later of two declarers
//!   wins, and settles the partitions that the earlier one has closed. In the same way, the next declaration repairs a
//!   change whose node died.

use trine_primitives::ids::At;
use trine_primitives::refusal::invalid;
use trine_protocol::placement::partition;
use trine_protocol::queue::{LimitBy, Repartition, RepartitionStep, Repartitioned};
use trine_protocol::{Error, ErrorCode};

use super::{check_ends_no_hold, remove_declaration};
use crate::commands::Handle;
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::store::partitions::{Mark, PartitionMark, Phase, QueueMark, superseded};
use crate::store::queues::Queue;

impl Handle for Repartition {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Repartitioned, Error> {
        self.check()?;
        let name = self.queue.as_str();
        let mut mark = engine.store.marks.get(name).cloned().unwrap_or_default();
        let partitions = engine.store.partitions_of(name);
        let old = mark.queue.unwrap_or_default();
        let siblings_before = siblings_of(&mark);
        let mut answer = Repartitioned::default();
        let mut set_queue_mark = |mark: &mut Mark, new: QueueMark| {
            let widest = new.widest.max(partitions);
            mark.queue = Some(QueueMark { widest, ..new });
            answer = Repartitioned { token: new.token, partitions, widest };
        };
        match self.step {
            // A queue that never had partitions needs no mark.
            RepartitionStep::Begin { partitions: 1 } if partitions == 1 && mark.queue.is_none() => {
                return Ok(Repartitioned { token: 0, partitions, widest: 1 });
            }
            // Two declarers that want the same number share one change.
            RepartitionStep::Begin { partitions: target } if target == old.target => set_queue_mark(&mut mark, old),
            RepartitionStep::Begin { partitions: target } => {
                set_queue_mark(&mut mark, QueueMark { token: at.token(), target, allowed: false, ..old });
            }
            RepartitionStep::Allow { token } | RepartitionStep::End { token } if token != old.token => {
                return Err(superseded(name));
            }
            RepartitionStep::Allow { .. } => set_queue_mark(&mut mark, QueueMark { allowed: true, ..old }),
            RepartitionStep::End { .. } => {
                set_queue_mark(&mut mark, QueueMark { token: at.token(), target: 0, allowed: false, ..old });
            }
            RepartitionStep::Close { token } => mark.partition = Some(close(engine, name, &mark, token)?),
            RepartitionStep::Settle { token, partitions } => {
                mark.partition = Some(settle(engine, name, &mark, token, partitions)?);
            }
        }
        if matches!(self.step, RepartitionStep::Allow { .. } | RepartitionStep::Close { .. }) {
            check_ends_no_hold(
                engine,
                name,
                &[LimitBy::Queue, LimitBy::Key, LimitBy::Tenant],
                "change its partitions",
            )?;
        }
        // A map that is half sent would begin again in another partition.
        if matches!(self.step, RepartitionStep::Allow { .. } | RepartitionStep::Close { .. })
            && engine.jobs.joins.has_map_in(name)
        {
            let why = format!("the partitions cannot change while a map has its jobs in '{name}'");
            return Err(Error::new(ErrorCode::QueuePartitioned, why));
        }
        if engine.store.rules.edits_outlast_partitions {
            match self.step {
                RepartitionStep::Close { token } => mark.edits.note_close(token, siblings_before),
                RepartitionStep::Settle { .. } => mark.edits.note_settle(siblings_of(&mark), engine.store.first_id(at)),
                _ => {}
            }
        }
        engine.store.marks.write(&mut engine.store.ledger, at.index, name, mark);
        Ok(answer)
    }
}

/// Of how many open partitions a name is one; 0 if of none.
fn siblings_of(mark: &Mark) -> u32 {
    if let Some(PartitionMark { phase: Phase::Open(count), .. }) = mark.partition { count } else { 0 }
}

fn count_messages(engine: &Engine, name: &str) -> u64 {
    engine.store.queues.get(name).map_or(0, Queue::len)
}

/// Closes a partition that is empty.
fn close(engine: &Engine, name: &str, mark: &Mark, token: u64) -> Result<PartitionMark, Error> {
    check_token(name, mark, token)?;
    let messages = count_messages(engine, name);
    if messages > 0 {
        let why = format!("the partitions cannot change while '{name}' has {messages} messages");
        return Err(Error::new(ErrorCode::QueuePartitioned, why));
    }
    Ok(PartitionMark { token, phase: Phase::Closed, was_closed: true })
}

/// Opens a partition if its queue now has so many `partitions` that it is one of them, and otherwise retires it.
fn settle(engine: &mut Engine, name: &str, mark: &Mark, token: u64, partitions: u32) -> Result<PartitionMark, Error> {
    let number = check_token(name, mark, token)?;
    let is_plain = mark.partition.is_some_and(|partition| partition.phase == Phase::Plain);
    let phase = if partitions > 1 && number < partitions {
        Phase::Open(partitions)
    } else if is_plain || count_messages(engine, name) > 0 {
        // Somebody uses this name as a queue of its own.
        Phase::Plain
    } else {
        remove_declaration(engine, name);
        engine.order_tables.wake_by_name(name.into());
        Phase::Retired
    };
    Ok(PartitionMark { token, phase, ..mark.partition.unwrap_or_default() })
}

/// Refuses a step for a partition that has seen a newer token. Returns the partition's number.
fn check_token(name: &str, mark: &Mark, token: u64) -> Result<u32, Error> {
    let Some((queue, number)) = partition(name) else {
        return Err(invalid(format!("'{name}' is not the name of a partition, such as '{name}#0'")));
    };
    if mark.partition.is_some_and(|partition| partition.token > token) {
        return Err(superseded(queue));
    }
    Ok(number)
}

#[cfg(test)]
mod tests {
    use trine_primitives::ledger::Payer;

    use super::*;
    use crate::scheduling::choice;
    use crate::store::partitions::MARKS_MAX;

    /// Retires one partition more than the group has marks for, named `q1#0` and so on.
    fn one_mark_too_many(payer_of: impl Fn(u64) -> Option<Payer>) -> Engine {
        let mut engine = Engine::default();
        for index in 1..=MARKS_MAX as u64 + 1 {
            engine.store.ledger.set_payer(payer_of(index));
            let at = At { index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
            let step = RepartitionStep::Settle { token: 1, partitions: 1 };
            Repartition { queue: format!("q{index}#0"), step }.handle(&mut engine, at, Progress::new(index)).unwrap();
        }
        engine
    }

    #[test]
    fn the_identity_with_the_most_marks_loses_its_own() {
        let marks = one_mark_too_many(|index| Some(Payer::named(if index == 1 { "b" } else { "a" }))).store.marks;
        assert!(marks.is_retired("q1#0") && !marks.is_retired("q2#0"));
    }

    #[test]
    fn the_oldest_mark_is_evicted() {
        let Engine { store, jobs, mut order_tables, .. } = one_mark_too_many(|_| None);
        assert!(!store.marks.is_retired("q1#0"));
        assert!((2..=MARKS_MAX + 1).all(|index| store.marks.is_retired(&format!("q{index}#0"))));
        let deliverable = ["q1#0", "q2#0"].map(|name| choice::deliverable(&store, &jobs, name));
        assert_eq!(deliverable, [0, 1], "a waiting dequeue gets the refusal");
        assert!(order_tables.take_woken(&store).contains(&"q2#0".into()), "also one that waited before");
    }
}

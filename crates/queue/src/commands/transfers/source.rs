//! The steps of a transfer at the queue or topic that its jobs leave.
//!
//! A *move* takes jobs to another queue, its *target*, in batches. A batch *departs* into a *stream*, which numbers it
//! so that the target stores it only once. The target's *verdict* says which jobs it has stored, and *settles* the
//! batch. A *trace* then leads from a job's old id to its new one.
//!
//! The *version* of a move task counts its batches that have ended. A leader sends its own count along. If a former
//! leader's batch has ended meanwhile, and perhaps put jobs back that the new leader has passed, the counts differ and
//! the step does nothing.

use std::collections::BTreeSet;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::Identity;
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::queue::{JobState, MoveState, MoveTask};
use trine_protocol::small_code::CollectByInsert;

use crate::commands::moves::{keep_dead_letter, running_task, set_held};
use crate::lifecycle::Engine;
use crate::request::transfer::{Batch, BatchId, Move, MoveKind, MoveTerms, Verdict, Work};
use crate::store::losses::LossKind;

/// Where a move takes its jobs. None if it takes no more.
pub(super) fn terms_of(engine: &Engine, of: &Move) -> Option<MoveTerms> {
    let store = &engine.store;
    let queue = store.queues.get(&of.queue)?;
    let stored = store.profiles.stored(&of.queue);
    let to =
        |to: &str, trouble: &str| MoveTask { to: to.to_owned(), trouble: trouble.to_owned(), ..MoveTask::default() };
    match of.kind {
        _ if engine.jobs.tasks.is_deleting(&of.queue) => None,
        MoveKind::DeadLetters => {
            let stored = stored.filter(|stored| !stored.profile.dead_to.is_empty())?;
            let task = to(&stored.profile.dead_to, &stored.profile.trouble);
            Some(MoveTerms { task, source: None, identity: stored.dead_payer.clone() })
        }
        MoveKind::Task(task) => {
            let task = running_task(store, &of.queue, task).filter(|task| task.state == MoveState::Running)?.clone();
            let source = engine.jobs.streams.task_source(&of.queue).map(str::to_owned);
            Some(MoveTerms { task, source, identity: stored?.task_payer.clone() })
        }
        MoveKind::ToPartitions => {
            let has_messages = queue.policy().partitions > 1 && queue.len() > 0;
            has_messages.then(|| MoveTerms { task: to(&of.queue, ""), ..MoveTerms::default() })
        }
    }
}

/// Takes jobs out of their queue, and appends them to a stream. None if it has taken none.
pub(super) fn depart(engine: &mut Engine, at: At, mut batch: Batch, version: u64) -> Option<BatchId> {
    let Engine { store, jobs, .. } = &*engine;
    let of = &batch.of;
    let named_target = terms_of(engine, of)?.task.to;
    let has_new_target = !named_target.is_empty() && named_target != batch.destination;
    let is_busy = jobs.streams.batches().any(|(_, other)| other.of == *of && other.destination == batch.destination);
    if has_new_target
        || is_busy
        || version != jobs.streams.version(of)
        || !batch.ids.is_sorted_by(|one, next| one < next)
    {
        return None;
    }

    let queue = store.queues.get(&of.queue)?;
    // A consumer may have taken a job since the leader chose it. Later ones with its key must not overtake it.
    let mut held_keys = BTreeSet::new();
    batch.ids.retain(|&id| {
        if of.kind == MoveKind::DeadLetters {
            return queue.dead.contains(&id) && !jobs.stays_when_dead(store, id);
        }
        let key = store.key_of(id);
        let takes_its_delay_along = of.kind == MoveKind::ToPartitions && queue.delayed.contains(&id);
        if !queue.ready.contains(id) && !takes_its_delay_along {
            held_keys.extend(key);
            return false;
        }
        !jobs.joins.involves(store, id) && key.is_none_or(|key| !held_keys.contains(key))
    });
    if batch.ids.is_empty() {
        return None;
    }
    engine.depart(&of.queue, &batch.ids);
    // This may be the request of a former leader, which will not send the batch.
    engine.new_work.insert(Work::Move(of.clone()));
    Some(engine.jobs.streams.append(at.token(), batch))
}

/// Ends a batch: removes the jobs that its target has stored, and puts the others back.
/// `other_group` is the target's group, unless that is this one.
pub(super) fn settle(engine: &mut Engine, id: BatchId, verdict: &Verdict, other_group: Option<u32>) {
    let Some(Batch { of, to, ids, .. }) = engine.jobs.streams.end(id) else { return };
    engine.has_transferred = true;
    let stored = verdict.stored.iter().copied().filter(|(id, _)| ids.binary_search(id).is_ok());
    // A join stays with its members, so its target has got only a copy.
    let (copied, moved): (Vec<_>, Vec<_>) = stored.partition(|(id, _)| engine.jobs.joins.is_join(*id));
    // Nobody has seen the id of a message on its way to a partition.
    if of.kind != MoveKind::ToPartitions {
        let due = engine.jobs.moves.traces.add(&engine.store, &to, &moved);
        engine.new_work.extend(due.into_iter().map(|queue| Work::Traces { queue }));
    }
    if let Some(group) = other_group {
        let senders: BTreeSet<_> = moved.iter().map(|(id, _)| engine.store.sender_of(*id)).collect_by_insert();
        for identity in senders.into_iter().filter(|identity| !identity.is_nobody()) {
            watch_quota(engine, &identity, group, id.number);
        }
    }
    let has_arrived = |id| moved.binary_search_by_key(&id, |(id, _)| *id).is_ok() || bugs::has(Bug::RemovedWithoutCopy);
    engine.end_transit(&of.queue, &ids, has_arrived);

    match of.kind {
        MoveKind::DeadLetters => {
            for id in verdict.rejected.iter().chain(copied.iter().map(|(id, _)| id)) {
                keep_dead_letter(engine, &of.queue, *id);
            }
            engine.jobs.moves.update_due(&engine.store, &of.queue);
        }
        MoveKind::Task(task) => {
            engine.store.profiles.update(&of.queue, |stored| {
                if let Some(task) = stored.profile.moves.iter_mut().find(|other| other.task == task) {
                    task.moved += moved.len() as u64;
                }
            });
            if engine.store.profiles.running_task(&of.queue).is_some() {
                engine.jobs.streams.raise_version(&of.queue);
            }
        }
        MoveKind::ToPartitions => {}
    }
}

/// Records why a move waits. An empty error says that it no longer does.
pub(super) fn report(engine: &mut Engine, of: &Move, error: &str) {
    let store = &mut engine.store;
    let subject = match of.kind {
        MoveKind::DeadLetters => {
            store.profiles.update(&of.queue, |stored| error.clone_into(&mut stored.profile.trouble));
            "dead messages wait"
        }
        MoveKind::Task(task) => {
            if running_task(store, &of.queue, task).is_some() {
                store.profiles.update(&of.queue, |stored| error.clone_into(&mut stored.profile.moves[0].trouble));
            }
            "a move waits"
        }
        MoveKind::ToPartitions => "messages wait for their partitions",
    };
    store.record_blockage(&of.queue, subject, error);
}

/// Ends a move task, unless it has changed behind the leader's back.
pub(super) fn end_task(engine: &mut Engine, of: &Move, version: u64, error: String) {
    let MoveKind::Task(task) = of.kind else { return };
    let streams = &engine.jobs.streams;
    let has_changed = version != streams.version(of) || streams.batches().any(|(_, batch)| batch.of == *of);
    if has_changed || running_task(&engine.store, &of.queue, task).is_none() {
        return;
    }
    report(engine, of, "");
    // The task may have begun at feature level 4, with a hold.
    set_held(engine, &of.queue, task, false);
    engine.store.profiles.update(&of.queue, |stored| {
        let task = &mut stored.profile.moves[0];
        task.state = match task.state {
            MoveState::Cancelling => MoveState::Cancelled,
            _ if error.is_empty() => MoveState::Completed,
            _ => MoveState::Failed,
        };
        task.trouble = error;
    });
    engine.jobs.streams.forget_task(&of.queue);
    engine.jobs.moves.update_due(&engine.store, &of.queue);
}

/// Takes the messages that a queue has got out of its backlog, a batch at most.
pub(super) fn confirm(engine: &mut Engine, id: u64, through: Index, error: &str) {
    let topics = &engine.jobs.topics;
    let Some((key, subscription)) = topics.find(id).filter(|(_, subscription)| !subscription.has_ended) else { return };
    let key = key.clone();
    let ids = Vec::from_iter(topics.waiting(id, 0).take_while(|id| *id <= through).take(BATCH_MAX as usize));
    engine.has_transferred |= !ids.is_empty();
    if !error.is_empty() || !subscription.last_error.is_empty() {
        engine.record_subscription_error(&key, error);
    }
    for id in engine.jobs.topics.confirm(&key, &ids, error) {
        engine.remove_message(id, JobState::Done);
    }
}

pub(super) fn match_adopted(engine: &mut Engine, subscription: u64, wanted: &[Index], unwanted: &[Index]) {
    for id in engine.jobs.topics.note_matches(subscription, wanted, unwanted) {
        engine.remove_message(id, JobState::Done);
    }
}

/// Ends the subscription of a listener that has fallen behind. Its next renewal subscribes again, and shows the gap.
pub(super) fn end_listener(engine: &mut Engine, id: u64) {
    let Some((key, _)) = engine.jobs.topics.find(id).filter(|(_, subscription)| subscription.is_listener()) else {
        return;
    };
    let key @ (topic, queue) = &key.clone();
    let backlog = engine.unsubscribe(key).unwrap_or(0);
    let reason = format!("the listener '{queue}' has fallen behind, and gets a gap");
    engine.store.record_loss(topic, LossKind::Dropped, backlog, &reason);
}

/// Drops the traces in these rows whose jobs are `gone` from the target, or have come back and are gone here.
pub(super) fn renew_traces(engine: &mut Engine, rows: &[Index], gone: Vec<Index>) {
    let returned = engine.jobs.moves.traces.returned_in(rows);
    let gone_here = returned.filter(|(queue, id)| !engine.knows_job(queue, *id)).map(|(_, id)| id).collect();
    engine.jobs.moves.traces.end_check(engine.store.time.now.log_ms, rows, &gone.into_iter().collect(), &gone_here);
}

/// Lets the leader ask another group whether an identity is over its quota there.
pub(super) fn watch_quota(engine: &mut Engine, identity: &Identity, group: u32, version: u64) {
    engine.store.watch_excess((identity.clone(), group), version);
    engine.new_work.insert(Work::Quota { identity: identity.clone(), group });
}

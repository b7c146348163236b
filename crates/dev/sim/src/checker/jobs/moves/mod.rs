//! Checks receives, conditions and [moves](crate::workload::moves), with each committed entry of both groups.
//!
//! - A message stays until it is acknowledged, its queue is deleted, or another queue has stored its copy.
//! - A delivery holds up the later messages of its key, which keeps its order in moves too.
//! - A command is refused for its condition if and only if that fails.
//! - A message is a duplicate if and only if its queue has seen its id since the last deletion.
//! - Clients see what the log says. Waiting receives are woken, and in a world without faults served in time.
//!
//! # Caveats
//! - Runners stop with the faults, so only `progress` requires that a move ends.
//! - The model only follows the messages that streams take and bring. `transfers` judges those.

mod model;

use std::collections::BTreeMap;
use std::sync::Arc;

use trine_primitives::ids::GroupId;
use trine_protocol::limits::DEDUP_WINDOW_MS_DEFAULT;
use trine_protocol::queue::{BatchMessage, Delivery, IfQueue, Receipt, Receive, Setting, Submitted};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_queue::{Answer, Command, DeliveredMessage, Instants, State};
use trine_raft::Entry;

use super::witness::{Applied, Event};
use super::{Reached, arrivals, newly_stored, same, usable};
use crate::checker::received::{Deliveries, Fate};
use crate::checker::{Check, Operation};
use crate::workload::moves::QUEUES;
use model::{Message, Queue};

type Name = &'static str;

#[derive(Debug, Default)]
pub(crate) struct MovesChecker {
    queues: BTreeMap<Name, Queue>,
    /// Every message that was ever stored.
    stored: BTreeMap<(Name, u64), BatchMessage>,
    /// Since when a queue has had a message to deliver.
    servable_us: BTreeMap<Name, u64>,
    /// When a queue got its version, or lost it.
    changed_us: BTreeMap<Name, u64>,
    patience_us: Option<u64>,
    deliveries: Deliveries,
    pub(super) reached: Reached,
}

fn accepted(results: &[Result<(), Error>]) -> Vec<bool> {
    results.iter().map(Result::is_ok).collect()
}

/// The queue that a command changes, and its condition.
fn subject(command: &Command) -> Option<(&str, Option<IfQueue>)> {
    Some(match command {
        Command::EnqueueBatch(it) => (&it.queue, it.if_queue),
        Command::Receive(it) => (&it.dequeue.queue, it.if_queue),
        Command::Amend(it) => (&it.queue, it.if_queue),
        Command::DeleteQueue(it) => (&it.queue, it.if_queue),
        Command::Dequeue(it) => (&it.queue, None),
        Command::AckBatch(it) => (&it.queue, None),
        Command::Retime(it) => (&it.queue, None),
        Command::GiveBack(it) => (&it.queue, None),
        _ => return None,
    })
}

impl MovesChecker {
    pub(super) fn new(patience_us: Option<u64>) -> Self {
        Self { queues: QUEUES.map(|(name, _)| (name, Queue::default())).into(), patience_us, ..Self::default() }
    }

    fn queue(&mut self, name: Name) -> &mut Queue {
        self.queues.entry(name).or_default()
    }

    /// Judges an entry, the state after it, and the queues whose waiting receives it wakes.
    pub(super) fn apply(
        &mut self,
        now_us: u64,
        (group, entry): (GroupId, &Entry),
        applied: &Applied,
        state: &State,
        woken: &[Arc<str>],
    ) -> Check {
        for (name, _) in QUEUES.into_iter().filter(|(_, home)| *home == group) {
            let version = self.queues[name].version;
            self.queue(name).advance(entry.index, entry.log_ms);
            self.judge((name, group), entry, applied).map_err(|what| format!("queue {name}: {what}"))?;
            self.follow_transfer(name, applied, state);
            let shown = state.show(Instants::default(), name);
            let (queue, line) = (&self.queues[name], shown.line);
            same("ready, in flight and dead", (name, [line.ready, line.in_flight, line.dead]), (name, queue.counts()))?;
            let (is_servable, has_changed) = (queue.next().is_some(), queue.version != version);
            same("the leader counts a message", state.deliverable(name) > 0, is_servable)?;
            let since_us = self.servable_us.remove(name);
            self.servable_us.extend(is_servable.then(|| (name, since_us.unwrap_or(now_us))));
            self.changed_us.extend(has_changed.then_some((name, now_us)));
            if (has_changed || (is_servable && since_us.is_none())) && !woken.iter().any(|queue| **queue == *name) {
                return Err(format!("the receives that wait at {name} are not woken"));
            }
        }
        Ok(())
    }

    /// Follows a step of a stream, if the entry is one.
    fn follow_transfer(&mut self, name: Name, applied: &Applied, state: &State) {
        if !matches!(&applied.event, Event::Queue(_, Answer::TransferApplied(_))) {
            return;
        }
        for (_, id, message) in arrivals(applied, state).into_iter().filter(|(queue, ..)| *queue == name) {
            self.queue(name).messages.insert(id, Message::new(message));
            self.stored.insert((name, id), message.clone());
        }
        let shown = usable(state, name);
        self.queue(name).follow_transit(|id| shown.contains_key(&id), |id| state.is_live(id));
    }

    fn judge(&mut self, (name, group): (Name, GroupId), entry: &Entry, applied: &Applied) -> Check {
        let (command, answer) = match &applied.event {
            Event::Queue(command, answer) => (&**command, Some(answer)),
            Event::Refused(command, ErrorCode::NoSuchQueue | ErrorCode::VersionMismatch) => (&**command, None),
            _ => return Ok(()),
        };
        let Some((_, condition)) = subject(command).filter(|(queue, _)| *queue == name) else { return Ok(()) };
        self.reached.note("failed condition", answer.is_none());
        let queue = self.queue(name);
        same("executed under its condition", (condition, answer.is_some()), (condition, queue.meets(condition)))?;
        let Some(answer) = answer else { return Ok(()) };
        match (command, answer) {
            (Command::Amend(amend), Answer::Amended(amended)) => {
                (queue.version, queue.max_deliveries) = (Some(applied.id), amended.policy.max_deliveries);
                queue.moves_dead = !amend.settings.contains(&Setting::DeadTo(String::new()));
            }
            (Command::DeleteQueue(delete), _) => {
                queue.version.take_if(|_| !delete.keeps_declaration);
                (queue.messages, queue.dedup, queue.attempts) = Default::default();
            }
            (Command::EnqueueBatch(batch), Answer::EnqueuedBatch(got)) => {
                for (message, result) in batch.messages.iter().zip(got.results(batch.messages.len())) {
                    result.map_or(Ok(()), |got| self.enqueued(name, entry.elapsed_ms, message, got))?;
                }
            }
            (Command::Receive(receive), Answer::Received(got)) => {
                self.received(name, receive, &got.messages)?;
                for message in &got.messages {
                    self.queue(name).messages.entry(message.id).and_modify(|stored| stored.is_received = true);
                }
            }
            (Command::Dequeue(dequeue), Answer::Delivered(messages)) => {
                self.received(name, &Receive { dequeue: dequeue.clone(), ..Receive::default() }, messages)?;
            }
            (Command::AckBatch(ack), Answer::AckedBatch(got)) => {
                let right: Vec<bool> = ack.receipts.iter().map(|receipt| queue.ack(*receipt, ack.in_time)).collect();
                same("acknowledged", accepted(&got.results(right.len())), right)?;
            }
            (Command::Retime(retime), Answer::Retimed(got)) => {
                let right: Vec<bool> = retime.timeouts.iter().map(|timeout| queue.retime(*timeout)).collect();
                same("retimed", accepted(&got.results(right.len())), right)?;
            }
            (Command::GiveBack(back), _) => {
                let taken: Vec<_> =
                    back.receipts.iter().filter(|receipt| queue.give_back(&back.receipts, **receipt)).collect();
                taken.into_iter().try_for_each(|receipt| self.deliveries.note(group, *receipt, Fate::GivenBack))?;
            }
            _ => return Err(format!("{command:?} is answered by {answer:?}")),
        }
        Ok(())
    }

    fn received(&mut self, name: Name, receive: &Receive, messages: &[DeliveredMessage]) -> Check {
        self.reached.note("repeated attempt", self.queues[name].attempts.contains_key(&receive.attempt));
        self.reached.note(
            "pack",
            messages.windows(2).any(|pair| pair[0].attributes.is_some() && pair[0].attributes == pair[1].attributes),
        );
        let right = self.queue(name).receive(receive, messages.first().map_or(0, |first| first.token));
        let got = messages.iter().map(|one| (Receipt { id: one.id, token: one.token }, one.deliveries));
        same("delivered", got.collect(), right)
    }

    fn enqueued(&mut self, name: Name, elapsed_ms: u64, message: &BatchMessage, got: Submitted) -> Check {
        let queue = self.queue(name);
        let dedup_id = message.options.as_ref().map(|options| &options.dedup_id).filter(|id| !id.is_empty());
        // An id that came right after an outage lasts for longer in elapsed time.
        let is_kept = |since_ms: u64| got.duplicate || elapsed_ms < since_ms + u64::from(DEDUP_WINDOW_MS_DEFAULT);
        let first = dedup_id.and_then(|id| queue.dedup.get(id)).filter(|(_, since_ms)| is_kept(*since_ms));
        same("a duplicate of", got.duplicate.then_some(got.id), first.map(|(id, _)| *id))?;
        if got.duplicate {
            return Ok(());
        }
        queue.dedup.extend(dedup_id.map(|id| (id.clone(), (got.id, elapsed_ms))));
        queue.messages.insert(got.id, Message::new(message));
        self.stored.insert((name, got.id), message.clone());
        Ok(())
    }

    /// A client has an answer about this queue.
    pub(crate) fn answered(&mut self, now_us: u64, operation: &Operation, name: Name, response: &Response) -> Check {
        match (&operation.request, response) {
            (Request::EnqueueBatch(batch), Response::EnqueueBatch(got)) => newly_stored(batch, got)
                .try_for_each(|(id, sent)| same("a confirmed message", self.stored.get(&(name, id)), Some(sent))),
            (Request::Receive(receive), Response::Receive(got)) if got.deliveries.is_empty() => {
                let is_met = self.queues[name].meets(receive.if_queue);
                let due_us = if is_met { self.servable_us.get(name) } else { self.changed_us.get(name) };
                let late_us = due_us.map_or(0, |due_us| now_us - operation.sent_us.max(*due_us));
                match receive.dequeue.wait_ms > 0 && self.patience_us.is_some_and(|patience_us| late_us > patience_us) {
                    true => Err(format!("{receive:?} ends empty, {late_us} us after its answer was due")),
                    false => Ok(()),
                }
            }
            (_, Response::Receive(got)) => {
                for one in &got.deliveries {
                    self.deliveries.note(operation.group, one.receipt(), Fate::Received)?;
                }
                self.check_contents(name, &got.deliveries)
            }
            (_, Response::Dequeue(got)) => self.check_contents(name, &got.deliveries),
            _ => Ok(()),
        }
    }

    /// An answer has the contents that were sent, and lacks only messages that are gone.
    fn check_contents(&self, name: Name, deliveries: &[Delivery]) -> Check {
        for one in deliveries {
            let sent = self.stored.get(&(name, one.id)).map(|sent| (&sent.body, sent.headers.as_slice()));
            same("the content of a delivery", Some((&one.body, one.headers())), sent)?;
        }
        let token = deliveries.first().map(|first| first.token);
        let mut taken =
            self.queues[name].messages.iter().filter(|(_, message)| Some(message.token) == token).map(|(id, _)| *id);
        same("an answer lacks a message", taken.find(|id| deliveries.iter().all(|one| one.id != *id)), None)
    }
}

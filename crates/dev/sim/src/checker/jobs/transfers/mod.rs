//! Checks that each job of the [workload of transfers](crate::workload::transfers) is in exactly one place.
//!
//! The checker reads neither the steps of a transfer nor the records of streams. After each committed entry it peeks at
//! the queues, as an operator would. A job that is still stored, and that no peek shows, is *in transit*. Each copy
//! names its [`Origin`].
//!
//! - Never in two places: only a job in transit is copied, once, and it never becomes usable again at its source.
//! - Never lost: a job leaves its queue only with a copy, or by a command that removes this very job.
//! - It goes where its move says, with its options, its unique key and its signals. Its old id and its key find it.
//! - A job that is purged in transit does not come back. A task that completes has left nothing behind.
//! - Each subscribed queue gets each matching message once and in order (`topics`).
//! - When the audit has opened all targets and no work is due, everything has arrived.
//! - With producers stopped and consumers running, that work ends, even if the backlog takes the whole quota.
//!
//! # Caveats
//! - Below feature level 5 a move may double a job. There the checks are that none is lost, and that after the upgrade
//!   no stream stores a job again whose copy the target has to remember.

mod message;
mod topics;

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::queue::{
    BatchMessage, JobPlace, JobShown, MessageState, MoveState, Pick, Profile, Publish, PublishedBatch, StartMove,
    WhichJob,
};
use trine_protocol::{ErrorCode, Response};
use trine_queue::{Answer, Command, DeliveredMessage, Instants, State};
use trine_raft::Entry;

use super::witness::{Applied, Event};
use super::{GlobalId, Reached, arrivals, newly_stored, same, usable};
use crate::checker::Check;
use crate::workload::runners::Origin;
use crate::workload::transfers::{LISTENER, QUEUES, SHARDS, TOPICS, group_of, partition_for, whole};
use message::{Content, Message, RunningMove, Transit};
use topics::Topics;

type Name = &'static str;

#[derive(Debug, Default)]
pub(crate) struct TransfersChecker {
    messages: BTreeMap<GlobalId, Message>,
    /// The body of every message that a queue has ever stored.
    bodies: BTreeMap<GlobalId, Bytes>,
    tasks: BTreeMap<String, RunningMove>,
    topics: Topics,
    pub(super) reached: Reached,
}

fn name_of(name: &str) -> Option<Name> {
    QUEUES.into_iter().chain(TOPICS).find(|known| *known == name)
}

fn profile(state: &State, queue: &str) -> Profile {
    *state.show(Instants::default(), queue).profile.unwrap_or_default()
}

fn show_job(state: &State, queue: &str, job: &WhichJob) -> JobShown {
    state.show_job(Instants::default(), queue, job).unwrap_or_default()
}

/// What the workload asks.
impl TransfersChecker {
    /// The messages that are in queues, or that topics owe them.
    pub(crate) fn messages(&self) -> usize {
        self.messages.len() + self.topics.owed().count()
    }

    pub(crate) fn is_subscribed(&self, topic: &str, queue: &str) -> bool {
        self.topics.find(topic, queue).is_some()
    }

    /// Whether a topic may yet bring a message to this queue.
    pub(crate) fn is_owed(&self, queue: &str) -> bool {
        self.topics.may_bring_to(queue)
    }

    /// Draws a message by its queue and its state, which is None in transit.
    pub(crate) fn find(
        &self,
        random: &mut Random,
        fits: impl Fn(Name, Option<MessageState>) -> bool,
    ) -> Option<(Name, Pick)> {
        let fitting = self.messages.iter().filter(|(_, it)| fits(it.queue, it.transit.is_none().then_some(it.state)));
        let fitting = Vec::from_iter(fitting);
        if fitting.is_empty() {
            return None;
        }
        let (&(_, id), message) = *random.pick(&fitting);
        Some((message.queue, Pick { id, token: message.token, state: message.state }))
    }

    /// The same, but if none fits, names one that is not there.
    pub(crate) fn pick(&self, random: &mut Random, fits: impl Fn(Name, Option<MessageState>) -> bool) -> (Name, Pick) {
        self.find(random, fits).unwrap_or((QUEUES[0], Pick { id: 1, token: 0, state: MessageState::Ready }))
    }
}

/// Commands.
impl TransfersChecker {
    /// Judges an entry, and the state after it.
    pub(super) fn apply(&mut self, group: GroupId, entry: &Entry, applied: &Applied, state: &State) -> Check {
        self.topics.keeps_later = applied.from_level_7;
        self.topics.advance(group, entry.log_ms, &mut self.reached);
        match &applied.event {
            Event::Queue(command, answer) => {
                self.topics.judge(entry.log_ms, command, answer, state, &mut self.reached)?;
                if let Command::ApplyTransfer(_) = **command {
                    self.topics.follow_listeners(group, state, &mut self.reached);
                }
                self.judge(group, (command, answer), state)?;
            }
            // A queue with partitions purges what is on its way to them before it refuses the command.
            Event::Refused(command, ErrorCode::QueuePartitioned) => {
                if let Command::Purge(purge) = &**command {
                    self.purge(&purge.queue, purge.state, state);
                }
            }
            _ => {}
        }
        for (queue, id, copy) in arrivals(applied, state) {
            let queue = name_of(queue).ok_or("a transfer has an unknown target")?;
            self.arrive(queue, (group, id), copy, state)
                .map_err(|what| format!("{queue} stores {:?} as {id}: {what}", copy.body))?;
        }
        self.observe(group, state)?;
        self.topics.check_kept(group, state)?;
        self.check_ended_tasks(group, state)
    }

    fn judge(&mut self, group: GroupId, executed: (&Command, &Answer), state: &State) -> Check {
        match executed {
            (Command::EnqueueBatch(batch), Answer::EnqueuedBatch(got))
            | (Command::Publish(Publish { batch, .. }), Answer::PublishedBatch(PublishedBatch { batch: got, .. })) => {
                let Some(queue) = name_of(&batch.queue) else { return Ok(()) };
                newly_stored(batch, got).for_each(|(id, sent)| self.enqueued(queue, (group, id), sent));
            }
            (Command::Dequeue(it), Answer::Delivered(got)) if name_of(&it.queue).is_some() => {
                self.delivered(group, got)?
            }
            (_, Answer::Received(got)) => self.delivered(group, &got.messages)?,
            (Command::Ack(it), Answer::Acked(got)) if name_of(&it.queue).is_some() => self.remove((group, got.id))?,
            // A cancel may be repeated.
            (_, Answer::JobCancelled(got)) if self.messages.contains_key(&(group, got.id)) => {
                self.remove((group, got.id))?;
            }
            (Command::ChangeMessages(it), Answer::MessagesChanged(got)) if got.messages > 0 => {
                self.reached.note("buried job", it.bury);
                if it.retry.is_none() && !it.bury {
                    self.remove((group, it.picks[0].id))?;
                }
            }
            (Command::Signal(it), Answer::Signalled(got)) => {
                self.usable_message((group, got.id))?.signals.insert(it.name.clone());
            }
            (Command::Purge(it), _) => self.purge(&it.queue, it.state, state),
            (Command::DeleteQueue(it), _) => {
                self.purge(&it.queue, None, state);
                self.tasks.remove(&it.queue);
            }
            (Command::StartMove(it), Answer::MoveStarted(got)) => self.start_task(got.task, it, None, None),
            (Command::StartMoveByCause(it), Answer::MoveByCauseStarted(got)) => {
                self.start_task(got.task, &it.start, Some(it.cause.clone()), None);
            }
            (Command::StartMoveBySource(it), Answer::MoveBySourceStarted(got)) => {
                self.start_task(got.task, &it.start, it.cause.clone(), Some(it.source.clone()));
            }
            (Command::CancelMove(it), _) => self.reached.note("cancelled task", self.tasks.remove(&it.queue).is_some()),
            _ => {}
        }
        Ok(())
    }

    fn start_task(&mut self, number: u64, start: &StartMove, cause: Option<String>, source: Option<String>) {
        let to = Some(start.to.clone()).filter(|to| !to.is_empty());
        self.tasks.insert(start.queue.clone(), RunningMove { number, to, cause, source });
    }

    fn usable_message(&mut self, global_id: GlobalId) -> Result<&mut Message, String> {
        let message = self.messages.get_mut(&global_id).filter(|message| message.transit.is_none());
        message.ok_or_else(|| format!("a command reaches message {}, which is gone or in transit", global_id.1))
    }

    fn delivered(&mut self, group: GroupId, deliveries: &[DeliveredMessage]) -> Check {
        for delivery in deliveries {
            self.usable_message((group, delivery.id))?.was_unready = true;
        }
        Ok(())
    }

    fn remove(&mut self, global_id: GlobalId) -> Check {
        self.usable_message(global_id)?;
        self.messages.remove(&global_id);
        Ok(())
    }

    fn purge(&mut self, queue: &str, wanted: Option<MessageState>, state: &State) {
        self.messages.retain(|(_, id), message| {
            let is_wanted = wanted.is_none_or(|wanted| wanted == message.state);
            match &mut message.transit {
                _ if message.queue != queue => true,
                Some(transit) => {
                    self.reached.note("purge in transit", is_wanted);
                    transit.is_purged |= is_wanted;
                    true
                }
                // Its delivery may have timed out with this entry.
                None if !is_wanted && message.state == MessageState::InFlight => state.is_live(*id),
                None => !is_wanted,
            }
        });
    }

    /// A client has sent a message.
    fn enqueued(&mut self, queue: Name, global_id: GlobalId, sent: &BatchMessage) {
        if TOPICS.contains(&queue) {
            return self.topics.publish(queue, global_id, sent);
        }
        self.store(global_id, Message::new(queue, sent));
    }

    fn store(&mut self, global_id: GlobalId, message: Message) {
        self.bodies.insert(global_id, message.content.body.clone());
        self.messages.insert(global_id, message);
    }

    /// A client gets the bodies that the log has.
    pub(crate) fn answered(&self, group: GroupId, response: &Response) -> Check {
        let deliveries = match response {
            Response::Dequeue(got) => &got.deliveries,
            Response::Receive(got) => &got.deliveries,
            _ => return Ok(()),
        };
        deliveries.iter().try_for_each(|one| same("a body", Some(&one.body), self.bodies.get(&(group, one.id))))
    }
}

/// Transfers.
impl TransfersChecker {
    fn arrive(&mut self, queue: Name, global_id: GlobalId, copy: &BatchMessage, state: &State) -> Check {
        let Origin { group, id } = Origin::read(&copy.headers).ok_or("it is a copy of nothing")?;
        let origin = (group, id);
        let mut message = Message::new(queue, copy);
        if let Some(published) = self.topics.published(origin) {
            same("its content", &message.content, &Content::of(published))?;
            message.subscription = Some(self.topics.copied(origin, queue, copy, &mut self.reached)?);
            self.reached.note("copy from a topic", true);
        } else {
            self.check_may_arrive(origin, &message)?;
            let original = self.messages.get_mut(&origin).expect("it was checked");
            original.transit.get_or_insert_default().copy = Some(JobPlace { queue: queue.to_owned(), id: global_id.1 });
            message.signals.clone_from(&original.signals);

            let shown = show_job(state, queue, &WhichJob::Id(global_id.1));
            same("its unique key", shown.unique, message.content.unique.clone().unwrap_or_default())?;
            let steps = shown.run.unwrap_or_default().steps;
            let lost_signal = message.signals.iter().find(|signal| steps.iter().all(|step| step.name != **signal));
            same("it lacks a signal", lost_signal, None)?;
            self.reached.note("signal that moves", !message.signals.is_empty());
            self.reached.note("dead letter", message.died_in.is_some());
            self.reached.note("task to a partition", whole(queue) == SHARDS && original.queue != SHARDS);
            self.reached.note("published to a partition", original.queue == SHARDS);
        }
        if queue == SHARDS {
            message.transit = Some(Transit { to: Some(SHARDS.to_owned()), keeps_order: true, ..Transit::default() });
        }
        self.store(global_id, message);
        Ok(())
    }

    fn check_may_arrive(&self, origin: GlobalId, copy: &Message) -> Check {
        let original = self.messages.get(&origin).ok_or("it has left its source before")?;
        let transit = original.transit.as_ref().ok_or_else(|| format!("it is usable in {} too", original.queue))?;
        same("it has arrived before", &transit.copy, &None)?;
        same("its content", &copy.content, &original.content)?;
        let died_in = (original.state == MessageState::Dead).then_some(original.queue);
        same("where it has died", copy.died_in.as_deref(), died_in)?;
        if let Some(to) = &transit.to {
            same("its target", whole(copy.queue), whole(to))?;
        }
        let key = &copy.content.options.key;
        if whole(copy.queue) == SHARDS && !key.is_empty() {
            same("its partition", copy.queue, partition_for(key))?;
        }
        let mut earlier = self.messages.range(..origin).map(|(_, message)| message);
        let overtaken = earlier.find(|other| transit.keeps_order && other.goes_before(original));
        same("it overtakes", overtaken.map(|other| &other.content.body), None)
    }

    /// Compares the messages of a group with what its queues show.
    fn observe(&mut self, group: GroupId, state: &State) -> Check {
        let queues = QUEUES.into_iter().filter(|queue| group_of(queue) == group.0);
        let mut shown = BTreeMap::from_iter(queues.map(|queue| (queue, usable(state, queue))));
        let mut gone = Vec::new();
        for (&(_, id), message) in self.messages.range_mut((group, 0)..=(group, u64::MAX)) {
            if let Some(pick) = shown.get_mut(message.queue).and_then(|picks| picks.remove(&id)) {
                if let Some(transit) = message.transit.take() {
                    if transit.copy.is_some() || transit.is_purged {
                        return Err(format!("message {id} is usable again after {transit:?}: {message:?}"));
                    }
                    self.reached.note("job that its target sends back", true);
                }
                (message.state, message.token) = (pick.state, pick.token);
                message.was_unready |= pick.state != MessageState::Ready;
            } else if !state.is_live(id) {
                gone.push(id);
            } else if message.transit.is_none() {
                let task = self.tasks.get(message.queue);
                message.transit = Some(departure(id, message, task, state, &mut self.reached)?);
            }
        }
        if let Some((queue, picks)) = shown.iter().find(|(_, picks)| !picks.is_empty()) {
            return Err(format!("{queue} has messages that were removed or never sent: {picks:?}"));
        }
        for id in gone {
            let message = self.messages.remove(&(group, id)).expect("it was just seen");
            self.check_may_leave(id, &message, state).map_err(|what| format!("message {id}: {what}: {message:?}"))?;
        }
        Ok(())
    }

    /// A message is gone, and no client has removed it.
    fn check_may_leave(&mut self, id: u64, message: &Message, state: &State) -> Check {
        let queue = message.queue;
        match &message.transit {
            // Nobody has seen the id of a message on its way to a partition.
            Some(Transit { copy: Some(_), .. }) if queue == SHARDS => {}
            Some(Transit { copy: Some(copy), .. }) => {
                let moved_to = show_job(state, queue, &WhichJob::Id(id)).moves.and_then(|moves| moves.to);
                same("its old id leads to", moved_to.as_ref(), Some(copy))?;
                // A dead letter has not held its key here. Its sender asks the queue in which it has died.
                if let Some(key) = message.content.unique.as_ref().filter(|_| message.died_in.is_none()) {
                    same("its key finds a job", show_job(state, queue, &WhichJob::Unique(key.clone())).id > 0, true)?;
                }
            }
            Some(Transit { is_purged: true, .. }) => {}
            _ if queue == LISTENER && message.subscription.is_some_and(|number| self.topics.has_ended(number)) => {
                self.reached.note("temporary queue that is emptied", true);
            }
            _ => return Err("it is lost".to_owned()),
        }
        Ok(())
    }

    fn check_ended_tasks(&mut self, group: GroupId, state: &State) -> Check {
        let queues = Vec::from_iter(self.tasks.keys().filter(|queue| group_of(queue) == group.0).cloned());
        for queue in queues {
            let end = profile(state, &queue).moves.first().ok_or("a move task has vanished")?.state;
            if end == MoveState::Running {
                continue;
            }
            let task = self.tasks.remove(&queue).expect("it was just seen");
            let left = self.messages.iter().find(|((_, id), it)| it.queue == queue && task.owes(*id, it));
            if let Some(left) = left.filter(|_| end == MoveState::Completed) {
                return Err(format!("{task:?} completes without {left:?}"));
            }
        }
        Ok(())
    }

    /// No work is due, so nothing of this group may be on its way.
    pub(super) fn check_arrived(&self, group: GroupId, state: &State) -> Check {
        for (global_id, message) in self.messages.range((group, 0)..=(group, u64::MAX)) {
            let is_letter = message.state == MessageState::Dead && !profile(state, message.queue).dead_to.is_empty();
            if is_letter || message.transit.is_some() {
                return Err(format!("no work is due, and {global_id:?} has not arrived: {message:?}"));
            }
        }
        same("no work is due, and a task runs at", self.tasks.keys().next(), None)?;
        same("no work is due, and a topic owes", self.topics.owed().next(), None)
    }
}

/// Where a message has to go that consumers can no longer reach.
fn departure(
    id: u64,
    message: &Message,
    task: Option<&RunningMove>,
    state: &State,
    reached: &mut Reached,
) -> Result<Transit, String> {
    if message.state == MessageState::Dead {
        return Ok(Transit { to: Some(profile(state, message.queue).dead_to), ..Transit::default() });
    }
    let Some(task) = task.filter(|task| task.wants(id, message)) else {
        return Err(format!("message {id} departs, and the task is {task:?}: {message:?}"));
    };
    reached.note("task that takes a job back", task.to.is_none());
    reached.note("task by cause", task.cause.is_some());
    reached.note("task by source", task.source.is_some());
    let to = task.to.clone().or_else(|| message.died_in.clone());
    Ok(Transit { to, keeps_order: task.to.is_some(), ..Transit::default() })
}

//! Checks that the right thing happens to the [jobs that must get their turn](crate::workload::progress).
//!
//! - No job is passed over beyond the bound of the manual (`line`).
//! - A dequeue gets every job that nine tenths of the rate allow. A give-back costs no rate and no attempt.
//! - A job that moves keeps its options, and its old id says where it is.
//! - A queue with dead letters has a move that is due, and a move leaves only what it must. The audit runs each move,
//!   and fails if one does not end.
//! - Each message is in a partition that consumers ask, and in that of its key.
//!
//! # Caveats
//! - The settings of a queue, the moves that are due, and the moment at which a spent job dies are read from the
//!   witness.

mod line;

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_protocol::placement::{partition, partition_of};
use trine_protocol::queue::{
    BatchMessage, Dequeue, Enqueue, EnqueueOptions, Header, JobPlace, JobShown, JobState, MoveState, Policy, Receipt,
    WhichJob,
};
use trine_protocol::{ErrorCode, Request, Response};
use trine_queue::{Answer, Command, DeliveredMessage, Instants, State};

use super::witness::{Applied, Event};
use super::{Reached, arrivals, newly_stored, same, usable};
use crate::checker::Check;
use crate::workload::progress::{PARTITIONS, SPLIT, SPLIT_DEAD};
use line::{Job, QueueModel, Sent, Stage};

type Name = &'static str;

#[derive(Debug, Default)]
pub(crate) struct ProgressChecker {
    homes: BTreeMap<Name, GroupId>,
    lines: BTreeMap<Name, QueueModel>,
    /// Each job by its body, with the queue and the id that it had first.
    sent: BTreeMap<Bytes, (Rc<Sent>, Name, u64)>,
    /// The body of every message that was ever stored.
    stored: BTreeMap<(String, u64), Bytes>,
    /// The move that is due at a queue: its task, or 0 for dead letters.
    due: BTreeMap<Name, u64>,
    /// The queues that refuse messages, and how.
    refusals: BTreeMap<Name, ErrorCode>,
    /// Whether the partitions were declared while their current move ran.
    is_move_disturbed: bool,
    pub(super) reached: Reached,
}

fn show(state: &State, queue: &str, id: u64) -> JobShown {
    state.show_job(Instants::default(), queue, &WhichJob::Id(id)).unwrap_or_default()
}

impl ProgressChecker {
    pub(super) fn new(homes: BTreeMap<Name, GroupId>) -> Self {
        Self { lines: homes.keys().map(|name| (*name, QueueModel::default())).collect(), homes, ..Self::default() }
    }

    pub(crate) fn backlog(&self, queue: &str) -> usize {
        self.lines[queue].jobs.len()
    }

    pub(crate) fn moves_dead(&self, queue: &str) -> bool {
        self.lines[queue].moves_dead
    }

    /// 0 until the queue is declared.
    pub(crate) fn partitions(&self) -> u32 {
        self.lines[SPLIT].policy.partitions
    }

    /// Whether a change of the partitions is under way or was interrupted, so that the queue has to be declared again.
    pub(crate) fn is_unsettled(&self) -> bool {
        (0..).zip(PARTITIONS).any(|(number, name)| match self.refusals.get(name) {
            Some(ErrorCode::QueueDraining) => true,
            refusal => number < self.partitions() && (refusal.is_some() || !self.moves_dead(name)),
        })
    }

    /// Whether a declaration can be the reason that a move back to the partitions has failed.
    fn excuses_move(&self) -> bool {
        let is_half_declared = |name: &Name| self.lines[name].policy != Policy::default() && !self.moves_dead(name);
        self.is_move_disturbed || self.is_unsettled() || PARTITIONS.iter().any(is_half_declared)
    }

    pub(crate) fn due_moves(&self) -> impl Iterator<Item = (Name, u64)> {
        self.due.iter().map(|(name, task)| (*name, *task))
    }

    fn line(&mut self, name: Name) -> &mut QueueModel {
        self.lines.entry(name).or_default()
    }

    /// Judges an entry with this log time, and the state after it.
    pub(super) fn apply(&mut self, group: GroupId, now_ms: u64, applied: &Applied, state: &State) -> Check {
        let names: Vec<Name> = self.homes.iter().filter(|(_, home)| **home == group).map(|(name, _)| *name).collect();
        let counts: Vec<_> =
            state.stats().map(|it| (it.queue, [it.ready, it.in_flight, it.delayed, it.dead])).collect();
        for name in names {
            let at = |what| format!("queue {name}: {what}");
            self.line(name).advance(now_ms);
            for (_, id, message) in arrivals(applied, state).into_iter().filter(|(queue, ..)| *queue == name) {
                self.store(name, id, message).map_err(at)?;
            }
            if let Event::Queue(command, answer) = &applied.event {
                self.judge(name, command, answer, state).map_err(at)?;
            }
            let is = counts.iter().find(|(queue, _)| *queue == name).map_or([0; 4], |(_, counts)| *counts);
            same("ready, in flight, delayed and dead", is, self.lines[name].counts()).map_err(at)?;
            self.follow_moves(name, is[3] > 0, state).map_err(at)?;
        }
        Ok(())
    }

    fn judge(&mut self, name: Name, command: &Command, answer: &Answer, state: &State) -> Check {
        match (command, answer) {
            (Command::Declare(it) | Command::DeclareGradual(it), _) if it.queue == name => self.configure(name, state),
            (Command::Amend(it), _) if it.queue == name => self.configure(name, state),
            (Command::Repartition(it), _) if it.queue == name => self.configure(name, state),
            (Command::EnqueueBatch(it), Answer::EnqueuedBatch(got)) if it.queue == name => {
                newly_stored(it, got).try_for_each(|(id, message)| self.store(name, id, message))
            }
            (Command::Dequeue(it), Answer::Delivered(got)) if it.queue == name => self.dequeue(name, it, got, state),
            (Command::Ack(it), Answer::Acked(got)) if it.queue == name => {
                let job = self.line(name).jobs.remove(&got.id).ok_or("a job that is gone is acknowledged")?;
                let is_kept = job.sent.keep_ms > 0;
                self.reached.note("kept job done after a move", is_kept && self.sent[&job.sent.body].2 != got.id);
                same("its end is kept", show(state, name, got.id).state == JobState::Done, is_kept)
            }
            (Command::Nack(it), _) if it.queue == name => self.line(name).nack(it),
            (Command::Snooze(it), _) if it.queue == name => self.line(name).snooze(it.receipt.id, it.delay_ms),
            (Command::GiveBack(it), Answer::GivenBack(got)) if it.queue == name => {
                self.reached.note("give-back under a rate", self.lines[name].limits.rate.is_some());
                let mut accepted =
                    (0..).zip(&it.receipts).filter(|(at, _)| got.refused.iter().all(|no| no.place != *at));
                accepted.try_for_each(|(_, receipt)| self.line(name).give_back(*receipt))
            }
            (Command::ApplyTransfer(_), _) => self.follow_transit(name, state),
            _ => Ok(()),
        }
    }

    fn configure(&mut self, name: Name, state: &State) -> Check {
        let before = self.partitions();
        self.line(name).configure(state.show(Instants::default(), name));
        match state.check_enqueue(&Enqueue { queue: name.into(), ..Enqueue::default() }) {
            Ok(_) => self.refusals.remove(name),
            Err(error) => self.refusals.insert(name, error.code),
        };
        self.is_move_disturbed |= name == SPLIT || PARTITIONS.contains(&name);
        let changes = before > 0 && before != self.partitions();
        self.reached.note("change of partitions", changes);
        let in_use = PARTITIONS.into_iter().find(|partition| changes && self.backlog(partition) > 0);
        in_use.map_or(Ok(()), |partition| Err(format!("the partitions change while {partition} has messages")))
    }

    fn store(&mut self, name: Name, id: u64, message: &BatchMessage) -> Check {
        let BatchMessage { body, headers, options, job } = message.clone();
        let options = EnqueueOptions { dedup_id: String::new(), ..*options.unwrap_or_default() };
        let (job, count) = (job.unwrap_or_default(), self.partitions());
        if let Some((_, number)) = partition(name)
            && (number >= count || (!options.key.is_empty() && partition_of(&options.key, count) != number))
        {
            return Err(format!("job {id} with key '{}' is stored here, with {count} partitions", options.key));
        }
        let is_dead_letter = Header::find(&headers, Header::DIED_IN).is_some();
        let unique = match is_dead_letter {
            true => Header::find(&headers, Header::UNIQUE).map(str::to_owned),
            false => job.unique.map(|unique| unique.key),
        };
        let sent = Rc::new(Sent { body: body.clone(), options, keep_ms: job.keep_ms, unique });
        let (first, home, _) = &*self.sent.entry(body.clone()).or_insert_with(|| (Rc::clone(&sent), name, id));
        same("a job that has moved", &sent, first)?;
        if !is_dead_letter {
            let whole = |name: Name| partition(name).map_or(name, |(queue, _)| queue);
            same("the queue to which it returns", whole(name), whole(home))?;
            self.reached.note("job back in another partition", name != *home);
        }
        self.stored.insert((name.to_owned(), id), body);
        self.line(name).store(id, sent);
        Ok(())
    }

    fn dequeue(&mut self, name: Name, dequeue: &Dequeue, messages: &[DeliveredMessage], state: &State) -> Check {
        let line = self.lines.entry(name).or_default();
        for &DeliveredMessage { id, token, .. } in messages {
            line.deliver(Receipt { id, token }, dequeue.visibility_ms, &mut self.reached)
                .map_err(|what| format!("job {id} is delivered {what}"))?;
        }
        for (id, job) in &mut line.jobs {
            if job.stage == Stage::Spent && show(state, name, *id).state == JobState::Dead {
                job.stage = Stage::Dead;
            }
        }
        let owed = line.owed().filter(|_| messages.len() < dequeue.count_max as usize);
        owed.map_or(Ok(()), |id| Err(format!("job {id} is left waiting, and every limit allows it")))
    }

    /// Finds the jobs that a step of a transfer has taken, put back or removed.
    fn follow_transit(&mut self, name: Name, state: &State) -> Check {
        let shown = usable(state, name);
        let jobs = &mut self.line(name).jobs;
        jobs.iter_mut().for_each(|(id, job)| job.is_in_transit = !shown.contains_key(id));
        let gone = Vec::from_iter(jobs.keys().copied().filter(|id| !state.is_live(*id)));
        for id in gone {
            let to = show(state, name, id).moves.and_then(|moves| moves.to);
            let to = to.ok_or_else(|| format!("job {id} is removed, and its id leads nowhere"))?;
            self.leave(name, id, to, state)?;
        }
        Ok(())
    }

    fn leave(&mut self, name: Name, id: u64, to: JobPlace, state: &State) -> Check {
        let Some(job) = self.line(name).jobs.remove(&id) else { return Ok(()) };
        same("the copy of a job that leaves", self.stored.get(&(to.queue.clone(), to.id)), Some(&job.sent.body))?;
        let shown = show(state, name, id);
        same("its old id says dead", shown.state == JobState::Dead, job.stage == Stage::Dead)
    }

    fn follow_moves(&mut self, name: Name, has_dead: bool, state: &State) -> Check {
        let due = state.due_moves().keys().find(|(queue, _)| **queue == *name).map(|(_, task)| *task);
        same("dead letters are due to move", due == Some(0), has_dead && self.moves_dead(name))?;
        let was_due = self.due.remove(name);
        let ended = was_due.filter(|task| *task > 0 && due != Some(*task));
        self.due.extend(due.map(|task| (name, task)));
        self.is_move_disturbed &= name != SPLIT_DEAD || was_due.is_some();
        let Some(task) = ended else { return Ok(()) };
        let moves = state.show(Instants::default(), name).profile.unwrap_or_default().moves;
        let end = moves.iter().find(|it| it.task == task).ok_or("a move has vanished")?;
        self.reached.note("move that completes", end.state == MoveState::Completed);
        self.reached.note("move that leaves jobs", end.state == MoveState::Failed);
        let may_stay = |job: &Job| match end.state {
            MoveState::Cancelled => true,
            MoveState::Failed => job.sent.unique.is_some() || (name == SPLIT_DEAD && self.excuses_move()),
            _ => false,
        };
        let left = self.lines[name].jobs.range(..task).find(|(_, job)| !may_stay(job));
        left.map_or(Ok(()), |(id, _)| Err(format!("job {id} is left behind by {end:?}")))
    }

    /// A client sees what the log says.
    pub(crate) fn answered(&self, request: &Request, response: &Response) -> Check {
        let check = |queue: &String, id, body| same("a body", Some(body), self.stored.get(&(queue.clone(), id)));
        match (request, response) {
            (Request::Dequeue(it), Response::Dequeue(got)) => {
                got.deliveries.iter().try_for_each(|one| check(&it.queue, one.id, &one.body))
            }
            (Request::EnqueueBatch(it), Response::EnqueueBatch(got)) => {
                newly_stored(it, got).try_for_each(|(id, sent)| check(&it.queue, id, &sent.body))
            }
            _ => Ok(()),
        }
    }
}

//! The model of jobs: it follows the commands that have succeeded and the times of the log, and checks each answer.
//!
//! It keeps no index and no count. It searches the jobs for the holder of a key and for the members of a join.
//!
//! # Caveats
//! - Some worlds run below feature level 4, so each entry says which rules hold.
//! - The model follows only the queues of the workload of jobs.

mod held_slots;
mod suspects;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trine_primitives::ids::{Index, Term};
use trine_protocol::queue::{
    AckWhich, Dequeue, Header, JobState, Join, LimitBy, OnCancelled, OnDead, Receipt, Submit, Submitted, Suspicion,
    WhichJob,
};
use trine_queue::{Answer, Command, DeliveredMessage};
use trine_raft::Entry;

use super::limits::Throttle;
use super::schedules::Schedules;
use super::witness::{Applied, Event};
use crate::checker::{Check, Operation};
use crate::workload::jobs::is_judged;

/// The times of an entry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Now {
    /// The id for a message that the entry enqueues.
    id: Index,
    term: Term,
    pub(super) log_ms: u64,
    pub(super) elapsed_ms: u64,
    /// Whether its delays count in log time.
    pub(super) by_log: bool,
    replacements_rerun: bool,
    cancels_members: bool,
    /// The true time of its commit.
    true_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Ready,
    Scheduled { until_ms: u64, by_log: bool },
    Joining,
    Running { until_ms: u64 },
    BackingOff { until_ms: u64 },
    // It waits for the slot of a job with its unique key.
    Following(Index),
    // It is the rerun of this holder of its unique key.
    Rerun(Index),
    Dead,
    Left(JobState),
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) queue: String,
    pub(super) body: Bytes,
    pub(super) headers: Vec<Header>,
    pub(super) key: String,
    tenant: String,
    unique: Option<String>,
    /// When the first of the jobs was sent that this one has replaced.
    first_ms: u64,
    pub(super) is_kept: bool,
    /// The join that waits for it.
    member_of: Option<Index>,
    join: Option<Joining>,
    pub(super) state: State,
    /// A newer edit was sent while it was dead.
    is_outdated: bool,
    attempts: u32,
    attempts_max: u32,
    suspicion: Suspicion,
    hidden: suspects::Hidden,
    /// Its key has had an order since it became ready. If it was set aside then, it still holds that key.
    pub(super) may_hold_key: bool,
    /// The consumer of its last delivery.
    consumer: String,
    /// The token of the receipt that is valid.
    token: Option<u64>,
    /// The tokens of all its deliveries.
    pub(super) tokens: Vec<u64>,
    /// Its states, each with the true time of its beginning.
    pub(super) history: Vec<(u64, JobState)>,
}

#[derive(Debug)]
struct Joining {
    rule: Join,
    members: BTreeMap<u32, Index>,
    /// The log time of its start, its redrive or its last member.
    heard_ms: u64,
    /// A member has ended in a way that fails the join.
    is_broken: bool,
    /// It has died while it waited.
    has_failed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    now: Now,
    jobs: BTreeMap<Index, Job>,
    /// The members of joins that have left undone, which the next entry cancels.
    orphans: Vec<Index>,
    /// The jobs that are in a queue.
    live: BTreeSet<Index>,
    /// The jobs that were cancelled or purged while they ran, each with the end of its delivery.
    held_slots: BTreeMap<Index, u64>,
    throttles: BTreeMap<String, Throttle>,
    schedules: Schedules,
    /// The answer to each `Submit`, by its body.
    pub(super) answers: BTreeMap<Bytes, Submitted>,
    /// The bodies whose senders were told that nothing happened.
    refused: BTreeSet<Bytes>,
    /// The time within which a client that waits is served, if the world promises one.
    patience_us: Option<u64>,
    /// The true time from which each queue has owed each consumer a delivery without a break. The empty name stands for
    /// all that are not in `served`.
    owing_us: BTreeMap<(String, String), u64>,
    /// The consumers that have had a delivery.
    served: BTreeSet<String>,
    /// By queue and name.
    consumers: BTreeMap<(String, String), suspects::Consumer>,
    /// The true time of the first commit of this term.
    led_since_us: u64,
}

impl Job {
    pub(super) fn state(&self) -> JobState {
        match self.state {
            State::Ready => JobState::Waiting,
            State::Scheduled { .. }
            | State::Joining
            | State::BackingOff { .. }
            | State::Following(_)
            | State::Rerun(_) => JobState::Delayed,
            State::Running { .. } => JobState::Running,
            State::Dead => JobState::Dead,
            State::Left(end) => end,
        }
    }

    /// Its queue, and its key and tenant if it has them.
    pub(super) fn subjects(&self) -> impl Iterator<Item = (LimitBy, &str)> {
        let named = [(LimitBy::Key, self.key.as_str()), (LimitBy::Tenant, self.tenant.as_str())];
        named.into_iter().filter(|(_, name)| !name.is_empty()).chain([(LimitBy::Queue, "")])
    }
}

fn expect<T: PartialEq + std::fmt::Debug>(answer: T, right: T) -> Check {
    if answer == right { Ok(()) } else { Err(format!("the answer is {answer:?}, and {right:?} is right")) }
}

impl Ledger {
    pub(super) fn new(patience_us: Option<u64>) -> Self {
        Self { patience_us, ..Self::default() }
    }

    pub(super) fn job(&self, id: Index) -> Result<&Job, String> {
        self.jobs.get(&id).ok_or_else(|| format!("no entry has made job {id}"))
    }

    fn job_mut(&mut self, id: Index) -> &mut Job {
        self.jobs.get_mut(&id).expect("the job was looked up before")
    }

    fn in_queue<'a>(&'a self, queue: &'a str) -> impl Iterator<Item = (Index, &'a Job)> {
        self.live.iter().map(|id| (*id, &self.jobs[id])).filter(move |(_, job)| job.queue == queue)
    }

    fn ids(&self, queue: &str, wanted: impl Fn(&Job) -> bool) -> Vec<Index> {
        self.in_queue(queue).filter(|(_, job)| wanted(job)).map(|(id, _)| id).collect()
    }

    /// The holder of a unique key, and then its rerun.
    fn with_key(&self, queue: &str, key: &str) -> Vec<Index> {
        self.ids(queue, |job| job.unique.as_deref() == Some(key) && job.state != State::Dead)
    }

    fn holder(&self, queue: &str, key: &str) -> Option<Index> {
        self.with_key(queue, key).first().copied()
    }

    /// The job that a new one meets at its key: the rerun, or else the holder.
    fn holder_for(&self, submit: &Submit) -> Option<Index> {
        self.with_key(&submit.enqueue.queue, &submit.unique.as_ref()?.key).pop()
    }

    /// The state of a job that nothing but its unique key can hold up.
    fn ready_or_blocked(&self, id: Index) -> State {
        let Job { queue, unique, .. } = &self.jobs[&id];
        match unique.as_ref().and_then(|key| self.holder(queue, key)).filter(|holder| *holder < id) {
            Some(holder) => State::Rerun(holder),
            None => self.blocking_slot(id).map_or(State::Ready, State::Following),
        }
    }

    /// A sender was told that its job was not stored.
    pub(super) fn refused(&mut self, body: &Bytes) -> Check {
        self.refused.insert(body.clone());
        self.answers.get(body).map_or(Ok(()), |answer| Err(format!("{body:?} was refused, and executed: {answer:?}")))
    }

    /// The true time from which a dequeue's consumer was owed a delivery without a break.
    pub(super) fn servable_since_us(&self, dequeue: &Dequeue) -> Option<u64> {
        let name = self.served.get(&dequeue.consumer).cloned().unwrap_or_default();
        self.owing_us.get(&(dequeue.queue.clone(), name)).copied()
    }

    /// An operation whose answer was due at this true time has not waited until now.
    pub(super) fn check_patience(&self, now_us: u64, operation: &Operation, due_us: Option<u64>) -> Check {
        let due_us = due_us.map(|due_us| due_us.max(operation.sent_us).max(self.led_since_us));
        match due_us.zip(self.patience_us).filter(|(due_us, patience_us)| due_us + patience_us < now_us) {
            Some((due_us, _)) => Err(format!("it waits until {now_us} us, and could be served from {due_us} us")),
            None => Ok(()),
        }
    }

    pub(super) fn apply(&mut self, true_us: u64, entry: &Entry, applied: &Applied) -> Check {
        let Entry { term, log_ms, elapsed_ms, .. } = *entry;
        let now = Now {
            id: applied.id,
            term,
            log_ms,
            elapsed_ms,
            by_log: applied.by_log,
            replacements_rerun: applied.from_level_7,
            cancels_members: applied.from_level_7,
            true_us,
        };
        if std::mem::replace(&mut self.now, now).term != term {
            self.led_since_us = true_us;
            self.schedules.begin_term(now);
        }
        self.pass_time();
        if let Event::Queue(command, _) | Event::Refused(command, _) = &applied.event {
            self.note_reports(command);
        }
        match &applied.event {
            Event::Queue(command, answer) => {
                self.command(command, answer).map_err(|what| format!("{what}: {command:?}"))?
            }
            Event::Write(of) if is_judged(&of.queue) => self.check_receipt(of.receipt)?,
            Event::Fire(firing, sent) if is_judged(&firing.key.1) => {
                let is_held = firing.job.as_ref().is_some_and(|job| self.holder_for(job).is_some());
                self.schedules.fire(now, firing, *sent, is_held)?;
                if let Some(job) = firing.job.as_ref().filter(|_| *sent) {
                    self.submit(job, Submitted { id: applied.id, ..Submitted::default() })?;
                }
            }
            Event::WallClock(ahead_ms) => self.schedules.set_wall_clock(now, *ahead_ms),
            Event::Write(_) | Event::Fire(..) | Event::Refused(..) | Event::Nothing => {}
        }
        if self.patience_us.is_none() {
            return Ok(());
        }
        self.note_debts();
        self.schedules.check_alive(now)
    }

    fn note_debts(&mut self) {
        let Now { log_ms, true_us, .. } = self.now;
        let mut owing_us = BTreeMap::new();
        for queue in self.throttles.keys() {
            let (has_restricted, to_new_consumer) = (self.has_restricted(queue), self.owes(queue, ""));
            for name in self.served.iter().map(String::as_str).chain([""]) {
                let owed = if has_restricted { self.owes(queue, name) } else { to_new_consumer };
                let Some((from_ms, _)) = owed else { continue };
                let key = (queue.clone(), name.to_owned());
                let since_us = match from_ms.saturating_sub(log_ms) {
                    0 => self.owing_us.get(&key).map_or(true_us, |since_us| true_us.min(*since_us)),
                    wait_ms => true_us + wait_ms * 1_010,
                };
                owing_us.insert(key, since_us);
            }
        }
        self.owing_us = owing_us;
    }

    fn owes(&self, queue: &str, consumer: &str) -> Option<(u64, Index)> {
        let jobs = Vec::from_iter(self.in_queue(queue));
        self.throttles.get(queue)?.owes(&jobs, &self.load(queue), |job| self.may_keep_apart(job, consumer))
    }

    /// Moves a job to a state, and tells its join.
    fn set(&mut self, id: Index, state: State) {
        let true_us = self.now.true_us;
        let state = if state == State::Ready { self.ready_or_blocked(id) } else { state };
        let may_hold_key = self.has_order(&self.jobs[&id].queue);
        let job = self.job_mut(id);
        job.may_hold_key = may_hold_key || (job.may_hold_key && job.state == State::Ready);
        let was_dead = std::mem::replace(&mut job.state, state) == State::Dead;
        job.history.push((true_us, job.state()));
        if let Some(join) = job.member_of.and_then(|id| self.job_mut(id).join.as_mut()) {
            let Join { on_dead, on_cancelled, .. } = join.rule;
            join.is_broken |= match state {
                State::Dead => on_dead == OnDead::Fail,
                State::Left(JobState::Done) => false,
                State::Left(_) => on_cancelled == OnCancelled::Fail && !(was_dead && on_dead == OnDead::Count),
                _ => false,
            };
        }
        if let State::Left(end) = state {
            if let Some(join) =
                self.jobs[&id].join.as_ref().filter(|_| end != JobState::Done && self.now.cancels_members)
            {
                self.orphans.extend(join.members.values());
            }
            self.job_mut(id).token = None;
            self.live.remove(&id);
        }
        if let State::Dead | State::Left(_) = state
            && let Some(rerun) = self.live.iter().find(|other| self.jobs[other].state == State::Rerun(id))
        {
            // It has no place in the order of its key yet, so it waits for a cancelled holder even if it has a key.
            self.set(*rerun, self.slot_of_predecessor(*rerun).map_or(State::Ready, State::Following));
        }
    }

    /// Ends the deliveries, delays and joins that are due.
    fn pass_time(&mut self) {
        let Now { log_ms, elapsed_ms, .. } = self.now;
        let due = self.live.iter().filter_map(|id| {
            let job = &self.jobs[id];
            let (until_ms, now_ms, next) = match job.state {
                State::Running { until_ms } if job.attempts >= job.attempts_max => (until_ms, log_ms, State::Dead),
                State::Running { until_ms } | State::BackingOff { until_ms } => (until_ms, log_ms, State::Ready),
                State::Scheduled { until_ms, by_log } => {
                    (until_ms, if by_log { log_ms } else { elapsed_ms }, State::Ready)
                }
                _ => return None,
            };
            (until_ms <= now_ms).then_some((*id, next))
        });
        for (id, state) in due.collect::<Vec<_>>() {
            self.suspect_if_running(id);
            self.set(id, state);
        }
        self.free_slots(|_, until_ms| until_ms <= log_ms);
        while let Some(id) = self.orphans.pop() {
            if self.live.contains(&id) {
                self.take_away(id, JobState::Cancelled);
            }
        }
        while let Some((id, state)) = self.live.iter().find_map(|id| Some((*id, self.end_of_join(&self.jobs[id])?))) {
            self.job_mut(id).join.as_mut().expect("it is a join").has_failed = state == State::Dead;
            self.set(id, state);
        }
    }

    /// The next state of a join that waits no longer.
    fn end_of_join(&self, job: &Job) -> Option<State> {
        let join = job.join.as_ref().filter(|_| job.state == State::Joining)?;
        let has_finished = |id: &Index| match self.jobs[id].state {
            State::Left(_) => true,
            state => state == State::Dead && join.rule.on_dead == OnDead::Count,
        };
        if join.is_broken {
            Some(State::Dead)
        } else if join.members.len() < join.rule.members as usize {
            (join.heard_ms + u64::from(join.rule.open_ms) <= self.now.log_ms).then_some(State::Dead)
        } else {
            join.members.values().all(has_finished).then_some(State::Ready)
        }
    }

    /// Whether a job is a failed join that only `RunJob` starts.
    fn lacks_member(&self, job: &Job) -> bool {
        let Some(join) = job.join.as_ref().filter(|join| join.has_failed) else {
            return false;
        };
        let is_lost = |id: &Index| matches!(self.jobs[id].state, State::Left(end) if end != JobState::Done);
        let has_lost =
            if join.rule.on_dead == OnDead::Count { join.is_broken } else { join.members.values().any(is_lost) };
        has_lost && join.rule.on_cancelled == OnCancelled::Fail
    }

    fn check_receipt(&self, Receipt { id, token }: Receipt) -> Check {
        let job = self.job(id)?;
        if job.token == Some(token) {
            return Ok(());
        }
        Err(format!(
            "a write under token {token} is accepted, and job {id} is {} with {:?}",
            job.state().name(),
            job.token
        ))
    }

    /// Ends a delivery. The job comes again after this delay.
    fn put_back(&mut self, receipt: Receipt, counts: bool, delay_ms: u64, dies: bool) -> Check {
        self.check_receipt(receipt)?;
        let until_ms = self.now.log_ms + delay_ms;
        let job = self.job_mut(receipt.id);
        expect(JobState::Running, job.state())?;
        job.token = None;
        job.attempts -= u32::from(!counts);
        let state = match delay_ms {
            _ if dies || job.attempts >= job.attempts_max => State::Dead,
            0 => State::Ready,
            _ => State::BackingOff { until_ms },
        };
        self.set(receipt.id, state);
        Ok(())
    }

    /// A job that has failed leaves its key to the edit that was sent while it ran.
    fn replace_if_edited(&mut self, id: Index) {
        let job = &self.jobs[&id];
        let has_rerun = job.unique.as_ref().is_some_and(|key| self.with_key(&job.queue, key).len() > 1);
        if has_rerun && job.state != State::Dead && job.join.is_none() {
            self.set(id, State::Left(JobState::Replaced));
        }
    }

    /// Lets a dead job live again, unless another one holds its unique key.
    fn revive(&mut self, id: Index) -> bool {
        let Job { queue, unique, .. } = &self.jobs[&id];
        if unique.as_ref().is_some_and(|key| self.holder(queue, key).is_some()) {
            return false;
        }
        let now_ms = self.now.log_ms;
        let job = self.job_mut(id);
        (job.token, job.attempts, job.suspicion) = (None, 0, Suspicion::None);
        job.hidden = suspects::Hidden::default();
        let mut state = State::Ready;
        if let Some(join) = job.join.as_mut().filter(|join| join.has_failed) {
            (join.has_failed, join.is_broken, join.heard_ms, state) = (false, false, now_ms, State::Joining);
        }
        self.set(id, state);
        true
    }

    /// Checks the id and the earlier state in the answer to a command on one job.
    fn check_found(&self, queue: &str, job: &WhichJob, id: Index, was: JobState) -> Check {
        let right = match job {
            WhichJob::Id(id) => Some(*id),
            WhichJob::Unique(key) => {
                self.holder(queue, key).or_else(|| self.ids(queue, |job| job.unique.as_ref() == Some(key)).pop())
            }
        };
        expect((Some(id), was), (right, self.job(id)?.state()))
    }

    fn remove(&mut self, queue: &str, messages: u64, wanted: impl Fn(&Job) -> bool) -> Check {
        let ids = self.ids(queue, wanted);
        ids.iter().for_each(|id| self.take_away(*id, JobState::Removed));
        expect(messages, ids.len() as u64)
    }

    fn give_back(&mut self, queue: &str, receipt: Receipt) -> Check {
        self.put_back(receipt, false, 0, false)?;
        self.refund_rate(queue, receipt);
        Ok(())
    }

    /// A delivery for which no handler has begun does not use up the rate.
    fn refund_rate(&mut self, queue: &str, receipt: Receipt) {
        if let Some(throttle) = self.throttles.get_mut(queue) {
            throttle.give_back(&self.jobs[&receipt.id], receipt.token, self.now.log_ms);
        }
    }

    fn throttle(&mut self, queue: &str) -> &mut Throttle {
        self.throttles.entry(queue.to_owned()).or_default()
    }

    fn command(&mut self, command: &Command, answer: &Answer) -> Check {
        let now = self.now;
        match (command, answer) {
            (Command::Submit(it), Answer::Submitted(got)) if is_judged(&it.enqueue.queue) => {
                if self.refused.contains(&it.enqueue.body)
                    || self.answers.insert(it.enqueue.body.clone(), *got).is_some()
                {
                    return Err("it was refused or executed before".to_owned());
                }
                self.submit(it, *got)?;
            }
            (Command::Dequeue(it), Answer::Delivered(got)) if is_judged(&it.queue) => self.dequeue(it, got)?,
            (Command::Ack(it), Answer::Acked(_)) if is_judged(&it.queue) => {
                let AckWhich::Receipt { id, token } = it.which else { return Err("no client sends it".to_owned()) };
                self.check_receipt(Receipt { id, token })?;
                self.clear_suspicion(id)?;
                self.set(id, State::Left(JobState::Done));
            }
            (Command::Nack(it), _) if is_judged(&it.queue) => {
                self.clear_suspicion(it.receipt.id)?;
                self.put_back(it.receipt, true, it.delay_ms.unwrap_or(0).into(), it.reject)?;
                self.replace_if_edited(it.receipt.id);
            }
            (Command::Decline(it), Answer::Declined(got)) if is_judged(&it.queue) => {
                self.decline(it, *got)?;
                self.refund_rate(&it.queue, it.receipt);
            }
            (Command::GiveBack(it), Answer::GivenBack(got)) if is_judged(&it.queue) => {
                let mut accepted =
                    (0..).zip(&it.receipts).filter(|(index, _)| got.refused.iter().all(|no| no.place != *index));
                accepted.try_for_each(|(_, receipt)| self.give_back(&it.queue, *receipt))?;
            }
            (Command::Snooze(it), Answer::Snoozed(got)) if is_judged(&it.queue) => {
                if it.delay_ms > 0 {
                    self.clear_suspicion(it.receipt.id)?;
                }
                self.put_back(it.receipt, false, it.delay_ms, false)?;
                expect(got.held.is_some(), it.hold && it.delay_ms > 0)?;
                let held = self.jobs[&it.receipt.id].subjects().find(|(by, _)| Some(*by) == got.held);
                if let Some(subject) = held.map(|(by, name)| (by, name.to_owned())) {
                    self.throttle(&it.queue).hold(subject, now.log_ms, it.delay_ms);
                }
            }
            (Command::CancelJob(it), Answer::JobCancelled(got)) if is_judged(&it.queue) => {
                self.check_found(&it.queue, &it.job, got.id, got.was)?;
                if got.was != JobState::Cancelled {
                    self.take_away(got.id, JobState::Cancelled);
                }
            }
            (Command::RunJob(it), Answer::JobReadied(got)) if is_judged(&it.queue) => {
                self.check_found(&it.queue, &it.job, got.id, got.was)?;
                if got.was == JobState::Dead && !self.revive(got.id) {
                    return Err("another job holds its unique key".to_owned());
                }
                self.job_mut(got.id).hidden = suspects::Hidden::default();
                if got.was != JobState::Running {
                    self.set(got.id, State::Ready);
                }
            }
            (Command::Redrive(it), Answer::Redriven(got)) if is_judged(&it.queue) => {
                let dead =
                    self.ids(&it.queue, |job| job.state == State::Dead && !job.is_outdated && !self.lacks_member(job));
                expect(got.messages as usize, dead.into_iter().filter(|id| self.revive(*id)).count())?;
            }
            (Command::Purge(it), Answer::Purged(got)) if is_judged(&it.queue) => {
                self.remove(&it.queue, got.messages.into(), |job| {
                    it.state.is_none_or(|of| job.state() == JobState::from(of))
                })?;
            }
            (Command::DeleteQueue(it), Answer::QueueDeleted(got)) if is_judged(&it.queue) => {
                self.remove(&it.queue, got.messages, |_| true)?;
                self.free_slots(|job, _| job.queue == it.queue);
                *self.throttle(&it.queue) = Throttle::default();
            }
            (Command::Amend(it), _) if is_judged(&it.queue) => {
                self.throttle(&it.queue).amend(&it.settings);
                if self.has_order(&it.queue) {
                    self.ids(&it.queue, |_| true).into_iter().for_each(|id| self.job_mut(id).may_hold_key = true);
                }
            }
            (Command::Hold(it), _) if is_judged(&it.queue) => {
                self.throttle(&it.queue).hold((it.by, it.subject.clone()), now.log_ms, it.for_ms);
            }
            (Command::PutSchedule(it), _) if is_judged(&it.queue) => self.schedules.put(now, it),
            (Command::ChangeSchedule(it), _) => self.schedules.change(now, it),
            _ => {}
        }
        Ok(())
    }

    fn dequeue(&mut self, dequeue: &Dequeue, messages: &[DeliveredMessage]) -> Check {
        let (queue, now_ms) = (dequeue.queue.as_str(), self.now.log_ms);
        for DeliveredMessage { id, token, .. } in messages {
            let job = self.job(*id)?;
            if job.state != State::Ready || job.queue != queue {
                return Err(format!("job {id} is delivered, and is {:?} in {}", job.state, job.queue));
            }
            let mut throttle = self.throttles.get(queue).cloned().unwrap_or_default();
            throttle
                .deliver(job, *token, &self.load(queue), now_ms)
                .map_err(|what| format!("job {id} is delivered {what}"))?;
            *self.throttle(queue) = throttle;
            if dequeue.consumer.is_empty() {
                self.job_mut(*id).suspicion = Suspicion::None;
            }
            if let Some(objection) = self.objection(&self.jobs[id], &dequeue.consumer) {
                return Err(format!("{} gets job {id}, although {objection}", dequeue.consumer));
            }
            self.served.insert(dequeue.consumer.clone());
            let job = self.job_mut(*id);
            job.consumer.clone_from(&dequeue.consumer);
            job.attempts += 1;
            job.token = Some(*token);
            job.tokens.push(*token);
            self.set(*id, State::Running { until_ms: now_ms + u64::from(dequeue.visibility_ms) });
            self.owing_us.retain(|(owing, _), _| owing != queue);
        }
        let is_short = messages.len() < dequeue.count_max.max(1) as usize;
        match is_short.then(|| self.owes(queue, &dequeue.consumer)).flatten().filter(|(from_ms, _)| *from_ms <= now_ms)
        {
            Some((from_ms, id)) => {
                Err(format!("job {id} is left waiting, and every limit allows it since {from_ms} ms"))
            }
            None => Ok(()),
        }
    }

    /// The right answer to a `Submit` that is not refused. `left_ms` is the time that a job has to replace another.
    fn answer_to(&self, submit: &Submit, left_ms: Option<u64>) -> Result<Submitted, String> {
        let duplicate = |id: Index| Submitted {
            id,
            duplicate: true,
            running: self.jobs[&id].state() == JobState::Running,
            replaced: 0,
        };
        if let Some(member) = &submit.member {
            let join = self.job(member.id)?.join.as_ref().filter(|_| self.live.contains(&member.id));
            if let Some(first) = join.ok_or("its join is gone")?.members.get(&member.place) {
                return Ok(duplicate(*first));
            }
        }
        let new = Submitted { id: self.now.id, ..Submitted::default() };
        let Some(id) = self.holder_for(submit) else { return Ok(new) };
        let holder = &self.jobs[&id];
        let is_last = || self.ids(&holder.queue, |job| job.state == State::Ready).pop() == Some(id);
        let is_replaced = left_ms.filter(|_| holder.join.is_none()).is_some_and(|left_ms| match holder.state() {
            JobState::Waiting => left_ms > 0 || is_last(),
            state => state == JobState::Delayed,
        });
        Ok(if is_replaced {
            Submitted { replaced: id, ..new }
        } else if left_ms.is_some() && self.now.replacements_rerun {
            new
        } else {
            duplicate(id)
        })
    }

    fn submit(&mut self, submit: &Submit, answer: Submitted) -> Check {
        let Submit { enqueue, headers, if_delivery, unique, keep_ms, join, member } = submit;
        let Now { id, log_ms, elapsed_ms, by_log, .. } = self.now;
        if_delivery.as_ref().map_or(Ok(()), |of| self.check_receipt(of.receipt))?;
        let replacement = unique.as_ref().filter(|unique| unique.replace);
        let left_since = |first_ms: u64| replacement.map(|unique| (first_ms + unique.latest_ms).saturating_sub(log_ms));
        let chain_began_ms = self.holder_for(submit).map_or(log_ms, |id| self.jobs[&id].first_ms);
        expect(answer, self.answer_to(submit, left_since(chain_began_ms))?)?;
        if answer.duplicate {
            return Ok(());
        }
        let first_ms = if answer.replaced > 0 { chain_began_ms } else { log_ms };
        let left_ms = left_since(first_ms);
        if answer.replaced > 0 {
            self.set(answer.replaced, State::Left(JobState::Replaced));
        }
        // A holder that has failed would keep its rerun waiting, and so is replaced too.
        let is_replaceable = |id: &Index| self.jobs[id].state() == JobState::Delayed && self.jobs[id].join.is_none();
        if let Some(holder) = self.holder_for(submit).filter(is_replaceable) {
            self.set(holder, State::Left(JobState::Replaced));
        }
        if let Some(unique) = unique.as_ref().filter(|unique| unique.replace) {
            let is_older = |job: &Job| job.unique.as_ref() == Some(&unique.key) && job.member_of.is_none();
            self.ids(&enqueue.queue, is_older).into_iter().for_each(|id| self.job_mut(id).is_outdated = true);
        }
        if let Some(member) = member {
            let join = self.job_mut(member.id).join.as_mut().expect("the answer was checked");
            join.members.insert(member.place, id);
            join.heard_ms = log_ms;
        }
        let options = enqueue.options.as_deref().cloned().unwrap_or_default();
        let state = match options.delay_ms.min(left_ms.unwrap_or(u64::MAX)) {
            _ if join.is_some() => State::Joining,
            0 => State::Ready,
            delay_ms => State::Scheduled { until_ms: delay_ms + if by_log { log_ms } else { elapsed_ms }, by_log },
        };
        let joining =
            |rule| Joining { rule, members: BTreeMap::new(), heard_ms: log_ms, is_broken: false, has_failed: false };
        let job = Job {
            queue: enqueue.queue.clone(),
            body: enqueue.body.clone(),
            headers: headers.clone(),
            key: options.key,
            tenant: options.tenant,
            unique: unique.as_ref().map(|unique| unique.key.clone()),
            first_ms,
            is_kept: *keep_ms > 0,
            member_of: member.as_ref().map(|member| member.id),
            join: join.map(joining),
            state,
            is_outdated: false,
            attempts: 0,
            attempts_max: options.max_deliveries,
            suspicion: Suspicion::None,
            hidden: suspects::Hidden::default(),
            may_hold_key: false,
            consumer: String::new(),
            token: None,
            tokens: Vec::new(),
            history: Vec::new(),
        };
        self.throttle(&enqueue.queue);
        self.jobs.insert(id, job);
        self.live.insert(id);
        self.set(id, state);
        Ok(())
    }
}

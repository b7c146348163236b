//! Checks job queues: unique keys, cancels, joins, limits and schedules.
//!
//! No client sees every delivery, and rates count in log time. So this checker reads the committed log. A state machine
//! of its own (`witness`) tells the answer to each entry, also if no client received it. A model that shares no code
//! with the queues (`ledger`, `limits`, `schedules`) says whether that answer is right, and clients must see the same.
//!
//! - Each fire time of a schedule makes one message, unless a pause, an outage or an unfinished job excuses it.
//! - One job holds a unique key, and a second sender learns its id.
//! - No rate, hold or maximum is exceeded. No dequeue is refused at nine tenths of the rate.
//! - A join is delivered when its members have finished, and no sooner.
//! - Nothing is accepted under the receipt of a cancelled job.
//! - In a world without faults, a client that waits for a message or for the end of a job is served in time.
//!
//! `moves` judges receives, conditions and moves between queues by the same witness, `progress` that each job gets its
//! turn, `transfers` that each job is in exactly one place, `workflows` the steps of jobs, and `job_data` their events
//! and other values.
//!
//! # Caveats
//! - The model has no budget. If an entry comes near its budget, the model gives that group up.
//! - The model leaves out the [wild](crate::workload::jobs) queues. The checks of the witness cover them.

mod job_data;
mod ledger;
mod limits;
mod moves;
mod pace;
mod progress;
mod schedules;
mod transfers;
mod witness;
mod workflows;

use std::collections::BTreeMap;
use std::fmt::Debug;

use trine_primitives::ids::{GroupId, Index, Term};
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::queue::{
    BatchMessage, EnqueueBatch, EnqueuedBatch, JobState, MessageState, Peek, Pick, ShowJob, WhichJob,
};
use trine_protocol::{Request, Response};
use trine_queue::{Command, Instants, State};
use trine_raft::{Entry, Snapshot};

use super::raft::RaftChecker;
use super::{Check, Operation, Verdict, lasts_us};
use crate::swarm::Swarm;
use crate::workload::jobs::{self, is_judged};
use crate::workload::moves::QUEUES;
use crate::workload::progress::homes;
pub(crate) use job_data::JobDataChecker;
use ledger::Ledger;
use moves::MovesChecker;
pub(crate) use progress::ProgressChecker;
pub(crate) use transfers::TransfersChecker;
use witness::{Applied, Event, Witness};
pub(crate) use workflows::WorkflowsChecker;

/// Names a message in the whole cluster: its group, and its id there.
type GlobalId = (GroupId, u64);

/// The groups that have such queues.
#[derive(Debug, Default)]
pub(crate) struct JobsChecker {
    groups: BTreeMap<GroupId, Group>,
    pub(crate) moves: Option<MovesChecker>,
    pub(crate) progress: Option<ProgressChecker>,
    pub(crate) transfers: Option<TransfersChecker>,
    pub(crate) workflows: Option<WorkflowsChecker>,
    pub(crate) job_data: Option<JobDataChecker>,
}

/// How often each rule was put to the test.
#[derive(Debug, Default)]
struct Reached(BTreeMap<&'static str, u64>);

impl Reached {
    fn note(&mut self, rule: &'static str, is_reached: bool) {
        *self.0.entry(rule).or_default() += u64::from(is_reached);
    }
}

#[derive(Debug)]
struct Group {
    /// The entries that some node has written, and that the witness has not applied.
    written: BTreeMap<(Index, Term), Entry>,
    witness: Witness,
    /// None after the model has given up.
    ledger: Option<Ledger>,
    /// The verdicts that wait for the next commit; see [`JobsChecker::leader_left`].
    unjudged: Option<Vec<(Operation, String, Verdict)>>,
    /// Whether it was restored from a backup of feature level 5.
    is_restored_with_streams: bool,
}

fn same<T: PartialEq + Debug>(what: &str, is: T, right: T) -> Check {
    if is == right { Ok(()) } else { Err(format!("{what}: {is:?}, and not {right:?}")) }
}

/// The messages of a batch that are neither refused nor duplicates, with their ids.
fn newly_stored<'a>(batch: &'a EnqueueBatch, got: &EnqueuedBatch) -> impl Iterator<Item = (u64, &'a BatchMessage)> {
    let results = batch.messages.iter().zip(got.results(batch.messages.len()));
    results.filter_map(|(sent, got)| Some((got.ok().filter(|got| !got.duplicate)?.id, sent)))
}

/// The messages that a step of a transfer has stored, each with its queue and its id.
fn arrivals<'a>(applied: &'a Applied, state: &State) -> Vec<(&'a str, u64, &'a BatchMessage)> {
    let Event::Queue(command, _) = &applied.event else { return Vec::new() };
    let Command::ApplyTransfer(transfer) = &**command else { return Vec::new() };
    let Some(batch) = &transfer.batch else { return Vec::new() };
    let stored = (applied.id..).zip(&batch.messages).filter(|(id, _)| state.is_live(*id));
    stored.map(|(id, message)| (batch.queue.as_str(), id, message)).collect()
}

/// The messages that peeks at a queue show, by id. Those in transit are not among them.
pub(crate) fn usable(state: &State, queue: &str) -> BTreeMap<u64, Pick> {
    let mut picks = BTreeMap::new();
    for wanted in [MessageState::Ready, MessageState::Delayed, MessageState::InFlight, MessageState::Dead] {
        let peek = Peek { queue: queue.to_owned(), state: wanted, after: 0, count_max: BATCH_MAX };
        let (messages, more) = state.peek(Instants::default(), &peek).unwrap_or_default();
        assert!(!more, "the workload lets {queue} grow beyond a page");
        picks.extend(messages.iter().map(|it| (it.id, Pick { id: it.id, token: it.token, state: wanted })));
    }
    picks
}

/// The queue of a request, if it is a job queue.
pub(crate) fn queue_of(request: &Request) -> Option<&str> {
    let queue = match request {
        Request::Submit(it) => &it.enqueue.queue,
        Request::Dequeue(it) => &it.queue,
        Request::Ack(it) => &it.queue,
        Request::Nack(it) => &it.queue,
        Request::GiveBack(it) => &it.queue,
        Request::Redrive(it) => &it.queue,
        Request::ShowJob(it) => &it.queue,
        Request::CancelJob(it) => &it.queue,
        _ => return None,
    };
    jobs::is_job_queue(queue).then_some(queue)
}

/// The time within which a client that waits is served. None if a fault or a small limit may delay that.
fn patience_us(swarm: &Swarm) -> Option<u64> {
    let Swarm { hazards, bounds, network, disk, .. } = swarm;
    let is_calm = hazards.steady && hazards.long_fault.is_none() && hazards.entry_us + hazards.late_task_per_mille == 0;
    let is_roomy = bounds.append_bytes_max.min(bounds.uncommitted_bytes_max) >= 1_000_000 && bounds.in_flight_max > 4;
    (is_calm && is_roomy).then_some(300_000 + 12 * (network.delay_us.1 + disk.sync_us.1))
}

impl JobsChecker {
    pub(crate) fn new(swarm: &Swarm) -> Self {
        let homes = if swarm.progress { homes(swarm.groups) } else { BTreeMap::new() };
        let group = |group| {
            let own = homes.iter().filter(|(_, home)| **home == group).map(|(queue, _)| (*queue).to_owned());
            let witness = Witness::new(group, jobs::queues(group).chain(own));
            let ledger = swarm.jobs.then(|| Ledger::new(patience_us(swarm)));
            (
                group,
                Group { written: BTreeMap::new(), witness, ledger, unjudged: None, is_restored_with_streams: false },
            )
        };
        let of_moves = QUEUES.into_iter().filter(|_| swarm.moves).map(|(_, group)| group);
        let moves = swarm.moves.then(|| MovesChecker::new(patience_us(swarm)));
        let of_transfers =
            crate::workload::transfers::GROUPS.into_iter().filter(|_| swarm.transfers || swarm.workflows);
        let transfers = swarm.transfers.then(TransfersChecker::default);
        let groups =
            jobs::groups(swarm).chain(of_moves).chain(of_transfers).chain(homes.values().copied()).map(group).collect();
        let workflows = swarm.workflows.then(WorkflowsChecker::default);
        let job_data = (swarm.transfers || swarm.workflows).then(JobDataChecker::default);
        let progress = swarm.progress.then(|| ProgressChecker::new(homes));
        Self { groups, moves, progress, transfers, workflows, job_data }
    }

    /// The committed state of each group that has a witness.
    pub(crate) fn states(&self) -> impl Iterator<Item = (GroupId, &State)> {
        self.groups.iter().map(|(id, group)| (*id, group.witness.queues()))
    }

    pub(crate) fn state(&self, id: GroupId) -> &State {
        self.groups[&id].witness.queues()
    }

    /// Whether clients may have answers that the witness has yet to see: see [`Self::leader_left`].
    pub(crate) fn is_behind(&self, id: GroupId) -> bool {
        self.groups.get(&id).is_some_and(|group| group.unjudged.is_some())
    }

    /// Whether group 0 has yet to regain its feature level. A simulated restore leaves it without the list of nodes
    /// until its first leader writes one, and it lists no transfers meanwhile.
    pub(crate) fn awaits_level(&self) -> bool {
        self.groups.values().any(|group| group.is_restored_with_streams && !group.witness.queues().uses_streams())
    }

    /// Whether the groups have the feature level for the events, the progress and the pages of steps.
    pub(crate) fn keeps_job_data(&self) -> bool {
        self.job_data.as_ref().is_some_and(JobDataChecker::has_level)
    }

    pub(crate) fn has_due_work(&self) -> bool {
        self.states().any(|(_, state)| !state.due_moves().is_empty() || !state.due_work().is_empty())
    }

    /// Checks that every transfer has arrived, unless some work is due. The audit goes on until none is.
    pub(crate) fn check_arrived(&self) -> Check {
        if self.has_due_work() || self.awaits_level() {
            return Ok(());
        }
        let has_ended = |model: &&WorkflowsChecker| model.orders().next().is_none();
        self.workflows.as_ref().filter(has_ended).map_or(Ok(()), WorkflowsChecker::check_nothing_is_left)?;
        let Some(transfers) = &self.transfers else { return Ok(()) };
        self.states().try_for_each(|(group, state)| transfers.check_arrived(group, state))
    }

    /// How often each rule of moves, progress, transfers and steps was put to the test.
    pub(crate) fn reached(&self) -> BTreeMap<&'static str, u64> {
        let all = self.moves.iter().map(|it| &it.reached).chain(self.progress.iter().map(|it| &it.reached));
        let all = all.chain(self.transfers.iter().map(|it| &it.reached));
        let all = all.chain(self.workflows.iter().map(|it| &it.reached));
        let all = all.chain(self.job_data.iter().map(|it| &it.reached));
        all.flat_map(|reached| reached.0.clone()).collect()
    }

    /// A node writes entries.
    pub(crate) fn wrote(&mut self, group: GroupId, entries: &[Entry]) {
        let Some(Group { written, witness, .. }) = self.groups.get_mut(&group) else { return };
        let new = entries.iter().filter(|entry| entry.index > witness.index());
        written.extend(new.map(|entry| ((entry.index, entry.term), entry.clone())));
    }

    /// Judges the entries that were committed since the last call.
    pub(crate) fn follow(&mut self, now_us: u64, id: GroupId, consensus: &mut RaftChecker) -> Check {
        let Some(group) = self.groups.get_mut(&id) else { return Ok(()) };
        let mut unjudged = Vec::new();
        while let Some(term) = consensus.committed_term(id, group.witness.index() + 1) {
            let index = group.witness.index() + 1;
            unjudged.extend(group.unjudged.take().into_iter().flatten());
            let entry = group.written.remove(&(index, term));
            let entry = entry.ok_or_else(|| format!("{id}: entry {index} is committed, and no node has written it"))?;
            group.apply(
                now_us,
                id,
                &entry,
                (&mut self.moves, &mut self.progress, &mut self.transfers, &mut self.workflows, &mut self.job_data),
            )?;
            group.witness.compare(consensus)?;
        }
        unjudged.iter().try_for_each(|(operation, queue, verdict)| self.ended(now_us, operation, queue, verdict))
    }

    /// A leader has removed itself. It answers from its last commit, which no replica shows yet.
    pub(crate) fn leader_left(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.unjudged.get_or_insert_default();
        }
    }

    /// A backup takes these entries of a node's log for committed.
    pub(crate) fn backed_up(&mut self, now_us: u64, id: GroupId, entries: &[Entry]) -> Check {
        let Some(group) = self.groups.get_mut(&id) else { return Ok(()) };
        let through = group.witness.index();
        entries.iter().filter(|entry| entry.index > through).try_for_each(|entry| {
            group.apply(
                now_us,
                id,
                entry,
                (&mut self.moves, &mut self.progress, &mut self.transfers, &mut self.workflows, &mut self.job_data),
            )
        })
    }

    /// A group begins again with this state. The model goes on: a restore keeps every job, limit and schedule.
    pub(crate) fn restored(&mut self, id: GroupId, backup: &Snapshot) -> Check {
        let Some(group) = self.groups.get_mut(&id) else { return Ok(()) };
        group.written.clear();
        group.is_restored_with_streams = group.witness.queues().uses_streams();
        group.witness.restore(backup)
    }

    /// Compares the data of jobs in an answer with the log, unless the witness has yet to see its entries.
    pub(super) fn check_job_data(&mut self, operation: &Operation, response: &Response) -> Check {
        if self.is_behind(operation.group) {
            return Ok(());
        }
        self.workflows.as_ref().map_or(Ok(()), |it| it.check_answer(operation, response))?;
        self.job_data.as_mut().map_or(Ok(()), |it| it.answered(operation, response))
    }

    /// A client has the verdict of an operation on this queue.
    pub(super) fn ended(&mut self, now_us: u64, operation: &Operation, queue: &str, verdict: &Verdict) -> Check {
        let Some(group) = self.groups.get_mut(&operation.group) else { return Ok(()) };
        if let Some(unjudged) = &mut group.unjudged {
            unjudged.push((operation.clone(), queue.to_owned(), verdict.clone()));
            return Ok(());
        }
        let Some(ledger) = group.ledger.as_mut().filter(|_| is_judged(queue)) else { return Ok(()) };
        check_verdict(ledger, now_us, operation, verdict)
            .map_err(|what| format!("queue {queue}, operation {}: {what}", operation.number))
    }
}

/// The checkers that span groups.
type Models<'a> = (
    &'a mut Option<MovesChecker>,
    &'a mut Option<ProgressChecker>,
    &'a mut Option<TransfersChecker>,
    &'a mut Option<WorkflowsChecker>,
    &'a mut Option<JobDataChecker>,
);

impl Group {
    fn apply(&mut self, now_us: u64, id: GroupId, entry: &Entry, models: Models<'_>) -> Check {
        let (moves, progress, transfers, workflows, job_data) = models;
        let at = |what| format!("{id}, entry {} at {} ms: {what}", entry.index, entry.log_ms);
        let applied = self.witness.apply(entry).map_err(at)?;
        self.ledger.take_if(|_| applied.is_near_budget());
        self.ledger.as_mut().map_or(Ok(()), |ledger| ledger.apply(now_us, entry, &applied)).map_err(at)?;
        let woken = self.witness.check(&applied).map_err(at)?;
        workflows.as_mut().map_or(Ok(()), |it| it.apply(id, entry, &applied, &self.witness)).map_err(at)?;
        job_data.as_mut().map_or(Ok(()), |it| it.apply(now_us, id, &applied, self.witness.queues())).map_err(at)?;
        transfers.as_mut().map_or(Ok(()), |it| it.apply(id, entry, &applied, self.witness.queues())).map_err(at)?;
        progress
            .as_mut()
            .map_or(Ok(()), |it| it.apply(id, entry.log_ms, &applied, self.witness.queues()))
            .map_err(at)?;
        moves
            .as_mut()
            .map_or(Ok(()), |moves| moves.apply(now_us, (id, entry), &applied, self.witness.queues(), &woken))
            .map_err(at)
    }
}

/// A client sees what the log says.
fn check_verdict(ledger: &mut Ledger, now_us: u64, operation: &Operation, verdict: &Verdict) -> Check {
    let response = match (&operation.request, verdict) {
        (Request::Submit(submit), Verdict::NotExecuted(_)) => return ledger.refused(&submit.enqueue.body),
        (_, Verdict::NotExecuted(_) | Verdict::Unknown) => return Ok(()),
        (_, Verdict::Answered(response)) => response,
    };
    let is_right = match (&operation.request, response) {
        (Request::Submit(submit), Response::Submit(got)) => ledger.answers.get(&submit.enqueue.body) == Some(got),
        (_, Response::CancelJob(got)) => ledger.job(got.id)?.state() == JobState::Cancelled,
        (Request::ShowJob(show), Response::ShowJob(got)) => {
            return check_shown(ledger, now_us, operation, show, got.id, got.state);
        }
        (Request::Dequeue(dequeue), Response::Dequeue(got)) if got.deliveries.is_empty() => {
            let ready_us = ledger.servable_since_us(dequeue).filter(|_| dequeue.wait_ms > 0);
            return ledger.check_patience(now_us, operation, ready_us);
        }
        (_, Response::Dequeue(got)) => got.deliveries.iter().all(|one| {
            let job = ledger.job(one.id);
            job.is_ok_and(|job| job.tokens.contains(&one.token) && job.body == one.body && job.headers == one.headers())
        }),
        _ => true,
    };
    if is_right { Ok(()) } else { Err(format!("the log does not say {response:?}")) }
}

/// The job was in this state while the request was under way, and a wait ends with the job.
fn check_shown(ledger: &Ledger, now_us: u64, operation: &Operation, show: &ShowJob, id: u64, shown: JobState) -> Check {
    if id == 0 && matches!(show.job, WhichJob::Unique(_)) {
        return Ok(());
    }
    let job = ledger.job(id)?;
    if job.queue != show.queue {
        return if shown == JobState::Gone { Ok(()) } else { Err(format!("job {id} of {} is shown", job.queue)) };
    }
    let history = &job.history;
    let since_sent = &history[history.partition_point(|(at_us, _)| *at_us < operation.sent_us).max(1) - 1..];
    let was = |state| since_sent.iter().any(|(_, other)| *other == state);
    let is_forgotten = matches!(job.state(), JobState::Done | JobState::Removed) && !job.is_kept;
    if !(was(shown) || (shown == JobState::Gone && is_forgotten)) {
        return Err(format!("job {id} is shown as {shown:?}, and was {history:?}"));
    }
    // A job may die and be redriven in one entry.
    if !shown.has_ended() && !was(JobState::Dead) && now_us < operation.sent_us + lasts_us(show.wait_ms) {
        return Err(format!("the wait for job {id} ends early, with {shown:?}"));
    }
    let ended_us = history.last().filter(|(_, state)| state.has_ended()).map(|(at_us, _)| *at_us);
    ledger.check_patience(now_us, operation, ended_us)
}

//! Checks the events, the progress, the tracebacks and the signals of jobs, wherever those move.
//!
//! The committed log tells what each job has. The answers that clients get are compared with that.
//!
//! - Only the newest delivery of a job emits events or saves progress, and none does once the job has a copy elsewhere.
//! - Each event is stored once, however often it is sent, and all readers see the same one at its offset (`stream`).
//! - A read has all that was committed before it was sent, byte for byte.
//!
//! # Caveats
//! - No run is so long that a stream expires, and no stream is so long that it drops events.

mod stream;

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_protocol::queue::{
    EmitEvents, JobPlace, JobState, JobValue, JobValueRead, Receipt, ResumeSteps, SaveProgress, StepAction, StepChange,
    StepKind, StepName, StepState,
};
use trine_protocol::{Request, Response};
use trine_queue::{Answer, Command, DeliveredMessage, Instants, State};

use super::witness::{Applied, Event};
use super::{GlobalId, Reached, arrivals, same};
use crate::checker::{Check, Operation};
use crate::workload::runners::Origin;
use crate::workload::transfers::{SHARDS, whole};
use stream::{Replay, Stream};

#[derive(Debug, Default)]
pub(crate) struct JobDataChecker {
    /// Whether each group has the feature level for this data.
    has_level: BTreeMap<GroupId, bool>,
    /// The token of each message's newest delivery.
    tokens: BTreeMap<GlobalId, u64>,
    /// Each id that a job with data has had.
    stays: BTreeMap<GlobalId, Stay>,
    jobs: Vec<Job>,
    /// The ids at which data was written or has arrived, in that order.
    changed: Vec<GlobalId>,
    pub(super) reached: Reached,
}

/// The time that a job spends under one id.
#[derive(Clone, Debug)]
struct Stay {
    queue: String,
    /// The position in [`JobDataChecker::jobs`].
    job: usize,
    /// How often the job had moved with its data before.
    moves: usize,
}

/// When something was committed, or when a read was sent, and in which stay.
#[derive(Clone, Copy, Debug)]
struct Moment {
    at_us: u64,
    moves: usize,
}

impl Moment {
    /// Whether a read has to see what was committed at this moment.
    fn is_before(self, read: Self) -> bool {
        self.at_us < read.at_us && self.moves <= read.moves
    }
}

#[derive(Debug, Default)]
struct Job {
    moves: usize,
    stream: Stream,
    /// All versions of its values, oldest first.
    versions: Vec<Version>,
    /// The token and the number of its newest progress in this stay.
    last_save: (u64, u64),
}

#[derive(Debug)]
struct Version {
    which: JobValue,
    bytes: Bytes,
    committed: Moment,
    /// It stays until the next version. That is not so for a traceback, or for progress with a `keep_ms`.
    is_lasting: bool,
}

/// What the workload asks.
impl JobDataChecker {
    pub(crate) fn has_level(&self) -> bool {
        !self.has_level.is_empty() && self.has_level.values().all(|has_level| *has_level)
    }

    /// The places at which data has changed or arrived last.
    pub(crate) fn recent_places(&self, count_max: usize) -> Vec<(GroupId, JobPlace)> {
        let place = |global_id: &GlobalId| {
            (global_id.0, JobPlace { queue: self.stays[global_id].queue.clone(), id: global_id.1 })
        };
        // A job on its way to a partition cannot be read.
        self.changed.iter().rev().map(place).filter(|(_, place)| place.queue != SHARDS).take(count_max).collect()
    }

    /// The values that a job has had.
    pub(crate) fn values_of(&self, group: GroupId, id: u64) -> impl Iterator<Item = JobValue> {
        let versions = &self.jobs[self.stays[&(group, id)].job].versions;
        let is_first = |position: usize| versions[..position].iter().all(|it| it.which != versions[position].which);
        (0..versions.len()).filter(move |position| is_first(*position)).map(|position| versions[position].which.clone())
    }
}

/// The log.
impl JobDataChecker {
    /// Judges an entry.
    pub(super) fn apply(&mut self, now_us: u64, group: GroupId, applied: &Applied, state: &State) -> Check {
        self.has_level.insert(group, applied.from_level_7);
        for (queue, id, copy) in arrivals(applied, state) {
            if let Some(origin) = Origin::read(&copy.headers) {
                self.moved((origin.group, origin.id), queue, (group, id));
            }
        }
        let Event::Queue(command, answer) = &applied.event else { return Ok(()) };
        match (&**command, answer) {
            (_, Answer::Delivered(got)) => self.delivered(group, got),
            (_, Answer::Received(got)) => self.delivered(group, &got.messages),
            (Command::EmitEvents(emit), Answer::EventsEmitted(got)) => {
                self.check_is_newest(group, emit.receipt)?;
                let (job, now) = self.writable(now_us, &emit.queue, (group, emit.receipt.id));
                self.jobs[job].stream.emit(now, emit, replay_of(emit, state), got.offset, &mut self.reached)?;
            }
            (Command::SaveProgress(save), _) => {
                self.check_is_newest(group, save.receipt)?;
                self.saved(now_us, group, save);
            }
            (Command::ResumeSteps(resume), Answer::StepsResumed(got)) if got.history.wait_ms == 0 => {
                self.resumed(now_us, group, resume, state);
            }
            (Command::EraseHistory(erase), _) => {
                self.erased(group, &erase.queue, erase.is_prefix, |id| !state.is_live(id))
            }
            // The erasure comes with the entry that ends the deletion.
            (Command::DeleteQueue(delete), _) => self.erased(group, &delete.queue, false, |_| true),
            _ if applied.from_level_7 => self.follow(now_us, group, command, answer),
            _ => {}
        }
        Ok(())
    }

    /// Follows the commands that older feature levels have too.
    fn follow(&mut self, now_us: u64, group: GroupId, command: &Command, answer: &Answer) {
        match (command, answer) {
            (Command::Signal(signal), Answer::Signalled(got)) if !got.duplicate && !got.late => {
                let (job, committed) = self.writable(now_us, &signal.queue, (group, got.id));
                let which = JobValue::Step(StepName { kind: StepKind::Wait, name: signal.name.clone() });
                let bytes = signal.value.clone().into();
                self.jobs[job].versions.push(Version { which, bytes, committed, is_lasting: true });
            }
            (Command::ReportAttempts(reported), _) => {
                for report in &reported.reports {
                    let global_id = (group, report.receipt.id);
                    if self.tokens.get(&global_id) == Some(&report.receipt.token) {
                        let (job, committed) = self.writable(now_us, &reported.queue, global_id);
                        let (which, bytes) = (JobValue::Traceback, report.traceback.clone().into());
                        self.jobs[job].versions.push(Version { which, bytes, committed, is_lasting: false });
                    }
                }
            }
            (Command::TakeStep(take), _) if matches!(take.action, StepAction::Run(_)) => {
                let Some(stay) = self.stays.get(&(group, take.receipt.id)) else { return };
                let now = Moment { at_us: now_us, moves: stay.moves };
                self.jobs[stay.job].stream.step_ran(now, take.receipt.token, &take.name);
            }
            (Command::UpdateSteps(update), Answer::StepHistory(got)) => {
                let StepChange::Fail(failure) = &update.change else { return };
                // The error names its delivery, so this tells a new failure from that of an earlier delivery.
                let step = &got.steps[0].step;
                if step.state == StepState::Waiting || step.value == failure.error {
                    let (job, _) = self.writable(now_us, &update.queue, (group, update.receipt.id));
                    self.jobs[job].stream.step_failed(update.receipt.token, &failure.name);
                }
            }
            _ => {}
        }
    }

    fn delivered(&mut self, group: GroupId, deliveries: &[DeliveredMessage]) {
        self.tokens.extend(deliveries.iter().map(|delivery| ((group, delivery.id), delivery.token)));
    }

    fn check_is_newest(&self, group: GroupId, Receipt { id, token }: Receipt) -> Check {
        same(&format!("the delivery that writes to job {id}"), Some(&token), self.tokens.get(&(group, id)))?;
        match self.stays.get(&(group, id)) {
            Some(stay) if stay.moves < self.jobs[stay.job].moves => Err(format!("job {id} is written after its move")),
            _ => Ok(()),
        }
    }

    /// The position of a job that gets data, and the moment of that.
    fn writable(&mut self, now_us: u64, queue: &str, global_id: GlobalId) -> (usize, Moment) {
        self.changed.retain(|other| *other != global_id);
        self.changed.push(global_id);
        let stay = self.stays.entry(global_id).or_insert_with(|| {
            self.jobs.push(Job::default());
            Stay { queue: queue.to_owned(), job: self.jobs.len() - 1, moves: 0 }
        });
        (stay.job, Moment { at_us: now_us, moves: stay.moves })
    }

    fn saved(&mut self, now_us: u64, group: GroupId, save: &SaveProgress) {
        let (job, committed) = self.writable(now_us, &save.queue, (group, save.receipt.id));
        let job = &mut self.jobs[job];
        let (last_token, last_number) = job.last_save;
        if last_token == save.receipt.token && save.number > 0 && save.number <= last_number {
            return;
        }
        job.last_save = (save.receipt.token, save.number);
        let (which, bytes) = (JobValue::Progress, save.value.clone());
        job.versions.push(Version { which, bytes, committed, is_lasting: save.keep_ms == 0 });
        if let Some(step) = &save.step {
            job.stream.bookmarked(committed, save.receipt.token, step);
        }
    }

    fn resumed(&mut self, now_us: u64, group: GroupId, resume: &ResumeSteps, state: &State) {
        let Receipt { id, token } = resume.receipt;
        let Some(stay) = self.stays.get(&(group, id)) else { return };
        let shown = state.show_job(Instants::default(), &resume.queue, &id.into()).unwrap_or_default();
        let ended = || shown.steps().iter().filter(|it| it.kind == StepKind::Run && it.state != StepState::Waiting);
        let now = Moment { at_us: now_us, moves: stay.moves };
        self.jobs[stay.job].stream.resumed(now, token, |name| ended().any(|step| step.name == name));
    }

    fn erased(&mut self, group: GroupId, queue: &str, is_prefix: bool, is_reached: impl Fn(u64) -> bool) {
        for ((_, id), stay) in self.stays.range((group, 0)..=(group, u64::MAX)) {
            let is_of_queue = if is_prefix {
                stay.queue.starts_with(queue)
            } else {
                [&stay.queue, whole(&stay.queue)].contains(&queue)
            };
            self.jobs[stay.job].stream.may_be_erased |= is_of_queue && is_reached(*id);
        }
    }

    fn moved(&mut self, origin: GlobalId, queue: &str, copy: GlobalId) {
        let Some(position) = self.stays.get(&origin).map(|stay| stay.job) else { return };
        let job = &mut self.jobs[position];
        job.moves += 1;
        job.last_save = (0, 0);
        job.stream.moved();
        self.stays.insert(copy, Stay { queue: queue.to_owned(), job: position, moves: job.moves });
        self.changed.push(copy);
    }
}

/// What has to become of the events that an attempt emits again before any step.
fn replay_of(emit: &EmitEvents, state: &State) -> Replay {
    let shown = state.show_job(Instants::default(), &emit.queue, &emit.receipt.id.into()).unwrap_or_default();
    match shown.steps() {
        [] => Replay::Restarts,
        // Signals may have left these.
        steps if steps.iter().all(|step| step.kind == StepKind::Wait) => Replay::Either,
        _ => Replay::IsLeftOut,
    }
}

/// Answers.
impl JobDataChecker {
    pub(super) fn answered(&mut self, operation: &Operation, response: &Response) -> Check {
        let id = match &operation.request {
            Request::ReadEvents(read) => read.id,
            Request::ReadJobValue(read) => read.id,
            _ => return Ok(()),
        };
        let Some(stay) = self.stays.get(&(operation.group, id)) else { return Ok(()) };
        let job = &self.jobs[stay.job];
        let sent = Moment { at_us: operation.sent_us, moves: stay.moves };
        let checked = match (&operation.request, response) {
            (Request::ReadEvents(read), Response::ReadEvents(got)) => {
                self.reached.note("events read after a move", stay.moves > 0 && !got.events.is_empty());
                job.stream.check_read(sent, read.after, got)
            }
            (Request::ReadJobValue(read), Response::ReadJobValue(got)) => {
                self.reached.note("value read after a move", stay.moves > 0 && got.value.is_some());
                job.check_value(sent, &read.which, got)
            }
            _ => Ok(()),
        };
        checked.map_err(|what| format!("job {id} of {}, operation {}: {what}", stay.queue, operation.number))
    }
}

impl Job {
    fn check_value(&self, sent: Moment, which: &JobValue, got: &JobValueRead) -> Check {
        // The checker of workflows knows the results of the other steps.
        if matches!(which, JobValue::Step(step) if step.kind != StepKind::Wait) {
            return Ok(());
        }
        let versions = Vec::from_iter(self.versions.iter().filter(|version| version.which == *which));
        let oldest = versions.iter().rposition(|version| version.is_lasting && version.committed.is_before(sent));
        let possible = &versions[oldest.unwrap_or(0)..];
        let has_left = got.moved_to.is_some() || (got.state.has_ended() && got.state != JobState::Dead);
        let is_right = match &got.value {
            Some(bytes) => possible.iter().any(|version| version.bytes == *bytes),
            None => has_left || oldest.is_none() || possible.iter().any(|version| !version.is_lasting),
        };
        if is_right { Ok(()) } else { Err(format!("{got:.200?} is none of {possible:.200?}")) }
    }
}

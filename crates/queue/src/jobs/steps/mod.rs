//! The data of a job: its steps, and beside them its progress, its traceback and its stream of events. All of it is
//! written under a receipt, moves with the job, and ends with it. Only the stream stays for a while.
//!
//! A step is a result, a sleep, a wait for a signal, or a call of another job.
//!
//! ```text
//!   TakeStep: "waiting" --> Snooze --> its time, a signal, or the called job's end --> ready --> TakeStep: "done"
//! ```
//!
//! A step that waits notes the delivery that has asked for it. That delivery's snooze lasts only until the first such
//! step is due. So a worker can wait for several steps, and a signal between the answer and the snooze is not missed.
//!
//! Cache keys would do for the results. But nothing would delete them with a purged job, or keep them from eviction.
//!
//! | module | job |
//! | --- | --- |
//! | `table`, `values` | where steps are stored, and the values that are on disk |
//! | `resume` | what a new delivery gets |
//! | `progress`, `events`, `restarts` | the progress and the traceback; the stream, and which of its events count |
//! | `moving` | how all of that gets to another queue |
//! | `failures` | the attempts of a function, and when its failure is final |
//! | `calls`, `results` | how the outcome of a called job gets to its caller |
//! | `outcomes` | the same for a map |
//! | `cancels` | how a called job ends with its caller |
//! | `limits` | the sizes and quotas within which a step is stored |
//! | `waits` | what a job waits for, in words |
//!
//! A *call* is a step that sends another job, and waits for its result. It is *watched* if the cluster takes that
//! result to the step; otherwise the caller's worker polls. A failure is *handled* once the job has caught it and gone
//! on to another step. Fields such as `awaited_by` name a delivery by its token, with 0 for none.
//!
//! # Invariants
//! - Only a delivery in flight or a signal adds a step. A result never changes, nor does a failure that was handled.
//! - Steps need no timers: whoever reads a step compares its time with that of the entry.
//! - Steps and callers belong to jobs that are in a queue.

pub(crate) mod calls;
pub(crate) mod cancels;
mod events;
mod failures;
mod job_keys;
mod limits;
mod moving;
mod outcomes;
mod part;
mod progress;
mod restarts;
mod results;
mod resume;
mod step;
mod table;
mod values;
mod waits;

use std::collections::BTreeSet;

use bytes::Bytes;
use calls::{CallKey, Watch};
pub use events::JOB_STREAMS_MAX;
pub(crate) use job_keys::{is_watched, link_to_map};
use results::Results;
use serde::{Deserialize, Serialize};
use step::{Failure, Step, StepList};
use trine_primitives::ids::Index;
use trine_primitives::refusal::{invalid, too_large};
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::queue::{
    JobPlace, JobSteps, LargeValue, Receipt, StepAction, StepKind, StepName, StepState, TakeStep,
};
use trine_protocol::{Error, ErrorCode};
pub use values::JOB_DATA_BYTES_MAX;
use waits::{Obstacle, Refusal};

use crate::store::Store;
use crate::store::side_table::{Row, SideTable};

/// Bytes of the steps of all jobs in a group, from which no further job begins. Jobs that have begun may exceed it,
/// because they free their room only by finishing.
pub const STEP_BYTES_MAX: usize = 1 << 30;
/// When a worker should retry while no job may begin.
const RETRY_AFTER_MS: u32 = 100;
/// A called job in another group is polled after a quarter of the time that the call has waited, within these bounds.
const POLL_MS_MIN: u64 = 50;
const POLL_MS_MAX: u64 = 60_000;

/// The job whose step waits for a job of this group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Caller(Index);

impl Row for Caller {
    const LETTER: u8 = b'y';
}

/// A job that waits for steps, and whose delivery has ended for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Suspension {
    /// The log time at which the first of those steps is due.
    pub(crate) due_ms: u64,
    /// Whether the delivery has added or finished a step. If not, it has only polled a called job.
    pub(crate) has_advanced: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Steps {
    by_job: SideTable<Index, StepList>,
    /// By the called job.
    callers: SideTable<Index, Caller>,
    /// The calls whose jobs the leader polls.
    watches: SideTable<CallKey, Watch>,
    pub(crate) results: Results,
    cancels: SideTable<CallKey, cancels::Cancel>,
    /// Why a job could not begin its steps, and since when.
    refusals: SideTable<Index, Refusal>,
    /// The queues whose watches have changed since the leader last asked. No record has them.
    woken: BTreeSet<String>,
    /// The sum of the bytes in `by_job`.
    bytes: usize,
    later: table::LaterSteps,
    pub(crate) values: values::Values,
    notes: progress::Notes,
    pub(crate) streams: events::Streams,
    staged: moving::Staged,
}

/// The kind of step that an action is about, and how long a new one waits.
#[expect(clippy::wildcard_enum_match_arm, reason = "the protocol may add actions")]
fn kind_of(action: &StepAction) -> Result<(StepKind, u64), Error> {
    Ok(match action {
        StepAction::Run(_) => (StepKind::Run, 0),
        StepAction::Sleep(ms) => (StepKind::Sleep, *ms),
        StepAction::Wait(ms) => (StepKind::Wait, *ms),
        StepAction::Calling
        | StepAction::Call(_)
        | StepAction::Called(_)
        | StepAction::CallFailed(_)
        | StepAction::CallLost(_) => (StepKind::Call, 0),
        _ => return Err(invalid("this node does not know the step's action: upgrade it")),
    })
}

/// Reading.
impl Steps {
    /// Whether a job has begun its steps, or has got a signal.
    pub(crate) fn has(&self, id: Index) -> bool {
        self.by_job.contains(&id)
    }

    /// The steps of a job from a position on, as clients see them at this log time.
    pub(crate) fn show(&self, store: &Store, id: Index, now_ms: u64, first: usize) -> Option<JobSteps> {
        let list = self.by_job.get(&id)?;
        let mut steps = Vec::from_iter(self.of_job(id).skip(first).map(|step| step.to_line(now_ms)));
        steps.iter_mut().for_each(|line| line.age_ms = store.with_outages(now_ms, line.age_ms));
        Some(JobSteps { key: list.key.clone(), steps, blocks_key: job_keys::blocks_ordering_key(store, id) })
    }

    /// How often the function of each step has failed.
    pub(crate) fn failures_of(&self, id: Index) -> impl Iterator<Item = u32> {
        self.of_job(id).map(|step| step.details.failures)
    }

    /// The result of a step if it is in memory, or else its value on disk.
    pub(crate) fn result_of(&self, id: Index, name: &StepName, now_ms: u64) -> (Option<Bytes>, Option<LargeValue>) {
        match self.find(id, name.kind, &name.name).filter(|step| step.state_at(now_ms).0 == StepState::Done) {
            Some(step) if step.details.large.is_none() => (Some(step.value.clone().into()), None),
            done => (None, done.and_then(|step| step.details.large)),
        }
    }

    /// Whether a step will get its outcome without any request of a worker.
    pub(crate) fn is_pending(&self, id: Index, name: &StepName, now_ms: u64) -> bool {
        self.find(id, name.kind, &name.name).is_some_and(|step| step.ends_by_itself(now_ms))
    }

    /// The steps that a job's newest delivery has found waiting.
    fn awaited<'a>(&'a self, store: &'a Store, id: Index) -> impl Iterator<Item = &'a Step> {
        // The job may have left its queue, and then has no steps.
        let newest = self.has(id).then(|| store.delivery_of(id)).flatten().map(|delivery| delivery.token);
        self.open_steps(id).map(|(_, step)| step).filter(move |step| Some(step.awaited_by) == newest)
    }

    /// Whether a delivery is the newest of its job, and has found a step waiting.
    pub(crate) fn is_awaited_by(&self, store: &Store, id: Index, token: u64) -> bool {
        self.awaited(store, id).any(|step| step.awaited_by == token)
    }

    /// When the first awaited step of a job is due.
    fn due_ms(&self, store: &Store, id: Index) -> Option<u64> {
        self.awaited(store, id).map(|step| step.due_ms).min()
    }

    /// Whether a job's newest delivery has ended with a wait for steps.
    pub(crate) fn is_suspended(&self, store: &Store, id: Index) -> bool {
        self.awaited(store, id).next().is_some() && store.delivery_of(id).is_some_and(|delivery| delivery.is_snoozed())
    }

    /// Whether a job is suspended, and one of the steps that it waits for is due.
    pub(crate) fn can_resume(&self, store: &Store, id: Index) -> bool {
        self.is_suspended(store, id) && self.awaited(store, id).any(|step| step.due_ms <= store.time.now.log_ms)
    }

    /// Whether a job has a step or a signal, which would be lost with it.
    pub(crate) fn is_half_done(&self, id: Index) -> bool {
        self.of_job(id).next().is_some()
    }

    /// Whether a delivery has added or finished a step.
    pub(crate) fn has_advanced(&self, Receipt { id, token }: Receipt) -> bool {
        self.by_job.get(&id).is_some_and(|list| list.advanced_by == token)
    }
}

/// Changing.
impl Steps {
    fn note_refusal(&mut self, store: &Store, id: Index, obstacle: Obstacle) {
        if store.rules.begun_jobs_can_finish && !self.refusals.contains(&id) {
            self.refusals.insert(id, Refusal { obstacle, since_ms: store.time.now.log_ms });
        }
    }

    /// The answer to a worker that has taken a step.
    pub(crate) fn show_taken(&self, store: &Store, take: &TakeStep) -> Result<JobSteps, Error> {
        let id = take.receipt.id;
        let step = self.find(id, kind_of(&take.action)?.0, &take.name).expect("it was taken");
        if step.details.failure == Failure::TooLarge {
            let bytes_max = store.rules.step_limits().bytes;
            let what = if step.details.call.is_map {
                "the jobs of the map have run, but a result is above 1 MiB or"
            } else {
                "the called job has run, but its result is"
            };
            let why = format!(
                "{what} not JSON or would give job {id} over {bytes_max} bytes of steps: store such results elsewhere"
            );
            return Err(Error::new(ErrorCode::TooLarge, why));
        }
        Ok(JobSteps {
            key: self.by_job.get(&id).expect("it has a step").key.clone(),
            steps: vec![step.to_outcome(store.time.now.log_ms)],
            blocks_key: job_keys::blocks_ordering_key(store, id),
        })
    }

    /// Takes a step of a job in flight. `local_callee` is the job that a `Call` names, if that
    /// is unfinished and in this group.
    pub(crate) fn take(&mut self, store: &Store, take: &TakeStep, local_callee: Option<Index>) -> Result<(), Error> {
        let Receipt { id, token } = take.receipt;
        let now_ms = store.time.now.log_ms;
        let (kind, for_ms) = kind_of(&take.action)?;
        if let Some(position) = self.position(id, kind, &take.name).filter(|_| kind == StepKind::Call) {
            // A worker need not have begun with `Begin`.
            if self.step(id, position).redriven && store.rules.watches_calls {
                self.reopen_failures(store, id);
            }
            let step = self.step(id, position);
            if step.watched_call().is_some() || step.details.failure != Failure::Open {
                self.take_watched(store, take, position);
                return Ok(());
            }
        }
        let stored = self.find(id, kind, &take.name);
        let is_new = stored.is_none();
        let mut step = stored.cloned().unwrap_or_else(|| Step::new(kind, &take.name, now_ms, for_ms)).at(now_ms);
        let state_before = step.state;

        // A job can tell only one caller of its end. Any other caller polls it.
        let is_free = |callee: &Index| self.callers.get(callee).is_none_or(|Caller(caller)| *caller == id);
        let mut callee = None;
        // A step that has an outcome keeps it, whatever a later attempt reports.
        if step.state == StepState::Waiting {
            callee = local_callee.filter(is_free);
            // A program that uses the wire directly may name a job that it has sent in another way.
            let is_other_job = local_callee.is_some_and(|callee| store.unique_key_of(callee) != Some(&step.unique));
            if matches!(take.action, StepAction::Call(_)) && is_watched(store, &step.unique) && !is_other_job {
                step.details.watched_key.clone_from(&step.unique);
            } else {
                // The events of a watched job are for its own caller.
                callee = callee.filter(|callee| results::call_of(store, *callee).is_none());
            }
            step.details.is_ignored = false;
            let is_notified = callee.is_some() || !step.details.watched_key.is_empty();
            self.apply_action(store, &mut step, take, is_new, is_notified);
        }
        let is_reached = store.rules.keeps_job_data && step.is_early_signal();
        if is_reached {
            step.details.is_ignored = false;
            step.due_ms = now_ms;
        }
        let has_advanced = is_new || is_reached || step.state != state_before;

        self.put(store, id, Some(step))?;
        if has_advanced {
            self.by_job.update(&id, |list| list.advanced_by = token);
        }
        if let Some(callee) = callee {
            self.callers.insert(callee, Caller(id));
        } else if kind == StepKind::Call {
            self.watch(id, self.position(id, kind, &take.name).expect("it was stored"));
        }
        Ok(())
    }

    /// Changes a waiting step as its worker asks. `is_notified` says that the called job will wake its caller.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`kind_of` has refused the actions that are not named")]
    fn apply_action(&self, store: &Store, step: &mut Step, take: &TakeStep, is_new: bool, is_notified: bool) {
        let Receipt { id, token } = take.receipt;
        let now_ms = store.time.now.log_ms;
        match &take.action {
            StepAction::Run(value) | StepAction::Called(value) => step.finish(value, now_ms),
            StepAction::Sleep(_) | StepAction::Wait(_) => step.awaited_by = token,
            StepAction::Calling if is_new => step.unique = self.call_key(store, id, step),
            // A new attempt polls the called job again, so the last failure no longer counts.
            StepAction::Calling => {
                step.value.clear();
                step.details.may_be_resent |= is_watched(store, &step.unique);
            }
            // After a redrive of the caller, a job that is gone is sent again.
            StepAction::CallLost(_) if step.redriven => {
                let unique = self.call_key(store, id, step);
                *step = Step { unique, ..Step::new(step.kind, &step.name, now_ms, 0) };
            }
            StepAction::CallFailed(why) | StepAction::CallLost(why) => {
                step.value.clone_from(why);
                step.awaited_by = token;
                step.redriven = false;
            }
            StepAction::Call(job) => {
                await_call(step, job, now_ms, is_notified);
                step.awaited_by = token;
            }
            _ => {}
        }
    }

    /// Finishes the wait of a job for a signal, even one that has not begun yet. Returns the state that the wait had.
    pub(crate) fn signal(&mut self, store: &Store, id: Index, name: &str, value: &str) -> Result<StepState, Error> {
        let now_ms = store.time.now.log_ms;
        let stored = self.find(id, StepKind::Wait, name);
        let is_early = stored.is_none() && store.rules.keeps_job_data;
        let mut step =
            stored.map_or_else(|| Step::new(StepKind::Wait, name, now_ms, TTL_MS_MAX), |step| step.at(now_ms));
        if step.state != StepState::Waiting {
            return Ok(step.state);
        }
        let waits = self.of_job(id).filter(|step| step.kind == StepKind::Wait);
        let bytes = value.len() + waits.map(Step::value_bytes).sum::<usize>();
        let bytes_max = store.rules.step_limits().signal_bytes;
        if bytes > bytes_max {
            return Err(too_large("sum of the job's signals", bytes, bytes_max));
        }
        step.details.is_ignored |= is_early;
        step.finish(value, now_ms);
        self.put(store, id, Some(step))?;
        Ok(StepState::Waiting)
    }

    /// Notes that a delivery in flight is snoozed. None if it does not wait for a step.
    pub(crate) fn suspend(&mut self, store: &Store, Receipt { id, token }: Receipt) -> Option<Suspension> {
        let StepList { advanced_by, resumed_by, .. } = *self.by_job.get(&id)?;
        // A call whose failure this delivery has got as an answer, and so does not wait for.
        let was_raised = |step: &Step| {
            let still_waits = step.details.is_failure_unseen || step.details.failure == Failure::GivingUp;
            step.has_failed() && step.awaited_by == token && !still_waits
        };
        for position in self.open_positions(id, was_raised) {
            self.edit(id, position, |step| step.awaited_by = 0);
            // If a job has caught a failure, its later attempts have to meet that failure too. A worker that has used
            // `resume` reports such a catch itself. For an older one, the snooze is the only sign, so the failure
            // becomes final here.
            if resumed_by != Some(token) {
                self.stop_watching(store, id, position, true);
                self.edit(id, position, |step| {
                    (step.state, step.since_ms) = (StepState::Failed, store.time.now.log_ms)
                });
            }
        }
        Some(Suspension { due_ms: self.due_ms(store, id)?, has_advanced: advanced_by == token })
    }

    /// Lets a delivery no longer wait for a call.
    pub(crate) fn stop_awaiting_call(&mut self, id: Index, name: &str) {
        if let Some(position) = self.position(id, StepKind::Call, name) {
            self.edit(id, position, |step| step.awaited_by = 0);
        }
    }

    /// Whether a call waits for a job that the cluster does not watch for it.
    pub(crate) fn is_polled(&self, id: Index, name: &str) -> bool {
        self.find(id, StepKind::Call, name)
            .is_some_and(|step| step.state == StepState::Waiting && step.is_polled_by_worker())
    }

    /// Whether a delivery has found a call waiting.
    pub(crate) fn awaits_call(&self, Receipt { id, token }: Receipt, name: &str) -> bool {
        self.find(id, StepKind::Call, name).is_some_and(|step| step.awaited_by == token)
    }

    fn call_key(&self, store: &Store, caller: Index, step: &Step) -> String {
        match self.by_job.get(&caller) {
            Some(list) => job_keys::call_key(store, caller, &list.key, step),
            None => job_keys::call_key(store, caller, &job_keys::idempotency_key(store, caller), step),
        }
    }
}

/// Lets a call wait for the job that it has sent or found.
fn await_call(step: &mut Step, job: &JobPlace, now_ms: u64, is_notified: bool) {
    // A redriven caller has found its job, unless that has moved: it may be gone from its new queue.
    let has_moved = step.job.as_ref().is_some_and(|known| known != job);
    step.redriven = step.redriven && has_moved;
    step.job = Some(job.clone());
    step.unique.clear();
    step.details.call.target.clear();
    step.details.call.opened = None;
    step.value.clear();
    let poll_ms = (now_ms.saturating_sub(step.since_ms) / 4).clamp(POLL_MS_MIN, POLL_MS_MAX);
    // `TTL_MS_MAX` stands for never: the end of the called job makes the step due.
    step.due_ms = now_ms + if is_notified { TTL_MS_MAX } else { poll_ms };
}

#[cfg(test)]
mod tests {
    use trine_protocol::queue::JobState;

    use super::*;
    use crate::jobs::event::{Effect, JobEvent, JobRef, Part};
    use crate::store::job_options::JobOptions;
    use crate::store::tests::{QUEUE, SLOT, deliver, with_jobs};

    const RECEIPT: Receipt = Receipt { id: 1, token: 7 };
    const DONE: JobEvent = JobEvent::Left { end: JobState::Done, was_dead: false };

    /// Two jobs, of which the first is in flight.
    fn running() -> Store {
        let mut store = with_jobs(vec![JobOptions::default(); 2]);
        deliver(&mut store, RECEIPT.id, RECEIPT.token);
        store
    }

    fn step(action: StepAction) -> TakeStep {
        TakeStep::new(QUEUE, RECEIPT, "a", action)
    }

    #[test]
    fn the_first_result_of_a_step_stays_until_its_job_leaves() {
        let store = running();
        let mut steps = Steps::default();
        for value in ["first", "second"] {
            let take = step(StepAction::Run(value.into()));
            steps.take(&store, &take, None).unwrap();
            let taken = steps.show_taken(&store, &take).unwrap();
            assert_eq!((taken.steps[0].state, &*taken.steps[0].value), (StepState::Done, "first"));
        }
        steps.check_invariants(&store);
        steps.on_event(&store, JobRef { id: 1, slot: SLOT }, DONE);
        assert_eq!((steps.has_rows(), steps.bytes), (false, 0));
    }

    #[test]
    fn a_signal_between_a_wait_and_its_snooze_makes_the_job_due_at_once() {
        let store = running();
        let mut steps = Steps::default();
        steps.take(&store, &step(StepAction::Wait(500)), None).unwrap();
        assert_eq!(steps.signal(&store, 1, "a", "go"), Ok(StepState::Waiting));
        assert_eq!(steps.signal(&store, 1, "a", "again"), Ok(StepState::Done));
        assert_eq!(steps.suspend(&store, RECEIPT), Some(Suspension { due_ms: 0, has_advanced: true }));
    }

    #[test]
    fn a_called_job_of_this_group_wakes_its_caller_and_any_other_is_polled() {
        let store = running();
        let call = step(StepAction::Call(JobPlace { queue: QUEUE.into(), id: 2 }));
        for (local_callee, due_ms, effects) in [(Some(2), TTL_MS_MAX, vec![Effect::WakeIfDue(1)]), (None, 50, vec![])] {
            let mut steps = Steps::default();
            steps.take(&store, &call, local_callee).unwrap();
            assert_eq!(steps.suspend(&store, RECEIPT).map(|suspension| suspension.due_ms), Some(due_ms));
            assert_eq!(steps.on_event(&store, JobRef { id: 2, slot: SLOT }, DONE), effects);
        }
    }
}

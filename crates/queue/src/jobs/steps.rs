//! The steps of a job: results, sleeps, waits for a signal, and calls of other jobs.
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
//! # Invariants
//! - Only a delivery in flight stores a step, and an outcome never changes.
//! - Steps need no timers: each look at a step compares its time with that of the entry.

use serde::{Deserialize, Serialize};
use trine_base::ids::{At, Index};
use trine_base::ledger::{Fill, Identity, Table};
use trine_base::record;
use trine_base::refusal::{invalid, too_large};
use trine_protocol::limits::{SIGNALS_BYTES_MAX, STEPS_BYTES_MAX, STEPS_MAX, TTL_MS_MAX};
use trine_protocol::queue::{
    Attempt, AttemptEnd, DeadReason, Header, JobPlace, JobState, JobSteps, Nack, Receipt, Signal, Signalled,
    StepAction, StepKind, StepLine, StepState, TakeStep,
};
use trine_protocol::{Error, ErrorCode};
use xxhash_rust::xxh3::xxh3_128;

use super::chores::RETRY_AFTER_MS;
use super::one::no_such_job;
use crate::state::State;
use crate::store::table::Slot;
use crate::store::timed::Row;
use crate::{Handle, Progress};

/// Bytes of the steps of all jobs in a group. A job begins only below half of this, so that begun jobs can finish,
/// and the jobs that they call.
pub const STEP_BYTES_MAX: usize = 1 << 30;
/// What a job and each of its steps count beside names and values.
const OVERHEAD_BYTES: usize = 128;
/// Ends the failures in a job's history, so that workers no longer take the job for one that kills them.
const WENT_ON: &str = "it has gone on to a wait";
/// Bounds of the pause between two looks at a called job of another group.
const LOOK_MS: (u64, u64) = (50, 60_000);
/// The unique key of a job that a step has called begins like this.
const CALL_KEY_PREFIX: &str = "step:";
/// The same if its caller blocks an ordering key.
const CALL_UNDER_KEY_PREFIX: &str = "step:under-key:";

/// The steps of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Steps {
    key: String,
    steps: Vec<Step>,
    bytes: usize,
    /// Who has last made them larger.
    identity: Identity,
    /// The token of the last delivery that has added or finished a step.
    advanced_by: u64,
}

/// Times are log time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Step {
    name: String,
    kind: StepKind,
    state: StepState,
    value: String,
    due_ms: u64,
    since_ms: u64,
    job: Option<JobPlace>,
    /// The token of the last delivery that has found it waiting.
    awaited_by: u64,
    /// The unique key of the job that a call has yet to send.
    #[serde(default)]
    unique: String,
    /// The caller was redriven, and has not found its called job since.
    #[serde(default)]
    redriven: bool,
}

/// The job whose step waits for a job of this group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Caller(Index);

impl Row for Caller {}

impl Row for Steps {
    const TABLES: &[Table] = &[Table::StepBytes];

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn amount(&self, _: Table) -> usize {
        self.bytes
    }
}

impl Step {
    fn bytes(&self) -> usize {
        let called = self.unique.len() + self.job.as_ref().map_or(0, |job| job.queue.len());
        OVERHEAD_BYTES + self.name.len() + self.value.len() + called
    }

    /// The step as it is at this time.
    fn at(&self, now_ms: u64) -> Self {
        let state = match self.kind {
            _ if self.state != StepState::Waiting || self.due_ms > now_ms => return self.clone(),
            StepKind::Sleep => StepState::Done,
            StepKind::Wait => StepState::TimedOut,
            StepKind::Run | StepKind::Call => return self.clone(),
        };
        Self { state, since_ms: self.due_ms, ..self.clone() }
    }

    /// Whether it is a call whose job had no result at the last look. That is final once its caller goes on to a wait.
    fn has_failed(&self) -> bool {
        self.state == StepState::Waiting && !self.value.is_empty()
    }

    fn finish(&mut self, value: &str, now_ms: u64) {
        (self.state, self.value, self.due_ms, self.since_ms) = (StepState::Done, value.to_owned(), now_ms, now_ms);
    }

    fn line(&self, now_ms: u64) -> StepLine {
        let Self { name, kind, state, value, due_ms, since_ms, job, unique, .. } = self.at(now_ms);
        let (left_ms, age_ms) = (due_ms.saturating_sub(now_ms), now_ms.saturating_sub(since_ms));
        StepLine { name, kind, state, value, left_ms, age_ms, job, unique }
    }
}

impl Handle<TakeStep> for State {
    fn handle(&mut self, at: At, take: &TakeStep, _: Progress) -> Result<JobSteps, Error> {
        take.check()?;
        if take.action == StepAction::Late {
            return self.refuse_late(at, take).map(|()| JobSteps::default());
        }
        self.find_in_flight(&take.queue, take.receipt)?;
        let (Receipt { id, token }, now_ms) = (take.receipt, at.log_ms);
        // A job that expired in a sleep would be left half done.
        if let Some(attributes) = self.attributes.get(&id)
            && let (Some(expires_ms), by_log) = (attributes.expires_ms, attributes.by_log)
        {
            self.timers.expiries(by_log).remove(&(expires_ms, id));
            self.attributes.or_default(&id).expires_ms = None;
        }
        let (kind, for_ms) = match &take.action {
            StepAction::Begin => return self.begin_steps(id, now_ms),
            StepAction::Run(_) => (StepKind::Run, 0),
            StepAction::Sleep(ms) => (StepKind::Sleep, *ms),
            StepAction::Wait(ms) => (StepKind::Wait, *ms),
            StepAction::Calling | StepAction::Call(_) | StepAction::Called(_) => (StepKind::Call, 0),
            StepAction::CallFailed(_) | StepAction::CallLost(_) => (StepKind::Call, 0),
            _ => return Err(invalid("this node does not know the step's action: upgrade it")),
        };
        let mut step = self.step_now(id, kind, &take.name, for_ms);
        let is_new = !self.stored_steps(id).any(|old| old.kind == kind && old.name == take.name);
        let (mut called, before) = (None, step.state);
        if step.state == StepState::Waiting {
            match &take.action {
                StepAction::Run(value) | StepAction::Called(value) => step.finish(value, now_ms),
                StepAction::Calling if is_new => step.unique = self.call_key(id, &step),
                StepAction::Calling => step.value.clear(),
                StepAction::CallLost(_) if step.redriven => {
                    let unique = self.call_key(id, &step);
                    step = Step { name: step.name, kind, due_ms: now_ms, since_ms: now_ms, unique, ..Step::default() };
                }
                StepAction::CallFailed(why) | StepAction::CallLost(why) => {
                    (step.value, step.awaited_by, step.redriven) = (why.clone(), token, false);
                }
                StepAction::Call(job) => {
                    // A job that has moved may be gone from its new place.
                    step.redriven &= step.job.as_ref().is_some_and(|known| known != job);
                    step.unique.clear();
                    step.value.clear();
                    called = self.callee(step.job.insert(job.clone()), id);
                    let look_ms = (now_ms.saturating_sub(step.since_ms) / 4).clamp(LOOK_MS.0, LOOK_MS.1);
                    (step.due_ms, step.awaited_by) = (now_ms + called.map_or(look_ms, |_| TTL_MS_MAX), token);
                }
                _ => step.awaited_by = token,
            }
        }
        let mut line = step.line(now_ms);
        if step.has_failed() {
            (line.state, line.value) = (StepState::Failed, step.value.clone());
        }
        let advances = is_new || step.state != before;
        let key = self.store_steps(id, Some(step))?;
        if advances {
            self.jobs.steps.update(&id, |row| row.advanced_by = token);
        }
        if let Some(called) = called {
            self.jobs.callers.insert(called, Caller(id));
        }
        Ok(JobSteps { key, steps: vec![line], blocks_key: self.blocks_key(id) })
    }
}

impl Handle<Signal> for State {
    fn handle(&mut self, at: At, signal: &Signal, _: Progress) -> Result<Signalled, Error> {
        signal.check()?;
        let (id, state) = self.find_job(&signal.queue, &signal.job)?;
        if state > JobState::Dead {
            return Err(no_such_job(&signal.queue, &signal.job, state));
        }
        self.check_not_moving(id)?;
        if state == JobState::Dead && self.moves_dead(self.messages[id].slot) && !self.dies_in_place(id) {
            let why = format!("job {id} is on its way to a dead-letter queue, and its copy would lack the signal");
            return Err(Error::new(ErrorCode::Overloaded, why).retry_after(RETRY_AFTER_MS));
        }
        if let Some(holder) = self.followed_by(id) {
            let why =
                format!("job {id} follows job {holder}, and may still be replaced: signal it when that has ended");
            return Err(Error::new(ErrorCode::UniqueHeld, why).with_hint(holder.to_string()));
        }
        let mut step = self.step_now(id, StepKind::Wait, &signal.name, TTL_MS_MAX);
        let before = step.state;
        if before == StepState::Waiting {
            let signals = self.stored_steps(id).filter(|step| step.kind == StepKind::Wait);
            let bytes = signal.value.len() + signals.map(|step| step.value.len()).sum::<usize>();
            if bytes > SIGNALS_BYTES_MAX {
                return Err(too_large("sum of the job's signals", bytes, SIGNALS_BYTES_MAX));
            }
            step.finish(&signal.value, at.log_ms);
            self.store_steps(id, Some(step))?;
            self.wake_if_due(id);
        }
        Ok(Signalled { id, duplicate: before == StepState::Done, late: before == StepState::TimedOut })
    }
}

impl State {
    /// A step as it is now, or a new one that waits for so long.
    fn step_now(&self, id: Index, kind: StepKind, name: &str, for_ms: u64) -> Step {
        let now_ms = self.jobs.now.log_ms;
        let new = || Step { name: name.to_owned(), kind, due_ms: now_ms + for_ms, since_ms: now_ms, ..Step::default() };
        self.stored_steps(id).find(|it| it.kind == kind && it.name == name).map_or_else(new, Step::clone).at(now_ms)
    }

    /// The unique key for the job that a step sends, first or in place of its present one.
    fn call_key(&self, id: Index, step: &Step) -> String {
        let prefix = if self.blocks_key(id) { CALL_UNDER_KEY_PREFIX } else { CALL_KEY_PREFIX };
        let key = self.jobs.steps.get(&id).map_or_else(|| self.no_steps(id).key, |row| row.key.clone());
        let copy = step.job.as_ref().map(|job| format!("{:x}/", xxh3_128(&record::encode(job)))).unwrap_or_default();
        format!("{prefix}{copy}{:032x}", xxh3_128(&record::encode(&(key, &step.name))))
    }

    /// See [`StepAction::Late`]. A job whose wait is over needs nothing, because its next delivery takes the step.
    fn refuse_late(&mut self, at: At, TakeStep { queue, receipt, name, .. }: &TakeStep) -> Result<(), Error> {
        let (id, state) = self.find_job(queue, &receipt.id.into())?;
        if !matches!(state, JobState::Running | JobState::Delayed)
            || !self.awaited_steps(id).any(|step| step.awaited_by == receipt.token)
        {
            return Ok(());
        }
        let reason = format!(
            "'{name}' comes beside a wait, which ends the attempt: await it before the wait, or make both branches of \
            job.gather, job.all or trine.All"
        );
        if state == JobState::Running {
            let nack = Nack { queue: queue.clone(), receipt: *receipt, reason, reject: true, ..Nack::default() };
            self.handle(at, &nack, Progress::new(id))?;
        } else if self.is_suspended(id) {
            self.mark_dirty(id);
            self.leave_state(self.messages[id].slot, id);
            self.bury(id, DeadReason::Rejected, reason, at.elapsed_ms);
        }
        Ok(())
    }

    /// Marks the steps of a redriven job. A marked call sends its job again if that job is gone.
    pub(super) fn redrive_steps(&mut self, id: Index) {
        self.jobs.steps.update(&id, |row| row.steps.iter_mut().for_each(|step| step.redriven = true));
    }

    fn stored_steps(&self, id: Index) -> impl Iterator<Item = &Step> {
        self.jobs.steps.get(&id).into_iter().flat_map(|row| &row.steps)
    }

    fn begin_steps(&mut self, id: Index, now_ms: u64) -> Result<JobSteps, Error> {
        if !self.has_steps(id) {
            self.store_steps(id, None)?;
        }
        Ok(self.steps_of(id, now_ms).expect("they were stored"))
    }

    /// Adds or replaces a step within the limits. Returns the job's key.
    fn store_steps(&mut self, id: Index, step: Option<Step>) -> Result<String, Error> {
        let row = self.jobs.steps.get(&id);
        let is_same = |old: &Step| step.as_ref().is_some_and(|new| (new.kind, &new.name) == (old.kind, &old.name));
        let old = self.stored_steps(id).enumerate().find(|(_, old)| is_same(old));
        let (place, before) = (old.map(|(place, _)| place), row.map_or(0, |row| row.bytes));
        let bytes =
            before.max(OVERHEAD_BYTES) + step.as_ref().map_or(0, Step::bytes) - old.map_or(0, |it| it.1.bytes());
        let count = row.map_or(0, |row| row.steps.len()) + usize::from(place.is_none());
        if count > STEPS_MAX || bytes > STEPS_BYTES_MAX {
            let why = format!(
                "job {id} would have {count} steps with {bytes} bytes, and may have {STEPS_MAX} with \
                {STEPS_BYTES_MAX}: store large results elsewhere, or go on in a new job"
            );
            return Err(Error::new(ErrorCode::TooLarge, why));
        }
        let identity = match row {
            Some(row) if bytes <= before => row.identity.clone(),
            _ => {
                let (identity, fill) = (self.ledger.identity(), self.steps_fill());
                let paid = row.filter(|row| row.identity == identity).map_or(0, |row| row.bytes);
                if row.is_none() && !self.unique_key(id).starts_with(CALL_KEY_PREFIX) {
                    self.check_room_to_begin(fill)?;
                }
                let fill = Fill { used: fill.used - (before - paid) as u64, ..fill };
                self.jobs.steps.ledger.check_for(self.ledger.payer(), fill, bytes - paid)?;
                identity
            }
        };
        let Steps { key, mut steps, advanced_by, .. } = self.remove_steps(id).unwrap_or_else(|| self.no_steps(id));
        match (place, step) {
            (Some(place), Some(step)) => steps[place] = step,
            (_, step) => steps.extend(step),
        }
        self.insert_steps(id, Steps { key: key.clone(), steps, bytes, identity, advanced_by });
        Ok(key)
    }

    fn check_room_to_begin(&self, fill: Fill) -> Result<(), Error> {
        let payer = self.ledger.payer();
        let own = self.jobs.steps.ledger.of(fill.table, payer.identity());
        if 2 * fill.used < fill.max && 2 * own <= payer.quota(own, fill) {
            return Ok(());
        }
        let why = "steps fill half of the limit or quota of step_bytes, and the rest is for jobs that have begun";
        Err(Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS))
    }

    /// The key follows from the message alone, so a job has the same one after a restore from before its first step.
    /// All jobs that one step has sent share a key, the end of their unique keys.
    fn no_steps(&self, id: Index) -> Steps {
        let of_call = self.unique_key(id).strip_prefix(CALL_KEY_PREFIX).and_then(|key| key.rsplit([':', '/']).next());
        if let Some(key) = of_call.filter(|key| key.len() == 32) {
            return Steps { key: key.to_owned(), ..Steps::default() };
        }
        let message = &self.messages[id];
        let facts = (&*self.queues[message.slot].name, id, message.enqueued_ms, message.digest.0);
        Steps { key: format!("{:032x}", xxh3_128(&record::encode(&facts))), ..Steps::default() }
    }

    fn insert_steps(&mut self, id: Index, steps: Steps) {
        self.jobs.step_bytes += steps.bytes;
        self.jobs.steps.insert(id, steps);
    }

    pub(super) fn remove_steps(&mut self, id: Index) -> Option<Steps> {
        self.jobs.steps.remove(&id).inspect(|steps| self.jobs.step_bytes -= steps.bytes)
    }

    /// The id of a called job, if this group can tell its caller of its end.
    fn callee(&self, job: &JobPlace, caller: Index) -> Option<Index> {
        let (id, state) = self.find_job(&job.queue, &job.id.into()).ok()?;
        let is_free = self.jobs.callers.get(&id).is_none_or(|known| known.0 == caller);
        (id == job.id && !state.has_ended() && is_free).then_some(id)
    }

    /// Notes that a job has died or is leaving, for the step that waits for it.
    pub(super) fn tell_caller(&mut self, called: Index) {
        let Some(Caller(id)) = self.jobs.callers.remove(&called) else { return };
        let (now_ms, queue) = (self.jobs.now.log_ms, self.queues[self.messages[called].slot].name.clone());
        let is_call = |step: &Step| step.job.as_ref().is_some_and(|job| *job.queue == *queue && job.id == called);
        let Some(place) = self.stored_steps(id).position(is_call) else { return };
        self.jobs.steps.update(&id, |row| row.steps[place].due_ms = now_ms);
        self.wake_if_due(id);
    }

    /// Notes that a delivery in flight is snoozed. Returns when its first step is due, if it waits for any.
    pub(super) fn suspend_steps(&mut self, slot: Slot, receipt @ Receipt { id, token }: Receipt) -> Option<u64> {
        let now = self.jobs.now;
        let advances = self.jobs.steps.update(&id, |row| {
            // The job has caught the failure, so its later attempts have to meet it too.
            for step in row.steps.iter_mut().filter(|step| step.has_failed() && step.awaited_by == token) {
                (step.state, step.since_ms, step.awaited_by) = (StepState::Failed, now.log_ms, 0);
            }
            row.advanced_by == token
        })?;
        let due_ms = self.steps_due_ms(id)?;
        let end = AttemptEnd::GivenBack(WENT_ON.to_owned());
        if !advances {
            // It has only looked at a called job.
            self.refund_rate(slot, receipt);
        } else if self.attributes.get(&id).and_then(|it| it.history.last()).is_some_and(|last| last.end != end) {
            let consumer = self.queues[slot].deliveries[id].consumer().to_owned();
            self.record_attempt(id, Attempt { token, consumer, end, ended_ms: now.elapsed_ms });
        }
        Some(due_ms)
    }

    /// Whether a job holds an ordering key while it waits, or one of its callers does.
    fn blocks_key(&self, id: Index) -> bool {
        self.key_of(id).is_some() || self.unique_key(id).starts_with(CALL_UNDER_KEY_PREFIX)
    }

    /// When the first step is due that a job's last delivery has found waiting.
    fn steps_due_ms(&self, id: Index) -> Option<u64> {
        self.awaited_steps(id).map(|step| step.due_ms).min()
    }

    fn awaited_steps(&self, id: Index) -> impl Iterator<Item = &Step> {
        let token = move || self.queues[self.messages[id].slot].deliveries.get(id).map(|delivery| delivery.token);
        self.stored_steps(id).filter(move |step| Some(step.awaited_by) == token())
    }

    /// Whether a job's last delivery has ended with a wait for steps.
    fn is_suspended(&self, id: Index) -> bool {
        let details = || self.queues[self.messages[id].slot].deliveries[id].details.as_ref();
        self.steps_due_ms(id).is_some() && details().is_some_and(|details| details.snoozed)
    }

    fn wake_if_due(&mut self, id: Index) {
        let slot = self.messages[id].slot;
        if self.is_suspended(id)
            && self.steps_due_ms(id) <= Some(self.jobs.now.log_ms)
            && self.queues[slot].delayed.contains(&id)
        {
            self.mark_dirty(id);
            self.leave_state(slot, id);
            self.requeue_tried(id, self.jobs.now);
        }
    }

    /// Notes that a job is about to be ready. Its wait for steps does not count as its age.
    pub(crate) fn resume_steps(&mut self, id: Index) {
        if self.is_suspended(id) {
            self.start_clocks(id, None);
        }
    }

    /// Ends the sleeps that a job waits for.
    pub(super) fn end_sleeps(&mut self, id: Index) {
        let now_ms = self.jobs.now.log_ms;
        self.jobs.steps.update(&id, |row| {
            let sleeps = row.steps.iter_mut().filter(|step| step.kind == StepKind::Sleep);
            sleeps.for_each(|step| step.due_ms = step.due_ms.min(now_ms));
        });
    }

    /// Whether a job has begun its steps, or has got a signal.
    pub(super) fn has_steps(&self, id: Index) -> bool {
        self.jobs.steps.get(&id).is_some()
    }

    pub(super) fn steps_of(&self, id: Index, now_ms: u64) -> Option<JobSteps> {
        let Steps { key, steps, .. } = self.jobs.steps.get(&id)?;
        Some(JobSteps {
            key: key.clone(),
            steps: steps.iter().map(|step| step.line(now_ms)).collect(),
            blocks_key: self.blocks_key(id),
        })
    }

    pub(super) fn bytes_of_steps(&self, id: Index) -> usize {
        self.jobs.steps.get(&id).map_or(0, |row| row.bytes)
    }

    /// What a job waits for, if it waits for a step.
    pub(super) fn step_sentence(&self, id: Index, span: impl Fn(u64) -> String, due_in_ms: u64) -> Option<String> {
        let Step { name, kind, job, due_ms, since_ms, .. } = self.awaited_steps(id).min_by_key(|step| step.due_ms)?;
        Some(match (kind, job) {
            (_, Some(job)) => format!("its step '{name}' waits for job {} of queue '{}'", job.id, job.queue),
            (StepKind::Wait, _) if due_ms - since_ms == TTL_MS_MAX => format!("it waits for the signal '{name}'"),
            (StepKind::Wait, _) => format!("it waits for the signal '{name}', for {} more at most", span(due_in_ms)),
            _ => format!("its step '{name}' sleeps for {} more", span(due_in_ms)),
        })
    }

    /// Gives the copy of a job the steps that [`steps_header`] has packed. A move is not refused for them.
    pub(super) fn adopt_steps(&mut self, id: Index, headers: &[Header]) {
        let bytes = Header::find(headers, Header::STEPS).map(|text| Vec::from_iter(text.chars().map(|it| it as u8)));
        let Some(JobSteps { key, steps, .. }) = bytes.and_then(|bytes| record::decode(&[], &bytes).ok()) else {
            return;
        };
        let now_ms = self.jobs.now.log_ms;
        let adopt = |StepLine { name, kind, state, value, left_ms, age_ms, job, unique }| {
            let (due_ms, since_ms) = (now_ms + left_ms.min(TTL_MS_MAX), now_ms.saturating_sub(age_ms));
            // A caller whose call has failed is on its way to a dead-letter queue, or back.
            let redriven = !value.is_empty();
            Step { name, kind, state, value, due_ms, since_ms, job, awaited_by: 0, unique, redriven }
        };
        let steps = Vec::from_iter(steps.into_iter().map(adopt));
        let bytes = OVERHEAD_BYTES + steps.iter().map(Step::bytes).sum::<usize>();
        self.insert_steps(id, Steps { key, steps, bytes, identity: self.ledger.identity(), advanced_by: 0 });
    }

    pub(super) fn steps_fill(&self) -> Fill {
        Table::StepBytes.at(self.jobs.step_bytes, STEP_BYTES_MAX)
    }

    /// See [`State::check_invariants`].
    pub(super) fn check_steps(&self) {
        assert!(self.jobs.callers.range(..).all(|(id, _)| self.is_live(*id)), "a caller of no message");
        for (id, row) in self.jobs.steps.range(..) {
            assert!(self.is_live(*id), "steps of no message");
            assert_eq!(row.bytes, OVERHEAD_BYTES + row.steps.iter().map(Step::bytes).sum::<usize>(), "steps of {id}");
        }
        assert_eq!(self.jobs.step_bytes, self.jobs.sum_step_bytes(), "bytes of steps");
    }
}

impl super::Jobs {
    pub(super) fn sum_step_bytes(&self) -> usize {
        self.steps.range(..).map(|(_, row)| row.bytes).sum()
    }
}

/// The header in which steps travel with a move: their record, with a character for each byte.
pub(crate) fn steps_header(steps: &JobSteps) -> Header {
    Header::new(Header::STEPS, String::from_iter(record::encode(steps).into_iter().map(char::from)))
}

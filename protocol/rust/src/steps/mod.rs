//! The durable steps of a job, by which a later attempt goes on where an earlier one has stopped.
//!
//! A step returns only what the cluster has stored, so every replay takes the same way. Anything else halts its
//! `branch`. Steps that may wait borrow the job mutably, so only `all` and `first` run them side by side.
//!
//! An error that every replay would repeat makes the job dead at once. The exception is a failed call if the handler
//! has been told that this attempt is not its last, because it may keep its compensation for that one.
//!
//! A *replay* runs the handler again from its start, with the stored outcomes, which are the job's *history*. A
//! *branch* is the handler itself, or one argument of `all` or `first`. It *halts* at a step that has no outcome in
//! this attempt.
//!
//! Suppose that the step `charge` fails, and the handler catches the error and takes the step `refund`. That is a
//! *compensation*. Before it begins, the failure is marked as *handled*, which makes it final. A wait is *abandoned* if
//! the handler goes on before its end, because a branch beside it has failed.

mod all;
mod branch;
mod calls;
mod failures;
mod first;
mod history;
mod maps;
mod parallel;
mod replay;
mod resumed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;
use trine_protocol::limits::{STEPS_MAX, TTL_MS_MAX};
use trine_protocol::queue::{StepAction, StepEntry, StepKind, StepLine, StepName, StepState, TakeStep};
use trine_protocol::{ErrorCode, Request};

use crate::clock::ms;
use crate::error::{Error, from_json, to_json};
use crate::failure::{Failure, Fault, Outcome};
use crate::job::{Attempt, Job};
pub(crate) use branch::BranchState;
use branch::{Function, Halt, OnDrop};
use failures::StoredFailure;
use history::StoredSteps;
pub use parallel::Branch;
pub(crate) use resumed::StepCache;

const VALUE: &str = "the value of a step";
/// The longest snooze of a job that its waits may fail to wake.
const SNOOZE_IN_DOUBT: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// Set while the function of a step is being polled.
    static INSIDE_A_STEP: RunningFunction;
}

struct RunningFunction {
    name: String,
    is_last_attempt: bool,
}

fn refuse_inside_a_step(StepName { name, .. }: &StepName) -> Result<(), Error> {
    if INSIDE_A_STEP.try_with(|_| ()).is_err() {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "step '{name}' is inside a step, which a later attempt would skip: put it after that one"
    )))
}

/// The kind and the name of a step, in a form that has an order.
type StepKey = (&'static str, String);

fn key_of(step: &StepName) -> StepKey {
    (step.kind.name(), step.name.clone())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What all branches of one attempt share.
#[derive(Default)]
pub(crate) struct Steps {
    history: OnceCell<StoredSteps>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The steps that are under way or have returned a value.
    names: BTreeSet<StepKey>,
    /// How often the handler has got the failure of each function or call.
    raised: BTreeMap<StepKey, u32>,
    /// How often this run has gone on without each wait.
    abandoned: BTreeMap<StepKey, u32>,
    /// The last step whose failure the handler has got, be it a function or a call.
    last_failed: Option<StepName>,
    /// The handler has been told that this is not the last attempt.
    expects_retry: bool,
    /// The size of the job's failures, with those that are on their way. None until this attempt has one.
    failure_bytes: Option<usize>,
    /// How a step has ended the attempt, whatever the handler does.
    ending: Option<Outcome>,
    /// A new outcome has made this attempt the job's first one.
    has_renewed_attempts: bool,
    /// How many requests to ignore or abandon waits have no answer, because the handler has dropped their future.
    unanswered_updates: u32,
    /// The answer for each patch that the handler has asked about.
    patches: BTreeMap<String, Arc<OnceCell<bool>>>,
}

impl Attempt {
    /// Runs a handler until it returns or halts. `branch` is that of its job.
    pub(crate) async fn run_handler(&self, branch: &BranchState, handler: impl Future<Output = Outcome>) -> Outcome {
        let mut returned = branch.run(handler).await;
        self.send_held(branch);
        let snooze = match &returned {
            Some(Outcome::Failed(fault)) => self.snooze_if_outage(fault).await,
            _ => None,
        };
        if snooze.is_some() {
            returned = snooze;
        }
        if matches!(returned, Some(Outcome::Snoozed(_))) {
            let failures = branch.facts().unhandled.clone();
            Box::pin(self.prepare_snooze(failures)).await;
        }
        if let Some(ending) = lock(&self.steps.state).ending.as_mut() {
            // `GIVEN_BACK` is a placeholder. While `ending` is set, no task that the handler has spawned begins a step.
            return std::mem::replace(ending, Outcome::GIVEN_BACK);
        }
        let is_in_doubt = lock(&self.steps.state).unanswered_updates > 0;
        let facts = branch.facts();
        match returned {
            Some(Outcome::Failed(fault)) if self.steps.is_final(&fault, facts.just_failed.as_ref()) => {
                Outcome::Rejected(fault)
            }
            Some(outcome) => outcome,
            None => match outcome_of_halts(&facts.halts) {
                // Such a request may arrive after the handler has taken its wait again, which would then not wake the job.
                Outcome::Snoozed(delay) if is_in_doubt => Outcome::Snoozed(delay.min(SNOOZE_IN_DOUBT)),
                outcome => outcome,
            },
        }
    }

    fn is_last_of_job(&self, state: &State) -> bool {
        if state.has_renewed_attempts { self.attempts_max == 1 } else { self.is_last }
    }
}

impl Steps {
    /// Whether an error of the handler comes of a stored failure, so that every replay would end with it too.
    fn is_final(&self, fault: &Fault, just_failed: Option<&StepName>) -> bool {
        let Some(history) = self.history.get() else { return false };
        // If the failure is handled, an earlier run has gone on from it to another step. So this error does not follow
        // from it, and a retry may get past it.
        let follows_failure = just_failed.is_some_and(|step| !history.get(step).handled);
        // The `Failure` of a function says by itself that it is final. A call returns an `Error`, which the handler may
        // wrap in any type, and which a redrive of its job can undo until it is handled.
        let wraps_call = history.any(|StepEntry { step, handled, .. }| {
            step.kind == StepKind::Call && *handled && fault.failed_job.as_ref() == Some(&step.value)
        });
        follows_failure || (wraps_call && !lock(&self.state).expects_retry)
    }

    fn end(&self, outcome: Outcome) -> Halt {
        lock(&self.state).ending.get_or_insert(outcome);
        Halt::Ended
    }

    /// Fails the attempt for an error that is not stored, and that a replay might therefore not meet.
    fn fail(&self, why: impl ToString) -> Halt {
        self.end(Outcome::Failed(Fault::new(why.to_string())))
    }

    fn refused(&self, name: &str, error: &trine_protocol::Error) -> Halt {
        let fault = Fault::new(format!("step '{name}' is not stored: {error}"));
        // A retry would only repeat that.
        self.end(if error.code == ErrorCode::TooLarge { Outcome::Rejected(fault) } else { Outcome::Failed(fault) })
    }
}

/// A retry outranks a wait.
fn outcome_of_halts(halts: &[Halt]) -> Outcome {
    let due = halts.iter().filter_map(|halt| match halt {
        Halt::Waits { left_ms, .. } => Some((None, *left_ms)),
        Halt::Retries { fault, left_ms } => Some((Some(fault), *left_ms)),
        Halt::Abandoned(_) | Halt::Ended => None,
    });
    let next = due.min_by_key(|(fault, left_ms)| (fault.is_none(), *left_ms));
    if let (None, Some(Halt::Abandoned(step))) = (next, halts.first()) {
        // Nothing would wake the job.
        let why = "for an error that has not come again: return it from a step";
        return Outcome::Failed(Fault::new(format!("an earlier run has left step '{}' {why}", step.name)));
    }
    let (fault, left_ms) = next.unwrap_or_default();
    let delay = Duration::from_millis(left_ms);
    fault.map_or(Outcome::Snoozed(delay), |fault| Outcome::RetriesStep(fault.clone(), delay))
}

/// A step that holds its name. Unless it returns a value, the handler may take it again.
struct Claim<'a> {
    job: &'a Job,
    step: &'a StepName,
    has_value: bool,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if self.has_value {
            self.job.branch.facts().finished.push(self.step.clone());
        } else {
            lock(&self.job.attempt.steps.state).names.remove(&key_of(self.step));
        }
    }
}

impl Job {
    /// Whether a failure would be final now: inside a step that of its function, and otherwise that of the job.
    pub fn is_last_attempt(&self) -> bool {
        let has_just_failed = self.branch.facts().just_failed.is_some();
        let mut state = lock(&self.attempt.steps.state);
        let of_job = self.attempt.is_last_of_job(&state);
        let is_last = INSIDE_A_STEP.try_with(|function| function.is_last_attempt).unwrap_or(of_job || has_just_failed);
        state.expects_retry |= !is_last;
        is_last
    }

    /// Runs a function, and stores its result with the job. Later attempts get that result, and skip the function.
    ///
    /// The function has as many attempts as the job. After each failure but the last, the handler is dropped, and the
    /// job backs off. [`Failure::reject`] makes a failure the last one.
    ///
    /// The function runs again if the worker dies before the result is stored. So it gets an idempotency key for other
    /// systems, which is the same in every attempt.
    ///
    /// The handler is also dropped at an interruption or a refused request. Calls of `step` may run side by side,
    /// whereas `sleep`, `wait`, `call` and `map` borrow the job mutably, and so need [`Job::all`] for that.
    ///
    /// - A result may have 1 MiB of JSON. A job may have 10,000 steps, with 64 MiB in all.
    /// - The error has its text and `is_rejection()`, and is the same in every replay. To tell more cases apart, return
    ///   them as the step's value, such as an enum.
    /// - In `try_join!`, an error returns only after the steps beside it have ended. Of several errors, the one whose
    ///   step has the lowest name comes first.
    /// - Put a timeout inside its step. If the handler drops a running step and takes another one, the dropped function
    ///   has failed. A replay then gets an error from the step, and not from the timeout around it.
    /// - A panic is no failure of the step. It uses one of the job's own attempts, and starts no compensation.
    ///
    /// # Errors
    /// The last failure of the function, which is stored too. Also if this is inside a step.
    pub async fn step<T, F>(&self, name: &str, function: impl FnOnce(String) -> F) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        self.step_with_attempts(name, 0, function).await
    }

    /// [`Job::step`] for a function with its own number of attempts; 0 for as many as the job has.
    ///
    /// # Errors
    /// Those of [`Job::step`].
    pub async fn step_with_attempts<T, F>(
        &self,
        name: &str,
        attempts: u32,
        function: impl FnOnce(String) -> F,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        let of = Function { name: name.to_owned(), attempts_max: attempts };
        let mut location = None;
        let code = |key| {
            let running = async { function(key).await.inspect_err(|failure| location = failure.location()) };
            tracing::Instrument::instrument(running, tracing::info_span!("step", step = name))
        };
        let line = self.take(&of.step(), self.run_function(&of, code)).await?;
        if line.state != StepState::Failed {
            // The first stored value wins, so the handler gets that of the answer.
            return Ok(self.decode(VALUE, &line).await);
        }
        let StoredFailure { message, reject, .. } = StoredFailure::read(&line.value);
        Err(Failure::of_step(message, reject, location))
    }

    /// A step that lets time pass without a worker. The handler is dropped, and later runs again from its start.
    ///
    /// That would release a lock whose guard the handler has. So the attempt fails instead, and the step does not begin.
    ///
    /// # Errors
    /// If this is inside a step.
    pub async fn sleep(&mut self, name: &str, time: Duration) -> Result<(), Error> {
        self.take_wait(StepKind::Sleep, name, StepAction::Sleep(ms(time))).await.map(drop)
    }

    /// A step that waits, as [`Job::sleep`] does, for the value of [`Task::signal`](crate::Task::signal). Returns None
    /// after the timeout.
    ///
    /// # Errors
    /// Those of [`Job::sleep`]; [`Error::Json`] if the value does not fit `T`.
    pub async fn wait<T: DeserializeOwned>(
        &mut self,
        name: &str,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<Option<T>, Error> {
        let action = StepAction::Wait(timeout.into().map_or(TTL_MS_MAX, ms));
        let line = self.take_wait(StepKind::Wait, name, action).await?;
        (line.state != StepState::TimedOut).then(|| from_json("the signal", line.value.as_bytes())).transpose()
    }

    async fn take_wait(&self, kind: StepKind, name: &str, action: StepAction) -> Result<StepLine, Error> {
        self.take(&StepName { kind, name: name.to_owned() }, self.attempt.store(name, action)).await
    }

    async fn run_function<T, F>(&self, of: &Function, code: impl FnOnce(String) -> F) -> Result<StepLine, Halt>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        let attempt = &self.attempt;
        let history = attempt.history().await?;
        let attempts_max = if of.attempts_max == 0 { attempt.attempts_max } else { of.attempts_max };
        let is_last_attempt = history.get(&of.step()).failures + 1 >= attempts_max;
        let has_ended = AtomicBool::new(false);
        let _unless_ended = OnDrop(&self.branch, |facts| {
            facts.dropped.extend((!has_ended.load(Ordering::Relaxed)).then(|| of.clone()));
        });

        let running = RunningFunction { name: of.name.clone(), is_last_attempt };
        let encoded = INSIDE_A_STEP.scope(running, code(history.idempotency_key(&of.name))).await.map(|value| {
            // A value that cannot be read back would fail every later attempt.
            to_json(VALUE, &value).and_then(|json| from_json::<T>(VALUE, json.as_bytes()).map(|_| json))
        });
        // The rare ways are boxed, because every step would otherwise carry the room for their requests.
        let refuse = |why| Box::pin(attempt.result_refused(of, why));
        let line = match encoded {
            Ok(Ok(json)) => match attempt.try_store(&of.name, StepAction::Run(json)).await {
                Ok(Err(error)) if error.code == ErrorCode::TooLarge => refuse(error.to_string()).await,
                Ok(stored) => stored.map_err(|error| attempt.steps.refused(&of.name, &error)),
                Err(halt) => Err(halt),
            },
            Ok(Err(error)) => refuse(error.to_string()).await,
            Err(failure) => Box::pin(attempt.function_failed(of, failure)).await,
        };
        has_ended.store(true, Ordering::Relaxed);
        line
    }

    /// Returns the outcome of a step, and does its `work` first if it has none, or is an early signal.
    async fn take(
        &self,
        step: &StepName,
        work: impl Future<Output = Result<StepLine, Halt>>,
    ) -> Result<StepLine, Error> {
        let steps = &self.attempt.steps;
        refuse_inside_a_step(step)?;
        let mut claim = self.branch.or_halt(self.claim(step)).await;
        // To take a dropped function again is not to go on without it.
        self.branch.facts().dropped.retain(|function| function.step() != *step);
        let history = self.prepare().await;
        self.reach(history, step);
        if self.branch.is_child() && steps.next_abandonment(step).is_stored(history) {
            return self.branch.or_halt(Err(Halt::Abandoned(step.clone()))).await;
        }
        let StepEntry { step: mut line, early, .. } = history.get(step);
        if line.state == StepState::Waiting || early {
            line = self.begin(history, step, work).await;
        }
        self.branch.facts().last_age_ms = line.age_ms;
        match line.state {
            StepState::Waiting => {
                self.branch.or_halt(Err(Halt::Waits { step: step.clone(), left_ms: line.left_ms })).await
            }
            StepState::Failed => match StoredFailure::read(&line.value) {
                StoredFailure { fatal: true, message, .. } => {
                    self.branch.or_halt(Err(steps.end(Outcome::Rejected(Fault::new(message))))).await
                }
                StoredFailure { message, .. } => {
                    self.branch.work(Box::pin(self.attempt.retry_for_loop(step, message))).await;
                    lock(&steps.state).last_failed = Some(step.clone());
                    self.branch.prepare_to_raise(step).await;
                }
            },
            StepState::Done | StepState::TimedOut => {
                claim.has_value = true;
                self.branch.facts().just_failed = None;
            }
        }
        lock(&self.branch.trail).pass(step);
        Ok(line)
    }

    fn claim<'a>(&'a self, step: &'a StepName) -> Result<Claim<'a>, Halt> {
        let (Attempt { steps, delivery, .. }, name) = (&*self.attempt, &step.name);
        // A wrong name must be found before the function has run.
        let sample = TakeStep::new(&delivery.queue, delivery.receipt, name, StepAction::Calling);
        Request::from(sample).check().map_err(|error| steps.fail(error))?;
        if !lock(&steps.state).names.insert(key_of(step)) {
            return Err(steps.fail(format!("step '{name}' is used twice in one attempt: give each its own name")));
        }
        Ok(Claim { job: self, step, has_value: false })
    }

    /// Returns the history, with all that this branch has done so far.
    async fn prepare(&self) -> &StoredSteps {
        // This never returns if the branch has halted.
        self.branch.go_on_when(|_| true).await;
        if !self.branch.facts().dropped.is_empty() {
            self.branch.work(Box::pin(self.fail_dropped_functions())).await;
        }
        self.branch.work(self.attempt.history()).await
    }

    /// Does the work of a step, if the branch may begin one.
    async fn begin(
        &self,
        history: &StoredSteps,
        step: &StepName,
        work: impl Future<Output = Result<StepLine, Halt>>,
    ) -> StepLine {
        let (branch, steps) = (&self.branch, &self.attempt.steps);
        // No compensation runs beside unfinished work.
        branch.go_on_when(|facts| facts.running == 0 || facts.unhandled.is_empty()).await;
        let check_not_ended = || {
            self.check().map_err(|stop| steps.fail(stop))?;
            if let Some(emitter) = self.attempt.emitter.get() {
                emitter.check().map_err(|refusal| steps.fail(refusal))?;
            }
            if lock(&steps.state).ending.is_some() { Err(Halt::Ended) } else { Ok(()) }
        };
        let checked_work = async {
            // The refusal comes before the wait is stored. Otherwise the next attempt could find it over, and go on.
            let is_new_wait = step.kind != StepKind::Run && !history.contains(step);
            if is_new_wait {
                self.check_no_lock(step)?;
            }
            if !history.reserve(step) {
                let why = format!("step '{}' is beyond the {STEPS_MAX} steps of a job: go on in a new job", step.name);
                return Err(steps.end(Outcome::Rejected(Fault::new(why))));
            }
            if !branch.facts().is_settled() {
                check_not_ended()?;
                Box::pin(self.handle_failures()).await?;
                Box::pin(self.store_abandonments(history)).await?;
            }
            check_not_ended()?;
            let known = history.get(step);
            // An awaited step will wake the job at its end already, so there is nothing to store.
            if known.awaited { Ok(known.step) } else { work.await }
        };
        // Boxed, because each await above would otherwise have its own room for the function.
        let mut line = branch.work(Box::pin(checked_work)).await;
        let mut was_early = false;
        history.edit(step, |entry| {
            was_early = std::mem::take(&mut entry.early);
            // An early signal keeps its rank among the outcomes. Any other one is newer than all that were resumed.
            line.age_ms = if was_early { entry.step.age_ms } else { 0 };
            entry.step.clone_from(&line);
        });
        let has_new_outcome = matches!(step.kind, StepKind::Run | StepKind::Call) && line.state != StepState::Waiting;
        lock(&steps.state).has_renewed_attempts |= was_early || has_new_outcome;
        line
    }

    /// Refuses a wait under a lock. The run would end, and the next one go on under another grant.
    fn check_no_lock(&self, step: &StepName) -> Result<(), Halt> {
        let Some(lock) = self.branch.locks.newest() else { return Ok(()) };
        let what = format!("step '{}' would release lock '{lock}', because a job that waits holds no lock", step.name);
        let choices = "release the lock before this step, or give the jobs an ordering key";
        Err(self.attempt.steps.fail(format!("{what}: {choices}")))
    }

    /// The work is done, so the handler must not take a value of another type for a failure.
    async fn decode<T: DeserializeOwned>(&self, what: &'static str, line: &StepLine) -> T {
        let halt = match from_json(what, line.value.as_bytes()) {
            Ok(value) => return value,
            Err(error) => self.attempt.steps.fail(format!("step '{}': {error}", line.name)),
        };
        self.branch.or_halt(Err(halt)).await
    }
}

//! The durable steps of a job, by which a later attempt goes on where an earlier one has stopped.
//!
//! A step that has to wait never returns. The worker drops the handler and snoozes the job, so no handler can mistake
//! the wait for an error. Such steps borrow the job mutably, so no other step runs beside them or around them.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, OnceCell};
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::operations::{self, ask};
use trine_protocol::queue::{JobState, JobSteps, StepAction, StepKind, StepLine, StepState, TakeStep};
use trine_protocol::{ErrorCode, Request};

use crate::clock::ms;
use crate::error::{Error, from_json, to_json};
use crate::failure::{Failure, Fault, Outcome};
use crate::job::Job;
use crate::options::SendOptions;
use crate::retry::until_answered;
use crate::task::Task;

/// How long a job waits if the cluster has no room for its steps.
const WAIT_FOR_ROOM: Duration = Duration::from_secs(5);
const VALUE: &str = "the value of a step";

tokio::task_local! {
    /// Set while the function of a step is being polled.
    static INSIDE_A_STEP: ();
}

/// The steps of one attempt.
#[derive(Default)]
pub(crate) struct Steps {
    /// Those of earlier attempts, which the first step reads.
    stored: OnceCell<JobSteps>,
    state: Mutex<State>,
    has_outcome: Notify,
}

#[derive(Default)]
struct State {
    /// The kind and the name of each step that runs or has succeeded.
    used: BTreeSet<(&'static str, String)>,
    /// The names of the functions that have begun and not succeeded.
    unfinished: BTreeSet<String>,
    /// How a step has ended the attempt.
    outcome: Option<Outcome>,
}

impl Steps {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes if a step ends the attempt in place of its handler.
    pub(crate) async fn outcome(&self) -> Outcome {
        loop {
            self.has_outcome.notified().await;
            if let Some(outcome) = self.state().outcome.take() {
                return outcome;
            }
        }
    }

    /// Never returns: the worker drops the handler.
    async fn end_attempt<T>(&self, outcome: Outcome) -> T {
        self.state().outcome.get_or_insert(outcome);
        self.has_outcome.notify_one();
        pending().await
    }

    fn begin<'a>(&'a self, kind: StepKind, name: &'a str) -> Result<Begun<'a>, Error> {
        if INSIDE_A_STEP.try_with(|()| ()).is_ok() {
            let why =
                format!("step '{name}' is inside a step, which a later attempt would skip: put it after that one");
            return Err(Error::invalid(why));
        }
        let mut state = self.state();
        if !state.used.insert((kind.name(), name.to_owned())) {
            return Err(Error::invalid(format!("step '{name}' is used twice in one attempt: give each its own name")));
        }
        if kind == StepKind::Run {
            state.unfinished.insert(name.to_owned());
        }
        Ok(Begun { steps: self, kind, name, has_succeeded: false })
    }
}

/// A step that holds its name. If it fails or is dropped, the handler may try it again.
struct Begun<'a> {
    steps: &'a Steps,
    kind: StepKind,
    name: &'a str,
    has_succeeded: bool,
}

impl Drop for Begun<'_> {
    fn drop(&mut self) {
        let mut state = self.steps.state();
        if !self.has_succeeded {
            state.used.remove(&(self.kind.name(), self.name.to_owned()));
        } else if self.kind == StepKind::Run {
            state.unfinished.remove(self.name);
        }
    }
}

impl Job {
    /// Runs a function, and stores its result with the job. Later attempts get that result, and skip the function. A
    /// function that fails stores nothing.
    ///
    /// The function runs again if the worker dies before the result is stored. So it gets an idempotency key for other
    /// systems, which is the same in every attempt.
    ///
    /// # Errors
    /// Those of the function. Also if the name is used twice, if this is inside a step, or if the job is stopped or lost.
    pub async fn step<T, F>(&self, name: &str, function: impl FnOnce(String) -> F) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        let run = async |key: String| {
            let function = async { function(key).await };
            let json = to_json(VALUE, &INSIDE_A_STEP.scope((), function).await?);
            // A value that cannot be read back would fail every later attempt.
            let json = json.and_then(|json| from_json::<T>(VALUE, json.as_bytes()).map(|_| json));
            match json {
                Ok(json) => Ok::<_, Failure>(self.store(name, StepAction::Run(json)).await?),
                Err(error) => self.reject_step(name, &error).await,
            }
        };
        // The first stored value wins, so the handler gets that of the answer.
        let line = self.take(StepKind::Run, name, run).await?;
        Ok(from_json(VALUE, line.value.as_bytes())?)
    }

    /// A step that lets time pass without a worker. The handler is dropped, and later runs again from its start.
    ///
    /// # Errors
    /// If the name is used twice, if a step before it has failed, or if the job is stopped or lost.
    pub async fn sleep(&mut self, name: &str, time: Duration) -> Result<(), Error> {
        self.take(StepKind::Sleep, name, |_| self.store(name, StepAction::Sleep(ms(time)))).await.map(drop)
    }

    /// A step that waits, as [`Job::sleep`] does, for the value of [`Task::signal`]. Returns None after the timeout.
    ///
    /// # Errors
    /// Those of [`Job::sleep`]; [`Error::Json`] if the value does not fit `T`.
    pub async fn wait<T: DeserializeOwned>(
        &mut self,
        name: &str,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<Option<T>, Error> {
        let action = StepAction::Wait(timeout.into().map_or(TTL_MS_MAX, ms));
        let line = self.take(StepKind::Wait, name, |_| self.store(name, action)).await?;
        (line.state != StepState::TimedOut).then(|| from_json("the signal", line.value.as_bytes())).transpose()
    }

    /// A step that sends a task once, and waits for its result as [`Job::sleep`] does.
    ///
    /// # Errors
    /// Those of [`Job::sleep`]; [`Error::NoResult`] if the called job is dead or gone.
    pub async fn call<A, O>(&mut self, name: &str, task: &Task<A, O>, args: &A) -> Result<O, Error>
    where
        A: Serialize + DeserializeOwned,
        O: DeserializeOwned,
    {
        self.call_with(name, task, args, &SendOptions::new()).await
    }

    /// [`Job::call`] with options. The step sends its job once, so that takes no unique key and no deduplication id.
    ///
    /// # Errors
    /// Those of [`Job::call`].
    pub async fn call_with<A, O>(
        &mut self,
        name: &str,
        task: &Task<A, O>,
        args: &A,
        options: &SendOptions,
    ) -> Result<O, Error>
    where
        A: Serialize + DeserializeOwned,
        O: DeserializeOwned,
    {
        let mut called = task.job(args, options)?;
        // The step stores the result, and the called job's own copy is deleted then.
        called.keep_ms = 0;
        let (client, delivery) = (self.client(), &self.attempt.delivery);
        let call = || unless_full(operations::call(client, client.ring(), delivery, name, called.clone()));
        // A full queue is an error, because it may be waiting for this very job.
        let line = self.take(StepKind::Call, name, async |_| Ok::<_, Error>(until_answered(call).await??)).await?;
        match line.state {
            StepState::Failed => Err(Error::NoResult { state: JobState::Dead, reason: line.value }),
            _ => from_json("the result", line.value.as_bytes()),
        }
    }

    /// Returns a step that an earlier attempt has finished. Otherwise calls `run` with the idempotency key.
    async fn take<F, E>(&self, kind: StepKind, name: &str, run: impl FnOnce(String) -> F) -> Result<StepLine, E>
    where
        F: Future<Output = Result<StepLine, E>>,
        E: From<Error>,
    {
        let (steps, delivery) = (&self.attempt.steps, &self.attempt.delivery);
        // A wrong name must be found before the function has run.
        let sample = TakeStep::new(&delivery.queue, delivery.receipt, name, StepAction::Calling);
        Request::from(sample).check().map_err(Error::from)?;
        let mut begun = steps.begin(kind, name)?;
        let stored = steps.stored.get_or_try_init(|| self.read_steps()).await?;
        let is_finished = |line: &&StepLine| matches!(line.state, StepState::Done | StepState::TimedOut);
        let line = match stored.steps.iter().filter(is_finished).find(|line| line.kind == kind && line.name == name) {
            Some(line) => line.clone(),
            None => {
                self.check()?;
                run(format!("{}:{name}", stored.key)).await?
            }
        };
        if line.state == StepState::Waiting {
            return Err(self.suspend(Duration::from_millis(line.left_ms)).await.into());
        }
        begun.has_succeeded = true;
        Ok(line)
    }

    /// Returns only if the job must not wait: after a failure that it has ignored, its next run might take another way.
    async fn suspend(&self, time: Duration) -> Error {
        let failed = self.attempt.steps.state().unfinished.first().cloned();
        match failed {
            Some(name) => Error::invalid(format!(
                "step '{name}' has failed, and would run again after the wait: handle its error inside the step"
            )),
            None => self.attempt.steps.end_attempt(Outcome::Snoozed(time)).await,
        }
    }

    async fn read_steps(&self) -> Result<JobSteps, Error> {
        let delivery = &self.attempt.delivery;
        let begin = TakeStep::new(&delivery.queue, delivery.receipt, "", StepAction::Begin);
        match until_answered(|| unless_full(ask(self.client(), begin.clone()))).await? {
            Ok(stored) => Ok(stored),
            Err(_full) => self.attempt.steps.end_attempt(Outcome::Snoozed(WAIT_FOR_ROOM)).await,
        }
    }

    /// Repeats the request, and never the work, until the cluster has the step.
    async fn store(&self, name: &str, action: StepAction) -> Result<StepLine, Error> {
        let store = || operations::step(self.client(), &self.attempt.delivery, name, action.clone());
        match until_answered(store).await.map_err(Error::from) {
            Err(error) if error.code() == Some(ErrorCode::TooLarge) => self.reject_step(name, &error).await,
            stored => stored,
        }
    }

    /// Ends the job for a fault that a retry would only repeat.
    async fn reject_step<T>(&self, name: &str, error: &Error) -> T {
        let fault = Fault::new(format!("step '{name}' is not stored: {error}"));
        self.attempt.steps.end_attempt(Outcome::Rejected(fault)).await
    }
}

/// Moves the error of a queue without room into the answer, so that [`until_answered`] does not repeat the request.
async fn unless_full<T>(
    request: impl Future<Output = Result<T, trine_protocol::Error>>,
) -> Result<Result<T, trine_protocol::Error>, trine_protocol::Error> {
    match request.await {
        Err(error) if !matches!(error.code, ErrorCode::QueueFull | ErrorCode::QueueDraining) => Err(error),
        answer => Ok(answer),
    }
}

//! The step that sends another job, and ends with its result.

use serde::Serialize;
use serde::de::DeserializeOwned;
use trine_protocol::ErrorCode;
use trine_protocol::operations::ask;
use trine_protocol::queue::{CallJob, JobState, StepKind, StepLine, StepName, StepState, Submit};

use crate::error::Error;
use crate::job::Job;
use crate::options::SendOptions;
use crate::retry::until_answered;
use crate::task::Task;

impl Job {
    /// A step that sends a task once, and waits for its result.
    ///
    /// If the result comes quickly, the handler simply goes on, and the task's timeout starts again. Otherwise the job
    /// waits as in [`Job::sleep`]. Inside a [`Branch`](crate::Branch), it always does.
    ///
    /// The called job is a *child*. It has this job's tenant, priority and trace, unless its options name others. If this
    /// job is cancelled, so is the child, unless that is [detached](SendOptions::detached).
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
        let steps = &self.attempt.steps;
        let called = task.job(args, options);
        let send = async {
            let mut called = called.map_err(|error| steps.fail(error))?;
            // The step stores the result, so the called job need not.
            called.keep_ms = 0;
            self.attempt.flush_events().await?;
            self.send_call(name, called, options.has_priority).await.map_err(|error| steps.refused(name, &error))
        };
        let line = self.take(&StepName { kind: StepKind::Call, name: name.to_owned() }, send).await?;
        match line.state {
            StepState::Failed => Err(failed_call(line.value)),
            _ => Ok(self.decode("the result", &line).await),
        }
    }

    async fn send_call(
        &self,
        name: &str,
        called: Submit,
        has_priority: bool,
    ) -> Result<StepLine, trine_protocol::Error> {
        let attempt = &self.attempt;
        let may_wait = !self.branch.is_child() && attempt.host.may_wait_for(&called.enqueue.queue);
        let mut call = CallJob::new(&attempt.delivery.queue, attempt.delivery.receipt, name, called);
        call.may_wait = may_wait;
        call.has_priority = has_priority;
        let _restarts_when_dropped = may_wait.then(|| attempt.timer.pause_for_call());
        let send = || {
            let request = call.clone();
            // If the client's deadline is shorter than the wait, each further try would run into it too.
            call.may_wait = false;
            // A full queue is an error, because it may be waiting for this very job.
            unless_full(ask(&attempt.client, request))
        };
        Ok(until_answered(send).await??.step)
    }
}

/// The error for a child that has ended without a result.
pub(super) fn failed_call(reason: String) -> Error {
    Error::NoResult { state: JobState::Dead, reason }
}

/// Moves the error of a queue without room into the answer, so that [`until_answered`] does not repeat the request.
pub(super) async fn unless_full<T>(
    request: impl Future<Output = Result<T, trine_protocol::Error>>,
) -> Result<Result<T, trine_protocol::Error>, trine_protocol::Error> {
    match request.await {
        Err(error) if !matches!(error.code, ErrorCode::QueueFull | ErrorCode::QueueDraining) => Err(error),
        answer => Ok(answer),
    }
}

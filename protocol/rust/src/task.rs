//! The description of a task, and what a sender does with its jobs.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::marker::PhantomData;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use trine_protocol::client::Client;
use trine_protocol::operations::{self, Queue, Retries};
use trine_protocol::queue::{BackOff, EnqueueBatch, JobShown, JobState, Signal, Signalled, Submit, WhichJob};
use trine_protocol::{ErrorCode, Request};

use crate::clock::ms;
use crate::error::{Error, from_json, to_json};
use crate::options::SendOptions;
use crate::retry::until_answered;
use crate::{arguments, job};

/// Jobs that [`Task::send_many`] has under way at a time, so that the client's deadline does not bound their number.
const JOBS_IN_FLIGHT_MAX: usize = 1_024;

/// A kind of job, for its senders and its workers. It can be a constant.
///
/// A struct as `Args` is the arguments by name, a tuple is those by position, `()` is none, and any other type is one
/// argument.
///
/// A struct with `#[serde(flatten)]` is one argument too, and an array is like a tuple. A struct is also read from
/// arguments by position, and from the single object that TypeScript sends. serde does not report unknown fields in a
/// struct with `flatten`, or in an enum with `tag` or `untagged`. Add `#[serde(deny_unknown_fields)]` to such a type,
/// or those fields are dropped.
///
/// A job with an unknown field, an extra argument or an unknown variant of an enum waits for a newer worker. An
/// `untagged` enum has no names for its variants, so a value that fits none fails the attempt.
///
/// JSON has no NaN or infinity, so a send, a signal, `emit` or `save_progress` refuses them with `Error::Json`. In a
/// result or in the value of a step, they make the job dead with that reason.
#[must_use]
pub struct Task<Args, Output = ()> {
    pub(crate) settings: Settings,
    types: PhantomData<fn(Args) -> Output>,
}

/// A task without its types.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) name: &'static str,
    pub(crate) queue: Cow<'static, str>,
    max_attempts: Option<u32>,
    back_off: Option<BackOff>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) keep: Duration,
    pub(crate) ignores_unknown_fields: bool,
    pub(crate) logs: Option<bool>,
}

/// Names a job. Store it to ask for the job later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobRef {
    /// The queue, or its partition, such as `mail#2`.
    pub queue: String,
    /// The id in that queue or partition.
    pub id: u64,
}

/// What has become of a send.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Sent {
    /// The job.
    pub job: JobRef,
    /// The job is an earlier one with the same unique key or deduplication id.
    pub duplicate: bool,
}

/// What the cluster knows of a job.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status<Output> {
    /// Where the job is.
    pub state: JobState,
    /// The last failure of a dead job, or else why the job is in its state.
    pub reason: String,
    /// What its handler has saved last, while the job is in its queue.
    pub progress: Option<serde_json::Value>,
    /// Its result, if that is kept.
    pub result: Option<Output>,
}

impl<Args, Output> Task<Args, Output> {
    /// A task in the queue `tasks`. A worker in any language finds the handler by this name.
    pub const fn new(name: &'static str) -> Self {
        let settings = Settings {
            name,
            queue: Cow::Borrowed("tasks"),
            max_attempts: None,
            back_off: None,
            timeout: None,
            keep: Duration::ZERO,
            ignores_unknown_fields: false,
            logs: None,
        };
        Self { settings, types: PhantomData }
    }

    /// Sets the queue. For a name that is known only at run time, use [`Task::in_queue`].
    pub const fn queue(mut self, queue: &'static str) -> Self {
        // A constant function cannot drop the old name. Only one from `in_queue` has memory to free.
        mem::forget(mem::replace(&mut self.settings.queue, Cow::Borrowed(queue)));
        self
    }

    /// The same task in another queue.
    pub fn in_queue(&self, queue: impl Into<String>) -> Self {
        Self { settings: Settings { queue: queue.into().into(), ..self.settings.clone() }, types: PhantomData }
    }

    /// Sets whether the history gets the last 8 KiB that each attempt has written to [`JobLog`](crate::JobLog). By
    /// default, the worker decides.
    pub const fn logs(mut self, is_on: bool) -> Self {
        self.settings.logs = Some(is_on);
        self
    }

    /// Sets the attempts of a job. By default they are those of the queue, or else 10.
    #[doc(alias = "attempts")]
    pub const fn max_attempts(mut self, attempts: u32) -> Self {
        self.settings.max_attempts = Some(attempts);
        self
    }

    /// Sets the wait after a failure. By default it is that of the queue, or else doubles from 1 s to 10 minutes.
    pub const fn back_off(mut self, back_off: BackOff) -> Self {
        self.settings.back_off = Some(back_off);
        self
    }

    /// Fails an attempt that takes longer. By default there is no limit.
    /// The time counts from the start of the handler, and starts again after each sleep, wait, call or map.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = Some(timeout);
        self
    }

    /// Keeps the result of a job for this time. By default none is stored.
    pub const fn keep(mut self, keep: Duration) -> Self {
        self.settings.keep = keep;
        self
    }

    /// Runs a job whose arguments have a field that `Args` lacks. By default, such a job waits for a newer worker.
    pub const fn ignore_unknown_fields(mut self) -> Self {
        self.settings.ignores_unknown_fields = true;
        self
    }
}

impl<Args: Serialize + DeserializeOwned, Output> Task<Args, Output> {
    /// Stores a job on a majority of the nodes. Inside a handler, the job continues the handler's trace.
    ///
    /// # Errors
    /// [`Error::Json`] if the arguments have no form in JSON; [`Error::Request`].
    pub async fn send(&self, client: &Client, args: &Args) -> Result<Sent, Error> {
        self.send_with(client, args, &SendOptions::new()).await
    }

    /// Sends a job with options.
    ///
    /// # Errors
    /// Those of [`Task::send`].
    pub async fn send_with(&self, client: &Client, args: &Args, options: &SendOptions) -> Result<Sent, Error> {
        Ok(Sent::of(client.submit(self.job(args, options)?).await?))
    }

    /// Sends a job for each of the arguments, in batches, and returns what has become of each. A deduplication id gets
    /// the job's position as a suffix, so a repeated call stores only the missing jobs.
    ///
    /// # Errors
    /// Nothing is sent if any job is invalid, or if the options have a unique key, which only one job could hold.
    pub async fn send_many(
        &self,
        client: &Client,
        all_args: impl IntoIterator<Item = impl Borrow<Args>>,
        options: &SendOptions,
    ) -> Result<Vec<Result<Sent, Error>>, Error> {
        let jobs = self.checked_jobs(all_args, options)?;
        Ok(send_in_batches(client, &self.settings.queue, &jobs).await)
    }

    pub(crate) fn checked_jobs(
        &self,
        all_args: impl IntoIterator<Item = impl Borrow<Args>>,
        options: &SendOptions,
    ) -> Result<Vec<Submit>, Error> {
        if options.job.unique.is_some() {
            return Err(Error::invalid("many jobs cannot share a unique key: send each with its own key"));
        }
        let jobs = all_args.into_iter().enumerate().map(|(position, args)| {
            let mut job = self.job(args.borrow(), options)?;
            if let Some(options) = job.enqueue.options.as_mut().filter(|options| !options.dedup_id.is_empty()) {
                options.dedup_id += &format!(":{position}");
            }
            Request::from(job.clone()).check()?;
            Ok(job)
        });
        jobs.collect()
    }

    pub(crate) fn job(&self, args: &Args, options: &SendOptions) -> Result<Submit, Error> {
        let mut job = self.settings.job(arguments::pack(self.settings.name, args)?, options)?;
        // If a step calls the job, the node adds the header that names the caller.
        job::continue_trace(&mut job.headers, 1);
        Ok(job)
    }
}

async fn send_in_batches(client: &Client, name: &str, jobs: &[Submit]) -> Vec<Result<Sent, Error>> {
    let queue = Queue::new(name);
    let mut results = Vec::with_capacity(jobs.len());
    for part in jobs.chunks(JOBS_IN_FLIGHT_MAX) {
        let batch = EnqueueBatch {
            if_token: part[0].enqueue.if_token.clone(),
            if_delivery: part[0].if_delivery.clone(),
            ..EnqueueBatch::new(name, part.iter().cloned().map(Into::into))
        };
        let each = queue.send_batch(client, &batch).await.unwrap_or_else(|error| vec![Err(error); part.len()]);
        let has_failed = each.iter().any(Result::is_err);
        results.extend(each.into_iter().map(|sent| sent.map(Sent::of).map_err(Error::from)));
        // In an outage, each further part would wait for the deadline too.
        if has_failed {
            break;
        }
    }
    let unsent = trine_protocol::Error::new(ErrorCode::Unreachable, "not sent, because an earlier job has failed");
    results.resize_with(jobs.len(), || Err(unsent.clone().into()));
    results
}

impl<Args, Output: DeserializeOwned> Task<Args, Output> {
    /// Waits for the end of a job, through any outage, and returns its result. The task has to [`keep`](Task::keep) it.
    /// For a time limit, put `tokio::time::timeout` around the call.
    ///
    /// # Errors
    /// [`Error::NoResult`] if the job is dead, is cancelled, or has left no result; [`Error::Json`]; a refusal.
    pub async fn result(&self, client: &Client, job: impl AsRef<JobRef>) -> Result<Output, Error> {
        let JobRef { queue, id } = job.as_ref();
        let ended = until_answered(|| client.job_result(queue, *id, Duration::MAX)).await?;
        match ended.result {
            Some(json) => from_json("the result", &json),
            None => Err(Error::NoResult { state: ended.shown.state, reason: reason_of(ended.shown) }),
        }
    }

    /// Returns what the cluster knows of a job now.
    ///
    /// # Errors
    /// [`Error::Request`]; [`Error::Json`] if the result does not fit `Output`.
    pub async fn state(&self, client: &Client, job: impl AsRef<JobRef>) -> Result<Status<Output>, Error> {
        let JobRef { queue, id } = job.as_ref();
        let found = client.job(queue, *id).await?;
        Ok(Status {
            state: found.shown.state,
            reason: reason_of(found.shown),
            progress: found.progress.map(|json| from_json("the progress", &json)).transpose()?,
            result: found.result.map(|json| from_json("the result", &json)).transpose()?,
        })
    }

    /// Removes a job in any state. If it is running, its handler is told to stop within about 2 s. The jobs that it has
    /// called or mapped are cancelled too, at any depth, unless they are detached.
    ///
    /// # Errors
    /// `NoSuchJob` if the job has left its queue in another way.
    pub async fn cancel(&self, client: &Client, job: impl AsRef<JobRef>) -> Result<(), Error> {
        let JobRef { queue, id } = job.as_ref();
        client.cancel_job(queue, *id).await?;
        Ok(())
    }

    /// Gives a value to the job's [`wait`](crate::Job::wait) of this name, which may come later. The first signal of a
    /// name counts.
    ///
    /// # Errors
    /// `NoSuchJob` if the job has left its queue; [`Error::Json`].
    pub async fn signal(
        &self,
        client: &Client,
        job: impl AsRef<JobRef>,
        name: &str,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Signalled, Error> {
        let JobRef { queue, id } = job.as_ref();
        let signal = Signal::new(queue, WhichJob::Id(*id), name, to_json("the signal", value)?);
        Ok(client.signal(&signal).await?.answer)
    }

    /// Returns the job of the task's queue that has this [unique key](SendOptions::unique), for [`Task::state`] or
    /// [`Task::result`]. A job that has left its queue is not found.
    ///
    /// # Errors
    /// [`Error::Request`].
    pub async fn find_unique(&self, client: &Client, unique_key: &str) -> Result<Option<JobRef>, Error> {
        let found = client.job(&self.settings.queue, unique_key).await?;
        Ok((found.shown.id != 0).then(|| JobRef::new(found.queue, found.shown.id)))
    }

    /// Like [`Task::cancel`], for the job of the task's queue that has this unique key.
    ///
    /// # Errors
    /// `NoSuchJob` if no job has the key.
    pub async fn cancel_unique(&self, client: &Client, unique_key: &str) -> Result<(), Error> {
        client.cancel_job(&self.settings.queue, unique_key).await?;
        Ok(())
    }

    /// Like [`Task::signal`], for the job of the task's queue that has this unique key.
    ///
    /// # Errors
    /// `NoSuchJob` if no job has the key; [`Error::Json`].
    pub async fn signal_unique(
        &self,
        client: &Client,
        unique_key: &str,
        name: &str,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Signalled, Error> {
        let signal = Signal::new(&*self.settings.queue, unique_key.into(), name, to_json("the signal", value)?);
        Ok(client.signal(&signal).await?.answer)
    }
}

fn reason_of(shown: JobShown) -> String {
    let note = shown.message.and_then(|message| message.dead).map(|dead| dead.note);
    note.filter(|note| !note.is_empty()).unwrap_or(shown.summary)
}

impl Settings {
    /// A job gets only the settings that the user has named, which leaves the others to its queue.
    pub(crate) fn job(&self, body: Bytes, options: &SendOptions) -> Result<Submit, Error> {
        if self.name.is_empty() {
            return Err(Error::invalid("the name of a task is empty: give it one that its workers know"));
        }
        if options.has_empty_dedup_id {
            return Err(Error::invalid("dedup_id is empty: give it a value, or leave it out to do without it"));
        }
        let mut job = options.job.clone();
        job.enqueue.queue = self.queue.to_string();
        job.enqueue.body = body;
        job.keep_ms = ms(self.keep);
        match options.max_attempts.or(self.max_attempts) {
            Some(0) => return Err(Error::invalid(format!("task '{}' has 0 attempts: allow at least 1", self.name))),
            Some(attempts) => job.enqueue.options.get_or_insert_default().max_deliveries = attempts,
            None => {}
        }
        if let Some(back_off) = self.back_off {
            job.enqueue.options.get_or_insert_default().back_off.get_or_insert(back_off);
        }
        match &mut job.unique {
            Some(unique) => unique.replace = options.replaces,
            None if options.replaces || options.runs_again => {
                return Err(Error::invalid("replace and again need a unique key: add one with unique"));
            }
            None => {}
        }
        Ok(if options.runs_again { job.again() } else { job })
    }

    /// Finds a wrong setting when a worker starts, and not only when the cluster refuses a report.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.timeout == Some(Duration::ZERO) {
            return Err(Error::invalid(format!("task '{}' has a timeout of 0: leave it out for no limit", self.name)));
        }
        let checked = Request::from(self.job(Bytes::new(), &SendOptions::new())?).check();
        checked.map_err(|error| Error::invalid(format!("task '{}' has a wrong setting: {}", self.name, error.message)))
    }

    /// The limits for a job that has none, in a queue that has none.
    pub(crate) fn retries(&self) -> Retries {
        let defaults = Retries::default();
        Retries {
            max_deliveries: self.max_attempts.unwrap_or(defaults.max_deliveries),
            back_off: self.back_off.unwrap_or(defaults.back_off),
        }
    }
}

impl<Args, Output> Clone for Task<Args, Output> {
    fn clone(&self) -> Self {
        Self { settings: self.settings.clone(), types: PhantomData }
    }
}

impl<Args, Output> fmt::Debug for Task<Args, Output> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Task").field(&self.settings).finish()
    }
}

impl JobRef {
    /// The job with this id in a queue, or in a partition such as `mail#2`.
    pub fn new(queue: impl Into<String>, id: u64) -> Self {
        Self { queue: queue.into(), id }
    }
}

impl AsRef<Self> for JobRef {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl Sent {
    fn of(sent: operations::Sent) -> Self {
        Self { job: JobRef::new(sent.queue, sent.submitted.id), duplicate: sent.submitted.duplicate }
    }
}

impl AsRef<JobRef> for Sent {
    fn as_ref(&self) -> &JobRef {
        &self.job
    }
}

//! One attempt of a job, as its handler sees it. The steps are in `steps`, and the stream is in `events`.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;
use trine_protocol::client::Client;
use trine_protocol::limits::{HEADERS_BYTES_MAX, HEADERS_MAX, NAME_BYTES_MAX};
use trine_protocol::operations::{Retries, ask};
use trine_protocol::queue::{Header, JobValue, QueueReceipt, ReadJobValue, SaveProgress};

use crate::error::{Error, from_json, to_json};
use crate::events::Emitter;
use crate::host::Host;
use crate::steps::{BranchState, Steps};
use crate::task::JobRef;
use crate::timer::RunTimer;

const TRACE_HEADERS: [&str; 2] = ["traceparent", "tracestate"];
/// The room for the header that names a calling job and its queue.
const CALLER_HEADER_BYTES_MAX: usize = NAME_BYTES_MAX + 48;

tokio::task_local! {
    /// The attempt whose handler is being polled.
    pub(crate) static CURRENT: Arc<Attempt>;
}

/// One attempt of a job. A handler gets it beside its arguments.
pub struct Job {
    pub(crate) attempt: Arc<Attempt>,
    pub(crate) branch: Arc<BranchState>,
}

/// What a handler and its worker share.
pub(crate) struct Attempt {
    /// The user's client. The worker's own one must stay off the threads that handlers can block.
    pub(crate) client: Client,
    pub(crate) host: Arc<Host>,
    pub(crate) delivery: QueueReceipt,
    pub(crate) visibility_ms: u32,
    /// [`Client::calls_lost_to_outages`] at the start.
    pub(crate) calls_lost_before: u64,
    pub(crate) headers: Vec<Header>,
    pub(crate) number: u32,
    pub(crate) is_last: bool,
    /// The attempts that the job has after each new step.
    pub(crate) attempts_max: u32,
    /// The limits of its task.
    pub(crate) retries: Retries,
    /// The `keep` of its task.
    pub(crate) keep_ms: u64,
    pub(crate) stop: Stop,
    pub(crate) timer: RunTimer,
    pub(crate) steps: Steps,
    /// Made by the first event.
    pub(crate) emitter: OnceLock<Arc<Emitter>>,
    /// How often the handler has saved its progress.
    pub(crate) saves: AtomicU64,
    /// The handler has read its progress, and so is expected to go on from each later save.
    pub(crate) has_read_progress: AtomicBool,
    /// Where the handler has panicked last.
    /// None unless the history is to get it.
    pub(crate) log: Option<crate::job_log::Tail>,
    pub(crate) panic_location: std::sync::Mutex<Option<String>>,
}

/// The worker's request that a handler stop.
#[derive(Default)]
pub(crate) struct Stop {
    reason: OnceLock<String>,
    requested: CancellationToken,
}

impl Stop {
    pub(crate) fn request(&self, reason: String) {
        let _ = self.reason.set(reason);
        self.requested.cancel();
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.reason.get().map_or(Ok(()), |reason| Err(Error::Stopped(reason.clone())))
    }
}

impl Job {
    /// Names the job, for example for [`Task::signal`](crate::Task::signal).
    pub fn reference(&self) -> JobRef {
        JobRef::new(&self.attempt.delivery.queue, self.attempt.delivery.receipt.id)
    }

    /// The number of this attempt, from 1.
    pub fn attempt(&self) -> u32 {
        self.attempt.number
    }

    /// A fencing token, greater than that of all earlier attempts. Pass it to a resource that must refuse a late worker.
    pub fn token(&self) -> u64 {
        self.attempt.delivery.receipt.token
    }

    /// A guard for a send or a transaction: the cluster refuses the write once the job is no longer this attempt's. The
    /// written name and the job's queue need a common `{tag}`.
    pub fn if_delivery(&self) -> QueueReceipt {
        self.attempt.delivery.clone()
    }

    /// The value of a header, such as `traceparent`.
    /// A send from the handler continues the trace, unless it is in a task that you have spawned.
    pub fn header(&self, name: &str) -> Option<&str> {
        Header::find(&self.attempt.headers, name)
    }

    /// The client that the worker was made with.
    pub fn client(&self) -> &Client {
        &self.attempt.client
    }

    /// Completes when the handler is told to stop: at its timeout, at the end of the worker's grace period, or when the
    /// job is cancelled or lost. The handler then has 5 s to clean up and return this error, before it is dropped.
    pub async fn stopped(&self) -> Error {
        self.attempt.stop.requested.cancelled().await;
        Error::Stopped(self.attempt.stop.reason.get().cloned().unwrap_or_default())
    }

    /// The same question as [`Job::stopped`], for a loop that does not wait.
    ///
    /// # Errors
    /// [`Error::Stopped`] if the handler has been told to stop.
    pub fn check(&self) -> Result<(), Error> {
        self.attempt.stop.check()
    }

    /// Stores a value for [`Task::state`](crate::Task::state) and for later attempts. It is deleted with the job.
    ///
    /// Once this attempt has called [`Job::progress`], a save is a *bookmark*: the next attempt is expected to go on from
    /// it. So it first waits until the job's events are stored, and readers keep those if this part runs again.
    ///
    /// # Errors
    /// `StaleReceipt` if the job is no longer this attempt's; `TooLarge` above 1 MiB; [`Error::Json`]; for a bookmark,
    /// the refusal of earlier events.
    pub async fn save_progress(&self, progress: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let QueueReceipt { queue, receipt } = &self.attempt.delivery;
        let mut save = SaveProgress::new(queue, *receipt, to_json("the progress", progress)?);
        // A save whose future was dropped may still arrive, and must not replace a later one.
        save.number = self.attempt.saves.fetch_add(1, Relaxed) + 1;
        if self.attempt.has_read_progress.load(Relaxed) {
            save.step = self.part_of_bookmark();
            if let Some(emitter) = self.attempt.emitter.get() {
                emitter.flush().await?;
            }
        }
        ask(self.client(), save).await?;
        Ok(())
    }

    /// The progress that any attempt has saved last.
    ///
    /// # Errors
    /// [`Error::Request`]; [`Error::Json`] if the progress does not fit `T`.
    pub async fn progress<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        let JobRef { queue, id } = self.reference();
        let mut read = ReadJobValue::new(queue, id, JobValue::Progress);
        read.as_consumer = true;
        let saved = ask(self.client(), read).await?.value;
        self.attempt.has_read_progress.store(true, Relaxed);
        saved.map(|json| from_json("the progress", &json)).transpose()
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Job").field("job", &self.reference()).field("attempt", &self.attempt()).finish()
    }
}

/// Inside a handler, adds the trace of its job to the headers of a send that has none of its own. It adds only what
/// fits, because the job matters more than its trace. The node may add `added_later` headers.
pub(crate) fn continue_trace(headers: &mut Vec<Header>, added_later: usize) {
    if headers.iter().any(|header| TRACE_HEADERS.contains(&header.name.as_str())) {
        return;
    }
    let _ = CURRENT.try_with(|attempt| {
        for name in TRACE_HEADERS {
            let Some(header) = attempt.headers.iter().find(|header| header.name == name) else { continue };
            let bytes = Header::bytes(headers) + name.len() + header.value.len();
            let fits =
                headers.len() + added_later < HEADERS_MAX && bytes + CALLER_HEADER_BYTES_MAX <= HEADERS_BYTES_MAX;
            if !fits {
                break;
            }
            headers.push(header.clone());
        }
    });
}

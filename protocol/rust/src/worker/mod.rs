//! The worker: it takes jobs from their queues, runs their handlers, and reports how they have ended.
//!
//! ```text
//!   the caller's runtime                the worker's own thread, with its own connections
//!   run_until -- stop ----------------> service: starts an intake for each queue, and drains them
//!                                       intake: takes a job for each free slot, and acknowledges in batches
//!   handler <-- spawn, stop, drop ----- delivery: renews the lease, watches the handler, and reports
//! ```
//!
//! # Invariants
//! - No user code runs on the worker's own thread, so a handler that blocks delays no renewal and no report.
//! - The worker asks only for jobs that it can start at once.
//!
//! # Why not a subscription
//! When the connection of a [`Subscription`](trine_protocol::client::Subscription) ends, the node returns its
//! deliveries as failed. A broken connection would then double the running jobs, and cost each an attempt. Nor can
//! the partitions of a queue share one credit.

mod declines;
mod delivery;
mod elections;
mod handler;
mod intake;
mod items;
mod lease;
mod level;
mod panics;
mod permissions;
mod presence;
mod report;
mod service;
mod signals;
mod stalls;
mod start;
mod suspects;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, thread};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use trine_protocol::client::Client;

use crate::error::Error;
use crate::failure::Failure;
use crate::job::Job;
use crate::task::Task;
use handler::Handler;
use signals::Registration;

const CONCURRENCY_DEFAULT: usize = 100;
/// A job is a task of Tokio, of which a process can have millions. A larger number is a mistake.
const CONCURRENCY_MAX: usize = 1_000_000;

/// Runs the jobs of its tasks' queues. The handlers run as tasks of the Tokio runtime on which it is awaited.
///
/// Leases are renewed on a thread of the worker's own, so a handler that blocks keeps its job. Other jobs may have to
/// wait for a thread meanwhile. Their timeouts have not begun, and a drain gives them back at once, without using an
/// attempt.
///
/// A handler that blocks cannot be dropped. If handlers that were stopped block all slots of a queue, or all threads of
/// the runtime, the worker drains. Whenever such a handler is left after a drain, the worker logs an error and returns
/// `Error::Stuck`. The job may be running elsewhere by then, so end the process with `std::process::exit`. Returning
/// from `main` would hang, because tokio's shutdown waits for those threads. On a `current_thread` runtime, the handler
/// also keeps `run` from returning, so prefer the default runtime.
///
/// Move blocking work to `spawn_blocking`, and give it a time limit of its own, because the worker cannot see or stop
/// that thread. If it hangs, the handler is dropped as usual and its slot is free, but the work goes on beside the next
/// attempt. The worker does not return `Error::Stuck` for it, and tokio's shutdown waits for it too. So call
/// `std::process::exit` after `Ok` as well.
#[must_use = "a worker does nothing until it is run"]
pub struct Worker {
    client: Client,
    handlers: Vec<Arc<Handler>>,
    concurrency: usize,
    queue_concurrency: BTreeMap<String, usize>,
    grace: Option<Duration>,
    logs: bool,
}

impl Worker {
    /// A worker without handlers, for the cluster of this client.
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            handlers: Vec::new(),
            concurrency: CONCURRENCY_DEFAULT,
            queue_concurrency: BTreeMap::new(),
            grace: None,
            logs: false,
        }
    }

    /// Runs the jobs of a task with this function, and so serves the task's queue.
    pub fn handle<A, O, F>(mut self, task: &Task<A, O>, handler: impl Fn(A, Job) -> F + Send + Sync + 'static) -> Self
    where
        A: DeserializeOwned + 'static,
        O: Serialize + 'static,
        F: Future<Output = Result<O, Failure>> + Send + 'static,
    {
        self.handlers.push(Arc::new(Handler::new(task, handler)));
        self
    }

    /// Sets the most jobs at a time of each queue. The default is 100.
    pub fn concurrency(mut self, jobs: usize) -> Self {
        self.concurrency = jobs;
        self
    }

    /// Sets the most jobs at a time of one queue.
    pub fn queue_concurrency(mut self, queue: impl Into<String>, jobs: usize) -> Self {
        self.queue_concurrency.insert(queue.into(), jobs);
        self
    }

    /// Sets [`Task::logs`] for the tasks that do not say. It is off by default, because logs may hold secrets.
    pub fn logs(mut self, is_on: bool) -> Self {
        self.logs = is_on;
        self
    }

    /// Sets the time for running jobs to finish when the worker stops. The drain may take 16 s more. By default it is
    /// 20 s, and the whole drain takes at most 28 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Works until the process gets SIGTERM or SIGINT, and then drains. Once all workers that were started in this way
    /// have ended, either signal ends the process. A program that handles signals itself uses [`Worker::run_until`].
    ///
    /// # Errors
    /// Those of [`Worker::run_until`].
    pub async fn run(self) -> Result<(), Error> {
        self.check()?;
        let stopping = CancellationToken::new();
        let registration = signals::register(stopping.clone())?;
        self.work(pending::<()>(), stopping, Some(registration)).await
    }

    /// Works until `stop` completes, and then drains: running jobs have the grace period to finish. After that they are
    /// told to stop, and go back to their queue without using an attempt. If this future is dropped, the worker drains
    /// in the background.
    ///
    /// # Errors
    /// `InvalidArgument` for a wrong setting, or a cluster that has to be upgraded first. After a drain,
    /// [`Error::Stuck`] if a handler still blocks its thread, or
    /// else the cluster's refusal of the worker, such as `Forbidden` if its permissions allow none of its tasks. An
    /// outage is no error.
    pub async fn run_until(self, stop: impl Future) -> Result<(), Error> {
        self.check()?;
        self.work(stop, CancellationToken::new(), None).await
    }

    async fn work(
        self,
        stop: impl Future,
        stopping: CancellationToken,
        signals: Option<Registration>,
    ) -> Result<(), Error> {
        panics::note_locations();
        let _stop_if_dropped = stopping.clone().drop_guard();
        let mut ended = self.start(stopping.clone(), signals)?;
        let ended = tokio::select! {
            ended = &mut ended => ended,
            _ = stop => {
                stopping.cancel();
                ended.await
            }
        };
        ended.map_err(|_| io::Error::other("its thread has panicked"))?
    }

    fn start(
        self,
        stopping: CancellationToken,
        signals: Option<Registration>,
    ) -> io::Result<oneshot::Receiver<Result<(), Error>>> {
        let runtime_of_handlers = Handle::current();
        let (tell_end, ended) = oneshot::channel();
        thread::Builder::new().name("trine-worker".into()).spawn(move || {
            let result = Builder::new_current_thread().enable_all().build().map_err(Error::from).and_then(|runtime| {
                let result = runtime.block_on(service::serve(self, runtime_of_handlers, stopping));
                // A lookup of a host's name may still block a thread.
                runtime.shutdown_background();
                result
            });
            drop(signals);
            let _ = tell_end.send(result);
        })?;
        Ok(ended)
    }

    fn check(&self) -> Result<(), Error> {
        if self.handlers.is_empty() {
            return Err(Error::invalid("the worker has no handler: add one with handle"));
        }
        for (position, handler) in self.handlers.iter().enumerate() {
            handler.task.check()?;
            let (name, queue) = (handler.task.name, &handler.task.queue);
            if self.handlers[..position].iter().any(|other| other.task.name == name && other.task.queue == *queue) {
                return Err(Error::invalid(format!("task '{name}' has two handlers in queue '{queue}': remove one")));
            }
        }
        let is_served = |queue: &&String| self.handlers.iter().any(|handler| handler.task.queue == **queue);
        if let Some(queue) = self.queue_concurrency.keys().find(|queue| !is_served(queue)) {
            return Err(Error::invalid(format!("queue '{queue}' has a concurrency, but no handler: add one")));
        }
        let mut concurrencies = self.queue_concurrency.values().chain([&self.concurrency]);
        match concurrencies.find(|jobs| !(1..=CONCURRENCY_MAX).contains(*jobs)) {
            Some(jobs) => Err(Error::invalid(format!("the concurrency is {jobs}, 1 to {CONCURRENCY_MAX} are allowed"))),
            None => Ok(()),
        }
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tasks = Vec::from_iter(self.handlers.iter().map(|handler| handler.task.name));
        formatter.debug_struct("Worker").field("tasks", &tasks).finish_non_exhaustive()
    }
}

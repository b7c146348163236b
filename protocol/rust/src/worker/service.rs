//! The life of a worker on its own thread: it connects, serves its queues, and drains.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trine_protocol::client::{Client, ClientConfig};

use super::declines::DeclineLog;
use super::delivery::CLEAN_UP_TIME;
use super::elections::Elections;
use super::intake::{Handlers, Intake};
use super::permissions::Permissions;
use super::presence::Presence;
use super::{Worker, level};
use crate::error::Error;
use crate::host::{Host, Load};
use crate::retry::until_answered;
use crate::steps::StepCache;

const GRACE_DEFAULT: Duration = Duration::from_secs(20);
/// Bounds the whole drain unless a grace period is set. Many platforms send SIGKILL 30 s after SIGTERM.
const DRAIN_DEFAULT: Duration = Duration::from_secs(28);
/// How long a drain waits for the last reports. In a longer outage, the jobs return by their visibility timeout.
const LAST_REPORTS_TIME: Duration = Duration::from_secs(10);

/// The cluster keeps suspects apart by the consumer's name, so no two processes may share one. Containers do share
/// their process ids.
pub(super) static CONSUMER: LazyLock<String> = LazyLock::new(|| {
    let host = std::fs::read_to_string("/etc/hostname").or_else(|_| std::env::var("HOSTNAME")).unwrap_or_default();
    let host: String = host.chars().filter(char::is_ascii_graphic).take(40).collect();
    format!("{host}:{}:{:08x}", std::process::id(), getrandom::u32().unwrap_or_default())
});

/// What the queues of a running worker share.
pub(super) struct Service {
    /// The worker's own client, whose connections run on this thread.
    pub(super) client: Client,
    pub(super) client_of_handlers: Client,
    pub(super) runtime_of_handlers: Handle,
    pub(super) host: Arc<Host>,
    /// Cancelled when the worker takes no more jobs.
    pub(super) stopping: CancellationToken,
    pub(super) grace_over: CancellationToken,
    /// What a drain waits for: the polls, and each delivery until it is reported.
    pub(super) work: TaskTracker,
    /// The handlers that block a thread although they were stopped.
    pub(super) stuck: AtomicUsize,
    pub(super) declines: DeclineLog,
    pub(super) elections: Arc<Elections>,
    pub(super) permissions: Permissions,
    pub(super) presence: Presence,
    /// [`Worker::logs`].
    pub(super) logs: bool,
    error: Mutex<Option<Error>>,
}

impl Service {
    /// Drains the worker, which then returns the first such error.
    pub(super) fn stop_with(&self, error: Error) {
        tracing::error!(%error, "the worker stops");
        self.error.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
        self.stopping.cancel();
    }

    async fn drain(&self, grace: Option<Duration>) {
        self.work.close();
        let draining = async {
            let mut drained = timeout(grace.unwrap_or(GRACE_DEFAULT), self.work.wait()).await;
            if drained.is_err() {
                self.grace_over.cancel();
                drained = timeout(CLEAN_UP_TIME + LAST_REPORTS_TIME, self.work.wait()).await;
            }
            self.client.settle().await;
            drained
        };
        let drained = match grace {
            Some(_) => draining.await,
            None => timeout(DRAIN_DEFAULT, draining).await.unwrap_or_else(Err),
        };
        if drained.is_err() {
            tracing::warn!("the worker ends although the cluster has not answered its last requests");
        }
    }

    /// How the drained worker ends. A stuck handler counts before any other error, because its job has gone back and
    /// only the end of the process stops it.
    fn result(&self) -> Result<(), Error> {
        let handlers = self.stuck.load(Relaxed);
        if handlers > 0 {
            let error = Error::Stuck { handlers };
            // The caller may never get to print it, because the drop of its runtime waits for those threads.
            tracing::error!(%error, "the worker has ended");
            return Err(error);
        }
        self.error.lock().unwrap_or_else(PoisonError::into_inner).take().map_or(Ok(()), Err)
    }
}

pub(super) async fn serve(
    worker: Worker,
    runtime_of_handlers: Handle,
    stopping: CancellationToken,
) -> Result<(), Error> {
    // The worker relies on the default deadline, retries and sessions, whatever the user's own calls need.
    let ClientConfig { endpoints, name, credentials, .. } = worker.client.config().clone();
    let config = ClientConfig { name, credentials, ..ClientConfig::new(endpoints) };
    let connecting = until_answered(|| worker.client.connect_another(config.clone()));
    let Some(client) = stopping.run_until_cancelled(connecting).await.transpose()? else { return Ok(()) };
    let Some(()) = stopping.run_until_cancelled(level::require(&client)).await.transpose()? else { return Ok(()) };

    let mut queues = BTreeMap::<String, Handlers>::new();
    for handler in worker.handlers {
        queues.entry(handler.task.queue.to_string()).or_default().insert(handler.task.name, handler);
    }
    let concurrency_of = |queue: &String| worker.queue_concurrency.get(queue).copied().unwrap_or(worker.concurrency);
    let load_of = |queue| Arc::new(Load { concurrency: concurrency_of(queue), ..Load::default() });
    let host = Arc::new(Host {
        client: client.clone(),
        runtime: Handle::current(),
        stopping: stopping.clone(),
        loads: queues.keys().map(|queue| (queue.clone(), load_of(queue))).collect(),
        step_cache: StepCache::default(),
    });
    let service = Arc::new(Service {
        host,
        permissions: Permissions::new(client.ring(), &queues),
        elections: Elections::new(client.clone()),
        client,
        client_of_handlers: worker.client,
        runtime_of_handlers,
        stopping,
        grace_over: CancellationToken::new(),
        work: TaskTracker::new(),
        stuck: AtomicUsize::new(0),
        logs: worker.logs,
        declines: DeclineLog::default(),
        presence: Presence::new(queues.keys().map(|queue| (queue.clone(), concurrency_of(queue))).collect()),
        error: Mutex::new(None),
    });
    for (queue, handlers) in queues {
        Intake::start(service.clone(), queue, handlers);
    }
    let working = async {
        service.check_permissions_until_stopped().await;
        service.drain(worker.grace).await;
    };
    service.presence.during(&service.client, &service.permissions, working).await;
    service.result()
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc;
    use trine_testkit::sandbox::Sandbox;
    use trine_testkit::wait::{self, PATIENCE};
    use trine_testkit::{paths, process};

    use super::*;
    use crate::{Task, clock};

    /// The worst case: the handler ignores its stop, and the cluster answers no report. `serve` runs on the test's own
    /// runtime, whose clock is paused once the job has begun.
    #[tokio::test]
    async fn the_default_drain_stops_a_job_after_20_seconds_and_ends_within_30() {
        const HANGS: Task<()> = Task::new("hangs");
        let sandbox = Sandbox::new(paths::trine());
        let mut command = process::command(sandbox.trine());
        command.args(["up", "--ephemeral"]).env("TMPDIR", sandbox.folder());
        let node = process::Process::spawn(&mut command, sandbox.folder(), "node");
        let addresses: serde_json::Value = wait::until("the node's addresses", PATIENCE, async || {
            node.printed().lines().find_map(|line| serde_json::from_str(line).ok())
        })
        .await;
        let client = Client::connect(ClientConfig::new([addresses["client"].as_str().unwrap()])).await.unwrap();
        HANGS.send(&client, &()).await.unwrap();

        let (tell_time, mut times) = mpsc::unbounded_channel();
        let worker = Worker::new(&client).handle(&HANGS, move |(), job| {
            let tell_time = tell_time.clone();
            async move {
                tell_time.send(clock::now()).unwrap();
                job.stopped().await;
                tell_time.send(clock::now()).unwrap();
                pending().await
            }
        });
        let stopping = CancellationToken::new();
        let stop_when_begun = async {
            timeout(PATIENCE, times.recv()).await.expect("the job begins");
            drop(node);
            tokio::time::pause();
            stopping.cancel();
            clock::now()
        };
        let (ended, signalled) = tokio::join!(serve(worker, Handle::current(), stopping.clone()), stop_when_begun);
        let drain = clock::now() - signalled;

        ended.unwrap();
        assert!(drain < Duration::from_secs(30), "the drain has taken {drain:?}");
        let grace = times.try_recv().expect("the job is told to stop") - signalled;
        assert_eq!(grace.as_secs(), 20);
        assert!(drain > grace + CLEAN_UP_TIME, "{drain:?} leave no time to give the job back");
    }
}

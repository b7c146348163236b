//! Keeps a worker in the cluster's list of workers. That list is for people, so every error is ignored.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use trine_protocol::client::Client;
use trine_protocol::limits::WORKER_ITEMS_MAX;
use trine_protocol::operations::ask;
use trine_protocol::queue::{AnnounceWorker, QueueReceipt, RunningJob, WorkerProcess};

use super::permissions::Permissions;
use super::service::CONSUMER;
use super::stalls::Stalls;
use crate::clock::{self, ms};

pub(super) const ANNOUNCE_EVERY: Duration = Duration::from_secs(5);
const GOODBYE_MAX: Duration = Duration::from_millis(300);

/// When a job has begun, its id and its queue. So the oldest come first.
type JobKey = (Instant, u64, String);
/// The task of each running job.
pub(super) type RunningJobs = BTreeMap<JobKey, &'static str>;

pub(super) struct Presence {
    worker: WorkerProcess,
    started: Instant,
    /// The concurrency of each queue.
    slots: BTreeMap<String, usize>,
    running: Mutex<RunningJobs>,
}

/// Lists a job as running until it is dropped.
pub(super) struct Listed<'a>(&'a Presence, JobKey);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.running().remove(&self.1);
    }
}

impl Presence {
    pub(super) fn new(slots: BTreeMap<String, usize>) -> Self {
        let mut worker = WorkerProcess::default();
        worker.instance = format!("{:016x}", getrandom::u64().unwrap_or_default());
        worker.name.clone_from(&CONSUMER);
        worker.version = concat!("rust ", env!("CARGO_PKG_VERSION")).to_owned();
        worker.queues = slots.keys().take(WORKER_ITEMS_MAX).cloned().collect();
        worker.concurrency = slots.values().sum::<usize>().try_into().unwrap_or(u32::MAX);
        Self { worker, started: clock::now(), slots, running: Mutex::default() }
    }

    fn running(&self) -> MutexGuard<'_, RunningJobs> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn list(&self, delivery: &QueueReceipt, task: &'static str) -> Listed<'_> {
        let key = (clock::now(), delivery.receipt.id, delivery.queue.clone());
        self.running().insert(key.clone(), task);
        Listed(self, key)
    }

    fn announcement(&self, permissions: &Permissions, stopped: bool) -> AnnounceWorker {
        let now = clock::now();
        let mut announce = AnnounceWorker::default();
        announce.stopped = stopped;
        announce.worker = self.worker.clone();
        // One queue without permission would get the whole announcement refused.
        announce.worker.queues.retain(|queue| permissions.may_take(queue));
        announce.worker.uptime_ms = ms(now - self.started);
        for ((began, id, queue), task) in self.running().iter().take(WORKER_ITEMS_MAX) {
            let mut job = RunningJob::default();
            job.queue.clone_from(queue);
            job.id = *id;
            job.task = (*task).to_owned();
            job.for_ms = ms(now - *began);
            announce.worker.running.push(job);
        }
        announce
    }

    /// Has a loop of its own, because an announcement takes long in an outage.
    async fn warn_of_stalls(&self) {
        let mut stalls = Stalls::new(self.slots.clone());
        loop {
            sleep(ANNOUNCE_EVERY).await;
            let running = self.running().clone();
            for (queue, jobs) in stalls.look(running, clock::now()) {
                let advice = "if they hang, give their tasks a timeout";
                tracing::warn!(queue, jobs, advice, "all slots of a queue have been busy for unusually long");
            }
        }
    }

    /// Announces the worker for as long as `work` lasts.
    pub(super) async fn during(&self, client: &Client, permissions: &Permissions, work: impl Future<Output = ()>) {
        let announcing = async {
            loop {
                let _ = ask(client, self.announcement(permissions, false)).await;
                sleep(ANNOUNCE_EVERY).await;
            }
        };
        tokio::select! {
            () = work => {}
            () = announcing => {}
            () = self.warn_of_stalls() => {}
        }
        let _ = timeout(GOODBYE_MAX, ask(client, self.announcement(permissions, true))).await;
    }
}

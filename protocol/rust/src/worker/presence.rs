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
use crate::clock::{self, ms};

const ANNOUNCE_EVERY: Duration = Duration::from_secs(5);
const GOODBYE_MAX: Duration = Duration::from_millis(300);

/// When a job has begun, its id and its queue. So the oldest come first.
type JobKey = (Instant, u64, String);

pub(super) struct Presence {
    worker: WorkerProcess,
    started: Instant,
    /// The task of each running job.
    running: Mutex<BTreeMap<JobKey, &'static str>>,
}

/// Lists a job as running until it is dropped.
pub(super) struct Listed<'a>(&'a Presence, JobKey);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.running().remove(&self.1);
    }
}

impl Presence {
    pub(super) fn new(queues: impl Iterator<Item = String>, concurrency: usize) -> Self {
        let mut worker = WorkerProcess::default();
        worker.instance = format!("{:016x}", getrandom::u64().unwrap_or_default());
        worker.name.clone_from(&CONSUMER);
        worker.version = concat!("rust ", env!("CARGO_PKG_VERSION")).to_owned();
        worker.queues = queues.take(WORKER_ITEMS_MAX).collect();
        worker.concurrency = concurrency.try_into().unwrap_or(u32::MAX);
        Self { worker, started: clock::now(), running: Mutex::default() }
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<JobKey, &'static str>> {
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
        }
        let _ = timeout(GOODBYE_MAX, ask(client, self.announcement(permissions, true))).await;
    }
}

//! The list of worker processes. It is for people: no job depends on it, and nodes keep it in memory only.

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::limits::{NAME_BYTES_MAX, WORKER_ITEMS_MAX};
use crate::spec::specs;
use crate::validate::{at_most, count, name};

/// Lists a worker for [`crate::limits::WORKER_LISTED_MS`]. A worker sends this to any node every five seconds, and
/// ignores every error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AnnounceWorker {
    /// The worker.
    pub worker: WorkerProcess,
    /// It has stopped, and leaves the list.
    #[serde(default)]
    pub stopped: bool,
}

/// Answer to [`AnnounceWorker`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerAnnounced {}

/// A worker as it describes itself. Each text has at most [`crate::limits::NAME_BYTES_MAX`] bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerProcess {
    /// A random text that it has chosen at its start, because two workers may have one name.
    pub instance: String,
    /// The name under which it consumes.
    pub name: String,
    /// Its library and that library's version, such as `python 0.5.0`.
    pub version: String,
    /// Its queues, 1 to [`crate::limits::WORKER_ITEMS_MAX`].
    pub queues: Vec<String>,
    /// How many jobs it can run at once; 0 if that is unknown.
    #[serde(default)]
    pub concurrency: u32,
    /// Milliseconds since its start.
    #[serde(default)]
    pub uptime_ms: u64,
    /// The jobs that it runs: the oldest [`crate::limits::WORKER_ITEMS_MAX`].
    #[serde(default)]
    pub running: Vec<RunningJob>,
}

/// A job that a worker runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RunningJob {
    /// Its queue or partition.
    pub queue: String,
    /// Its id.
    pub id: u64,
    /// Its task; empty if it has none, or if the client may not read the queue's messages.
    #[serde(default)]
    pub task: String,
    /// For how many milliseconds it has run.
    #[serde(default)]
    pub for_ms: u64,
}

/// Lists the workers of the queues that the client may look at, from all nodes that answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListWorkers {
    /// Only the workers of this queue; empty for all.
    #[serde(default)]
    pub queue: String,
}

/// Answer to [`ListWorkers`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Workers {
    /// Ordered by name.
    pub workers: Vec<ListedWorker>,
    /// Whether there are more than fit an answer. Name a queue to see those.
    pub more: bool,
}

/// A worker in the list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedWorker {
    /// Its last announcement.
    pub worker: WorkerProcess,
    /// Its name in the access file; empty without one.
    pub identity: String,
    /// Milliseconds since that announcement.
    pub silent_ms: u64,
}

impl WorkerProcess {
    fn check(&self) -> Result<(), Error> {
        name("instance", &self.instance)?;
        at_most("name", self.name.len(), NAME_BYTES_MAX)?;
        at_most("version", self.version.len(), NAME_BYTES_MAX)?;
        count("queues", &self.queues, 1, WORKER_ITEMS_MAX)?;
        self.queues.iter().try_for_each(|queue| name("queue", queue))?;
        count("running", &self.running, 0, WORKER_ITEMS_MAX)?;
        for job in &self.running {
            name("queue", &job.queue)?;
            at_most("task", job.task.len(), NAME_BYTES_MAX)?;
        }
        Ok(())
    }

    /// About the bytes that it takes in memory, which is more than in an answer.
    pub fn bytes(&self) -> usize {
        let queues: usize = self.queues.iter().map(|queue| size_of::<String>() + queue.len()).sum();
        let jobs: usize =
            self.running.iter().map(|job| size_of::<RunningJob>() + job.queue.len() + job.task.len()).sum();
        size_of::<Self>() + self.instance.len() + self.name.len() + self.version.len() + queues + jobs
    }
}

specs! {
    AnnounceWorker { worker, stopped } {
        check: [worker.check()],
        needs: [(QueueTake, &worker.queues)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect { payload_bytes: worker.bytes(), ..Effect::NONE },
    }
    ListWorkers { queue } {
        check: [at_most("queue", queue.len(), NAME_BYTES_MAX)],
        needs: [if queue.is_empty() { Somewhere(QueueLook) } else { On(QueueLook, queue) }],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
}

//! The list of worker processes.

use trine_protocol::limits::{NAME_BYTES_MAX, WORKER_ITEMS_MAX, WORKER_LISTED_MS};
use trine_protocol::queue::{
    AnnounceWorker, ListWorkers, ListedWorker, RunningJob, WorkerAnnounced, WorkerProcess, Workers,
};

use super::common::{ID, NAME};
use super::form::{FLAG, Form, NUMBER, TEXT, range, text};
use super::job_history::QUEUE_OR_PARTITION;

const INSTANCE: Form = NAME.about("A random text that the worker has chosen at its start.");
const CONSUMER: Form = text(NAME_BYTES_MAX).about("The name under which it consumes.");
const VERSION: Form = text(NAME_BYTES_MAX).about("Its library and that library's version, such as `go 0.5.0`.");
const CONCURRENCY: Form = range(0, u32::MAX).about("How many jobs it can run at once.");
const UPTIME_MS: Form = NUMBER.about("Milliseconds since its start.");
const TASK: Form = NAME.about("Its task.");
const FOR_MS: Form = NUMBER.about("For how long it has run.");

requests! {
    OWN_JOB = AnnouncedJob(job: RunningJob) { queue: QUEUE_OR_PARTITION; id: ID; task?: TASK; for_ms?: FOR_MS };
    OWN_PROCESS = AnnouncedWorker(worker: WorkerProcess) {
        instance: INSTANCE;
        name: CONSUMER;
        version: VERSION;
        queues: NAME.list_of(1, WORKER_ITEMS_MAX), "Its queues.";
        concurrency?: CONCURRENCY;
        uptime_ms?: UPTIME_MS;
        running?: OWN_JOB.list_of(0, WORKER_ITEMS_MAX), "The jobs that it has run longest.";
    };
}

answers! {
    JOB = RunningJob(job: RunningJob) { queue: QUEUE_OR_PARTITION; id: ID; task?: TASK; for_ms: FOR_MS };
    PROCESS = WorkerProcess(worker: WorkerProcess) {
        instance: INSTANCE;
        name: CONSUMER;
        version: VERSION;
        queues: TEXT.list(), "Those of its queues that the client may look at.";
        concurrency?: CONCURRENCY;
        uptime_ms: UPTIME_MS;
        running: JOB.list(), "Up to 100 of its jobs.";
    };
    LISTED = ListedWorker(listed: ListedWorker) {
        ..PROCESS => listed.worker;
        identity?: TEXT, "Its name in the access file.";
        silent_ms: NUMBER, "The age of this description.";
    };
    pub(super) WORKERS = Workers(workers: Workers) {
        workers: LISTED.list(), "Ordered by name.";
        more: FLAG, "Whether there are more than fit an answer. Name a queue to see those.";
    };
}

routes! {
    /// Lists the worker processes with their queues, versions and running jobs.
    reads "/v1/job/workers" {
        example: "{}",
        request: WorkersRequest(list: ListWorkers) { queue?: NAME, "Only the workers of this queue." },
        answer: WORKERS,
    }

    /// Adds a worker to the list of workers. Repeat it every five seconds, and ignore errors.
    changes "/v1/job/announce-worker" {
        example: r#"{"instance": "5f3a", "name": "web1:4711", "version": "go 0.5.0", "queues": ["jobs"]}"#,
        request: AnnounceWorkerRequest(announce: AnnounceWorker) {
            ..OWN_PROCESS => announce.worker;
            stopped?: FLAG, "It has stopped, and leaves the list.";
        },
        answer: WorkerAnnounced(_announced: WorkerAnnounced) {
            listed_ms: NUMBER, "How long an announcement counts." => WORKER_LISTED_MS;
        },
    }
}

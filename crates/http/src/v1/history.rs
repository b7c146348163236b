//! The past, as the nodes remember it: the last jobs and the traffic of a queue, and the last hour of the cluster.

use trine_protocol::cluster::{ClusterEvent, ClusterSample, ShowTimeline, Timeline};
use trine_protocol::limits::TRAFFIC_SAMPLE_MS;
use trine_protocol::operations::{self, Finished, History};
use trine_protocol::queue::{FinishedJob, TaskFigures, TrafficSample};

use super::common::{ID, OF_QUEUE, PARTITION};
use super::form::{Form, NUMBER, TEXT};
use super::jobs::STATE;

const WALL_MS: Form = NUMBER.about("Milliseconds since 1970.");
const SINCE_MS: Form = NUMBER.about("From when the leader knows the queue, in milliseconds since 1970.");
const EVERY_MS: Form = NUMBER.about("The length of a sample.");
const SENT: Form = NUMBER.about("Messages that were sent.");
const ACKNOWLEDGED: Form = NUMBER.about("Messages that were acknowledged.");
const FAILED: Form = NUMBER.about("Deliveries that were nacked or timed out.");

answers! {
    JOB = FinishedJob(job: FinishedJob, partition: Option<u32>, task_outcome: Option<String>) {
        id: ID;
        *partition?: PARTITION;
        task?: TEXT, "Its task.";
        outcome: STATE, "How it has ended." => job.outcome.name();
        *task_outcome?: TEXT, "For a task of Celery: `done`, `failed`, `retried`, `cancelled`, or else `acknowledged`.";
        attempts: NUMBER, "Its deliveries.";
        duration_ms?: NUMBER, "Of the attempt that has ended it, from its delivery on.";
        age_ms: NUMBER, "The time from its send to its end.";
        ended_ms: WALL_MS;
    };
    TASK = TaskFigures(figures: TaskFigures, acknowledged: u64) {
        task?: TEXT, "Absent for the messages without a known task.";
        done: NUMBER, "Jobs that are done.";
        *acknowledged?: NUMBER, "Tasks of Celery whose outcome no worker has reported.";
        failed: FAILED;
        dead: NUMBER, "Jobs that have died.";
        mean_ms?: NUMBER, "The mean duration of an attempt." => figures.mean_ms();
        longest_ms?: NUMBER, "The longest." => figures.mean_ms().map(|_| figures.longest_ms);
    };
    pub(super) FINISHED = FinishedJobs(finished: Finished) {
        since_ms: SINCE_MS;
        jobs: JOB.list(), "Up to 100, newest first.";
        tasks: TASK.list(), "Ordered by name.";
    };
    TRAFFIC = TrafficSample(sample: TrafficSample) {
        at_ms: NUMBER, "The start of the sample, in milliseconds since 1970.";
        sent: SENT;
        acknowledged: ACKNOWLEDGED;
        failed: FAILED;
    };
    pub(super) QUEUE_TRAFFIC = QueueTraffic(history: History) {
        since_ms: SINCE_MS;
        now_ms: WALL_MS;
        every_ms: EVERY_MS => TRAFFIC_SAMPLE_MS;
        samples: TRAFFIC.list(), "Oldest first; the last may be under way. A time without traffic has none.";
    };
    SAMPLE = ClusterSample(sample: ClusterSample) {
        at_ms: NUMBER, "The end of the sample, in milliseconds since 1970.";
        sent: SENT;
        acknowledged: ACKNOWLEDGED;
        failed: FAILED;
        queue: NUMBER, "Requests of applications to queues.";
        lock: NUMBER, "The same to locks.";
        cache: NUMBER, "The same to the cache.";
        found: NUMBER, "Reads of a key that had a value.";
        missing: NUMBER, "Reads of a key that had none.";
        median_us?: NUMBER, "The median time of the requests that only wait for the log.";
        slowest_us?: NUMBER, "Their 99th percentile.";
    };
    EVENT = ClusterEvent(event: ClusterEvent) {
        at_ms: WALL_MS;
        kind: TEXT, "`election`, `start`, `away` or `back`. Later versions add kinds.";
        node: TEXT, "The node that was elected, has started, or has gone or come back.";
        sentence: TEXT, "The same for a person.";
    };
    pub(super) TIMELINE = Timeline(timeline: Timeline) {
        every_ms: EVERY_MS;
        samples: SAMPLE.list(), "Oldest first.";
        events: EVENT.list(), "Oldest first, also those before `since_ms`.";
    };
}

routes! {
    /// Lists the last jobs that have died or left a queue, with figures for each task.
    reads "/v1/queue/finished" {
        example: r#"{"queue": "jobs"}"#,
        request: OF_QUEUE(queue),
        answer: FINISHED,
        execute: |caller| operations::finished(caller.node, &queue).await?,
    }

    /// Returns the traffic of a queue in the last hour.
    reads "/v1/queue/traffic" {
        example: r#"{"queue": "jobs"}"#,
        request: OF_QUEUE(queue),
        answer: QUEUE_TRAFFIC,
        execute: |caller| operations::history(caller.node, &queue, false).await?,
    }

    /// Returns the last hour of the cluster, with its elections and restarts. It works without a leader.
    reads "/v1/cluster/timeline" {
        example: "{}",
        request: TimelineRequest(show: ShowTimeline) { since_ms?: NUMBER, "Only the samples from this time on." },
        answer: TIMELINE,
    }
}

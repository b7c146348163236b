//! The history of jobs: the search in all queues, one job's record, the figures of tasks, and what is kept.

use trine_protocol::limits::{
    JOBS_FOUND_MAX, REASON_BYTES_MAX, RECORDED_BYTES_MAX, TASK_SAMPLE_MS, TENANT_BYTES_MAX, UNIQUE_KEY_BYTES_MAX,
};
use trine_protocol::operations;
use trine_protocol::queue::{
    AttemptRecord, EraseJobs, JobFilter, JobPlace, JobRecord, JobRecordShown, JobsErased, JobsFound, Lineage,
    ListRetentions, Retention, RetentionLine, Retentions, SearchJobs, SetRetention, ShowJobRecord, ShowRetention,
    StepRecord, TaskSample, TaskTraffic, TasksShown, Unsearched,
};

use super::common::{ID, NAME, OF_QUEUE};
use super::form::{FLAG, Form, NUMBER, TEXT, choice, nonempty, range};
use super::jobs::TIME_MS;
use super::shape::Rule;
use super::steps::{KIND, STATE};

pub(super) const QUEUE_OR_PARTITION: Form = NAME.about("Its queue, or its partition such as `orders#1`.");
const WALL_MS: Form = NUMBER.about("Milliseconds since 1970.");
const COMPLETE_SINCE_MS: Form =
    NUMBER.about("The history is complete for the jobs that were sent from this time on, in milliseconds since 1970.");
const OWN_OR_DEFAULT: Form =
    NAME.about("Name of the queue, or a prefix with `*`. Without it, the default for all queues.");
const KEEP_MS: Form = TIME_MS.about("How long a job is kept after it has left its queue; 0 for no history.");
const MESSAGES: Form = FLAG.about("Whether plain messages are kept too, and not only the jobs of tasks.");
const VALUES: Form = FLAG.about("Whether arguments, results, logs and the values of steps are kept.");

requests! {
    pub(super) FILTER = JobFilter(filter: JobFilter) {
        queue?: NAME, "By default all queues that the client may see.";
        ids?: NUMBER.list_of(1, JOBS_FOUND_MAX as usize), "Only these.";
        unique?: nonempty(UNIQUE_KEY_BYTES_MAX), "Only those with this unique key or Celery task id.";
        task?: NAME, "Only the jobs of this task.";
        state?: choice("JobFilterState", JobFilter::STATES), "`finished` is all but `waiting`, `delayed` and `running`.";
        text?: nonempty(REASON_BYTES_MAX), "A text in their arguments, errors or keys, in any case.";
        schedule?: NAME, "Only those that this schedule has sent.";
        since_ms?: NUMBER, "Only those sent at this time or later, in milliseconds since 1970.";
        until_ms?: NUMBER, "Only those sent before this time.";
        ended_since_ms?: NUMBER, "Only those that have ended at this time or later.";
        ended_until_ms?: NUMBER, "Only those that have ended before this time.";
        tenant?: nonempty(TENANT_BYTES_MAX), "Only the jobs of this tenant.";
        roots?: FLAG, "Only those without a parent." => filter.lineage = bool::then_some(roots, Lineage::Roots);
        parent?: PARENT, "Only the children of this job." => filter.lineage = Some(Lineage::ChildrenOf(parent));
    } where Rule::NotBoth("roots", "parent");
    PARENT = ParentJob(job: JobPlace) { queue: QUEUE_OR_PARTITION; id: NUMBER, "Its id." };
}

answers! {
    pub(super) LINK = JobLink(job: JobPlace) { queue: QUEUE_OR_PARTITION; id: ID };
    ATTEMPT = AttemptRecord(attempt: AttemptRecord) {
        worker?: TEXT, "The consumer's name.";
        began_ms?: WALL_MS;
        ended_ms?: WALL_MS;
        outcome: TEXT, "`running`, `failed`, `timed_out`, `waited`, or else the state in which it has left the job.";
        error?: TEXT, "The reason of its failure.";
        traceback?: TEXT, "The traceback of that failure.";
        log?: TEXT, "The last lines that it has logged, if its worker reports them.";
    };
    STEP = StepRecord(step: StepRecord) {
        name: TEXT, "Its name.";
        kind: KIND, "Its kind.";
        state: STATE, "Its state." => step.state.name();
        value?: TEXT, "The start of its result or its failure.";
        began_ms?: NUMBER, "Milliseconds since 1970. A function counts from the step before it.";
        ended_ms?: WALL_MS;
        failures?: NUMBER, "How often its function has failed.";
        job?: LINK, "The job that it has called.";
    };
    SUMMARY = JobSummary(job: JobRecord) {
        queue: QUEUE_OR_PARTITION;
        id: ID;
        task?: TEXT, "Its task.";
        state: TEXT, "A state that a search takes, or `gone` if its end is unknown. Later versions add states.";
        arguments?: TEXT, "Those of a task, or the body of another message. A text that was cut ends with `…`.";
        error?: TEXT, "Its last error.";
        unique?: TEXT, "Its unique key.";
        key?: TEXT, "Its ordering key.";
        tenant?: TEXT, "Its tenant.";
        task_id?: TEXT, "Its Celery task id.";
        schedule?: TEXT, "The schedule that has sent it.";
        trace_id?: TEXT, "The id of its trace.";
        sent_ms?: WALL_MS;
        ended_ms?: WALL_MS;
        attempt_count: NUMBER, "Its attempts. One that ends in a wait does not count.";
        parent?: LINK, "The job that has called it, or the join of which it is a member.";
        parent_task_id?: TEXT, "The id of the Celery task that has sent it.";
        moved_to?: LINK, "Where it has moved to.";
        given_up?: FLAG, "It is dead, and its caller has gone on without it, and may have compensated it.";
        recorded: FLAG, "Whether the history has it. Otherwise this is only what its queue knows.";
        withheld: TEXT.list(), "The parts that the client may not read: `arguments`, `result` and `tracebacks`.";
    };
    RECORD = JobRecord(job: JobRecord) {
        ..SUMMARY;
        summary: TEXT, "Why it is in its state.";
        result?: TEXT, "The result that it has stored or reported.";
        attempts: ATTEMPT.list(), "Oldest first: the first and the last ones, up to 50.";
        steps: STEP.list(), "In the order in which they were stored.";
        earlier_steps?: NUMBER, "Present if `steps` has only the newest ones: how many are left out.";
        children: LINK.list(), "The jobs that it has called, and the first members of its join.";
        earlier: LINK.list(), "Where it was before it moved here.";
    };
    UNSEARCHED = Unsearched(unsearched: Unsearched) {
        jobs: NUMBER, "Jobs that meet all criteria but `text`, and whose arguments the history lacks in whole or in part.";
        groups: NUMBER, "Groups that have not answered, in which the queue may once have had partitions.";
    };
    pub(super) FOUND = JobsFound(found: JobsFound) {
        jobs: SUMMARY.list(), "Those with a history newest first, and then the other messages of each queue.";
        next?: TEXT, "Present until the search has ended. Repeat the request with it as `after`.";
        complete_since_ms: COMPLETE_SINCE_MS;
        unsearched?: UNSEARCHED, "Where this page and those before it may have missed a match.";
    };
    pub(super) SHOWN = JobRecordShown(shown: JobRecordShown) {
        job?: RECORD, "Absent if the job is neither in its queue nor in the history.";
        complete_since_ms: COMPLETE_SINCE_MS;
    };
    SAMPLE = TaskSample(sample: TaskSample) {
        at_ms: NUMBER, "The start of the sample, in milliseconds since 1970.";
        done: NUMBER, "Jobs that are done.";
        failed: NUMBER, "Attempts that have failed.";
        duration_ms?: NUMBER, "The mean duration of an attempt." => sample.total_ms.checked_div(sample.timed.into());
        wait_ms?: NUMBER, "The mean time from a send to its first attempt, with any delay."
            => sample.waited_ms.checked_div(sample.begun.into());
    };
    TASK = TaskTraffic(task: TaskTraffic) {
        task: TEXT, "Its name.";
        samples: SAMPLE.list(), "Oldest first; the last may be under way. A time without traffic has none.";
    };
    pub(super) RETENTION = Retention(retention: Retention) { keep_ms: KEEP_MS; messages: MESSAGES; values: VALUES };
    SETTINGS = RetentionLine(line: RetentionLine) {
        queue?: OWN_OR_DEFAULT;
        keep_ms?: KEEP_MS;
        messages?: MESSAGES;
        values?: VALUES;
    };
    pub(super) RETENTIONS = Retentions(listed: Retentions) {
        retentions: SETTINGS.list(), "Ordered by name. Each has only the settings that were made under that name.";
    };
    pub(super) ERASED = HistoryErased(erased: JobsErased) {
        jobs: LINK.list(), "The job under each id that it has had; empty for a whole queue.";
        queues: TEXT.list(), "The first queues and partitions that had records; empty for one job.";
        records: NUMBER, "The records that were erased.";
        is_estimate?: FLAG, "There were more records or queues than this says.";
        results: NUMBER, "The results that were deleted.";
    };
}

routes! {
    /// Finds waiting, running and finished jobs in all queues. A page may be empty although more follow.
    reads "/v1/job/search" {
        example: r#"{"text": "ada@example.org"}"#,
        request: JobSearchRequest(search: SearchJobs) {
            ..FILTER => search.filter;
            after?: nonempty(RECORDED_BYTES_MAX), "`next` of the answer before, with the same criteria.";
            count_max = 20: range(1, JOBS_FOUND_MAX), "The most jobs; by default 20.";
        },
        answer: FOUND,
    }

    /// Returns all that is known of one job: its arguments, attempts, steps and end.
    reads "/v1/job/show" {
        example: r#"{"queue": "jobs", "id": 17}"#,
        request: JobRecordRequest(show: ShowJobRecord) { queue: QUEUE_OR_PARTITION; id: ID },
        answer: SHOWN,
    }

    /// Returns the rate, failures, wait and duration of each task of a queue in the last hour.
    reads "/v1/job/tasks" {
        example: r#"{"queue": "jobs"}"#,
        request: OF_QUEUE(queue),
        answer: TasksShown(shown: TasksShown) {
            since_ms: NUMBER, "From when the leader knows the queue, in milliseconds since 1970.";
            now_ms: WALL_MS;
            every_ms: NUMBER, "The length of a sample." => TASK_SAMPLE_MS;
            tasks: TASK.list(), "Ordered by name.";
        },
        execute: |caller| operations::tasks(caller.node, &queue).await?,
    }

    /// Returns what the history keeps of a queue's jobs.
    reads "/v1/job/retention" {
        example: r#"{"queue": "jobs"}"#,
        request: RetentionRequest(show: ShowRetention) { queue?: OWN_OR_DEFAULT },
        answer: RETENTION,
    }

    /// Lists the retentions that somebody has set.
    reads "/v1/job/retentions" {
        example: "{}",
        request: RetentionsRequest(_list: ListRetentions) {},
        answer: RETENTIONS,
    }

    /// Changes what the history keeps. Repeat the request if it fails, because some groups may not have the change.
    changes "/v1/job/set-retention" {
        example: r#"{"queue": "jobs", "keep_ms": 604800000, "values": false}"#,
        request: SetRetentionRequest(set: SetRetention) {
            queue?: OWN_OR_DEFAULT;
            keep_ms?: KEEP_MS;
            messages?: MESSAGES;
            values?: VALUES;
            reset?: FLAG, "First removes the earlier settings.";
        },
        answer: RETENTION,
        execute: |caller| operations::set_retention(caller.node, caller.groups(), &set).await?,
    }

    /// Erases a finished job with its result and its stream, also in the queues that it has moved through. Repeat the request if it fails.
    changes "/v1/job/erase" {
        example: r#"{"queue": "jobs", "id": 17}"#,
        request: EraseJobRequest(job: JobPlace) { queue: QUEUE_OR_PARTITION; id: ID },
        answer: ERASED,
        execute: |caller| operations::erase_jobs(caller.node, EraseJobs::new(job.queue, Some(job.id))).await?,
    }

    /// Erases the history, the results and the streams of all jobs that were sent so far. Repeat the request if it fails.
    changes "/v1/job/erase-all" {
        example: r#"{"queue": "jobs"}"#,
        request: EraseAllRequest(queue: String) { *queue: NAME, "Name of the queue, or a prefix with `*`." },
        answer: ERASED,
        execute: |caller| operations::erase_jobs(caller.node, EraseJobs::new(queue, None)).await?,
    }
}

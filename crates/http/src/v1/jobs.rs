//! One job by its id or unique key, its progress and result, joins and holds.

use std::time::Duration;

use bytes::Bytes;
use trine_protocol::Error;
use trine_protocol::limits::{
    BATCH_MAX, EVENT_STEP_BYTES_MAX, JOIN_MEMBERS_MAX, PARTITIONS_MAX, TTL_MS_MAX, WAIT_MS_MAX,
};
use trine_protocol::operations::{self, Job, Joined, MemberPage};
use trine_protocol::placement::partition_name;
use trine_protocol::queue::{
    Held, Hold, JobPlace, JobState, JoinLine, LimitBy, ListMembers, MemberLine, SaveProgress, ShowJobs, Snooze,
    Snoozed, Submit, WhichJob,
};
use trine_runtime::clock;

use super::common::{ENCODING, ID, NAME, PARTITION, QUEUE, RECEIPT, TTL_MS, read_receipt};
use super::form::{DATA, FLAG, Form, NUMBER, TEXT, choice, plain, range, text};
use super::node::Caller;
use super::queries::COURSE;
use super::send::{CHILD, JOIN_RULE, KEEP_MS, MESSAGE, ORDER_KEY, SENT, TENANT, UNIQUE, UNIQUE_KEY, make_unique};
use super::shape::{Kind, Rule};
use super::steps::STEP;
use super::trace;

pub(super) const TIME_MS: Form = plain(Kind::Integer { min: 0, max: TTL_MS_MAX as i64 });
pub(super) const STATE: Form =
    choice("JobState", &["waiting", "delayed", "running", "dead", "done", "cancelled", "replaced", "removed", "gone"]);
pub(super) const IN_PARTITION: Form =
    range(0, PARTITIONS_MAX - 1).about("The partition that `send` has named; an id needs it.");
const RESULT: Form = DATA.about("The result that its acknowledgement has stored.");

/// How often a wait for several jobs reads their states. A wait at the leader would have to be set up again for all the
/// other jobs each time that one ends.
const ENDED_POLL_MS: u64 = 100;

/// A job as a request names it.
#[derive(Default)]
pub(super) struct Named {
    queue: String,
    job: Option<WhichJob>,
    partition: Option<u32>,
}

impl Named {
    /// The name of its queue or partition.
    pub(super) fn target(&self) -> String {
        self.partition.map_or_else(|| self.queue.clone(), |number| partition_name(&self.queue, number))
    }

    pub(super) fn job(&self) -> &WhichJob {
        self.job.as_ref().expect("the schema requires it")
    }
}

words! {
    LIMIT_BY = LimitBy(LimitBy) { Queue => "queue", Key => "key", Tenant => "tenant" };
}

requests! {
    WHICH = WhichJob(job: Option<WhichJob>) {
        id?: NUMBER, "The job with this id." => *job = Some(WhichJob::Id(id));
        unique?: UNIQUE_KEY, "The job that holds this key." => *job = Some(WhichJob::Unique(unique));
    } where Rule::ExactlyOne;
    pub(super) OF_JOB = JobRequest(named: Named) { queue: QUEUE; job: WHICH, "The job."; partition?: IN_PARTITION };
    MEMBER = MemberMessage(member: Submit) {
        queue?: NAME, "By default that of the join." => member.enqueue.queue = queue;
        keep_ms?: KEEP_MS;
        ..CHILD;
    };
}

answers! {
    CHANGED = JobChanged(id: u64, partition: Option<u32>, was: JobState) {
        *id: ID;
        *partition?: PARTITION;
        was: STATE, "Its state before." => was.name();
    };
    pub(super) JOIN = JoinProgress(join: JoinLine) {
        members: NUMBER, "All members.";
        sent: NUMBER, "Those that were sent.";
        unfinished: NUMBER, "Those that are waiting, delayed or running.";
        dead: NUMBER, "Those that are dead.";
        done: NUMBER, "Those that were acknowledged.";
    };
    pub(super) JOB_LOCATION = JobPlace(location: JobPlace) {
        queue: NAME, "The queue or partition.";
        id: NUMBER, "The job's id there.";
    };
    JOB = Job(job: Job, traceback: String) {
        state: STATE, "`gone`: it never existed, or its end is not remembered." => job.shown.state.name();
        summary: TEXT, "Why it is in this state, for a person." => job.shown.summary;
        id?: NUMBER, "Its id, unless no job holds the unique key." => job.shown.id;
        partition?: PARTITION;
        unique?: TEXT, "The unique key that it holds." => job.shown.unique;
        replaced_by?: NUMBER, "The job that has replaced it." => job.shown.replaced_by;
        moved_to?: JOB_LOCATION, "Where it has moved." => job.shown.moves.as_ref().and_then(|moves| moves.to.clone());
        message?: COURSE, "Present while it is in its queue, and for a dead letter that has moved."
            => job.shown.message;
        *traceback?: TEXT, "Present if it is dead, and its last worker has left one.";
        join?: JOIN, "Present if it is a join." => job.shown.join;
        steps?: STEP.list(), "Present if it has steps. Their values need the permission `queue:take`."
            => Some(job.shown.steps().to_vec()).filter(|steps| !steps.is_empty());
        earlier_steps?: NUMBER, "Present if `steps` has only the newest ones: how many are left out."
            => job.shown.run.as_ref().and_then(|run| run.earlier_steps);
        progress?: DATA, "What its worker has saved last.";
        result?: RESULT;
    };
    LISTED_MEMBER = JoinMember(member: MemberLine, result: Option<Bytes>) {
        place: NUMBER, "Its position in the join, from 0.";
        queue: QUEUE;
        id: ID;
        state: STATE, "Its state." => member.state.name();
        *result?: RESULT;
    };
}

routes! {
    /// Shows one job, with its progress or its result.
    reads "/v1/queue/state" {
        example: r#"{"queue": "jobs", "job": {"unique": "index:42"}}"#,
        request: JobStateRequest(named: Named) { ..OF_JOB; ..ENCODING },
        answer: JOB,
        execute: |caller| {
            let job = operations::show_job(caller.node, caller.ring()?, &named.target(), named.job()).await?;
            with_traceback(caller, job, &named).await?
        },
    }

    /// Waits until a job is dead or has left its queue, and shows it. Repeat it while the job is unfinished.
    reads "/v1/queue/result" {
        example: r#"{"queue": "jobs", "job": {"id": 1}, "wait_ms": 500}"#,
        request: JobResultRequest(named: Named, wait_ms: u64) {
            ..OF_JOB;
            *wait_ms = 10_000: range(0, WAIT_MS_MAX), "How long to wait; by default 10,000.";
            ..ENCODING;
        },
        answer: JOB,
        execute: |caller| {
            let until_us = clock::mono_us() + wait_ms * 1_000;
            let left_ms = || until_us.saturating_sub(clock::mono_us()) / 1_000;
            let job =
                operations::await_job(caller.node, caller.ring()?, &named.target(), named.job(), &left_ms).await?;
            with_traceback(caller, job, &named).await?
        },
    }

    /// Waits until at least one of several jobs is dead or has left its queue, so that many waits share a connection.
    reads "/v1/queue/ended" {
        example: r#"{"queue": "jobs", "ids": [1, 2, 3], "wait_ms": 500}"#,
        request: JobsEndedRequest(queue: String, ids: Vec<u64>, wait_ms: u64) {
            *queue: QUEUE;
            partition?: IN_PARTITION => *queue = partition_name(queue, partition);
            *ids: NUMBER.list_of(1, BATCH_MAX as usize), "The ids of the jobs.";
            *wait_ms = 10_000: range(0, WAIT_MS_MAX), "How long to wait; by default 10,000.";
        },
        answer: JobsEnded(ids: Vec<u64>) {
            *ids: NUMBER.list(), "The jobs that have ended, for `/v1/queue/result`; none if the wait is over.";
        },
        execute: |caller| await_ended(caller, ShowJobs::new(queue, ids), wait_ms).await?,
    }

    /// Removes one job in any state. The receipt of a running job is void.
    changes "/v1/queue/cancel" {
        example: r#"{"queue": "jobs", "job": {"id": 1}}"#,
        request: OF_JOB(named),
        answer: CHANGED,
        execute: |caller| {
            let found = operations::cancel_job(caller.node, &named.target(), named.job()).await?;
            (found.answer.id, found.partition.or(named.partition), found.answer.was)
        },
    }

    /// Makes a delayed or dead job ready now.
    changes "/v1/queue/run" {
        example: r#"{"queue": "jobs", "job": {"unique": "index:42"}}"#,
        request: OF_JOB(named),
        answer: CHANGED,
        execute: |caller| {
            let found = operations::run_job(caller.node, &named.target(), named.job()).await?;
            (found.answer.id, found.partition.or(named.partition), found.answer.was)
        },
    }

    /// Saves the progress of a delivery, unless another worker has the job or it is cancelled.
    changes "/v1/queue/progress" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "progress": {"json": {"page": 7}}}"#,
        request: ProgressRequest(save: SaveProgress) {
            queue: QUEUE;
            receipt: RECEIPT => save.receipt = read_receipt(receipt, &mut save.queue);
            progress: DATA, "Python reads it as JSON." => save.value = progress;
            keep_ms?: TTL_MS, "How long it stays; by default as long as the job.";
            number?: NUMBER, "Counts the saves of this delivery, from 1. One that comes after a higher one is dropped.";
            step?: text(EVENT_STEP_BYTES_MAX), "The `step` of the events whose code would go on from here. No restart voids them."
                => save.step = Some(step);
        },
        answer: ProgressSaved(id: u64) { *id: ID },
        execute: |caller| {
            let id = save.receipt.id;
            caller.ask(save).await?;
            id
        },
    }

    /// Puts a delivery off without using an attempt.
    changes "/v1/queue/snooze" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "delay_ms": 30000}"#,
        request: SnoozeRequest(snooze: Snooze) {
            queue: QUEUE;
            receipt: RECEIPT => snooze.receipt = read_receipt(receipt, &mut snooze.queue);
            delay_ms: TIME_MS, "Until the message comes again, or a step is due that the delivery has found waiting.";
            hold?: FLAG, "Also holds the messages that share its limit or its key.";
        },
        answer: Snoozed(id: u64, snoozed: Snoozed) {
            *id: ID;
            held?: LIMIT_BY, "What `hold` has held." => snoozed.held;
        },
        execute: |caller| (snooze.receipt.id, caller.ask(snooze).await?),
    }

    /// Stops the deliveries of a queue, a key or a tenant for a time.
    changes "/v1/queue/hold" {
        example: r#"{"queue": "jobs", "key": "example.org", "for_ms": 30000}"#,
        request: HoldRequest(hold: Hold) {
            queue: QUEUE;
            for_ms: TIME_MS, "A longer hold stays; 0 ends any.";
            key?: ORDER_KEY, "Only the messages with this key." => (hold.by, hold.subject) = (LimitBy::Key, key);
            tenant?: TENANT, "Only those of this tenant, in a fair queue."
                => (hold.by, hold.subject) = (LimitBy::Tenant, tenant);
        } where Rule::NotBoth("key", "tenant"),
        answer: Held(held: Held) { left_ms: NUMBER, "Until the hold ends." },
        execute: |caller| operations::hold(caller.node, &hold).await?,
    }

    /// Sends a job that runs when its members are done, and the members. With `unique`, it may be repeated.
    changes "/v1/queue/join" {
        example: r#"{"queue": "jobs", "body": {"text": "sum"}, "members": [{"body": {"text": "one"}}]}"#,
        request: JoinRequest(job: Submit, members: Vec<Submit>) {
            queue: QUEUE => job.enqueue.queue = queue;
            *members: MEMBER.list_of(0, BATCH_MAX as usize), "Their queues must be in the group of `queue`.";
            ..MESSAGE;
            unique?: UNIQUE => make_unique(job, unique);
            keep_ms?: KEEP_MS;
            ..JOIN_RULE => *job.join.get_or_insert_default();
        },
        answer: Joined(joined: Joined) {
            join: SENT, "The job that waits.";
            members: SENT.list(), "Ordered by `place`.";
        },
        execute: |caller| join(caller, job, members).await?,
    }

    /// Reads a page of the members of a join with their results, while the join is in its queue.
    reads "/v1/queue/members" {
        example: r#"{"queue": "jobs", "id": 1}"#,
        request: MembersRequest(list: ListMembers) {
            queue: QUEUE;
            id: NUMBER, "The id of the join.";
            partition?: IN_PARTITION => list.queue = partition_name(&list.queue, partition);
            after?: range(0, JOIN_MEMBERS_MAX), "`next` of the page before." => list.from = after;
            ..ENCODING;
        },
        answer: MemberPage(page: MemberPage) {
            members: LISTED_MEMBER.list(), "Ordered by `place`.";
            next?: NUMBER, "Present if more may follow.";
        },
        execute: |caller| operations::members(caller.node, caller.ring()?, list).await?,
    }
}

async fn with_traceback(caller: Caller<'_>, job: Job, named: &Named) -> Result<(Job, String), Error> {
    let traceback = operations::traceback(caller.node, caller.ring()?, &job).await.unwrap_or_default();
    Ok((Job { partition: job.partition.or(named.partition), ..job }, traceback))
}

async fn await_ended(caller: Caller<'_>, show: ShowJobs, wait_ms: u64) -> Result<Vec<u64>, Error> {
    let until_us = clock::mono_us() + wait_ms * 1_000;
    loop {
        let jobs = caller.ask(show.clone()).await?.jobs;
        let ended = show.ids.iter().zip(jobs).filter(|(_, job)| job.state.has_ended());
        let ended: Vec<u64> = ended.map(|(id, _)| *id).collect();
        let left_ms = until_us.saturating_sub(clock::mono_us()) / 1_000;
        if !ended.is_empty() || left_ms == 0 {
            return Ok(ended);
        }
        tokio::time::sleep(Duration::from_millis(left_ms.min(ENDED_POLL_MS))).await;
    }
}

async fn join(caller: Caller<'_>, mut job: Submit, mut members: Vec<Submit>) -> Result<Joined, Error> {
    let trace = trace::of(caller);
    trace::add(&trace, &mut job.headers);
    for member in &mut members {
        trace::add(&trace, &mut member.headers);
        if member.enqueue.queue.is_empty() {
            member.enqueue.queue.clone_from(&job.enqueue.queue);
        }
    }
    operations::join(caller.node, caller.ring()?, job, members).await
}

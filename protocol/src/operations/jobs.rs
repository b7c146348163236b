//! One job by its id or unique key, its record, and joins.
//!
//! # The record of a job
//! The cache key [`Ring::record_key`] holds the result of a job, which its acknowledgement writes. So a stored result
//! means that the job is done, even if the queue has no record of it. Below feature level 7 the key holds the job's
//! progress until then, and the content type tells which.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Call, Queue, Sent, answer, ask, call_each, count_in_refusal, partition_names};
use crate::cache::{Get, Got, MultiGet, Put};
use crate::command::{Request, Rpc};
use crate::error::{Error, ErrorCode};
use crate::limits::{BATCH_MAX, JOIN_MEMBERS_MAX, MULTI_MAX, WAIT_MS_MAX};
use crate::placement::{Ring, partition, partition_name, partition_of};
use crate::queue::{
    CacheWrite, CancelJob, EARLIER_MAX, EnqueueBatch, Held, Hold, JobCancelled, JobPlace, JobReadied, JobShown,
    JobState, JobValue, Join, LimitBy, ListMembers, Member, MemberLine, QueueReceipt, ReadJobValue, RunJob, ShowJob,
    Submit, Submitted, Transact, WhichJob,
};

/// The content type of a record with progress.
pub const PROGRESS_TYPE: &str = "application/vnd.trine.bookmark+json";
/// The content type of a record with a result.
pub const RESULT_TYPE: &str = crate::queue::RESULT_TYPE;
/// How long progress stays if its worker does not say: a week.
pub const PROGRESS_MS_DEFAULT: u64 = 604_800_000;
/// How long a result stays if its worker does not say: an hour.
pub const RESULT_MS_DEFAULT: u64 = 3_600_000;

/// An answer about a job, and where the job is.
#[derive(Clone, Debug)]
pub struct Found<T> {
    /// The queue or partition that the job's id belongs to.
    pub queue: String,
    /// The partition, if the operation has chosen one.
    pub partition: Option<u32>,
    /// The answer of its group.
    pub answer: T,
}

/// A job with its record.
#[derive(Clone, Debug)]
pub struct Job {
    /// The queue or partition that the job's id belongs to.
    pub queue: String,
    /// The partition, if the operation has chosen one.
    pub partition: Option<u32>,
    /// Its state.
    pub shown: JobShown,
    /// What its worker has saved last, while the job is in its queue.
    pub progress: Option<Bytes>,
    /// The result that its acknowledgement has stored.
    pub result: Option<Bytes>,
}

/// A join and its members, as they were sent.
#[derive(Clone, Debug)]
pub struct Joined {
    /// The job that waits.
    pub join: Sent,
    /// The members, by index.
    pub members: Vec<Sent>,
}

/// A page of the members of a join.
#[derive(Clone, Debug, Default)]
pub struct MemberPage {
    /// Each member with its result, by index.
    pub members: Vec<(MemberLine, Option<Bytes>)>,
    /// The first index of the next page, if more may follow.
    pub next: Option<u32>,
}

/// Asks the queue about a job, or for a unique key one partition after another until `has_job` accepts an answer.
pub(super) async fn find<R: Rpc>(
    node: &dyn Call,
    queue: &str,
    job: &WhichJob,
    request: impl Fn(String, WhichJob) -> R,
    has_job: fn(&R::Answer) -> bool,
) -> Result<Found<R::Answer>, Error> {
    let refusal = match ask(node, request(queue.to_owned(), job.clone())).await {
        Ok(answer) => return Ok(Found { queue: queue.to_owned(), partition: None, answer }),
        Err(error) => error,
    };
    let Some(count) = count_in_refusal(&refusal) else { return Err(refusal) };
    let WhichJob::Unique(key) = job else {
        let message = format!("queue '{queue}' has {count} partitions, and each counts its own ids: name the job's");
        return Err(Error { message, ..refusal });
    };
    // The job is in the partition of its unique key, unless it has a key for its order.
    let first = partition_of(key, count);
    for number in (first..count).chain(0..first) {
        let name = partition_name(queue, number);
        match ask(node, request(name.clone(), job.clone())).await {
            Ok(answer) if has_job(&answer) => return Ok(Found { queue: name, partition: Some(number), answer }),
            Err(error) if error.code != ErrorCode::NoSuchJob => return Err(error),
            _ => {}
        }
    }
    let why = format!("queue '{queue}' has no {job}");
    Err(Error::new(ErrorCode::NoSuchJob, why).with_hint(JobState::Gone.name()))
}

/// Removes a job in any state.
///
/// # Errors
/// Those of `CancelJob`; `QueuePartitioned` for an id without its partition.
pub async fn cancel_job(node: &dyn Call, queue: &str, job: &WhichJob) -> Result<Found<JobCancelled>, Error> {
    find(node, queue, job, |queue, job| CancelJob { queue, job }, |_| true).await
}

/// Makes a delayed or dead job ready now.
///
/// # Errors
/// Those of `RunJob`; `QueuePartitioned` for an id without its partition.
pub async fn run_job(node: &dyn Call, queue: &str, job: &WhichJob) -> Result<Found<JobReadied>, Error> {
    find(node, queue, job, |queue, job| RunJob { queue, job }, |_| true).await
}

impl Job {
    async fn find(node: &dyn Call, asked: &ShowJob) -> Result<Self, Error> {
        let ShowJob { queue, job, .. } = asked;
        let show = |queue, job| ShowJob { queue, job, ..*asked };
        let Found { queue, partition, answer } = match find(node, queue, job, show, |shown| shown.id > 0).await {
            Err(error) if error.code == ErrorCode::NoSuchJob => {
                let answer = JobShown { summary: error.message, ..JobShown::default() };
                Found { queue: queue.to_owned(), partition: None, answer }
            }
            found => found?,
        };
        let mut job = Self { queue, partition, shown: answer, progress: None, result: None };
        job.follow_moves(node).await;
        Ok(job)
    }

    /// A group knows only where a job has gone from there. This asks the next queues, as far as they answer.
    async fn follow_moves(&mut self, node: &dyn Call) {
        let whole = |queue: &str| partition(queue).map_or(queue, |(whole, _)| whole).to_owned();
        for _ in 0..EARLIER_MAX {
            let Some(JobPlace { queue, id }) = self.shown.moves.as_ref().and_then(|moves| moves.to.clone()) else {
                return;
            };
            let show = ShowJob::new(&queue, id);
            let Ok(there) = super::probe(ask(node, show)).await else { return };
            if whole(&queue) == whole(&self.queue) {
                // It has come back, after a change of partitions.
                (self.partition, self.queue, self.shown) = (partition(&queue).map(|(_, number)| number), queue, there);
                continue;
            }
            if there.state >= JobState::Dead {
                self.shown.summary += &format!("; there {}", there.summary);
            }
            let Some(moves) = there.moves.filter(|moves| moves.to.is_some()) else { return };
            self.shown.moves = Some(moves);
        }
    }

    async fn read_record(&mut self, node: &dyn Call, ring: &Ring) -> Result<(), Error> {
        let JobShown { id, state, .. } = self.shown;
        if id == 0 || matches!(state, JobState::Cancelled | JobState::Replaced | JobState::Removed) {
            return Ok(());
        }
        self.result = self.shown.result.take();
        if self.result.is_some() {
            self.show_as_done();
            return Ok(());
        }
        if state <= JobState::Dead {
            self.progress =
                super::read_job_value(node, &ReadJobValue::new(&self.queue, id, JobValue::Progress)).await?.value;
            return Ok(());
        }
        let record = ask(node, Get { key: ring.record_key(&self.queue, id) }).await?;
        self.result = value_of(&record, RESULT_TYPE);
        if self.result.is_some() {
            self.show_as_done();
        }
        Ok(())
    }

    fn show_as_done(&mut self) {
        let id = self.shown.id;
        self.shown = JobShown { id, state: JobState::Done, summary: "it is done".into(), ..JobShown::default() };
    }
}

fn value_of(record: &Got, content_type: &str) -> Option<Bytes> {
    record.value.clone().filter(|_| record.content_type == content_type)
}

/// Shows a job as it is now. A client that may not read the record gets no progress and no result, and one that may
/// not take the job gets its steps without their values.
///
/// # Errors
/// Those of `ShowJob` and `Get`; `QueuePartitioned` for an id without its partition.
pub async fn show_job(node: &dyn Call, ring: &Ring, queue: &str, job: &WhichJob) -> Result<Job, Error> {
    let mut job = Job::find(node, &ShowJob::new(queue, job.clone())).await?;
    if !job.shown.steps().is_empty() {
        let show = ShowJob { as_consumer: true, ..ShowJob::new(&job.queue, job.shown.id) };
        job.shown.run = super::probe(ask(node, show)).await.ok().and_then(|shown| shown.run).or(job.shown.run);
    }
    match super::probe(job.read_record(node, ring)).await {
        Err(error) if error.code != ErrorCode::Forbidden => Err(error),
        _ => Ok(job),
    }
}

/// Waits until a job is dead or has left its queue, or until `left_ms` returns 0, and shows the job then. The entry
/// that ends the job answers the wait.
///
/// # Errors
/// Those of [`show_job`], and `Forbidden` for the record.
pub async fn await_job(
    node: &dyn Call,
    ring: &Ring,
    queue: &str,
    job: &WhichJob,
    left_ms: &(dyn Fn() -> u64 + Sync),
) -> Result<Job, Error> {
    let wait_for = |queue: &str, job: &WhichJob| {
        // The wait is for an id, because a unique key may pass to another job during a failover.
        let wait_ms = if matches!(job, WhichJob::Id(_)) { left_ms().min(WAIT_MS_MAX.into()) as u32 } else { 0 };
        ShowJob { wait_ms, with_result: true, ..ShowJob::new(queue, job.clone()) }
    };
    let mut job = match Job::find(node, &wait_for(queue, job)).await {
        Err(error) if error.code == ErrorCode::StillWaiting => {
            Job::find(node, &ShowJob::new(queue, job.clone())).await?
        }
        found => found?,
    };
    let mut goes_on = left_ms() > 0;
    while goes_on && !job.shown.state.has_ended() {
        let show = wait_for(&job.queue, &job.shown.id.into());
        let wait_ms = show.wait_ms;
        match ask(node, show).await {
            Ok(shown) => (job.shown, goes_on) = (shown, left_ms() > 0),
            Err(error) if error.code == ErrorCode::StillWaiting && wait_ms > 0 => {}
            Err(error) => return Err(error),
        }
    }
    job.read_record(node, ring).await?;
    Ok(job)
}

fn record(ring: &Ring, delivery: &QueueReceipt, content_type: &str, value: Bytes, ttl_ms: u64) -> Transact {
    let key = ring.record_key(&delivery.queue, delivery.receipt.id);
    Transact::write(CacheWrite::Put(Put { key, value, ttl_ms, content_type: content_type.into(), ..Put::default() }))
}

/// The steps that save the progress of a delivery in its record for `keep_ms`, 0 for no limit. Readers find it there
/// unless the job has progress from [`SaveProgress`](crate::queue::SaveProgress).
pub fn progress_steps(ring: &Ring, delivery: QueueReceipt, progress: Bytes, keep_ms: u64) -> Transact {
    let write = record(ring, &delivery, PROGRESS_TYPE, progress, keep_ms);
    Transact { if_delivery: Some(delivery), ..write }
}

/// The steps that acknowledge a delivery and store its result for `keep_ms`, 0 for no limit. Python reads the value as
/// JSON.
pub fn result_steps(ring: &Ring, delivery: QueueReceipt, result: Bytes, keep_ms: u64) -> Transact {
    let write = record(ring, &delivery, RESULT_TYPE, result, keep_ms);
    Transact { ack: Some(delivery), ..write }
}

/// Sends a job that waits for others, and then those. Sets `members` of the join and `member` of each member, and
/// gives the join's tenant and priority to the members that have none. If the
/// job has a unique key, a second call sends only the members that the first one has not.
///
/// # Errors
/// Those of `Submit`; `OutcomeUnknown` if the join exists and lacks members, with its id as the hint; `InvalidArgument`
/// or `NoSuchJob` if its key belongs to an earlier job that cannot take these members.
pub async fn join(node: &dyn Call, ring: &Ring, mut job: Submit, mut members: Vec<Submit>) -> Result<Joined, Error> {
    let count = u32::try_from(members.len()).unwrap_or(JOIN_MEMBERS_MAX + 1);
    job.join = Some(Join { members: count, ..job.join.unwrap_or_default() });
    // A member that is bound to be refused must not leave a join behind.
    let own = job.enqueue.options.as_deref().cloned().unwrap_or_default();
    let inherited = crate::queue::Inherited { tenant: own.tenant, priority: own.priority };
    for (index, member) in (0..).zip(&mut members) {
        inherited.pass_to(&mut member.enqueue.options, false);
        member.member = Some(Member { queue: job.enqueue.queue.clone(), id: 0, place: index });
        let request = Request::from(member.clone());
        let checked = request.check().and_then(|()| ring.check_colocated(&request));
        checked.map_err(|error| Error { message: format!("member {index}: {}", error.message), ..error })?;
    }
    let join = Queue::new(job.enqueue.queue.as_str()).submit(node, &job).await?;
    for member in members.iter_mut().filter_map(|member| member.member.as_mut()) {
        (member.queue, member.id) = (join.queue.clone(), join.submitted.id);
    }
    match send_members(node, &members).await {
        Ok(members) => Ok(Joined { join, members }),
        Err(error) => Err(members_failed(&join.submitted, error)),
    }
}

/// The error for a join whose members could not all be sent.
fn members_failed(join: &Submitted, error: Error) -> Error {
    let id = join.id;
    // The earlier job has fewer members, is no join, or has ended. Sending again would change none of that.
    let is_permanent = join.duplicate && matches!(error.code, ErrorCode::InvalidArgument | ErrorCode::NoSuchJob);
    let failed = if is_permanent {
        let why = format!(
            "job {id} was sent earlier with the same unique key or deduplication id, and does not take these members \
             ({}): send the same members as then, or use another key",
            error.message
        );
        Error::new(error.code, why)
    } else {
        let why = format!("join {id} may lack members, and fails unless they are sent again soon: {error}");
        Error::new(ErrorCode::OutcomeUnknown, why)
    };
    failed.with_hint(id.to_string())
}

async fn send_members(node: &dyn Call, members: &[Submit]) -> Result<Vec<Sent>, Error> {
    fn head(job: &Submit) -> impl PartialEq {
        (&job.enqueue.queue, &job.enqueue.if_token, &job.if_delivery)
    }
    let mut queues = BTreeMap::<&str, Vec<Vec<usize>>>::new();
    for (index, member) in members.iter().enumerate() {
        let runs = queues.entry(&member.enqueue.queue).or_default();
        match runs.last_mut().filter(|run| head(&members[run[0]]) == head(member)) {
            Some(run) => run.push(index),
            None => runs.push(vec![index]),
        }
    }
    let mut all = BTreeMap::new();
    for run in queues.values().flatten() {
        let Submit { enqueue, if_delivery, .. } = &members[run[0]];
        let queue = Queue::new(enqueue.queue.as_str());
        // A part at a time, so that each has a deadline of its own.
        for part in run.chunks(BATCH_MAX as usize) {
            let messages = part.iter().map(|index| members[*index].clone().into()).collect();
            let (if_token, if_delivery) = (enqueue.if_token.clone(), if_delivery.clone());
            let batch = EnqueueBatch { messages, if_token, if_delivery, ..EnqueueBatch::default() };
            let mut results = queue.send_batch(node, &batch).await.unwrap_or_default().into_iter();
            for index in part {
                let sent = match results.next() {
                    Some(Ok(sent)) => sent,
                    // Its index in the join makes a second attempt safe, which also waits for room.
                    _ => queue.submit(node, &members[*index]).await?,
                };
                all.insert(*index, sent);
            }
        }
    }
    Ok(all.into_values().collect())
}

/// Reads a page of the members of a join, with their results.
///
/// # Errors
/// Those of `ListMembers` and `MultiGet`.
pub async fn members(node: &dyn Call, ring: &Ring, list: ListMembers) -> Result<MemberPage, Error> {
    let listed = ask(node, list).await?;
    let count = listed.members.len();
    let keys = Vec::from_iter(listed.members.iter().take(MULTI_MAX).map(|line| ring.record_key(&line.queue, line.id)));
    if keys.is_empty() {
        return Ok(MemberPage::default());
    }
    let records = ask(node, MultiGet { keys }).await?.results;
    let mut members = Vec::new();
    for (line, record) in listed.members.into_iter().zip(records) {
        let record = match record {
            // A caller repeats a request that failed during a failover, but not one key of it.
            Err(error) if error.code.outcome() == crate::error::Outcome::NotDone => {
                ask(node, Get { key: ring.record_key(&line.queue, line.id) }).await
            }
            record => record,
        };
        match record {
            Ok(record) => members.push((line, value_of(&record, RESULT_TYPE))),
            Err(error) if error.code == ErrorCode::TooLarge && !members.is_empty() => break,
            Err(error) => return Err(error),
        }
    }
    let next = members.last().filter(|_| listed.more || members.len() < count).map(|(line, _)| line.place + 1);
    Ok(MemberPage { members, next })
}

/// Stops the deliveries of a queue, a key or a tenant for a time, in each partition that may have such messages.
///
/// # Errors
/// Those of `Hold`.
pub async fn hold(node: &dyn Call, hold: &Hold) -> Result<Held, Error> {
    let count = match ask(node, hold.clone()).await {
        Ok(held) => return Ok(held),
        Err(error) => count_in_refusal(&error).ok_or(error)?,
    };
    let queues = match hold.by {
        LimitBy::Key => vec![partition_name(&hold.queue, partition_of(&hold.subject, count))],
        LimitBy::Queue | LimitBy::Tenant => partition_names(&hold.queue, count),
    };
    let mut longest = Held::default();
    for response in call_each(node, &queues, |queue| Hold { queue, ..hold.clone() }.into()).await? {
        longest.left_ms = longest.left_ms.max(answer::<Hold>(response)?.left_ms);
    }
    Ok(longest)
}

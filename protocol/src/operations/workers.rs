//! What a worker does in several commands: a step that calls another job, and the reports on a delivery.

use super::{Call, Found, Queue, answer, ask, jobs, traceback_key};
use crate::cache::{Delete, KeyWrite, Put, WriteKeys};
use crate::command::{Request, Response};
use crate::error::{Error, ErrorCode};
use crate::limits::RECORDED_BYTES_MAX;
use crate::phrases::{self, NO_RESULT, RESULT_NOT_STORED};
use crate::placement::{Ring, partition};
use crate::queue::{
    ATTEMPTS_DEFAULT, AttemptReport, BACK_OFF_DEFAULT, BackOff, Decline, Declined, Delivery, Header, JobPlace,
    JobState, MessageState, Nack, Nacked, QueueReceipt, Receipt, ReportAttempts, ShowJob, ShowJobs, Signal, Signalled,
    StepAction, StepChange, StepLine, StepState, Submit, Suspicion, TakeStep, Unique, UpdateSteps,
};
use crate::validate;
/// How long a worker keeps the result of a job that a step or a join waits for: 30 days. The caller deletes the result when it has stored it.
const CALLED_MS: u64 = 2_592_000_000;
/// A caller whose called queue has no room tries again after this time.
const FULL_MS: u64 = 5_000;
/// The header of a join's member that Python has sent. It ends with `MEMBER_KEEPS` if the join wants the result.
const MEMBER_HEADER: &str = "trine-member";
const MEMBER_KEEPS: &str = ".keep";
/// How long a traceback stays: a week.
const TRACEBACK_MS: u64 = 604_800_000;

/// The limits of a task, for a message that has none and whose queue has none.
#[derive(Clone, Copy, Debug)]
pub struct Retries {
    /// 0 for no limit.
    pub max_deliveries: u32,
    /// The wait after a failure.
    pub back_off: BackOff,
}

impl Default for Retries {
    fn default() -> Self {
        Self { max_deliveries: ATTEMPTS_DEFAULT, back_off: BACK_OFF_DEFAULT }
    }
}

/// How long a worker has to keep the result of a delivery, if a step or a join waits for it.
pub fn result_wanted_ms(delivery: &Delivery) -> Option<u64> {
    let of_join = delivery.header(MEMBER_HEADER).filter(|member| member.ends_with(MEMBER_KEEPS));
    delivery.header(Header::CALLER).or(of_join).map(|_| CALLED_MS)
}

/// Whether a step has sent this job, which then has to end with [`finish_call`].
pub fn is_called(delivery: &Delivery) -> bool {
    delivery.header(Header::CALLER).is_some()
}

/// Takes one step of a delivery's job.
///
/// # Errors
/// Those of `TakeStep`.
pub async fn step(node: &dyn Call, of: &QueueReceipt, name: &str, action: StepAction) -> Result<StepLine, Error> {
    let mut taken = ask(node, TakeStep::new(&of.queue, of.receipt, name, action)).await?;
    taken.steps.pop().ok_or_else(no_step)
}

fn no_step() -> Error {
    Error::new(ErrorCode::Internal, "the node answered with no step")
}

/// The step that sends `job` once, and stores its result. Repeat it in a later delivery while the step waits.
///
/// # Errors
/// Those of `TakeStep`, `Submit` and [`jobs::await_job`].
pub async fn call(
    node: &dyn Call,
    ring: &Ring,
    of: &QueueReceipt,
    name: &str,
    mut job: Submit,
) -> Result<StepLine, Error> {
    let has_key = job.unique.is_some() || job.enqueue.options.as_ref().is_some_and(|it| !it.dedup_id.is_empty());
    validate::holds(!has_key, "a called job has no unique key and no dedup_id: the step sends it once")?;
    let mut taken = ask(node, TakeStep::new(&of.queue, of.receipt, name, StepAction::Calling)).await?;
    let mut line = taken.steps.pop().ok_or_else(no_step)?;
    if let (Some(called), StepState::Waiting) = (&line.job, line.state) {
        line = step(node, of, name, poll_called_job(node, ring, called).await?).await?;
        if let (Some(JobPlace { queue, id }), StepState::Done) = (&line.job, line.state) {
            // The result expires if this fails.
            let _ = ask(node, Delete { key: ring.record_key(queue, *id), through: true, ..Delete::default() }).await;
        }
    }
    if line.unique.is_empty() {
        return Ok(line);
    }
    let has_order = job.enqueue.options.as_ref().is_some_and(|options| !options.key.is_empty());
    let why = "a job that blocks a key calls no job with a key, which could wait behind it: leave that key out";
    validate::holds(!has_order || !taken.blocks_key, why)?;
    // The unique key covers a job that is unfinished, and the id one that has just ended.
    job.enqueue.options.get_or_insert_default().dedup_id.clone_from(&line.unique);
    job.unique = Some(Unique { key: line.unique.clone(), ..Unique::default() });
    job.headers.retain(|header| header.name != Header::CALLER);
    job.headers.push(Header::new(Header::CALLER, format!("{}@{}", of.receipt.id, of.queue)));
    let whole = |queue| partition(queue).map_or(queue, |(whole, _)| whole);
    match Queue::new(job.enqueue.queue.as_str()).submit(node, &job).await {
        Ok(sent) => step(node, of, name, StepAction::Call(JobPlace { queue: sent.queue, id: sent.submitted.id })).await,
        // The caller's own queue would wait for the callers in turn.
        Err(Error { code: ErrorCode::QueueFull | ErrorCode::QueueDraining, .. })
            if whole(&job.enqueue.queue) != whole(&of.queue) =>
        {
            Ok(StepLine { left_ms: FULL_MS, ..line })
        }
        Err(error) => Err(error),
    }
}

/// What the step has to note of the job that it has called.
async fn poll_called_job(node: &dyn Call, ring: &Ring, called: &JobPlace) -> Result<StepAction, Error> {
    let jobs::Job { queue, shown, result, .. } =
        jobs::await_job(node, ring, &called.queue, &called.id.into(), &|| 0).await?;
    let moved = shown.moves.and_then(|moves| moves.to).filter(|_| shown.state == JobState::Removed);
    let why = || format!("job {} of queue '{}' {NO_RESULT}{}", called.id, called.queue, shown.summary);
    Ok(match (result, moved) {
        (Some(result), _) => StepAction::Called(String::from_utf8_lossy(&result).into()),
        (None, Some(moved_to)) => StepAction::Call(moved_to),
        (None, None) if shown.state == JobState::Dead => StepAction::CallFailed(why()),
        (None, None) if shown.state.has_ended() => StepAction::CallLost(why()),
        (None, None) => StepAction::Call(JobPlace { queue, id: shown.id }),
    })
}

/// Acknowledges a job that a step has called, and stores its result for the caller.
///
/// # Errors
/// Those of `Ack` and `Transact`.
pub async fn finish_call(node: &dyn Call, ring: &Ring, of: &QueueReceipt, result: String) -> Result<(), Error> {
    match ask(node, UpdateSteps::new(&of.queue, of.receipt, StepChange::Finish(result.clone()))).await {
        // For stored jobs that were called below feature level 5: their callers read the result from the job's record.
        Err(error) if error.code == ErrorCode::InvalidArgument && error.reason().is_none() => {
            ask(node, jobs::result_steps(ring, of.clone(), result.into(), CALLED_MS)).await.map(drop)
        }
        finished => finished.map(drop),
    }
}

/// Sends a signal to a job.
///
/// # Errors
/// Those of `Signal`; `QueuePartitioned` for an id without its partition.
pub async fn signal(node: &dyn Call, signal: &Signal) -> Result<Found<Signalled>, Error> {
    let request = |queue, job| Signal { queue, job, ..signal.clone() };
    jobs::find(node, &signal.queue, &signal.job, request, |_| true).await
}

/// Returns a delivery for which no handler has begun, without using an attempt.
///
/// # Errors
/// Those of `Decline`.
pub async fn decline(node: &dyn Call, ring: &Ring, decline: &Decline) -> Result<MessageState, Error> {
    Ok(decline_with_delay(node, ring, decline).await?.state)
}

/// [`decline`], which also tells when the consumer may get the job again.
///
/// # Errors
/// Those of `Decline`.
pub async fn decline_with_delay(node: &dyn Call, _ring: &Ring, decline: &Decline) -> Result<Declined, Error> {
    ask(node, decline.clone()).await
}

/// Whether the earlier deliveries of a job have timed out. A worker asks this before it starts a retry, because a queue
/// knows neither the worker's other queues nor the limits of its tasks.
///
/// # Errors
/// Those of `ShowJobs`.
pub async fn suspicion(node: &dyn Call, of: &QueueReceipt) -> Result<Suspicion, Error> {
    let show = ShowJobs { as_consumer: true, ..ShowJobs::new(&of.queue, vec![of.receipt.id]) };
    let shown = ask(node, show).await?;
    Ok(shown.jobs.first().map_or(Suspicion::None, |job| job.suspicion))
}

/// Reports a failed delivery under the limits of its task, and stores the traceback if the job is dead then.
///
/// # Errors
/// Those of `Nack`.
pub async fn fail(
    node: &dyn Call,
    ring: &Ring,
    mut nack: Nack,
    defaults: Option<Retries>,
    traceback: &str,
) -> Result<Nacked, Error> {
    let (id, token) = (nack.receipt.id, nack.receipt.token);
    if let Some(Retries { max_deliveries, back_off }) = defaults.filter(|_| !nack.reject) {
        let show = ShowJob { as_consumer: true, ..ShowJob::new(&nack.queue, id) };
        let shown = ask(node, show).await?;
        let terms = shown.run.and_then(|run| run.terms).unwrap_or_default();
        let attempt = shown
            .message
            .map_or(0, |message| message.deliveries)
            .saturating_sub(terms.forgiven.saturating_add(terms.excused));
        nack.reject = terms.max_deliveries == 0 && (1..=attempt).contains(&max_deliveries);
        let allows_more = terms.max_deliveries == 0 && (max_deliveries == 0 || max_deliveries > ATTEMPTS_DEFAULT);
        // Well ahead, because the next attempts may end in crashes. Most jobs succeed sooner, and need no such request.
        if allows_more && attempt >= ATTEMPTS_DEFAULT / 2 {
            ask(node, UpdateSteps::new(&nack.queue, nack.receipt, StepChange::LiftDefaultLimit)).await?;
        }
        let back_off_ms = terms.back_off_ms.unwrap_or_else(|| back_off.wait_ms(id, token, attempt));
        nack.delay_ms = nack.delay_ms.or(Some(back_off_ms));
    }
    let key = traceback_key(ring, &nack.queue, id);
    let of = QueueReceipt { queue: nack.queue.clone(), receipt: nack.receipt };
    let nacked = answer::<Nack>(with_traceback(node, nack.into(), &of, traceback).await?)?;
    if nacked.state == MessageState::Dead {
        store_traceback(node, key, Receipt { id, token }, traceback).await;
    }
    Ok(nacked)
}

/// Rejects a job that has done its work, but whose result cannot be stored. See [`StepChange::RejectUnstored`].
///
/// # Errors
/// Those of `Nack`.
pub async fn reject_unstored(
    node: &dyn Call,
    ring: &Ring,
    of: &QueueReceipt,
    why: &str,
    traceback: &str,
) -> Result<Nacked, Error> {
    // Some workers put these words in front of the reason themselves.
    let reason = if phrases::is_result_not_stored(why) { why.to_owned() } else { format!("{RESULT_NOT_STORED}{why}") };
    let reject = UpdateSteps::new(&of.queue, of.receipt, StepChange::RejectUnstored(reason));
    with_traceback(node, reject.into(), of, traceback).await?;
    store_traceback(node, traceback_key(ring, &of.queue, of.receipt.id), of.receipt, traceback).await;
    Ok(Nacked { state: MessageState::Dead })
}

/// Ends a delivery, and adds its traceback to the history. Both go together, so that they can share a sync.
async fn with_traceback(node: &dyn Call, end: Request, of: &QueueReceipt, traceback: &str) -> Result<Response, Error> {
    if traceback.is_empty() {
        return node.call(end).await;
    }
    let report = ReportAttempts::new(&of.queue, vec![AttemptReport::new(of.receipt, shortened(traceback))]);
    let (_, ended) = futures_util::future::join(node.call(report.into()), node.call(end)).await;
    ended
}

/// A traceback that is too long loses its middle.
fn shortened(traceback: &str) -> String {
    if traceback.len() <= RECORDED_BYTES_MAX {
        return traceback.to_owned();
    }
    // Leaves room for the mark, and for the replacements of characters that are cut.
    let half = RECORDED_BYTES_MAX / 2 - 8;
    let part = |range| String::from_utf8_lossy(&traceback.as_bytes()[range]);
    format!("{}\n[...]\n{}", part(0..half), part(traceback.len() - half..traceback.len()))
}

async fn store_traceback(node: &dyn Call, key: String, Receipt { id, token }: Receipt, traceback: &str) {
    if traceback.is_empty() {
        return;
    }
    let value = format!("{id} {token}\n{}", shortened(traceback));
    let (value, content_type) = (value.into(), "text/plain".into());
    let put = Put { key, value, content_type, ttl_ms: TRACEBACK_MS, through: true, ..Put::default() };
    // The job is dead with its reason, also if the worker may not write to the cache.
    let _ = ask(node, WriteKeys { writes: vec![KeyWrite::Put(put)], atomic: false, evictable: true }).await;
}

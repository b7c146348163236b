//! What a worker does beside its handler: the steps of a job, and the reports on a delivery.

use super::{Call, Found, answer, ask, jobs};
use crate::command::{Request, Response};
use crate::error::{Error, ErrorCode};
use crate::limits::RECORDED_BYTES_MAX;
use crate::phrases::{self, RESULT_NOT_STORED};
use crate::placement::Ring;
use crate::queue::{
    ATTEMPTS_DEFAULT, AttemptReport, AttemptsReported, BACK_OFF_DEFAULT, BackOff, CallJob, Decline, Declined, Delivery,
    Header, MessageState, Nack, Nacked, QueueReceipt, ReportAttempts, ShowJob, ShowJobs, Signal, Signalled, StepAction,
    StepChange, StepLine, Submit, Suspicion, TakeStep, UpdateSteps,
};

/// How long a worker keeps the result of a job that a step or a join waits for: 30 days. The caller deletes the result when it has stored it.
const CALLED_MS: u64 = 2_592_000_000;
/// The header of a join's member that Python has sent. It ends with `MEMBER_KEEPS` if the join wants the result.
const MEMBER_HEADER: &str = "trine-member";
const MEMBER_KEEPS: &str = ".keep";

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
/// Those of `CallJob`.
pub async fn call(
    node: &dyn Call,
    _ring: &Ring,
    of: &QueueReceipt,
    name: &str,
    job: Submit,
) -> Result<StepLine, Error> {
    Ok(ask(node, CallJob::new(&of.queue, of.receipt, name, job)).await?.step)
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

/// Reports a failed delivery under the limits of its task, with its traceback.
///
/// # Errors
/// Those of `Nack`.
pub async fn fail(
    node: &dyn Call,
    _ring: &Ring,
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
    let of = QueueReceipt { queue: nack.queue.clone(), receipt: nack.receipt };
    answer::<Nack>(with_traceback(node, nack.into(), &of, traceback).await?)
}

/// Rejects a job that has done its work, but whose result cannot be stored. See [`StepChange::RejectUnstored`].
///
/// # Errors
/// Those of `Nack`.
pub async fn reject_unstored(
    node: &dyn Call,
    _ring: &Ring,
    of: &QueueReceipt,
    why: &str,
    traceback: &str,
) -> Result<Nacked, Error> {
    // Some workers put these words in front of the reason themselves.
    let reason = if phrases::is_result_not_stored(why) { why.to_owned() } else { format!("{RESULT_NOT_STORED}{why}") };
    let reject = UpdateSteps::new(&of.queue, of.receipt, StepChange::RejectUnstored(reason));
    with_traceback(node, reject.into(), of, traceback).await?;
    Ok(Nacked { state: MessageState::Dead })
}

/// Adds the end of what an attempt has logged to its job's history, before or after the attempt has ended.
///
/// # Errors
/// Those of `ReportAttempts`.
pub async fn report_log(node: &dyn Call, of: &QueueReceipt, log: &str) -> Result<AttemptsReported, Error> {
    let start = log.ceil_char_boundary(log.len().saturating_sub(RECORDED_BYTES_MAX));
    let report = AttemptReport { log: log[start..].to_owned(), ..AttemptReport::new(of.receipt, "") };
    ask(node, ReportAttempts::new(&of.queue, vec![report])).await
}

/// Ends a delivery, and reports its traceback. Both go together, so that they can share a sync.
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

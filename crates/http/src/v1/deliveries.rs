//! Receives messages, and acknowledges, returns or extends their deliveries.

use bytes::Bytes;
use futures_util::future::join;
use trine_protocol::limits::{
    BACK_OFF_MS_MAX, BATCH_MAX, CONSUMER_BYTES_MAX, HEADERS_MAX, VISIBILITY_MS_DEFAULT, VISIBILITY_MS_MAX, WAIT_MS_MAX,
};
use trine_protocol::lock::IfToken;
use trine_protocol::operations::{self, Acks, Call as _, Each, Queue, RESULT_MS_DEFAULT, Received, Retries};
use trine_protocol::placement::Ring;
use trine_protocol::queue::{
    Ack, AckWhich, AttemptsReported, Attributes, CacheWrite, Decline, Declined, Delivery, DeliveryTerms, Dequeue,
    Extend, Extended, Nack, Nacked, QueueReceipt, Receipt, Suspicion, Transact,
};
use trine_protocol::{Error, ErrorCode};
use trine_replica::claim::Won;

use super::common::{ATOMIC, DELIVERY, ENCODING, ID, IF_TOKEN, QUEUE, RECEIPT, TTL_MS, read_receipt};
use super::error::{ERROR, FAILED, failed, refusal};
use super::form::{DATA, FLAG, Form, NUMBER, TEXT, nonempty, plain, range};
use super::node::Caller;
use super::policy::BACK_OFF;
use super::queries::STATES;
use super::shape::Kind;
use crate::http::reply::Effect;
use crate::receipt;

pub(super) const CONSUMER: Form = nonempty(CONSUMER_BYTES_MAX);
pub(super) const BODY: Form = DATA.about("The body.");
const PROSE: Form = plain(Kind::Prose);
const VISIBILITY_MS: Form = range(1, VISIBILITY_MS_MAX)
    .about("How long the message is hidden from others; by default the queue's setting, or 30,000.");
/// A message from a batch or from SQS may have longer headers than a request here.
const HEADERS: Form = plain(Kind::Map { names: &Kind::Text, of: &Kind::Text, max: HEADERS_MAX });
static NO_ATTRIBUTES: Attributes =
    Attributes { priority: 0, key: String::new(), tenant: String::new(), headers: Vec::new() };

/// Deliveries with their receipts and their terms.
type Messages = Vec<(Delivery, String, DeliveryTerms)>;
/// The value of a job's result, and how long it stays.
type JobResult = (Bytes, u64);

words! {
    SUSPICION = Suspicion(Suspicion) { None => "none", TimedOut => "timed_out", Suspect => "suspect" };
}

requests! {
    RECEIVE = Receive(dequeue: Dequeue) {
        count_max = 1: range(1, BATCH_MAX), "The most messages; by default 1.";
        wait_ms?: range(0, WAIT_MS_MAX), "How long to wait if none is ready; by default 0.";
        visibility_ms?: VISIBILITY_MS;
        consumer?: CONSUMER, "Your name, for `peek` and `explain`.";
        holds_back_from?: range(0, u32::MAX),
            "For a worker that runs a suspect: the lowest limit of attempts among its tasks. It promises to start no message \
            of this answer in its last attempt, so such a delivery uses no attempt if it times out.";
        ..ENCODING;
    };
    pub(super) DEFAULTS = RetryDefaults(retries: Retries) {
        max_deliveries?: range(0, u32::MAX), "By default 10; 0 for no limit.";
        back_off?: BACK_OFF, "By default waits that double from a second to ten minutes.";
    };
    JOB_RESULT = JobResult(value: Bytes, keep_ms: u64) {
        *value: DATA, "Python reads it as JSON.";
        *keep_ms = RESULT_MS_DEFAULT: TTL_MS, "How long it stays; by default an hour.";
    };
    FINISHED = FinishedJob(receipt: String, result: JobResult) { *receipt: RECEIPT; *result: JOB_RESULT };
}

answers! {
    pub(super) ATTRIBUTES = Attributes(attributes: Attributes) {
        headers: HEADERS, "The headers, as they were sent.";
        priority: NUMBER, "The priority.";
        key?: TEXT, "The key, if it has one.";
        tenant?: TEXT, "The tenant, if it has one.";
    };
    DELIVERED = Delivery(delivery: Delivery, receipt: String, terms: DeliveryTerms) {
        id: ID;
        *receipt: RECEIPT;
        token: NUMBER, "The fencing token of this delivery.";
        deliveries: NUMBER, "How often it has been delivered, including this time.";
        attempt?: NUMBER, "The same since its last redrive."
            => Some(delivery.deliveries.saturating_sub(terms.forgiven));
        visibility_ms?: NUMBER, "How long it is hidden." => Some(terms.visibility_ms);
        max_attempts?: NUMBER, "Present if the message or its queue limits them."
            => terms.max_deliveries;
        excused?: NUMBER, "The attempts that belong to its steps. Add them to a task's limit; `max_attempts` has them."
            => terms.excused;
        back_off_ms?: NUMBER, "The wait after a failure, if the message or its queue has a back-off."
            => terms.back_off_ms;
        keep_ms?: NUMBER, "Present if a step or a join waits for the result: store one for this long."
            => operations::result_wanted_ms(delivery);
        body: BODY;
        ..ATTRIBUTES => delivery.attributes.as_deref().unwrap_or(&NO_ATTRIBUTES);
    };
    RECEIVED = Received(messages: Messages) { *messages: DELIVERED.list(), "Empty if none is ready." };
    RESULT = AckResult(result: Result<u64, Error>) {
        id?: NUMBER, "The id of the removed message." => result.as_ref().ok();
        error?: ERROR => refusal(result);
    };
    pub(super) ACKED_BATCH = AckedBatch(results: Each<u64>) {
        failed: FAILED => failed(results);
        *results: RESULT.list(), "One for each receipt.";
    };
}

routes! {
    /// Takes messages. One that is not acknowledged is delivered again after its visibility timeout.
    changes "/v1/queue/receive" {
        example: r#"{"queue": "jobs", "count_max": 10}"#,
        request: ReceiveRequest(dequeue: Dequeue) { queue: QUEUE; ..RECEIVE },
        answer: RECEIVED,
        execute: |caller| {
            let received = Queue::new(dequeue.queue.as_str()).receive(caller.node, &dequeue).await?;
            hand_out(caller, &dequeue, received, Effect::Undoable)
        },
    }

    /// Acknowledges a delivery, which removes its message.
    changes "/v1/queue/ack" {
        example: r#"{"queue": "jobs", "receipt": "a-c"}"#,
        request: AckRequest(delivery: QueueReceipt, if_token: Option<IfToken>, result: Option<JobResult>) {
            ..DELIVERY;
            *if_token?: IF_TOKEN;
            *result?: JOB_RESULT, "Stored in the same step, for `/v1/queue/result`.";
        },
        answer: Acked(id: u64) { *id: ID },
        execute: |caller| {
            let Receipt { id, token } = delivery.receipt;
            if let Some(result) = result {
                caller.ask(ack_with_result(caller.ring()?, delivery, result, if_token)).await?;
            } else {
                caller.ask(Ack { queue: delivery.queue, which: AckWhich::Receipt { id, token }, if_token }).await?;
            }
            id
        },
    }

    /// Acknowledges deliveries: each by itself, or all or none.
    changes "/v1/queue/ack-batch" {
        example: r#"{"queue": "jobs", "receipts": ["a-c", "b-c"]}"#,
        request: AckBatchRequest(acks: Acks, queue: String, receipts: Vec<String>) {
            *queue: QUEUE;
            *receipts: RECEIPT.list_of(1, BATCH_MAX as usize), "The receipts.";
            atomic?: ATOMIC;
            if_token?: IF_TOKEN;
        },
        answer: ACKED_BATCH,
        execute: |caller| {
            let acks = Acks { deliveries: read_receipts(receipts, &queue), ..acks };
            with_ids(operations::ack_all(caller.node, &acks).await?, &acks)
        },
    }

    /// Acknowledges deliveries, and takes the next messages in the same step.
    changes "/v1/queue/ack-and-receive" {
        example: r#"{"queue": "jobs", "receipts": ["a-c", "b-c"], "count_max": 10}"#,
        request: AckAndReceiveRequest(acks: Acks, dequeue: Dequeue, with_results: Vec<(String, JobResult)>) {
            queue: QUEUE => dequeue.queue = queue;
            receipts: RECEIPT.list_of(0, BATCH_MAX as usize), "The receipts; none in the first round."
                => acks.deliveries = read_receipts(receipts, &dequeue.queue);
            *with_results?: FINISHED.list_of(0, BATCH_MAX as usize),
                "Further deliveries, whose results are stored as by `/v1/queue/ack`. In the answer, they follow those \
                 of `receipts`. Not with `atomic`.";
            atomic?: ATOMIC;
            if_token?: IF_TOKEN;
            ..RECEIVE => *dequeue;
        },
        answer: AckedAndReceived(results: Each<u64>, messages: Messages) { ..ACKED_BATCH; ..RECEIVED => messages },
        execute: |caller| {
            let queue = Queue::new(dequeue.queue.as_str());
            let (results, received) = if with_results.is_empty() {
                let (results, received) = queue.ack_and_receive(caller.node, &acks, &dequeue).await?;
                (with_ids(results, &acks), received)
            } else {
                store_and_receive(caller, &acks, with_results, &dequeue).await?
            };
            let effect = if results.is_empty() { Effect::Undoable } else { Effect::Lasting };
            (results, hand_out(caller, &dequeue, received, effect))
        },
    }

    /// Returns a delivery to its queue, or makes its message a dead letter.
    changes "/v1/queue/nack" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "delay_ms": 500}"#,
        request: NackRequest(nack: Nack, defaults: Option<Retries>, traceback: String, result_not_stored: bool) {
            queue: QUEUE;
            receipt: RECEIPT => nack.receipt = read_receipt(receipt, &mut nack.queue);
            delay_ms?: range(0, BACK_OFF_MS_MAX), "Until it is ready; by default its back-off.";
            reason?: PROSE, "For the message's history. The node cuts a long one.";
            *traceback?: PROSE, "For `/v1/queue/state`, if the message is dead now. The node cuts a long one.";
            *defaults?: DEFAULTS, "The limits of the task. Each counts unless the message or its queue has one.";
            reject?: FLAG, "Makes it a dead letter at once.";
            *result_not_stored?: FLAG,
                "Rejects a job that has done its work, so that its caller compensates nothing. Not with `if_token`.";
            if_token?: IF_TOKEN;
        },
        answer: Nacked(nacked: Nacked) { state: STATES, "The state of the message now." },
        execute: |caller| match result_not_stored {
            true => reject_unstored(caller, nack, &traceback).await?,
            false => operations::fail(caller.node, caller.ring()?, nack, defaults, &traceback).await?,
        },
    }

    /// Adds the last lines that an attempt has logged to its job's history, if the queue keeps values.
    changes "/v1/queue/report-log" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "log": "charged 17"}"#,
        request: ReportLogRequest(of: QueueReceipt, log: String) {
            queue: QUEUE;
            receipt: RECEIPT => of.receipt = read_receipt(receipt, &mut of.queue);
            *log: PROSE, "The node keeps the last 8 KiB.";
        },
        answer: LogReported(_reported: AttemptsReported) {},
        execute: |caller| operations::report_log(caller.node, &of, &log).await?,
    }

    /// Returns a delivery for which no handler has begun, such as a job with an unknown task. It uses no attempt.
    changes "/v1/queue/decline" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "reason": "unknown task 'payout'"}"#,
        request: DeclineRequest(delivery: QueueReceipt, reason: String, waits_for_suspect: bool) {
            ..DELIVERY;
            *reason: PROSE, "For `explain` and the message's history. The node cuts a long one.";
            *waits_for_suspect?: FLAG, "The job only has to run apart from another one, which is no failure.";
        },
        answer: Declined(declined: Declined) {
            state: STATES, "The state of the message now.";
            delay_ms: NUMBER, "When this consumer may get it again.";
        },
        execute: |caller| {
            let decline = Decline::new(delivery.queue, delivery.receipt, reason).waits_for_suspect(waits_for_suspect);
            operations::decline_with_delay(caller.node, caller.ring()?, &decline).await?
        },
    }

    /// Tells whether a delivery may crash its worker. A worker asks before it starts a retry.
    reads "/v1/queue/suspicion" {
        example: r#"{"queue": "jobs", "receipt": "a-c"}"#,
        request: SuspicionRequest(delivery: QueueReceipt) { ..DELIVERY },
        answer: SuspicionShown(suspicion: Suspicion) {
            *suspicion: SUSPICION, "A `suspect` has timed out twice in a row, or has one attempt left.";
        },
        execute: |caller| operations::suspicion(caller.node, &delivery).await?,
    }

    /// Restarts the visibility timeout of a delivery.
    changes "/v1/queue/extend" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "visibility_ms": 60000}"#,
        request: ExtendRequest(extend: Extend) {
            queue: QUEUE;
            receipt: RECEIPT => extend.receipt = read_receipt(receipt, &mut extend.queue);
            visibility_ms?: VISIBILITY_MS;
        },
        answer: Extended(extended: Extended) { id: ID },
    }
}

fn read_receipts(receipts: Vec<String>, queue: &str) -> Vec<QueueReceipt> {
    receipts.iter().filter_map(|text| receipt::read_in(queue, text)).collect()
}

fn with_ids(results: Each<()>, acks: &Acks) -> Each<u64> {
    results.into_iter().zip(&acks.deliveries).map(|(result, delivery)| result.map(|()| delivery.receipt.id)).collect()
}

fn ack_with_result(ring: &Ring, delivery: QueueReceipt, result: JobResult, if_token: Option<IfToken>) -> Transact {
    let (value, keep_ms) = result;
    let mut steps = operations::result_steps(ring, delivery, value, keep_ms);
    if let Some(CacheWrite::Put(put)) = steps.write.as_deref_mut() {
        put.if_token = if_token;
    }
    steps
}

/// Stores results, acknowledges further deliveries and takes the next messages. The commands reach the node together, so
/// they share a sync of its disk.
async fn store_and_receive(
    caller: Caller<'_>,
    acks: &Acks,
    finished: Vec<(String, JobResult)>,
    dequeue: &Dequeue,
) -> Result<(Each<u64>, Received), Error> {
    if acks.atomic {
        return Err(Error::new(ErrorCode::InvalidArgument, "with_results cannot be atomic: leave one of them out"));
    }
    dequeue.check()?;
    let ring = caller.ring()?;
    let mut ids = Vec::with_capacity(finished.len());
    let mut requests = Vec::with_capacity(finished.len());
    for (text, result) in finished {
        let mut queue = dequeue.queue.clone();
        let receipt = read_receipt(text, &mut queue);
        ids.push(receipt.id);
        requests.push(ack_with_result(ring, QueueReceipt { queue, receipt }, result, acks.if_token.clone()).into());
    }

    let queue = Queue::new(dequeue.queue.as_str());
    let (stored, taken) = join(caller.node.call_all(requests), queue.ack_and_receive(caller.node, acks, dequeue)).await;
    let (acked, received) = match taken {
        Ok(taken) => taken,
        // If all parts have failed alike, the node may be at fault, and the client should learn that.
        Err(error) if stored.iter().all(|it| it.as_ref().is_err_and(|own| own.code == error.code)) => {
            return Err(error);
        }
        // Otherwise an error of the whole request would hide that results are stored.
        Err(error) => {
            let nothing = Received { queue: dequeue.queue.clone(), partition: None, deliveries: Vec::new() };
            (vec![Err(error); acks.deliveries.len()], nothing)
        }
    };
    let mut results = with_ids(acked, acks);
    results.extend(stored.into_iter().zip(ids).map(|(answer, id)| answer.map(|_| id)));
    Ok((results, received))
}

/// Notes the deliveries in the request's effect, and gives each its receipt and its terms.
fn hand_out(
    caller: Caller<'_>,
    asked: &Dequeue,
    received: Received,
    effect: fn(Option<Box<Won>>) -> Effect,
) -> Messages {
    let Received { queue, partition, deliveries } = received;
    let won = Won::Messages { queue, receipts: deliveries.iter().map(Delivery::receipt).collect() };
    caller.note(effect((!deliveries.is_empty()).then(|| Box::new(won))));
    let with_terms = |delivery: Delivery| {
        let terms = delivery.terms.as_deref().copied().unwrap_or_default();
        let named = [asked.visibility_ms, terms.visibility_ms].into_iter().find(|ms| *ms > 0);
        let terms = DeliveryTerms { visibility_ms: named.unwrap_or(VISIBILITY_MS_DEFAULT), ..terms };
        let receipt = receipt::write_in(partition, &delivery);
        (delivery, receipt, terms)
    };
    deliveries.into_iter().map(with_terms).collect()
}

async fn reject_unstored(caller: Caller<'_>, nack: Nack, traceback: &str) -> Result<Nacked, Error> {
    if nack.if_token.is_some() {
        return Err(Error::new(
            ErrorCode::InvalidArgument,
            "result_not_stored takes no if_token: leave one of them out",
        ));
    }
    let delivery = QueueReceipt { queue: nack.queue, receipt: nack.receipt };
    operations::reject_unstored(caller.node, caller.ring()?, &delivery, &nack.reason, traceback).await
}

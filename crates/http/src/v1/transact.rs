//! `/v1/transact`, and the execution of every write that may need a transaction.

use trine_protocol::operations::{Executed, Sent, execute, plain};
use trine_protocol::queue::{CacheWrite, LockStep, QueueReceipt, Submit, Submitted, Transact, Transacted};
use trine_protocol::{Error, Request};

use super::cache::{ADD_STEP, DELETE_STEP, PUT_STEP};
use super::common::{DELIVERY, IF_DELIVERY, IF_TOKEN, PAIR, QUEUE};
use super::form::{NUMBER, SIGNED};
use super::locks::{FENCE, RELEASE, RENEW};
use super::node::Caller;
use super::send::{MESSAGE, SENT};
use super::shape::Rule;
use super::trace;

requests! {
    SEND = SendStep(message: Submit) {
        queue: QUEUE => message.enqueue.queue = queue;
        ..MESSAGE;
        if_token?: IF_TOKEN => message.enqueue.if_token = Some(if_token);
    };
    LOCK = LockStep(step: Option<Box<LockStep>>) {
        release?: RELEASE, "Releases the grant, which must be active."
            => *step = Some(LockStep::Release(release).into());
        renew?: RENEW, "Renews its lease." => *step = Some(LockStep::Renew(renew).into());
    } where Rule::ExactlyOne;
    CACHE = CacheStep(step: Option<Box<CacheWrite>>) {
        put?: PUT_STEP, "Writes a key." => *step = Some(CacheWrite::Put(put).into());
        delete?: DELETE_STEP, "Deletes a key." => *step = Some(CacheWrite::Delete(delete).into());
        add?: ADD_STEP, "Adds to a number." => *step = Some(CacheWrite::Add(add).into());
    } where Rule::ExactlyOne;
    STEPS = Steps(steps: Transact) {
        ack?: DELIVERY, "Acknowledges a delivery.";
        send?: SEND, "Sends a message." => set_message(steps, send);
        lock?: LOCK, "Releases or renews a lock.";
        fence?: FENCE, "Presents a token.";
        cache?: CACHE, "Writes to the cache." => steps.write = cache;
    } where Rule::AtLeastOne;
}

routes! {
    /// Executes all steps or none. Their names must be in one group, which a common `{tag}` ensures.
    changes "/v1/transact" {
        example: r#"{"steps": {
        "send": {"queue": "jobs", "body": {"text": "next"}},
        "cache": {"put": {"key": "{jobs}result", "value": {"text": "done"}}}}}"#,
        request: TransactRequest(steps: Transact) {
            *steps: STEPS, "A condition in one of them guards all.";
            if_delivery?: IF_DELIVERY;
        },
        answer: Transacted(done: Executed) {
            acked?: NUMBER, "The id of the acknowledged message." => done.steps.acked;
            sent?: SENT, "The message that was sent." => sent(done);
            before?: NUMBER, "The highest token that the fence had seen; 0 for none."
                => done.steps.fenced.as_ref().map(|fenced| fenced.before);
            version?: PAIR, "The version of the cache write." => done.steps.version;
            sum?: SIGNED, "The new number, after `add`." => done.steps.sum;
        },
        execute: |caller| transact(caller, steps).await?,
    }
}

fn set_message(steps: &mut Transact, message: Submit) {
    steps.enqueue = Some(Box::new(message.enqueue));
    steps.headers = message.headers;
}

fn sent(done: &Executed) -> Option<Sent> {
    let enqueued = done.steps.enqueued?;
    let submitted = Submitted { id: enqueued.id, duplicate: enqueued.duplicate, ..Submitted::default() };
    Some(Sent { queue: String::new(), partition: done.partition, submitted, reached: None })
}

async fn transact(caller: Caller<'_>, mut steps: Transact) -> Result<Executed, Error> {
    if steps.enqueue.is_some() {
        trace::add(&trace::of(caller), &mut steps.headers);
    }
    execute(caller.node, steps, Request::from).await
}

/// Executes one step of a cache or a fence under the request's `if_delivery`.
pub(super) async fn guarded(
    caller: Caller<'_>,
    step: Transact,
    if_delivery: Option<QueueReceipt>,
) -> Result<Transacted, Error> {
    Ok(execute(caller.node, Transact { if_delivery, ..step }, plain).await?.steps)
}

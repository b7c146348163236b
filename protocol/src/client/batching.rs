//! Joins enqueues, publishes and acknowledgements that start together into one batch, without a timer.
//!
//! A call goes out at once if no other of its kind is in flight for its queue. Otherwise it opens a batch for its group,
//! or joins the open one. A task sends the batch as soon as the runtime has run the tasks that are ready, which is when
//! the connection would write their requests anyway. No call waits for the answer of another.
//!
//! ```text
//!   enqueue 1 ------------------------------------------> Enqueue
//!   enqueue 2 --> opens a batch --.
//!   enqueue 3 --> joins it -------+-- the runtime turns --> EnqueueBatch, under one sequence --> an answer for each
//! ```
//!
//! # Invariants
//! - The calls of a group are sent in the order in which they start: a call that cannot join sends the open batch first.
//! - A batch is repeated as a whole under its sequence, so each of its calls is executed once. It has the deadline of
//!   its first call, and ends when no caller is left.
//! - Only calls of one runtime join, so no call depends on a runtime that its caller does not use.
//!
//! # Caveats
//! - If a caller gives up, its message stays in the batch, also in the repetitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::task::{Context, Waker};

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::command::{Request, Response};
use crate::error::{Error, ErrorCode, Outcome};
use crate::operations::{has_room, mismatch};
use crate::queue::{
    Ack, AckBatch, AckWhich, Acked, BatchMessage, Enqueue, EnqueueBatch, Enqueued, EnqueuedBatch, MatchedMessage,
    Publish, PublishedBatch, Receipt, Submitted,
};
use crate::small_code::boxed;

use super::call::Call;
use super::mutex::Mutex;
use super::route::Chosen;
use super::shared::Shared;

/// Counters of calls in flight. Queues that share one send a call later than necessary, by one turn of the runtime.
const COUNTERS: usize = 32;

type Caller = oneshot::Sender<Result<Response, Error>>;

/// The open batches of a client.
#[derive(Default)]
pub(super) struct Batching {
    /// The calls in flight that could join, by the hash of their kind and queue.
    flying: [AtomicU32; COUNTERS],
    /// By group.
    open: Mutex<BTreeMap<u32, Open>>,
    /// The length of `open`, so that other calls take no lock.
    open_count: AtomicUsize,
}

/// A batch that takes further calls.
struct Open {
    batch: Request,
    bytes: usize,
    callers: Vec<Caller>,
    until: Instant,
    runtime: Handle,
    chosen: Chosen,
}

/// A call that counts as in flight until this is dropped.
pub(super) struct Flight<'a> {
    counter: &'a AtomicU32,
    /// Whether another such call was in flight at its start.
    has_company: bool,
}

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        self.counter.fetch_sub(1, Relaxed);
    }
}

/// The result of a call in a batch. An error that the session keeps is marked so: see [`Error::is_stored`].
pub(super) struct Batched(oneshot::Receiver<Result<Response, Error>>);

impl Batched {
    pub(super) async fn result(self) -> Result<Response, Error> {
        let ended = |_| Err(Error::new(ErrorCode::OutcomeUnknown, "the runtime of the call has ended"));
        self.0.await.unwrap_or_else(ended)
    }
}

impl Batching {
    /// Counts a call that starts now. None if a batch cannot say the same as its request.
    pub(super) fn begin(&self, request: &Request) -> Option<Flight<'_>> {
        let (kind, queue) = match request {
            Request::Enqueue(Enqueue { queue, if_token: None, .. }) => (0, queue),
            Request::Ack(Ack { queue, which: AckWhich::Receipt { .. }, if_token: None }) => (1, queue),
            _ => (2, &single_publish(request)?.queue),
        };
        let counter = &self.flying[(xxhash_rust::xxh64::xxh64(queue.as_bytes(), 0) as usize ^ kind) % COUNTERS];
        Some(Flight { counter, has_company: counter.fetch_add(1, Relaxed) > 0 })
    }
}

impl Flight<'_> {
    /// Puts the call into a batch, unless it is alone.
    pub(super) fn join(
        &self,
        shared: &Arc<Shared>,
        chosen: &Chosen,
        (group, until): (u32, Instant),
        request: &Request,
    ) -> Option<Batched> {
        let runtime = self.has_company.then(Handle::try_current)?.ok()?;
        let (caller, result) = oneshot::channel();
        let mut all = shared.batching.open.lock();
        if let Some(open) = all.get_mut(&group)
            && open.runtime.id() == runtime.id()
            && open.add(request)
        {
            open.callers.push(caller);
            return Some(Batched(result));
        }
        if let Some(other) = all.remove(&group) {
            other.send(shared);
        }
        let batch = match request {
            Request::Enqueue(enqueue) => EnqueueBatch::new(&enqueue.queue, []).into(),
            Request::Publish(publish) => Publish::new(EnqueueBatch::new(&publish.batch.queue, [])).into(),
            Request::Ack(ack) => AckBatch { queue: ack.queue.clone(), ..AckBatch::default() }.into(),
            _ => unreachable!("only these have a flight"),
        };
        let mut open =
            Open { batch, bytes: 0, callers: vec![caller], until, runtime: runtime.clone(), chosen: chosen.clone() };
        assert!(open.add(request), "a valid message fits an empty batch");
        all.insert(group, open);
        shared.batching.open_count.store(all.len(), Release);
        drop(all);
        let shared = shared.clone();
        runtime.spawn(boxed(async move {
            tokio::task::yield_now().await;
            send_open(&shared, group);
        }));
        Some(Batched(result))
    }
}

/// The batch of a request in the form that `operations::publish` gives a single message.
fn single_publish(request: &Request) -> Option<&EnqueueBatch> {
    let Request::Publish(Publish { batch }) = request else { return None };
    let EnqueueBatch { messages, atomic: true, if_token: None, if_delivery: None, if_queue: None, .. } = batch else {
        return None;
    };
    matches!(&messages[..], [message] if has_room(0, 0, message.payload_bytes())).then_some(batch)
}

/// Turns the answer to an enqueue into that to a [`single_publish`].
fn as_batch_of_one(response: Response, subscriptions: Option<u32>) -> Response {
    let Response::Enqueue(Enqueued { id, duplicate, reached }) = response else { return response };
    let matched =
        duplicate.then(|| MatchedMessage { place: 0, submitted: Submitted { id, duplicate, ..Submitted::default() } });
    let batch = EnqueuedBatch { first_id: id, matched: matched.into_iter().collect(), refused: Vec::new(), reached };
    Response::Publish(PublishedBatch::new(batch, subscriptions.into_iter().collect()))
}

/// Sends the open batch of a group, if there is one.
pub(super) fn send_open(shared: &Arc<Shared>, group: u32) {
    let batching = &shared.batching;
    if batching.open_count.load(Acquire) == 0 {
        return;
    }
    // Held while the batch is sent, so that no later call overtakes it.
    let mut all = batching.open.lock();
    if let Some(open) = all.remove(&group) {
        open.send(shared);
        batching.open_count.store(all.len(), Release);
    }
}

impl Open {
    /// Adds a request if it belongs here and fits.
    fn add(&mut self, request: &Request) -> bool {
        match (&mut self.batch, request) {
            (Request::EnqueueBatch(batch), Request::Enqueue(enqueue))
                if batch.queue == enqueue.queue && has_room(batch.messages.len(), self.bytes, enqueue.body.len()) =>
            {
                self.bytes += enqueue.body.len();
                batch.messages.push(enqueue.into());
            }
            (Request::Publish(Publish { batch }), Request::Publish(Publish { batch: publish }))
                if batch.queue == publish.queue =>
            {
                let fits =
                    |message: &&BatchMessage| has_room(batch.messages.len(), self.bytes, message.payload_bytes());
                let Some(message) = publish.messages.first().filter(fits) else { return false };
                self.bytes += message.payload_bytes();
                batch.messages.push(message.clone());
            }
            (Request::AckBatch(batch), Request::Ack(Ack { queue, which: AckWhich::Receipt { id, token }, .. }))
                if batch.queue == *queue && has_room(batch.receipts.len(), 0, 0) =>
            {
                batch.receipts.push(Receipt { id: *id, token: *token });
            }
            _ => return false,
        }
        true
    }

    /// Makes the first attempt now, and leaves the rest to a task.
    fn send(self, shared: &Arc<Shared>) {
        let Self { batch, bytes: _, mut callers, until, runtime, chosen } = self;
        let shared = shared.clone();
        let mut sending = Box::pin(async move {
            let mut call = Call::new(&shared, &batch, &chosen);
            let all_gone = async {
                for caller in &mut callers {
                    caller.closed().await;
                }
            };
            let result = tokio::select! {
                biased;
                result = call.run_batched(until) => result,
                () = all_gone => return,
            };
            // The next calls of these callers then acknowledge this answer.
            drop(call);
            let has_publishes = matches!(batch, Request::Publish(_));
            let (result, counts) = match result {
                Ok(Response::Publish(done)) => (Ok(Response::EnqueueBatch(done.batch)), done.subscriptions),
                result => (result, Vec::new()),
            };
            let mut counts = counts.into_iter();
            for (caller, result) in callers.into_iter().zip(each_result(&batch, result)) {
                let count = counts.next();
                let as_publish = |response| as_batch_of_one(response, count);
                let answer = if has_publishes { result.map(as_publish) } else { result };
                let _ = caller.send(answer);
            }
        });

        let _in_runtime = runtime.enter();
        if sending.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            runtime.spawn(boxed(sending));
        }
    }
}

/// The answers that the items of a batch would have got as commands of their own.
pub(super) fn each_result(batch: &Request, result: Result<Response, Error>) -> Vec<Result<Response, Error>> {
    let count = match batch {
        Request::EnqueueBatch(batch) | Request::Publish(Publish { batch }) => batch.messages.len(),
        Request::AckBatch(batch) => batch.receipts.len(),
        _ => return vec![result],
    };
    let stored = |error: Error| if error.code.outcome() == Outcome::NotDone { error.with_stored() } else { error };
    match (batch, result) {
        (_, Ok(Response::EnqueueBatch(done))) => {
            let enqueued = |Submitted { id, duplicate, .. }| {
                Response::Enqueue(Enqueued { id, duplicate, reached: done.reached.filter(|_| !duplicate) })
            };
            done.results(count).into_iter().map(|result| result.map(enqueued).map_err(stored)).collect()
        }
        (Request::AckBatch(batch), Ok(Response::AckBatch(done))) => {
            let results = done.results(count).into_iter().zip(&batch.receipts);
            results.map(|(result, receipt)| result.map(|()| Response::Ack(Acked { id: receipt.id }))).collect()
        }
        (_, Ok(other)) => vec![Err(mismatch(&other)); count],
        (_, Err(error)) => vec![Err(error); count],
    }
}

//! The queue commands besides enqueue, dequeue and ack.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;

use super::Client;
use super::batching::each_result;
use super::call::Call;
use crate::command::Request;
use crate::error::{Error, Outcome};
use crate::operations::{self, Acks, Each, Queue, has_room};
use crate::queue::{
    About, AckBatch, AckMany, AckedBatch, AckedMany, Declare, Declared, Delivery, Dequeue, Dequeued, Enqueue,
    EnqueueBatch, EnqueueOptions, Enqueued, EnqueuedBatch, ExplainQueue, ExplainedQueue, Extend, Extended, Flow,
    FlowSet, GiveBack, GivenBack, HandOff, HandedOff, ListQueues, MessageState, Nack, Nacked, Peek, Peeked, Policy,
    Purge, Purged, QueueReceipt, QueueShown, Queues, Receipt, Redrive, Redriven, SetFlow, ShowQueue, Transact,
    Transacted, Undeclare, Undeclared,
};

answers! {
    /// Appends a message with options, such as a priority, a key or a delay.
    enqueue_with(queue: impl Into<String>, body: impl Into<Bytes>, options: EnqueueOptions) -> Enqueued {
        Enqueue { queue: queue.into(), body: body.into(), options: Some(Box::new(options)), ..Enqueue::default() }
    }
    /// Takes messages. With `wait_ms` it waits for some, in addition to the client's deadline.
    dequeue_with(dequeue: Dequeue) -> Dequeued {
        dequeue
    }
    /// Restarts the visibility timeout of a delivery; 0 means the queue's own.
    extend(queue: impl Into<String>, receipt: impl Into<Receipt>, visibility_ms: u32) -> Extended {
        Extend { queue: queue.into(), receipt: receipt.into(), visibility_ms }
    }
    /// Returns a delivery to the queue. Without `delay_ms`, the queue's back-off applies.
    nack(queue: impl Into<String>, receipt: impl Into<Receipt>, delay_ms: Option<u32>, reason: impl Into<String>) -> Nacked {
        Nack { queue: queue.into(), receipt: receipt.into(), delay_ms, reason: reason.into(), ..Nack::default() }
    }
    /// Marks a message dead that no consumer can process.
    reject(queue: impl Into<String>, receipt: impl Into<Receipt>, reason: impl Into<String>) -> Nacked {
        Nack { queue: queue.into(), receipt: receipt.into(), reason: reason.into(), reject: true, ..Nack::default() }
    }
    /// Acknowledges several deliveries of one queue in one command.
    ack_many(queue: impl Into<String>, receipts: Vec<Receipt>) -> AckedMany {
        AckMany { queue: queue.into(), receipts, if_token: None }
    }
    /// Appends messages to one queue in one command: each by itself, or all or none.
    enqueue_batch(batch: EnqueueBatch) -> EnqueuedBatch {
        batch
    }
    /// Acknowledges deliveries of one queue in one command: each by itself, or all or none.
    ack_batch(batch: AckBatch) -> AckedBatch {
        batch
    }
    /// Returns deliveries that no consumer has seen: they do not count.
    give_back(queue: impl Into<String>, receipts: Vec<Receipt>) -> GivenBack {
        GiveBack { queue: queue.into(), receipts }
    }
    /// Declares a queue, or replaces its policy.
    declare(queue: impl Into<String>, policy: Policy) -> Declared {
        Declare { queue: queue.into(), policy }
    }
    /// Removes the declaration of a queue.
    undeclare(queue: impl Into<String>) -> Undeclared {
        Undeclare { queue: queue.into() }
    }
    /// Opens, pauses or drains a queue.
    set_flow(queue: impl Into<String>, flow: Flow) -> FlowSet {
        SetFlow { queue: queue.into(), flow }
    }
    /// Removes messages from a queue. `more` in the answer says whether any are left.
    purge(queue: impl Into<String>, state: Option<MessageState>) -> Purged {
        Purge { queue: queue.into(), state }
    }
    /// Makes dead messages ready again.
    redrive(redrive: Redrive) -> Redriven {
        redrive
    }
    /// Reads messages in one state without taking them.
    peek(queue: impl Into<String>, state: MessageState, after: u64, count_max: u32) -> Peeked {
        Peek { queue: queue.into(), state, after, count_max }
    }
    /// Lists the queues of a group.
    list_queues(group: u32, after: impl Into<String>) -> Queues {
        ListQueues { group, after: after.into() }
    }
    /// Returns the state and the policy of a queue.
    show_queue(queue: impl Into<String>) -> QueueShown {
        ShowQueue { queue: queue.into() }
    }
    /// Asks why a queue, a message or a consumer does not move.
    explain_queue(queue: impl Into<String>, about: About) -> ExplainedQueue {
        ExplainQueue { queue: queue.into(), about }
    }
    /// Acknowledges, enqueues and releases or renews a lock in one step.
    hand_off(hand_off: HandOff) -> HandedOff {
        hand_off
    }
    /// A hand-off that may also write to the cache, present a token, give its message headers, and depend on a delivery.
    transact(transact: Transact) -> Transacted {
        transact
    }
}

/// Commands of one batch that are in flight at a time. Leaves room in the session's window for other commands.
const BATCH_IN_FLIGHT_MAX: usize = 1_024;

impl Client {
    /// Acknowledges deliveries of `dequeue.queue` and takes its next messages, in one step. Returns
    /// the result of each receipt, and the deliveries.
    ///
    /// # Errors
    /// Those of [`Queue::ack_and_receive`].
    pub async fn ack_and_dequeue(
        &self,
        receipts: &[Receipt],
        dequeue: Dequeue,
    ) -> Result<(Each<()>, Vec<Delivery>), Error> {
        if receipts.is_empty() {
            return Ok((Vec::new(), self.dequeue_with(dequeue).await?.deliveries));
        }
        let deliveries =
            receipts.iter().map(|receipt| QueueReceipt { queue: dequeue.queue.clone(), receipt: *receipt });
        let acks = Acks { deliveries: deliveries.collect(), ..Acks::default() };
        let (results, received) =
            Queue::starting_at(dequeue.queue.clone(), 0).ack_and_receive(self, &acks, &dequeue).await?;
        Ok((results, received.deliveries))
    }

    /// Enqueues several messages in order. Neighbours for the same queue are one command. The batch is not atomic: each
    /// message has its own result, in the order of the messages. A message that finds its queue full waits for room, unless a later one is
    /// in that queue already.
    pub async fn enqueue_many(&self, messages: Vec<Enqueue>) -> Vec<Result<Enqueued, Error>> {
        let requests: Vec<Request> = messages.into_iter().map(Request::from).collect();
        let mut answers = self.enqueue_together(&requests).await;
        if !answers.iter().any(|answer| answer.as_ref().is_err_and(Error::is_stored)) {
            return answers;
        }
        // For each queue, the last message that it has or may have. Whatever is repeated has to come after that one.
        let may_be_in = |answer: &Result<Enqueued, Error>| {
            answer.as_ref().err().is_none_or(|error| error.code.outcome() == Outcome::Unknown)
        };
        let taken = answers.iter().enumerate().filter(|(_, answer)| may_be_in(answer));
        let mut last: BTreeMap<&str, usize> = taken.map(|(index, _)| (queue_of(&requests[index]), index)).collect();
        for (index, (request, answer)) in requests.iter().zip(&mut answers).enumerate() {
            let Some(error) = answer.as_ref().err().filter(|error| error.is_stored()) else { continue };
            if !self.shared.config.retry || last.get(queue_of(request)).is_some_and(|last| *last > index) {
                *answer = Err(error.clone().without_stored());
                continue;
            }
            *answer = Call::new(&self.shared, request, &self.cache).run().await.and_then(operations::answer::<Enqueue>);
            if answer.is_err() {
                // Give up on this queue's later messages: each would wait as long, one after the other.
                last.insert(queue_of(request), usize::MAX);
            }
        }
        answers
    }

    /// Sends the messages without waiting for each answer. None of them is repeated under a new sequence.
    async fn enqueue_together(&self, requests: &[Request]) -> Vec<Result<Enqueued, Error>> {
        let one = |request: Request| async move {
            let result = match request.check() {
                Ok(()) => Call::new(&self.shared, &request, &self.cache).in_batch().run().await,
                Err(error) => Err(error),
            };
            each_result(&request, result)
        };
        // The first command opens the session and finds the leader if necessary. After that, a call is sent as soon as it is polled, and this
        // task polls the calls in order.
        let mut commands = commands_for(requests).into_iter();
        let Some(first) = commands.next() else { return Vec::new() };
        let mut answers = one(first).await;
        let mut in_flight = FuturesOrdered::new();
        for command in commands {
            if in_flight.len() >= BATCH_IN_FLIGHT_MAX {
                answers.extend(in_flight.next().await.unwrap_or_default());
            }
            in_flight.push_back(one(command));
        }
        while let Some(results) = in_flight.next().await {
            answers.extend(results);
        }
        answers.into_iter().map(|answer| answer.and_then(operations::answer::<Enqueue>)).collect()
    }
}

/// The commands for enqueues. An invalid one stays alone, so that only it fails.
fn commands_for(requests: &[Request]) -> Vec<Request> {
    let (mut commands, mut bytes) = (Vec::new(), 0);
    for request in requests {
        let enqueue = match request {
            Request::Enqueue(enqueue) if enqueue.check().is_ok() => enqueue,
            alone => {
                commands.push(alone.clone());
                continue;
            }
        };
        match commands.last_mut() {
            Some(Request::EnqueueBatch(batch))
                if (&batch.queue, &batch.if_token) == (&enqueue.queue, &enqueue.if_token)
                    && has_room(batch.messages.len(), bytes, enqueue.body.len()) =>
            {
                bytes += enqueue.body.len();
                batch.messages.push(enqueue.into());
            }
            _ => {
                bytes = enqueue.body.len();
                let batch = EnqueueBatch::new(&enqueue.queue, [enqueue.into()]);
                commands.push(EnqueueBatch { if_token: enqueue.if_token.clone(), ..batch }.into());
            }
        }
    }
    commands
}

fn queue_of(request: &Request) -> &str {
    match request {
        Request::Enqueue(enqueue) => &enqueue.queue,
        _ => "",
    }
}

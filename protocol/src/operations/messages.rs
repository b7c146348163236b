//! Sends, receives and acknowledges messages.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::{Call, Taken, ask, count_in_refusal, mismatch, partition_count, partition_names};
use crate::command::{Request, Response};
use crate::error::{Error, ErrorCode};
use crate::placement::{partition, partition_name, partition_of};
use crate::queue::{
    Ack, AckWhich, Acked, CacheWrite, Delivery, Dequeue, Durability, Enqueued, SendJob, Submit, Submitted, Transact,
    Transacted,
};

/// How often an operation starts over with another number of partitions. One change of that number takes two.
const RESTARTS_MAX: u32 = 4;

/// A queue, and the number of partitions that it had last. The cluster refuses a command that relies on an outdated
/// number; the operation then learns the new number and starts over.
#[derive(Debug)]
pub struct Queue {
    pub(super) name: String,
    pub(super) partitions: AtomicU32,
    /// Round-robin counters for messages without a key, and for dequeues. One counter for both would starve partitions
    /// in a program that alternates between sending and receiving.
    next_to: AtomicU32,
    next_from: AtomicU32,
}

/// The result of a transaction, or of its only step.
#[derive(Clone, Debug)]
pub struct Executed {
    /// The answer of each step.
    pub steps: Transacted,
    /// The partition of the message, if its queue has several.
    pub partition: Option<u32>,
}

impl Executed {
    /// The answer for the message.
    ///
    /// # Errors
    /// `Internal` if the node's answer has none.
    pub fn enqueued(&self) -> Result<Enqueued, Error> {
        self.steps.enqueued.ok_or_else(|| Error::new(ErrorCode::Internal, "the node's answer names no message"))
    }
}

/// The result of [`Queue::submit`] and [`Queue::send_job`].
#[derive(Clone, Debug)]
pub struct Sent {
    /// The queue or partition that the job's id belongs to.
    pub queue: String,
    /// The partition, if the queue has several.
    pub partition: Option<u32>,
    /// The answer of its group.
    pub submitted: Submitted,
    /// As in [`Enqueued::reached`].
    pub reached: Option<Durability>,
}

/// The result of [`Queue::receive`].
#[derive(Clone, Debug)]
pub struct Received {
    /// The queue or partition at which the deliveries are acknowledged.
    pub queue: String,
    /// The partition, if the queue has several.
    pub partition: Option<u32>,
    /// Empty if no message was ready.
    pub deliveries: Vec<Delivery>,
}

impl Queue {
    /// A queue for a few operations. The round robin starts at random, so that short-lived programs spread their load.
    pub fn new(name: impl Into<String>) -> Self {
        Self::starting_at(name.into(), getrandom::u32().unwrap_or_default())
    }

    pub(crate) fn starting_at(name: String, turn: u32) -> Self {
        Self { name, partitions: 1.into(), next_to: turn.into(), next_from: turn.into() }
    }

    /// The names of the partitions as far as they are known, or else the name of the queue.
    pub fn names(&self) -> Vec<String> {
        self.names_of(self.partitions.load(Relaxed))
    }

    fn names_of(&self, count: u32) -> Vec<String> {
        if count > 1 { partition_names(&self.name, count) } else { vec![self.name.clone()] }
    }

    /// Reads the number of partitions, and returns whether it has changed. A consumer that keeps its `Queue` needs this
    /// now and then: no refusal tells it of added partitions.
    ///
    /// # Errors
    /// Those of `ShowQueue`.
    pub async fn refresh(&self, node: &dyn Call) -> Result<bool, Error> {
        let count = partition_count(node, &self.name).await?;
        Ok(self.partitions.swap(count, Relaxed) != count)
    }

    /// Runs an attempt with the known number of partitions, and again while the cluster's refusal yields another
    /// number.
    pub(super) async fn with_count<T, F>(&self, node: &dyn Call, attempt: impl Fn(u32) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut restarts = 0..RESTARTS_MAX;
        loop {
            let used = self.partitions.load(Relaxed);
            let error = match attempt(used).await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let count = match error.code {
                // After the refusal of a partition, the queue itself either accepts the command or tells the number.
                ErrorCode::QueuePartitioned => count_in_refusal(&error).unwrap_or(1),
                // A partition that was removed is not declared any more.
                ErrorCode::NoSuchQueue => 1,
                // The node compares the groups of a command's names before it asks the queue. A partition may be in the
                // right one.
                ErrorCode::NotColocated => partition_count(node, &self.name).await.unwrap_or(used),
                _ => used,
            };
            if count == used || restarts.next().is_none() {
                return Err(error);
            }
            self.partitions.store(count, Relaxed);
        }
    }

    /// Executes steps whose message is for this queue. `form` makes the request: [`plain`], or `Request::from`.
    ///
    /// # Errors
    /// Those of the request.
    pub async fn send(
        &self,
        node: &dyn Call,
        steps: &Transact,
        form: fn(Transact) -> Request,
    ) -> Result<Executed, Error> {
        let attempt = move |count: u32| {
            let (steps, partition) = self.address(steps.clone(), count);
            async move { executed(node.call(form(steps)).await?, partition) }
        };
        self.with_count(node, attempt).await
    }

    /// Sends a job to this queue. A plain message without headers is an `Enqueue`, and anything else a [`SendJob`].
    ///
    /// # Errors
    /// Those of `Submit`.
    pub async fn submit(&self, node: &dyn Call, job: &Submit) -> Result<Sent, Error> {
        if !job.is_plain() || !job.headers.is_empty() || job.if_delivery.is_some() {
            return self.send_job(node, &SendJob::new(job.clone())).await;
        }
        let done = self.send(node, &Transact::enqueue(job.enqueue.clone(), Vec::new()), plain).await?;
        let (Enqueued { id, duplicate, reached }, partition) = (done.enqueued()?, done.partition);
        let submitted = Submitted { id, duplicate, ..Submitted::default() };
        Ok(Sent { queue: self.name_of(partition), partition, submitted, reached })
    }

    /// Sends a job with the options of [`SendJob`] to this queue.
    ///
    /// # Errors
    /// Those of `SendJob`.
    pub async fn send_job(&self, node: &dyn Call, send: &SendJob) -> Result<Sent, Error> {
        let attempt = move |count: u32| {
            let partition = self.choose(send.partition_key(), count);
            let queue = self.name_of(partition);
            let mut send = send.clone();
            send.job.enqueue.queue.clone_from(&queue);
            async move {
                let sent = ask(node, send).await?;
                Ok(Sent { queue, partition, submitted: sent.job, reached: sent.reached })
            }
        };
        self.with_count(node, attempt).await
    }

    /// The partition for a text as that of [`Submit::partition_key`], if there are several.
    pub(super) fn choose(&self, key: Option<&str>, count: u32) -> Option<u32> {
        (count > 1).then(|| match key {
            // Partition 0 is in the group of the queue's own name, like the other names.
            Some("") => 0,
            Some(key) => partition_of(key, count),
            None => self.next_to.fetch_add(1, Relaxed) % count,
        })
    }

    pub(super) fn name_of(&self, partition: Option<u32>) -> String {
        partition.map_or_else(|| self.name.clone(), |number| partition_name(&self.name, number))
    }

    /// Addresses the message among these steps to its partition.
    fn address(&self, mut steps: Transact, count: u32) -> (Transact, Option<u32>) {
        let Transact { if_delivery, ack, enqueue, headers: _, lock, fence, write } = &mut steps;
        let Some(enqueue) = enqueue else { return (steps, None) };
        let has_condition = if_delivery.is_some() || enqueue.if_token.is_some();
        let has_other_steps = ack.is_some() || lock.is_some() || fence.is_some() || write.is_some();
        // A duplicate has to reach the partition of the first message.
        let key =
            enqueue.options.iter().flat_map(|options| [&options.key, &options.dedup_id]).find(|it| !it.is_empty());
        let number = self.choose(key.map(String::as_str).or((has_condition || has_other_steps).then_some("")), count);
        enqueue.queue = self.name_of(number);
        (steps, number)
    }

    /// Takes messages from one partition. Asks them in turn, starting with another one each time, and then waits at all
    /// for up to `dequeue.wait_ms`. Ignores `dequeue.queue`.
    ///
    /// Nothing is awaited once there are messages, so a caller that is dropped cannot lose them in between.
    ///
    /// # Errors
    /// Those of `Dequeue`.
    pub async fn receive(&self, node: &dyn Call, dequeue: &Dequeue) -> Result<Received, Error> {
        let taken = self.with_count(node, move |count: u32| take(node, self.in_turn(count), dequeue)).await?;
        let (queue, deliveries) = taken.unwrap_or_else(|| (self.name.clone(), Vec::new()));
        let partition = partition(&queue).filter(|_| queue != self.name).map(|(_, number)| number);
        Ok(Received { queue, partition, deliveries })
    }

    /// Acknowledges the oldest delivery with this body, in the first partition that has one.
    ///
    /// # Errors
    /// Those of `Ack`.
    pub async fn ack_body(&self, node: &dyn Call, body: &Bytes) -> Result<Acked, Error> {
        let attempt = move |count: u32| async move {
            let mut queues = self.in_turn(count);
            loop {
                let queue = queues.pop().unwrap_or_default();
                match ask(node, Ack { queue, which: AckWhich::Body(body.clone()), if_token: None }).await {
                    Err(error) if error.code == ErrorCode::NotInFlight && !queues.is_empty() => {}
                    result => return result,
                }
            }
        };
        self.with_count(node, attempt).await
    }

    fn in_turn(&self, count: u32) -> Vec<String> {
        let mut names = self.names_of(count);
        names.rotate_left((self.next_from.fetch_add(1, Relaxed) % count) as usize);
        names
    }
}

async fn take(node: &dyn Call, queues: Vec<String>, dequeue: &Dequeue) -> Result<Option<Taken>, Error> {
    // Waiting at several partitions that all have messages would take too many.
    for queue in queues.iter().filter(|_| queues.len() > 1 || dequeue.wait_ms == 0) {
        let at_once = Dequeue { queue: queue.clone(), wait_ms: 0, ..dequeue.clone() };
        let deliveries = ask(node, at_once).await?.deliveries;
        if !deliveries.is_empty() {
            return Ok(Some((queue.clone(), deliveries)));
        }
    }
    if dequeue.wait_ms == 0 { Ok(None) } else { node.first_deliveries(queues, dequeue.clone()).await }
}

/// Executes any steps. A message among them goes to its partition, as with [`Queue::send`].
///
/// # Errors
/// Those of the request.
pub async fn execute(node: &dyn Call, steps: Transact, form: fn(Transact) -> Request) -> Result<Executed, Error> {
    match &steps.enqueue {
        Some(enqueue) => Queue::new(enqueue.queue.as_str()).send(node, &steps, form).await,
        None => executed(node.call(form(steps)).await?, None),
    }
}

/// The request for a transaction of one step: a plain command if one says the same. A transaction always writes
/// through.
pub fn plain(step: Transact) -> Request {
    match step {
        step if step.if_delivery.is_some() || !step.headers.is_empty() => step.into(),
        Transact { enqueue: Some(enqueue), ack: None, lock: None, fence: None, write: None, .. } => (*enqueue).into(),
        Transact { fence: Some(fence), ack: None, lock: None, enqueue: None, write: None, .. } => fence.into(),
        Transact { write: Some(write), ack: None, lock: None, enqueue: None, fence: None, .. } => match *write {
            CacheWrite::Put(put) => put.into(),
            CacheWrite::Delete(delete) => delete.into(),
            CacheWrite::Add(add) => add.into(),
        },
        step => step.into(),
    }
}

fn executed(response: Response, partition: Option<u32>) -> Result<Executed, Error> {
    let mut steps = Transacted::default();
    match response {
        Response::Transact(all) => steps = all,
        Response::Enqueue(enqueued) => steps.enqueued = Some(enqueued),
        Response::Fence(fenced) => steps.fenced = Some(fenced),
        Response::Put(written) | Response::Delete(written) => steps.version = Some(written.version),
        Response::Add(added) => (steps.version, steps.sum) = (Some(added.version), Some(added.sum)),
        other => return Err(mismatch(&other)),
    }
    Ok(Executed { steps, partition })
}

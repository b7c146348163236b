//! Sends and acknowledges many messages with few commands.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use super::{Call, Queue, Received, Sent, answer, ask};
use crate::command::{Request, Response};
use crate::error::{Error, ErrorCode};
use crate::limits::{BATCH_MAX, ENQUEUE_BATCH_BYTES_MAX};
use crate::lock::IfToken;
use crate::queue::{
    AckAndDequeue, AckBatch, BatchMessage, Dequeue, EnqueueBatch, IfQueue, QueueReceipt, Submit, Submitted,
};
use crate::small_code::SharedSort;

/// Deliveries to acknowledge, each with the name of its queue or partition.
#[derive(Clone, Debug, Default)]
pub struct Acks {
    /// Any number.
    pub deliveries: Vec<QueueReceipt>,
    /// Removes all messages or none. They must be at most [`BATCH_MAX`], of one queue or partition.
    pub atomic: bool,
    /// The lock grant that must be active, if any.
    pub if_token: Option<IfToken>,
}

/// The result of each item of a batch, in their order.
pub type Each<T> = Vec<Result<T, Error>>;

/// The messages that one command sends.
#[derive(Default)]
struct Part {
    partition: Option<u32>,
    /// Their positions in the whole batch.
    indexes: Vec<usize>,
    bytes: usize,
}

/// Whether a batch of so many messages and bytes has room for one more message.
pub(crate) fn has_room(messages: usize, bytes: usize, more_bytes: usize) -> bool {
    messages < BATCH_MAX as usize && bytes + more_bytes <= ENQUEUE_BATCH_BYTES_MAX
}

/// The deduplication id of a batch counts positions in one command. A batch that needs several, or is atomic, gets an id
/// in each message instead.
fn divisible(batch: &EnqueueBatch, partitions: u32) -> Result<Cow<'_, EnqueueBatch>, Error> {
    let fits_one_command = || {
        let bytes = batch.messages.iter().map(BatchMessage::payload_bytes).sum();
        partitions <= 1 && has_room(batch.messages.len().saturating_sub(1), 0, bytes)
    };
    let mut batch = Cow::Borrowed(batch);
    if !batch.dedup_id.is_empty() && (batch.atomic || !fits_one_command()) {
        batch.to_mut().spread_dedup_id()?;
    }
    Ok(batch)
}

impl Queue {
    /// Sends any number of messages in their order, and returns the result of each. Ignores `batch.queue`. An atomic
    /// batch is one command, so its messages go to one partition.
    ///
    /// # Errors
    /// That of the first message, if it is refused and no other is stored: the first command finds out the number of
    /// partitions and whether the client may send. `NotColocated` if the keys of an atomic batch belong to several
    /// partitions.
    pub async fn send_batch(&self, node: &dyn Call, batch: &EnqueueBatch) -> Result<Each<Sent>, Error> {
        let attempt = move |count: u32| async move {
            let batch = divisible(batch, count)?;
            let parts = self.split(&batch, count)?;
            let Some(first) = parts.first() else { return Ok((batch, parts, Vec::new())) };
            let results = self.results(first, node.call(self.request(&batch, first)).await?)?;
            let is_stored = |result: &Result<Sent, Error>| result.as_ref().is_ok_and(|it| !it.submitted.duplicate);
            match results.first() {
                Some(Err(error)) if !results.iter().any(is_stored) => Err(error.clone()),
                _ => Ok((batch, parts, results)),
            }
        };
        let (batch, parts, mut results) = self.with_count(node, attempt).await?;
        let answers = node.call_all(parts.iter().skip(1).map(|part| self.request(&batch, part)).collect()).await;
        for (part, answer) in parts.iter().skip(1).zip(answers) {
            let of_part = answer.and_then(|response| self.results(part, response));
            results.extend(of_part.unwrap_or_else(|error| vec![Err(error); part.indexes.len()]));
        }
        Ok(in_order(parts.iter().flat_map(|part| &part.indexes), results))
    }

    /// As [`Queue::submit`], but only if the queue is declared.
    ///
    /// # Errors
    /// `NoSuchQueue`; those of `Submit`.
    pub async fn submit_if_declared(&self, node: &dyn Call, job: &Submit) -> Result<Sent, Error> {
        job.check()?;
        let batch = EnqueueBatch {
            if_token: job.enqueue.if_token.clone(),
            if_delivery: job.if_delivery.clone(),
            if_queue: Some(IfQueue::Declared),
            ..EnqueueBatch::new(&self.name, [job.clone().into()])
        };
        self.send_batch(node, &batch).await?.pop().expect("each message has a result")
    }

    /// Divides the messages among commands. Those of one partition keep their order.
    fn split(&self, batch: &EnqueueBatch, count: u32) -> Result<Vec<Part>, Error> {
        let partition_of = |message: &BatchMessage| {
            let job = (count > 1).then(|| batch.single(message.clone()))?;
            self.choose(Some(job.partition_key()?), count)
        };
        if batch.atomic {
            let mut bound = batch.messages.iter().filter_map(partition_of);
            let partition = bound.next().or_else(|| self.choose(None, count));
            if bound.any(|other| Some(other) != partition) {
                let why = "the keys of this atomic batch belong to several partitions: send a batch for each key";
                return Err(Error::new(ErrorCode::NotColocated, why));
            }
            return Ok(vec![Part { partition, indexes: (0..batch.messages.len()).collect(), bytes: 0 }]);
        }
        let (mut parts, mut newest) = (Vec::<Part>::new(), BTreeMap::new());
        for (index, message) in batch.messages.iter().enumerate() {
            let partition = partition_of(message).or_else(|| self.choose(None, count));
            let bytes = message.payload_bytes();
            let fits = |at: &usize| has_room(parts[*at].indexes.len(), parts[*at].bytes, bytes);
            let at = newest.get(&partition).copied().filter(fits).unwrap_or(parts.len());
            if at == parts.len() {
                parts.push(Part { partition, ..Part::default() });
                newest.insert(partition, at);
            }
            parts[at].indexes.push(index);
            parts[at].bytes += bytes;
        }
        Ok(parts)
    }

    fn request(&self, batch: &EnqueueBatch, part: &Part) -> Request {
        let EnqueueBatch { queue: _, messages, atomic, if_token, if_delivery, if_queue, dedup_id } = batch;
        let batch = EnqueueBatch {
            dedup_id: dedup_id.clone(),
            if_queue: *if_queue,
            queue: self.name_of(part.partition),
            messages: part.indexes.iter().map(|index| messages[*index].clone()).collect(),
            atomic: *atomic,
            if_token: if_token.clone(),
            if_delivery: if_delivery.clone(),
        };
        batch.into()
    }

    fn results(&self, part: &Part, response: Response) -> Result<Each<Sent>, Error> {
        let stored = answer::<EnqueueBatch>(response)?;
        let sent = |submitted: Submitted| Sent {
            queue: self.name_of(part.partition),
            partition: part.partition,
            submitted,
            reached: stored.reached.filter(|_| !submitted.duplicate),
        };
        Ok(stored.results(part.indexes.len()).into_iter().map(|result| result.map(sent)).collect())
    }

    /// Acknowledges deliveries, and takes the next messages as [`Queue::receive`] does. For a queue without partitions
    /// whose next messages are ready, that is one command.
    ///
    /// # Errors
    /// Those of [`ack_all`]. Once deliveries are acknowledged, a failure to receive gives no messages instead of an
    /// error, which would hide the results.
    pub async fn ack_and_receive(
        &self,
        node: &dyn Call,
        acks: &Acks,
        dequeue: &Dequeue,
    ) -> Result<(Each<()>, Received), Error> {
        let dequeue = &Dequeue { queue: self.name.clone(), ..dequeue.clone() };
        dequeue.check()?;
        let mut received = Received { queue: self.name.clone(), partition: None, deliveries: Vec::new() };
        let results = match &mut batches(acks)?[..] {
            [] => return Ok((Vec::new(), self.receive(node, dequeue).await?)),
            // Taking from the partition of the receipts each time would starve the other partitions.
            [(indexes, ack)] if ack.queue == self.name && self.partitions.load(Relaxed) == 1 => {
                let step =
                    AckAndDequeue { ack: std::mem::take(ack), dequeue: Dequeue { wait_ms: 0, ..dequeue.clone() } };
                let done = ask(node, step).await?;
                received.deliveries = done.deliveries;
                if !received.deliveries.is_empty() || dequeue.wait_ms == 0 {
                    return Ok((done.acked.results(indexes.len()), received));
                }
                done.acked.results(indexes.len())
            }
            _ => ack_all(node, acks).await?,
        };
        Ok((results, self.receive(node, dequeue).await.unwrap_or(received)))
    }
}

/// Acknowledges deliveries with one command for each queue or partition, and returns the result of each.
///
/// # Errors
/// That of the commands, if all fail alike; `NotColocated` if an atomic batch has several partitions.
pub async fn ack_all(node: &dyn Call, acks: &Acks) -> Result<Each<()>, Error> {
    let (indexes, batches): (Vec<_>, Vec<_>) = batches(acks)?.into_iter().unzip();
    let answers = node.call_all(batches.into_iter().map(Request::from).collect()).await;
    if let Some(Err(first)) = answers.first()
        && answers.iter().all(|answer| answer.as_ref().is_err_and(|error| error.code == first.code))
    {
        return Err(first.clone());
    }
    let results =
        indexes.iter().zip(answers).flat_map(|(indexes, answer)| match answer.and_then(super::answer::<AckBatch>) {
            Ok(acked) => acked.results(indexes.len()),
            Err(error) => vec![Err(error); indexes.len()],
        });
    Ok(in_order(indexes.iter().flatten(), results))
}

/// The commands for these deliveries, each with the positions of its receipts.
fn batches(Acks { deliveries, atomic, if_token }: &Acks) -> Result<Vec<(Vec<usize>, AckBatch)>, Error> {
    let mut queues = BTreeMap::<&str, Vec<usize>>::new();
    for (index, delivery) in deliveries.iter().enumerate() {
        queues.entry(&delivery.queue).or_default().push(index);
    }
    if *atomic && queues.len() > 1 {
        let why = "the receipts of this atomic batch belong to several partitions: send a batch for each";
        return Err(Error::new(ErrorCode::NotColocated, why));
    }
    let count_max = if *atomic { usize::MAX } else { BATCH_MAX as usize };
    let batch = |queue: &str, indexes: &[usize]| {
        let receipts = indexes.iter().map(|index| deliveries[*index].receipt).collect();
        (
            indexes.to_vec(),
            AckBatch { queue: queue.to_owned(), receipts, atomic: *atomic, if_token: if_token.clone(), in_time: false },
        )
    };
    Ok(queues.iter().flat_map(|(queue, indexes)| indexes.chunks(count_max).map(|part| batch(queue, part))).collect())
}

/// Sorts results by their positions.
fn in_order<'a, T>(indexes: impl Iterator<Item = &'a usize>, results: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut indexed: Vec<_> = indexes.zip(results).collect();
    indexed.shared_sort_by_key(|(index, _)| **index);
    indexed.into_iter().map(|(_, result)| result).collect()
}

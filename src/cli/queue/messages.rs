//! Sends, receives and finishes messages.
//!
//! # Partitions
//! A queue that was declared with partitions is a name for the queues `NAME#0`, `NAME#1` and so on. `push` chooses one of
//! them as REST does, and `pull` takes from any. Ids and tokens are those of one partition, so its receipts name it: `a-c#1` is a
//! delivery of `NAME#1`.
//!
//! # Readers that go away
//! In `trine queue pull --ack ... | head -n 1`, nobody reads the second message. So `pull` prints one message after
//! another, acknowledges only what was read, and returns the rest.

use std::time::Duration;

use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;
use serde_json::{Map, Value, json};
use trine_protocol::client::{Client, Partitioned};
use trine_protocol::placement::{partition, partition_name};
use trine_protocol::queue::{AckWhich, Acked, Delivery, Dequeue, Enqueue, Header, Receipt, Transact};
use trine_protocol::{Error, ErrorCode};

use crate::cli::client::{ClientArgs, text_member};
use crate::cli::delivery::{IfDelivery, headers_json};
use crate::cli::{Exit, Failure, has_reader, print_to_reader, shown_body};
use crate::printable::escaped;
use crate::rest::receipt;

/// Longest time that a reader gets to read a message. After that, the message counts as read, because a slow reader
/// would otherwise get it a second time.
const READ_MS_MAX: u64 = 100;

/// A delivery that a person or a script names.
pub(in crate::cli) struct Named {
    /// The queue, or the partition of it.
    pub(in crate::cli) queue: String,
    pub(in crate::cli) receipt: Receipt,
}

impl Named {
    /// Reads the receipt that `pull` printed for a message of a queue.
    pub(in crate::cli) fn read(queue: &str, text: &str) -> Result<Self, Failure> {
        let wrong = || Failure::new(Exit::Usage, format!("'{text}' is not a receipt"));
        let (receipt, queue) = match text.split_once('#') {
            Some((receipt, number)) => {
                let name = format!("{queue}#{number}");
                partition(&name).filter(|(whole, _)| *whole == queue).ok_or_else(wrong)?;
                (receipt, name)
            }
            None => (text, queue.to_owned()),
        };
        let (id, token) = receipt::read(receipt).ok_or_else(wrong)?;
        Ok(Self { queue, receipt: Receipt { id, token } })
    }
}

/// The names of the partitions, starting with a random one, so that commands that run one after the other take turns.
async fn partitions(client: &Client, queue: &str) -> Result<Vec<String>, Failure> {
    let mut names = client.partitioned(queue).await?.names();
    let random = getrandom::u32().unwrap_or_default() as usize;
    let first = random % names.len().max(1);
    names.rotate_left(first);
    Ok(names)
}

fn is_partitioned<T>(answer: &Result<T, Error>) -> bool {
    answer.as_ref().is_err_and(|error| error.code == ErrorCode::QueuePartitioned)
}

pub(super) async fn push(
    enqueue: Enqueue,
    headers: &[Header],
    if_delivery: &IfDelivery,
    client: &ClientArgs,
) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let mut queue = enqueue.queue.clone();
    let mut step = Transact { if_delivery: if_delivery.named(), ..Transact::enqueue(enqueue, headers.to_vec()) };
    let mut answer = if_delivery.run(&connected, step.clone()).await;
    let count = super::partitions::of_refused(&connected, &queue, &answer).await;
    if let Some(number) = count.and_then(|count| super::partitions::place(&mut step, count)) {
        queue = partition_name(&queue, number);
        answer = if_delivery.run(&connected, step).await;
    }
    let Some(enqueued) = answer?.enqueued else {
        return Err(Failure::new(Exit::Failed, "the node answered a different request"));
    };
    let status = if enqueued.duplicate { "duplicate" } else { "enqueued" };
    let mut json = json!({ "status": status, "queue": queue, "id": enqueued.id });
    if let (Some(reached), Value::Object(object)) = (enqueued.reached, &mut json) {
        object.insert("replicas".into(), reached.replicas.into());
        object.insert("flushed".into(), reached.flushed.into());
    }
    client.answer(enqueued.id.to_string(), &json)
}

pub(super) async fn pull(dequeue: Dequeue, ack: bool, client: &ClientArgs) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let named = dequeue.queue.clone();
    let (queue, deliveries, partitioned) = receive(&connected, dequeue).await?;
    if deliveries.is_empty() {
        return Err(Failure::new(Exit::Nothing, format!("no message in queue '{named}' is ready")));
    }
    let partition = partition(&queue).filter(|_| queue != named).map(|(_, number)| number);
    let hand_out = async {
        for (place, delivery) in deliveries.iter().enumerate() {
            let printed = print_to_reader(&line(delivery, partition, client.json, ack));
            if !matches!(printed, Ok(true)) || !was_read().await {
                // Somebody may have read a part of this one, so it counts as delivered.
                nack_unread(&connected, &queue, &deliveries[place..=place]).await;
                give_back(&connected, &queue, &deliveries[place + 1..]).await;
                printed?;
                break;
            }
            if ack && let Err(error) = connected.ack(queue.as_str(), delivery).await {
                give_back(&connected, &queue, &deliveries[place + 1..]).await;
                return Err(error.into());
            }
        }
        Ok::<Exit, Failure>(Exit::Done)
    };
    let exit = hand_out.await;
    if let Some(partitioned) = partitioned {
        partitioned.settle().await;
    }
    exit
}

/// Returns deliveries that nobody has seen, as if they had not happened. Should that fail, the messages come back after
/// their visibility timeout.
async fn give_back(client: &Client, queue: &str, unseen: &[Delivery]) {
    if unseen.is_empty() {
        return;
    }
    let answer = client.give_back(queue, unseen.iter().map(Delivery::receipt).collect()).await;
    // A cluster that still has an older node can only count them.
    if answer.is_err_and(|error| matches!(error.code, ErrorCode::UnknownCommand | ErrorCode::InvalidArgument)) {
        nack_unread(client, queue, unseen).await;
    }
}

async fn nack_unread(client: &Client, queue: &str, unread: &[Delivery]) {
    for delivery in unread {
        drop(client.nack(queue, delivery, Some(0), "nobody read the output of `pull`").await);
    }
}

/// Takes messages, and returns them with the queue or partition that they are from. If it has waited at several, the last value has to
/// settle before this program ends.
async fn receive(client: &Client, dequeue: Dequeue) -> Result<(String, Vec<Delivery>, Option<Partitioned>), Failure> {
    let queue = dequeue.queue.clone();
    let answer = client.dequeue_with(dequeue.clone()).await;
    if !is_partitioned(&answer) {
        return Ok((queue, answer?.deliveries, None));
    }
    for queue in partitions(client, &queue).await? {
        let at_once = Dequeue { queue: queue.clone(), wait_ms: 0, ..dequeue.clone() };
        let deliveries = client.dequeue_with(at_once).await?.deliveries;
        if !deliveries.is_empty() {
            return Ok((queue, deliveries, None));
        }
    }
    if dequeue.wait_ms == 0 {
        return Ok((queue, Vec::new(), None));
    }
    let partitioned = client.partitioned(queue.as_str()).await?;
    let (queue, deliveries) = partitioned.dequeue(dequeue).await?.unwrap_or((queue, Vec::new()));
    Ok((queue, deliveries, Some(partitioned)))
}

/// Whether somebody has read what was written to standard output, or may still read it.
async fn was_read() -> bool {
    let out = std::io::stdout();
    let is_pipe = fstat(&out).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
    for _ in 0..READ_MS_MAX {
        // A reader may take everything and leave, so an empty pipe counts more than an absent reader.
        if is_pipe && ioctl_fionread(&out) == Ok(0) {
            return true;
        }
        if !has_reader() {
            return false;
        }
        if !is_pipe {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    true
}

fn line(delivery: &Delivery, partition: Option<u32>, json: bool, ack: bool) -> Vec<u8> {
    let partition = partition.map(|number| format!("#{number}")).unwrap_or_default();
    let receipt = receipt::write(delivery.id, delivery.token) + &partition;
    if json {
        let mut object = Map::from_iter([text_member("message", &delivery.body)]);
        object.insert("id".into(), delivery.id.into());
        object.insert("receipt".into(), receipt.into());
        object.insert("deliveries".into(), delivery.deliveries.into());
        if !delivery.headers().is_empty() {
            object.insert("headers".into(), headers_json(delivery.headers()));
        }
        return format!("{}\n", Value::Object(object)).into_bytes();
    }
    let receipt = if ack { String::new() } else { format!("{receipt}\t") };
    [receipt.as_bytes(), &shown_body(&delivery.body, escaped), b"\n"].concat()
}

/// Acknowledges the oldest delivery of a message with this text.
pub(super) async fn ack_text(client: &Client, queue: &str, text: bytes::Bytes) -> Result<Acked, Failure> {
    let answer = client.ack(queue, AckWhich::Body(text.clone())).await;
    if !is_partitioned(&answer) {
        return Ok(answer?);
    }
    let mut answer = answer;
    for partition in partitions(client, queue).await? {
        answer = client.ack(partition.as_str(), AckWhich::Body(text.clone())).await;
        if !answer.as_ref().is_err_and(|error| error.code == ErrorCode::NotInFlight) {
            break;
        }
    }
    Ok(answer?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_names_its_partition() {
        let delivery = Delivery { id: 10, token: 12, ..Delivery::default() };
        assert_eq!(line(&delivery, None, false, false), b"a-c\t\n");
        assert_eq!(line(&delivery, Some(2), false, false), b"a-c#2\t\n");
        let Ok(named) = Named::read("clicks", "a-c#2") else { panic!("a receipt") };
        assert_eq!((named.queue.as_str(), named.receipt), ("clicks#2", Receipt { id: 10, token: 12 }));
        for wrong in ["", "a-c#", "a-c#x", "#1", "a-c#-1", "a-c#1#1"] {
            assert!(Named::read("clicks", wrong).is_err(), "{wrong}");
        }
    }
}

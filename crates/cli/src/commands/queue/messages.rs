//! Sends, receives and finishes messages.
//!
//! # Readers that go away
//! In `trine queue pull --ack ... | head -n 1`, the second message has no reader. So `pull` prints one message after
//! another, acknowledges only what was read, and returns the rest.

use std::os::fd::AsFd;
use std::time::Duration;

use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;
use serde_json::json;
use trine_http::receipt;
use trine_platform::has_queued_output;
use trine_protocol::operations::{Queue, Received};
use trine_protocol::queue::{Delivery, Dequeue, QueueReceipt, Submit};

use crate::commands::delivery::headers_json;
use crate::terminal::client::{ClientArgs, merged, with_text};
use crate::terminal::{Exit, Failure, has_lost_output, has_reader, print_data, print_error, shown_body};

use super::jobs::{sent_id, sent_json};

/// Longest time that a reader gets to read a message. After that, the message counts as read, because a slow reader
/// would otherwise get it a second time.
const READ_MS_MAX: u64 = 100;

/// The reason in the history of a message that `pull` returns.
const UNREAD: &str = "nobody read the output of `pull`";

/// Reads the receipt that `pull` printed for a message of a queue.
pub(super) fn read_receipt(queue: &str, text: &str) -> Result<QueueReceipt, Failure> {
    receipt::read_in(queue, text).ok_or_else(|| Failure::usage(format!("'{text}' is not a receipt")))
}

pub(super) async fn push(job: Submit, if_declared: bool, client: &ClientArgs) -> Result<Exit, Failure> {
    let is_plain = job.is_plain();
    let replaces = job.unique.as_ref().is_some_and(|unique| unique.replace);
    let (connected, queue) = (client.connect().await?, Queue::new(job.enqueue.queue.as_str()));
    let sent = match if_declared {
        true => queue.submit_if_declared(&connected, &job).await?,
        false => queue.submit(&connected, &job).await?,
    };
    if replaces && sent.submitted.duplicate {
        let why = if sent.submitted.running { "is running" } else { "cannot be replaced" };
        print_error(&format!("nothing was sent, because job {} {why}", sent_id(&sent)));
    }
    // Scripts read the id of a plain message as a number, also if its queue has partitions.
    client.answer(if is_plain { sent.submitted.id.to_string() } else { sent_id(&sent) }, &sent_json(&sent))
}

pub(super) async fn pull(dequeue: Dequeue, ack: bool, client: &ClientArgs) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let named = Queue::new(dequeue.queue.as_str());
    let Received { queue, partition, deliveries } = named.receive(&connected, &dequeue).await?;
    if deliveries.is_empty() {
        return Err(Failure::new(Exit::Nothing, format!("no message in queue '{queue}' is ready")));
    }
    let hand_out = async {
        for (index, delivery) in deliveries.iter().enumerate() {
            let printed = print_data(&line(delivery, partition, client.json, ack), client.json);
            if !matches!(printed, Ok(true)) || !was_read().await {
                // The reader may have a part of this message, so the delivery counts.
                drop(connected.nack(queue.as_str(), delivery, Some(0), UNREAD).await);
                connected.return_unseen(&queue, &deliveries[index + 1..], UNREAD).await;
                printed?;
                break;
            }
            if ack && let Err(error) = connected.ack(queue.as_str(), delivery).await {
                connected.return_unseen(&queue, &deliveries[index + 1..], UNREAD).await;
                return Err(error.into());
            }
        }
        Ok::<Exit, Failure>(Exit::Done)
    };
    let exit = hand_out.await;
    connected.settle().await;
    exit
}

/// Whether the reader of standard output has read all output, or may still read it.
async fn was_read() -> bool {
    let out = std::io::stdout();
    match fstat(&out).map(|stat| FileType::from_raw_mode(stat.st_mode)) {
        Ok(FileType::Fifo) => wait_for_reader(has_reader, || ioctl_fionread(&out) == Ok(0)).await,
        // Node.js and ksh connect their children by sockets. Unlike a pipe, a socket drops what is unread when it closes.
        Ok(FileType::Socket) => {
            let is_empty = || has_queued_output(out.as_fd()) == Some(false) && !has_lost_output(&out);
            wait_for_reader(has_reader, is_empty).await
        }
        _ => has_reader(),
    }
}

async fn wait_for_reader(has_reader: impl Fn() -> bool, is_empty: impl Fn() -> bool) -> bool {
    for _ in 0..READ_MS_MAX {
        // The reader is checked before the pipe. In the other order, it could read everything and leave between the two
        // checks, and its message would count as unread.
        let has_left = !has_reader();
        if is_empty() {
            return true;
        }
        if has_left {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    true
}

fn line(delivery: &Delivery, partition: Option<u32>, json: bool, ack: bool) -> Vec<u8> {
    let receipt = receipt::write_in(partition, delivery);
    if json {
        let about = json!({ "id": delivery.id, "receipt": receipt, "deliveries": delivery.deliveries });
        let mut object = merged(with_text(json!({}), "message", &delivery.body), about);
        if !delivery.headers().is_empty() {
            object["headers"] = headers_json(delivery.headers());
        }
        return format!("{object}\n").into_bytes();
    }
    let receipt = if ack { String::new() } else { format!("{receipt}\t") };
    [receipt.as_bytes(), &shown_body(&delivery.body), b"\n"].concat()
}

#[cfg(test)]
mod tests {
    use trine_protocol::queue::Receipt;

    use super::*;

    #[tokio::test]
    async fn a_reader_may_take_everything_and_leave_between_any_two_checks() {
        for checks_before in 0..5 {
            let checks = std::cell::Cell::new(0);
            let is_done = || checks.replace(checks.get() + 1) >= checks_before;
            assert!(wait_for_reader(|| !is_done(), is_done).await, "after {checks_before} checks");
        }
        assert!(!wait_for_reader(|| false, || false).await);
    }

    #[test]
    fn a_closed_socket_has_lost_output_only_if_some_was_unread() {
        use std::io::{Read, Write};

        for (bytes_read, is_lost) in [(3, false), (2, true)] {
            let (mut out, mut reader) = std::os::unix::net::UnixStream::pair().unwrap();
            out.write_all(b"ada").unwrap();
            reader.read_exact(&mut vec![0; bytes_read]).unwrap();
            drop(reader);
            // A process that another test starts may hold the socket for a moment.
            let mut closed = [rustix::event::PollFd::new(&out, rustix::event::PollFlags::empty())];
            rustix::io::retry_on_intr(|| rustix::event::poll(&mut closed, None)).unwrap();
            assert_eq!(has_lost_output(&out), is_lost);
        }
    }

    #[test]
    fn a_receipt_names_its_partition() {
        let delivery = Delivery { id: 10, token: 12, ..Delivery::default() };
        assert_eq!(line(&delivery, None, false, false), b"a-c\t\n");
        assert_eq!(line(&delivery, Some(2), false, false), b"a-c#2\t\n");
        let Ok(named) = read_receipt("clicks", "a-c#2") else { panic!("a receipt") };
        assert_eq!((named.queue.as_str(), named.receipt), ("clicks#2", Receipt { id: 10, token: 12 }));
        for wrong in ["", "a-c#", "a-c#x", "#1", "a-c#-1", "a-c#1#1"] {
            assert!(read_receipt("clicks", wrong).is_err(), "{wrong}");
        }
    }
}

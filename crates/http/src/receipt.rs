//! Receipts name a delivery as one opaque string.
//!
//! A delivery is identified by its id and token; see [`trine_protocol::queue::Delivery`]. As a JSON number, the token
//! would lose bits in programs that have only doubles.

use trine_protocol::placement::{partition, partition_name};
use trine_protocol::queue::{Delivery, QueueReceipt, Receipt};

/// The receipt of a delivery that was received by the name of its queue: `a-c#1` is from partition 1.
pub fn write_in(partition: Option<u32>, delivery: &Delivery) -> String {
    let receipt = write(delivery.id, delivery.token);
    partition.map(|number| partition_name(&receipt, number)).unwrap_or(receipt)
}

/// Reads a receipt of [`write_in`] for this queue; None if the receipt is invalid.
pub fn read_in(queue: &str, text: &str) -> Option<QueueReceipt> {
    let (text, queue) = match partition(text) {
        Some((text, number)) => (text, partition_name(queue, number)),
        None => (text, queue.to_owned()),
    };
    let (id, token) = read(text)?;
    Some(QueueReceipt { queue, receipt: Receipt { id, token } })
}

/// The receipt of a delivery.
pub fn write(id: u64, token: u64) -> String {
    format!("{id:x}-{token:x}")
}

/// Reads the id and token of a receipt; None if the receipt is invalid.
pub fn read(receipt: &str) -> Option<(u64, u64)> {
    let (id, token) = receipt.split_once('-')?;
    let delivery = (u64::from_str_radix(id, 16).ok()?, u64::from_str_radix(token, 16).ok()?);
    // Accept one spelling only: `+a-0b` would otherwise be read as `a-b`.
    (write(delivery.0, delivery.1) == receipt).then_some(delivery)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_it_wrote_and_nothing_else() {
        for (id, token) in [(0, 0), (1, 42), (u64::MAX, u64::MAX), (7, 1 << 48 | 9)] {
            assert_eq!(read(&write(id, token)), Some((id, token)));
        }
        for receipt in ["", "-", "1", "1-", "-1", "1-2-3", "01-2", "+1-2", "A-1", "g-1", "1-10000000000000000", "é-1"]
        {
            assert_eq!(read(receipt), None, "{receipt}");
        }
    }
}

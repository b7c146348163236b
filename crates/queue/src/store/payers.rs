//! Who pays for each message and each queue: see [`trine_primitives::ledger`].
//!
//! The sender pays for a message. The identity whose message or declaration created a queue pays for the queue until it
//! is gone. Both are kept apart from the messages and queues, so that those take no more memory without an access file.
//!
//! Messages are stored in *buckets* of 64 consecutive ids. For each bucket, every payer has a mask with one bit for each
//! of its messages there. Queues are created and removed here too, because that is when their payers change.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Table, Usage};
use trine_protocol::limits::HEADERS_BYTES_MAX;
use trine_protocol::queue::Header;
use trine_protocol::queue::is_temporary;
use trine_protocol::{Error, ErrorCode, Reason};

use super::Store;
use super::bitmap::{bit_of, bucket_of, ids_of};
use super::side_table::Row;
use super::stored::BucketPayers;
use super::table::Slot;
use super::tracked::Tracked;

/// The identities of the messages and queues that have one.
#[derive(Clone, Debug, Default)]
pub(super) struct Payers {
    pub(super) of_buckets: BTreeMap<u64, BucketPayers>,
    pub(super) of_queues: Tracked<Arc<str>, Identity>,
}

/// The size of a message's headers, if it exceeds [`HEADERS_BYTES_MAX`]. An answer has room for smaller headers beside
/// its bodies. Larger ones count like a body, both in an answer and in their sender's quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LargeHeaders(u32);

impl Row for LargeHeaders {
    const LETTER: u8 = b'h';
}

/// The bytes of these headers if they are large, otherwise 0.
pub(crate) fn large_header_bytes(headers: &[Header]) -> usize {
    let bytes = Header::bytes(headers);
    if bytes > HEADERS_BYTES_MAX { bytes } else { 0 }
}

impl Store {
    /// How full the tables of messages and queues are, and who pays for their entries.
    pub(crate) fn usage(&self) -> impl Iterator<Item = Usage> {
        let fills = [self.messages_fill(), self.bytes_fill(), self.queues_fill(), self.dedup.fill()];
        fills.into_iter().flat_map(|fill| self.ledger.usage(fill))
    }

    pub(super) fn messages_fill(&self) -> Fill {
        Table::Messages.at(self.messages.len(), self.capacity.messages_max)
    }

    /// Bodies are on disk, so the group has no limit for them. Only a quota from the access file applies.
    pub(super) fn bytes_fill(&self) -> Fill {
        Fill { table: Table::MessageBytes, used: self.gauges.bytes, max: u64::MAX }
    }

    fn queues_fill(&self) -> Fill {
        Table::Queues.at(self.queues.len(), self.capacity.queues_max)
    }

    pub(crate) fn check_room_for_messages(&self, count: usize, bytes: usize) -> Result<(), Error> {
        self.check_message_tables(count, bytes).map_err(|error| self.rules.with_reason(error, Reason::GroupFull))
    }

    #[inline]
    fn check_message_tables(&self, count: usize, bytes: usize) -> Result<(), Error> {
        self.ledger.check_or(self.messages_fill(), count, || {
            let message = format!("the group holds {} messages, as many as it may", self.capacity.messages_max);
            Error::new(ErrorCode::QueueFull, message)
        })?;
        self.ledger.check(self.bytes_fill(), bytes)?;
        if !self.excess.is_empty() {
            self.check_with_excess(self.messages_fill(), count)?;
            self.check_with_excess(self.bytes_fill(), bytes)?;
        }
        Ok(())
    }

    /// How many more messages and bytes the current entry may add.
    pub(crate) fn quotas_left(&self) -> (u64, u64) {
        let payer = self.ledger.payer();
        let left = |fill: Fill| {
            if payer.is_nobody() {
                return fill.max.saturating_sub(fill.used);
            }
            let own = self.ledger.of(fill.table, payer.identity());
            payer.quota(own, fill).saturating_sub(own)
        };
        (left(self.messages_fill()), left(self.bytes_fill()))
    }

    pub(crate) fn check_room_for_queue(&self) -> Result<(), Error> {
        self.ledger.check_or(self.queues_fill(), 1, || {
            let message = format!("the group has {} queues, as many as it may", self.capacity.queues_max);
            Error::new(ErrorCode::Overloaded, message)
        })
    }

    /// Charges a message that is in the table.
    pub(crate) fn charge_message(&mut self, id: Index, identity: Identity) {
        if identity.is_nobody() {
            return;
        }
        self.ledger.add(Table::Messages, &identity, 1);
        self.ledger.add(Table::MessageBytes, &identity, self.messages[id].bytes as usize);
        let payers = self.payers.of_buckets.entry(bucket_of(id)).or_insert_with(|| Vec::with_capacity(1));
        // The list is sorted, so that a restored replica writes the same record.
        match payers.binary_search_by(|(other, _)| other.cmp(&identity)) {
            Ok(position) => {
                let (_, bits) = &mut payers[position];
                *bits |= bit_of(id);
            }
            Err(position) => payers.insert(position, (identity, bit_of(id))),
        }
    }

    /// The identity that pays for a message.
    pub(crate) fn sender_of(&self, id: Index) -> Identity {
        let mut payers = self.payers.of_buckets.get(&bucket_of(id)).into_iter().flatten();
        payers.find(|(_, bits)| bits & bit_of(id) != 0).map(|(identity, _)| identity.clone()).unwrap_or_default()
    }

    /// Refunds a message with a body of this size that was removed, and its large headers.
    pub(crate) fn refund_message(&mut self, id: Index, body_bytes: u32) {
        let header_bytes = self.large_headers.remove(&id).map_or(0, |LargeHeaders(bytes)| bytes);
        let Some(payers) = self.payers.of_buckets.get_mut(&bucket_of(id)) else { return };
        let Some((identity, bits)) = payers.iter_mut().find(|(_, bits)| bits & bit_of(id) != 0) else { return };
        self.ledger.remove(Table::Messages, identity, 1);
        self.ledger.remove(Table::MessageBytes, identity, body_bytes as usize + header_bytes as usize);
        *bits &= !bit_of(id);
        payers.retain(|(_, bits)| *bits != 0);
        if payers.is_empty() {
            self.payers.of_buckets.remove(&bucket_of(id));
        }
    }

    /// Charges the large headers of a message that was just stored.
    pub(crate) fn charge_headers(&mut self, id: Index, bytes: usize) {
        self.large_headers.insert(id, LargeHeaders(bytes as u32));
        self.ledger.add(Table::MessageBytes, &self.sender_of(id), bytes);
    }

    /// The bytes that a message counts in an answer.
    pub(crate) fn answer_bytes(&self, id: Index) -> usize {
        let header_bytes = self.large_headers.get(&id).map_or(0, |LargeHeaders(bytes)| *bytes);
        self.messages[id].bytes as usize + header_bytes as usize
    }

    /// Charges the messages of a restored bucket. Returns false unless each is live and has one payer.
    pub(super) fn restore_payers(&mut self, bucket: u64, payers: BucketPayers) -> bool {
        let mut unpaid = self.messages.live_bits(bucket);
        for (identity, bits) in payers {
            if bits & !unpaid != 0 {
                return false;
            }
            unpaid &= !bits;
            for id in ids_of(bucket, bits) {
                self.charge_message(id, identity.clone());
            }
        }
        true
    }

    /// Charges the restored large headers, once the payers of all messages are known.
    pub(super) fn charge_restored_headers(&mut self) {
        for (id, LargeHeaders(bytes)) in self.large_headers.iter() {
            self.ledger.add(Table::MessageBytes, &self.sender_of(*id), *bytes as usize);
        }
    }

    /// The identity that pays for a queue, if any does.
    pub(crate) fn queue_payer(&self, name: &str) -> Option<&Identity> {
        self.payers.of_queues.get(name)
    }

    /// The slot of a queue. If there is none yet, this creates it, and the current entry pays for it.
    pub(crate) fn open_queue(&mut self, name: &str) -> Slot {
        if let Some(slot) = self.queues.find(name) {
            return slot;
        }
        let slot = self.queues.find_or_create(name);
        let identity = self.ledger.identity();
        if !identity.is_nobody() {
            self.ledger.add(Table::Queues, &identity, 1);
            self.payers.of_queues.insert(Arc::clone(&self.queues[slot].name), identity);
        }
        slot
    }

    /// Removes a queue if it is unused.
    pub(crate) fn close_queue_if_unused(&mut self, slot: Slot) {
        let Some(name) = self.queues.remove_if_unused(slot) else { return };
        if let Some(identity) = self.payers.of_queues.remove(&name) {
            self.ledger.remove(Table::Queues, &identity, 1);
        }
    }

    /// [`Store::close_queue_if_unused`] for a queue whose last message has just left. It becomes *idle*: its traffic
    /// counters are kept for a while.
    pub(crate) fn close_queue_keeping_traffic(&mut self, slot: Slot) {
        let queue = &self.queues[slot];
        if !queue.is_unused() {
            return;
        }
        if !is_temporary(&queue.name) {
            let payer = self.queue_payer(&queue.name).cloned().unwrap_or_default();
            let name = Arc::clone(&queue.name);
            let traffic = queue.traffic;
            self.queues.idle.insert(name, payer, traffic, self.time.now.log_ms);
        }
        self.close_queue_if_unused(slot);
    }
}

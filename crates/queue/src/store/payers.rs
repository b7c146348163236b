//! Who pays for each message and each queue: see [`trine_base::ledger`].
//!
//! The sender pays for a message. The identity whose message or declaration created a queue pays for the queue until it
//! is gone. Both are kept beside the messages and queues, which so take no more memory without an access file.

use std::collections::BTreeMap;
use std::sync::Arc;

use trine_base::ids::Index;
use trine_base::ledger::{Fill, Identity, Ledger, Table, Usage};
use trine_protocol::{Error, ErrorCode};

use super::bitmap::{bit_of, bucket_of, ids_of};
use super::table::Slot;
use super::tracked::Tracked;
use crate::state::State;

/// The messages of one bucket that each identity pays for, as bits.
pub(crate) type BucketPayers = Vec<(Identity, u64)>;

/// The identities of the messages and queues that have one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Payers {
    pub(crate) of_buckets: BTreeMap<u64, BucketPayers>,
    pub(crate) of_queues: Tracked<Arc<str>, Identity>,
}

impl State {
    /// The sums of all tables of the queues.
    pub fn ledger(&mut self) -> &mut Ledger {
        &mut self.ledger
    }

    /// How full the tables are, and with whose things.
    pub fn usage(&self) -> impl Iterator<Item = Usage> {
        let fills = [self.messages_fill(), self.bytes_fill(), self.queues_fill(), self.dedup.fill()];
        fills.into_iter().flat_map(|fill| self.ledger.usage(fill)).chain(self.job_usage())
    }

    fn messages_fill(&self) -> Fill {
        Table::Messages.at(self.messages.len(), self.limits.messages_max)
    }

    /// Only the disks limit the bodies, so only a quota that the access file sets does.
    fn bytes_fill(&self) -> Fill {
        Fill { table: Table::MessageBytes, used: self.gauges.bytes, max: u64::MAX }
    }

    fn queues_fill(&self) -> Fill {
        Table::Queues.at(self.queues.len(), self.limits.queues_max)
    }

    pub(crate) fn check_room_for_messages(&self, count: usize, bytes: usize) -> Result<(), Error> {
        self.ledger.check_or(self.messages_fill(), count, || {
            let message = format!("the group holds {} messages, as many as it may", self.limits.messages_max);
            Error::new(ErrorCode::QueueFull, message)
        })?;
        self.ledger.check(self.bytes_fill(), bytes)
    }

    pub(crate) fn check_room_for_queue(&self) -> Result<(), Error> {
        self.ledger.check_or(self.queues_fill(), 1, || {
            let message = format!("the group has {} queues, as many as it may", self.limits.queues_max);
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
        match payers.iter_mut().find(|(other, _)| *other == identity) {
            Some((_, bits)) => *bits |= bit_of(id),
            None => payers.insert(payers.partition_point(|(other, _)| *other < identity), (identity, bit_of(id))),
        }
    }

    /// The identity that pays for a message.
    pub(crate) fn sender_of(&self, id: Index) -> Identity {
        let mut payers = self.payers.of_buckets.get(&bucket_of(id)).into_iter().flatten();
        payers.find(|(_, bits)| bits & bit_of(id) != 0).map(|(identity, _)| identity.clone()).unwrap_or_default()
    }

    /// Refunds a message with a body of this size that was removed.
    pub(crate) fn refund_message(&mut self, id: Index, bytes: u32) {
        let Some(payers) = self.payers.of_buckets.get_mut(&bucket_of(id)) else { return };
        let Some((identity, bits)) = payers.iter_mut().find(|(_, bits)| bits & bit_of(id) != 0) else { return };
        self.ledger.remove(Table::Messages, identity, 1);
        self.ledger.remove(Table::MessageBytes, identity, bytes as usize);
        *bits &= !bit_of(id);
        payers.retain(|(_, bits)| *bits != 0);
        if payers.is_empty() {
            self.payers.of_buckets.remove(&bucket_of(id));
        }
    }

    /// Charges the messages of a restored bucket. Returns false unless each is live and has one payer.
    pub(crate) fn restore_payers(&mut self, bucket: u64, payers: BucketPayers) -> bool {
        let mut unpaid = self.messages.live_bits(bucket);
        for (identity, bits) in payers {
            if bits & !unpaid != 0 {
                return false;
            }
            unpaid &= !bits;
            ids_of(bucket, bits).for_each(|id| self.charge_message(id, identity.clone()));
        }
        true
    }

    /// The slot of a queue. If there is none yet, the current entry pays for it.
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
        if let Some(identity) = self.queues.remove_if_unused(slot).and_then(|name| self.payers.of_queues.remove(&name))
        {
            self.ledger.remove(Table::Queues, &identity, 1);
        }
    }
}

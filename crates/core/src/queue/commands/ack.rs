//! Acknowledgements, by receipt or by body. The table in the module's head says which of them remove a message.

use trine_protocol::queue::{
    Ack, AckMany, AckWhich, Acked, AckedMany, CANCELLED, JobState, QueueReceipt, Receipt, RefusedReceipt,
};
use trine_protocol::{Error, ErrorCode};

use super::enqueue::check_body;
use crate::bugs::{self, Bug};
use crate::ids::{At, Index};
use crate::queue::state::{State, check_name, check_unpartitioned};
use crate::queue::store::delivery::BodyKey;
use crate::queue::store::table::Slot;
use crate::queue::{Handle, Progress};

impl Handle<Ack> for State {
    fn handle(&mut self, _: At, ack: &Ack, _: Progress) -> Result<Acked, Error> {
        check_name(&ack.queue)?;
        let slot = self.find_unpartitioned(&ack.queue)?;
        let id = match &ack.which {
            AckWhich::Receipt { id, token } => {
                self.find_receipt(&ack.queue, slot, Receipt { id: *id, token: *token })?
            }
            AckWhich::Body(body) => {
                check_body(body)?;
                self.find_body(slot, body)?
            }
        };
        self.remove_message(id, JobState::Done);
        self.counts.acknowledged += 1;
        Ok(Acked { id })
    }
}

impl Handle<AckMany> for State {
    fn handle(&mut self, _: At, ack: &AckMany, _: Progress) -> Result<AckedMany, Error> {
        ack.check()?;
        let mut refused = Vec::new();
        for (place, receipt) in ack.receipts.iter().enumerate() {
            // Looked up each time, because the queue may vanish with its last message.
            let slot = self.queues.find(&ack.queue);
            match self.find_receipt(&ack.queue, slot, *receipt) {
                Ok(id) => {
                    self.remove_message(id, JobState::Done);
                    self.counts.acknowledged += 1;
                }
                Err(error) => refused.push(RefusedReceipt { place: place as u32, code: error.code }),
            }
        }
        Ok(AckedMany { refused })
    }
}

impl State {
    /// Checks whether an acknowledgement with this receipt would succeed.
    ///
    /// # Errors
    /// Those of the acknowledgement.
    pub fn check_receipt(&self, queue: &str, receipt: Receipt) -> Result<(), Error> {
        let slot = self.find_unpartitioned(queue)?;
        self.find_receipt(queue, slot, receipt).map(drop)
    }

    /// Refuses a worker whose message was redelivered or removed.
    ///
    /// # Errors
    /// `StaleReceipt`, `QueuePartitioned`.
    pub fn check_delivery(&self, QueueReceipt { queue, receipt }: &QueueReceipt) -> Result<(), Error> {
        if bugs::has(Bug::CancelledJobWrites) && self.was_cancelled(queue, receipt.id) {
            return Ok(());
        }
        self.check_receipt(queue, *receipt).map_err(|error| match error.code {
            ErrorCode::NotInFlight => Error { code: ErrorCode::StaleReceipt, ..error },
            _ => error,
        })
    }

    /// The slot of a queue, None if there is no such queue; an error if the queue is partitioned.
    pub(crate) fn find_unpartitioned(&self, queue: &str) -> Result<Option<Slot>, Error> {
        let slot = self.queues.find(queue);
        if let Some(slot) = slot {
            check_unpartitioned(&self.queues[slot])?;
        }
        Ok(slot)
    }

    /// Returns the message's id if the receipt is of its newest delivery and not void.
    pub(crate) fn find_receipt(
        &self,
        name: &str,
        slot: Option<Slot>,
        Receipt { id, token }: Receipt,
    ) -> Result<Index, Error> {
        let unknown = || match self.was_cancelled(name, id) {
            true => Error::new(ErrorCode::NotInFlight, format!("job {id} was cancelled")).with_hint(CANCELLED),
            false => Error::new(ErrorCode::NotInFlight, format!("message {id} has no delivery with token {token}")),
        };
        let queue = &self.queues[slot.ok_or_else(unknown)?];
        let delivery = queue.deliveries.get(&id).ok_or_else(unknown)?;
        if token < delivery.token && !bugs::has(Bug::StaleReceiptTaken) {
            let message = format!("the newest delivery of message {id} has token {}", delivery.token);
            return Err(Error::new(ErrorCode::StaleReceipt, message));
        }
        if token > delivery.token {
            return Err(unknown());
        }
        if delivery.is_void() {
            let message = format!("the delivery of message {id} with token {token} was given back");
            return Err(Error::new(ErrorCode::NotInFlight, message));
        }
        Ok(id)
    }

    /// The message that an acknowledgement by body removes.
    fn find_body(&self, slot: Option<Slot>, body: &[u8]) -> Result<Index, Error> {
        let unknown = || Error::new(ErrorCode::NotInFlight, "no message with this body is being processed");
        let (first, last) = BodyKey::bounds(slot.ok_or_else(unknown)?, body);
        self.by_body.range(first..=last).next().map(|key| key.id).ok_or_else(unknown)
    }
}

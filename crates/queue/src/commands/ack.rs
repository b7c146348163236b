//! Acknowledgements, by receipt or by body. The table in the module's head says which of them remove a message.

use std::collections::BTreeSet;

use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_base::refusal::check_name;
use trine_protocol::queue::{
    Ack, AckMany, AckWhich, Acked, AckedMany, CANCELLED, JobState, QueueReceipt, Receipt, RefusedReceipt,
};
use trine_protocol::{Error, ErrorCode};

use super::enqueue::check_body;
use super::receive::too_late;
use crate::state::State;
use crate::store::delivery::BodyKey;
use crate::store::table::Slot;
use crate::{Handle, Progress};

impl Handle<Ack> for State {
    fn handle(&mut self, _: At, ack: &Ack, _: Progress) -> Result<Acked, Error> {
        check_name("queue", &ack.queue)?;
        let slot = self.find_unpartitioned(&ack.queue)?;
        let receipt = match &ack.which {
            AckWhich::Receipt { id, token } => {
                let receipt = Receipt { id: *id, token: *token };
                self.find_acked(&ack.queue, slot, receipt, false).map(|_| receipt)?
            }
            AckWhich::Body(body) => {
                check_body(body)?;
                self.find_body(slot, body)?
            }
        };
        Ok(Acked { id: self.acknowledge(receipt) })
    }
}

impl Handle<AckMany> for State {
    fn handle(&mut self, _: At, ack: &AckMany, _: Progress) -> Result<AckedMany, Error> {
        ack.check()?;
        let refused = self.ack_each(&ack.queue, Ok(self.queues.find(&ack.queue)), &ack.receipts, false);
        Ok(AckedMany { refused: refused.map(|(place, error)| RefusedReceipt { place, code: error.code }).collect() })
    }
}

impl State {
    /// Removes a message whose receipt or body was checked.
    pub fn acknowledge(&mut self, Receipt { id, token }: Receipt) -> Index {
        match token {
            // Another worker may have the newest delivery.
            Receipt::ANY_TOKEN => self.take_away(id, JobState::Done),
            _ => self.remove_message(id, JobState::Done),
        }
        self.counts.acknowledged += 1;
        id
    }

    /// Acknowledges one receipt after the other as the iterator advances, and yields the places of the refused ones.
    pub(super) fn ack_each(
        &mut self,
        queue: &str,
        slot: Result<Option<Slot>, Error>,
        receipts: &[Receipt],
        in_time: bool,
    ) -> impl Iterator<Item = (u32, Error)> {
        (0..).zip(receipts).filter_map(move |(place, receipt)| {
            // The queue may vanish with its last message.
            let slot = slot.clone().map(|slot| slot.filter(|slot| self.queues.name(*slot).is_some()));
            let id = slot.and_then(|slot| self.find_acked(queue, slot, *receipt, in_time));
            Some((place, id.map(|_| self.acknowledge(*receipt)).err()?))
        })
    }

    /// With `in_time`, refuses a delivery that has timed out.
    pub(super) fn find_acked(
        &self,
        queue: &str,
        slot: Option<Slot>,
        receipt: Receipt,
        in_time: bool,
    ) -> Result<Index, Error> {
        let was_delivered = |slot| self.queues[slot].deliveries.contains(receipt.id);
        let names_any = receipt.token == Receipt::ANY_TOKEN && !self.old_rules && slot.is_some_and(was_delivered);
        let id = if names_any { receipt.id } else { self.find_receipt(queue, slot, receipt)? };
        let is_late = in_time && !self.queues[self.messages[id].slot].deliveries[id].is_in_flight();
        if is_late { Err(too_late(id)) } else { Ok(id) }
    }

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

    /// The slot of a queue, None if there is no such queue; an error if its messages are in partitions.
    pub(crate) fn find_unpartitioned(&self, queue: &str) -> Result<Option<Slot>, Error> {
        let Some(slot) = self.queues.find(queue) else { return Ok(None) };
        let partitions = self.queues[slot].policy().partitions;
        if partitions <= 1 {
            return Ok(Some(slot));
        }
        let last = partitions - 1;
        let why = format!(
            "queue '{queue}' is declared in {partitions} partitions: name one of '{queue}#0' to '{queue}#{last}'"
        );
        Err(Error::new(ErrorCode::QueuePartitioned, why).with_hint(partitions.to_string()))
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
        let delivery = queue.deliveries.get(id).ok_or_else(unknown)?;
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
    fn find_body(&mut self, slot: Option<Slot>, body: &[u8]) -> Result<Receipt, Error> {
        let unknown = || Error::new(ErrorCode::NotInFlight, "no message with this body is being processed");
        let (first, last) = BodyKey::bounds(slot.ok_or_else(unknown)?, body);
        let all = self.by_body.take().unwrap_or_else(|| self.body_keys());
        let found = self.by_body.insert(all).range(first..=last).next();
        found.map(|key| Receipt { id: key.id, token: key.token }).ok_or_else(unknown)
    }

    /// What belongs into `by_body`.
    pub(crate) fn body_keys(&self) -> BTreeSet<BodyKey> {
        let deliveries =
            self.queues.iter().flat_map(|(_, queue)| queue.deliveries.iter()).filter(|(_, it)| !it.is_void());
        deliveries.map(|(id, delivery)| BodyKey::new(id, &self.messages[id], delivery)).collect()
    }
}

//! Give back: deliveries return that no consumer has seen, because the consumer was gone or needed them no longer.
//!
//! The message is at its old place again, and the delivery counts towards neither the maximum nor the rate. Unlike
//! after a nack there is no back-off and no entry in the history: no consumer has tried to process the message.
//!
//! # Caveats
//! - In a queue with fair shares, the delivery has used the turn of its tenant.

use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_protocol::queue::{GiveBack, GivenBack, Receipt, RefusedReceipt};
use trine_protocol::{Error, ErrorCode};

use crate::state::State;
use crate::store::delivery::{BodyKey, Delivery, DeliveryDetails};
use crate::store::table::Slot;
use crate::{Handle, Progress};

/// No delivery has this receipt. A node puts it before those of a named receive whose answer has reached no client.
/// They then stay in flight if the receive was repeated, because the other answer may have arrived.
pub const ONLY_UNREPEATED: Receipt = Receipt { id: u64::MAX, token: u64::MAX };

impl Handle<GiveBack> for State {
    fn handle(&mut self, at: At, back: &GiveBack, _: Progress) -> Result<GivenBack, Error> {
        back.check()?;
        let mut refused = Vec::new();
        let only_unrepeated = back.receipts.first() == Some(&ONLY_UNREPEATED) && !self.old_rules;
        let may_be_seen = |delivery: &Delivery| delivery.attempt().is_none_or(|mark| !mark.unrepeated);
        for (place, receipt) in back.receipts.iter().enumerate() {
            // Looked up each time, because the queue may vanish with its last message.
            match self.find_in_flight(&back.queue, *receipt) {
                Ok(slot) if only_unrepeated && may_be_seen(&self.queues[slot].deliveries[receipt.id]) => {
                    refused.push(RefusedReceipt { place: place as u32, code: ErrorCode::StaleReceipt });
                }
                Ok(slot) => {
                    if !bugs::has(Bug::GiveBackCostsRate) {
                        self.refund_rate(slot, *receipt);
                    }
                    self.undo_delivery(slot, receipt.id);
                    self.requeue(receipt.id, at.into());
                }
                Err(error) if error.code == ErrorCode::QueuePartitioned => return Err(error),
                Err(error) => refused.push(RefusedReceipt { place: place as u32, code: error.code }),
            }
        }
        Ok(GivenBack { refused })
    }
}

impl State {
    /// Ends a delivery in flight. Its record stays, so that a late acknowledgement finds out that it is over.
    pub(super) fn void_flight(&mut self, slot: Slot, id: Index) -> &mut Delivery {
        self.forget_body(slot, id);
        self.leave_in_flight(slot, id);
        let delivery = self.queues[slot].deliveries.get_mut(id).expect("it was delivered");
        delivery.make_void();
        delivery
    }

    /// Takes the message's delivery, if it has one, out of the index for acknowledgements by body.
    pub(crate) fn forget_body(&mut self, slot: Slot, id: Index) {
        if let Some(by_body) = &mut self.by_body
            && let Some(delivery) = self.queues[slot].deliveries.get(id).filter(|delivery| !delivery.is_void())
        {
            by_body.remove(&BodyKey::new(id, &self.messages[id], delivery));
        }
    }

    /// Ends a delivery without counting it. The caller puts the message into its next state.
    pub(crate) fn undo_delivery(&mut self, slot: Slot, id: Index) -> &mut DeliveryDetails {
        self.mark_dirty(id);
        let delivery = self.void_flight(slot, id);
        delivery.count -= 1;
        delivery.details.get_or_insert_default()
    }
}

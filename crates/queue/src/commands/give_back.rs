//! Give back: returns deliveries that no consumer has seen, because the consumer was gone or needed them no longer.
//!
//! The message gets its old position again, and the delivery counts towards neither the maximum nor the rate. Unlike
//! after a nack there is no back-off and no entry in the history: no consumer has tried to process the message.
//!
//! # Caveats
//! - In a fair queue, the delivery has used the turn of its tenant.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::At;
use trine_protocol::queue::{GiveBack, GivenBack, Receipt, RefusedReceipt};
use trine_protocol::{Error, ErrorCode};

use super::Handle;
use crate::jobs::event::{JobEvent, JobRef};
use crate::lifecycle::Engine;
use crate::request::{Progress, UnseenDeliveries};

impl Handle for GiveBack {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<GivenBack, Error> {
        self.check()?;
        let UnseenDeliveries { queue, receipts, only_unrepeated } = UnseenDeliveries::decode(self, &engine.store.rules);
        let mut refused = Vec::new();
        for (index, receipt) in (0..).zip(receipts) {
            let Receipt { id, token } = *receipt;
            // Looked up each time, because the queue may vanish with its last message.
            let slot = match engine.find_in_flight(queue, *receipt) {
                Ok(slot) => slot,
                Err(error) if error.code == ErrorCode::QueuePartitioned => return Err(error),
                Err(error) => {
                    refused.push(RefusedReceipt { place: index, code: error.code });
                    continue;
                }
            };
            let is_unrepeated =
                || engine.store.queues[slot].deliveries[id].attempt().is_some_and(|mark| mark.unrepeated);
            if only_unrepeated && !is_unrepeated() {
                refused.push(RefusedReceipt { place: index, code: ErrorCode::StaleReceipt });
                continue;
            }
            if !bugs::has(Bug::GiveBackCostsRate) {
                engine.emit(JobRef { id, slot }, JobEvent::DeliveryUnused { token });
            }
            engine.undo_delivery(slot, id);
            engine.requeue(id, at.into());
        }
        Ok(GivenBack { refused })
    }
}

//! Acknowledgements, by receipt or by body. The table at the top of the crate says which of them remove a message.

use std::collections::BTreeSet;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_primitives::refusal::check_name;
use trine_protocol::queue::{
    Ack, AckBatch, AckMany, AckWhich, Acked, AckedBatch, AckedMany, JobState, Receipt, RefusedMessages, RefusedReceipt,
};
use trine_protocol::{Error, ErrorCode};

use super::Handle;
use crate::lifecycle::Engine;
use crate::lifecycle::lookup::too_late;
use crate::request::{Acknowledgement, Progress, check_body};
use crate::store::Store;
use crate::store::delivery::BodyKey;
use crate::store::table::Slot;

impl Handle for Ack {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<Acked, Error> {
        check_name("queue", &self.queue)?;
        let slot = engine.store.find_unpartitioned(&self.queue)?;
        let id = match &self.which {
            AckWhich::Receipt { id, token } => {
                let target = Target { queue: &self.queue, slot, in_time: false };
                target.acknowledge(engine, Receipt { id: *id, token: *token })?
            }
            AckWhich::Body(body) => {
                check_body(body)?;
                let receipt = find_by_body(&mut engine.store, slot, body)?;
                finish(engine, Acknowledgement { receipt, any_delivery: false })
            }
        };
        Ok(Acked { id })
    }
}

impl Handle for AckMany {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<AckedMany, Error> {
        self.check()?;
        let target = Target { queue: &self.queue, slot: engine.store.queues.find(&self.queue), in_time: false };
        let mut refused = Vec::new();
        for (index, receipt) in (0..).zip(&self.receipts) {
            if let Err(error) = target.acknowledge(engine, *receipt) {
                refused.push(RefusedReceipt { place: index, code: error.code });
            }
        }
        Ok(AckedMany { refused })
    }
}

impl Handle for AckBatch {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<AckedBatch, Error> {
        self.check()?;
        // The error for a partitioned queue is the answer to each receipt.
        let slot = engine.store.find_unpartitioned(&self.queue);
        let target = || Ok(Target { queue: &self.queue, slot: slot.clone()?, in_time: self.in_time });
        if self.atomic && !bugs::has(Bug::BatchHalfDone) {
            let mut ids = BTreeSet::new();
            for receipt in &self.receipts {
                target()?.check(engine, *receipt)?;
                if !ids.insert(receipt.id) {
                    let why = format!("message {} is twice in the batch: name each delivery once", receipt.id);
                    return Err(Error::new(ErrorCode::NotInFlight, why));
                }
            }
        }
        let mut refused = Vec::new();
        for (index, receipt) in (0..).zip(&self.receipts) {
            match target().and_then(|target| target.acknowledge(engine, *receipt)) {
                Ok(_) => {}
                Err(error) if self.atomic => return Err(error),
                Err(error) => RefusedMessages::push(&mut refused, index, error),
            }
        }
        Ok(AckedBatch { refused })
    }
}

/// The queue whose receipts a command acknowledges.
struct Target<'a> {
    queue: &'a str,
    /// Its slot when the command began.
    slot: Option<Slot>,
    /// Whether a delivery that has timed out is refused.
    in_time: bool,
}

impl Target<'_> {
    /// Checks that an acknowledgement with this receipt would succeed.
    fn check(&self, engine: &Engine, receipt: Receipt) -> Result<Acknowledgement, Error> {
        let store = &engine.store;
        let ack = Acknowledgement::decode(receipt, &store.rules);
        // An earlier receipt of the command may have removed the last message, and the queue with it.
        let slot = self.slot.filter(|slot| store.queues.name(*slot).is_some());
        let slot = match slot {
            Some(slot) if ack.any_delivery && store.queues[slot].deliveries.contains(receipt.id) => slot,
            _ => engine.find_receipt(self.queue, slot, receipt)?,
        };
        if self.in_time && !store.queues[slot].deliveries[receipt.id].is_in_flight() {
            return Err(too_late(receipt.id));
        }
        Ok(ack)
    }

    fn acknowledge(&self, engine: &mut Engine, receipt: Receipt) -> Result<Index, Error> {
        let ack = self.check(engine, receipt)?;
        Ok(finish(engine, ack))
    }
}

/// Removes a message whose acknowledgement was checked, and returns its id.
pub(crate) fn finish(engine: &mut Engine, ack: Acknowledgement) -> Index {
    let id = ack.receipt.id;
    if ack.any_delivery {
        // Another worker may have the newest delivery.
        engine.revoke(id, JobState::Done);
    } else {
        let slot = engine.store.slot_of(id);
        engine.order().note_survived(slot, id);
        engine.remove_message(id, JobState::Done);
    }
    engine.store.counts.acknowledged += 1;
    id
}

/// The delivery that an acknowledgement by body removes. The first such acknowledgement builds the index.
fn find_by_body(store: &mut Store, slot: Option<Slot>, body: &[u8]) -> Result<Receipt, Error> {
    let unknown = || Error::new(ErrorCode::NotInFlight, "no message with this body is being processed");
    let (first, last) = BodyKey::bounds(slot.ok_or_else(unknown)?, body);
    if store.by_body.is_none() {
        store.by_body = Some(store.body_index());
    }
    let found = store.by_body.as_ref().and_then(|index| index.range(first..=last).next());
    found.map(|key| Receipt { id: key.id, token: key.token }).ok_or_else(unknown)
}

//! The commands by which a worker saves a job's progress and emits its events.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::At;
use trine_protocol::Error;
use trine_protocol::queue::{EmitEvents, EventsEmitted, ProgressSaved, QueueReceipt, Receipt, SaveProgress};

use super::Handle;
use crate::lifecycle::Engine;
use crate::request::Progress;

impl Handle for SaveProgress {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<ProgressSaved, Error> {
        self.check()?;
        let receipt = receipt_to_check(engine, self.receipt);
        engine.check_delivery(&QueueReceipt { queue: self.queue.clone(), receipt })?;
        if engine.jobs.steps.save_progress(&engine.store, self)? {
            engine.changed.push(receipt.id);
        }
        Ok(ProgressSaved::default())
    }
}

impl Handle for EmitEvents {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<EventsEmitted, Error> {
        self.check()?;
        engine.find_in_flight(&self.queue, receipt_to_check(engine, self.receipt))?;
        let offset = engine.jobs.steps.emit(&engine.store, self)?;
        engine.changed.push(self.receipt.id);
        Ok(EventsEmitted::new(offset))
    }
}

/// The receipt itself, unless the planted bug replaces it by that of the job's newest delivery.
fn receipt_to_check(engine: &Engine, receipt: Receipt) -> Receipt {
    if bugs::has(Bug::StaleWorkerEmits)
        && engine.store.is_live(receipt.id)
        && let Some(newest) = engine.store.delivery_of(receipt.id)
    {
        return Receipt { token: newest.token, ..receipt };
    }
    receipt
}

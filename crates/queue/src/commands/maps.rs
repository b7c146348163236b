//! The entries that open a map, and that finish its jobs. `jobs::joins::maps` keeps it.

use trine_primitives::ids::At;
use trine_primitives::refusal::invalid;
use trine_protocol::queue::{FinishItems, ItemsFinished, MapOpened, OpenMap, RefusedMessages};
use trine_protocol::{Error, ErrorCode};

use super::{Handle, ack};
use crate::jobs::steps::is_watched;
use crate::lifecycle::Engine;
use crate::request::{Acknowledgement, Progress};

impl Handle for OpenMap {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<MapOpened, Error> {
        self.check()?;
        let Engine { store, jobs, .. } = engine;
        if !is_watched(store, &self.key) {
            return Err(invalid("the key of a map is the one that its step has got"));
        }
        store.check_is_no_topic(&self.queue, "a map")?;
        store.find_unpartitioned(&self.queue)?;
        // The empty key is that of the first partition.
        store.marks.check_accepts(&self.queue, "")?;
        if jobs.steps.results.job_of(&(self.queue.clone(), self.key.clone())).is_some() {
            return Err(Error::new(ErrorCode::NoSuchJob, "the map is over, or its caller was cancelled"));
        }
        jobs.joins.open_map(store, store.first_id(at), self)
    }
}

impl Handle for FinishItems {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<ItemsFinished, Error> {
        self.check()?;
        engine.store.find_unpartitioned(&self.queue)?;
        let mut refused = Vec::new();
        for ((place, &receipt), result) in (0..).zip(&self.receipts).zip(&self.results) {
            if let Err(error) = engine.check_receipt(&self.queue, receipt) {
                RefusedMessages::push(&mut refused, place, error);
                continue;
            }
            let is_cached = false;
            engine.jobs.keep_result(&engine.store, receipt.id, result.as_bytes(), is_cached);
            engine.record_result(receipt.id, result.as_bytes());
            ack::finish(engine, Acknowledgement { receipt, any_delivery: false });
        }
        Ok(ItemsFinished { refused })
    }
}

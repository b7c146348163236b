//! Commands for one job, which they name by its id or its unique key: cancel it, or run it now.

use trine_primitives::ids::At;
use trine_protocol::queue::{CancelJob, JobCancelled, JobReadied, JobState, RunJob};
use trine_protocol::{Error, ErrorCode};

use super::Handle;
use crate::jobs::event::{JobEvent, JobRef};
use crate::lifecycle::Engine;
use crate::lifecycle::lookup::{is_in_queue, no_such_job};
use crate::request::Progress;

impl Handle for CancelJob {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<JobCancelled, Error> {
        self.check()?;
        let (id, was) = engine.find_job(&self.queue, &self.job)?;
        if is_in_queue(was) {
            engine.jobs.check_not_moving(&engine.store, id)?;
            engine.revoke(id, JobState::Cancelled);
            engine.store.counts.cancelled += 1;
        } else if was != JobState::Cancelled {
            // A second cancel succeeds, so that a client can repeat the first.
            return Err(no_such_job(&self.queue, &self.job, was));
        }
        Ok(JobCancelled { id, was })
    }
}

impl Handle for RunJob {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<JobReadied, Error> {
        self.check()?;
        let (id, was) = engine.find_live_job(&self.queue, &self.job)?;
        if matches!(was, JobState::Waiting | JobState::Running) {
            engine.order().unhide(id);
            return Ok(JobReadied { id, was });
        }
        if let Some(holder) = engine.jobs.unique_keys.holder_of_same_key(&engine.store, id)
            && holder != id
        {
            let key = engine.store.unique_key_of(id).unwrap_or_default();
            let why = format!("job {holder} holds the unique key '{key}': wait for its end, or cancel it");
            return Err(Error::new(ErrorCode::UniqueHeld, why).with_hint(holder.to_string()));
        }
        let slot = engine.store.slot_of(id);
        if was == JobState::Dead {
            engine.revive(at, slot, id, 0);
        }
        engine.emit(JobRef { id, slot }, JobEvent::RunNow { was_delayed: was == JobState::Delayed });
        engine.order().unhide(id);
        engine.end_delay(id);
        Ok(JobReadied { id, was })
    }
}

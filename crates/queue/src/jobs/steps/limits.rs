//! Stores a step within the limits of its job, and the quota of whoever pays for it.

use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Table};
use trine_protocol::limits::{STEP_ERROR_BYTES_MAX, STEPS_BYTES_MAX, STEPS_MAX};
use trine_protocol::{Error, ErrorCode};

use super::step::{OVERHEAD_BYTES, Step, StepList};
use super::{RETRY_AFTER_MS, STEP_BYTES_MAX, Steps, job_keys};
use crate::store::Store;

impl Steps {
    /// Adds or replaces a step within the limits. Without a step, only creates the job's list.
    pub(super) fn put(&mut self, store: &Store, id: Index, step: Option<Step>) -> Result<(), Error> {
        let old_list = self.by_job.get(&id);
        let position = old_list.zip(step.as_ref()).and_then(|(list, step)| list.position(step.kind, &step.name));
        let replaced_bytes = old_list.zip(position).map_or(0, |(list, position)| list.steps[position].bytes());
        let old_bytes = old_list.map_or(OVERHEAD_BYTES, |list| list.bytes);
        let bytes = old_bytes + step.as_ref().map_or(0, Step::bytes) - replaced_bytes;
        let count = old_list.map_or(0, |list| list.steps.len()) + usize::from(position.is_none());
        // There is always room to store that a result was too large, or its function would run again at each redrive.
        let reserve = if step.as_ref().is_some_and(Step::is_failed_function) { 2 * STEP_ERROR_BYTES_MAX } else { 0 };
        if count > STEPS_MAX || bytes > old_bytes.max(STEPS_BYTES_MAX + reserve) {
            let why = format!(
                "job {id} would have {count} steps with {bytes} bytes, and may have {STEPS_MAX} with \
                {STEPS_BYTES_MAX}: store large results elsewhere, or go on in a new job"
            );
            return Err(Error::new(ErrorCode::TooLarge, why));
        }
        let identity = self.check_quota(store, id, bytes)?;

        let new_list = || StepList { key: job_keys::idempotency_key(store, id), ..StepList::default() };
        let mut list = self.remove(id).unwrap_or_else(new_list);
        match (step, position) {
            (Some(step), Some(position)) => list.steps[position] = step,
            (Some(step), None) => list.steps.push(step),
            (None, _) => {}
        }
        list.bytes = bytes;
        list.identity = identity;
        self.insert(id, list);
        Ok(())
    }

    /// Checks that the steps of a job may have so many bytes, and returns who then pays for them.
    fn check_quota(&self, store: &Store, id: Index, bytes: usize) -> Result<Identity, Error> {
        let payer = store.ledger.payer();
        let mut fill = self.fill();
        let mut more_bytes = bytes;
        match self.by_job.get(&id) {
            Some(list) if bytes <= list.bytes => return Ok(list.identity.clone()),
            Some(list) if list.identity == *payer.identity() => more_bytes -= list.bytes,
            // Another identity takes the steps over, and pays for all of them.
            Some(list) => fill.used -= list.bytes as u64,
            // A caller that has begun can only finish if the jobs that it calls can.
            None if job_keys::was_called(store, id) => {}
            None => self.check_room_to_begin(store)?,
        }
        if !store.rules.begun_jobs_can_finish {
            self.by_job.ledger.check_for(payer, fill, more_bytes)?;
        }
        Ok(payer.identity().clone())
    }

    fn check_room_to_begin(&self, store: &Store) -> Result<(), Error> {
        let payer = store.ledger.payer();
        let fill = self.fill();
        let own = self.by_job.ledger.of(fill.table, payer.identity());
        if store.rules.begun_jobs_can_finish {
            let has_room = fill.used < fill.max && (payer.identity().is_nobody() || own < payer.quota(own, fill));
            // Without a time for a retry, so that the worker snoozes the job at once, and frees its slot.
            let why =
                "the steps of other jobs fill the limit or quota of step_bytes: wait for those, or raise the quota";
            return if has_room { Ok(()) } else { Err(Error::new(ErrorCode::QueueFull, why)) };
        }
        if 2 * fill.used < fill.max && 2 * own <= payer.quota(own, fill) {
            return Ok(());
        }
        let why = "steps fill half of the limit or quota of step_bytes, and the rest is for jobs that have begun";
        Err(Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS))
    }

    pub(super) fn fill(&self) -> Fill {
        Table::StepBytes.at(self.bytes, STEP_BYTES_MAX)
    }
}

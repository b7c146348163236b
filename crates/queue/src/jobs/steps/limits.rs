//! Stores a step within the limits of its job, and the quota of whoever pays for it.

use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Table};
use trine_protocol::limits::STEP_ERROR_BYTES_MAX;
use trine_protocol::{Error, ErrorCode};

use super::step::{OVERHEAD_BYTES, Step, StepList};
use super::{RETRY_AFTER_MS, STEP_BYTES_MAX, Steps, job_keys};
use crate::store::Store;

/// The most streams that are dropped to make room for one job. It begins even if that frees too little, and the next
/// jobs drop more.
const STREAMS_DROPPED_MAX: usize = 4;

impl Steps {
    /// Adds or replaces a step within the limits. Without a step, only creates the job's list.
    pub(super) fn put(&mut self, store: &Store, id: Index, step: Option<Step>) -> Result<(), Error> {
        let limits = store.rules.step_limits();
        let position = step.as_ref().and_then(|step| self.position(id, step.kind, &step.name));
        let replaced_bytes = position.map_or(0, |position| self.step(id, position).bytes());
        let old_bytes = self.bytes_of(id).max(OVERHEAD_BYTES);
        let bytes = old_bytes + step.as_ref().map_or(0, Step::bytes) - replaced_bytes;
        let old_count = self.count_of(id);
        let count = old_count + usize::from(position.is_none());
        // There is always room to store that a result was too large, or its function would run again at each redrive.
        let reserve = if step.as_ref().is_some_and(Step::is_failed_function) { 2 * STEP_ERROR_BYTES_MAX } else { 0 };
        if count > limits.count || bytes > old_bytes.max(limits.bytes + reserve) {
            let why = format!(
                "job {id} would have {count} steps with {bytes} bytes, and may have {} with {}: store large results \
                elsewhere, or go on in a new job",
                limits.count, limits.bytes
            );
            return Err(Error::new(ErrorCode::TooLarge, why));
        }
        let identity = self.check_quota(store, id, bytes - self.extent(id).disk_bytes)?;
        if store.rules.keeps_job_data {
            // No worker waits in its slot for this refusal, because it snoozes the job.
            self.make_room_for_data(store, id).map_err(|error| Error::new(ErrorCode::QueueFull, error.message))?;
        }

        let new_list =
            || StepList { key: job_keys::idempotency_key(store, id), bytes: OVERHEAD_BYTES, ..StepList::default() };
        let mut list = self.take_list(id).unwrap_or_else(new_list);
        list.identity = identity;
        match (step, position) {
            (Some(step), Some(position)) => {
                self.insert_list(id, list);
                self.edit(id, position, |stored| *stored = step);
                self.move_to_disk(store, id, position);
            }
            (Some(step), None) => {
                self.push(store, id, &mut list, step);
                self.insert_list(id, list);
                self.move_to_disk(store, id, old_count);
            }
            (None, _) => self.insert_list(id, list),
        }
        Ok(())
    }

    /// Whether a job may store a value on disk. One that has data already always may.
    pub(super) fn has_room_for_data(&self, store: &Store, id: Index) -> bool {
        let has_begun = self.has(id) || self.progress_of(id).is_some() || self.streams.get(id).is_some();
        // A caller that has begun can only finish if the jobs that it calls can.
        has_begun || job_keys::was_called(store, id) || self.values.has_room_for(store.ledger.payer())
    }

    /// Lets a job begin to store data, if need be at the cost of the streams of ended jobs. Those may be kept for days,
    /// and no job could begin meanwhile.
    pub(super) fn make_room_for_data(&mut self, store: &Store, id: Index) -> Result<(), Error> {
        let payer = store.ledger.payer();
        for dropped in 0..STREAMS_DROPPED_MAX {
            if self.has_room_for_data(store, id) {
                break;
            }
            let Fill { table, used, max } = self.values.fill();
            let owner =
                if used < max { payer.identity().clone() } else { self.values.ledger.largest(table, used as usize) };
            if !self.drop_ended_stream(&owner, used >= max) && dropped == 0 {
                let why = "the data of unfinished and dead jobs fills the limit or quota of job_data_bytes: finish or \
                    purge those, or raise the quota";
                // With a code that asks for a retry, running jobs would wait in the slots that those jobs need.
                return Err(Error::new(ErrorCode::TooLarge, why).with_hint(table.name()));
            }
        }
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

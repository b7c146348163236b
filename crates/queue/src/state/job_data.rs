//! The methods of [`State`] for the data of jobs. A value on disk is named by the id of its body.

use bytes::Bytes;
use trine_primitives::ids::Index;
use trine_primitives::record::{Change, job_value_id, job_value_of};
use trine_protocol::Error;
use trine_protocol::queue::{JobState, ReadEvents, ReadJobValue};

use super::State;
use crate::inspect::job_data::{self, Unread};
use crate::time::Instants;

impl State {
    /// Reads one value of a job.
    ///
    /// # Errors
    /// Those of [`ReadJobValue`].
    pub fn read_job_value(&self, now: Instants, read: &ReadJobValue) -> Result<Unread, Error> {
        job_data::read_value(&self.engine, now, read)
    }

    /// Reads the next events of a job. `end` tells how it has left its queue with the last entry, if it has.
    ///
    /// # Errors
    /// Those of [`ReadEvents`].
    pub fn read_events(&self, now: Instants, read: &ReadEvents, end: Option<JobState>) -> Result<Unread, Error> {
        job_data::read_events(&self.engine, now, read, end)
    }

    /// Notes that a job's worker has saved progress in the cache, where a reader looks only if the job has none.
    pub fn remove_progress(&mut self, id: Index) {
        self.engine.jobs.steps.remove_progress(id);
    }

    /// The jobs that have got an event, or perhaps the outcome of a step, in the last entry.
    pub fn changed_jobs(&self) -> &[Index] {
        &self.engine.changed
    }

    /// The values that are still needed, in order.
    pub fn live_values(&self) -> impl Iterator<Item = Index> {
        self.engine.jobs.steps.values.numbers().map(job_value_id)
    }

    /// Whether a value is still needed.
    pub fn has_value(&self, id: Index) -> bool {
        job_value_of(id).is_some_and(|number| self.engine.jobs.steps.values.contains(number))
    }

    /// The newest value that there has been.
    pub fn last_value(&self) -> Index {
        job_value_id(self.engine.jobs.steps.values.last())
    }

    /// The bytes of a value, unless only the state store has them.
    pub fn value_in_memory(&self, id: Index) -> Option<&Bytes> {
        self.engine.jobs.steps.values.in_memory(job_value_of(id)?)
    }

    /// Whether the state store has values that are no longer needed.
    pub fn has_released_values(&self) -> bool {
        self.engine.jobs.steps.values.has_released()
    }

    /// The values that a checkpoint has to write and to remove, beside [`State::take_changes`].
    pub fn take_value_changes(&mut self) -> Vec<Change> {
        self.engine.jobs.steps.values.take_changes()
    }

    /// Notes that the last checkpoint is durable.
    pub fn checkpointed(&mut self) {
        self.engine.jobs.steps.values.checkpointed();
    }
}

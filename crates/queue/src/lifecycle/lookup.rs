//! Finds the job or the delivery that a command names, or says why there is none.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_primitives::refusal::invalid;
use trine_protocol::queue::{CANCELLED, JobState, QueueReceipt, Receipt, WhichJob};
use trine_protocol::{Error, ErrorCode};

use super::Engine;
use crate::jobs::tasks::RETRY_AFTER_MS;
use crate::store::StoredState;
use crate::store::table::Slot;

/// Whether a job in this state is in its queue.
pub(crate) fn is_in_queue(state: JobState) -> bool {
    matches!(state, JobState::Waiting | JobState::Delayed | JobState::Running | JobState::Dead)
}

/// The error for a command that needs a job which is not in its queue.
pub(crate) fn no_such_job(queue: &str, job: &WhichJob, state: JobState) -> Error {
    let why = match state {
        JobState::Gone => format!("queue '{queue}' has no {job}"),
        _ => format!("{job} has left queue '{queue}': it is {}", state.name()),
    };
    Error::new(ErrorCode::NoSuchJob, why).with_hint(state.name())
}

/// The error for a receipt that is still valid, but whose delivery has timed out.
pub(crate) fn too_late(id: Index) -> Error {
    Error::new(ErrorCode::StaleReceipt, format!("the delivery of message {id} has timed out: receive it again"))
}

impl Engine {
    /// The last id that a job has had in a queue; 0 if a unique key names none.
    pub(crate) fn id_of(&self, queue: &str, job: &WhichJob) -> Index {
        match job {
            WhichJob::Id(id) => self.jobs.moves.latest_id(&self.store, queue, *id),
            WhichJob::Unique(key) => {
                let holder = self.jobs.unique_keys.holder(&self.store, queue, key);
                holder.or_else(|| self.newest_former_holder(queue, key)).unwrap_or(0)
            }
        }
    }

    /// The newest job with a unique key that is dead in a queue, has moved out of it, or is a dead letter there.
    fn newest_former_holder(&self, queue: &str, key: &str) -> Option<Index> {
        let Self { store, jobs, .. } = self;
        if !store.rules.keys_find_dead_jobs {
            return None;
        }
        let dead = jobs.unique_keys.newest_dead(store, queue, key);
        let moved = jobs.moves.traces.with_key(queue, key).next();
        // Teams may share a dead-letter queue, and whoever may send to a queue may cancel there by a key.
        let mut letters = jobs.moves.origins.with_key(queue, key).take(store.capacity.budget.scans_max);
        let letter = letters.find(|id| store.ledger.payer().knows(&store.sender_of(*id)));
        dead.max(moved).max(letter)
    }

    /// Where a job of this queue is on its way to, in words. None unless it is in transit.
    pub(crate) fn describe_transit(&self, queue: &str, id: Index) -> Option<String> {
        if !self.store.is_in_transit(id) {
            return None;
        }
        let (_, batch) =
            self.jobs.streams.batches().find(|(_, batch)| batch.of.queue == queue && batch.ids.contains(&id))?;
        Some(format!("job {id} is on its way to queue '{}'", batch.to))
    }

    /// Only its target knows whether a job in transit has arrived. So a command for it has to wait for that answer.
    pub(crate) fn check_not_in_transit(&self, queue: &str, id: Index) -> Result<(), Error> {
        let Some(transit) = self.describe_transit(queue, id) else { return Ok(()) };
        Err(Error::new(ErrorCode::Overloaded, format!("{transit}: try again")).retry_after(RETRY_AFTER_MS))
    }

    /// Whether a queue has a job, or knows how it has ended or where it has gone.
    pub(crate) fn knows_job(&self, queue: &str, id: Index) -> bool {
        let is_here = self.store.is_live(id) && *self.store.queue_of(id).name == *queue;
        is_here || self.jobs.tombstones.end_of(queue, id).is_some() || self.jobs.moves.traces.has(queue, id)
    }

    /// The id and the state of a job, also of one that has ended. The id is 0 if a unique key names no job.
    pub(crate) fn find_job(&self, queue: &str, job: &WhichJob) -> Result<(Index, JobState), Error> {
        let slot = self.store.find_unpartitioned(queue)?;
        let id = self.id_of(queue, job);
        self.check_not_in_transit(queue, id)?;
        if let Some(forwarding) = self.jobs.moves.forwarding(queue, id) {
            return Err(forwarding.refusal(id));
        }
        let state = match self.store.state_of(id) {
            StoredState::Queued(state) if slot == Some(self.store.slot_of(id)) => state.into(),
            // If the id is stored, it belongs to another queue.
            StoredState::Queued(_) | StoredState::InTransit(_) | StoredState::Gone => {
                self.jobs.tombstones.end_of(queue, id).unwrap_or(JobState::Gone)
            }
        };
        Ok((id, state))
    }

    /// The same for a job that has to be in its queue.
    pub(crate) fn find_live_job(&self, queue: &str, job: &WhichJob) -> Result<(Index, JobState), Error> {
        let (id, state) = self.find_job(queue, job)?;
        if is_in_queue(state) { Ok((id, state)) } else { Err(no_such_job(queue, job, state)) }
    }

    /// Checks that a job is in its queue, and is a join, or that the id is that of a map which takes members.
    pub(crate) fn check_is_join(&self, queue: &str, id: Index) -> Result<(), Error> {
        if self.jobs.joins.queue_of_map(id) == Some(queue) && self.jobs.joins.takes_members(id) {
            return Ok(());
        }
        self.find_live_job(queue, &WhichJob::Id(id))?;
        if !self.jobs.joins.is_join(id) {
            return Err(invalid(format!("job {id} of queue '{queue}' was not sent as a join")));
        }
        Ok(())
    }

    /// Checks that a receipt is of the newest delivery of its message and is not void. That delivery may have timed
    /// out. `slot` is that of the queue, if the queue exists, and is returned.
    pub(crate) fn find_receipt(&self, queue: &str, slot: Option<Slot>, receipt: Receipt) -> Result<Slot, Error> {
        let Receipt { id, token } = receipt;
        let unknown = || {
            if self.jobs.tombstones.was_cancelled(queue, id) {
                Error::new(ErrorCode::NotInFlight, format!("job {id} was cancelled")).with_hint(CANCELLED)
            } else {
                Error::new(ErrorCode::NotInFlight, format!("message {id} has no delivery with token {token}"))
            }
        };
        let slot = slot.ok_or_else(unknown)?;
        let newest = self.store.queues[slot].deliveries.get(id).ok_or_else(unknown)?;
        if token < newest.token && !bugs::has(Bug::StaleReceiptTaken) {
            let message = format!("the newest delivery of message {id} has token {}", newest.token);
            return Err(Error::new(ErrorCode::StaleReceipt, message));
        }
        if token > newest.token {
            return Err(unknown());
        }
        if newest.is_void() {
            let message = format!("the delivery of message {id} with token {token} was given back");
            return Err(Error::new(ErrorCode::NotInFlight, message));
        }
        Ok(slot)
    }

    /// [`Engine::find_receipt`] by the name of the queue alone.
    pub(crate) fn check_receipt(&self, queue: &str, receipt: Receipt) -> Result<Slot, Error> {
        self.find_receipt(queue, self.store.find_unpartitioned(queue)?, receipt)
    }

    /// The slot of the queue in which this delivery is in flight.
    pub(crate) fn find_in_flight(&self, queue: &str, receipt: Receipt) -> Result<Slot, Error> {
        let Receipt { id, token } = receipt;
        let slot = self.check_receipt(queue, receipt)?;
        if self.store.queues[slot].deliveries[id].is_in_flight() {
            return Ok(slot);
        }
        let message = format!("the time of message {id}'s delivery with token {token} is over");
        Err(Error::new(ErrorCode::NotInFlight, message))
    }

    /// Refuses a write of a worker whose message was redelivered or removed.
    pub(crate) fn check_delivery(&self, QueueReceipt { queue, receipt }: &QueueReceipt) -> Result<(), Error> {
        if bugs::has(Bug::CancelledJobWrites) && self.jobs.tombstones.was_cancelled(queue, receipt.id) {
            return Ok(());
        }
        match self.check_receipt(queue, *receipt) {
            Ok(_) => Ok(()),
            Err(error) if error.code == ErrorCode::NotInFlight => Err(Error { code: ErrorCode::StaleReceipt, ..error }),
            Err(error) => Err(error),
        }
    }
}

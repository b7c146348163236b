//! The jobs that are *in transit*: they have left their queue for another one, which has not confirmed them yet.
//!
//! Such a job is `StoredState::InTransit`, where no consumer, timer or redrive can reach it. Everything else stays:
//! its body, its options, its steps, its unique key and its payer. It also counts in the limits of its queue. So if the
//! target refuses the job, it can always go back as it was.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::record::BadRecord;
use trine_protocol::queue::{DeadLetter, MessageState, PeekedMessage};

use super::Store;
use super::delivery::Delivery;
use super::side_table::{self, Row};
use super::table::Slot;
use crate::time::{Deadline, Instants};

/// What a job gets back if it returns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InTransit {
    /// None unless it was dead.
    pub(crate) dead: Option<DeadLetter>,
    pub(crate) delivery: Option<Delivery>,
    /// Its queue was purged meanwhile. It is not sent any more, and is removed unless it has arrived already.
    pub(crate) is_purged: bool,
    /// The end of its delay. Only a message on its way to a partition leaves before that.
    pub(crate) due: Option<Deadline>,
}

impl Row for InTransit {
    const LETTER: u8 = b'N';
}

impl InTransit {
    pub(crate) fn state_before(&self) -> MessageState {
        match (&self.dead, self.due) {
            (Some(_), _) => MessageState::Dead,
            (None, Some(_)) => MessageState::Delayed,
            (None, None) => MessageState::Ready,
        }
    }
}

impl Store {
    pub(crate) fn is_in_transit(&self, id: Index) -> bool {
        self.in_transit.contains(&id)
    }

    pub(crate) fn has_jobs_in_transit(&self) -> bool {
        !self.in_transit.is_empty()
    }

    /// The jobs in transit, lowest id first.
    pub(crate) fn jobs_in_transit(&self) -> impl Iterator<Item = &Index> {
        self.in_transit.iter().map(|(id, _)| id)
    }

    /// Puts a job in transit that has left its state. It takes its delivery along.
    pub(crate) fn enter_transit(&mut self, slot: Slot, id: Index, dead: Option<DeadLetter>, due: Option<Deadline>) {
        let source = &mut self.queues[slot];
        source.in_transit.insert(id);
        let delivery = source.deliveries.remove(id);
        self.in_transit.insert(id, InTransit { dead, delivery, is_purged: false, due });
    }

    /// Takes a job out of transit. The caller gives it its delivery and its state again.
    pub(crate) fn leave_transit(&mut self, slot: Slot, id: Index) -> InTransit {
        self.queues[slot].in_transit.remove(&id);
        self.in_transit.remove(&id).expect("the job is in transit")
    }

    /// Whether a message is dead, or was when it left for another queue.
    pub(crate) fn is_dead_or_left_dead(&self, id: Index) -> bool {
        self.queue_of(id).dead.contains(&id) || self.in_transit.get(&id).is_some_and(|job| job.dead.is_some())
    }

    /// A job in transit as it was when it left. None if it is not in transit.
    pub(crate) fn peek_in_transit(&self, now: Instants, id: Index) -> Option<PeekedMessage> {
        let job = self.in_transit.get(&id)?;
        let message = self.describe_message(now, id, job.state_before(), job.delivery.as_ref());
        Some(PeekedMessage { dead: job.dead.clone(), ..message })
    }

    /// Purges the jobs in transit that have left a queue in this state, or in any.
    pub(crate) fn purge_in_transit(&mut self, slot: Slot, state: Option<MessageState>) {
        for id in &self.queues[slot].in_transit {
            self.in_transit.update(id, |job| job.is_purged |= state.is_none_or(|state| state == job.state_before()));
        }
    }

    /// Takes the restored jobs in transit out of the ready ones.
    pub(super) fn apply_restored_transit(&mut self) -> Result<(), BadRecord> {
        for (id, _) in self.in_transit.iter() {
            if !self.gauges.ready.remove(*id) {
                let key = side_table::record_key(InTransit::LETTER, id);
                return Err(BadRecord { key, why: "a job in transit is missing, or in a state".into() });
            }
            let queue = &mut self.queues[self.messages[*id].slot];
            queue.ready.remove(*id);
            queue.declined.remove(id);
            queue.in_transit.insert(*id);
        }
        Ok(())
    }
}

//! Hides a declined message from the consumers that cannot run it, and from no other.
//!
//! A consumer that has declined one message for a reason, such as `unknown task 'payout'`, would also decline those
//! that others have declined for that reason. So the queue hides them from it too. Otherwise each of 50 old workers would
//! have to decline the whole backlog before it reached a job of its own. Reasons are only compared, never interpreted.
//!
//! When its delay is over, a message goes to any consumer again. So a wrong guess costs no more than that delay.

use trine_primitives::ids::Index;

use super::Order;
use crate::store::consumers::{Decliners, Hidden, Reason};
use crate::store::table::{Digest, Slot};

// Replicas must agree on these: other numbers need a new feature level.
const REASONS_OF_CONSUMER_MAX: usize = 128;
/// Workers in different languages and releases word the same reason differently.
const REASONS_OF_MESSAGE_MAX: usize = 8;

/// Adds a reason to a sorted list. Returns false if that has no room for it.
fn add_reason(reasons: &mut Vec<Reason>, reason: Reason, count_max: usize) -> bool {
    let Err(position) = reasons.binary_search(&reason) else { return true };
    let has_room = reasons.len() < count_max;
    if has_room {
        reasons.insert(position, reason);
    }
    has_room
}

impl Order<'_> {
    /// Hides a message from the consumer that has just declined it, until this log time. Call this before the message
    /// becomes ready. Returns false if the queue cannot tell that consumer from the others.
    pub(crate) fn hide(&mut self, slot: Slot, id: Index, reason: &str, until_ms: u64) -> bool {
        let Digest([reason, _]) = Digest::of(reason.as_bytes());
        let name = self.store.queues[slot].deliveries[id].consumer().to_owned();
        let added =
            self.store.update_consumer(slot, &name, |it| add_reason(&mut it.reasons, reason, REASONS_OF_CONSUMER_MAX));
        let Some(consumer_has_reason) = added else { return false };

        let mut from = self.store.hidden.remove(&id).map_or(Decliners::With(Vec::new()), |hidden| hidden.from);
        if let Decliners::With(reasons) = &mut from
            && !(consumer_has_reason && add_reason(reasons, reason, REASONS_OF_MESSAGE_MAX))
        {
            from = Decliners::All;
        }
        self.store.hidden.insert(id, Hidden { from, until_ms, turn: 0 });
        self.store.queues[slot].enable_features();
        true
    }

    /// Sets a hidden message aside if it has entered a lane. The next dequeue of its decliner would do that too, but
    /// could use up its budget on such messages, and miss those behind them.
    pub(crate) fn set_declined_aside(&mut self, slot: Slot, id: Index) {
        let (priority, position) = (self.store.priority_of(id), self.store.position_of(id));
        if self.features(slot).lanes.contains(priority, position) {
            self.note_attempts_left(slot, id);
            self.set_aside(slot, id);
        }
    }

    /// Lets every consumer get a message again, if it is hidden.
    pub(crate) fn unhide(&mut self, id: Index) {
        if self.store.hidden.contains(&id) {
            let slot = self.store.slot_of(id);
            self.put_back(slot, id);
            self.note_returned(slot, id);
            self.store.hidden.remove(&id);
        }
    }

    /// Ends the delays of declined messages and forgets consumers, as far as they are due and the budget allows.
    pub(crate) fn expire_declines(&mut self, log_ms: u64) {
        for _ in 0..self.store.capacity.budget.changes_max {
            if let Some(id) = self.store.hidden.first_due(log_ms) {
                self.unhide(id);
            } else if let Some(key) = self.store.consumers.first_due(log_ms) {
                self.store.consumers.remove(&key);
                self.tables.wake_by_name(key.0.into());
            } else {
                break;
            }
        }
    }
}

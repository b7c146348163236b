//! Makes room in a full queue whose policy is `DropOldest`.
//!
//! The oldest message is dropped, whether it is ready, delayed or dead. Messages in flight are spared, and so are jobs
//! that wait for other jobs, because no consumer could have taken those yet.

use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_protocol::queue::{JobState, MessageState};

use super::Engine;
use super::timers::DUE_MAX;
use crate::store::Store;
use crate::store::blocked::BlockedSums;
use crate::store::losses::LossKind;
use crate::store::table::Slot;

/// What has to fit into a queue beside the messages that it has.
#[derive(Clone, Copy, Debug, Default)]
struct Room {
    messages: u64,
    bytes: u64,
}

/// The delayed messages of a queue that must not be dropped.
pub(crate) fn spared(store: &Store, slot: Slot) -> BlockedSums {
    if store.rules.spares_blocked_jobs { store.blocked.of(slot) } else { BlockedSums::default() }
}

/// The message that has to go for this room. None if the room is there, or if no message may be dropped.
fn next_to_drop(store: &Store, slot: Slot, room: Room) -> Option<Index> {
    let queue = &store.queues[slot];
    if !queue.overflows(queue.len() + room.messages, queue.bytes + room.bytes) {
        return None;
    }
    let oldest_of_each_state = [queue.ready.first(), delayed_to_drop(store, slot), queue.dead.first().copied()];
    oldest_of_each_state.into_iter().flatten().min()
}

/// The oldest delayed message that may be dropped. If that is behind more blocked jobs than an entry scans, the newest.
fn delayed_to_drop(store: &Store, slot: Slot) -> Option<Index> {
    let delayed = &store.queues[slot].delayed;
    let spared = spared(store, slot).messages;
    if spared == 0 {
        return delayed.first().copied();
    }
    if spared == delayed.len() as u64 {
        return None;
    }
    let scans_max = store.capacity.budget.changes_max;
    let oldest = delayed.iter().take(scans_max);
    let newest = delayed.iter().rev().take(scans_max);
    oldest.chain(newest).copied().find(|id| !store.is_blocked(*id))
}

/// Whether making room for one more body would drop this join or one of its members. Also true if that takes more
/// messages than an entry scans, or if there is no room to make.
pub(crate) fn would_drop_from_join(store: &Store, slot: Slot, body_bytes: u64, join: Index) -> bool {
    let queue = &store.queues[slot];
    let mut messages = queue.len() + 1;
    let mut bytes = queue.bytes + body_bytes;
    if !queue.overflows(messages, bytes) {
        return false;
    }
    let scans_max = store.capacity.budget.scans_max;
    let droppable = |state| queue.in_state(state, 0).take(scans_max).filter(|id| !store.is_blocked(*id)).peekable();
    let mut by_state = [MessageState::Ready, MessageState::Delayed, MessageState::Dead].map(droppable);
    // Merges the three lists, to meet the messages in the order in which they would be dropped.
    for _ in 0..scans_max {
        let heads = by_state.iter_mut().filter_map(|ids| Some((*ids.peek()?, ids)));
        let Some((id, ids)) = heads.min_by_key(|(id, _)| *id) else { break };
        ids.next();
        let member_of = store.job_options.get(&id).and_then(|options| options.member).map(|member| member.join);
        if id == join || member_of == Some(join) {
            break;
        }
        messages -= 1;
        bytes -= u64::from(store.messages[id].bytes);
        if !queue.overflows(messages, bytes) {
            return false;
        }
    }
    true
}

impl Engine {
    /// Drops messages until one more with a body of this size fits. If that takes more than `drops_max`, the next
    /// entries drop the rest.
    pub(crate) fn make_room(&mut self, slot: Slot, body_bytes: u64, drops_max: usize) {
        let room = Room { messages: 1, bytes: body_bytes };
        if next_to_drop(&self.store, slot, room).is_none() {
            return;
        }
        let name = Arc::clone(&self.store.queues[slot].name);
        let is_gradual = self.store.declarations.get(&name).is_some_and(|declaration| declaration.gradual);
        self.drop_oldest(slot, room, if is_gradual { drops_max } else { usize::MAX });
        if is_gradual && next_to_drop(&self.store, slot, room).is_some() {
            self.set_overfull(&name, true);
        }
    }

    /// Goes on where an earlier entry had to stop.
    pub(super) fn continue_overflow_drops(&mut self) {
        let mut drops_left = DUE_MAX;
        while drops_left > 0
            && let Some(name) = self.store.timers.overfull.first().cloned()
        {
            let slot = self.store.queues.find(&name).expect("a declared queue is there");
            drops_left = drops_left.saturating_sub(self.drop_oldest(slot, Room::default(), drops_left));
            if next_to_drop(&self.store, slot, Room::default()).is_none() {
                self.set_overfull(&name, false);
            }
        }
    }

    fn set_overfull(&mut self, name: &Arc<str>, is_overfull: bool) {
        if is_overfull {
            self.store.timers.overfull.insert(Arc::clone(name));
        } else {
            self.store.timers.overfull.remove(name);
        }
        if let Some(declaration) = self.store.declarations.get_mut(name) {
            declaration.overfull = is_overfull;
        }
    }

    /// Drops up to `drops_max` messages to make this room. Returns for how many plain messages they count.
    fn drop_oldest(&mut self, slot: Slot, room: Room, drops_max: usize) -> usize {
        let mut lost = 0;
        let mut cost = 0;
        while cost < drops_max
            && let Some(oldest) = next_to_drop(&self.store, slot, room)
        {
            cost += self.removal_cost(oldest);
            lost += u64::from(!self.jobs.topics.is_kept_only_for_later(oldest));
            self.remove_message(oldest, JobState::Removed);
            self.store.counts.dropped += 1;
        }
        self.store.record_loss_in(slot, LossKind::Dropped, lost, "the queue is full, and drops its oldest");
        cost
    }
}

//! Decides which message a queue delivers next.
//!
//! A plain queue delivers the ready message with the lowest id, and needs nothing of this. Any other queue keeps the
//! messages that may be delivered now in its [`Lanes`](crate::store::lanes::Lanes), and this module keeps them there.
//!
//! | module | job |
//! | --- | --- |
//! | `order` | puts ready messages into the lanes, or lets them wait behind their key |
//! | `turns` | the turns of tenants in a fair queue |
//! | `suspects` | keeps messages apart that may crash their consumer |
//! | `declines` | hides messages from the consumers that cannot run them |
//! | `aside` | takes the messages of those two out of the lanes until a consumer may get them |
//! | `rebuild` | builds the order of a queue from scratch, after a restart |
//! | `transition` | changes the order of a deep queue, a part in each entry |
//! | `choice` | reads the order: what is next, and how much can be delivered |
//!
//! # Invariants
//! - Nothing here changes the state of a message, or the tables of a part in `jobs`.

pub(crate) mod aside;
pub(crate) mod choice;
mod declines;
pub(crate) mod order;
pub(crate) mod rebuild;
mod suspects;
mod transition;
mod turns;

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_primitives::record::{self, BadRecord, Change};

use crate::jobs::Jobs;
use crate::legacy::passes::Passes;
use crate::store::Store;
use crate::store::queues::Features;
use crate::store::stored::{self, TurnKey};
use crate::store::table::Slot;
use crate::store::tracked::Tracked;
use crate::store::transition::Transition;

/// The tables of the order that are not in a queue itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct OrderTables {
    /// The turns of tenants, and the clocks of their lanes.
    turns: Tracked<TurnKey, u64>,
    passes: Passes,
    /// The queues whose order does not follow their policy yet.
    transitions: Tracked<Arc<str>, Transition>,
    /// The queues whose waiting dequeues have to be woken.
    refilled: Vec<Slot>,
    /// The same for queues that may have no slot: retired partitions, and queues that lost their declaration.
    retired: Vec<Arc<str>>,
}

/// Changes the order of the queues. It reads the limits in `jobs`, and cannot change them.
pub(crate) struct Order<'a> {
    store: &'a mut Store,
    jobs: &'a Jobs,
    tables: &'a mut OrderTables,
}

/// Why a tenant's first message enters the lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// An entry has made it deliverable. The tenant catches up with the others, so that a pause saves nothing up.
    Entry,
    /// The queue is being restored. The tenant keeps the standing that its records tell.
    Restore,
}

impl<'a> Order<'a> {
    pub(crate) fn new(store: &'a mut Store, jobs: &'a Jobs, tables: &'a mut OrderTables) -> Self {
        Self { store, jobs, tables }
    }

    fn features(&mut self, slot: Slot) -> &mut Features {
        self.store.queues[slot].features_mut()
    }
}

impl OrderTables {
    /// Notes that a queue may have got a deliverable message, so that the dequeues that wait for it try again.
    pub(crate) fn wake(&mut self, slot: Slot) {
        if self.refilled.last() != Some(&slot) {
            self.refilled.push(slot);
        }
    }

    /// The same for a queue that may be gone. Its waiting dequeues then get their errors.
    pub(crate) fn wake_by_name(&mut self, queue: Arc<str>) {
        self.retired.push(queue);
    }

    /// The queues that were woken since the last call.
    pub(crate) fn take_woken(&mut self, store: &Store) -> Vec<Arc<str>> {
        let slots: BTreeSet<Slot> = std::mem::take(&mut self.refilled).into_iter().collect();
        let refilled = slots.into_iter().filter_map(|slot| store.queues.name(slot).cloned());
        refilled.chain(std::mem::take(&mut self.retired)).collect()
    }

    /// Forgets which queues were woken.
    pub(crate) fn clear_woken(&mut self) {
        self.refilled.clear();
        self.retired.clear();
    }

    pub(crate) fn has_transitions(&self) -> bool {
        !self.transitions.is_empty()
    }

    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = self.transitions.take_changes(|name| stored::transition_key(name), record::encode);
        changes.extend(self.passes.take_changes());
        changes.extend(self.turns.take_changes(stored::turn_key, record::encode));
        changes
    }

    pub(crate) fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = self.transitions.records(|name| stored::transition_key(name), record::encode);
        records.extend(self.passes.records());
        records.extend(self.turns.records(stored::turn_key, record::encode));
        records
    }

    pub(crate) fn restore_transition(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let is_new = self.transitions.restore(stored::queue_name(key)?.into(), record::decode(key, value)?);
        stored::check_is_new(key, is_new)
    }

    pub(crate) fn restore_pass(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let (queue, tenant) = stored::pass_entry(key)?;
        let is_new = self.passes.restore((queue.into(), tenant), record::decode(key, value)?);
        stored::check_is_new(key, is_new)
    }

    pub(crate) fn restore_turn(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let is_new = self.turns.restore(stored::turn_entry(key)?, record::decode(key, value)?);
        stored::check_is_new(key, is_new)
    }

    /// Gives the restored queues their transitions, and returns those queues.
    pub(crate) fn apply_restored_transitions(&self, store: &mut Store) -> Vec<Slot> {
        let mut slots = Vec::new();
        for (name, transition) in self.transitions.iter() {
            let slot = store.queues.find_or_create(name);
            store.queues[slot].features.get_or_insert_default().transition = Some(transition.clone());
            slots.push(slot);
        }
        slots
    }

    /// Checks that the stored turns and transitions are those of the queues.
    pub(crate) fn check_invariants(&self, store: &Store) {
        for (_, queue) in store.queues.iter() {
            turns::check_turns(&self.turns, queue);
            if let Some(features) = &queue.features {
                let name = &queue.name;
                assert_eq!(features.transition.as_ref(), self.transitions.get(name), "transition of queue {name}");
            }
        }
    }
}

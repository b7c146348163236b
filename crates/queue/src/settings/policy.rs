//! Declared queues: their policies, and whether messages flow in and out.
//!
//! A declaration is a record of its own and keeps its queue alive while that is empty. A queue made by its first
//! message has the default policy and vanishes with its last message.

use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use trine_base::ids::At;
use trine_base::refusal::{check_name, invalid};
use trine_protocol::Error;
use trine_protocol::queue::{Declare, Declared, Flow, FlowSet, Policy, QueueLimits, SetFlow, Undeclare, Undeclared};

use crate::state::State;
use crate::store::table::Slot;
use crate::{Handle, Progress};

/// A declaration as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct StoredQueue {
    pub(crate) policy: Policy,
    pub(crate) flow: Flow,
    /// No entry drops more than a bounded number of messages because of the limits. Declarations of feature level 1
    /// have no such bound.
    #[serde(default)]
    pub(crate) gradual: bool,
    /// The last entry left more messages than the limits allow: see
    /// [`Timers::overfull`](crate::state::Timers::overfull).
    #[serde(default)]
    pub(crate) overfull: bool,
    /// The elapsed time at which the queue was paused, from feature level 4.
    #[serde(default)]
    pub(crate) paused_ms: Option<u64>,
}

/// Leaves out the last fields while they have their defaults.
impl Serialize for StoredQueue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { policy, flow, gradual, overfull, paused_ms } = self;
        match paused_ms {
            Some(paused_ms) => (policy, flow, gradual, overfull, paused_ms).serialize(serializer),
            None if *overfull => (policy, flow, gradual, overfull).serialize(serializer),
            None if *gradual => (policy, flow, gradual).serialize(serializer),
            None => (policy, flow).serialize(serializer),
        }
    }
}

impl Handle<Declare> for State {
    fn handle(&mut self, _: At, declare: &Declare, _: Progress) -> Result<Declared, Error> {
        self.declare(declare, false)
    }
}

impl Handle<Undeclare> for State {
    fn handle(&mut self, _: At, undeclare: &Undeclare, _: Progress) -> Result<Undeclared, Error> {
        check_name("queue", &undeclare.queue)?;
        self.check_partitions(&undeclare.queue, 1)?;
        Ok(Undeclared { was_declared: self.remove_declaration(&undeclare.queue) })
    }
}

impl Handle<SetFlow> for State {
    fn handle(&mut self, _: At, set: &SetFlow, _: Progress) -> Result<FlowSet, Error> {
        check_name("queue", &set.queue)?;
        let slot = self.find_or_check_room(&set.queue)?;
        let before = slot.map_or(Flow::Open, |slot| self.queues[slot].flow());
        let policy = slot.map_or_else(Policy::default, |slot| self.queues[slot].policy().clone());
        let gradual = slot.and_then(|slot| self.declarations.get(&self.queues[slot].name)).is_some_and(|it| it.gradual);
        self.set_declaration(&set.queue, policy, set.flow, gradual);
        Ok(FlowSet { before })
    }
}

impl State {
    /// Declares a queue. With `gradual`, its limits drop a bounded number of messages in each entry.
    pub(crate) fn declare(&mut self, declare: &Declare, gradual: bool) -> Result<Declared, Error> {
        declare.check()?;
        let slot = self.find_or_check_room(&declare.queue)?;
        let messages = slot.map_or(0, |slot| self.queues[slot].len());
        if declare.policy.partitions > 1 && messages > 0 {
            let message = format!(
                "queue '{}' has {messages} messages, which would belong to no partition: consume them first",
                declare.queue
            );
            return Err(invalid(message));
        }
        slot.map_or(Ok(()), |slot| self.queues[slot].limits().check(&declare.policy))?;
        self.check_policy_makes_sense(&declare.queue, &declare.policy)?;
        self.check_partitions(&declare.queue, declare.policy.partitions)?;
        // Clients declare the partitions of a queue with 0, and before the queue itself accepts the number.
        if declare.policy.partitions > 0 {
            self.revive_partition(&declare.queue);
        }
        let flow = slot.map_or(Flow::Open, |slot| self.queues[slot].flow());
        let made = self.set_declaration(&declare.queue, declare.policy.clone(), flow, gradual);
        self.raise_version(&declare.queue);
        Ok(Declared { made })
    }

    /// Returns whether the queue was declared.
    pub(crate) fn remove_declaration(&mut self, name: &str) -> bool {
        let slot = self.queues.find(name);
        let Some(slot) = slot.filter(|slot| self.queues[*slot].is_declared()) else {
            return false;
        };
        let name = Arc::clone(&self.queues[slot].name);
        self.declarations.remove(&name);
        self.timers.overfull.remove(&name);
        self.set_profile(&name, None);
        self.retired.push(name);
        self.set_limits(slot, QueueLimits::default());
        let features = self.enable_features(slot);
        features.declared = false;
        features.flow = Flow::Open;
        let previous = std::mem::take(&mut features.policy);
        self.policy_changed(slot, &previous);
        self.close_queue_if_unused(slot);
        true
    }

    /// The slot of a queue. None if there is no such queue and the group has room for it.
    pub(crate) fn find_or_check_room(&self, queue: &str) -> Result<Option<Slot>, Error> {
        let slot = self.queues.find(queue);
        if slot.is_none() {
            self.check_room_for_queue()?;
        }
        Ok(slot)
    }

    /// Returns whether this is the queue's first declaration.
    pub(crate) fn set_declaration(&mut self, name: &str, mut policy: Policy, flow: Flow, gradual: bool) -> bool {
        let slot = self.open_queue(name);
        self.queues[slot].limits().suit(&mut policy);
        let key = Arc::clone(&self.queues[slot].name);
        if !gradual {
            // The next message drops the rest.
            self.timers.overfull.remove(&key);
        }
        let overfull = self.timers.overfull.contains(&key);
        let paused_ms = match self.declarations.get(&key) {
            _ if flow != Flow::Paused || self.old_rules => None,
            Some(before) if before.flow == Flow::Paused => before.paused_ms,
            _ => Some(self.jobs.now.elapsed_ms),
        };
        self.declarations.insert(key, StoredQueue { policy: policy.clone(), flow, gradual, overfull, paused_ms });
        let features = self.enable_features(slot);
        let is_first = !std::mem::replace(&mut features.declared, true);
        let previous = std::mem::replace(&mut features.policy, policy);
        features.flow = flow;
        self.policy_changed(slot, &previous);
        is_first
    }

    fn policy_changed(&mut self, slot: Slot, previous: &Policy) {
        let policy = self.queues[slot].policy();
        if policy.fair != previous.fair || policy.key_in_flight_max != previous.key_in_flight_max {
            if self.budgeted { self.begin_transition(slot, previous) } else { self.reorder(slot) }
        }
        self.update_age_timer(slot);
        self.note_refilled(slot);
    }
}

//! Keys and tenants that wait until their sender's quota has free space for one more gate.
//!
//! A gate is made by a delivery, long after the send, and a deep queue can need more gates than the quota allows. Such
//! a key or tenant is *parked*: it is closed without a gate, so that it holds up no others. The parked ones of an
//! identity return, oldest first, as it gets free space.
//!
//! A dequeue does not carry the quotas of the sender. So the group keeps them from that identity's last command, unless
//! they are the default, for as long as the identity has messages.
//!
//! # Invariants
//! - Each parked row goes with the message that it names, so the messages bound them.

use serde::{Deserialize, Serialize};
use trine_base::ids::Index;
use trine_base::ledger::{Fill, Identity, Payer, Table};
use trine_protocol::Error;
use trine_protocol::queue::LimitBy;

use super::gates::GateKey;
use crate::state::State;
use crate::store::table::Slot;
use crate::store::timed::Row;

/// The time until the next look at an identity that has free space for more than one entry wakes.
const HURRY_MS: u64 = 100;
/// The time between two looks at whether an identity without parked rows still has messages.
const DAY_MS: u64 = 86_400_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Parked {
    /// The message that was not delivered, and its sender.
    id: Index,
    pub(super) identity: Identity,
}

/// No time makes a row due: the id stands in for one, and orders the rows of an identity.
impl Row for Parked {
    const IS_BY_IDENTITY: bool = true;

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn due_ms(&self) -> Option<u64> {
        Some(self.id)
    }
}

/// An identity that has parked rows, or a quota of gates other than the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sender {
    /// None for the default quota.
    payer: Option<Payer>,
    /// Log time of the next look at it.
    look_ms: Option<u64>,
}

impl Row for Sender {
    fn due_ms(&self) -> Option<u64> {
        self.look_ms
    }
}

impl State {
    /// Keeps the quota of gates that the current command has brought.
    pub(crate) fn note_quota(&mut self) {
        let payer = self.ledger.payer();
        if self.old_rules || payer.is_nobody() {
            return;
        }
        let empty = Fill { used: 0, ..self.gates_fill() };
        let is_default = payer.has_default_quota(Table::Gates);
        let is_known = self.jobs.senders.get(payer.identity()).and_then(|sender| sender.payer.as_ref());
        // A group without limits need not know its administrators. A quota has to hold from the first rate on.
        let is_needed = is_known.is_some() || self.jobs.limits.len() > 0 || payer.quota(0, empty) < empty.max;
        let wanted = Some(payer).filter(|_| !is_default && is_needed);
        if wanted != is_known {
            let payer = wanted.cloned();
            self.change_sender(&self.ledger.identity(), |sender| sender.payer = payer);
        }
    }

    fn change_sender(&mut self, identity: &Identity, change: impl FnOnce(&mut Sender)) {
        let mut sender = self.jobs.senders.remove(identity).unwrap_or_default();
        change(&mut sender);
        if sender != Sender::default() {
            sender.look_ms.get_or_insert(self.jobs.now.log_ms + DAY_MS);
            self.jobs.senders.insert(identity.clone(), sender);
        }
    }

    fn payer_of(&self, identity: &Identity) -> Payer {
        let known = self.jobs.senders.get(identity).and_then(|sender| sender.payer.clone());
        known.unwrap_or_else(|| if identity.is_nobody() { Payer::default() } else { Payer::named(identity.as_str()) })
    }

    pub(super) fn check_room_for_gate_of(&self, identity: &Identity) -> Result<(), Error> {
        self.jobs.gates.ledger.check_for(&self.payer_of(identity), self.gates_fill(), 1)
    }

    /// Parks the key or tenant of a ready message if its gate does not fit. Returns whether it did.
    pub(crate) fn park(&mut self, slot: Slot, id: Index) -> bool {
        let limits = self.queues[slot].limits();
        if self.old_rules || limits.rate.is_none() || limits.by == LimitBy::Queue {
            return false;
        }
        let Some(key) = self.gate_key(slot, id, limits.by) else { return false };
        let identity = self.sender_of(id);
        if self.jobs.gates.get(&key).is_some() || self.check_room_for_gate_of(&identity).is_ok() {
            return false;
        }
        let look_ms = self.next_second_ms();
        self.change_sender(&identity, |sender| sender.look_ms = Some(sender.look_ms.unwrap_or(look_ms).min(look_ms)));
        self.jobs.parked.insert(key.clone(), Parked { id, identity });
        self.follow_gate(&key);
        // The leader has counted on this message.
        self.note_refilled(slot);
        true
    }

    /// Gates are removed at full seconds.
    fn next_second_ms(&self) -> u64 {
        (self.jobs.now.log_ms + 1).next_multiple_of(1_000)
    }

    fn unpark(&mut self, key: &GateKey) {
        self.jobs.parked.remove(key);
        self.follow_gate(key);
    }

    /// Lets as many keys and tenants of an identity return as it has free space for.
    pub(super) fn sender_is_due(&mut self, identity: &Identity) {
        let own = self.jobs.gates.ledger.of(Table::Gates, identity);
        let free = self.payer_of(identity).quota(own, self.gates_fill()).saturating_sub(own);
        let budget = self.limits.budget.changes_max as u64;
        let lowest = || (String::new(), LimitBy::Queue, String::new());
        let first = |state: &Self| state.jobs.parked.first_of(identity.clone(), lowest());
        for _ in 0..free.min(budget) {
            let Some(key) = first(self) else { break };
            self.unpark(&key);
        }
        let look_ms = if free >= budget { self.jobs.now.log_ms + HURRY_MS } else { self.next_second_ms() };
        let look_ms = first(self).map(|_| look_ms);
        let has_messages = self.ledger.of(Table::Messages, identity) > 0;
        self.change_sender(identity, |sender| {
            *sender = Sender { payer: sender.payer.take().filter(|_| has_messages), look_ms }
        });
    }

    /// Removes the row of a message that is about to leave its queue.
    pub(super) fn unpark_message(&mut self, id: Index) {
        if self.jobs.parked.len() == 0 {
            return;
        }
        let keys = [LimitBy::Key, LimitBy::Tenant].map(|by| self.gate_key(self.messages[id].slot, id, by));
        for key in keys.into_iter().flatten() {
            if self.jobs.parked.get(&key).is_some_and(|parked| parked.id == id) {
                self.unpark(&key);
            }
        }
    }

    /// The parked keys or tenants of a queue.
    pub(super) fn parked_in<'a>(&'a self, queue: &'a str, by: LimitBy) -> impl Iterator<Item = &'a GateKey> {
        let keys = self.jobs.parked.range((queue.to_owned(), by, String::new())..).map(|(key, _)| key);
        keys.take_while(move |key| key.0 == queue && key.1 == by)
    }

    /// Lets a budget of the keys and tenants of a queue return that have no rate any more. Returns whether more may.
    pub(super) fn unpark_unlimited(&mut self, queue: &str) -> bool {
        let (limits, budget) = (self.jobs.limits_of(queue).unwrap_or_default(), self.limits.budget.changes_max);
        let kinds = [LimitBy::Key, LimitBy::Tenant].into_iter().filter(|by| limits.rate.is_none() || limits.by != *by);
        let keys: Vec<GateKey> = kinds.flat_map(|by| self.parked_in(queue, by)).take(budget).cloned().collect();
        keys.iter().for_each(|key| self.unpark(key));
        keys.len() == budget
    }
}

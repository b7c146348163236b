//! Keys and tenants that wait until their sender's quota has room for one more limiter.
//!
//! A limiter is made by a delivery, long after the send, and a deep queue can need more limiters than the quota allows.
//! Such a key or tenant is *parked*: it is blocked without having a limiter, so that it holds up no others. The parked
//! ones of an identity return, oldest first, as the identity gets room.
//!
//! A dequeue does not carry the quotas of the sender. So the group keeps them from that identity's last command, unless
//! they are the default, for as long as the identity has messages.
//!
//! # Invariants
//! - Each parked row is removed with the message that it names, so the number of messages bounds the rows.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Identity, Payer};
use trine_protocol::queue::LimitBy;

use crate::jobs::keys::LimitKey;
use crate::store::side_table::{Records, Row, SideTable};

/// The time between two checks of whether a sender without parked rows still has messages.
const DAY_MS: u64 = 86_400_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Parked {
    /// The message that was not delivered.
    id: Index,
    /// Its sender.
    identity: Identity,
}

impl Row for Parked {
    const LETTER: u8 = b'k';
    const IS_BY_IDENTITY: bool = true;

    fn identity(&self) -> &Identity {
        &self.identity
    }

    /// No time makes a row due. The id stands in for one, so that the table orders the rows of an identity by age.
    fn due_ms(&self) -> Option<u64> {
        Some(self.id)
    }
}

/// An identity that has parked rows, or a quota of limiters other than the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Sender {
    /// None for the default quota.
    payer: Option<Payer>,
    /// The log time at which it is checked next.
    check_ms: Option<u64>,
}

impl Row for Sender {
    const LETTER: u8 = b'i';

    fn due_ms(&self) -> Option<u64> {
        self.check_ms
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Parking {
    parked: SideTable<LimitKey, Parked>,
    senders: SideTable<Identity, Sender>,
}

impl Parking {
    pub(super) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    pub(super) fn has_rows(&self) -> bool {
        self.has_parked() || !self.senders.is_empty()
    }

    /// The message for which a key or a tenant is parked, and its sender.
    pub(super) fn get(&self, key: &LimitKey) -> Option<(Index, &Identity)> {
        self.parked.get(key).map(|parked| (parked.id, &parked.identity))
    }

    /// The parked keys or tenants of a queue.
    pub(super) fn in_queue<'a>(&'a self, queue: &'a str, by: LimitBy) -> impl Iterator<Item = &'a LimitKey> {
        let following = self.parked.range(LimitKey::new(queue, by, "")..).map(|(key, _)| key);
        following.take_while(move |key| key.is_of(queue, by))
    }

    pub(super) fn oldest_of(&self, identity: &Identity) -> Option<LimitKey> {
        self.parked.first_of(identity)
    }

    /// Parks a key or a tenant, and checks its sender at `check_ms` at the latest.
    pub(super) fn park(&mut self, key: LimitKey, id: Index, identity: Identity, check_ms: u64) {
        let mut sender = self.senders.get(&identity).cloned().unwrap_or_default();
        sender.check_ms = Some(sender.check_ms.map_or(check_ms, |planned_ms| planned_ms.min(check_ms)));
        self.senders.insert(identity.clone(), sender);
        self.parked.insert(key, Parked { id, identity });
    }

    pub(super) fn unpark(&mut self, key: &LimitKey) {
        self.parked.remove(key);
    }

    /// The quotas of a sender, if they are kept.
    pub(super) fn known_payer(&self, identity: &Identity) -> Option<&Payer> {
        self.senders.get(identity)?.payer.as_ref()
    }

    /// The quotas of a sender: those that are kept, or else the default.
    pub(super) fn payer(&self, identity: &Identity) -> Payer {
        match self.known_payer(identity) {
            Some(payer) => payer.clone(),
            None if identity.is_nobody() => Payer::default(),
            None => Payer::named(identity.as_str()),
        }
    }

    pub(super) fn set_payer(&mut self, identity: &Identity, payer: Option<Payer>, log_ms: u64) {
        let check_ms = self.senders.get(identity).and_then(|sender| sender.check_ms);
        self.set_sender(identity, payer, check_ms, log_ms);
    }

    /// Stores a sender, unless there is nothing to keep and nothing to check.
    pub(super) fn set_sender(&mut self, identity: &Identity, payer: Option<Payer>, check_ms: Option<u64>, log_ms: u64) {
        if payer.is_none() && check_ms.is_none() {
            self.senders.remove(identity);
        } else {
            let check_ms = Some(check_ms.unwrap_or(log_ms + DAY_MS));
            self.senders.insert(identity.clone(), Sender { payer, check_ms });
        }
    }

    pub(super) fn next_check_ms(&self) -> Option<u64> {
        self.senders.next_due_ms()
    }

    pub(super) fn sender_to_check(&self, log_ms: u64) -> Option<Identity> {
        self.senders.first_due(log_ms)
    }

    pub(super) fn tables(&self) -> [&dyn Records; 2] {
        [&self.parked, &self.senders]
    }

    pub(super) fn tables_mut(&mut self) -> [&mut dyn Records; 2] {
        [&mut self.parked, &mut self.senders]
    }

    /// The messages for which keys or tenants are parked.
    pub(super) fn messages(&self) -> impl Iterator<Item = Index> {
        self.parked.iter().map(|(_, parked)| parked.id)
    }
}

//! Who holds or waits: a name that the client chose, within the identity that sent the acquire.
//!
//! Two identities may both call a client `worker-1`. These are two clients: they can share a lock, neither waits for
//! the other's locks, and no error shows one's name to the other. A token still proves a grant to whoever has it.

use std::sync::Arc;

use trine_primitives::ledger::{Identity, Payer};

use super::grant::Grant;
use super::state::State;
use super::wait::Waiter;

/// How an error speaks of a client whose name its reader may not learn.
pub(super) const STRANGER: &str = "a client of another identity";

/// A client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Client {
    pub(super) name: Arc<str>,
    pub(super) identity: Identity,
}

impl Client {
    /// The client in the text of an error for this reader.
    pub(super) fn shown_to(&self, reader: &Payer) -> String {
        let Self { name, identity } = self;
        match reader.knows(identity) {
            false => STRANGER.to_owned(),
            true if identity.is_nobody() || identity == reader.identity() => format!("'{name}'"),
            true => format!("'{name}' of identity '{identity}'"),
        }
    }

    /// The client as the hint of such an error.
    pub(super) fn hint_for(&self, reader: &Payer) -> &str {
        if reader.knows(&self.identity) { &self.name } else { "" }
    }
}

impl Grant {
    pub(super) fn holder(&self) -> Client {
        Client { name: Arc::clone(&self.client), identity: self.identity().clone() }
    }
}

impl Waiter {
    pub(super) fn client(&self) -> Client {
        Client { name: self.acquire.client.as_str().into(), identity: self.identity.clone() }
    }
}

impl State {
    /// The tickets of a client's waits.
    pub(super) fn tickets_of(&self, client: &Client) -> impl Iterator<Item = u64> {
        self.waiters
            .tickets_of_client(&client.name)
            .filter(|ticket| self.waiters.get(*ticket).identity == client.identity)
    }
}

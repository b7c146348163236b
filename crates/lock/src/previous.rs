//! Previous grants: how the last grant of a lock ended and what its holder left, for the next
//! holder.
//!
//! A grant that was released and left nothing is not recorded, so an idle lock costs nothing. Any
//! other grant is remembered until the next grant of the same lock ends, or until there are too
//! many and the oldest is dropped. If nothing is known, the lock was therefore never held, was
//! released normally, or was last held long ago.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trine_primitives::ledger::{Identity, Ledger, Table};
use trine_protocol::lock::Ending;

use super::grant::Grant;
use super::state::State;
use super::stored::Record;

/// How a grant ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PreviousGrant {
    pub(super) ending: Ending,
    pub(super) client: String,
    pub(super) token: u64,
    pub(super) left: Vec<u8>,
    /// Log time at which the grant ended.
    pub(super) ended_ms: u64,
    #[serde(default, skip_serializing_if = "Identity::is_nobody")]
    pub(super) identity: Identity,
}

impl PreviousGrant {
    pub(super) fn of(grant: &Grant, ending: Ending, left: Vec<u8>, ended_ms: u64) -> Self {
        let (client, identity) = (grant.client.to_string(), grant.identity().clone());
        Self { ending, client, token: grant.token, left, ended_ms, identity }
    }
}

/// The last recorded grant of each lock.
#[derive(Clone, Debug, Default)]
pub(super) struct PreviousGrants {
    pub(super) table: BTreeMap<Arc<str>, PreviousGrant>,
    by_end: BTreeSet<(Identity, u64, u64, Arc<str>)>,
    ledger: Ledger,
}

impl PreviousGrants {
    pub(super) fn insert(&mut self, lock: Arc<str>, previous: PreviousGrant) {
        self.remove(&lock);
        self.ledger.add(Table::PreviousGrants, &previous.identity, 1);
        self.by_end.insert((previous.identity.clone(), previous.ended_ms, previous.token, Arc::clone(&lock)));
        self.table.insert(lock, previous);
    }

    fn remove(&mut self, lock: &Arc<str>) {
        if let Some(previous) = self.table.remove(lock) {
            self.ledger.remove(Table::PreviousGrants, &previous.identity, 1);
            self.by_end.remove(&(previous.identity, previous.ended_ms, previous.token, Arc::clone(lock)));
        }
    }
}

impl State {
    /// Records how a grant ended. If there are too many records, the identity with the most loses its oldest.
    pub(super) fn remember(&mut self, lock: &Arc<str>, previous: PreviousGrant) {
        self.touch(Record::Previous(Arc::clone(lock)));
        self.previous_grants.insert(Arc::clone(lock), previous);
        while self.previous_grants.table.len() > self.bounds.previous_max {
            let PreviousGrants { table, by_end, ledger } = &self.previous_grants;
            let from = (ledger.largest(Table::PreviousGrants, table.len()), 0, 0, Arc::from(""));
            let Some((.., oldest)) = by_end.range(from..).next().cloned() else { return };
            self.forget(&oldest);
        }
    }

    /// Drops the record of a lock, because its last grant was released and left nothing.
    pub(super) fn forget(&mut self, lock: &Arc<str>) {
        if self.previous_grants.table.contains_key(lock) {
            self.touch(Record::Previous(Arc::clone(lock)));
            self.previous_grants.remove(lock);
        }
    }
}

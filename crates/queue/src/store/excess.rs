//! By how much the jobs that have moved from here have put their senders over their quotas in other groups.
//!
//! Quotas are per group, and none refuses a transfer. So a team whose jobs keep dying could fill the group of its
//! dead-letter queue. To prevent that, what it has too much there counts towards its quota here.

use serde::{Deserialize, Serialize};
use trine_primitives::ledger::{Fill, Identity, Payer, Table};
use trine_protocol::phrases::OVER_QUOTA;
use trine_protocol::{Error, ErrorCode};

use super::Store;
use super::side_table::Row;
use crate::request::transfer::Excess;

const RETRY_AFTER_MS: u32 = 500;

/// The leader polls the other group for as long as this row exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownExcess {
    pub(crate) excess: Excess,
    /// The number of the last batch that has added jobs there. A poll from before that batch cannot remove the row.
    pub(crate) version: u64,
}

impl Row for KnownExcess {
    const LETTER: u8 = b'X';
}

impl Store {
    /// By how much an identity is over its quotas in this group.
    pub(crate) fn excess_of(&self, payer: &Payer) -> Excess {
        let excess_in = |fill: Fill| {
            let own = self.ledger.of(fill.table, payer.identity());
            own.saturating_sub(payer.quota(own, fill))
        };
        Excess { messages: excess_in(self.messages_fill()), bytes: excess_in(self.bytes_fill()) }
    }

    /// The identities and the groups that the leader polls.
    pub(crate) fn watched_excess(&self) -> impl Iterator<Item = &(Identity, u32)> {
        self.excess.iter().map(|(key, _)| key)
    }

    pub(crate) fn known_excess(&self, key: &(Identity, u32)) -> Option<&KnownExcess> {
        self.excess.get(key)
    }

    /// Notes that the batch with the number `version` has added jobs of an identity to another group.
    pub(crate) fn watch_excess(&mut self, key: (Identity, u32), version: u64) {
        let known = self.excess.remove(&key).unwrap_or_default();
        self.excess.insert(key, KnownExcess { version, ..known });
    }

    /// Takes the answer to a poll that began at this `version`.
    pub(crate) fn set_excess(&mut self, key: &(Identity, u32), version: u64, excess: Excess) {
        self.excess.update(key, |known| known.excess = excess);
        if self.excess.get(key) == Some(&KnownExcess { excess: Excess::default(), version }) {
            self.excess.remove(key);
        }
    }

    /// The other groups in which an identity is over its quotas.
    pub(crate) fn excess_elsewhere(&self, identity: &Identity) -> impl Iterator<Item = (u32, Excess)> {
        let rows = self.excess.range((identity.clone(), 0)..=(identity.clone(), u32::MAX));
        rows.map(|((_, group), known)| (*group, known.excess)).filter(|(_, excess)| *excess != Excess::default())
    }

    /// Checks that the current entry may add so many messages or bytes, if its excess in other groups counts too.
    pub(super) fn check_with_excess(&self, fill: Fill, more: usize) -> Result<(), Error> {
        let payer = self.ledger.payer();
        let identity = payer.identity();
        let table = fill.table;
        let amount = |excess: Excess| if table == Table::Messages { excess.messages } else { excess.bytes };
        let excess: u64 = self.excess_elsewhere(identity).map(|(_, excess)| amount(excess)).sum();
        let own = self.ledger.of(table, identity);
        let quota = payer.quota(own, fill);
        if more == 0 || excess == 0 || !payer.is_limited_in(table) || own + excess + more as u64 <= quota {
            return Ok(());
        }
        let why = format!(
            "'{identity}' has {own} in this group and {excess} too many in the groups that its jobs have moved to\
             {OVER_QUOTA}{table} is {quota}: consume or purge its moved jobs, such as dead letters"
        );
        Err(Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS))
    }
}

//! Quotas: who has filled how much of the tables that all identities share, and the refusal at a limit.
//!
//! The node that admits a request attaches its [`Payer`]: the identity, and its quotas from that node's access file.
//! The payer travels to the leader and into the log, so all replicas decide alike even if their files differ. A stored
//! thing remembers the [`Identity`] that pays for it, and the owner of each table keeps a [`Ledger`] of the sums.
//!
//! ```text
//!   0                                                        90 %        100 % of a table
//!   |-- a: a quarter --|-- b --|-- c: half of what is left --|-- administrators --|
//! ```
//!
//! # To charge one more table
//! 1. Give it a row in `table`, and a line in the `usage` of its owner.
//! 2. Call [`Ledger::check`] before anything changes, and store [`Ledger::identity`] with the thing.
//! 3. Call [`Ledger::add`] where the thing is added or restored, and [`Ledger::remove`] where it goes.
//!
//! # Invariants
//! - No ledger is stored: the records of the things rebuild it.
//! - A quota only refuses more. Nothing is removed because an identity is above its quota.
//! - Things without an identity are not counted and take no more bytes: those from before feature level
//!   [`QUOTAS`](crate::level::QUOTAS), those of the cluster itself, and all of a cluster without an access file.
//!
//! # Caveats
//! - Replicas must agree on the fractions and the rows: other ones need a new feature level.

mod payer;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use trine_protocol::phrases::OVER_QUOTA;
use trine_protocol::{Error, ErrorCode};

pub use payer::{Identity, Payer, Terms};
pub use table::Table;

/// How full a table is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fill {
    /// The table.
    pub table: Table,
    /// How much it holds, whoever pays.
    pub used: u64,
    /// How much it may hold.
    pub max: u64,
}

/// An identity's part of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The identity; nobody for the table as a whole.
    pub identity: Identity,
    /// How much it pays for.
    pub own: u64,
    /// The whole table.
    pub fill: Fill,
}

/// The sums of one table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Column {
    sum: u64,
    by_identity: BTreeMap<Identity, u64>,
}

/// How much of some tables each identity pays for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    columns: BTreeMap<Table, Column>,
    /// Who pays for the current entry. None between entries, and for an entry from below feature level 3.
    payer: Option<Payer>,
}

impl Ledger {
    /// Sets who pays for the current entry.
    pub fn set_payer(&mut self, payer: Option<Payer>) {
        self.payer = payer;
    }

    /// Who pays for the current entry.
    pub fn payer(&self) -> &Payer {
        self.payer.as_ref().unwrap_or(Payer::NOBODY)
    }

    /// The identity to store with what the current entry adds.
    pub fn identity(&self) -> Identity {
        self.payer().identity().clone()
    }

    /// Lets the current entry exceed its quotas from here on, because it has been checked and must not fail halfway.
    pub fn waive_quotas(&mut self) {
        if !self.payer().is_nobody() {
            self.payer = Some(Terms { identity: self.identity(), administers: true, ..Terms::default() }.into());
        }
    }

    /// Whether the current entry is from below feature level 3, and so gets the errors of its time.
    pub fn is_old_entry(&self) -> bool {
        self.payer.is_none()
    }

    /// Checks that the current entry may add so much to a table.
    ///
    /// # Errors
    /// The table's error if the table is full, or if the payer has its quota.
    pub fn check(&self, fill: Fill, more: usize) -> Result<(), Error> {
        self.check_for(self.payer(), fill, more)
    }

    /// The same for a limit that released versions have too. Their entries get their error.
    pub fn check_or(&self, fill: Fill, more: usize, old: impl FnOnce() -> Error) -> Result<(), Error> {
        self.check(fill, more).map_err(|error| if self.is_old_entry() { old() } else { error })
    }

    /// The same for a table that is not changed by entries.
    ///
    /// # Errors
    /// Those of [`Ledger::check`].
    #[inline]
    pub fn check_for(&self, payer: &Payer, fill: Fill, more: usize) -> Result<(), Error> {
        let is_plain = payer.identity().is_nobody() && fill.used.saturating_add(more as u64) <= fill.max;
        if is_plain { Ok(()) } else { self.check_quota(payer, fill, more) }
    }

    fn check_quota(&self, payer: &Payer, fill: Fill, more: usize) -> Result<(), Error> {
        let Fill { table, used, max } = fill;
        let (identity, more) = (payer.identity(), more as u64);
        let own = self.of(table, identity);
        let is_over_quota = !identity.is_nobody() && more > 0 && own + more > payer.quota(own, fill);
        if !is_over_quota && used.saturating_add(more) <= max {
            return Ok(());
        }
        let (things, way_out) = (table.things(), table.way_out());
        let message = if is_over_quota && payer.is_limited_in(table) {
            let quota = payer.quota(own, fill);
            let key = if identity.as_str().contains('.') { format!("\"{identity}\"") } else { identity.to_string() };
            let remedy = match quota < payer.quota(own, Fill { used: own, ..fill }) {
                true => format!("ask the administrator for space: others have {} of {max}", used.saturating_sub(own)),
                false => format!("raise shares.{table} of [identity.{key}] in the access file"),
            };
            format!("'{identity}' has {own} {things}{OVER_QUOTA}{table} is {quota}: {way_out}, or {remedy}")
        } else {
            format!("there are {used} {things}, and the limit of {table} is {max}: {way_out}")
        };
        let never_fits = more > payer.quota(0, Fill { used: 0, ..fill });
        let error = Error::new(if never_fits { ErrorCode::TooLarge } else { table.error() }, message);
        Err(match error.code {
            ErrorCode::TooLarge => error.with_hint(table.name()),
            _ => error.retry_after(table.retry_after_ms()),
        })
    }

    /// Counts a thing that was added or restored.
    pub fn add(&mut self, table: Table, identity: &Identity, amount: usize) {
        if identity.is_nobody() || amount == 0 {
            return;
        }
        let column = self.columns.entry(table).or_default();
        column.sum += amount as u64;
        *column.by_identity.entry(identity.clone()).or_default() += amount as u64;
    }

    /// Stops counting a thing that is gone.
    ///
    /// # Panics
    /// If it was not counted.
    pub fn remove(&mut self, table: Table, identity: &Identity, amount: usize) {
        if identity.is_nobody() || amount == 0 {
            return;
        }
        let column = self.columns.get_mut(&table).expect("it was counted");
        let own = column.by_identity.get_mut(identity).expect("it was counted");
        *own = own.checked_sub(amount as u64).expect("it was counted");
        column.sum -= amount as u64;
        if column.sum == 0 {
            self.columns.remove(&table);
        } else if *own == 0 {
            column.by_identity.remove(identity);
        }
    }

    /// How much of a table an identity pays for.
    pub fn of(&self, table: Table, identity: &Identity) -> u64 {
        self.columns.get(&table).and_then(|column| column.by_identity.get(identity)).copied().unwrap_or(0)
    }

    /// The total charged to all identities.
    pub fn sum(&self, table: Table) -> u64 {
        self.columns.get(&table).map_or(0, |column| column.sum)
    }

    /// The identity that has the most of a table with so many things, nobody included. A table that evicts takes from
    /// this one, so no identity can push out one that has less.
    pub fn largest(&self, table: Table, used: usize) -> Identity {
        let nobody = Identity::default();
        let all = self.parts(table).chain([(&nobody, used as u64 - self.sum(table))]);
        all.max_by_key(|(_, own)| *own).map(|(identity, _)| identity.clone()).unwrap_or_default()
    }

    /// The table as a whole, and then the part of each identity.
    pub fn usage(&self, fill: Fill) -> impl Iterator<Item = Usage> {
        let parts = self.parts(fill.table).map(|(identity, own)| (identity.clone(), own));
        [(Identity::default(), fill.used)].into_iter().chain(parts).map(move |(identity, own)| Usage {
            identity,
            own,
            fill,
        })
    }

    fn parts(&self, table: Table) -> impl Iterator<Item = (&Identity, u64)> {
        let parts = self.columns.get(&table).into_iter().flat_map(|column| &column.by_identity);
        parts.map(|(identity, own)| (identity, *own))
    }
}

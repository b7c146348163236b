//! Delays: times in which nobody gets a lock. A holder asks for one in case it dies, or as its minimum hold time.
//!
//! # Invariants
//! - A release by force ends a minimum hold time, and never the delay that protects from a holder's late requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_primitives::ids::At;
use trine_primitives::ledger::{Identity, Table};
use trine_primitives::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::lock::{HeldAtLeast, HoldAtLeast, Mode};

use super::state::{Due, State};
use super::stored::Record;
use super::{Caller, Handle};

/// The minimum hold time of a lock. It ends with the lock's delay at the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeastTime {
    /// The log time until which the lock stays delayed if the minimum hold time ends early; 0 for no such delay.
    pub(super) delay_until_ms: u64,
    /// When it ends in elapsed time, which also passes during an outage and in a backup. From feature level 5.
    pub(super) ends_elapsed_ms: Option<u64>,
}

impl Handle<HoldAtLeast> for State {
    fn handle(&mut self, at: At, _: Caller, hold: &HoldAtLeast) -> Result<HeldAtLeast, Error> {
        hold.check()?;
        let mut grants = Vec::new();
        for name in std::iter::once(&hold.lock).chain(&hold.also) {
            let grant = self.find_grant(name, &hold.client, hold.token)?;
            if grant.mode != Mode::Exclusive {
                return Err(invalid(format!(
                    "lock '{name}' is shared: only an exclusive one has a least holding time"
                )));
            }
            grants.push((Arc::from(name.as_str()), grant.clone()));
        }
        for (name, grant) in grants {
            // An exclusive grant began after all earlier delays.
            self.set_delay(&name, 0, Identity::NOBODY);
            let until_ms = grant.granted_ms.saturating_add(hold.at_least_ms.into());
            if until_ms > at.log_ms {
                self.set_delay(&name, until_ms, grant.identity());
                let left_ms = until_ms - at.log_ms;
                let ends_elapsed_ms = self.counts_outages.then(|| at.elapsed_ms.saturating_add(left_ms));
                self.least_times.insert(name, LeastTime { delay_until_ms: 0, ends_elapsed_ms });
            }
        }
        Ok(HeldAtLeast {})
    }
}

impl State {
    /// Delays a lock whose holder has not released it, unless it is delayed for longer already.
    pub(super) fn delay_after_loss(&mut self, name: &Arc<str>, until_ms: u64, payer: &Identity) {
        self.set_delay(name, until_ms.max(self.locks[name].delayed_until_ms), payer);
        if let Some(least_time) = self.least_times.get_mut(name) {
            least_time.delay_until_ms = until_ms;
        }
    }

    /// Says whether a minimum hold time that begins in the current entry counts in elapsed time too.
    pub fn set_counts_outages(&mut self, counts: bool) {
        self.counts_outages = counts;
    }

    /// Ends a minimum hold time that has passed while log time stood still. Otherwise a lock that is restored from last
    /// night's backup would make today's cron job skip its run.
    pub(super) fn end_passed_least_time(&mut self, at: At, name: &str) {
        let Some((name, least_time)) = self.least_times.get_key_value(name) else { return };
        if least_time.ends_elapsed_ms.is_some_and(|ends_ms| ends_ms <= at.elapsed_ms) {
            let name = Arc::clone(name);
            self.end_least_time(at, &name);
            self.serve_waiters(at, BTreeSet::from([name]));
        }
    }

    /// Ends the minimum hold time of a lock, if it has one. The caller then serves the wait queue.
    pub(super) fn end_least_time(&mut self, at: At, name: &Arc<str>) {
        let Some(LeastTime { delay_until_ms: until_ms, .. }) = self.least_times.get(name).copied() else { return };
        let payer = self.delayed_by.get(name).cloned().unwrap_or_default();
        self.set_delay(name, 0, Identity::NOBODY);
        if until_ms > at.log_ms {
            self.set_delay(name, until_ms, &payer);
        }
    }

    /// Sets when the delay of a lock ends, and who pays for it. 0 and nobody end it now.
    pub(super) fn set_delay(&mut self, name: &Arc<str>, until_ms: u64, payer: &Identity) {
        self.touch(Record::Lock(Arc::clone(name)));
        let lock = self.locks.get_mut(name).expect("a lock that is held or delayed is kept");
        let before_ms = std::mem::replace(&mut lock.delayed_until_ms, until_ms);
        self.deadlines.remove(&(before_ms, Due::Delay(Arc::clone(name))));
        if until_ms == 0 {
            self.least_times.remove(name);
        } else {
            self.deadlines.insert((until_ms, Due::Delay(Arc::clone(name))));
        }
        self.charge_delay(name, payer);
    }

    /// Sets who pays for the delay of a lock; nobody if it has ended.
    pub(super) fn charge_delay(&mut self, lock: &Arc<str>, identity: &Identity) {
        if let Some(before) = self.delayed_by.remove(lock) {
            self.ledger.remove(Table::Locks, &before, 1);
        }
        if !identity.is_nobody() {
            self.ledger.add(Table::Locks, identity, 1);
            self.delayed_by.insert(Arc::clone(lock), identity.clone());
        }
    }
}

//! A rate limiter: one counter with a short time to live, to which all clients keep adding.
//!
//! No read and no addition that begins after a value's expiry sees that value. The expiry is an instant of the log's
//! clocks, so this checker looks inside the leader, and judges what happens under one leader from the write to the answer.

use std::collections::BTreeMap;

use trine_cache::Clocks;
use trine_primitives::ids::{GroupId, Now, Term};
use trine_protocol::Response;
use trine_protocol::cache::{CopyGot, Version};
use trine_replica::Replica;

use crate::checker::{Check, Operation, Verdict};

/// The counter.
pub(crate) const GROUP: GroupId = GroupId(0);
pub(crate) const KEY: &str = "window";

#[derive(Debug, Default)]
pub(crate) struct Windows {
    /// The newest term with a leader. All below is of that term.
    term: Term,
    /// The expiry of each value; None if it was written while a promise was weaker.
    expiries: BTreeMap<Version, Option<u64>>,
    /// The leader's clocks, as seen last and when each open operation began.
    now: Clocks,
    began: BTreeMap<u64, Clocks>,
}

impl Windows {
    /// Looks at a replica of the counter's group.
    pub(crate) fn observe(&mut self, replica: &Replica, now: Now) {
        let Some(raft) = crate::world::node::leader(replica).filter(|raft| raft.term() >= self.term) else { return };
        if raft.term() > self.term {
            *self = Self { term: raft.term(), ..Self::default() };
        }
        self.now = replica.clocks(now);
        if let Some(cell) = replica.machine().and_then(|machine| machine.memory().summary(KEY)) {
            let is_exact = !raft.elapsed_time_may_jump(now);
            let is_own = raft.term_at(cell.version.epoch) == Some(self.term);
            self.expiries.entry(cell.version).or_insert((is_exact && is_own).then_some(cell.expires_ms));
        }
    }

    pub(super) fn sent(&mut self, operation: &Operation) {
        self.began.insert(operation.number, self.now);
    }

    pub(super) fn ended(&mut self, operation: &Operation, verdict: &Verdict) -> Check {
        let (Some(began), Verdict::Answered(response)) = (self.began.remove(&operation.number), verdict) else {
            return Ok(());
        };
        let version = match response {
            Response::Get(got) | Response::GetCopy(CopyGot { got, .. }) if got.value.is_some() => got.version,
            // A sum has the expiry of the value that it was added to.
            Response::AddExpiring(added) => added.version,
            _ => return Ok(()),
        };
        match self.expiries.get(&version) {
            Some(Some(expires_ms)) if began.is_past(*expires_ms) => {
                Err(format!("{response:?} has seen a value that had expired when the request began, at {began:?}"))
            }
            _ => Ok(()),
        }
    }
}

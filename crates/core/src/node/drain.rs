//! Draining before a shutdown: the node accepts no new requests, writes its dirty lines back, leaves the bus, and then
//! hands over the groups that it leads.

use crate::bugs::{self, Bug};
use crate::ids::Now;

use crate::node::{Replica, Step};

impl Replica {
    pub(crate) fn drain(&mut self, step: &mut Step) {
        self.draining_since_us.get_or_insert(step.now.mono_us);
        self.end_waits(step);
        self.with_agent(step, |agent, turn| agent.drain(turn));
    }

    /// Whether a draining node may stop: it leads nothing, no client waits, and its cache writes are in main memory.
    /// After [`Timing::drain_us`](crate::node::Timing) the writes may stay in its journal, and after twice that time
    /// the node may stop in any case.
    pub fn is_drained(&self, now: Now) -> bool {
        let Some(since_us) = self.draining_since_us else { return false };
        let draining_us = now.mono_us.saturating_sub(since_us);
        let is_alone = self.member.raft.membership().all_voters().len() == 1;
        let has_handed_over = !self.leads() || is_alone;
        let is_done = self.is_cache_drained(draining_us) && has_handed_over && self.requests.are_settled();
        is_done || draining_us >= 2 * self.setup.timing.drain_us
    }

    /// Whether the cache no longer needs this node, or there is no point in waiting longer.
    fn is_cache_drained(&self, draining_us: u64) -> bool {
        let timing = &self.setup.timing;
        // The other nodes would wait for the bus lease of a node that stops without leaving the bus.
        let is_on_bus = match self.machine() {
            Some(machine) => machine.memory().members().contains_key(&self.setup.node),
            None => !self.agent.is_released(),
        };
        let can_leave = self.leader().is_some() && draining_us < timing.cache.lease_us;
        let is_leaving = is_on_bus && can_leave && !bugs::has(Bug::HandsOverBeforeLeavingBus);
        (self.agent.is_drained() && !is_leaving) || draining_us >= timing.drain_us
    }

    /// Hands over the lead once the cache is drained.
    pub(crate) fn tick_drain(&mut self, step: &Step) {
        let Some(since_us) = self.draining_since_us else { return };
        if self.leads() && self.is_cache_drained(step.now.mono_us.saturating_sub(since_us)) {
            self.member.raft.transfer(step.now);
        }
    }
}

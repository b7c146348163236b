//! Draining before a shutdown: the node accepts no new requests, writes its dirty lines back, leaves the bus, and then
//! hands over the groups that it leads.

use trine_primitives::ids::Now;

use crate::replica::Replica;
use crate::step::Step;

impl Replica {
    pub(super) fn drain(&mut self, step: &mut Step) {
        self.group.draining_since_us.get_or_insert(step.now.mono_us);
        self.cache.end_watches(step);
        self.requests.end_waits(step);
        self.pass_on(step);
        self.with_agent(step, |agent, turn| agent.drain(turn));
    }

    /// Whether a draining node may stop: it leads nothing, no client waits, and its cache writes are in main memory.
    /// After [`Timing::drain_us`](crate::Timing) the writes may stay in its journal, and after twice that time
    /// the node may stop in any case.
    pub fn is_drained(&self, now: Now) -> bool {
        let Some(since_us) = self.group.draining_since_us else { return false };
        let draining_us = now.mono_us.saturating_sub(since_us);
        let is_alone = self.group.raft.membership().all_voters().len() == 1;
        let has_handed_over = !self.group.leads() || is_alone;
        let is_done = self.cache.is_drained(&self.group, draining_us) && has_handed_over && self.requests.are_settled();
        is_done || draining_us >= 2 * self.group.setup.timing.drain_us
    }

    /// Hands over the lead once the cache is drained.
    pub(super) fn tick_drain(&mut self, step: &Step) {
        let Some(since_us) = self.group.draining_since_us else { return };
        if self.group.leads() && self.cache.is_drained(&self.group, step.now.mono_us.saturating_sub(since_us)) {
            self.group.raft.transfer(step.now);
        }
    }
}

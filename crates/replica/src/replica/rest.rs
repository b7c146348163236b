//! Tells when a replica needs no tick before the next heartbeat, so that an idle node can sleep.
//!
//! Heartbeats are on a grid of the monotonic clock that all groups of a node share. Each replica gets a tick at every
//! instant of that grid, and renews its bus lease only then, so one wakeup and one frame serve all groups. Between two
//! instants a replica **rests** if it has no work under way and no deadline.
//!
//! # Invariants
//! - A replica rests for less than one heartbeat interval, so a deadline that is missing here is that late at most.
//! - A tick follows every input but the messages of raft and of the cache, whose work shows in the state.
//!
//! # Caveats
//! - Background tasks that nobody waits for run at the next heartbeat: keepalives, audits, sweeps, repeated lists of
//!   nodes, and the planner.
//! - A leader does not rest while a follower is away, or if the cache's values are in Redis.

use trine_primitives::ids::Now;

use crate::effect::Input;
use crate::message::GroupMessage::{Bus, NodeReport, Raft, Room, Uses};
use crate::replica::Replica;

impl Replica {
    /// The instant of the next heartbeat, if the replica needs no tick before it. Any input may end the rest.
    pub fn rests_until_us(&self, now: Now) -> Option<u64> {
        let until_us = self.group.heartbeat_after_us(self.ticked_us?);
        let rests = now.mono_us < until_us
            && self.durability.rests()
            && self.group.draining_since_us.is_none()
            && self.group.raft.rests(until_us)
            && !self.admission.has_waiting()
            && self.requests.rests(until_us)
            && self.cache.rests(until_us)
            && self.role.leadership().is_none_or(|leadership| {
                self.membership.change_waits_for().is_empty() && leadership.rests(&self.group, now, until_us)
            });
        if rests { Some(until_us) } else { None }
    }

    pub(super) fn note_input(&mut self, now: Now, input: &Input) {
        match input {
            Input::Tick => self.ticked_us = Some(now.mono_us),
            Input::Peer { message, .. }
                if matches!(**message, Raft(_) | Bus(_) | Room(_) | Uses(_) | NodeReport(_)) => {}
            _ => self.ticked_us = None,
        }
    }
}

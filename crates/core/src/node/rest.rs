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

use crate::ids::Now;

use crate::node::Replica;
use crate::node::effect::Input;
use crate::node::leader::Leadership;
use crate::node::message::GroupMessage::{Bus, NodeReport, Raft, Room, Uses};

impl Replica {
    /// The instant of the next heartbeat, if the replica needs no tick before it. Any input may end the rest.
    pub fn rests_until_us(&self, now: Now) -> Option<u64> {
        let until_us = self.heartbeat_after_us(self.ticked_us?);
        let member = &self.member;
        let rests = now.mono_us < until_us
            && self.writes.are_durable()
            && member.restoring.is_none()
            && self.draining_since_us.is_none()
            && member.raft.rests(until_us)
            && self.requests.rests(until_us)
            && self.agent.rests(until_us)
            && self.copies.rests(until_us)
            && self.watches.rests(until_us)
            && member.leadership.as_ref().is_none_or(|leadership| self.leader_rests(leadership, now, until_us));
        if rests { Some(until_us) } else { None }
    }

    /// The first instant of the heartbeats' grid after this one.
    pub(crate) fn heartbeat_after_us(&self, now_us: u64) -> u64 {
        let heartbeat_us = self.setup.timing.heartbeat_us;
        (now_us / heartbeat_us).saturating_add(1).saturating_mul(heartbeat_us)
    }

    pub(super) fn note_input(&mut self, now: Now, input: &Input) {
        match input {
            Input::Tick => self.ticked_us = Some(now.mono_us),
            Input::Peer { message, .. }
                if matches!(**message, Raft(_) | Bus(_) | Room(_) | Uses(_) | NodeReport(_)) => {}
            _ => self.ticked_us = None,
        }
    }

    fn leader_rests(&self, leadership: &Leadership, now: Now, until_us: u64) -> bool {
        let raft = &self.member.raft;
        let machine = &self.member.machine;
        let ahead_ms = (until_us - now.mono_us).div_ceil(1_000);
        let is_later = |due_ms: Option<u64>, now_ms: u64| due_ms.is_none_or(|due_ms| due_ms > now_ms + ahead_ms);
        is_later(machine.next_deadline_ms(), raft.log_time_ms(now))
            && is_later(machine.queue.next_elapsed_ms(), raft.elapsed_time_ms(now))
            && self.upkeep.change_waits_for.is_empty()
            && leadership.dequeues.rests(until_us)
            && leadership.job_waits.rests(until_us)
            && leadership.home.rests(self.leader_view(now), machine.memory(), until_us)
            && self.schedules_rest(leadership, now, ahead_ms)
    }
}

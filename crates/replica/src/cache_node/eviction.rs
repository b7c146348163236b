//! The messages that replicas exchange for eviction. Each replica reports to the leader how much
//! room it has, and the leader reports to them how often keys are read.

use std::collections::BTreeMap;

use trine_cache::Room;
use trine_primitives::ids::{NodeId, Now};

use crate::cache_node::CacheNode;
use crate::group::Group;
use crate::message::GroupMessage;
use crate::step::Step;

/// The interval at which a replica reports its room. The leader forgets a report after five intervals.
const REPEAT_US: u64 = 1_000_000;

/// The room on this node, and on the nodes that have reported theirs.
#[derive(Debug, Default)]
pub(super) struct Rooms {
    own: Option<Room>,
    /// Each report with the instant at which it expires.
    others: BTreeMap<NodeId, (Room, u64)>,
    /// When to tell the leader again.
    repeat_us: u64,
    /// The next heartbeat, whose frame the messages share.
    heartbeat_us: u64,
}

impl CacheNode {
    pub(crate) fn set_cache_bounds(&mut self, group: &mut Group, bytes_max: usize, room: Room) {
        group.setup.timing.cache.memory_bytes_max = bytes_max;
        self.rooms.own = Some(room);
        // Report the new room with the next heartbeat.
        self.rooms.repeat_us = 0;
    }

    pub(crate) fn hear_room(&mut self, group: &Group, step: &Step, from: NodeId, room: Room) {
        let membership = group.raft.membership();
        let mut replicas = membership.all_voters().into_iter().chain(membership.learners.iter().copied());
        if replicas.any(|replica| replica.node == from) {
            self.rooms.others.insert(from, (room, step.now.mono_us + 5 * REPEAT_US));
        }
    }

    /// The bytes of evictable keys and values that fit on this node and, if it leads, on all replicas.
    pub(crate) fn room_bytes(&self, group: &Group) -> Option<u64> {
        let rooms = self.rooms.others.values().map(|(room, _)| room).chain(&self.rooms.own);
        rooms.map(|room| room.bytes_for(group.machine.memory().evictable())).min()
    }

    /// Forgets old reports. Returns whether the replicas exchange their messages at this tick.
    pub(crate) fn tick_rooms(&mut self, group: &Group, now: Now) -> bool {
        self.rooms.others.retain(|_, (_, until_us)| now.mono_us < *until_us);
        let is_due = now.mono_us >= self.rooms.heartbeat_us;
        if is_due {
            self.rooms.heartbeat_us = group.heartbeat_after_us(now.mono_us);
        }
        is_due
    }

    /// Tells the leader how much room this follower has. `lacks_space` means that its last snapshot did not fit.
    pub(crate) fn report_room(&mut self, group: &Group, step: &mut Step, lacks_space: bool) {
        // A learner that waits for its snapshot has a leader, and no membership yet.
        let is_replica = group.takes_part() || lacks_space;
        if is_replica
            && step.now.mono_us >= self.rooms.repeat_us
            && let Some(room) = self.rooms.own
            && let Some((leader, _)) = group.leader()
        {
            self.rooms.repeat_us = step.now.mono_us + REPEAT_US;
            step.send(leader, GroupMessage::Room(room));
        }
    }
}

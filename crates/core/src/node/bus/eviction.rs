//! The messages that replicas exchange for eviction, from feature level 4. Each replica reports to the leader how much
//! room it has, and the leader reports to them how often keys are read.

use std::collections::BTreeMap;

use crate::cache::{Room, UsesNews};
use crate::ids::NodeId;
use crate::level;
use crate::node::message::GroupMessage;
use crate::node::{Replica, Step};

/// The interval at which a replica reports its room. The leader forgets a report after five intervals.
const REPEAT_US: u64 = 1_000_000;

/// The room on this node, and on the nodes that have reported theirs.
#[derive(Debug, Default)]
pub(crate) struct Rooms {
    own: Option<Room>,
    /// Each report with the instant at which it expires.
    others: BTreeMap<NodeId, (Room, u64)>,
    /// When to tell the leader again.
    repeat_us: u64,
    /// The next heartbeat, whose frame the messages share.
    heartbeat_us: u64,
}

impl Replica {
    pub(crate) fn set_cache_bounds(&mut self, bytes_max: usize, room: Room) {
        self.setup.timing.cache.memory_bytes_max = bytes_max;
        self.rooms.own = Some(room);
        // Report the new room with the next heartbeat.
        self.rooms.repeat_us = 0;
    }

    pub(crate) fn hear_room(&mut self, step: &Step, from: NodeId, room: Room) {
        let membership = self.member.raft.membership();
        let mut replicas = membership.all_voters().into_iter().chain(membership.learners.iter().copied());
        if replicas.any(|replica| replica.node == from) {
            self.rooms.others.insert(from, (room, step.now.mono_us + 5 * REPEAT_US));
        }
    }

    pub(crate) fn hear_uses(&mut self, news: &UsesNews) {
        if !self.leads() {
            self.uses.hear(news);
        }
    }

    /// The bytes of evictable keys and values that fit on this node and, if it leads, on all replicas.
    pub fn room_bytes(&self) -> Option<u64> {
        let rooms = self.rooms.others.values().map(|(room, _)| room).chain(&self.rooms.own);
        rooms.map(|room| room.bytes_for(self.member.machine.memory().evictable())).min()
    }

    pub(super) fn tick_eviction(&mut self, step: &mut Step) {
        let now_us = step.now.mono_us;
        self.rooms.others.retain(|_, (_, until_us)| now_us < *until_us);
        let room_bytes = self.room_bytes();
        if let Some(leadership) = &mut self.member.leadership {
            leadership.home.set_bounds(self.setup.timing.cache.memory_bytes_max, room_bytes);
        }
        if now_us < self.rooms.heartbeat_us || self.roster.level() < level::SHARED_EVICTION {
            return;
        }
        self.rooms.heartbeat_us = self.heartbeat_after_us(now_us);
        if self.leads() {
            let with_tallies = self.roster.level() >= level::SHARED_HIT_RATES;
            let Some(news) = self.uses.take_news(with_tallies) else { return };
            for follower in self.member.raft.followers().iter().filter(|follower| follower.active) {
                step.send(follower.replica.node, GroupMessage::Uses(news.clone()));
            }
            return;
        }
        if now_us < self.rooms.repeat_us {
            return;
        }
        // A learner that waits for its snapshot has a leader, and no membership yet.
        let is_replica = self.takes_part() || self.lacks_space();
        if is_replica
            && let Some(room) = self.rooms.own
            && let Some((leader, _)) = self.leader()
        {
            self.rooms.repeat_us = now_us + REPEAT_US;
            step.send(leader, GroupMessage::Room(room));
        }
    }
}

//! Carries the state of this node and its groups to the leader of group 0, which places the replicas.
//!
//! Replicas of different groups share no state. So the node passes each change of [`group_report`] to its replica of
//! group 0, which sends all of them on in one [`NodeReport`]. That also shows that the node is alive.

use std::collections::BTreeMap;

use trine_primitives::ids::{GroupId, NodeId, Term};

use crate::cluster::placement::reports::Hardware;
use crate::cluster::placement::{Capacity, GroupReport, Members, NodeReport, Space};
use crate::group::Group;
use crate::handoff::ToLeader;
use crate::membership::Membership;
use crate::message::GroupMessage;
use crate::step::Step;

/// About what a message takes beside its body: 35 bytes if it is plain, and 90 if it names a task.
const MESSAGE_BYTES: u64 = 64;

/// The reports of a node's replicas, in its replica of group 0.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    groups: BTreeMap<GroupId, GroupReport>,
    /// The term whose leader has been sent these reports, and when to repeat them.
    sent: Option<(Term, u64)>,
    capacity: Option<Capacity>,
    disk_hangs: bool,
}

impl Membership {
    pub(crate) fn note_report(&mut self, group_id: GroupId, report: Option<GroupReport>) {
        match report {
            Some(report) => self.reporter.groups.insert(group_id, report),
            None => self.reporter.groups.remove(&group_id),
        };
        self.reporter.sent = None;
    }

    pub(crate) fn note_spare_space(&mut self, capacity: Capacity) {
        self.reporter.capacity = Some(capacity);
    }

    pub(crate) fn note_disk(&mut self, hangs: bool) {
        self.reporter.disk_hangs = hangs;
    }

    pub(super) fn send_report(&mut self, group: &Group, step: &mut Step) {
        let (Some(planning), Some((leader, term))) = (&group.setup.planning, group.leader()) else { return };
        let now_us = step.now.mono_us;
        if self.reporter.sent.is_some_and(|(sent_in, again_us)| sent_in == term && now_us < again_us) {
            return;
        }
        self.reporter.sent = Some((term, now_us + group.setup.timing.resend_us));
        let Reporter { capacity, disk_hangs, .. } = self.reporter;
        let spare = capacity.map(|capacity| capacity.spare);
        let hardware = capacity.map(|capacity| Hardware { size: capacity.size, disk_hangs });
        let report = NodeReport { zone: planning.zone.clone(), groups: self.reporter.groups.clone(), spare, hardware };
        if leader == group.setup.node {
            step.hand_off(ToLeader::Report(report));
        } else {
            step.send(leader, GroupMessage::NodeReport(Box::new(report)));
        }
    }
}

/// This replica's part of its node's report. `lacks_copy` tells whether a body is damaged on all replicas.
pub(crate) fn group_report(group: &Group, lacks_space: bool, lacks_copy: impl FnOnce() -> bool) -> Option<GroupReport> {
    group.roster.table.as_ref()?;
    if !group.leads() {
        return lacks_space.then_some(GroupReport::LacksSpace);
    }
    let raft = &group.raft;
    let followers = raft.followers();
    let answering = followers.iter().filter(|follower| follower.active && !follower.lost);
    let caught_up = followers.iter().filter(|follower| group.has_caught_up(follower));
    let roster = &group.roster;
    let leaving = roster.nodes.keys().copied().filter(|node| roster.is_leaving(*node));
    let owns_keys = |node: &NodeId| group.machine.memory().owners().any(|(_, owner)| owner.node == *node);
    Some(GroupReport::Leads(Box::new(Members {
        leaving_owners: leaving.filter(owns_keys).collect(),
        term: raft.term(),
        size: size(group),
        is_damaged: lacks_copy(),
        voters: raft.membership().voters.clone(),
        is_changing: raft.change_in_progress(),
        answering: answering.map(|follower| follower.replica).chain([raft.replica()]).collect(),
        caught_up: caught_up.map(|follower| follower.replica).chain([raft.replica()]).collect(),
    })))
}

fn size(group: &Group) -> Space {
    let (queues, cache) = (group.machine.queue(), group.machine.memory());
    let index_bytes = queues.len() as u64 * MESSAGE_BYTES;
    Space {
        memory_bytes: round_up(index_bytes + cache.footprint() as u64),
        disk_bytes: round_up(index_bytes + queues.bytes() + cache.bytes() as u64),
    }
}

/// Rounds up by at most 2 %, or to a MiB, so that a report does not change with each message.
fn round_up(bytes: u64) -> u64 {
    let unit = (bytes.next_power_of_two() / 128).max(1024 * 1024);
    bytes.max(1).next_multiple_of(unit)
}

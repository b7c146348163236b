//! Carries the state of every node and group to the leader of group 0, and proposes what that leader decides.
//!
//! Replicas of different groups share no state. So the node passes each change of [`Replica::group_report`] to its
//! replica of group 0, which sends all of them on in one [`NodeReport`]. That also shows that the node is alive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, NodeId, ReplicaId, Term};
use crate::node::message::GroupMessage;
use crate::node::{Command, Replica, Roster, Step};
use crate::{level, record};

use super::supervisor::Facts;
use super::{Table, check_zone};

/// About what a message takes beside its body: more than a plain one, and less than a job with a unique key.
const MESSAGE_BYTES: u64 = 128;

/// What a node needs to take part in placement.
#[derive(Clone, Debug)]
pub struct Planning {
    /// The number of groups.
    pub groups: u32,
    /// The node's zone; empty if it has none.
    pub zone: String,
}

/// A node's report to the leader of group 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    pub(super) zone: String,
    pub(super) groups: BTreeMap<GroupId, GroupReport>,
    /// None if the node does not measure it.
    pub(super) spare: Option<Space>,
}

/// What a group takes on a node, or what a node has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Space {
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Bytes of the disk.
    pub disk_bytes: u64,
}

/// Rounds up by at most a quarter, or to a MiB, so that a report does not change with each message.
fn round_up(bytes: u64) -> u64 {
    let unit = (bytes.next_power_of_two() / 8).max(1024 * 1024);
    bytes.max(1).next_multiple_of(unit)
}

/// What the planner has to know of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupReport {
    /// The replica leads its group.
    Leads(Box<Members>),
    /// The group does not fit on the replica's disk.
    LacksSpace,
}

/// The members of a group, as its leader sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub(super) term: Term,
    pub(super) voters: BTreeSet<ReplicaId>,
    /// Whether a change of the voters is not committed yet.
    pub(super) is_changing: bool,
    /// The voters and learners that answer the leader, and the leader itself.
    pub(super) answering: BTreeSet<ReplicaId>,
    /// Those of them that have the group's data.
    pub(super) caught_up: BTreeSet<ReplicaId>,
    /// An estimate of what a replica takes.
    pub(super) size: Space,
    /// A body has no intact copy, so no snapshot can be completed.
    pub(super) is_damaged: bool,
}

impl GroupReport {
    pub(super) fn members(&self) -> Option<&Members> {
        match self {
            Self::Leads(members) => Some(members),
            Self::LacksSpace => None,
        }
    }
}

impl Members {
    pub(super) fn has_voters(&self, wanted: &[ReplicaId]) -> bool {
        !self.is_changing && self.voters.len() == wanted.len() && wanted.iter().all(|id| self.voters.contains(id))
    }

    /// Whether a move to `target` is over. A group exchanges its voters only when all new ones have caught up, so if
    /// another of them is silent, that one needs the next move.
    pub(super) fn has_received(&self, target: ReplicaId, wanted: &[ReplicaId]) -> bool {
        let waits_for_another = wanted.iter().any(|id| !self.voters.contains(id) && !self.answering.contains(id));
        self.has_voters(wanted) || (self.caught_up.contains(&target) && waits_for_another)
    }
}

/// The reports of a node's replicas, in its replica of group 0.
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    groups: BTreeMap<GroupId, GroupReport>,
    /// The term whose leader has been sent these reports, and when to repeat them.
    sent: Option<(Term, u64)>,
    pub(crate) spare: Option<Space>,
}

impl Reporter {
    pub(crate) fn note(&mut self, group: GroupId, report: Option<GroupReport>) {
        match report {
            Some(report) => self.groups.insert(group, report),
            None => self.groups.remove(&group),
        };
        self.sent = None;
    }
}

impl Replica {
    /// This replica's part of its node's report. The caller passes each change to the node's replica of group 0, as
    /// [`Input::GroupReport`](crate::node::effect::Input::GroupReport).
    pub fn group_report(&self) -> Option<GroupReport> {
        self.roster.table.as_ref()?;
        if !self.leads() {
            return self.lacks_space().then_some(GroupReport::LacksSpace);
        }
        let raft = &self.member.raft;
        let followers = raft.followers();
        let answering = followers.iter().filter(|follower| follower.active && !follower.lost);
        let caught_up = followers.iter().filter(|follower| self.has_caught_up(follower));
        Some(GroupReport::Leads(Box::new(Members {
            term: raft.term(),
            size: self.size(),
            is_damaged: self.member.repairs.lacks_copy(),
            voters: raft.membership().voters.clone(),
            is_changing: raft.change_in_progress(),
            answering: answering.map(|follower| follower.replica).chain([raft.replica()]).collect(),
            caught_up: caught_up.map(|follower| follower.replica).chain([raft.replica()]).collect(),
        })))
    }

    fn size(&self) -> Space {
        let (queues, cache) = (self.member.machine.queue(), self.member.machine.memory());
        let index_bytes = queues.len() as u64 * MESSAGE_BYTES;
        Space {
            memory_bytes: round_up(index_bytes + cache.footprint() as u64),
            disk_bytes: round_up(index_bytes + queues.bytes() + cache.bytes() as u64),
        }
    }

    /// The table with which a cluster of this list begins. None if it cannot have one.
    pub(crate) fn first_table(&self, roster: &Roster) -> Option<Table> {
        let planning = self.setup.planning.as_ref().filter(|_| roster.level() >= level::PLACEMENT)?;
        Some(Table::by_names(roster, planning.groups))
    }

    pub(crate) fn tick_placement(&mut self, step: &mut Step) {
        if self.setup.group.0 == 0 && self.roster.version > 0 && self.roster.level() >= level::PLACEMENT {
            self.send_report(step);
            self.propose_table(step);
        }
    }

    fn send_report(&mut self, step: &mut Step) {
        let (Some(planning), Some((leader, term))) = (&self.setup.planning, self.leader()) else { return };
        let now_us = step.now.mono_us;
        if self.reporter.sent.is_some_and(|(sent_in, again_us)| sent_in == term && now_us < again_us) {
            return;
        }
        self.reporter.sent = Some((term, now_us + self.setup.timing.resend_us));
        let report = NodeReport {
            zone: planning.zone.clone(),
            groups: self.reporter.groups.clone(),
            spare: self.reporter.spare,
        };
        if leader == self.setup.node {
            self.hear_report(leader, report);
        } else {
            step.send(leader, GroupMessage::NodeReport(Box::new(report)));
        }
    }

    pub(crate) fn hear_report(&mut self, from: NodeId, report: NodeReport) {
        let Self { member, roster, shortages, setup, health, .. } = self;
        if let Some(leadership) = &mut member.leadership
            && check_zone(&report.zone).is_ok()
        {
            let facts = Facts { now_us: health.running_us(), roster, shortages, timing: &setup.timing };
            leadership.supervisor.hear(facts, from, report);
        }
    }

    fn propose_table(&mut self, step: &Step) {
        if !self.leads() || !self.leader_view(step.now).settled {
            return;
        }
        let first = if self.roster.table.is_none() { self.first_table(&self.roster) } else { None };
        let Self { member, roster, shortages, setup, health, .. } = self;
        let Some(leadership) = &mut member.leadership else { return };
        let supervisor = &mut leadership.supervisor;
        let now_us = health.running_us();
        let is_due = now_us >= supervisor.due_us || roster.table.as_ref().is_some_and(|table| table.is_outdated);
        if !is_due || member.machine.applied().index < supervisor.proposed {
            return;
        }
        supervisor.due_us = now_us + setup.timing.resend_us;
        let next = match &roster.table {
            Some(table) => supervisor.decide(Facts { now_us, roster, shortages, timing: &setup.timing }, table),
            None => first.map(|table| Table { is_inherited: true, ..table }),
        };
        if let Some(table) = next {
            let command = Command::Place(roster.version, Arc::new(table));
            // If the log is full, the next decision has the same result.
            supervisor.proposed = member.raft.propose(step.now, record::encode(&command).into()).unwrap_or(0);
        }
    }
}

//! Turns the reports of the nodes into the next table: who is dead, and when a move begins, ends or is given up.
//!
//! All instants count only the time in which the leader has run, so a leader that was paused declares nobody dead.
//!
//! # Invariants
//! - A group is repaired only while its leader reports a healthy majority. For any other move, all its voters must be
//!   healthy.
//! - A node is dead only if neither this leader nor that of another group has heard it for `dead_after_us`.
//! - A node that has been away gets replicas again only after it has answered for `calm_us` without a break.
//! - A move begins only if its group fits on the new node. A node that runs short makes all its groups refuse writes.
//! - No move holds up the others for ever, and only a repair holds up a repair.

use std::collections::{BTreeMap, BTreeSet};

use trine_protocol::cluster::NodeStanding;

use crate::ids::{GroupId, Index, NodeId, ReplicaId};
use crate::node::free_space::Shortages;
use crate::node::{Roster, Timing};

use super::obstacles::Obstacles;
use super::planner::{GroupState, NodeState, Planner};
use super::{GroupReport, Members, Move, NodeReport, Reason, Table};

/// A node is away after this long without a report. It sends six in that time.
const AWAY_US: u64 = 3_000_000;
/// A move that takes longer is given up, although its nodes answer. The time doubles whenever that happens, so that a
/// large group on a slow link arrives in the end.
const MOVE_US_MAX: u64 = 3_600_000_000;

/// What the leader of group 0 has observed in its term.
#[derive(Debug, Default)]
pub(crate) struct Supervisor {
    nodes: BTreeMap<ReplicaId, Observed>,
    progress: Option<Progress>,
    overdue_moves: u32,
    /// See [`Obstacles::failures`].
    failures: BTreeMap<GroupId, u32>,
    /// When the next decision is due.
    pub(crate) due_us: u64,
    /// The entry with the last decision.
    pub(crate) proposed: Index,
}

#[derive(Debug, Default)]
struct Observed {
    report: Option<NodeReport>,
    /// When that report came. Without one, since when it is expected.
    reported_us: u64,
    /// When any leader has last heard the node.
    heard_us: u64,
    /// From when the node counts as steady, if it keeps reporting.
    steady_from_us: u64,
    /// Until when it gets no replica, because a move to it has failed.
    avoided_until_us: u64,
    /// The same for each group that has turned out not to fit.
    no_room_until_us: BTreeMap<GroupId, u64>,
}

/// The times of the move that is under way.
#[derive(Clone, Copy, Debug)]
struct Progress {
    of: Move,
    began_us: u64,
    /// When the group's leader has last heard the new node.
    connected_us: u64,
}

/// The inputs of a decision, besides the reports.
#[derive(Clone, Copy)]
pub(crate) struct Facts<'a> {
    pub(crate) now_us: u64,
    pub(crate) roster: &'a Roster,
    pub(crate) shortages: &'a Shortages,
    pub(crate) timing: &'a Timing,
}

impl Observed {
    fn recent_report(&self, now_us: u64) -> Option<&NodeReport> {
        self.report.as_ref().filter(|_| now_us < self.reported_us + AWAY_US)
    }

    fn is_steady(&self, now_us: u64) -> bool {
        self.recent_report(now_us).is_some() && now_us >= self.steady_from_us
    }
}

impl Supervisor {
    /// Takes the report of a node.
    pub(crate) fn hear(&mut self, Facts { now_us, roster, timing, .. }: Facts<'_>, node: NodeId, report: NodeReport) {
        let Some(replica) = roster.replica(node) else { return };
        for follower in report.groups.values().filter_map(GroupReport::members).flat_map(|members| &members.answering) {
            self.nodes.entry(*follower).and_modify(|observed| observed.heard_us = now_us);
        }
        let observed = self.nodes.entry(replica).or_default();
        let is_dead = roster.table.as_ref().is_some_and(|table| table.dead.contains(&node));
        if observed.recent_report(now_us).is_none() && (is_dead || observed.report.is_some()) {
            observed.steady_from_us = now_us + timing.calm_us;
        }
        if observed.report.as_ref() != Some(&report) {
            self.due_us = now_us;
        }
        observed.report = Some(report);
        observed.reported_us = now_us;
        observed.heard_us = now_us;
    }

    /// The table that should follow `current`, if it has to change.
    pub(crate) fn decide(&mut self, facts: Facts<'_>, current: &Table) -> Option<Table> {
        if self.awaits_first_reports(facts, current) {
            return None;
        }
        let mut table = current.clone();
        self.update_nodes(facts, &mut table);
        self.follow_move(facts, &mut table);
        let mut planner = self.planner(facts, &table);
        let fitted = planner.voters();
        if fitted != table.voters {
            // An operator's change has moved replicas, and these groups must finish that first.
            table.moving.take_if(|moving| fitted[moving.group.0 as usize] != table.voters[moving.group.0 as usize]);
            table.voters = fitted;
            planner = self.planner(facts, &table);
        }
        if table.moving.is_none() && !table.is_paused {
            table.moving = planner.next_move();
            if table.moving.is_some() {
                table.is_inherited = false;
            } else {
                planner.balance_leaders();
            }
            table.voters = planner.voters();
            table.needs_room = if table.moving.is_none() { planner.groups_without_room() } else { BTreeSet::new() };
        }
        update_learners(facts.roster, self.obstacles(facts.now_us, &table), &mut table);
        self.count_copies(facts, &mut table);
        table.is_outdated = false;
        (table != *current).then_some(table)
    }

    /// Whether a node has not had the time to report yet, because it or this leader is new.
    fn awaits_first_reports(&mut self, Facts { now_us, roster, .. }: Facts<'_>, table: &Table) -> bool {
        self.nodes.retain(|replica, _| roster.replica(replica.node) == Some(*replica));
        let mut awaits = false;
        for replica in roster.replicas() {
            let expected = Observed { reported_us: now_us, heard_us: now_us, ..Observed::default() };
            let observed = self.nodes.entry(replica).or_insert(expected);
            let is_needed = !table.dead.contains(&replica.node) && !roster.takes_out(replica);
            awaits |= is_needed && observed.report.is_none() && now_us < observed.reported_us + AWAY_US;
        }
        awaits
    }

    fn update_nodes(&self, Facts { now_us, timing, .. }: Facts<'_>, table: &mut Table) {
        for (ReplicaId { node, .. }, observed) in &self.nodes {
            if let Some(NodeReport { zone, .. }) = &observed.report {
                let before =
                    if zone.is_empty() { table.zones.remove(node) } else { table.zones.insert(*node, zone.clone()) };
                table.is_inherited &= before.unwrap_or_default() == *zone;
            }
            if observed.is_steady(now_us) {
                table.dead.remove(node);
            } else if now_us >= observed.heard_us + timing.dead_after_us && !table.maintenance.contains(node) {
                table.dead.insert(*node);
            }
        }
    }

    /// Ends the move that is under way, if it is complete or has to be given up.
    fn follow_move(&mut self, facts: Facts<'_>, table: &mut Table) {
        let Facts { now_us, roster, shortages, timing } = facts;
        let earlier = self.progress.take();
        let Some(moving) = table.moving else { return };
        let Some(target) = roster.replica(moving.to).filter(|target| !roster.takes_out(*target)) else {
            return table.undo_move();
        };
        let members = self.members(now_us, moving.group);
        if members.is_some_and(|members| members.has_received(target, &roster.placement(moving.group, false))) {
            self.failures.remove(&moving.group);
            table.moving = None;
            return;
        }
        let new = Progress { of: moving, began_us: now_us, connected_us: now_us };
        let mut progress = earlier.filter(|progress| progress.of == moving).unwrap_or(new);
        if members.is_some_and(|members| members.answering.contains(&target)) {
            progress.connected_us = now_us;
        }
        let is_stalled = now_us >= progress.connected_us + timing.calm_us;
        let is_overdue = now_us - progress.began_us >= MOVE_US_MAX << self.overdue_moves;
        let report = self.nodes[&target].recent_report(now_us);
        let lacks_space = shortages.contains_key(&moving.to)
            || report.is_some_and(|report| report.groups.get(&moving.group) == Some(&GroupReport::LacksSpace));
        // A node that runs would be chosen again at once, and fail again.
        let is_unsuitable = is_overdue || (is_stalled && report.is_some() && members.is_some());
        let is_blocked = members.is_some_and(|members| members.is_damaged) || table.maintenance.contains(&moving.to);
        if is_unsuitable || lacks_space {
            self.overdue_moves += u32::from(is_overdue);
            let failures = self.failures.entry(moving.group).or_default();
            *failures += 1;
            let observed = self.nodes.entry(target).or_default();
            if lacks_space {
                // Each attempt may fill the node for a moment.
                let pause_us = timing.dead_after_us.saturating_mul(u64::from(*failures));
                observed.no_room_until_us.insert(moving.group, now_us.saturating_add(pause_us));
            } else {
                observed.avoided_until_us = now_us + timing.dead_after_us;
            }
        }
        let yields = moving.reason != Reason::Repair && !table.is_paused && self.planner(facts, table).can_repair();
        if is_unsuitable || lacks_space || is_blocked || is_stalled || yields {
            table.undo_move();
        } else {
            self.progress = Some(progress);
        }
    }

    /// The members of a group, as its newest leader has reported them.
    fn members(&self, now_us: u64, group: GroupId) -> Option<&Members> {
        let reports = self.nodes.values().filter_map(|observed| observed.recent_report(now_us));
        reports.filter_map(|report| report.groups.get(&group)?.members()).max_by_key(|members| members.term)
    }

    fn planner(&self, Facts { now_us, roster, shortages, .. }: Facts<'_>, table: &Table) -> Planner {
        let node_state = |node: &NodeId, observed: &Observed| {
            let is_excluded =
                table.maintenance.contains(node) || shortages.contains_key(node) || now_us < observed.avoided_until_us;
            if table.dead.contains(node) && observed.recent_report(now_us).is_none() {
                NodeState::Dead
            } else if observed.is_steady(now_us) && !is_excluded {
                NodeState::Available
            } else {
                NodeState::Unavailable
            }
        };
        let group_state = |(group, voters): (u32, &Vec<NodeId>)| {
            let Some(members) = self.members(now_us, GroupId(group)).filter(|members| !members.is_damaged) else {
                return GroupState::Down;
            };
            let wanted = Vec::from_iter(voters.iter().filter_map(|voter| roster.replica(*voter)));
            let healthy = members.voters.intersection(&members.caught_up).count();
            let is_held = voters.iter().any(|voter| table.maintenance.contains(voter));
            if healthy == wanted.len() && members.has_voters(&wanted) && !is_held {
                GroupState::Healthy
            } else if healthy * 2 > members.voters.len() {
                GroupState::Degraded
            } else {
                GroupState::Down
            }
        };
        let voters = self.nodes.iter().filter(|(id, _)| roster.nodes[&id.node].standing == NodeStanding::Voter);
        let nodes = Vec::from_iter(voters.map(|(id, observed)| (id.node, node_state(&id.node, observed))));
        Planner::new(
            table,
            roster.replicas,
            &nodes,
            (0..).zip(&table.voters).map(group_state).collect(),
            self.obstacles(now_us, table),
        )
    }

    fn obstacles(&self, now_us: u64, table: &Table) -> Obstacles {
        let mut obstacles = Obstacles { failures: self.failures.clone(), ..Obstacles::default() };
        for (id, observed) in &self.nodes {
            obstacles.spare.extend(observed.report.as_ref().and_then(|report| Some((id.node, report.spare?))));
            let failed = observed.no_room_until_us.iter().filter(|(_, until_us)| now_us < **until_us);
            obstacles.too_large.extend(failed.map(|(group, _)| (*group, id.node)));
        }
        for group in (0..table.voters.len() as u32).map(GroupId) {
            let Some(members) = self.members(now_us, group) else { continue };
            obstacles.sizes.insert(group, members.size);
            obstacles.housed.extend(members.voters.union(&members.caught_up).map(|id| (group, id.node)));
            table.nodes_of(group, true).into_iter().for_each(|node| obstacles.reserve(group, node));
        }
        obstacles
    }

    /// Updates [`Table::copies`].
    fn count_copies(&self, Facts { now_us, roster, .. }: Facts<'_>, table: &mut Table) {
        for (group, wanted) in (0..).map(GroupId).zip(&table.voters) {
            let Some(members) = self.members(now_us, group) else { continue };
            let will_return = |id: ReplicaId| {
                roster.replica(id.node) == Some(id) && !roster.takes_out(id) && !table.dead.contains(&id.node)
            };
            let copies = members.voters.iter().filter(|id| members.answering.contains(id) || will_return(**id)).count();
            if copies < wanted.iter().filter(|node| !table.dead.contains(node)).count() {
                table.copies.insert(group, copies as u32);
            } else {
                table.copies.remove(&group);
            }
        }
    }
}

/// Gives each node that waits for its promotion the groups that it would get as a voter. After the promotion it keeps
/// these copies for as long as moves may use them.
fn update_learners(roster: &Roster, mut obstacles: Obstacles, table: &mut Table) {
    let standing = |node: &NodeId| roster.nodes.get(node).map_or(NodeStanding::Leaving, |listed| listed.standing);
    let is_learner = |node: &NodeId| standing(node) == NodeStanding::Learner;
    if table.is_outdated && roster.nodes.keys().any(is_learner) {
        let staying = roster.names().into_iter().filter(|node| standing(node) != NodeStanding::Leaving);
        let mut forecast = Planner::forecast(table, roster.replicas, staying);
        forecast.run_to_rest();
        table.learners.retain(|(_, node)| !is_learner(node));
        for (group, voters) in (0..).map(GroupId).zip(forecast.voters()) {
            for node in voters.into_iter().filter(is_learner) {
                if obstacles.has_room(group, node) {
                    obstacles.reserve(group, node);
                    table.learners.insert((group, node));
                }
            }
        }
    }
    if table.learners.is_empty() {
        return;
    }
    let voters = roster.names().into_iter().filter(|node| standing(node) == NodeStanding::Voter);
    let has_plan = Planner::forecast(table, roster.replicas, voters).next_move().is_some();
    let may_move = has_plan || table.moving.is_some() || table.is_paused || table.is_inherited;
    table.learners.retain(|(group, node)| match standing(node) {
        NodeStanding::Learner => true,
        NodeStanding::Voter => may_move && !table.voters[group.0 as usize].contains(node),
        NodeStanding::Leaving => false,
    });
}

//! Turns the reports of the nodes into the next table: who is dead, and when a move begins, ends or is given up.
//!
//! All instants count only the time in which the leader has run, so a leader that was paused declares nobody dead.
//!
//! # Invariants
//! - A group is repaired only while its leader reports a healthy majority. For any other move, all its voters must be
//!   healthy.
//! - A node is dead only if its [trouble](super::troubles) has lasted for `dead_after_us`. It is not silent while the
//!   leader of any group hears it.
//! - A node that has been in trouble gets replicas again only when that has ended, or from a drain.
//! - A node that runs short makes all its groups refuse writes. So a move is given up at the upper watermark, unless an
//!   operator has chosen its target.
//! - No move holds up the others for ever, and only a repair holds up a repair.

use std::collections::BTreeMap;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{GroupId, Index, NodeId, ReplicaId};
use trine_protocol::cluster::NodeStanding;

use super::learners::update_learners;
use super::obstacles::Obstacles;
use super::planner::{GroupState, NodeState, Planner};
use super::troubles::{Trouble, Troubles};
use super::{Capacity, GroupReport, Members, Move, NodeReport, Reason, Table};
use crate::free_space::Shortages;
use crate::roster::NODES_MAX;
use crate::{Roster, Timing};

/// A node is away after this long without a report. It sends six in that time.
pub(super) const AWAY_US: u64 = 3_000_000;
/// A move that takes longer is given up, although its nodes answer. The time doubles whenever that happens, so that a
/// large group on a slow link arrives in the end.
const MOVE_US_MAX: u64 = 3_600_000_000;

/// What the leader of group 0 has observed in its term.
#[derive(Debug, Default)]
pub(crate) struct Supervisor {
    nodes: BTreeMap<ReplicaId, Observed>,
    troubles: Troubles,
    progress: Option<Progress>,
    /// The moves that have just ended, and when. The nodes' reports of their room may be from before.
    ended: Vec<(Move, u64)>,
    /// The copies that arrive without a move, as on a replaced node, and when each was last seen to be missing. A
    /// group's leader may report such a copy before its node has measured it.
    arriving: BTreeMap<(GroupId, NodeId), u64>,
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
    /// Until when it gets no replica, because a move to it or one of its replicas has failed.
    avoided_until_us: u64,
    /// Since when no group has needed the node, if it is leaving.
    unneeded_us: Option<u64>,
    /// The groups that have turned out not to fit.
    misfits: BTreeMap<GroupId, Misfit>,
}

/// A move that was given up for lack of space.
#[derive(Clone, Copy, Debug)]
struct Misfit {
    at_us: u64,
    /// How many moves of its group had failed in a row by then.
    failures: u32,
    was_drain: bool,
}

impl Misfit {
    /// The pause is short if the failed move was a drain, or if a drain waits for the group now.
    fn is_paused(self, Facts { now_us, timing, .. }: Facts<'_>, is_drain: bool) -> bool {
        let first_pause_us = if self.was_drain || is_drain { timing.calm_us } else { timing.dead_after_us };
        now_us - self.at_us < first_pause_us.saturating_mul(u64::from(self.failures))
    }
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
    /// The log time of group 0.
    pub(crate) log_ms: u64,
    pub(crate) roster: &'a Roster,
    pub(crate) shortages: &'a Shortages,
    pub(crate) timing: &'a Timing,
}

impl Observed {
    fn recent_report(&self, now_us: u64) -> Option<&NodeReport> {
        self.report.as_ref().filter(|_| now_us < self.reported_us + AWAY_US)
    }

    fn hangs(&self) -> bool {
        let hardware = self.report.as_ref().and_then(|report| report.hardware);
        hardware.is_some_and(|hardware| hardware.disk_hangs) && !bugs::has(Bug::HangingNodeCountsAsGood)
    }

    fn works(&self, now_us: u64) -> bool {
        self.recent_report(now_us).is_some() && !self.hangs()
    }

    fn is_nearly_full(&self, now_us: u64) -> bool {
        self.recent_report(now_us).and_then(NodeReport::capacity).is_some_and(Capacity::is_nearly_full)
    }

    fn lacks_space_for(&self, now_us: u64, group: GroupId) -> bool {
        self.recent_report(now_us).is_some_and(|report| report.groups.get(&group) == Some(&GroupReport::LacksSpace))
    }
}

impl Supervisor {
    /// Takes the report of a node.
    pub(crate) fn hear(&mut self, now_us: u64, roster: &Roster, node: NodeId, report: NodeReport) {
        let Some(replica) = roster.replica(node) else { return };
        for follower in report.groups.values().filter_map(GroupReport::members).flat_map(|members| &members.answering) {
            self.nodes.entry(*follower).and_modify(|observed| observed.heard_us = now_us);
        }
        let observed = self.nodes.entry(replica).or_default();
        if observed.report.is_none() {
            // A node that has just joined may need a few seconds to connect. The table has a trouble that has lasted
            // longer.
            self.troubles.retain(|trouble| trouble != Trouble::Down(node));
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
        self.update_arriving(facts, current);
        if self.awaits_first_reports(facts, current) {
            return None;
        }
        let mut table = current.clone();
        self.ended.retain(|(_, ended_us)| facts.now_us < ended_us + AWAY_US);
        self.update_nodes(facts, &mut table);
        self.update_replicas(facts, &mut table);
        table.marks.troubles = self.troubles.lasting(facts, &table);
        self.follow_move(facts, &mut table);
        let mut planner = self.planner(facts, &table, self.obstacles(facts, &table));
        let fitted = planner.voters();
        if fitted != table.voters {
            // The number of copies has changed, and these groups must finish that first.
            table.moving.take_if(|moving| fitted[moving.group.0 as usize] != table.voters[moving.group.0 as usize]);
            table.voters = fitted;
            planner = self.planner(facts, &table, self.obstacles(facts, &table));
        }
        if table.moving.is_none() {
            table.moving = planner.next_move();
            if table.moving.is_some() {
                table.is_inherited = false;
            } else {
                planner.balance_leaders();
            }
            table.voters = planner.voters();
        }
        // Reservations may count a copy twice, which must not be reported as a lack of room.
        let has_new_copy = self.arriving.values().any(|missing_us| *missing_us < facts.now_us);
        let is_at_rest = table.moving.is_none() && self.ended.is_empty() && !has_new_copy;
        table.needs_room = self.planner(facts, &table, self.as_reported(facts, &table)).groups_without_room(is_at_rest);
        update_learners(facts.roster, self.obstacles(facts, &table), &mut table);
        self.count_copies(facts, &mut table);
        self.note_departures(facts, &mut table);
        table.is_outdated = false;
        (table != *current).then_some(table)
    }

    /// Updates [`Self::arriving`].
    fn update_arriving(&mut self, Facts { now_us, roster, .. }: Facts<'_>, table: &Table) {
        self.arriving.retain(|_, missing_us| now_us < *missing_us + AWAY_US);
        for group in (0..table.voters.len() as u32).map(GroupId) {
            let Some(members) = self.members(now_us, group) else { continue };
            let mut missing = table.nodes_of(group, true);
            missing.retain(|node| {
                let is_moved = table.moving.is_some_and(|moving| (moving.group, moving.to) == (group, *node));
                let lacks_copy = |id: ReplicaId| !members.voters.contains(&id) && !members.caught_up.contains(&id);
                !is_moved && roster.replica(*node).is_some_and(lacks_copy)
            });
            self.arriving.extend(missing.into_iter().map(|node| ((group, node), now_us)));
        }
    }

    /// Whether a node has not had the time to report yet, because it or this leader is new.
    fn awaits_first_reports(&mut self, Facts { now_us, roster, .. }: Facts<'_>, table: &Table) -> bool {
        self.nodes.retain(|replica, _| {
            let is_listed = roster.replica(replica.node) == Some(*replica);
            if !is_listed {
                self.troubles.retain(|trouble| trouble.node() != replica.node);
            }
            is_listed
        });
        let mut awaits = false;
        for replica in roster.replicas() {
            let expected = Observed { reported_us: now_us, heard_us: now_us, ..Observed::default() };
            let observed = self.nodes.entry(replica).or_insert(expected);
            let is_needed = !table.dead.contains(&replica.node) && !roster.takes_out(replica);
            awaits |= is_needed && observed.report.is_none() && now_us < observed.reported_us + AWAY_US;
        }
        awaits
    }

    /// Updates the zones, and which nodes are dead or nearly full.
    fn update_nodes(&mut self, facts: Facts<'_>, table: &mut Table) {
        let Facts { now_us, timing, shortages, .. } = facts;
        for (ReplicaId { node, .. }, observed) in &self.nodes {
            if let Some(NodeReport { zone, .. }) = &observed.report {
                let before =
                    if zone.is_empty() { table.zones.remove(node) } else { table.zones.insert(*node, zone.clone()) };
                table.is_inherited &= before.unwrap_or_default() == *zone;
            }
            let is_held = table.maintenance.contains(node);
            let useful_us = (!observed.hangs()).then_some(observed.heard_us);
            let down_us = self.troubles.observe(facts, table, Trouble::Down(*node), useful_us);
            if !self.troubles.has(Trouble::Down(*node)) {
                table.dead.remove(node);
            } else if down_us >= Some(timing.dead_after_us) && !is_held {
                table.dead.insert(*node);
            }

            // A full node is about to stop its groups, so they do not wait as long as for one that is down.
            let is_full = observed.is_nearly_full(now_us) || shortages.contains_key(node);
            let full_us = self.troubles.observe(facts, table, Trouble::Full(*node), (!is_full).then_some(now_us));
            if !is_full || is_held {
                table.marks.nearly_full.remove(node);
            } else if full_us >= Some(timing.calm_us.min(timing.dead_after_us)) {
                table.marks.nearly_full.insert(*node);
            }
        }
    }

    /// Updates [`Marks::failed`].
    fn update_replicas(&mut self, facts: Facts<'_>, table: &mut Table) {
        let Facts { now_us, roster, timing, .. } = facts;
        let mut before_move = table.clone();
        before_move.undo_move();
        let is_voter = |group: GroupId, node: NodeId| before_move.voters[group.0 as usize].contains(&node);
        self.troubles.retain(|trouble| !matches!(trouble, Trouble::Behind(group, node) if !is_voter(group, node)));
        table.marks.failed.retain(|(group, node)| is_voter(*group, *node));
        for (group, voters) in (0..).map(GroupId).zip(&before_move.voters) {
            for id in voters.iter().filter_map(|voter| roster.replica(*voter)) {
                let observed = &self.nodes[&id];
                // Without a leader no replica keeps up, and a node that is down has a timer of its own.
                let members = self.members(now_us, group).filter(|_| observed.works(now_us));
                let is_behind = members.is_some_and(|members| {
                    let gets_first_copy = members.answering.contains(&id) && !members.voters.contains(&id);
                    observed.lacks_space_for(now_us, group) || !(members.caught_up.contains(&id) || gets_first_copy)
                });
                let behind_us = self.troubles.observe(
                    facts,
                    table,
                    Trouble::Behind(group, id.node),
                    (!is_behind).then_some(now_us),
                );
                if !is_behind || table.maintenance.contains(&id.node) {
                    table.marks.failed.remove(&(group, id.node));
                } else if behind_us >= Some(timing.dead_after_us) {
                    table.marks.failed.insert((group, id.node));
                    // With one replica fewer, the node would be the first choice for the next move.
                    self.nodes.entry(id).or_default().avoided_until_us = now_us + timing.dead_after_us;
                }
            }
        }
    }

    /// Lets a leaving node go once the leader of every group has done without it, and forgets it when it has exited.
    /// Only an operator gives up the cache writes of a node that has died instead.
    fn note_departures(&mut self, Facts { now_us, roster, .. }: Facts<'_>, table: &mut Table) {
        for id in roster.replicas().into_iter().filter(|id| roster.takes_out(*id)) {
            let is_without = |(group, voters): (u32, &Vec<NodeId>)| {
                let members = self.members(now_us, GroupId(group));
                !voters.contains(&id.node)
                    && members.is_some_and(|members| !members.is_changing && !members.voters.contains(&id))
            };
            let is_source = table.moving.is_some_and(|moving| moving.from == id.node);
            let is_unneeded = !is_source && (0..).zip(&table.voters).all(is_without);
            if !is_unneeded && !bugs::has(Bug::DepartsWithItsReplicas) {
                continue;
            }
            table.marks.departed.insert(id.node);

            let mut groups = (0..table.voters.len() as u32).filter_map(|group| self.members(now_us, GroupId(group)));
            let owns_keys = groups.any(|members| members.leaving_owners.contains(&id.node));
            let observed = self.nodes.entry(id).or_default();
            // The leaders of the groups need time to hear of the removal, and to report its keys.
            let are_keys_reported = now_us >= *observed.unneeded_us.get_or_insert(now_us) + AWAY_US;
            // A node whose disk hangs cannot store the list, and so never exits by itself.
            let has_stopped = observed.hangs() || now_us >= observed.heard_us + AWAY_US;
            if owns_keys || !are_keys_reported || !has_stopped {
                continue;
            }
            table.dead.insert(id.node);
            let forgotten = &mut table.marks.forgotten;
            forgotten.push(id.node);
            if forgotten.len() > NODES_MAX {
                forgotten.remove(0);
            }
        }
    }

    /// Ends the move that is under way, if it is complete or has to be given up.
    fn follow_move(&mut self, facts: Facts<'_>, table: &mut Table) {
        let Facts { now_us, roster, shortages, timing, .. } = facts;
        let earlier = self.progress.take();
        let Some(moving) = table.moving else { return };
        let Some(target) = roster.replica(moving.to).filter(|target| !roster.is_draining(target.node)) else {
            return table.undo_move();
        };
        let members = self.members(now_us, moving.group);
        if members.is_some_and(|members| members.has_received(target, &roster.placement(moving.group, false))) {
            self.failures.remove(&moving.group);
            self.ended.push((moving, now_us));
            table.moving = None;
            return;
        }
        let new = Progress { of: moving, began_us: now_us, connected_us: now_us };
        let mut progress = earlier.filter(|progress| progress.of == moving).unwrap_or(new);
        if members.is_some_and(|members| members.answering.contains(&target)) && !self.nodes[&target].hangs() {
            progress.connected_us = now_us;
        }
        let is_stalled = now_us >= progress.connected_us + timing.calm_us;
        let is_overdue = now_us - progress.began_us >= MOVE_US_MAX << self.overdue_moves;
        let observed = &self.nodes[&target];
        let is_drain = roster.is_draining(moving.from);
        let is_chosen = table.marks.successors.get(&moving.from) == Some(&moving.to);
        let lacks_space = shortages.contains_key(&moving.to)
            || observed.lacks_space_for(now_us, moving.group)
            || (observed.is_nearly_full(now_us) && !is_chosen);
        // A node that runs would be chosen again at once, and fail again.
        let is_unsuitable = is_overdue || (is_stalled && observed.works(now_us) && members.is_some());
        let is_taken_back = moving.reason == Reason::Drain && !is_drain;
        let is_blocked = members.is_some_and(|members| members.is_damaged) || table.maintenance.contains(&moving.to);
        if is_unsuitable || lacks_space {
            self.overdue_moves += u32::from(is_overdue);
            let failures = self.failures.entry(moving.group).or_default();
            *failures += 1;
            let observed = self.nodes.entry(target).or_default();
            if lacks_space {
                // Each attempt may fill the node for a moment, so from now on the watermarks apply to a successor too.
                if is_chosen {
                    table.marks.successors.remove(&moving.from);
                }
                observed
                    .misfits
                    .insert(moving.group, Misfit { at_us: now_us, failures: *failures, was_drain: is_drain });
            } else {
                observed.avoided_until_us = now_us + timing.dead_after_us;
            }
        }
        // The next move would begin with this one undone. One that needs its end is no reason to give it up.
        let mut undone = table.clone();
        undone.undo_move();
        let yields = self.planner(facts, &undone, self.obstacles(facts, &undone)).has_more_urgent_than(moving);
        if is_unsuitable || lacks_space || is_blocked || is_taken_back || is_stalled || yields {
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

    fn planner(&self, Facts { now_us, roster, .. }: Facts<'_>, table: &Table, obstacles: Obstacles) -> Planner {
        let node_state = |node: &NodeId, observed: &Observed| {
            if !observed.works(now_us) {
                if table.dead.contains(node) { NodeState::Dead } else { NodeState::Unavailable }
            } else if table.maintenance.contains(node) {
                NodeState::Unavailable
            } else if self.troubles.has(Trouble::Down(*node)) || now_us < observed.avoided_until_us {
                NodeState::Unsteady
            } else {
                NodeState::Available
            }
        };
        let group_state = |(group, voters): (u32, &Vec<NodeId>)| {
            let Some(members) = self.members(now_us, GroupId(group)).filter(|members| !members.is_damaged) else {
                return GroupState::Down;
            };
            let wanted = Vec::from_iter(voters.iter().filter_map(|voter| roster.replica(*voter)));
            // In an idle group, a replica whose disk hangs has all entries.
            let caught_up = members.voters.intersection(&members.caught_up);
            let healthy = caught_up.filter(|id| !self.nodes.get(id).is_some_and(Observed::hangs)).count();
            let is_held = voters.iter().any(|voter| table.maintenance.contains(voter));
            if healthy == wanted.len() && members.has_voters(&wanted) && !is_held {
                GroupState::Healthy
            } else if healthy * 2 > members.voters.len() {
                GroupState::Degraded
            } else {
                GroupState::Down
            }
        };
        let voters = self.nodes.iter().filter(|(id, _)| roster.nodes[&id.node].standing != NodeStanding::Learner);
        let nodes = Vec::from_iter(voters.map(|(id, observed)| (id.node, node_state(&id.node, observed))));
        Planner::new(table, roster, &nodes, (0..).zip(&table.voters).map(group_state).collect(), obstacles)
    }

    /// The obstacles, with room set aside for the copies that the nodes' reports may not include yet.
    fn obstacles(&self, facts: Facts<'_>, table: &Table) -> Obstacles {
        let mut obstacles = self.as_reported(facts, table);
        obstacles.housed.retain(|copy| !self.arriving.contains_key(copy));
        for (Move { group, from, to, .. }, _) in &self.ended {
            obstacles.housed.remove(&(*group, *to));
            // A node that is short refuses writes, so it loses no time.
            if !obstacles.short.contains(from) {
                obstacles.relieved.insert(*from);
            }
        }
        for group in (0..table.voters.len() as u32).map(GroupId) {
            table.nodes_of(group, true).into_iter().for_each(|node| obstacles.reserve(group, node));
        }
        obstacles
    }

    fn as_reported(&self, facts: Facts<'_>, table: &Table) -> Obstacles {
        let Facts { now_us, roster, shortages, .. } = facts;
        let is_drained = |group: GroupId| table.voters[group.0 as usize].iter().any(|node| roster.is_draining(*node));
        let short = shortages.keys().copied().collect();
        let mut obstacles = Obstacles { short, failures: self.failures.clone(), ..Obstacles::default() };
        for (id, observed) in &self.nodes {
            obstacles
                .capacities
                .extend(observed.report.as_ref().and_then(|report| Some((id.node, report.capacity()?))));
            let failed = observed.misfits.iter().filter(|(group, misfit)| misfit.is_paused(facts, is_drained(**group)));
            obstacles.too_large.extend(failed.map(|(group, _)| (*group, id.node)));
        }
        for group in (0..table.voters.len() as u32).map(GroupId) {
            let Some(members) = self.members(now_us, group) else { continue };
            obstacles.sizes.insert(group, members.size);
            // A node that was replaced may still be a member, but its successor of the same name has no copy.
            let housed = members.voters.union(&members.caught_up).filter(|id| roster.replica(id.node) == Some(**id));
            obstacles.housed.extend(housed.map(|id| (group, id.node)));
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
            let is_useless = |id: &ReplicaId| {
                let hangs = table.dead.contains(&id.node) && self.nodes.get(id).is_some_and(Observed::hangs);
                hangs || table.marks.failed.contains(&(group, id.node))
            };
            let present = members.voters.iter().filter(|id| members.answering.contains(id) || will_return(**id));
            let copies = present.filter(|id| !is_useless(id)).count();
            if copies < wanted.iter().filter(|node| !table.dead.contains(node)).count() {
                table.copies.insert(group, copies as u32);
            } else {
                table.copies.remove(&group);
            }
        }
    }
}

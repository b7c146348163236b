//! Seeds for the planner: nodes in zones, deaths that last, a node that flaps, and an operator who holds moves up.
//!
//! These seeds have more nodes than replicas, and a node counts as dead after a few seconds, so the other faults of the
//! seed cause repairs too. A random stream of its own selects them.
//!
//! # What is checked
//! - Every other promise, while replicas move.
//! - After the faults the planner comes to rest, and the table then stays as it is until the end of the run.
//! - At rest, each group has all its copies on living nodes and in as many zones as possible. The nodes of one zone,
//!   also those that have returned, differ by at most one replica. No node keeps a group that has moved away.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_core::ids::{GroupId, NodeId};
use trine_core::node::effect::Input;
use trine_core::node::placement::{Planning, Table};
use trine_core::node::{Replica, Roster};
use trine_core::random::Random;
use trine_protocol::cluster::HoldPlacement;

use super::checker::Check;
use super::cluster::{Cluster, Event, Phase, Repair};
use super::network::NodeIndex;
use super::swarm::Swarm;

const STREAM: u64 = 8_015_521 << 20;
/// Out of 1,000 seeds that could have zones, how many do.
const PER_MILLE: u64 = 100;
const DEAD_AFTER_US: u64 = 3_500_000;
const CALM_US: u64 = 2_000_000;
/// A table is at rest if it outlasts all timers of the planner.
const REST_US: u64 = DEAD_AFTER_US + 1_000_000;
/// The time after which a fault that cannot strike yet tries again.
const AGAIN_US: u64 = 200_000;

/// The names of these faults, as in [`Report::faults`](super::Report), in the order of [`ZoneFault`].
pub(crate) const NAMES: [&str; 5] =
    ["node dies", "zone dies", "dead nodes return", "node flaps", "moves held or resumed"];

#[derive(Clone, Copy, Debug)]
pub(crate) enum ZoneFault {
    NodeDies,
    ZoneDies,
    DeadReturn,
    Flap,
    Hold,
}

/// The table that seems to be at rest, and since when.
pub(crate) type Resting = Option<(Arc<Table>, u64)>;

impl Swarm {
    /// Gives some seeds zones.
    pub(crate) fn choose_zones(&mut self, seed: u64, in_any_case: bool) {
        let random = &mut Random::new(seed ^ STREAM);
        let is_free = !self.hazards.steady && self.hazards.outage.is_none() && self.hazards.long_fault.is_none();
        if !(random.chance(PER_MILLE) && is_free || in_any_case) {
            return;
        }
        self.hazards.zones = Some(*random.pick(&[1, 2, 3, 3, 3, 4]));
        self.nodes = *random.pick(&[4, 5, 6, 6, 7]);
        self.replicas = if self.nodes == 7 { self.replicas.max(3) } else { 3 };
        self.groups = self.groups.clamp(2, 3);
        self.bounds.dead_after_us = DEAD_AFTER_US;
        self.bounds.calm_us = CALM_US;
        // These take further nodes away for good.
        (self.mistakes, self.disk.rot, self.process.old_copy) = (None, None, None);
        (self.hazards.steady, self.hazards.sole_voters) = (false, false);
    }

    /// Neighbours share a zone, which is the worst case for the placement that a cluster begins with.
    fn zone_of(&self, node_index: NodeIndex) -> Option<usize> {
        self.hazards.zones.map(|zones| node_index * zones / self.nodes % zones)
    }
}

impl Cluster {
    /// The seeds of the bank were found without a planner.
    pub(crate) fn planning(&self, node_index: NodeIndex) -> Option<Planning> {
        let zone = self.swarm.zone_of(node_index).map(|zone| format!("zone{zone}")).unwrap_or_default();
        self.options.adjust.is_none().then_some(Planning { groups: self.swarm.groups, zone })
    }

    /// Passes a replica's report to the node's replica of group 0, if it has changed.
    pub(crate) fn pass_report(&mut self, node_index: NodeIndex, group: GroupId) {
        let node = &mut self.nodes[node_index];
        let report = node.replicas.get(&group).and_then(Replica::group_report);
        let passed = node.reports.entry(group).or_default();
        if *passed != report {
            passed.clone_from(&report);
            let input = Input::GroupReport { group, report };
            self.schedule.after(0, Event::Input { node_index, boot: node.boots, group: GroupId(0), input });
        }
    }

    pub(crate) fn schedule_zone_faults(&mut self) {
        if self.swarm.hazards.zones.is_none() {
            return;
        }
        let random = &mut self.hazard_random;
        // An operator who empties a disk relies on all other nodes.
        let death_per_mille = if self.swarm.process.churn.is_some() { 0 } else { 900 };
        let death = *random.pick(&[ZoneFault::NodeDies, ZoneFault::ZoneDies]);
        let faults = [
            (death, death_per_mille, 1_000_000),
            (ZoneFault::DeadReturn, 400, 7_000_000),
            (ZoneFault::Flap, 500, 1_000_000),
            (ZoneFault::Hold, 400, 1_000_000),
        ];
        for (fault, per_mille, from_us) in faults {
            if random.chance(per_mille) {
                self.schedule.at(from_us + random.below(3_000_000), Event::ZoneFault(fault));
            }
        }
    }

    pub(crate) fn inject_zone_fault(&mut self, fault: ZoneFault) -> Check {
        if self.phase != Phase::Faulty {
            return Ok(());
        }
        let victim = self.victim();
        let all = 0..self.nodes.len();
        let shares_zone = |other: &NodeIndex| self.swarm.zone_of(*other) == self.swarm.zone_of(victim);
        let dying = match fault {
            ZoneFault::NodeDies => vec![victim],
            ZoneFault::ZoneDies => all.clone().filter(shares_zone).collect(),
            ZoneFault::DeadReturn | ZoneFault::Flap | ZoneFault::Hold => Vec::new(),
        };
        if self.newest_roster().table.is_none() || !self.can_spare(&dying) {
            self.schedule.after(AGAIN_US, Event::ZoneFault(fault));
            return Ok(());
        }
        let name = NAMES[fault as usize];
        *self.counts.faults.entry(name).or_default() += 1;
        self.record(&[30, fault as u64, victim as u64], || format!("fault: {name} {dying:?}"));
        match fault {
            ZoneFault::NodeDies | ZoneFault::ZoneDies => {
                for node_index in dying {
                    self.crash(node_index, true);
                    self.nodes[node_index].lost = true;
                }
            }
            ZoneFault::DeadReturn => {
                for node_index in all {
                    self.nodes[node_index].lost = false;
                    self.repair(Repair::Start { node_index })?;
                }
            }
            ZoneFault::Flap => self.flap(),
            ZoneFault::Hold => {
                let random = &mut self.hazard_random;
                self.schedule.after(random.below(3_000_000), Event::ZoneFault(fault));
                let node = random.chance(500).then(|| self.nodes[victim].id.to_string());
                let request = HoldPlacement::new(node, random.chance(500));
                self.ask_any_node(GroupId(0), request.into())?;
            }
        }
        Ok(())
    }

    /// Always the same node stops, for about the time after which it is dead, and runs for about the time after which
    /// it is trusted again.
    fn flap(&mut self) {
        let node_index = self.seed as usize % self.swarm.nodes;
        let down_us = self.hazard_random.below(DEAD_AFTER_US * 3 / 2);
        let up_us = self.hazard_random.below(CALM_US * 3 / 2);
        if self.nodes[node_index].is_up() {
            self.stop(node_index, true);
            self.schedule.after(down_us, Event::Repair(Repair::Start { node_index }));
        }
        self.schedule.after(down_us + up_us, Event::ZoneFault(ZoneFault::Flap));
    }

    /// Whether these nodes are a minority in every membership that a group has or is about to have.
    fn can_spare(&self, dying: &[NodeIndex]) -> bool {
        let is_minority = |group: GroupId| {
            let rafts = self.nodes.iter().filter_map(|node| node.replicas.get(&group)?.raft());
            let wanted = self.nodes.iter().flat_map(|node| node.roster.placement(group, true));
            let members = rafts.flat_map(|raft| raft.membership().replicas()).chain(wanted);
            let members: BTreeSet<NodeId> = members.map(|replica| replica.node).collect();
            dying.iter().filter(|dying| members.contains(&self.nodes[**dying].id)).count() * 2 < self.swarm.replicas
        };
        // The log of a node that is down may have another membership.
        let are_all_known = self.nodes.iter().all(|node| node.is_up());
        dying.len() <= 1 || (are_all_known && (0..self.swarm.groups).map(GroupId).all(is_minority))
    }

    /// Whether the planner has come to rest with a good table. The operator ends all holds first.
    pub(crate) fn is_planner_at_rest(&mut self) -> Result<bool, String> {
        if self.swarm.hazards.zones.is_none() {
            return Ok(true);
        }
        let roster = self.newest_roster();
        // The nodes of a seed with two versions may never reach the feature level.
        let Some(table) = &roster.table else { return Ok(self.versions.two) };
        let now_us = self.now_us();
        let since_us = self.resting.take().filter(|(resting, _)| resting == table).map(|(_, since_us)| since_us);
        if self.phase == Phase::Healing {
            let is_held = table.is_paused || !table.maintenance.is_empty();
            if is_held {
                let node = table.maintenance.first().map(NodeId::to_string);
                self.ask_any_node(GroupId(0), HoldPlacement::new(node, false).into())?;
            }
            let flaw = self.flaw(&roster, table);
            if is_held || flaw.is_some() || table.moving.is_some() {
                self.note(|| format!("the planner is not at rest: {flaw:?}, {table:?}"));
                return Ok(false);
            }
        } else if since_us.is_none() && !self.versions.two {
            return Err(format!("the planner has changed a table that was at rest: {table:?}"));
        }
        let since_us = since_us.unwrap_or(now_us);
        self.resting = Some((Arc::clone(table), since_us));
        Ok(now_us >= since_us + REST_US && self.is_settled(&roster))
    }

    /// What the planner could still improve.
    fn flaw(&self, roster: &Roster, table: &Table) -> Option<String> {
        let id = |node_index: &NodeIndex| self.nodes[*node_index].id;
        let listed = (0..self.nodes.len()).filter(|node_index| roster.nodes.contains_key(&id(node_index)));
        let (dead, living): (Vec<NodeIndex>, Vec<NodeIndex>) =
            listed.partition(|node_index| self.nodes[*node_index].is_gone() || self.is_stranded(*node_index));
        if table.dead != dead.iter().map(id).collect() {
            return Some(format!("the dead nodes are {dead:?}"));
        }
        let zones = |nodes: &[NodeIndex]| BTreeSet::from_iter(nodes.iter().map(|node| self.swarm.zone_of(*node))).len();
        let copies = self.swarm.replicas.min(living.len());
        for (group, voters) in (0..).map(GroupId).zip(&table.voters) {
            let holders = Vec::from_iter(living.iter().copied().filter(|node| voters.contains(&id(node))));
            if holders.len() < copies || zones(&holders) < zones(&living).min(copies) {
                return Some(format!("{voters:?} lack a copy or a zone"));
            }
            let has_leftover = |node: &&NodeIndex| {
                !holders.contains(node) && self.nodes[**node].replicas.get(&group).is_some_and(Replica::has_state)
            };
            if let Some(node_index) = living.iter().find(has_leftover) {
                return Some(format!("n{node_index} has not discarded {group}"));
            }
        }
        let load = |node: &NodeIndex| table.voters.iter().filter(|voters| voters.contains(&id(node))).count();
        let is_overloaded = |node: &&NodeIndex| {
            living.iter().any(|other| zones(&[**node, *other]) == 1 && load(node) > load(other) + 1)
        };
        living.iter().find(is_overloaded).map(|node_index| format!("n{node_index} has too many replicas"))
    }
}

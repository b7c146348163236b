//! Describes the table and the plan, for `trine status`, the doctor, the console and the metrics.

use std::collections::BTreeSet;

use trine_primitives::ids::{GroupId, NodeId};
use trine_protocol::cluster::{PlacedGroup, PlacedNode, PlacementShown, ReplicaMove};
use trine_protocol::small_code::CollectByInsert;

use super::planner::Planner;
use super::{Move, Reason, Table};
use crate::Roster;

impl Roster {
    /// The placement of a cluster with so many groups, each of which is meant to have so many copies.
    pub fn show_placement(&self, groups: u32, copies_meant: u32) -> PlacementShown {
        let mut shown = PlacementShown::default();
        shown.state = state(self.table.as_deref()).to_owned();
        if let Some(table) = &self.table {
            shown.moving = table.moving.map(show_move).map(Box::new);
            let planned = Planner::forecast(table, self, self.non_learners()).run_to_rest();
            shown.planned = planned.into_iter().map(show_move).collect();
        }
        let mut table = self.table.as_deref().cloned().unwrap_or_else(|| Table::by_names(self, groups));
        table.undo_move();
        shown.nodes = self.non_learners().map(|node| show_node(self, &table, &shown, node)).collect();
        shown.groups =
            (0..).zip(&table.voters).map(|(group, voters)| show_group(&table, group, voters, copies_meant)).collect();
        shown
    }
}

fn state(table: Option<&Table>) -> &'static str {
    match table {
        None => "fixed",
        Some(table) if table.is_paused => "paused",
        Some(table) if table.is_inherited => "inherited",
        Some(_) => "active",
    }
}

fn show_move(Move { group, from, to, reason }: Move) -> ReplicaMove {
    let mut shown = ReplicaMove::default();
    shown.group = group.0;
    shown.from_node = from.to_string();
    shown.to_node = to.to_string();
    shown.reason = String::from(match reason {
        Reason::Repair => "repair",
        Reason::Room => "room",
        Reason::Drain => "drain",
        Reason::Spread => "spread",
        Reason::Balance => "balance",
    });
    shown
}

/// Why some replica will stay on a draining node, as things are.
fn why_drain_is_blocked(table: &Table, plan: &PlacementShown, node: NodeId) -> Option<String> {
    let is_from_node = |made: &ReplicaMove, group: u32| made.group == group && made.from_node == node.as_str();
    let held = (0..).zip(&table.voters).filter(|(_, voters)| voters.contains(&node)).map(|(group, _)| group);
    let waiting =
        Vec::from_iter(held.filter(|group| !plan.moving.as_ref().is_some_and(|made| is_from_node(made, *group))));
    if let Some(group) = waiting.iter().find(|group| table.needs_room.contains(&GroupId(**group))) {
        return Some(format!("no other node has room for group {group}"));
    }
    let unplanned = waiting.iter().find(|group| !plan.planned.iter().any(|made| is_from_node(made, **group)));
    let group = unplanned.or(waiting.first().filter(|_| plan.moving.is_none()))?;
    Some(format!("group {group} needs a healthy majority, and a further node that is in service and has room"))
}

fn show_node(roster: &Roster, table: &Table, plan: &PlacementShown, node: NodeId) -> PlacedNode {
    let mut shown = PlacedNode::default();
    shown.draining = roster.is_draining(node);
    shown.nearly_full = table.marks.nearly_full.contains(&node);
    if shown.draining && !table.is_outdated {
        shown.blocked_by = why_drain_is_blocked(table, plan, node).unwrap_or_default();
    }
    shown.node = node.to_string();
    shown.zone = table.zones.get(&node).cloned().unwrap_or_default();
    shown.dead = table.dead.contains(&node);
    shown.maintenance = table.maintenance.contains(&node);
    shown.replicas = table.voters.iter().filter(|voters| voters.contains(&node)).count() as u32;
    shown.leads = table.voters.iter().filter(|voters| voters.first() == Some(&node)).count() as u32;
    shown
}

fn show_group(table: &Table, group: u32, voters: &[NodeId], copies_meant: u32) -> PlacedGroup {
    let living = || voters.iter().filter(|voter| !table.dead.contains(voter));
    let zones: BTreeSet<&String> = living().filter_map(|voter| table.zones.get(voter)).collect_by_insert();
    let survivors = |zone: &String| living().filter(|voter| table.zones.get(voter) != Some(zone)).count();
    let mut shown = PlacedGroup::default();
    shown.group = group;
    shown.voters = voters.iter().map(NodeId::to_string).collect();
    let copies = table.copies.get(&GroupId(group)).copied().unwrap_or(living().count() as u32);
    shown.missing_copies = copies_meant.saturating_sub(copies);
    shown.is_copying = table.copies.contains_key(&GroupId(group));
    shown.needs_room = table.needs_room.contains(&GroupId(group));
    shown.critical_zones = zones.into_iter().filter(|zone| survivors(zone) * 2 <= voters.len()).cloned().collect();
    shown
}

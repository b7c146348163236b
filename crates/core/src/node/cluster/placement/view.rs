//! Describes the table and the plan, for `trine status`, the doctor, the console and the metrics.

use std::collections::BTreeSet;

use trine_protocol::cluster::{NodeStanding, PlacedGroup, PlacedNode, PlacementShown, ReplicaMove};
use trine_protocol::small_code::CollectByInsert;

use crate::ids::{GroupId, NodeId};
use crate::node::Roster;

use super::planner::Planner;
use super::{Move, Reason, Table};

impl Roster {
    /// The placement of a cluster with so many groups, each of which is meant to have so many copies.
    pub fn show_placement(&self, groups: u32, copies_meant: u32) -> PlacementShown {
        let voters = self.nodes.iter().filter(|(_, listed)| listed.standing == NodeStanding::Voter);
        let voters = voters.map(|(node, _)| *node);
        let mut shown = PlacementShown::default();
        shown.state = state(self.table.as_deref()).to_owned();
        if let Some(table) = &self.table {
            shown.moving = table.moving.map(show_move).map(Box::new);
            let planned = Planner::forecast(table, self.replicas, voters.clone()).run_to_rest();
            shown.planned = planned.into_iter().map(show_move).collect();
        }
        let mut table = self.table.as_deref().cloned().unwrap_or_else(|| Table::by_names(self, groups));
        table.undo_move();
        shown.nodes = voters.map(|node| show_node(&table, node)).collect();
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
        Reason::Spread => "spread",
        Reason::Balance => "balance",
    });
    shown
}

fn show_node(table: &Table, node: NodeId) -> PlacedNode {
    let mut shown = PlacedNode::default();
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

//! The rules on where the replicas are: zones, nodes without work, missing copies, and moves.

use std::collections::BTreeMap;

use trine_protocol::cluster::{PlacedGroup, PlacedNode, PlacementShown, ReplicaMove, ShowPlacement};
use trine_protocol::operations::{Call, ask};
use trine_protocol::words::counted;

use super::Severity::Warning;
use super::{Check, Finding};

/// A finding names at most so many groups.
const GROUPS_NAMED_MAX: usize = 12;
const MAKE_ROOM: &str = "add a node, give one more disk or memory, or let the backlog shrink";

/// The placement as a node knows it. Empty if the node does not tell: other rules report one that is old or away.
pub async fn show(node: &dyn Call) -> PlacementShown {
    trine_protocol::operations::probe(ask(node, ShowPlacement::default())).await.unwrap_or_default()
}

pub fn findings(shown: &PlacementShown) -> Vec<Finding> {
    let mut all = Vec::from_iter(missing_copies(shown));
    all.extend(critical_zones(shown));
    all.extend(blocked_drains(shown));
    all.extend(
        [
            lack_of_room(shown),
            draining(shown),
            missing_zones(shown),
            unknown_zones(shown),
            idle_nodes(shown),
            moving(shown),
            paused(shown),
            maintenance(shown),
        ]
        .into_iter()
        .flatten(),
    );
    all
}

/// What has to happen before the cluster improves its placement, or `at_rest` if it has done what it can.
fn remedy(shown: &PlacementShown, at_rest: &'static str) -> &'static str {
    match shown.state.as_str() {
        "fixed" => "run `trine cluster upgrade`, and then `trine cluster resume`",
        "paused" => "run `trine cluster resume`",
        _ if shown.groups.iter().any(|group| group.needs_room) => MAKE_ROOM,
        _ if shown.moving.is_some() || !shown.planned.is_empty() => {
            "wait for the moves that `trine cluster plan` shows"
        }
        _ => at_rest,
    }
}

fn names(shown: &PlacementShown, is_meant: impl Fn(&PlacedNode) -> bool) -> Option<String> {
    let names = Vec::from_iter(shown.nodes.iter().filter(|node| is_meant(node)).map(|node| node.node.as_str()));
    (!names.is_empty()).then(|| names.join(", "))
}

fn groups(numbers: &[u32]) -> String {
    let named = Vec::from_iter(numbers.iter().take(GROUPS_NAMED_MAX).map(u32::to_string)).join(", ");
    match numbers.len() {
        1 => format!("group {named}"),
        count if count > GROUPS_NAMED_MAX => format!("groups {named} and {} more", count - GROUPS_NAMED_MAX),
        _ => format!("groups {named}"),
    }
}

/// A cluster that has too few nodes is the matter of `cluster::copies`.
fn missing_copies(shown: &PlacementShown) -> Option<Finding> {
    let short = Vec::from_iter(shown.groups.iter().filter(|group| group.missing_copies > 0).map(|group| group.group));
    let Some(dead) = names(shown, |node| node.dead && node.replicas > 0) else {
        let awaits_copy = |group: &PlacedGroup| group.is_copying || (group.needs_room && group.missing_copies > 0);
        let text = format!("copies of {} are missing until other nodes have them", groups(&short));
        return shown
            .groups
            .iter()
            .any(awaits_copy)
            .then(|| Check::Copies.finds(Warning, text, "stop no node meanwhile"));
    };
    let text = format!("copies of {} are missing, because they are on dead nodes: {dead}", groups(&short));
    let advice = remedy(shown, "start these nodes, or add others: a repair needs a spare node and a healthy majority");
    Some(Check::Copies.finds(Warning, text, advice))
}

fn lack_of_room(shown: &PlacementShown) -> Option<Finding> {
    let waiting = Vec::from_iter(shown.groups.iter().filter(|group| group.needs_room).map(|group| group.group));
    let text = format!("{} cannot move, because no suitable node has enough free disk and memory", groups(&waiting));
    (!waiting.is_empty()).then(|| Check::Placement.finds(Warning, text, MAKE_ROOM))
}

fn critical_zones(shown: &PlacementShown) -> Vec<Finding> {
    let mut stopped = BTreeMap::<&str, Vec<u32>>::new();
    for group in &shown.groups {
        group.critical_zones.iter().for_each(|zone| stopped.entry(zone).or_default().push(group.group));
    }
    let advice = remedy(shown, "run nodes in at least three zones");
    let finding = |(zone, numbers): (&str, Vec<u32>)| {
        Check::Zones.finds(Warning, format!("the loss of zone {zone} would stop {}", groups(&numbers)), advice)
    };
    stopped.into_iter().map(finding).collect()
}

fn missing_zones(shown: &PlacementShown) -> Option<Finding> {
    names(shown, |node| !node.dead && !node.zone.is_empty())?;
    let without = names(shown, |node| !node.dead && node.zone.is_empty())?;
    let text = format!("replicas are neither spread nor balanced while some nodes have no zone: {without}");
    Some(Check::Zones.finds(Warning, text, "start these nodes with `--zone`"))
}

/// With as many nodes as copies, each group is wherever the nodes are. With more, the planner has to know.
fn unknown_zones(shown: &PlacementShown) -> Option<Finding> {
    let copies = shown.groups.iter().map(|group| group.voters.len()).max()?;
    let nodes = shown.nodes.iter().filter(|node| !node.draining).count();
    let is_exposed = copies > 1 && nodes > copies && shown.nodes.iter().all(|node| node.zone.is_empty());
    let text = format!(
        "no node has a zone, and each group is on {copies} of {nodes} nodes: the loss of one zone or rack may stop a group"
    );
    let advice = "start the nodes with `--zone`. If no two of them can fail together, give each a zone of its own";
    is_exposed.then(|| Check::Zones.finds(Warning, text, advice))
}

/// Why the drains, removals and replacements cannot finish.
pub fn blocked_drains(shown: &PlacementShown) -> impl Iterator<Item = Finding> {
    shown.nodes.iter().filter(|node| !node.blocked_by.is_empty()).map(|PlacedNode { node, blocked_by, .. }| {
        let advice = format!(
            "{MAKE_ROOM}. To undo it, run `trine cluster promote {node}` after a removal, \
             `trine cluster drain {node} --end` after a drain, or scale back"
        );
        Check::Placement.finds(Warning, format!("{node} cannot be drained: {blocked_by}"), advice)
    })
}

fn draining(shown: &PlacementShown) -> Option<Finding> {
    let nodes = names(shown, |node| node.draining)?;
    let stays = |voter: &&String| shown.nodes.iter().any(|node| node.node == **voter && !node.draining && !node.dead);
    let exposed =
        shown.groups.iter().filter(|group| group.voters.iter().filter(stays).count() * 2 <= group.voters.len());
    let exposed = Vec::from_iter(exposed.map(|group| group.group));
    let risk =
        if exposed.is_empty() { String::new() } else { format!("; without them, {} would stop", groups(&exposed)) };
    let advice = "keep them running until `trine cluster remove` or `trine cluster drain` has finished for them";
    Some(Check::Placement.finds(Warning, format!("these nodes are draining: {nodes}{risk}"), advice))
}

fn idle_nodes(shown: &PlacementShown) -> Option<Finding> {
    let idle = names(shown, |node| !node.dead && node.replicas == 0 && !node.draining)?;
    let advice = match shown.state.as_str() {
        "inherited" => "an upgrade moves no replica: run `trine cluster resume`",
        _ => remedy(shown, "there are too few groups for all nodes. Remove these nodes, or keep them as spares"),
    };
    Some(Check::IdleNodes.finds(Warning, format!("no group has a replica on {idle}"), advice))
}

fn moving(shown: &PlacementShown) -> Option<Finding> {
    let ReplicaMove { group, from_node, to_node, reason, .. } = shown.moving.as_deref()?;
    let left = counted(shown.planned.len() as u64, "move", "moves");
    let text = format!("group {group} moves from {from_node} to {to_node} ({reason}), with {left} to follow");
    Some(Check::Placement.finds(Warning, text, "keep all nodes running; `trine cluster plan` lists the moves"))
}

fn paused(shown: &PlacementShown) -> Option<Finding> {
    let text = "the moves of replicas are paused, so those of a dead node are not replaced";
    (shown.state == "paused").then(|| Check::Placement.finds(Warning, text, "run `trine cluster resume`"))
}

fn maintenance(shown: &PlacementShown) -> Option<Finding> {
    let text =
        format!("the replicas of nodes in maintenance are not replaced: {}", names(shown, |node| node.maintenance)?);
    Some(Check::Placement.finds(Warning, text, "when the work is done, run `trine cluster maintenance NODE --end`"))
}

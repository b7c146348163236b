//! Which nodes hold which group, and the moves that the cluster plans.

use serde::{Deserialize, Serialize};

use crate::spec::specs;

/// Returns the placement of the replicas as the asked node knows it. The request needs no leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowPlacement {}

/// Answer to [`ShowPlacement`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlacementShown {
    /// `active`; `paused` by an operator; `inherited` from the data of a version before 0.4.0, and not balanced yet; or
    /// `fixed`, if the nodes plan no moves. Later versions add states.
    pub state: String,
    /// The nodes that may vote, also those that are being removed, ordered by name.
    pub nodes: Vec<PlacedNode>,
    /// All groups, ordered by number.
    pub groups: Vec<PlacedGroup>,
    /// The move that is under way.
    pub moving: Option<Box<ReplicaMove>>,
    /// The moves that follow if all nodes that are not dead stay healthy.
    pub planned: Vec<ReplicaMove>,
}

/// A node's share of the groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlacedNode {
    /// Name of the node.
    pub node: String,
    /// Its zone; empty if it has none.
    pub zone: String,
    /// Whether it has been silent, or its disk has hung, for so long that its replicas go to other nodes.
    pub dead: bool,
    /// Whether an operator has marked it as in maintenance.
    pub maintenance: bool,
    /// The number of groups that it votes in.
    pub replicas: u32,
    /// The number of groups that it should lead.
    pub leads: u32,
    /// Whether an operator is draining, removing or replacing it.
    #[serde(default)]
    pub draining: bool,
    /// Whether it is above the upper watermark, and so gives replicas to nodes that have room.
    #[serde(default)]
    pub nearly_full: bool,
    /// Why its drain cannot finish; empty if nothing is known to stand in the way.
    #[serde(default)]
    pub blocked_by: String,
}

/// The nodes of one group. A replica that is moving counts for its old node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlacedGroup {
    /// The group's number.
    pub group: u32,
    /// Names of its voters. The first one should lead.
    pub voters: Vec<String>,
    /// The number of its copies that are on dead nodes, have no node, or are still being made.
    pub missing_copies: u32,
    /// The zones without which it has no majority.
    pub critical_zones: Vec<String>,
    /// Whether a missing copy is being made.
    pub is_copying: bool,
    /// Whether a replica waits to move, because no suitable node has the disk and the memory for it.
    pub needs_room: bool,
}

/// The move of one replica to another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaMove {
    /// The group's number.
    pub group: u32,
    /// The node that gives the replica up.
    pub from_node: String,
    /// The node that gets it.
    pub to_node: String,
    /// `repair` to restore a copy, `room` to relieve a full node, `drain`, `spread` to use more zones, or `balance`.
    /// Later versions add reasons.
    pub reason: String,
}

/// Stops or resumes the automatic moves of replicas, for the cluster or for one node. This is a command of group 0,
/// sent in a session of that group.
///
/// Errors: `InvalidArgument` for a node that is not listed; `NotReady` if the feature level has only just risen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HoldPlacement {
    /// The node that enters or leaves maintenance. Nil pauses or resumes all moves.
    pub node: Option<String>,
    /// True to stop the moves, and false to resume them.
    pub hold: bool,
}

impl HoldPlacement {
    /// Stops or resumes the moves of one node, or with None those of the cluster.
    pub fn new(node: Option<String>, hold: bool) -> Self {
        Self { node, hold }
    }
}

/// Marks a node as draining, or removes that mark. Its replicas move to other nodes, and it stays a member. This is a
/// command of group 0, sent in a session of that group.
///
/// Errors: those of [`HoldPlacement`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DrainNode {
    /// Name of the node.
    pub node: String,
    /// True to begin the drain, and false to end it.
    pub drain: bool,
}

impl DrainNode {
    /// Begins or ends the drain of this node.
    pub fn new(node: impl Into<String>, drain: bool) -> Self {
        Self { node: node.into(), drain }
    }
}

specs! {
    DrainNode { node, drain } {
        check: [name("node", node)],
        needs: [Somewhere(ClusterChange)],
        routing: Group(0),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ShowPlacement {} {
        check: [],
        needs: [],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    HoldPlacement { node, hold } {
        check: [node.as_ref().map_or(Ok(()), |node| name("node", node))],
        needs: [Somewhere(ClusterChange)],
        routing: Group(0),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}

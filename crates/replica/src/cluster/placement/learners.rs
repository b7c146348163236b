//! Which groups a new node copies ahead of its promotion.

use trine_primitives::ids::{GroupId, NodeId};
use trine_protocol::cluster::NodeStanding;

use super::obstacles::Obstacles;
use super::planner::Planner;
use super::{Reason, Table};
use crate::Roster;

/// Gives each node that waits for its promotion the groups that it would get as a voter. After the promotion it keeps
/// these copies for as long as moves may use them.
pub(super) fn update_learners(roster: &Roster, mut obstacles: Obstacles, table: &mut Table) {
    let standing = |node: &NodeId| roster.nodes.get(node).map_or(NodeStanding::Leaving, |listed| listed.standing);
    let is_learner = |node: &NodeId| standing(node) == NodeStanding::Learner;
    if table.is_outdated && roster.nodes.keys().any(is_learner) {
        let mut forecast = Planner::forecast(table, roster, roster.names().into_iter());
        forecast.run_to_rest();
        table.learners.retain(|(_, node)| !is_learner(node));
        for (group, voters) in (0..).map(GroupId).zip(forecast.voters()) {
            for node in voters.into_iter().filter(is_learner) {
                // A learner that runs short stops its groups as a voter does.
                let voters = table.voters[group.0 as usize].iter().copied();
                if obstacles.has_room(group, node, Reason::Drain) && obstacles.lets_grow(group, node, voters) {
                    obstacles.reserve(group, node);
                    table.learners.insert((group, node));
                }
            }
        }
    }
    if table.learners.is_empty() {
        return;
    }
    let has_plan = Planner::forecast(table, roster, roster.non_learners()).next_move().is_some();
    let may_move = has_plan || table.moving.is_some() || table.is_paused || table.is_inherited;
    table.learners.retain(|(group, node)| match standing(node) {
        _ if roster.is_draining(*node) || table.marks.nearly_full.contains(node) => false,
        NodeStanding::Learner => true,
        NodeStanding::Voter => may_move && !table.voters[group.0 as usize].contains(node),
        NodeStanding::Leaving => false,
    });
}

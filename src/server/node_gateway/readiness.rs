//! Decides from the health of a node's replicas whether a load balancer should use the node.
//!
//! A group that has lost its majority is not ready on any node. If that counted, a balancer would drop all nodes, and
//! with them the groups that still work. So a node that serves some groups and has no leader for another one asks its
//! peers whether they have one.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use trine_core::ids::GroupId;
use trine_protocol::cluster::GroupStatus;

use crate::clock;
use crate::gateway::Gateway;
use crate::gateway::inquiry::{Inquired, Question};

use super::NodeGateway;

/// The time between two surveys.
const SURVEY_EVERY: Duration = Duration::from_millis(500);

impl NodeGateway {
    pub(super) fn readiness_of_groups(&self) -> Result<(), String> {
        let groups = self.groups();
        let serves_some = groups.iter().any(|group| group.ready);
        let down_everywhere = self.router.down_everywhere.lock().clone();
        let is_excused = |group: &GroupStatus| serves_some && down_everywhere.contains(&group.group);
        let unready = groups.into_iter().filter(|group| !group.ready && !is_excused(group));
        let mut complaints: Vec<String> = unready.map(|group| group.why_not_ready).collect();
        complaints.dedup();
        if complaints.is_empty() { Ok(()) } else { Err(complaints.join("; ")) }
    }

    /// Keeps the list of the groups that are down everywhere up to date, until `close`.
    pub(in crate::server) async fn watch_groups(self, close: CancellationToken) {
        let watch = async {
            loop {
                clock::sleep_to_multiple(SURVEY_EVERY).await;
                let down_everywhere = self.find_down_everywhere().await;
                *self.router.down_everywhere.lock() = down_everywhere;
            }
        };
        close.run_until_cancelled(watch).await;
    }

    async fn find_down_everywhere(&self) -> Vec<u32> {
        let (ready, unready): (Vec<_>, Vec<_>) = self.groups().into_iter().partition(|group| group.ready);
        if ready.is_empty() || unready.iter().all(|group| group.bus_lease) {
            return Vec::new();
        }
        let Ok(Inquired { reports, older }) = self.inquire(Question::Status).await else { return Vec::new() };
        let roster = self.router.node.standing.roster.borrow().clone();
        let was_down = self.router.down_everywhere.lock().clone();
        let takes_part = |node: &str| {
            older.contains_key(node)
                || reports.iter().any(|report| report.status.node == node && report.status.outside.is_empty())
        };
        let is_down = |group: &u32| {
            let is_served =
                reports.iter().any(|report| report.status.groups.get(*group as usize).is_some_and(|view| view.ready));
            let voters = roster.placement(GroupId(*group), false);
            let has_majority = voters.iter().filter(|voter| takes_part(voter.node.as_str())).count() * 2 > voters.len();
            // A majority that has just come back needs time for its election.
            !is_served && (!has_majority || was_down.contains(group))
        };
        unready.iter().map(|group| group.group).filter(is_down).collect()
    }
}

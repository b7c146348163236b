//! Decides from the health of a node's replicas whether a load balancer should use the node.
//!
//! A group that has lost its majority is not ready on any node. If that counted, a balancer would drop all nodes, and
//! with them the groups that still work. So a node that serves some groups and has no leader for another one asks its
//! peers whether they have one.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use trine_gateway::Gateway;
use trine_gateway::inquiry::{Inquired, Question};
use trine_primitives::ids::GroupId;
use trine_protocol::cluster::GroupStatus;
use trine_runtime::clock;

use super::NodeGateway;

/// The time between two surveys.
const SURVEY_EVERY: Duration = Duration::from_millis(500);
/// A group whose majority answers is down once no node has served it in so many surveys in a row. That is longer than
/// an election takes, so the voters must be cut off from each other, or their disks must hang.
const UNSERVED_SURVEYS_MAX: u32 = 10;

/// A group that no node serves, as one survey has found it.
struct Unserved {
    group: u32,
    /// Whether a majority of its voters answers.
    has_majority: bool,
}

/// The groups that no node serves, each with the number of further surveys after which it counts as down.
#[derive(Debug, Default)]
pub(super) struct Outages(BTreeMap<u32, u32>);

impl Outages {
    fn is_down(&self, group: u32) -> bool {
        self.0.get(&group) == Some(&0)
    }

    /// A group stays down until a node serves it, because a majority that has come back needs time for its election.
    fn note_survey(&mut self, unserved: &[Unserved]) {
        let surveys_left = |found: &Unserved| {
            let before = self.0.get(&found.group).copied().unwrap_or(UNSERVED_SURVEYS_MAX);
            if found.has_majority { before.saturating_sub(1) } else { 0 }
        };
        self.0 = unserved.iter().map(|found| (found.group, surveys_left(found))).collect();
    }
}

impl NodeGateway {
    pub(super) fn readiness_of_groups(&self) -> Result<(), String> {
        let groups = self.groups();
        let serves_some = groups.iter().any(|group| group.ready);
        let outages = self.router.outages.lock();
        let is_excused = |group: &GroupStatus| serves_some && outages.is_down(group.group);
        let unready = groups.into_iter().filter(|group| !group.ready && !is_excused(group));
        let mut complaints: Vec<String> = unready.map(|group| group.why_not_ready).collect();
        complaints.dedup();
        if complaints.is_empty() { Ok(()) } else { Err(complaints.join("; ")) }
    }

    /// Keeps the list of the groups that are down everywhere up to date, until `close`.
    pub(in crate::node) async fn watch_groups(self, close: CancellationToken) {
        let watch = async {
            loop {
                clock::sleep_to_multiple(SURVEY_EVERY).await;
                let unserved = self.find_unserved().await;
                self.router.outages.lock().note_survey(&unserved);
            }
        };
        close.run_until_cancelled(watch).await;
    }

    async fn find_unserved(&self) -> Vec<Unserved> {
        let (ready, unready): (Vec<_>, Vec<_>) = self.groups().into_iter().partition(|group| group.ready);
        if ready.is_empty() || unready.iter().all(|group| group.bus_lease) {
            return Vec::new();
        }
        let Ok(Inquired { reports }) = self.inquire(Question::Status).await else { return Vec::new() };
        let roster = self.router.node.standing.roster.borrow().clone();
        let takes_part =
            |node: &str| reports.iter().any(|report| report.status.node == node && report.status.outside.is_empty());
        let unserved = |group: u32| {
            let is_served =
                reports.iter().any(|report| report.status.groups.get(group as usize).is_some_and(|view| view.ready));
            let voters = roster.placement(GroupId(group), false);
            let has_majority = voters.iter().filter(|voter| takes_part(voter.node.as_str())).count() * 2 > voters.len();
            (!is_served).then_some(Unserved { group, has_majority })
        };
        unready.iter().map(|group| group.group).filter_map(unserved).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_down_after(outages: &mut Outages, has_majority: bool) -> bool {
        outages.note_survey(&[Unserved { group: 1, has_majority }]);
        outages.is_down(1)
    }

    #[test]
    fn a_group_without_its_majority_is_down_until_a_node_serves_it() {
        let mut outages = Outages::default();
        assert!(is_down_after(&mut outages, false));
        assert!(is_down_after(&mut outages, true));
        outages.note_survey(&[]);
        assert!(!is_down_after(&mut outages, true));
    }

    #[test]
    fn a_group_whose_majority_answers_is_down_if_it_stays_without_a_leader() {
        let mut outages = Outages::default();
        assert!((1..UNSERVED_SURVEYS_MAX).all(|_| !is_down_after(&mut outages, true)));
        assert!(is_down_after(&mut outages, true));
        assert!(!outages.is_down(0));
    }
}

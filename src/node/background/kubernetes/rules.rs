//! The decisions of a pod, as pure functions of one observation of the cluster.
//!
//! A *view* is one node's status of a group. The *roster* is the cluster's list of nodes, and its version is 0 before
//! the bootstrap. It *places* a group on the replicas that should vote there; `false` leaves out the learners. An
//! *incarnation* is the random id of a data directory.

use std::collections::BTreeMap;

use trine_diagnostics::Answers;
use trine_diagnostics::majority::{self, node_of};
use trine_gateway::inquiry::{PodState, Report};
use trine_primitives::ids::{GroupId, NodeId};
use trine_protocol::cluster::{GroupStatus, NewNode, NodeStanding, NodeStatus, Reshaping, Role};
use trine_protocol::{Error, ErrorCode};
use trine_replica::Roster;
use trine_settings::StatefulSet;

/// The state of the cluster, as one poll has found it.
#[derive(Debug)]
pub(super) struct Observation<'a> {
    pub(super) set: &'a StatefulSet,
    /// This node's list of nodes.
    pub(super) roster: Roster,
    /// The nodes that answer, this one included.
    pub(super) reports: BTreeMap<NodeId, Report>,
}

impl Observation<'_> {
    fn node(&self) -> NodeId {
        self.set.pods[self.set.ordinal].name
    }

    pub(super) fn own(&self) -> &NodeStatus {
        &self.reports[&self.node()].status
    }

    /// Whether a set of so many pods takes this one out of the cluster. A set without pods only stops the cluster.
    fn is_surplus(&self, ordinal: usize, pods: usize) -> bool {
        pods > 0 && ordinal >= pods.max(self.set.founders).max(self.roster.replicas as usize)
    }

    /// A sole founder that loses its volume has nobody to ask. It would found a second cluster beside the other pods.
    fn may_grow(&self) -> bool {
        self.set.founders > 1
    }

    /// The view of each group's leader, or the first group without one. A leader steps down without its majority, and
    /// has every committed entry.
    fn leaders(&self) -> Result<Vec<&GroupStatus>, usize> {
        let leader = |group: usize| {
            let views = self.reports.values().filter_map(|report| report.status.groups.get(group));
            views.filter(|view| view.role == Role::Leader).max_by_key(|view| view.term).ok_or(group)
        };
        (0..self.own().groups.len()).map(leader).collect()
    }

    /// The next change of the list of nodes. `pods` is 0 if unknown; `is_dead` names the nodes that have long been
    /// silent.
    ///
    /// The list is only the desired state. Each group follows when that is safe, so no change waits for the one before.
    pub(super) fn next_change(&self, pods: usize, is_dead: impl Fn(NodeId) -> bool) -> Option<Reshaping> {
        let leaders = self.leaders().ok().filter(|_| self.roster.version > 0)?;
        self.set.pods.iter().enumerate().find_map(|(ordinal, pod)| {
            let node = pod.name.to_string();
            let report = self.reports.get(&pod.name);
            let new = report.filter(|report| report.pod == PodState::Waiting).map(|report| NewNode {
                node: node.clone(),
                incarnation: report.status.incarnation,
                client: pod.client.to_string(),
                peer: pod.peer.to_string(),
                http: pod.http.to_string(),
            });
            let Some(listed) = self.roster.nodes.get(&pod.name) else {
                return new.filter(|_| ordinal < pods && self.may_grow()).map(Reshaping::Add);
            };
            let is_leaving = listed.standing == NodeStanding::Leaving;
            // The set has grown again before the pod's removal was done.
            let is_wanted_back = ordinal < pods && report.is_some() && !self.roster.has_departed(pod.name);
            if is_leaving && !is_wanted_back {
                let mut replicas = leaders.iter().flat_map(|view| view.voters.iter().chain(&view.learners));
                let has_left = report.map_or(is_dead(pod.name), |report| report.pod == PodState::Left) || new.is_some();
                return (has_left && replicas.all(|replica| node_of(replica) != node))
                    .then_some(Reshaping::Forget(node));
            }
            if self.is_surplus(ordinal, pods) {
                return Some(Reshaping::Remove { node, force: false });
            }
            match new.filter(|new| listed.incarnation.is_none_or(|listed| listed.0 != new.incarnation)) {
                Some(by) => Some(Reshaping::Replace { node, by }),
                None => (listed.standing != NodeStanding::Voter && report.is_some() && ordinal < pods)
                    .then_some(Reshaping::Promote(node)),
            }
        })
    }

    /// Why shutdown must wait; None if this pod may stop. `previous` is an earlier status of this node. With
    /// `assume_quorum`, a majority that seems lost may only have missed this poll.
    pub(super) fn shutdown_blocker(&self, pods: usize, previous: &NodeStatus, assume_quorum: bool) -> Option<String> {
        let state = self.reports[&self.node()].pod;
        if state == PodState::Waiting || self.is_forgotten() {
            return None;
        }
        if self.is_surplus(self.set.ordinal, pods) || state == PodState::Left {
            let shown = self.roster.show_placement(self.own().groups.len() as u32, self.roster.replicas);
            let blocked = shown.nodes.iter().find(|node| node.node == self.own().node && !node.blocked_by.is_empty());
            let detail =
                blocked.map(|node| format!(", but {}: scale back before its grace period ends", node.blocked_by));
            return Some(format!("it hands its replicas over to the pods that stay{}", detail.unwrap_or_default()));
        }
        let own = self.roster.replica(self.node())?.to_string();
        self.own().groups.iter().zip(&previous.groups).find_map(|(view, previous)| {
            // A move may exchange the voters while this pod stops.
            let placed =
                Vec::from_iter(self.roster.placement(GroupId(view.group), false).iter().map(ToString::to_string));
            let mut memberships = [&view.voters, &placed].into_iter().filter(|voters| voters.contains(&own));
            memberships.find_map(|voters| self.why_needed(&own, voters, view, previous.commit_index, assume_quorum))
        })
    }

    /// Why these voters of a group would have no majority without this pod.
    fn why_needed(
        &self,
        own: &str,
        voters: &[String],
        view: &GroupStatus,
        commit_index: u64,
        assume_quorum: bool,
    ) -> Option<String> {
        let (mut away, mut unfit) = (0, Vec::new());
        for voter in voters.iter().filter(|voter| *voter != own) {
            let answer = self.voter(voter, view.group);
            // A replica gets no vote while it is away or behind.
            if !view.voters.contains(voter) && !matches!(answer, Some((PodState::Stopping, _))) {
                continue;
            }
            away += usize::from(answer.is_none());
            // Under load, no follower has the very last entry. So those that were committed earlier count.
            if !matches!(answer, Some((PodState::Running, other)) if other.ready && other.last_index >= commit_index) {
                unfit.push(node_of(voter));
            }
        }
        let has_quorum_without = |count: usize| (voters.len() - count) * 2 > voters.len();
        // Staying is of no use if nobody is missing, or if the majority is lost already.
        let may_have_quorum = assume_quorum || view.leader.is_some() || has_quorum_without(away);
        let is_needed = !unfit.is_empty() && may_have_quorum && !has_quorum_without(unfit.len() + 1);
        is_needed
            .then(|| format!("group {} needs it while {} is away, behind or stopping", view.group, unfit.join(" or ")))
    }

    /// The state of a voter that answers with its data.
    fn voter(&self, replica: &str, group: u32) -> Option<(PodState, &GroupStatus)> {
        let node = node_of(replica).parse().ok()?;
        let Report { status, pod, .. } = self.reports.get(&node)?;
        let is_same = status.outside.is_empty() && self.roster.replica(node)?.to_string() == replica;
        Some((*pod, status.groups.get(group as usize).filter(|_| is_same)?))
    }

    /// Whether the cluster works, and no longer lists this node's data directory.
    pub(super) fn is_forgotten(&self) -> bool {
        let own = self.own();
        let lacks_this = |other: &NodeStatus| {
            other.nodes_version > own.nodes_version
                && other.groups.first().is_some_and(|view| view.role == Role::Leader)
                && !other.nodes.iter().any(|listed| listed.node == own.node && listed.may_have(own.incarnation))
        };
        own.nodes_version > 0 && self.reports.values().any(|report| lacks_this(&report.status))
    }

    /// Why this node, which has no data, is not let in yet.
    pub(super) fn why_not_admitted(&self) -> String {
        let listed = self.reports.values().flat_map(|report| &report.status.nodes);
        let mut answers: Answers =
            listed.map(|listed| (listed.node.clone(), Err(Error::new(ErrorCode::Unreachable, "")))).collect();
        answers.extend(self.reports.values().map(|report| (report.status.node.clone(), Ok(report.status.clone()))));
        let why = match self.leaders() {
            Ok(_) if !self.may_grow() => {
                "a set with one founder does not grow, so restore its backup into a set with three".to_owned()
            }
            Ok(_) => "the leader of group 0 does that, or says in its log why not".to_owned(),
            Err(group) => majority::advice(&answers).unwrap_or_else(|| {
                format!("it reaches no leader of group {group}, so no majority is known to have all data")
            }),
        };
        format!("{} has no data, and waits to be let in: {why}", self.node())
    }
}

/// Why a node is not yet a full member; None if it votes wherever the list wants it to.
pub(super) fn why_not_voting(roster: &Roster, node: NodeId, groups: &[GroupStatus]) -> Option<String> {
    let Some(own) = roster.replica(node).filter(|_| roster.nodes[&node].standing != NodeStanding::Learner) else {
        return Some(format!("{node} is no voter of the cluster"));
    };
    let mut placed = groups.iter().filter(|view| roster.placement(GroupId(view.group), false).contains(&own));
    let votes_in = |view: &GroupStatus| view.voters.contains(&own.to_string());
    // A move may take hours, and must not hold up the restart of a pod that has other groups.
    let arriving = roster
        .table
        .as_ref()
        .and_then(|table| table.moving)
        .filter(|moving| moving.to == node && groups.iter().any(votes_in));
    let late = placed.find(|view| !votes_in(view) && arriving.is_none_or(|moving| moving.group.0 != view.group))?;
    Some(format!("{node} catches up, and does not vote in group {} yet", late.group))
}

//! Decides whether a node whose log or state store is damaged may set its data aside and start empty.
//!
//! ```text
//!   damaged ──(reports of the others: `decide`)──▶ empty, with a new incarnation ──(`readmission`)──▶ learner ──▶ voter
//! ```
//! These are the steps of `trine cluster replace`. A new incarnation has none of the old one's votes, so they are always
//! safe for Raft. What an operator would weigh is whether the damaged disk may still be needed, and [`decide`] says no
//! only if nothing is in doubt.
//!
//! # Invariants
//! - Of two damaged nodes that share a group, neither is rebuilt: each needs the other to be healthy.
//! - No write to the cache is given up.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{Incarnation, NodeId};
use trine_protocol::cluster::{NewNode, NodeStanding, Reshape, Reshaping};

use crate::Roster;
use crate::cluster::roster::Addresses;

/// What a replica tells a damaged node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The replica is ready, and knows of no damage of its own.
    pub is_healthy: bool,
    /// Present if the replica leads under a lease, and has applied all entries of earlier leaders.
    pub lead: Option<LeaderReport>,
}

/// What only a leader knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The voters, each with whether it answers and has all entries that it has confirmed.
    pub voters: Vec<(NodeId, bool)>,
    /// The members are being changed.
    pub is_changing: bool,
    /// The nodes without a bus lease, each with the number of cache keys that it owns.
    pub away: BTreeMap<NodeId, u64>,
}

/// The reports of each node that answers, by group. All must have been made after the damaged node stopped.
pub type Reports = BTreeMap<NodeId, Vec<ReplicaReport>>;

/// Why a node is not rebuilt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The reason may pass within seconds.
    NotYet(String),
    /// The reason stays until an operator acts.
    Lasting(String),
}

/// Whether the cluster has everything without this node's data. `roster` is the newest list of nodes.
///
/// # Errors
/// The first reason against it.
pub fn decide(
    (node, incarnation): (NodeId, Incarnation),
    roster: &Roster,
    groups: u32,
    reports: &Reports,
) -> Result<(), Refusal> {
    check_roster(roster, node, incarnation).map_err(Refusal::Lasting)?;
    for group in 0..groups as usize {
        let not_yet = |why: &str| Err(Refusal::NotYet(format!("group {group} {why}")));
        let mut leads = reports.values().filter_map(|groups| groups.get(group)?.lead.as_ref());
        let (Some(lead), None) = (leads.next(), leads.next()) else { return not_yet("has no leader that answers") };
        match lead.away.get(&node) {
            None => return not_yet(&format!("has not noticed yet that {node} is away")),
            Some(0) => {}
            Some(_) => {
                let why = format!("it may have the only copy of write-back cache values of group {group}");
                return Err(Refusal::Lasting(why));
            }
        }
        if lead.is_changing {
            return not_yet("is changing its members");
        }
        if lead.voters.iter().all(|(voter, _)| *voter != node) {
            continue;
        }
        let is_healthy = |voter: &NodeId| {
            reports.get(voter).and_then(|groups| groups.get(group)).is_some_and(|report| report.is_healthy)
        };
        let mut others = lead.voters.iter().filter(|(voter, _)| *voter != node);
        if 2 * others.clone().count() <= lead.voters.len() {
            return Err(Refusal::Lasting(format!("group {group} has no majority without it")));
        }
        if let Some((voter, _)) = others.find(|(voter, follows)| !follows || !is_healthy(voter)) {
            return not_yet(&format!("has no healthy replica on {voter}"));
        }
    }
    Ok(())
}

fn check_roster(roster: &Roster, node: NodeId, incarnation: Incarnation) -> Result<(), String> {
    if roster.nodes.len() < 3 {
        return Err("the cluster has fewer than three nodes".to_owned());
    }
    let listed = roster.nodes.get(&node).filter(|listed| listed.incarnation.is_none_or(|it| it == incarnation));
    if listed.is_none_or(|listed| listed.standing != NodeStanding::Voter) {
        return Err("the cluster does not list its data directory as a voter".to_owned());
    }
    Ok(())
}

/// The request of a node that has set its damaged data aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readmit {
    /// The node.
    pub node: NodeId,
    /// Its damaged data directory.
    pub former: Incarnation,
    /// Its empty one.
    pub new: Incarnation,
}

/// The change that lets the node in. None if that is done, or if an operator has removed or replaced the node meanwhile.
pub fn readmission(roster: &Roster, Readmit { node, former, new }: Readmit) -> Option<Reshape> {
    check_roster(roster, node, former).ok()?;
    let Addresses { client, peer, http } = roster.nodes.get(&node)?.addresses();
    let by = NewNode { node: node.to_string(), incarnation: new.0, client, peer, http };
    Some(Reshape { change: Reshaping::Replace { node: node.to_string(), by }, at_version: Some(roster.version) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roster;

    const DAMAGED: Incarnation = Incarnation(7);

    fn node(number: usize) -> NodeId {
        NodeId::numbered(number)
    }

    /// What the damaged node3 learns of a healthy cluster that node1 leads.
    struct Evidence {
        roster: Roster,
        lead: LeaderReport,
        of_node2: Vec<ReplicaReport>,
    }

    impl Evidence {
        fn new() -> Self {
            let roster = roster::testing::of(&[1, 2, 3].map(node));
            let voters = vec![(node(1), true), (node(2), true), (node(3), false)];
            let lead = LeaderReport { voters, is_changing: false, away: [(node(3), 0)].into() };
            Self { roster, lead, of_node2: vec![ReplicaReport { is_healthy: true, lead: None }] }
        }

        fn decide(self) -> Result<(), Refusal> {
            let of_node1 = vec![ReplicaReport { is_healthy: true, lead: Some(self.lead) }];
            decide((node(3), DAMAGED), &self.roster, 1, &[(node(1), of_node1), (node(2), self.of_node2)].into())
        }
    }

    #[test]
    fn any_doubt_keeps_the_data_of_a_damaged_node_in_place() {
        assert_eq!(Evidence::new().decide(), Ok(()));
        type Doubt = fn(&mut Evidence);
        let doubts: [(Doubt, &str); 10] = [
            (|it| it.of_node2.clear(), "no healthy replica on node2"),
            (|it| it.of_node2[0].is_healthy = false, "no healthy replica on node2"),
            (|it| it.lead.voters[1].1 = false, "no healthy replica on node2"),
            (|it| it.of_node2[0].lead = Some(it.lead.clone()), "no leader"),
            (|it| it.lead.voters.retain(|(voter, _)| *voter != node(2)), "no majority"),
            (|it| it.lead.is_changing = true, "changing its members"),
            (|it| it.lead.away.clear(), "has not noticed"),
            (|it| it.lead.away = [(node(3), 1)].into(), "write-back"),
            (|it| it.roster.nodes.get_mut(&node(3)).unwrap().standing = NodeStanding::Leaving, "does not list"),
            (|it| it.roster.nodes.get_mut(&node(3)).unwrap().incarnation = Some(Incarnation(8)), "does not list"),
        ];
        for (doubt, says) in doubts {
            let mut evidence = Evidence::new();
            doubt(&mut evidence);
            let (Refusal::NotYet(why) | Refusal::Lasting(why)) = evidence.decide().expect_err(says);
            assert!(why.contains(says), "{why}");
        }
    }

    #[test]
    fn a_late_request_does_not_undo_a_replacement() {
        let mut roster = Evidence::new().roster;
        let request = |new| Readmit { node: node(3), former: DAMAGED, new: Incarnation(new) };
        let [first, late] = [8, 9].map(|new| readmission(&roster, request(new)).unwrap());
        roster.apply(10, &first).unwrap();
        assert!(roster.apply(11, &late).is_err());
        assert_eq!(readmission(&roster, request(9)), None);
    }
}

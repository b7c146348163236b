use trine_gateway::inquiry::Report;
use trine_primitives::ids::{GroupId, Incarnation};
use trine_protocol::cluster::{GroupStatus, NodeStanding, NodeStatus, Reshaping};
use trine_settings::roster_of;

use super::*;
use crate::node::peers::roster_task::addresses;
use crate::node::replicas::task::not_started;

fn set(ordinal: usize) -> StatefulSet {
    let pods = (0..7).map(|it| format!("node{it},h{it}:1,h{it}:2,h{it}:3").parse().unwrap()).collect();
    StatefulSet { name: "trine".into(), pods, ordinal, founders: 3, service_account: "".into() }
}

/// A healthy cluster of so many nodes.
fn healthy(set: &StatefulSet, nodes: usize) -> Observation<'_> {
    let mut roster = roster_of(&set.pods[..nodes], 3);
    roster.version = 5;
    let view = |node: NodeId, group| {
        let placed = roster.placement(group, false);
        let outside = not_started(group).status;
        let Some(index) = placed.iter().position(|it| it.node == node) else { return outside };
        let role = if index == 0 { Role::Leader } else { Role::Follower };
        let voters = placed.iter().map(ToString::to_string).collect();
        GroupStatus { role, voters, last_index: 9, commit_index: 9, ready: true, ..outside }
    };
    let report = |node: NodeId| {
        let groups = [0, 1, 2].map(|group| view(node, GroupId(group)));
        let status = serde_json::json!({
            "node": node.as_str(), "cluster_id": 1, "incarnation": 1, "version": "", "uptime_ms": 0,
            "nodes": addresses(&roster), "groups": groups, "nodes_version": 5,
        });
        (node, Report::from(serde_json::from_value::<NodeStatus>(status).unwrap()))
    };
    let reports = roster.names().into_iter().map(report).collect();
    Observation { set, roster, reports }
}

fn node(ordinal: usize) -> NodeId {
    format!("node{ordinal}").parse().unwrap()
}

fn report<'a>(observed: &'a mut Observation<'_>, ordinal: usize) -> &'a mut Report {
    observed.reports.get_mut(&node(ordinal)).unwrap()
}

#[test]
fn only_pods_beyond_the_founders_are_removed_and_none_for_a_stopped_set() {
    let set = set(0);
    let removal = |ordinal| Some(Reshaping::Remove { node: node(ordinal).to_string(), force: false });
    let changes = [0, 1, 3, 4, 5, 6].map(|pods| healthy(&set, 5).next_change(pods, |_| false));
    assert_eq!(changes, [None, removal(3), removal(3), removal(4), None, None]);
    assert_eq!(healthy(&set, 3).next_change(1, |_| true), None);
}

#[test]
fn an_empty_pod_is_readmitted_once_and_only_while_every_group_has_a_leader() {
    let set = set(0);
    let mut observed = healthy(&set, 5);
    report(&mut observed, 4).status.outside = "run `trine cluster replace node4`".into();
    assert_eq!(observed.next_change(5, |_| false), None, "it has the data of another cluster");
    report(&mut observed, 4).pod = PodState::Waiting;
    assert!(matches!(observed.next_change(0, |_| false), Some(Reshaping::Replace { node, .. }) if node == "node4"));
    report(&mut observed, 2).status.groups[2].role = Role::Candidate;
    assert_eq!(observed.next_change(5, |_| false), None);
    report(&mut observed, 2).status.groups[2].role = Role::Leader;
    observed.roster.nodes.get_mut(&node(4)).unwrap().incarnation = Some(Incarnation(1));
    assert_eq!(observed.next_change(5, |_| false), None);
    let groups = &observed.reports[&node(4)].status.groups;
    assert!(rules::why_not_voting(&observed.roster, node(4), groups).unwrap().contains("group 2"));
}

#[test]
fn a_removed_node_is_forgotten_when_it_holds_nothing_and_has_left_or_is_dead() {
    let set = set(0);
    let mut observed = healthy(&set, 5);
    let forget = Some(Reshaping::Forget("node4".into()));
    observed.roster.nodes.get_mut(&node(4)).unwrap().standing = NodeStanding::Leaving;
    report(&mut observed, 4).pod = PodState::Left;
    assert_eq!(observed.next_change(4, |_| false), None, "it still votes");
    report(&mut observed, 2).status.groups[2].voters.pop();
    assert_eq!(observed.next_change(4, |_| false), forget);
    report(&mut observed, 4).pod = PodState::Running;
    assert_eq!(observed.next_change(4, |_| false), None);
    observed.reports.remove(&node(4));
    assert_eq!([false, true].map(|is_dead| observed.next_change(4, |_| is_dead)), [None, forget]);
}

#[test]
fn a_removal_is_taken_back_when_the_set_grows_again() {
    let set = set(0);
    let mut observed = healthy(&set, 5);
    observed.roster.nodes.get_mut(&node(4)).unwrap().standing = NodeStanding::Leaving;
    observed.roster.raised = trine_replica::roster::Raised::to(trine_primitives::level::DRAINS);
    observed.roster.table = Some(Arc::default());
    let changes = [0, 4, 5].map(|pods| observed.next_change(pods, |_| false));
    assert_eq!(changes, [None, None, Some(Reshaping::Promote("node4".into()))]);
}

#[test]
fn a_pod_stays_while_that_keeps_a_majority() {
    let set = set(0);
    let stays = |nodes, change: fn(&mut Observation<'_>)| {
        let mut observed = healthy(&set, nodes);
        change(&mut observed);
        observed.shutdown_blocker(nodes, observed.own(), false).is_some()
    };
    assert!([1, 2, 3, 5].iter().all(|nodes| !stays(*nodes, |_| {})));
    assert!(stays(3, |observed| drop(observed.reports.remove(&node(1)))));
    assert!(stays(3, |observed| report(observed, 1).pod = PodState::Stopping));
    assert!(stays(3, |observed| (1..3).for_each(|other| report(observed, other).pod = PodState::Stopping)));
    assert!(stays(3, |observed| report(observed, 1).status.groups[2].last_index = 8));
    assert!(stays(3, |observed| observed.roster.nodes.get_mut(&node(1)).unwrap().incarnation = Some(Incarnation(2))));
    assert!(!stays(3, |observed| observed.reports.retain(|it, _| *it == node(0))), "the majority is lost anyway");
    assert!(!stays(5, |observed| drop(observed.reports.remove(&node(4)))), "the two share no group");
    assert!(
        stays(5, |observed| {
            report(observed, 0).status.groups[0].voters[2] = "node4".into();
            report(observed, 2).pod = PodState::Stopping;
        }),
        "node2 is about to get the vote of node4"
    );
}

#[test]
fn a_poll_without_answers_releases_no_pod_at_once_and_none_that_has_a_leader() {
    let set = set(0);
    let mut observed = healthy(&set, 3);
    assert_eq!(observed.shutdown_blocker(3, observed.own(), true), None);
    observed.reports.retain(|it, _| *it == node(0));
    assert!(observed.shutdown_blocker(3, observed.own(), true).is_some());
    report(&mut observed, 0).status.groups[0].leader = Some("node1".into());
    assert!(observed.shutdown_blocker(3, observed.own(), false).is_some());
}

#[test]
fn a_set_with_one_founder_does_not_grow() {
    for founders in [1, 3] {
        let set = StatefulSet { founders, ..set(0) };
        let mut observed = healthy(&set, founders + 1);
        observed.roster.nodes.remove(&node(founders));
        report(&mut observed, founders).pod = PodState::Waiting;
        assert_eq!(observed.next_change(founders + 1, |_| false).is_some(), founders == 3);
        assert_eq!(observed.why_not_admitted().contains("does not grow"), founders == 1);
    }
}

#[test]
fn only_a_newer_list_of_the_leader_shows_that_a_node_is_forgotten() {
    let set = set(4);
    for (other, version, is_forgotten) in [(0, 6, true), (0, 4, false), (1, 6, false)] {
        let mut observed = healthy(&set, 5);
        report(&mut observed, other).status.nodes_version = version;
        assert!(!observed.is_forgotten());
        report(&mut observed, other).status.nodes.pop();
        assert_eq!(observed.is_forgotten(), is_forgotten);
        assert_eq!(observed.shutdown_blocker(3, observed.own(), true).is_none(), is_forgotten);
    }
}

//! Judges a cluster by the statuses of its nodes, for `trine status` and `/v1/cluster/show`.
//!
//! A node knows only its own view of each group, so a finding takes the answers of all nodes. [`majority`] has the
//! remedy for a group without a majority, [`limits`] the tables that are nearly full, and [`security`] the state of TLS
//! and of the access files.
//!
//! # Caveats
//! - The nodes answer at slightly different times, so their indexes may differ although no replica lags.

use std::collections::BTreeMap;

use trine_protocol::cluster::{GroupStatus, NodeStanding, NodeStatus, Role, Security};
use trine_protocol::{Error, ErrorCode};

pub(crate) mod limits;
pub(crate) mod majority;
pub(crate) mod security;

/// Each node's answer, by the node's name.
pub(crate) type Answers = BTreeMap<String, Result<NodeStatus, Error>>;

/// Whether the node runs, and only its version keeps it from answering.
fn is_too_old(answer: &Result<NodeStatus, Error>) -> bool {
    answer.as_ref().is_err_and(|error| error.code == ErrorCode::UnsupportedVersion)
}

/// What fails now, the worst first.
pub(crate) fn problems(answers: &Answers) -> Vec<String> {
    let groups = answers.values().flatten().map(|status| status.groups.len()).max().unwrap_or(0) as u32;
    let leaderless = (0..groups).filter(|group| newest(answers, *group).is_none_or(|view| view.leader.is_none()));
    let silent = answers.iter().filter(|(_, answer)| answer.is_err() && !is_too_old(answer));
    let unready = |status: &NodeStatus| Some(format!("{} is not ready: {}", status.node, state(answers, status)?));
    (majority::advice(answers).into_iter())
        .chain(leaderless.map(|group| format!("group {group} has no leader")))
        .chain(full(answers))
        .chain(silent.map(|(node, _)| format!("{node} does not answer")))
        .chain(answers.values().flatten().filter_map(unready))
        .collect()
}

/// What works, and needs an operator's attention.
pub(crate) fn warnings(answers: &Answers) -> Vec<String> {
    let security = security::warnings(&protection(answers));
    let older = answers.values().filter(|answer| is_too_old(answer));
    let older = older.filter_map(|answer| Some(answer.as_ref().err()?.message.clone()));
    limits::lines(answers)
        .into_iter()
        .chain(older)
        .chain(upgrade(answers))
        .chain(changes(answers))
        .chain(security)
        .collect()
}

/// The first reason why the node is not ready; None if it is ready.
pub(crate) fn why_not_ready(status: &NodeStatus) -> Option<String> {
    if !status.outside.is_empty() {
        return Some(status.outside.clone());
    }
    let group = status.groups.iter().find(|group| !group.ready)?;
    Some(format!("group {}: {}", group.group, group.why_not_ready))
}

/// The same, without a node's advice to replace it where no leader could.
pub(crate) fn state(answers: &Answers, status: &NodeStatus) -> Option<String> {
    match majority::waits_for_admission(status) && majority::advice(answers).is_some() {
        true => Some("has no data of the cluster".into()),
        false => why_not_ready(status),
    }
}

/// Each node's view of a group.
pub(crate) fn views(answers: &Answers, group: u32) -> impl Iterator<Item = &GroupStatus> {
    answers.values().flatten().flat_map(|status| &status.groups).filter(move |view| view.group == group)
}

/// The view with the newest term, which has the current leader.
pub(crate) fn newest(answers: &Answers, group: u32) -> Option<&GroupStatus> {
    views(answers, group).max_by_key(|view| (view.term, view.leader.is_some()))
}

/// How each node that answers is protected.
pub(crate) fn protection(answers: &Answers) -> Vec<(&str, &Security)> {
    answers.values().flatten().map(|status| (status.node.as_str(), &*status.security)).collect()
}

/// Which node is short of room, if one is.
pub(crate) fn full(answers: &Answers) -> Option<String> {
    let mut groups = answers.values().flatten().flat_map(|status| &status.groups);
    let full = &groups.find(|group| !group.full.is_empty())?.full;
    Some(format!("requests that need more room are refused: {full}"))
}

/// What each group waits for that is changing its members.
pub(crate) fn changes(answers: &Answers) -> Vec<String> {
    let views = answers.values().flatten().flat_map(|status| &status.groups);
    let mut changing: Vec<_> = views.filter(|view| !view.change.is_empty()).collect();
    changing.sort_by_key(|view| view.group);
    let line =
        |view: &&GroupStatus| format!("group {} is changing its members, and waits for {}", view.group, view.change);
    changing.iter().map(line).collect()
}

/// The progress of an upgrade, if the nodes run different versions.
pub(crate) fn upgrade(answers: &Answers) -> Option<String> {
    let up = || answers.values().flatten();
    let level = up().map(|status| status.level.max(1)).max()?;
    let highest = up().map(|status| status.build.level_max).max()?;
    let behind = |reads: u32| {
        let behind = up().filter(move |status| status.build.level_max < reads);
        behind.map(|status| format!("{} ({})", status.node, status.version)).collect::<Vec<_>>().join(", ")
    };
    let too_old = behind(level);
    if !too_old.is_empty() {
        return Some(format!("the cluster has feature level {level}, which these nodes cannot read: {too_old}"));
    }
    let waits_for = behind(highest);
    let rises =
        format!("the cluster has feature level {level}: it can rise to {highest} when these nodes are upgraded");
    (!waits_for.is_empty()).then(|| format!("{rises}: {waits_for}"))
}

pub(crate) const fn standing(standing: NodeStanding) -> &'static str {
    match standing {
        NodeStanding::Voter => "voter",
        NodeStanding::Learner => "learner",
        NodeStanding::Leaving => "leaving",
    }
}

pub(crate) const fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Candidate => "candidate",
        Role::Follower => "follower",
        Role::Outside => "outside",
    }
}

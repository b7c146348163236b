//! Judges a cluster by the answers of its nodes, for `trine status`, `trine doctor` and `/v1/cluster/show`.
//!
//! A node knows only its own view of each group, so a finding takes the answers of all nodes. [`judge`] applies every
//! rule to the [`Evidence`]: `cluster` has the rules on statuses, `links` and [`machines`] those on vitals, and
//! [`queues`] those on messages, [`owners`] that on cache keys, and [`workers`] that on stalled workers. [`majority`] has
//! the remedy for a group without a majority, [`limits`] the tables that are nearly full, and [`security`] the state of
//! TLS and of the access files. [`placement`] judges where the replicas are.
//!
//! # Caveats
//! - The nodes answer at slightly different times, so their indexes may differ although no replica lags.

use std::collections::BTreeMap;

use trine_gateway::vitals::Vitals;
use trine_protocol::cluster::{GroupStatus, NodeStanding, NodeStatus, PlacementShown, Role, Security};
use trine_protocol::small_code::SharedSort;
use trine_protocol::{Error, ErrorCode};

pub use finding::{Check, Finding, Severity};

pub mod clients;
mod cluster;
mod finding;
pub mod limits;
mod links;
mod load;
pub mod losses;
pub mod machines;
pub mod majority;
pub mod owners;
pub mod placement;
pub mod queues;
pub mod redis;
pub mod repairs;
pub mod security;
pub mod workers;

/// Each node's answer, by the node's name.
pub type Answers = BTreeMap<String, Result<NodeStatus, Error>>;

/// Whether the node runs, and only its version keeps it from answering.
fn is_too_old(answer: &Result<NodeStatus, Error>) -> bool {
    answer.as_ref().is_err_and(|error| error.code == ErrorCode::UnsupportedVersion)
}

/// The vitals of each node that has given them.
pub type Measured = BTreeMap<String, Vitals>;

/// The stand-in for the answer of a node that is connected, and too old to be asked by another node.
pub fn too_old(node: &str, version: &str) -> Error {
    let why = format!("{node} is connected and runs {version}, which tells other nodes nothing of its state");
    Error::new(ErrorCode::UnsupportedVersion, why)
}

/// What is known of the nodes.
pub struct Evidence<'a> {
    pub answers: &'a Answers,
    pub vitals: &'a Measured,
    pub placement: &'a PlacementShown,
    /// Seconds since 1970.
    pub now: u64,
    /// The age at which a backup is overdue, in place of the nodes' own limit.
    pub backup_age_ms: Option<u64>,
}

/// The findings on the nodes together with `more`, the worst first.
pub fn judge(evidence: &Evidence<'_>, more: Vec<Finding>) -> Vec<Finding> {
    let mut all = cluster::findings(evidence.answers);
    all.extend(cluster::copies(evidence));
    all.extend(placement::findings(evidence.placement));
    all.extend(security::findings(&protection(evidence.answers)));
    all.extend(links::findings(evidence));
    all.extend(machines::findings(evidence));
    all.extend(load::findings(evidence.vitals));
    all.extend(repairs::findings(evidence.vitals));
    all.extend(redis::findings(evidence.vitals));
    all.extend(clients::findings(evidence.vitals));
    all.extend(more);
    all.shared_sort_by_key(|finding| finding.severity);
    all
}

/// The first reason why the node is not ready; None if it is ready.
pub fn why_not_ready(status: &NodeStatus) -> Option<String> {
    if !status.outside.is_empty() {
        return Some(status.outside.clone());
    }
    let group = status.groups.iter().find(|group| !group.ready)?;
    let (name, why) = (format!("group {}", group.group), &group.why_not_ready);
    Some(if why.starts_with(&name) { why.clone() } else { format!("{name}: {why}") })
}

/// The same, but without a node's advice to replace it while a majority is lost: no leader could carry that out.
pub fn state(answers: &Answers, status: &NodeStatus) -> Option<String> {
    match majority::waits_for_admission(status) && majority::advice(answers).is_some() {
        true => Some("has no data of the cluster".into()),
        false => why_not_ready(status),
    }
}

/// Each node's view of a group.
pub fn views(answers: &Answers, group: u32) -> impl Iterator<Item = &GroupStatus> {
    answers.values().flatten().flat_map(|status| &status.groups).filter(move |view| view.group == group)
}

/// The view with the newest term, which has the current leader.
pub fn newest(answers: &Answers, group: u32) -> Option<&GroupStatus> {
    views(answers, group).max_by_key(|view| (view.term, view.leader.is_some()))
}

/// How each node that answers is protected.
pub fn protection(answers: &Answers) -> Vec<(&str, &Security)> {
    answers.values().flatten().map(|status| (status.node.as_str(), &*status.security)).collect()
}

/// Which node is short of free space, if one is.
pub fn full(answers: &Answers) -> Option<String> {
    let mut groups = answers.values().flatten().flat_map(|status| &status.groups);
    let full = &groups.find(|group| !group.full.is_empty())?.full;
    Some(format!("requests that need more space are refused: {full}"))
}

/// What each group waits for that is changing its members.
pub fn changes(answers: &Answers) -> Vec<String> {
    let views = answers.values().flatten().flat_map(|status| &status.groups);
    let mut changing: Vec<_> = views.filter(|view| !view.change.is_empty()).collect();
    changing.shared_sort_by_key(|view| view.group);
    let line =
        |view: &&GroupStatus| format!("group {} is changing its members, and waits for {}", view.group, view.change);
    changing.iter().map(line).collect()
}

/// The progress of an upgrade, if the nodes run different versions.
pub fn upgrade(answers: &Answers) -> Option<String> {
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

pub const fn standing(standing: NodeStanding) -> &'static str {
    match standing {
        NodeStanding::Voter => "voter",
        NodeStanding::Learner => "learner",
        NodeStanding::Leaving => "leaving",
    }
}

pub const fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Candidate => "candidate",
        Role::Follower => "follower",
        Role::Outside => "outside",
    }
}

//! The rules on nodes and groups. All but [`copies`] need only statuses, which every version gives to every client.

use std::collections::BTreeMap;

use trine_protocol::cluster::{NodeStanding, NodeStatus};

use super::Severity::{Problem, Unchecked, Warning};
use super::{
    Answers, Check, Evidence, Finding, changes, full, is_too_old, limits, majority, newest, state, upgrade, views,
    why_not_ready,
};

pub(super) fn findings(answers: &Answers) -> Vec<Finding> {
    let space = |text| Check::Room.finds(Problem, text, "give that node more space, or consume or purge messages");
    let limit =
        |text| Check::Limits.finds(Warning, text, "remove what is not needed, or raise the quota in the access file");
    let change = |text| Check::Groups.finds(Warning, text, "keep all nodes running until the change has ended");
    (leaderless(answers).into_iter())
        .chain(full(answers).map(space))
        .chain(answers.keys().filter_map(|name| node(answers, name)))
        .chain(limits::lines(answers).into_iter().map(limit))
        .chain(versions(answers))
        .chain(changes(answers).into_iter().map(change))
        .chain(balance(answers))
        .collect()
}

/// The leader of each group, by the group's number.
pub(super) fn leaders(answers: &Answers) -> Vec<Option<&str>> {
    let groups = answers.values().flatten().map(|status| status.groups.len()).max().unwrap_or(0) as u32;
    (0..groups).map(|group| newest(answers, group)?.leader.as_deref()).collect()
}

fn leaderless(answers: &Answers) -> Option<Finding> {
    let without = leaders(answers).into_iter().enumerate().filter(|(_, leader)| leader.is_none());
    let text = match &without.map(|(group, _)| group.to_string()).collect::<Vec<_>>()[..] {
        [] => return None,
        [group] => format!("group {group} has no leader"),
        groups => format!("groups {} have no leader", groups.join(", ")),
    };
    let wait = "an election takes a few seconds. If this lasts, repair the links and disks of the nodes";
    Some(Check::Groups.finds(Problem, text, majority::advice(answers).as_deref().unwrap_or(wait)))
}

/// Finds groups with fewer voters than the cluster is meant to have. Voters that are down are the matter of `nodes`.
pub(super) fn copies(Evidence { answers, vitals, .. }: &Evidence<'_>) -> Option<Finding> {
    let meant = vitals.values().map(|vitals| vitals.copies_meant as usize).max()?;
    let groups = 0..leaders(answers).len() as u32;
    let voters = |group| {
        let known = views(answers, group).filter(|view| !view.voters.is_empty());
        known.max_by_key(|view| (view.term, view.last_index)).map(|view| view.voters.len())
    };
    let short: Vec<_> = groups.clone().filter_map(voters).filter(|voters| *voters < meant).collect();
    let fewest = short.iter().min()?;
    let text = format!("{} of {} groups lack copies: the fewest is {fewest} of {meant}", short.len(), groups.len());
    let advice = "start more nodes with `--join`, and run `trine cluster add ADDRESS --promote` for each. If fewer copies \
                  are meant, back up, and restore with that `--replicas`";
    Some(Check::Copies.finds(Warning, text, advice))
}

fn node(answers: &Answers, name: &str) -> Option<Finding> {
    Some(match &answers[name] {
        answer @ Err(error) if is_too_old(answer) => {
            let advice = format!("upgrade all nodes, or run `trine doctor` on a machine that reaches {name}");
            Check::Nodes.finds(Unchecked, &error.message, advice)
        }
        Err(_) => {
            let advice =
                "start the node. If it runs, read its log and check the network to it. Stop no other node meanwhile";
            Check::Nodes.finds(Problem, format!("{name} does not answer"), advice)
        }
        Ok(status) => {
            let advice = "stop no other node meanwhile. If this lasts, read the node's log";
            Check::Nodes.finds(Problem, format!("{name} is not ready: {}", state(answers, status)?), advice)
        }
    })
}

fn versions(answers: &Answers) -> Option<Finding> {
    let up = || answers.values().flatten();
    let mut versions: Vec<_> = up().map(|status| status.version.as_str()).collect();
    versions.sort_unstable();
    versions.dedup();
    let differ = (versions.len() > 1).then(|| format!("the nodes run different versions: {}", versions.join(", ")));
    if let Some(text) = upgrade(answers).or(differ) {
        return Some(Check::Versions.finds(Warning, text, "finish the upgrade, one node at a time"));
    }
    let level = up().map(|status| status.level.max(1)).max()?;
    let readable = up().map(|status| status.build.level_max).min()?;
    (level < readable && is_calm(answers)).then(|| {
        let text = format!("the cluster has feature level {level}, and all its nodes read level {readable}");
        let advice = "run `trine cluster upgrade` when no node has to go back to its old version";
        Check::Versions.finds(Warning, text, advice)
    })
}

fn is_calm(answers: &Answers) -> bool {
    answers.values().all(|answer| answer.as_ref().is_ok_and(|status| why_not_ready(status).is_none()))
}

/// One group above a node's share is the usual trace of a restart, and no finding.
fn balance(answers: &Answers) -> Option<Finding> {
    let voters = |status: &NodeStatus| status.nodes.iter().filter(|node| node.standing == NodeStanding::Voter).count();
    let voters = answers.values().flatten().map(voters).max()?.max(1);
    let leaders = leaders(answers);
    let mut led = BTreeMap::<_, usize>::new();
    leaders.iter().flatten().for_each(|leader| *led.entry(*leader).or_default() += 1);
    let (node, count) = led.into_iter().max_by_key(|(_, count)| *count)?;
    (count > leaders.len().div_ceil(voters) + 1 && is_calm(answers)).then(|| {
        let advice =
            "leaders spread after 30 calm seconds. If this lasts, look in the logs for the cause of the elections";
        Check::Leaders.finds(Warning, format!("{count} of {} groups are led by {node}", leaders.len()), advice)
    })
}

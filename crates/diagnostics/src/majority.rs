//! Whether a group can spare a node, and advice for one that has no leader because a majority of its voters is away.
//!
//! A node that does not answer may come back with its data. A node that answers without its data cannot vote, and only
//! a leader can readmit it. So `trine cluster replace` does not help here, although such a node advises it. The
//! remedies are to start the missing nodes, or `trine recover`.

use trine_protocol::cluster::{GroupStatus, NodeStatus, Role};

use super::{Answers, is_too_old, views};

/// The way out, if a group lacks its majority. None if a node is too old to be asked, because it may complete a
/// majority.
pub fn advice(answers: &Answers) -> Option<String> {
    if answers.values().any(is_too_old) {
        return None;
    }
    let groups = answers.values().flatten().map(|status| status.groups.len()).max()?;
    (0..groups).find_map(|group| of_group(answers, group))
}

/// Why a group would lose its healthy majority if this node stopped now; None if no group would.
pub fn why_needed(answers: &Answers, node: &str) -> Option<String> {
    let groups = answers.values().flatten().map(|status| status.groups.len() as u32).max()?;
    (0..groups).find_map(|group| why_needed_by(answers, node, group))
}

fn why_needed_by(answers: &Answers, node: &str, group: u32) -> Option<String> {
    let replicas = || views(answers, group).filter(|view| !view.voters.is_empty());
    let Some(newest) = replicas().max_by_key(|view| (view.term, view.role == Role::Leader)) else {
        return Some(format!("no replica of group {group} answers"));
    };
    let (own, others): (Vec<&str>, Vec<&str>) =
        newest.voters.iter().map(|voter| node_of(voter)).partition(|voter| *voter == node);
    if own.is_empty() {
        return None;
    }
    if !newest.change.is_empty() {
        return Some(format!("group {group} is changing its members, and waits for {}", newest.change));
    }
    let complaint = |voter: &&str| match answers.get(*voter) {
        Some(Ok(status)) if !status.outside.is_empty() => Some(format!("{voter} takes no part")),
        Some(Ok(status)) => {
            let view = status.groups.get(group as usize).filter(|view| !view.ready)?;
            Some(format!("{voter} is not ready ({})", view.why_not_ready))
        }
        _ => Some(format!("{voter} does not answer")),
    };
    let complaints: Vec<String> = others.iter().filter_map(complaint).collect();
    let (healthy, voters) = (others.len() - complaints.len(), newest.voters.len());
    if healthy * 2 > voters {
        return None;
    }
    let why =
        if complaints.is_empty() { "it has fewer than three voters".to_owned() } else { complaints.join(", and ") };
    Some(format!("group {group} would have no healthy majority, because {why}"))
}

/// Whether a node asks to be replaced, which needs a leader.
pub(super) fn waits_for_admission(status: &NodeStatus) -> bool {
    status.outside.contains("trine cluster replace")
}

/// The name of a replica that joined is followed by its incarnation.
pub fn node_of(replica: &str) -> &str {
    replica.split('.').next().unwrap_or(replica)
}

/// The advice for one group. None if it has a leader, or enough running voters to elect one.
fn of_group(answers: &Answers, group: usize) -> Option<String> {
    let views = || answers.values().flatten().filter_map(|status| Some((status, status.groups.get(group)?)));
    if views().any(|(_, view)| view.leader.is_some()) {
        return None;
    }
    let has_data = |(status, view): &(&NodeStatus, &GroupStatus)| {
        !waits_for_admission(status) && view.role != Role::Outside && view.last_index > 0
    };
    let newest = views().filter(has_data).max_by_key(|(_, view)| view.last_index);
    let Some((best, view)) = newest else {
        return answers.values().all(|answer| answer.as_ref().is_ok_and(waits_for_admission)).then(|| {
            format!(
                "no node has the data of group {group}: start all nodes with --accept-old-copy if they have set old copies aside, \
                 or make a cluster from a backup with `trine restore`"
            )
        });
    };
    let is_voter = |node: &str| view.voters.iter().any(|voter| node_of(voter) == node);
    let running = views().filter(|(status, _)| status.outside.is_empty() && is_voter(&status.node)).count();
    let silent = answers.iter().filter(|(node, answer)| answer.is_err() && is_voter(node));
    let silent: Vec<&str> = silent.map(|(node, _)| node.as_str()).collect();
    let is_majority = |nodes: usize| nodes * 2 > view.voters.len();
    if is_majority(running) || view.voters.is_empty() {
        return None;
    }
    let others =
        answers.iter().filter(|(node, answer)| **node != best.node && !answer.as_ref().is_ok_and(waits_for_admission));
    let others: Vec<&str> = others.map(|(node, _)| node.as_str()).collect();
    let mut recover =
        format!("stop all nodes, and run `trine recover --accept-loss` on the data directory of {}", best.node);
    if !others.is_empty() {
        recover +=
            &format!(". Add `--from DIR` for each disk that is left of {}: it may have newer data", others.join(", "));
    }
    Some(match is_majority(running + silent.len()) {
        true => {
            format!("group {group} has no majority: start {}. If their disks are lost, {recover}", silent.join(", "))
        }
        false => format!("a majority of group {group} has lost its data, so no node can be admitted: {recover}"),
    })
}

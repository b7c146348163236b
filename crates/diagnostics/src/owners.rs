//! The rule on cache keys whose owner is away.

use std::collections::BTreeMap;

use trine_protocol::ErrorCode;
use trine_protocol::cache::{ListOwnersAway, OwnerAway};
use trine_protocol::operations::{Call, ask};
use trine_protocol::words::counted;

use super::cluster::leaders;
use super::{Answers, Check, Finding, Severity};

/// One finding for each node that owns keys and cannot be asked for them. With `with_keys`, it names some keys, if the
/// client may look at them.
///
/// A group that does not answer is left out: other rules report a missing leader, a missing permission and an
/// unfinished upgrade.
pub async fn examine(node: &dyn Call, answers: &Answers, with_keys: bool) -> Vec<Finding> {
    let mut by_node: BTreeMap<String, (u64, Vec<String>)> = BTreeMap::new();
    for (group, leader) in (0..).zip(leaders(answers)) {
        let leader_answers = leader.is_some_and(|leader| answers.get(leader).is_some_and(Result::is_ok));
        if !leader_answers {
            continue;
        }
        let mut listed = ask(node, ListOwnersAway::new(group, with_keys)).await;
        if with_keys && listed.as_ref().is_err_and(|error| error.code == ErrorCode::Forbidden) {
            listed = ask(node, ListOwnersAway::new(group, false)).await;
        }
        for owner in listed.map(|listed| listed.owners).unwrap_or_default() {
            let (count, keys) = by_node.entry(owner.node).or_default();
            *count += owner.keys;
            keys.extend(owner.first_keys);
        }
    }
    by_node.into_iter().map(|(owner, (count, keys))| finding(answers, &owner, count, keys)).collect()
}

fn finding(answers: &Answers, owner: &str, count: u64, mut keys: Vec<String>) -> Finding {
    keys.sort_unstable();
    keys.truncate(OwnerAway::NAMED_MAX);
    let quoted: Vec<String> = keys.iter().map(|key| format!("'{key}'")).collect();
    let examples = if quoted.is_empty() { String::new() } else { format!(", such as {}", quoted.join(", ")) };
    let text = format!(
        "{} cannot be read{examples}: {owner} may have the only copy of the newest value",
        counted(count, "cache key", "cache keys")
    );
    let evacuate = format!("`trine cache evacuate {owner} --accept-loss`");
    let advice = match answers.get(owner) {
        Some(Err(_)) => format!("start {owner}. If its disk is gone, replace the node, or run {evacuate}"),
        Some(Ok(_)) => format!("if {owner} is starting, wait for it. If it has lost its disk, run {evacuate}"),
        None => format!("{owner} has left the cluster: run {evacuate} to return to the last replicated values"),
    };
    Check::CacheOwners.finds(Severity::Problem, text, advice)
}

//! Ranks and sums the queues that a client's permissions cover, if they cover only a part.
//!
//! As for a listing, the replicas know nothing of permissions: the authorizer asks for each granted part, and merges
//! the answers.
//!
//! # Invariants
//! - The parts have no name in common, so no queue counts twice.
//! - The answer has no `rest`, because the authorizer goes through all names.

use std::collections::BTreeSet;

use trine_protocol::Error;
use trine_protocol::limits::{NAME_BYTES_MAX, PARTITIONS_MAX};
use trine_protocol::needs::Action;
use trine_protocol::operations::{Call, answer, partition_names};
use trine_protocol::queue::{QueueNames, QueueRanking, RankQueues};

use super::Permission;
use super::permission::Names;

pub(super) async fn rank(
    node: &dyn Call,
    permissions: &[Permission],
    asked: &RankQueues,
) -> Result<QueueRanking, Error> {
    let (mut all, mut request) = (QueueRanking::default(), asked.clone());
    for part in parts(permissions) {
        (request.within, request.from) = (Some(part), asked.from.clone());
        loop {
            let ranking = answer::<RankQueues>(node.call(request.clone().into()).await?)?;
            if !all.absorb(ranking, &mut request) {
                break;
            }
        }
    }
    Ok(all)
}

/// The queues for which the permissions include `queue:look`.
fn parts(permissions: &[Permission]) -> BTreeSet<QueueNames> {
    let granted: Vec<_> = permissions.iter().filter_map(|permission| permission.names_of(Action::QueueLook)).collect();
    let has_all = |start: &str| granted.iter().any(|names| names.have_all(start));
    let is_named = |queue: &str| granted.iter().any(|names| names.has(queue));
    let mut parts = BTreeSet::new();
    for names in &granted {
        match names {
            Names::Beginning(start) => {
                if !granted.iter().any(|other| other.have_all(start) && other != names) {
                    parts.insert(QueueNames::Beginning(start.clone()));
                }
            }
            Names::One(queue) if has_all(queue) => {}
            Names::One(queue) => {
                let numbered = format!("{queue}#");
                if granted.iter().any(|other| other.first().starts_with(&numbered)) {
                    let mut rest = partition_names(queue, PARTITIONS_MAX);
                    rest.retain(|name| name.len() <= NAME_BYTES_MAX && !is_named(name));
                    parts.extend(rest.into_iter().chain([queue.clone()]).map(QueueNames::Alone));
                } else {
                    parts.insert(QueueNames::Whole(queue.clone()));
                }
            }
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use trine_protocol::needs::Need;
    use trine_protocol::placement::partition;

    use super::*;

    #[test]
    fn each_granted_name_is_in_one_part_and_no_other_name_in_any() {
        let patterns = ["a", "a*", "a#*", "a#1", "a#1*", "a#1#2", "ab*", "b"];
        let names = ["a", "a!", "a#0", "a#1", "a#12", "a#1#2", "a#1#3", "a#x", "ab", "abc", "b", "b#63", "b#64", "c"];
        for chosen in 0..1 << patterns.len() {
            let chosen = patterns.iter().enumerate().filter(|(index, _)| chosen >> index & 1 == 1);
            let mut permissions =
                Vec::from_iter(chosen.map(|(_, it)| format!("queue:look {it}").parse::<Permission>().unwrap()));
            permissions.push("queue:send *".parse().unwrap());
            let parts = parts(&permissions);
            for name in names {
                let has = |part: &&QueueNames| match part {
                    QueueNames::Beginning(start) => name.starts_with(start),
                    QueueNames::Alone(queue) => queue == name,
                    QueueNames::Whole(queue) => queue == name || partition(name).is_some_and(|it| it.0 == queue),
                };
                let is_granted =
                    permissions.iter().any(|permission| permission.covers(&Need::On(Action::QueueLook, name)));
                assert_eq!(parts.iter().filter(has).count(), usize::from(is_granted), "{name} in {parts:?}");
            }
        }
    }
}

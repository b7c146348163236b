//! The rule on senders that are being slowed, and on what limits the cluster then.

use std::collections::BTreeMap;

use trine_gateway::vitals::{Vitals, WaitingWork};
use trine_protocol::words::counted;
use trine_text::units::span;

use super::Severity::Warning;
use super::{Check, Finding};

/// A shorter wait is a burst that the cluster absorbs.
const WAIT_MS_MIN: u64 = 100;
/// From this time on, a sync or a ping takes much of a commit's time. Below it, processors are the likely limit.
const SLOW_MS_MIN: u64 = 20;

pub(super) fn findings(vitals: &BTreeMap<String, Vitals>) -> Vec<Finding> {
    let mut of_groups: BTreeMap<usize, WaitingWork> = BTreeMap::new();
    for (group, at_node) in vitals.values().flat_map(|vitals| vitals.waiting_work.iter().enumerate()) {
        let all = of_groups.entry(group).or_default();
        all.requests += at_node.requests;
        all.waited_ms = all.waited_ms.max(at_node.waited_ms);
    }
    let slowed = of_groups.into_iter().filter(|(_, waiting)| waiting.waited_ms >= WAIT_MS_MIN);
    let finding = |(group, waiting): (usize, WaitingWork)| {
        let (why, advice) = limit(vitals);
        let (requests, waited) = (counted(waiting.requests, "request waits", "requests wait"), span(waiting.waited_ms));
        let text = format!("group {group} is slowing its senders: {requests} for a turn, for up to {waited}; {why}");
        Check::Load.finds(Warning, text, format!("keep fewer sends in flight, send in batches, or {advice}"))
    };
    slowed.map(finding).collect()
}

/// What most likely limits the cluster, and how to raise that limit.
fn limit(vitals: &BTreeMap<String, Vitals>) -> (String, &'static str) {
    let syncs = vitals.iter().filter_map(|(node, vitals)| Some((vitals.sync_us? / 1_000, node)));
    let pings = vitals.iter().flat_map(|(node, vitals)| {
        vitals.links.iter().filter_map(move |(peer, link)| Some((link.round_trip_ms?, node, peer)))
    });
    let slowest_sync = syncs.max().filter(|(ms, _)| *ms >= SLOW_MS_MIN);
    let slowest_ping = pings.max().filter(|(ms, ..)| *ms >= SLOW_MS_MIN);
    match (slowest_sync, slowest_ping) {
        (Some((sync_ms, node)), ping) if ping.is_none_or(|(ping_ms, ..)| sync_ms >= ping_ms) => {
            (format!("the disk of {node} takes {} to sync", span(sync_ms)), "give the nodes faster disks")
        }
        (_, Some((ping_ms, node, peer))) => (
            format!("a ping from {node} to {peer} takes {}", span(ping_ms)),
            "give the nodes a faster network, or more cores if theirs are busy",
        ),
        (_, None) => (
            "disks and links answer quickly, so its leader's processor is the likely limit".to_owned(),
            "spread the load over the groups with partitions",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(waited_ms: u64, sync_us: u64) -> Vec<String> {
        let waiting_work = vec![WaitingWork::default(), WaitingWork { requests: 300, waited_ms }];
        let vitals = Vitals { waiting_work, sync_us: Some(sync_us), ..Vitals::default() };
        let nodes = BTreeMap::from(["a", "b"].map(|node| (node.to_owned(), vitals.clone())));
        findings(&nodes).into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn a_lasting_wait_is_reported_once_for_its_group_with_the_likely_limit() {
        assert_eq!(texts(99, 500), [""; 0]);
        let [text] = &texts(2_000, 500)[..] else { panic!("one group waits") };
        assert!(text.starts_with("group 1 is slowing its senders: 600 requests wait") && text.contains("processor"));
        assert!(texts(2_000, 80_000)[0].contains("the disk of b takes 80"));
    }
}

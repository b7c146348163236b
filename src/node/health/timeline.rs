//! The last hour of a node, in memory, and the merge of all nodes' hours into that of the cluster.
//!
//! Nodes take their samples at the same wall times, and exchange them only when somebody asks.
//!
//! # Caveats
//! - A node that is down or has restarted lacks its requests. Messages stay complete, because every replica counts them.
//! - An event has the time of the sample that has noticed it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trine_gateway::inquiry::{Activity, GroupCounts, NodeSample, NodeTimeline};
use trine_protocol::cluster::{ClusterEvent, ClusterSample, NodeStatus, Role, Timeline};
use trine_protocol::small_code::SharedSort;
use trine_telemetry::metrics::REQUEST_SECONDS;

pub(crate) const SAMPLE_MS: u64 = 5_000;
const SAMPLES_MAX: usize = 720;
/// Events stay longer than samples, so that a node that died yesterday still has its time.
const EVENTS_MAX: usize = 512;

/// The starts of the names of the commands that applications send to queues, locks and the cache.
const SERVICES: [&[&str]; 3] = [
    &[
        "Enqueue",
        "Submit",
        "SendJob",
        "Dequeue",
        "Receive",
        "Ack",
        "Nack",
        "Extend",
        "HandOff",
        "Transact",
        "Snooze",
        "Decline",
        "GiveBack",
        "TakeStep",
        "UpdateSteps",
        "ResumeSteps",
        "BeginCall",
        "FinishItems",
        "SaveProgress",
        "EmitEvents",
        "Signal",
    ],
    &["Acquire", "Renew", "Release", "Fence"],
    &["Get", "Put", "SetTtl", "Delete", "Add", "Multi", "WriteKeys"],
];
/// Those that wait for the log and for nothing else.
const WRITES: &[&str] = &["Enqueue", "Submit", "SendJob", "Ack", "Nack", "HandOff", "Transact", "Renew", "Release"];

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The counts at the last sample, and its time.
    before: Option<(u64, Activity)>,
    /// The last term of each group in which it had a leader.
    terms: BTreeMap<u32, u64>,
    away: BTreeSet<String>,
    samples: VecDeque<NodeSample>,
    events: VecDeque<ClusterEvent>,
}

/// The answers to these commands in each bucket of latency.
fn answers(activity: &Activity, starts: &[&str]) -> Vec<u64> {
    let mut sums = vec![0; REQUEST_SECONDS.len() + 1];
    for (command, buckets) in &activity.requests {
        let is_of_operator = command.ends_with("Schedule") || command.ends_with("Queue");
        if starts.iter().any(|start| command.starts_with(start)) && !is_of_operator {
            sums.iter_mut().zip(buckets).for_each(|(sum, count)| *sum += count);
        }
    }
    sums
}

/// The growth of a counter during `passed_ms`, scaled to the length of one sample and rounded.
fn per_sample(now: u64, before: u64, passed_ms: u64) -> u64 {
    (now.saturating_sub(before) * SAMPLE_MS + passed_ms / 2).checked_div(passed_ms).unwrap_or(0)
}

impl Recorder {
    pub(crate) fn record(&mut self, wall_ms: u64, status: &NodeStatus, activity: Activity) {
        self.notice(wall_ms, status, &activity);
        let at_ms = (wall_ms + SAMPLE_MS / 2) / SAMPLE_MS * SAMPLE_MS;
        if let Some((before_ms, before)) = &self.before {
            // The wall clock may have been set back.
            self.samples.retain(|sample| sample.at_ms < at_ms);
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            let passed_ms = status.uptime_ms.saturating_sub(*before_ms);
            self.samples.push_back(NodeSample { at_ms, ..sample(status, &activity, before, passed_ms) });
        }
        self.before = Some((status.uptime_ms, activity));
    }

    fn notice(&mut self, wall_ms: u64, status: &NodeStatus, activity: &Activity) {
        let (own, events) = (&status.node, &mut self.events);
        let mut add = |at_ms, kind: &str, node: &str, sentence| {
            events.push_back(ClusterEvent { at_ms, kind: kind.to_owned(), node: node.to_owned(), sentence });
        };
        if self.before.is_none() {
            add(wall_ms.saturating_sub(status.uptime_ms), "start", own, format!("{own} has started"));
        }
        for view in &status.groups {
            let Some(leader) = &view.leader else { continue };
            // The first leader that a node sees may have been there for weeks.
            if self.terms.insert(view.group, view.term).is_some_and(|before| before != view.term) {
                add(wall_ms, "election", leader, format!("{leader} leads group {} in term {}", view.group, view.term));
            }
        }
        self.away.retain(|peer| activity.vitals.links.contains_key(peer));
        for (peer, link) in &activity.vitals.links {
            if link.error.is_some() && self.away.insert(peer.clone()) {
                add(wall_ms, "away", peer, format!("{own} does not reach {peer}"));
            } else if link.error.is_none() && self.away.remove(peer) {
                add(wall_ms, "back", peer, format!("{own} reaches {peer} again"));
            }
        }
        self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX));
    }

    pub(crate) fn since(&self, since_ms: u64) -> NodeTimeline {
        let samples = self.samples.iter().filter(|sample| sample.at_ms >= since_ms).cloned().collect();
        NodeTimeline { samples, events: self.events.iter().cloned().collect() }
    }
}

fn sample(status: &NodeStatus, now: &Activity, before: &Activity, passed_ms: u64) -> NodeSample {
    let grown = |starts| {
        let pairs = answers(now, starts).into_iter().zip(answers(before, starts));
        pairs.map(|(now, before)| now.saturating_sub(before))
    };
    let messages = |now: &GroupCounts, before: &GroupCounts| {
        let pairs = [(now.sent, before.sent), (now.acknowledged, before.acknowledged), (now.failed, before.failed)];
        pairs.map(|(count, earlier)| per_sample(count, earlier, now.at_ms.saturating_sub(before.at_ms)))
    };
    let replicas = status.groups.iter().zip(now.groups.iter().zip(&before.groups));
    let replicas = replicas.filter(|(view, _)| view.role != Role::Outside);
    let ((found, missing), (had_found, had_missed)) = (now.reads.unwrap_or_default(), before.reads.unwrap_or_default());
    NodeSample {
        at_ms: 0,
        groups: replicas
            .map(|(view, counts)| (view.group, view.role == Role::Leader, messages(counts.0, counts.1)))
            .collect(),
        requests: SERVICES.map(|starts| per_sample(grown(starts).sum(), 0, passed_ms)),
        reads: [per_sample(found, had_found, passed_ms), per_sample(missing, had_missed, passed_ms)],
        writes: grown(WRITES).collect(),
    }
}

/// The last hour of the cluster, from what its nodes remember.
pub(crate) fn merge(nodes: &[NodeTimeline], wall_ms: u64) -> Timeline {
    let mut by_time = BTreeMap::<u64, Vec<&NodeSample>>::new();
    // Leaves out the last 250 ms, whose sample other nodes may not have taken yet, and the samples of a clock that is
    // far off.
    let times = wall_ms.saturating_sub(SAMPLES_MAX as u64 * SAMPLE_MS)..wall_ms.saturating_sub(250);
    for sample in nodes.iter().flat_map(|node| &node.samples).filter(|sample| times.contains(&sample.at_ms)) {
        by_time.entry(sample.at_ms).or_default().push(sample);
    }
    let mut events = Vec::from_iter(nodes.iter().flat_map(|node| node.events.iter().cloned()));
    events.shared_sort_by_key(|event| event.at_ms);
    // Several nodes notice the same event, and only the first report stays.
    let (mut elections, mut away) = (BTreeSet::new(), BTreeSet::new());
    events.retain(|event| match event.kind.as_str() {
        "election" => elections.insert(event.sentence.clone()),
        "away" => away.insert(event.node.clone()),
        "back" => away.remove(&event.node),
        _ => true,
    });
    events.drain(..events.len().saturating_sub(EVENTS_MAX));
    let samples = by_time.into_iter().map(|(at_ms, samples)| ClusterSample { at_ms, ..sum(&samples) }).collect();
    Timeline { every_ms: SAMPLE_MS, samples, events }
}

fn sum(samples: &[&NodeSample]) -> ClusterSample {
    // One replica counts for each group: a leader, or else the follower with the lowest counts, because one that
    // catches up counts much at once.
    let mut groups = BTreeMap::new();
    for (group, leads, counts) in samples.iter().flat_map(|sample| &sample.groups) {
        let best = groups.entry(group).or_insert((!leads, counts));
        *best = (!leads, counts).min(*best);
    }
    let messages = |at: usize| groups.values().map(|(_, counts)| counts[at]).sum();
    let total = |figure: &dyn Fn(&NodeSample) -> u64| samples.iter().map(|sample| figure(sample)).sum::<u64>();
    let bucket = |at| total(&|sample| sample.writes.get(at).copied().unwrap_or(0));
    let writes = Vec::from_iter((0..=REQUEST_SECONDS.len()).map(bucket));
    ClusterSample {
        at_ms: 0,
        sent: messages(0),
        acknowledged: messages(1),
        failed: messages(2),
        queue: total(&|sample| sample.requests[0]),
        lock: total(&|sample| sample.requests[1]),
        cache: total(&|sample| sample.requests[2]),
        found: total(&|sample| sample.reads[0]),
        missing: total(&|sample| sample.reads[1]),
        median_us: quantile_us(&writes, 0.5),
        slowest_us: quantile_us(&writes, 0.99),
    }
}

/// Interpolates within a bucket, as Prometheus does. 0 if there is no answer.
fn quantile_us(buckets: &[u64], share: f64) -> u64 {
    let (mut left, mut seconds) = (buckets.iter().sum::<u64>() as f64 * share, 0.0);
    for (bound, count) in REQUEST_SECONDS.iter().zip(buckets.iter().map(|count| *count as f64)) {
        if left <= count {
            seconds += (bound - seconds) * left / count.max(1.0);
            break;
        }
        (left, seconds) = (left - count, *bound);
    }
    (seconds * 1e6).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(leads: bool, sent: u64, events: &[(u64, &str)]) -> NodeTimeline {
        let groups = vec![(0, leads, [sent, 0, 0])];
        let sample = NodeSample { at_ms: 5_000, groups, requests: [1, 2, 3], reads: [4, 0], writes: vec![0, 10] };
        let event = |&(at_ms, kind): &(u64, &str)| ClusterEvent { at_ms, kind: kind.into(), ..Default::default() };
        NodeTimeline { samples: vec![sample], events: events.iter().map(event).collect() }
    }

    #[test]
    fn requests_add_up_and_messages_count_once_also_without_their_leader() {
        let nodes = [node(true, 50, &[]), node(false, 49, &[]), node(false, 9_000, &[])];
        let [all, followers] = [&nodes[..], &nodes[1..]].map(|nodes| merge(nodes, 6_000).samples[0]);
        assert_eq!((all.sent, all.lock, all.found, followers.sent), (50, 6, 12, 49));
        assert_eq!(all.median_us, ((REQUEST_SECONDS[0] + REQUEST_SECONDS[1]) * 5e5).round() as u64);
        assert_eq!(merge(&nodes, 5_100).samples, [], "a node may still lack that sample");
        assert_eq!(merge(&nodes, 3_606_000).samples, []);
    }

    #[test]
    fn an_event_that_several_nodes_have_seen_stands_once() {
        let one = node(true, 0, &[(1, "away"), (3, "election"), (6, "back"), (8, "away")]);
        let events = merge(&[one, node(false, 0, &[(2, "away"), (4, "election"), (5, "back")])], 0).events;
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.at_ms)), [1, 3, 5, 8]);
    }
}

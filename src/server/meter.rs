//! Reads a replica's counts and sizes about once a second and updates the metrics of its group.
//!
//! The core modules keep plain numbers that can be read without walking over their contents: reading all of them takes
//! microseconds, whether a group has ten messages or ten million. Only the choice of the queues with metrics of their
//! own walks, over the queues of a group that this node leads.
//!
//! # Invariants
//! - Nothing here changes the behaviour of a replica.
//!
//! # Caveats
//! - Ages are in log time, which stands still while a group has no leader. An age that does not grow is therefore a
//!   sign of a missing leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::metrics::Gauge;
use trine_core::cache::{self, ByState};
use trine_core::ids::{GroupId, NodeId, Now};
use trine_core::ledger::{Table, Usage};
use trine_core::node::Replica;
use trine_core::{lock, queue, raft};
use trine_protocol::cluster::{GroupStatus, Role};
use trine_protocol::queue::QueueLine;

use crate::config::QueueMetricsArgs;
use crate::gateway::inquiry::GroupCounts;
use crate::metrics;

/// The most queues that a leader walks over in an average second. The walk holds up its group.
const WALKED_MAX: u64 = 10_000;

/// Whether the measurement at this time walks over the queues of a group that has so many.
fn is_walk_due(mono_us: u64, queues: u64) -> bool {
    (mono_us / 1_000_000).is_multiple_of(queues.div_ceil(WALKED_MAX).max(1))
}

/// A replica's counts and sizes at one instant.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Sample {
    raft: raft::Stats,
    lags: Vec<(NodeId, u64)>,
    log_time_ms: u64,
    queue: queue::Totals,
    /// The queues with metrics of their own, and how many more have no room.
    pub(super) queues: Arc<[QueueLine]>,
    queues_left_out: usize,
    /// Whether those two are not measured, and stay as they were.
    pub(super) skips_queues: bool,
    polls: usize,
    locks: lock::Stats,
    lock_counts: lock::Counts,
    cache: cache::Stats,
    cache_memory_bytes: usize,
    cache_memory_resident_bytes: usize,
    /// Begins at 0 with each term.
    evicted_values: u64,
    /// Copies that clients hold, and notices to clients to drop copies.
    copies: (usize, u64),
    pub(super) usage: Vec<Usage>,
}

impl Sample {
    pub(super) fn of(replica: &Replica, now: Now, chosen: &QueueMetricsArgs) -> Self {
        let mut sample = Self {
            cache: replica.agent().stats(),
            evicted_values: replica.evicted_values(),
            copies: replica.copies(),
            usage: replica.usage(),
            ..Self::default()
        };
        if let Some(raft) = replica.raft() {
            sample.raft = raft.stats();
            sample.lags = raft.lags();
            sample.log_time_ms = raft.log_time_ms(now);
        }
        if let Some(machine) = replica.machine() {
            sample.queue = machine.queue().totals();
            sample.polls = replica.waiting_dequeues();
            sample.locks = machine.lock().stats();
            sample.lock_counts = machine.lock().counts();
            sample.cache_memory_bytes = machine.memory().bytes();
            sample.cache_memory_resident_bytes = machine.memory().footprint();
            // Before the first entry of its term, a leader has the counts that the last one has reported.
            let leads = |raft: &raft::Raft| raft.role() == raft::Role::Leader && raft.term() == machine.applied().term;
            let reports = chosen.queue_metrics_max > 0 && replica.raft().is_some_and(leads);
            sample.skips_queues = reports && !is_walk_due(now.mono_us, sample.queue.queues);
            if reports && !sample.skips_queues {
                let now = queue::Instants { stamp_ms: sample.log_time_ms, ..queue::Instants::default() };
                let (lines, left_out) =
                    machine.queue().busiest(now, &|name| chosen.has(name), chosen.queue_metrics_max as usize);
                (sample.queues, sample.queues_left_out) = (lines.into(), left_out);
            }
        }
        sample
    }

    pub(super) fn counts(&self, now: Now) -> GroupCounts {
        let queue::Counts { enqueued, acknowledged, timed_out, given_back, .. } = self.queue.counts;
        GroupCounts { at_ms: now.mono_us / 1_000, sent: enqueued, acknowledged, failed: timed_out + given_back }
    }
}

/// The metrics of one group.
#[derive(Debug)]
pub(super) struct Meter {
    group: GroupId,
    pub(super) handles: metrics::GroupMetrics,
    lags: BTreeMap<NodeId, Gauge>,
}

impl Meter {
    pub(super) fn new(group: GroupId) -> Self {
        Self { group, handles: metrics::GroupMetrics::new(group.0), lags: BTreeMap::new() }
    }

    /// Updates every metric of the group that is sampled.
    pub(super) fn measure(&mut self, now: Now, status: &GroupStatus, lines: ByState, sample: &Sample) {
        self.measure_raft(status, sample);
        self.measure_queue(sample);
        self.measure_lock(sample);
        self.measure_cache(now, status.bus_lease, lines, sample);
    }

    fn measure_raft(&mut self, status: &GroupStatus, sample: &Sample) {
        let raft = &mut self.handles.raft;
        raft.leader.set(one_if(status.role == Role::Leader));
        raft.leader_known.set(one_if(status.leader.is_some()));
        raft.term.set(status.term as f64);
        raft.commit_index.set(status.commit_index as f64);
        raft.applied_index.set(status.applied_index as f64);
        raft.elections.update(sample.raft.elections);
        raft.leader_changes.update(sample.raft.leader_changes);
        raft.refused_not_leader.update(sample.raft.refused_not_leader);
        raft.refused_overloaded.update(sample.raft.refused_overloaded);
        raft.refused_transferring.update(sample.raft.refused_transferring);
        // A node that no longer leads does not know the lag of the others. Its last known values must not stay visible.
        for gauge in self.lags.values() {
            gauge.set(0.0);
        }
        let group = self.group.0;
        for (peer, lag) in &sample.lags {
            let gauge = self.lags.entry(*peer).or_insert_with(|| metrics::raft_peer_lag(group, peer.as_str()));
            gauge.set(*lag as f64);
        }
    }

    fn measure_queue(&mut self, sample: &Sample) {
        let queue = &mut self.handles.queue;
        let totals = &sample.queue;
        queue.queues.set(totals.queues as f64);
        if !sample.skips_queues {
            queue.without_metrics.set(sample.queues_left_out as f64);
        }
        queue.ready.set(totals.ready as f64);
        queue.delayed.set(totals.delayed as f64);
        queue.dead.set(totals.dead as f64);
        queue.dedup_ids.set(totals.dedup_ids as f64);
        queue.polls.set(sample.polls as f64);
        queue.in_flight.set(totals.in_flight as f64);
        queue.bytes.set(totals.bytes as f64);
        queue.oldest_ready_seconds.set(age_seconds(sample.log_time_ms, totals.oldest_ready_ms));
        queue.enqueued.update(totals.counts.enqueued);
        queue.delivered.update(totals.counts.delivered);
        queue.redelivered.update(totals.counts.redelivered);
        queue.acknowledged.update(totals.counts.acknowledged);
        queue.timed_out.update(totals.counts.timed_out);
        queue.extended.update(totals.counts.extended);
        queue.given_back.update(totals.counts.given_back);
        queue.buried.update(totals.counts.buried);
        queue.redriven.update(totals.counts.redriven);
        queue.expired.update(totals.counts.expired);
        queue.dropped.update(totals.counts.dropped);
        queue.purged.update(totals.counts.purged);
        queue.refused.update(totals.counts.refused);
        queue.duplicates.update(totals.counts.duplicates);
        queue.cancelled.update(totals.counts.cancelled);
        queue.replaced.update(totals.counts.replaced);
        queue.snoozed.update(totals.counts.snoozed);
        queue.joined.update(totals.counts.joined);
        queue.dead_removed.update(totals.counts.dead_removed);
        queue.unique_keys.set(totals.jobs.unique_keys as f64);
        queue.endings.set(totals.jobs.endings as f64);
        queue.joins.set(totals.jobs.joins as f64);
        queue.limited.set(totals.jobs.gates as f64);
        queue.schedules.set(totals.jobs.schedules as f64);
        queue.schedule_sent.update(totals.counts.schedule_sent);
        queue.schedule_skipped.update(totals.counts.schedule_skipped);
        queue.schedule_missed.update(totals.counts.schedule_missed);
        queue.schedule_refused.update(totals.counts.schedule_refused);
    }

    fn measure_lock(&mut self, sample: &Sample) {
        let lock = &mut self.handles.lock;
        let counts = &sample.lock_counts;
        lock.held.set(sample.locks.held as f64);
        lock.oldest_held_seconds.set(age_seconds(sample.log_time_ms, sample.locks.oldest_granted_ms));
        lock.granted.update(counts.granted);
        lock.renewed.update(counts.renewed);
        lock.released.update(counts.released);
        lock.expired.update(counts.expired);
        lock.contended.update(counts.contended);
        lock.forced.update(counts.forced);
        lock.waiters.set(sample.locks.waiting as f64);
        lock.oldest_waiter_seconds.set(age_seconds(sample.log_time_ms, sample.locks.oldest_waiting_ms));
        lock.waits.update(counts.waited);
        lock.wait_timeouts.update(counts.timeouts);
        lock.waits_cancelled.update(counts.cancelled);
        lock.waits_abandoned.update(counts.abandoned);
        lock.deadlocks.update(counts.deadlocks);
        lock.fences.set(sample.locks.fences as f64);
    }

    fn measure_cache(&mut self, now: Now, lease: bool, lines: ByState, sample: &Sample) {
        let cache = &mut self.handles.cache;
        let stats = &sample.cache;
        cache.lines_modified.set(lines.modified as f64);
        cache.lines_exclusive.set(lines.exclusive as f64);
        cache.lines_shared.set(lines.shared as f64);
        cache.bytes.set(stats.bytes as f64);
        cache.memory_bytes.set(sample.cache_memory_bytes as f64);
        cache.memory_resident_bytes.set(sample.cache_memory_resident_bytes as f64);
        if let Some(usage) = sample.usage.iter().find(|usage| usage.fill.table == Table::CacheBytes) {
            cache.memory_max_bytes.set(usage.fill.max as f64);
        }
        cache.evicted_values.update(sample.evicted_values);
        cache.dirty_lines.set(stats.dirty_lines as f64);
        cache.dirty_bytes.set(stats.dirty_bytes as f64);
        let dirty_us = stats.dirty_since_us.map_or(0, |since_us| now.mono_us.saturating_sub(since_us));
        cache.oldest_dirty_seconds.set(Duration::from_micros(dirty_us).as_secs_f64());
        cache.evictions.update(stats.counts.evictions);
        let (copies, notices) = sample.copies;
        cache.client_copies.set(copies as f64);
        cache.copy_notices.update(notices);
        cache.write_backs.update(stats.counts.write_backs);
        cache.writes_lost.update(stats.counts.lost);
        cache.checks.update(stats.counts.audits);
        cache.violations.update(stats.counts.violations);
        cache.lease.set(one_if(lease));
        cache.lease_lapses.update(stats.counts.lapses);
    }

    /// Records how long clients waited for locks.
    pub(super) fn waited(&self, waited_ms: Vec<u64>) {
        for waited_ms in waited_ms {
            self.handles.lock.wait_seconds.record(Duration::from_millis(waited_ms));
        }
    }

    /// Records how long locks were held.
    pub(super) fn ended(&self, ended: Vec<lock::EndedGrant>) {
        for lock::EndedGrant { held_ms, expired } in ended {
            let lock = &self.handles.lock;
            let histogram = if expired { &lock.hold_seconds_expired } else { &lock.hold_seconds_released };
            histogram.record(Duration::from_millis(held_ms));
        }
    }
}

fn one_if(yes: bool) -> f64 {
    f64::from(u8::from(yes))
}

/// Seconds of log time since an event; 0 if there was none.
fn age_seconds(log_time_ms: u64, since_ms: Option<u64>) -> f64 {
    let age_ms = since_ms.map_or(0, |since_ms| log_time_ms.saturating_sub(since_ms));
    Duration::from_millis(age_ms).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_queues_are_walked_over_less_often() {
        let walks = |queues| (0..60).filter(|second| is_walk_due(second * 1_000_000 + 20_000, queues)).count();
        assert_eq!([0, 10_000, 10_001, 100_000].map(walks), [60, 60, 30, 6]);
    }

    #[test]
    fn an_age_counts_from_its_beginning_and_is_nothing_without_one() {
        assert_eq!(age_seconds(5_500, Some(3_000)), 2.5);
        assert_eq!(age_seconds(5_500, None), 0.0);
        assert_eq!(age_seconds(1_000, Some(3_000)), 0.0, "a follower's log time may be behind the newest stamp");
    }

    #[test]
    fn who_leads_no_more_knows_of_no_lag() {
        let group = GroupId(906);
        let mut meter = Meter::new(group);
        let status = super::super::replica_task::not_started(group).status;
        let now = Now { mono_us: 7_000_000, wall_ms: 0 };
        let mut lag = |lags: &[(NodeId, u64)]| {
            let cache = cache::Stats { dirty_since_us: Some(4_500_000), ..cache::Stats::default() };
            let sample = Sample { lags: lags.to_vec(), cache, ..Sample::default() };
            meter.measure(now, &status, ByState::default(), &sample);
            let text = metrics::render();
            let value = |start: &str| text.lines().find_map(|line| line.strip_prefix(start)).map(str::to_owned);
            assert_eq!(value("trine_cache_oldest_dirty_seconds{group=\"906\"} "), Some("2.5".to_owned()));
            value("trine_raft_peer_lag_entries{group=\"906\",peer=\"node2\"} ")
        };
        assert_eq!(lag(&[]), None);
        assert_eq!(lag(&[(NodeId::numbered(2), 12)]), Some("12".to_owned()));
        assert_eq!(lag(&[]), Some("0".to_owned()));
    }
}

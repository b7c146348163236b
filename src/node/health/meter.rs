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
use trine_cache::{self as cache, ByState};
use trine_diagnostics::losses;
use trine_gateway::inquiry::GroupCounts;
use trine_gateway::vitals::WaitingWork;
use trine_lock as lock;
use trine_primitives::ids::{GroupId, NodeId, Now};
use trine_primitives::ledger::{Table, Usage};
use trine_protocol::cluster::{GroupStatus, Role};
use trine_protocol::new_work::NewWork;
use trine_queue as queue;
use trine_raft as raft;
use trine_replica::redis::RedisReport;
use trine_replica::{AdmissionStats, Replica};
use trine_settings::QueueMetricsArgs;
use trine_telemetry::metrics::{self, MirroredTotal};

use super::queue_sample::QueueSample;
use super::repair_sample::RepairSample;

/// A replica's counts and sizes at one instant.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Sample {
    raft: raft::Stats,
    lags: Vec<(NodeId, u64)>,
    log_time_ms: u64,
    queue: queue::Totals,
    /// None if they are not measured this time, and stay as they were.
    pub(crate) queues: Option<Arc<QueueSample>>,
    polls: usize,
    admission: [AdmissionStats; 3],
    locks: lock::Stats,
    lock_counts: lock::Counts,
    cache: cache::Stats,
    cache_memory_bytes: usize,
    cache_memory_resident_bytes: usize,
    cache_evictable_bytes: u64,
    cache_room_bytes: u64,
    /// Begins at 0 with each term.
    evicted_values: u64,
    /// Copies that clients hold, and notices to clients to drop copies.
    client_copies: usize,
    copy_notices: u64,
    pub(crate) usage: Vec<Usage>,
    pub(crate) repair: Arc<RepairSample>,
    pub(crate) redis: Option<Arc<RedisReport>>,
}

impl Sample {
    pub(crate) fn of(replica: &Replica, now: Now, chosen: &QueueMetricsArgs) -> Self {
        let (client_copies, copy_notices) = replica.copies();
        let mut sample = Self {
            cache: replica.agent().stats(),
            evicted_values: replica.evicted_values(),
            client_copies,
            copy_notices,
            usage: replica.usage(),
            admission: replica.admission_stats(now),
            redis: replica.redis_report().map(Arc::new),
            repair: Arc::new(RepairSample::of(replica, now)),
            queues: Some(Arc::default()),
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
            sample.cache_evictable_bytes = machine.memory().evictable_bytes(&Default::default());
            sample.cache_room_bytes = replica.room_bytes().unwrap_or_default();
            sample.cache_memory_resident_bytes = machine.memory().footprint();
            // Until a new leader has applied an entry of its own term, it still has the counts that the previous leader
            // has reported, so it reports none.
            let leads = |raft: &raft::Raft| raft.role() == raft::Role::Leader && raft.term() == machine.applied().term;
            if let Some(raft) = replica.raft().filter(|raft| leads(raft)) {
                let instants = queue::Instants { log_ms: sample.log_time_ms, elapsed_ms: raft.elapsed_time_ms(now) };
                sample.queues = QueueSample::of(machine.queue(), instants, now.mono_us, chosen).map(Arc::new);
            }
        }
        sample
    }

    /// Seconds of log time since an event; 0 if there was none.
    fn age_seconds(&self, since_ms: Option<u64>) -> f64 {
        Duration::from_millis(since_ms.map_or(0, |since_ms| self.log_time_ms.saturating_sub(since_ms))).as_secs_f64()
    }

    /// The new work of all kinds that waits for its turn.
    pub(crate) fn waiting_work(&self) -> WaitingWork {
        let requests = self.admission.iter().map(|of_kind| of_kind.waiting).sum();
        let waited_us = self.admission.iter().map(|of_kind| of_kind.waited_us).max().unwrap_or(0);
        WaitingWork { requests, waited_ms: waited_us / 1_000 }
    }

    pub(crate) fn counts(&self, now: Now) -> GroupCounts {
        let queue::Counts { enqueued, acknowledged, timed_out, given_back, .. } = self.queue.counts;
        GroupCounts { at_ms: now.mono_us / 1_000, sent: enqueued, acknowledged, failed: timed_out + given_back }
    }
}

/// A metric, the values of its labels after that of the group, and its number in a sample.
type Series<T> = (&'static str, &'static [&'static str], fn(&Sample) -> T);

const GAUGES: &[Series<f64>] = &[
    ("trine_admission_waiting", &["send"], |sample| sample.admission[NewWork::Send as usize].waiting as f64),
    ("trine_admission_waiting", &["write"], |sample| sample.admission[NewWork::Write as usize].waiting as f64),
    ("trine_admission_waiting", &["take"], |sample| sample.admission[NewWork::Take as usize].waiting as f64),
    ("trine_admission_wait_seconds", &[], |sample| sample.waiting_work().waited_ms as f64 / 1_000.0),
    ("trine_queues", &[], |sample| sample.queue.queues as f64),
    ("trine_queue_ready", &[], |sample| sample.queue.ready as f64),
    ("trine_queue_delayed", &[], |sample| sample.queue.delayed as f64),
    ("trine_queue_dead", &[], |sample| sample.queue.dead as f64),
    ("trine_queue_dedup_ids", &[], |sample| sample.queue.dedup_ids as f64),
    ("trine_queue_polls", &[], |sample| sample.polls as f64),
    ("trine_queue_in_flight", &[], |sample| sample.queue.in_flight as f64),
    ("trine_queue_bytes", &[], |sample| sample.queue.bytes as f64),
    ("trine_queue_oldest_ready_seconds", &[], |sample| sample.age_seconds(sample.queue.oldest_ready_ms)),
    ("trine_queue_unique_keys", &[], |sample| sample.queue.jobs.unique_keys as f64),
    ("trine_queue_endings", &[], |sample| sample.queue.jobs.tombstones as f64),
    ("trine_queue_joins", &[], |sample| sample.queue.jobs.joins as f64),
    ("trine_queue_limited", &[], |sample| sample.queue.jobs.limiters as f64),
    ("trine_schedules", &[], |sample| sample.queue.jobs.schedules as f64),
    ("trine_locks_held", &[], |sample| sample.locks.held as f64),
    ("trine_lock_oldest_held_seconds", &[], |sample| sample.age_seconds(sample.locks.oldest_granted_ms)),
    ("trine_lock_waiters", &[], |sample| sample.locks.waiting as f64),
    ("trine_lock_oldest_waiter_seconds", &[], |sample| sample.age_seconds(sample.locks.oldest_waiting_ms)),
    ("trine_lock_fences", &[], |sample| sample.locks.fences as f64),
    ("trine_cache_bytes", &[], |sample| sample.cache.bytes as f64),
    ("trine_cache_memory_bytes", &[], |sample| sample.cache_memory_bytes as f64),
    ("trine_cache_evictable_bytes", &[], |sample| sample.cache_evictable_bytes as f64),
    ("trine_cache_room_bytes", &[], |sample| sample.cache_room_bytes as f64),
    ("trine_cache_redis_unreachable", &[], |sample| {
        f64::from(sample.redis.as_ref().is_some_and(|redis| redis.outage.is_some()))
    }),
    ("trine_cache_memory_resident_bytes", &[], |sample| sample.cache_memory_resident_bytes as f64),
    ("trine_cache_dirty_lines", &[], |sample| sample.cache.dirty_lines as f64),
    ("trine_cache_dirty_bytes", &[], |sample| sample.cache.dirty_bytes as f64),
    ("trine_cache_client_copies", &[], |sample| sample.client_copies as f64),
    ("trine_damaged_bodies", &[], |sample| sample.repair.status.damaged as f64),
    ("trine_snapshot_left_bytes", &[], |sample| {
        sample.repair.status.snapshot.map_or(0, |(_, sent, total)| total - sent) as f64
    }),
];

const TOTALS: &[Series<u64>] = &[
    ("trine_admission_refused_total", &[], |sample| sample.admission.iter().map(|of_kind| of_kind.refused).sum()),
    ("trine_raft_elections_total", &[], |sample| sample.raft.elections),
    ("trine_raft_leader_changes_total", &[], |sample| sample.raft.leader_changes),
    ("trine_raft_proposals_refused_total", &["not_leader"], |sample| sample.raft.refused_not_leader),
    ("trine_raft_proposals_refused_total", &["overloaded"], |sample| sample.raft.refused_overloaded),
    ("trine_raft_proposals_refused_total", &["transferring"], |sample| sample.raft.refused_transferring),
    ("trine_queue_enqueued_total", &[], |sample| sample.queue.counts.enqueued),
    ("trine_queue_delivered_total", &[], |sample| sample.queue.counts.delivered),
    ("trine_queue_redelivered_total", &[], |sample| sample.queue.counts.redelivered),
    ("trine_queue_acknowledged_total", &[], |sample| sample.queue.counts.acknowledged),
    ("trine_queue_timed_out_total", &[], |sample| sample.queue.counts.timed_out),
    ("trine_queue_extended_total", &[], |sample| sample.queue.counts.extended),
    ("trine_queue_given_back_total", &[], |sample| sample.queue.counts.given_back),
    ("trine_queue_buried_total", &[], |sample| sample.queue.counts.buried),
    ("trine_queue_redriven_total", &[], |sample| sample.queue.counts.redriven),
    ("trine_queue_expired_total", &[], |sample| sample.queue.counts.expired),
    ("trine_queue_dropped_total", &[], |sample| sample.queue.counts.dropped),
    ("trine_queue_purged_total", &[], |sample| sample.queue.counts.purged),
    ("trine_queue_refused_total", &[], |sample| sample.queue.counts.refused),
    ("trine_queue_duplicates_total", &[], |sample| sample.queue.counts.duplicates),
    ("trine_queue_cancelled_total", &[], |sample| sample.queue.counts.cancelled),
    ("trine_queue_replaced_total", &[], |sample| sample.queue.counts.replaced),
    ("trine_queue_snoozed_total", &[], |sample| sample.queue.counts.snoozed),
    ("trine_queue_joined_total", &[], |sample| sample.queue.counts.joined),
    ("trine_queue_dead_removed_total", &[], |sample| sample.queue.counts.dead_removed),
    ("trine_schedule_sent_total", &[], |sample| sample.queue.counts.schedule_sent),
    ("trine_schedule_skipped_total", &[], |sample| sample.queue.counts.schedule_skipped),
    ("trine_schedule_missed_total", &[], |sample| sample.queue.counts.schedule_missed),
    ("trine_schedule_refused_total", &[], |sample| sample.queue.counts.schedule_refused),
    ("trine_lock_granted_total", &[], |sample| sample.lock_counts.granted),
    ("trine_lock_renewed_total", &[], |sample| sample.lock_counts.renewed),
    ("trine_lock_released_total", &[], |sample| sample.lock_counts.released),
    ("trine_lock_expired_total", &[], |sample| sample.lock_counts.expired),
    ("trine_lock_contended_total", &[], |sample| sample.lock_counts.contended),
    ("trine_lock_forced_total", &[], |sample| sample.lock_counts.forced),
    ("trine_lock_waits_total", &[], |sample| sample.lock_counts.waited),
    ("trine_lock_waits_ended_total", &["timeout"], |sample| sample.lock_counts.timeouts),
    ("trine_lock_waits_ended_total", &["cancelled"], |sample| sample.lock_counts.cancelled),
    ("trine_lock_waits_ended_total", &["abandoned"], |sample| sample.lock_counts.abandoned),
    ("trine_lock_deadlocks_total", &[], |sample| sample.lock_counts.deadlocks),
    ("trine_cache_evicted_values_total", &[], |sample| sample.evicted_values),
    ("trine_cache_evictions_total", &[], |sample| sample.cache.counts.evictions),
    ("trine_cache_copy_notices_total", &[], |sample| sample.copy_notices),
    ("trine_cache_write_backs_total", &[], |sample| sample.cache.counts.write_backs),
    ("trine_cache_writes_lost_total", &[], |sample| sample.cache.counts.lost),
    ("trine_cache_coherence_checks_total", &[], |sample| sample.cache.counts.audits),
    ("trine_cache_coherence_violations_total", &[], |sample| sample.cache.counts.violations),
    ("trine_bus_lease_lapses_total", &[], |sample| sample.cache.counts.lapses),
    ("trine_repaired_bodies_total", &[], |sample| sample.repair.status.repaired),
    ("trine_scrubbed_bytes_total", &[], |sample| sample.repair.status.scrubbed_bytes),
];

/// The metrics of one group.
#[derive(Debug)]
pub(crate) struct Meter {
    group: GroupId,
    pub(crate) handles: metrics::GroupMetrics,
    /// In the order of [`GAUGES`] and [`TOTALS`].
    gauges: Vec<Gauge>,
    totals: Vec<MirroredTotal>,
    queues_with_losses: [Gauge; losses::KINDS.len()],
    lags: BTreeMap<NodeId, Gauge>,
}

impl Meter {
    pub(crate) fn new(group: GroupId) -> Self {
        let number = group.0.to_string();
        let labels = |own: &[&'static str]| [&[number.as_str()], own].concat();
        let gauges = GAUGES.iter().map(|(name, own, _)| metrics::gauge(name, &labels(own))).collect();
        let totals =
            TOTALS.iter().map(|(name, own, _)| MirroredTotal::new(metrics::counter(name, &labels(own)))).collect();
        let queues_with_losses = losses::KINDS.map(|kind| metrics::gauge("trine_queues_with_losses", &labels(&[kind])));
        Self {
            group,
            handles: metrics::GroupMetrics::new(group.0),
            gauges,
            totals,
            queues_with_losses,
            lags: BTreeMap::new(),
        }
    }

    /// Updates every metric of the group that is sampled.
    pub(crate) fn measure(&mut self, now: Now, status: &GroupStatus, lines: ByState, sample: &Sample) {
        self.gauges.iter().zip(GAUGES).for_each(|(gauge, (.., read))| gauge.set(read(sample)));
        self.totals.iter_mut().zip(TOTALS).for_each(|(total, (.., read))| total.update(read(sample)));
        let handles = &self.handles;
        handles.leader.set(one_if(status.role == Role::Leader));
        handles.leader_known.set(one_if(status.leader.is_some()));
        handles.term.set(status.term as f64);
        handles.commit_index.set(status.commit_index as f64);
        handles.applied_index.set(status.applied_index as f64);
        // A node that no longer leads does not know the lag of the others. Its last known values must not stay visible.
        for gauge in self.lags.values() {
            gauge.set(0.0);
        }
        let group = self.group.0;
        for (peer, lag) in &sample.lags {
            let gauge = self.lags.entry(*peer).or_insert_with(|| metrics::raft_peer_lag(group, peer.as_str()));
            gauge.set(*lag as f64);
        }
        if let Some(queues) = &sample.queues {
            handles.queues_without_metrics.set(queues.left_out as f64);
            for (gauge, count) in self.queues_with_losses.iter().zip(queues.queues_with_losses) {
                gauge.set(count as f64);
            }
        }
        handles.lines_modified.set(lines.modified as f64);
        handles.lines_exclusive.set(lines.exclusive as f64);
        handles.lines_shared.set(lines.shared as f64);
        if let Some(usage) = sample.usage.iter().find(|usage| usage.fill.table == Table::CacheBytes) {
            handles.memory_max_bytes.set(usage.fill.max as f64);
        }
        let dirty_us = sample.cache.dirty_since_us.map_or(0, |since_us| now.mono_us.saturating_sub(since_us));
        handles.oldest_dirty_seconds.set(Duration::from_micros(dirty_us).as_secs_f64());
        handles.lease.set(one_if(status.bus_lease));
    }

    /// Records how long clients waited for locks.
    pub(crate) fn waited(&self, waited_ms: Vec<u64>) {
        for waited_ms in waited_ms {
            self.handles.lock_wait_seconds.record(Duration::from_millis(waited_ms));
        }
    }

    /// Records how long locks were held.
    pub(crate) fn ended(&self, ended: Vec<lock::EndedGrant>) {
        for lock::EndedGrant { held_ms, expired } in ended {
            let histogram =
                if expired { &self.handles.lock_expired_seconds } else { &self.handles.lock_released_seconds };
            histogram.record(Duration::from_millis(held_ms));
        }
    }
}

fn one_if(yes: bool) -> f64 {
    f64::from(u8::from(yes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_counts_from_its_beginning_and_is_nothing_without_one() {
        let age_seconds = |log_time_ms, since_ms| Sample { log_time_ms, ..Sample::default() }.age_seconds(since_ms);
        assert_eq!(age_seconds(5_500, Some(3_000)), 2.5);
        assert_eq!(age_seconds(5_500, None), 0.0);
        assert_eq!(
            age_seconds(1_000, Some(3_000)),
            0.0,
            "a follower's log time may be behind that of the newest entry"
        );
    }

    #[test]
    fn who_leads_no_more_knows_of_no_lag() {
        let group = GroupId(906);
        let mut meter = Meter::new(group);
        let status = crate::node::replicas::task::not_started(group).status;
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

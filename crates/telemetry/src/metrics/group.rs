//! Handles of the metrics that belong to one group on this node.

use std::sync::OnceLock;

use metrics::{Counter, Gauge, Histogram};

use super::{counter, gauge, histogram};

/// A counter that follows a total kept elsewhere. If that total restarts, as after a snapshot, this counter keeps
/// growing from its old value.
#[derive(Debug)]
pub struct MirroredTotal {
    counter: Counter,
    seen: u64,
}

impl MirroredTotal {
    /// Follows a total that begins at 0.
    pub fn new(counter: Counter) -> Self {
        Self { counter, seen: 0 }
    }

    /// Reports the current total.
    pub fn update(&mut self, total: u64) {
        self.counter.increment(total.checked_sub(self.seen).unwrap_or(total));
        self.seen = total;
    }
}

handles! {
    /// The metrics of one group that are no mere copy of a number of its replica.
    GroupMetrics {
        leader: gauge "trine_raft_leader",
        leader_known: gauge "trine_raft_leader_known",
        term: gauge "trine_raft_term",
        commit_index: gauge "trine_raft_commit_index",
        applied_index: gauge "trine_raft_applied_index",
        commit_seconds: histogram "trine_raft_commit_seconds",
        queues_without_metrics: gauge "trine_queues_without_metrics",
        lock_wait_seconds: histogram "trine_lock_wait_seconds",
        lock_released_seconds: histogram "trine_lock_hold_seconds" ["released"],
        lock_expired_seconds: histogram "trine_lock_hold_seconds" ["expired"],
        lines_modified: gauge "trine_cache_lines" ["M"],
        lines_exclusive: gauge "trine_cache_lines" ["E"],
        lines_shared: gauge "trine_cache_lines" ["S"],
        memory_max_bytes: gauge "trine_cache_memory_max_bytes",
        oldest_dirty_seconds: gauge "trine_cache_oldest_dirty_seconds",
        lease: gauge "trine_bus_lease",
        lease_margin_seconds: histogram "trine_bus_lease_margin_seconds",
        snoop_seconds: histogram "trine_bus_snoop_seconds",
    }
}

impl GroupMetrics {
    /// The metrics of the group with this number.
    pub fn new(group: u32) -> Self {
        Self::labelled(&[&group.to_string()])
    }
}

/// Entries that a peer is not known to have.
pub fn raft_peer_lag(group: u32, peer: &str) -> Gauge {
    gauge("trine_raft_peer_lag_entries", &[&group.to_string(), peer])
}

/// Round-trip time to a peer.
pub fn peer_round_trip(peer: &str) -> Histogram {
    histogram("trine_peer_round_trip_seconds", &[peer])
}

macro_rules! bus_kinds {
    ($($kind:ident,)*) => {
        /// The kinds of messages on the snoop bus: the values of the label of `trine_bus_messages_total`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the names of the messages, which `cache` explains")]
        pub enum BusKind { $($kind,)* }

        const BUS_KINDS: &[&str] = &[$(stringify!($kind),)*];
    };
}

bus_kinds! {
    Register, Renew, BusRd, BusRdX, BusUpgr, WriteBack, Release, Leave, SnoopAck,
    NotHome, Registered, Renewed, Lapsed, Filled, Owned, ReadFailed, WriteFailed, WrittenBack, Released, SnoopRd, SnoopInv,
    FillLease, FillReturn, FillAnswered, Audit, Audited, Report,
}

/// Counts a bus message to another node.
pub fn bus_sent(kind: BusKind) {
    static KINDS: OnceLock<Vec<Counter>> = OnceLock::new();
    let make = || BUS_KINDS.iter().map(|kind| counter("trine_bus_messages_total", &[kind])).collect();
    KINDS.get_or_init(make)[kind as usize].increment(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_that_begins_anew_is_counted_on() {
        let metric = "trine_queue_enqueued_total";
        let value = || {
            let text = crate::metrics::render();
            let line = text.lines().find_map(|line| line.strip_prefix("trine_queue_enqueued_total{group=\"900\"}"));
            line.map_or(0, |value| value.trim().parse::<u64>().expect("a number"))
        };
        let mut mirrored = MirroredTotal::new(counter(metric, &["900"]));
        for (count, total) in [(3, 3), (10, 10), (10, 10), (2, 12), (5, 15)] {
            mirrored.update(count);
            assert_eq!(value(), total, "at {count}");
        }
    }

    #[test]
    fn every_kind_of_message_has_a_counter_of_its_own() {
        assert_eq!((BusKind::SnoopInv as usize, BUS_KINDS[BusKind::SnoopInv as usize]), (20, "SnoopInv"));
        bus_sent(BusKind::BusUpgr);
        let text = crate::metrics::render();
        assert!(text.contains("trine_bus_messages_total{kind=\"BusUpgr\"} "), "{text}");
    }
}

//! The table of metrics, one line each. The recorder and the tests of the dashboards and alert rules read it.

/// The kind of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Only grows during the life of the process.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts values by size, in [`Metric::buckets`].
    Histogram,
}

/// One line of the table.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// The name in Prometheus.
    pub name: &'static str,
    /// The kind.
    pub kind: MetricKind,
    /// The unit, which the name has too, unless the metric is a plain count.
    pub unit: &'static str,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// Upper bounds of a histogram's buckets, in its unit; empty for other kinds.
    pub buckets: &'static [f64],
    /// A description, in a sentence.
    pub help: &'static str,
}

/// Requests: from a hit in the local cache to the longest deadline.
pub const REQUEST: &[f64] = &[
    0.000_01, 0.000_025, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25,
    0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0,
];
/// Copies into the page cache: mostly microseconds, long only if the kernel makes the writer wait.
const APPEND: &[f64] =
    &[0.000_002, 0.000_005, 0.000_01, 0.000_025, 0.000_05, 0.000_1, 0.000_25, 0.001, 0.005, 0.025, 0.1, 0.5];
/// Syncs: from a disk with a battery-backed cache to one that hangs for as long as an election takes.
const SYNC: &[f64] =
    &[0.000_1, 0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.015, 0.03, 0.06, 0.125, 0.25, 0.5, 1.0, 2.5, 5.0];
/// Commits: from a sync and a round trip to the default deadline of a request.
const COMMIT: &[f64] =
    &[0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.008, 0.015, 0.03, 0.06, 0.125, 0.25, 0.5, 1.0, 2.5, 5.0];
/// Round trips: from the loopback device to the other side of the earth with a second of waiting.
const ROUND_TRIP: &[f64] =
    &[0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.02, 0.04, 0.075, 0.15, 0.3, 0.6, 1.2];
/// Lock holds and waits: from a critical section to the longest lease.
const HOLD: &[f64] =
    &[0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 3_600.0, 86_400.0];
/// The remaining time of a bus lease: steps of a tenth of the default lease of a second, and finer ones near the end.
const MARGIN: &[f64] = &[0.0, 0.01, 0.025, 0.05, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0, 2.0];

macro_rules! table {
    ($($name:literal $kind:ident $unit:literal [$($label:literal),*] $(in $buckets:ident)? $help:literal;)*) => {
        /// Every metric of Trine.
        pub const TABLE: &[Metric] = &[$(Metric {
            name: $name, kind: MetricKind::$kind, unit: $unit, labels: &[$($label),*], buckets: table!(@ $($buckets)?), help: $help,
        }),*];
    };
    (@ $buckets:ident) => { $buckets };
    (@) => { &[] };
}

table! {
    // The node.
    "trine_build_info" Gauge "info" ["version"] "Always 1; the label has the version of the binary.";
    "trine_uptime_seconds" Gauge "seconds" [] "Seconds since the process started, on the monotonic clock.";
    "trine_ready" Gauge "boolean" [] "1 if the node can serve every kind of request, as /readyz reports.";
    "trine_certificate_left_seconds" Gauge "seconds" [] "Seconds until the node's certificate ends; infinite if it has none, negative if it has ended.";
    "trine_sqs_certificate_left_seconds" Gauge "seconds" [] "Seconds until the public certificate of the SQS port ends; infinite if the node has none.";
    "trine_backup_age_seconds" Gauge "seconds" [] "Seconds since the last verified backup that this node has heard of; infinite if there is none. The lowest of all nodes counts.";
    "trine_backup_age_limit_seconds" Gauge "seconds" [] "The age at which that backup is overdue: two of its intervals and 10 minutes, or 26 hours without an interval.";
    "trine_placement_replicas" Gauge "replicas" [] "Groups in which this node is meant to vote. With 0, the node has no work.";
    "trine_placement_missing_copies" Gauge "replicas" ["group"] "Copies of the group that are on dead nodes, or have no node.";
    "trine_placement_zone_critical_groups" Gauge "groups" ["zone"] "Groups that would stop without this node's zone.";
    "trine_placement_moves" Gauge "moves" [] "Moves of replicas that are under way or planned.";
    "trine_placement_paused" Gauge "boolean" [] "1 if an operator has paused the moves of replicas.";
    "trine_exposed" Gauge "boolean" [] "1 if a port off loopback does not require TLS, unless the node has --insecure.";
    "trine_file_unusable" Gauge "boolean" ["file"] "1 while the node cannot use a changed file and keeps the one before it, by file: certificates, sqs_certificate, access.";
    "trine_history_dropped_bytes_total" Counter "bytes" ["reason"] "Bytes of the history of jobs that this node has dropped before their time, by reason: limit, disk, overload, damage.";
    "trine_erasure_waiting_seconds" Gauge "seconds" [] "For how long erased jobs have waited to leave this node's files; 0 if none does.";
    "trine_clock_pauses_total" Counter "pauses" [] "How often this node's wall clock went forward by itself: the machine was paused, or somebody set the clock.";
    "trine_connections" Gauge "connections" ["role"] "Open connections by role: client, peer.";
    "trine_refused_total" Counter "refusals" ["reason"] "Connections and requests refused before they reached a group.";
    "trine_sqs_excused_receives_total" Counter "requests" [] "Receives of SQS that got an empty answer in place of an error: their group had no leader, or the node was draining or overloaded.";
    "trine_requests_total" Counter "requests" ["command", "outcome"] "Answered requests by command and outcome: ok, refused, not_done, unknown.";
    "trine_request_seconds" Histogram "seconds" ["command"] in REQUEST "Time from receiving a request to its answer.";
    "trine_requests_in_flight" Gauge "requests" [] "Requests that wait for a replica's answer.";
    "trine_admission_waiting" Gauge "requests" ["group", "kind"] "New work that waits for its turn at this node, by kind: send, write, take.";
    "trine_admission_wait_seconds" Gauge "seconds" ["group"] "How long the new work has waited at this node whose time runs out first.";
    "trine_admission_refused_total" Counter "requests" ["group"] "New work that was refused because its time ran out while it waited.";
    "trine_client_frames_total" Counter "frames" ["direction"] "Frames sent to or received from clients of the native protocol.";
    "trine_client_bytes_total" Counter "bytes" ["direction"] "Bytes sent to or received from clients of the native protocol.";
    "trine_open_files" Gauge "files" [] "Files and sockets that the process has open.";
    "trine_open_files_max" Gauge "files" [] "Files and sockets that the process may have open.";
    "trine_memory_bytes" Gauge "bytes" [] "Memory that the process uses (resident set size).";
    "trine_disk_free_bytes" Gauge "bytes" [] "Free bytes, for this process, on the file system of the data directory.";
    "trine_disk_size_bytes" Gauge "bytes" [] "Size of the file system of the data directory.";
    "trine_room_short" Gauge "boolean" ["resource"] "1 if the node has too little free space to accept what grows, by resource: disk, memory.";
    "trine_limit_used_ratio" Gauge "ratio" ["table", "identity"] "How full an identity's quota of a table is in its fullest group, once it was half full; with an empty identity, the table itself. Evictable values of the cache do not count.";
    "trine_disk_wait_seconds" Gauge "seconds" ["work"] "How long the oldest unfinished disk work has waited, by work: log, state, files (the small ones in the data directory).";
    "trine_log_lines_dropped_total" Counter "lines" [] "Log lines that were dropped because standard error did not take them.";
    // Between nodes.
    "trine_peer_frames_total" Counter "frames" ["direction"] "Frames between nodes, sent or received.";
    "trine_peer_bytes_total" Counter "bytes" ["direction"] "Bytes of the frames between nodes, sent or received.";
    "trine_peer_messages_total" Counter "messages" ["direction"] "Messages inside the frames between nodes, sent or received.";
    "trine_peer_dropped_total" Counter "messages" ["reason"] "Dropped messages between nodes, by reason: away (the peer is disconnected), full (a buffer was full).";
    "trine_peer_connected" Gauge "boolean" ["peer"] "1 if this node is connected to the peer.";
    "trine_peer_clock_ahead_seconds" Gauge "seconds" ["peer"] "How far this node's wall clock is ahead of the peer's, by its last ping; negative if it is behind.";
    "trine_peer_round_trip_seconds" Histogram "seconds" ["peer"] in ROUND_TRIP "Time from a leader's heartbeat without entries to the peer's answer.";
    // Consensus.
    "trine_raft_leader" Gauge "boolean" ["group"] "1 if this node leads the group.";
    "trine_raft_leader_known" Gauge "boolean" ["group"] "1 if this node knows the leader of the group.";
    "trine_raft_term" Gauge "term" ["group"] "The newest term of the group that this node knows.";
    "trine_raft_commit_index" Gauge "index" ["group"] "Last entry of the group's log that this node knows to be committed.";
    "trine_raft_applied_index" Gauge "index" ["group"] "Last entry of the group's log that this node has applied.";
    "trine_raft_peer_lag_entries" Gauge "entries" ["group", "peer"] "Entries of the leader's log that the peer is not known to have; 0 if this node does not lead.";
    "trine_raft_elections_total" Counter "elections" ["group"] "Elections in which this node was a candidate.";
    "trine_raft_leader_changes_total" Counter "changes" ["group"] "Changes of leader that this node has seen, one for each term with a leader.";
    "trine_raft_proposals_refused_total" Counter "proposals" ["group", "reason"] "Commands that this node refused to add to its log, by reason: not_leader, overloaded, transferring.";
    "trine_raft_commit_seconds" Histogram "seconds" ["group"] in COMMIT "Time on the leader from writing entries to its log until they are committed.";
    // Storage.
    "trine_log_append_seconds" Histogram "seconds" [] in APPEND "Time to append one write to the log's file, before its fdatasync.";
    "trine_log_fsync_seconds" Histogram "seconds" [] in SYNC "Time of one fdatasync of the log.";
    "trine_log_rounds_total" Counter "rounds" [] "Rounds of the log's writer: each takes all waiting writes and ends with one fdatasync.";
    "trine_log_writes_total" Counter "writes" [] "Writes of replicas to the log. Divided by the rounds, this is how many share an fdatasync.";
    "trine_log_waiting" Gauge "writes" [] "Writes that wait for the log's next round.";
    "trine_log_disk_bytes" Gauge "bytes" [] "Bytes of the log's segments on disk.";
    "trine_state_disk_bytes" Gauge "bytes" [] "Bytes of the state store on disk.";
    "trine_queue_disk_bytes" Gauge "bytes" [] "Bytes of the files that the bodies of waiting messages move to when the log is truncated.";
    "trine_queue_live_bytes" Gauge "bytes" [] "Bytes of the bodies in those files whose messages wait or are in flight.";
    "trine_state_fsync_seconds" Histogram "seconds" [] in SYNC "Time to make the state store durable.";
    "trine_state_checkpoints_total" Counter "checkpoints" [] "Checkpoints written to the state store.";
    "trine_snapshots_installed_total" Counter "snapshots" [] "Snapshots from a leader that replaced a group's state on this node.";
    "trine_snapshot_left_bytes" Gauge "bytes" ["group"] "About how many bytes are left of the snapshot that this leader is sending.";
    "trine_damaged_bodies" Gauge "bodies" ["group"] "Stored bodies and cache values that are damaged on this node, and not repaired yet.";
    "trine_repaired_bodies_total" Counter "bodies" ["group"] "Damaged bodies that were replaced, or that left with their message or value.";
    "trine_scrubbed_bytes_total" Counter "bytes" ["group"] "Bytes of stored bodies that the scrub has read and found intact.";
    "trine_rebuilding" Gauge "boolean" [] "1 while this node rebuilds itself from the others, because its data was damaged.";
    // Queues, as this node has applied them.
    "trine_queues" Gauge "queues" ["group"] "Queues of the group that have messages or were declared.";
    "trine_queue_ready" Gauge "messages" ["group"] "Messages of the group's queues that wait for a consumer.";
    "trine_queue_delayed" Gauge "messages" ["group"] "Messages of the group's queues that are scheduled for later, or wait after they were returned.";
    "trine_queue_dead" Gauge "messages" ["group"] "Messages of the group's queues that are not delivered any more until they are redriven.";
    "trine_queue_dedup_ids" Gauge "ids" ["group"] "Message ids that are remembered to detect duplicates.";
    "trine_queue_polls" Gauge "requests" ["group"] "Dequeues that wait for messages at this node, if it leads the group.";
    "trine_queue_consumers" Gauge "subscriptions" [] "Subscriptions of this node's clients.";
    "trine_queue_credit" Gauge "deliveries" [] "Deliveries that may be pushed to this node's subscriptions: the credit that their clients granted.";
    "trine_queue_in_flight" Gauge "messages" ["group"] "Messages delivered and not yet acknowledged.";
    "trine_queue_bytes" Gauge "bytes" ["group"] "Bytes of the bodies of all messages, waiting or in flight.";
    "trine_queue_oldest_ready_seconds" Gauge "seconds" ["group"] "Age of the oldest message that waits for a consumer, in log time; 0 if none waits.";
    "trine_queue_enqueued_total" Counter "messages" ["group"] "Messages put into queues.";
    "trine_queue_delivered_total" Counter "deliveries" ["group"] "Deliveries to consumers, repeated ones included.";
    "trine_queue_redelivered_total" Counter "deliveries" ["group"] "Deliveries of messages that had been delivered before.";
    "trine_queue_acknowledged_total" Counter "messages" ["group"] "Messages removed by an acknowledgement.";
    "trine_queue_timed_out_total" Counter "deliveries" ["group"] "Deliveries whose visibility timeout expired.";
    "trine_queue_extended_total" Counter "deliveries" ["group"] "Deliveries whose visibility timeout was extended.";
    "trine_queue_given_back_total" Counter "deliveries" ["group"] "Deliveries that their consumers returned (nack).";
    "trine_queue_buried_total" Counter "messages" ["group"] "Messages that became dead: delivered too often, rejected, or expired.";
    "trine_queue_redriven_total" Counter "messages" ["group"] "Dead messages that were made ready again.";
    "trine_queue_expired_total" Counter "messages" ["group"] "Messages whose time to live was over or that were too old; they became dead or were dropped.";
    "trine_queue_dropped_total" Counter "messages" ["group"] "Messages dropped from a full queue to make room for newer ones.";
    "trine_queue_purged_total" Counter "messages" ["group"] "Messages that an operator purged.";
    "trine_queue_refused_total" Counter "messages" ["group"] "Messages refused because their queue or the group was full.";
    "trine_queue_duplicates_total" Counter "messages" ["group"] "Messages ignored because their id was already known.";
    "trine_queue_cancelled_total" Counter "jobs" ["group"] "Jobs that were cancelled.";
    "trine_queue_replaced_total" Counter "jobs" ["group"] "Jobs that a later one with their unique key has replaced.";
    "trine_queue_snoozed_total" Counter "deliveries" ["group"] "Deliveries that were put off without an attempt.";
    "trine_queue_joined_total" Counter "joins" ["group"] "Joins whose wait has ended without a failure.";
    "trine_queue_dead_removed_total" Counter "messages" ["group"] "Dead messages that were removed for their age.";
    "trine_queue_unique_keys" Gauge "keys" ["group"] "Unique keys that a job holds.";
    "trine_queue_endings" Gauge "jobs" ["group"] "Jobs whose end is remembered.";
    "trine_queue_joins" Gauge "joins" ["group"] "Joins in their queues, also those that no longer wait.";
    "trine_queue_limited" Gauge "keys" ["group"] "Queues, keys and tenants that have used their rate or are held.";
    "trine_schedules" Gauge "schedules" ["group"] "Schedules of the group's queues.";
    "trine_schedule_sent_total" Counter "messages" ["group"] "Messages that schedules have sent.";
    "trine_schedule_skipped_total" Counter "instants" ["group"] "Instants that were skipped because the last job was unfinished.";
    "trine_schedule_missed_total" Counter "instants" ["group"] "Instants that got no message because of an outage.";
    "trine_schedule_refused_total" Counter "attempts" ["group"] "Attempts of schedules that their queue has refused.";
    // Single queues, on the leader of their group.
    "trine_queues_without_metrics" Gauge "queues" ["group"] "Queues that --queue-metrics names and --queue-metrics-max leaves out; 0 if this node does not lead.";
    "trine_per_queue_messages" Gauge "messages" ["group", "queue", "partition", "state"] "Messages of the queue by their state: ready, delayed, in_flight, dead.";
    "trine_per_queue_retrying" Gauge "messages" ["group", "queue", "partition"] "Delayed messages of the queue that back off after a failed attempt.";
    "trine_per_queue_failing" Gauge "boolean" ["group", "queue", "partition"] "1 if more than half of the queue's last 64 attempts have failed, and messages retry or failures go on.";
    "trine_per_queue_bytes" Gauge "bytes" ["group", "queue", "partition"] "Bytes of the bodies of the queue's messages.";
    "trine_per_queue_oldest_ready_seconds" Gauge "seconds" ["group", "queue", "partition"] "Age of the queue's oldest ready message, in log time; 0 if none is ready.";
    "trine_per_queue_paused" Gauge "boolean" ["group", "queue", "partition"] "1 if the queue is paused.";
    "trine_per_queue_sent_total" Counter "messages" ["group", "queue", "partition"] "Messages put into the queue under this leader.";
    "trine_per_queue_delivered_total" Counter "deliveries" ["group", "queue", "partition"] "Deliveries under this leader, repeated ones included.";
    "trine_per_queue_acknowledged_total" Counter "messages" ["group", "queue", "partition"] "Messages acknowledged under this leader.";
    "trine_per_queue_failed_total" Counter "deliveries" ["group", "queue", "partition"] "Deliveries that were nacked or timed out under this leader.";
    "trine_per_queue_died_total" Counter "messages" ["group", "queue", "partition"] "Messages that became dead under this leader.";
    "trine_queues_with_losses" Gauge "queues" ["group", "kind"] "Queues and topics with a refusal or loss of this kind in the last 5 minutes, or with a transfer that is blocked now; 0 if this node does not lead.";
    "trine_per_queue_losses" Gauge "messages" ["group", "queue", "partition", "kind"] "For each of those queues: its refusals or losses of this kind since the last hour without any.";
    "trine_per_topic_subscriptions" Gauge "subscriptions" ["group", "topic"] "Queues that are subscribed to the topic.";
    "trine_per_topic_blocked" Gauge "subscriptions" ["group", "topic"] "Subscribed queues that do not take their next message.";
    "trine_per_topic_backlog" Gauge "messages" ["group", "topic"] "Messages of the topic that some queue has yet to get.";
    "trine_per_topic_backlog_max" Gauge "messages" ["group", "topic"] "The backlog at which the topic refuses its publishers.";
    // Locks, as this node has applied them.
    "trine_locks_held" Gauge "locks" ["group"] "Locks of the group that are held.";
    "trine_lock_oldest_held_seconds" Gauge "seconds" ["group"] "How long the oldest holder has held its lock, in log time; 0 if no lock is held.";
    "trine_lock_granted_total" Counter "grants" ["group"] "Locks granted.";
    "trine_lock_renewed_total" Counter "renewals" ["group"] "Renewed leases of locks.";
    "trine_lock_released_total" Counter "releases" ["group"] "Locks released by their holders.";
    "trine_lock_expired_total" Counter "expirations" ["group"] "Locks whose lease expired before they were released.";
    "trine_lock_contended_total" Counter "requests" ["group"] "Requests for a lock that was not available at once.";
    "trine_lock_forced_total" Counter "grants" ["group"] "Grants that an operator ended by force.";
    "trine_lock_waiters" Gauge "requests" ["group"] "Requests that wait for a lock.";
    "trine_lock_oldest_waiter_seconds" Gauge "seconds" ["group"] "How long the oldest request has waited, in log time; 0 if none waits.";
    "trine_lock_waits_total" Counter "requests" ["group"] "Requests that had to wait for a lock.";
    "trine_lock_waits_ended_total" Counter "requests" ["group", "end"] "Waits that ended without a grant, by reason: timeout, cancelled, abandoned (the client or its session is gone).";
    "trine_lock_deadlocks_total" Counter "requests" ["group"] "Requests refused because waiting would have caused a deadlock.";
    "trine_lock_fences" Gauge "resources" ["group"] "Resources for which the highest fencing token is stored.";
    "trine_lock_wait_seconds" Histogram "seconds" ["group"] in HOLD "How long requests waited for their grant, in log time, without those that were granted at once.";
    "trine_lock_hold_seconds" Histogram "seconds" ["group", "end"] in HOLD "How long locks were held, in log time, by their end: released, expired.";
    // The cache.
    "trine_cache_reads_total" Counter "reads" ["result"] "The reads of this node's clients, those of client-side caches included, by whether the key had a value: found, missing.";
    "trine_cache_hits_total" Counter "reads" ["state"] "Reads answered from this node's own cache, by the state of the line.";
    "trine_cache_misses_total" Counter "reads" [] "Reads that had to use the bus.";
    "trine_cache_lines" Gauge "lines" ["group", "state"] "Lines in this node's cache by their state: M, E, S.";
    "trine_cache_bytes" Gauge "bytes" ["group"] "Bytes of keys and values in this node's cache.";
    "trine_cache_memory_bytes" Gauge "bytes" ["group"] "Bytes of keys and values in the group's main memory, as this node has applied it.";
    "trine_cache_memory_resident_bytes" Gauge "bytes" ["group"] "Bytes of the node's memory that the group's main memory takes, with its bookkeeping and without the large values in files.";
    "trine_cache_evictable_bytes" Gauge "bytes" ["group"] "Bytes of keys and values in the group's main memory that may be evicted.";
    "trine_cache_room_bytes" Gauge "bytes" ["group"] "Evictable bytes that fit into this node's memory and disk; at the leader, into those of every replica.";
    "trine_cache_redis_unreachable" Gauge "boolean" ["group"] "1 while this node leads the group and cannot use the Redis that is its main memory.";
    "trine_cache_memory_max_bytes" Gauge "bytes" ["group"] "Bytes of keys and values that the group's main memory may hold: `--cache-mb`.";
    "trine_cache_evicted_values_total" Counter "values" ["group"] "Marked values that this node, as the group's leader, has evicted from a full main memory.";
    "trine_cache_client_copies" Gauge "copies" ["group"] "Copies of this node's lines that its clients may read without a request.";
    "trine_cache_copy_notices_total" Counter "notices" ["group"] "Notices to clients to drop copies.";
    "trine_cache_evictions_total" Counter "lines" ["group"] "Lines evicted to make room for others.";
    "trine_cache_dirty_lines" Gauge "lines" ["group"] "Values written on this node and not yet in main memory.";
    "trine_cache_dirty_bytes" Gauge "bytes" ["group"] "Bytes of the values written on this node and not yet in main memory.";
    "trine_cache_oldest_dirty_seconds" Gauge "seconds" ["group"] "Age of the oldest value that is not yet in main memory; 0 if there is none.";
    "trine_cache_write_backs_total" Counter "values" ["group"] "Dirty values of this node that were written back to main memory.";
    "trine_cache_writes_lost_total" Counter "values" ["group"] "Local writes discarded because the node lost the ownership before they were written back.";
    "trine_cache_coherence_checks_total" Counter "copies" ["group"] "Copies in this node's cache that the auditor compared with their home.";
    "trine_cache_coherence_violations_total" Counter "copies" ["group"] "Compared copies that were served although they differed from their home: a bug in Trine.";
    "trine_bus_lease" Gauge "boolean" ["group"] "1 if this node has a valid lease on the group's bus, so that its cache serves hits.";
    "trine_bus_lease_margin_seconds" Histogram "seconds" ["group"] in MARGIN "Remaining time of a bus lease when its renewal arrived.";
    "trine_bus_lease_lapses_total" Counter "leases" ["group"] "Bus leases of this node that expired before their renewal or ended with their home.";
    "trine_bus_messages_total" Counter "messages" ["kind"] "Messages of the snoop bus sent to other nodes, by kind.";
    "trine_bus_snoop_seconds" Histogram "seconds" ["group"] in ROUND_TRIP "Time from a home's first snoop of a transaction to a node's acknowledgement.";
}

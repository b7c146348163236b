//! Handles of the metrics that belong to the whole node: requests, connections, storage, the process.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram};
use trine_protocol::error::Outcome;
use trine_protocol::{Command, Error};

use super::{REQUEST_SECONDS, counter, gauge, histogram};

macro_rules! reasons {
    ($($(#[$doc:meta])* $reason:ident $label:literal,)*) => {
        /// Why a connection or a request was refused: the values of the label of `trine_refused_total`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Refused { $($(#[$doc])* $reason,)* }

        const REASONS: &[&str] = &[$($label,)*];
    };
}

reasons! {
    /// The node has reached its limit of connections.
    TooManyConnections "too_many_connections",
    /// One address has reached its limit of connections.
    TooManyFromAddress "too_many_from_address",
    /// There was no valid handshake in time.
    Handshake "handshake",
    /// Missing or wrong credentials.
    Unauthenticated "unauthenticated",
    /// The client's permissions do not cover the request.
    Forbidden "forbidden",
    /// An HTTP request names another host.
    ForeignHost "foreign_host",
    /// Another cluster, an unknown node, or another incarnation of a known one.
    WrongCluster "wrong_cluster",
    /// The bytes are not a frame of the protocol.
    BadFrame "bad_frame",
    /// The connection has too many unanswered requests.
    TooManyInFlight "too_many_in_flight",
    /// An identity has reached its limit of connections or requests.
    TooManyOfIdentity "too_many_of_identity",
    /// The request memory of the node, or of an identity, is exhausted.
    TooManyBytes "too_many_bytes",
    /// A frame or an HTTP request arrived too slowly.
    TooSlow "too_slow",
    /// A replica's inbox or the table of waiting requests is full.
    Overloaded "overloaded",
    /// The node is shutting down.
    ShuttingDown "shutting_down",
    /// The other side did not read until the write deadline, or was silent for too long.
    Unresponsive "unresponsive",
}

handles! {
    /// Frames, their bytes, and the messages in them, between nodes in one direction.
    Direction {
        frames: counter "trine_peer_frames_total",
        bytes: counter "trine_peer_bytes_total",
        messages: counter "trine_peer_messages_total",
    }
}

handles! {
    /// The metrics of a node that do not depend on a group.
    NodeMetrics {
        cache_misses: counter "trine_cache_misses_total",
        cache_found: counter "trine_cache_reads_total" ["found"],
        cache_missing: counter "trine_cache_reads_total" ["missing"],
        queue_consumers: gauge "trine_queue_consumers",
        queue_credit: gauge "trine_queue_credit",
        requests_in_flight: gauge "trine_requests_in_flight",
        connections_client: gauge "trine_connections" ["client"],
        connections_peer: gauge "trine_connections" ["peer"],
        client_frames_sent: counter "trine_client_frames_total" ["sent"],
        client_bytes_sent: counter "trine_client_bytes_total" ["sent"],
        client_frames_received: counter "trine_client_frames_total" ["received"],
        client_bytes_received: counter "trine_client_bytes_total" ["received"],
        dropped_away: counter "trine_peer_dropped_total" ["away"],
        dropped_full: counter "trine_peer_dropped_total" ["full"],
        sqs_excused_receives: counter "trine_sqs_excused_receives_total",
        clock_pauses: counter "trine_clock_pauses_total",
        history_dropped_limit: counter "trine_history_dropped_bytes_total" ["limit"],
        history_dropped_disk: counter "trine_history_dropped_bytes_total" ["disk"],
        history_dropped_overload: counter "trine_history_dropped_bytes_total" ["overload"],
        history_dropped_damage: counter "trine_history_dropped_bytes_total" ["damage"],
        erasure_waiting_seconds: gauge "trine_erasure_waiting_seconds",
        log_lines_dropped: counter "trine_log_lines_dropped_total",
        uptime_seconds: gauge "trine_uptime_seconds",
        ready: gauge "trine_ready",
        exposed: gauge "trine_exposed",
        certificates_unusable: gauge "trine_file_unusable" ["certificates"],
        sqs_certificate_unusable: gauge "trine_file_unusable" ["sqs_certificate"],
        access_file_unusable: gauge "trine_file_unusable" ["access"],
        certificate_left_seconds: gauge "trine_certificate_left_seconds",
    } and {
        /// Traffic to other nodes.
        pub sent: Direction = Direction::labelled(&["sent"]),
        /// Traffic from other nodes.
        pub received: Direction = Direction::labelled(&["received"]),
        /// Hits by state: M, E, S.
        pub cache_hits: [Counter; 3] = ["M", "E", "S"].map(|state| counter("trine_cache_hits_total", &[state])),
        reads: [AtomicU64; 2] = Default::default(),
        commands: Vec<CommandMetrics> = Command::ALL.iter().copied().map(CommandMetrics::new).collect(),
        refused: Vec<Counter> = REASONS.iter().map(|reason| counter("trine_refused_total", &[reason])).collect(),
    }
}

/// The answers to one command.
#[derive(Debug)]
struct CommandMetrics {
    command: Command,
    outcomes: [Counter; 4],
    seconds: Histogram,
    /// The same buckets, and one for slower answers. The recorder gives its own only in the text of all metrics.
    buckets: [AtomicU64; REQUEST_SECONDS.len() + 1],
}

impl CommandMetrics {
    fn new(command: Command) -> Self {
        let of_outcome = |outcome| counter("trine_requests_total", &[command.name(), outcome]);
        let outcomes = ["ok", "refused", "not_done", "unknown"].map(of_outcome);
        let seconds = histogram("trine_request_seconds", &[command.name()]);
        Self { command, outcomes, seconds, buckets: Default::default() }
    }
}

impl NodeMetrics {
    /// Counts an answered request.
    pub fn answered<T>(&self, command: Command, result: &Result<T, Error>, took: Duration) {
        let outcome = match result.as_ref().map_err(|error| error.code.outcome()) {
            Ok(_) => 0,
            Err(Outcome::Refused) => 1,
            Err(Outcome::NotDone) => 2,
            Err(Outcome::Unknown) => 3,
        };
        // To a REST client these are one request, and its dashboards know it by the older name.
        let command = if command == Command::AcquireInLine { Command::Acquire } else { command };
        let position = Command::ALL.binary_search(&command).expect("every command is in the table");
        let CommandMetrics { outcomes, seconds, buckets, .. } = &self.commands[position];
        outcomes[outcome].increment(1);
        seconds.record(took);
        let took = took.as_secs_f64();
        buckets[REQUEST_SECONDS.partition_point(|bound| *bound < took)].fetch_add(1, Ordering::Relaxed);
    }

    /// For each command that was answered: its name, and its answers in each bucket of latency.
    pub fn answers(&self) -> Vec<(String, Vec<u64>)> {
        let of_command = |CommandMetrics { command, buckets, .. }: &CommandMetrics| {
            let buckets: Vec<u64> = buckets.iter().map(|count| count.load(Ordering::Relaxed)).collect();
            buckets.iter().any(|count| *count > 0).then(|| (command.name().to_owned(), buckets))
        };
        self.commands.iter().filter_map(of_command).collect()
    }

    /// Counts reads of the cache.
    pub fn count_reads(&self, has_found: bool, reads: u64) {
        self.reads[usize::from(has_found)].fetch_add(reads, Ordering::Relaxed);
    }

    /// The reads that have found a value, and the others.
    pub fn reads(&self) -> (u64, u64) {
        (self.reads[1].load(Ordering::Relaxed), self.reads[0].load(Ordering::Relaxed))
    }

    /// Gives these counts to the recorder, from which the console could not read them.
    pub fn export_reads(&self) {
        let (found, missing) = self.reads();
        self.cache_found.absolute(found);
        self.cache_missing.absolute(missing);
    }

    /// Counts a refusal.
    pub fn refuse(&self, reason: Refused) {
        self.refused[reason as usize].increment(1);
    }
}

/// The metrics of this node.
pub fn node() -> &'static NodeMetrics {
    static NODE: OnceLock<NodeMetrics> = OnceLock::new();
    NODE.get_or_init(|| {
        gauge("trine_build_info", &[env!("CARGO_PKG_VERSION")]).set(1.0);
        let node = NodeMetrics::labelled(&[]);
        node.certificate_left_seconds.set(f64::INFINITY);
        node
    })
}

handles! {
    /// The metrics of a node's storage.
    StorageMetrics {
        log_append_seconds: histogram "trine_log_append_seconds",
        log_fsync_seconds: histogram "trine_log_fsync_seconds",
        log_rounds: counter "trine_log_rounds_total",
        log_writes: counter "trine_log_writes_total",
        log_waiting: gauge "trine_log_waiting",
        log_bytes: gauge "trine_log_disk_bytes",
        state_bytes: gauge "trine_state_disk_bytes",
        queue_disk_bytes: gauge "trine_queue_disk_bytes",
        queue_live_bytes: gauge "trine_queue_live_bytes",
        state_fsync_seconds: histogram "trine_state_fsync_seconds",
        checkpoints: counter "trine_state_checkpoints_total",
        snapshots_installed: counter "trine_snapshots_installed_total",
    }
}

/// The metrics of this node's storage.
pub fn storage() -> &'static StorageMetrics {
    static STORAGE: OnceLock<StorageMetrics> = OnceLock::new();
    STORAGE.get_or_init(|| StorageMetrics::labelled(&[]))
}

/// Whether this node is connected to a peer.
pub fn peer_connected(peer: &str) -> Gauge {
    gauge("trine_peer_connected", &[peer])
}

/// How far this node's wall clock is ahead of a peer's.
pub fn peer_clock_ahead(peer: &str) -> Gauge {
    gauge("trine_peer_clock_ahead_seconds", &[peer])
}

handles! {
    /// The metrics that the operating system provides about the process and its disk.
    ProcessMetrics {
        open_files: gauge "trine_open_files",
        open_files_max: gauge "trine_open_files_max",
        memory_bytes: gauge "trine_memory_bytes",
        disk_free_bytes: gauge "trine_disk_free_bytes",
        disk_size_bytes: gauge "trine_disk_size_bytes",
        disk_is_short: gauge "trine_room_short" ["disk"],
        memory_is_short: gauge "trine_room_short" ["memory"],
    }
}

/// The metrics of this process.
pub fn process() -> &'static ProcessMetrics {
    static PROCESS: OnceLock<ProcessMetrics> = OnceLock::new();
    PROCESS.get_or_init(|| ProcessMetrics::labelled(&[]))
}

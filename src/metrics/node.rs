//! Handles of the metrics that belong to the whole node: requests, connections, storage, the process.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram};
use trine_protocol::error::Outcome;
use trine_protocol::{Command, Error};

use super::{REQUEST_SECONDS, counter, gauge, histogram};

/// Why a connection or a request was refused: the values of the label of `trine_refused_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The node has reached its limit of connections.
    TooManyConnections,
    /// One address has reached its limit of connections.
    TooManyFromAddress,
    /// There was no valid handshake in time.
    Handshake,
    /// Missing or wrong credentials.
    Unauthenticated,
    /// The client's grants do not cover the request.
    Forbidden,
    /// An HTTP request names another host.
    ForeignHost,
    /// Another cluster, an unknown node, or another incarnation of a known one.
    WrongCluster,
    /// The bytes are not a frame of the protocol.
    BadFrame,
    /// The connection has too many unanswered requests.
    TooManyInFlight,
    /// An identity has reached its limit of connections or requests.
    TooManyOfIdentity,
    /// The request memory of the node, or of an identity, is exhausted.
    TooManyBytes,
    /// A frame or an HTTP request arrived too slowly.
    TooSlow,
    /// A replica's inbox or the table of waiting requests is full.
    Overloaded,
    /// The node is shutting down.
    ShuttingDown,
    /// The other side did not read until the write deadline, or was silent for too long.
    Unresponsive,
}

impl Refused {
    const ALL: [(Self, &str); 15] = [
        (Self::TooManyConnections, "too_many_connections"),
        (Self::TooManyFromAddress, "too_many_from_address"),
        (Self::Handshake, "handshake"),
        (Self::Unauthenticated, "unauthenticated"),
        (Self::Forbidden, "forbidden"),
        (Self::ForeignHost, "foreign_host"),
        (Self::WrongCluster, "wrong_cluster"),
        (Self::BadFrame, "bad_frame"),
        (Self::TooManyInFlight, "too_many_in_flight"),
        (Self::TooManyOfIdentity, "too_many_of_identity"),
        (Self::TooManyBytes, "too_many_bytes"),
        (Self::TooSlow, "too_slow"),
        (Self::Overloaded, "overloaded"),
        (Self::ShuttingDown, "shutting_down"),
        (Self::Unresponsive, "unresponsive"),
    ];
}

/// Frames, bytes and messages between nodes in one direction.
#[derive(Debug)]
pub struct Direction {
    /// Frames.
    pub frames: Counter,
    /// Bytes of the frames.
    pub bytes: Counter,
    /// Messages inside the frames.
    pub messages: Counter,
}

impl Direction {
    fn new(direction: &str) -> Self {
        let of = |name| counter(name, &[direction]);
        let frames = of("trine_peer_frames_total");
        let bytes = of("trine_peer_bytes_total");
        Self { frames, bytes, messages: of("trine_peer_messages_total") }
    }
}

/// The metrics of a node that do not depend on a group.
#[derive(Debug)]
pub struct NodeMetrics {
    requests: Vec<[Counter; 4]>,
    request_seconds: Vec<Histogram>,
    /// The same buckets, and one for slower answers. The recorder gives its own only as a part of the text of all metrics.
    answers: Vec<[AtomicU64; REQUEST_SECONDS.len() + 1]>,
    refused: Vec<Counter>,
    /// Hits by state: M, E, S.
    pub cache_hits: [Counter; 3],
    /// Reads that had to use the bus.
    pub cache_misses: Counter,
    /// Subscriptions of this node's clients.
    pub queue_consumers: Gauge,
    /// Deliveries that may be pushed to them.
    pub queue_credit: Gauge,
    /// Requests that wait for a replica.
    pub requests_in_flight: Gauge,
    /// Open connections of clients.
    pub connections_client: Gauge,
    /// Open connections from peers.
    pub connections_peer: Gauge,
    /// Traffic to other nodes.
    pub sent: Direction,
    /// Traffic from other nodes.
    pub received: Direction,
    /// Frames to clients.
    pub client_frames_sent: Counter,
    /// Bytes of the frames to clients.
    pub client_bytes_sent: Counter,
    /// Frames from clients.
    pub client_frames_received: Counter,
    /// Bytes of the frames from clients.
    pub client_bytes_received: Counter,
    /// Messages dropped because the peer is disconnected.
    pub dropped_away: Counter,
    /// Messages dropped because a buffer was full.
    pub dropped_full: Counter,
    /// Pauses of the machine, as the clocks show them.
    pub clock_pauses: Counter,
    /// Receives of SQS that got an empty answer in place of an error.
    pub sqs_excused_receives: Counter,
    /// Lines of the log that standard error did not take.
    pub log_lines_dropped: Counter,
    /// Seconds since the start.
    pub uptime_seconds: Gauge,
    /// Whether the node is ready.
    pub ready: Gauge,
    /// Seconds until the node's certificate expires.
    pub certificate_left_seconds: Gauge,
    /// Whether other machines reach the node without TLS, and `--insecure` is not set.
    pub exposed: Gauge,
    /// Whether the certificates on disk cannot be used.
    pub certificates_unusable: Gauge,
    /// The same for the public certificate of the SQS port.
    pub sqs_certificate_unusable: Gauge,
    /// The same for the access file.
    pub access_file_unusable: Gauge,
}

impl NodeMetrics {
    fn new() -> Self {
        let of_command = |command: &Command| {
            ["ok", "refused", "not_done", "unknown"]
                .map(|outcome| counter("trine_requests_total", &[command.name(), outcome]))
        };
        let seconds = |command: &Command| histogram("trine_request_seconds", &[command.name()]);
        gauge("trine_build_info", &[env!("CARGO_PKG_VERSION")]).set(1.0);
        let certificate_left_seconds = gauge("trine_certificate_left_seconds", &[]);
        certificate_left_seconds.set(f64::INFINITY);
        Self {
            requests: Command::ALL.iter().map(of_command).collect(),
            request_seconds: Command::ALL.iter().map(seconds).collect(),
            answers: Command::ALL.iter().map(|_| Default::default()).collect(),
            refused: Refused::ALL.iter().map(|(_, reason)| counter("trine_refused_total", &[reason])).collect(),
            cache_hits: ["M", "E", "S"].map(|state| counter("trine_cache_hits_total", &[state])),
            cache_misses: counter("trine_cache_misses_total", &[]),
            queue_consumers: gauge("trine_queue_consumers", &[]),
            queue_credit: gauge("trine_queue_credit", &[]),
            requests_in_flight: gauge("trine_requests_in_flight", &[]),
            connections_client: gauge("trine_connections", &["client"]),
            connections_peer: gauge("trine_connections", &["peer"]),
            sent: Direction::new("sent"),
            received: Direction::new("received"),
            client_frames_sent: counter("trine_client_frames_total", &["sent"]),
            client_bytes_sent: counter("trine_client_bytes_total", &["sent"]),
            client_frames_received: counter("trine_client_frames_total", &["received"]),
            client_bytes_received: counter("trine_client_bytes_total", &["received"]),
            dropped_away: counter("trine_peer_dropped_total", &["away"]),
            dropped_full: counter("trine_peer_dropped_total", &["full"]),
            sqs_excused_receives: counter("trine_sqs_excused_receives_total", &[]),
            clock_pauses: counter("trine_clock_pauses_total", &[]),
            log_lines_dropped: counter("trine_log_lines_dropped_total", &[]),
            uptime_seconds: gauge("trine_uptime_seconds", &[]),
            ready: gauge("trine_ready", &[]),
            certificate_left_seconds,
            exposed: gauge("trine_exposed", &[]),
            certificates_unusable: gauge("trine_file_unusable", &["certificates"]),
            sqs_certificate_unusable: gauge("trine_file_unusable", &["sqs_certificate"]),
            access_file_unusable: gauge("trine_file_unusable", &["access"]),
        }
    }

    /// Counts an answered request.
    pub fn answered<T>(&self, command: Command, result: &Result<T, Error>, took: Duration) {
        let outcome = match result.as_ref().map_err(|error| error.code.outcome()) {
            Ok(_) => 0,
            Err(Outcome::Refused) => 1,
            Err(Outcome::NotDone) => 2,
            Err(Outcome::Unknown) => 3,
        };
        let position = Command::ALL.iter().position(|known| *known == command).expect("every command is in the table");
        self.requests[position][outcome].increment(1);
        self.request_seconds[position].record(took);
        let seconds = took.as_secs_f64();
        self.answers[position][REQUEST_SECONDS.partition_point(|bound| *bound < seconds)]
            .fetch_add(1, Ordering::Relaxed);
    }

    /// For each command that was answered: its name, and its answers in each bucket of latency.
    pub(crate) fn answers(&self) -> Vec<(String, Vec<u64>)> {
        let of_command = |(command, buckets): (&Command, &[AtomicU64; REQUEST_SECONDS.len() + 1])| {
            let buckets: Vec<u64> = buckets.iter().map(|count| count.load(Ordering::Relaxed)).collect();
            buckets.iter().any(|count| *count > 0).then(|| (command.name().to_owned(), buckets))
        };
        Command::ALL.iter().zip(&self.answers).filter_map(of_command).collect()
    }

    /// Counts a refusal.
    pub fn refuse(&self, reason: Refused) {
        let position =
            Refused::ALL.iter().position(|(known, _)| *known == reason).expect("every reason is in the list");
        self.refused[position].increment(1);
    }
}

/// The metrics of this node.
pub fn node() -> &'static NodeMetrics {
    static NODE: OnceLock<NodeMetrics> = OnceLock::new();
    NODE.get_or_init(NodeMetrics::new)
}

/// The metrics of a node's storage.
#[derive(Debug)]
pub struct StorageMetrics {
    /// Time to append one write to the log's file, before its fdatasync.
    pub log_append_seconds: Histogram,
    /// Time of one fdatasync of the log.
    pub log_fsync_seconds: Histogram,
    /// Rounds of the log's writer, each with one fdatasync.
    pub log_rounds: Counter,
    /// Writes to the log.
    pub log_writes: Counter,
    /// Writes that wait for the log.
    pub log_waiting: Gauge,
    /// Bytes of the log.
    pub log_bytes: Gauge,
    /// Bytes of the state store.
    pub state_bytes: Gauge,
    /// Bytes of the files that hold only bodies of messages.
    pub queue_disk_bytes: Gauge,
    /// Bytes of the bodies in them whose messages wait or are in flight.
    pub queue_live_bytes: Gauge,
    /// Time to make the state store durable.
    pub state_fsync_seconds: Histogram,
    /// Checkpoints.
    pub checkpoints: Counter,
    /// Installed snapshots.
    pub snapshots_installed: Counter,
}

/// The metrics of this node's storage.
pub fn storage() -> &'static StorageMetrics {
    static STORAGE: OnceLock<StorageMetrics> = OnceLock::new();
    STORAGE.get_or_init(|| StorageMetrics {
        log_append_seconds: histogram("trine_log_append_seconds", &[]),
        log_fsync_seconds: histogram("trine_log_fsync_seconds", &[]),
        log_rounds: counter("trine_log_rounds_total", &[]),
        log_writes: counter("trine_log_writes_total", &[]),
        log_waiting: gauge("trine_log_waiting", &[]),
        log_bytes: gauge("trine_log_disk_bytes", &[]),
        state_bytes: gauge("trine_state_disk_bytes", &[]),
        queue_disk_bytes: gauge("trine_queue_disk_bytes", &[]),
        queue_live_bytes: gauge("trine_queue_live_bytes", &[]),
        state_fsync_seconds: histogram("trine_state_fsync_seconds", &[]),
        checkpoints: counter("trine_state_checkpoints_total", &[]),
        snapshots_installed: counter("trine_snapshots_installed_total", &[]),
    })
}

/// Whether this node is connected to a peer.
pub fn peer_connected(peer: &str) -> Gauge {
    gauge("trine_peer_connected", &[peer])
}

/// How far this node's wall clock is ahead of a peer's.
pub fn peer_clock_ahead(peer: &str) -> Gauge {
    gauge("trine_peer_clock_ahead_seconds", &[peer])
}

/// The metrics that the operating system provides about the process and its disk.
#[derive(Debug)]
pub struct ProcessMetrics {
    /// Files and sockets that are open.
    pub open_files: Gauge,
    /// The limit of open files.
    pub open_files_max: Gauge,
    /// Memory in use.
    pub memory_bytes: Gauge,
    /// Free space, for this process, on the file system of the data directory.
    pub disk_free_bytes: Gauge,
    /// Size of that file system.
    pub disk_size_bytes: Gauge,
    /// Whether too little of that file system is free to accept everything.
    pub disk_is_short: Gauge,
    /// The same for memory.
    pub memory_is_short: Gauge,
}

/// The metrics of this process.
pub fn process() -> &'static ProcessMetrics {
    static PROCESS: OnceLock<ProcessMetrics> = OnceLock::new();
    PROCESS.get_or_init(|| ProcessMetrics {
        open_files: gauge("trine_open_files", &[]),
        open_files_max: gauge("trine_open_files_max", &[]),
        memory_bytes: gauge("trine_memory_bytes", &[]),
        disk_free_bytes: gauge("trine_disk_free_bytes", &[]),
        disk_size_bytes: gauge("trine_disk_size_bytes", &[]),
        disk_is_short: gauge("trine_room_short", &["disk"]),
        memory_is_short: gauge("trine_room_short", &["memory"]),
    })
}

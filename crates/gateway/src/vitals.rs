//! What a node measures of its machine and its links, for the rules in `findings`.
//!
//! These types travel between nodes, and as JSON to `trine doctor`, so new fields come last. They hold no secret. Only
//! [`ClientTroubles`] has names of queues, keys, locks or clients.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trine_cache::RedisStage;
use trine_replica::redis::RedisReport;

/// The age at which a backup without a known interval is overdue: a day, and two hours to make the next one.
pub const BACKUP_AGE_MS_DEFAULT: u64 = 26 * 3_600_000;

/// The measurements of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// Up to five seconds old, so that a hanging disk delays no answer.
    pub machine: Machine,
    /// Bytes of the log and of the state.
    pub data_bytes: u64,
    /// Free bytes of the disk below which the node refuses requests.
    pub disk_reserve_bytes: u64,
    /// The median time of the last syncs.
    pub sync_us: Option<u64>,
    /// The node's connection to each peer.
    pub links: BTreeMap<String, Link>,
    /// For each peer: this node's wall clock, less that in the peer's last ping. The ping's way adds to the figure.
    pub clock_ahead_ms: BTreeMap<String, i64>,
    /// The first expiry in the node's chain of certificates, in seconds since 1970.
    pub certificate_ends: Option<u64>,
    /// The expiry of the public certificate of the SQS port.
    pub sqs_certificate_ends: Option<u64>,
    /// The last backup that the node has heard of.
    pub backup: Option<BackupAge>,
    /// The copies that each group is meant to have; 0 from a version before 0.3.0.
    pub copies_meant: u32,
    /// What the node is repairing. From version 0.4.0.
    pub repairs: Repairs,
    /// Redis as main memory, for each group that the node leads. From version 0.5.0.
    pub redis: Vec<RedisVitals>,
    /// Empty for a client without the permission `cluster:access`. From version 0.5.0.
    pub clients: ClientTroubles,
    /// For each group, in their order. From version 0.6.0.
    pub waiting_work: Vec<WaitingWork>,
    /// The ports that admit callers without credentials, each as its kind and its address. A node without any
    /// credentials leaves out those on loopback. From version 0.6.0.
    pub open_ports: Vec<String>,
}

/// The sends, cache writes and acquires that wait for their turn at one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WaitingWork {
    /// Their number.
    pub requests: u64,
    /// How long the one has waited whose time runs out first.
    pub waited_ms: u64,
}

/// The clients of a node that need attention, by their identities.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientTroubles {
    /// Those that were refused lately.
    pub refused: BTreeMap<String, RecentRefusals>,
    /// The first expiry among each one's certificates, in seconds since 1970, if that is soon.
    pub certificates: BTreeMap<String, u64>,
}

/// An identity's refusals since its last long pause, or since the last change of the access file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecentRefusals {
    /// Their number.
    pub times: u64,
    /// The time of the last one, in milliseconds since 1970.
    pub last_ms: u64,
    /// What the last one was for.
    pub need: String,
}

/// What a group's leader knows of Redis.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RedisVitals {
    /// The group.
    pub group: u32,
    /// How far the group has gone with Redis.
    pub stage: RedisStage,
    /// Why the leader cannot use Redis.
    pub outage: Option<String>,
    /// One sentence for each setting of Redis that can lose values.
    pub risks: Vec<String>,
    /// The safe settings of which Redis does not say whether it has them.
    pub unchecked: Vec<String>,
    /// The results of jobs that are still in Redis do not fit into the group.
    pub import_lacks_room: bool,
}

impl RedisVitals {
    pub fn of(group: u32, report: &RedisReport) -> Self {
        let RedisReport { stage, outage, settings, import_lacks_room } = report.clone();
        Self { group, stage, outage, risks: settings.risks, unchecked: settings.unchecked, import_lacks_room }
    }
}

/// The repairs that are under way on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Repairs {
    /// The groups with damaged bodies.
    pub damage: Vec<Damage>,
    /// The snapshots that the node is sending.
    pub snapshots: Vec<SnapshotProgress>,
    /// Present while the node rebuilds itself.
    pub rebuild: Option<RebuildProgress>,
}

/// The damaged bodies of one replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Damage {
    /// The group.
    pub group: u32,
    /// Bodies that are damaged now.
    pub damaged: u64,
    /// Those of them for which the other replicas were asked in vain.
    pub without_copy: u64,
    /// Bodies that were repaired since the node started.
    pub repaired: u64,
}

/// A snapshot on its way.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotProgress {
    /// The group.
    pub group: u32,
    /// The node that receives it.
    pub to: String,
    /// The bytes that have arrived.
    pub sent_bytes: u64,
    /// An estimate of all bytes.
    pub total_bytes: u64,
}

/// How far a rebuilding node is. Both counts are 0 until it is readmitted.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RebuildProgress {
    /// The groups in which it votes again.
    pub groups_done: u32,
    /// All its groups.
    pub groups: u32,
}

/// The figures of the operating system. One that the system does not give is 0.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// Open files and sockets.
    pub open_files: u64,
    /// Their limit.
    pub open_files_max: u64,
    /// Resident memory.
    pub memory_bytes: u64,
    /// The size of the file system of the data directory.
    pub disk_size_bytes: u64,
    /// Its free space.
    pub disk_free_bytes: u64,
    /// Its type, as statfs(2) numbers it.
    pub file_system: u32,
}

/// The connection over which a node sends to one peer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    /// The address that was tried last.
    pub address: String,
    /// Why there is no connection; None if there is one, and during the first attempt.
    pub error: Option<String>,
    /// The median time of the last pings, there and back.
    pub round_trip_ms: Option<u64>,
}

/// The age of a backup.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BackupAge {
    /// Milliseconds since it was verified.
    pub age_ms: u64,
    /// The age at which the next one is overdue.
    pub limit_ms: u64,
}

/// The last `N` samples of a time. Their median ignores a single stall, and forgets a fault that is over.
#[derive(Debug)]
pub struct Recent<const N: usize> {
    samples: [u64; N],
    count: usize,
}

impl<const N: usize> Default for Recent<N> {
    fn default() -> Self {
        Self::new()
    }
}

impl<const N: usize> Recent<N> {
    /// Fewer samples than these say nothing.
    const SAMPLES_MIN: usize = 5;

    pub const fn new() -> Self {
        Self { samples: [0; N], count: 0 }
    }

    pub fn add(&mut self, sample: u64) {
        self.samples[self.count % N] = sample;
        self.count = self.count.wrapping_add(1);
    }

    pub fn median(&self) -> Option<u64> {
        let (mut samples, count) = (self.samples, self.count.min(N));
        (count >= Self::SAMPLES_MIN).then(|| *samples[..count].select_nth_unstable(count / 2).1)
    }
}

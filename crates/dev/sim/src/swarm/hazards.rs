//! The seeded environment of the replicas: clients, CPUs, machines and other users of Redis.
//!
//! A random stream of its own draws these, and another one decides when they strike. A world of the bank has only those
//! that it asks for, so its seed does not depend on the others.

use trine_primitives::random::Random;

use super::{DiskFaults, NetworkFaults, ProcessFaults, Swarm};
use crate::faults::long::LongFault;
use crate::faults::outages::Outage;
use crate::redis::RedisFaults;
use crate::workload::sometimes;

const CHOICE_STREAM: u64 = 9_120_443 << 20;
/// Mixed into the seed of the stream that decides when hazards strike.
pub(crate) const STRIKE_STREAM: u64 = 3_775_211 << 20;

pub(crate) const HANG_UP: &str = "client hangs up";
pub(crate) const LATE_TASK: &str = "late task in a client";
pub(crate) const LONG_TURN: &str = "long turn";
pub(crate) const REBOOT: &str = "reboot with a smaller clock";
pub(crate) const SOLE_VOTER: &str = "new sole voter restarts";
pub(crate) const OUTSIDE_WRITE: &str = "outside write to Redis";
pub(crate) const REDIS_FULL: &str = "Redis is full";
pub(crate) const REDIS_ERROR: &str = "Redis fails a read";
pub(crate) const NOTICE_DROPPED: &str = "notice of Redis dropped";
/// The names of these faults, as in [`Report::faults`](crate::Report).
pub(crate) const NAMES: [&str; 9] =
    [HANG_UP, LATE_TASK, LONG_TURN, REBOOT, SOLE_VOTER, OUTSIDE_WRITE, REDIS_FULL, REDIS_ERROR, NOTICE_DROPPED];

/// Faults around the replicas. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hazards {
    /// Out of 1,000 operations, how many lose their connection before the client has the answer.
    pub hang_up_per_mille: u64,
    /// Out of 1,000 answers, how many wait for their task in the client while notices pass them.
    pub late_task_per_mille: u64,
    /// The time that a replica takes to apply an entry.
    pub entry_us: u64,
    /// The time that it takes to encode or restore a record. States are small here, so one record stands for many.
    pub record_us: u64,
    /// Whether the monotonic clock is reset after a power cut.
    pub reboots: bool,
    /// Whether the operator removes nodes by force down to the last one, and a voter restarts just as it becomes the
    /// only one.
    pub sole_voters: bool,
    /// Whether most nodes go back to the old version just as the level first rises. No seed draws this.
    pub goes_back: bool,
    /// Whether messages between nodes stay as slow as they are after everything else has healed.
    pub distant: bool,
    /// No node, link or disk fails. So a node must take back whatever a client that hung up has won.
    pub steady: bool,
    /// Whether the audit requires that a new key can still be cached.
    pub probes_directory: bool,
    /// How many keys another program writes in Redis, besides the clients.
    pub outside_keys: u64,
    /// Out of 1,000 reads of Redis how many fail, and out of 1,000 of its notices how many find no room.
    pub redis_error_per_mille: u64,
    /// From when Redis refuses values. It has free space again once everything has healed and all deletions have
    /// reached it.
    pub redis_full_us: Option<u64>,
    /// Whether the clients share a counter that expires.
    pub windows: bool,
    /// Whether clients watch keys, change times to live, and write ephemeral values.
    pub watches: bool,
    /// The `keep_ms` with which clients without a session wait for a lock, as REST clients do. 0 for none.
    pub keep_ms: u32,
    /// Whether bodies are damaged and nodes search for that, in a world of the bank. Other seeds decide for themselves.
    pub damaged_bodies: bool,
    /// Whether that damage hits every copy of one message, and nothing else. No seed draws this.
    pub loses_last_copy: bool,
    /// Whether nodes run short of space, while a worker sends jobs with `uses_reserve` and `dedup_ms`.
    pub shortages: bool,
    /// A pause or a cut that outlasts the time constants.
    pub long_fault: Option<LongFault>,
    /// The only fault of a seed in which availability is checked.
    pub outage: Option<Outage>,
    /// The number of zones, in a seed in which nodes die for good and the planner is checked.
    pub zones: Option<usize>,
    /// In such a seed, the nodes' disks differ in size, and one may hang.
    pub unequal_machines: bool,
}

impl Swarm {
    /// Draws the hazards of a seed, most of which it leaves out.
    pub fn choose_hazards(&mut self, seed: u64) {
        let random = &mut Random::new(seed ^ CHOICE_STREAM);
        let with_redis = if self.redis.is_some() { 500 } else { 0 };
        let work_us = sometimes(random, 200, 20, 200);
        self.hazards = Hazards {
            hang_up_per_mille: sometimes(random, 400, 10, 200),
            late_task_per_mille: sometimes(random, 300, 10, 200),
            entry_us: 2 * work_us,
            record_us: work_us,
            outside_keys: sometimes(random, with_redis, 5, 25),
            redis_error_per_mille: sometimes(random, with_redis, 5, 100),
            redis_full_us: random.chance(with_redis / 2).then(|| random.below(10_000_000)),
            reboots: random.chance(500),
            sole_voters: self.process.churn.is_some() && random.chance(400),
            probes_directory: true,
            windows: Random::new(!seed ^ CHOICE_STREAM).chance(200),
            watches: Random::new(!seed ^ STRIKE_STREAM).chance(400),
            keep_ms: sometimes(random, 400, 100, 2_000) as u32,
            ..Hazards::default()
        };
        if self.hazards.sole_voters && random.chance(500) {
            self.replicas = 1;
        }
        match random.below(100) {
            0..3 => self.make_steady(),
            3..6 if self.groups <= 3 => self.make_distant(),
            // Most faults drop all copies, the stale ones too.
            6..26 if self.hazards.outside_keys > 0 => {
                self.make_steady();
                self.redis = self.redis.take().map(|faults| RedisFaults { outage: None, reset: None, ..faults });
            }
            _ => {}
        }
        self.choose_long_fault(seed);
    }

    /// Ends all faults of nodes, links and disks.
    pub(crate) fn make_steady(&mut self) {
        self.hazards.steady = true;
        self.process = ProcessFaults::none();
        self.disk = DiskFaults { sync_us: self.disk.sync_us, ..DiskFaults::none() };
        self.network = NetworkFaults::none(self.network.delay_us);
    }

    /// Puts the nodes so far apart that the cache repeats each request before the answer arrives.
    pub(crate) fn make_distant(&mut self) {
        self.hazards.distant = true;
        self.network.delay_us = (80_000, 90_000);
        self.deadline_us = 3_000_000;
        // With a few bytes for each round trip, no follower would catch up.
        self.bounds.snapshot_chunk_bytes = 1_000_000;
        self.widen_replication();
    }

    /// Lets a leader send and accept as many entries as a run ever has.
    pub(crate) fn widen_replication(&mut self) {
        self.bounds.append_bytes_max = 1_000_000;
        self.bounds.uncommitted_bytes_max = 1_000_000;
        self.bounds.in_flight_max = 64;
    }
}

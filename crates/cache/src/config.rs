//! The cache's times and bounds.

/// Memory that a line takes beside its key and value: its slot, its entry in the readers' table and in the order of
/// eviction, and a ghost. All of them share one copy of the key.
pub const LINE_OVERHEAD_BYTES: usize = 736;

/// Durations are in microseconds of the monotonic clock.
#[derive(Clone, Debug)]
pub struct Config {
    /// Length of a bus lease. The holder counts it shorter by the drift bound, the home longer.
    pub lease_us: u64,
    /// Longest time between two renewals. A node renews with the last heartbeat before that.
    pub renew_us: u64,
    /// How far two monotonic clocks may differ in speed, in parts per million.
    pub drift_ppm: u64,
    /// The longest that a written value may stay dirty: its write-back starts after half of this.
    pub dirty_us_max: u64,
    /// Bytes of dirty values of one group on one node. A write beyond it is in main memory before it is acknowledged.
    pub dirty_bytes_max: u64,
    /// Prefixes of keys whose writes are in main memory before they are acknowledged.
    pub through: Vec<String>,
    /// Prefixes of keys that are written back, unless a request or `through` says otherwise.
    pub write_back: Vec<String>,
    /// Time after which an unanswered message is sent again.
    pub retry_us: u64,
    /// Time between two copies that the auditor compares with the home's value.
    pub audit_us: u64,
    /// Bytes of the lines of one group on one node. Beyond it, S3-FIFO chooses the line that goes.
    pub lines_bytes_max: usize,
    /// The size charged to a line beside its key and value. A node sets [`LINE_OVERHEAD_BYTES`].
    pub line_overhead_bytes: usize,
    /// Requests that may wait for one key at one node or home; one more gets `Overloaded`.
    pub waiting_max: usize,
    /// Keys for which one home knows transactions or sharers. Beyond it, readers may not keep what they read.
    pub directory_max: usize,
    /// Bytes of keys and values in one group's main memory. A write beyond it evicts evictable values, or is refused.
    pub memory_bytes_max: usize,
    /// Prefixes of keys whose values may be evicted, whatever their writers said.
    pub evictable: Vec<String>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            lease_us: 1_000_000,
            renew_us: 250_000,
            drift_ppm: 10_000,
            dirty_us_max: 1_000_000,
            dirty_bytes_max: 64 * 1024 * 1024,
            through: Vec::new(),
            write_back: Vec::new(),
            retry_us: 100_000,
            audit_us: 1_000_000,
            lines_bytes_max: 64 * 1024 * 1024,
            line_overhead_bytes: 0,
            waiting_max: 1024,
            directory_max: 1_000_000,
            memory_bytes_max: 1024 * 1024 * 1024,
            evictable: Vec::new(),
        }
    }
}

impl Config {
    /// Whether an operator has chosen write-back for this key.
    pub fn has_write_back_prefix(&self, key: &str) -> bool {
        self.write_back.iter().any(|prefix| key.starts_with(prefix.as_str()))
    }

    /// How long a node may serve a value with so much time left. The home's clocks count whole milliseconds.
    pub(super) fn line_life_us(&self, left_ms: u64) -> u64 {
        left_ms.saturating_sub(1).saturating_mul(1_000_u64.saturating_sub(self.drift_ppm.div_ceil(1_000)))
    }

    /// The length of a lease for its holder, who counts from before it sent the request.
    pub fn holder_lease_us(&self) -> u64 {
        self.lease_us - self.lease_us * self.drift_ppm / 1_000_000
    }

    /// The length of a lease for the home, which counts from when it answered.
    pub fn home_lease_us(&self) -> u64 {
        self.lease_us + self.lease_us * self.drift_ppm / 1_000_000
    }
}

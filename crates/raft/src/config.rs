//! The settings of one replica.

use trine_primitives::ids::{Incarnation, NodeId, ReplicaId};

use super::quorum::VOTERS_MAX;

/// Who takes part, timing and limits. All durations are in microseconds.
#[derive(Clone, Debug)]
pub struct Config {
    /// This replica's node.
    pub id: NodeId,
    /// This node's incarnation: 0 for a first node of the group, otherwise that of its data
    /// directory.
    pub incarnation: Incarnation,
    /// The initial voters of the group. A replica that is not among them takes part once a leader's
    /// log says so.
    pub voters: Vec<NodeId>,
    /// Interval between heartbeats.
    pub heartbeat_us: u64,
    /// Shortest election timeout. A voter that has heard its leader refuses votes for this long.
    pub election_us_min: u64,
    /// Longest election timeout.
    pub election_us_max: u64,
    /// How long a leader may delay announcing a new commit index, so that the announcement can
    /// travel with entries, and cover several. Only the followers' own state machines wait for it.
    pub commit_notice_delay_us: u64,
    /// Length of the leader lease, counted from the sending of a heartbeat round that a majority
    /// has acknowledged.
    pub lease_us: u64,
    /// Largest difference in speed between two monotonic clocks, in parts per million.
    pub drift_ppm: u64,
    /// Maximum bytes of entries in one append message.
    pub append_bytes_max: usize,
    /// Maximum number of unanswered append messages to one follower.
    pub in_flight_max: usize,
    /// Maximum bytes of this leader's uncommitted proposals. Beyond it, proposals fail with
    /// `ProposeError::Overloaded`.
    pub uncommitted_bytes_max: usize,
    /// Maximum bytes of entries that a leader keeps for a follower after its snapshot, if the state is small.
    pub held_bytes_max: usize,
    /// Bytes of compacted entries that a leader keeps on disk for a follower even if the state is smaller. None if it
    /// keeps none at all.
    pub archive_bytes_min: Option<usize>,
    /// Maximum bytes of one piece of a snapshot.
    pub snapshot_chunk_bytes: usize,
    /// Maximum number of reads that wait for confirmation by a majority. Further reads are refused.
    pub reads_max: usize,
    /// The voter that should lead when the group starts: its first election timeout is short, and
    /// those of the others are long. If None, all voters are treated alike.
    pub preferred_leader: Option<NodeId>,
    /// Seed for the election timeouts.
    pub seed: u64,
}

impl Config {
    /// The default settings for a replica at `id`.
    pub fn new(id: NodeId, voters: Vec<NodeId>, seed: u64) -> Self {
        Self {
            id,
            incarnation: Incarnation::default(),
            voters,
            heartbeat_us: 100_000,
            election_us_min: 600_000,
            election_us_max: 1_200_000,
            commit_notice_delay_us: 0,
            lease_us: 500_000,
            drift_ppm: 10_000,
            append_bytes_max: 1024 * 1024,
            in_flight_max: 64,
            uncommitted_bytes_max: 32 * 1024 * 1024,
            held_bytes_max: 64 * 1024 * 1024,
            archive_bytes_min: None,
            snapshot_chunk_bytes: 1024 * 1024,
            reads_max: 16_384,
            preferred_leader: None,
            seed,
        }
    }

    /// This replica's identity in a membership.
    pub fn replica(&self) -> ReplicaId {
        ReplicaId { node: self.id, incarnation: self.incarnation }
    }

    /// Asserts that a group with these settings is safe. Callers validate user input before it gets
    /// here.
    ///
    /// # Panics
    /// If a setting is unsafe; the message gives the numbers.
    pub fn check(&self) {
        let mut voters = self.voters.clone();
        voters.sort_unstable();
        voters.dedup();
        assert_eq!(voters.len(), self.voters.len(), "duplicate voters: {:?}", self.voters);
        assert!(voters.len() <= VOTERS_MAX, "{} voters, at most {VOTERS_MAX} are allowed", voters.len());
        let shortest = self.election_us_min;
        let longest = self.election_us_max;
        assert!(0 < self.heartbeat_us && self.heartbeat_us < shortest && shortest <= longest, "{self:?}");
        assert!(self.drift_ppm < 1_000_000, "a clock drift of {} ppm", self.drift_ppm);
        // The leader's clock may be slow and the voter's fast. Even then the lease must expire before the voter forgets
        // its leader.
        let lease_at_worst = u128::from(self.lease_us) * u128::from(1_000_000 + self.drift_ppm);
        let refusal_at_worst = u128::from(shortest) * u128::from(1_000_000 - self.drift_ppm);
        assert!(
            lease_at_worst <= refusal_at_worst,
            "a lease of {} us outlives an election timeout of {shortest} us",
            self.lease_us
        );
        assert!(self.in_flight_max > 0 && self.snapshot_chunk_bytes > 0, "nothing could ever be sent");
    }
}

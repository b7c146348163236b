//! The configuration that a node creates a replica with: identity, list of nodes and timing.

use trine_cache as cache;
use trine_primitives::ids::{GroupId, Incarnation, NodeId, ReplicaId};
use trine_protocol::build::Build;
use trine_raft as raft;

use crate::cluster::placement::Planning;
use crate::cluster::roster::{Addresses, Roster};
use crate::cluster::start::Start;
use crate::repair::ScrubTiming;

/// If a client is gone, its node tries for this long to learn what the request has won, and to take it back. By then
/// the cluster has dropped every waiter that is silent.
pub(crate) const UNDO_US: u64 = 20_000_000;

/// How often a node repeats the request of an observer.
pub(crate) const OBSERVE_AGAIN_US: u64 = 5_000_000;

/// The configuration of a replica.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The group.
    pub group: GroupId,
    /// The node that the replica is on.
    pub node: NodeId,
    /// Identifies the node's data directory.
    pub incarnation: Incarnation,
    /// The node joins an existing cluster, or lost its disk. It takes no part before the cluster lets it in.
    pub joins: bool,
    /// An earlier process of this node may have given copies to clients.
    pub lived_before: bool,
    /// The node may have to bootstrap its cluster. False if it joins, was restored, or has its data from an older
    /// version.
    pub bootstraps: bool,
    /// The addresses at which others reach this node; None to take them from the list of nodes.
    pub addresses: Option<Addresses>,
    /// The newest list of nodes that this node knows.
    pub roster: Roster,
    /// None leaves the replicas where the order of the names puts them.
    pub planning: Option<Planning>,
    /// The nodes that the group was created with, its first leader first. Empty if the node joins later.
    pub founders: Vec<NodeId>,
    /// The cluster's generation if its state contains none, because it was never restored from a backup. In the top
    /// bits of every token.
    pub generation: u16,
    /// Whether the cache's values are in Redis.
    pub redis: bool,
    /// This node's build.
    pub build: Build,
    /// A random number, new at each start: the seed of the election timeouts, and the start of the request ids.
    pub seed: u64,
    /// Intervals, timeouts and limits.
    pub timing: Timing,
}

/// Intervals, timeouts and limits of a replica. Durations are in microseconds of the monotonic clock.
#[derive(Clone, Debug)]
pub struct Timing {
    /// Interval of heartbeats.
    pub heartbeat_us: u64,
    /// Shortest election timeout.
    pub election_us_min: u64,
    /// Longest election timeout.
    pub election_us_max: u64,
    /// How long the leader may delay a commit notice, to send it along with new entries.
    pub commit_notice_delay_us: u64,
    /// Length of the leader lease.
    pub leader_lease_us: u64,
    /// A request without an answer is sent to the leader again after this time.
    pub resend_us: u64,
    /// A lock is not handed to a waiter whose node has been silent for this long. Nodes renew their bus leases more
    /// than twice as often.
    pub silent_us: u64,
    /// Time between two keepalives in a node's own session.
    pub keep_alive_us: u64,
    /// Whether the first voter of a group should win its first election.
    pub first_leads: bool,
    /// Once the group's first voter has been up for this long, another leader hands over to it, so that leaders stay
    /// spread over the nodes. A node that was away gets replicas again after the same time.
    pub calm_us: u64,
    /// The replicas of a node that has been silent for this long go to other nodes.
    pub dead_after_us: u64,
    /// A draining node tries this long to write its dirty lines back. Then they stay in its journal.
    pub drain_us: u64,
    /// Number of applied entries that makes a checkpoint due.
    pub checkpoint_entries: u64,
    /// Bytes of applied entries that make a checkpoint due.
    pub checkpoint_bytes: usize,
    /// The body of a removed message stays in the state store no longer than this, even if little else changes.
    pub remove_us: u64,
    /// Bytes of applied entries that stay in the log after a compaction, for followers that are a little behind.
    pub retain_bytes: usize,
    /// Bytes of compacted entries that a leader keeps on disk for a follower even if a snapshot would be smaller. None
    /// if it keeps none at all.
    pub archive_bytes_min: Option<usize>,
    /// Bytes that the slabs of the cache's cells may take on disk beyond twice the cells, before they are cleaned.
    pub slabs_slack_bytes: usize,
    /// Size of a piece of a snapshot.
    pub snapshot_chunk_bytes: usize,
    /// How much of a snapshot a follower restores at each tick, in bytes of a queue's index. Heartbeats wait meanwhile.
    pub restore_bytes_max: usize,
    /// How many bytes of entries a follower applies in one step, so that it answers while it replays a long log.
    pub apply_bytes_max: usize,
    /// Largest size of the entries in one append message.
    pub append_bytes_max: usize,
    /// Append messages to one follower that may be unanswered.
    pub in_flight_max: usize,
    /// Bytes that a leader may have proposed but not committed; above it `Overloaded`.
    pub uncommitted_bytes_max: usize,
    /// The largest window of each kind of new work; beyond it, requests wait for their turn.
    pub window_bytes_max: usize,
    /// For this long after its start, a replica that has not caught up yet slows the group's senders by a fifth.
    pub catch_up_us: u64,
    /// Unanswered client requests of this node for this group; one more gets `Overloaded`. Requests that may wait for
    /// long, such as acquires, are counted separately, and other new work is not counted.
    pub pending_max: usize,
    /// Largest difference in speed between two monotonic clocks, in parts per million.
    pub drift_ppm: u64,
    /// The cluster's feature level rises by itself when all nodes have supported the next one for this long; None for
    /// never.
    pub auto_upgrade_us: Option<u64>,
    /// A majority of the founders waits this long for the others, before it bootstraps the cluster without them.
    pub gather_us: u64,
    /// How fast the stored bodies are checked for damage. None if only their readers check them.
    pub scrub: Option<ScrubTiming>,
    /// Settings of the cache.
    pub cache: cache::Config,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_us: 100_000,
            election_us_min: 600_000,
            election_us_max: 1_200_000,
            commit_notice_delay_us: 10_000,
            leader_lease_us: 500_000,
            resend_us: 500_000,
            silent_us: 700_000,
            keep_alive_us: 15_000_000,
            first_leads: true,
            calm_us: 30_000_000,
            dead_after_us: 600_000_000,
            drain_us: 2_000_000,
            checkpoint_entries: 8_192,
            checkpoint_bytes: 8 * 1024 * 1024,
            remove_us: 5_000_000,
            retain_bytes: 4 * 1024 * 1024,
            archive_bytes_min: Some(16 * 1024 * 1024),
            slabs_slack_bytes: 4 * 1024 * 1024,
            snapshot_chunk_bytes: 1024 * 1024,
            restore_bytes_max: 512 * 1024,
            apply_bytes_max: 64 * 1024,
            append_bytes_max: 1024 * 1024,
            in_flight_max: 64,
            uncommitted_bytes_max: 32 * 1024 * 1024,
            window_bytes_max: 8 * 1024 * 1024,
            catch_up_us: 30_000_000,
            pending_max: 16_384,
            drift_ppm: 10_000,
            auto_upgrade_us: Some(24 * 60 * 60 * 1_000_000),
            gather_us: 3_000_000,
            scrub: None,
            cache: cache::Config::default(),
        }
    }
}

impl Timing {
    /// A node that has not resent a waiting request for this long may be down.
    pub(crate) fn resend_overdue_us(&self) -> u64 {
        self.resend_us + self.resend_us / 4
    }
}

impl Setup {
    /// The setup of a group for this [`Start`], with the cache's values on the nodes.
    pub fn of(start: &Start, group: GroupId, build: Build, seed: u64, timing: Timing) -> Self {
        Self {
            group,
            node: start.flags.node,
            incarnation: start.incarnation,
            joins: start.joins,
            lived_before: start.lived_before(group),
            bootstraps: start.bootstraps(),
            addresses: start.addresses(),
            roster: start.roster.clone(),
            planning: Some(Planning { groups: start.flags.groups, zone: String::new() }),
            founders: start.founders(group),
            generation: 0,
            redis: false,
            build,
            seed,
            timing,
        }
    }

    pub(crate) fn raft(&self) -> raft::Config {
        let timing = &self.timing;
        raft::Config {
            heartbeat_us: timing.heartbeat_us,
            election_us_min: timing.election_us_min,
            election_us_max: timing.election_us_max,
            commit_notice_delay_us: timing.commit_notice_delay_us,
            lease_us: timing.leader_lease_us,
            drift_ppm: timing.drift_ppm,
            incarnation: ReplicaId::of(self.node, self.incarnation, self.joins).incarnation,
            preferred_leader: if timing.first_leads { self.founders.first().copied() } else { None },
            snapshot_chunk_bytes: timing.snapshot_chunk_bytes,
            append_bytes_max: timing.append_bytes_max,
            in_flight_max: timing.in_flight_max,
            uncommitted_bytes_max: timing.uncommitted_bytes_max,
            archive_bytes_min: timing.archive_bytes_min,
            ..raft::Config::new(self.node, self.founders.clone(), self.seed)
        }
    }

    pub(crate) fn cache(&self) -> cache::Config {
        cache::Config { drift_ppm: self.timing.drift_ppm, ..self.timing.cache.clone() }
    }
}

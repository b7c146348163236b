//! Messages about the cluster, its sessions and its health.
//!
//! A session belongs to one group, and a change of members to the first. The asked node answers most other requests
//! itself, or after it has asked the other nodes, so those work without a leader.
//!
//! `timeline` has the last hour of the cluster. Each node keeps its own part in memory, so that part is lost with a
//! restart.

mod permissions;
mod placement;
mod timeline;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::build::Build;
use crate::spec::specs;

pub use permissions::*;
pub use placement::*;
pub use timeline::*;

/// Opens a session in one group. The header of this request has no session. If the answer is lost and another session
/// is opened, the first one expires on its own.
///
/// Errors: `Overloaded` if the group has too many sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// The session expires after this many milliseconds of log time without a command, and with it all that it holds:
    /// [`crate::limits::SESSION_MS_MIN`] to [`crate::limits::SESSION_MS_MAX`], or 0 for 60,000.
    #[serde(default)]
    pub timeout_ms: u32,
}

/// Answer to [`OpenSession`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOpened {
    /// The id, for the headers of its commands: never 0, and below 2^53. A stored session that version 0.1.1 has opened
    /// may use all 64 bits.
    pub session: u64,
    /// The session expires after this many milliseconds of log time without a command.
    pub timeout_ms: u32,
}

/// Keeps the session in its header alive. It has a sequence of its own, like any command. If its answer is lost, the
/// next keepalive has the next sequence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepAlive {
    /// The session's group.
    pub group: u32,
}

/// Answer to [`KeepAlive`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {}

/// Changes the members of the cluster. This is a command of group 0, sent in a session of that group. The groups follow
/// on their own, one change at a time; [`Status`] shows their progress.
///
/// Errors: `InvalidArgument` for a node that is not listed, an address in use, or too few remaining nodes; `NotReady`
/// if the cluster has only just been created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reshape {
    /// The change.
    pub change: Reshaping,
    /// If given, the error is `VersionMismatch` unless the list of nodes has this version or already includes the
    /// change. It keeps a request that was abandoned from taking effect after a later one. A version that differs only
    /// in the placement of replicas counts as the same.
    #[serde(default)]
    pub at_version: Option<u64>,
}

/// One change to the members of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reshaping {
    /// Adds a running node as a learner: it receives log entries but does not vote yet.
    Add(NewNode),
    /// Lets the learner with this name vote and lead. This also takes back the removal of a node that has not left yet.
    Promote(String),
    /// Takes all replicas away from a node. Rejected if too few nodes would remain for the replicas, unless `force` is
    /// set.
    Remove {
        /// Its name.
        node: String,
        /// Removes the node even if fewer nodes remain than each group wants replicas.
        force: bool,
    },
    /// Replaces a node that is gone or is to leave. The new one has the same name if the node only lost its disk.
    Replace {
        /// Name of the old node.
        node: String,
        /// The new node, which is already running.
        by: NewNode,
    },
    /// Stops talking to the node with this name, which was removed and holds no replicas any more.
    Forget(String),
    /// The cluster's feature level rises to this one; 0 for the highest that all its nodes read. Refused while a node
    /// does not read it. Afterwards no node can go back to a version that does not.
    Upgrade(u32),
}

/// A node that is to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewNode {
    /// Name of the node.
    pub node: String,
    /// The incarnation of its data directory, as in its own [`NodeStatus`]; not 0.
    pub incarnation: u64,
    /// `host:port` for clients of this protocol.
    pub client: String,
    /// `host:port` for the other nodes.
    pub peer: String,
    /// `host:port` of its HTTP service.
    pub http: String,
}

/// Answer to [`Reshape`], [`HoldPlacement`] and [`DrainNode`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reshaped {
    /// Version of the list of nodes after the change; unchanged if the list already included it.
    pub version: u64,
}

/// Hands the leadership of a group to one of its voters.
///
/// Errors: `InvalidArgument` for a node that is not one of the voters or does not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// Name of the new leader.
    pub node: String,
}

/// Answer to [`Transfer`]: it has begun, and ends within an election timeout. [`Status`] shows the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transferring {}

/// Starts a backup of one group's state on the node that leads it; clients can keep working meanwhile. The backup is
/// the concatenation of the parts that [`BackupRead`] returns, in a format that is not part of the contract.
///
/// Errors: `NotLeader` if the node does not lead the group; `Overloaded` if it runs [`crate::limits::BACKUPS_MAX`]
/// backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The group, 0 to groups - 1.
    pub group: u32,
}

/// Starts a [`Backup`] on any node that has a replica of the group.
///
/// Errors: `NotLeader` if the node has no replica; `NoLeader` unless the backup may be stale; `Overloaded`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReplica {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// Takes what the node has applied, which needs no leader and may lack what was acknowledged. Otherwise a follower
    /// answers once it has applied the last entry that its leader had acknowledged.
    pub stale: bool,
}

/// Answer to [`Backup`] and [`BackupReplica`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupBegun {
    /// Id of the backup on this node, for [`BackupRead`].
    pub backup: u64,
    /// An index of the group's log that covers everything acknowledged before the request, or for a stale backup
    /// everything that the node had applied. The backup ends there or later.
    pub index: u64,
}

/// Reads the next part of a backup. The part read last may be requested again. A backup expires if it is not read for
/// [`crate::limits::BACKUP_IDLE_MS_MAX`].
///
/// Errors: `InvalidArgument` for an unknown or expired backup, or a part that is neither the next nor the last one;
/// `Overloaded` if the group changes faster than the backup is read; `NotLeader` if the node has lost its replica.
/// After these two, start a new backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRead {
    /// [`BackupBegun::backup`].
    pub backup: u64,
    /// Number of the part, consecutive from 0.
    pub part: u32,
}

/// Answer to [`BackupRead`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPart {
    /// The next bytes of the backup, at most [`crate::limits::BACKUP_PART_BYTES_MAX`].
    pub bytes: Bytes,
    /// With the last part: the log position of the backup. Nil if more parts follow.
    pub stands: Option<BackupStands>,
}

/// The log position of a group's backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStands {
    /// Index of the last entry in the backup.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// Log time of that entry in milliseconds.
    pub stamp_ms: u64,
    /// Wall clock of that entry in milliseconds since 1970.
    pub wall_ms: u64,
    /// Names of the voters.
    pub voters: Vec<String>,
    /// Names of the learners.
    pub learners: Vec<String>,
    /// No entry of the backup after this index has moved a message to another queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_move: Option<u64>,
}

/// Pauses the moves of messages to other queues (dead letters and move tasks) for [`crate::limits::MOVES_HOLD_MS`]. The
/// asked node passes the request on to the nodes that it reaches. The request needs no leader.
///
/// A backup sends this before it copies the first group. If the `last_move` of each later group is not above that
/// group's index in the answer, the backup lacks no message that has moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldMoves {
    /// A random number. The request replaces an earlier one with that number.
    pub backup: u64,
    /// The first group that the backup has yet to copy. A number beyond the last group ends the pause.
    pub first_group: u32,
}

/// Answer to [`HoldMoves`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovesHeld {
    /// For each group, the highest index that a node had applied when it paused.
    pub indexes: Vec<u64>,
}

/// Returns the requests that the asked node has refused lately because of its access file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRefusals {}

/// Answer to [`ListRefusals`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalsListed {
    /// Oldest first; at most 128. Equal refusals within one minute are one.
    pub refusals: Vec<RefusalView>,
}

/// Equal refusals within one minute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalView {
    /// When the first of them came, in milliseconds since 1970.
    pub at_ms: u64,
    /// The client's name in the access file.
    pub identity: String,
    /// The permission that the client lacks.
    pub need: String,
    /// How often it was refused within that minute.
    pub times: u64,
    /// False if the access file only observes, so that the request was executed.
    pub refused: bool,
}

/// Returns the state of the asked node and its view of the cluster, even if no group has a leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {}

/// Answer to [`Status`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Name of the answering node.
    pub node: String,
    /// A random number, fixed when the cluster is created.
    pub cluster_id: u64,
    /// A random number, new with each data directory.
    pub incarnation: u64,
    /// Version of the binary.
    pub version: String,
    /// Milliseconds since the process started.
    pub uptime_ms: u64,
    /// All nodes of the cluster, ordered by name.
    pub nodes: Vec<NodeAddresses>,
    /// All groups, as this node sees them.
    pub groups: Vec<GroupStatus>,
    /// Version of the list of nodes that this node knows; 0 if the list has not changed since the cluster was created.
    #[serde(default)]
    pub nodes_version: u64,
    /// Why the node is not part of the cluster; empty if it is.
    #[serde(default)]
    pub outside: String,
    /// The cluster's feature level, as this node knows it; 0 if the node does not say.
    #[serde(default)]
    pub level: u32,
    /// The feature levels that the node reads.
    #[serde(default)]
    pub build: Build,
    /// How the node is protected.
    // Boxed, because every answer takes as much memory as the largest.
    #[serde(default)]
    pub security: Box<Security>,
    /// The tables and quotas that are at least four fifths full, the fullest first. An identity sees only its own
    /// quotas, unless it administers the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub near_limits: Vec<NearLimit>,
}

/// A table of a group that is nearly full, or an identity's quota of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NearLimit {
    /// The group.
    pub group: u32,
    /// The table, such as `fences`.
    pub table: String,
    /// The identity; empty for the table as a whole.
    pub identity: String,
    /// How much it has.
    pub used: u64,
    /// How much it may have.
    pub max: u64,
}

/// How a node is protected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    /// A warning about ports that other machines can use without TLS; empty if there is none, or with `--insecure`.
    pub warning: String,
    /// SHA-256 of the access file that counts; empty if the node has none.
    pub access_digest: String,
    /// Whether the node has a certificate.
    pub has_certificate: bool,
    /// Nodes to which it is connected without TLS.
    pub plain_peers: u32,
    /// Settings that do not count as they were meant, each a sentence without its subject, the node: a changed access
    /// file or certificates that it refuses, and an empty secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
}

/// The addresses a node advertises.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddresses {
    /// Name of the node.
    pub node: String,
    /// `host:port` for clients of this protocol.
    pub client: String,
    /// `host:port` of its HTTP service.
    pub http: String,
    /// `host:port` for the other nodes.
    #[serde(default)]
    pub peer: String,
    /// Its part in the cluster.
    #[serde(default)]
    pub standing: NodeStanding,
    /// The incarnation of its data directory; 0 if the answering node does not know it.
    #[serde(default)]
    pub incarnation: u64,
}

impl NodeAddresses {
    /// Whether a node with this incarnation may be this one. Address, name and cluster id do not settle that: from a
    /// client's machine, the address may lead to another cluster that was given the same id.
    pub fn may_have(&self, incarnation: u64) -> bool {
        self.incarnation == 0 || self.incarnation == incarnation
    }
}

/// Returns the [`Status`] of all nodes, for a client that reaches only one of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {}

/// Answer to [`Survey`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Surveyed {
    /// The status of the asked node, and then that of each other node that has answered it within a second.
    pub nodes: Vec<NodeStatus>,
    /// The nodes that are connected to the asked one, and too old to answer it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub older: Vec<OlderNode>,
}

/// A node that is too old to be asked. No cluster at feature level 6 has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OlderNode {
    /// Name of the node.
    pub node: String,
    /// Version of its binary.
    pub version: String,
}

/// Returns what each node measures of its machine and its links, for `trine doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examine {}

/// Answer to [`Examine`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examined {
    /// A JSON object with a member for the asked node, and for each other node that has answered it within a second.
    /// The contents of a member are not part of the contract.
    pub vitals: String,
}

/// Records that a backup of the whole cluster has just been verified. The asked node stores the time, and passes it on
/// to the nodes that it reaches. The request needs no leader.
///
/// Errors: `NotReady` if the asked node cannot store the time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteBackup {
    /// Milliseconds from one backup to the next, from which the nodes tell when a backup is overdue; 0 if not known.
    #[serde(default)]
    pub every_ms: u64,
}

/// Answer to [`NoteBackup`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupNoted {}

/// The part of a node in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeStanding {
    /// It has replicas that vote.
    #[default]
    Voter,
    /// It has replicas, none of which votes yet.
    Learner,
    /// It is leaving: the groups are removing their replicas from it.
    Leaving,
}

/// The role of a node in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Replicates the leader's log.
    Follower,
    /// Stands for election.
    Candidate,
    /// Orders the commands.
    Leader,
    /// Has no replica of the group, but takes part in its bus.
    Outside,
}

/// A group, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The group's number.
    pub group: u32,
    /// This node's role in it.
    pub role: Role,
    /// The newest term that this node knows.
    pub term: u64,
    /// Name of the node that it voted for in that term.
    pub voted_for: Option<String>,
    /// Name of the leader that it knows; [`NodeStatus::nodes`] has the address.
    pub leader: Option<String>,
    /// Index of the last entry of its log.
    pub last_index: u64,
    /// Index of the last entry that it knows to be committed.
    pub commit_index: u64,
    /// Index of the last entry that it applied.
    pub applied_index: u64,
    /// Whether this node has a valid bus lease, so that its cache serves hits.
    pub bus_lease: bool,
    /// Whether the replica has applied everything that was committed when it found its leader.
    pub ready: bool,
    /// Why it is not ready; empty if it is.
    pub why_not_ready: String,
    /// The voters by the latest configuration in this node's log, during a change those of both majorities: `NAME`, or
    /// `NAME.INCARNATION` for a node that joined.
    #[serde(default)]
    pub voters: Vec<String>,
    /// Names of the learners.
    #[serde(default)]
    pub learners: Vec<String>,
    /// On the leader: what a change of the group's members waits for; empty if there is no change.
    #[serde(default)]
    pub change: String,
    /// Why the group refuses requests that need more space: one of its nodes is short of it. Empty if it refuses none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub full: String,
}

specs! {
    OpenSession { group, timeout_ms } {
        check: [
            if *timeout_ms == 0 { Ok(()) } else { in_range("timeout_ms", *timeout_ms, SESSION_MS_MIN, SESSION_MS_MAX) },
        ],
        needs: [Session],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    KeepAlive { group } {
        check: [],
        needs: [Session],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    // A client without any permission can still ask whether a node is there.
    Status {} {
        check: [],
        needs: [],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Survey {} {
        check: [],
        needs: [],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Examine {} {
        check: [],
        needs: [Somewhere(NodeMetrics)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    NoteBackup { every_ms } {
        check: [],
        needs: [Somewhere(ClusterBackup)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    HoldMoves { backup, first_group } {
        check: [],
        needs: [Somewhere(ClusterBackup)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Reshape { change, at_version } {
        check: [validate::reshaping(change)],
        needs: [Somewhere(ClusterChange)],
        routing: Group(0),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Transfer { group, node } {
        check: [name("node", node)],
        needs: [Somewhere(ClusterChange)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Backup { group } {
        check: [],
        needs: [Somewhere(ClusterBackup)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    BackupReplica { group, stale } {
        check: [],
        needs: [Somewhere(ClusterBackup)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    BackupRead { backup, part } {
        check: [],
        needs: [Somewhere(ClusterBackup)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ListRefusals {} {
        check: [],
        needs: [Somewhere(ClusterAccess)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}

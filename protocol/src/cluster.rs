//! Messages about the cluster, its sessions and its health.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::build::Build;

/// Opens a session in one group. The session's id is the log index of this command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// The session expires after this many milliseconds of log time without a command: [`crate::limits::SESSION_MS_MIN`] to
    /// [`crate::limits::SESSION_MS_MAX`], or 0 for the default of 60,000.
    #[serde(default)]
    pub timeout_ms: u32,
}

/// Answer to [`OpenSession`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOpened {
    /// The session's id, for the header of each request.
    pub session: u64,
    /// The session expires after this many milliseconds of log time without a command.
    pub timeout_ms: u32,
}

/// Keeps a session alive. The request's header names the session and a sequence, as for any command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepAlive {
    /// The session's group.
    pub group: u32,
}

/// Answer to [`KeepAlive`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {}

/// Changes the members of the cluster. The groups follow on their own, one change at a time; [`Status`] shows their progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reshape {
    /// The change.
    pub change: Reshaping,
    /// If given, the change is rejected unless the list of nodes has this version or already includes the change. It keeps a request
    /// that was abandoned from taking effect after a later one.
    #[serde(default)]
    pub at_version: Option<u64>,
}

/// One change to the members of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reshaping {
    /// Adds a node that is already running and waits to join. It receives log entries but does not vote yet.
    Add(NewNode),
    /// Lets an added node vote and lead.
    Promote(String),
    /// Takes all replicas away from a node. Rejected if too few nodes would remain for the replicas, unless `force` is set.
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
    /// Stops talking to a node that was removed and holds no replicas any more.
    Forget(String),
    /// The cluster's feature level rises to this one; 0 for the highest that all its nodes read. Refused while a node does not read it.
    /// Afterwards no node can go back to a version that does not.
    Upgrade(u32),
}

/// A node that is to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewNode {
    /// Name of the node.
    pub node: String,
    /// The incarnation of its data directory, as in its own [`NodeStatus`].
    pub incarnation: u64,
    /// `host:port` for clients of this protocol.
    pub client: String,
    /// `host:port` for the other nodes.
    pub peer: String,
    /// `host:port` of its HTTP service for locks.
    pub http: String,
}

/// Answer to [`Reshape`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reshaped {
    /// Version of the list of nodes after the change; unchanged if the list already included it.
    pub version: u64,
}

/// Hands the leadership of a group to one of its voters.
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

/// Starts a backup of one group's state on the node that leads it. Clients can keep working meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The group, 0 to groups - 1.
    pub group: u32,
}

/// Starts a backup of one group's state on any node that has a replica of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReplica {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// Takes what the node has applied, which needs no leader and may lack what was acknowledged. Otherwise the node first catches up with
    /// its leader.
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

/// Reads the next part of a backup. The part read last may be requested again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRead {
    /// [`BackupBegun::backup`].
    pub backup: u64,
    /// Number of the part, from 0.
    pub part: u32,
}

/// Answer to [`BackupRead`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPart {
    /// The next bytes of the backup, at most [`crate::limits::BACKUP_PART_BYTES_MAX`]. This crate does not interpret them.
    pub bytes: Bytes,
    /// With the last part: the log position of the backup.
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
}

/// Asks a node for what it has refused lately because of its access file.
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
    /// What it may not do.
    pub need: String,
    /// How often it was refused within that minute.
    pub times: u64,
    /// False if the access file only observes, so that the request was executed.
    pub refused: bool,
}

/// Asks a node for its identity and state.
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
    /// What the node's program can read.
    #[serde(default)]
    pub build: Build,
    /// How the node is protected. In a box, as every answer takes as much memory as the largest.
    #[serde(default)]
    pub security: Box<Security>,
}

/// How a node is protected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    /// What other machines can do on ports that do not demand TLS; empty if there is none, or with `--insecure`.
    pub warning: String,
    /// SHA-256 of the access file that counts; empty if the node has none.
    pub access_digest: String,
    /// Whether the node has a certificate.
    pub has_certificate: bool,
    /// Nodes to which it is connected without TLS.
    pub plain_peers: u32,
}

/// The addresses a node advertises.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddresses {
    /// Name of the node.
    pub node: String,
    /// `host:port` for clients of this protocol.
    pub client: String,
    /// `host:port` of its HTTP service for locks.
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
    /// Whether a node with this incarnation may be this one. Address, name and cluster id do not settle that: from a client's machine,
    /// the address may lead to another cluster that was given the same id.
    pub fn may_have(&self, incarnation: u64) -> bool {
        self.incarnation == 0 || self.incarnation == incarnation
    }
}

/// Asks a node for the status of all nodes, for a client that cannot reach the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {}

/// Answer to [`Survey`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Surveyed {
    /// The status of the asked node, and then that of each other node that has answered it within a second.
    pub nodes: Vec<NodeStatus>,
}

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
    /// The node it voted for in that term.
    pub voted_for: Option<String>,
    /// The leader that it knows.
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
    /// Names of the voters, by the latest configuration in this node's log. During a change, those of both majorities.
    #[serde(default)]
    pub voters: Vec<String>,
    /// Names of the learners.
    #[serde(default)]
    pub learners: Vec<String>,
    /// On the leader: what a change of the group's members waits for; empty if there is no change.
    #[serde(default)]
    pub change: String,
    /// Why the group accepts nothing that makes it grow: a node of it is short of room. Empty if it accepts everything.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub full: String,
}

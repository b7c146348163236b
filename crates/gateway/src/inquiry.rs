//! What a front end can learn about every node through the one that it runs on, and about its own client.
//!
//! [`Question`] and [`Report`] also travel between nodes, so new cases and fields come last.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::NodeId;
use trine_protocol::cache::Explained;
use trine_protocol::cluster::{ClusterEvent, HoldMoves, NodeStatus, NoteBackup};
use trine_protocol::codec;
use trine_protocol::needs::{Action, Need};
use trine_protocol::queue::ListedWorker;
use trine_queue::history::{Copied, Part, Query, Scope, Wanted};
use trine_replica::Roster;
use trine_replica::repair::rebuild::{Readmit, ReplicaReport};

use super::vitals::Vitals;

/// Bytes of the workers in one report, and in one answer to a client.
pub const WORKERS_LISTED_BYTES_MAX: usize = 2 << 20;

/// A question to every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Only the status.
    Status,
    /// The status, and the node's [`Activity`].
    Activity,
    /// The status, and the state of this key of the cache.
    Line(String),
    /// The status, after the node has noted a backup.
    Note(NoteBackup),
    /// The status, after the node has paused its moves.
    Hold(HoldMoves),
    /// The status, and the node's samples from this time on.
    Timeline(u64),
    /// The status, and what a damaged node needs to know before it rebuilds itself.
    Rebuild,
    /// The status, after the node has tried to let a rebuilding node in.
    Readmit(Readmit),
    /// The status, after a node that was away has considered this list from a node that has joined since.
    Roster(NodeId, Box<Roster>),
    /// The status, and the jobs in the node's history.
    Jobs(Box<Query>),
    /// The status, and the workers of these queues that have announced themselves to the node.
    Workers(Scope),
    /// The status, and a page of the node's history for another replica. From feature level 7.
    History(Box<Wanted>),
}

impl Question {
    /// The permissions that a client needs to ask it.
    pub fn needs(&self) -> Vec<Need<'_>> {
        match self {
            Self::Status => Vec::new(),
            Self::Activity | Self::Timeline(_) => vec![Need::Somewhere(Action::NodeMetrics)],
            Self::Rebuild | Self::Readmit(_) | Self::Roster(..) => vec![Need::Somewhere(Action::ClusterChange)],
            Self::Jobs(_) | Self::Workers(_) | Self::History(_) => vec![Need::Somewhere(Action::ClusterBackup)],
            Self::Line(key) => vec![Need::On(Action::CacheLook, key)],
            Self::Note(_) | Self::Hold(_) => vec![Need::Somewhere(Action::ClusterBackup)],
        }
    }
}

/// What the nodes have answered to a [`Question`].
#[derive(Clone, Debug)]
pub struct Inquired {
    /// That of the asked node, and then those of the nodes that have answered within a second.
    pub reports: Vec<Report>,
}

/// One node's answer to a [`Question`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The node's status.
    pub status: NodeStatus,
    /// Present for [`Question::Activity`].
    pub activity: Option<Activity>,
    /// Present for [`Question::Line`], unless the node's cache has not answered in time.
    pub line: Option<Explained>,
    /// Where the node is in the life of a pod.
    #[serde(default)]
    pub pod: PodState,
    /// Present for [`Question::Timeline`].
    #[serde(default)]
    pub timeline: Option<NodeTimeline>,
    /// Present for [`Question::Rebuild`], if the node belongs to a cluster.
    #[serde(default)]
    pub rebuild: Option<RebuildEvidence>,
    /// Present for [`Question::Jobs`], [`Question::Workers`] and [`Question::History`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jobs: Option<JobsReport>,
}

/// What one node knows of jobs and their workers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct JobsReport {
    /// One for each asked group whose replica on the node is up to date.
    pub parts: Vec<Part>,
    /// Each with whether it has stopped, which overrides an older announcement to another node.
    pub workers: Vec<(ListedWorker, bool)>,
    /// Whether the node has more workers than fit a report.
    pub has_more_workers: bool,
    /// None unless the node has a replica of the asked group that is up to date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied: Option<Copied>,
}

/// One node's part of the evidence for a rebuild.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RebuildEvidence {
    /// Its list of nodes.
    pub roster: Roster,
    /// By the number of the group.
    pub groups: Vec<ReplicaReport>,
    /// The age of the oldest of those reports.
    pub age_us: u64,
}

/// The stages in the life of a pod of a StatefulSet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodState {
    /// The node takes part, or tries to.
    #[default]
    Running,
    /// The node has no data, and waits to be let in.
    Waiting,
    /// The node is about to stop, so no other may count on it.
    Stopping,
    /// The node was removed, and has handed everything over.
    Left,
}

impl Report {
    /// The body of its frame.
    pub fn encode(&self) -> Bytes {
        codec::encode(self)
    }

    /// None if the body is malformed.
    pub fn decode(body: &[u8]) -> Option<Self> {
        codec::decode("Report", body).ok()
    }
}

impl From<NodeStatus> for Report {
    fn from(status: NodeStatus) -> Self {
        Self { status, activity: None, line: None, pod: PodState::Running, timeline: None, rebuild: None, jobs: None }
    }
}

/// A node's counts since its start, and its measurements.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Activity {
    /// For each command that the node has answered: its name, and its answers in each bucket of latency.
    pub requests: Vec<(String, Vec<u64>)>,
    /// By the number of the group.
    pub groups: Vec<GroupCounts>,
    /// The state of its machine and its links.
    #[serde(default)]
    pub vitals: Vitals,
    /// Its clients' reads of the cache that have found a value, and those that have not.
    #[serde(default)]
    pub reads: Option<(u64, u64)>,
}

/// The counts of one replica at its last measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupCounts {
    /// The time of the measurement, on the node's monotonic clock.
    pub at_ms: u64,
    /// Messages that were sent.
    pub sent: u64,
    /// Messages that were acknowledged.
    pub acknowledged: u64,
    /// Deliveries that were returned or timed out.
    pub failed: u64,
}

/// What one node remembers of the last hour.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeTimeline {
    /// Oldest first.
    pub samples: Vec<NodeSample>,
    /// What this node has noticed, oldest first.
    pub events: Vec<ClusterEvent>,
}

/// What one node has done in one period.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeSample {
    /// The end of the period, in milliseconds since 1970.
    pub at_ms: u64,
    /// For each replica: its group, whether it leads, and its sent, acknowledged and failed messages.
    pub groups: Vec<(u32, bool, [u64; 3])>,
    /// Requests to queues, locks and the cache.
    pub requests: [u64; 3],
    /// Reads of the cache that have found a value, and those that have not.
    pub reads: [u64; 2],
    /// The requests that only wait for the log, in each bucket of latency.
    pub writes: Vec<u64>,
}

/// What a client may do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientPermissions {
    /// Its name in the access file; empty if the node authenticates nobody.
    pub identity: String,
    /// Each action that it may do; None if the node refuses it nothing.
    pub granted: Option<Vec<Granted>>,
}

/// One action of a permission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The action.
    pub action: Action,
    /// The name on which it is allowed, or the start of the names.
    pub name: String,
    /// Whether `name` is a start.
    pub is_prefix: bool,
}

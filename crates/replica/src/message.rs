//! Messages between the replicas of one group on different nodes: raft, the snoop bus, forwarded requests, the list of
//! nodes.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};
use trine_cache::{BusMessage, Room, UsesNews};
use trine_primitives::ids::{GroupId, Index};
use trine_primitives::ledger::Payer;
use trine_protocol::{Error, Request, Response, codec};
use trine_raft as raft;

use crate::cluster::placement::NodeReport;
use crate::cluster::roster::Addresses;

pub use crate::cluster::roster::Roster;
pub use crate::stream::Position;

/// A message within one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupMessage {
    /// Raft.
    Raft(raft::Message),
    /// The snoop bus.
    Bus(BusMessage),
    /// A client's request on its way to the leader.
    Forward(Box<Forward>),
    /// The answer to a forwarded request.
    Answer(Box<Answer>),
    /// From the leader: a command of this stream is missing, so it rejects those that follow. See [`Position`].
    OutOfOrder(u64),
    /// The list of nodes. Every node that knows it sends it to every other.
    Roster(Box<Roster>),
    /// The version of the list that the sender knows, in reply to [`GroupMessage::Roster`].
    RosterSeen(u64),
    /// To the leader of group 0: the sender is at other addresses than the list says.
    Moved(Box<Addresses>),
    /// From the leader: the request with this [`Forward::id`] can have messages or a lock, so repeat it if it still
    /// waits.
    Probe(u64),
    /// To the leader: how much room the sender has for the cache's evictable values.
    Room(Room),
    /// From the leader: how often keys of the cache are read.
    Uses(UsesNews),
    /// To the leader of group 0: the zone of the sender, and the state of its groups.
    NodeReport(Box<NodeReport>),
    /// The sender's copy of the body with this id is damaged.
    BodyWanted(Index),
    /// The answer of a replica whose state has that body.
    BodyCopy(BodyCopy),
    /// The sender has started lately, and is still behind. From feature level 7.
    CatchingUp,
    /// To the leader: whether the sender, a new replica, has copied the history of jobs. From feature level 7.
    HasHistory(bool),
}

/// A replica's copy of a message's body, or of a large value of the cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BodyCopy {
    /// The id of the body.
    pub id: Index,
    /// The bytes as the state store keeps them. None if the sender's copy is damaged too.
    pub stored: Option<Bytes>,
}

/// A forwarded request. A command with the same (session, sequence) may be sent again: it is executed once, and gets
/// the first answer.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Forward {
    /// The sender's number for the request; comes back in the answer.
    pub id: u64,
    /// Id of the session; 0 for a request without one.
    pub session: u64,
    /// Number of the request in the session, from 1.
    pub sequence: u64,
    /// All answers of the session below this number have arrived, so their results can be dropped.
    pub acked_below: u64,
    /// The request.
    pub request: Request,
    /// Position among the commands that the node sends. Commands without one are accepted in any order.
    #[serde(default)]
    pub at: Position,
    /// Who pays for it.
    #[serde(default)]
    pub payer: Payer,
    /// [`SessionRef::opens`](super::effect::SessionRef::opens).
    #[serde(default)]
    pub opens: u64,
}

/// Leaves out the last fields while they have their defaults, because older nodes do not know them.
impl Serialize for Forward {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { id, session, sequence, acked_below, request, at, payer, opens } = self;
        if *opens != 0 {
            (id, session, sequence, acked_below, request, at, payer, opens).serialize(serializer)
        } else if !payer.is_nobody() {
            (id, session, sequence, acked_below, request, at, payer).serialize(serializer)
        } else {
            (id, session, sequence, acked_below, request, at).serialize(serializer)
        }
    }
}

/// The answer to a [`Forward`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// [`Forward::id`].
    pub id: u64,
    /// The answer.
    pub result: Result<Response, Error>,
}

/// One frame between peers: messages of several groups, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerBatch {
    /// Each with its group.
    pub messages: Vec<(GroupId, GroupMessage)>,
}

// The server calls these rather than the generic codec, which would be compiled in its crate: the last of a build.
impl PeerBatch {
    /// Appends one item of [`PeerBatch::messages`].
    pub fn encode_item(group: GroupId, message: &GroupMessage, bytes: &mut Vec<u8>) {
        codec::encode_into(&(group, message), bytes);
    }

    /// # Errors
    /// `MalformedBody`.
    pub fn decode(body: &[u8]) -> Result<Self, Error> {
        codec::decode("PeerBatch", body)
    }
}

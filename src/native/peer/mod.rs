//! Connections between nodes: each pair has one for each direction.
//!
//! A node sends over the connections that it opened, and receives over those that others opened to it. Outgoing
//! messages wait in a limited queue per peer ([`Outbox`]); a task takes all that wait and puts them into as few frames
//! as possible ([`batch`]). Incoming messages are decoded and passed to the [`PeerHandler`] in their order.
//!
//! # Invariants
//! - Sending never waits. A message is dropped and counted if its queue is full or its peer is disconnected: consensus
//!   and the bus repeat what matters, and a message that waited for a reconnection would be stale.
//! - Messages are delivered at most once, and in the order in which one sender sent them. Only Raft's control messages
//!   may overtake others (`lanes`).
//!
//! # Caveats
//! - Nothing is compressed: within one network, CPU time costs more than bandwidth.

pub mod batch;
mod incoming;
pub(crate) mod inquiry;
mod lanes;
mod outage;
mod outgoing;

use std::future::Future;

use bytes::Bytes;
use tokio::sync::watch;
use trine_primitives::ids::{GroupId, Incarnation, NodeId};
use trine_protocol::Error;
use trine_protocol::build::{Build, Life};
use trine_replica::message::GroupMessage;

pub use incoming::{Arrivals, serve};
pub use outgoing::{Outbox, PeerSender, QUEUE_MESSAGES_MAX, Silence};

/// The hint in a `LostData` error for a node whose disk is an old copy.
pub const OLD_COPY: &str = "old copy";

/// The sender's life and age, as a ping reports them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Age {
    /// The id of the sender's present life.
    pub life: u32,
    /// The age of that life.
    pub age: u32,
}

impl Age {
    /// Bytes of an age in a ping.
    const BYTES: usize = 8;

    /// The age of a node with these lives.
    fn of(lives: &[Life]) -> Self {
        lives.last().map_or(Self { life: 0, age: 0 }, |life| Self { life: life.id, age: life.age })
    }

    /// The body of a ping: the age, followed by the news.
    fn join(self, news: &[u8]) -> Bytes {
        [&self.life.to_be_bytes(), &self.age.to_be_bytes(), news].concat().into()
    }

    /// The age and the news in the body of a ping. A version without lives sends neither.
    fn split(body: &[u8]) -> (Self, &[u8]) {
        let Some((bytes, news)) = body.split_first_chunk::<{ Self::BYTES }>() else { return (Self::of(&[]), &[]) };
        let both = u64::from_be_bytes(*bytes);
        (Self { life: (both >> 32) as u32, age: both as u32 }, news)
    }
}

/// The node behind the connections of its peers. A trait, so that the connections can be tested without a node.
pub trait PeerHandler: Clone + Send + Sync + 'static {
    /// Decides whether a node with this name and incarnation is a member, and remembers the incarnation of a new one.
    /// The introduction is empty if the node runs a version without one.
    ///
    /// # Errors
    /// `WrongCluster` for a stranger, and `LostData` for another incarnation of a member.
    fn admit(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        introduction: String,
    ) -> impl Future<Output = Result<(), Error>> + Send;

    /// This node's description of its cluster, for a peer.
    fn introduce(&self, _to: NodeId) -> String {
        String::new()
    }

    /// Records a connection from a node that has another cluster id, and returns the hint for its refusal.
    fn meet_other_cluster(&self, _node: NodeId, _introduction: &str) -> String {
        String::new()
    }

    /// The possible addresses of a peer, the most likely one first. If empty, the outbox uses its own.
    fn ways_to(&self, _node: NodeId) -> Vec<String> {
        Vec::new()
    }

    /// Records the build that an admitted node runs.
    ///
    /// # Errors
    /// `UnsupportedVersion` if the two nodes cannot work together. A hint names the version that the other node has to
    /// install, and makes it exit.
    fn check_build(&self, _node: NodeId, _build: Build) -> impl Future<Output = Result<(), Error>> + Send {
        std::future::ready(Ok(()))
    }

    /// This node's lives, which its peers keep, the present one last.
    fn lives(&self) -> Vec<Life> {
        Vec::new()
    }

    /// Decides whether an admitted node still has the disk on which it was last met, and keeps its present life.
    ///
    /// # Errors
    /// `LostData` with the hint [`OLD_COPY`] if its disk is an old copy.
    fn meet(
        &self,
        _node: NodeId,
        _incarnation: Incarnation,
        _lives: Vec<Life>,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        std::future::ready(Ok(()))
    }

    /// Records a connected node's age. Does not wait.
    ///
    /// # Errors
    /// `LostData` if that node is not accepted any more.
    fn hear_of_age(&self, _node: NodeId, _age: Age) -> Result<(), Error> {
        Ok(())
    }

    /// Reports that another node refuses this one.
    fn refused(&self, by: NodeId, error: &Error);

    /// The news that this node sends with each ping, and at once when they change.
    fn news(&self) -> watch::Receiver<Bytes> {
        watch::Sender::new(Bytes::new()).subscribe()
    }

    /// Takes the news that came with a ping of another node; empty if there are none.
    fn hear(&self, _from: NodeId, _news: &[u8]) {}

    /// Takes a message of about `bytes`, and drops it if its group is unknown or its inbox is full. Does not wait.
    fn deliver(&self, from: NodeId, group: GroupId, message: GroupMessage, bytes: usize);
}

//! What a node knows of its peers, and whom it can reach. `cluster::handshakes` makes the connections.

use std::collections::BTreeMap;

use trine_primitives::ids::{GroupId, NodeId};
use trine_replica::start::{Bootstrap, Flags, Introduction, Known, Peers, Progress, Reaction};
use trine_replica::{Replica, Roster};

use super::World;
use super::network::{NodeIndex, Passage};
use super::node::addresses;

/// The inputs of a node's start, and its knowledge of its peers.
#[derive(Clone, Debug)]
pub(crate) struct Starts {
    /// The operator's flags for the next start.
    pub(crate) flags: Flags,
    /// How often the node has moved to other addresses.
    pub(crate) moves: u32,
    /// On disk.
    pub(crate) bootstrap: Option<Bootstrap>,
    /// On disk.
    pub(crate) known: Known,
    /// The cause of the node's restart.
    pub(crate) heard: Option<Introduction>,
    /// Of the last start.
    pub(crate) peers: Option<Peers>,
    /// By each node that this one has a connection to: in which of its boots.
    pub(crate) connected: BTreeMap<NodeIndex, u64>,
}

impl Starts {
    /// Of a node with an empty disk.
    pub(crate) fn new(flags: Flags, moves: u32) -> Self {
        let (known, connected) = Default::default();
        Self { flags, moves, bootstrap: None, known, heard: None, peers: None, connected }
    }
}

/// One side of a handshake.
pub(crate) struct Side {
    pub(crate) peers: Peers,
    pub(crate) roster: Roster,
    pub(crate) progress: Progress,
}

impl Side {
    fn node(&self) -> NodeId {
        self.peers.start().flags.node
    }

    /// Hears the other side's introduction. Returns whether this side accepts the other, and what follows for this
    /// side.
    fn hear(&mut self, other: &Self) -> (bool, Option<(Reaction, Introduction)>) {
        let heard = other.peers.introduce(self.node(), &other.roster, other.progress);
        let incarnation = other.peers.start().incarnation;
        let reaction = self.peers.react(other.node(), &heard, &self.roster, self.progress);
        let accepts = self.peers.admit((other.node(), incarnation), Some(&heard), &self.roster).is_ok();
        (accepts, reaction.map(|reaction| (reaction, heard)))
    }

    /// Calls the other side. Returns whether the two are connected, and what follows for this side and for the other.
    pub(crate) fn call(&mut self, other: &mut Self) -> (bool, [Option<(Reaction, Introduction)>; 2]) {
        let (is_welcome, for_other) = other.hear(self);
        if is_welcome {
            let (accepts, for_self) = self.hear(other);
            return (accepts, [for_self, for_other]);
        }
        let heard = other.peers.introduce(self.node(), &other.roster, other.progress);
        let reaction = self.peers.react(other.node(), &heard, &self.roster, self.progress);
        (false, [reaction.map(|reaction| (reaction, heard)), for_other])
    }
}

impl World {
    /// Takes a message off its link, and returns whether it reaches the receiver's process.
    pub(crate) fn arrives(&mut self, from: NodeIndex, to: NodeIndex, passage: Passage) -> bool {
        self.network.arrives(from, to, passage) && self.nodes[to].is_up() && self.is_connected(from, to)
    }

    /// Whether a message from one node reaches the replicas of another.
    pub(crate) fn is_connected(&self, from: NodeIndex, to: NodeIndex) -> bool {
        match self.swarm.mistakes {
            None => self.accepts_peer(to, from),
            Some(_) => self.nodes[from].starts.connected.get(&to) == Some(&self.nodes[to].boots),
        }
    }

    /// Whether a call from one node gets to another.
    pub(crate) fn reaches(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.runs(to) && self.finds(from, to)
    }

    /// Whether a node calls another, and its calls get to that one's machine.
    pub(crate) fn finds(&self, from: NodeIndex, to: NodeIndex) -> bool {
        let (caller, called) = (&self.nodes[from], &self.nodes[to]);
        let address = addresses(to, called.starts.moves).peer;
        let knows_way = |peers: &Peers| peers.ways_to(called.id, &caller.roster).contains(&address);
        let calls = from != to && self.runs(from) && caller.roster.nodes.contains_key(&called.id);
        calls && self.network.is_open(from, to) && caller.starts.peers.as_ref().is_some_and(knows_way)
    }

    /// A node that has started at some time, as it enters a handshake.
    pub(crate) fn side(&self, node_index: NodeIndex) -> Side {
        let node = &self.nodes[node_index];
        let peers = node.starts.peers.clone().expect("the node has started");
        let now = node.clock.at(self.now_us());
        let has_entries = node.replicas.values().filter_map(Replica::raft).any(|raft| raft.last_index() > 0);
        let has_leader = node.replicas.get(&GroupId(0)).is_some_and(|replica| replica.status(now).leader.is_some());
        let progress = peers.progress(&node.roster, has_entries, has_leader);
        Side { peers, roster: node.roster.clone(), progress }
    }

    pub(crate) fn keep_side(&mut self, node_index: NodeIndex, side: Side) {
        let starts = &mut self.nodes[node_index].starts;
        starts.known.clone_from(&side.peers.start().known);
        starts.peers = Some(side.peers);
    }
}

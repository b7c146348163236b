//! How simulated nodes start and meet: with the server's own [`plan`] and [`Peers`].
//!
//! Every seed plans its starts. In seeds with `mistakes`, nodes also call each other at their addresses, and a message
//! passes only on a connection that both have accepted. The other seeds take every node that the list names for
//! connected, which is cheaper.
//!
//! # Caveats
//! - A handshake takes no time, and what a node stores about its peers is durable at once.

use std::collections::BTreeMap;

use trine_core::ids::{GroupId, NodeId};
use trine_core::node::effect::Input;
use trine_core::node::start::{Bootstrap, Disk, Flags, Introduction, Known, Peers, Progress, Reaction, Start, plan};
use trine_core::node::{Recovered, Replica, Roster};

use super::checker::Check;
use super::cluster::{Cluster, Event};
use super::network::NodeIndex;
use super::node::addresses;

/// The time between two attempts to connect, as in the server.
const CALL_US: u64 = 400_000;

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
    heard: Option<Introduction>,
    /// Of the last start.
    pub(crate) peers: Option<Peers>,
    /// By each node that this one has a connection to: in which of its boots.
    connected: BTreeMap<NodeIndex, u64>,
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

impl Cluster {
    /// Decides how a node starts, and stores the decision.
    pub(crate) fn plan_start(
        &mut self,
        node_index: NodeIndex,
        logs: &BTreeMap<GroupId, Recovered>,
    ) -> Result<Start, String> {
        let node = &mut self.nodes[node_index];
        let starts = &mut node.starts;
        let disk = Disk {
            incarnation: node.incarnation,
            joins: node.joins,
            bootstrap: starts.bootstrap.clone(),
            roster: (node.roster.version > 0).then(|| node.roster.clone()),
            known: starts.known.clone(),
            logs,
        };
        let now_ms = node.clock.at(self.schedule.now_us()).wall_ms;
        let start = plan(starts.flags.clone(), disk, starts.heard.take().as_ref(), now_ms)?;
        starts.bootstrap = Some(start.bootstrap.clone());
        starts.known.clone_from(&start.known);
        starts.peers = Some(Peers::new(start.clone()));
        starts.connected.clear();
        node.joins = start.joins;
        node.roster = start.roster.clone();
        Ok(start)
    }

    /// Whether a message from one node reaches the replicas of another.
    pub(crate) fn is_connected(&self, from: NodeIndex, to: NodeIndex) -> bool {
        match self.swarm.mistakes {
            None => self.accepts_peer(to, from),
            Some(_) => self.nodes[from].starts.connected.get(&to) == Some(&self.nodes[to].boots),
        }
    }

    /// Lets a node that has just started meet the others, and call them from now on.
    pub(crate) fn begin_calls(&mut self, node_index: NodeIndex) -> Check {
        let boot = self.nodes[node_index].boots;
        (0..self.nodes.len()).try_for_each(|other| self.call(other, node_index))?;
        self.call_all(node_index, boot)
    }

    /// A node calls each peer that it is not connected to.
    pub(crate) fn call_all(&mut self, node_index: NodeIndex, boot: u64) -> Check {
        if !self.is_up(node_index, boot) {
            return Ok(());
        }
        self.schedule.after(CALL_US, Event::Call { node_index, boot });
        (0..self.nodes.len()).try_for_each(|other| self.call(node_index, other))?;
        self.meet_survivor(node_index)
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

    fn runs(&self, node_index: NodeIndex) -> bool {
        self.nodes[node_index].is_up() && self.nodes[node_index].paused.is_none()
    }

    fn call(&mut self, from: NodeIndex, to: NodeIndex) -> Check {
        if self.is_connected(from, to) || !self.reaches(from, to) {
            return Ok(());
        }
        let (mut caller, mut called) = (self.side(from), self.side(to));
        let (is_connected, reactions) = caller.call(&mut called);
        self.keep_side(from, caller);
        self.keep_side(to, called);
        let boots = [from, to].map(|node_index| self.nodes[node_index].boots);
        if is_connected {
            self.note(|| format!("n{from} is connected to n{to}"));
            self.nodes[from].starts.connected.insert(to, boots[1]);
            for (teller, node_index, boot) in [(from, to, boots[1]), (to, from, boots[0])] {
                let teller = &self.nodes[teller];
                let input = Input::PeerBuild { node: teller.id, build: self.versions.build(teller.next_version) };
                self.schedule.after(0, Event::Input { node_index, boot, group: GroupId(0), input });
            }
        }
        for ((node_index, boot), reaction) in [from, to].into_iter().zip(boots).zip(reactions) {
            if let Some((reaction, heard)) = reaction.filter(|_| self.is_up(node_index, boot)) {
                self.react(node_index, reaction, heard)?;
            }
        }
        Ok(())
    }

    fn react(&mut self, node_index: NodeIndex, reaction: Reaction, heard: Introduction) -> Check {
        self.note(|| format!("n{node_index}: {reaction:?}"));
        match reaction {
            Reaction::StartAgain => {
                self.stop(node_index, false);
                self.nodes[node_index].starts.heard = Some(heard);
                self.start(node_index)
            }
            Reaction::Waits(_) => self.handle(node_index, GroupId(0), Input::Objection { lasts: false }),
            Reaction::Defers => self.handle(node_index, GroupId(0), Input::Objection { lasts: true }),
            Reaction::Apart(_) if self.side(node_index).progress == Progress::Blank => Ok(()),
            Reaction::Apart(why) | Reaction::Yields(why) => {
                Err(format!("the cluster has fallen apart at n{node_index}: {why}"))
            }
        }
    }

    /// A node that has started at some time, as it enters a handshake.
    pub(crate) fn side(&self, node_index: NodeIndex) -> Side {
        let node = &self.nodes[node_index];
        let peers = node.starts.peers.clone().expect("the node has started");
        let now = node.clock.at(self.schedule.now_us());
        let has_entries = node.replicas.values().filter_map(Replica::raft).any(|raft| raft.last_index() > 0);
        let has_leader = node.replicas.get(&GroupId(0)).is_some_and(|replica| replica.status(now).leader.is_some());
        let progress = peers.progress(&node.roster, has_entries, has_leader);
        Side { peers, roster: node.roster.clone(), progress }
    }

    fn keep_side(&mut self, node_index: NodeIndex, side: Side) {
        let starts = &mut self.nodes[node_index].starts;
        starts.known.clone_from(&side.peers.start().known);
        starts.peers = Some(side.peers);
    }
}

//! How nodes meet, with the server's own [`Peers`](trine_replica::start::Peers).
//!
//! In seeds with mistakes, nodes call each other at their addresses, and a message passes only on a connection that
//! both have accepted. The other seeds take every node that the list names for connected, which is cheaper.
//!
//! # Caveats
//! - A handshake takes no time, and what a node stores about its peers is durable at once.

use trine_primitives::ids::GroupId;
use trine_replica::effect::Input;
use trine_replica::start::{Introduction, Progress, Reaction};

use super::Cluster;
use crate::checker::Check;
use crate::event::Event;
use crate::world::network::NodeIndex;

/// The time between two attempts to connect, as in the server.
const CALL_US: u64 = 400_000;

impl Cluster {
    /// Lets a node that has just started meet the others, and call them from now on.
    pub(crate) fn begin_calls(&mut self, node_index: NodeIndex) -> Check {
        let boot = self.world.nodes[node_index].boots;
        (0..self.world.nodes.len()).try_for_each(|other| self.call(other, node_index))?;
        self.call_all(node_index, boot)
    }

    /// A node calls each peer that it is not connected to.
    pub(crate) fn call_all(&mut self, node_index: NodeIndex, boot: u64) -> Check {
        if !self.world.is_up(node_index, boot) {
            return Ok(());
        }
        self.world.schedule.after(CALL_US, Event::Call { node_index, boot });
        (0..self.world.nodes.len()).try_for_each(|other| self.call(node_index, other))?;
        self.checkers.earlier.meet_survivor(&self.world, node_index)
    }

    fn call(&mut self, from: NodeIndex, to: NodeIndex) -> Check {
        let world = &mut self.world;
        if world.is_connected(from, to) || !world.reaches(from, to) {
            return Ok(());
        }
        let (mut caller, mut called) = (world.side(from), world.side(to));
        let (is_connected, reactions) = caller.call(&mut called);
        world.keep_side(from, caller);
        world.keep_side(to, called);
        let boots = [from, to].map(|node_index| world.nodes[node_index].boots);
        if is_connected {
            world.note(|| format!("n{from} is connected to n{to}"));
            world.nodes[from].starts.connected.insert(to, boots[1]);
            for (teller, node_index, boot) in [(from, to, boots[1]), (to, from, boots[0])] {
                let teller = &world.nodes[teller];
                let input = Input::PeerBuild { node: teller.id, build: self.versions.build(teller.next_version) };
                world.schedule.after(0, Event::Input { node_index, boot, group: GroupId(0), input });
            }
        }
        for ((node_index, boot), reaction) in [from, to].into_iter().zip(boots).zip(reactions) {
            if let Some((reaction, heard)) = reaction.filter(|_| self.world.is_up(node_index, boot)) {
                self.react(node_index, reaction, heard)?;
            }
        }
        Ok(())
    }

    fn react(&mut self, node_index: NodeIndex, reaction: Reaction, heard: Introduction) -> Check {
        self.world.note(|| format!("n{node_index}: {reaction:?}"));
        match reaction {
            Reaction::StartAgain => {
                self.stop(node_index, false);
                self.world.nodes[node_index].starts.heard = Some(heard);
                self.start(node_index)
            }
            Reaction::Waits(_) => self.handle(node_index, GroupId(0), Input::Objection { lasts: false }),
            Reaction::Defers => self.handle(node_index, GroupId(0), Input::Objection { lasts: true }),
            Reaction::Apart(_) if self.world.side(node_index).progress == Progress::Blank => Ok(()),
            Reaction::Apart(why) | Reaction::Yields(why) => {
                Err(format!("the cluster has fallen apart at n{node_index}: {why}"))
            }
        }
    }
}

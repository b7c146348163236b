//! Performs what a replica has decided, and shows each effect to the checkers.

use std::sync::Arc;

use trine_cache::LineChange;
use trine_primitives::ids::{GroupId, NodeId};
use trine_raft::Body;
use trine_replica::Roster;
use trine_replica::effect::{Effects, Input};
use trine_replica::message::GroupMessage;

use super::Cluster;
use crate::checker::{Check, UNCHECKED_PREFIX};
use crate::event::Event;
use crate::world::disk::StateWork;
use crate::world::network::NodeIndex;
use crate::world::trace::debug_short;

impl Cluster {
    /// Performs a replica's effects in the order of the fields.
    pub(crate) fn perform(&mut self, node_index: NodeIndex, group: GroupId, effects: Effects) -> Check {
        if !self.world.nodes[node_index].is_up() {
            return Ok(());
        }
        let Effects {
            retract,
            persist,
            publish,
            send,
            push,
            reply,
            checkpoint,
            snapshot_io,
            fetch,
            main_memory,
            roster,
            fatal: _,
        } = effects;
        for change in retract {
            self.change_lines(node_index, group, change)?;
        }
        for write in persist {
            if let Some(raft) = &write.raft {
                self.checkers.consensus.wrote(group, node_index, &raft.entries)?;
                self.checkers.services.wrote(group, &raft.entries)?;
            }
            self.world.nodes[node_index].disk.write(write);
        }
        for change in publish {
            self.change_lines(node_index, group, change)?;
        }
        for (to, message) in send {
            self.post(node_index, to, group, &message)?;
        }
        push.into_iter().for_each(|(number, push)| self.clients.near.push(&mut self.world, number, push));
        for (id, result) in reply {
            if !self.world.nodes[node_index].unanswered.remove(&id) {
                return Err(format!(
                    "node {node_index} {group} answered {id:?} twice, or without a request: {result:?}"
                ));
            }
            self.checkers.earlier.check_token(&result)?;
            self.clients.answer(&mut self.world, id, result);
        }
        let checkpoints = checkpoint.into_iter().map(StateWork::Checkpoint);
        let pieces = snapshot_io.into_iter().map(|(group, work)| StateWork::SnapshotIo(group, work));
        self.world.nodes[node_index]
            .disk
            .submit(checkpoints.chain(pieces).chain(fetch.into_iter().map(StateWork::Fetch)));
        if let Some(roster) = roster {
            self.keep_roster(node_index, *roster)?;
        }
        self.redis.ask(&mut self.world, node_index, group, main_memory);
        self.checkers.compare_states(&self.world, node_index, group)?;
        self.begin_storage(node_index)
    }

    /// Applies a change to a node's cache lines, and checks the keys that it touches.
    fn change_lines(&mut self, node_index: NodeIndex, group: GroupId, change: LineChange) -> Check {
        let world = &mut self.world;
        let touched = match &change {
            LineChange::Put(key, _) if key.starts_with(UNCHECKED_PREFIX) => Vec::new(),
            LineChange::Put(key, line) => {
                self.checkers.services.cache.shown(group, key, line.value.version, line.value.value.as_ref())?;
                vec![key.clone()]
            }
            LineChange::Lease(..) => world.nodes[node_index].lines[&group].iter().map(|(key, _)| key.clone()).collect(),
            LineChange::Drop(_) | LineChange::DropAll => Vec::new(),
        };
        world.note(|| format!("n{node_index} {group} lines {}", debug_short(&change)));
        world.nodes[node_index].lines.get_mut(&group).expect("an up node has lines").apply(change);
        touched.into_iter().try_for_each(|key| self.checkers.check_key(world, &self.clients.near, group, &key))
    }

    fn post(&mut self, from: NodeIndex, to: NodeId, group: GroupId, message: &Arc<GroupMessage>) -> Check {
        let world = &mut self.world;
        let Some(to) = world.nodes.iter().position(|node| node.id == to) else {
            return Err(format!("node {from} sends to {to}, which does not exist"));
        };
        if from == to {
            return Err(format!("node {from} sends to itself: {}", debug_short(message)));
        }
        if let GroupMessage::Raft(raft) = &**message
            && raft.body == (Body::VoteReply { granted: true })
        {
            self.checkers.consensus.voted(group, from, raft.term, to)?;
        }
        let sent_us =
            world.network.transmit(world.now_us(), from, to, || trine_primitives::record::encode(&**message).len());
        for passage in world.network.send(&mut world.random, sent_us, from, to).into_iter().flatten() {
            let message = Arc::clone(message);
            world.schedule.at(passage.at_us, Event::Deliver { from, to, group, message, passage });
        }
        Ok(())
    }

    /// A node has heard of a newer roster. It writes it to disk and tells all of its replicas.
    fn keep_roster(&mut self, node_index: NodeIndex, roster: Roster) -> Check {
        if roster.version <= self.world.nodes[node_index].roster.version {
            return Ok(());
        }
        self.world.note(|| format!("n{node_index} keeps list {}", roster.version));
        self.checkers.placement.check_table(&self.world, &roster)?;
        self.world.nodes[node_index].roster = roster.clone();
        for group in self.world.groups() {
            self.handle(node_index, group, Input::Roster(Box::new(roster.clone())))?;
        }
        Ok(())
    }
}

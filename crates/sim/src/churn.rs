//! An operator who adds, promotes, removes and replaces nodes while faults strike.
//!
//! The operator has one task at a time, as a person would, and repeats every lost or refused request until the task is
//! done. The audit begins only after the last task is complete.
//!
//! ```text
//!   add:     a node with an empty disk starts ──▶ Add ──▶ (every group settled) ──▶ Promote ──▶ (settled)
//!   remove:  Remove ──▶ (no replica on it, nothing dirty or owned) it stops for good ──▶ Forget
//!   replace: a node loses its disk and starts with a new incarnation ──▶ Replace ──▶ (settled)
//! ```

use std::collections::BTreeSet;

use trine_protocol::Request;
use trine_protocol::cache::{Evacuate, ListOwnersAway, ReleaseKeys};
use trine_protocol::cluster::{NewNode, NodeStanding, Reshape, Reshaping};

use super::checker::Check;
use super::cluster::{Cluster, Event, Phase};
use super::disk::NodeDisk;
use super::network::NodeIndex;
use super::node::{Node, addresses, leader};
use trine_core::cache::Owner;
use trine_core::ids::{GroupId, NodeId, ReplicaId};
use trine_core::node::Roster;
use trine_core::node::effect::{Input, RequestId};
use trine_core::node::roster::Addresses;
use trine_core::node::start::Flags;

/// The shortest and longest time between two steps of a task.
const POLL_INTERVAL_US: (u64, u64) = (100_000, 400_000);
/// The operator's requests are numbered from here, far above those of clients.
const FIRST_REQUEST: u64 = 1 << 60;

/// A task of the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Add(NodeIndex),
    Remove(NodeIndex),
    Replace(NodeIndex),
}

/// The operator.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    task: Option<Task>,
    requests: u64,
}

impl Operator {
    /// Whether the operator has no task.
    pub(crate) fn is_idle(&self) -> bool {
        self.task.is_none()
    }
}

impl Cluster {
    /// Schedules the operator's next task, if this seed has an operator.
    pub(crate) fn schedule_operator(&mut self) {
        if let Some(every_us) = self.swarm.process.churn {
            let delay_us = self.random.between(every_us / 4, every_us * 7 / 4);
            self.schedule.after(delay_us, Event::Operator);
        }
    }

    /// Takes the next step of the operator's task, or begins a new task.
    pub(crate) fn operate(&mut self) -> Check {
        if self.phase == Phase::Auditing || self.phase == Phase::Done {
            return Ok(());
        }
        for node_index in 0..self.nodes.len() {
            self.stop_if_removed(node_index)?;
        }
        let roster = self.newest_roster();
        if self.operator.task.is_none() && self.phase == Phase::Faulty {
            self.start_task(&roster)?;
        }
        match self.operator.task {
            Some(task) => {
                self.continue_task(task, &roster)?;
                let delay_us = self.random.between(POLL_INTERVAL_US.0, POLL_INTERVAL_US.1);
                self.schedule.after(delay_us, Event::Operator);
            }
            None if self.phase == Phase::Faulty => self.schedule_operator(),
            None => {}
        }
        Ok(())
    }

    /// The newest roster that any node has.
    pub(super) fn newest_roster(&self) -> Roster {
        let rosters = self.nodes.iter().map(|node| &node.roster);
        rosters.max_by_key(|roster| roster.version).expect("there is a node").clone()
    }

    fn start_task(&mut self, roster: &Roster) -> Check {
        if roster.version == 0 {
            return Ok(());
        }
        let listed = |node_index: &NodeIndex| roster.nodes.contains_key(&NodeId::numbered(*node_index));
        let all = 0..self.nodes.len();
        let absent: Vec<NodeIndex> =
            all.clone().filter(|node_index| self.nodes[*node_index].absent && !listed(node_index)).collect();
        let here: Vec<NodeIndex> = all.filter(listed).filter(|node_index| !self.nodes[*node_index].absent).collect();
        let sole_voters = self.swarm.hazards.sole_voters;
        let spare = here.len() > if sole_voters { 1 } else { roster.replicas as usize };
        let task = match self.random.below(3) {
            0 if !absent.is_empty() => Task::Add(*self.random.pick(&absent)),
            2 if spare && sole_voters => Task::Remove(*self.random.pick(&here)),
            1 if spare => Task::Remove(*self.random.pick(&here)),
            2 if here.len() >= 3 && roster.replicas >= 3 => Task::Replace(*self.random.pick(&here)),
            _ => return Ok(()),
        };
        if matches!(task, Task::Replace(node_index) if !self.is_settled(roster) || self.is_last_known(node_index)) {
            return Ok(());
        }
        self.begin_task(task);
        match task {
            Task::Add(node_index) => self.start_with_empty_disk(node_index),
            Task::Replace(node_index) => {
                self.stop(node_index, true);
                self.start_with_empty_disk(node_index)
            }
            Task::Remove(_) => Ok(()),
        }
    }

    fn begin_task(&mut self, task: Task) {
        self.operator.task = Some(task);
        let (name, node_index) = match task {
            Task::Add(node_index) => (TASKS[0], node_index),
            Task::Remove(node_index) => (TASKS[1], node_index),
            Task::Replace(node_index) => (TASKS[2], node_index),
        };
        *self.counts.faults.entry(name).or_default() += 1;
        self.record(&[12, node_index as u64], || format!("operator: {task:?}"));
    }

    /// Whether the operator could replace this node now, and no group would lose its majority.
    pub(super) fn may_replace(&self, node_index: NodeIndex) -> bool {
        let roster = self.newest_roster();
        let listed = |node_index: NodeIndex| {
            roster.nodes.contains_key(&NodeId::numbered(node_index)) && !self.nodes[node_index].absent
        };
        let here = (0..self.nodes.len()).filter(|node_index| listed(*node_index)).count();
        let spare = roster.version > 0 && listed(node_index) && here >= 3 && roster.replicas >= 3;
        spare && self.operator.is_idle() && self.is_settled(&roster) && !self.is_last_known(node_index)
    }

    /// Whether another node accepts only this one. Without it, that node [is stranded](Self::is_stranded), so the loss
    /// of one disk would take two voters.
    fn is_last_known(&self, node_index: NodeIndex) -> bool {
        let others = || (0..self.nodes.len()).filter(move |other| *other != node_index && !self.nodes[*other].absent);
        others().any(|to| others().all(|from| from == to || !self.accepts_peer(to, from)))
    }

    /// Makes the operator replace a node as soon as it has an empty disk.
    pub(super) fn begin_replacement(&mut self, node_index: NodeIndex) {
        self.begin_task(Task::Replace(node_index));
    }

    /// Starts a node with an empty disk. All that it knows of the cluster is in its flags.
    pub(super) fn start_with_empty_disk(&mut self, node_index: NodeIndex) -> Check {
        let flags = self.flags_for_empty_disk(node_index);
        self.start_empty_with(node_index, flags)
    }

    pub(super) fn start_empty_with(&mut self, node_index: NodeIndex, flags: Flags) -> Check {
        let node = &mut self.nodes[node_index];
        node.reincarnate(flags, &mut self.random);
        node.disk = NodeDisk::new(self.swarm.disk.clone());
        self.consensus.forget(node_index);
        self.old_copies.forget(node_index);
        self.start(node_index)
    }

    fn continue_task(&mut self, task: Task, roster: &Roster) -> Check {
        let (Task::Add(node_index) | Task::Remove(node_index) | Task::Replace(node_index)) = task;
        if self.old_copies.is_back(node_index) {
            return Ok(());
        }
        let node = self.nodes[node_index].id;
        let listed = roster.nodes.get(&node).map(|listed| (listed.standing, listed.incarnation));
        let same_life = listed.is_some_and(|(_, life)| life == Some(self.nodes[node_index].incarnation));
        let change = match (task, listed.map(|(standing, _)| standing)) {
            (Task::Add(_), None) => Some(Reshaping::Add(self.new_node(node_index))),
            (Task::Add(_), Some(NodeStanding::Learner)) if self.is_settled(roster) => {
                Some(Reshaping::Promote(node.to_string()))
            }
            (Task::Remove(_), Some(NodeStanding::Leaving)) if self.nodes[node_index].absent => {
                Some(Reshaping::Forget(node.to_string()))
            }
            // It never hears of its removal, so the operator stops it.
            (Task::Remove(_), Some(NodeStanding::Leaving))
                if self.phase != Phase::Faulty && self.is_stranded(node_index) && self.is_settled(roster) =>
            {
                self.stop(node_index, false);
                self.nodes[node_index].absent = true;
                None
            }
            (Task::Remove(_), Some(NodeStanding::Voter | NodeStanding::Learner)) => {
                Some(Reshaping::Remove { node: node.to_string(), force: self.swarm.hazards.sole_voters })
            }
            (Task::Replace(_), _) if !same_life => {
                Some(Reshaping::Replace { node: node.to_string(), by: self.new_node(node_index) })
            }
            (Task::Remove(_), None) => return self.finish(node_index, roster),
            (Task::Add(_), Some(NodeStanding::Voter)) | (Task::Replace(_), _) if self.is_settled(roster) => {
                return self.finish(node_index, roster);
            }
            _ => None,
        };
        change.map_or(Ok(()), |change| {
            self.ask_any_node(GroupId(0), Reshape { change, at_version: Some(roster.version) }.into())
        })
    }

    fn finish(&mut self, node_index: NodeIndex, roster: &Roster) -> Check {
        self.note(|| "operator: done".to_owned());
        self.operator.task = None;
        // The seeds of the bank were found without this.
        if self.options.adjust.is_some() { Ok(()) } else { self.release_keys(node_index, roster) }
    }

    /// Releases the cache keys of a node's former lives, as `trine cluster replace` and `remove` do. The checkers allow
    /// no lost write, so the operator leaves out a group in which a former life owns a key. They then show that the
    /// command takes nothing from a member.
    fn release_keys(&mut self, node_index: NodeIndex, roster: &Roster) -> Check {
        let Node { id: node, incarnation, .. } = self.nodes[node_index];
        let is_member = roster.nodes.contains_key(&node);
        let is_former = |owner: &Owner| owner.node == node && !(is_member && owner.incarnation == incarnation);
        for group in (0..self.swarm.groups).map(GroupId) {
            let mut machines = self.nodes.iter().filter_map(|node| node.replicas.get(&group)?.machine());
            if !machines.any(|machine| machine.memory().owners().any(|(_, owner)| is_former(owner))) {
                self.ask_any_node(group, ReleaseKeys::new(group.0, node.as_str(), roster.version).into())?;
                // Unlike the command above, this one would take the keys of a member that is away.
                if !is_member {
                    self.ask_any_node(group, Evacuate { group: group.0, node: node.to_string() }.into())?;
                }
            }
            self.ask_any_node(group, ListOwnersAway::new(group.0, true).into())?;
        }
        Ok(())
    }

    fn new_node(&self, node_index: NodeIndex) -> NewNode {
        let node = &self.nodes[node_index];
        let Addresses { client, peer, http } = addresses(node_index, node.starts.moves);
        NewNode { node: node.id.to_string(), incarnation: node.incarnation.0, client, peer, http }
    }

    /// Sends a request to a random node. Nobody waits for the answer.
    pub(super) fn ask_any_node(&mut self, group: GroupId, request: Request) -> Check {
        let up: Vec<NodeIndex> = (0..self.nodes.len()).filter(|node_index| self.nodes[*node_index].is_up()).collect();
        if up.is_empty() {
            return Ok(());
        }
        let node_index = *self.random.pick(&up);
        self.note(|| format!("operator → n{node_index}: {request:?}"));
        self.operator.requests += 1;
        let id = RequestId(FIRST_REQUEST + self.operator.requests);
        self.ask(node_index, group, id, request, 1_000_000)
    }

    /// Whether the members of every group match the roster, as the group's leader sees it.
    pub(super) fn is_settled(&self, roster: &Roster) -> bool {
        if roster.table.as_ref().is_some_and(|table| table.is_outdated) {
            return false;
        }
        (0..self.swarm.groups).map(GroupId).all(|group| {
            let voters: BTreeSet<ReplicaId> = roster.placement(group, false).into_iter().collect();
            let members: BTreeSet<ReplicaId> = roster.placement(group, true).into_iter().collect();
            let replicas = self.nodes.iter().filter_map(|node| node.replicas.get(&group));
            let newest = replicas.filter_map(leader).max_by_key(|raft| raft.term());
            newest.is_some_and(|raft| {
                let learners: BTreeSet<ReplicaId> = members.difference(&voters).copied().collect();
                let membership = raft.membership();
                !raft.change_in_progress() && membership.voters == voters && membership.learners == learners
            })
        })
    }

    /// Whether a node accepts messages from another, according to its roster. It accepts a node that joined later only
    /// in the incarnation that the roster names. A new node without a roster accepts everyone in any incarnation,
    /// because the nodes that it was told of may all be gone.
    pub(super) fn accepts_peer(&self, to: NodeIndex, from: NodeIndex) -> bool {
        let from = &self.nodes[from];
        let to = &self.nodes[to];
        let is_new = to.joins && to.roster.version == 0;
        let listed = to.roster.nodes.get(&from.id).map(|listed| listed.incarnation);
        listed.map_or(is_new, |life| life.map_or(is_new || !from.joins, |life| life == from.incarnation))
    }

    /// Whether all nodes that a node knows were replaced while it was away. It then hears nobody and has to be replaced
    /// itself.
    pub(super) fn is_stranded(&self, node_index: NodeIndex) -> bool {
        let mut others =
            (0..self.nodes.len()).filter(|other| *other != node_index && self.nodes[*other].is_up()).peekable();
        others.peek().is_some() && others.all(|other| !self.accepts_peer(node_index, other))
    }

    /// A node has heard of a newer roster. It writes it to disk and tells all of its replicas.
    pub(super) fn keep_roster(&mut self, node_index: NodeIndex, roster: Roster) -> Check {
        if roster.version <= self.nodes[node_index].roster.version {
            return Ok(());
        }
        self.note(|| format!("n{node_index} keeps list {}", roster.version));
        self.nodes[node_index].roster = roster.clone();
        for group in (0..self.swarm.groups).map(GroupId) {
            self.handle(node_index, group, Input::Roster(Box::new(roster.clone())))?;
        }
        Ok(())
    }

    /// A node that the roster removes drains once no group has a replica on it, and stops for good when it holds no
    /// dirty cache line.
    fn stop_if_removed(&mut self, node_index: NodeIndex) -> Check {
        let node = &self.nodes[node_index];
        let leaving = node.roster.takes_out(ReplicaId::of(node.id, node.incarnation, node.joins));
        if !leaving || !node.is_up() || node.paused.is_some() {
            return Ok(());
        }
        if node.replicas.values().any(|replica| replica.raft().is_some()) {
            return Ok(());
        }
        if node.replicas.values().all(|replica| replica.agent().is_released()) && node.draining {
            self.stop(node_index, false);
            self.nodes[node_index].absent = true;
            return Ok(());
        }
        self.nodes[node_index].draining = true;
        (0..self.swarm.groups).map(GroupId).try_for_each(|group| self.handle(node_index, group, Input::Drain))
    }
}

/// The names of the operator's tasks, as in [`Report::faults`](super::Report).
pub(crate) const TASKS: [&str; 3] = ["node added", "node removed", "node replaced"];

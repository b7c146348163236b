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

use trine_protocol::cluster::{NewNode, NodeStanding, Reshape, Reshaping};

use super::checker::Check;
use super::cluster::{Cluster, Event, Phase};
use super::disk::NodeDisk;
use super::network::NodeIndex;
use super::node::{addresses, leader};
use trine_core::ids::{GroupId, NodeId, ReplicaId};
use trine_core::node::Roster;
use trine_core::node::effect::{Input, RequestId};
use trine_core::node::roster::Addresses;

/// The shortest and longest time between two steps of a task.
const LOOK_US: (u64, u64) = (100_000, 400_000);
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
        for place in 0..self.nodes.len() {
            self.stop_if_removed(place)?;
        }
        let roster = self.newest_roster();
        if self.operator.task.is_none() && self.phase == Phase::Faulty {
            self.start_task(&roster)?;
        }
        match self.operator.task {
            Some(task) => {
                self.continue_task(task, &roster)?;
                let delay_us = self.random.between(LOOK_US.0, LOOK_US.1);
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
        let listed = |place: &NodeIndex| roster.nodes.contains_key(&NodeId::numbered(*place));
        let all = 0..self.nodes.len();
        let absent: Vec<NodeIndex> = all.clone().filter(|place| self.nodes[*place].absent && !listed(place)).collect();
        let here: Vec<NodeIndex> = all.filter(listed).filter(|place| !self.nodes[*place].absent).collect();
        let sole_voters = self.swarm.hazards.sole_voters;
        let spare = here.len() > if sole_voters { 1 } else { roster.replicas as usize };
        let task = match self.random.below(3) {
            0 if !absent.is_empty() => Task::Add(*self.random.pick(&absent)),
            2 if spare && sole_voters => Task::Remove(*self.random.pick(&here)),
            1 if spare => Task::Remove(*self.random.pick(&here)),
            2 if here.len() >= 3 && roster.replicas >= 3 => Task::Replace(*self.random.pick(&here)),
            _ => return Ok(()),
        };
        if matches!(task, Task::Replace(place) if !self.is_settled(roster) || self.is_last_known(place)) {
            return Ok(());
        }
        self.begin_task(task);
        match task {
            Task::Add(place) => self.start_with_empty_disk(place),
            Task::Replace(place) => {
                self.stop(place, true);
                self.start_with_empty_disk(place)
            }
            Task::Remove(_) => Ok(()),
        }
    }

    fn begin_task(&mut self, task: Task) {
        self.operator.task = Some(task);
        let (name, place) = match task {
            Task::Add(place) => (TASKS[0], place),
            Task::Remove(place) => (TASKS[1], place),
            Task::Replace(place) => (TASKS[2], place),
        };
        *self.counts.faults.entry(name).or_default() += 1;
        self.record(&[12, place as u64], || format!("operator: {task:?}"));
    }

    /// Whether the operator could replace this node now, and no group would lose its majority.
    pub(super) fn may_replace(&self, place: NodeIndex) -> bool {
        let roster = self.newest_roster();
        let listed =
            |place: NodeIndex| roster.nodes.contains_key(&NodeId::numbered(place)) && !self.nodes[place].absent;
        let here = (0..self.nodes.len()).filter(|place| listed(*place)).count();
        let spare = roster.version > 0 && listed(place) && here >= 3 && roster.replicas >= 3;
        spare && self.operator.is_idle() && self.is_settled(&roster) && !self.is_last_known(place)
    }

    /// Whether another node accepts only this one. Without it, that node [is stranded](Self::is_stranded), so the loss
    /// of one disk would take two voters.
    fn is_last_known(&self, place: NodeIndex) -> bool {
        let others = || (0..self.nodes.len()).filter(move |other| *other != place && !self.nodes[*other].absent);
        others().any(|to| others().all(|from| from == to || !self.accepts_peer(to, from)))
    }

    /// Makes the operator replace a node as soon as it has an empty disk.
    pub(super) fn begin_replacement(&mut self, place: NodeIndex) {
        self.begin_task(Task::Replace(place));
    }

    /// Starts a node with an empty disk. All that it knows of the cluster is in its flags.
    pub(super) fn start_with_empty_disk(&mut self, place: NodeIndex) -> Check {
        let flags = self.flags_for_empty_disk(place);
        let node = &mut self.nodes[place];
        node.reincarnate(flags, &mut self.random);
        node.disk = NodeDisk::new(self.swarm.disk.clone());
        self.consensus.forget(place);
        self.old_copies.forget(place);
        self.start(place)
    }

    fn continue_task(&mut self, task: Task, roster: &Roster) -> Check {
        let (Task::Add(place) | Task::Remove(place) | Task::Replace(place)) = task;
        if self.old_copies.is_back(place) {
            return Ok(());
        }
        let node = self.nodes[place].id;
        let listed = roster.nodes.get(&node).map(|listed| (listed.standing, listed.incarnation));
        let same_life = listed.is_some_and(|(_, life)| life == Some(self.nodes[place].incarnation));
        let change = match (task, listed.map(|(standing, _)| standing)) {
            (Task::Add(_), None) => Some(Reshaping::Add(self.new_node(place))),
            (Task::Add(_), Some(NodeStanding::Learner)) if self.is_settled(roster) => {
                Some(Reshaping::Promote(node.to_string()))
            }
            (Task::Remove(_), Some(NodeStanding::Leaving)) if self.nodes[place].absent => {
                Some(Reshaping::Forget(node.to_string()))
            }
            // It never hears of its removal, so the operator stops it.
            (Task::Remove(_), Some(NodeStanding::Leaving))
                if self.phase != Phase::Faulty && self.is_stranded(place) && self.is_settled(roster) =>
            {
                self.stop(place, false);
                self.nodes[place].absent = true;
                None
            }
            (Task::Remove(_), Some(NodeStanding::Voter | NodeStanding::Learner)) => {
                Some(Reshaping::Remove { node: node.to_string(), force: self.swarm.hazards.sole_voters })
            }
            (Task::Replace(_), _) if !same_life => {
                Some(Reshaping::Replace { node: node.to_string(), by: self.new_node(place) })
            }
            (Task::Remove(_), None) => return self.finish(),
            (Task::Add(_), Some(NodeStanding::Voter)) | (Task::Replace(_), _) if self.is_settled(roster) => {
                return self.finish();
            }
            _ => None,
        };
        change.map_or(Ok(()), |change| self.reshape(Reshape { change, at_version: Some(roster.version) }))
    }

    fn finish(&mut self) -> Check {
        self.note(|| "operator: done".to_owned());
        self.operator.task = None;
        Ok(())
    }

    fn new_node(&self, place: NodeIndex) -> NewNode {
        let node = &self.nodes[place];
        let Addresses { client, peer, http } = addresses(place, node.starts.moves);
        NewNode { node: node.id.to_string(), incarnation: node.incarnation.0, client, peer, http }
    }

    /// Asks a random node for a change. Nobody waits for the answer.
    fn reshape(&mut self, reshape: Reshape) -> Check {
        let up: Vec<NodeIndex> = (0..self.nodes.len()).filter(|place| self.nodes[*place].is_up()).collect();
        if up.is_empty() {
            return Ok(());
        }
        let place = *self.random.pick(&up);
        self.note(|| format!("operator → n{place}: {:?}", reshape.change));
        self.operator.requests += 1;
        let id = RequestId(FIRST_REQUEST + self.operator.requests);
        self.ask(place, GroupId(0), id, reshape.into(), 1_000_000)
    }

    /// Whether the members of every group match the roster, as the group's leader sees it.
    fn is_settled(&self, roster: &Roster) -> bool {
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
    pub(super) fn is_stranded(&self, place: NodeIndex) -> bool {
        let mut others = (0..self.nodes.len()).filter(|other| *other != place && self.nodes[*other].is_up()).peekable();
        others.peek().is_some() && others.all(|other| !self.accepts_peer(place, other))
    }

    /// A node has heard of a newer roster. It writes it to disk and tells all of its replicas.
    pub(super) fn keep_roster(&mut self, place: NodeIndex, roster: Roster) -> Check {
        if roster.version <= self.nodes[place].roster.version {
            return Ok(());
        }
        self.note(|| format!("n{place} keeps list {}", roster.version));
        self.nodes[place].roster = roster.clone();
        for group in (0..self.swarm.groups).map(GroupId) {
            self.handle(place, group, Input::Roster(Box::new(roster.clone())))?;
        }
        Ok(())
    }

    /// A node that the roster removes drains once no group has a replica on it, and stops for good when it holds no
    /// dirty cache line.
    fn stop_if_removed(&mut self, place: NodeIndex) -> Check {
        let node = &self.nodes[place];
        let leaving = node.roster.takes_out(ReplicaId::of(node.id, node.incarnation, node.joins));
        if !leaving || !node.is_up() || node.paused.is_some() {
            return Ok(());
        }
        if node.replicas.values().any(|replica| replica.raft().is_some()) {
            return Ok(());
        }
        if node.replicas.values().all(|replica| replica.agent().is_released()) && node.draining {
            self.stop(place, false);
            self.nodes[place].absent = true;
            return Ok(());
        }
        self.nodes[place].draining = true;
        (0..self.swarm.groups).map(GroupId).try_for_each(|group| self.handle(place, group, Input::Drain))
    }
}

/// The names of the operator's tasks, as in [`Report::faults`](super::Report).
pub(crate) const TASKS: [&str; 3] = ["node added", "node removed", "node replaced"];

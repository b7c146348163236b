//! How inputs reach a replica, and one step of it.

use trine_primitives::ids::{GroupId, Now};
use trine_replica::Replica;
use trine_replica::effect::Input;
use trine_replica::message::GroupMessage;
use xxhash_rust::xxh64::xxh64;

use super::{Cluster, step_faults};
use crate::checker::Check;
use crate::checker::raft::NewLeader;
use crate::checker::replicas::{self, ReplicaStep, Summary};
use crate::event::Event;
use crate::world::network::NodeIndex;
use crate::world::trace::debug_short;
use crate::world::{Phase, kinds};

/// The shortest and longest time between two ticks of a node.
const TICK_US: (u64, u64) = (20_000, 50_000);

impl Cluster {
    pub(crate) fn deliver(&mut self, from: NodeIndex, to: NodeIndex, group: GroupId, message: &GroupMessage) -> Check {
        if self.versions.refuses(&self.world, to, from) {
            return self.refuses_to_go_on(from, "a peer refused it: install the next version");
        }
        let kind = kinds::name(message);
        *self.world.counts.delivered.entry(kind).or_default() += 1;
        let numbers = [2, from as u64, to as u64, group.0.into(), xxh64(kind.as_bytes(), kinds::detail(message))];
        self.world.record(&numbers, || format!("n{from} → n{to} {group} {kind} {}", debug_short(message)));
        let from = self.world.nodes[from].id;
        self.handle(to, group, Input::Peer { from, message: Box::new(message.clone()) })
    }

    pub(crate) fn tick(&mut self, node_index: NodeIndex, boot: u64) -> Check {
        self.world.record(&[3, node_index as u64], || format!("n{node_index} tick"));
        self.world.schedule.after(self.world.random.between(TICK_US.0, TICK_US.1), Event::Tick { node_index, boot });
        if let Some(capacity) = self.world.capacity(node_index) {
            self.handle(node_index, GroupId(0), Input::SpareSpace(capacity))?;
            self.handle(node_index, GroupId(0), Input::DiskHangs(self.world.reports_hanging_disk(node_index)))?;
        }
        for group in self.world.groups() {
            let node = &self.world.nodes[node_index];
            let now = node.clock.at(self.world.now_us());
            let rests = node.replicas.get(&group).is_some_and(|replica| replica.rests_until_us(now).is_some());
            if !rests && !node.starved.contains_key(&group) {
                self.handle(node_index, group, Input::Tick)?;
                self.pass_report(node_index, group);
                self.wipe(node_index, group)?;
            }
        }
        Ok(())
    }

    /// In one part of each second, lets a replica and then its log wipe what was erased. A real node waits much longer.
    fn wipe(&mut self, node_index: NodeIndex, group: GroupId) -> Check {
        let is_due = self.world.now_us() % 1_000_000 < 200_000;
        let node = &mut self.world.nodes[node_index];
        let Some(status) = node.replicas.get(&group).map(Replica::wipe_status).filter(|_| is_due) else {
            return Ok(());
        };
        if status.compacted != status.erased {
            return self.handle(node_index, group, Input::Wipe);
        }
        node.disk.wipe(group, status.compacted);
        Ok(())
    }

    /// Passes a replica's report to the node's replica of group 0, if it has changed.
    fn pass_report(&mut self, node_index: NodeIndex, group: GroupId) {
        let node = &mut self.world.nodes[node_index];
        let report = node.replicas.get(&group).and_then(Replica::group_report);
        let passed = node.reports.entry(group).or_default();
        if *passed != report {
            passed.clone_from(&report);
            let input = Input::GroupReport { group, report };
            self.world.schedule.after(0, Event::Input { node_index, boot: node.boots, group: GroupId(0), input });
        }
    }

    /// Gives an input to a replica, at once or at its task's next turn. If the process is paused or the task gets no
    /// CPU, the input waits.
    pub(crate) fn handle(&mut self, node_index: NodeIndex, group: GroupId, input: Input) -> Check {
        let world = &mut self.world;
        if let Input::Request { request, .. } = &input {
            world.counts.commands.insert(request.command());
        }
        let now_us = world.now_us();
        let node = &mut world.nodes[node_index];
        if let Some(halt) = &mut node.paused {
            halt.arrived.push_back(Event::Input { node_index, boot: node.boots, group, input });
            return Ok(());
        }
        if let Some(arrived) = node.starved.get_mut(&group) {
            // Only messages of peers are dropped when the inbox is full. Other inputs have room of their own.
            let room = arrived.len() < world.swarm.network.inbox_messages_max;
            if room || !matches!(input, Input::Peer { .. }) {
                arrived.push_back(input);
            }
            return Ok(());
        }
        let now = node.clock.at(now_us);
        let boot = node.boots;
        if !self.world.turns.are_shared() {
            return self.step(node_index, group, &mut std::iter::once((now, input)));
        }
        if let Some(after_us) = self.world.turns.wait(node_index, group, input) {
            self.world.schedule.after(after_us, Event::Turn { node_index, boot, group });
        }
        Ok(())
    }

    /// A replica's task handles all inputs that have arrived, as if they had arrived now.
    pub(crate) fn turn(&mut self, node_index: NodeIndex, group: GroupId) -> Check {
        let node = &self.world.nodes[node_index];
        let now = node.clock.at(self.world.now_us());
        let starved = node.starved.contains_key(&group);
        let mut inputs = self.world.turns.take(node_index, group).into_iter().map(|input| (now, input)).peekable();
        while inputs.peek().is_some() {
            if starved || self.world.nodes[node_index].paused.is_some() {
                return inputs.try_for_each(|(_, input)| self.handle(node_index, group, input));
            }
            self.step(node_index, group, &mut inputs)?;
        }
        Ok(())
    }

    /// Gives a replica as many of the inputs as it takes in one step, then checks it and performs its effects.
    fn step(&mut self, node_index: NodeIndex, group: GroupId, inputs: &mut dyn Iterator<Item = (Now, Input)>) -> Check {
        let is_in_slow_phase = self.world.now_us() % 1_000_000 < 300_000;
        let Some(replica) = self.world.nodes[node_index].replicas.get_mut(&group) else {
            inputs.for_each(drop);
            return Ok(());
        };
        let before = Summary::of(replica);
        let effects = replica.handle_all(inputs);
        // Only some nodes record, so the comparison of replicas shows that recording changes no state. A learner has to,
        // because its leader may wait for it to copy the history, which takes a moment.
        let is_learner = replica.raft().is_some_and(|raft| raft.membership().learners.contains(&raft.replica()));
        if node_index % 2 == 0 || is_learner {
            drop(replica.take_history());
        }
        replica.note_history_copy(Some(is_learner && is_in_slow_phase));
        let step = ReplicaStep { node_index, group, before, after: Summary::of(replica) };

        if let Some(leader) = self.checkers.stepped(&self.world, &step, &effects)? {
            self.on_new_leader(group, leader);
        }
        self.checkers.follow_log(&self.world, group)?;
        if let Some(why) = &effects.fatal {
            return self.refuses_to_go_on(node_index, why);
        }
        step_faults::strike_after(&mut self.world, &step);
        self.versions.go_back_at_a_rise(&mut self.world, node_index, group);
        replicas::check_length(&self.world, &step)?;
        step_faults::charge(&mut self.world, &step);
        if std::mem::take(&mut self.world.nodes[node_index].pause_armed) {
            self.world.pause(node_index, vec![(group, effects)]);
            return Ok(());
        }
        self.perform(node_index, group, effects)
    }

    fn on_new_leader(&mut self, group: GroupId, leader: NewLeader) {
        let world = &mut self.world;
        world.note(|| format!("n{} leads {group} in term {}", leader.node_index, leader.term));
        if world.phase == Phase::Faulty {
            world.counts.leader_changes_under_load += u64::from(leader.changed && !self.clients.flights.is_empty());
            step_faults::strike_new_leader(world, leader.node_index);
        }
    }
}

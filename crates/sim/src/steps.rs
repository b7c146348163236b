//! One step of a replica: when it gets its inputs, what must hold afterwards, and how long its work takes.

use trine_core::ids::{GroupId, Now};
use trine_core::level;
use trine_core::marks::records_handled;
use trine_core::node::effect::Input;
use trine_core::node::{Replica, Timing};
use trine_core::raft::{Raft, Role};

use super::checker::Check;
use super::checker::cache::windows;
use super::checker::raft::NewLeader;
use super::cluster::{Cluster, Event, Phase, Repair};
use super::hazards;
use super::network::NodeIndex;

/// Work that takes less is not charged: it vanishes in the delays of network and disk.
const CHARGED_US_MIN: u64 = 500;

impl Cluster {
    /// Gives an input to a replica, at once or at its task's next turn. If the process is paused or the task gets no
    /// CPU, the input waits.
    pub(crate) fn handle(&mut self, node_index: NodeIndex, group: GroupId, input: Input) -> Check {
        if let Input::Request { request, .. } = &input {
            self.counts.commands.insert(request.command());
        }
        let now_us = self.schedule.now_us();
        let node = &mut self.nodes[node_index];
        if let Some(halt) = &mut node.paused {
            halt.arrived.push_back(Event::Input { node_index, boot: node.boots, group, input });
            return Ok(());
        }
        if let Some(arrived) = node.starved.get_mut(&group) {
            // Only messages of peers are dropped when the inbox is full. Other inputs have room of their own.
            let room = arrived.len() < self.swarm.network.inbox_messages_max;
            if room || !matches!(input, Input::Peer { .. }) {
                arrived.push_back(input);
            }
            return Ok(());
        }
        let now = node.clock.at(now_us);
        let boot = node.boots;
        if !self.turns.are_shared() {
            return self.handle_all(node_index, group, &mut std::iter::once((now, input)));
        }
        if let Some(after_us) = self.turns.wait(node_index, group, input) {
            self.schedule.after(after_us, Event::Turn { node_index, boot, group });
        }
        Ok(())
    }

    /// Gives a replica as many of the inputs as it takes in one step, then checks it and performs its effects.
    pub(crate) fn handle_all(
        &mut self,
        node_index: NodeIndex,
        group: GroupId,
        inputs: &mut dyn Iterator<Item = (Now, Input)>,
    ) -> Check {
        let now = self.nodes[node_index].clock.at(self.schedule.now_us());
        let node = &mut self.nodes[node_index];
        let Some(replica) = node.replicas.get_mut(&group) else {
            inputs.for_each(drop);
            return Ok(());
        };
        let was_changing = replica.raft().is_some_and(Raft::change_in_progress);
        let was_leader = super::node::leader(replica).is_some();
        let applied = replica.machine().map_or(0, |machine| machine.applied().index);
        let may_become_sole = self.swarm.hazards.sole_voters && !is_sole_voter(replica);
        let records = records_handled();
        let effects = replica.handle_all(inputs);
        let records = records_handled() - records;
        let entries = replica.machine().map_or(0, |machine| machine.applied().index.saturating_sub(applied));
        let became_sole = may_become_sole && is_sole_voter(replica);
        self.load.stepped(group, replica, &effects)?;
        let begins_a_change = !was_changing && replica.raft().is_some_and(Raft::change_in_progress);
        replica.agent().check_stats();
        if self.swarm.hazards.windows && group == windows::GROUP {
            self.services.cache.windows.observe(replica, now);
        }
        if let Some(machine) = replica.machine().filter(|machine| machine.applied().index != applied) {
            machine.check_invariants();
            if super::node::leader(replica).is_some() {
                self.services.lock.check_kept(self.schedule.now_us(), group, machine)?;
            }
        }
        if let Some(raft) = replica.raft() {
            raft.check_invariants();
            let new_leader = self.consensus.observe(group, node_index, raft)?;
            let deposed = raft.role() == Role::Leader && self.consensus.newest_term(group) > raft.term();
            if deposed && raft.lease_until_us().is_some_and(|until_us| now.mono_us < until_us) {
                return Err(format!(
                    "{group}: node {node_index} holds the lease of term {} after a later election",
                    raft.term()
                ));
            }
            if raft.role() == Role::Leader
                && raft.uncounted_ms(now) > 0
                && replica.roster().level() < level::COUNTS_GAPS
            {
                // Until the leader counts the time in which no replica ran, new messages live longer by what it takes
                // for it.
                self.services.managed.leader_changed(group, self.schedule.now_us());
            }
            if let Some(leader) = new_leader {
                self.no_other_lease(group, leader)?;
                self.services.managed.leader_changed(group, self.schedule.now_us());
                self.on_new_leader(group, leader);
            }
        } else if was_leader {
            self.services.jobs.leader_left(group);
        }
        self.services.jobs.follow(self.schedule.now_us(), group, &mut self.consensus)?;
        if let Some(why) = &effects.fatal {
            return self.refuses_to_go_on(node_index, why);
        }
        if begins_a_change {
            self.cut_change(node_index, group);
        }
        if became_sole && self.strikes(hazards::SOLE_VOTER, 700) {
            let delay_us = self.hazard_random.below(2 * self.swarm.disk.sync_us.1);
            self.schedule.after(delay_us, Event::Restart { node_index, boot: self.nodes[node_index].boots });
        }
        self.go_back_at_a_rise(node_index, group);
        self.charge(node_index, group, entries, records)?;
        if std::mem::take(&mut self.nodes[node_index].pause_armed) {
            self.pause(node_index, vec![(group, effects)]);
            return Ok(());
        }
        self.perform(node_index, group, effects)
    }

    /// While a leader's lease lasts, nobody is elected in a later term, even if that leader is cut off. (Late votes may
    /// still elect a leader of an earlier term, which commits nothing and gets no lease.)
    fn no_other_lease(&self, group: GroupId, leader: NewLeader) -> Check {
        for (node_index, node) in
            self.nodes.iter().enumerate().filter(|(node_index, _)| *node_index != leader.node_index)
        {
            let raft = node.replicas.get(&group).and_then(Replica::raft).filter(|raft| raft.term() < leader.term);
            let until_us = raft.and_then(Raft::lease_until_us);
            let now_us = node.clock.at(self.schedule.now_us()).mono_us;
            // After a pause of its machine, a replica gives up the lease before it can use it.
            let can_use_lease = node.is_up() && !self.turns.begins_with_pause(node_index, group);
            if can_use_lease && until_us.is_some_and(|until_us| now_us < until_us) {
                let NewLeader { node_index: elected, term, .. } = leader;
                return Err(format!(
                    "{group}: node {elected} leads term {term} while node {node_index} holds the leader lease"
                ));
            }
        }
        Ok(())
    }

    fn on_new_leader(&mut self, group: GroupId, leader: NewLeader) {
        let node_index = leader.node_index;
        let boot = self.nodes[node_index].boots;
        self.note(|| format!("n{node_index} leads {group} in term {}", leader.term));
        if self.phase != Phase::Faulty {
            return;
        }
        self.counts.leader_changes_under_load += u64::from(leader.changed && !self.flights.is_empty());
        if self.random.chance(self.swarm.process.new_leader_dies_per_mille) {
            let delay_us = self.random.below(30_000);
            self.schedule.after(delay_us, Event::KillNewLeader { node_index, boot });
        }
    }

    /// Keeps a replica's task busy for the work of its step. Work that grows with the state must leave time for
    /// heartbeats.
    fn charge(&mut self, node_index: NodeIndex, group: GroupId, entries: u64, records: u64) -> Check {
        let records_us = records * self.swarm.hazards.record_us;
        let busy_us = records_us + entries * self.swarm.hazards.entry_us;
        if busy_us < CHARGED_US_MIN {
            return Ok(());
        }
        if records_us > Timing::default().election_us_min {
            return Err(format!(
                "{group}: node {node_index} is silent for {records_us} us while it handles {records} records"
            ));
        }
        if self.strikes(hazards::LONG_TURN, 1_000) {
            let node = &mut self.nodes[node_index];
            node.starved.entry(group).or_default();
            self.schedule.after(busy_us, Event::Repair(Repair::EndStarvation { node_index, boot: node.boots, group }));
        }
        Ok(())
    }
}

fn is_sole_voter(replica: &Replica) -> bool {
    replica
        .raft()
        .is_some_and(|raft| !raft.membership().is_joint() && raft.membership().voters.iter().eq([&raft.replica()]))
}

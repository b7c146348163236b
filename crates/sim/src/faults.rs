//! The faults of the faulty phase, and how each of them ends.

use std::collections::VecDeque;

use super::checker::Check;
use super::cluster::{Cluster, Event, Phase, Repair};
use super::network::NodeIndex;
use super::node::{Halted, leader};
use super::partitions::{SHAPES, Shape};
use super::{availability, churn, hazards, long_faults, mistakes, zones};
use trine_core::cache::LineChange;
use trine_core::ids::{GroupId, NodeId};
use trine_core::node::Replica;
use trine_core::node::effect::{Effects, Input};
use trine_core::raft::{Raft, Role};

/// The time between two checks of a draining node, and the number of checks after which it stops even if it is not
/// drained.
const DRAIN_POLL_INTERVAL_US: u64 = 100_000;
const DRAIN_POLLS_MAX: u32 = 60;

/// The names of faults that strike at a chosen moment. Seeds never draw the second one on their own: only worlds of the
/// bank have it.
const NEW_LEADER_DIES: &str = "new leader dies";
const CHANGE_CUT: &str = "a change of voters is cut";

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Partition,
    Reset,
    Stall,
    DiskError,
    DiskFull,
    Rot,
    Crash,
    Blackout,
    Pause,
    MachinePause,
    Starve,
    Drain,
    WallJump,
    WallLeap,
    OldCopy,
}

/// Every fault with its name, in the order in which a seed schedules them.
const FAULTS: [(Fault, &str); 15] = [
    (Fault::Partition, "partition"),
    (Fault::Reset, "reset"),
    (Fault::Stall, "stall"),
    (Fault::DiskError, "disk error"),
    (Fault::DiskFull, "disk full"),
    (Fault::Rot, "flipped bit"),
    (Fault::Crash, "crash"),
    (Fault::Blackout, "blackout"),
    (Fault::Pause, "pause"),
    (Fault::MachinePause, "pause of the machine"),
    (Fault::Starve, "starve"),
    (Fault::Drain, "drain"),
    (Fault::WallJump, "wall jump"),
    (Fault::WallLeap, "wall leap"),
    (Fault::OldCopy, "old copy of a disk"),
];

/// The names of all faults, as in [`Report::faults`](super::Report).
pub fn fault_names() -> Vec<&'static str> {
    let faults = FAULTS.map(|(_, name)| name);
    let shapes = SHAPES.map(|(_, name, _)| name);
    let outages = availability::OUTAGES.map(|(_, name)| name);
    [
        &faults[..],
        &shapes,
        &outages,
        &[NEW_LEADER_DIES],
        &churn::TASKS,
        &mistakes::NAMES,
        &super::damage::NAMES,
        &hazards::NAMES,
        &long_faults::NAMES,
        &zones::NAMES,
    ]
    .concat()
}

impl Cluster {
    /// Whether a hazard strikes now, as it does so many times out of 1,000 until everything heals.
    pub(crate) fn strikes(&mut self, name: &'static str, per_mille: u64) -> bool {
        let strikes = per_mille > 0 && self.phase == Phase::Faulty && self.hazard_random.chance(per_mille);
        if strikes {
            *self.counts.faults.entry(name).or_default() += 1;
        }
        strikes
    }

    fn every_us(&self, fault: Fault) -> Option<u64> {
        let process = &self.swarm.process;
        match fault {
            Fault::Partition => self.swarm.network.partition.filter(|_| self.nodes.len() > 1),
            Fault::Reset => self.swarm.network.reset.filter(|_| self.nodes.len() > 1),
            Fault::Stall => self.swarm.disk.stall,
            Fault::DiskError => self.swarm.disk.error,
            Fault::DiskFull => self.swarm.disk.full,
            Fault::Rot => self.swarm.disk.rot.filter(|_| self.swarm.disk.segment_bytes.is_some()),
            Fault::Crash => process.crash,
            Fault::Blackout => process.blackout,
            Fault::Pause => process.pause,
            Fault::Starve => process.starve,
            Fault::Drain => process.drain,
            Fault::MachinePause => process.machine_pause,
            Fault::WallJump => process.wall_jump,
            Fault::WallLeap => process.wall_leap,
            Fault::OldCopy => process.old_copy,
        }
    }

    /// Schedules the first fault of each kind that this seed has.
    pub(crate) fn schedule_faults(&mut self) {
        FAULTS.into_iter().for_each(|(fault, _)| self.schedule_fault(fault));
        self.schedule_long_fault();
        self.schedule_outage();
        self.schedule_zone_faults();
    }

    fn schedule_fault(&mut self, fault: Fault) {
        if let Some(every_us) = self.every_us(fault) {
            let delay_us = self.random.between(every_us / 4, every_us * 7 / 4);
            self.schedule.after(delay_us, Event::Fault(fault));
        }
    }

    pub(crate) fn inject_fault(&mut self, fault: Fault) -> Check {
        if self.phase != Phase::Faulty {
            return Ok(());
        }
        self.schedule_fault(fault);
        let node_index = self.victim();
        if !self.nodes[node_index].is_up() || self.nodes[node_index].paused.is_some() {
            return Ok(());
        }
        let (_, name) = FAULTS.into_iter().find(|(listed, _)| *listed == fault).expect("it was scheduled from there");
        *self.counts.faults.entry(name).or_default() += 1;
        self.record(&[8, fault as u64, node_index as u64], || format!("fault: {name} at n{node_index}"));
        match fault {
            Fault::Partition => self.partition(node_index),
            Fault::Reset => self.reset(node_index),
            Fault::Stall => {
                let until_us = self.now_us() + self.random.between(300_000, 2_000_000);
                self.nodes[node_index].disk.stall(until_us);
            }
            Fault::DiskError => self.fail_disk(node_index),
            Fault::DiskFull => self.fill_disk(node_index),
            Fault::Rot => self.rot(node_index),
            Fault::Crash => {
                let power = self.random.chance(500);
                self.crash(node_index, power);
            }
            Fault::Blackout => (0..self.nodes.len()).for_each(|node_index| self.crash(node_index, true)),
            Fault::Pause if self.random.chance(500) => self.nodes[node_index].pause_armed = true,
            Fault::Pause => self.pause(node_index, Vec::new()),
            Fault::Starve => self.starve(node_index),
            Fault::Drain => return self.drain(node_index),
            Fault::WallJump => self.nodes[node_index].clock.jump_wall(&mut self.random),
            Fault::WallLeap => {
                // On one node, or on all.
                let node_indexes =
                    if self.random.chance(500) { node_index..node_index + 1 } else { 0..self.nodes.len() };
                let delay_us = self.random.between(100_000, 2_500_000);
                let now_us = self.schedule.now_us();
                for node_index in node_indexes {
                    if self.nodes[node_index].clock.leap_wall(now_us) {
                        self.schedule.after(delay_us, Event::Repair(Repair::WallBack { node_index }));
                    }
                }
            }
            Fault::MachinePause => {
                self.nodes[node_index].machine_paused_us = Some(self.schedule.now_us());
                self.pause(node_index, Vec::new());
            }
            Fault::OldCopy => return self.put_old_copy(node_index),
        }
        Ok(())
    }

    /// A leader as often as the seed decides, else any node.
    pub(crate) fn victim(&mut self) -> NodeIndex {
        let leading = |node_index: &NodeIndex| self.nodes[*node_index].replicas.values().find_map(leader).is_some();
        let leaders: Vec<NodeIndex> = (0..self.nodes.len()).filter(leading).collect();
        if !leaders.is_empty() && self.random.below(10) < self.swarm.leaders_first {
            return *self.random.pick(&leaders);
        }
        self.random.below(self.nodes.len() as u64) as NodeIndex
    }

    fn partition(&mut self, victim: NodeIndex) {
        let (nodes_min, partition) = self.cut_off(victim);
        let longest_us = if nodes_min > 2 { 5_000_000 } else { 3_000_000 };
        let delay_us = self.random.between(100_000, longest_us);
        self.schedule.after(delay_us, Event::Repair(Repair::Partition(partition)));
    }

    /// Cuts links around a node. Returns how many nodes the shape needs, and the number by which the network heals
    /// them.
    pub(crate) fn cut_off(&mut self, victim: NodeIndex) -> (usize, u64) {
        let (shape, name, nodes_min) = Shape::draw(&mut self.random, self.nodes.len());
        let mut order: Vec<NodeIndex> = (0..self.nodes.len()).filter(|node_index| *node_index != victim).collect();
        self.random.shuffle(&mut order);
        if shape == Shape::Constrained {
            // The node in the middle must lack entries, so that the others have to win the election through it.
            order.sort_by_key(|node_index| self.entries(*node_index));
        }
        order.insert(0, victim);
        let directions = shape.cut(&mut self.random, &order);
        *self.counts.faults.entry(name).or_default() += 1;
        self.note(|| format!("{name} cuts {directions:?}"));
        (nodes_min, self.network.cut(directions))
    }

    /// A leader begins to change the voters of its group. If the seed says so, a partition separates it and the new
    /// voters from all others before any message leaves. Each side then has a majority: one of the new voters, the
    /// other of the old ones.
    pub(crate) fn cut_change(&mut self, leader: NodeIndex, group: GroupId) {
        if self.swarm.process.change_is_cut_per_mille == 0 || self.phase != Phase::Faulty {
            return;
        }
        let Some(raft) = self.nodes[leader].replicas.get(&group).and_then(Replica::raft) else { return };
        let membership = raft.membership().clone();
        let leads = raft.role() == Role::Leader;
        if !leads || !membership.is_joint() || !self.random.chance(self.swarm.process.change_is_cut_per_mille) {
            return;
        }
        let comes = |id: &NodeId| {
            membership.voters.iter().any(|voter| voter.node == *id)
                && !membership.outgoing.iter().any(|voter| voter.node == *id)
        };
        let is_left = |node_index: NodeIndex| node_index == leader || comes(&self.nodes[node_index].id);
        let (left, right): (Vec<NodeIndex>, Vec<NodeIndex>) =
            (0..self.nodes.len()).partition(|node_index| is_left(*node_index));
        let directions = left.iter().flat_map(|a| right.iter().flat_map(|b| [(*a, *b), (*b, *a)])).collect();
        *self.counts.faults.entry(CHANGE_CUT).or_default() += 1;
        self.record(&[13, leader as u64, u64::from(group.0)], || {
            format!("fault: the change of {group} that n{leader} begins is cut: {left:?}, {right:?}")
        });
        let partition = self.network.cut(directions);
        let delay_us = self.random.between(500_000, 4_000_000);
        self.schedule.after(delay_us, Event::Repair(Repair::Partition(partition)));
    }

    /// The number of entries in a node's logs, over all groups.
    fn entries(&self, node_index: NodeIndex) -> u64 {
        self.nodes[node_index].replicas.values().filter_map(Replica::raft).map(Raft::last_index).sum()
    }

    /// One connection of the node breaks, or all of them.
    fn reset(&mut self, node_index: NodeIndex) {
        if self.random.chance(300) {
            return self.network.break_connections(node_index);
        }
        let count = self.nodes.len();
        let other = (node_index + 1 + self.random.below(count as u64 - 1) as usize) % count;
        self.network.reset(node_index, other);
    }

    pub(crate) fn crash(&mut self, node_index: NodeIndex, power: bool) {
        if !self.nodes[node_index].is_up() {
            return;
        }
        self.stop(node_index, power);
        self.start_later(node_index);
    }

    /// Restarts a dead process after a while.
    pub(crate) fn start_later(&mut self, node_index: NodeIndex) {
        let (low_us, high_us) = self.swarm.process.down_us;
        let delay_us = self.random.between(low_us, high_us);
        self.schedule.after(delay_us, Event::Repair(Repair::Start { node_index }));
    }

    /// A node that has just become leader dies.
    pub(crate) fn kill_new_leader(&mut self, node_index: NodeIndex) {
        if self.phase == Phase::Faulty && self.nodes[node_index].paused.is_none() {
            *self.counts.faults.entry(NEW_LEADER_DIES).or_default() += 1;
            self.record(&[10, node_index as u64], || format!("fault: the new leader n{node_index} dies"));
            let power = self.random.chance(500);
            self.crash(node_index, power);
        }
    }

    /// The process dies, and is back before any lease has expired.
    pub(crate) fn restart_at_once(&mut self, node_index: NodeIndex) {
        if self.phase == Phase::Faulty {
            self.stop(node_index, false);
            self.schedule.after(1_000, Event::Repair(Repair::Start { node_index }));
        }
    }

    /// The process ends. Its connections break, and its clients notice.
    pub(crate) fn stop(&mut self, node_index: NodeIndex, power: bool) {
        self.note(|| format!("n{node_index} stops, its power is {}", if power { "cut" } else { "on" }));
        let came = self.nodes[node_index].paused.take().map(|halt| halt.arrived).unwrap_or_default();
        for event in came {
            if let Event::Deliver { from, to, passage, .. } = event {
                self.network.arrives(from, to, passage);
            }
        }
        let (now_us, node) = (self.schedule.now_us(), &mut self.nodes[node_index]);
        node.stop(&mut self.random, power);
        node.disturbed_us = node.disturbed_us.max(now_us);
        if power && self.swarm.hazards.reboots && self.strikes(hazards::REBOOT, 1_000) {
            self.nodes[node_index].reboots = true;
        }
        self.network.break_connections(node_index);
        self.near_node_stopped(node_index);
        for id in self.flights.waiting_for(node_index) {
            self.schedule.after(1_000, Event::GiveUp { id, sent_us: now_us });
        }
    }

    /// The process pauses. The effects that it holds are performed when it resumes.
    pub(crate) fn pause(&mut self, node_index: NodeIndex, held: Vec<(GroupId, Effects)>) {
        let length_us = self.random.between(200_000, 3_000_000);
        self.pause_for(node_index, held, length_us);
    }

    pub(crate) fn pause_for(&mut self, node_index: NodeIndex, held: Vec<(GroupId, Effects)>, length_us: u64) {
        self.note(|| format!("n{node_index} pauses, holding {} effects", held.len()));
        let node = &mut self.nodes[node_index];
        node.pause_armed = false;
        node.paused = Some(Halted { held, arrived: VecDeque::new() });
        let boot = node.boots;
        self.schedule.after(length_us, Event::Repair(Repair::Resume { node_index, boot }));
    }

    /// One replica's task gets no CPU time, while the node's readers and its other replicas continue.
    fn starve(&mut self, node_index: NodeIndex) {
        let group = GroupId(self.random.below(u64::from(self.swarm.groups)) as u32);
        let node = &mut self.nodes[node_index];
        if node.starved.contains_key(&group) {
            return;
        }
        node.starved.insert(group, VecDeque::new());
        let boot = node.boots;
        let delay_us = self.random.between(5_000, 300_000);
        self.schedule.after(delay_us, Event::Repair(Repair::EndStarvation { node_index, boot, group }));
    }

    pub(crate) fn drain(&mut self, node_index: NodeIndex) -> Check {
        if std::mem::replace(&mut self.nodes[node_index].draining, true) {
            return Ok(());
        }
        let boot = self.nodes[node_index].boots;
        self.schedule.after(DRAIN_POLL_INTERVAL_US, Event::Repair(Repair::Drained { node_index, boot, tries: 0 }));
        (0..self.swarm.groups).map(GroupId).try_for_each(|group| self.handle(node_index, group, Input::Drain))
    }

    pub(crate) fn repair(&mut self, repair: Repair) -> Check {
        match repair {
            Repair::Partition(partition) => {
                self.note(|| format!("partition {partition} heals"));
                self.network.heal(partition);
            }
            Repair::Start { node_index } if self.nodes[node_index].is_up() || self.nodes[node_index].is_gone() => {}
            Repair::Start { node_index } => self.start(node_index)?,
            Repair::FreeSpace { node_index } => self.nodes[node_index].disk.free_space(),
            Repair::WallBack { node_index } => self.nodes[node_index].clock.end_leap(),
            Repair::Resume { node_index, boot } if self.is_up(node_index, boot) => self.resume(node_index)?,
            Repair::EndStarvation { node_index, boot, group } if self.is_up(node_index, boot) => {
                self.end_starvation(node_index, group)?
            }
            Repair::Drained { node_index, boot, tries } if self.is_up(node_index, boot) => {
                self.check_drained(node_index, tries)
            }
            _ => {}
        }
        Ok(())
    }

    /// The process resumes. It first performs the effects that it held, then handles everything that has arrived.
    pub(crate) fn resume(&mut self, node_index: NodeIndex) -> Check {
        let now_us = self.schedule.now_us();
        let Some(halt) = self.nodes[node_index].paused.take() else { return Ok(()) };
        let disturbed_us = &mut self.nodes[node_index].disturbed_us;
        *disturbed_us = now_us.max(*disturbed_us);
        self.note(|| format!("n{node_index} resumes with {} events", halt.arrived.len()));
        let machine_paused_us = self.nodes[node_index].machine_paused_us.take();
        if let Some(from_us) = machine_paused_us {
            let node = &mut self.nodes[node_index];
            node.clock.pause(from_us, now_us);
            node.machine_pauses += 1;
        }
        for (group, effects) in halt.held {
            self.perform(node_index, group, effects)?;
        }
        if machine_paused_us.is_some() {
            (0..self.swarm.groups).map(GroupId).try_for_each(|group| self.outlive_pause(node_index, group))?;
        }
        halt.arrived.into_iter().try_for_each(|event| self.dispatch(event))
    }

    /// After a pause of the machine, readers find no line until the replica has dropped all of them, which comes before
    /// anything else that it does.
    fn outlive_pause(&mut self, node_index: NodeIndex, group: GroupId) -> Check {
        let node = &mut self.nodes[node_index];
        if let Some(lines) = node.lines.get_mut(&group) {
            lines.apply(LineChange::DropAll);
        }
        // Elapsed time stood still with the leader's clock.
        self.services.managed.leader_changed(group, self.schedule.now_us());
        if let Some(starved) = node.starved.get_mut(&group) {
            starved.push_front(Input::Paused);
            return self.end_starvation(node_index, group);
        }
        self.handle(node_index, group, Input::Paused)
    }

    /// A replica's task gets CPU time again and handles everything that has arrived.
    pub(crate) fn end_starvation(&mut self, node_index: NodeIndex, group: GroupId) -> Check {
        if self.nodes[node_index].paused.is_some() {
            let boot = self.nodes[node_index].boots;
            self.schedule.after(50_000, Event::Repair(Repair::EndStarvation { node_index, boot, group }));
            return Ok(());
        }
        let now_us = self.schedule.now_us();
        let Some(arrived) = self.nodes[node_index].starved.remove(&group) else { return Ok(()) };
        let disturbed_us = &mut self.nodes[node_index].disturbed_us;
        *disturbed_us = now_us.max(*disturbed_us);
        arrived.into_iter().try_for_each(|input| self.handle(node_index, group, input))
    }

    fn check_drained(&mut self, node_index: NodeIndex, tries: u32) {
        let now = self.nodes[node_index].clock.at(self.schedule.now_us());
        let drained = self.nodes[node_index].replicas.values().all(|replica| replica.is_drained(now));
        if drained || tries >= DRAIN_POLLS_MAX {
            self.note(|| format!("n{node_index} is drained: {drained}"));
            return self.crash(node_index, false);
        }
        let boot = self.nodes[node_index].boots;
        let poll = Repair::Drained { node_index, boot, tries: tries + 1 };
        self.schedule.after(DRAIN_POLL_INTERVAL_US, Event::Repair(poll));
    }

    /// Ends every fault: links, disks and processes all work again.
    pub(crate) fn heal(&mut self) -> Check {
        self.redis.heal();
        self.record(&[9], || "everything heals".to_owned());
        self.phase = Phase::Healing;
        self.network.heal_all(self.swarm.hazards.distant);
        for node_index in 0..self.nodes.len() {
            let node = &mut self.nodes[node_index];
            node.disk.heal();
            node.pause_armed = false;
            self.resume(node_index)?;
            for group in (0..self.swarm.groups).map(GroupId) {
                self.end_starvation(node_index, group)?;
            }
            if self.nodes[node_index].draining {
                self.stop(node_index, false);
            }
            if !self.nodes[node_index].is_up() && !self.nodes[node_index].is_gone() {
                self.start(node_index)?;
            }
        }
        self.correct_flags()?;
        self.schedule.after(self.leader_us_max(), Event::CheckLeaders);
        self.schedule.after(super::phases::CHECK_PROGRESS_US, Event::CheckProgress);
        Ok(())
    }
}

//! Faults that strike a random node again and again, each kind at the mean interval that the seed has drawn for it.

use std::collections::VecDeque;

use trine_primitives::ids::GroupId;
use trine_storage::simulated::Failing;

use super::{Faults, choose_victim, partitions};
use crate::checker::Check;
use crate::cluster::Cluster;
use crate::event::{Event, Repair};
use crate::world::network::NodeIndex;
use crate::world::{Phase, World};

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
pub(super) const FAULTS: [(Fault, &str); 15] = [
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

fn every_us(world: &World, fault: Fault) -> Option<u64> {
    let process = &world.swarm.process;
    match fault {
        Fault::Partition => world.swarm.network.partition.filter(|_| world.nodes.len() > 1),
        Fault::Reset => world.swarm.network.reset.filter(|_| world.nodes.len() > 1),
        Fault::Stall => world.swarm.disk.stall,
        Fault::DiskError => world.swarm.disk.error,
        Fault::DiskFull => world.swarm.disk.full,
        Fault::Rot => world.swarm.disk.rot.filter(|_| world.swarm.disk.segment_bytes.is_some()),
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
pub(crate) fn schedule_all(world: &mut World) {
    FAULTS.into_iter().for_each(|(fault, _)| schedule(world, fault));
}

fn schedule(world: &mut World, fault: Fault) {
    if let Some(every_us) = every_us(world, fault) {
        let delay_us = world.random.between(every_us / 4, every_us * 7 / 4);
        world.schedule.after(delay_us, Event::Fault(fault));
    }
}

impl Faults {
    pub(crate) fn inject(&mut self, cluster: &mut Cluster, fault: Fault) -> Check {
        let world = &mut cluster.world;
        if world.phase != Phase::Faulty {
            return Ok(());
        }
        schedule(world, fault);
        let node_index = choose_victim(world);
        if !world.runs(node_index) {
            return Ok(());
        }
        let (_, name) = FAULTS.into_iter().find(|(listed, _)| *listed == fault).expect("it was scheduled from there");
        world.count_fault(name);
        world.record(&[8, fault as u64, node_index as u64], || format!("fault: {name} at n{node_index}"));
        match fault {
            Fault::Partition => partition(&mut cluster.world, node_index),
            Fault::Reset => reset(&mut cluster.world, node_index),
            Fault::Stall => {
                let until_us = cluster.world.now_us() + cluster.world.random.between(300_000, 2_000_000);
                cluster.world.nodes[node_index].disk.stall(until_us);
            }
            Fault::DiskError => fail_disk(&mut cluster.world, node_index),
            Fault::DiskFull => fill_disk(&mut cluster.world, node_index),
            Fault::Rot => self.damage.rot(cluster, node_index),
            Fault::Crash => {
                let power = cluster.world.random.chance(500);
                cluster.crash(node_index, power);
            }
            Fault::Blackout => (0..cluster.world.nodes.len()).for_each(|node_index| cluster.crash(node_index, true)),
            Fault::Pause if cluster.world.random.chance(500) => cluster.world.nodes[node_index].pause_armed = true,
            Fault::Pause => cluster.world.pause(node_index, Vec::new()),
            Fault::Starve => starve(&mut cluster.world, node_index),
            Fault::Drain => return cluster.drain(node_index),
            Fault::WallJump => cluster.world.nodes[node_index].clock.jump_wall(&mut cluster.world.random),
            Fault::WallLeap => leap_wall(&mut cluster.world, node_index),
            Fault::MachinePause => {
                cluster.world.nodes[node_index].machine_paused_us = Some(cluster.world.now_us());
                cluster.world.pause(node_index, Vec::new());
            }
            Fault::OldCopy => return self.old_copies.strike(cluster, &mut self.operator, node_index),
        }
        Ok(())
    }
}

fn partition(world: &mut World, victim: NodeIndex) {
    let (nodes_min, partition) = partitions::cut_off(world, victim);
    let longest_us = if nodes_min > 2 { 5_000_000 } else { 3_000_000 };
    let delay_us = world.random.between(100_000, longest_us);
    world.schedule.after(delay_us, Event::Repair(Repair::Partition(partition)));
}

/// One connection of the node breaks, or all of them.
fn reset(world: &mut World, node_index: NodeIndex) {
    if world.random.chance(300) {
        return world.network.break_connections(node_index);
    }
    let count = world.nodes.len();
    let other = (node_index + 1 + world.random.below(count as u64 - 1) as usize) % count;
    world.network.reset(node_index, other);
}

/// Lets an operation of the node's disk fail.
fn fail_disk(world: &mut World, node_index: NodeIndex) {
    let failing = *world.random.pick(&[Failing::Write, Failing::Sync, Failing::Sync, Failing::State]);
    world.note(|| format!("n{node_index}: {failing:?} will fail"));
    world.nodes[node_index].disk.fail(failing);
}

/// The node's disk is full for a while.
fn fill_disk(world: &mut World, node_index: NodeIndex) {
    world.nodes[node_index].disk.fill();
    let delay_us = world.random.between(200_000, 3_000_000);
    world.schedule.after(delay_us, Event::Repair(Repair::FreeSpace { node_index }));
}

/// One replica's task gets no CPU time, while the node's readers and its other replicas continue.
fn starve(world: &mut World, node_index: NodeIndex) {
    let group = GroupId(world.random.below(u64::from(world.swarm.groups)) as u32);
    let node = &mut world.nodes[node_index];
    if node.starved.contains_key(&group) {
        return;
    }
    node.starved.insert(group, VecDeque::new());
    let boot = node.boots;
    let delay_us = world.random.between(5_000, 300_000);
    world.schedule.after(delay_us, Event::Repair(Repair::EndStarvation { node_index, boot, group }));
}

/// The wall clock of this node, or of every node, is an hour ahead for a moment.
fn leap_wall(world: &mut World, node_index: NodeIndex) {
    let node_indexes = if world.random.chance(500) { node_index..node_index + 1 } else { 0..world.nodes.len() };
    let delay_us = world.random.between(100_000, 2_500_000);
    let now_us = world.now_us();
    for node_index in node_indexes {
        if world.nodes[node_index].clock.leap_wall(now_us) {
            world.schedule.after(delay_us, Event::Repair(Repair::WallBack { node_index }));
        }
    }
}

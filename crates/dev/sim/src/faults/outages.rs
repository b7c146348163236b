//! One lasting [`Outage`], which some seeds have in place of their other faults. `checker::availability` says how well
//! the cluster has to serve meanwhile.

use trine_primitives::random::Random;
use trine_replica::Timing;

use super::choose_victim;
use super::partitions::Shape;
use crate::checker::Check;
use crate::cluster::Cluster;
use crate::event::{Event, Repair};
use crate::swarm::Swarm;
use crate::swarm::hazards::Hazards;
use crate::world::{Phase, World};

const STREAM: u64 = 5_118_467 << 20;
/// Out of 1,000 seeds, how many have an outage.
const PER_MILLE: u64 = 100;
/// When the outage begins, at the earliest and the latest.
const BEGIN_US: (u64, u64) = (4_000_000, 5_000_000);
/// What each link carries in a flood.
pub(crate) const FLOODED_BYTES_PER_SECOND: u64 = 500_000;

/// A fault that lasts until everything heals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// One node drains, stops and starts again.
    PlannedStop,
    /// One process dies.
    Crash,
    /// One process stands still.
    Freeze,
    /// Links between one node and its peers are cut, but clients still reach it.
    Partition,
    /// The links of one node carry few bytes per second.
    NarrowLinks,
    /// One node comes back from a crash, and catches up over narrow links.
    SlowCatchUp,
    /// One disk does not answer.
    HangingDisk,
    /// One disk takes 200 ms per sync.
    SlowDisk,
    /// All disks take 700 ms per sync.
    SlowDisks,
    /// All disks take 1.3 s per sync, which is more than an election timeout, and one process dies.
    CrashAmongSlowDisks,
    /// Senders offer far more than the links and the CPUs of the nodes can take.
    Flood,
}

impl Outage {
    /// The longest time that a caller may wait.
    pub(crate) fn pause_us_max(self) -> u64 {
        match self {
            // Well below the bus lease, which nobody must have to wait for.
            Self::PlannedStop => 600_000,
            // No majority is healthy in these two, so the cluster only has to serve at all.
            Self::SlowDisks => 5_000_000,
            Self::CrashAmongSlowDisks => 30_000_000,
            _ => 3_000_000,
        }
    }

    /// By how much the phase with faults is longer.
    pub(crate) fn extra_us(self) -> u64 {
        match self {
            Self::SlowDisk | Self::SlowDisks | Self::SlowCatchUp => 6_000_000,
            Self::CrashAmongSlowDisks => 26_000_000,
            _ => 0,
        }
    }
}

/// Every outage with its name in [`Report::faults`](crate::Report).
pub(crate) const OUTAGES: [(Outage, &str); 11] = [
    (Outage::PlannedStop, "outage: planned stop"),
    (Outage::Crash, "outage: crash"),
    (Outage::Freeze, "outage: freeze"),
    (Outage::Partition, "outage: partition"),
    (Outage::NarrowLinks, "outage: narrow links"),
    (Outage::SlowCatchUp, "outage: slow catch-up"),
    (Outage::HangingDisk, "outage: hanging disk"),
    (Outage::SlowDisk, "outage: one slow disk"),
    (Outage::SlowDisks, "outage: all disks slow"),
    (Outage::CrashAmongSlowDisks, "outage: crash among slow disks"),
    (Outage::Flood, "outage: flood"),
];

impl Swarm {
    /// Gives some seeds an outage.
    pub(crate) fn choose_outage(&mut self, seed: u64, in_any_case: bool) {
        let random = &mut Random::new(seed ^ STREAM);
        if random.chance(PER_MILLE) || in_any_case {
            self.make_outage(random.pick(&OUTAGES).0);
        }
    }

    /// Replaces all faults by this one, in a cluster with default settings.
    pub(crate) fn make_outage(&mut self, outage: Outage) {
        self.network.delay_us = (50, 2_000);
        self.disk.sync_us = (100, 5_000);
        self.make_steady();
        self.hazards = Hazards { outage: Some(outage), ..Hazards::default() };
        self.nodes = self.nodes.max(3);
        self.replicas = self.replicas.max(3);
        self.groups = self.groups.min(3);
        self.think_us_max = 300_000;
        (self.spares, self.redis, self.mistakes) = (0, None, None);
        // Their checkers expect to know every queue and key.
        (self.jobs, self.progress, self.transfers, self.full_memory) = (false, false, false, false);
        self.workflows = false;
        self.bounds = Timing::default();
        if outage == Outage::SlowCatchUp {
            (self.bounds.checkpoint_entries, self.bounds.retain_bytes) = (50, 2_000);
            self.bounds.snapshot_chunk_bytes = 200;
            self.bounds.archive_bytes_min.take_if(|_| self.groups > 1);
        }
        if outage == Outage::Flood {
            // The links are about a thirtieth of a slow real one, and so is the window.
            self.bounds.window_bytes_max /= 32;
            self.hazards.entry_us = 1_000;
            (self.nodes, self.replicas) = (3, 3);
        }
    }
}

pub(crate) fn schedule(world: &mut World, outage: Outage) {
    world.schedule.at(world.random.between(BEGIN_US.0, BEGIN_US.1), Event::Outage(outage));
}

pub(crate) fn inject(cluster: &mut Cluster, outage: Outage) -> Check {
    let world = &mut cluster.world;
    if world.phase != Phase::Faulty {
        return Ok(());
    }
    let (victim, end_us) = (choose_victim(world), world.options.faulty_us);
    let (_, name) = OUTAGES[outage as usize];
    world.count_fault(name);
    world.record(&[8, outage as u64, victim as u64], || format!("fault: {name} at n{victim}"));
    cluster.checkers.availability.outage_began(world, &cluster.checkers.consensus, victim);
    match outage {
        Outage::PlannedStop => return cluster.drain(victim),
        Outage::Crash => cluster.stop(victim, false),
        Outage::Freeze => cluster.world.pause_for(victim, Vec::new(), end_us - cluster.world.now_us()),
        Outage::Partition => {
            let mut order = Vec::from_iter(0..cluster.world.nodes.len());
            order.swap(0, victim);
            let shape = *cluster.world.random.pick(&[Shape::Alone, Shape::Mute, Shape::OneWay, Shape::OneLink]);
            let directions = shape.cut(&mut cluster.world.random, &order);
            cluster.world.note(|| format!("{shape:?} cuts {directions:?}"));
            cluster.world.network.cut(directions);
        }
        Outage::NarrowLinks => cluster.world.network.narrow(victim, cluster.world.random.between(20_000, 100_000)),
        Outage::SlowCatchUp => {
            cluster.stop(victim, false);
            cluster.world.network.narrow(victim, 20_000);
            cluster.world.schedule.after(4_000_000, Event::Repair(Repair::Start { node_index: victim }));
        }
        Outage::HangingDisk => cluster.world.nodes[victim].disk.stall(end_us),
        Outage::SlowDisk => cluster.world.nodes[victim].disk.slow_down(200_000),
        Outage::SlowDisks => cluster.world.nodes.iter_mut().for_each(|node| node.disk.slow_down(700_000)),
        Outage::CrashAmongSlowDisks => {
            cluster.world.nodes.iter_mut().for_each(|node| node.disk.slow_down(1_300_000));
            cluster.stop(victim, false);
        }
        Outage::Flood => {
            let world = &mut cluster.world;
            (0..world.nodes.len()).for_each(|node_index| world.network.narrow(node_index, FLOODED_BYTES_PER_SECOND));
            world.schedule.after(0, Event::FloodBegins);
        }
    }
    Ok(())
}

//! Checks that a cluster with a healthy majority serves its clients, as other checks make sure that it loses nothing.
//!
//! Some seeds have one lasting [`Outage`] in place of their other faults. Beside the usual workload they run `callers`,
//! which behave like the real clients with default settings. The run fails if:
//!
//! - a caller waits longer than [`Outage::pause_us_max`];
//! - a replica calls itself ready while it lacks entries that were committed long ago;
//! - the node with the one slow disk still leads after [`HANDED_OVER_US`];
//! - disks that are all equally slow cause an election.

mod callers;

use std::collections::VecDeque;

use trine_core::ids::{GroupId, Index};
use trine_core::node::Timing;
use trine_core::random::Random;

pub(crate) use callers::{CallerEvent, NAME_PREFIX};

use crate::checker::Check;
use crate::cluster::{Cluster, Event, Phase, Repair};
use crate::hazards::Hazards;
use crate::network::NodeIndex;
use crate::node::leader;
use crate::partitions::Shape;
use crate::swarm::Swarm;

const STREAM: u64 = 5_118_467 << 20;
/// Out of 1,000 seeds, how many have an outage.
const PER_MILLE: u64 = 100;
/// When the callers begin. Every group has a leader by then.
const CALLERS_BEGIN_US: u64 = 3_000_000;
/// When the outage begins, at the earliest and the latest.
const BEGIN_US: (u64, u64) = (4_000_000, 5_000_000);
/// The time between two checks.
const CHECK_EVERY_US: u64 = 100_000;
/// A ready replica has what was committed this long ago: the second that it may lag, and the second of its bus lease,
/// for which it may be cut off without knowing.
const READY_LAG_US_MAX: u64 = 2_200_000;
/// How long a slow leader may take to hand over.
const HANDED_OVER_US: u64 = 10_000_000;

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
    /// One node comes back from a crash, and needs a snapshot over narrow links.
    SlowCatchUp,
    /// One disk does not answer.
    HangingDisk,
    /// One disk takes 200 ms per sync.
    SlowDisk,
    /// All disks take 700 ms per sync.
    SlowDisks,
    /// All disks take 1.3 s per sync, which is more than an election timeout, and one process dies.
    CrashAmongSlowDisks,
}

/// Every outage with its name in [`Report::faults`](crate::Report).
pub(crate) const OUTAGES: [(Outage, &str); 10] = [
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
];

impl Outage {
    /// The longest time that a caller may wait.
    fn pause_us_max(self) -> u64 {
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

/// The state of the check.
#[derive(Debug, Default)]
pub(crate) struct Availability {
    callers: callers::Callers,
    begun: Option<Begun>,
    /// The commit index of each group at the recent checks, oldest first.
    commits: VecDeque<(u64, Vec<Index>)>,
}

#[derive(Clone, Copy, Debug)]
struct Begun {
    at_us: u64,
    victim: NodeIndex,
    elections: u64,
}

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
        }
    }
}

impl Cluster {
    pub(crate) fn schedule_outage(&mut self) {
        let Some(outage) = self.swarm.hazards.outage else { return };
        self.add_callers(CALLERS_BEGIN_US, outage);
        self.schedule.at(CALLERS_BEGIN_US, Event::CheckAvailability(outage));
        self.schedule.at(self.random.between(BEGIN_US.0, BEGIN_US.1), Event::Outage(outage));
    }

    pub(crate) fn begin_outage(&mut self, outage: Outage) -> Check {
        if self.phase != Phase::Faulty {
            return Ok(());
        }
        let (victim, end_us) = (self.victim(), self.options.faulty_us);
        let (_, name) = OUTAGES[outage as usize];
        *self.counts.faults.entry(name).or_default() += 1;
        self.record(&[8, outage as u64, victim as u64], || format!("fault: {name} at n{victim}"));
        self.availability.begun = Some(Begun { at_us: self.now_us(), victim, elections: self.consensus.elections() });
        match outage {
            Outage::PlannedStop => return self.drain(victim),
            Outage::Crash => self.stop(victim, false),
            Outage::Freeze => self.pause_for(victim, Vec::new(), end_us - self.now_us()),
            Outage::Partition => {
                let mut order = Vec::from_iter(0..self.nodes.len());
                order.swap(0, victim);
                let shape = *self.random.pick(&[Shape::Alone, Shape::Mute, Shape::OneWay, Shape::OneLink]);
                let directions = shape.cut(&mut self.random, &order);
                self.note(|| format!("{shape:?} cuts {directions:?}"));
                self.network.cut(directions);
            }
            Outage::NarrowLinks => self.network.narrow(victim, self.random.between(20_000, 100_000)),
            Outage::SlowCatchUp => {
                self.stop(victim, false);
                self.network.narrow(victim, 20_000);
                self.schedule.after(4_000_000, Event::Repair(Repair::Start { node_index: victim }));
            }
            Outage::HangingDisk => self.nodes[victim].disk.stall(end_us),
            Outage::SlowDisk => self.nodes[victim].disk.slow_down(200_000),
            Outage::SlowDisks => self.nodes.iter_mut().for_each(|node| node.disk.slow_down(700_000)),
            Outage::CrashAmongSlowDisks => {
                self.nodes.iter_mut().for_each(|node| node.disk.slow_down(1_300_000));
                self.stop(victim, false);
            }
        }
        Ok(())
    }

    pub(crate) fn check_availability(&mut self, outage: Outage) -> Check {
        if self.phase != Phase::Faulty {
            return Ok(());
        }
        self.schedule.after(CHECK_EVERY_US, Event::CheckAvailability(outage));
        let now_us = self.now_us();
        self.availability
            .callers
            .check_pauses(now_us, outage.pause_us_max())
            .map_err(|what| format!("{outage:?}: {what}"))?;
        self.check_readiness()?;
        let Some(Begun { at_us, victim, elections }) = self.availability.begun else { return Ok(()) };
        let victim_leads = self.nodes[victim].replicas.values().any(|replica| leader(replica).is_some());
        match outage {
            Outage::SlowDisk if victim_leads && now_us > at_us + HANDED_OVER_US => {
                Err(format!("node {victim} still leads, although only its disk is slow"))
            }
            Outage::SlowDisks if self.consensus.elections() > elections => {
                Err("a leader was replaced, although no disk is faster than its own".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn check_readiness(&mut self) -> Check {
        let now_us = self.now_us();
        let commits = &mut self.availability.commits;
        let committed = (0..self.swarm.groups).map(|group| self.consensus.committed(GroupId(group)));
        commits.push_back((now_us, committed.collect()));
        if commits[0].0 + READY_LAG_US_MAX > now_us {
            return Ok(());
        }
        let (_, long_committed) = commits.pop_front().expect("one was just added");
        for (node_index, node) in self.nodes.iter().enumerate() {
            for (group, replica) in &node.replicas {
                let Some(applied) = replica.machine().map(|machine| machine.applied().index) else { continue };
                let committed = long_committed[group.0 as usize];
                if applied < committed && replica.status(node.clock.at(now_us)).ready {
                    return Err(format!("{group}: node {node_index} is ready with entry {applied} of {committed}"));
                }
            }
        }
        Ok(())
    }
}

//! Pauses and cuts that outlast every time constant: those of waits, of cancellations and of sessions.
//!
//! A few seeds have one such fault, and their phase with faults is longer by its length. A random stream of its own
//! decides, so that the other seeds stay as they are. In these seeds:
//!
//! - Two more clients are *holders*: they take locks with long leases, and are silent afterwards, as clients are that
//!   have succeeded.
//! - A client that gives up on a node closes its connection. A paused node learns of that when it goes on (`hang_ups`).
//! - All clients slow down in the middle of the fault, which keeps the seed cheap.

use trine_primitives::random::Random;

use super::outages::Outage;
use super::{choose_victim, partitions};
use crate::event::{Event, Repair};
use crate::swarm::Swarm;
use crate::world::World;

const STREAM: u64 = 6_402_373 << 20;
/// Out of 1,000 seeds, how many have a long fault.
const PER_MILLE: u64 = 80;
/// The shortest and longest such fault.
const LENGTH_US: (u64, u64) = (3_000_000, 90_000_000);
/// When it begins, at the earliest and the latest.
const BEGIN_US: (u64, u64) = (1_500_000, 4_000_000);
/// For so long after its beginning and before its end, clients keep their pace.
const BUSY_US: u64 = 2_000_000;
/// The longest additional pause of a client in between.
const IDLE_US_MAX: u64 = 6_000_000;
/// The time after which a fault looks for another victim, if the first was down or paused already.
const AGAIN_US: u64 = 100_000;
/// The number of holders. They are the last clients.
pub(crate) const HOLDERS: usize = 2;

/// The names of these faults, as in [`Report::faults`](crate::Report), in the order of [`Silence`].
pub(crate) const NAMES: [&str; 3] = ["long pause", "long pause of the machine", "long cut"];

/// How a node falls silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// Its process stops.
    Pause,
    /// Its machine stops, and its clocks with it.
    MachinePause,
    /// Links are cut, in any shape.
    Cut,
}

/// The long fault of a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongFault {
    /// The fault.
    pub silence: Silence,
    /// When it begins, in microseconds.
    pub begin_us: u64,
    /// How long it lasts, in microseconds.
    pub length_us: u64,
}

impl Swarm {
    /// Gives some seeds a long fault. Those with many groups get none, because idle groups cost as much as busy ones.
    pub(crate) fn choose_long_fault(&mut self, seed: u64) {
        let random = &mut Random::new(seed ^ STREAM);
        if !random.chance(PER_MILLE) || self.hazards.steady || self.groups > 3 {
            return;
        }
        let silences = [Silence::Pause, Silence::MachinePause, Silence::Cut];
        self.add_long_fault(LongFault {
            silence: *random.pick(if self.nodes > 1 { &silences } else { &silences[..2] }),
            begin_us: random.between(BEGIN_US.0, BEGIN_US.1),
            length_us: random.between(LENGTH_US.0, LENGTH_US.1),
        });
    }

    /// Adds a long fault, and the holders.
    pub(crate) fn add_long_fault(&mut self, fault: LongFault) {
        self.hazards.long_fault = Some(fault);
        self.clients += HOLDERS;
    }

    /// By how much the phase with faults is longer.
    pub(crate) fn long_fault_us(&self) -> u64 {
        self.hazards.long_fault.map_or(0, |fault| fault.length_us) + self.hazards.outage.map_or(0, Outage::extra_us)
    }
}

pub(crate) fn inject(world: &mut World, fault: LongFault) {
    let LongFault { silence, begin_us, length_us } = fault;
    let Some(left_us) = (begin_us + length_us).checked_sub(world.now_us()) else { return };
    let node_index = choose_victim(world);
    if !world.runs(node_index) {
        return world.schedule.after(AGAIN_US, Event::LongFault(fault));
    }
    let name = NAMES[silence as usize];
    world.count_fault(name);
    world.record(&[8, node_index as u64, left_us], || format!("fault: {name} at n{node_index} for {left_us} us"));
    if silence == Silence::Cut {
        let (_, partition) = partitions::cut_off(world, node_index);
        return world.schedule.after(left_us, Event::Repair(Repair::Partition(partition)));
    }
    world.nodes[node_index].machine_paused_us = (silence == Silence::MachinePause).then(|| world.now_us());
    world.pause_for(node_index, Vec::new(), left_us);
}

/// How much longer than usual a client waits before its next operation.
pub(crate) fn idle_us(world: &mut World) -> u64 {
    let Some(LongFault { begin_us, length_us, .. }) = world.swarm.hazards.long_fault else { return 0 };
    let middle = begin_us + BUSY_US..begin_us + length_us - BUSY_US;
    if !middle.contains(&world.now_us()) {
        return 0;
    }
    world.hazard_random.below(IDLE_US_MAX).min(middle.end - world.now_us())
}

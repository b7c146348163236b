//! Reads all stored bodies of a replica, slowly and again and again. A follower reads none otherwise, so its damage would
//! show only when its copy is needed.

use crate::ids::Index;
use crate::node::effect::SnapshotIo;
use crate::node::{Replica, Step};
use crate::record::{BLOB_FIRST, SLAB_FIRST};

/// The bytes that one step checks.
const STEP_BYTES: usize = 256 * 1024;

/// How fast a replica checks its bodies.
#[derive(Clone, Copy, Debug)]
pub struct ScrubTiming {
    /// From the start of the node to the first pass.
    pub first_us: u64,
    /// Between two steps of a pass.
    pub step_us: u64,
    /// Between two passes.
    pub pause_us: u64,
}

impl ScrubTiming {
    /// With this many groups, a node reads at most 2.5 MiB a second, and pauses for a day after each pass.
    pub fn for_groups(groups: u32) -> Self {
        Self { first_us: 5_000_000, step_us: 100_000 * u64::from(groups), pause_us: 24 * 3_600_000_000 }
    }
}

#[derive(Debug, Default)]
pub(super) struct Scrub {
    pass: Option<Pass>,
    /// When the next step is due. None before the first tick.
    due_us: Option<u64>,
    is_reading: bool,
    /// Bytes that were found intact.
    pub(super) bytes: u64,
}

/// One pass over the bodies. It leaves out those that are added meanwhile, or it would never end in a busy group.
#[derive(Debug)]
struct Pass {
    /// The bodies up to this id are checked.
    after: Index,
    last_message: Index,
    last_blob: Index,
    last_slab: Index,
}

impl Pass {
    /// The pass after it has checked this id; None if it is complete.
    fn advance(self, id: Index) -> Option<Self> {
        let mut after = id;
        if after >= self.last_message {
            after = after.max(BLOB_FIRST - 1);
        }
        if after >= self.last_blob {
            after = after.max(SLAB_FIRST - 1);
        }
        (after < self.last_slab).then_some(Self { after, ..self })
    }
}

impl Scrub {
    pub(super) fn begin_soon(&mut self, now_us: u64) {
        self.due_us = Some(now_us);
    }
}

impl Replica {
    pub(crate) fn tick_scrub(&mut self, step: &mut Step) {
        let Some(timing) = self.setup.timing.scrub else { return };
        let scrub = &mut self.member.repairs.scrub;
        let due_us = *scrub.due_us.get_or_insert(step.now.mono_us + timing.first_us);
        if step.now.mono_us < due_us || scrub.is_reading || !self.takes_part() {
            return;
        }
        let (scrub, machine) = (&mut self.member.repairs.scrub, &self.member.machine);
        let pass = scrub.pass.get_or_insert_with(|| Pass {
            after: 0,
            last_message: machine.last_id(),
            last_blob: BLOB_FIRST + machine.memory().next_blob() - 1,
            last_slab: SLAB_FIRST + machine.memory().next_slab() - 1,
        });
        scrub.is_reading = true;
        let work = SnapshotIo::Scrub { after: pass.after, bytes_max: STEP_BYTES };
        step.effects.snapshot_io.push((self.setup.group, work));
    }

    pub(crate) fn scrubbed(&mut self, step: &Step, last: Option<Index>, bytes: u64) {
        let Some(timing) = self.setup.timing.scrub else { return };
        let scrub = &mut self.member.repairs.scrub;
        scrub.is_reading = false;
        scrub.bytes += bytes;
        scrub.pass = scrub.pass.take().and_then(|pass| pass.advance(last?));
        // A large body counts as several steps.
        let wait_us = if scrub.pass.is_some() { timing.step_us * bytes / STEP_BYTES as u64 } else { timing.pause_us };
        scrub.due_us = Some(step.now.mono_us + wait_us);
    }

    pub(crate) fn scrubbed_up_to_damage(&mut self, step: &Step, id: Index) {
        self.note_damage(step, id);
        self.scrubbed(step, Some(id), 0);
    }
}

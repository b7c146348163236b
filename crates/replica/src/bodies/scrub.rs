//! Reads all stored bodies of a replica, slowly and again and again. A follower reads none otherwise, so its damage would
//! show only when its copy is needed.

use trine_primitives::ids::Index;
use trine_primitives::record::{BLOB_FIRST, JOB_VALUE_FIRST, SLAB_FIRST};

use crate::bodies::Bodies;
use crate::effect::SnapshotIo;
use crate::group::Group;
use crate::step::Step;

/// The bytes that one step checks.
const STEP_BYTES: usize = 256 * 1024;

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
    last_job_value: Index,
    last_blob: Index,
    last_slab: Index,
}

impl Pass {
    /// The pass after it has checked this id; None if it is complete.
    fn advance(self, id: Index) -> Option<Self> {
        let mut after = id;
        if after >= self.last_message {
            after = after.max(JOB_VALUE_FIRST);
        }
        if after >= self.last_job_value {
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

impl Bodies {
    pub(super) fn tick_scrub(&mut self, group: &Group, step: &mut Step) {
        let Some(timing) = group.setup.timing.scrub else { return };
        let scrub = &mut self.repairs.scrub;
        let due_us = *scrub.due_us.get_or_insert(step.now.mono_us + timing.first_us);
        if step.now.mono_us < due_us || scrub.is_reading || !group.takes_part() {
            return;
        }
        let (scrub, machine) = (&mut self.repairs.scrub, &group.machine);
        let pass = scrub.pass.get_or_insert_with(|| Pass {
            after: 0,
            last_message: machine.last_id(),
            last_job_value: machine.queue().last_value(),
            last_blob: BLOB_FIRST + machine.memory().next_blob() - 1,
            last_slab: SLAB_FIRST + machine.memory().next_slab() - 1,
        });
        scrub.is_reading = true;
        let work = SnapshotIo::Scrub { after: pass.after, bytes_max: STEP_BYTES };
        step.effects.snapshot_io.push((group.setup.group, work));
    }

    pub(crate) fn scrubbed(&mut self, group: &Group, step: &Step, last: Option<Index>, bytes: u64) {
        let Some(timing) = group.setup.timing.scrub else { return };
        let scrub = &mut self.repairs.scrub;
        scrub.is_reading = false;
        scrub.bytes += bytes;
        scrub.pass = scrub.pass.take().and_then(|pass| pass.advance(last?));
        // A large body counts as several steps.
        let wait_us = if scrub.pass.is_some() { timing.step_us * bytes / STEP_BYTES as u64 } else { timing.pause_us };
        scrub.due_us = Some(step.now.mono_us + wait_us);
    }

    pub(crate) fn scrubbed_up_to_damage(&mut self, group: &Group, step: &Step, id: Index) {
        self.note_damage(group, step, id);
        self.scrubbed(group, step, Some(id), 0);
    }
}

//! Moves the clock of an ephemeral node: the only node of a cluster for tests, which never starts again.
//!
//! An advance moves log time, elapsed time and wall-clock time. It does not move the monotonic clock, by which
//! connections and requests time out. The clock stops at each deadline of a queue or a schedule until that deadline's
//! entries are applied, so a back-off begins at its timeout, and a schedule sees no outage.
//!
//! # Invariants
//! - To clients an advance is one instant. Their requests wait for its end, and so do deliveries and grants, which
//!   would otherwise expire before anybody could act on them.
//! - Sessions and waits for locks do not age.
//!
//! # Caveats
//! - The log does not record that sessions were spared, so no other replica could follow this one.

use trine_primitives::ids::Now;

use crate::effect::Input;
use crate::group::Group;

/// The most deadlines at which one advance stops. The remaining time passes in one jump, so that skipping a month is
/// quick even if a schedule fires every second.
const STOPS_MAX: u32 = 2_000;

/// The state that only an ephemeral replica has.
#[derive(Debug, Default)]
pub(super) struct Ephemeral {
    phase: Phase,
    /// The inputs of clients that wait for the clock. The node limits its unanswered requests.
    held: Vec<Input>,
    advances: u64,
}

/// The phases of an advance, in their order.
#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// The replica may still be starting.
    Asked { by_ms: u64 },
    /// The commands that came before are being applied.
    Leaving { by_ms: u64 },
    /// The clock has left the log time `from_ms`.
    Moving { from_ms: u64, left_ms: u64, stops: u32 },
    /// Locks expire.
    Arriving { has_moved: bool },
    /// The cache waits for a new bus lease, which it gets once no client has a copy.
    Recalling,
}

/// What an advance has to know of the replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation {
    pub(crate) is_ready: bool,
    pub(crate) has_bus_lease: bool,
    /// The time until the next deadline of a queue or a schedule.
    pub(crate) until_due_ms: Option<u64>,
}

/// What has happened in a phase.
#[derive(Debug)]
pub(crate) enum Progress {
    /// Nothing that concerns the other parts.
    Quiet,
    /// The clock has moved this far without passing a deadline.
    Skipped { ms: u64 },
    /// The clock stands again, and these inputs have waited for that.
    Arrived { has_moved: bool, held: Vec<Input> },
}

/// Whether an input waits while the clock moves. A tick would repeat the requests of clients.
pub(super) fn has_to_wait(input: &Input) -> bool {
    matches!(input, Input::Tick | Input::Request { .. } | Input::Gone { .. } | Input::Undelivered(_))
}

impl Ephemeral {
    pub(crate) fn advances(&self) -> u64 {
        self.advances
    }

    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    pub(crate) fn is_moving(&self) -> bool {
        matches!(self.phase, Phase::Leaving { .. } | Phase::Moving { .. } | Phase::Arriving { .. })
    }

    pub(crate) fn begin(&mut self, by_ms: u64) {
        self.phase = Phase::Asked { by_ms };
    }

    /// Keeps an input until the clock stands again. A tick is dropped, because the advance ends with one.
    pub(crate) fn hold(&mut self, input: Input) {
        if !matches!(input, Input::Tick) {
            self.held.push(input);
        }
    }

    /// Does the work of the current phase, and enters the next one. None if the phase has to wait.
    pub(crate) fn next_phase(&mut self, group: &mut Group, now: Now, situation: Situation) -> Option<Progress> {
        let mut progress = Progress::Quiet;
        self.phase = match self.phase {
            Phase::Asked { by_ms } if situation.is_ready && group.machine.wall_offset_ms().is_some() => {
                Phase::Leaving { by_ms }
            }
            Phase::Leaving { by_ms: 0 } => Phase::Arriving { has_moved: false },
            Phase::Leaving { by_ms } => {
                group.machine.spare_clients();
                Phase::Moving { from_ms: group.raft.log_time_ms(now), left_ms: by_ms, stops: 0 }
            }
            Phase::Moving { from_ms, left_ms: 0, .. } => {
                let moved_ms = group.raft.log_time_ms(now).saturating_sub(from_ms);
                group.machine.resume_clients(moved_ms);
                Phase::Arriving { has_moved: true }
            }
            Phase::Moving { from_ms, left_ms, stops } => {
                let mut skipped_ms = left_ms;
                if stops < STOPS_MAX {
                    skipped_ms = situation.until_due_ms.map_or(left_ms, |ms| ms.min(left_ms));
                    progress = Progress::Skipped { ms: skipped_ms };
                }
                group.raft.skip_time(skipped_ms);
                Phase::Moving { from_ms, left_ms: left_ms - skipped_ms, stops: stops + 1 }
            }
            Phase::Arriving { has_moved } => {
                progress = Progress::Arrived { has_moved, held: std::mem::take(&mut self.held) };
                Phase::Recalling
            }
            Phase::Recalling if situation.has_bus_lease => {
                self.advances += 1;
                Phase::Idle
            }
            Phase::Idle | Phase::Asked { .. } | Phase::Recalling => return None,
        };
        Some(progress)
    }
}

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

use crate::ids::Now;

use crate::node::effect::Input;
use crate::node::{Replica, Step};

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

/// Whether an input waits while the clock moves. A tick would repeat the requests of clients.
pub(super) fn has_to_wait(input: &Input) -> bool {
    matches!(input, Input::Tick | Input::Request { .. } | Input::Gone { .. } | Input::Undelivered(_))
}

impl Replica {
    /// Lets a new replica take [`Input::Advance`], and start without waiting for peers or watching the wall clock.
    pub fn make_ephemeral(&mut self) {
        self.ephemeral = Some(Box::default());
        self.member.raft.trust_wall_clock();
    }

    /// The number of advances after which all that became due has happened.
    pub fn advances(&self) -> u64 {
        self.ephemeral.as_ref().map_or(0, |ephemeral| ephemeral.advances)
    }

    pub(super) fn clock_is_moving(&self) -> bool {
        let phase = self.ephemeral.as_ref().map(|ephemeral| ephemeral.phase);
        matches!(phase, Some(Phase::Leaving { .. } | Phase::Moving { .. } | Phase::Arriving { .. }))
    }

    pub(super) fn hold_for_clock(&mut self, input: Input) {
        // A tick is dropped, because the advance ends with one.
        if let Some(ephemeral) = &mut self.ephemeral
            && !matches!(input, Input::Tick)
        {
            ephemeral.held.push(input);
        }
    }

    pub(super) fn begin_advance(&mut self, by_ms: u64) {
        if let Some(ephemeral) = &mut self.ephemeral {
            ephemeral.phase = Phase::Asked { by_ms };
        }
    }

    /// Continues until the advance has to wait for an input.
    pub(super) fn continue_advance(&mut self, step: &mut Step) {
        while let Some(phase) = self.ephemeral.as_ref().map(|ephemeral| ephemeral.phase) {
            let Some(next) = self.next_phase(step, phase) else { return };
            let Some(ephemeral) = &mut self.ephemeral else { return };
            ephemeral.phase = next;
            if matches!(next, Phase::Idle) {
                ephemeral.advances += 1;
            }
            if let Phase::Arriving { has_moved } = phase {
                let held = std::mem::take(&mut ephemeral.held);
                self.serve_again(step, has_moved, held);
            }
        }
    }

    /// Does the work of a phase and returns the next one. None if the phase has to wait.
    fn next_phase(&mut self, step: &mut Step, phase: Phase) -> Option<Phase> {
        let now = step.now;
        if self.clock_is_moving() && !self.apply_due(step) {
            return None;
        }
        match phase {
            Phase::Idle => None,
            Phase::Asked { by_ms } => {
                let is_ready = self.why_not_ready(now).is_none() && self.member.machine.wall_offset_ms().is_some();
                if is_ready { Some(Phase::Leaving { by_ms }) } else { None }
            }
            Phase::Leaving { by_ms: 0 } => Some(Phase::Arriving { has_moved: false }),
            Phase::Leaving { by_ms } => {
                self.member.machine.spare_clients();
                Some(Phase::Moving { from_ms: self.member.raft.log_time_ms(now), left_ms: by_ms, stops: 0 })
            }
            Phase::Moving { from_ms, left_ms: 0, .. } => {
                let moved_ms = self.member.raft.log_time_ms(now).saturating_sub(from_ms);
                self.member.machine.resume_clients(moved_ms);
                Some(Phase::Arriving { has_moved: true })
            }
            Phase::Moving { from_ms, left_ms, stops } => {
                let mut skipped_ms = left_ms;
                if stops < STOPS_MAX {
                    skipped_ms = self.until_due_ms(now).map_or(left_ms, |ms| ms.min(left_ms));
                    self.stay_awake(skipped_ms);
                }
                self.member.raft.skip_time(skipped_ms);
                Some(Phase::Moving { from_ms, left_ms: left_ms - skipped_ms, stops: stops + 1 })
            }
            Phase::Arriving { .. } => Some(Phase::Recalling),
            Phase::Recalling => self.agent.valid_tag(now.mono_us).map(|_| Phase::Idle),
        }
    }

    /// Proposes what is due. Returns true if there is nothing, and the whole log is applied.
    fn apply_due(&mut self, step: &mut Step) -> bool {
        self.tick_log_time(step);
        self.tick_schedules(step);
        self.settle(step);
        self.member.machine.applied().index == self.member.raft.last_index()
    }

    /// The time until the next deadline of a queue or a schedule.
    fn until_due_ms(&self, now: Now) -> Option<u64> {
        let raft = &self.member.raft;
        let queues = self.member.machine.queue();
        // Each deadline, with the current time of its clock.
        let deadlines = [
            queues.next_deadline_ms().zip(Some(raft.log_time_ms(now))),
            queues.next_elapsed_ms().zip(Some(raft.elapsed_time_ms(now))),
            queues.next_schedule_ms().zip(self.firing_time_ms(now)),
        ];
        deadlines.into_iter().flatten().map(|(due_ms, now_ms)| due_ms.saturating_sub(now_ms)).min()
    }

    fn serve_again(&mut self, step: &mut Step, has_moved: bool, held: Vec<Input>) {
        self.wake_dequeues(step);
        self.tick(step);
        if has_moved {
            // Lines and the copies of clients count a value's time to live by the monotonic clock.
            self.with_agent(step, |agent, turn| agent.doubt_lease(turn));
        }
        for input in held {
            self.settle_bus(step);
            self.take(step, input);
        }
        self.settle(step);
    }
}

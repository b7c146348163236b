//! Runs the parts while the clock of an ephemeral node moves. `ephemeral` has the rules.

use crate::effect::Input;
use crate::ephemeral::{Progress, Situation};
use crate::leader::until_due_ms;
use crate::replica::Replica;
use crate::step::Step;

impl Replica {
    /// Lets a new replica take [`Input::Advance`], and start without waiting for peers or watching the wall clock.
    pub fn make_ephemeral(&mut self) {
        self.ephemeral = Some(Box::default());
        self.group.raft.trust_wall_clock();
    }

    /// The number of advances after which all that became due has happened.
    pub fn advances(&self) -> u64 {
        self.ephemeral.as_ref().map_or(0, |ephemeral| ephemeral.advances())
    }

    pub(super) fn clock_is_moving(&self) -> bool {
        self.ephemeral.as_ref().is_some_and(|ephemeral| ephemeral.is_moving())
    }

    /// Continues until the advance has to wait for an input.
    pub(super) fn continue_advance(&mut self, step: &mut Step) {
        while self.ephemeral.as_ref().is_some_and(|ephemeral| !ephemeral.is_idle()) {
            if self.clock_is_moving() && !self.apply_due(step) {
                return;
            }
            let situation = Situation {
                is_ready: self.why_not_ready(step.now).is_none(),
                has_bus_lease: self.cache.has_lease(step.now),
                until_due_ms: until_due_ms(&self.group, step.now),
            };
            let Some(ephemeral) = &mut self.ephemeral else { return };
            match ephemeral.next_phase(&mut self.group, step.now, situation) {
                None => return,
                Some(Progress::Quiet) => {}
                Some(Progress::Skipped { ms }) => {
                    if let Some(leadership) = self.role.leadership_mut() {
                        leadership.stay_awake(ms);
                    }
                }
                Some(Progress::Arrived { has_moved, held }) => self.serve_again(step, has_moved, held),
            }
        }
    }

    /// Proposes what is due. Returns true if there is nothing, and the whole log is applied.
    fn apply_due(&mut self, step: &mut Step) -> bool {
        if let Some(leadership) = self.role.leadership_mut() {
            leadership.tick_log_time(&mut self.group, step);
            leadership.tick_schedules(&mut self.group, step);
        }
        self.settle(step);
        self.group.machine.applied().index == self.group.raft.last_index()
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

//! Tests of the queue: readable scripts, a naive model that must give the same answers, and measurements of memory.

mod disk;
mod figures;
mod group;
mod job_quotas;
mod job_steps;
#[cfg(target_os = "linux")]
mod memory;
mod model;
mod moves;
mod pairs;
mod passed_over;
mod profile_steps;
mod reasons;
mod restore;
mod script;
mod search;
mod steps;
mod totals;
mod transfers;
mod twins;
mod workers;

use trine_primitives::level;

use crate::{Rules, State};

/// Switches two groups of rules separately, so that a test can try one of them whatever the other is.
trait SwitchRules {
    /// Whether the rules are those from below feature level 4.
    fn set_below_level_4(&mut self, below_level_4: bool);
    /// Whether each entry keeps to its budget, as from feature level 2.
    fn set_budgeted(&mut self, budgeted: bool);
}

impl SwitchRules for State {
    fn set_below_level_4(&mut self, below_level_4: bool) {
        let rules = Rules::at(if below_level_4 { level::QUEUE_RULES_V4 - 1 } else { level::HIGHEST });
        self.set_rules(Rules { budgeted: self.engine.store.rules.budgeted, ..rules });
    }

    fn set_budgeted(&mut self, budgeted: bool) {
        self.engine.store.rules.budgeted = budgeted;
    }
}

//! Amend: changes some settings of a queue in one entry, so that no client has to read and write the whole policy.

use trine_base::ids::At;
use trine_protocol::Error;
use trine_protocol::queue::{Amend, Amended, LimitBy, QueueLimits, Setting};

use crate::jobs::chores::ChoreKind;
use crate::state::State;
use crate::store::table::Slot;
use crate::{Handle, Progress};

impl Handle<Amend> for State {
    fn handle(&mut self, at: At, amend: &Amend, _: Progress) -> Result<Amended, Error> {
        amend.check()?;
        let name = amend.queue.as_str();
        self.check_queue_is(name, amend.if_queue)?;
        let queue = self.find_or_check_room(name)?.map(|slot| &self.queues[slot]);
        // A removed partition that is declared again is about to return, and needs its limits before that.
        if !queue.is_some_and(|queue| queue.is_declared()) {
            self.check_not_retired(name)?;
        }
        let (mut policy, mut limits) = queue.map(|queue| (queue.policy().clone(), queue.limits())).unwrap_or_default();
        let flow = queue.map(|queue| queue.flow()).unwrap_or_default();
        // The maximum of a key that came from the limits goes with them.
        if limits.by == LimitBy::Key && limits.in_flight_max > 0 {
            policy.key_in_flight_max = 0;
        }
        for setting in &amend.settings {
            setting.apply(&mut policy, &mut limits);
            if matches!(setting, Setting::KeyInFlightMax(_)) && limits.by == LimitBy::Key {
                limits.in_flight_max = 0;
            }
        }
        limits.check(&policy)?;
        self.check_policy_makes_sense(name, &policy)?;
        let profile = self.amended_profile(at, amend)?;
        let slot = self.open_queue(name);
        self.set_limits(slot, limits);
        let made = self.set_declaration(name, policy, flow, true);
        self.set_profile(name, profile);
        Ok(Amended { made, policy: Box::new(self.queues[slot].policy().clone()), limits })
    }
}

impl State {
    pub(crate) fn set_limits(&mut self, slot: Slot, limits: QueueLimits) {
        let before = std::mem::replace(&mut self.enable_features(slot).limits, limits);
        if before == limits {
            return;
        }
        let name = self.queues[slot].name.to_string();
        if limits == QueueLimits::default() {
            self.jobs.limits.remove(&name);
        } else {
            self.jobs.limits.insert(name.clone(), limits);
        }
        if (before.in_flight_max, before.by) != (limits.in_flight_max, limits.by) {
            let tenants: Vec<String> = self.features(slot).flights.keys().cloned().collect();
            let with_places = self.tenants_with_places(&name);
            tenants.iter().chain(&with_places).for_each(|tenant| self.update_turn(slot, tenant));
        }
        if before.rate.is_some() && (before.rate, before.by, before.burst) != (limits.rate, limits.by, limits.burst) {
            self.begin_chore(&name, ChoreKind::NewRate);
        }
        if before.dead_ms_max != limits.dead_ms_max {
            self.begin_chore(&name, ChoreKind::OldDead);
        }
    }
}

//! Lets time pass for each part in turn. Raft comes first, so that the others know who leads.

use crate::replica::Replica;
use crate::step::Step;

impl Replica {
    pub(super) fn tick(&mut self, step: &mut Step) {
        let waits_for_bootstrap = self.membership.gathers(&self.group, step.now, self.ephemeral.is_some());
        self.group.tick(step.now, !waits_for_bootstrap);
        self.durability.continue_restore(&mut self.group, step);
        self.durability.continue_wipe(&mut self.group, step);
        self.follow_leader(step);
        self.tick_cache(step);
        self.tick_health(step);
        self.tick_requests(step);
        self.tick_cluster(step);
        self.bodies.tick(&mut self.group, step);
        self.pass_on(step);
        self.tick_drain(step);
    }

    fn tick_cache(&mut self, step: &mut Step) {
        self.group.drop_stale_hint(step.now, self.cache.has_lease(step.now));
        self.cache.tick(&self.group, step, self.requests.sequences());
        self.pass_on(step);
        let heartbeat_us = self.group.heartbeat_after_us(step.now.mono_us);
        self.with_agent(step, |agent, turn| agent.renew_if_due(turn, heartbeat_us));

        let is_exchange_due = self.cache.tick_rooms(&self.group, step.now);
        if let Some(leadership) = self.role.leadership_mut() {
            if is_exchange_due {
                leadership.share_uses(&self.group, step);
            }
            leadership.tick_home(&self.group, step, self.cache.room_bytes(&self.group));
        } else if is_exchange_due {
            self.cache.report_room(&self.group, step, self.durability.lacks_space(&self.group));
        }
        self.pass_on(step);
        self.cache.tick_copies(step);
        self.pass_on(step);
    }

    fn tick_health(&mut self, step: &mut Step) {
        self.health.observe(&self.group, step.now, self.cache.has_lease(step.now));
        if self.requests.has_session() {
            self.health.ping_silent_leader(&self.group, step, self.requests.next_id(), |id| self.requests.contains(id));
            self.pass_on(step);
        }
        let oldest = self.durability.oldest_of_journal();
        self.health.watch_journal(&self.group, step, oldest, self.requests.next_id(), |id| self.requests.contains(id));
        self.pass_on(step);
        self.health.ask_for_pauses(&self.group, step);
        self.health.judge(&self.group, step);
        self.pass_on(step);
    }

    fn tick_requests(&mut self, step: &mut Step) {
        self.requests.tick(&self.group, step);
        self.role.sweep_served(&self.group, step.now.mono_us, self.requests.leaderless_us());
        self.pass_on(step);
        if let Some(leadership) = self.role.leadership_mut() {
            leadership.tick_waits(&mut self.group, step);
            self.pass_on(step);
        }
    }

    fn tick_cluster(&mut self, step: &mut Step) {
        self.membership.tick(&mut self.group, step);
        self.pass_on(step);
        self.membership.discard_if_moved_away(&mut self.group, step, self.durability.is_writing());
        let mut change_waits_for = String::new();
        if let Some(leadership) = self.role.leadership_mut() {
            leadership.tick(&mut self.group, step, self.health.running_us());
            change_waits_for = leadership.reconcile(&mut self.group, step);
            self.pass_on(step);
        }
        self.membership.set_change_waits_for(change_waits_for);
        self.requests.follow_operators_choice(&self.group, step);
        self.pass_on(step);
        if let Some(leadership) = self.role.leadership_mut() {
            leadership.tick_handover(&mut self.group, step);
        }
    }
}

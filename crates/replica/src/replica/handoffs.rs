//! Passes each [`Handoff`] to its part.

use crate::handoff::{Handoff, ToLeader};
use crate::replica::Replica;
use crate::step::Step;

impl Replica {
    /// Passes on what the last part has handed off, and all that follows from it. Call this before the next part runs.
    #[inline]
    pub(crate) fn pass_on(&mut self, step: &mut Step) {
        if step.handoffs.has_new() {
            self.deliver_handoffs(step);
        }
    }

    fn deliver_handoffs(&mut self, step: &mut Step) {
        while let Some(handoff) = step.handoffs.take_next() {
            match handoff {
                Handoff::Requests(work) => self.requests.handle(&self.group, step, work),
                Handoff::Leader(work) => self.hand_to_leader(step, work),
                Handoff::Cache(work) => self.cache.handle(step, self.requests.sequences(), work),
                Handoff::Bodies(work) => self.bodies.handle(&mut self.group, step, work),
                Handoff::Health(evidence) => self.health.handle(evidence),
                Handoff::SnapshotGivenUp => self.durability.snapshot_given_up(),
                Handoff::Send(to, message) => step.effects.send.push((to, message)),
                Handoff::Reply(client, result) => step.reply(client, result),
            }
        }
    }

    fn hand_to_leader(&mut self, step: &mut Step, work: ToLeader) {
        let clock_is_moving = self.clock_is_moving();
        match (self.role.leadership_mut(), work) {
            (_, ToLeader::Forward(forward)) => self.role.take_forward(&mut self.group, step, forward, None),
            (None, _) => {}
            (Some(leadership), ToLeader::Report(report)) => {
                leadership.hear_report(&self.group, self.group.setup.node, report, self.health.running_us())
            }
            (Some(leadership), ToLeader::RedisAnswer(answer)) => {
                leadership.with_home(&self.group, step, |home, turn| home.redis_answered(turn, answer))
            }
            (Some(leadership), ToLeader::EndLockWait(acquire, result)) => {
                leadership.end_lock_wait(&mut self.group, step, acquire, result)
            }
            // The grant would expire before its client hears of it. The next tick follows the turn.
            (Some(_), ToLeader::FollowTurn(_)) if clock_is_moving => {}
            (Some(leadership), ToLeader::FollowTurn(acquire)) => leadership.follow_turn(&mut self.group, step, acquire),
            (Some(leadership), ToLeader::ServeDequeues(queue)) => {
                leadership.serve_dequeues(&mut self.group, step, &queue)
            }
        }
    }
}

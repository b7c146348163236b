//! The model of which consumer may get a job that has timed out or was declined.

use std::collections::BTreeSet;

use trine_primitives::ids::Index;
use trine_protocol::queue::{Decline, Declined, MessageState, Suspicion};

use super::{Job, Ledger, State, expect};
use crate::checker::Check;

/// A queue forgets a consumer so long after its last change.
const REMEMBERED_MS: u64 = 60_000;

/// One consumer of one queue.
#[derive(Clone, Debug)]
pub(super) struct Consumer {
    window: usize,
    reasons: BTreeSet<String>,
    until_ms: u64,
}

impl Default for Consumer {
    fn default() -> Self {
        Self { window: 1, reasons: BTreeSet::new(), until_ms: 0 }
    }
}

/// The declines of a job within one delay.
#[derive(Debug, Default)]
pub(super) struct Hidden {
    reasons: BTreeSet<String>,
    until_ms: u64,
}

fn is_running(job: &Job) -> bool {
    matches!(job.state, State::Running { .. })
}

impl Ledger {
    fn consumer(&self, queue: &str, name: &str) -> Consumer {
        let known = self.consumers.get(&(queue.to_owned(), name.to_owned()));
        known.filter(|consumer| consumer.until_ms > self.now.log_ms).cloned().unwrap_or_default()
    }

    /// Changes the consumer of a job's last delivery.
    fn update_consumer(&mut self, id: Index, change: impl FnOnce(&mut Consumer)) {
        let Job { queue, consumer: name, .. } = &self.jobs[&id];
        let mut consumer = Consumer { until_ms: self.now.log_ms + REMEMBERED_MS, ..self.consumer(queue, name) };
        change(&mut consumer);
        self.consumers.insert((queue.clone(), name.clone()), consumer);
    }

    fn reset_window(&mut self, id: Index) {
        let job = &self.jobs[&id];
        if self.consumer(&job.queue, &job.consumer).window > 1 {
            self.update_consumer(id, |consumer| consumer.window = 1);
        }
    }

    /// Raises the suspicion of a job whose time is over, if that was the time of a delivery.
    pub(super) fn suspect_if_running(&mut self, id: Index) {
        let job = self.job_mut(id);
        if is_running(job) && !job.consumer.is_empty() {
            let is_suspect = job.suspicion != Suspicion::None || job.attempts + 1 >= job.attempts_max;
            job.suspicion = if is_suspect { Suspicion::Suspect } else { Suspicion::TimedOut };
            self.reset_window(id);
        }
    }

    /// A handler reports on a job, so that job has not crashed it. Call this before the job leaves its state.
    pub(super) fn clear_suspicion(&mut self, id: Index) -> Check {
        let job = self.job(id)?;
        if is_running(job) && job.suspicion == Suspicion::Suspect {
            let held =
                self.held_by(&job.queue, &job.consumer).filter(|held| held.suspicion == Suspicion::Suspect).count();
            self.update_consumer(id, |consumer| consumer.window = consumer.window.max(held).saturating_mul(2));
        }
        self.job_mut(id).suspicion = Suspicion::None;
        Ok(())
    }

    pub(super) fn decline(&mut self, decline: &Decline, answer: Declined) -> Check {
        let (id, now_ms) = (decline.receipt.id, self.now.log_ms);
        let stays_ready = !self.job(id)?.consumer.is_empty();
        if !stays_ready {
            return self.put_back(decline.receipt, answer.counted, answer.delay_ms.into(), false);
        }
        expect(answer.state, MessageState::Ready)?;
        if decline.waits_for_suspect && self.jobs[&id].suspicion == Suspicion::Suspect {
            self.reset_window(id);
        }
        self.update_consumer(id, |consumer| consumer.reasons.extend([decline.reason.clone()]));
        let hidden = &mut self.job_mut(id).hidden;
        if hidden.until_ms <= now_ms {
            hidden.reasons.clear();
        }
        hidden.reasons.insert(decline.reason.clone());
        hidden.until_ms = now_ms + u64::from(answer.delay_ms);
        self.put_back(decline.receipt, answer.counted, 0, false)
    }

    /// The timed-out jobs that a consumer runs.
    fn held_by<'a>(&'a self, queue: &'a str, name: &'a str) -> impl Iterator<Item = &'a Job> {
        let jobs = self.in_queue(queue).map(|(_, job)| job);
        jobs.filter(move |job| is_running(job) && job.suspicion != Suspicion::None && job.consumer == name)
    }

    fn runs_alone(&self, job: &Job) -> bool {
        let is_last_attempt = job.attempts + u32::from(!is_running(job)) >= job.attempts_max;
        job.suspicion == Suspicion::Suspect && is_last_attempt
    }

    /// Why a consumer must not get a ready job now, if it must not.
    pub(super) fn objection(&self, job: &Job, name: &str) -> Option<&'static str> {
        let is_hidden = job.hidden.until_ms > self.now.log_ms;
        if is_hidden && !job.hidden.reasons.is_disjoint(&self.consumer(&job.queue, name).reasons) {
            return Some("it has declined such a job");
        }
        if job.suspicion == Suspicion::None {
            return None;
        }
        if self.held_by(&job.queue, name).any(|held| self.runs_alone(held) || self.runs_alone(job)) {
            return Some("it runs another timed-out job, and one of the two must run alone");
        }
        let suspects = self.held_by(&job.queue, name).filter(|held| held.suspicion == Suspicion::Suspect).count();
        let exceeds_window = suspects >= self.consumer(&job.queue, name).window;
        exceeds_window.then_some("its window is full")
    }

    /// Whether a ready job may have to wait for another consumer than this one.
    pub(super) fn may_keep_apart(&self, job: &Job, name: &str) -> bool {
        // A timed-out job does not overtake one that waits to run alone. The model does not know their order.
        let goes_first = |other: &Job| other.state == State::Ready && self.runs_alone(other);
        let may_give_way = job.suspicion != Suspicion::None
            && self.held_by(&job.queue, name).next().is_some()
            && self.in_queue(&job.queue).any(|(_, other)| goes_first(other));
        may_give_way || self.objection(job, name).is_some()
    }

    /// Whether any ready job of a queue may be kept from some consumer.
    pub(super) fn has_restricted(&self, queue: &str) -> bool {
        let is_restricted = |job: &Job| job.suspicion != Suspicion::None || job.hidden.until_ms > self.now.log_ms;
        self.in_queue(queue).any(|(_, job)| job.state == State::Ready && is_restricted(job))
    }
}

//! The model of suspects: a consumer never holds a job that may crash it beside another one that has timed out.

use trine_core::ids::Index;
use trine_protocol::queue::Suspicion;

use super::{Job, Ledger, State};
use crate::checker::Check;
use crate::workload::jobs::DELIVERIES_MAX;

fn is_running(job: &Job) -> bool {
    matches!(job.state, State::Running { .. })
}

impl Ledger {
    /// Raises the suspicion of a job whose time is over, if that was the time of a delivery.
    pub(super) fn suspect_if_running(&mut self, id: Index) {
        let isolates = self.now.isolates;
        let job = self.job_mut(id);
        if isolates && is_running(job) && !job.consumer.is_empty() {
            let is_suspect = job.suspicion != Suspicion::None || job.attempts + 1 >= DELIVERIES_MAX;
            job.suspicion = if is_suspect { Suspicion::Suspect } else { Suspicion::TimedOut };
        }
    }

    /// Checks that a consumer may get this job.
    pub(super) fn check_apart(&self, id: Index, consumer: &str) -> Check {
        let job = &self.jobs[&id];
        let conflicts = |held: &Job| {
            let has_suspect = [held.suspicion, job.suspicion].contains(&Suspicion::Suspect);
            let both_timed_out = ![held.suspicion, job.suspicion].contains(&Suspicion::None);
            is_running(held) && held.consumer == consumer && has_suspect && both_timed_out
        };
        match self.ids(&job.queue, conflicts).first() {
            Some(held) => Err(format!("{consumer} gets job {id} beside job {held}, and one of them is a suspect")),
            None => Ok(()),
        }
    }

    /// Whether a ready job of a queue may have to wait for a consumer without a suspect.
    pub(super) fn may_keep_apart(&self, queue: &str) -> bool {
        let has_timed_out = |wanted: fn(&Job) -> bool| {
            self.in_queue(queue).any(|(_, job)| job.suspicion != Suspicion::None && wanted(job))
        };
        has_timed_out(is_running) && has_timed_out(|job| job.state == State::Ready)
    }
}

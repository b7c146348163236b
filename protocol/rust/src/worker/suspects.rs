//! Keeps jobs apart that may have crashed a worker. The cluster does that within a queue, and this across queues.

use std::sync::{Mutex, MutexGuard, PoisonError};

use trine_protocol::queue::Suspicion;

/// The queue and the suspicion of each such job that the worker holds.
#[derive(Default)]
pub(super) struct Suspects(Mutex<Vec<(String, Suspicion)>>);

/// Counts a job as held until it is dropped.
pub(super) struct Held<'a> {
    suspects: &'a Suspects,
    job: (String, Suspicion),
}

impl Suspects {
    /// Notes a job whose suspicion is not `None`, unless it must not run beside a job of another queue.
    pub(super) fn admit(&self, queue: &str, suspicion: Suspicion) -> Option<Held<'_>> {
        let mut held = self.held();
        let mut of_other_queues = held.iter().filter(|(other, _)| other != queue);
        if of_other_queues.any(|(_, other)| [*other, suspicion].contains(&Suspicion::Suspect)) {
            return None;
        }
        let job = (queue.to_owned(), suspicion);
        held.push(job.clone());
        Some(Held { suspects: self, job })
    }

    fn held(&self) -> MutexGuard<'_, Vec<(String, Suspicion)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        let mut held = self.suspects.held();
        if let Some(place) = held.iter().position(|job| *job == self.job) {
            held.swap_remove(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspect_runs_beside_no_timed_out_job_of_another_queue() {
        let suspects = Suspects::default();
        let timed_out = [suspects.admit("a", Suspicion::TimedOut), suspects.admit("b", Suspicion::TimedOut)];
        assert!(timed_out.iter().all(Option::is_some));
        assert!(suspects.admit("a", Suspicion::Suspect).is_none());
        drop(timed_out);

        let suspect = suspects.admit("a", Suspicion::Suspect);
        assert!(suspect.is_some());
        assert!(suspects.admit("b", Suspicion::TimedOut).is_none());
        assert!(suspects.admit("b", Suspicion::Suspect).is_none());
        drop(suspect);
        assert!(suspects.admit("b", Suspicion::Suspect).is_some());
    }
}

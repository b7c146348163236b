//! Checks the options `uses_reserve` and `dedup_ms` of `SendJob`, for the worker of `faults::shortages`.
//!
//! - During a shortage, a job is accepted only if it uses the reserve and half of that is left. No other job is
//!   refused for lack of space.
//! - Two jobs with the same id are stored at least `dedup_ms` apart, not counting the time in which all nodes were down.

use std::collections::BTreeMap;

use trine_primitives::ids::Index;
use trine_protocol::queue::Submitted;
use trine_protocol::{Error, ErrorCode, Response};
use trine_replica::effect::RequestId;

use super::{Check, lasts_us};
use crate::world::World;

pub(crate) const DEDUP_MS: u32 = 2_500;
pub(crate) const RESERVE_BYTES: u64 = 64 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct SentJob {
    pub(crate) dedup_id: u64,
    pub(crate) uses_reserve: bool,
    /// What was left of the reserve when it arrived. None without a shortage.
    pub(crate) free_bytes: Option<u64>,
}

/// The times between which a job was stored.
#[derive(Debug)]
struct Stored {
    earliest_us: u64,
    latest_us: u64,
}

/// The times of sends and jobs leave out `outages_us`.
#[derive(Debug, Default)]
pub(crate) struct SendOptionsChecker {
    unanswered: BTreeMap<RequestId, (SentJob, u64)>,
    /// By deduplication id, and then by the id of the job.
    stored: BTreeMap<u64, BTreeMap<Index, Stored>>,
    /// For so long at least, all nodes were down.
    outages_us: u64,
    /// If all nodes were down at the last look: its time, and the sum of their boots.
    seen_down: Option<(u64, u64)>,
}

impl SendOptionsChecker {
    /// Counts the time since the last look as an outage, if no node has run in it.
    pub(crate) fn observe(&mut self, world: &World) {
        let boots = world.nodes.iter().map(|node| node.boots).sum();
        if let Some((seen_us, _)) = self.seen_down.filter(|(_, seen_boots)| *seen_boots == boots) {
            self.outages_us += world.now_us() - seen_us;
        }
        self.seen_down = world.nodes.iter().all(|node| !node.is_up()).then_some((world.now_us(), boots));
    }

    pub(crate) fn sent(&mut self, now_us: u64, id: RequestId, job: SentJob) {
        self.unanswered.insert(id, (job, now_us - self.outages_us));
    }

    /// Judges an answer, if it is for the worker.
    pub(crate) fn replied(&mut self, now_us: u64, id: RequestId, result: &Result<Response, Error>) -> Check {
        let Some((job, sent_us)) = self.unanswered.remove(&id) else { return Ok(()) };
        let has_space = job.free_bytes.is_none_or(|free| job.uses_reserve && free >= RESERVE_BYTES / 2);
        match result {
            Ok(Response::Submit(answer)) if has_space => {
                self.check_apart(job.dedup_id, answer, sent_us, now_us - self.outages_us)
            }
            Err(error) if error.code != ErrorCode::QueueFull || !has_space => Ok(()),
            _ => Err(format!("{job:?} is answered by {result:?}")),
        }
    }

    fn check_apart(&mut self, dedup_id: u64, answer: &Submitted, sent_us: u64, answered_us: u64) -> Check {
        let jobs = self.stored.entry(dedup_id).or_default();
        let stored = jobs.entry(answer.id).or_insert(Stored { earliest_us: 0, latest_us: answered_us });
        if !answer.duplicate {
            stored.earliest_us = sent_us;
        }
        for ((first_id, first), (second_id, second)) in jobs.iter().zip(jobs.iter().skip(1)) {
            let apart_us = second.latest_us.saturating_sub(first.earliest_us);
            if apart_us < lasts_us(DEDUP_MS) {
                return Err(format!("jobs {first_id} and {second_id} share an id, and are only {apart_us} us apart"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_that_uses_the_first_half_of_the_reserve_passes_a_shortage() {
        let half = RESERVE_BYTES / 2;
        let cases =
            [(false, None, true), (false, Some(half), false), (true, Some(half), true), (true, Some(half - 1), false)];
        for (uses_reserve, free_bytes, passes) in cases {
            let job = SentJob { dedup_id: 0, uses_reserve, free_bytes };
            let allows = |result| {
                let mut checker = SendOptionsChecker::default();
                checker.sent(0, RequestId(1), job);
                checker.replied(1, RequestId(1), &result).is_ok()
            };
            assert_eq!(allows(Ok(Response::Submit(Submitted::default()))), passes, "{job:?}");
            assert_eq!(allows(Err(Error::new(ErrorCode::QueueFull, ""))), !passes, "{job:?}");
        }
    }
}

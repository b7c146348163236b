//! Finds the queues whose slots have all been busy for unusually long, because tasks have no timeout by default.
//!
//! It only looks at the running jobs every few seconds, so a job pays nothing for it. The workers of all
//! languages have the same rule.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::presence::{ANNOUNCE_EVERY, RunningJobs};

/// Even the newest job must have run this long, and [`STALL_FACTOR`] times as long as any job that has ended.
const STALL_TIME: Duration = Duration::from_secs(60);
const STALL_FACTOR: u32 = 10;
/// Bounds the jobs that a warning names.
const NAMED_MAX: usize = 10;

pub(super) struct Stalls {
    /// The concurrency of each queue.
    slots: BTreeMap<String, usize>,
    /// The time of the last look, and the jobs that were running then.
    last_look: Option<(Instant, RunningJobs)>,
    longest_ended: Duration,
    /// For each stalled queue, the age of its newest job at the last warning.
    warned_at: BTreeMap<String, Duration>,
}

impl Stalls {
    pub(super) fn new(slots: BTreeMap<String, usize>) -> Self {
        Self { slots, last_look: None, longest_ended: Duration::ZERO, warned_at: BTreeMap::new() }
    }

    /// Returns each queue that is due a warning, with the text that names its jobs. Call it every [`ANNOUNCE_EVERY`].
    pub(super) fn look(&mut self, running: RunningJobs, now: Instant) -> Vec<(String, String)> {
        if let Some((looked, earlier)) = &self.last_look
            && let Some((began, ..)) = earlier.keys().find(|job| !running.contains_key(job))
        {
            self.longest_ended = self.longest_ended.max(*looked - *began + ANNOUNCE_EVERY);
        }
        let usual = STALL_TIME.max(self.longest_ended * STALL_FACTOR);

        let mut warnings = Vec::new();
        for (queue, slots) in &self.slots {
            let of_queue = running.iter().filter(|((.., source), _)| is_part_of(source, queue));
            let jobs: Vec<_> = of_queue.map(|((began, id, _), task)| (*task, *id, now - *began)).collect();
            let newest = jobs.last().filter(|_| jobs.len() >= *slots).map_or(Duration::ZERO, |(.., age)| *age);
            if newest <= usual {
                self.warned_at.remove(queue);
            } else if self.warned_at.get(queue).is_none_or(|warned_at| newest >= *warned_at * 2) {
                self.warned_at.insert(queue.clone(), newest);
                warnings.push((queue.clone(), describe(&jobs)));
            }
        }
        self.last_look = Some((now, running));
        warnings
    }
}

/// Whether `source` is the queue, or one of its partitions.
fn is_part_of(source: &str, queue: &str) -> bool {
    source.strip_prefix(queue).is_some_and(|rest| rest.is_empty() || rest.starts_with('#'))
}

/// Takes the task, the id and the age of each job.
fn describe(jobs: &[(&str, u64, Duration)]) -> String {
    let named = jobs.iter().take(NAMED_MAX).map(|(task, id, age)| format!("{task} (job {id}, {} s)", age.as_secs()));
    let text = named.collect::<Vec<_>>().join(", ");
    if jobs.len() > NAMED_MAX { format!("{text} and {} more", jobs.len() - NAMED_MAX) } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    /// Looks at a queue with two slots for 20 minutes. `running` gives the id and the start of each job at a second.
    fn warnings(running: impl Fn(u64) -> Vec<(u64, u64)>) -> BTreeMap<u64, String> {
        let start = clock::now();
        let at = |second| start + Duration::from_secs(second);
        let mut stalls = Stalls::new([("mail".to_owned(), 2)].into());
        let mut warnings = BTreeMap::new();
        for second in (10..=1200).step_by(5) {
            let jobs = running(second).into_iter().map(|(id, began)| ((at(began), id, "mail#1".to_owned()), "send"));
            warnings.extend(stalls.look(jobs.collect(), at(second)).into_iter().map(|(_, jobs)| (second, jobs)));
        }
        warnings
    }

    #[test]
    fn a_stall_is_named_at_doubling_intervals() {
        let of_hung_jobs = warnings(|_| vec![(7, 0), (8, 10)]);
        assert_eq!(Vec::from_iter(of_hung_jobs.keys().copied()), [75, 140, 270, 530, 1050]);
        assert_eq!(of_hung_jobs[&75], "send (job 7, 75 s), send (job 8, 65 s)");
        assert!(warnings(|_| vec![(7, 0)]).is_empty());

        let after_long_job = warnings(|second| vec![(7, 0), if second < 50 { (8, 0) } else { (9, 50) }]);
        assert_eq!(Vec::from_iter(after_long_job.into_keys()), [555, 1060]);
    }
}

//! The steps that a delivery has read from the cluster, and the worker's cache of them.
//!
//! A job that waits often is resumed just as often. With the steps of its last resume in the cache, the worker reads
//! only those that have changed since. The cache holds exactly what the node has sent, because that is what a `version`
//! names. What a run has added comes with the next resume.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use trine_protocol::Error;
use trine_protocol::operations::{Call, ask};
use trine_protocol::queue::{QueueReceipt, ResumeSteps, StepEntry, StepsResumed};

use super::{StepKey, lock};
use crate::retry::until_answered;

const CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// What a step counts beside its name and its value.
const STEP_OVERHEAD_BYTES: usize = 256;

/// The steps of one job, as a resume has found them.
#[derive(Clone, Default)]
pub(super) struct Resumed {
    /// The first part of each idempotency key.
    pub(super) key: String,
    version: String,
    /// In the order of their first use.
    pub(super) entries: Vec<StepEntry>,
    pub(super) positions: BTreeMap<StepKey, usize>,
}

/// The answer to a resume.
pub(super) enum Resume {
    Ready(Resumed),
    /// The job may not begin its steps for so many milliseconds.
    NotYet(u64),
}

impl Resumed {
    /// Reads the pages that bring these steps up to date. Without any steps, that is all of them.
    pub(super) async fn refresh(mut self, node: &dyn Call, delivery: &QueueReceipt) -> Result<Resume, Error> {
        let mut request = ResumeSteps::new(&delivery.queue, delivery.receipt);
        request.known.clone_from(&self.version);
        loop {
            let StepsResumed { history, next, version, aged_ms } =
                until_answered(|| ask(node, request.clone())).await?;
            if history.wait_ms > 0 {
                return Ok(Resume::NotYet(history.wait_ms));
            }
            let is_outdated = aged_ms.is_none() && !request.known.is_empty();
            if is_outdated {
                self = Self::default();
                request.known.clear();
                // The earlier pages have left out steps that are forgotten now.
                if std::mem::take(&mut request.from) > 0 {
                    continue;
                }
            }
            if request.from == 0 {
                (self.key, self.version) = (history.key, version);
                self.entries.iter_mut().for_each(|entry| entry.step.age_ms += aged_ms.unwrap_or(0));
            }
            history.steps.into_iter().for_each(|entry| self.insert(entry));
            if next == 0 {
                return Ok(Resume::Ready(self));
            }
            request.from = next;
        }
    }

    pub(super) fn insert(&mut self, entry: StepEntry) {
        let key = (entry.step.kind.name(), entry.step.name.clone());
        let position = *self.positions.entry(key).or_insert(self.entries.len());
        match self.entries.get_mut(position) {
            Some(known) => *known = entry,
            None => self.entries.push(entry),
        }
    }

    fn bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.step.name.len() + entry.step.value.len() + STEP_OVERHEAD_BYTES).sum()
    }
}

/// The queue and the id of a job.
type JobKey = (String, u64);

fn job_of(delivery: &QueueReceipt) -> JobKey {
    (delivery.queue.clone(), delivery.receipt.id)
}

/// The steps of the jobs that a worker has run last. Those of a running job are not in here.
#[derive(Default)]
pub(crate) struct StepCache(Mutex<Jobs>);

#[derive(Default)]
struct Jobs {
    by_key: BTreeMap<JobKey, Cached>,
    /// The oldest first.
    by_number: BTreeMap<u64, JobKey>,
    last_number: u64,
    bytes: usize,
}

struct Cached {
    steps: Arc<Resumed>,
    number: u64,
    bytes: usize,
}

impl Jobs {
    fn remove(&mut self, job: &JobKey) -> Option<Arc<Resumed>> {
        let cached = self.by_key.remove(job)?;
        self.by_number.remove(&cached.number);
        self.bytes -= cached.bytes;
        Some(cached.steps)
    }
}

impl StepCache {
    /// Removes the steps of a job, and returns them. They are empty if the cache does not have the job.
    pub(super) fn take(&self, delivery: &QueueReceipt) -> Resumed {
        let cached = lock(&self.0).remove(&job_of(delivery));
        cached.map(Arc::unwrap_or_clone).unwrap_or_default()
    }

    /// Adds the steps of a job, and makes room by dropping those of the jobs that have run longest ago.
    pub(super) fn put(&self, delivery: &QueueReceipt, steps: Arc<Resumed>) {
        let bytes = steps.bytes();
        if bytes == 0 || bytes > CACHE_BYTES_MAX {
            return;
        }
        let job = job_of(delivery);
        let mut jobs = lock(&self.0);
        jobs.remove(&job);
        while jobs.bytes + bytes > CACHE_BYTES_MAX
            && let Some((_, oldest)) = jobs.by_number.pop_first()
        {
            jobs.remove(&oldest);
        }
        jobs.last_number += 1;
        jobs.bytes += bytes;
        let number = jobs.last_number;
        jobs.by_number.insert(number, job.clone());
        jobs.by_key.insert(job, Cached { steps, number, bytes });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::ready;

    use futures_util::future::BoxFuture;
    use trine_protocol::queue::{Receipt, StepHistory, StepLine};
    use trine_protocol::{Request, Response};

    use super::*;

    fn delivery(id: u64) -> QueueReceipt {
        QueueReceipt { queue: "tasks".into(), receipt: Receipt { id, token: 1 } }
    }

    fn entry(name: &str, value: &str) -> StepEntry {
        StepEntry {
            step: StepLine { name: name.into(), value: value.into(), ..StepLine::default() },
            ..StepEntry::default()
        }
    }

    fn resumed(entries: impl IntoIterator<Item = StepEntry>) -> Resumed {
        let mut steps = Resumed { version: "old".into(), ..Resumed::default() };
        entries.into_iter().for_each(|entry| steps.insert(entry));
        steps
    }

    #[test]
    fn the_cache_drops_the_jobs_that_have_run_longest_ago() {
        let quarter = "x".repeat(CACHE_BYTES_MAX / 4 - STEP_OVERHEAD_BYTES - 1);
        let steps = Arc::new(resumed([entry("a", &quarter)]));
        let cache = StepCache::default();
        for id in [1, 2, 3, 4, 1, 5] {
            cache.put(&delivery(id), steps.clone());
        }
        let oversized = resumed(["a", "b", "c", "d", "e"].map(|name| entry(name, &quarter)));
        cache.put(&delivery(6), Arc::new(oversized));
        assert_eq!(lock(&cache.0).bytes, CACHE_BYTES_MAX);

        let kept = Vec::from_iter((1..=6).filter(|id| !cache.take(&delivery(*id)).entries.is_empty()));
        assert_eq!(kept, [1, 3, 4, 5]);
        let jobs = lock(&cache.0);
        assert_eq!((jobs.bytes, jobs.by_number.len()), (0, 0));
    }

    /// The `known` and the `from` of each request that a node expects, with its answer.
    struct Script(Mutex<VecDeque<(&'static str, u32, StepsResumed)>>);

    impl Call for Script {
        fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
            let (known, from, page) = lock(&self.0).pop_front().expect("a further page");
            let mut expected = ResumeSteps::new("tasks", delivery(1).receipt);
            (expected.known, expected.from) = (known.into(), from);
            assert_eq!(request, expected.into());
            Box::pin(ready(Ok(Response::ResumeSteps(page))))
        }
    }

    fn page(step: StepEntry, next: u32, version: &str, aged_ms: Option<u64>) -> StepsResumed {
        let history = StepHistory { steps: vec![step], ..StepHistory::default() };
        StepsResumed { history, next, version: version.into(), aged_ms }
    }

    /// Refreshes the steps `a` and `b`. Returns the version, and the name, the value and the age of each step.
    async fn refreshed<const N: usize>(script: [(&'static str, u32, StepsResumed); N]) -> String {
        let (known, node) = (resumed([entry("a", "1"), entry("b", "1")]), Script(Mutex::new(script.into())));
        let Ok(Resume::Ready(steps)) = known.refresh(&node, &delivery(1)).await else { panic!("no steps") };
        let lines =
            steps.entries.iter().map(|StepEntry { step, .. }| format!("{}={}@{}", step.name, step.value, step.age_ms));
        format!("{}: {}", steps.version, Vec::from_iter(lines).join(" "))
    }

    #[tokio::test]
    async fn known_steps_age_once_and_pages_replace_them() {
        let first = ("old", 0, page(entry("b", "2"), 7, "first", Some(50)));
        let second = ("old", 7, page(entry("c", "2"), 0, "second", Some(60)));
        assert_eq!(refreshed([first, second]).await, "first: a=1@50 b=2@0 c=2@0");
    }

    #[tokio::test]
    async fn known_steps_are_forgotten_if_any_page_says_so() {
        assert_eq!(refreshed([("old", 0, page(entry("c", "2"), 0, "new", None))]).await, "new: c=2@0");

        let partial = ("old", 0, page(entry("b", "2"), 7, "first", Some(50)));
        let outdated = ("old", 7, page(entry("c", "2"), 0, "second", None));
        let whole = ("", 0, page(entry("d", "3"), 0, "third", None));
        assert_eq!(refreshed([partial, outdated, whole]).await, "third: d=3@0");
    }
}

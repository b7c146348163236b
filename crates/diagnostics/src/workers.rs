//! The rule on workers whose slots have all been busy for unusually long.
//!
//! A job has no timeout by default, so a few that hang take all slots of a worker, which still looks healthy. The rule
//! compares the jobs that workers announce with the mean durations of their tasks, as the queues' leaders know them.
//!
//! # Caveats
//! - A worker with slots for each queue announces only their sum. The rule takes them for evenly divided. If they are
//!   not, it finds a stalled queue only when all slots of the worker are busy.
//! - A worker announces [`trine_protocol::limits::WORKER_ITEMS_MAX`] jobs at most, so more slots never seem full.

use std::collections::BTreeMap;

use trine_protocol::operations::{self, Call, ask};
use trine_protocol::placement::partition;
use trine_protocol::queue::{ListWorkers, RunningJob, TaskFigures, WorkerProcess};
use trine_protocol::words::counted;
use trine_protocol::{Error, ErrorCode};
use trine_text::units::span;

use super::cluster::leaders;
use super::{Answers, Check, Finding, Severity};

/// No job is unusually long before it has run for this time.
const LONG_MS: u64 = 60_000;
/// A job is unusually long from this multiple of its task's mean duration.
const UNUSUAL_FACTOR: u64 = 10;
/// The feature level from which every node lists workers.
const LEVEL: u32 = 6;
/// The libraries whose workers have slots for each queue. In the others, all queues share the slots of the process.
const WITH_SLOTS_BY_QUEUE: [&str; 3] = ["go", "rust", "typescript"];
/// The stalls that get a finding or a note. One cause often stalls a whole fleet.
const STALLS_MAX: usize = 10;
/// Jobs that one finding names.
const NAMED_MAX: usize = 8;

/// What the rule has found.
#[derive(Debug, Default)]
pub struct Stalls {
    pub findings: Vec<Finding>,
    /// The busy workers of which this client cannot tell whether that is unusual.
    pub notes: Vec<String>,
}

/// Slots that are all taken by long jobs.
struct Busy<'a> {
    worker: &'a WorkerProcess,
    /// The queue that has the slots; None if they are all of the worker's.
    queue: Option<&'a str>,
    jobs: Vec<&'a RunningJob>,
}

/// The figures of the tasks of each queue. None for a queue of which the client may not see them.
type Figures<'a> = BTreeMap<&'a str, Option<Vec<TaskFigures>>>;

/// Looks for stalled workers. Other rules report a missing leader, a missing permission and an unfinished upgrade.
pub async fn examine(node: &dyn Call, answers: &Answers) -> Stalls {
    let lists_workers = answers.values().flatten().all(|status| status.level >= LEVEL);
    if !lists_workers || leaders(answers).contains(&None) {
        return Stalls::default();
    }
    match find_stalls(node).await {
        Ok(stalls) => stalls,
        Err(error) if error.code == ErrorCode::Forbidden => Stalls::default(),
        Err(error) => {
            let text = format!("stalled workers may be missed: {}", error.message);
            Stalls { findings: vec![Check::Workers.finds(Severity::Unchecked, text, "ask again")], notes: Vec::new() }
        }
    }
}

async fn find_stalls(node: &dyn Call) -> Result<Stalls, Error> {
    let listed = ask(node, ListWorkers::default()).await?;
    let all_busy = Vec::from_iter(listed.workers.iter().flat_map(|listed| busy_slots(&listed.worker)));
    let mut figures = Figures::new();
    for busy in &all_busy {
        for job in &busy.jobs {
            let queue = served_queue(busy.worker, job);
            if !figures.contains_key(queue) {
                figures.insert(queue, task_figures(node, queue).await?);
            }
        }
    }
    let mut stalls = Stalls::default();
    for busy in &all_busy {
        match busy.is_unusual(&figures) {
            Some(true) => stalls.findings.push(busy.finding()),
            Some(false) => {}
            None => stalls.notes.push(busy.note()),
        }
    }
    if let Some(more) = stalls.findings.len().checked_sub(STALLS_MAX).filter(|more| *more > 0) {
        stalls.findings.truncate(STALLS_MAX);
        let text = format!("further stalls of workers: {more}");
        stalls.findings.push(Check::Workers.finds(Severity::Warning, text, "list them with `trine job workers`"));
    }
    stalls.notes.truncate(STALLS_MAX);
    Ok(stalls)
}

async fn task_figures(node: &dyn Call, queue: &str) -> Result<Option<Vec<TaskFigures>>, Error> {
    let with_tasks = true;
    match operations::history(node, queue, with_tasks).await {
        Err(error) if error.code == ErrorCode::Forbidden => Ok(None),
        history => history.map(|history| Some(history.tasks)),
    }
}

/// The queue of a job as its worker names it: the whole queue, unless the worker serves that partition alone.
fn served_queue<'a>(worker: &WorkerProcess, job: &'a RunningJob) -> &'a str {
    match partition(&job.queue) {
        Some((whole, _)) if !worker.queues.contains(&job.queue) => whole,
        _ => &job.queue,
    }
}

/// The slots of the process, or of each of its queues, if long jobs fill them.
fn busy_slots(worker: &WorkerProcess) -> Vec<Busy<'_>> {
    let are_long = |jobs: &[&RunningJob]| !jobs.is_empty() && jobs.iter().all(|job| job.for_ms > LONG_MS);
    let slots = worker.concurrency as usize;
    let is_full = slots > 0 && worker.running.len() >= slots;
    if !has_slots_by_queue(worker) {
        let jobs = Vec::from_iter(&worker.running);
        return Vec::from_iter((is_full && are_long(&jobs)).then_some(Busy { worker, queue: None, jobs }));
    }
    let of_queue = |queue: &'_ String| {
        Vec::from_iter(worker.running.iter().filter(|job| served_queue(worker, job) == queue.as_str()))
    };
    let by_queue = worker.queues.iter().map(|queue| Busy { worker, queue: Some(queue), jobs: of_queue(queue) });
    let has_no_free_slot = |busy: &Busy<'_>| is_full || busy.jobs.len() * worker.queues.len() == slots;
    by_queue.filter(|busy| has_no_free_slot(busy) && are_long(&busy.jobs)).collect()
}

fn has_slots_by_queue(worker: &WorkerProcess) -> bool {
    worker.version.split(' ').next().is_some_and(|library| WITH_SLOTS_BY_QUEUE.contains(&library))
}

impl Busy<'_> {
    /// Whether every job has run unusually long. So has one whose task is not known to have ended any attempt. None if
    /// the answer depends on durations that the client may not see.
    fn is_unusual(&self, figures: &Figures<'_>) -> Option<bool> {
        let mut is_known = true;
        for job in &self.jobs {
            let Some(Some(tasks)) = figures.get(served_queue(self.worker, job)) else {
                is_known = false;
                continue;
            };
            let usual_ms = tasks.iter().find(|task| task.task == job.task).and_then(TaskFigures::mean_ms);
            if job.for_ms <= usual_ms.unwrap_or(0).saturating_mul(UNUSUAL_FACTOR) {
                return Some(false);
            }
        }
        is_known.then_some(true)
    }

    fn summary(&self) -> String {
        let of_queue = self.queue.map(|queue| format!(" for queue '{queue}'")).unwrap_or_default();
        let newest_ms = self.jobs.iter().map(|job| job.for_ms).min().unwrap_or(0);
        let jobs = counted(self.jobs.len() as u64, "job", "jobs");
        format!("worker '{}' has had no free slot{of_queue} for {}, with {jobs}", self.worker.name, span(newest_ms))
    }

    fn note(&self) -> String {
        format!("{}. To tell whether that is unusual, ask with the permission `queue:take`", self.summary())
    }

    fn finding(&self) -> Finding {
        let describe = |job: &&RunningJob| {
            let task = if job.task.is_empty() { "message" } else { &job.task };
            format!("{task} {} in '{}' ({})", job.id, job.queue, span(job.for_ms))
        };
        let named = Vec::from_iter(self.jobs.iter().take(NAMED_MAX).map(describe)).join(", ");
        let unnamed = self.jobs.len().saturating_sub(NAMED_MAX);
        let rest = if unnamed > 0 { format!(" and {unnamed} more") } else { String::new() };
        let advice = "if the jobs hang, end them with `trine queue cancel QUEUE ID` or restart the worker, and give their \
                      tasks a timeout. If they are only slow, add workers";
        Check::Workers.finds(Severity::Warning, format!("{}: {named}{rest}", self.summary()), advice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;

    /// A worker of the queues `a` and `b`. Each job is given by its queue and its minutes.
    fn worker(version: &str, concurrency: u32, jobs: &[(&str, u64)]) -> WorkerProcess {
        let mut worker = WorkerProcess::default();
        worker.version = version.to_owned();
        worker.queues = vec!["a".to_owned(), "b".to_owned()];
        worker.concurrency = concurrency;
        for (queue, minutes) in jobs {
            let mut job = RunningJob::default();
            (job.queue, job.task, job.for_ms) = ((*queue).to_owned(), "export".to_owned(), minutes * MINUTE_MS);
            worker.running.push(job);
        }
        worker
    }

    fn busy_queues(version: &str, concurrency: u32, jobs: &[(&str, u64)]) -> Vec<String> {
        let worker = worker(version, concurrency, jobs);
        busy_slots(&worker).iter().map(|busy| busy.queue.unwrap_or("all").to_owned()).collect()
    }

    #[test]
    fn the_slots_of_python_belong_to_the_process() {
        assert_eq!(busy_queues("python 0.6.0", 2, &[("a", 5), ("b", 2)]), ["all"]);
        assert!(busy_queues("python-celery 0.6.0", 2, &[("a", 5)]).is_empty());
        assert!(busy_queues("python 0.6.0", 2, &[("a", 5), ("b", 1)]).is_empty());
        assert!(busy_queues("python 0.6.0", 0, &[("a", 5)]).is_empty());
    }

    #[test]
    fn the_slots_of_other_workers_belong_to_a_queue_with_its_partitions() {
        assert_eq!(busy_queues("go 0.6.0", 4, &[("a#0", 5), ("a#1", 2), ("b", 5)]), ["a"]);
        assert_eq!(busy_queues("rust 0.6.0", 4, &[("a", 5), ("b", 5), ("b", 5), ("b", 0)]), ["a"]);
        assert!(busy_queues("typescript 0.6.0", 4, &[("a", 5), ("a", 0), ("b", 5)]).is_empty());
    }

    #[test]
    fn jobs_that_usually_take_long_are_no_stall() {
        let is_unusual = |minutes, tasks: Option<Vec<TaskFigures>>| {
            let worker = worker("python 0.6.0", 2, &[("a", 500), ("a", minutes)]);
            busy_slots(&worker)[0].is_unusual(&Figures::from([("a", tasks)]))
        };
        let ten_minutes =
            TaskFigures { task: "export".to_owned(), timed: 3, total_ms: 30 * MINUTE_MS, ..TaskFigures::default() };
        assert_eq!(is_unusual(100, Some(vec![ten_minutes.clone()])), Some(false));
        assert_eq!(is_unusual(101, Some(vec![ten_minutes])), Some(true));
        assert_eq!(is_unusual(2, Some(Vec::new())), Some(true));
        assert_eq!(is_unusual(2, None), None);
    }
}

//! The figures of tasks in all partitions, and the changes of the history that involve several groups.

use super::figures::ask_parts;
use super::{Call, History, ask, history, probe};
use crate::command::Request;
use crate::error::Error;
use crate::limits::{FINISHED_MAX, TASK_SAMPLE_MS};
use crate::placement::{Ring, partition};
use crate::queue::{
    EraseHistory, EraseJobs, FinishedJob, JobFilter, JobRecord, JobState, JobsErased, Retention, SearchJobs,
    SetRetention, ShowRetention, ShowTasks, TaskFigures, TaskSample, TaskTraffic, TasksShown,
};
use crate::small_code::SharedSort;
use crate::validate;

/// The last jobs of a queue, with what Celery's workers have reported.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Finished {
    /// The time from which the leaders know the queue, in milliseconds since 1970.
    pub since_ms: u64,
    /// The time of the answer.
    pub now_ms: u64,
    /// Newest first, each with its partition, and with its outcome if it is an acknowledged task of Celery.
    pub jobs: Vec<(FinishedJob, Option<u32>, Option<String>)>,
    /// Ordered by name, each with its [`TaskTraffic::acknowledged`].
    pub tasks: Vec<(TaskFigures, u64)>,
}

/// Reads the last jobs and the tasks of a queue.
///
/// The leaders know which jobs have ended last, also among those without a history. The records say when each was sent,
/// and fill the list after a restart.
///
/// # Errors
/// Those of `ShowHistory`.
pub async fn finished(node: &dyn Call, queue: &str) -> Result<Finished, Error> {
    let History { since_ms, now_ms, finished, tasks, .. } = history(node, queue, true).await?;
    let parts = ask_parts(node, queue, &|queue| ShowTasks::new(queue)).await?;
    let traffic = || parts.iter().flat_map(|(shown, partition)| shown.tasks.iter().map(|task| (task, *partition)));
    let mut all = Finished { since_ms, now_ms, ..Finished::default() };
    for (mut job, partition) in finished {
        let of_celery = traffic().find(|(task, part)| task.is_celery && task.task == job.task && *part == partition);
        let mut outcome = None;
        if let Some((task, _)) = of_celery.filter(|_| job.outcome == JobState::Done) {
            let report = task.reports.iter().rfind(|report| report.receipt.id == job.id);
            job.duration_ms = report.map(|report| report.duration_ms);
            outcome = Some(report.map_or("acknowledged", |report| &report.outcome).to_owned());
        }
        all.jobs.push((job, partition, outcome));
    }
    add_records(node, queue, &mut all).await;
    for figures in tasks {
        let acknowledged =
            traffic().filter(|(task, _)| task.task == figures.task).map(|(task, _)| task.acknowledged).sum();
        all.tasks.push((figures, acknowledged));
    }
    Ok(all)
}

/// The first page of a search. It is empty if the client may not search, or the history does not answer.
async fn records(node: &dyn Call, filter: JobFilter) -> Vec<JobRecord> {
    probe(ask(node, SearchJobs::new(filter, 0))).await.map(|found| found.jobs).unwrap_or_default()
}

async fn add_records(node: &dyn Call, queue: &str, all: &mut Finished) {
    let finished = JobFilter { queue: queue.to_owned(), state: "finished".to_owned(), ..JobFilter::default() };
    let ids = Vec::from_iter(all.jobs.iter().map(|(job, ..)| job.id));
    let mut found =
        if ids.is_empty() { Vec::new() } else { records(node, JobFilter { ids, ..finished.clone() }).await };
    if all.jobs.len() < FINISHED_MAX {
        found.extend(records(node, JobFilter { until_ms: all.since_ms, ..finished }).await);
    }
    for record in found.iter().filter(|record| record.recorded) {
        let part = partition(&record.queue).filter(|(whole, _)| *whole == queue).map(|(_, number)| number);
        let mut is_listed = false;
        for (job, ..) in all.jobs.iter_mut().filter(|(job, of, _)| (job.id, *of) == (record.id, part)) {
            job.age_ms = job.ended_ms.saturating_sub(record.sent_ms);
            is_listed = true;
        }
        if !is_listed {
            let (job, reported) = finished_job(record);
            all.jobs.push((job, part, reported));
        }
    }
    all.jobs.shared_sort_by(|(one, ..), (other, ..)| other.ended_ms.cmp(&one.ended_ms));
    all.jobs.truncate(FINISHED_MAX);
}

/// A record as a line of the list, and its outcome if it is a task of Celery.
fn finished_job(record: &JobRecord) -> (FinishedJob, Option<String>) {
    let others = [JobState::Dead, JobState::Cancelled, JobState::Replaced, JobState::Removed, JobState::Gone];
    let outcome = match others.into_iter().find(|state| state.name() == record.state) {
        Some(state) => state,
        None if record.state == "moved" => JobState::Removed,
        None => JobState::Done,
    };
    let last = record.attempts.last().filter(|last| last.began_ms != 0 && last.ended_ms == record.ended_ms);
    let job = FinishedJob {
        id: record.id,
        task: record.task.clone(),
        outcome,
        attempts: record.attempt_count,
        duration_ms: last.and_then(|last| last.ended_ms.saturating_sub(last.began_ms).try_into().ok()),
        age_ms: record.ended_ms.saturating_sub(record.sent_ms),
        ended_ms: record.ended_ms,
    };
    let is_reported = outcome == JobState::Done && !record.task_id.is_empty();
    (job, is_reported.then(|| record.state.clone()))
}

/// Reads the samples of each task of a queue.
///
/// # Errors
/// Those of `ShowTasks`.
pub async fn tasks(node: &dyn Call, queue: &str) -> Result<TasksShown, Error> {
    let mut all = TasksShown { since_ms: u64::MAX, ..TasksShown::default() };
    for (part, _) in ask_parts(node, queue, &|queue| ShowTasks::new(queue)).await? {
        all.since_ms = all.since_ms.min(part.since_ms);
        all.now_ms = all.now_ms.max(part.now_ms);
        for TaskTraffic { task, is_celery, acknowledged, samples, .. } in part.tasks {
            let position = all.tasks.binary_search_by(|known| known.task.cmp(&task)).unwrap_or_else(|position| {
                all.tasks.insert(position, TaskTraffic { task, is_celery, ..TaskTraffic::default() });
                position
            });
            all.tasks[position].acknowledged += acknowledged;
            samples.iter().for_each(|sample| add_sample(&mut all.tasks[position].samples, sample));
        }
    }
    Ok(all)
}

fn add_sample(sums: &mut Vec<TaskSample>, sample: &TaskSample) {
    // The periods of two groups need not begin together.
    let at_ms = (sample.at_ms + TASK_SAMPLE_MS / 2) / TASK_SAMPLE_MS * TASK_SAMPLE_MS;
    let position = sums.binary_search_by_key(&at_ms, |sum| sum.at_ms).unwrap_or_else(|position| {
        sums.insert(position, TaskSample { at_ms, ..TaskSample::default() });
        position
    });
    let sum = &mut sums[position];
    sum.done += sample.done;
    sum.failed += sample.failed;
    sum.timed += sample.timed;
    sum.total_ms += sample.total_ms;
    sum.begun += sample.begun;
    sum.waited_ms += sample.waited_ms;
}

async fn in_each_group(
    node: &dyn Call,
    groups: u32,
    queue: &str,
    request: &(dyn Fn(u32) -> Request + Sync),
) -> Result<(), Error> {
    // Only that group knows whether the name is a topic's, and refuses.
    let own = Ring::new(groups)?.group_of_queue(queue);
    node.call(request(own)).await?;
    let others = (0..groups).filter(|group| *group != own).map(request).collect();
    node.call_all(others).await.into_iter().try_for_each(|result| result.map(drop))
}

/// Changes what all groups keep, and returns the result. Repeat it if it fails.
///
/// # Errors
/// Those of `SetRetention` and `ShowRetention`.
pub async fn set_retention(node: &dyn Call, groups: u32, set: &SetRetention) -> Result<Retention, Error> {
    let only_resets = (set.keep_ms, set.messages, set.values) == (None, None, None);
    validate::holds(set.queue != "*" || only_resets, "the default for all queues has no name: leave out '*'")?;
    // A client that may not see the result gets its refusal before anything changes.
    ask(node, ShowRetention::new(0, &set.queue)).await?;
    in_each_group(node, groups, &set.queue, &|group| SetRetention { group, ..set.clone() }.into()).await?;
    ask(node, ShowRetention::new(0, &set.queue)).await
}

/// Whether the history has a finished job of a queue. None if the client may not search, or the search is incomplete.
pub async fn has_history(node: &dyn Call, queue: &str) -> Option<bool> {
    let filter = JobFilter { queue: queue.to_owned(), state: "finished".to_owned(), ..JobFilter::default() };
    let found = probe(ask(node, SearchJobs::new(filter, 1))).await.ok()?;
    let is_complete = found.next.is_empty() && found.unsearched.is_none();
    (is_complete || !found.jobs.is_empty()).then_some(!found.jobs.is_empty())
}

/// Erases the history of a deleted queue in all groups. Its deletion has reached only those of its last partitions.
///
/// # Errors
/// Those of `EraseHistory`.
pub async fn erase_queue(node: &dyn Call, groups: u32, queue: &str) -> Result<(), Error> {
    in_each_group(node, groups, queue, &|group| EraseHistory::queue(queue, group).into()).await
}

/// Erases finished jobs, in as many requests as it takes.
///
/// # Errors
/// Those of `EraseJobs`.
pub async fn erase_jobs(node: &dyn Call, mut erase: EraseJobs) -> Result<JobsErased, Error> {
    let mut results = 0;
    loop {
        let erased = ask(node, erase.clone()).await?;
        results += erased.results;
        if erased.next.is_empty() {
            return Ok(JobsErased { results, ..erased });
        }
        erase.after = erased.next;
    }
}

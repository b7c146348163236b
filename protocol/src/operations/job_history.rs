//! The figures of tasks in all partitions, and the changes of the history that involve several groups.

use super::figures::ask_parts;
use super::{Call, History, ask, history};
use crate::command::Request;
use crate::error::Error;
use crate::limits::TASK_SAMPLE_MS;
use crate::placement::Ring;
use crate::queue::{
    EraseHistory, FinishedJob, JobPlace, JobState, Retention, SetRetention, ShowJobRecord, ShowRetention, ShowTasks,
    TaskFigures, TaskSample, TaskTraffic, TasksShown,
};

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
    for figures in tasks {
        let acknowledged =
            traffic().filter(|(task, _)| task.task == figures.task).map(|(task, _)| task.acknowledged).sum();
        all.tasks.push((figures, acknowledged));
    }
    Ok(all)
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
    // A client that may not see the result gets its refusal before anything changes.
    ask(node, ShowRetention::new(0, &set.queue)).await?;
    in_each_group(node, groups, &set.queue, &|group| SetRetention { group, ..set.clone() }.into()).await?;
    ask(node, ShowRetention::new(0, &set.queue)).await
}

/// Erases the history of a queue and its partitions. Repeat it if it fails.
///
/// # Errors
/// Those of `EraseHistory`.
pub async fn erase_queue(node: &dyn Call, groups: u32, queue: &str) -> Result<(), Error> {
    in_each_group(node, groups, queue, &|group| EraseHistory::queue(queue, group).into()).await
}

/// Erases the history of a job in each queue that it has moved through, and returns the places where it was found.
///
/// # Errors
/// Those of `ShowJobRecord` and `EraseHistory`.
pub async fn erase_job(node: &dyn Call, job: JobPlace) -> Result<Vec<JobPlace>, Error> {
    let mut places = vec![job];
    let mut found = Vec::new();
    let mut visited = 0;
    while let Some(place) = places.get(visited).cloned() {
        visited += 1;
        let Some(record) = ask(node, ShowJobRecord::new(&place.queue, place.id)).await?.job else { continue };
        found.extend(record.recorded.then_some(place));
        for other in record.earlier.into_iter().chain(record.moved_to) {
            if !places.contains(&other) {
                places.push(other);
            }
        }
    }
    // The named job goes last, so that a repetition still finds the others.
    for place in places.iter().rev() {
        ask(node, EraseHistory::job(&place.queue, place.id)).await?;
    }
    Ok(found)
}

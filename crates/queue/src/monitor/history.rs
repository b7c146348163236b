//! The history of each queue: its last jobs, the figures of each task, and an hour of traffic.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_protocol::limits::{FINISHED_MAX, HISTORIES_MAX, TASKS_MAX, TRAFFIC_SAMPLE_MS};
use trine_protocol::queue::{
    AttemptReport, FinishedJob, JobState, JobTask, QueueHistory, Receipt, ShowHistory, TaskFigures, TasksShown,
    TrafficSample,
};

use super::tasks::{TaskActivity, count_attempt};
use crate::history::Erasure;

/// For how long the samples of traffic are kept.
pub(super) const KEPT_MS: u64 = 3_600_000;
/// Reports of workers that a queue remembers. They come in another order than the ends of their jobs.
const REPORTS_KEPT_MAX: usize = 2 * FINISHED_MAX;
/// Beyond `TASKS_MAX`, tasks whose workers report the outcome count under this name. They cannot count with the plain
/// messages, which are done when they are acknowledged.
const OTHER_REPORTED_TASKS: &str = "(other tasks)";

#[derive(Clone, Debug, Default)]
pub(crate) struct Histories {
    by_name: BTreeMap<Arc<str>, QueueActivity>,
    /// Counts the uses of all histories, and so tells which was used last.
    uses: u64,
    /// The task of each message whose task has figures.
    tasks: BTreeMap<Index, Arc<str>>,
}

/// The history of one queue. Its times are elapsed times.
#[derive(Clone, Debug, Default)]
struct QueueActivity {
    /// The value of [`Histories::uses`] when it was last used.
    used: u64,
    since_ms: u64,
    samples: VecDeque<TrafficSample>,
    /// Oldest first. The name of the task is shared, so that no job allocates one.
    finished: VecDeque<(FinishedJob, Option<Arc<str>>)>,
    tasks: BTreeMap<Arc<str>, TaskActivity>,
    /// The last counted attempts of tasks whose workers report, oldest first. One that the queue has seen fail has no outcome.
    reports: VecDeque<(Arc<str>, AttemptReport)>,
    /// The figures of the jobs that name no task, or whose task came after the queue had `TASKS_MAX` others.
    others: TaskFigures,
}

impl Histories {
    /// Changes the history of a queue, which is created if it is missing. At the limit, the half of the histories that
    /// was used longest ago is dropped, which is cheaper than keeping them in order.
    fn with<T>(&mut self, queue: &Arc<str>, now_ms: u64, change: impl FnOnce(&mut QueueActivity) -> T) -> T {
        self.uses += 1;
        if let Some(history) = self.by_name.get_mut(queue) {
            history.used = self.uses;
            return change(history);
        }
        if self.by_name.len() >= 2 * HISTORIES_MAX {
            let mut uses: Vec<u64> = self.by_name.values().map(|history| history.used).collect();
            let (_, &mut median, _) = uses.select_nth_unstable(HISTORIES_MAX);
            self.by_name.retain(|_, history| history.used >= median);
        }
        let history = QueueActivity { used: self.uses, since_ms: now_ms, ..QueueActivity::default() };
        change(self.by_name.entry(Arc::clone(queue)).or_insert(history))
    }

    pub(crate) fn forget(&mut self, queue: &str) {
        self.by_name.remove(queue);
    }

    /// Takes erased jobs off the lists. They go on counting in the figures.
    pub(crate) fn erase(&mut self, erasure: &Erasure) {
        let following = self.by_name.range_mut(Arc::<str>::from(erasure.queue.as_str())..);
        for (queue, history) in following.take_while(|(queue, _)| queue.starts_with(&erasure.queue)) {
            history.finished.retain(|(job, _)| !erasure.has(queue, job.id));
        }
    }

    /// The task of a message, if that is known.
    pub(crate) fn task(&self, id: Index) -> Option<&str> {
        self.tasks.get(&id).map(|task| &**task).filter(|task| *task != OTHER_REPORTED_TASKS)
    }

    /// Remembers the task of a message.
    pub(super) fn learn_task(&mut self, queue: &Arc<str>, id: Index, task: &JobTask, now_ms: u64, has_reports: bool) {
        let reports_outcome = has_reports && task.reports_outcome;
        if let Some(task) = self.with(queue, now_ms, |history| history.task(&task.name, reports_outcome)) {
            self.tasks.insert(id, task);
        }
    }

    pub(super) fn forget_task(&mut self, id: Index) {
        self.tasks.remove(&id);
    }

    pub(super) fn count_sent(&mut self, queue: &Arc<str>, now_ms: u64) {
        self.with(queue, now_ms, |history| history.sample(now_ms).sent += 1);
    }

    pub(super) fn count_wait(&mut self, queue: &str, id: Index, waited_ms: u64, now_ms: u64) {
        if let Some(task) = self.by_name.get_mut(queue).and_then(|history| history.tasks.get_mut(self.tasks.get(&id)?))
        {
            task.count_wait(waited_ms, now_ms);
        }
    }

    pub(super) fn count_failure(&mut self, queue: &Arc<str>, receipt: Receipt, duration_ms: Option<u32>, now_ms: u64) {
        let name = self.tasks.get(&receipt.id).cloned();
        self.with(queue, now_ms, |history| {
            history.sample(now_ms).failed += 1;
            match name.and_then(|name| Some((history.tasks.get_mut(&name)?, name))) {
                Some((task, name)) if task.reports_outcome => {
                    history.count_once(name, AttemptReport::new(receipt, ""), now_ms)
                }
                Some((task, _)) => task.count_attempt(false, duration_ms, now_ms),
                None => count_attempt(&mut history.others, false, duration_ms),
            }
        });
    }

    /// Counts how a task has ended, as its worker reports it.
    pub(crate) fn count_report(&mut self, queue: &Arc<str>, report: &AttemptReport, now_ms: u64) {
        if report.outcome.is_empty() || report.task.is_empty() {
            return;
        }
        let mut brief = AttemptReport::new(report.receipt, "");
        brief.outcome.clone_from(&report.outcome);
        brief.duration_ms = report.duration_ms;
        self.with(queue, now_ms, |history| {
            if let Some(name) = history.task(&report.task, true) {
                history.count_once(name, brief, now_ms);
            }
        });
    }

    /// Lists a job that has died or left its queue.
    pub(super) fn add_finished(&mut self, queue: &Arc<str>, job: FinishedJob) {
        // A dead job may be redriven, so it keeps its task.
        let is_dead = job.outcome == JobState::Dead;
        let task = if is_dead { self.tasks.get(&job.id).cloned() } else { self.tasks.remove(&job.id) };
        self.with(queue, job.ended_ms, |history| {
            if job.outcome == JobState::Done {
                history.sample(job.ended_ms).acknowledged += 1;
            }
            match (task.as_ref().and_then(|task| history.tasks.get_mut(task)), job.outcome) {
                (Some(task), JobState::Done) if task.reports_outcome => task.unreported += 1,
                (Some(task), JobState::Done) => task.count_attempt(true, job.duration_ms, job.ended_ms),
                (None, JobState::Done) => count_attempt(&mut history.others, true, job.duration_ms),
                // The duration of its last attempt was counted with that failure.
                (Some(task), JobState::Dead) => task.figures.dead += 1,
                (None, JobState::Dead) => history.others.dead += 1,
                _ => {}
            }
            if history.finished.len() == FINISHED_MAX {
                history.finished.pop_front();
            }
            history.finished.push_back((job, task));
        });
    }

    pub(crate) fn show_tasks(&self, now_ms: u64, queue: &str) -> TasksShown {
        let history = self.by_name.get(queue);
        let mut shown = TasksShown::default();
        shown.now_ms = now_ms;
        shown.since_ms = history.map_or(now_ms, |history| history.since_ms);
        let Some(history) = history else { return shown };
        for (name, task) in &history.tasks {
            let mut traffic = task.show(name, now_ms);
            let own = history.reports.iter().filter(|(task, report)| task == name && !report.outcome.is_empty());
            traffic.reports.extend(own.map(|(_, report)| report.clone()));
            shown.tasks.push(traffic);
        }
        shown
    }

    /// Answers a [`ShowHistory`] at this elapsed time.
    pub(crate) fn show(&self, now_ms: u64, show: &ShowHistory) -> QueueHistory {
        let mut shown = QueueHistory { since_ms: now_ms, now_ms, ..QueueHistory::default() };
        let Some(history) = self.by_name.get(show.queue.as_str()) else { return shown };
        shown.since_ms = history.since_ms;
        if !show.jobs {
            let oldest_ms = now_ms.saturating_sub(KEPT_MS);
            shown.samples.extend(history.samples.iter().filter(|sample| sample.at_ms >= oldest_ms));
            return shown;
        }
        for (job, task) in history.finished.iter().rev() {
            shown.finished.push(FinishedJob { task: task.as_deref().unwrap_or_default().to_owned(), ..job.clone() });
        }
        for (task, TaskActivity { figures, .. }) in &history.tasks {
            shown.tasks.push(TaskFigures { task: task.to_string(), ..figures.clone() });
        }
        if history.others != TaskFigures::default() {
            shown.tasks.push(history.others.clone());
        }
        shown
    }
}

impl QueueActivity {
    /// The sample that counts the traffic at this time.
    fn sample(&mut self, now_ms: u64) -> &mut TrafficSample {
        if self.samples.back().is_none_or(|last| now_ms.saturating_sub(last.at_ms) >= TRAFFIC_SAMPLE_MS) {
            while self.samples.front().is_some_and(|first| first.at_ms < now_ms.saturating_sub(KEPT_MS)) {
                self.samples.pop_front();
            }
            self.samples.push_back(TrafficSample { at_ms: now_ms - now_ms % TRAFFIC_SAMPLE_MS, ..Default::default() });
        }
        self.samples.back_mut().expect("there is one now")
    }

    /// The shared name of a task; None if the queue has too many others.
    fn task(&mut self, name: &str, reports_outcome: bool) -> Option<Arc<str>> {
        if let Some((known, task)) = self.tasks.get_key_value(name)
            && task.reports_outcome == reports_outcome
        {
            return Some(Arc::clone(known));
        }
        let has_room = self.tasks.len() < TASKS_MAX || self.tasks.contains_key(name);
        let name: Arc<str> = if has_room { name } else { reports_outcome.then_some(OTHER_REPORTED_TASKS)? }.into();
        self.tasks.entry(Arc::clone(&name)).or_default().reports_outcome = reports_outcome;
        Some(name)
    }

    /// Counts an attempt that its worker may both reject and report, in any order.
    fn count_once(&mut self, name: Arc<str>, report: AttemptReport, now_ms: u64) {
        let Some(task) = self.tasks.get_mut(&name) else { return };
        let is_reported = !report.outcome.is_empty();
        if let Some((_, known)) = self.reports.iter_mut().rfind(|(_, known)| known.receipt == report.receipt) {
            if !is_reported && !known.outcome.is_empty() {
                // No acknowledgement will follow that report.
                known.outcome.clear();
                task.unreported += 1;
            }
            // A delivery that has timed out can still succeed.
            if report.outcome != "done" || !known.outcome.is_empty() {
                return;
            }
        }
        task.unreported -= i64::from(is_reported);
        if report.outcome != "cancelled" {
            task.count_attempt(report.outcome == "done", is_reported.then_some(report.duration_ms), now_ms);
        }
        if self.reports.len() == REPORTS_KEPT_MAX {
            self.reports.pop_front();
        }
        self.reports.push_back((name, report));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queues_that_were_used_last_keep_an_hour_of_samples() {
        let (mut histories, busy) = (Histories::default(), Arc::from("busy"));
        for second in 0..5 * HISTORIES_MAX as u64 {
            histories.with(&format!("q{second}").into(), 0, |_| {});
            histories.with(&busy, 0, |history| history.sample(second * 1_000).sent += 1);
            assert!(histories.by_name.len() <= 2 * HISTORIES_MAX);
        }
        assert!((4 * HISTORIES_MAX + 1..5 * HISTORIES_MAX).all(|n| histories.by_name.contains_key(&*format!("q{n}"))));
        assert_eq!(Vec::from_iter(histories.by_name["busy"].samples.iter().map(|sample| sample.sent)), [10; 361]);
    }
}

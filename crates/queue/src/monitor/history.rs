//! The history of each queue: its last jobs, the figures of each task, and an hour of traffic.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use trine_base::ids::Index;
use trine_protocol::limits::{FINISHED_MAX, HISTORIES_MAX, TASKS_MAX, TRAFFIC_SAMPLE_MS};
use trine_protocol::queue::{FinishedJob, JobState, QueueHistory, ShowHistory, TaskFigures, TrafficSample};

/// For how long the samples of traffic are kept.
const KEPT_MS: u64 = 3_600_000;
/// The longest name of a task. A message with a longer one counts as naming no task.
const TASK_BYTES_MAX: usize = 200;

#[derive(Clone, Debug, Default)]
pub(crate) struct Histories {
    by_name: BTreeMap<Arc<str>, History>,
    /// Counts the uses of all histories, and so tells which was used last.
    uses: u64,
    /// The task of each message whose task has figures.
    tasks: BTreeMap<Index, Arc<str>>,
}

/// The history of one queue. Its times are elapsed times.
#[derive(Clone, Debug, Default)]
struct History {
    /// The value of [`Histories::uses`] when it was last used.
    used: u64,
    since_ms: u64,
    samples: VecDeque<TrafficSample>,
    /// Oldest first. The name of the task is shared, so that no job allocates one.
    finished: VecDeque<(FinishedJob, Option<Arc<str>>)>,
    tasks: BTreeMap<Arc<str>, TaskFigures>,
    /// The figures of the jobs that name no task, or whose task came after the queue had `TASKS_MAX` others.
    others: TaskFigures,
}

impl Histories {
    /// Changes the history of a queue, which is created if it is missing. At the limit, the half of the histories that
    /// was used longest ago is dropped, which is cheaper than keeping them in order.
    fn with<T>(&mut self, queue: &Arc<str>, now_ms: u64, change: impl FnOnce(&mut History) -> T) -> T {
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
        let history = History { used: self.uses, since_ms: now_ms, ..History::default() };
        change(self.by_name.entry(Arc::clone(queue)).or_insert(history))
    }

    pub(crate) fn forget(&mut self, queue: &str) {
        self.by_name.remove(queue);
    }

    /// The task of a message, if that is known.
    pub(crate) fn task(&self, id: Index) -> Option<&str> {
        self.tasks.get(&id).map(|task| &**task)
    }

    /// Remembers the task that a message's body names, if it names one.
    pub(super) fn learn_task(&mut self, queue: &Arc<str>, id: Index, body: &[u8], now_ms: u64) {
        let Some(name) = task_of(body) else { return };
        if let Some(task) = self.with(queue, now_ms, |history| history.task(name)) {
            self.tasks.insert(id, task);
        }
    }

    pub(super) fn forget_task(&mut self, id: Index) {
        self.tasks.remove(&id);
    }

    pub(super) fn count_sent(&mut self, queue: &Arc<str>, now_ms: u64) {
        self.with(queue, now_ms, |history| history.sample(now_ms).sent += 1);
    }

    pub(super) fn count_failure(&mut self, queue: &Arc<str>, id: Index, duration_ms: Option<u32>, now_ms: u64) {
        let task = self.tasks.get(&id).cloned();
        self.with(queue, now_ms, |history| {
            history.sample(now_ms).failed += 1;
            history.figures(task.as_ref(), duration_ms).failed += 1;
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
                history.figures(task.as_ref(), job.duration_ms).done += 1;
            } else if is_dead {
                // The duration of its last attempt was counted with that failure.
                history.figures(task.as_ref(), None).dead += 1;
            }
            if history.finished.len() == FINISHED_MAX {
                history.finished.pop_front();
            }
            history.finished.push_back((job, task));
        });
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
        for (task, figures) in &history.tasks {
            shown.tasks.push(TaskFigures { task: task.to_string(), ..figures.clone() });
        }
        if history.others != TaskFigures::default() {
            shown.tasks.push(history.others.clone());
        }
        shown
    }
}

impl History {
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
    fn task(&mut self, name: &str) -> Option<Arc<str>> {
        if self.tasks.len() < TASKS_MAX && !self.tasks.contains_key(name) {
            self.tasks.insert(name.into(), TaskFigures::default());
        }
        self.tasks.get_key_value(name).map(|(name, _)| Arc::clone(name))
    }

    /// The figures of a task, after they have counted the duration of an attempt.
    fn figures(&mut self, task: Option<&Arc<str>>, duration_ms: Option<u32>) -> &mut TaskFigures {
        let figures = task.and_then(|task| self.tasks.get_mut(task)).unwrap_or(&mut self.others);
        if let Some(ms) = duration_ms {
            figures.timed += 1;
            figures.total_ms += u64::from(ms);
            figures.longest_ms = figures.longest_ms.max(ms);
        }
        figures
    }
}

/// The member `task` of a JSON object, if that is its first or its last one. Every replica asks this of every body, so
/// nothing is parsed.
pub(crate) fn task_of(body: &[u8]) -> Option<&str> {
    let members = body.strip_prefix(b"{")?.trim_ascii();
    let name = task_at_start(members).or_else(|| task_at_end(members))?;
    // A name with an escape would have to be parsed.
    if name.is_empty() || name.contains(&b'\\') {
        return None;
    }
    std::str::from_utf8(name).ok()
}

/// NAME, if the text begins with `"task": "NAME"`.
fn task_at_start(members: &[u8]) -> Option<&[u8]> {
    let value = members.strip_prefix(b"\"task\"")?.trim_ascii_start().strip_prefix(b":")?;
    let text = value.trim_ascii_start().strip_prefix(b"\"")?;
    let length = text.iter().take(TASK_BYTES_MAX + 1).position(|byte| *byte == b'"')?;
    Some(&text[..length])
}

/// NAME, if the text ends with `"task": "NAME"}`.
fn task_at_end(members: &[u8]) -> Option<&[u8]> {
    let text = members.strip_suffix(b"}")?.trim_ascii_end().strip_suffix(b"\"")?;
    let length = text.iter().rev().take(TASK_BYTES_MAX + 1).position(|byte| *byte == b'"')?;
    let (before, name) = text.split_at(text.len() - length);
    let key = before.strip_suffix(b"\"")?.trim_ascii_end().strip_suffix(b":")?.trim_ascii_end();
    key.ends_with(b"\"task\"").then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_the_first_or_the_last_member_of_an_object() {
        for (body, task) in [
            (r#"{"task":"app:greet","args":[]}"#, Some("app:greet")),
            ("{\n  \"task\" : \"größe\"\n}\n", Some("größe")),
            (r#"{"args": [1], "task": "mail"}"#, Some("mail")),
            (r#"{"args": {"task": "inner"}}"#, None),
            (r#"{"subtask": "mail"}"#, None),
            (r#"{"task": "a\"b"}"#, None),
            (r#"{"task": 7}"#, None),
            (r#"{"task": ""#, None),
            (r#""task": "mail"}"#, None),
        ] {
            assert_eq!(task_of(body.as_bytes()), task, "{body}");
        }
    }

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

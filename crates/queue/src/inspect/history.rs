//! What a replica remembers for people who watch its queues: the last jobs, the tasks, and an hour of traffic.
//!
//! # Invariants
//! - No record has any of this, and no command's answer depends on it.
//! - Each replica derives it from the entries alone, so a new leader has it too.
//!
//! # Caveats
//! - A replica that restarts knows only the entries since its checkpoint. It learns the task of an older message when it
//!   delivers that as the leader.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use trine_base::ids::Index;
use trine_protocol::Error;
use trine_protocol::limits::{FINISHED_MAX, HISTORIES_MAX, TASKS_MAX, TRAFFIC_SAMPLE_MS};
use trine_protocol::queue::{FinishedJob, JobState, QueueHistory, ShowHistory, TaskFigures, TrafficSample};

use super::queries::Instants;
use crate::state::State;
use crate::store::table::Slot;

const KEPT_MS: u64 = 3_600_000;
/// A longer name counts with the messages that have none.
const TASK_BYTES_MAX: usize = 200;

#[derive(Clone, Debug, Default)]
pub(crate) struct Histories {
    by_name: BTreeMap<Arc<str>, History>,
    /// How often any was used.
    uses: u64,
    /// The task of each message whose task has figures.
    tasks: BTreeMap<Index, Arc<str>>,
}

/// The times are elapsed times.
#[derive(Clone, Debug, Default)]
struct History {
    /// Its place in the order of all uses.
    used: u64,
    since_ms: u64,
    samples: VecDeque<TrafficSample>,
    /// Oldest first. The name of the task stands apart, so that no job allocates one.
    finished: VecDeque<(FinishedJob, Option<Arc<str>>)>,
    tasks: BTreeMap<Arc<str>, TaskFigures>,
    others: TaskFigures,
}

impl Histories {
    /// Past the limit the half that was used longest ago goes, which spares each message the upkeep of an order.
    fn with(&mut self, queue: &Arc<str>, now_ms: u64, change: impl FnOnce(&mut History)) {
        self.uses += 1;
        if let Some(history) = self.by_name.get_mut(queue) {
            history.used = self.uses;
            return change(history);
        }
        if self.by_name.len() >= 2 * HISTORIES_MAX {
            let mut uses = Vec::from_iter(self.by_name.values().map(|history| history.used));
            let median = *uses.select_nth_unstable(HISTORIES_MAX).1;
            self.by_name.retain(|_, history| history.used >= median);
        }
        let history = History { used: self.uses, since_ms: now_ms, ..History::default() };
        change(self.by_name.entry(Arc::clone(queue)).or_insert(history));
    }

    pub(crate) fn forget(&mut self, queue: &str) {
        self.by_name.remove(queue);
    }

    pub(super) fn task(&self, id: Index) -> Option<&str> {
        self.tasks.get(&id).map(|task| &**task)
    }
}

impl History {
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
pub(super) fn task_of(body: &[u8]) -> Option<&str> {
    let members = body.strip_prefix(b"{")?.trim_ascii();
    let first = || {
        let value = members.strip_prefix(b"\"task\"")?.trim_ascii_start().strip_prefix(b":")?;
        let text = value.trim_ascii_start().strip_prefix(b"\"")?;
        Some(&text[..text.iter().take(TASK_BYTES_MAX + 1).position(|byte| *byte == b'"')?])
    };
    let last = || {
        let text = members.strip_suffix(b"}")?.trim_ascii_end().strip_suffix(b"\"")?;
        let length = text.iter().rev().take(TASK_BYTES_MAX + 1).position(|byte| *byte == b'"')?;
        let (before, name) = text.split_at(text.len() - length);
        let key = before.strip_suffix(b"\"")?.trim_ascii_end().strip_suffix(b":")?.trim_ascii_end();
        key.ends_with(b"\"task\"").then_some(name)
    };
    let name = first().or_else(last).filter(|name| !name.is_empty() && !name.contains(&b'\\'))?;
    std::str::from_utf8(name).ok()
}

impl State {
    pub(crate) fn note_sent(&mut self, slot: Slot, id: Index, body: &[u8]) {
        let (queue, now_ms) = (&mut self.queues[slot], self.jobs.now.elapsed_ms);
        queue.traffic.sent += 1;
        self.histories.with(&queue.name, now_ms, |history| history.sample(now_ms).sent += 1);
        self.note_task(id, body);
    }

    /// Learns the task of a message that was sent before this replica's start, from the body of its delivery.
    pub fn learn_task(&mut self, id: Index, body: &[u8]) {
        if id < self.changes.first_id && self.histories.task(id).is_none() {
            self.note_task(id, body);
        }
    }

    fn note_task(&mut self, id: Index, body: &[u8]) {
        let Some((name, message)) = task_of(body).and_then(|name| Some((name, self.messages.get(id)?))) else { return };
        let mut task = None;
        self.histories.with(&self.queues[message.slot].name, self.jobs.now.elapsed_ms, |it| task = it.task(name));
        self.histories.tasks.extend(task.map(|task| (id, task)));
    }

    /// Notes that the newest delivery of a message has failed. Call this before the message is in its next state.
    pub(crate) fn note_failure(&mut self, slot: Slot, id: Index, reason: &str) {
        let now_ms = self.jobs.now.elapsed_ms;
        let duration_ms = self.queues[slot].deliveries.get(id).and_then(|it| it.age_ms(self.jobs.now.log_ms));
        let task = self.histories.tasks.get(&id).cloned();
        self.queues[slot].traffic.failed += 1;
        self.histories.with(&self.queues[slot].name, now_ms, |history| {
            history.sample(now_ms).failed += 1;
            history.figures(task.as_ref(), duration_ms).failed += 1;
        });
        self.judge_failure(slot, id, reason);
    }

    /// Notes that a message has died or is about to leave its queue. One that leaves dead has had its end.
    pub(crate) fn note_end(&mut self, slot: Slot, id: Index, outcome: JobState, by_attempt: bool) {
        let task = match outcome {
            JobState::Dead => self.histories.tasks.get(&id).cloned(),
            _ => self.histories.tasks.remove(&id),
        };
        let (queue, Instants { log_ms, elapsed_ms }) = (&mut self.queues[slot], self.jobs.now);
        let delivery = queue.deliveries.get(id);
        let attempts = delivery.map_or(0, |delivery| delivery.count);
        let duration_ms = delivery.filter(|_| by_attempt).and_then(|delivery| delivery.age_ms(log_ms));
        if outcome == JobState::Done {
            queue.traffic.acknowledged += 1;
            queue.attempts.succeed(log_ms, !queue.retrying.is_empty());
        } else if outcome != JobState::Dead && queue.dead.contains(&id) {
            return;
        }
        let age_ms = log_ms.saturating_sub(self.messages[id].enqueued_ms);
        let job = FinishedJob { id, task: String::new(), outcome, attempts, duration_ms, age_ms, ended_ms: elapsed_ms };
        self.histories.with(&queue.name, elapsed_ms, |history| {
            if outcome == JobState::Done {
                history.sample(elapsed_ms).acknowledged += 1;
                history.figures(task.as_ref(), duration_ms).done += 1;
            } else if outcome == JobState::Dead {
                history.figures(task.as_ref(), None).dead += 1;
            }
            if history.finished.len() == FINISHED_MAX {
                history.finished.pop_front();
            }
            history.finished.push_back((job, task));
        });
    }

    /// Answers a [`ShowHistory`]. Its times are elapsed times.
    ///
    /// # Errors
    /// `QueuePartitioned`.
    pub fn history(&self, now: Instants, show: &ShowHistory) -> Result<QueueHistory, Error> {
        self.find_unpartitioned(&show.queue)?;
        let mut shown = QueueHistory { since_ms: now.elapsed_ms, now_ms: now.elapsed_ms, ..QueueHistory::default() };
        let Some(history) = self.histories.by_name.get(show.queue.as_str()) else { return Ok(shown) };
        shown.since_ms = history.since_ms;
        if !show.jobs {
            shown
                .samples
                .extend(history.samples.iter().filter(|sample| sample.at_ms >= now.elapsed_ms.saturating_sub(KEPT_MS)));
            return Ok(shown);
        }
        for (job, task) in history.finished.iter().rev() {
            shown.finished.push(FinishedJob { task: task.as_deref().unwrap_or_default().to_owned(), ..job.clone() });
        }
        let named =
            history.tasks.iter().map(|(task, figures)| TaskFigures { task: task.to_string(), ..figures.clone() });
        shown.tasks.extend(named.chain(Some(history.others.clone()).filter(|it| *it != TaskFigures::default())));
        Ok(shown)
    }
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
        assert!(
            (4 * HISTORIES_MAX + 1..5 * HISTORIES_MAX).all(|it| histories.by_name.contains_key(&*format!("q{it}")))
        );
        assert_eq!(Vec::from_iter(histories.by_name["busy"].samples.iter().map(|it| it.sent)), [10; 361]);
    }
}

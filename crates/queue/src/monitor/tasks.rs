//! The figures of one task: its sums, and its last hour by the minute.

use std::collections::VecDeque;

use trine_protocol::limits::TASK_SAMPLE_MS;
use trine_protocol::queue::{TaskFigures, TaskSample, TaskTraffic};

use super::history::KEPT_MS;

#[derive(Clone, Debug, Default)]
pub(super) struct TaskActivity {
    pub(super) figures: TaskFigures,
    /// Its workers acknowledge it whatever its outcome, so only their reports count.
    pub(super) reports_outcome: bool,
    /// The acknowledgements of such workers less their reports, which may come first.
    pub(super) unreported: i64,
    samples: VecDeque<TaskSample>,
}

impl TaskActivity {
    fn sample(&mut self, now_ms: u64) -> &mut TaskSample {
        if self.samples.back().is_none_or(|last| now_ms.saturating_sub(last.at_ms) >= TASK_SAMPLE_MS) {
            self.samples.retain(|sample| sample.at_ms + KEPT_MS >= now_ms);
            let mut sample = TaskSample::default();
            sample.at_ms = now_ms - now_ms % TASK_SAMPLE_MS;
            self.samples.push_back(sample);
        }
        self.samples.back_mut().expect("there is one now")
    }

    pub(super) fn count_wait(&mut self, waited_ms: u64, now_ms: u64) {
        let sample = self.sample(now_ms);
        sample.begun += 1;
        sample.waited_ms += waited_ms;
    }

    pub(super) fn count_attempt(&mut self, is_done: bool, duration_ms: Option<u32>, now_ms: u64) {
        count_attempt(&mut self.figures, is_done, duration_ms);
        let sample = self.sample(now_ms);
        sample.done += u32::from(is_done);
        sample.failed += u32::from(!is_done);
        sample.timed += u32::from(duration_ms.is_some());
        sample.total_ms += u64::from(duration_ms.unwrap_or(0));
    }

    pub(super) fn show(&self, name: &str, now_ms: u64) -> TaskTraffic {
        let mut shown = TaskTraffic::new(name, self.reports_outcome);
        shown.acknowledged = self.unreported.try_into().unwrap_or(0);
        shown.samples.extend(self.samples.iter().filter(|sample| sample.at_ms + KEPT_MS >= now_ms).cloned());
        shown
    }
}

pub(super) fn count_attempt(figures: &mut TaskFigures, is_done: bool, duration_ms: Option<u32>) {
    figures.done += u64::from(is_done);
    figures.failed += u64::from(!is_done);
    if let Some(ms) = duration_ms {
        figures.timed += 1;
        figures.total_ms += u64::from(ms);
        figures.longest_ms = figures.longest_ms.max(ms);
    }
}

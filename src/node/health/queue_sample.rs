//! Chooses the queues, topics and losses that have metrics of their own. The leader of their group does this.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_diagnostics::losses::{self, Impact};
use trine_gateway::paging;
use trine_protocol::queue::{ListLosses, ListTopics, Loss, QueueLine, TopicLine};
use trine_protocol::small_code::{CollectByInsert, SharedSort};
use trine_queue::{Instants, State};
use trine_settings::QueueMetricsArgs;
use trine_telemetry::metrics;

/// The most queues that a leader walks over in an average second. The walk holds up its group.
const WALKED_MAX: u64 = 10_000;
/// How long a loss stays in the metrics. That is long enough for any scraper, and an alert ends soon after its cause.
const LOSS_REPORTED_MS: u64 = 5 * 60_000;

/// Whether the measurement at this time walks over the queues of a group that has so many.
fn is_walk_due(mono_us: u64, queues: u64) -> bool {
    (mono_us / 1_000_000).is_multiple_of(queues.div_ceil(WALKED_MAX).max(1))
}

/// Each list has at most `--queue-metrics-max` items. The default is the sample of a node that does not lead.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueSample {
    queues: Vec<QueueLine>,
    /// The topics among `queues`.
    topics: Vec<TopicLine>,
    losses: Vec<Loss>,
    /// How many more queues have no room.
    pub(crate) left_out: usize,
    /// Counts all queues, in the order of [`losses::KINDS`].
    pub(crate) queues_with_losses: [usize; losses::KINDS.len()],
}

impl QueueSample {
    /// None if the last sample has to do for this second.
    pub(crate) fn of(state: &State, now: Instants, mono_us: u64, chosen: &QueueMetricsArgs) -> Option<Self> {
        let list_losses = ListLosses::new(0, "");
        // Losses outlive their queues, so a group with few queues can have many. It then takes the slowest pace.
        let has_many_losses = state.list_losses(now, &list_losses).more;
        let walked = if has_many_losses { trine_queue::QUEUES_MAX } else { state.queue_count() };
        if !is_walk_due(mono_us, walked as u64) {
            return None;
        }
        let mut sample = Self::default();
        sample.choose_losses(paging::all(&list_losses, |page| state.list_losses(now, page)), chosen);
        if chosen.queue_metrics_max > 0 {
            (sample.queues, sample.left_out) =
                state.busiest(now, &|name| chosen.has(name), chosen.queue_metrics_max as usize);
            let names: BTreeSet<_> = sample.queues.iter().map(|line| &line.queue).collect_by_insert();
            let topics = paging::all(&ListTopics::new(0, ""), |page| state.list_topics(page));
            sample.topics = topics.iter().filter(|line| names.contains(&line.topic)).cloned().collect();
        }
        Some(sample)
    }

    /// Losses are chosen apart from the fullest queues, because a queue that loses all its messages is empty.
    fn choose_losses(&mut self, mut all: Vec<Loss>, chosen: &QueueMetricsArgs) {
        all.retain(|loss| loss.last_ms < LOSS_REPORTED_MS || Impact::of(loss) == Impact::Blocked);
        self.queues_with_losses = losses::KINDS.map(|kind| all.iter().filter(|loss| loss.kind == kind).count());
        all.retain(|loss| chosen.has(&loss.queue));
        // The oldest stay, so that the series of a pending alert does not come and go.
        all.shared_sort_by_key(|loss| (Impact::of(loss) == Impact::Discarded, std::cmp::Reverse(loss.first_ms)));
        all.truncate(chosen.queue_metrics_max as usize);
        self.losses = all;
    }
}

/// The samples of these groups in the Prometheus text format, with only the names that the scraper may see.
pub(crate) fn render(samples: &[(u32, Arc<QueueSample>)], is_shown: &dyn Fn(&str) -> bool) -> String {
    let (mut queues, mut topics, mut losses) = (Vec::new(), Vec::new(), Vec::new());
    for (group, sample) in samples {
        queues.extend(sample.queues.iter().filter(|line| is_shown(&line.queue)).map(|line| (*group, line)));
        topics.extend(sample.topics.iter().filter(|line| is_shown(&line.topic)).map(|line| (*group, line)));
        losses.extend(sample.losses.iter().filter(|loss| is_shown(&loss.queue)).map(|loss| (*group, loss)));
    }
    [metrics::render_queues(&queues), metrics::render_topics(&topics), metrics::render_losses(&losses)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_queues_are_walked_over_less_often() {
        let walks = |queues| (0..60).filter(|second| is_walk_due(second * 1_000_000 + 20_000, queues)).count();
        assert_eq!([0, 10_000, 10_001, 100_000].map(walks), [60, 60, 30, 6]);
    }
}

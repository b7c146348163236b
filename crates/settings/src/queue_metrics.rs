//! The settings that choose the queues with metrics of their own.

use trine_protocol::placement::partition;

use super::prefix;

/// Fourteen series each, so the three groups of a default cluster have 8,400 at most.
const QUEUES_DEFAULT: u32 = 200;
/// A leader copies these queues once a second, and a scrape has a kilobyte for each.
const QUEUES_MAX: i64 = 10_000;

/// Which queues have metrics with their name. The default is none.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct QueueMetricsArgs {
    /// Export per-queue metrics for this queue, or for a prefix such as `mail*`; may be repeated.
    #[arg(
        long = "queue-metrics",
        env = "TRINE_QUEUE_METRICS",
        value_name = "NAME",
        default_value = "*",
        value_parser = prefix::pattern
    )]
    pub queue_patterns: Vec<String>,
    /// Maximum number of queues with per-queue metrics in each group, up to 10,000; the fullest queues are chosen.
    #[arg(
        long,
        env = "TRINE_QUEUE_METRICS_MAX",
        value_name = "COUNT",
        default_value_t = QUEUES_DEFAULT,
        value_parser = clap::value_parser!(u32).range(..=QUEUES_MAX)
    )]
    pub queue_metrics_max: u32,
    /// Serve these metrics at --listen-metrics too, where everybody can read the names of the queues.
    #[arg(long, env = "TRINE_QUEUE_METRICS_PUBLIC")]
    pub queue_metrics_public: bool,
}

impl QueueMetricsArgs {
    /// Whether a pattern has this queue. As in a permission, a name stands for its partitions too.
    pub fn has(&self, queue: &str) -> bool {
        self.queue_patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(start) => queue.starts_with(start),
            None => pattern == queue || partition(queue).is_some_and(|(whole, _)| whole == pattern),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_a_name_with_its_partitions_or_a_start() {
        let queue_patterns = ["mail", "job/*"].map(|text| prefix::pattern(text).unwrap()).to_vec();
        let args = QueueMetricsArgs { queue_patterns, ..QueueMetricsArgs::default() };
        let names = ["mail", "mail#2", "mails", "mail#x", "job/", "job/a", "job"];
        assert_eq!(Vec::from_iter(names.into_iter().filter(|it| args.has(it))), ["mail", "mail#2", "job/", "job/a"]);
        assert!(prefix::pattern("*mail").unwrap_err().contains("before its end"));
    }
}

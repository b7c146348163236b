//! Writes the metrics that have the name of a queue or topic.
//!
//! They bypass the recorder, which cannot drop the series of a queue that is gone, nor leave some out for one scraper.

use std::fmt::Write;

use trine_protocol::placement::partition;
use trine_protocol::queue::{Flow, Loss, QueueLine, QueueTraffic, TopicLine};

use super::table::{MetricKind, TABLE};

/// A metric, the label that its series adds to those of the queue, and its value.
type Series = (&'static str, &'static str, fn(&QueueLine, QueueTraffic) -> f64);

const SERIES: &[Series] = &[
    ("trine_per_queue_messages", ",state=\"ready\"", |line, _| line.ready as f64),
    ("trine_per_queue_messages", ",state=\"delayed\"", |line, _| line.delayed as f64),
    ("trine_per_queue_messages", ",state=\"in_flight\"", |line, _| line.in_flight as f64),
    ("trine_per_queue_messages", ",state=\"dead\"", |line, _| line.dead as f64),
    ("trine_per_queue_retrying", "", |line, _| line.retrying() as f64),
    ("trine_per_queue_failing", "", |line, _| {
        u8::from(line.health.as_ref().is_some_and(|it| it.failing.is_some())).into()
    }),
    ("trine_per_queue_bytes", "", |line, _| line.bytes as f64),
    ("trine_per_queue_oldest_ready_seconds", "", |line, _| line.oldest_ready_ms as f64 / 1_000.0),
    ("trine_per_queue_paused", "", |line, _| u8::from(line.flow == Flow::Paused).into()),
    ("trine_per_queue_sent_total", "", |_, traffic| traffic.sent as f64),
    ("trine_per_queue_delivered_total", "", |_, traffic| traffic.delivered as f64),
    ("trine_per_queue_acknowledged_total", "", |_, traffic| traffic.acknowledged as f64),
    ("trine_per_queue_failed_total", "", |_, traffic| traffic.failed as f64),
    ("trine_per_queue_died_total", "", |_, traffic| traffic.died as f64),
];

/// The metrics of these queues, each with its group, in the Prometheus text format.
pub fn render_queues(queues: &[(u32, &QueueLine)]) -> String {
    let labels: Vec<_> = queues.iter().map(|(group, line)| labels(*group, &line.queue)).collect();
    let mut text = String::new();
    for metric in TABLE.iter().filter(|_| !queues.is_empty()) {
        let name = metric.name;
        for (index, (_, label, value)) in SERIES.iter().filter(|(of, ..)| *of == name).enumerate() {
            if index == 0 {
                let kind = if metric.kind == MetricKind::Counter { "counter" } else { "gauge" };
                writeln!(text, "# HELP {name} {}\n# TYPE {name} {kind}", metric.help).expect("a string grows");
            }
            for ((_, line), labels) in queues.iter().zip(&labels) {
                let value = value(line, line.traffic.unwrap_or_default());
                writeln!(text, "{name}{{{labels}{label}}} {value}").expect("a string grows");
            }
        }
    }
    text
}

/// The same for topics.
pub fn render_topics(topics: &[(u32, &TopicLine)]) -> String {
    let gauge = |name, value: fn(&TopicLine) -> u64| {
        let series = topics
            .iter()
            .map(|(group, line)| (format!("group=\"{group}\",topic=\"{}\"", escaped(&line.topic)), value(line)));
        render_gauge(name, series.collect())
    };
    [
        gauge("trine_per_topic_subscriptions", |line| line.subscriptions.into()),
        gauge("trine_per_topic_blocked", |line| line.blocked.into()),
        gauge("trine_per_topic_backlog", |line| line.backlog),
        gauge("trine_per_topic_backlog_max", |line| line.backlog_max),
    ]
    .concat()
}

/// The same for refusals and losses.
pub fn render_losses(losses: &[(u32, &Loss)]) -> String {
    let series = losses
        .iter()
        .map(|(group, loss)| (format!("{},kind=\"{}\"", labels(*group, &loss.queue), loss.kind), loss.count));
    render_gauge("trine_per_queue_losses", series.collect())
}

/// Writes a gauge of the table from the labels and the value of each series.
fn render_gauge(name: &str, series: Vec<(String, u64)>) -> String {
    if series.is_empty() {
        return String::new();
    }
    let metric = TABLE.iter().find(|metric| metric.name == name).expect("the table has every metric");
    let mut text = format!("# HELP {name} {}\n# TYPE {name} gauge\n", metric.help);
    for (labels, value) in series {
        writeln!(text, "{name}{{{labels}}} {value}").expect("a string grows");
    }
    text
}

fn escaped(label: &str) -> String {
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// A partition has the name of its queue, so that a sum by queue has all its messages.
fn labels(group: u32, name: &str) -> String {
    let (queue, number) = partition(name).map_or((name, String::new()), |(queue, number)| (queue, number.to_string()));
    let queue = escaped(queue);
    format!("group=\"{group}\",queue=\"{queue}\",partition=\"{number}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_inside_its_label() {
        let name = "a\\\"} 1\nb\\";
        let line = QueueLine { queue: format!("{name}#2"), oldest_ready_ms: 1_500, ..QueueLine::default() };
        let text = render_queues(&[(1, &line)]);
        let age = r#"trine_per_queue_oldest_ready_seconds{group="1",queue="a\\\"} 1\nb\\",partition="2"} 1.5"#;
        assert!(text.lines().any(|line| line == age), "{text}");
        assert_eq!(text.lines().filter(|line| !line.starts_with('#')).count(), SERIES.len());
    }
}

//! Writes the metrics that have the name of a queue.
//!
//! They bypass the recorder, which cannot drop the series of a queue that is gone, nor leave some out for one scraper.

use std::fmt::Write;

use trine_protocol::placement::partition;
use trine_protocol::queue::{Flow, QueueLine, QueueTraffic};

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

/// A partition has the name of its queue, so that a sum by queue has all its messages.
fn labels(group: u32, name: &str) -> String {
    let (queue, number) = partition(name).map_or((name, String::new()), |(queue, number)| (queue, number.to_string()));
    let queue = queue.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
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

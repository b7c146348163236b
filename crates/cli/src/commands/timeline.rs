//! `trine cluster timeline`: the last hour of the cluster, a minute in each row.

use trine_http::v1::objects;
use trine_protocol::cluster::{ClusterSample, ShowTimeline};
use trine_protocol::operations::ask;
use trine_text::printable::escaped;

use super::queue::ago;
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, layout};

const MINUTE_MS: u64 = 60_000;

fn row(minute: &[ClusterSample]) -> [String; 8] {
    let sum = |figure: fn(&ClusterSample) -> u64| minute.iter().map(figure).sum::<u64>().to_string();
    let slowest_us = minute.iter().map(|sample| sample.slowest_us).max().unwrap_or(0);
    [
        ago(minute[0].at_ms),
        sum(|sample| sample.sent),
        sum(|sample| sample.acknowledged),
        sum(|sample| sample.failed),
        sum(|sample| sample.queue),
        sum(|sample| sample.lock),
        sum(|sample| sample.cache),
        if slowest_us == 0 { "-".to_owned() } else { format!("{:.1}ms", slowest_us as f64 / 1_000.0) },
    ]
}

pub(super) async fn run(client: &ClientArgs) -> Result<Exit, Failure> {
    let timeline = ask(&client.connect().await?, ShowTimeline::new(0)).await?;
    let minutes = timeline.samples.chunk_by(|one, next| one.at_ms / MINUTE_MS == next.at_ms / MINUTE_MS);
    let heading = ["FROM", "SENT", "ACKNOWLEDGED", "FAILED", "QUEUE CALLS", "LOCK CALLS", "CACHE CALLS", "WORST P99"];
    let events = timeline.events.iter().map(|event| format!("\n{}: {}", ago(event.at_ms), escaped(&event.sentence)));
    let text = layout::headed(heading, minutes.map(row)) + &events.collect::<String>();
    client.answer_lines(text.trim_end(), &objects::timeline(&timeline))
}

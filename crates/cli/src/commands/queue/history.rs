//! `trine queue finished` and `traffic`.

use clap::Subcommand;
use trine_http::v1::objects;
use trine_protocol::operations;
use trine_protocol::queue::{FinishedJob, TaskFigures, TrafficSample};
use trine_runtime::clock;

use super::admin::warn_if_missing;
use crate::terminal::client::ClientArgs;
use crate::terminal::human::span;
use crate::terminal::{Exit, Failure, layout};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(in crate::commands) enum HistoryCommand {
    /// Shows the last jobs that have died or left a queue, newest first, and figures for each task.
    Finished {
        queue: String,
        /// Most jobs to show, up to 100.
        #[arg(long, default_value_t = 20)]
        count: usize,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Shows the traffic of a queue in the last hour, in steps of ten seconds.
    Traffic {
        queue: String,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// The time since a wall-clock time, where 0 means unknown.
pub(in crate::commands) fn ago(wall_ms: u64) -> String {
    if wall_ms == 0 { "at an unknown time".to_owned() } else { span(clock::wall_ms().saturating_sub(wall_ms)) + " ago" }
}

pub(super) fn id_text(id: u64, partition: Option<u32>) -> String {
    partition.map_or_else(|| id.to_string(), |number| format!("{id}#{number}"))
}

pub(in crate::commands) fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

fn job_row((job, partition, reported): &(FinishedJob, Option<u32>, Option<String>)) -> [String; 7] {
    let (id, outcome) = (id_text(job.id, *partition), reported.as_deref().unwrap_or(job.outcome.name()).to_owned());
    let duration = or_dash(&job.duration_ms.map(|ms| span(ms.into())).unwrap_or_default());
    [id, outcome, job.attempts.to_string(), duration, span(job.age_ms), ago(job.ended_ms), or_dash(&job.task)]
}

fn task_row((figures, acknowledged): &(TaskFigures, u64)) -> [String; 6] {
    let [done, failed, dead] = [figures.done, figures.failed, figures.dead].map(|count| count.to_string());
    let done = if *acknowledged == 0 { done } else { format!("{done} (and {acknowledged} acknowledged)") };
    let times = [figures.mean_ms(), figures.mean_ms().map(|_| figures.longest_ms.into())];
    let [mean, longest] = times.map(|ms| or_dash(&ms.map(span).unwrap_or_default()));
    [or_dash(&figures.task), done, failed, dead, mean, longest]
}

fn sample_row(TrafficSample { at_ms, sent, acknowledged, failed }: &TrafficSample) -> [String; 4] {
    [ago(*at_ms), sent.to_string(), acknowledged.to_string(), failed.to_string()]
}

impl HistoryCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let (Self::Finished { queue, client, .. } | Self::Traffic { queue, client }) = &self;
        let connected = client.connect().await?;
        let Self::Finished { count, .. } = self else {
            let history = operations::history(&connected, queue, false).await?;
            if history.since_ms == history.now_ms {
                warn_if_missing(&connected, queue).await;
            }
            let table =
                layout::headed(["FROM", "SENT", "ACKNOWLEDGED", "FAILED"], history.samples.iter().map(sample_row));
            return client.answer_lines(table.trim_end(), &objects::traffic(&history));
        };
        let mut history = operations::finished(&connected, queue).await?;
        if history.since_ms == history.now_ms {
            warn_if_missing(&connected, queue).await;
        }
        history.jobs.truncate(count);
        let jobs = ["ID", "OUTCOME", "ATTEMPTS", "TOOK", "IN ALL", "ENDED", "TASK"];
        let jobs = layout::headed(jobs, history.jobs.iter().map(job_row));
        let tasks = ["TASK", "DONE", "FAILED ATTEMPTS", "DEAD", "MEAN", "LONGEST"];
        let tasks = layout::headed(tasks, history.tasks.iter().map(task_row));
        client.answer_lines(
            format!("{jobs}\n{tasks}counted since {}", ago(history.since_ms)),
            &objects::finished(&history),
        )
    }
}

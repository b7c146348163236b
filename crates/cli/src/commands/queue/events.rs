//! `trine queue follow` and `emit`: the stream of a job.

use clap::Subcommand;
use serde_json::json;
use trine_http::v1::objects::value_on_one_line;
use trine_protocol::operations::{EventReader, ask};
use trine_protocol::queue::{EmitEvents, EventsRead, JobEvent, NewEvent, QueueReceipt, WhichJob};
use trine_text::printable::{escaped, escaped_json};

use super::jobs::{Id, exit_by_state, id, json_text};
use super::messages::read_receipt;
use crate::terminal::client::{ClientArgs, value_or_input};
use crate::terminal::{Exit, Failure, no_reader, print_data};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(in crate::commands) enum EventsCommand {
    /// Prints the events of a job as they come, until it ends: offset, step and value.
    ///
    /// In place of a value, `restart` says that the step runs again, so that its earlier events are void, and `missed`
    /// counts events that are no longer stored.
    ///
    /// The exit code is 0 if the job is done; 3 if it is unknown; and 4 if it is dead, cancelled, replaced or removed.
    Follow {
        queue: String,
        /// The id that `push` printed; with its partition if the queue has several, as in 21#1.
        #[arg(value_parser = id)]
        id: Id,
        /// Start after the event with this offset.
        #[arg(long, value_name = "OFFSET", default_value_t = 0)]
        after: u64,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Appends an event to the stream of a delivery's job, which `follow` prints.
    Emit {
        queue: String,
        /// The receipt that `pull` printed.
        receipt: String,
        /// The event's value as JSON; by default all of standard input.
        value: Option<String>,
        /// The part of the job that emits it. If a later attempt emits under the same name, readers get a restart.
        #[arg(long, value_name = "NAME")]
        step: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
}

impl EventsCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Follow { queue, id, after, client } => tokio::select! {
                ended = follow(&client, id.with_partition(&queue), id.0, after) => ended,
                () = no_reader() => Ok(Exit::Done),
            },
            Self::Emit { queue, receipt, value, step, client } => {
                let QueueReceipt { queue, receipt } = read_receipt(&queue, &receipt)?;
                let value = String::from_utf8(value_or_input(value)?.into()).map_err(|_| "it is not UTF-8".to_owned());
                let value = value.and_then(|text| json_text(text.trim_ascii()));
                let value = value.map_err(|why| Failure::usage(format!("invalid value of the event: {why}")))?;
                let emit = EmitEvents::new(&queue, receipt, vec![NewEvent { step: step.unwrap_or_default(), value }]);
                let offset = ask(&client.connect().await?, emit).await?.offset;
                let json = json!({ "status": "emitted", "queue": queue, "id": receipt.id, "offset": offset });
                client.answer(format!("emitted {offset}"), &json)
            }
        }
    }
}

async fn follow(client: &ClientArgs, queue: String, id: u64, mut after: u64) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let mut reader = EventReader::new(queue, id, after);
    while let Some(page) = reader.next_page(&connected).await? {
        let lines = if client.json { json_lines(&page, after) } else { text_lines(&page, after) };
        if !print_data(lines.as_bytes(), client.json)? {
            break;
        }
        if page.ended {
            return exit_by_state(&WhichJob::Id(id), page.state, &page.summary);
        }
        after = page.after;
    }
    Ok(Exit::Done)
}

/// The lines of a page that follows the offset `after`.
fn text_lines(page: &EventsRead, after: u64) -> String {
    let missed = (page.missed > 0).then(|| format!("{}\t\tmissed {}\n", after + page.missed, page.missed));
    let events = page.events.iter().map(|JobEvent { offset, step, value, restart }| {
        let value = if *restart { "restart".to_owned() } else { value_on_one_line(value) };
        format!("{offset}\t{}\t{value}\n", escaped(step))
    });
    missed.into_iter().chain(events).collect()
}

/// The same with `--json`.
fn json_lines(page: &EventsRead, after: u64) -> String {
    let missed = json!({ "offset": after + page.missed, "kind": "missed", "count": page.missed });
    let mut lines = Vec::from_iter((page.missed > 0).then(|| missed.to_string()));
    for JobEvent { offset, step, value, restart } in &page.events {
        lines.push(match restart {
            true => json!({ "offset": offset, "kind": "restart", "step": step }).to_string(),
            // A `Value` would round large numbers.
            false => {
                let (step, value) = (json!(step), value_on_one_line(value));
                format!(r#"{{"offset":{offset},"kind":"value","step":{step},"value":{value}}}"#)
            }
        });
    }
    if page.ended {
        let end = json!({ "offset": page.after, "kind": "end", "state": page.state.name(), "summary": page.summary });
        lines.push(end.to_string());
    }
    lines.iter().map(|line| escaped_json(line) + "\n").collect()
}

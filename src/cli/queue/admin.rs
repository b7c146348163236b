//! Commands that change a whole queue: undeclare, pause, drain, purge and redrive.

use clap::{Args, ValueEnum};
use serde_json::json;
use trine_protocol::Error;
use trine_protocol::client::Client;
use trine_protocol::limits::REDRIVE_MAX;
use trine_protocol::queue::{DeadReason, Flow, MessageState, Redrive, RedriveFilter, Redriven};

use crate::cli::client::ClientArgs;
use crate::cli::{Exit, Failure};

use super::partitions;

pub(super) async fn undeclare(client: &ClientArgs, queue: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let shown = connected.show_queue(queue).await;
    let parts = partitions::of_managed(&connected, queue, &shown).await?;
    partitions::check_empty(&connected, &parts).await?;
    // The queue itself comes last, so that a repeated command still finds its partitions.
    for part in parts {
        connected.undeclare(part).await?;
    }
    if !connected.undeclare(queue).await?.was_declared {
        return Err(Failure::new(Exit::Nothing, format!("queue '{queue}' is not declared")));
    }
    client.answer("undeclared", &json!({ "status": "undeclared", "queue": queue }))
}

pub(super) async fn pause(client: &ClientArgs, queue: &str, off: bool) -> Result<Exit, Failure> {
    set_flow(client, queue, if off { Flow::Open } else { Flow::Paused }).await
}

pub(super) async fn drain(client: &ClientArgs, queue: &str, off: bool) -> Result<Exit, Failure> {
    set_flow(client, queue, if off { Flow::Open } else { Flow::Draining }).await
}

async fn set_flow(client: &ClientArgs, queue: &str, flow: Flow) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let shown = connected.show_queue(queue).await;
    for part in partitions::of_managed(&connected, queue, &shown).await? {
        connected.set_flow(part, flow).await?;
    }
    connected.set_flow(queue, flow).await?;
    let name = super::queries::flow_name(flow);
    client.answer(name, &json!({ "status": name, "queue": queue }))
}

pub(super) async fn purge(
    client: &ClientArgs,
    queue: &str,
    state: Option<MessageState>,
    accept_loss: bool,
) -> Result<Exit, Failure> {
    if !accept_loss {
        let line = "this deletes the messages for good: repeat the command with --accept-loss to confirm";
        return Err(Failure::new(Exit::Usage, line));
    }
    let connected = client.connect().await?;
    let answer = purge_one(&connected, queue, state).await;
    let all = match partitions::refused(&answer) {
        None => answer?,
        Some(count) => {
            let mut all = 0;
            for part in partitions::names(queue, count) {
                all += purge_one(&connected, &part, state).await?;
            }
            all
        }
    };
    client.answer(format!("purged {all}"), &json!({ "status": "purged", "queue": queue, "messages": all }))
}

/// Purges a queue without partitions, or one partition, and returns the number of messages.
async fn purge_one(client: &Client, queue: &str, state: Option<MessageState>) -> Result<u64, Error> {
    let mut all = 0;
    loop {
        let purged = client.purge(queue, state).await?;
        all += u64::from(purged.messages);
        if !purged.more {
            return Ok(all);
        }
    }
}

/// Redrives a queue, or one of its partitions after another.
async fn redrive_all(client: &Client, redrive: Redrive) -> Result<Redriven, Error> {
    let answer = client.redrive(redrive.clone()).await;
    // Two partitions may have the same id.
    let by_id = redrive.filter.as_ref().is_some_and(|filter| !filter.ids.is_empty());
    let Some(count) = partitions::refused(&answer).filter(|_| !by_id) else { return answer };
    let mut all = Redriven { messages: 0, more: false };
    for queue in partitions::names(&redrive.queue, count) {
        let count_max = redrive.count_max.saturating_sub(all.messages);
        all.more |= count_max == 0;
        if all.more {
            break;
        }
        let part = client.redrive(Redrive { queue, count_max, ..redrive.clone() }).await?;
        all = Redriven { messages: all.messages + part.messages, more: part.more };
    }
    Ok(all)
}

/// Why a message is dead.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Reason {
    MaxDeliveries,
    Rejected,
    Expired,
    TooOld,
}

/// Which dead messages to redrive, and how fast.
#[derive(Debug, Args)]
pub(in crate::cli) struct RedriveArgs {
    queue: String,
    /// Only messages that are dead for this reason.
    #[arg(long, value_enum)]
    reason: Option<Reason>,
    /// Only messages with this key.
    #[arg(long, default_value = "")]
    key: String,
    /// Only messages of this tenant.
    #[arg(long, default_value = "")]
    tenant: String,
    /// Only the message with this id; may be repeated.
    #[arg(long = "id")]
    ids: Vec<u64>,
    /// Most messages to redrive.
    #[arg(long, default_value_t = REDRIVE_MAX, value_parser = clap::value_parser!(u32).range(1..=i64::from(REDRIVE_MAX)))]
    count: u32,
    /// Messages per second; 0 for all at once.
    #[arg(long, default_value_t = 0)]
    per_second: u32,
    #[command(flatten)]
    client: ClientArgs,
}

impl RedriveArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, reason, key, tenant, ids, count, per_second, client } = self;
        let reason = reason.map(|reason| match reason {
            Reason::MaxDeliveries => DeadReason::MaxDeliveries,
            Reason::Rejected => DeadReason::Rejected,
            Reason::Expired => DeadReason::Expired,
            Reason::TooOld => DeadReason::TooOld,
        });
        let filter = RedriveFilter { reason, key, tenant, ids };
        let filter = (filter != RedriveFilter::default()).then_some(filter);
        let redrive = Redrive { queue: queue.clone(), filter, count_max: count, per_second };
        let redriven = redrive_all(&client.connect().await?, redrive).await?;
        let more = if redriven.more { ", and there are more" } else { "" };
        client.answer(
            format!("redriven {}{more}", redriven.messages),
            &json!({ "status": "redriven", "queue": queue, "messages": redriven.messages, "more": redriven.more }),
        )
    }
}

//! Commands that change a whole queue: undeclare, rm, pause, drain, purge and redrive.

use clap::Args;
use clap::builder::NonEmptyStringValueParser as NonEmpty;
use serde_json::json;
use trine_common::text::missing;
use trine_common::text::printable::escaped;
use trine_protocol::client::Client;
use trine_protocol::limits::REDRIVE_MAX;
use trine_protocol::operations::{self, Deleted};
use trine_protocol::queue::{DeadReason, Flow, MessageState, Redrive, RedriveFilter};
use trine_protocol::words::counted;

use crate::terminal::client::{ClientArgs, one_of};
use crate::terminal::{Exit, Failure, print_error, prompt};

/// The failure for a queue that does not exist.
pub(super) async fn no_queue(connected: &Client, queue: &str) -> Failure {
    Failure::new(Exit::Nothing, missing::no_queue(connected, connected.ring().groups(), queue).await)
}

/// Says so if the queue does not exist. That is no failure: a script may pause a queue before its first message, and an
/// undeclared queue ends with its last one.
pub(super) async fn warn_if_missing(connected: &Client, queue: &str) {
    if let Some(warning) = missing::if_no_queue(connected, connected.ring().groups(), queue).await {
        print_error(&warning);
    }
}

/// Asks whether the messages of a queue may be deleted, unless it has none.
async fn confirm_removal(connected: &Client, queue: &str) -> Result<(), Failure> {
    let messages = match operations::show(connected, queue).await {
        Ok(shown) => {
            let count = shown.line.ready + shown.line.delayed + shown.line.in_flight + shown.line.dead;
            if count == 0 {
                return Ok(());
            }
            counted(count, "message", "messages")
        }
        // An identity may have the permission to delete a queue, but not to inspect it.
        Err(_) => "messages".to_owned(),
    };
    if prompt::confirm(&format!("Delete the queue '{}' and its {messages}?", escaped(queue))).await {
        return Ok(());
    }
    Err(Failure::refused("nothing was deleted"))
}

pub(super) async fn remove(client: &ClientArgs, queue: &str, accept_loss: bool) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    if !accept_loss && !client.json && prompt::can_ask() {
        confirm_removal(&connected, queue).await?;
    }
    let Deleted { existed, progress } = connected.delete_queue(queue).await?;
    if !existed {
        return Err(no_queue(&connected, queue).await);
    }
    let messages = progress.messages;
    if progress.more {
        let line = format!(
            "{messages} messages are deleted, but new ones keep the partitions of '{queue}': stop its producers, and repeat the command"
        );
        return Err(Failure::new(Exit::Incomplete, line));
    }
    // Warns of schedules that still send to the queue, if this client may list them.
    let schedules = connected.schedules(queue).await.unwrap_or_default();
    for line in schedules.iter().filter(|line| line.queue == queue && !line.paused) {
        print_error(&format!("the schedule '{}' still sends to this queue", line.schedule));
    }
    let json = json!({ "status": "deleted", "queue": queue, "messages": messages });
    client.answer(format!("deleted {queue} with {}", counted(messages, "message", "messages")), &json)
}

pub(super) async fn undeclare(client: &ClientArgs, queue: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    if !operations::undeclare(&connected, queue).await? {
        let missing = missing::if_no_queue(&connected, connected.ring().groups(), queue).await;
        let more = missing.map(|sentence| format!(": {sentence}")).unwrap_or_default();
        return Err(Failure::new(Exit::Nothing, format!("queue '{queue}' is not declared{more}")));
    }
    client.answer("undeclared", &json!({ "status": "undeclared", "queue": queue }))
}

pub(super) async fn set_flow(client: &ClientArgs, queue: &str, flow: Flow) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    warn_if_missing(&connected, queue).await;
    operations::set_flow(&connected, queue, flow).await?;
    let name = super::queries::flow_name(flow);
    client.answer(name, &json!({ "status": name, "queue": queue }))
}

pub(super) async fn purge(client: &ClientArgs, queue: &str, state: Option<MessageState>) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let all = operations::purge(&connected, queue, state, &|| true).await?.messages;
    if all == 0 {
        warn_if_missing(&connected, queue).await;
    }
    client.answer(format!("purged {all}"), &json!({ "status": "purged", "queue": queue, "messages": all }))
}

fn reasons() -> [(&'static str, DeadReason); 4] {
    let all = [DeadReason::MaxDeliveries, DeadReason::Rejected, DeadReason::Expired, DeadReason::TooOld];
    all.map(|reason| (super::queries::reason_name(reason), reason))
}

/// Which dead messages to redrive, and how fast. An empty text is refused, because an unset variable would select all.
#[derive(Debug, Args)]
pub(crate) struct RedriveArgs {
    queue: String,
    /// Only messages that are dead for this reason.
    #[arg(long, value_parser = one_of(&reasons()))]
    reason: Option<DeadReason>,
    /// Only messages with this key.
    #[arg(long, value_parser = NonEmpty::new())]
    key: Option<String>,
    /// Only messages of this tenant.
    #[arg(long, value_parser = NonEmpty::new())]
    tenant: Option<String>,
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
        let filter = RedriveFilter { reason, key: key.unwrap_or_default(), tenant: tenant.unwrap_or_default(), ids };
        let filter = (filter != RedriveFilter::default()).then_some(filter);
        let redrive = Redrive { queue: queue.clone(), filter, count_max: count, per_second };
        let connected = client.connect().await?;
        let redriven = operations::redrive(&connected, &redrive).await?;
        if redriven.messages == 0 {
            warn_if_missing(&connected, &queue).await;
        }
        // Warns of messages that stay dead after a complete redrive, if this client may inspect the queue.
        if redrive.filter.is_none()
            && !redriven.more
            && let Ok(shown) = operations::show(&connected, &queue).await
            && shown.line.dead > 0
        {
            let dead = shown.line.dead;
            let why = "a job stays dead while another one holds its unique key, as does a join that has lost a member. \
                       A job that a newer edit has outdated needs --id";
            print_error(&format!("{dead} still dead: {why}"));
        }
        let more = if redriven.more { ", and there are more" } else { "" };
        let json =
            json!({ "status": "redriven", "queue": queue, "messages": redriven.messages, "more": redriven.more });
        client.answer(format!("redriven {}{more}", redriven.messages), &json)
    }
}

//! Commands that change a whole queue: undeclare, rm, pause, drain, purge and redrive.

use clap::Args;
use clap::builder::NonEmptyStringValueParser as NonEmpty;
use serde_json::json;
use trine_protocol::ErrorCode;
use trine_protocol::client::Client;
use trine_protocol::error::Outcome;
use trine_protocol::limits::REDRIVE_MAX;
use trine_protocol::operations::{self, Deleted};
use trine_protocol::queue::{CancelMove, DeadReason, Flow, MessageState, Redrive, RedriveFilter};
use trine_protocol::words::counted;
use trine_text::printable::escaped;
use trine_text::{feeds, missing};

use crate::commands::consent::{Consent, Deletion, delete_without_loss, messages_in, messages_text};
use crate::terminal::client::{ClientArgs, one_of};
use crate::terminal::{Exit, Failure, print_error};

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

/// Prints a warning about what is on its way to a queue, if there is one.
pub(super) fn warn(warning: Option<String>) {
    if let Some(warning) = warning {
        print_error(&warning);
    }
}

/// Refuses a topic, which looks like an empty queue, and whose subscriptions would go with it.
async fn check_is_no_topic(connected: &Client, queue: &str) -> Result<(), Failure> {
    let is_topic = match operations::probe(connected.show_topic(queue)).await {
        Ok(_) => true,
        // An identity may manage a queue that it cannot look at. No move has the number 0, so this changes
        // nothing, and only a topic finds it invalid.
        Err(error) if error.code == ErrorCode::Forbidden => {
            match connected.call(CancelMove { queue: queue.to_owned(), task: 0 }).await {
                Err(error) if error.code.outcome() != Outcome::Refused => return Err(error.into()),
                probe => probe.is_err_and(|error| error.code == ErrorCode::InvalidArgument && error.reason().is_none()),
            }
        }
        Err(error) if error.code.outcome() == Outcome::Refused => false,
        Err(error) => return Err(error.into()),
    };
    if is_topic {
        return Err(Failure::refused(format!(
            "'{queue}' is a topic, and its subscriptions would end with it: if you mean that, use `trine topic rm`"
        )));
    }
    Ok(())
}

/// The deletion of a queue, which drops its messages.
async fn deletion(connected: &Client, queue: &str, is_fed: bool) -> Result<Deletion, Failure> {
    let messages = messages_in(connected, queue).await?;
    let question = format!("Delete the queue '{}' and its {}?", escaped(queue), messages_text(messages));
    Ok(Deletion { question, messages, is_in_use: is_fed })
}

pub(super) async fn remove(client: &ClientArgs, queue: &str, accept_loss: bool) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    check_is_no_topic(&connected, queue).await?;
    let fed = feeds::of_removal(&connected, connected.ring().groups(), queue).await;
    warn(fed.clone());
    let consent = match accept_loss {
        true => Consent::ToLoss,
        false => deletion(&connected, queue, fed.is_some()).await?.ask(client).await?,
    };
    let had_history = operations::has_history(&connected, queue).await;
    let Deleted { existed, progress } = match consent {
        Consent::ToLoss => connected.delete_queue(queue).await?,
        Consent::ToNoLoss => delete_without_loss(&connected, queue).await?,
    };
    if !progress.more && had_history != Some(false) {
        operations::erase_queue(&connected, connected.ring().groups(), queue).await?;
    }
    if !existed && had_history != Some(true) {
        return Err(no_queue(&connected, queue).await);
    }
    let messages = progress.messages;
    if progress.more {
        let line = format!(
            "{messages} messages are deleted, but new ones keep the partitions of '{queue}': stop its producers, and repeat the command"
        );
        return Err(Failure::new(Exit::Incomplete, line));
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
    warn(feeds::of_removal(&connected, connected.ring().groups(), queue).await);
    client.answer("undeclared", &json!({ "status": "undeclared", "queue": queue }))
}

pub(super) async fn set_flow(client: &ClientArgs, queue: &str, flow: Flow) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    warn_if_missing(&connected, queue).await;
    operations::set_flow(&connected, queue, flow).await?;
    warn(feeds::of_flow(&connected, connected.ring().groups(), queue, flow).await);
    let name = super::queries::flow_name(flow);
    client.answer(name, &json!({ "status": name, "queue": queue }))
}

pub(super) async fn purge(client: &ClientArgs, queue: &str, state: Option<MessageState>) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    warn(feeds::of_emptying(&connected, connected.ring().groups(), queue).await);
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

// Which dead messages to redrive, and how fast. An empty text is refused, because an unset variable would select all.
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
            && let Ok(shown) = operations::probe(operations::show(&connected, &queue)).await
            && shown.line.dead > 0
        {
            let dead = shown.line.dead;
            let why = "a job stays dead while another one holds its unique key, as does a join that has lost a member. \
                       A job that a newer edit has outdated needs --id, as does one whose caller has gone on without it";
            print_error(&format!("{dead} still dead: {why}"));
        }
        let more = if redriven.more { ", and there are more" } else { "" };
        let json =
            json!({ "status": "redriven", "queue": queue, "messages": redriven.messages, "more": redriven.more });
        client.answer(format!("redriven {}{more}", redriven.messages), &json)
    }
}

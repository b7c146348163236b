//! `trine queue`: sends and receives messages, and manages queues.
//!
//! Each command is an adapter of [`trine_protocol::operations`]: it parses arguments and prints the result.
//!
//! The arguments are here. `push` is in `messages` and `push_lines`, `pull` in `pull`, `declare` and `set` in `policy`,
//! attributes and moves in `profile`, other commands that change a whole queue in `admin`, those on one job in `jobs`,
//! a job's stream in `events`, those with criteria in `search`, the past in `history`, and other commands that only read
//! in `queries`, with their forms for a terminal in `screen`. Receipts look the same as in REST, so a message that was
//! received here can be acknowledged there, and the other way round.

mod admin;
mod children;
mod events;
mod flags;
pub(super) mod history;
pub(super) mod jobs;
mod messages;
mod policy;
mod profile;
mod pull;
mod push_lines;
mod queries;
mod screen;
mod search;
mod settings;

use bytes::Bytes;
use clap::Subcommand;
use serde_json::json;
use trine_protocol::limits::{BATCH_MAX, PRIORITY_MAX, TTL_MS_MAX, WAIT_MS_MAX};
use trine_protocol::lock::IfToken;
use trine_protocol::operations::{Cursor, Queue, RESULT_MS_DEFAULT};
use trine_protocol::queue::{
    AckWhich, Dequeue, Enqueue, EnqueueOptions, Flow, Header, MessageState, QueueReceipt, Receipt, SearchState, Submit,
};
use trine_text::duration;

use super::delivery::{self, IfDelivery};
use crate::terminal::client::{ClientArgs, one_of, value_or_input};
use crate::terminal::{Exit, Failure, lines};
pub(super) use history::ago;
pub(super) use jobs::{sent_id, sent_json};
use messages::read_receipt;
use search::Chosen;

/// How long a `peek` may take if it has to search.
const PEEK_WITHIN_MS: u64 = 10_000;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum QueueCommand {
    /// Sends a message to a queue and prints its id, or sends each line of a file.
    #[command(visible_alias = "send")]
    Push(Box<PushArgs>),
    /// Receives messages and prints the receipt and the text of each; exit code 3 if none is ready.
    #[command(visible_alias = "receive")]
    Pull {
        queue: String,
        /// Most messages to receive. More than 256 need --ack.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
        count: u64,
        /// Receive messages until none is ready, or with --wait until none has come for that long. Needs --ack.
        #[arg(long, conflicts_with = "count")]
        all: bool,
        #[command(flatten)]
        visibility: Visibility,
        /// Milliseconds to wait if no message is ready.
        #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=i64::from(WAIT_MS_MAX)))]
        wait_ms: u32,
        /// The same with a unit, such as 20s.
        #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(0..=WAIT_MS_MAX.into()), conflicts_with = "wait_ms")]
        wait: Option<u32>,
        /// Name of this consumer, which `explain` and `peek` show. Give each process its own.
        #[arg(long, default_value = "")]
        consumer: String,
        /// Acknowledge each message once it is read, and print no receipts. Unread messages, as in `| head -n 1`, go
        /// back to the queue.
        #[arg(long)]
        ack: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Returns a message to its queue, to be delivered again.
    Nack {
        queue: String,
        /// The receipt that `pull` printed.
        receipt: String,
        /// Milliseconds before the next delivery; by default, the back-off of the queue.
        #[arg(long, conflicts_with = "reject")]
        delay_ms: Option<u32>,
        /// The same delay with a unit, such as 30s or 5m.
        #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(0..=u32::MAX.into()), conflicts_with_all = ["delay_ms", "reject"])]
        delay: Option<u32>,
        /// Reason, for the history of the message.
        #[arg(long, default_value = "")]
        reason: String,
        /// Make the message dead instead, because no consumer can process it.
        #[arg(long)]
        reject: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Restarts the visibility timeout of a delivery.
    Extend {
        queue: String,
        /// The receipt that `pull` printed.
        receipt: String,
        #[command(flatten)]
        visibility: Visibility,
        #[command(flatten)]
        client: ClientArgs,
    },
    #[command(flatten)]
    Job(jobs::JobCommand),
    #[command(flatten)]
    Events(events::EventsCommand),
    /// Lists all queues.
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Shows the message counts, the policy, the attributes and the moves of a queue.
    Show {
        queue: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Shows messages without receiving them.
    Peek {
        queue: String,
        /// State of the messages to show. With `scheduled` or `retrying`, the output is that of `search`.
        #[arg(long, value_parser = one_of(&search::STATES), default_value = "ready")]
        state: SearchState,
        /// Most messages to show.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=i64::from(BATCH_MAX)))]
        count: u32,
        /// Start after the message with this id.
        #[arg(long, default_value_t = 0)]
        after: u64,
        #[command(flatten)]
        client: ClientArgs,
    },
    #[command(flatten)]
    Search(Box<search::SearchCommand>),
    #[command(flatten)]
    History(history::HistoryCommand),
    /// Explains why a queue, a message or a consumer makes no progress.
    Explain {
        queue: String,
        /// Explain the message with this id.
        #[arg(long, conflicts_with = "consumer")]
        message: Option<u64>,
        /// Explain this consumer.
        #[arg(long)]
        consumer: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Declares a queue with a policy, or replaces the policy and prints which settings changed on standard error.
    ///
    /// The rate, the burst, the in-flight limit and --dead-max-age stay unless you name them.
    Declare(Box<policy::DeclareArgs>),
    /// Changes the named settings of a queue's policy and prints them on standard error. The others stay.
    ///
    /// With --partitions, the command reads the policy and declares it again. If another
    /// client changes the policy in between, that change is lost.
    Set(Box<policy::SetArgs>),
    /// Removes the policy of a queue. Its messages stay; a queue with partitions has to be empty.
    Undeclare {
        queue: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Deletes a queue for good: its messages, policy, partitions and deduplication ids. Its schedules stay.
    ///
    /// If the queue has messages, the command asks first on a terminal, and needs --accept-loss in a script or with
    /// --json.
    Rm {
        queue: String,
        /// Confirm that the messages are lost.
        #[arg(long, aliases = ["force", "yes"], short = 'y')]
        accept_loss: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Stops deliveries from a queue.
    Pause {
        queue: String,
        /// Resume deliveries instead.
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Stops accepting new messages into a queue, while consumers empty it.
    Drain {
        queue: String,
        /// Accept messages again instead.
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Makes dead messages ready for delivery again.
    Redrive(admin::RedriveArgs),
    /// Starts to move the ready messages of a declared queue to another one, and prints the id of the move.
    ///
    /// The cluster does the work by itself; `show` tells how far it is. Each message arrives exactly once, even
    /// after a crash.
    Move(profile::MoveArgs),
    /// Deletes the messages of a queue.
    Purge {
        queue: String,
        /// Delete only messages in this state. With `scheduled` or `retrying`, this is the same as `remove`.
        #[arg(long, value_parser = one_of(&search::STATES))]
        state: Option<SearchState>,
        /// Confirm that the messages are lost.
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Acknowledges a delivery, so that the message is not delivered again.
    #[command(
        group = clap::ArgGroup::new("which").required(true).args(["receipt", "message"]),
        override_usage = "trine queue ack [OPTIONS] <QUEUE> <RECEIPT>\n       trine queue ack [OPTIONS] <QUEUE> --message <MESSAGE>"
    )]
    Ack {
        queue: String,
        /// The receipt that `pull` printed.
        receipt: Option<String>,
        /// Instead of a receipt: acknowledge the oldest delivery with this text, or with that on standard input for
        /// `-`.
        #[arg(long)]
        message: Option<String>,
        /// Store this as the job's result in the same step, or for `-` what is piped in. Python reads it as JSON.
        #[arg(long, conflicts_with = "message")]
        result: Option<String>,
        /// How long the result stays; by default an hour, 0 for ever.
        #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(0..=TTL_MS_MAX), requires = "result")]
        keep: Option<u64>,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct PushArgs {
    queue: String,
    /// The message; by default, or if it is `-` and something is piped in, all of standard input. With --lines, the
    /// file to read instead of standard input.
    message: Option<String>,
    /// Send each line that is not blank as a message, in order, and print how many were sent.
    #[arg(long, conflicts_with_all = ["unique", "replace", "again", "latest"])]
    lines: bool,
    /// Begin with the line of this number, to resume after a failure.
    #[arg(long, value_name = "NUMBER", requires = "lines", value_parser = clap::value_parser!(u64).range(1..))]
    from_line: Option<u64>,
    /// Send only if this grant of a lock is still valid.
    #[arg(long, value_name = "LOCK:TOKEN", value_parser = super::lock::if_token)]
    if_token: Option<IfToken>,
    #[command(flatten)]
    if_delivery: IfDelivery,
    /// Send only if the queue is declared; otherwise the exit code is 3.
    #[arg(long)]
    if_declared: bool,
    /// A header, which `pull --json` and `peek --json` show; may be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = delivery::header)]
    headers: Vec<Header>,
    #[command(flatten)]
    options: PushOptions,
    /// Deduplication id; a second message with the same id is dropped. With --lines, each line gets an id of its own
    /// from this one, its number and its text.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    dedup_id: Option<String>,
    #[command(flatten)]
    job: jobs::JobOptions,
    #[command(flatten)]
    client: ClientArgs,
}

impl PushArgs {
    async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, message, if_token, if_declared, headers, client, .. } = self;
        let options = self.options.to_wire(self.dedup_id.unwrap_or_default());
        let job = self.job.job(Enqueue { queue, body: Bytes::new(), if_token, options }, headers);
        let mut job = Submit { if_delivery: self.if_delivery.if_delivery, ..job };
        if self.lines {
            let input = lines::open(message.as_deref())?;
            return push_lines::run(job, if_declared, input, self.from_line.unwrap_or(1), &client).await;
        }
        job.enqueue.body = value_or_input(message)?;
        messages::push(job, if_declared, &client).await
    }
}

// How long a delivery is hidden from other consumers.
#[derive(Debug, clap::Args)]
pub(super) struct Visibility {
    /// Milliseconds before a message that is not acknowledged is delivered again [default: 30000, unless the queue has
    /// a timeout of its own]
    // Nodes read 0 as "that of the queue".
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    visibility_ms: u32,
    /// The same with a unit, such as 30s or 5m.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(0..=u32::MAX.into()), conflicts_with = "visibility_ms")]
    visibility: Option<u32>,
}

impl Visibility {
    fn ms(&self) -> u32 {
        self.visibility.unwrap_or(self.visibility_ms)
    }
}

// Optional properties of a message.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct PushOptions {
    /// Priority; messages with a higher one are delivered first.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=i64::from(PRIORITY_MAX)))]
    priority: u8,
    /// Ordering key; messages with the same key are delivered in order, one at a time.
    #[arg(long, default_value = "")]
    key: String,
    /// Tenant of the message, for queues that share deliveries fairly.
    #[arg(long, default_value = "")]
    tenant: String,
    /// Milliseconds before the message can be delivered.
    #[arg(long, default_value_t = 0)]
    delay_ms: u64,
    /// The same with a unit, such as 30s or 1h30m.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds, conflicts_with = "delay_ms")]
    delay: Option<u64>,
    /// Milliseconds until the message expires if it is not delivered; 0 for never.
    #[arg(long, default_value_t = 0)]
    ttl_ms: u64,
    /// The same with a unit, such as 30s or 1h30m.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds, conflicts_with = "ttl_ms")]
    ttl: Option<u64>,
}

impl PushOptions {
    pub(super) fn to_wire(&self, dedup_id: String) -> Option<Box<EnqueueOptions>> {
        let Self { priority, key, tenant, delay_ms, delay, ttl_ms, ttl } = self.clone();
        let (delay_ms, ttl_ms) = (delay.unwrap_or(delay_ms), ttl.unwrap_or(ttl_ms));
        let options = EnqueueOptions { priority, key, tenant, delay_ms, ttl_ms, dedup_id, ..EnqueueOptions::default() };
        (options != EnqueueOptions::default()).then(|| Box::new(options))
    }
}

/// The state as `peek` and `purge` send it. Only a search can tell the two kinds of delayed messages apart.
fn message_state(state: SearchState) -> Option<MessageState> {
    match state {
        SearchState::Ready => Some(MessageState::Ready),
        SearchState::Delayed => Some(MessageState::Delayed),
        SearchState::InFlight => Some(MessageState::InFlight),
        SearchState::Dead => Some(MessageState::Dead),
        SearchState::Scheduled | SearchState::Retrying => None,
    }
}

impl QueueCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Push(push) => push.run().await,
            Self::Pull { queue, count, all, visibility, wait_ms, wait, consumer, ack, client } => {
                let (visibility_ms, wait_ms) = (visibility.ms(), wait.unwrap_or(wait_ms));
                let dequeue = Dequeue { queue, visibility_ms, wait_ms, consumer, ..Dequeue::default() };
                pull::run(dequeue, (!all).then_some(count), ack, &client).await
            }
            Self::Nack { queue, receipt, delay_ms, delay, reason, reject, client } => {
                let QueueReceipt { queue, receipt } = read_receipt(&queue, &receipt)?;
                let connected = client.connect().await?;
                let nacked = match reject {
                    true => connected.reject(queue.as_str(), receipt, reason).await?,
                    false => connected.nack(queue.as_str(), receipt, delay.or(delay_ms), reason).await?,
                };
                let state = queries::state_name(nacked.state);
                let json = json!({ "status": "given back", "queue": queue, "id": receipt.id, "state": state });
                client.answer(format!("returned {}, {state}", receipt.id), &json)
            }
            Self::Extend { queue, receipt, visibility, client } => {
                let QueueReceipt { queue, receipt } = read_receipt(&queue, &receipt)?;
                client.connect().await?.extend(queue.as_str(), receipt, visibility.ms()).await?;
                let json = json!({ "status": "extended", "queue": queue, "id": receipt.id });
                client.answer(format!("extended {}", receipt.id), &json)
            }
            Self::Job(command) => command.run().await,
            Self::Events(command) => command.run().await,
            Self::Search(command) => command.run().await,
            Self::History(command) => command.run().await,
            Self::Rm { queue, accept_loss, client } => admin::remove(&client, &queue, accept_loss).await,
            Self::Ls { client } => queries::list(&client).await,
            Self::Show { queue, client } => queries::show(&client, &queue).await,
            Self::Peek { queue, state, count, after, client } => match message_state(state) {
                Some(state) => queries::peek(&client, &queue, state, after, count).await,
                None if after > 0 => Err(Failure::usage("to page through this state, use `trine queue search`")),
                None => Chosen::in_state(queue, state, client).list(count, Cursor::default(), PEEK_WITHIN_MS).await,
            },
            Self::Explain { queue, message, consumer, client } => {
                queries::explain(&client, &queue, message, consumer).await
            }
            Self::Declare(declare) => declare.run().await,
            Self::Set(set) => set.run().await,
            Self::Undeclare { queue, client } => admin::undeclare(&client, &queue).await,
            Self::Pause { queue, off: true, client } | Self::Drain { queue, off: true, client } => {
                admin::set_flow(&client, &queue, Flow::Open).await
            }
            Self::Pause { queue, client, .. } => admin::set_flow(&client, &queue, Flow::Paused).await,
            Self::Drain { queue, client, .. } => admin::set_flow(&client, &queue, Flow::Draining).await,
            Self::Redrive(redrive) => redrive.run().await,
            Self::Move(moving) => moving.run().await,
            Self::Purge { queue, state: Some(state), accept_loss: true, client } if message_state(state).is_none() => {
                Chosen::in_state(queue, state, client).change(None, None).await
            }
            Self::Purge { queue, state, accept_loss: false, client } => {
                let warning = Chosen::in_state(queue, state, client).half_done_warning().await;
                let confirm = "repeat the command with --accept-loss to confirm";
                Err(Failure::usage(format!("this deletes the messages for good{warning}: {confirm}")))
            }
            Self::Purge { queue, state, accept_loss: true, client } => {
                admin::purge(&client, &queue, state.and_then(message_state)).await
            }
            Self::Ack { queue, receipt, message, result, keep, client } => {
                let delivery = receipt.map(|receipt| read_receipt(&queue, &receipt)).transpose()?;
                let id = match (delivery, result) {
                    (Some(QueueReceipt { queue, receipt }), Some(result)) => {
                        let (result, keep_ms) = (value_or_input(Some(result))?, keep.unwrap_or(RESULT_MS_DEFAULT));
                        client.connect().await?.ack_result(&queue, receipt, result, keep_ms).await?;
                        receipt.id
                    }
                    (Some(QueueReceipt { queue, receipt: Receipt { id, token } }), None) => {
                        client.connect().await?.ack(queue.as_str(), AckWhich::Receipt { id, token }).await?.id
                    }
                    (None, _) => {
                        let text = value_or_input(message)?;
                        Queue::new(queue.as_str()).ack_body(&client.connect().await?, &text).await?.id
                    }
                };
                let json = json!({ "status": "acknowledged", "queue": queue, "id": id });
                client.answer(format!("acknowledged {id}"), &json)
            }
        }
    }
}

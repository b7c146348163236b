//! `trine topic`: publishes to topics, and manages their subscriptions. `--json` prints the objects of the REST API.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser as NonEmpty;
use clap::{Args, Subcommand};
use futures_util::future::join_all;
use serde_json::json;
use trine_http::v1::objects;
use trine_protocol::client::{Client, Listener};
use trine_protocol::error::Outcome;
use trine_protocol::limits::{BATCH_MAX, LEASE_MS_MAX, SESSION_MS_MIN};
use trine_protocol::operations::{Deleted, Queue, ask, describe_topic, probe};
use trine_protocol::queue::{
    BatchMessage, DeclareTopic, Delivery, Dequeue, Flow, Header, ShowQueue, SubscribeQueue, SubscriptionLine,
    TopicDescribed, TopicLine, TopicShown, filter_warning,
};
use trine_protocol::words::counted;
use trine_protocol::{Error, ErrorCode};
use trine_text::duration;
use trine_text::printable::escaped;

use super::consent::{Consent, Deletion, delete_without_loss, if_visible, messages_in, messages_text};
use super::delivery::{self, headers_json};
use super::queue::PushOptions;
use crate::terminal::client::{ClientArgs, value_or_input, with_text};
use crate::terminal::human::span;
use crate::terminal::output::print_json;
use crate::terminal::signals::StopSignals;
use crate::terminal::{Exit, Failure, has_reader, layout, print, print_data, print_error, shown_body};

/// How long `listen` waits for messages before it checks its reader and its subscription again.
const LISTEN_WAIT_MS: u32 = 1_000;
/// The messages of a lost answer come again after this time.
const LISTEN_VISIBILITY_MS: u32 = 10_000;
/// Its pause between two attempts while the cluster is away.
const OUTAGE_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum TopicCommand {
    /// Creates a topic, unless it exists. Topics and queues share their names.
    Declare {
        topic: String,
        /// Refuse a message that matches no subscription, instead of dropping it. Without the flag, the setting stays.
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        refuse_unrouted: Option<bool>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Publishes a message, which each matching queue gets once, and prints its id in the topic.
    Publish(Box<PublishArgs>),
    /// Gives a queue the messages that are published from now on, and those that a new topic has adopted. A repeat replaces the options.
    Subscribe {
        topic: String,
        queue: String,
        #[command(flatten)]
        only: Filters,
        /// End the subscription unless the command is repeated within this time.
        #[arg(long, value_name = "TIME", value_parser = duration::within::<u32>(SESSION_MS_MIN.into()..=LEASE_MS_MAX.into()))]
        lease: Option<u32>,
        /// Delete all messages of the queue when the subscription ends. Its name has to begin with `TOPIC.listener-`.
        #[arg(long)]
        temporary: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Ends a subscription, and drops what still waits in the topic for its queue; exit code 3 if there is none.
    ///
    /// If messages wait there, the command asks first on a terminal, and needs --accept-loss in a script or with --json.
    Unsubscribe {
        topic: String,
        queue: String,
        /// Confirm that the messages are lost.
        #[arg(long, short = 'y')]
        accept_loss: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Prints the messages that are published from now on, until Ctrl-C. The subscribed queues still get them.
    Listen {
        topic: String,
        #[command(flatten)]
        only: Filters,
        /// Stop after so many messages.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        count: Option<u64>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Shows a topic with its subscriptions, and why one is blocked.
    Show {
        topic: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Lists the topics.
    #[command(visible_alias = "list")]
    Ls {
        /// Only topics whose names begin so.
        prefix: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Deletes a topic for good, with its subscriptions and its backlog.
    ///
    /// On a terminal, the command asks first if the topic has either. In a script or with --json, it needs
    /// --accept-loss if there is a backlog.
    #[command(visible_alias = "rm")]
    Delete {
        topic: String,
        /// Confirm that the messages are lost.
        #[arg(long, short = 'y')]
        accept_loss: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct Filters {
    /// Only messages whose routing key matches this, such as 'order.*'; may be repeated. `*` stands for one word, and
    /// `#` for any number of words.
    #[arg(long = "filter", value_name = "FILTER", value_parser = NonEmpty::new())]
    filters: Vec<String>,
}

impl Filters {
    /// Prints and returns the warning about a filter in another system's syntax.
    fn warn(&self) -> Option<String> {
        filter_warning(&self.filters).inspect(|warning| print_error(warning))
    }
}

#[derive(Debug, Args)]
pub(super) struct PublishArgs {
    topic: String,
    /// The message; by default, or if it is `-` and something is piped in, all of standard input.
    message: Option<String>,
    /// Words between dots, such as order.paid, which the filters of subscriptions match.
    #[arg(long, value_name = "KEY", value_parser = NonEmpty::new())]
    routing_key: Option<String>,
    /// A header; may be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = delivery::header)]
    headers: Vec<Header>,
    #[command(flatten)]
    options: PushOptions,
    /// Deduplication id; a second message with the same id is dropped.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    dedup_id: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

impl TopicCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Declare { topic, refuse_unrouted, client } => declare(&client, &topic, refuse_unrouted).await,
            Self::Publish(args) => publish(*args).await,
            Self::Subscribe { topic, queue, only, lease, temporary, client } => {
                let mut subscribe = SubscribeQueue::new(&topic, queue);
                let warning = only.warn();
                subscribe.filters = only.filters;
                subscribe.lease_ms = lease.unwrap_or(0);
                subscribe.temporary = temporary;
                let subscribed = client.connect().await?.subscribe_queue(subscribe).await?;
                client.answer(
                    if subscribed.made { "subscribed" } else { "updated" },
                    &objects::subscribed(&(subscribed, warning)),
                )
            }
            Self::Unsubscribe { topic, queue, accept_loss, client } => {
                unsubscribe(&client, &topic, &queue, accept_loss).await
            }
            Self::Listen { topic, only, count, client } => listen(&client, &topic, &only, count).await,
            Self::Show { topic, client } => show(&client, &topic).await,
            Self::Ls { prefix, client } => list(&client, &prefix.unwrap_or_default()).await,
            Self::Delete { topic, accept_loss, client } => delete(&client, &topic, accept_loss).await,
        }
    }
}

async fn declare(client: &ClientArgs, topic: &str, refuse_unrouted: Option<bool>) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let mut request = DeclareTopic::new(topic);
    request.refuse_unrouted = refuse_unrouted;
    let declared = ask(&connected, request).await?;
    if declared.made
        && let Ok(described) = probe(describe_topic(&connected, topic)).await
        && described.adopted > 0
    {
        print_error(&adopted_sentence(described.adopted));
    }
    client.answer("declared", &objects::topic_declared(&declared))
}

fn adopted_sentence(count: u64) -> String {
    format!("the topic keeps {} for new subscriptions", counted(count, "adopted message", "adopted messages"))
}

async fn publish(args: PublishArgs) -> Result<Exit, Failure> {
    let mut message = BatchMessage::routed(&args.routing_key.unwrap_or_default(), value_or_input(args.message)?);
    message.headers.extend(args.headers);
    message.options = args.options.to_wire(args.dedup_id.unwrap_or_default());
    let published = args.client.connect().await?.publish_counted(&args.topic, vec![message]).await?[0];
    if published.subscriptions == Some(0) && !published.submitted.duplicate && !args.client.json {
        print_error("no subscription matches the routing key, so nobody gets the message");
    }
    args.client.answer(published.submitted.id.to_string(), &objects::published(&published))
}

/// A topic before a deletion. None if the client may not look at it. A missing topic has nothing to lose.
async fn before_deletion(connected: &Client, topic: &str) -> Result<Option<TopicShown>, Error> {
    match if_visible(connected.show_topic(topic)).await {
        Err(error) if error.code == ErrorCode::NoSuchQueue => Ok(Some(TopicShown::default())),
        shown => shown,
    }
}

/// The end of a subscription, which drops its backlog, and the messages of a temporary queue.
async fn end_of_subscription(connected: &Client, topic: &str, queue: &str) -> Result<Deletion, Error> {
    let mut messages = None;
    if let Some(shown) = before_deletion(connected, topic).await? {
        let subscription = shown.subscriptions.iter().find(|subscription| subscription.queue == queue);
        let in_queue = match subscription.is_some_and(|subscription| subscription.temporary) {
            true => messages_in(connected, queue).await?,
            false => Some(0),
        };
        messages = in_queue.map(|in_queue| in_queue + subscription.map_or(0, |subscription| subscription.backlog));
    }
    let question = format!("Unsubscribe '{}', and drop its {}?", escaped(queue), messages_text(messages));
    Ok(Deletion { question, messages, is_in_use: false })
}

async fn unsubscribe(client: &ClientArgs, topic: &str, queue: &str, accept_loss: bool) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    // What is published between the count and the end of the subscription was published after the user asked for that end.
    if !accept_loss {
        end_of_subscription(&connected, topic, queue).await?.ask(client).await?;
    }
    let ended = connected.unsubscribe_queue(topic, queue).await?;
    if !ended.existed {
        return Err(Failure::new(Exit::Nothing, format!("queue '{queue}' is not subscribed to topic '{topic}'")));
    }
    let text = match ended.dropped {
        0 => "unsubscribed".to_owned(),
        dropped => format!("unsubscribed, and dropped {}", counted(dropped, "message", "messages")),
    };
    client.answer(text, &objects::unsubscribed(&ended))
}

async fn show(client: &ClientArgs, topic: &str) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let described = describe_topic(&connected, topic).await?;
    let mut text = describe(&described);
    if ask(&connected, ShowQueue { queue: topic.to_owned() }).await?.line.flow == Flow::Paused {
        text += "\nit is paused, so it makes no copies";
    }
    client.answer_lines(text, &objects::topic(&described))
}

fn summary(line: &TopicLine) -> String {
    let subscriptions = counted(line.subscriptions, "subscription", "subscriptions");
    format!("{subscriptions} and a backlog of {}", line.backlog)
}

fn describe(topic: &TopicDescribed) -> String {
    let TopicShown { line, subscriptions } = &topic.shown;
    let mut lines = vec![format!("{} has {} (at most {})", escaped(&line.topic), summary(line), line.backlog_max)];
    let row = |subscription: &SubscriptionLine| {
        [
            subscription.queue.clone(),
            subscription.delivered.to_string(),
            subscription.backlog.to_string(),
            subscription.lease_left_ms.map_or_else(|| "-".to_owned(), span),
            if subscription.filters.is_empty() { "#".to_owned() } else { subscription.filters.join(" ") },
        ]
    };
    if !subscriptions.is_empty() {
        let heading = ["QUEUE", "DELIVERED", "BACKLOG", "LEASE", "FILTERS"];
        lines.push(layout::headed(heading, subscriptions.iter().map(row)).trim_end().to_owned());
    }
    // A table would cut the reasons.
    for blocked in subscriptions.iter().filter(|subscription| !subscription.error.is_empty()) {
        lines.push(format!("{} is blocked: {}", escaped(&blocked.queue), escaped(&blocked.error)));
    }
    lines.extend(topic.refuse_unrouted.then(|| "it refuses a message that matches no subscription".to_owned()));
    lines.extend((topic.adopted > 0).then(|| adopted_sentence(topic.adopted)));
    lines.extend(topic.is_adopting.then(|| "it adopts new messages too, until its first subscription".to_owned()));
    lines.join("\n")
}

async fn list(client: &ClientArgs, prefix: &str) -> Result<Exit, Failure> {
    let topics = client.connect().await?.topics(prefix).await?;
    if client.json {
        topics.iter().try_for_each(|line| print_json(&objects::topic_summary(line)))?;
    } else {
        let row = |line: TopicLine| {
            [line.topic, line.subscriptions.to_string(), line.blocked.to_string(), line.backlog.to_string()]
        };
        let heading = ["TOPIC", "SUBSCRIPTIONS", "BLOCKED", "BACKLOG"];
        print(layout::headed(heading, topics.into_iter().map(row)).as_bytes())?;
    }
    Ok(Exit::Done)
}

/// The deletion of a topic, which drops its backlog.
async fn deletion(connected: &Client, topic: &str) -> Result<Deletion, Error> {
    let line = before_deletion(connected, topic).await?.map(|shown| shown.line);
    let contents = line.as_ref().map_or_else(|| "its subscriptions and its backlog".to_owned(), summary);
    Ok(Deletion {
        question: format!("Delete the topic '{}' with {contents}?", escaped(topic)),
        messages: line.as_ref().map(|line| line.backlog),
        is_in_use: line.is_some_and(|line| line.subscriptions > 0),
    })
}

async fn delete(client: &ClientArgs, topic: &str, accept_loss: bool) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    let consent = match accept_loss {
        true => Consent::ToLoss,
        false => deletion(&connected, topic).await?.ask(client).await?,
    };
    let deleted = match consent {
        Consent::ToLoss => connected.delete_topic(topic).await?,
        Consent::ToNoLoss => match connected.show_topic(topic).await {
            // The name may belong to a queue.
            Err(error) if error.code == ErrorCode::NoSuchQueue => Deleted::default(),
            Err(error) => return Err(error.into()),
            Ok(_) => delete_without_loss(&connected, topic).await?,
        },
    };
    if !deleted.existed {
        return Err(Failure::new(Exit::Nothing, format!("there is no topic '{topic}'")));
    }
    let messages = counted(deleted.progress.messages, "message", "messages");
    client.answer(format!("deleted {topic} with {messages}"), &objects::topic_deleted(&deleted))
}

async fn listen(client: &ClientArgs, topic: &str, only: &Filters, count: Option<u64>) -> Result<Exit, Failure> {
    let connected = client.connect().await?;
    // Whoever only looks at the traffic must not make the topic drop it. Listening needs no permission to look.
    if probe(describe_topic(&connected, topic)).await.is_ok_and(|described| described.is_adopting) {
        let why = format!(
            "topic '{topic}' keeps all messages for its first subscription, and a listener would end that: subscribe \
             a queue first, or look at them with `trine queue peek`"
        );
        return Err(Error::new(ErrorCode::InvalidArgument, why).into());
    }
    let mut signals = StopSignals::new()?;
    let listener = connected.listen(topic, &Vec::from_iter(only.filters.iter().map(String::as_str))).await?;
    // A script can wait for this line before it publishes.
    print_error(&format!("listening to '{topic}'"));
    only.warn();
    let printed = tokio::select! {
        printed = print_messages(&connected, &listener, count.unwrap_or(u64::MAX), client.json) => printed,
        () = signals.recv() => Ok(()),
    };
    // If this fails, the subscription ends with its lease.
    drop(listener.close().await);
    printed.map(|()| Exit::Done)
}

/// Returns after `left` messages, or when standard output has lost its reader.
async fn print_messages(connected: &Client, listener: &Listener, mut left: u64, is_json: bool) -> Result<(), Failure> {
    let queue = Queue::new(listener.queue());
    let mut dequeue = Dequeue {
        queue: listener.queue().to_owned(),
        wait_ms: LISTEN_WAIT_MS,
        visibility_ms: LISTEN_VISIBILITY_MS,
        ..Dequeue::default()
    };
    let mut reported_gaps = 0;
    // The messages that are printed, and come again because their acknowledgement has failed.
    let mut unacknowledged = BTreeSet::new();
    while left > 0 && has_reader() {
        dequeue.count_max = left.min(BATCH_MAX.into()) as u32;
        let deliveries = match queue.receive(connected, &dequeue).await {
            Ok(received) => received.deliveries,
            Err(error) if error.code.outcome() == Outcome::Refused => return Err(error.into()),
            Err(_) => {
                tokio::time::sleep(OUTAGE_PAUSE).await;
                continue;
            }
        };
        // Nobody else takes from this queue, so nothing is gained by holding the messages while a slow reader reads.
        let acks = join_all(deliveries.iter().map(|delivery| connected.ack(listener.queue(), delivery))).await;
        if listener.gaps() > reported_gaps {
            reported_gaps = listener.gaps();
            print_error("the subscription was interrupted, so messages may be missing");
        }
        for (delivery, ack) in deliveries.iter().zip(acks) {
            let is_printed = unacknowledged.remove(&delivery.id);
            if ack.is_err() {
                unacknowledged.insert(delivery.id);
            }
            if is_printed {
                continue;
            }
            left -= 1;
            if !print_data(&message_line(delivery, is_json), is_json)? {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn message_line(delivery: &Delivery, is_json: bool) -> Vec<u8> {
    if !is_json {
        return [&shown_body(&delivery.body)[..], b"\n"].concat();
    }
    let headers = headers_json(delivery.headers());
    let about = json!({ "routing_key": headers[Header::ROUTING_KEY], "headers": headers });
    format!("{}\n", with_text(about, "message", &delivery.body)).into_bytes()
}

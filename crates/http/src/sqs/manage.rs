//! The actions on one queue as a whole: create, delete, purge, attributes and tags.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use trine_protocol::needs::Action;
use trine_protocol::queue::{Amend, DeleteQueue, Header, IfQueue, Redrive, Setting};
use trine_protocol::small_code::CollectByInsert;
use trine_runtime::clock;

use super::attributes::{self, Given, NOT_BEFORE, REDRIVE};
use super::context::Context;
use super::fault::{Fault, Kind};
use super::input::{Input, missing};
use super::message::is_allowed;
use super::output::object;
use super::queue::{NAME_RULE, Queue, is_fifo, is_name, until_unchanged};

/// A tag is an attribute of the profile with this before its key.
const TAG: &str = "tag:";
const TAGS_MAX: usize = 50;
/// Allows for the time until an amendment is applied, and for the clocks of other nodes.
const DELAY_MARGIN_MS: u64 = 1_000;

type Tags<'a> = BTreeMap<&'a str, &'a str>;

async fn amend(cx: &Context<'_>, queue: &str, if_queue: IfQueue, settings: Vec<Setting>) -> Result<Value, Fault> {
    cx.ask(Amend { queue: queue.to_owned(), settings, if_queue: Some(if_queue) }).await?;
    Ok(Value::Null)
}

pub(super) async fn create(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let name = input.text("QueueName")?.ok_or_else(|| missing("QueueName"))?;
    let texts = attributes::texts(input)?;
    let wants_fifo = texts.get("FifoQueue").is_some_and(|flag| flag.eq_ignore_ascii_case("true"));
    if !is_name(name) || is_fifo(name) != wants_fifo {
        let why = format!("a queue's name has {NAME_RULE}, and ends with .fifo if and only if FifoQueue is true");
        return Err(Kind::InvalidValue.of(why));
    }
    let given = attributes::read(cx.permitted(Action::QueueManage, name)?, &texts)?;
    let tags = read_tags(input, "tags")?;
    until_unchanged!(cx, create_once(cx, name, &given, &tags).await)?;
    Ok(object([("QueueUrl", cx.url(name).into())]))
}

async fn create_once(cx: &Context<'_>, name: &str, given: &Given, tags: &Tags<'_>) -> Result<Value, Fault> {
    if let Some(queue) = cx.declared(name).await? {
        let partitions = (queue.policy.partitions > 1).then_some("number of partitions");
        let other_tags = (!tags.is_empty() && *tags != tags_of(&queue).collect()).then_some("set of tags");
        // A queue without a retention still reports SQS's default. A request that names this value does not differ, and
        // sets it.
        let retention = given.get("MessageRetentionPeriod").filter(|_| queue.policy.age_ms_max == 0);
        let retention = retention.and_then(|seconds| seconds.parse::<u64>().ok());
        return match (partitions.or_else(|| attributes::differing(cx, &queue, given)).or(other_tags), retention) {
            (None, None) => Ok(Value::Null),
            (None, Some(seconds)) => amend(cx, name, queue.unchanged(), vec![Setting::AgeMsMax(seconds * 1_000)]).await,
            (Some(what), _) => Err(Kind::QueueExists.of(format!("queue '{name}' exists, and has another {what}"))),
        };
    }
    let mut queue = Queue::default();
    name.clone_into(&mut queue.line.queue);
    let mut settings = attributes::settings(cx, &queue, given).await?;
    settings.extend(tag_settings(&queue, tags)?);
    settings.push(Setting::Fair(!is_fifo(name)));
    amend(cx, name, IfQueue::Undeclared, settings).await
}

/// DeleteQueue, or with `keeps_declaration` PurgeQueue.
pub(super) async fn delete(cx: &Context<'_>, input: Input<'_>, keeps_declaration: bool) -> Result<Value, Fault> {
    let queue = cx.name(input, Action::QueueManage)?.to_owned();
    cx.ask(DeleteQueue { queue, if_queue: Some(IfQueue::Declared), keeps_declaration, if_empty: false }).await?;
    Ok(Value::Null)
}

/// Every client asks this first, so any permission on the queue will do.
pub(super) async fn url(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let name = input.required("QueueName")?;
    let action =
        [Action::QueueSend, Action::QueueTake, Action::QueueManage].into_iter().find(|action| cx.may(*action, name));
    cx.settings(cx.permitted(action.unwrap_or(Action::QueueLook), name)?).await?;
    Ok(object([("QueueUrl", cx.url(name).into())]))
}

pub(super) async fn get(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let queue = cx.queue(cx.name(input, Action::QueueLook)?).await?;
    Ok(object([("Attributes", attributes::show(cx, &queue, &input.texts("AttributeNames", "AttributeName")?)?)]))
}

pub(super) async fn set(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let name = cx.name(input, Action::QueueManage)?;
    let given = attributes::read(name, &attributes::texts(input)?)?;
    until_unchanged!(cx, set_once(cx, name, &given).await)
}

async fn set_once(cx: &Context<'_>, name: &str, given: &Given) -> Result<Value, Fault> {
    let queue = cx.queue(name).await?;
    if given.is_empty() {
        return Err(missing("Attributes"));
    }
    let mut settings = attributes::settings(cx, &queue, given).await?;
    let before = queue.settings();
    let delay_seconds = given.get("DelaySeconds").and_then(|seconds| seconds.parse::<u32>().ok());
    // With a shorter delay, new messages would overtake those that have the longer one.
    if is_fifo(name) && queue.line.delayed > 0 && delay_seconds.is_some_and(|seconds| seconds < before.delay_seconds) {
        let until_ms = clock::adjusted_wall_ms() + u64::from(before.delay_seconds) * 1_000 + DELAY_MARGIN_MS;
        settings.push(Setting::Attribute(Header::new(NOT_BEFORE, until_ms.max(before.not_before_ms).to_string())));
    }
    amend(cx, name, queue.unchanged(), settings).await?;
    if given.get(REDRIVE).is_some_and(String::is_empty) && !queue.profile.dead_to.is_empty() {
        // The redrive policy is removed. Dead messages that have not moved yet become ready again, because a client of
        // SQS could neither see nor receive them.
        while cx.ask(Redrive { queue: name.to_owned(), ..Redrive::default() }).await?.more {}
    }
    Ok(Value::Null)
}

fn tags_of(queue: &Queue) -> impl Iterator<Item = (&str, &str)> {
    queue
        .profile
        .attributes
        .iter()
        .filter_map(|attribute| Some((attribute.name.strip_prefix(TAG)?, attribute.value.as_str())))
}

fn read_tags<'a>(input: Input<'a>, parameter: &str) -> Result<Tags<'a>, Fault> {
    let fits = |text: &str, max: usize| text.chars().count() <= max && text.chars().all(is_allowed);
    let read = |(key, value): (&'a str, Input<'a>)| {
        let value = value.as_text("a tag's value")?;
        let is_valid = !key.is_empty() && fits(key, 128) && fits(value, 256);
        Kind::InvalidValue.unless(is_valid, "a tag has a key of 1 to 128 characters, and a value of up to 256")?;
        Ok((key, value))
    };
    input.map(parameter, "Tag", "Key")?.into_iter().map(read).collect()
}

fn tag_settings(queue: &Queue, tags: &Tags<'_>) -> Result<Vec<Setting>, Fault> {
    let keys: BTreeSet<_> = tags_of(queue).map(|(key, _)| key).chain(tags.keys().copied()).collect_by_insert();
    Kind::InvalidValue.unless(keys.len() <= TAGS_MAX, &format!("a queue has at most {TAGS_MAX} tags"))?;
    Ok(tags.iter().map(|(key, value)| Setting::Attribute(Header::new(format!("{TAG}{key}"), *value))).collect())
}

pub(super) async fn tag(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let queue = cx.queue(cx.name(input, Action::QueueManage)?).await?;
    let tags = Some(read_tags(input, "Tags")?).filter(|tags| !tags.is_empty()).ok_or_else(|| missing("Tags"))?;
    amend(cx, queue.name(), IfQueue::Declared, tag_settings(&queue, &tags)?).await
}

pub(super) async fn untag(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let queue = cx.queue(cx.name(input, Action::QueueManage)?).await?;
    let keys = input.texts("TagKeys", "TagKey")?;
    Kind::InvalidValue.unless(!keys.is_empty(), "TagKeys needs at least one key")?;
    let settings = keys.iter().map(|key| Setting::NoAttribute(format!("{TAG}{key}"))).collect();
    amend(cx, queue.name(), IfQueue::Declared, settings).await
}

pub(super) async fn tags(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let queue = cx.queue(cx.name(input, Action::QueueLook)?).await?;
    Ok(object([("Tags", tags_of(&queue).collect())]))
}

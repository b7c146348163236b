//! The attributes of a queue: their rules, and where each is stored.
//!
//! Visibility, retention and the redrive policy are native settings, so they count for native clients too. The others
//! are attributes of the profile under their own names.
//!
//! Trine applies no access policy and encrypts nothing. A value that asks for either is refused. If the profile has one
//! all the same, it is not shown.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trine_protocol::needs::Action;
use trine_protocol::queue::{Header, Setting};

use super::context::{Context, queue_of_arn};
use super::fault::{Fault, Kind};
use super::input::{self, Input};
use super::message::{MESSAGE_BYTES_MAX, is_allowed};
use super::queue::{Queue, is_fifo};

/// The wall-clock time before which no new message of a FIFO queue is ready, because earlier ones have a longer delay.
pub(super) const NOT_BEFORE: &str = "sqs:not_before_ms";
pub(super) const DELAY_SECONDS_MAX: u32 = 900;
pub(super) const WAIT_SECONDS_MAX: u32 = 20;
pub(super) const VISIBILITY_SECONDS_MAX: u32 = 43_200;
pub(super) const REDRIVE: &str = "RedrivePolicy";
const ALLOW: &str = "RedriveAllowPolicy";
/// The attributes that only the cluster changes.
const FIGURES: [&str; 6] = [
    "QueueArn",
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
    "CreatedTimestamp",
    "LastModifiedTimestamp",
];

#[derive(Clone, Copy)]
enum Rule {
    Number(u32, u32),
    OneOf([&'static str; 2]),
    /// Empty for none.
    Text,
    /// Empty for none.
    Json,
}

const FLAG: Rule = Rule::OneOf(["true", "false"]);

/// Name, rule and default.
type Row = (&'static str, Rule, &'static str);

const OF_ALL: [Row; 11] = [
    ("VisibilityTimeout", Rule::Number(0, VISIBILITY_SECONDS_MAX), "30"),
    ("MaximumMessageSize", Rule::Number(1_024, MESSAGE_BYTES_MAX as u32), "1048576"),
    ("MessageRetentionPeriod", Rule::Number(60, 1_209_600), "345600"),
    ("DelaySeconds", Rule::Number(0, DELAY_SECONDS_MAX), "0"),
    ("ReceiveMessageWaitTimeSeconds", Rule::Number(0, WAIT_SECONDS_MAX), "0"),
    ("Policy", Rule::Json, ""),
    (REDRIVE, Rule::Json, ""),
    (ALLOW, Rule::Json, ""),
    ("KmsMasterKeyId", Rule::Text, ""),
    ("KmsDataKeyReusePeriodSeconds", Rule::Number(60, 86_400), "300"),
    ("SqsManagedSseEnabled", FLAG, "false"),
];
const OF_FIFO: [Row; 4] = [
    ("FifoQueue", FLAG, "true"),
    ("ContentBasedDeduplication", FLAG, "false"),
    ("DeduplicationScope", Rule::OneOf(["queue", "messageGroup"]), "queue"),
    ("FifoThroughputLimit", Rule::OneOf(["perQueue", "perMessageGroupId"]), "perQueue"),
];

/// The attributes of a request, each in the form in which it is shown.
pub(super) type Given = BTreeMap<&'static str, String>;

fn rows(queue: &str) -> impl Iterator<Item = Row> + use<> {
    OF_ALL.into_iter().chain(is_fifo(queue).then_some(OF_FIFO).into_iter().flatten())
}

fn row(queue: &str, name: &str) -> Result<Row, Fault> {
    rows(queue).find(|row| row.0 == name).ok_or_else(|| {
        let names = rows(queue).map(|row| row.0).collect::<Vec<_>>().join(", ");
        Kind::AttributeName.of(format!("{name:.80} is no setting of queue '{queue}': it has {names}"))
    })
}

impl Rule {
    /// The value in the form in which it is shown.
    fn read(self, name: &str, text: &str) -> Result<String, Fault> {
        let (value, expected) = match self {
            Self::Number(min, max) => {
                let number = text.parse::<u32>().ok().filter(|number| (min..=max).contains(number));
                (number.map(|number| number.to_string()), format!("a whole number from {min} to {max}"))
            }
            Self::OneOf(words) => {
                (words.into_iter().find(|word| word.eq_ignore_ascii_case(text)).map(str::to_owned), words.join(" or "))
            }
            Self::Json if !text.is_empty() => {
                (input::json(text.as_bytes()).ok().map(|object| object.to_string()), "a JSON object".to_owned())
            }
            Self::Text | Self::Json => (text.chars().all(is_allowed).then(|| text.to_owned()), "text".to_owned()),
        };
        value.ok_or_else(|| Kind::AttributeValue.of(format!("{name} is '{text:.80}', and has to be {expected}")))
    }
}

/// What to do instead, if Trine would not apply this value. The value is in the form in which it is shown.
fn why_not_applied(name: &str, value: &str, default: &str) -> Option<&'static str> {
    match name {
        _ if value == default => None,
        "Policy" if has_no_statement(value) => None,
        "Policy" => {
            Some("Trine applies no access policy: leave it out, and give permissions in the nodes' access file")
        }
        "KmsMasterKeyId" | "KmsDataKeyReusePeriodSeconds" | "SqsManagedSseEnabled" => {
            Some("Trine encrypts nothing on disk: leave it out, and encrypt the nodes' disks or the messages")
        }
        _ => None,
    }
}

fn has_no_statement(policy: &str) -> bool {
    let policy = input::json(policy.as_bytes()).unwrap_or_default();
    let is_harmless = |(name, value): (&String, &Value)| match name.as_str() {
        "Version" | "Id" => true,
        "Statement" => value.as_array().is_some_and(Vec::is_empty),
        _ => false,
    };
    policy.as_object().is_some_and(|members| members.iter().all(is_harmless))
}

/// The value of a setting, except the redrive policy; None if the queue has none.
pub(super) fn value(queue: &Queue, name: &str) -> Option<String> {
    let (_, rule, default) = row(queue.name(), name).ok()?;
    let seconds = |ms: u64| (ms > 0).then(|| ms.div_ceil(1_000).to_string());
    // A native client can store any text.
    let stored = queue.profile.attribute(name).and_then(|text| rule.read(name, text).ok());
    let stored = stored.filter(|value| why_not_applied(name, value, default).is_none());
    let value = match name {
        "VisibilityTimeout" => seconds(queue.policy.visibility_ms.into()).or(stored),
        "MessageRetentionPeriod" => seconds(queue.policy.age_ms_max),
        // SQS shows it only together with a key.
        "KmsDataKeyReusePeriodSeconds" => return None,
        _ => stored,
    };
    Some(value.unwrap_or_else(|| default.to_owned())).filter(|value| !value.is_empty())
}

/// The value of any setting, the redrive policy included.
fn setting(cx: &Context<'_>, queue: &Queue, name: &str) -> Option<String> {
    if name != REDRIVE {
        return value(queue, name);
    }
    let (target, count) = (&queue.profile.dead_to, queue.policy.max_deliveries);
    // Terraform waits until it reads the ARN that it gave, whatever its account and region.
    let given = queue.profile.attribute(REDRIVE);
    let arn = given.and_then(|text| redrive_of(text).ok()?).map(|(arn, _)| arn);
    let names = |name: &str| arn.as_deref().filter(|arn| queue_of_arn("", arn) == Ok(name));
    if target.is_empty() {
        return names(queue.name()).and(given).map(str::to_owned);
    }
    (count > 0).then(|| redrive_text(names(target).unwrap_or(&cx.arn(target)), count))
}

/// The attributes with these names, or all for `All`.
pub(super) fn show(cx: &Context<'_>, queue: &Queue, names: &[&str]) -> Result<Value, Fault> {
    for name in names.iter().filter(|name| **name != "All" && !FIGURES.contains(name)) {
        row(queue.name(), name)?;
    }
    let Queue { line, profile, .. } = queue;
    let numbers = [line.ready, line.in_flight, line.delayed, profile.created_ms / 1_000, profile.changed_ms / 1_000];
    let figures =
        FIGURES.into_iter().zip([cx.arn(queue.name())].into_iter().chain(numbers.map(|number| number.to_string())));
    let settings = rows(queue.name()).filter_map(|(name, ..)| Some((name, setting(cx, queue, name)?)));
    Ok(figures.chain(settings).filter(|(name, _)| names.contains(&"All") || names.contains(name)).collect())
}

/// The first of these attributes that the queue has with another value.
pub(super) fn differing(cx: &Context<'_>, queue: &Queue, given: &Given) -> Option<&'static str> {
    let differs = |(name, _, default): &Row| {
        given.get(name).is_some_and(|value| setting(cx, queue, name).as_deref().unwrap_or(default) != value)
    };
    rows(queue.name()).find(differs).map(|row| row.0)
}

/// The attributes of a request as text, also those that a client has sent as JSON numbers or booleans.
pub(super) fn texts(input: Input<'_>) -> Result<BTreeMap<&str, String>, Fault> {
    let text = |value: Input<'_>| value.as_text("").map_or_else(|_| value.0.to_string(), str::to_owned);
    Ok(input.map("Attributes", "Attribute", "Name")?.into_iter().map(|(name, value)| (name, text(value))).collect())
}

/// Checks each attribute by itself.
pub(super) fn read(queue: &str, texts: &BTreeMap<&str, String>) -> Result<Given, Fault> {
    let mut given = Given::new();
    for (name, text) in texts {
        let (name, rule, default) = row(queue, name)?;
        let value = match name {
            REDRIVE => redrive_of(text)?.map(|(arn, count)| redrive_text(&arn, count)).unwrap_or_default(),
            ALLOW if !text.is_empty() => allows(text, queue).and_then(|_| rule.read(name, text))?,
            _ => rule.read(name, text)?,
        };
        if let Some(why) = why_not_applied(name, &value, default) {
            return Err(Kind::AttributeValue.of(format!("{name} would have no effect. {why}")));
        }
        given.insert(name, value);
    }
    Ok(given)
}

/// The native settings for these attributes, if they fit each other, the queue and its dead-letter queue.
pub(super) async fn settings(cx: &Context<'_>, queue: &Queue, given: &Given) -> Result<Vec<Setting>, Fault> {
    let gives = |name, word: &str| given.get(name).is_some_and(|value| value == word);
    let will_be =
        |name, word: &str| given.get(name).cloned().or_else(|| value(queue, name)).is_some_and(|given| given == word);
    Kind::AttributeValue.unless(!gives("FifoQueue", "false"), "FifoQueue cannot change: create another queue")?;
    let fits = will_be("DeduplicationScope", "messageGroup") || !will_be("FifoThroughputLimit", "perMessageGroupId");
    Kind::AttributeValue.unless(fits, "FifoThroughputLimit perMessageGroupId needs DeduplicationScope messageGroup")?;
    let mut settings = Vec::new();
    for (name, value) in given {
        let ms = || value.parse::<u32>().unwrap_or(0) * 1_000;
        let stored = |is_kept: bool| match is_kept {
            true => Setting::Attribute(Header::new(*name, value)),
            false => Setting::NoAttribute((*name).to_owned()),
        };
        match *name {
            "FifoQueue" => {}
            // In a native policy, 0 means the default, so a timeout of 0 is stored as an attribute too.
            "VisibilityTimeout" => settings.extend([Setting::VisibilityMs(ms()), stored(ms() == 0)]),
            "MessageRetentionPeriod" => settings.push(Setting::AgeMsMax(ms().into())),
            REDRIVE => {
                let (target, count) = dead_letters(cx, queue.name(), value).await?.unwrap_or_default();
                settings.extend([Setting::DeadTo(target), Setting::MaxDeliveries(count), stored(!value.is_empty())]);
            }
            _ => settings.push(stored(!value.is_empty())),
        }
    }
    Ok(settings)
}

fn redrive_text(arn: &str, count: u32) -> String {
    json!({ "deadLetterTargetArn": arn, "maxReceiveCount": count }).to_string()
}

/// The ARN and the count of a redrive policy; None for an empty text.
fn redrive_of(text: &str) -> Result<Option<(String, u32)>, Fault> {
    let read = || -> Result<_, Fault> {
        let policy = input::json(text.as_bytes())?;
        let arn = Input(&policy).required("deadLetterTargetArn")?;
        let count = Input(&policy).number("maxReceiveCount", 1..=1_000)?;
        Ok((arn.to_owned(), count.ok_or_else(|| input::missing("maxReceiveCount"))?))
    };
    (!text.is_empty())
        .then(read)
        .transpose()
        .map_err(|fault| Kind::InvalidValue.of(format!("{REDRIVE}: {}", fault.message)))
}

/// Whether a redrive allow policy takes the dead messages of this queue.
fn allows(text: &str, source: &str) -> Result<bool, Fault> {
    let policy = input::json(text.as_bytes()).unwrap_or_default();
    let arns = Input(&policy).texts("sourceQueueArns", "sourceQueueArns")?;
    let sources: Vec<&str> = arns.iter().map(|arn| queue_of_arn("sourceQueueArns", arn)).collect::<Result<_, _>>()?;
    match (policy["redrivePermission"].as_str(), sources.len()) {
        (Some("allowAll"), 0) => Ok(true),
        (Some("denyAll"), 0) | (Some("byQueue"), 1..=10) => Ok(sources.contains(&source)),
        _ => Err(Kind::InvalidValue.of(format!(
            "{ALLOW} needs the redrivePermission allowAll, denyAll, or byQueue with 1 to 10 sourceQueueArns"
        ))),
    }
}

/// The checked target of a redrive policy, and its count. None if messages stay, as in a queue that is its own target.
async fn dead_letters(cx: &Context<'_>, source: &str, policy: &str) -> Result<Option<(String, u32)>, Fault> {
    let Some((arn, count)) = redrive_of(policy)? else { return Ok(None) };
    let target = queue_of_arn("deadLetterTargetArn", &arn)?;
    let why = match cx.find(cx.permitted(Action::QueueSend, target)?).await? {
        None => "does not exist: create it first",
        Some(_) if is_fifo(source) != is_fifo(target) => "has to be a FIFO queue if and only if its source is one",
        Some(found) if value(&found, ALLOW).is_some_and(|policy| allows(&policy, source) == Ok(false)) => {
            "has a RedriveAllowPolicy that leaves this queue out"
        }
        Some(_) => return Ok((target != source).then(|| (target.to_owned(), count))),
    };
    Err(Kind::InvalidValue.of(format!("{REDRIVE}: the dead-letter queue '{target}' {why}")))
}

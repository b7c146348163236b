//! ReceiveMessage. A transient fault gets an empty answer, because an error ends some workers.

use std::borrow::Cow;
use std::sync::PoisonError;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use trine_protocol::needs::Action;
use trine_protocol::queue::{Delivery, Dequeue, Header, MessageDates, Receive, ReceivedMessages};
use trine_protocol::small_code::SharedSort;
use trine_replica::claim::Won;
use trine_runtime::clock;
use trine_telemetry::metrics;

use super::attributes::{VISIBILITY_SECONDS_MAX, WAIT_SECONDS_MAX};
use super::batch::ENTRIES_MAX;
use super::context::Context;
use super::fault::{Fault, Kind};
use super::handles::handle_of;
use super::input::Input;
use super::message::{self, Attribute, is_allowed, label, md5, md5_of_attributes};
use super::output::object;
use super::queue::is_fifo;

/// The consumer that `explain` and the console name.
const CONSUMER: &str = "sqs";
/// The attribute that marks a native body which travels in base64.
const ENCODING: &str = "trine.encoding";
/// The pause before an empty answer in place of an error, so that a worker does not spin.
const FAULT_PAUSE: Duration = Duration::from_millis(200);
/// How long an empty receive waits for the messages that it has sent to the dead-letter queue, and how often it polls.
const MOVED_WITHIN: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The parameters of a receive.
struct Asked<'a> {
    queue: &'a str,
    count_max: u32,
    wait_seconds: Option<u32>,
    visibility_seconds: Option<u32>,
    attempt: &'a str,
    system_names: Vec<&'a str>,
    attribute_names: Vec<&'a str>,
}

pub(super) async fn receive(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let queue = cx.name(input, Action::QueueTake)?;
    let mut system_names = input.texts("MessageSystemAttributeNames", "MessageSystemAttributeName")?;
    system_names.extend(input.texts("AttributeNames", "AttributeName")?);
    let asked = Asked {
        queue,
        count_max: input.number("MaxNumberOfMessages", 1..=ENTRIES_MAX as u32)?.unwrap_or(1),
        wait_seconds: input.number("WaitTimeSeconds", 0..=WAIT_SECONDS_MAX)?,
        visibility_seconds: input.number("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?,
        attempt: if is_fifo(queue) { label(input, "ReceiveRequestAttemptId")?.unwrap_or_default() } else { "" },
        system_names,
        attribute_names: input.texts("MessageAttributeNames", "MessageAttributeName")?,
    };
    let ReceivedMessages { mut deliveries, dates, died } = asked.take(cx).await?;
    if deliveries.is_empty() && died > 0 {
        // On AWS, the messages that this receive has made dead are in the dead-letter queue when it returns. If they
        // cannot move now, `explain` says why.
        drop(tokio::time::timeout(MOVED_WITHIN, dead_have_moved(cx, queue)).await);
    }
    if !deliveries.is_empty() {
        let (queue, receipts) = (queue.to_owned(), deliveries.iter().map(Delivery::receipt).collect());
        let won =
            if asked.attempt.is_empty() { Won::Messages { queue, receipts } } else { Won::Named { queue, receipts } };
        *cx.won.lock().unwrap_or_else(PoisonError::into_inner) = Some(won);
    }
    let dates_of = |id: u64| dates.iter().find(|dates| dates.id == id).copied().unwrap_or_default();
    // As on AWS, message groups with a redelivered message come after the others.
    let key = |delivery: &Delivery| Some(delivery.attributes.as_ref()?.key.clone()).filter(|key| !key.is_empty());
    let returning: Vec<_> = deliveries.iter().filter(|delivery| delivery.deliveries > 1).filter_map(key).collect();
    deliveries.sort_by_cached_key(|delivery| key(delivery).is_some_and(|key| returning.contains(&key)));
    Ok(object([(
        "Messages",
        deliveries.iter().map(|delivery| asked.show(cx, delivery, dates_of(delivery.id))).collect(),
    )]))
}

/// The answer to a receive that has met a transient fault.
pub(super) async fn nothing() -> Value {
    metrics::node().sqs_excused_receives.increment(1);
    tokio::time::sleep(FAULT_PAUSE).await;
    object([])
}

async fn dead_have_moved(cx: &Context<'_>, queue: &str) {
    while cx.queue(queue).await.is_ok_and(|queue| queue.line.dead > 0 && queue.profile.trouble.is_empty()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Asked<'_> {
    async fn take(&self, cx: &Context<'_>) -> Result<ReceivedMessages, Fault> {
        let (began_us, mut known) = (clock::mono_us(), cx.endpoint.known.get(self.queue));
        loop {
            let settings = match known.take() {
                Some(settings) => settings,
                None => cx.settings(self.queue).await?,
            };
            let wait_ms = u64::from(self.wait_seconds.unwrap_or(settings.wait_seconds)) * 1_000;
            let wait_ms = wait_ms.saturating_sub((clock::mono_us() - began_us) / 1_000) as u32;
            let visibility_ms = self.visibility_seconds.unwrap_or(0) * 1_000;
            let (queue, consumer) = (self.queue.to_owned(), CONSUMER.to_owned());
            let receive = Receive {
                dequeue: Dequeue {
                    queue,
                    visibility_ms,
                    count_max: self.count_max,
                    wait_ms,
                    consumer,
                    holds_back_from: 0,
                },
                if_queue: Some(settings.unchanged),
                visible: self.visibility_seconds.map_or(settings.hides_nothing, |seconds| seconds == 0),
                runs: is_fifo(self.queue),
                attempt: self.attempt.to_owned(),
            };
            // Retries if the queue's settings have changed. A deletion ends the wait with another error, so no old poll
            // goes on at a new queue of the same name.
            match cx.ask(receive).await.map_err(Fault::from) {
                Err(Fault { kind: Kind::Changed, .. }) if wait_ms > 0 || cx.has_time() => {}
                result => return result,
            }
        }
    }

    /// Whether the request asks for this attribute. As on AWS, the dot is no part of a prefix: `bar.*` matches `barn`.
    fn wants(&self, attribute: &str) -> bool {
        self.attribute_names.iter().any(|name| match name.strip_suffix(".*") {
            Some(prefix) => attribute.starts_with(prefix),
            None => ["All", "*", attribute].contains(name),
        })
    }

    fn show(&self, cx: &Context<'_>, delivery: &Delivery, dates: MessageDates) -> Value {
        let mut attributes: Vec<_> =
            Attribute::of_headers(delivery.headers()).filter(|attribute| self.wants(attribute.name)).collect();
        let body = match std::str::from_utf8(&delivery.body) {
            Ok(text) if text.chars().all(is_allowed) => Cow::Borrowed(text),
            _ => {
                attributes.retain(|attribute| attribute.name != ENCODING);
                attributes.extend(Attribute::new(ENCODING, "String", "base64"));
                STANDARD.encode(&delivery.body).into()
            }
        };
        attributes.shared_sort_by_key(|attribute| attribute.name);
        let id = match delivery.header(Header::FIRST_ID) {
            Some(first) => message::uuid(cx.seeds.of_first(first), first),
            None => message::message_id(cx.seeds, self.queue, delivery.id),
        };
        let system = if self.system_names.is_empty() { Value::Null } else { self.system(cx, delivery, dates, &id) };
        object([
            ("MessageId", id.into()),
            ("ReceiptHandle", handle_of(cx, self.queue, delivery.receipt()).into()),
            ("MD5OfBody", md5(&body).into()),
            ("Body", body.into()),
            ("Attributes", system),
            ("MD5OfMessageAttributes", md5_of_attributes(&attributes).into()),
            ("MessageAttributes", attributes.iter().map(Attribute::to_json).collect()),
        ])
    }

    /// The system attributes that were asked for. A native message of a FIFO queue without a key is its own group.
    fn system(&self, cx: &Context<'_>, delivery: &Delivery, dates: MessageDates, id: &str) -> Value {
        let number = |name| delivery.header(name).and_then(|text| text.parse::<u64>().ok());
        let (is_fifo, source) = (is_fifo(self.queue), delivery.header(Header::DIED_IN));
        // In the dead-letter queue of a FIFO queue, the sent time starts again and the id deduplicates.
        let sent_ms = number(Header::SENT_MS).filter(|_| !is_fifo || source.is_none()).unwrap_or(dates.sent_ms);
        let dedup_id = delivery.header(message::DEDUP_ID).filter(|_| source.is_none()).unwrap_or(id);
        let first_ms = number(Header::FIRST_DELIVERY_MS).unwrap_or(dates.first_delivery_ms).max(sent_ms);
        let count = number(Header::DELIVERIES).unwrap_or(0).saturating_add(delivery.deliveries.into());
        let group = delivery.attributes.as_ref().map(|own| if is_fifo { own.key.as_str() } else { &own.tenant });
        let group =
            delivery.header(message::GROUP).or(group).filter(|group| !group.is_empty()).or(is_fifo.then_some(id));
        let all: [(&str, Value); 9] = [
            ("SenderId", delivery.header(message::SENDER).unwrap_or(&cx.endpoint.account).into()),
            ("SentTimestamp", sent_ms.to_string().into()),
            ("ApproximateReceiveCount", count.to_string().into()),
            ("ApproximateFirstReceiveTimestamp", first_ms.to_string().into()),
            ("SequenceNumber", is_fifo.then(|| message::sequence_number(delivery.id)).into()),
            ("MessageDeduplicationId", is_fifo.then_some(dedup_id).into()),
            ("MessageGroupId", group.into()),
            ("AWSTraceHeader", delivery.header(message::TRACE).into()),
            ("DeadLetterQueueSourceArn", source.map(|queue| cx.arn(queue)).into()),
        ];
        object(
            all.into_iter()
                .filter(|(name, _)| self.system_names.iter().any(|wanted| wanted == name || *wanted == "All")),
        )
    }
}

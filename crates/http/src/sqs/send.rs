//! SendMessage and SendMessageBatch: both are one atomic batch that requires the version of the queue's settings.

use std::time::Duration;

use serde_json::Value;
use sha2::{Digest, Sha256};
use trine_protocol::ErrorCode;
use trine_protocol::limits::TENANT_BYTES_MAX;
use trine_protocol::needs::Action;
use trine_protocol::queue::{BatchMessage, EnqueueBatch, EnqueueOptions, Header};
use trine_runtime::clock;

use super::attributes::DELAY_SECONDS_MAX;
use super::batch::{self, Results};
use super::context::Context;
use super::fault::{Fault, Kind};
use super::input::{Input, missing};
use super::message::{self, Attribute, MESSAGE_BYTES_MAX, is_allowed, label, md5, md5_of_attributes};
use super::output::object;
use super::queue::{Settings, is_fifo, until_unchanged};

const MESSAGE_ATTRIBUTES_MAX: usize = 10;
/// Bytes of a trace header, which does not count in the size of its message.
const TRACE_BYTES_MAX: usize = 4_096;

/// A message as a request gives it.
#[derive(Debug)]
pub(super) struct Outgoing<'a> {
    body: &'a str,
    attributes: Vec<Attribute<'a>>,
    /// At most the trace header.
    system: Vec<Attribute<'a>>,
    delay_seconds: Option<u32>,
    group: Option<&'a str>,
    dedup_id: Option<&'a str>,
}

impl<'a> Outgoing<'a> {
    pub(super) fn read(input: Input<'a>) -> Result<Self, Fault> {
        let body = input.required("MessageBody")?;
        if let Some(character) = body.chars().find(|character| !is_allowed(*character)) {
            let code = u32::from(character);
            let why = format!("the body is no Unicode, or has U+{code:04X}, which XML 1.0 forbids: send it in base64");
            return Err(Kind::Contents.of(why));
        }
        let attributes = Attribute::read(input, "MessageAttributes", "MessageAttribute")?;
        if attributes.len() > MESSAGE_ATTRIBUTES_MAX {
            return Err(Kind::InvalidValue.of(format!("a message has at most {MESSAGE_ATTRIBUTES_MAX} attributes")));
        }
        let system = Attribute::read(input, "MessageSystemAttributes", "MessageSystemAttribute")?;
        if system.iter().any(|attribute| attribute.name != "AWSTraceHeader" || attribute.text.len() > TRACE_BYTES_MAX) {
            let why = format!("the only system attribute is AWSTraceHeader, of up to {TRACE_BYTES_MAX} bytes");
            return Err(Kind::InvalidValue.of(why));
        }
        let delay_seconds = input.number("DelaySeconds", 0..=DELAY_SECONDS_MAX)?;
        let (group, dedup_id) = (label(input, "MessageGroupId")?, label(input, "MessageDeduplicationId")?);
        Ok(Self { body, attributes, system, delay_seconds, group, dedup_id })
    }

    fn size(&self) -> usize {
        self.body.len() + self.attributes.iter().map(Attribute::size).sum::<usize>()
    }

    /// A message of a FIFO queue that fails this fails its whole batch.
    fn check_fifo(&self, settings: &Settings) -> Result<(), Fault> {
        self.group.ok_or_else(|| missing("MessageGroupId"))?;
        let why = "give a MessageDeduplicationId, or turn the queue's ContentBasedDeduplication on";
        Kind::InvalidValue.unless(self.dedup_id.is_some() || settings.dedup_by_content, why)
    }

    fn check(&self, is_fifo: bool, settings: &Settings) -> Result<&Self, Fault> {
        let (size, max) = (self.size(), settings.bytes_max);
        if size > max {
            return Err(Kind::InvalidValue.of(format!("the message has {size} bytes, and its queue allows {max}")));
        }
        let why = "a message of a FIFO queue has no DelaySeconds: set those of the queue";
        Kind::InvalidValue.unless(!is_fifo || self.delay_seconds.unwrap_or(0) == 0, why)?;
        Kind::InvalidValue
            .unless(is_fifo || self.dedup_id.is_none(), "only FIFO queues take a MessageDeduplicationId")?;
        Ok(self)
    }

    fn to_native(&self, cx: &Context<'_>, is_fifo: bool, settings: &Settings) -> BatchMessage {
        let sha256 = |text: &str| hex::encode(Sha256::digest(text));
        let mut headers: Vec<_> = self.attributes.iter().flat_map(Attribute::headers).collect();
        headers.push(Header::new(Header::SENT_MS, clock::adjusted_wall_ms().to_string()));
        let of_request = cx.trace.filter(|trace| trace.len() <= TRACE_BYTES_MAX);
        let trace = self.system.first().map(|attribute| attribute.text).or(of_request);
        headers.extend(trace.map(|trace| Header::new(message::TRACE, trace)));
        headers.extend(
            (!cx.permissions.identity.is_empty()).then(|| Header::new(message::SENDER, &cx.permissions.identity)),
        );
        let delay_seconds = self.delay_seconds.filter(|_| !is_fifo).unwrap_or(settings.delay_seconds);
        let mut options = EnqueueOptions { delay_ms: u64::from(delay_seconds) * 1_000, ..EnqueueOptions::default() };
        let group = self.group.unwrap_or_default();
        if is_fifo {
            let id = self.dedup_id.map_or_else(|| sha256(self.body), str::to_owned);
            options.dedup_id = if settings.dedup_by_group { sha256(&format!("{group} {id}")) } else { id.clone() };
            (options.key, options.at_ms) = (group.to_owned(), settings.not_before_ms);
            headers.push(Header::new(message::DEDUP_ID, id));
        } else if group.len() > TENANT_BYTES_MAX {
            options.tenant = md5(group);
            headers.push(Header::new(message::GROUP, group));
        } else {
            group.clone_into(&mut options.tenant);
        }
        let options = (options != EnqueueOptions::default()).then(|| Box::new(options));
        BatchMessage { body: self.body.to_owned().into(), headers, options, job: None }
    }

    fn answer(&self, cx: &Context<'_>, queue: &str, id: u64) -> Value {
        object([
            ("MessageId", message::message_id(cx.seeds, queue, id).into()),
            ("MD5OfMessageBody", md5(self.body).into()),
            ("MD5OfMessageAttributes", md5_of_attributes(&self.attributes).into()),
            ("MD5OfMessageSystemAttributes", md5_of_attributes(&self.system).into()),
            ("SequenceNumber", is_fifo(queue).then(|| message::sequence_number(id)).into()),
        ])
    }
}

pub(super) async fn one(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    batch::single(send(cx, cx.name(input, Action::QueueSend)?, &[Outgoing::read(input)]).await?)
}

pub(super) async fn many(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let queue = cx.name(input, Action::QueueSend)?;
    let entries = batch::entries(input, "SendMessageBatchRequestEntry")?;
    let messages: Vec<_> = entries.iter().copied().map(Outgoing::read).collect();
    let size: usize = messages.iter().flatten().map(Outgoing::size).sum();
    if size > MESSAGE_BYTES_MAX {
        return Err(Kind::BatchTooLong.of(format!("the batch has {size} bytes, {MESSAGE_BYTES_MAX} are allowed")));
    }
    let have_groups = !is_fifo(queue) || messages.iter().flatten().all(|message| message.group.is_some());
    Kind::InvalidValue.unless(have_groups, "each message of a FIFO queue needs a MessageGroupId")?;
    Ok(batch::answer(&entries, send(cx, queue, &messages).await?))
}

async fn send(cx: &Context<'_>, queue: &str, messages: &[Result<Outgoing<'_>, Fault>]) -> Result<Results, Fault> {
    if let Some(settings) = cx.endpoint.known.get(queue) {
        match send_under(cx, queue, messages, &settings).await {
            Ok(results) if results.iter().any(Result::is_ok) => return Ok(results),
            Err(fault) if fault.kind.passes() && fault.kind != Kind::Changed => return Err(fault),
            // Nothing was sent, perhaps because the cached settings are out of date: try again with fresh ones.
            _ => {}
        }
    }
    until_unchanged!(cx, send_under(cx, queue, messages, &cx.settings(queue).await?).await)
}

async fn send_under(
    cx: &Context<'_>,
    queue: &str,
    messages: &[Result<Outgoing<'_>, Fault>],
    settings: &Settings,
) -> Result<Results, Fault> {
    let is_fifo = is_fifo(queue);
    messages.iter().flatten().filter(|_| is_fifo).try_for_each(|message| message.check_fifo(settings))?;
    let checked: Vec<_> =
        messages.iter().map(|message| message.as_ref().map_err(Fault::clone)?.check(is_fifo, settings)).collect();
    let valid: Vec<&Outgoing<'_>> = checked.iter().flatten().copied().collect();
    if valid.is_empty() {
        return Ok(batch::merge(checked, []));
    }
    let stored = loop {
        let batch = EnqueueBatch::new(queue, valid.iter().map(|message| message.to_native(cx, is_fifo, settings)));
        match cx.ask(EnqueueBatch { atomic: true, if_queue: Some(settings.unchanged), ..batch }).await {
            // A purge or a deletion of a long queue takes several log entries, and the queue refuses sends meanwhile.
            Err(error) if error.code == ErrorCode::QueueDraining && cx.has_time() => {
                tokio::time::sleep(Duration::from_millis(error.retry_after_ms.into())).await;
            }
            result => break result?,
        }
    };
    let stored = stored.results(valid.len()).into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(batch::merge(checked, valid.iter().zip(stored).map(|(message, it)| Ok(message.answer(cx, queue, it.id)))))
}

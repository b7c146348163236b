//! Requests that add a message or a job to a queue.

use std::borrow::Cow;

use trine_primitives::refusal::too_large;
use trine_protocol::Error;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::queue::{
    BackOff, BatchMessage, Enqueue, EnqueueBatch, EnqueueOptions, Header, JobTask, Join, MOVED_DEDUP_PREFIX, Member,
    QueueReceipt, SendJob, Submit, Unique,
};

use crate::rules::Rules;

/// If a replacing job names no latest time, it gets this many times its delay, and at least [`LATEST_MS_MIN`].
const LATEST_DELAYS: u64 = 10;
const LATEST_MS_MIN: u64 = 60_000;

/// How long a new message waits before it is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delay {
    Ms(u64),
    /// Until other jobs release it, as the members of a join do.
    UntilReleased,
}

impl Default for Delay {
    fn default() -> Self {
        Self::Ms(0)
    }
}

impl Delay {
    fn decode(delay_ms: u64) -> Self {
        if delay_ms == u64::MAX { Self::UntilReleased } else { Self::Ms(delay_ms) }
    }

    /// The same delay, shortened to `max_ms` if it is longer. `UntilReleased` counts as `u64::MAX` milliseconds, as on
    /// the wire, so any lower limit turns it into a timed delay.
    pub(crate) fn at_most(self, max_ms: u64) -> Self {
        match self {
            Self::Ms(ms) => Self::Ms(ms.min(max_ms)),
            Self::UntilReleased => Self::decode(max_ms),
        }
    }
}

/// The options of a new message. Empty texts and zeros stand for options that are not set.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MessageOptions<'a> {
    pub(crate) priority: u8,
    pub(crate) key: &'a str,
    pub(crate) tenant: &'a str,
    pub(crate) dedup_id: &'a str,
    /// The id is remembered for at least this much log time.
    pub(crate) dedup_ms: u32,
    /// Whether it is the copy of a message that moves here from another queue.
    pub(crate) is_copy: bool,
    pub(crate) delay: Delay,
    /// The wall-clock time before which it is not ready.
    pub(crate) at_ms: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) max_deliveries: u32,
    pub(crate) back_off: Option<BackOff>,
}

impl<'a> MessageOptions<'a> {
    fn decode(options: &'a EnqueueOptions) -> Self {
        Self {
            priority: options.priority,
            key: &options.key,
            tenant: &options.tenant,
            dedup_id: &options.dedup_id,
            dedup_ms: 0,
            is_copy: options.dedup_id.starts_with(MOVED_DEDUP_PREFIX),
            delay: Delay::decode(options.delay_ms),
            at_ms: options.at_ms,
            ttl_ms: options.ttl_ms,
            max_deliveries: options.max_deliveries,
            back_off: options.back_off,
        }
    }
}

/// What brings a message to its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Via {
    Client,
    Schedule,
    Topic,
    Move,
    /// It tells of the end of a job.
    Ending,
}

/// A message to store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewMessage<'a> {
    pub(crate) queue: &'a str,
    pub(crate) body: &'a [u8],
    /// None for a plain message, which skips everything that options need.
    pub(crate) options: Option<MessageOptions<'a>>,
    pub(crate) via: Via,
    /// It belongs to an atomic batch that has passed its check, and so must not be refused.
    pub(crate) is_checked: bool,
    /// A transfer brings it to a queue that has run empty, so it needs no room in any quota or in the group.
    pub(crate) is_admitted: bool,
    /// It takes the room of a dead job of its map, so it needs none in its queue.
    pub(crate) has_room: bool,
    /// The subscriptions that want it, if it is for a topic and they were found for its whole batch.
    pub(crate) route: Option<&'a [u64]>,
    pub(crate) headers: &'a [Header],
    wire: &'a Enqueue,
}

impl<'a> NewMessage<'a> {
    pub(crate) fn decode(enqueue: &'a Enqueue) -> Self {
        let options = enqueue.options.as_deref().map(MessageOptions::decode);
        Self {
            queue: &enqueue.queue,
            body: &enqueue.body,
            options,
            via: Via::Client,
            is_checked: false,
            is_admitted: false,
            has_room: false,
            route: None,
            headers: &[],
            wire: enqueue,
        }
    }

    /// The task that it calls.
    #[inline]
    pub(crate) fn task(&self, rules: &Rules) -> Option<Cow<'a, JobTask>> {
        if rules.entries_name_tasks {
            self.wire.options.as_ref()?.task.as_ref().map(Cow::Borrowed)
        } else {
            // Replay only: an entry below level 7 has no such field. No command's result depends on this guess.
            trine_task_formats::task_of(self.body).map(Cow::Owned)
        }
    }

    /// The task to which its unique key belongs. Empty for plain data, and None if the entry does not tell.
    pub(crate) fn task_of_key(&self, rules: &Rules) -> Option<String> {
        let task = self.wire.options.as_ref().and_then(|options| options.task.as_ref());
        let call = task.filter(|task| task.has_arguments);
        rules.entries_name_tasks.then(|| call.map(|task| task.name.clone()).unwrap_or_default())
    }

    /// The body, without a copy.
    pub(crate) fn shared_body(&self) -> bytes::Bytes {
        self.wire.body.clone()
    }

    pub(crate) fn with_headers(self, headers: &'a [Header]) -> Self {
        Self { headers, ..self }
    }

    pub(crate) fn checked(self, is_checked: bool) -> Self {
        Self { is_checked, ..self }
    }

    pub(crate) fn admitted(self, is_admitted: bool) -> Self {
        Self { is_admitted, ..self }
    }

    pub(crate) fn with_route(self, route: Option<&'a [u64]>) -> Self {
        Self { route, ..self }
    }

    pub(crate) fn via(self, via: Via) -> Self {
        Self { via, ..self }
    }

    /// What the filters of a topic see; empty if it has none.
    pub(crate) fn routing_key(&self) -> &'a str {
        routing_key_in(self.headers)
    }

    /// Checks that every field is in range.
    pub(crate) fn check_fields(&self) -> Result<(), Error> {
        self.wire.check()
    }

    /// Its ordering key; empty if it has none.
    pub(crate) fn key(&self) -> &'a str {
        self.options.as_ref().map_or("", |options| options.key)
    }
}

/// The unique key of a new job, and what happens if another job holds it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UniqueKey<'a> {
    pub(crate) key: &'a str,
    /// The new job replaces a holder that is not running.
    pub(crate) replace: bool,
    /// A chain of replacements postpones the job by at most this long after the first one was sent.
    pub(crate) latest_ms: u64,
    /// The new job runs after a holder that has already begun, instead of being its duplicate.
    pub(crate) rerun: bool,
}

impl<'a> UniqueKey<'a> {
    fn decode(unique: &'a Unique, enqueue: &Enqueue, rerun: bool) -> Self {
        let delay_ms = enqueue.options.as_ref().map_or(0, |options| options.delay_ms);
        let latest_ms = match unique.latest_ms {
            0 => delay_ms.saturating_mul(LATEST_DELAYS).max(LATEST_MS_MIN),
            latest_ms => latest_ms,
        };
        Self { key: &unique.key, replace: unique.replace, latest_ms, rerun }
    }
}

/// A message with the options of a job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewJob<'a> {
    pub(crate) message: NewMessage<'a>,
    /// The job is stored only if this delivery is still the newest of its message.
    pub(crate) if_delivery: Option<&'a QueueReceipt>,
    pub(crate) unique: Option<UniqueKey<'a>>,
    /// How long the job's tombstone is kept.
    pub(crate) keep_ms: u64,
    /// Makes the job a join.
    pub(crate) join: Option<Join>,
    /// Makes the job a member of a join.
    pub(crate) member: Option<&'a Member>,
    /// The text that has chosen the job's partition; empty if none has.
    pub(crate) partition_key: &'a str,
}

impl<'a> NewJob<'a> {
    /// Validates and decodes a job.
    pub(crate) fn decode(submit: &'a Submit, rules: &Rules) -> Result<Self, Error> {
        submit.check()?;
        let Submit { enqueue, headers, if_delivery, unique, keep_ms, join, member } = submit;
        let is_replacement = unique.as_ref().is_some_and(|unique| unique.replace);
        let rerun = (rules.reruns && submit.runs_again()) || (rules.replacements_rerun && is_replacement);
        Ok(Self {
            message: NewMessage::decode(enqueue).with_headers(headers),
            if_delivery: if_delivery.as_ref(),
            unique: unique.as_ref().map(|unique| UniqueKey::decode(unique, enqueue, rerun)),
            keep_ms: *keep_ms,
            join: *join,
            member: member.as_ref(),
            partition_key: submit.partition_key().unwrap_or_default(),
        })
    }

    /// Validates and decodes a job with the options that only a [`SendJob`] has. A new option is decoded here.
    pub(crate) fn decode_send(send: &'a SendJob, rules: &Rules) -> Result<Self, Error> {
        send.check()?;
        let mut job = Self::decode(&send.job, rules)?;
        if let Some(unique) = &mut job.unique {
            unique.rerun |= send.again;
        }
        if let Some(options) = &mut job.message.options {
            options.dedup_ms = send.dedup_ms;
        }
        Ok(job)
    }
}

/// A job of a batch as a request of its own, for [`NewJob::decode`].
pub(crate) fn job_of_batch(batch: &EnqueueBatch, message: &BatchMessage) -> Submit {
    let mut job = batch.single(message.clone());
    // `if_delivery` was checked once for the whole batch. A second check could fail halfway through, because storing
    // an earlier message of the batch may have removed the job that it names.
    job.if_delivery = None;
    // A batch may have larger headers than the check of a single job allows. The queue only needs to know whether
    // `AGAIN` is present, so the rest is dropped.
    job.headers.retain(|header| header.name == Header::AGAIN);
    for header in &mut job.headers {
        header.value.clear();
    }
    job
}

/// The deduplication id of a message in a batch; empty if it has none.
pub(crate) fn dedup_id_of(message: &BatchMessage) -> &str {
    message.options.as_ref().map_or("", |options| &options.dedup_id)
}

/// The routing key among these headers; empty if there is none.
pub(crate) fn routing_key_in(headers: &[Header]) -> &str {
    Header::find(headers, Header::ROUTING_KEY).unwrap_or_default()
}

pub(crate) fn check_body(body: &[u8]) -> Result<(), Error> {
    if body.len() > VALUE_BYTES_MAX {
        return Err(too_large("body", body.len(), VALUE_BYTES_MAX));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use trine_primitives::level;

    use super::*;

    fn unique_job(delay_ms: u64) -> Submit {
        let options = Some(Box::new(EnqueueOptions { delay_ms, ..EnqueueOptions::default() }));
        let enqueue = Enqueue { queue: "q".into(), options, ..Enqueue::default() };
        Submit { unique: Some(Unique { key: "k".into(), ..Unique::default() }), ..Submit::new(enqueue) }
    }

    #[test]
    fn the_header_asks_for_a_rerun_only_at_a_level_that_has_reruns() {
        let job = unique_job(0).again();
        let rerun_at = |level| NewJob::decode(&job, &Rules::at(level)).unwrap().unique.unwrap().rerun;
        assert!(rerun_at(level::QUEUE_RULES_V4));
        assert!(!rerun_at(level::JOBS));
    }

    #[test]
    fn a_send_asks_for_a_rerun_by_its_option_or_by_the_header() {
        let reruns = |send: SendJob| NewJob::decode_send(&send, &Rules::default()).unwrap().unique.unwrap().rerun;
        assert!(reruns(SendJob::new(unique_job(0)).again()));
        assert!(reruns(SendJob::new(unique_job(0).again())));
        assert!(!reruns(SendJob::new(unique_job(0))));
    }

    #[test]
    fn the_latest_time_defaults_to_ten_delays_and_at_least_a_minute() {
        let latest_ms =
            |delay_ms| NewJob::decode(&unique_job(delay_ms), &Rules::default()).unwrap().unique.unwrap().latest_ms;
        assert_eq!([latest_ms(0), latest_ms(7_000)], [60_000, 70_000]);
    }
}

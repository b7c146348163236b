//! Copies the messages of a topic to one subscribed queue.

use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Payer, Table};
use trine_protocol::limits::{BATCH_MAX, LISTENER_LATE_MS, VALUE_BYTES_MAX};
use trine_protocol::needs::{Action, Need};
use trine_protocol::placement::partition_names;
use trine_protocol::queue::{BatchMessage, EnqueueBatch, Header, MessageContent};
use trine_protocol::{Error, ErrorCode, Reason};

use super::Next;
use super::link::{Contents, Link, error_text, is_worth_recording};
use crate::request::transfer::{Copied, PublishNumber, Query, Step, SubscriptionPage, Supply, Target};
use crate::request::{Routes, routing_key_in};

/// The pause of a runner that has nothing to send but cannot end, because of a backup or a paused topic.
const POLL_MS: u64 = 100;
/// The confirmations of one round. With more than one, they catch up after a backup.
const CONFIRMS_MAX: usize = 4;
/// The retries after so many refusals in a row have taken at least [`LISTENER_LATE_MS`].
const STUCK_AFTER: u32 = 9;

#[derive(Debug)]
pub(super) struct SubscriptionRunner {
    id: u64,
    queue: String,
    /// The queue has all its messages up to this id.
    sent_through: Index,
    /// How many of those the topic still has in the backlog, at most.
    unconfirmed: usize,
    /// The rounds in a row in which the queue has taken nothing.
    failures: u32,
    /// Whether the queue has lately refused a message.
    may_be_full: bool,
    /// Whether the last refusal came from a group that is short of space.
    is_short_of_space: bool,
}

impl SubscriptionRunner {
    pub(super) fn new(id: u64, queue: String) -> Self {
        Self { id, queue, sent_through: 0, unconfirmed: 0, failures: 0, may_be_full: false, is_short_of_space: false }
    }

    pub(super) async fn round(&mut self, link: &Link<'_>) -> Result<Next, Error> {
        let subscription = self.id;
        let count_max = if self.failures > 1 { 1 } else { BATCH_MAX };
        let query = Query::Subscription { id: subscription, after: self.sent_through, count_max };
        let (page, contents): (Option<SubscriptionPage>, _) = link.read_with_contents(query).await?;
        let Some(page) = page else { return Ok(Next::Done) };
        if page.has_ended {
            let temporary_queue = page.temporary.then(|| self.queue.clone());
            link.to(&self.queue).tell(Step::Close { from: link.group, subscription, temporary_queue }).await?;
            link.tell(Step::Forget { subscription }).await?;
            return Ok(Next::Done);
        }

        let result = self.send(link, &page, contents).await;
        if result.as_ref().is_err_and(|error| error.code == ErrorCode::QueueFull)
            && self.is_late_listener(link, &page).await
        {
            link.tell(Step::EndListener { subscription }).await?;
            return Ok(Next::Pause(0));
        }
        self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
        let new_error = match result {
            Ok(()) => (!page.last_error.is_empty()).then(String::new),
            Err(error) => {
                Some(error_text(&error)).filter(|text| is_worth_recording(text, &page.last_error, self.failures))
            }
        };
        if let Some(error) = new_error.clone() {
            link.tell(Step::Confirm { subscription, through: 0, error }).await?;
        }
        for _ in 0..CONFIRMS_MAX {
            if self.unconfirmed == 0 || link.cluster.awaits_backup(link.group) {
                break;
            }
            let error = new_error.as_ref().unwrap_or(&page.last_error).clone();
            link.tell(Step::Confirm { subscription, through: self.sent_through, error }).await?;
            self.unconfirmed = self.unconfirmed.saturating_sub(BATCH_MAX as usize);
        }

        let last_of_page = page.messages.last().map(|(number, _)| number.id);
        let has_more_to_send = last_of_page.is_some_and(|last| page.more || last > self.sent_through);
        let has_more_to_confirm = self.unconfirmed > 0 && !link.cluster.awaits_backup(link.group);
        Ok(if self.failures > 0 {
            Next::Retry(self.failures)
        } else if has_more_to_send || has_more_to_confirm {
            Next::Pause(0)
        } else if page.more || self.unconfirmed > 0 {
            Next::Pause(POLL_MS)
        } else {
            Next::Done
        })
    }

    /// Whether the queue is that of a listener which does not keep up. Its backlog would fill the topic, and stop the
    /// publishers.
    async fn is_late_listener(&self, link: &Link<'_>, page: &SubscriptionPage) -> bool {
        let is_late = |supply: Supply| {
            let is_slow = !supply.has_run_empty && supply.oldest_ready_ms >= LISTENER_LATE_MS;
            // It may also be full of messages that it has taken, and does not acknowledge.
            let is_stuck = supply.messages > 0 && self.failures >= STUCK_AFTER;
            is_slow || is_stuck
        };
        is_listener(page)
            && link.probe(&self.queue, None, 0).await.is_ok_and(|target| target.supply.is_some_and(is_late))
    }

    /// Sends the messages of a page. Fails if the queue has taken none of them.
    async fn send(&mut self, link: &Link<'_>, page: &SubscriptionPage, mut contents: Contents) -> Result<(), Error> {
        if page.messages.is_empty() {
            return Ok(());
        }
        let first = contents
            .values()
            .next()
            .ok_or_else(|| Error::new(ErrorCode::NotReady, "the next message cannot be read"))?;
        let needs = [Need::On(Action::QueueTake, &page.topic), Need::On(Action::QueueSend, &self.queue)];
        let payer = link.cluster.authorize(&page.identity, &needs)?;
        let mut room = page.messages.len();
        let mut admitted = None;
        // A question costs no log entry, and a refused message would be written to disk each time.
        if self.may_be_full {
            let mut target = link.probe(&self.queue, None, first.body.len()).await?;
            target.error.take().map_or(Ok(()), Err)?;
            // Delayed copies leave their queue empty, so page after page of them would use up the reserve.
            let holds_a_page = target.supply.is_some_and(|supply| supply.bytes >= VALUE_BYTES_MAX as u64);
            if !(self.is_short_of_space && holds_a_page && is_all_delayed(page, link.cluster.wall_ms())) {
                admitted = self.admitted_room(link, &target, &payer).await;
            }
            room = target.room.min(admitted.unwrap_or(usize::MAX));
        }

        let unwanted = unwanted_ids(page, &contents);
        let mut numbers = Vec::with_capacity(room);
        let mut messages = Vec::with_capacity(room);
        for (number, options) in page.messages.iter().filter(|(number, _)| !unwanted.contains(&number.id)).take(room) {
            // The next page lacks a message that was removed. Stopping here can never skip one that exists.
            let Some(MessageContent { body, mut headers, .. }) = contents.remove(&number.id) else { break };
            headers.reserve_exact(1);
            headers.push(Header::new(Header::TOPIC, page.topic.as_str()));
            numbers.push(*number);
            messages.push(BatchMessage { body, headers, options: options.clone(), job: None });
        }
        // Before the copy, or a queue that subscribes again after a failover could get these messages twice.
        self.report_adopted(link, page, &numbers, unwanted).await?;
        let step = Step::Copy {
            from: link.group,
            subscription: self.id,
            numbers: numbers.clone(),
            to_listener: is_listener(page),
        };
        let batch = (!messages.is_empty()).then(|| EnqueueBatch::new(&self.queue, messages));
        // After an unknown outcome the queue may be full of these very messages, and only sending them again tells.
        self.may_be_full = false;
        let Copied { count, error } = match link.to(&self.queue).deliver(step, batch, payer, admitted.is_some()).await {
            // A group that is short of space lets no messages into its log.
            Err(error) if error.code == ErrorCode::QueueFull => Copied { count: 0, error: Some(error) },
            result => result?,
        };
        if let Some(error) = &error {
            self.is_short_of_space = error.reason() == Some(Reason::ShortOfSpace);
        }
        self.may_be_full = error.is_some() || room < page.messages.len() || admitted.is_some();

        numbers.truncate(count);
        let Some(last) = numbers.last() else { return error.map_or(Ok(()), Err) };
        self.sent_through = last.id;
        self.unconfirmed += numbers.len();
        Ok(())
    }

    /// Tells the topic which of its adopted messages match a filter, so that it does not take them for unrouted. The
    /// others leave the backlog.
    async fn report_adopted(
        &self,
        link: &Link<'_>,
        page: &SubscriptionPage,
        numbers: &[PublishNumber],
        unwanted: Vec<Index>,
    ) -> Result<(), Error> {
        let Some((through, _)) = page.details.as_ref().and_then(|it| it.adopted.as_ref()) else { return Ok(()) };
        let wanted = Vec::from_iter(numbers.iter().map(|number| number.id).filter(|id| id <= through));
        if wanted.is_empty() && unwanted.is_empty() {
            return Ok(());
        }
        link.tell(Step::MatchAdopted { subscription: self.id, wanted, unwanted }).await
    }

    /// How many messages the queue gets even without room in the subscriber's quota or on disk. None unless it has run
    /// empty, with all its partitions.
    async fn admitted_room(&self, link: &Link<'_>, target: &Target, payer: &Payer) -> Option<usize> {
        let mut room = room_beside_leftovers(target.supply?, payer)?;
        for partition in partition_names(&self.queue, target.partitions) {
            let supply = link.probe(&partition, None, 0).await.ok()?.supply?;
            room = room.min(room_beside_leftovers(supply, payer)?);
        }
        Some(room)
    }
}

/// A queue that has run empty may still hold dead and delayed messages. They must not pile up without a bound, so the
/// queue is held to the quota as if it were its identity's only one.
fn room_beside_leftovers(supply: Supply, payer: &Payer) -> Option<usize> {
    let quota = |table, max| if payer.is_nobody() { max } else { payer.quota(0, Fill { table, used: 0, max }) };
    let messages_left = quota(Table::Messages, supply.group_messages_max).saturating_sub(supply.messages);
    let has_bytes_left = supply.bytes < quota(Table::MessageBytes, u64::MAX);
    // With the one message that the queue may still have, that makes a page.
    let page = u64::from(BATCH_MAX) - supply.messages.min(1);
    (supply.has_run_empty && messages_left > 0 && has_bytes_left).then_some(messages_left.min(page) as usize)
}

fn is_all_delayed(page: &SubscriptionPage, wall_ms: u64) -> bool {
    page.messages.iter().all(|(_, options)| options.as_ref().is_some_and(|it| it.delay_ms > 0 || it.at_ms > wall_ms))
}

fn is_listener(page: &SubscriptionPage) -> bool {
    page.details.as_ref().is_some_and(|details| details.is_listener)
}

/// The adopted messages of a page that match no filter. All others were matched when they were published.
fn unwanted_ids(page: &SubscriptionPage, contents: &Contents) -> Vec<Index> {
    let Some((through, filters)) = page.details.as_ref().and_then(|details| details.adopted.as_ref()) else {
        return Vec::new();
    };
    let adopted = contents.range(..=through).map(|(id, content)| (*id, routing_key_in(&content.headers)));
    let routes = Routes::find(&mut adopted.clone().map(|(_, key)| key), &mut [(0, &filters[..])].into_iter());
    adopted.filter(|(_, key)| routes.of(key).is_some_and(<[u64]>::is_empty)).map(|(id, _)| id).collect()
}

//! Copies the messages of a topic to one subscribed queue.

use trine_base::ids::Index;
use trine_protocol::Error;
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::needs::{Action, Need};
use trine_protocol::queue::{BatchMessage, EnqueueBatch, Header, MessageContent};

use super::Next;
use super::link::{Contents, Link, error_text, is_worth_recording};
use crate::request::transfer::{Copied, Query, Step, SubscriptionPage};

/// The pause of a runner that has nothing to send but cannot end, because of a backup or a paused topic.
const POLL_MS: u64 = 100;
/// The confirmations of one round. With more than one, they catch up after a backup.
const CONFIRMS_MAX: usize = 4;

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
}

impl SubscriptionRunner {
    pub(super) fn new(id: u64, queue: String) -> Self {
        Self { id, queue, sent_through: 0, unconfirmed: 0, failures: 0, may_be_full: false }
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

    /// Sends the messages of a page. Fails if the queue has taken none of them.
    async fn send(&mut self, link: &Link<'_>, page: &SubscriptionPage, mut contents: Contents) -> Result<(), Error> {
        let Some(first) = contents.values().next() else { return Ok(()) };
        let needs = [Need::On(Action::QueueTake, &page.topic), Need::On(Action::QueueSend, &self.queue)];
        let payer = link.cluster.authorize(&page.identity, &needs)?;
        let mut room = page.messages.len();
        // A question costs no log entry, and a refused message would be written to disk each time.
        if self.may_be_full {
            let target = link.probe(&self.queue, None, first.body.len()).await?;
            target.error.map_or(Ok(()), Err)?;
            room = target.room;
        }

        let mut numbers = Vec::new();
        let mut messages = Vec::new();
        for (number, options) in page.messages.iter().take(room) {
            // The next page lacks a message that was removed. Stopping here can never skip one that exists.
            let Some(MessageContent { body, mut headers, .. }) = contents.remove(&number.id) else { break };
            headers.push(Header::new(Header::TOPIC, page.topic.as_str()));
            numbers.push(*number);
            messages.push(BatchMessage { body, headers, options: options.clone(), job: None });
        }
        let step = Step::Copy { from: link.group, subscription: self.id, numbers: numbers.clone() };
        let batch = (!messages.is_empty()).then(|| EnqueueBatch::new(&self.queue, messages));
        // After an unknown outcome the queue may be full of these very messages, and only sending them again tells.
        self.may_be_full = false;
        let Copied { count, error } = link.to(&self.queue).apply(step, batch, payer).await?;
        self.may_be_full = error.is_some() || room < page.messages.len();
        let Some(last) = numbers.iter().take(count).next_back() else { return error.map_or(Ok(()), Err) };
        self.sent_through = last.id;
        self.unconfirmed += count;
        Ok(())
    }
}

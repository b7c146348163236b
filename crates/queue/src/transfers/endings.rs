//! Publishes the ends of jobs from one outbox. `jobs::endings` keeps them, and they travel like the messages of a topic.

use serde_json::json;
use trine_protocol::Error;
use trine_protocol::needs::{Action, Need};
use trine_protocol::placement::partition;
use trine_protocol::queue::{BatchMessage, EnqueueBatch, Header};
use xxhash_rust::xxh3::xxh3_64;

use super::Next;
use super::link::{Link, error_text, is_worth_recording};
use crate::request::transfer::{Copied, Ending, Outbox, PublishNumber, Query, Step};

/// The pause while a backup has yet to copy this group.
const POLL_MS: u64 = 100;
/// After so many failed rounds, which take ten minutes or more, endings that their queues no longer publish are dropped.
const FAILURES_BEFORE_DROP: u32 = 1_250;
/// Then that is tried again after so many rounds, because it takes an entry.
const FAILURES_BETWEEN_DROPS: u32 = 10;

#[derive(Debug)]
pub(super) struct EndingRunner {
    outbox: Outbox,
    /// The topic has all endings up to this number.
    sent_through: PublishNumber,
    /// The rounds in a row in which the topic has taken nothing.
    failures: u32,
    /// The error that the queue of the next ending shows, and that queue.
    recorded: (String, String),
}

fn message_of(ending: &Ending) -> BatchMessage {
    let Ending { queue, id, state, task, tenant, attempts, reason } = ending;
    let (whole, number) = partition(queue).map_or((queue.as_str(), None), |(whole, number)| (whole, Some(number)));
    // With a member `task`, workers and the history would take the message for a call of that task.
    let body = json!({
        "state": state.name(), "queue": whole, "partition": number, "id": id, "task_name": task, "tenant": tenant,
        "attempts": attempts, "reason": reason,
    });
    let routing_key = if task.is_empty() { state.name().to_owned() } else { format!("{}.{task}", state.name()) };
    let headers =
        vec![Header::new(Header::ROUTING_KEY, routing_key), Header::new(Header::ENDED, format!("{id}@{queue}"))];
    BatchMessage { headers, ..BatchMessage::new(body.to_string()) }
}

impl EndingRunner {
    pub(super) fn new(outbox: Outbox) -> Self {
        Self { outbox, sent_through: PublishNumber::default(), failures: 0, recorded: Default::default() }
    }

    pub(super) async fn round(&mut self, link: &Link<'_>) -> Result<Next, Error> {
        let outbox = self.outbox.clone();
        let query = Query::Endings { outbox: outbox.clone(), after: self.sent_through };
        let (page, has_unconfirmed): (Vec<(PublishNumber, Ending)>, bool) = link.read(query).await?;
        if page.is_empty() && !has_unconfirmed {
            return Ok(Next::Done);
        }
        if let Some((_, first)) = page.first() {
            let result = self.send(link, &page).await;
            self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
            let error = result.as_ref().err().map(error_text).unwrap_or_default();
            let has_recovered = error.is_empty() && !self.recorded.0.is_empty();
            if has_recovered || is_worth_recording(&error, &self.recorded.0, self.failures) {
                let queue = if has_recovered { self.recorded.1.clone() } else { first.queue.clone() };
                link.tell(Step::ReportEndings { queue: queue.clone(), error: error.clone() }).await?;
                self.recorded = (error, queue);
            }
            if self.failures >= FAILURES_BEFORE_DROP && self.failures.is_multiple_of(FAILURES_BETWEEN_DROPS) {
                link.tell(Step::DropEndings { outbox: outbox.clone() }).await?;
            }
        }
        let awaits_backup = link.cluster.awaits_backup(link.group);
        let has_sent = !page.is_empty() && self.failures == 0;
        if (has_sent || has_unconfirmed) && !awaits_backup {
            link.tell(Step::ConfirmEndings { outbox, through: self.sent_through }).await?;
        }
        Ok(match self.failures {
            0 if page.is_empty() && awaits_backup => Next::Pause(POLL_MS),
            0 => Next::Pause(0),
            failures => Next::Retry(failures),
        })
    }

    /// Fails if the topic has taken none of the endings.
    async fn send(&mut self, link: &Link<'_>, page: &[(PublishNumber, Ending)]) -> Result<(), Error> {
        let Outbox { to, identity } = &self.outbox;
        let payer = link.cluster.authorize(identity, &[Need::On(Action::QueueSend, to)])?;
        // Each refused message would be written to disk.
        let page = if self.failures > 1 { &page[..1] } else { page };
        // No subscription has an id with the highest bit.
        let stream = xxh3_64(&trine_primitives::record::encode(&self.outbox)) | 1 << 63;
        let step = Step::PublishEndings { from: link.group, stream, numbers: page.iter().map(|it| it.0).collect() };
        let batch = EnqueueBatch::new(to, page.iter().map(|(_, ending)| message_of(ending)));
        let Copied { count, error } = link.to(to).deliver(step, Some(batch), payer, false).await?;
        match page[..count].last() {
            Some((number, _)) => self.sent_through = *number,
            None => error.map_or(Ok(()), Err)?,
        }
        Ok(())
    }
}

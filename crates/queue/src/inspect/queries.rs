//! Read-only queries: totals for metrics, lists of queues, pages of messages, and the messages whose bodies are still
//! needed.

use bytes::Bytes;
use trine_base::ids::{At, Index};
use trine_protocol::Error;
use trine_protocol::queue::{MessageState, Peek, PeekedMessage, QueueLine, QueueShown};

use crate::jobs::{FOR_MEMBERS_MS, JobTotals};
use crate::state::State;
use crate::store::attributes::{Attributes, Clock};
use crate::store::queues::Queue;
use crate::store::table::Slot;

/// The time of a query, by both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Instants {
    /// Log time.
    pub log_ms: u64,
    /// Wall time.
    pub elapsed_ms: u64,
}

impl From<At> for Instants {
    fn from(at: At) -> Self {
        Self { log_ms: at.log_ms, elapsed_ms: at.elapsed_ms }
    }
}

/// Summary of one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stats<'a> {
    /// Name of the queue.
    pub queue: &'a str,
    /// Ready messages.
    pub ready: u64,
    /// Messages in flight.
    pub in_flight: u64,
    /// Messages that are scheduled or back off.
    pub delayed: u64,
    /// Dead messages.
    pub dead: u64,
    /// Log time at which the oldest message was enqueued, in milliseconds; 0 if there is none.
    pub oldest_enqueued_ms: u64,
    /// Body bytes of all messages.
    pub bytes: u64,
}

/// All queues of a group together. Kept up to date with every change, so reading it takes constant time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Queues.
    pub queues: u64,
    /// Ready messages.
    pub ready: u64,
    /// Messages in flight.
    pub in_flight: u64,
    /// Messages that are scheduled or back off.
    pub delayed: u64,
    /// Dead messages.
    pub dead: u64,
    /// Remembered deduplication ids.
    pub dedup_ids: u64,
    /// Body bytes of all messages.
    pub bytes: u64,
    /// Log time at which the oldest ready message was enqueued, in milliseconds.
    pub oldest_ready_ms: Option<u64>,
    /// The rows of the tables of jobs.
    pub jobs: JobTotals,
    /// The counters since this process started.
    pub counts: Counts,
}

/// Counts of what happened to the messages of a group since the state was created or restored. Not part of the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages enqueued.
    pub enqueued: u64,
    /// Deliveries, repeated ones included.
    pub delivered: u64,
    /// Deliveries of messages that had been delivered before.
    pub redelivered: u64,
    /// Messages removed by an acknowledgement.
    pub acknowledged: u64,
    /// Deliveries that timed out.
    pub timed_out: u64,
    /// Deliveries that were extended.
    pub extended: u64,
    /// Deliveries that were nacked.
    pub given_back: u64,
    /// Messages that became dead messages.
    pub buried: u64,
    /// Dead messages that were redriven.
    pub redriven: u64,
    /// Messages that exceeded their time to live or the queue's age limit, whether dropped or buried.
    pub expired: u64,
    /// Messages dropped to make room for newer ones.
    pub dropped: u64,
    /// Messages purged.
    pub purged: u64,
    /// Enqueues refused because a queue or the group was full.
    pub refused: u64,
    /// Enqueues answered with an earlier message that has the same deduplication id, unique key or place in a join.
    pub duplicates: u64,
    /// Jobs that were cancelled.
    pub cancelled: u64,
    /// Jobs that a later one with their unique key has replaced.
    pub replaced: u64,
    /// Deliveries that were put off.
    pub snoozed: u64,
    /// Joins whose wait has ended without a failure.
    pub joined: u64,
    /// Dead messages that were removed for their age.
    pub dead_removed: u64,
    /// Messages that schedules have sent.
    pub schedule_sent: u64,
    /// Fire times that were skipped because the schedule's last job was unfinished.
    pub schedule_skipped: u64,
    /// Fire times that got no message because of an outage.
    pub schedule_missed: u64,
    /// Attempts of schedules that their queue has refused.
    pub schedule_refused: u64,
}

impl State {
    /// The live messages with ids in (after, through], in order. Their bodies are still needed.
    pub fn live_bodies(&self, after: Index, through: Index) -> Vec<Index> {
        self.messages.ids(after, through).collect()
    }

    /// Whether a message is still in a queue.
    pub fn is_live(&self, id: Index) -> bool {
        self.messages.get(id).is_some()
    }

    /// The length of a message's body; None if the message is gone.
    pub fn body_bytes(&self, id: Index) -> Option<usize> {
        self.messages.get(id).map(|message| message.bytes as usize)
    }

    /// Number of messages in all queues.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Whether no queue has a message.
    pub fn is_empty(&self) -> bool {
        self.messages.len() == 0
    }

    /// The messages removed since the last call. Their bodies are no longer needed.
    pub fn take_removed(&mut self) -> Vec<Index> {
        std::mem::take(&mut self.removed)
    }

    /// All queues together.
    pub fn totals(&self) -> Totals {
        let oldest = self.gauges.ready.first();
        Totals {
            queues: self.queues.len() as u64,
            ready: self.gauges.ready.len(),
            in_flight: self.gauges.in_flight,
            delayed: self.gauges.delayed,
            dead: self.gauges.dead,
            dedup_ids: self.dedup.len() as u64,
            bytes: self.gauges.bytes,
            oldest_ready_ms: oldest.map(|id| self.messages[id].enqueued_ms),
            jobs: self.job_totals(),
            counts: self.counts,
        }
    }

    /// [`Totals::bytes`] alone.
    pub fn bytes(&self) -> u64 {
        self.gauges.bytes
    }

    /// A summary of every queue, by name.
    pub fn stats(&self) -> impl Iterator<Item = Stats<'_>> {
        self.queues.iter().map(|(_, queue)| Stats {
            queue: &queue.name,
            ready: queue.ready.len(),
            in_flight: queue.in_flight,
            delayed: queue.delayed.len() as u64,
            dead: queue.dead.len() as u64,
            oldest_enqueued_ms: queue.oldest().map_or(0, |id| self.messages[id].enqueued_ms),
            bytes: queue.bytes,
        })
    }

    /// Up to `count_max` queues whose names come after this one, by name.
    pub fn list(&self, now: Instants, after: &str, count_max: usize) -> Vec<QueueLine> {
        self.queues.after(after).take(count_max).map(|slot| self.queue_line(now, slot)).collect()
    }

    fn queue_line(&self, now: Instants, slot: Slot) -> QueueLine {
        let queue = &self.queues[slot];
        QueueLine { queue: queue.name.to_string(), ..self.figures(now, queue) }
    }

    /// The line of a queue without its name, its traffic and its waiting dequeues.
    pub(crate) fn figures(&self, now: Instants, queue: &Queue) -> QueueLine {
        let oldest = queue.ready.first();
        QueueLine {
            queue: String::new(),
            declared: queue.is_declared(),
            flow: queue.flow(),
            ready: queue.ready.len(),
            held_by_key: queue.ready.len() - queue.deliverable(),
            delayed: queue.delayed.len() as u64,
            in_flight: queue.in_flight,
            dead: queue.dead.len() as u64,
            bytes: queue.bytes,
            oldest_ready_ms: oldest.map_or(0, |id| now.log_ms.saturating_sub(self.messages[id].enqueued_ms)),
            waiting: 0,
            traffic: None,
            health: self.health(now, queue),
        }
    }

    /// One queue; all zeros if there is none of that name. The caller fills in the group.
    pub fn show(&self, now: Instants, queue: &str) -> QueueShown {
        let Some(slot) = self.queues.find(queue) else { return QueueShown::default() };
        let queue = &self.queues[slot];
        let policy = queue.is_declared().then(|| Box::new(queue.policy().clone()));
        let profile = self.profile(&queue.name).cloned().map(Box::new);
        // The wire knows fields by their positions, so the limits cannot be left out before a profile.
        let limits = self.jobs.limits_of(&queue.name).or_else(|| profile.as_ref().map(|_| queue.limits()));
        QueueShown { line: self.queue_line(now, slot), policy, group: 0, limits, profile }
    }

    /// A page of the messages in one state, and whether there are more. The caller fills in the bodies; the page ends
    /// before they would be too large for one answer.
    ///
    /// # Errors
    /// `InvalidArgument`, `TooLarge`, `QueuePartitioned`.
    pub fn peek(&self, now: Instants, peek: &Peek) -> Result<(Vec<PeekedMessage>, bool), Error> {
        peek.check()?;
        let Some(slot) = self.find_unpartitioned(&peek.queue)? else { return Ok((Vec::new(), false)) };
        Ok(self.page(now, slot, peek.state, self.queues[slot].in_state(peek.state, peek.after), peek.count_max))
    }

    /// The first of these messages that fit one answer, and whether there are more.
    pub(crate) fn page(
        &self,
        now: Instants,
        slot: Slot,
        state: MessageState,
        ids: impl Iterator<Item = Index>,
        count_max: u32,
    ) -> (Vec<PeekedMessage>, bool) {
        let mut ids = ids.peekable();
        let mut messages = Vec::new();
        let mut bytes = 0;
        while let Some(id) = ids.peek().copied() {
            bytes += self.answer_bytes(id);
            let full = messages.len() >= count_max.max(1) as usize;
            if full || (bytes > self.limits.batch_bytes_max && !messages.is_empty()) {
                break;
            }
            messages.push(self.peeked_message(now, slot, id, state));
            ids.next();
        }
        (messages, ids.peek().is_some())
    }

    /// When a scheduled message becomes ready.
    pub(crate) fn scheduled_in_ms(&self, now: Instants, attributes: &Attributes) -> Option<u64> {
        let now_ms = match attributes.due_clock() {
            Clock::Span => now.elapsed_ms,
            Clock::Log => now.log_ms,
            Clock::Date => self.date_ms(now.elapsed_ms).unwrap_or(now.elapsed_ms),
        };
        Some(attributes.due_ms.filter(|due_ms| *due_ms != FOR_MEMBERS_MS)?.saturating_sub(now_ms))
    }

    pub(crate) fn peeked_message(&self, now: Instants, slot: Slot, id: Index, state: MessageState) -> PeekedMessage {
        let delivery = self.queues[slot].deliveries.get(id);
        let attributes = self.attributes.get(&id);
        let deadline_ms = delivery.and_then(|delivery| delivery.deadline_ms);
        let scheduled_in_ms = attributes.and_then(|attributes| self.scheduled_in_ms(now, attributes));
        let due_in_ms =
            deadline_ms.map(|deadline_ms| deadline_ms.saturating_sub(now.log_ms)).or(scheduled_in_ms).unwrap_or(0);
        PeekedMessage {
            id,
            body: Bytes::new(),
            state,
            age_ms: now.log_ms.saturating_sub(self.messages[id].enqueued_ms),
            deliveries: delivery.map_or(0, |delivery| delivery.count),
            token: delivery.map_or(0, |delivery| delivery.token),
            consumer: delivery.map_or(String::new(), |delivery| delivery.consumer().to_owned()),
            due_in_ms,
            attributes: attributes.and_then(Attributes::to_wire).unwrap_or_default(),
            dead: attributes.and_then(|attributes| attributes.dead.clone()),
            history: attributes.map_or_else(Vec::new, |attributes| attributes.history.clone()),
            first_delivery_ms: delivery.and_then(|delivery| Some(delivery.reception()?.first_ms)),
        }
    }

    /// The attributes that a consumer gets with a message; None if it has none.
    pub(crate) fn wire_attributes(&self, id: Index) -> Option<Box<trine_protocol::queue::Attributes>> {
        self.attributes.get(&id).and_then(Attributes::to_wire).map(Box::new)
    }
}

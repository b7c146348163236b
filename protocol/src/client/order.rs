//! Keeps the order of a client's enqueues while a queue has no room.
//!
//! An enqueue that gets a stored error is repeated under a new sequence, which puts it behind all that were sent meanwhile. So it waits in a
//! line, and later enqueues to that queue wait behind it. If a later one was in flight already and is taken, the earlier one returns its error.
//!
//! # Caveats
//! - Only requests that do nothing but send take part, and only a stored error starts a line. A retry
//!   after another failure may still change the order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::error::{Error, Outcome};

use super::backoff::ATTEMPT_MIN;
use super::clock;
use super::mutex::Mutex;

/// For this long after a stored error, the line sends one message at a time. Several at once would overtake each other, and fail.
const CROWDED_FOR: Duration = Duration::from_secs(2);

/// The queues with enqueues that have not ended, by the hash of their names: a copy of the name would cost each enqueue an allocation.
#[derive(Default)]
pub(super) struct Order(Mutex<BTreeMap<u64, QueueOrder>>);

/// The enqueues to one queue, which are numbered from 1 as they start.
#[derive(Default)]
struct QueueOrder {
    group: Option<u32>,
    started: u64,
    /// The last one that the queue has or may have.
    taken: u64,
    /// How many are in flight outside the line.
    flying: usize,
    /// The last one that was sent outside the line.
    sent: u64,
    waiting: BTreeMap<u64, Arc<Notify>>,
    /// The last stored error, and when it came.
    refused: Option<(Instant, Error)>,
}

impl QueueOrder {
    fn wake_first(&self) {
        if let Some(first) = self.waiting.values().next() {
            first.notify_one();
        }
    }
}

/// The position of one enqueue in the order of its queue, until it is dropped.
pub(super) struct Position<'a> {
    order: &'a Order,
    queue: u64,
    number: u64,
    /// Set while the next attempt has to wait for its turn.
    wake: Option<Arc<Notify>>,
    may_be_in: bool,
}

impl Order {
    /// Numbers an enqueue that starts now.
    pub(super) fn enter(&self, queue: &str, group: Option<u32>) -> Position<'_> {
        let queue = xxhash_rust::xxh64::xxh64(queue.as_bytes(), 0);
        let (number, wake) = self.with(queue, |line| {
            line.group = group;
            line.started += 1;
            if line.waiting.is_empty() {
                (line.flying, line.sent) = (line.flying + 1, line.started);
                return (line.started, None);
            }
            (line.started, Some(line.waiting.entry(line.started).or_default().clone()))
        });
        Position { order: self, queue, number, may_be_in: wake.is_none(), wake }
    }

    /// Whether an enqueue to a queue of this group could be overtaken. One in a line cannot, because later ones wait behind it.
    pub(super) fn has_enqueues(&self, group: u32) -> bool {
        self.0.lock().values().any(|line| line.group == Some(group) && line.flying > 0)
    }

    fn with<T>(&self, queue: u64, change: impl FnOnce(&mut QueueOrder) -> T) -> T {
        let mut lines = self.0.lock();
        let line = lines.entry(queue).or_default();
        let result = change(line);
        if line.flying == 0 && line.waiting.is_empty() {
            lines.remove(&queue);
        }
        result
    }
}

impl Position<'_> {
    /// Whether [`Position::turn`] comes before the next attempt.
    pub(super) fn must_wait(&self) -> bool {
        self.wake.is_some()
    }

    /// Joins the line after a stored error.
    pub(super) fn refused(&mut self, error: &Error) {
        let (number, wake) = (self.number, Arc::new(Notify::new()));
        self.order.with(self.queue, |line| {
            if line.waiting.insert(number, wake.clone()).is_none() {
                line.flying -= 1;
            }
            line.refused = Some((clock::now(), error.clone().without_stored()));
            line.wake_first();
        });
        (self.wake, self.may_be_in) = (Some(wake), false);
    }

    /// Waits until the message may be sent.
    ///
    /// # Errors
    /// The queue's last stored error, if a later message has overtaken this one or the time is over.
    pub(super) async fn turn(&mut self, until: Instant) -> Result<(), Error> {
        let Some(wake) = self.wake.take() else { return Ok(()) };
        let (number, mut is_late) = (self.number, false);
        while !self.order.with(self.queue, |line| may_go(line, number, is_late))? {
            is_late = timeout_at(until - ATTEMPT_MIN, wake.notified()).await.is_err();
        }
        self.may_be_in = true;
        Ok(())
    }

    /// Notes the error that the caller gets.
    pub(super) fn failed(&mut self, error: &Error) {
        self.may_be_in = error.code.outcome() == Outcome::Unknown;
    }
}

/// Whether it is the turn of an enqueue in the line. Once the queue has room again, that enqueue leaves the line, and the next need not wait.
fn may_go(line: &mut QueueOrder, number: u64, is_late: bool) -> Result<bool, Error> {
    let Some((refused_at, error)) = &line.refused else { return Ok(true) };
    if is_late || line.taken > number {
        return Err(error.clone());
    }
    let is_crowded = clock::now() < *refused_at + CROWDED_FOR;
    if line.waiting.keys().next() != Some(&number) || (line.flying > 0 && (is_crowded || line.sent > number)) {
        return Ok(false);
    }
    if !is_crowded {
        line.waiting.remove(&number);
        (line.flying, line.sent) = (line.flying + 1, line.sent.max(number));
        line.wake_first();
    }
    Ok(true)
}

impl Drop for Position<'_> {
    fn drop(&mut self) {
        self.order.with(self.queue, |line| {
            if line.waiting.remove(&self.number).is_none() {
                line.flying -= 1;
            }
            if self.may_be_in {
                line.taken = line.taken.max(self.number);
            }
            line.wake_first();
        });
    }
}

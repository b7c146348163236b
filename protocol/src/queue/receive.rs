//! A dequeue with more options, and exact changes of visibility timeouts.

use serde::{Deserialize, Serialize};

use super::{Delivery, Dequeue, IfQueue, Receipt, RefusedMessages};
use crate::spec::specs;

/// A [`Dequeue`] with more options, which waits and may be repeated in the same way.
///
/// A message without a key that times out goes behind the ready ones, and in a fair queue a message without a tenant is
/// not overtaken by a later one, whichever tenant has the turn.
///
/// Errors: those of [`Dequeue`] and of `if_queue`. A wait ends as soon as its condition fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receive {
    /// The queue, and the options of every dequeue.
    pub dequeue: Dequeue,
    /// The condition on the queue, if any.
    #[serde(default)]
    pub if_queue: Option<IfQueue>,
    /// A visibility timeout of zero: the deliveries count, and time out at once.
    #[serde(default)]
    pub visible: bool,
    /// Takes all ready messages of a free key in their order, and then those of the next key. Each of these deliveries
    /// holds up the later messages of its key. A queue with a rate or a maximum in flight delivers no such runs.
    #[serde(default)]
    pub runs: bool,
    /// Names this request, in at most [`crate::limits::DEDUP_ID_BYTES_MAX`] bytes; empty for no name. Within
    /// [`crate::limits::DEDUP_WINDOW_MS_DEFAULT`], a request of the same name gets the same deliveries with a new
    /// timeout, unless one of them has ended or was extended.
    #[serde(default)]
    pub attempt: String,
}

/// Answer to [`Receive`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedMessages {
    /// As in [`super::Dequeued::deliveries`].
    pub deliveries: Vec<Delivery>,
    /// The timestamps of those messages.
    pub dates: Vec<MessageDates>,
    /// The messages that had no delivery left, and now move to [`super::Profile::dead_to`].
    pub died: u32,
}

/// The wall-clock times of a message, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageDates {
    /// The message's id.
    pub id: u64,
    /// Its arrival in the queue. If the whole group was down between that and the first delivery, this is too late by
    /// the length of the outage.
    pub sent_ms: u64,
    /// Its first delivery by a [`Receive`].
    pub first_delivery_ms: u64,
}

/// Sets the visibility timeouts of deliveries, each by itself. Unlike [`super::Extend`], it also takes a delivery that
/// has timed out, if the message is ready, has no key, and its queue has no rate and no maximum in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retime {
    /// Name of the queue.
    pub queue: String,
    /// 1 to [`crate::limits::BATCH_MAX`].
    pub timeouts: Vec<NewTimeout>,
}

/// An item of [`Retime`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTimeout {
    /// The delivery.
    pub receipt: Receipt,
    /// Milliseconds of log time from now, 0 to [`crate::limits::VISIBILITY_MS_MAX`]. With 0 the delivery times out at
    /// once, and can still be acknowledged.
    pub visibility_ms: u32,
}

/// Answer to [`Retime`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retimed {
    /// The refused items, in the order of the request: `NotInFlight` if the message is gone or was returned,
    /// `StaleReceipt` if it is too late.
    pub refused: Vec<RefusedMessages>,
}

impl Retimed {
    /// The answer of each item of a request with so many.
    pub fn results(&self, count: usize) -> Vec<Result<(), crate::Error>> {
        RefusedMessages::fill_in(&self.refused, vec![Ok(()); count])
    }
}

specs! {
    Receive { dequeue, if_queue, visible, runs, attempt } {
        check: [dequeue.check(), at_most("attempt", attempt.len(), DEDUP_ID_BYTES_MAX)],
        needs: [dequeue],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: crate::spec::Spec::effect(dequeue),
        level: crate::spec::Spec::level(dequeue),
    }
    Retime { queue, timeouts } {
        check: [
            name("queue", queue),
            count("timeouts", timeouts, 1, BATCH_MAX as usize),
            timeouts.iter().try_for_each(|it| in_range("visibility_ms", it.visibility_ms, 0, VISIBILITY_MS_MAX)),
        ],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}

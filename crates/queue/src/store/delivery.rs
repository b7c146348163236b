//! The newest delivery of a message, as it is kept in memory and in records; and the index that finds it by the
//! message's body.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::ids::Index;
use trine_protocol::queue::Suspicion;

use super::isolation::Sharing;
use super::table::{Digest, Message, Slot};

/// The newest delivery of a message. Records store the fields in this order, without their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivery {
    /// The fencing token; together with the message's id it is the receipt.
    pub token: u64,
    /// Log time at which the visibility timeout or the back-off ends. None if the message does not wait for that: it is
    /// ready or dead.
    pub deadline_ms: Option<u64>,
    /// How often the message has been delivered, this time included. 0 if its only delivery was given back unseen.
    pub count: u32,
    /// The low bits of the delivery's log time, which no record has.
    #[serde(skip)]
    pub began_ms: Option<NonZeroU32>,
    /// None for most deliveries, to save memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Box<DeliveryDetails>>,
}

/// The optional fields of a delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct DeliveryDetails {
    /// The receipt is void: the consumer nacked the delivery, or the message was redriven. `deadline_ms` is then the
    /// end of the back-off.
    pub void: bool,
    /// The consumer's name; empty if it gave none.
    pub consumer: String,
    /// Log time of the delivery; 0 if the consumer gave no name.
    pub since_ms: u64,
    /// The consumer has snoozed the message, from feature level 3.
    #[serde(default)]
    pub snoozed: bool,
    /// Present once a receive has delivered the message, from feature level 3.
    #[serde(default)]
    pub reception: Option<Box<Reception>>,
    /// Its back-off holds its key only while the key allows one message in flight, from feature level 4.
    #[serde(default)]
    pub yields: bool,
    /// From feature level 5.
    #[serde(default)]
    pub marks: Marks,
}

/// What passes from one delivery of a message to the next, until a handler reports on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Marks {
    /// See `scheduling::suspects`.
    pub suspicion: Suspicion,
    /// See `scheduling::aside`.
    pub set_aside: bool,
    /// The longest time from the start of a delivery to its timeout, among those under this suspicion.
    pub crash_after_ms: u64,
    /// The delivery in flight has run so much longer than `crash_after_ms` that it is unlikely to have caused the
    /// crash.
    pub has_outlasted: bool,
    /// The sum of the delays of the declines in a row; 0 if the last delivery was not declined.
    pub declined_ms: u64,
    /// Whether a timed-out message has only one attempt left; None if the queue cannot tell. Set when a dequeue reaches
    /// it, from feature level 6.
    #[serde(default)]
    pub is_last_attempt: Option<bool>,
    /// It is set aside, and the other messages of its key go on meanwhile. From feature level 6.
    #[serde(default)]
    pub frees_key: bool,
    /// The consumer of the delivery in flight runs a suspect, and holds this message back if it is in its last attempt.
    /// From feature level 7.
    #[serde(default)]
    pub is_held_back: bool,
}

/// Leaves out the fields of feature levels 6 and 7 while they have their defaults.
impl Serialize for Marks {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            suspicion,
            set_aside,
            crash_after_ms,
            has_outlasted,
            declined_ms,
            is_last_attempt,
            frees_key,
            is_held_back,
        } = *self;
        if is_held_back {
            return (
                suspicion,
                set_aside,
                crash_after_ms,
                has_outlasted,
                declined_ms,
                is_last_attempt,
                frees_key,
                true,
            )
                .serialize(serializer);
        }
        if is_last_attempt.is_none() && !frees_key {
            return (suspicion, set_aside, crash_after_ms, has_outlasted, declined_ms).serialize(serializer);
        }
        (suspicion, set_aside, crash_after_ms, has_outlasted, declined_ms, is_last_attempt, frees_key)
            .serialize(serializer)
    }
}

impl Marks {
    /// How the message may share a consumer with others; None unless it has timed out.
    pub(crate) fn sharing(self) -> Option<Sharing> {
        match (self.suspicion, self.is_last_attempt) {
            (Suspicion::None, _) => None,
            (Suspicion::TimedOut, _) => Some(Sharing::Free),
            (Suspicion::Suspect, Some(false)) => Some(Sharing::InWindow),
            (Suspicion::Suspect, Some(true) | None) => Some(Sharing::Alone),
        }
    }
}

/// Leaves out the last fields while they have their defaults.
impl Serialize for DeliveryDetails {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { void, consumer, since_ms, snoozed, reception, yields, marks } = self;
        match reception {
            _ if *marks != Marks::default() => {
                (void, consumer, since_ms, snoozed, reception, yields, marks).serialize(serializer)
            }
            _ if *yields => (void, consumer, since_ms, snoozed, reception, yields).serialize(serializer),
            Some(reception) => (void, consumer, since_ms, snoozed, reception).serialize(serializer),
            None if *snoozed => (void, consumer, since_ms, snoozed).serialize(serializer),
            None => (void, consumer, since_ms).serialize(serializer),
        }
    }
}

/// What a receive keeps about a message. The wall-clock times pass from one delivery to the next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reception {
    pub sent_ms: u64,
    pub first_ms: u64,
    /// Present while the delivery is in flight as a named receive made it.
    pub mark: Option<AttemptMark>,
}

/// A delivery's position among the `count` deliveries of a named receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptMark {
    /// The hash of the name.
    pub attempt: u64,
    pub position: u32,
    pub count: u32,
    /// Log time of the receive.
    pub since_ms: u64,
    /// Only one answer has had this delivery. Known from feature level 4.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unrepeated: bool,
}

impl Delivery {
    /// Milliseconds since it began, unless this replica has restored it.
    pub(crate) fn age_ms(&self, log_ms: u64) -> Option<u32> {
        Some((log_ms as u32).wrapping_sub(self.began_ms?.get()))
    }

    /// Whether the receipt can no longer be acknowledged.
    pub(crate) fn is_void(&self) -> bool {
        self.details.as_ref().is_some_and(|details| details.void)
    }

    pub(crate) fn is_in_flight(&self) -> bool {
        self.deadline_ms.is_some() && !self.is_void()
    }

    /// Whether its message backs off after a nack.
    pub(crate) fn is_retrying(&self) -> bool {
        self.deadline_ms.is_some() && self.is_void() && !self.is_snoozed()
    }

    /// Whether it has ended by a decline. One that only waits for a suspect counts as a snooze.
    pub(crate) fn is_declined(&self) -> bool {
        self.marks().declined_ms > 0 && !self.is_snoozed()
    }

    /// See [`DeliveryDetails::yields`].
    pub(crate) fn yields(&self) -> bool {
        self.details.as_ref().is_some_and(|details| details.yields)
    }

    /// The consumer's name; empty if it gave none.
    pub(crate) fn consumer(&self) -> &str {
        self.details.as_ref().map_or("", |details| &details.consumer)
    }

    pub(crate) fn reception(&self) -> Option<&Reception> {
        self.details.as_ref()?.reception.as_deref()
    }

    pub(crate) fn attempt(&self) -> Option<AttemptMark> {
        self.reception()?.mark
    }

    pub(crate) fn take_attempt(&mut self) -> Option<AttemptMark> {
        self.details.as_mut()?.reception.as_mut()?.mark.take()
    }

    /// Whether it has ended with a snooze.
    pub(crate) fn is_snoozed(&self) -> bool {
        self.details.as_ref().is_some_and(|details| details.snoozed)
    }

    pub(crate) fn marks(&self) -> Marks {
        self.details.as_ref().map_or_else(Marks::default, |details| details.marks)
    }

    pub(crate) fn marks_mut(&mut self) -> &mut Marks {
        &mut self.details.get_or_insert_default().marks
    }

    pub(crate) fn suspicion(&self) -> Suspicion {
        self.marks().suspicion
    }

    /// The suspicion of a delivery in flight, as its consumer is told.
    pub(crate) fn held_suspicion(&self) -> Suspicion {
        let marks = self.marks();
        if marks.has_outlasted { Suspicion::None } else { marks.suspicion }
    }

    /// How a delivery in flight counts for its consumer. A last attempt counts however long it runs, because the next
    /// timed-out message may be the one that crashes.
    pub(crate) fn held_sharing(&self) -> Option<Sharing> {
        let marks = self.marks();
        marks.sharing().filter(|_| !marks.has_outlasted || marks.is_last_attempt == Some(true))
    }

    /// Milliseconds since it began. Only for a consumer with a name.
    pub(crate) fn held_for_ms(&self, log_ms: u64) -> u64 {
        log_ms.saturating_sub(self.details.as_ref().map_or(log_ms, |details| details.since_ms))
    }

    pub(crate) fn make_void(&mut self) {
        self.details.get_or_insert_default().void = true;
    }
}

/// Sort key of the deliveries that an acknowledgement by body can match. For one queue and one body, deliveries in
/// flight come before those that timed out, and older deliveries before newer ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BodyKey {
    pub slot: Slot,
    pub digest: Digest,
    pub bytes: u32,
    pub timed_out: bool,
    pub token: u64,
    pub id: Index,
}

impl BodyKey {
    pub(crate) fn new(id: Index, message: &Message, delivery: &Delivery) -> Self {
        let Message { slot, digest, bytes, .. } = *message;
        Self { slot, digest, bytes, timed_out: delivery.deadline_ms.is_none(), token: delivery.token, id }
    }

    /// The first and the last key that a delivery of this body can have.
    pub(crate) fn bounds(slot: Slot, body: &[u8]) -> (Self, Self) {
        let first =
            Self { slot, digest: Digest::of(body), bytes: body.len() as u32, timed_out: false, token: 0, id: 0 };
        let last = Self { timed_out: true, token: u64::MAX, id: Index::MAX, ..first };
        (first, last)
    }
}

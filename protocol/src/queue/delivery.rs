//! Commands on deliveries: one, or many at once.

use serde::{Deserialize, Serialize};

use crate::error::ErrorCode;
use crate::lock::IfToken;
use crate::spec::specs;

/// Identifies one delivery of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// [`super::Delivery::id`].
    pub id: u64,
    /// [`super::Delivery::token`]. An acknowledgement with the highest value removes a message that was ever delivered,
    /// whoever has it now.
    pub token: u64,
}

impl Receipt {
    /// The token with which an acknowledgement names every delivery of its message.
    pub const ANY_TOKEN: u64 = u64::MAX;
}

/// The state of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MessageState {
    /// It can be delivered as soon as its key is free.
    #[default]
    Ready,
    /// It is scheduled for later, or waits after a failed delivery.
    Delayed,
    /// It has been delivered and not yet acknowledged.
    InFlight,
    /// It is not delivered any more unless it is redriven.
    Dead,
}

/// Restarts the visibility timeout of a delivery.
///
/// Errors: `NotInFlight` if the delivery has timed out or the message is gone; `StaleReceipt` if the message has been
/// delivered again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extend {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
    /// The new visibility timeout in milliseconds of log time, 1 to [`crate::limits::VISIBILITY_MS_MAX`]; 0 for the
    /// queue's own.
    #[serde(default)]
    pub visibility_ms: u32,
}

/// Answer to [`Extend`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extended {
    /// The message's id.
    pub id: u64,
}

/// Returns a delivery to the queue. Its receipt is no longer valid: a late acknowledgement gets `NotInFlight`.
///
/// Errors: those of [`Extend`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nack {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
    /// Milliseconds of log time until the next delivery, 0 to [`crate::limits::BACK_OFF_MS_MAX`]; nil for the
    /// back-off of the message or its queue.
    #[serde(default)]
    pub delay_ms: Option<u32>,
    /// The reason, for the message's history. The node cuts it to [`crate::limits::REASON_BYTES_MAX`] bytes.
    #[serde(default)]
    pub reason: String,
    /// Marks the message dead at once, because no consumer can process it.
    #[serde(default)]
    pub reject: bool,
    /// The lock grant that must be active, if any.
    #[serde(default)]
    pub if_token: Option<IfToken>,
}

/// Answer to [`Nack`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nacked {
    /// The state of the message now: ready, delayed or dead. Also dead if its time to live is over and it was dropped.
    pub state: MessageState,
}

/// Returns deliveries that no consumer has seen: the messages are back at their positions at once. The deliveries do
/// not count towards the maximum, and are not in the history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GiveBack {
    /// Name of the queue.
    pub queue: String,
    /// 1 to [`crate::limits::BATCH_MAX`].
    pub receipts: Vec<Receipt>,
}

/// Answer to [`GiveBack`]. Every message that is not listed is back at its position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenBack {
    /// The rejected receipts, in the order of the request.
    pub refused: Vec<RefusedReceipt>,
}

/// Acknowledges several deliveries of one queue independently of each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckMany {
    /// Name of the queue.
    pub queue: String,
    /// 1 to [`crate::limits::BATCH_MAX`].
    pub receipts: Vec<Receipt>,
    /// The lock grant that must be active, if any. Otherwise no delivery is acknowledged.
    #[serde(default)]
    pub if_token: Option<IfToken>,
}

/// Answer to [`AckMany`]. Every message that is not listed has been removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckedMany {
    /// The rejected receipts, in the order of the request.
    pub refused: Vec<RefusedReceipt>,
}

/// A rejected receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedReceipt {
    /// Its position in the request, from 0.
    pub place: u32,
    /// `NotInFlight` or `StaleReceipt`.
    pub code: ErrorCode,
}

specs! {
    Extend { queue, receipt, visibility_ms } {
        check: [name("queue", queue), in_range("visibility_ms", *visibility_ms, 0, VISIBILITY_MS_MAX)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Nack { queue, receipt, delay_ms, reason, reject, if_token } {
        check: [
            name("queue", queue),
            validate::if_token(if_token.as_ref()),
            in_range("delay_ms", delay_ms.unwrap_or(0), 0, BACK_OFF_MS_MAX),
            at_most("reason", reason.len(), REASON_BYTES_MAX),
        ],
        needs: [On(QueueTake, queue), if_token],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { if_token: if_token.as_ref(), settles: Settles::One(*receipt), ..Effect::NONE },
        level: super::policy::level_of_wait(delay_ms.unwrap_or(0)),
    }
    AckMany { queue, receipts, if_token } {
        check: [
            name("queue", queue),
            validate::if_token(if_token.as_ref()),
            count("receipts", receipts, 1, BATCH_MAX as usize),
        ],
        needs: [On(QueueTake, queue), if_token],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect { if_token: if_token.as_ref(), settles: Settles::Many(receipts), ..Effect::NONE },
    }
    GiveBack { queue, receipts } {
        check: [name("queue", queue), count("receipts", receipts, 1, BATCH_MAX as usize)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { settles: Settles::Many(receipts), ..Effect::NONE },
    }
}

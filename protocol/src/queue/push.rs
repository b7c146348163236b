//! Subscriptions: the node pushes deliveries, as many as the client has granted credit for.

use serde::{Deserialize, Serialize};

use super::Delivery;
use crate::error::Error;
use crate::spec::specs;

/// Asks a node to push deliveries over this connection as soon as messages are ready. When the connection ends,
/// unacknowledged deliveries return to the queue at once, unless the silence of either side has ended it.
///
/// Errors: `TooLarge` if the connection has [`crate::limits::SUBSCRIPTIONS_MAX`] subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscribe {
    /// Name of the queue.
    pub queue: String,
    /// Name of the consumer; at most [`crate::limits::CONSUMER_BYTES_MAX`] bytes.
    pub consumer: String,
    /// Number of deliveries that the node may push, 0 to [`crate::limits::CREDIT_MAX`]. Each delivery uses one.
    pub credit: u32,
    /// As in [`super::Dequeue::visibility_ms`].
    #[serde(default)]
    pub visibility_ms: u32,
}

/// Answer to [`Subscribe`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscribed {
    /// Id of the subscription on this connection: the request's id, which stays in use until the subscription ends.
    pub subscription: u64,
}

/// Deliveries of a subscription, each hidden from others for its visibility timeout from now on, or its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pushed {
    /// [`Subscribed::subscription`].
    pub subscription: u64,
    /// At least one, unless the subscription has ended.
    pub deliveries: Vec<Delivery>,
    /// Why the node ended the subscription, if it did.
    #[serde(default)]
    pub error: Option<Error>,
}

/// Grants a subscription more credit. The total is capped at [`crate::limits::CREDIT_MAX`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credit {
    /// The subscription. The error is `InvalidArgument` if the connection does not have it.
    pub subscription: u64,
    /// Number of further deliveries.
    pub more: u32,
}

/// Answer to [`Credit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credited {
    /// The total credit now.
    pub credit: u32,
}

/// Ends a subscription. After the answer, unacknowledged deliveries return to the queue, and count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsubscribe {
    /// The subscription. The error is `InvalidArgument` if the connection does not have it.
    pub subscription: u64,
}

/// Answer to [`Unsubscribe`]. No push of the subscription follows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsubscribed {}

specs! {
    Subscribe { queue, consumer, credit, visibility_ms } {
        check: [
            name("queue", queue),
            at_most("consumer", consumer.len(), CONSUMER_BYTES_MAX),
            in_range("credit", *credit, 0, CREDIT_MAX),
            in_range("visibility_ms", *visibility_ms, 0, VISIBILITY_MS_MAX),
        ],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    // These two only reach subscriptions of the same connection.
    Credit { subscription, more } {
        check: [],
        needs: [],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Unsubscribe { subscription } {
        check: [],
        needs: [],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}

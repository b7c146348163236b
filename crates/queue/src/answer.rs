//! The results of commands that deliver messages. They lack the bodies, which are on disk, so they differ from the
//! answers on the wire. Sessions store them.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::queue::{Attributes, DeliveryTerms, MessageDates};

/// One delivered message, without its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveredMessage {
    /// The message's id.
    pub id: Index,
    /// The fencing token of this delivery; id and token are the receipt.
    pub token: u64,
    /// How often the message has been delivered, this time included.
    pub deliveries: u32,
    /// Priority, key and tenant; None if it has none of them.
    #[serde(default)]
    pub attributes: Option<Box<Attributes>>,
    /// Its limits, from feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<Box<DeliveryTerms>>,
}

/// The answer to a receive, without the bodies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    /// In the order of their delivery.
    pub messages: Vec<DeliveredMessage>,
    /// When each of them was sent and first delivered.
    pub dates: Vec<MessageDates>,
    /// The number of messages that died instead, because they had no delivery left.
    pub died: u32,
}

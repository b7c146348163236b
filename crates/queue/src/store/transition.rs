//! How far the order of a queue has followed a change of its policy. `scheduling::transition` moves it forward.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::queue::Policy;

/// Two cursors, one over the messages and one over the keys. It is stored, so a replica that is restored in the middle
/// builds the same order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transition {
    /// Messages with lower ids are listed under their tenants.
    pub(crate) fair_below: Index,
    /// Keys up to this one have `new_key_max`, the others `old_key_max`.
    pub(crate) keys_through: String,
    pub(crate) old_key_max: u32,
    pub(crate) new_key_max: u32,
}

impl Transition {
    /// An order that follows this policy throughout.
    pub(crate) fn complete(policy: &Policy) -> Self {
        let fair_below = if policy.fair { Index::MAX } else { 0 };
        let key_max = policy.key_in_flight_max;
        Self { fair_below, keys_through: String::new(), old_key_max: key_max, new_key_max: key_max }
    }

    /// The `key_in_flight_max` that applies to a key now.
    pub(crate) fn key_max(&self, key: &str) -> u32 {
        if key <= self.keys_through.as_str() { self.new_key_max } else { self.old_key_max }
    }
}

//! The policy of a declared queue.

use serde::{Deserialize, Serialize};

/// How a declared queue behaves. The defaults describe a queue that was not declared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// A message is dead after this many deliveries without an acknowledgement; 0 for no maximum.
    #[serde(default)]
    pub max_deliveries: u32,
    /// How long a message waits after a failed delivery.
    #[serde(default)]
    pub back_off: BackOff,
    /// Visibility timeout in milliseconds for requests that give none, up to [`crate::limits::VISIBILITY_MS_MAX`]; 0
    /// means [`crate::limits::VISIBILITY_MS_DEFAULT`].
    #[serde(default)]
    pub visibility_ms: u32,
    /// Maximum number of messages in all states; 0 for none.
    #[serde(default)]
    pub messages_max: u64,
    /// Maximum size of all bodies together; 0 for none.
    #[serde(default)]
    pub bytes_max: u64,
    /// A ready message expires at this age, in milliseconds of log time; 0 for never.
    #[serde(default)]
    pub age_ms_max: u64,
    /// The action if the queue is full.
    #[serde(default)]
    pub overflow: Overflow,
    /// The action on expired messages.
    #[serde(default)]
    pub expired: Expired,
    /// How long a `dedup_id` is remembered, in milliseconds of wall time, up to [`crate::limits::DEDUP_WINDOW_MS_MAX`];
    /// 0 means [`crate::limits::DEDUP_WINDOW_MS_DEFAULT`].
    #[serde(default)]
    pub dedup_window_ms: u32,
    /// A waiting message rises by one priority every so many milliseconds; 0 for strict priorities.
    #[serde(default)]
    pub ageing_ms: u32,
    /// Maximum number of messages with the same key in flight, up to [`crate::limits::KEY_IN_FLIGHT_MAX`]; 0 means 1.
    /// Only 1 keeps the order of a key.
    #[serde(default)]
    pub key_in_flight_max: u32,
    /// Whether tenants share the deliveries of a priority by their weights.
    #[serde(default)]
    pub fair: bool,
    /// At most [`crate::limits::WEIGHTS_MAX`], each tenant once. Tenants that are not listed have the weight 1.
    #[serde(default)]
    pub weights: Vec<TenantWeight>,
    /// Number of partitions, each a queue of its own, up to [`crate::limits::PARTITIONS_MAX`]; 0 and 1 mean one queue.
    #[serde(default)]
    pub partitions: u32,
}

/// How long a message waits after its n-th failed delivery, at most [`crate::limits::BACK_OFF_MS_MAX`] milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackOff {
    /// It does not wait.
    #[default]
    None,
    /// Always the same time.
    Fixed {
        /// Milliseconds.
        ms: u32,
    },
    /// `step_ms` times n.
    Linear {
        /// The first wait in milliseconds, and the increase of each further one.
        step_ms: u32,
        /// The longest wait.
        max_ms: u32,
    },
    /// `first_ms` times 2 to the power of n - 1.
    Exponential {
        /// Milliseconds of the first wait.
        first_ms: u32,
        /// The longest wait.
        max_ms: u32,
        /// Shortens each wait by a random share of up to this many percent, 0 to 100. All replicas compute the same
        /// share.
        #[serde(default)]
        jitter_percent: u32,
    },
}

impl BackOff {
    /// The feature level that a cluster needs for it.
    pub(super) fn level(self) -> u32 {
        level_of_wait(match self {
            Self::None => 0,
            Self::Fixed { ms } => ms,
            Self::Linear { step_ms: first_ms, max_ms } | Self::Exponential { first_ms, max_ms, .. } => {
                first_ms.max(max_ms)
            }
        })
    }
}

/// The feature level for a wait after a failed delivery. Older replicas would refuse a long one that the others apply.
pub(super) fn level_of_wait(ms: u32) -> u32 {
    if ms > crate::limits::VISIBILITY_MS_MAX { 4 } else { 1 }
}

/// The action if a queue is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// The new message is rejected with `QueueFull`.
    #[default]
    Reject,
    /// The oldest message that is not in flight is dropped.
    DropOldest,
}

/// The action on an expired message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expired {
    /// It is removed.
    #[default]
    Drop,
    /// It becomes dead, so that it can be inspected and redriven.
    Bury,
}

/// A tenant's share of the deliveries, relative to the other waiting tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantWeight {
    /// The tenant.
    pub tenant: String,
    /// 1 to [`crate::limits::WEIGHT_MAX`].
    pub weight: u32,
}

impl BackOff {
    /// How long a message waits after this failed delivery, in milliseconds of log time.
    pub fn wait_ms(self, id: u64, token: u64, attempt: u32) -> u32 {
        let round = attempt.max(1);
        match self {
            Self::None => 0,
            Self::Fixed { ms } => ms,
            Self::Linear { step_ms, max_ms } => step_ms.saturating_mul(round).min(max_ms),
            Self::Exponential { first_ms, max_ms, jitter_percent } => {
                let longest_ms =
                    1u32.checked_shl(round - 1).map_or(u32::MAX, |factor| first_ms.saturating_mul(factor)).min(max_ms);
                let spread_ms = u64::from(longest_ms) * u64::from(jitter_percent.min(100)) / 100;
                // Not a random number, because every replica must get the same one.
                let hash = || xxhash_rust::xxh3::xxh3_64([id.to_be_bytes(), token.to_be_bytes()].as_flattened());
                longest_ms - if spread_ms == 0 { 0 } else { (hash() % (spread_ms + 1)) as u32 }
            }
        }
    }
}

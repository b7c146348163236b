//! The settings of a queue, and their table. Flags, `/v1`, what `show` prints and the Python package follow from it.
//!
//! A new setting is a last field of [`QueueLimits`] that is left out while it has its default, a case of [`Setting`],
//! and a row of the table with the highest feature level.

use serde::{Deserialize, Serialize};

use super::{BackOff, Expired, Header, JobEnd, Overflow, Policy, Profile, TenantWeight};
use crate::error::Error;
use crate::limits::{
    DEDUP_WINDOW_MS_DEFAULT, DEDUP_WINDOW_MS_MAX, KEY_IN_FLIGHT_MAX, NAME_BYTES_MAX, RATE_COUNT_MAX,
    RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN, TTL_MS_MAX, VISIBILITY_MS_DEFAULT, VISIBILITY_MS_MAX,
};
use crate::table::{Home, Kind, Row, Unit, Value, choices, number, settings};
use crate::validate::{self, in_range};

/// The settings of a declared queue that [`super::Amend`] alone changes. A [`super::Declare`] leaves them as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLimits {
    /// The highest rate of deliveries, repeated ones included; nil for none.
    #[serde(default)]
    pub rate: Option<Rate>,
    /// Maximum number of messages in flight; 0 for none. By key, this sets [`Policy::key_in_flight_max`].
    #[serde(default)]
    pub in_flight_max: u32,
    /// The scope of `rate` and `in_flight_max`.
    #[serde(default)]
    pub by: LimitBy,
    /// A dead message is removed after this many milliseconds, or up to a twentieth later; 0 for never.
    #[serde(default)]
    pub dead_ms_max: u64,
    /// With a `rate`, so many deliveries may go at once after an idle time, up to [`crate::limits::RATE_COUNT_MAX`]; 0
    /// means 1. A period then has up to this many more than its count, less one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub burst: u32,
}

pub(super) fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// At most `count` deliveries in any period of `per_ms`. They are spread evenly, so an idle time saves nothing up
/// but a [`QueueLimits::burst`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// 1 to [`crate::limits::RATE_COUNT_MAX`].
    pub count: u32,
    /// [`crate::limits::RATE_PERIOD_MS_MIN`] to [`crate::limits::RATE_PERIOD_MS_MAX`] milliseconds of log time.
    pub per_ms: u32,
}

/// The messages that share a limit. By key or tenant, a message without one is not limited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LimitBy {
    /// All messages of the queue. Not for a queue with partitions, which are in several groups.
    #[default]
    Queue,
    /// Those with the same key.
    Key,
    /// Those of the same tenant. This sets [`Policy::fair`]. Not for a queue with partitions.
    Tenant,
}

/// A field of [`Policy`], [`QueueLimits`] or [`Profile`], with its new value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Setting {
    /// [`Policy::max_deliveries`]
    MaxDeliveries(u32),
    /// [`Policy::back_off`]
    BackOff(BackOff),
    /// [`Policy::visibility_ms`]
    VisibilityMs(u32),
    /// [`Policy::messages_max`]
    MessagesMax(u64),
    /// [`Policy::bytes_max`]
    BytesMax(u64),
    /// [`Policy::age_ms_max`]
    AgeMsMax(u64),
    /// [`Policy::overflow`]
    Overflow(Overflow),
    /// [`Policy::expired`]
    Expired(Expired),
    /// [`Policy::dedup_window_ms`]
    DedupWindowMs(u32),
    /// [`Policy::ageing_ms`]
    AgeingMs(u32),
    /// [`Policy::key_in_flight_max`]
    KeyInFlightMax(u32),
    /// [`Policy::fair`]
    Fair(bool),
    /// [`Policy::weights`], all of them.
    Weights(Vec<TenantWeight>),
    /// The weight of one tenant; the others stay.
    Weight(TenantWeight),
    /// [`QueueLimits::rate`]; a `count` of 0 for none.
    Rate(Rate),
    /// [`QueueLimits::in_flight_max`]
    InFlightMax(u32),
    /// [`QueueLimits::by`]
    LimitBy(LimitBy),
    /// [`QueueLimits::dead_ms_max`]
    DeadMsMax(u64),
    /// [`Profile::dead_to`], in any group; the client needs `queue:take` here and `queue:send` there. With a target, a
    /// message whose last delivery has timed out stays ready, and dies when a dequeue reaches it.
    DeadTo(String),
    /// One of [`Profile::attributes`]; the others stay.
    Attribute(Header),
    /// Removes the attribute with this name.
    NoAttribute(String),
    /// [`QueueLimits::burst`]
    Burst(u32),
    /// [`super::EndEvents::to`]; the client needs `queue:look` here and `queue:send` there.
    EventsTo(String),
    /// [`super::EndEvents::states`]
    Events(Vec<JobEnd>),
}

choices! {
    Overflow { Reject => "reject", DropOldest => "drop_oldest" }
    Expired { Drop => "drop", Bury => "bury" }
    LimitBy { Queue => "queue", Key => "key", Tenant => "tenant" }
}

// The case and its field; its name and flag; its feature level and values; its meaning and default.
settings! {
    MaxDeliveries in Policy.max_deliveries, "max_deliveries", "max-deliveries",
        level 1, number(Unit::Count, u32::MAX as u64, 0),
        "Deliveries after which a message is dead", "no limit";
    BackOff in Policy.back_off, "back_off", "back-off",
        level 1, Kind::BackOff,
        "The wait after a failed delivery", "none";
    VisibilityMs in Policy.visibility_ms, "visibility_ms", "visibility",
        level 1, number(Unit::Ms, VISIBILITY_MS_MAX as u64, VISIBILITY_MS_DEFAULT),
        "The visibility timeout for consumers that set none", "30 s";
    MessagesMax in Policy.messages_max, "messages_max", "messages-max",
        level 1, number(Unit::Count, u64::MAX, 0),
        "The most messages in all states", "no limit";
    BytesMax in Policy.bytes_max, "bytes_max", "bytes-max",
        level 1, number(Unit::Bytes, u64::MAX, 0),
        "The most bytes of all bodies", "no limit";
    AgeMsMax in Policy.age_ms_max, "age_ms_max", "age-max",
        level 1, number(Unit::Ms, u64::MAX, 0),
        "The age at which a ready message expires", "never";
    Overflow in Policy.overflow, "overflow", "drop-oldest",
        level 1, Kind::Choice { name: "Overflow", words: Overflow::WORDS },
        "A full queue can drop its oldest message", "it rejects the new one";
    Expired in Policy.expired, "expired", "bury-expired",
        level 1, Kind::Choice { name: "Expiry", words: Expired::WORDS },
        "Expired messages can be buried as dead ones", "they are dropped";
    DedupWindowMs in Policy.dedup_window_ms, "dedup_window_ms", "dedup-window",
        level 1, number(Unit::Ms, DEDUP_WINDOW_MS_MAX as u64, DEDUP_WINDOW_MS_DEFAULT),
        "How long a deduplication id is remembered", "5 min";
    AgeingMs in Policy.ageing_ms, "ageing_ms", "ageing",
        level 1, number(Unit::Ms, u32::MAX as u64, 0),
        "The time after which a ready message gains one priority", "never";
    KeyInFlightMax in Policy.key_in_flight_max, "key_in_flight_max", "key-in-flight-max",
        level 1, number(Unit::Count, KEY_IN_FLIGHT_MAX as u64, 0),
        "The most messages of one key in flight", "1, which keeps their order";
    Fair in Policy.fair, "fair", "fair",
        level 1, Kind::Flag,
        "Whether tenants take turns, by their weights", "they do not";
    Weights in Policy.weights, "weights", "weight",
        level 1, Kind::Weights,
        "The weight of each tenant in a fair queue", "1";
    Rate in Limits.rate, "rate", "rate",
        level 3, Kind::Rate,
        "The most deliveries in a period, over all consumers and evenly spread", "no limit";
    InFlightMax in Limits.in_flight_max, "in_flight_max", "in-flight-max",
        level 3, number(Unit::Count, u32::MAX as u64, 0),
        "The most messages in flight, over all consumers", "no limit";
    LimitBy in Limits.by, "limit_by", "limit-by",
        level 3, Kind::Choice { name: "LimitBy", words: LimitBy::WORDS },
        "The scope of the rate and of the maximum in flight", "the whole queue";
    DeadMsMax in Limits.dead_ms_max, "dead_ms_max", "dead-max-age",
        level 3, number(Unit::Ms, TTL_MS_MAX, 0),
        "The time after which a dead message is removed", "never";
    Burst in Limits.burst, "burst", "burst",
        level 4, number(Unit::Count, RATE_COUNT_MAX as u64, 0),
        "The deliveries that a rate lets go at once after an idle time", "1";
}

impl LimitBy {
    /// The word for it in lower case, such as `key`.
    pub const fn name(self) -> &'static str {
        Self::WORDS[self as usize]
    }
}

impl QueueLimits {
    /// Gives a policy the settings that these limits rest on: the order of keys counts their flights, and the lanes of
    /// a fair queue know tenants.
    pub fn suit(&self, policy: &mut Policy) {
        match self.by {
            LimitBy::Key if self.in_flight_max > 0 => policy.key_in_flight_max = self.in_flight_max,
            LimitBy::Tenant => policy.fair = true,
            LimitBy::Key | LimitBy::Queue => {}
        }
    }

    /// Whether all that is set here and in this policy has an effect on a topic.
    pub(super) fn apply_to_topic(&self, policy: &Policy) -> bool {
        let mut rows = Home::Policy.rows().chain(Home::Limits.rows());
        rows.all(|row| row.applies_to_topic() || !row.is_set(policy, self))
    }

    /// Whether there is a rate or a maximum in flight.
    pub fn limit_deliveries(&self) -> bool {
        self.rate.is_some() || self.in_flight_max > 0
    }

    /// Checks the limits, and that they suit a queue with this policy.
    ///
    /// # Errors
    /// `InvalidArgument`, `TooLarge`.
    pub fn check(&self, policy: &Policy) -> Result<(), Error> {
        validate::policy(policy)?;
        if let Some(Rate { count, per_ms }) = self.rate {
            in_range("the count of the rate", count, 1, RATE_COUNT_MAX)?;
            in_range("per_ms of the rate", per_ms, RATE_PERIOD_MS_MIN, RATE_PERIOD_MS_MAX)?;
        }
        Home::Limits.check_numbers(policy, self)?;
        if self.by == LimitBy::Key {
            return in_range("in_flight_max of a key", self.in_flight_max, 0, KEY_IN_FLIGHT_MAX);
        }
        let why = "partitions are in several groups, which cannot share a rate or a maximum in flight: limit by key, or use one partition";
        validate::holds(policy.partitions <= 1 || !self.limit_deliveries(), why)
    }

    /// The settings that give another queue these limits.
    pub fn settings(&self) -> Vec<Setting> {
        self.settings_after(&Self::default())
    }

    /// The settings that replace the `old` limits. One of a level that the cluster may not have yet is left out
    /// unless a queue uses it.
    pub(crate) fn settings_after(&self, old: &Self) -> Vec<Setting> {
        let policy = Policy::default();
        let is_used = |row: &Row| [self, old].iter().any(|limits| row.is_set(&policy, limits));
        let needed = Home::Limits.rows().filter(|row| row.level <= crate::command::LEVEL_MIN || is_used(row));
        needed.filter_map(|row| row.setting(row.value(&policy, self))).collect()
    }
}

impl Setting {
    /// Writes the value into its field, unless that is in the profile.
    pub fn apply(&self, policy: &mut Policy, limits: &mut QueueLimits) {
        let Self::Weight(new) = self else {
            self.store(policy, limits);
            limits.rate = limits.rate.filter(|rate| rate.count > 0);
            return;
        };
        match policy.weights.iter_mut().find(|weight| weight.tenant == new.tenant) {
            Some(weight) => weight.weight = new.weight,
            None => policy.weights.push(new.clone()),
        }
    }

    /// Whether a topic takes it.
    pub(super) fn applies_to_topic(&self) -> bool {
        let (mut policy, mut limits) = Default::default();
        self.apply(&mut policy, &mut limits);
        limits.apply_to_topic(&policy) && !matches!(self, Self::DeadTo(to) | Self::EventsTo(to) if !to.is_empty())
    }

    /// Whether its field is in the profile.
    pub fn is_of_profile(&self) -> bool {
        matches!(
            self,
            Self::DeadTo(_) | Self::Attribute(_) | Self::NoAttribute(_) | Self::EventsTo(_) | Self::Events(_)
        )
    }

    /// Writes the value into its field, if that is in the profile.
    pub fn apply_to_profile(&self, profile: &mut Profile) {
        match self {
            Self::DeadTo(to) => (profile.dead_to, profile.trouble) = (to.clone(), String::new()),
            Self::Attribute(new) => match profile.attributes.binary_search_by(|it| it.name.cmp(&new.name)) {
                Ok(index) => profile.attributes[index] = new.clone(),
                Err(index) => profile.attributes.insert(index, new.clone()),
            },
            Self::NoAttribute(name) => profile.attributes.retain(|it| it.name != *name),
            Self::EventsTo(to) => profile.events.get_or_insert_default().to.clone_from(to),
            Self::Events(states) => profile.events.get_or_insert_default().states.clone_from(states),
            _ => {}
        }
    }

    /// The feature level that a cluster needs for it.
    pub(super) fn level(&self) -> u32 {
        match self {
            Self::BackOff(back_off) => back_off.level(),
            Self::EventsTo(_) | Self::Events(_) => 7,
            _ => self.level_of_row(),
        }
    }

    pub(super) fn attribute_bytes(&self) -> usize {
        match self {
            Self::Attribute(Header { name, value }) => name.len() + value.len(),
            Self::NoAttribute(name) => name.len(),
            _ => 0,
        }
    }

    /// Checks the value by itself.
    pub(super) fn check(&self) -> Result<(), Error> {
        let (mut policy, mut limits) = Default::default();
        match self {
            Self::Weights(weights) => validate::count("weights", weights, 0, crate::limits::WEIGHTS_MAX)?,
            Self::DeadTo(to) => validate::at_most("dead_to", to.len(), NAME_BYTES_MAX)?,
            Self::EventsTo(to) => validate::at_most("events_to", to.len(), NAME_BYTES_MAX)?,
            Self::Events(states) => validate::count("events", states, 1, JobEnd::ALL.len())?,
            Self::Attribute(Header { name, .. }) | Self::NoAttribute(name) => {
                validate::not_empty("the name of an attribute", name)?
            }
            _ => {}
        }
        self.apply(&mut policy, &mut limits);
        limits.check(&policy)
    }
}

//! Limits on the deliveries of a queue over all its consumers, and changes of single settings. All need feature level 3.

use serde::{Deserialize, Serialize};

use super::{BackOff, Expired, Header, IfQueue, Overflow, Policy, Profile, Receipt, TenantWeight};
use crate::error::Error;
use crate::limits::{
    KEY_IN_FLIGHT_MAX, NAME_BYTES_MAX, RATE_COUNT_MAX, RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN, TTL_MS_MAX,
};
use crate::spec::specs;
use crate::validate::{self, in_range};

/// The settings of a declared queue that [`Amend`] alone changes. A [`super::Declare`] leaves them as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLimits {
    /// The highest rate of deliveries, repeated ones included; nil for none.
    #[serde(default)]
    pub rate: Option<Rate>,
    /// Maximum number of messages in flight; 0 for none. By key, this sets [`Policy::key_in_flight_max`].
    #[serde(default)]
    pub in_flight_max: u32,
    /// Whom `rate` and `in_flight_max` count for.
    #[serde(default)]
    pub by: LimitBy,
    /// A dead message is removed after this many milliseconds, or up to a twentieth later; 0 for never.
    #[serde(default)]
    pub dead_ms_max: u64,
}

/// At most `count` deliveries in any period of `per_ms`. They are spread evenly, so an idle time saves nothing up.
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
}

/// Changes some settings of a queue in one step and keeps the others, so two clients lose no change of each other.
/// Declares the queue if necessary. Each partition needs the command too. Needs feature level 3.
///
/// Errors: those of [`super::Declare`] and of `if_queue`; `InvalidArgument` or `TooLarge` if the result breaks a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amend {
    /// Name of the queue.
    pub queue: String,
    /// The changes, in their order; at most [`crate::limits::SETTINGS_MAX`].
    pub settings: Vec<Setting>,
    /// The condition on the queue, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_queue: Option<IfQueue>,
}

/// Answer to [`Amend`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amended {
    /// False if the queue was declared before.
    pub made: bool,
    /// The policy now.
    pub policy: Box<Policy>,
    /// The limits now.
    pub limits: QueueLimits,
}

/// Puts a delivery off: the message comes again after a delay, and the delivery does not count as an attempt. The
/// message holds its key meanwhile. Needs feature level 3.
///
/// Errors: those of [`super::Extend`]; with `hold`, those of [`Hold`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snooze {
    /// Name of the queue.
    pub queue: String,
    /// The delivery.
    pub receipt: Receipt,
    /// Milliseconds of log time, 0 to [`crate::limits::TTL_MS_MAX`].
    pub delay_ms: u64,
    /// Also holds all messages that share its limit for that long, as [`Hold`] does. Without a limit these are the
    /// messages of its key, else those of its tenant in a fair queue, else all. A longer hold stays.
    #[serde(default)]
    pub hold: bool,
}

/// Answer to [`Snooze`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snoozed {
    /// The messages that are held too, if `hold` was set.
    pub held: Option<LimitBy>,
}

/// Stops the deliveries of a queue, a key or a tenant for a time, with or without a limit. Needs feature level 3.
///
/// Errors: `QueuePartitioned`; `InvalidArgument` for a tenant of a queue that is not fair; `Overloaded` if the group
/// limits its maximum number of keys and tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// Name of the queue.
    pub queue: String,
    /// The kind of `subject`.
    pub by: LimitBy,
    /// The key or the tenant; empty for the queue.
    pub subject: String,
    /// Milliseconds of log time, up to [`crate::limits::TTL_MS_MAX`]. A longer hold stays; 0 ends any.
    pub for_ms: u64,
}

/// Answer to [`Hold`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Milliseconds until the hold ends.
    pub left_ms: u64,
}

/// Deletes a queue: its messages in all states, its declaration, its deduplication ids and its holds. The cluster
/// finishes the work by itself. Until then the queue delivers nothing, and an enqueue gets `QueueDraining`. Schedules
/// stay. Needs feature level 3.
///
/// Errors: `QueuePartitioned`; those of `if_queue`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteQueue {
    /// Name of the queue.
    pub queue: String,
    /// The condition on the queue, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_queue: Option<IfQueue>,
    /// Only empties the queue: its declaration stays, with its limits and its profile. Needs `if_queue`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_declaration: bool,
}

/// Answer to [`DeleteQueue`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueDeleted {
    /// Whether the queue had messages or a declaration.
    pub existed: bool,
    /// Number of its messages.
    pub messages: u64,
}

impl Amend {
    /// An amendment without a condition.
    pub fn new(queue: impl Into<String>, settings: Vec<Setting>) -> Self {
        Self { queue: queue.into(), settings, if_queue: None }
    }
}

impl DeleteQueue {
    /// A whole deletion without a condition.
    pub fn new(queue: impl Into<String>) -> Self {
        Self { queue: queue.into(), ..Self::default() }
    }
}

/// The queue to which these settings send dead messages.
fn dead_to(settings: &[Setting]) -> Option<&str> {
    let last = settings.iter().rev().find_map(|it| if let Setting::DeadTo(to) = it { Some(to.as_str()) } else { None });
    last.filter(|to| !to.is_empty())
}

/// Whether a name is that of a queue or of one of its partitions.
fn is_within(name: &str, queue: &str) -> bool {
    name == queue || crate::placement::partition(name).is_some_and(|(whole, _)| whole == queue)
}

impl LimitBy {
    /// The word for it in lower case, such as `key`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Key => "key",
            Self::Tenant => "tenant",
        }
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
        in_range("dead_ms_max", self.dead_ms_max, 0, TTL_MS_MAX)?;
        if self.by == LimitBy::Key {
            return in_range("in_flight_max of a key", self.in_flight_max, 0, KEY_IN_FLIGHT_MAX);
        }
        let why = "partitions are in several groups, which cannot share a rate or a maximum in flight: limit by key, or use one partition";
        validate::holds(policy.partitions <= 1 || !self.limit_deliveries(), why)
    }

    /// The settings that give another queue these limits.
    pub fn settings(&self) -> Vec<Setting> {
        let Self { rate, in_flight_max, by, dead_ms_max } = *self;
        let rate = Setting::Rate(rate.unwrap_or_default());
        vec![rate, Setting::InFlightMax(in_flight_max), Setting::LimitBy(by), Setting::DeadMsMax(dead_ms_max)]
    }
}

impl Setting {
    /// Writes the value into its field, unless that is in the profile.
    pub fn apply(&self, policy: &mut Policy, limits: &mut QueueLimits) {
        match self.clone() {
            Self::MaxDeliveries(it) => policy.max_deliveries = it,
            Self::BackOff(it) => policy.back_off = it,
            Self::VisibilityMs(it) => policy.visibility_ms = it,
            Self::MessagesMax(it) => policy.messages_max = it,
            Self::BytesMax(it) => policy.bytes_max = it,
            Self::AgeMsMax(it) => policy.age_ms_max = it,
            Self::Overflow(it) => policy.overflow = it,
            Self::Expired(it) => policy.expired = it,
            Self::DedupWindowMs(it) => policy.dedup_window_ms = it,
            Self::AgeingMs(it) => policy.ageing_ms = it,
            Self::KeyInFlightMax(it) => policy.key_in_flight_max = it,
            Self::Fair(it) => policy.fair = it,
            Self::Weights(it) => policy.weights = it,
            Self::Weight(it) => match policy.weights.iter_mut().find(|weight| weight.tenant == it.tenant) {
                Some(weight) => *weight = it,
                None => policy.weights.push(it),
            },
            Self::Rate(it) => limits.rate = (it.count > 0).then_some(it),
            Self::InFlightMax(it) => limits.in_flight_max = it,
            Self::LimitBy(it) => limits.by = it,
            Self::DeadMsMax(it) => limits.dead_ms_max = it,
            Self::DeadTo(_) | Self::Attribute(_) | Self::NoAttribute(_) => {}
        }
    }

    /// Whether its field is in the profile.
    pub fn is_of_profile(&self) -> bool {
        matches!(self, Self::DeadTo(_) | Self::Attribute(_) | Self::NoAttribute(_))
    }

    /// Writes the value into its field, if that is in the profile.
    pub fn apply_to_profile(&self, profile: &mut Profile) {
        match self {
            Self::DeadTo(to) => (profile.dead_to, profile.trouble) = (to.clone(), String::new()),
            Self::Attribute(new) => match profile.attributes.binary_search_by(|it| it.name.cmp(&new.name)) {
                Ok(place) => profile.attributes[place] = new.clone(),
                Err(place) => profile.attributes.insert(place, new.clone()),
            },
            Self::NoAttribute(name) => profile.attributes.retain(|it| it.name != *name),
            _ => {}
        }
    }

    fn attribute_bytes(&self) -> usize {
        match self {
            Self::Attribute(Header { name, value }) => name.len() + value.len(),
            Self::NoAttribute(name) => name.len(),
            _ => 0,
        }
    }

    /// Checks the value by itself.
    fn check(&self) -> Result<(), Error> {
        let (mut policy, mut limits) = Default::default();
        match self {
            Self::Weights(weights) => validate::count("weights", weights, 0, crate::limits::WEIGHTS_MAX)?,
            Self::DeadTo(to) => validate::at_most("dead_to", to.len(), NAME_BYTES_MAX)?,
            Self::Attribute(Header { name, .. }) | Self::NoAttribute(name) => {
                validate::not_empty("the name of an attribute", name)?
            }
            _ => {}
        }
        self.apply(&mut policy, &mut limits);
        limits.check(&policy)
    }
}

specs! {
    Amend { queue, settings, if_queue } {
        check: [
            name("queue", queue),
            count("settings", settings, 0, SETTINGS_MAX),
            settings.iter().try_for_each(Setting::check),
            at_most("the list of attributes", settings.iter().map(Setting::attribute_bytes).sum(), ATTRIBUTES_BYTES_MAX),
            validate::holds(dead_to(settings).is_none_or(|to| !is_within(to, queue)), "dead messages cannot move to their own queue: name another one"),
        ],
        needs: [
            On(QueueManage, queue),
            // The client may be able to read the bodies at the target.
            dead_to(settings).map(|_| On(QueueTake, queue)),
            dead_to(settings).map(|to| On(QueueSend, to)),
        ],
        place: FirstName,
        // It can make room: it shortens the stay of dead messages, or lifts a rate.
        effect: Effect::NONE,
    }
    Snooze { queue, receipt, delay_ms, hold } {
        check: [name("queue", queue), in_range("delay_ms", *delay_ms, 0, TTL_MS_MAX)],
        needs: [On(QueueTake, queue)],
        place: Names,
        effect: Effect { settles: Settles::One(*receipt), ..Effect::NONE },
    }
    Hold { queue, by, subject, for_ms } {
        check: [
            name("queue", queue),
            in_range("for_ms", *for_ms, 0, TTL_MS_MAX),
            validate::holds(
                subject.is_empty() == (*by == LimitBy::Queue),
                "a hold of a key or a tenant names it in subject, and a hold of the queue names none",
            ),
            at_most("subject", subject.len(), if *by == LimitBy::Key { ORDER_KEY_BYTES_MAX } else { TENANT_BYTES_MAX }),
        ],
        needs: [On(QueueTake, queue)],
        place: Names,
        effect: Effect { grows: (*for_ms > 0).then_some(Growth::Other), ..Effect::NONE },
    }
    DeleteQueue { queue, if_queue, keeps_declaration } {
        check: [
            name("queue", queue),
            validate::holds(!keeps_declaration || if_queue.is_some(), "keeps_declaration needs if_queue: give Declared"),
        ],
        needs: [On(QueueManage, queue)],
        place: Names,
        effect: Effect::NONE,
    }
}

//! Commands that change single settings of a queue, hold its deliveries back, or delete it.

use serde::{Deserialize, Serialize, Serializer};

use super::{IfQueue, LimitBy, Policy, QueueLimits, Receipt, Setting};
use crate::spec::specs;

/// Changes some settings of a queue in one step and keeps the others, so two clients lose no change of each other.
/// Declares the queue if necessary. Each partition needs the command too.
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
/// message holds its key meanwhile. A step that the delivery waits for ends the delay early: see [`super::TakeStep`].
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

/// Stops the deliveries of a queue, a key or a tenant for a time, with or without a limit.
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
/// stay.
///
/// Errors: `QueuePartitioned`; those of `if_queue` and `if_empty`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct DeleteQueue {
    /// Name of the queue.
    pub queue: String,
    /// The condition on the queue, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_queue: Option<IfQueue>,
    /// Only empties the queue: its declaration stays, with its limits and its profile. Needs `if_queue`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_declaration: bool,
    /// Changes nothing if the queue has a message, in any state, and fails with `VersionMismatch`. Needs feature level 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub if_empty: bool,
}

/// Leaves out the last fields while they have their defaults.
impl Serialize for DeleteQueue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { queue, if_queue, keeps_declaration, if_empty } = self;
        if *if_empty {
            (queue, if_queue, keeps_declaration, if_empty).serialize(serializer)
        } else if *keeps_declaration {
            (queue, if_queue, keeps_declaration).serialize(serializer)
        } else if if_queue.is_some() {
            (queue, if_queue).serialize(serializer)
        } else {
            (queue,).serialize(serializer)
        }
    }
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

/// The topic to which these settings publish the ends of jobs.
fn events_to(settings: &[Setting]) -> Option<&str> {
    let last =
        settings.iter().rev().find_map(|it| if let Setting::EventsTo(to) = it { Some(to.as_str()) } else { None });
    last.filter(|to| !to.is_empty())
}

/// Whether a name is that of a queue or of one of its partitions.
fn is_within(name: &str, queue: &str) -> bool {
    name == queue || crate::placement::partition(name).is_some_and(|(whole, _)| whole == queue)
}

specs! {
    Amend { queue, settings, if_queue } {
        check: [
            name("queue", queue),
            count("settings", settings, 0, SETTINGS_MAX),
            settings.iter().try_for_each(Setting::check),
            at_most("the list of attributes", settings.iter().map(Setting::attribute_bytes).sum(), ATTRIBUTES_BYTES_MAX),
            validate::holds(dead_to(settings).is_none_or(|to| !is_within(to, queue)), "dead messages cannot move to their own queue: name another one"),
            validate::holds(events_to(settings).is_none_or(|to| !is_within(to, queue)), "events cannot go to their own queue: name a topic"),
        ],
        needs: [
            On(QueueManage, queue),
            // The client may be able to read the bodies at the target.
            dead_to(settings).map(|_| On(QueueTake, queue)),
            dead_to(settings).map(|to| On(QueueSend, to)),
            events_to(settings).map(|_| On(QueueLook, queue)),
            events_to(settings).map(|to| On(QueueSend, to)),
        ],
        routing: FirstName,
        class: {
            sends: Sends::Nothing,
            begins_work: false,
            frees_room: false,
            applies_to_topic: settings.iter().all(Setting::applies_to_topic),
        },
        // It can make room: it shortens the stay of dead messages, or lifts a rate.
        effect: Effect::NONE,
        level: settings.iter().map(Setting::level).fold(1, u32::max),
    }
    Snooze { queue, receipt, delay_ms, hold } {
        check: [name("queue", queue), in_range("delay_ms", *delay_ms, 0, TTL_MS_MAX)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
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
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { grows: (*for_ms > 0).then_some(Growth::Other), ..Effect::NONE },
    }
    DeleteQueue { queue, if_queue, keeps_declaration, if_empty } {
        check: [
            name("queue", queue),
            validate::holds(!keeps_declaration || if_queue.is_some(), "keeps_declaration needs if_queue: give Declared"),
        ],
        needs: [On(QueueManage, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: true },
        effect: Effect::NONE,
        level: if *if_empty { 7 } else { 1 },
    }
}

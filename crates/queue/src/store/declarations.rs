//! The stored settings of declared queues, and lookups of a queue by its name.
//!
//! A declaration is a record of its own, and keeps its queue alive while that is empty. A queue that was made by its
//! first message has the default policy, and vanishes with its last message.

use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::refusal::invalid;
use trine_protocol::queue::{Flow, IfQueue, Policy, QueueLimits};
use trine_protocol::{Error, ErrorCode};

use super::Store;
use super::side_table::Row;
use super::table::Slot;

/// A declaration as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Declaration {
    pub(crate) policy: Policy,
    pub(crate) flow: Flow,
    /// No entry drops more than a bounded number of messages because of the limits. Declarations of feature level 1
    /// have no such bound.
    #[serde(default)]
    pub(crate) gradual: bool,
    /// The last entry left more messages than the limits allow: see [`Timers::overfull`](super::Timers::overfull).
    #[serde(default)]
    pub(crate) overfull: bool,
    /// The elapsed time at which the queue was paused, from feature level 4.
    #[serde(default)]
    pub(crate) paused_ms: Option<u64>,
}

/// Leaves out the last fields while they have their defaults.
impl Serialize for Declaration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { policy, flow, gradual, overfull, paused_ms } = self;
        match paused_ms {
            Some(paused_ms) => (policy, flow, gradual, overfull, paused_ms).serialize(serializer),
            None if *overfull => (policy, flow, gradual, overfull).serialize(serializer),
            None if *gradual => (policy, flow, gradual).serialize(serializer),
            None => (policy, flow).serialize(serializer),
        }
    }
}

/// Marks a declared queue as a topic. `jobs::topics` has its subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IsTopic {
    /// From feature level 6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) refuses_unrouted: bool,
}

impl Row for IsTopic {
    const LETTER: u8 = b'T';
}

impl Row for QueueLimits {
    const LETTER: u8 = b'l';
}

/// Whether a queue meets a condition. `version` is None if the queue is not declared.
pub(crate) fn meets(condition: IfQueue, version: Option<u64>) -> bool {
    match condition {
        _ if bugs::has(Bug::QueueNotRequired) => true,
        IfQueue::Declared => version.is_some(),
        IfQueue::Undeclared => version.is_none(),
        IfQueue::Version(wanted) => version == Some(wanted),
    }
}

impl Store {
    /// The slot of a queue, None if there is no such queue; an error if its messages are in partitions.
    pub(crate) fn find_unpartitioned(&self, queue: &str) -> Result<Option<Slot>, Error> {
        let Some(slot) = self.queues.find(queue) else { return Ok(None) };
        let partitions = self.queues[slot].policy().partitions;
        if partitions <= 1 {
            return Ok(Some(slot));
        }
        let last = partitions - 1;
        let why = format!(
            "queue '{queue}' is declared in {partitions} partitions: name one of '{queue}#0' to '{queue}#{last}'"
        );
        Err(Error::new(ErrorCode::QueuePartitioned, why).with_hint(partitions.to_string()))
    }

    /// [`Store::find_unpartitioned`] for a command that takes messages out of the queue, which no topic allows.
    pub(crate) fn find_consumable(&self, queue: &str) -> Result<Option<Slot>, Error> {
        let slot = self.find_unpartitioned(queue)?;
        if slot.is_some_and(|slot| self.queues[slot].is_topic()) {
            return Err(invalid(format!("'{queue}' is a topic: subscribe a queue to it, and take messages from that")));
        }
        Ok(slot)
    }

    /// The slot of a topic.
    pub(crate) fn find_topic(&self, topic: &str) -> Result<Slot, Error> {
        let slot = self.queues.find(topic).filter(|slot| self.queues[*slot].is_topic());
        slot.ok_or_else(|| Error::new(ErrorCode::NoSuchQueue, format!("there is no topic '{topic}': declare it first")))
    }

    /// Whether a name is that of a topic. This costs next to nothing in a group without topics.
    pub(crate) fn is_topic(&self, name: &str) -> bool {
        !self.topics.is_empty() && self.queues.get(name).is_some_and(|queue| queue.is_topic())
    }

    /// Whether a topic refuses the messages that match no subscription.
    pub(crate) fn refuses_unrouted(&self, topic: &str) -> bool {
        self.topics.find(|| topic.to_owned()).is_some_and(|settings| settings.refuses_unrouted)
    }

    /// Refuses a setting or a command that would have no effect, if this is a topic.
    pub(crate) fn check_is_no_topic(&self, name: &str, what: &str) -> Result<(), Error> {
        if self.rules.topics_refuse_queue_settings && self.is_topic(name) {
            return Err(invalid(format!(
                "'{name}' is a topic, on which {what} has no effect: name a subscribed queue"
            )));
        }
        Ok(())
    }

    /// The number of a queue's partitions; 1 if it has none, or does not exist.
    pub(crate) fn partitions_of(&self, queue: &str) -> u32 {
        self.queues.get(queue).map_or(1, |queue| queue.policy().partitions.max(1))
    }

    /// The limits of a queue, unless they are the default.
    pub(crate) fn limits_of(&self, queue: &str) -> Option<QueueLimits> {
        self.queue_limits.find(|| queue.to_owned()).copied()
    }

    /// Whether the dead messages of a queue move to a dead-letter queue.
    pub(crate) fn has_dead_letter_queue(&self, slot: Slot) -> bool {
        self.profiles.get(&self.queues[slot].name).is_some_and(|profile| !profile.dead_to.is_empty())
    }

    /// The version of a queue's settings; None if it is not declared.
    pub(crate) fn version_of(&self, queue: &str) -> Option<u64> {
        self.declarations.get(queue)?;
        Some(self.profiles.get(queue).map_or(0, |profile| profile.version))
    }

    /// Refuses a command whose condition on its queue does not hold.
    pub(crate) fn check_condition(&self, queue: &str, condition: Option<IfQueue>) -> Result<(), Error> {
        let Some(condition) = condition else { return Ok(()) };
        match self.version_of(queue) {
            version if meets(condition, version) => Ok(()),
            None => {
                Err(Error::new(ErrorCode::NoSuchQueue, format!("queue '{queue}' is not declared: declare it first")))
            }
            Some(version) => {
                let why = format!("queue '{queue}' is declared, and has version {version}: read it again");
                Err(Error::new(ErrorCode::VersionMismatch, why).with_hint(version.to_string()))
            }
        }
    }
}

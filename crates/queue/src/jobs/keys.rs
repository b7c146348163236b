//! The keys of rows that several parts, or their effects, refer to.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::queue::LimitBy;

use crate::store::Store;
use crate::store::queues::Queue;

/// What a limit applies to: a whole queue, or one of its keys or tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LimitKey {
    pub(crate) queue: String,
    pub(crate) by: LimitBy,
    /// The key or the tenant; empty for the queue itself.
    pub(crate) subject: String,
}

impl LimitKey {
    pub(crate) fn new(queue: &str, by: LimitBy, subject: &str) -> Self {
        Self { queue: queue.to_owned(), by, subject: subject.to_owned() }
    }

    /// The queue, the key or the tenant of a message. None if it has no key, or no tenant.
    pub(crate) fn of_message(store: &Store, queue: &Queue, id: Index, by: LimitBy) -> Option<Self> {
        let subject = match by {
            LimitBy::Queue => "",
            LimitBy::Key => store.key_of(id)?,
            LimitBy::Tenant => match store.tenant_of(id) {
                "" => return None,
                tenant => tenant,
            },
        };
        Some(Self::new(&queue.name, by, subject))
    }

    /// Its subject, for a sentence about its queue.
    pub(crate) fn describe(&self) -> String {
        match self.by {
            LimitBy::Queue => "the queue".to_owned(),
            LimitBy::Key => format!("key '{}'", self.subject),
            LimitBy::Tenant => format!("tenant '{}'", self.subject),
        }
    }

    pub(crate) fn is_of(&self, queue: &str, by: LimitBy) -> bool {
        self.queue == queue && self.by == by
    }
}

/// A job that has left its queue while it ran, and still holds a slot there.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct HeldSlotKey {
    pub(crate) queue: String,
    pub(crate) id: Index,
}

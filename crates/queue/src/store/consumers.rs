//! What a queue remembers of its consumers: how many suspects each may hold, and what it has declined.
//! `scheduling::suspects` and `scheduling::declines` have the rules. Both tables are empty on an ordinary day.

use serde::{Deserialize, Serialize};

use super::Store;
use super::side_table::Row;
use super::table::Slot;

// Replicas must agree on these: other numbers need a new feature level.
/// A consumer is forgotten so long after its last change, because nothing tells the queue when it has gone.
pub(crate) const REMEMBERED_MS: u64 = 60_000;
/// The rows of all queues of a group. A further consumer is treated as a new one each time.
const CONSUMERS_MAX: usize = 100_000;

/// The hash of a decline's reason.
pub(crate) type Reason = u64;

/// One consumer of one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Consumer {
    /// How many suspects it may hold.
    pub(crate) window: u32,
    /// Why it has declined messages.
    pub(crate) reasons: Vec<Reason>,
    /// The log time at which it is forgotten.
    until_ms: u64,
}

static NEW_CONSUMER: Consumer = Consumer { window: 1, reasons: Vec::new(), until_ms: 0 };

impl Row for Consumer {
    const LETTER: u8 = b'U';

    fn due_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }
}

/// The consumers from which a declined message is hidden.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Decliners {
    /// Those that have declined a message for one of these reasons, which are sorted.
    With(Vec<Reason>),
    /// All that have declined any message. This takes the place of the reasons if there are too many.
    All,
}

impl Decliners {
    pub(crate) fn include(&self, consumer: &Consumer) -> bool {
        match self {
            Self::With(reasons) => reasons.iter().any(|reason| consumer.reasons.contains(reason)),
            Self::All => !consumer.reasons.is_empty(),
        }
    }
}

/// A declined message, until its delay is over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hidden {
    pub(crate) from: Decliners,
    /// In log time.
    pub(crate) until_ms: u64,
    /// Orders the tenants of a fair queue while the message is set aside. 0 in any other queue.
    pub(crate) turn: u64,
}

impl Row for Hidden {
    const LETTER: u8 = b'H';

    fn due_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }
}

impl Store {
    pub(crate) fn consumer(&self, queue: &str, name: &str) -> &Consumer {
        self.consumers.find(|| (queue.to_owned(), name.to_owned())).unwrap_or(&NEW_CONSUMER)
    }

    /// Changes a consumer, and remembers it. None if it has no name, or the table is full.
    pub(crate) fn update_consumer<T>(
        &mut self,
        slot: Slot,
        name: &str,
        change: impl FnOnce(&mut Consumer) -> T,
    ) -> Option<T> {
        let key = (self.queues[slot].name.to_string(), name.to_owned());
        if !name.is_empty() && !self.consumers.contains(&key) && self.consumers.len() < CONSUMERS_MAX {
            self.consumers.insert(key.clone(), NEW_CONSUMER.clone());
        }
        let until_ms = self.time.now.log_ms.saturating_add(REMEMBERED_MS);
        self.consumers.update(&key, |consumer| {
            consumer.until_ms = until_ms;
            change(consumer)
        })
    }
}

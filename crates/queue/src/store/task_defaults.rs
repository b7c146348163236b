//! The default retries of a Python task, for workers that do not apply them.
//!
//! A message carries no defaults, because they would override the policy of its queue. Its worker applies them. But
//! Python's first workers rely on the message, and would retry a failing job for ever and without a pause. So Python's
//! sender marks each body whose defaults it has left out, and the queue applies them where no worker has: after a nack
//! without a delay, and after a timeout.
//!
//! The mark is in the body, because only that passes unchanged through older nodes, outboxes, schedules and topics.

use serde::{Deserialize, Serialize};
use trine_base::ids::Index;
use trine_protocol::queue::{ATTEMPTS_DEFAULT, BACK_OFF_DEFAULT};

use super::Store;
use super::side_table::Row;

const BODY_END: &[u8] = br#""sent_with_max_deliveries":null}"#;

/// The row of a message with that mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskDefaults;

impl Row for TaskDefaults {
    const LETTER: u8 = b'K';
}

impl Store {
    /// Notes whether a new message has the mark.
    #[inline]
    pub(crate) fn note_task_defaults(&mut self, id: Index, body: &[u8]) {
        if body.ends_with(BODY_END) && self.rules.applies_task_defaults {
            self.task_defaults.insert(id, TaskDefaults);
        }
    }

    /// [`Store::max_deliveries`], or else the default of a marked message.
    pub(crate) fn max_deliveries_or_default(&self, id: Index) -> u32 {
        match self.max_deliveries(self.queue_of(id), id) {
            0 if self.task_defaults.contains(&id) => ATTEMPTS_DEFAULT,
            max => max,
        }
    }

    /// Whether a marked message without another limit has had its default attempts.
    pub(crate) fn default_attempts_exhausted(&self, id: Index) -> bool {
        let queue = self.queue_of(id);
        let has_default = self.task_defaults.contains(&id) && self.max_deliveries(queue, id) == 0;
        has_default && self.counted_deliveries(queue, id) >= ATTEMPTS_DEFAULT
    }

    /// The default wait after the newest delivery of a message; 0 without the mark.
    pub(crate) fn default_back_off_ms(&self, id: Index) -> u32 {
        if !self.task_defaults.contains(&id) {
            return 0;
        }
        let queue = self.queue_of(id);
        BACK_OFF_DEFAULT.wait_ms(id, queue.deliveries[id].token, self.counted_deliveries(queue, id))
    }
}

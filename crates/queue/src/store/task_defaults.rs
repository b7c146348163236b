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

/// The last field of a marked body. Its value is the limit that the sender has chosen, or null.
const MARK: &[u8] = br#""sent_with_max_deliveries":"#;

/// The defaults that a marked message has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TaskDefaults {
    BackOff,
    BackOffAndLimit,
}

impl TaskDefaults {
    fn of(body: &[u8]) -> Option<Self> {
        let fields = body.strip_suffix(b"}")?;
        if let Some(before_null) = fields.strip_suffix(b"null") {
            return before_null.ends_with(MARK).then_some(Self::BackOffAndLimit);
        }
        let digits = fields.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
        fields[..fields.len() - digits].ends_with(MARK).then_some(Self::BackOff)
    }
}

impl Row for TaskDefaults {
    const LETTER: u8 = b'K';
}

impl Store {
    /// Notes whether a new message has the mark. Call this once it has its attributes.
    #[inline]
    pub(crate) fn note_task_defaults(&mut self, id: Index, body: &[u8]) {
        let Some(defaults) = TaskDefaults::of(body).filter(|_| self.rules.applies_task_defaults) else { return };
        let has_back_off = self.attributes.get(&id).is_some_and(|attributes| attributes.back_off.is_some());
        if defaults == TaskDefaults::BackOffAndLimit || !has_back_off {
            self.task_defaults.insert(id, defaults);
        }
    }

    pub(crate) fn has_default_limit(&self, id: Index) -> bool {
        self.task_defaults.get(&id) == Some(&TaskDefaults::BackOffAndLimit)
    }

    /// [`Store::max_deliveries`], or else the default of a marked message.
    pub(crate) fn max_deliveries_or_default(&self, id: Index) -> u32 {
        match self.max_deliveries(self.queue_of(id), id) {
            0 if self.has_default_limit(id) => ATTEMPTS_DEFAULT,
            max => max,
        }
    }

    /// Whether a marked message without another limit has had its default attempts.
    pub(crate) fn default_attempts_exhausted(&self, id: Index) -> bool {
        let queue = self.queue_of(id);
        let has_default = self.has_default_limit(id) && self.max_deliveries(queue, id) == 0;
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

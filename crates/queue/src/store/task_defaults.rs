//! The default retries of a Python task.
//!
//! Python's sender sets the defaults on each message, because older nodes, older workers and plain consumers rely on
//! them. As settings of the message they would override the queue's policy and the worker's task. So the sender marks
//! those that nobody has chosen, and the queue takes them off the message and applies them last:
//!
//! - The default back-off follows a nack that names no delay.
//! - The default limit counts for every failure. A worker whose task allows fewer attempts rejects the job earlier, and
//!   one whose task allows more sends `StepChange::LiftDefaultLimit`.
//!
//! The mark is in the body, because only that passes unchanged through older nodes, outboxes, schedules and topics.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::queue::{ATTEMPTS_DEFAULT, BACK_OFF_DEFAULT, BackOff};

use super::Store;
use super::side_table::Row;
use crate::request::MessageOptions;

/// Which settings of a new message nobody has chosen, according to the last field of its body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unchosen {
    attempts: bool,
    back_off: bool,
}

impl Unchosen {
    #[inline]
    fn of(body: &[u8]) -> Option<Self> {
        let body = body.strip_suffix(br#""}"#)?;
        let both = body.ends_with(br#""sent_with_default":"both"#);
        let attempts = both || body.ends_with(br#""sent_with_default":"attempts"#);
        let back_off = both || body.ends_with(br#""sent_with_default":"back_off"#);
        (attempts || back_off).then_some(Self { attempts, back_off })
    }

    /// The options without these defaults. Other values stay: somebody has chosen them for a copy of the body.
    pub(crate) fn remove_from(self, mut options: MessageOptions<'_>) -> MessageOptions<'_> {
        if self.attempts && options.max_deliveries == ATTEMPTS_DEFAULT {
            options.max_deliveries = 0;
        }
        if self.back_off && options.back_off == Some(BACK_OFF_DEFAULT) {
            options.back_off = None;
        }
        options
    }
}

/// The defaults that a marked message falls back on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TaskDefaults {
    BackOff,
    BackOffAndLimit,
}

impl Row for TaskDefaults {
    const LETTER: u8 = b'K';
}

impl Store {
    /// Notes the mark of a new message, if it has one, and returns it.
    #[inline]
    pub(crate) fn note_task_defaults(&mut self, id: Index, body: &[u8]) -> Option<Unchosen> {
        let unchosen = Unchosen::of(body).filter(|_| self.rules.applies_task_defaults)?;
        let defaults = if unchosen.attempts { TaskDefaults::BackOffAndLimit } else { TaskDefaults::BackOff };
        self.task_defaults.insert(id, defaults);
        Some(unchosen)
    }

    /// Lets a message have more attempts than the default, for as long as it stays in its queue.
    pub(crate) fn lift_default_limit(&mut self, id: Index) {
        self.task_defaults.update(&id, |defaults| *defaults = TaskDefaults::BackOff);
    }

    pub(crate) fn has_default_limit(&self, id: Index) -> bool {
        self.task_defaults.get(&id) == Some(&TaskDefaults::BackOffAndLimit)
    }

    /// The limit and the back-off that a marked message falls back on; 0 and None for other messages.
    pub(crate) fn default_retries(&self, id: Index) -> (u32, Option<BackOff>) {
        match self.task_defaults.get(&id) {
            None => (0, None),
            Some(TaskDefaults::BackOff) => (0, Some(BACK_OFF_DEFAULT)),
            Some(TaskDefaults::BackOffAndLimit) => (ATTEMPTS_DEFAULT, Some(BACK_OFF_DEFAULT)),
        }
    }

    /// The limit and the back-off of a message as its sender has set them, defaults included. A copy for another group
    /// needs these, because that group may not have reached feature level 6 yet.
    pub(crate) fn retries_as_sent(&self, id: Index) -> (u32, Option<BackOff>) {
        let (default_max, default_back_off) = self.default_retries(id);
        let Some(own) = self.attributes.get(&id) else { return (default_max, default_back_off) };
        let max = if own.max_deliveries > 0 { own.max_deliveries } else { default_max };
        (max, own.details().back_off.or(default_back_off))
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

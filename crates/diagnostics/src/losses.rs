//! Sorts the refusals and losses of queues by what they mean, so that the doctor, the console and the metrics agree.

use trine_protocol::queue::Loss;

/// The feature level from which queues record them.
pub(crate) const LEVEL: u32 = 5;

/// The values of [`Loss::kind`] that this version knows.
pub const KINDS: [&str; 7] =
    ["refused", "expired", "dropped", "unrouted", "schedule_missed", "schedule_refused", "transfer_blocked"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impact {
    /// The sender has got an error, and may try again.
    Refused,
    /// Work was not done, and its sender does not know.
    Lost,
    /// Messages wait for another queue. This is listed only while it lasts.
    Blocked,
    /// Somebody has asked for it, as when a queue drops its oldest or a broadcast has no listener. It raises no alarm.
    Discarded,
}

impl Impact {
    /// A kind of a later version counts as lost, so that it is not overlooked.
    pub fn of(loss: &Loss) -> Self {
        match loss.kind.as_str() {
            "refused" | "schedule_refused" => Self::Refused,
            "transfer_blocked" => Self::Blocked,
            "dropped" | "unrouted" => Self::Discarded,
            _ => Self::Lost,
        }
    }
}

//! What each queue has lately refused or lost. `explain`, the doctor, the console and the alerts all read this table.
//!
//! It is stored, so a restart hides nothing. It is keyed by name, because a queue that was never declared vanishes
//! with its last expired message.

use serde::{Deserialize, Serialize};
use trine_primitives::ledger::{Identity, Table};
use trine_protocol::limits::LOSS_SHOWN_MS;
use trine_protocol::queue::is_temporary;
use trine_protocol::queue::{Flow, Loss};
use trine_protocol::words::{counted, span};
use trine_protocol::{Error, ErrorCode, Reason, phrases};

use super::Store;
use super::side_table::Row;
use super::table::Slot;
use crate::time::Instants;

/// Rows of one group. One more evicts the oldest of the identity that has the most.
const LOSSES_MAX: usize = 10_000;

/// Records store the names of the variants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum LossKind {
    #[default]
    Refused,
    Expired,
    Dropped,
    Unrouted,
    ScheduleMissed,
    ScheduleRefused,
    TransferBlocked,
}

impl LossKind {
    /// Its name on the wire, and what to say of one and of several.
    fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Refused => ("refused", "send was refused", "sends were refused"),
            Self::Expired => ("expired", "message has expired", "messages have expired"),
            Self::Dropped => ("dropped", "message was dropped", "messages were dropped"),
            Self::Unrouted => {
                ("unrouted", "message has matched no subscription", "messages have matched no subscription")
            }
            Self::ScheduleMissed => {
                ("schedule_missed", "run of a schedule was missed", "runs of schedules were missed")
            }
            Self::ScheduleRefused => {
                ("schedule_refused", "send of a schedule was refused", "sends of schedules were refused")
            }
            Self::TransferBlocked => {
                ("transfer_blocked", "check has found a transfer blocked", "checks have found a transfer blocked")
            }
        }
    }
}

/// A run of losses of one kind. It ends when there was none for [`LOSS_SHOWN_MS`]. The times are elapsed times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LossRun {
    count: u64,
    first_ms: u64,
    last_ms: u64,
    last_reason: String,
    /// Who pays for the queue.
    identity: Identity,
}

impl Row for LossRun {
    const LETTER: u8 = b'L';
    const TABLES: &[Table] = &[Table::Tombstones];
    const IS_BY_IDENTITY: bool = true;

    /// Only orders the rows for eviction. It is rounded to minutes, so that most losses change no index.
    fn due_ms(&self) -> Option<u64> {
        Some(self.last_ms - self.last_ms % 60_000)
    }

    fn identity(&self) -> &Identity {
        &self.identity
    }
}

impl LossRun {
    fn is_over(&self, elapsed_ms: u64) -> bool {
        elapsed_ms.saturating_sub(self.last_ms) >= LOSS_SHOWN_MS
    }

    fn show(&self, now: Instants, queue: &str, kind: LossKind) -> Loss {
        let (name, one, several) = kind.words();
        let first_ms = now.elapsed_ms.saturating_sub(self.first_ms);
        let last_ms = now.elapsed_ms.saturating_sub(self.last_ms);
        let when = match self.count {
            1 => format!("{} ago", span(last_ms)),
            _ => format!("the first {} ago and the last {} ago", span(first_ms), span(last_ms)),
        };
        let sentence = format!("{}, {when}: {}", counted(self.count, one, several), self.last_reason);
        Loss { queue: queue.to_owned(), kind: name.to_owned(), count: self.count, first_ms, last_ms, sentence }
    }
}

impl Store {
    #[cold]
    pub(crate) fn record_loss(&mut self, queue: &str, kind: LossKind, count: u64, reason: &str) {
        let is_no_loss = self.rules.ignores_temporary_losses && is_temporary(queue);
        if count == 0 || !self.rules.records_losses || is_no_loss {
            return;
        }
        let now_ms = self.time.now.elapsed_ms;
        let key = (queue.to_owned(), kind);
        if self.losses.get(&key).is_none_or(|run| run.is_over(now_ms)) {
            if self.losses.len() >= LOSSES_MAX {
                self.losses.evict(Table::Tombstones);
            }
            let identity = self.queue_payer(queue).cloned().unwrap_or_else(|| self.ledger.identity());
            let run = LossRun { count: 0, first_ms: now_ms, last_ms: now_ms, last_reason: String::new(), identity };
            self.losses.insert(key.clone(), run);
        }
        self.losses.update(&key, |run| {
            run.count = run.count.saturating_add(count);
            run.last_ms = now_ms;
            reason.clone_into(&mut run.last_reason);
        });
    }

    /// The same for a queue that exists.
    pub(crate) fn record_loss_in(&mut self, slot: Slot, kind: LossKind, count: u64, reason: &str) {
        let queue = self.queues[slot].name.clone();
        self.record_loss(&queue, kind, count, reason);
    }

    /// Records that sends have got this error, if it is about the state of their queue, and not about the sends.
    pub(crate) fn record_refusal(&mut self, queue: &str, count: u64, error: &Error) {
        let counts = match error.code {
            ErrorCode::QueueFull | ErrorCode::Overloaded => true,
            // The code also stands for a deletion or a change of partitions, which clients wait for.
            ErrorCode::QueueDraining => self.queues.get(queue).is_some_and(|queue| queue.flow() == Flow::Draining),
            ErrorCode::InvalidArgument if error.hint == Reason::Unrouted.name() => true,
            // Its hint names a table that is full. Without one, the message is too large.
            ErrorCode::TooLarge if self.rules.records_full_tables => !error.hint.is_empty(),
            _ => !self.rules.records_full_tables && phrases::is_over_quota(error),
        };
        if counts {
            self.record_loss(queue, LossKind::Refused, count, &error.message);
        }
    }

    /// Records why a transfer waits, which `subject` names. An empty error ends that, because nothing was lost.
    pub(crate) fn record_blockage(&mut self, queue: &str, subject: &str, error: &str) {
        let reason = format!("{subject}: {error}");
        let key = (queue.to_owned(), LossKind::TransferBlocked);
        if !error.is_empty() {
            self.record_loss(queue, LossKind::TransferBlocked, 1, &reason);
        } else if self.losses.get(&key).is_some_and(|run| run.last_reason.starts_with(&reason)) {
            self.losses.remove(&key);
        }
    }

    /// Forgets the losses of a queue that is deleted.
    pub(crate) fn forget_losses(&mut self, queue: &str) {
        let following = self.losses.range((queue.to_owned(), LossKind::default())..).map(|(key, _)| key);
        for key in Vec::from_iter(following.take_while(|(name, _)| name == queue).cloned()) {
            self.losses.remove(&key);
        }
    }

    /// The current runs of the queues from this name on, apart from temporary queues.
    pub(crate) fn losses_from(&self, now: Instants, queue: &str) -> impl Iterator<Item = Loss> + use<'_> {
        let following = self.losses.range((queue.to_owned(), LossKind::default())..);
        let current = following.filter(move |((queue, _), run)| !run.is_over(now.elapsed_ms) && !is_temporary(queue));
        current.map(move |((queue, kind), run)| run.show(now, queue, *kind))
    }
}

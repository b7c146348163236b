//! One stored schedule, and the leader's decision about it. All times here are wall-clock times.

use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::{Identity, Payer, Table};
use trine_protocol::queue::{Header, Runs, Schedule, ScheduleLine, ScheduleWindow, Submit};

use super::calendar::Calendar;
use crate::store::Store;
use crate::store::side_table::Row;

/// If the wall clock is set back by more than this, the fire times come again. Otherwise a clock that was a year ahead
/// for a minute would silence every schedule for a year. Cron daemons also take three hours for a correction.
const SET_BACK_MS: u64 = 3 * 3_600_000;

/// The name of a schedule, and its queue.
pub type ScheduleKey = (String, String);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredSchedule {
    pub(super) definition: Schedule,
    pub(super) paused: bool,
    /// The entry that has changed it last.
    pub(super) revision: Index,
    /// No fire time up to this one is sent any more.
    pub(super) through_ms: u64,
    pub(super) undated: Undated,
    /// The first fire time after `through_ms`; 0 until a leader has computed it.
    pub(super) next_ms: u64,
    /// When to try again after an error.
    pub(super) retry_ms: u64,
    /// What it has sent so far, and its last error.
    pub(super) runs: Runs,
    /// Who has put it last. It pays for the messages too, under these quotas unless a [`Firing`] has others.
    pub(super) payer: Payer,
    #[serde(default, skip_serializing_if = "ScheduleWindow::is_open")]
    pub(super) window: ScheduleWindow,
}

/// Whether the log did not know the wall clock at a schedule's last restart, so that its next firing has to date it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Undated {
    /// It is true only below feature level 6, where the schedule then begins at that firing.
    Flag(bool),
    /// The log time of the restart.
    Since(u64),
}

impl Default for Undated {
    fn default() -> Self {
        Self::Flag(false)
    }
}

impl Row for StoredSchedule {
    const LETTER: u8 = b's';
    const TABLES: &[Table] = &[Table::Schedules, Table::ScheduleBytes];
    const IS_BY_IDENTITY: bool = true;

    fn identity(&self) -> &Identity {
        self.payer.identity()
    }

    fn amount(&self, table: Table) -> usize {
        if table == Table::ScheduleBytes { self.bytes() } else { 1 }
    }

    fn due_ms(&self) -> Option<u64> {
        if self.paused || self.runs.ended { None } else { Some(self.next_ms.max(self.retry_ms)) }
    }
}

impl StoredSchedule {
    pub(super) fn bytes(&self) -> usize {
        self.definition.body.len() + Header::bytes(&self.definition.headers)
    }

    /// Goes on with the first fire time after now, which a leader has yet to compute.
    pub(super) fn restart(&mut self, store: &Store, at: At) {
        // Elapsed time may have yet to include an outage.
        let now_ms = store.time.known_wall_ms(at.into()).filter(|_| !store.time.outage_is_uncounted);
        self.through_ms = self.through_ms.max(now_ms.unwrap_or(0));
        self.next_ms = 0;
        self.retry_ms = 0;
        self.undated = match now_ms {
            None if store.rules.backdates_schedules => Undated::Since(at.log_ms),
            _ => Undated::Flag(now_ms.is_none()),
        };
        self.runs.trouble.clear();
        self.runs.ended = false;
    }

    /// The time from which the calendar is read for the first fire time after this one.
    pub(super) fn not_before_start(&self, after_ms: u64) -> u64 {
        after_ms.max(self.window.start_ms.saturating_sub(1))
    }

    /// Whether the wall clock was set back far behind the fire times that were sent.
    pub(super) fn is_set_back(&self, now_ms: u64) -> bool {
        let set_back_ms = if bugs::has(Bug::FireTimesRepeatedAfterSetBack) { 0 } else { SET_BACK_MS };
        self.through_ms > now_ms.saturating_add(set_back_ms)
    }

    /// The time after which its next fire time comes.
    pub(super) fn after_ms(&self, now_ms: u64) -> u64 {
        let is_undated = self.undated != Undated::default();
        let starts_now = self.is_set_back(now_ms) || (is_undated && self.through_ms < now_ms);
        if starts_now { now_ms } else { self.through_ms }
    }

    /// Whether another identity than the asker has put it.
    ///
    /// A schedule of nobody is older than the access file, or the cluster's own. It counts as the asker's if the asker
    /// can see its queue. That says nothing for an administrator, who can see all queues.
    pub(super) fn is_foreign_to(&self, asker: &Payer) -> bool {
        self.identity() != asker.identity() && (!self.identity().is_nobody() || asker.administers())
    }

    pub(super) fn line(&self, (schedule, queue): &ScheduleKey) -> ScheduleLine {
        ScheduleLine {
            schedule: schedule.clone(),
            queue: queue.clone(),
            timing: self.definition.timing.clone(),
            source: self.definition.source.clone(),
            paused: self.paused,
            next_ms: if self.paused || self.runs.ended { 0 } else { self.next_ms },
            runs: self.runs.clone(),
            window: if self.window.is_open() { None } else { Some(self.window) },
            foreign: false,
        }
    }

    /// The line with the next fire time from the calendar, and at most `count` upcoming fire times.
    pub(super) fn line_with_upcoming(&self, key: &ScheduleKey, now_ms: u64, count: usize) -> (ScheduleLine, Vec<u64>) {
        let mut line = self.line(key);
        let mut upcoming_ms = Vec::new();
        if !self.paused
            && let Ok(calendar) = Calendar::of(&self.definition.timing)
        {
            let fire_times = calendar.fire_times(self.not_before_start(self.after_ms(now_ms)));
            upcoming_ms.extend(fire_times.take(count).take_while(|ms| !self.window.is_over_at(*ms)));
            // Right after a put, no firing has noted the end yet.
            line.runs.ended |= upcoming_ms.is_empty() && self.window.end_ms > 0;
        }
        line.next_ms = upcoming_ms.first().copied().unwrap_or(0);
        (line, upcoming_ms)
    }
}

/// The leader's decision about a schedule that is due. It is a log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Firing {
    /// The schedule.
    pub key: ScheduleKey,
    /// The revision of the schedule that the decision is based on.
    pub(super) revision: Index,
    /// The message for the schedule's next fire time, if one is sent.
    pub job: Option<Submit>,
    /// The schedule's new `through_ms` and `next_ms`.
    pub(super) through_ms: u64,
    pub(super) next_ms: u64,
    /// The number of fire times that get no message.
    pub(crate) missed: u64,
    /// Why this leader cannot tell the next fire time or send the message; empty if it can.
    pub(crate) error: String,
    /// The present quotas of the schedule's identity, if they are not those of its put.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payer: Option<Payer>,
}

impl Firing {
    /// Whether its job has the field for its task, which needs feature level 7.
    pub fn names_task(&self) -> bool {
        let options = self.job.as_ref().and_then(|job| job.enqueue.options.as_ref());
        options.is_some_and(|options| options.task.is_some())
    }
}

//! The state of all queues of one group, and the way into it: [`State::apply`].
//!
//! The handlers of the commands stand in files of their own, and `command` leads to them. This file has their shared
//! part: how a message leaves its state.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_base::ids::{At, Index};
use trine_base::ledger::Ledger;
use trine_protocol::Error;
use trine_protocol::queue::JobState;

use super::commands::admin::Progress;
use super::inspect::history::Histories;
use super::inspect::queries::Counts;
use super::inspect::search::Changes;
use super::jobs::Jobs;
use super::scheduling::passes::Passes;
use super::scheduling::places::Place;
use super::scheduling::transition::Transition;
use super::scheduling::turns::TurnKey;
use super::settings::partitions::Mark;
use super::settings::policy::StoredQueue;
use super::store::attributes::Attributes;
use super::store::bitmap::{Bitmap, Deadlines};
use super::store::dedup::Dedup;
use super::store::delivery::BodyKey;
use super::store::payers::Payers;
use super::store::queues::Queues;
use super::store::records::DirtyBuckets;
use super::store::table::{Message, Slot, Table};
use super::store::tracked::Tracked;
use super::{Answer, BATCH_BYTES_MAX, Command, MESSAGES_MAX, QUEUES_MAX};

/// All queues of one group. Every replica applies the same commands to it and gets the same answers.
#[derive(Clone, Debug, Default)]
pub struct State {
    pub(super) limits: Limits,
    /// Whether the current entry keeps to [`Limits::budget`].
    pub(super) budgeted: bool,
    /// Whether entries have the results that they had below feature level [`PROGRESS`](trine_base::level::QUEUE_RULES_V4). No
    /// derived index depends on this, so nothing is rebuilt when it changes.
    pub(super) old_rules: bool,

    // The queues and their messages.
    pub(super) messages: Table<Message>,
    pub(super) queues: Queues,
    /// Options and history of the messages that have any.
    pub(super) attributes: Tracked<Index, Attributes>,
    /// The declarations, by queue name.
    pub(super) declarations: Tracked<Arc<str>, StoredQueue>,
    /// The traces of changes of partitions, by name.
    pub(super) marks: Tracked<Arc<str>, Mark>,
    /// The queues whose order does not follow their policy yet.
    pub(super) transitions: Tracked<Arc<str>, Transition>,
    /// How much of its fair share each tenant of a queue has used under the old rules.
    pub(super) passes: Passes,
    /// The turns of tenants, and the clocks of their lanes.
    pub(super) turns: Tracked<TurnKey, u64>,
    /// The places of the messages that have given way.
    pub(super) places: Tracked<Index, Place>,
    /// By how much ids are ahead of log indexes; see `batch`. It has no entry before the first batch.
    pub(super) skew: Tracked<(), u64>,
    pub(super) dedup: Dedup,
    pub(super) jobs: Jobs,
    pub(super) payers: Payers,
    /// By how many milliseconds the date is ahead of elapsed time; None while the log does not know dates.
    pub(super) date_ahead_ms: Option<i64>,
    /// Whether the current entry was proposed after an outage of all replicas that elapsed time does not include yet.
    /// False between entries.
    pub(super) before_gap: bool,

    // Derived indexes, kept up to date so that nothing has to be searched.
    pub(super) timers: Timers,
    /// Few clients acknowledge by body, so this is None until the first one does.
    pub(super) by_body: Option<BTreeSet<BodyKey>>,
    /// The deliveries in flight that a named receive has made, by the hash of its name.
    pub(super) by_attempt: BTreeSet<(Slot, u64, Index)>,
    pub(super) gauges: Gauges,
    pub(super) ledger: Ledger,

    /// Counters since the start, for metrics. `gauges` say what is there now.
    pub(super) counts: Counts,
    pub(super) histories: Histories,
    pub(super) changes: Changes,

    // Output for callers.
    pub(super) dirty_buckets: DirtyBuckets,
    /// Messages that were removed since the last [`State::take_removed`].
    pub(super) removed: Vec<Index>,
    /// Queues that got deliverable messages since the last [`State::take_refilled`].
    pub(super) refilled: Vec<Slot>,
    /// Partitions that were retired since then, and queues that lost their declaration. They may have no slot.
    pub(super) retired: Vec<Arc<str>>,
    /// See [`State::take_unfinished`].
    pub(super) unfinished: Option<Progress>,
}

/// Pending timers, each set in the order of its time. `timers` says which clock counts for what, and why.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    /// Log time at which a visibility timeout or a back-off ends, and the message.
    pub(super) deadlines: Deadlines,
    /// Elapsed time at which a scheduled message becomes ready.
    pub(super) scheduled: BTreeSet<(u64, Index)>,
    /// The same in log time.
    pub(super) scheduled_by_log: BTreeSet<(u64, Index)>,
    /// Date at which a message becomes ready that was scheduled for one.
    pub(super) dated: BTreeSet<(u64, Index)>,
    /// Elapsed time at which a message's time to live expires. Dead messages are not in here, nor are messages whose time
    /// expired in flight, except after a restore.
    pub(super) expiries: BTreeSet<(u64, Index)>,
    /// The same in log time.
    pub(super) expiries_by_log: BTreeSet<(u64, Index)>,
    /// Log time at which the oldest ready message of a queue exceeds the queue's age limit, and that message.
    pub(super) ages: BTreeSet<(u64, Index)>,
    /// Queues that drop more messages at once than one entry may: the next entries go on.
    pub(super) overfull: BTreeSet<Arc<str>>,
}

/// Sums over all queues.
#[derive(Clone, Debug, Default)]
pub(super) struct Gauges {
    /// The ready messages themselves, because the first one is the oldest.
    pub(super) ready: Bitmap,
    pub(super) delayed: u64,
    pub(super) in_flight: u64,
    pub(super) dead: u64,
    /// Body bytes of all messages.
    pub(super) bytes: u64,
}

/// How much a group takes. Part of the state only so that tests can lower it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub messages_max: usize,
    pub queues_max: usize,
    pub batch_bytes_max: usize,
    pub budget: Budget,
}

/// One entry's budget for a purge, a redrive, a transition, and the timeouts that are due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// Messages or keys that it changes.
    pub changes_max: usize,
    /// Messages or keys that it looks at.
    pub looks_max: usize,
}

/// About the work of the largest dequeue. Replicas must agree on it: other numbers need a new feature level.
const BUDGET: Budget = Budget { changes_max: 256, looks_max: 4_096 };

impl Default for Limits {
    fn default() -> Self {
        Self { messages_max: MESSAGES_MAX, queues_max: QUEUES_MAX, batch_bytes_max: BATCH_BYTES_MAX, budget: BUDGET }
    }
}

impl State {
    /// Applies one command. Call [`State::expire`] with the entry's stamps first.
    ///
    /// # Errors
    /// Every error is an answer, the same on each replica: `InvalidArgument`, `TooLarge`, `QueueFull`, `QueueDraining`,
    /// `QueuePartitioned`, `Overloaded`, `NotInFlight`, `StaleReceipt`.
    pub fn apply(&mut self, at: At, command: &Command) -> Result<Answer, Error> {
        self.note_quota();
        self.note_reports(command);
        self.resume(at, command, Progress::new(self.first_id(at)))
    }

    /// Sets whether each entry limits its work to a budget and leaves the rest to later entries. Feature level 1 has no
    /// budget.
    pub fn set_budgeted(&mut self, budgeted: bool) {
        self.budgeted = budgeted;
    }

    /// Sets whether the group is below feature level [`PROGRESS`](trine_base::level::QUEUE_RULES_V4).
    pub fn set_old_rules(&mut self, old_rules: bool) {
        self.old_rules = old_rules;
    }

    pub(super) fn budget(&self) -> Budget {
        if self.budgeted { self.limits.budget } else { Budget { changes_max: usize::MAX, looks_max: usize::MAX } }
    }

    /// Ends the flight of a message. The caller puts it into its next state.
    pub(super) fn leave_in_flight(&mut self, slot: Slot, id: Index) {
        self.forget_attempt(slot, id);
        let bytes = self.messages[id].bytes;
        let queue = &mut self.queues[slot];
        let delivery = queue.deliveries.get_mut(id).expect("a message in flight has a delivery");
        let deadline_ms = delivery.deadline_ms.take().expect("a message in flight has a deadline");
        queue.in_flight -= 1;
        queue.in_flight_bytes -= u64::from(bytes);
        self.gauges.in_flight -= 1;
        self.timers.deadlines.remove(deadline_ms, id);
        self.release_key(slot, id);
        self.flight_ended(slot, id);
    }

    pub(super) fn leave_delayed(&mut self, slot: Slot, id: Index) {
        let queue = &mut self.queues[slot];
        assert!(queue.delayed.remove(&id), "message {id} is not delayed");
        queue.retrying.remove(&id);
        self.gauges.delayed -= 1;
        let back_off_ends = queue.deliveries.get_mut(id).and_then(|delivery| delivery.deadline_ms.take());
        if let Some(deadline_ms) = back_off_ends {
            self.timers.deadlines.remove(deadline_ms, id);
            self.release_key(slot, id);
        } else {
            let attributes = self.attributes.get_mut(&id).expect("a scheduled message has attributes");
            let (clock, due_ms) = attributes.take_due().expect("a scheduled message has its time");
            self.timers.schedules(clock).remove(&(due_ms, id));
            self.jobs.endless.remove(slot, due_ms, self.messages[id].bytes);
        }
    }

    fn leave_dead(&mut self, slot: Slot, id: Index) {
        self.queues[slot].dead.remove(&id);
        self.gauges.dead -= 1;
        let dead = self.attributes.get_mut(&id).and_then(|it| it.dead.take()).expect("a dead message has its reason");
        self.queues[slot].deaths.remove(&(dead.since_ms, id));
        self.note_dead(slot, id, false);
    }

    /// Takes a message out of its state, whichever that is. Call [`State::mark_dirty`] first. Its newest delivery
    /// stays, and with it its entry in `by_body`.
    pub(super) fn leave_state(&mut self, slot: Slot, id: Index) {
        let queue = &self.queues[slot];
        if queue.ready.contains(id) {
            self.leave_ready(slot, id);
        } else if queue.dead.contains(&id) {
            self.leave_dead(slot, id);
        } else if queue.delayed.contains(&id) {
            self.leave_delayed(slot, id);
        } else {
            self.leave_in_flight(slot, id);
        }
    }

    /// Removes a message for good, and its queue if that is now empty and was not declared.
    pub(super) fn remove_message(&mut self, id: Index, end: JobState) {
        self.job_left(id, end);
        self.mark_dirty(id);
        let message = self.messages[id];
        let slot = message.slot;
        self.note_end(slot, id, end, end == JobState::Done);
        self.changes.forget(id);
        self.forget_body(slot, id);
        self.leave_state(slot, id);
        self.messages.remove(id);
        self.refund_message(id, message.bytes);
        let queue = &mut self.queues[slot];
        queue.deliveries.remove(id);
        queue.bytes -= u64::from(message.bytes);
        self.gauges.bytes -= u64::from(message.bytes);
        self.removed.push(id);
        self.uncount_tenant(slot, id);
        self.places.remove(&id);
        let attributes = self.attributes.remove(&id);
        if let Some((by_log, expires_ms)) = attributes.as_ref().and_then(|it| Some((it.by_log, it.expires_ms?))) {
            self.timers.expiries(by_log).remove(&(expires_ms, id));
        }
        self.rest_if_unused(slot);
        self.close_queue_if_unused(slot);
    }
}

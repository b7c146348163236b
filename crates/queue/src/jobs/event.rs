//! The contract between the lifecycle of a message and the parts: events go in, and effects come out.
//!
//! A part never calls the lifecycle or another part, and never changes the state of a message. It changes its own
//! tables, and returns an [`Effect`] for anything else that has to happen.

use trine_primitives::ids::Index;
use trine_primitives::ledger::Usage;
use trine_protocol::queue::JobState;

use super::keys::{HeldSlotKey, LimitKey};
use super::steps::calls::CallKey;
use crate::request::transfer::Work;
use crate::store::Store;
use crate::store::side_table::Records;
use crate::store::table::Slot;

/// The message that an event is about. It is still in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JobRef {
    pub(crate) id: Index,
    /// Its queue.
    pub(crate) slot: Slot,
}

/// Something that happens to a stored job. Every part matches this without a wildcard, so a new event does not compile
/// until each part has said what it means there.
///
/// An event reports what the lifecycle has decided, and a part cannot prevent it. So a send is not an event, because a
/// part may refuse it or answer it with another job (`commands::submit`). Nor is the question whether a failed job gets
/// another delivery (`Store::deliveries_exhausted`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobEvent {
    /// It has been put in flight.
    Delivered,
    /// Its delivery in flight, with this token, is about to end without having done any work.
    DeliveryUnused { token: u64 },
    /// It is about to be ready again, after a delivery, a back-off or a wait. It is in no state meanwhile, so an effect
    /// must not change its state.
    Requeued,
    /// A client wants it to run now, whatever it waits for.
    RunNow { was_delayed: bool },
    /// It has become dead.
    Died {
        /// It is a join or a member of one, and no dead-letter queue gets it.
        in_join: bool,
    },
    /// It is dead, and about to be redriven.
    Revived,
    /// It is about to leave its queue for good.
    Left { end: JobState, was_dead: bool },
}

/// What a part asks the lifecycle to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// This queue, key or tenant has become blocked or free. Update the order of the queue.
    LimitChanged(LimitKey),
    /// Let this parked key or tenant deliver again.
    Unpark(LimitKey),
    /// Free this held slot.
    ReleaseSlot(HeldSlotKey),
    /// This rerun now holds its unique key. Unblock it.
    StartRerun(Index),
    /// A step of this job may be due. If so, and the job waits for it, make the job ready.
    WakeIfDue(Index),
    /// This job has waited for its steps, which does not count as its age.
    RestartAge(Index),
    /// This join waits no longer. Restart its age, and begin its time to live.
    JoinReleased { id: Index, ttl_ms: Option<u64> },
    /// Make this job ready if it is delayed.
    EndDelay(Index),
    /// Make this delayed job dead.
    Reject { id: Index, note: String },
    /// Remove this message from its topic, because no subscription wants it.
    Remove(Index),
    /// Record that this topic drops so many adopted messages, which no subscription has wanted.
    CountUnmatched { topic: String, count: u64 },
    /// End the subscription of this topic and this queue.
    Unsubscribe((String, String)),
    /// Cancel this job, whose parent has left undone.
    CancelChild(Index),
    /// Cancel the job or the map of this call if it is in this group, and otherwise leave that to the leader.
    CancelCall { call: CallKey, id: Index },
    /// Treat any later job or map of this call as a duplicate of the one with this id.
    RetireCall { call: CallKey, id: Index },
    /// Keep bulk retries from running this dead job, because its caller has gone on without it.
    GiveUp(Index),
    /// Tell the leader that there is this work.
    Wake(Work),
}

/// Effects in the order in which they have to be performed. Nearly always empty, which allocates nothing.
pub(crate) type Effects = Vec<Effect>;

/// One feature of jobs, with the tables that only it may change.
pub(crate) trait Part {
    /// Updates the tables for an event. Every message pays for this call, so keep it short and mark it `inline(always)`.
    fn on_event(&mut self, store: &Store, job: JobRef, event: JobEvent) -> Effects;

    /// The log time at which the part next has something to do.
    fn next_due_ms(&self) -> Option<u64> {
        None
    }

    /// Handles the earliest row of each table, if that row is due with the current entry.
    fn expire_next(&mut self, _: &Store) -> Effects {
        Effects::new()
    }

    /// Whether it has stored any row.
    fn has_rows(&self) -> bool;

    /// The tables that are stored as records.
    fn tables(&self) -> Vec<&dyn Records>;

    /// The same tables.
    fn tables_mut(&mut self) -> Vec<&mut dyn Records>;

    /// Derives what is not stored, once all records are restored and the queues have their settings.
    fn rebuild(&mut self, _: &Store) {}

    /// How full its tables are, and who pays for their rows.
    fn usage(&self) -> Vec<Usage> {
        Vec::new()
    }

    /// Recounts everything that is derived, and panics if an invariant does not hold.
    fn check_invariants(&self, store: &Store);
}

/// The earlier of two times, either of which may be missing.
pub(super) fn earlier(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

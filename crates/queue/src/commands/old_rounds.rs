//! Replay only: the entries with which a leader below feature level 5 has moved messages to another queue.
//!
//! ```text
//!   RecordMove that begins ──▶ EnqueueBatch at the target ──▶ RecordMove, or SettleMove below level 4
//! ```
//!
//! In one such *round* the leader copied some messages to their target, and then had the originals removed. A log may
//! end anywhere in a round. A stream then sends the messages again, and the target recognises those that it has by
//! their [deduplication ids](crate::legacy::copy_ids).
//!
//! These commands were on the wire with the codes 0x0244 and 0x0247, so a node had validated them before it logged
//! them.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::At;
use trine_protocol::queue::{JobPlace, JobState, MoveState};

use crate::commands::moves::{is_in_queue, keep_dead_letter, running_task, set_held};
use crate::jobs::moves::DEAD_LETTERS;
use crate::lifecycle::Engine;
use crate::request::SOME_STAY;
use crate::store::profiles::StoredProfile;

/// Removes messages whose copies another queue has stored, and remembers where they are. Of feature level 4.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordMove {
    /// Name of the queue.
    pub queue: String,
    /// The number of the task, or 0 for dead messages.
    pub task: u64,
    /// The queue that has the copies.
    pub to: String,
    /// The messages that leave.
    pub moved: Vec<MovedMessage>,
    /// The task leaves the messages up to this id where they are, or this one dead message stays; 0 for none.
    pub stays_through: u64,
    /// Records only that the task begins to copy messages. The queue delivers nothing until the task's next record, for
    /// 10 s at most.
    pub begins: bool,
    /// The messages up to `stays_through` stay because the task is for another cause, so the task does not fail.
    #[serde(default)]
    pub unwanted: bool,
}

/// A message and its copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedMessage {
    /// Its id in the queue that it leaves.
    pub id: u64,
    /// Its id in the other queue.
    pub new_id: u64,
}

/// Answer to [`RecordMove`], which a session may have stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRecorded {
    /// The messages that were still in the queue.
    pub removed: u32,
}

/// Removes messages whose copies another queue has stored, and records how their move goes. Of feature level 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleMove {
    /// Name of the queue.
    pub queue: String,
    /// The number of the task, or 0 for dead messages.
    pub task: u64,
    /// The messages that leave.
    pub ids: Vec<u64>,
    /// Why the next message cannot move; empty if it can.
    pub trouble: String,
    /// Whether the task is over. With `trouble` it has failed.
    pub ends: bool,
}

/// Answer to [`SettleMove`], which a session may have stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveSettled {
    /// The messages that were still in the queue.
    pub removed: u32,
}

impl RecordMove {
    /// Begins a round, or ends one and leaves a forwarding record for each message that it has moved.
    pub(crate) fn replay(&self, engine: &mut Engine, at: At) -> MoveRecorded {
        let RecordMove { queue, task, to, moved, stays_through, begins, unwanted } = self;
        if *begins {
            set_held(engine, queue, *task, true);
            return MoveRecorded::default();
        }
        for MovedMessage { id, new_id } in moved {
            if is_in_queue(&engine.store, queue, *id) {
                // The copy has taken over the wish for a tombstone, so the original leaves none.
                let keep_ms = engine.store.job_options.update(id, |options| std::mem::take(&mut options.keep_ms));
                let copy = JobPlace { queue: to.clone(), id: *new_id };
                engine.jobs.moves.record_departure(&engine.store, at, *id, copy, keep_ms.unwrap_or(0));
            }
        }
        if *task == DEAD_LETTERS {
            keep_dead_letter(engine, queue, *stays_through);
        } else if *stays_through > 0 && running_task(&engine.store, queue, *task).is_some() {
            engine.store.profiles.update(queue, |stored| {
                stored.only_unwanted = *unwanted && (stored.only_unwanted || stored.skipped.is_none());
                stored.skipped = stored.skipped.max(Some(*stays_through));
            });
        }
        let ids = moved.iter().map(|message| message.id).collect();
        let settle = SettleMove { queue: queue.clone(), task: *task, ids, ..SettleMove::default() };
        MoveRecorded { removed: settle.replay(engine).removed }
    }
}

impl SettleMove {
    /// Ends a round: removes the messages whose copies are stored, and updates the record of the move.
    pub(crate) fn replay(&self, engine: &mut Engine) -> MoveSettled {
        set_held(engine, &self.queue, self.task, false);
        let mut removed = 0;
        for id in &self.ids {
            if is_in_queue(&engine.store, &self.queue, *id) {
                engine.revoke(*id, JobState::Removed);
                removed += 1;
            }
        }
        // A round that outlives the upgrade does not see the jobs in transit, so it cannot tell how its move stands.
        let is_outdated = engine.jobs.streams.has_begun(&self.queue, self.task);
        engine.store.profiles.update(&self.queue, |stored| record_round(stored, self, removed, is_outdated));
        engine.jobs.moves.update_due(&engine.store, &self.queue);
        MoveSettled { removed }
    }
}

fn record_round(stored: &mut StoredProfile, settle: &SettleMove, removed: u32, is_outdated: bool) {
    let profile = &mut stored.profile;
    let error = &settle.trouble;
    if settle.task == DEAD_LETTERS {
        return profile.trouble.clone_from(error);
    }
    let is_running = profile.running().is_some_and(|running| running.task == settle.task);
    let Some(task) = profile.moves.iter_mut().find(|task| task.task == settle.task) else { return };
    // A late round of a task that has ended still counts what it has moved.
    task.moved += u64::from(removed);
    if !is_running || is_outdated {
        return;
    }
    let has_left_wanted_messages = stored.skipped.is_some() && !stored.only_unwanted;
    let ends_short = settle.ends && error.is_empty() && has_left_wanted_messages;
    task.trouble = if ends_short { SOME_STAY.to_owned() } else { error.clone() };
    task.state = match task.state {
        MoveState::Cancelling => MoveState::Cancelled,
        _ if !settle.ends => MoveState::Running,
        _ if task.trouble.is_empty() => MoveState::Completed,
        _ => MoveState::Failed,
    };
}

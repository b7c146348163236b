//! The children of jobs: what has become of them, and their cancel if their parent has left undone. The parts `joins`
//! and `steps` know who they are.

use trine_primitives::ids::Index;
use trine_protocol::queue::{JobState, MessageState};

use super::Engine;
use crate::history::What;
use crate::jobs::steps::calls::{CallKey, dead_call};
use crate::jobs::tombstones::describe_end;
use crate::request::transfer::CallState;
use crate::store::StoredState;

/// The reason in the history of such a child, and in its published end.
const PARENT_HAS_LEFT: &str = "its parent was cancelled or removed";

impl Engine {
    /// What has become of the job that has got this id for a call.
    pub(crate) fn state_of_call(&self, call: &CallKey, id: Index) -> CallState {
        let Self { store, jobs, .. } = self;
        let (queue, key) = call;
        if let Some(done) = jobs.steps.results.state_of(call) {
            return done;
        }
        let id = jobs.moves.latest_id(store, queue, id);
        if let Some(forwarding) = jobs.moves.forwarding(queue, id) {
            return CallState::Moved { why: forwarding.sentence(), to: forwarding.to.clone() };
        }
        // After a restore, another job may have the id.
        let is_here =
            store.is_live(id) && *store.queue_of(id).name == **queue && jobs.moves.shown_unique_key(store, id) == key;
        if !is_here {
            return CallState::Lost(
                describe_end(jobs.tombstones.end_of(queue, id).unwrap_or(JobState::Gone)).to_owned(),
            );
        }
        // In a dead-letter queue, a job does not hold its unique key.
        let is_dead_letter = store.unique_key_of(id).is_none();
        match store.state_of(id) {
            StoredState::InTransit(_) => CallState::Unknown,
            _ if store.is_result_unstored(id) => CallState::Unstored,
            _ if is_dead_letter => CallState::Dead(String::new()),
            StoredState::Queued(MessageState::Dead) => dead_call(store, id),
            StoredState::Queued(_) | StoredState::Gone => CallState::Unfinished,
        }
    }

    /// Cancels a job that is in its queue.
    pub(crate) fn cancel_child(&mut self, id: Index) {
        self.record(id, |_| What::GivenUp);
        self.revoke_because(id, JobState::Cancelled, PARENT_HAS_LEFT);
        self.store.counts.cancelled += 1;
    }

    /// Cancels the job or the map of a call, unless it is detached. Returns `GivenUp` if that has settled the call, and
    /// otherwise what this group knows of its job.
    pub(crate) fn cancel_call(&mut self, call: &CallKey, id: Index) -> CallState {
        if let Some(map) = self.jobs.joins.map_of(call) {
            let effects = self.jobs.joins.cancel_map(&self.store, map);
            self.perform(effects);
            return CallState::GivenUp;
        }
        let state = self.state_of_call(call, id);
        if !matches!(state, CallState::Unfinished | CallState::Dead(_) | CallState::Unstored) {
            return state;
        }
        let id = self.jobs.moves.latest_id(&self.store, &call.0, id);
        if !self.store.link_of(id).is_detached {
            self.cancel_child(id);
        }
        CallState::GivenUp
    }
}

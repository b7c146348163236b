//! The steps and queries of `transfers::calls` at the queue of the called jobs.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::limits::STEPS_BYTES_MAX;
use trine_protocol::queue::{JobState, MessageState};

use crate::jobs::steps::calls::{CallKey, dead_call};
use crate::jobs::tombstones::describe_end;
use crate::lifecycle::Engine;
use crate::request::transfer::{CallState, Interest, OpenCall};
use crate::store::StoredState;

/// What has become of the job that has got this id for a call.
pub(in crate::commands) fn state_of(engine: &Engine, call: &CallKey, id: Index) -> CallState {
    let Engine { store, jobs, .. } = engine;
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
        return CallState::Lost(describe_end(jobs.tombstones.end_of(queue, id).unwrap_or(JobState::Gone)).to_owned());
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

/// The same for several calls, with as many results as fit into a frame.
pub(super) fn states_of(engine: &Engine, queue: &str, calls: Vec<OpenCall>) -> Vec<CallState> {
    let mut bytes = 0;
    let state = |OpenCall { key, id, interest, .. }| {
        if bytes > STEPS_BYTES_MAX {
            return CallState::Unknown;
        }
        let mut state = state_of(engine, &(queue.to_owned(), key), id);
        if let CallState::Done { value, .. } = &mut state {
            value.take_if(|_| interest == Interest::CleanUp);
            bytes += value.as_ref().map_or(0, String::len);
        }
        state
    };
    calls.into_iter().map(state).collect()
}

/// Marks the job of a call so that no bulk retry runs it, if it is dead here. Otherwise the answer is `Unknown`.
pub(in crate::commands) fn give_up(engine: &mut Engine, call: &CallKey, id: Index) -> CallState {
    if !matches!(state_of(engine, call, id), CallState::Dead(_) | CallState::Unstored) {
        return CallState::Unknown;
    }
    let id = engine.jobs.moves.latest_id(&engine.store, &call.0, id);
    // A consumer of the dead-letter queue may be doing its work.
    if engine.store.is_in_state(id, MessageState::InFlight) {
        return CallState::Unknown;
    }
    if !bugs::has(Bug::GivenUpCallRetried) {
        engine.give_up(id);
    }
    CallState::GivenUp
}

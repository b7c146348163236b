//! The steps and queries of `transfers::calls` at the queue of the called jobs.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_protocol::queue::{MessageState, WhichJob};

use crate::jobs::steps::calls::CallKey;
use crate::lifecycle::Engine;
use crate::request::transfer::{CallState, Interest, OpenCall};

/// An answer takes no further result beyond this, so that the entry which stores them stays small.
const RESULTS_BYTES_MAX: usize = 256 * 1024;

/// What has become of the jobs of several calls, with as many results as fit into a frame.
pub(super) fn states_of(engine: &Engine, queue: &str, calls: Vec<OpenCall>) -> Vec<CallState> {
    let mut bytes = 0;
    let state = |OpenCall { key, id, interest, next_place, .. }| {
        if bytes > RESULTS_BYTES_MAX {
            return CallState::Unknown;
        }
        let call = (queue.to_owned(), key);
        let mut state = match engine.jobs.joins.map_of(&call) {
            Some(map) => engine.jobs.joins.state_of_map(map, next_place),
            None => engine.state_of_call(&call, id),
        };
        if let CallState::Outcomes { list, .. } = &state {
            bytes += list.len();
        }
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
    if !matches!(engine.state_of_call(call, id), CallState::Dead(_) | CallState::Unstored) {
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

/// Drops the result of a called job, or the outcomes of a map.
pub(super) fn release(engine: &mut Engine, call: &CallKey) {
    engine.jobs.steps.results.release(call);
    if let Some(map) = engine.jobs.joins.map_of(call) {
        let effects = engine.jobs.joins.release_map(map);
        engine.perform(effects);
    }
}

/// Cancels the job or the map of a call. If its step has not learned the `id`, that is 0, and the send may still come.
pub(super) fn cancel(engine: &mut Engine, at: At, call: CallKey, mut id: Index) -> CallState {
    let is_unsent = id == 0;
    if is_unsent {
        let ended = engine.jobs.steps.results.job_of(&call);
        id = ended.unwrap_or_else(|| engine.id_of(&call.0, &WhichJob::Unique(call.1.clone())));
        // No job has the id of this entry.
        let first = if id == 0 { engine.store.first_id(at) } else { id };
        engine.jobs.steps.results.retire(&engine.store, call.clone(), first);
    }
    match engine.cancel_call(&call, id) {
        // No caller watches that job, so none would release its result.
        CallState::Done { .. } => {
            if is_unsent {
                engine.jobs.steps.results.release(&call);
            }
            CallState::GivenUp
        }
        other => other,
    }
}

//! Cancels the jobs and the maps that a job has called when it leaves its queue undone, from feature level 7.
//!
//! The entry that removes the caller leaves a [`Cancel`] for each open call. The next entries try each once in this group.
//! The leader takes the others to their queues (`transfers::cancels`), and follows a job that has moved.
//!
//! A node may be sending the job of a call at that very moment, so that the step has only its key. The job's queue then
//! cancels whichever job has that key, and treats any later one as a duplicate.

use std::ops::Bound::{Excluded, Unbounded};

use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_protocol::queue::{BeginCall, JobPlace, JobState, StepKind};

use super::Steps;
use super::calls::CallKey;
use crate::jobs::event::{Effect, Effects};
use crate::request::step_details::CallDetails;
use crate::request::transfer::Work;
use crate::store::Store;
use crate::store::side_table::Row;

/// A call whose job has yet to be cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cancel {
    /// The id that the job has got; 0 if the step has not learned it.
    id: Index,
    /// It is left to the leader, because the job is not in this group, or cannot be cancelled at once.
    is_for_leader: bool,
}

impl Row for Cancel {
    const LETTER: u8 = b'n';

    fn due_ms(&self) -> Option<u64> {
        (!self.is_for_leader).then_some(0)
    }
}

impl Steps {
    /// Notes the queue to which a step is about to send.
    pub(crate) fn note_target(&mut self, begin: &BeginCall) {
        let id = begin.receipt.id;
        let Some(position) = self.position(id, StepKind::Call, &begin.name) else { return };
        let old = self.step(id, position).details.call.clone();
        let opened = begin.opened.clone().or(old.opened);
        let call = CallDetails { target: begin.to.clone(), is_map: begin.is_map, opened, ..old };
        if call != self.step(id, position).details.call {
            self.edit(id, position, |step| step.details.call = call);
        }
    }

    /// Lets a job that has arrived in another queue leave this one without a cancel of what it was about to send.
    pub(super) fn forget_targets(&mut self, id: Index) {
        for position in self.open_positions(id, |step| !step.details.call.target.is_empty()) {
            self.edit(id, position, |step| step.details.call.target.clear());
        }
    }

    /// Begins to cancel the calls of a job that is about to leave its queue in this way.
    pub(super) fn cancel_calls(&mut self, store: &Store, caller: Index, end: JobState) {
        if !store.rules.cancels_children {
            return;
        }
        let is_undone = end != JobState::Done;
        let mut cancels = Vec::new();
        for (_, step) in self.open_steps(caller) {
            let CallDetails { target, is_map, .. } = &step.details.call;
            if let Some(watched) = step.watched_call() {
                cancels.extend(is_undone.then_some(watched));
            // A map that is half sent would never be complete, so it ends even with a caller that is done.
            } else if !step.unique.is_empty() && !target.is_empty() && (is_undone || *is_map) {
                cancels.push(((target.clone(), step.unique.clone()), 0));
            }
        }
        for (call, id) in cancels {
            self.cancels.insert(call, Cancel { id, is_for_leader: false });
        }
    }

    /// Tries the next cancel in this group.
    pub(super) fn try_next_cancel(&mut self) -> Effects {
        let Some(call) = self.cancels.first_due(0) else { return Effects::new() };
        let id = self.cancels.update(&call, |cancel| {
            cancel.is_for_leader = true;
            cancel.id
        });
        vec![Effect::CancelCall { call, id: id.expect("it was due") }]
    }

    /// Leaves a cancel to the leader, unless it `has_ended` in this group.
    pub(crate) fn note_try(&mut self, call: CallKey, has_ended: bool) -> Effects {
        if has_ended || bugs::has(Bug::CancelStaysInItsGroup) {
            self.end_cancel(&call);
            return Effects::new();
        }
        vec![Effect::Wake(Work::Cancels { queue: call.0 })]
    }

    pub(crate) fn end_cancel(&mut self, call: &CallKey) {
        self.cancels.remove(call);
    }

    /// The keys and the ids of the calls to a queue that have yet to be cancelled, after this key.
    pub(crate) fn open_cancels<'a>(&'a self, queue: &'a str, after: String) -> impl Iterator<Item = (String, Index)> {
        let following = self.cancels.range((Excluded((queue.to_owned(), after)), Unbounded));
        following.take_while(move |((name, _), _)| name == queue).map(|((_, key), cancel)| (key.clone(), cancel.id))
    }

    pub(super) fn due_cancels(&self) -> impl Iterator<Item = Work> {
        self.cancels.iter().map(|((queue, _), _)| Work::Cancels { queue: queue.clone() })
    }

    /// The calls of a job that have sent their jobs, and its maps that wait for room, in the order of their steps.
    pub(crate) fn sent_calls(&self, id: Index) -> impl Iterator<Item = SentCall<'_>> {
        self.of_job(id).filter_map(|step| {
            let (job, key, state) = match &step.job {
                Some(job) => (job, &step.details.watched_key, step.state_of_called_job()),
                None => (step.details.call.opened.as_ref()?, &step.unique, JobState::Waiting),
            };
            Some(SentCall { step: &step.name, job, key, is_map: step.details.call.is_map, state })
        })
    }

    /// Whether a step of a job is a map.
    pub(crate) fn is_map(&self, id: Index, name: &str) -> bool {
        self.find(id, StepKind::Call, name).is_some_and(|step| step.details.call.is_map)
    }
}

/// A call as its caller knows it.
pub(crate) struct SentCall<'a> {
    pub(crate) step: &'a str,
    pub(crate) job: &'a JobPlace,
    /// The unique key of the job; empty once the caller no longer waits for it.
    pub(crate) key: &'a str,
    pub(crate) is_map: bool,
    pub(crate) state: JobState,
}

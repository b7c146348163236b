//! Takes the outcome of a called job to the step of its caller, from feature level 5.
//!
//! If both jobs are in one group, the entry that ends the called job changes the step. Otherwise the call has a
//! [`Watch`], and the leader of the caller's group polls (`transfers::calls`). Either way no worker is involved, so a
//! result arrives even while its caller is dead.
//!
//! A watch outlives its caller's interest. It then has to release the result, or to mark a dead job as given up, so that
//! no bulk retry runs it.
//!
//! An *interest* is the change of the called job that a watch waits for. To *release* a result is to let the called
//! job's group drop it. A job is *in transit* while it moves to another queue, its *target*. A *generation* of the
//! cluster lasts from one restore to the next.
//!
//! # Invariants
//! - A step has a `watched_key` only while it waits. Its call is then in `callers` or has a watch.
//! - The steps of a job in transit do not change, because its target may have them already.

use std::ops::Bound::{Excluded, Unbounded};

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::phrases::{self, NO_RESULT};
use trine_protocol::queue::{
    Cause, JobPlace, JobState, Receipt, STEPS_BYTES_OF_LEVEL_6, StepAction, StepKind, StepState, TakeStep,
};

use super::results::call_of;
use super::step::{Failure, Step};
use super::{Caller, Steps};
use crate::jobs::event::{Effect, Effects, JobEvent};
use crate::jobs::tombstones::describe_end;
use crate::request::transfer::{CallState, Interest, OpenCall, Work};
use crate::store::Store;
use crate::store::side_table::Row;

/// With fewer bytes left for its steps, a job gets only the shortest reason for a failed call.
const ROOM_FOR_REASONS_MIN: usize = STEPS_BYTES_OF_LEVEL_6 / 4;

/// The queue that a called job was sent to, and its unique key.
pub(crate) type CallKey = (String, String);

/// A call whose job the leader has to poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Watch {
    /// The id that the called job has got.
    id: Index,
    /// None if no job waits for it any more.
    caller: Option<Index>,
    interest: Interest,
    /// A stalled worker may still send the called job again: see [`OpenCall::may_be_resent`]. Only set without a
    /// caller.
    may_be_resent: bool,
    /// See [`OpenCall::next_place`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_place: Option<u32>,
}

impl Row for Watch {
    const LETTER: u8 = b'W';
}

impl Step {
    /// The call that the cluster watches for this step, and the id of its job.
    pub(super) fn watched_call(&self) -> Option<(CallKey, Index)> {
        let job = self.job.as_ref().filter(|_| !self.details.watched_key.is_empty())?;
        Some(((job.queue.clone(), self.details.watched_key.clone()), job.id))
    }

    fn interest(&self) -> Interest {
        if self.details.failure == Failure::GivingUp {
            Interest::GivingUp
        } else if self.has_failed() || self.details.failure == Failure::TooLarge {
            Interest::Redrive
        } else {
            Interest::End
        }
    }

    /// Takes the news of the called job. `room` is the bytes by which the caller's steps may still grow. Returns
    /// whether the step needs no further news.
    fn learn(&mut self, state: &CallState, room: usize, now_ms: u64) -> bool {
        let is_giving_up = self.details.failure == Failure::GivingUp;
        match state {
            CallState::Done { value: Some(value), .. } if value.len() <= room + self.value.len() => {
                self.finish(value, now_ms);
                self.details.failure = Failure::Open;
            }
            CallState::Done { .. } => {
                self.value.clear();
                self.due_ms = now_ms;
                self.details.failure = Failure::TooLarge;
            }
            CallState::Dead(why) if phrases::is_result_not_stored(why) => {
                return self.learn(&CallState::Unstored, room, now_ms);
            }
            CallState::Unstored if !self.has_failed() => {
                self.due_ms = now_ms;
                self.details.failure = Failure::TooLarge;
                return false;
            }
            CallState::Lost(_) if self.details.failure == Failure::TooLarge => {}
            CallState::Lost(_) | CallState::GivenUp if is_giving_up => self.fail_for_good(now_ms),
            CallState::Lost(why) => {
                self.note_failure(why, room, now_ms);
                self.details.failure = Failure::Lost;
            }
            CallState::Dead(why) if !self.has_failed() => {
                self.details.failure = Failure::Open;
                self.note_failure(why, room, now_ms);
                return false;
            }
            CallState::Unfinished => {
                self.value.clear();
                self.due_ms = now_ms + TTL_MS_MAX;
                self.details.failure = Failure::Open;
                return false;
            }
            CallState::Dead(_)
            | CallState::Unstored
            | CallState::GivenUp
            | CallState::Moved { .. }
            | CallState::Outcomes { .. }
            | CallState::Unknown => return false,
        }
        true
    }

    fn note_failure(&mut self, why: &str, room: usize, now_ms: u64) {
        let JobPlace { queue, id } = self.job.as_ref().expect("a watched call has its job");
        self.value = format!("job {id} of queue '{queue}' {NO_RESULT}{why}");
        // If hundreds of calls fail, their reasons must leave room for the steps that compensate them.
        if room < ROOM_FOR_REASONS_MIN {
            self.value = phrases::shortest_fate(why).to_owned();
        }
        self.due_ms = now_ms;
        self.since_ms = now_ms;
        self.details.is_failure_unseen = true;
    }
}

/// The state of a called job that is dead in its queue.
pub(crate) fn dead_call(store: &Store, id: Index) -> CallState {
    if store.is_result_unstored(id) {
        return CallState::Unstored;
    }
    let dead = store.dead_letter(id);
    CallState::Dead(Cause::Dead { reason: dead.reason, note: dead.note.clone() }.to_string())
}

/// For the leader.
impl Steps {
    /// The watches of the calls to a queue, after this unique key.
    pub(crate) fn open_calls<'a>(
        &'a self,
        store: &'a Store,
        queue: &'a str,
        after: String,
    ) -> impl Iterator<Item = OpenCall> {
        let following = self.watches.range((Excluded((queue.to_owned(), after)), Unbounded));
        following.take_while(move |((name, _), _)| name == queue).map(|((_, key), watch)| {
            let is_in_transit = watch.caller.is_some_and(|caller| store.is_in_transit(caller));
            let interest = if is_in_transit { Interest::Later } else { watch.interest };
            let Watch { id, may_be_resent, next_place, .. } = *watch;
            OpenCall { key: key.clone(), id, interest, may_be_resent, next_place }
        })
    }

    pub(crate) fn due_work(&self) -> impl Iterator<Item = Work> {
        self.watches.iter().map(|((queue, _), _)| Work::Calls { queue: queue.clone() }).chain(self.due_cancels())
    }

    pub(crate) fn take_woken(&mut self) -> impl Iterator<Item = Work> {
        std::mem::take(&mut self.woken).into_iter().map(|queue| Work::Calls { queue })
    }

    /// Takes what a poll has found, in this generation of the cluster.
    ///
    /// A backup may have copied the called job's group before the send, and the caller's after it. So if the first poll
    /// after a restore finds no job, the step sends it again. A failure would make it compensate work that may be done.
    pub(crate) fn take_poll(&mut self, store: &Store, generation: u16, call: &CallKey, state: &CallState) -> Effects {
        let caller = self.watches.get(call).and_then(|watch| watch.caller).filter(|id| !store.is_in_transit(*id));
        let Some((caller, position)) = caller.and_then(|id| Some((id, self.position_of_call(id, call)?))) else {
            return self.call_changed(store, call, state);
        };
        let step = self.step(caller, position);
        let is_first_after_restore = step.details.seen_in < generation;
        let never_was = matches!(state, CallState::Lost(why) if why == phrases::UNKNOWN_JOB);
        if is_first_after_restore && never_was && step.interest() == Interest::End {
            // `false`: there is no job to clean up after.
            self.stop_watching(store, caller, position, false);
            self.edit(caller, position, |step| {
                step.job = None;
                step.unique.clone_from(&call.1);
                step.due_ms = store.time.now.log_ms;
            });
            return vec![Effect::WakeIfDue(caller)];
        }
        let is_news = *state != CallState::Unfinished || step.interest() != Interest::End;
        if is_first_after_restore {
            self.edit(caller, position, |step| step.details.seen_in = generation);
        }
        if is_news { self.call_changed(store, call, state) } else { Effects::new() }
    }

    /// Notes that the job of a watched call exists in this generation of the cluster.
    pub(crate) fn note_seen(&mut self, id: Index, name: &str, generation: u16) {
        if let Some(position) = self.watched_call(id, name).and_then(|_| self.position(id, StepKind::Call, name)) {
            self.edit(id, position, |step| step.details.seen_in = generation);
        }
    }

    fn call_changed(&mut self, store: &Store, call: &CallKey, state: &CallState) -> Effects {
        // `None` is a call without a watch, and `Some(None)` a watch without a caller.
        match self.watches.get(call).map(|watch| watch.caller) {
            Some(Some(caller)) => return self.tell_caller(store, caller, call, state),
            Some(None) if matches!(state, CallState::Lost(_) | CallState::GivenUp) => drop(self.watches.remove(call)),
            Some(None) | None => {}
        }
        Effects::new()
    }
}

/// For the caller.
impl Steps {
    /// The call that the cluster watches for a step, and the id of its job.
    pub(crate) fn watched_call(&self, id: Index, name: &str) -> Option<(CallKey, Index)> {
        self.find(id, StepKind::Call, name)?.watched_call()
    }

    /// Lets the leader poll the call of a step.
    pub(super) fn watch(&mut self, caller: Index, position: usize) {
        let step = self.step(caller, position);
        let Some((call, id)) = step.watched_call() else { return };
        let next_place = step.details.call.is_map.then_some(step.details.call.next_place);
        self.insert_watch(
            call,
            Watch { id, caller: Some(caller), interest: step.interest(), may_be_resent: false, next_place },
        );
    }

    fn insert_watch(&mut self, call: CallKey, watch: Watch) {
        self.woken.insert(call.0.clone());
        self.watches.insert(call, watch);
    }

    /// Updates the watch of a step that has changed, if it has one.
    fn update_watch(&mut self, caller: Index, position: usize) {
        if self.step(caller, position).watched_call().is_some_and(|(call, _)| self.watches.contains(&call)) {
            self.watch(caller, position);
        }
    }

    /// Ends a step's interest in its call. If `cleans_up`, a watch without a caller stays.
    pub(super) fn stop_watching(&mut self, store: &Store, caller: Index, position: usize, cleans_up: bool) {
        let Some((call, id)) = self.step(caller, position).watched_call() else { return };
        self.edit(caller, position, |step| step.details.watched_key.clear());
        // The id may be that of a job in another group.
        if self.callers.get(&id) == Some(&Caller(caller)) && call_of(store, id).as_ref() == Some(&call) {
            self.callers.remove(&id);
        }
        // After a move within the group, the watch belongs to the job's new id.
        if self.watches.get(&call).is_none_or(|watch| watch.caller == Some(caller)) {
            self.watches.remove(&call);
            if cleans_up {
                let may_be_resent = self.step(caller, position).details.may_be_resent;
                self.insert_watch(
                    call,
                    Watch { id, caller: None, interest: Interest::CleanUp, may_be_resent, next_place: None },
                );
            }
        }
    }

    /// The same for all steps of a job that leaves its queue.
    pub(super) fn stop_watching_all(&mut self, store: &Store, caller: Index, cleans_up: bool) {
        for position in self.open_positions(caller, |step| !step.details.watched_key.is_empty()) {
            self.stop_watching(store, caller, position, cleans_up);
        }
    }

    /// Takes the report of a worker that has polled a watched call itself.
    pub(super) fn take_watched(&mut self, store: &Store, take: &TakeStep, position: usize) {
        let Receipt { id, token } = take.receipt;
        let now_ms = store.time.now.log_ms;
        let is_older_worker = self.by_job.get(&id).is_some_and(|list| list.resumed_by != Some(token));
        match (&take.action, self.step(id, position).watched_call()) {
            (StepAction::Called(value), Some((call, called))) => {
                let done = CallState::Done { value: Some(value.clone()), cached_as: Some(called) };
                self.tell_caller(store, id, &call, &done);
            }
            // For a job of this group, the step knows better.
            (StepAction::CallFailed(why), Some((call, _))) if self.watches.contains(&call) => {
                let why = phrases::fate_in(why);
                self.tell_caller(store, id, &call, &CallState::Dead(why.to_owned()));
            }
            // An older worker compensates without asking, so it must not get a failure that a redrive has undone since the
            // last poll. It looks at the job itself, and reports the failure again.
            (_, Some((call, _))) if is_older_worker && self.step(id, position).interest() == Interest::Redrive => {
                self.call_changed(store, &call, &CallState::Unfinished);
            }
            // `CallLost` is among these, because the worker has only looked into the cache.
            _ => {}
        }
        self.edit(id, position, |step| {
            step.details.is_ignored = false;
            step.details.is_failure_unseen = false;
            step.awaited_by = if step.due_ms > now_ms || step.has_failed() { token } else { 0 };
        });
    }

    /// Lets a delivery wait until the dead job of a call is given up, or turns out to have been redriven.
    pub(super) fn begin_to_give_up(&mut self, store: &Store, Receipt { id, token }: Receipt, position: usize) {
        self.edit(id, position, |step| {
            step.awaited_by = token;
            step.due_ms = store.time.now.log_ms + TTL_MS_MAX;
            if step.has_failed() {
                step.details.failure = Failure::GivingUp;
            }
        });
        if self.step(id, position).has_failed() {
            self.watch(id, position);
        }
    }

    /// After a redrive of the caller, sends a lost job again, and looks at a dead one again.
    pub(super) fn reopen_call(&mut self, store: &Store, id: Index, position: usize) {
        let now_ms = store.time.now.log_ms;
        let step = self.step(id, position);
        if step.has_failed() && step.details.failure == Failure::Lost {
            let unique = self.call_key(store, id, step);
            self.edit(id, position, |step| *step = Step { unique, ..Step::new(step.kind, &step.name, now_ms, 0) });
        } else if let (Some((call, _)), Interest::Redrive) = (step.watched_call(), step.interest()) {
            self.call_changed(store, &call, &CallState::Unfinished);
        }
    }

    /// [`Steps::tell_caller`] for a caller whose worker gets the step as an answer, and so need not be woken for it.
    pub(crate) fn tell_running_caller(&mut self, store: &Store, caller: Index, call: &CallKey, state: &CallState) {
        let Some(position) = self.position_of_call(caller, call) else { return };
        self.tell_caller(store, caller, call, state);
        self.edit(caller, position, |step| {
            step.details.is_failure_unseen = false;
            if step.state != StepState::Waiting {
                step.awaited_by = 0;
            }
        });
    }

    /// Changes the step that waits for a call.
    fn tell_caller(&mut self, store: &Store, caller: Index, call: &CallKey, state: &CallState) -> Effects {
        let Some(position) = self.position_of_call(caller, call) else { return Effects::new() };
        if store.is_in_transit(caller) {
            if !self.watches.contains(call) {
                self.watch(caller, position);
            }
            return Effects::new();
        }
        if let CallState::Outcomes { from, list, next } = state {
            let Some(result) = self.take_outcomes(store, (caller, position), (*from, list, *next)) else {
                self.update_watch(caller, position);
                return Effects::new();
            };
            return self.tell_caller(store, caller, call, &result);
        }
        let room = store.rules.step_limits().bytes.saturating_sub(self.bytes_of(caller));
        if self.edit(caller, position, |step| step.learn(state, room, store.time.now.log_ms)) {
            self.move_to_disk(store, caller, position);
            let may_be_resent = self.step(caller, position).details.may_be_resent;
            let is_released =
                !may_be_resent && matches!(self.results.state_of(call), Some(CallState::Done { cached_as: None, .. }));
            if is_released {
                self.results.release(call);
            }
            let leaves_result = matches!(state, CallState::Done { .. }) && !is_released;
            self.stop_watching(store, caller, position, leaves_result || may_be_resent);
        } else {
            self.update_watch(caller, position);
        }
        vec![Effect::WakeIfDue(caller)]
    }
}

/// For the called job.
impl Steps {
    /// Tells the caller in this group what has happened to the job of a watched call.
    pub(super) fn called_job_changed(&mut self, store: &Store, id: Index, call: &CallKey, event: JobEvent) -> Effects {
        let state = match event {
            JobEvent::Left { end: JobState::Done, .. } => {
                // It may have been acknowledged without a result. It then gets an empty one, which is not in the cache
                // (`false`).
                self.results.keep(store, id, &call.1, b"", false);
                self.results.state_of(call).expect("it was kept")
            }
            JobEvent::Left { end, .. } => CallState::Lost(describe_end(end).to_owned()),
            JobEvent::Died { .. } => dead_call(store, id),
            JobEvent::Revived => CallState::Unfinished,
            JobEvent::Delivered | JobEvent::DeliveryUnused { .. } | JobEvent::Requeued | JobEvent::RunNow { .. } => {
                return Effects::new();
            }
        };
        let caller = if matches!(event, JobEvent::Left { .. }) {
            self.callers.remove(&id)
        } else {
            self.callers.get(&id).copied()
        };
        caller.map_or_else(Effects::new, |Caller(caller)| self.tell_caller(store, caller, call, &state))
    }

    /// Call this before a job is removed that has arrived in another queue. It has not ended, as a caller or as a called job.
    pub(crate) fn moved_away(&mut self, store: &Store, id: Index) {
        // `false`: nothing is cleaned up, because the job takes its calls along.
        self.stop_watching_all(store, id, false);
        self.forget_targets(id);
        // The stream has moved too. This copy stays only for readers who are behind.
        self.streams.by_job.update(&id, |stream| stream.keep_ms = 0);
        if let Some(call) = call_of(store, id)
            && let Some(Caller(caller)) = self.callers.remove(&id)
            && let Some(position) = self.position_of_call(caller, &call)
            && !self.watches.contains(&call)
        {
            self.watch(caller, position);
        }
    }

    pub(super) fn check_calls(&self, store: &Store) {
        for (id, _) in self.by_job.iter().filter(|(id, _)| !store.is_in_transit(**id)) {
            for (call, called) in self.of_job(*id).filter_map(Step::watched_call) {
                let is_local = self.callers.get(&called) == Some(&Caller(*id));
                assert!(is_local || self.watches.contains(&call), "nothing watches {call:?} for job {id}");
            }
        }
        for (call, watch) in self.watches.iter() {
            let has_step = watch.caller.is_none_or(|caller| self.position_of_call(caller, call).is_some());
            assert!(has_step, "the watch of {call:?} is for no step");
        }
    }
}

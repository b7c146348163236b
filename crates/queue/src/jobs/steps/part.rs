//! What the events of a job, the timers and a restore do to its data.

use trine_primitives::ids::Index;
use trine_primitives::ledger::Usage;
use trine_protocol::queue::StepKind;

use super::progress::NoteKind;
use super::step::Step;
use super::values::weight;
use super::{Caller, Steps, results};
use crate::jobs::event::{Effect, Effects, JobEvent, JobRef, Part, earlier};
use crate::store::Store;
use crate::store::side_table::Records;

impl Steps {
    /// Makes the step due that waits for a job which has died or is leaving.
    fn notify_caller(&mut self, store: &Store, callee: JobRef) -> Effects {
        let Some(Caller(caller)) = self.callers.remove(&callee.id) else { return Effects::new() };
        let queue = &store.queues[callee.slot].name;
        let calls_it = |step: &Step| step.job.as_ref().is_some_and(|job| *job.queue == **queue && job.id == callee.id);
        // The caller may have left its queue meanwhile.
        let Some((position, _)) = self.open_steps(caller).find(|(_, step)| calls_it(step)) else {
            return Effects::new();
        };
        self.edit(caller, position, |step| step.due_ms = store.time.now.log_ms);
        vec![Effect::WakeIfDue(caller)]
    }

    #[inline(never)]
    fn job_changed(&mut self, store: &Store, job: JobRef, event: JobEvent) -> Effects {
        let has_ended = matches!(event, JobEvent::Left { .. } | JobEvent::Died { .. });
        match event {
            JobEvent::Left { end, .. } => {
                self.cancel_calls(store, job.id, end);
                // `true`: the leader still has to clean up after the job's calls.
                self.stop_watching_all(store, job.id, true);
                self.remove_steps(job.id);
                self.refusals.remove(&job.id);
                self.remove_note((job.id, NoteKind::Progress));
                self.remove_note((job.id, NoteKind::Traceback));
                self.end_stream(store, job.id, end);
            }
            JobEvent::Revived => {
                self.mark_redriven(job.id);
                self.remove_note((job.id, NoteKind::Traceback));
            }
            JobEvent::RunNow { was_delayed: true }
                if !store.rules.retry_keeps_sleeps || self.is_suspended(store, job.id) =>
            {
                self.end_sleeps(job.id, store.time.now.log_ms);
            }
            JobEvent::Requeued if self.is_suspended(store, job.id) => return vec![Effect::RestartAge(job.id)],
            // A dead job keeps its steps for its redrive.
            JobEvent::Died { .. } => {
                // A traceback that it has brought along is that of an earlier death.
                if store.delivery_of(job.id).is_some() && self.traceback_of(job.id, 0).is_some() {
                    self.remove_note((job.id, NoteKind::Traceback));
                }
            }
            JobEvent::Requeued | JobEvent::RunNow { .. } | JobEvent::Delivered | JobEvent::DeliveryUnused { .. } => {
                return Effects::new();
            }
        }
        match results::call_of(store, job.id) {
            Some(call) => self.called_job_changed(store, job.id, &call, event),
            None if has_ended => self.notify_caller(store, job),
            None => Effects::new(),
        }
    }

    /// Marks the open steps of a redriven job, so that its next delivery tries the failed ones again.
    fn mark_redriven(&mut self, id: Index) {
        for position in self.open_positions(id, |_| true) {
            self.edit(id, position, |step| step.redriven = true);
        }
    }

    fn end_sleeps(&mut self, id: Index, now_ms: u64) {
        for position in self.open_positions(id, |step| step.kind == StepKind::Sleep) {
            self.edit(id, position, |step| step.due_ms = step.due_ms.min(now_ms));
        }
    }

    fn check_values(&self) {
        let of_steps = self.by_job.iter().flat_map(|(id, _)| self.of_job(*id)).filter_map(|step| step.details.large);
        let of_notes = self.notes.iter().map(|(_, note)| note.value);
        let of_streams = self.streams.by_job.iter().flat_map(|(id, _)| self.streams.batches_of(*id)).map(|it| it.value);
        let charged = Vec::from_iter(of_steps.chain(of_notes).chain(of_streams));
        let staged = self.staged.iter().filter_map(|(_, piece)| piece.value);
        let owned = charged.iter().copied().chain(staged).map(|value| value.number).collect();
        self.values.check_invariants(owned, charged.into_iter().map(weight).sum());
    }
}

impl Part for Steps {
    #[inline(always)]
    fn on_event(&mut self, store: &Store, job: JobRef, event: JobEvent) -> Effects {
        // A called job has options, and its caller may be in another group.
        let may_be_called = matches!(event, JobEvent::Left { .. }) && !store.job_options.is_empty();
        // A job with progress, a traceback or a stream has a value.
        let is_unused =
            self.by_job.is_empty() && self.callers.is_empty() && self.refusals.is_empty() && self.values.is_empty();
        if is_unused && !may_be_called { Effects::new() } else { self.job_changed(store, job, event) }
    }

    fn next_due_ms(&self) -> Option<u64> {
        let of_data = earlier(self.notes.next_due_ms(), self.streams.by_job.next_due_ms());
        let of_calls = earlier(self.results.next_due_ms(), self.cancels.next_due_ms());
        earlier(earlier(of_calls, self.staged.next_due_ms()), of_data)
    }

    fn expire_next(&mut self, store: &Store) -> Effects {
        let now_ms = store.time.now.log_ms;
        self.results.expire_next(now_ms);
        self.expire_stream(now_ms);
        if let Some(key) = self.notes.first_due(now_ms) {
            self.remove_note(key);
        }
        if let Some(key) = self.staged.first_due(now_ms) {
            self.drop_staged_piece(&key);
        }
        self.try_next_cancel()
    }

    fn has_rows(&self) -> bool {
        !self.by_job.is_empty()
            || !self.callers.is_empty()
            || !self.watches.is_empty()
            || !self.results.rows.is_empty()
            || !self.results.retired.is_empty()
            || !self.cancels.is_empty()
            || !self.refusals.is_empty()
            || !self.values.is_empty()
            || !self.streams.by_job.is_empty()
            || !self.staged.is_empty()
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![
            &self.by_job,
            &self.callers,
            &self.watches,
            &self.results.rows,
            &self.results.retired,
            &self.cancels,
            &self.refusals,
            &self.later.pages,
            &self.values.last_number,
            &self.notes,
            &self.streams.by_job,
            &self.streams.pages,
            &self.streams.emitters,
            &self.staged,
        ]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![
            &mut self.by_job,
            &mut self.callers,
            &mut self.watches,
            &mut self.results.rows,
            &mut self.results.retired,
            &mut self.cancels,
            &mut self.refusals,
            &mut self.later.pages,
            &mut self.values.last_number,
            &mut self.notes,
            &mut self.streams.by_job,
            &mut self.streams.pages,
            &mut self.streams.emitters,
            &mut self.staged,
        ]
    }

    fn rebuild(&mut self, _: &Store) {
        self.results.bytes = self.results.count_bytes();
        self.rebuild_steps();
        self.rebuild_streams();
        for (_, note) in self.notes.iter() {
            self.values.restore(note.value);
            self.values.charge(&note.identity, weight(note.value));
        }
        for value in self.staged.iter().filter_map(|(_, piece)| piece.value) {
            self.values.restore(value);
        }
    }

    fn usage(&self) -> Vec<Usage> {
        self.by_job.ledger.usage(self.fill()).chain(self.values.ledger.usage(self.values.fill())).collect()
    }

    fn check_invariants(&self, store: &Store) {
        assert!(self.callers.iter().all(|(id, _)| store.is_live(*id)), "a caller of no message");
        assert_eq!(self.results.bytes, self.results.count_bytes(), "bytes of results");
        assert!(self.refusals.iter().all(|(id, _)| store.is_live(*id)), "a refusal of no message");
        assert!(self.notes.iter().all(|((id, _), _)| store.is_live(*id)), "progress or a traceback of no message");
        self.check_table(store);
        self.check_calls(store);
        self.check_streams(store);
        self.check_values();
    }
}

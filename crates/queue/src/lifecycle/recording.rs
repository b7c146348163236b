//! Notes the events for the [history](crate::history) of jobs. Nothing here changes the replicated state.

use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_protocol::limits::{RECORDED_BYTES_MAX, STEPS_SHOWN_MAX};
use trine_protocol::queue::{AttemptReport, JobPlace, JobState};
use trine_task_formats::text_of;

use super::Engine;
use crate::history::{
    Batch, Ending, Erasure, Event, Original, Point, Retentions, Sent, Start, What, start_of_value, step_record,
};
use crate::request::NewMessage;
use crate::store::bitmap::Bitmap;

/// Members of a join that its record names.
const MEMBERS_MAX: usize = 100;

#[derive(Clone, Debug, Default)]
pub(crate) struct Recorder {
    /// None until the replica asks for events.
    retentions: Option<Arc<Retentions>>,
    batch: Batch,
    /// Jobs with lower ids were sent before the recording began, so any of them may have a history.
    first_id: Index,
    /// The later jobs that have a history, while they are in their queues.
    recorded: Bitmap,
    /// Those of them whose whole arguments are surely kept, so that a search of their queue can skip them.
    pub(crate) searchable: Bitmap,
}

/// What the replica does.
impl Engine {
    /// Records from the entry after `applied` on, unless it does already.
    #[inline]
    pub(crate) fn keep_recording(&mut self, applied: Point, is_new_cluster: bool) {
        if self.recorder.retentions.as_ref().is_some_and(|known| known.is_new_cluster == is_new_cluster) {
            return;
        }
        let Self { store, recorder, .. } = self;
        if recorder.retentions.replace(Arc::new(store.retentions(is_new_cluster))).is_some() {
            return;
        }
        let mut start = Start { forgotten_index: store.next_erasure_to_forget().unwrap_or(0), ..Start::default() };
        if store.rules.keeps_history {
            start.after = applied;
            recorder.first_id = applied.index + store.id_offset() + 1;
        }
        recorder.batch.start = Some(start);
        recorder.batch.erasures.extend(store.erasures.iter().map(|(_, erasure)| erasure.clone()));
    }

    /// What was recorded since the last call; None if no entry was applied.
    pub(crate) fn take_recorded(&mut self, applied: Point) -> Option<Batch> {
        let Self { store, recorder, .. } = self;
        if recorder.batch.start.is_none() && recorder.batch.through == applied {
            return None;
        }
        Some(Batch {
            through: applied,
            retentions: recorder.retentions.clone().filter(|_| store.rules.keeps_history),
            wall_offset_ms: store.time.wall_offset_ms.unwrap_or(0),
            ..std::mem::replace(&mut recorder.batch, Batch { through: applied, ..Batch::default() })
        })
    }

    /// Notes that the group keeps a history from the next entry on.
    pub(crate) fn record_beginning(&mut self) {
        self.recorder.batch.began_ms = self.store.time.now.elapsed_ms;
    }
}

/// What commands and the lifecycle do.
impl Engine {
    #[inline(always)]
    fn may_have_history(&self, id: Index) -> bool {
        id < self.recorder.first_id || (self.recorder.recorded.len() > 0 && self.recorder.recorded.contains(id))
    }

    /// Notes an event of a job that is in its queue.
    #[inline(always)]
    pub(crate) fn record(&mut self, id: Index, what: impl FnOnce(&Self) -> What) {
        if self.may_have_history(id) {
            self.push_event(Arc::clone(&self.store.queue_of(id).name), id, what(self));
        }
    }

    fn push_event(&mut self, queue: Arc<str>, id: Index, what: What) {
        self.recorder.batch.events.push(Event { queue, id, at_ms: self.store.time.now.elapsed_ms, what });
    }

    /// Begins the history of a message that was just stored, unless its queue keeps none for it.
    #[inline]
    pub(crate) fn record_sent(&mut self, id: Index, message: &NewMessage<'_>, has_task: bool) {
        let Some(retentions) = self.recorder.retentions.as_ref().filter(|_| self.store.rules.keeps_history) else {
            return;
        };
        if !has_task && retentions.chosen.is_empty() {
            return;
        }
        let retention = retentions.of(message.queue);
        let is_wanted = retention.keep_ms > 0 && (has_task || retention.messages);
        if !is_wanted || self.store.queue_of(id).passes_messages_on() {
            return;
        }
        let options = message.options.unwrap_or_default();
        let original = retention.values.then(|| Original {
            headers: message.headers.iter().filter(|header| Original::keeps(header)).cloned().collect(),
            priority: options.priority,
            max_deliveries: options.max_deliveries,
            back_off: options.back_off,
            ..Original::default()
        });
        let sent = Sent {
            original,
            key: options.key.to_owned(),
            tenant: options.tenant.to_owned(),
            has_values: retention.values,
            sender: self.store.sender_of(id),
            ..Sent::new(message.shared_body(), message.headers)
        };
        self.recorder.recorded.insert(id);
        if retention.values && message.body.len() <= RECORDED_BYTES_MAX {
            self.recorder.searchable.insert(id);
        }
        self.record(id, |_| What::Sent(Box::new(sent)));
    }

    /// Adds to [`Engine::record_sent`] what the job has got after its message was stored.
    pub(crate) fn record_job(&mut self, id: Index) {
        if !self.may_have_history(id) {
            return;
        }
        let has_values = self.keeps_values(id);
        let Self { store, jobs, recorder, .. } = self;
        let is_send = |event: &&mut Event| event.id == id && matches!(event.what, What::Sent(_));
        let Some(Event { what: What::Sent(sent), .. }) = recorder.batch.events.iter_mut().rfind(is_send) else {
            return;
        };
        if let Some(unique) = store.unique_key_of(id) {
            unique.clone_into(&mut sent.unique);
        }
        let member = store.job_options.get(&id).and_then(|options| options.member);
        if let Some(member) = member.filter(|member| store.is_live(member.join)) {
            sent.parent = Some(JobPlace { queue: store.queue_of(member.join).name.to_string(), id: member.join });
        }
        // A join would run without its members.
        sent.original.take_if(|_| jobs.joins.is_join(id));
        if let Some(original) = &mut sent.original {
            original.keep_ms = store.job_options.get(&id).map_or(0, |options| options.keep_ms);
        }
        sent.earlier = jobs.moves.previous_ids(id).unwrap_or_default();
        if !has_values {
            sent.has_values = false;
            recorder.searchable.remove(id);
        }
    }

    /// A dead letter must not get its arguments into the history by moving to a queue with other settings.
    fn keeps_values(&self, id: Index) -> bool {
        let earlier = self.jobs.moves.previous_ids(id).unwrap_or_default();
        self.queue_keeps_values(&self.store.queue_of(id).name)
            && earlier.iter().all(|place| self.queue_keeps_values(&place.queue))
    }

    fn queue_keeps_values(&self, queue: &str) -> bool {
        let retention = self.recorder.retentions.as_ref().map(|retentions| retentions.of(queue));
        retention.is_some_and(|retention| retention.values && retention.keep_ms > 0)
    }

    pub(crate) fn record_result(&mut self, id: Index, result: &[u8]) {
        if self.may_have_history(id) && self.keeps_values(id) {
            self.record(id, |_| What::Result(text_of(result)));
        }
    }

    /// Notes the start of a function's result, of which the queue will have less at the job's end.
    pub(crate) fn record_step_value(&mut self, id: Index, name: &str, value: &str) {
        if self.may_have_history(id) && self.keeps_values(id) {
            self.record(id, |_| What::StepValue { name: name.to_owned(), start: start_of_value(value) });
        }
    }

    /// Notes a worker's report. Its job may have left the queue.
    pub(crate) fn record_report(&mut self, queue: &Arc<str>, report: &AttemptReport) {
        if self.recorder.retentions.is_some() {
            let mut report = Box::new(report.clone());
            report.task.clear();
            if !self.queue_keeps_values(queue) {
                report.result.clear();
                report.log.clear();
            }
            self.push_event(Arc::clone(queue), report.receipt.id, What::Reported(report));
        }
    }

    /// Notes that a job is about to die or to leave its queue. Call this while the parts still know it.
    #[inline(always)]
    pub(super) fn record_end(&mut self, id: Index, state: JobState, why: impl FnOnce() -> String) {
        if self.may_have_history(id) {
            self.record_ending(id, state, why());
        }
    }

    fn record_ending(&mut self, id: Index, state: JobState, why: String) {
        let Self { store, jobs, .. } = &*self;
        let queue = store.queue_of(id);
        let mut ending = Ending { why, ..Ending::default() };
        ending.earlier_steps = jobs.steps.count_of(id).saturating_sub(STEPS_SHOWN_MAX);
        if let Some(shown) = jobs.steps.show(store, id, store.time.now.log_ms, ending.earlier_steps) {
            let has_values = self.keeps_values(id);
            for (line, failures) in shown.steps.into_iter().zip(jobs.steps.failures_of(id).skip(ending.earlier_steps)) {
                let mut step = step_record(line, store.time.now.elapsed_ms);
                step.failures = failures;
                if !has_values || step.job.as_ref().is_some_and(|called| !self.queue_keeps_values(&called.queue)) {
                    step.value.clear();
                }
                // The id of a map is that of no job.
                step.job.take_if(|_| jobs.steps.is_map(id, &step.name));
                ending.steps.push(step);
            }
        }
        if jobs.joins.is_join(id) {
            let members = jobs.joins.list_members(store, id, 0).members.into_iter().take(MEMBERS_MAX);
            ending.members.extend(members.map(|member| JobPlace { queue: member.queue, id: member.id }));
        }
        if state == JobState::Removed {
            ending.moved_to = jobs.moves.forwarding(&queue.name, id).map(|forwarding| forwarding.to);
        }
        let attempts = queue.delivery_count(id);
        let ending = (ending != Ending::default()).then(|| Box::new(ending));
        self.record(id, |_| What::Ended { state, attempts, ending });
        if state != JobState::Dead {
            self.recorder.recorded.remove(id);
            self.recorder.searchable.remove(id);
        }
    }

    pub(crate) fn record_erasure(&mut self, erasure: &Erasure) {
        if self.recorder.retentions.is_some() {
            self.recorder.batch.erasures.push(erasure.clone());
        }
        if erasure.first < erasure.last {
            self.recorder.searchable = Bitmap::default();
        }
    }

    pub(crate) fn record_retentions(&mut self) {
        self.recorder.searchable = Bitmap::default();
        if let Some(known) = &mut self.recorder.retentions {
            *known = Arc::new(self.store.retentions(known.is_new_cluster));
        }
    }
}

//! Tells the readers of a stream which events no longer count.
//!
//! An *emitter* is a part of a job that has emitted: the function of a step, or the code before or after one. The stream
//! notes its delivery. If another delivery emits as that part, the part has run again, and a restart tells the readers.
//!
//! A part that saves a bookmark will go on from there, and not emit its earlier events again. So those stand, and its
//! later events get a name of their own, which is the only one that a restart can void.

use std::ops::Bound::{Excluded, Included};

use trine_primitives::ids::Index;
use trine_protocol::queue::{JobEvent, NewEvent, Receipt, StepKind, StepState};

use super::Steps;
use crate::request::transfer::Emitter;
use crate::store::side_table::Row;

/// The names of the parts that follow a step begin like this.
const AFTER: &str = "after ";
/// The first name beyond those.
const BEYOND_AFTER: &str = "after!";

impl Row for Emitter {
    const LETTER: u8 = b'd';
}

impl Emitter {
    /// The `step` of its next events.
    fn label(self, part: &str) -> String {
        match (self.bookmark, part) {
            (0, _) => part.to_owned(),
            (offset, "") => format!("from {offset}"),
            (offset, _) => format!("{part} from {offset}"),
        }
    }

    /// The restart that is due if the delivery with this token runs the part.
    fn restart_for(self, part: &str, token: u64) -> Option<JobEvent> {
        (self.has_events && self.token != token).then(|| JobEvent {
            step: self.label(part),
            restart: true,
            ..JobEvent::default()
        })
    }
}

impl Steps {
    fn emitter(&self, id: Index, part: &str) -> Option<Emitter> {
        self.streams.emitters.find(|| (id, part.to_owned())).copied()
    }

    pub(super) fn set_emitter(&mut self, id: Index, part: &str, emitter: Emitter) {
        let key = (id, part.to_owned());
        if !self.streams.emitters.contains(&key) {
            self.streams.by_job.update(&id, |stream| stream.emitters += 1);
        }
        self.streams.emitters.insert(key, emitter);
    }

    /// Whether this delivery only replays the code before the first step, which an earlier one has left behind.
    fn replays_start(&self, Receipt { id, token }: Receipt, part: &str, earlier: Emitter) -> bool {
        // A signal alone leaves a step too.
        part.is_empty() && earlier.token != token && self.of_job(id).any(|step| !step.is_early_signal())
    }

    /// Adds what an emitted event means for the stream to `events`, without offsets.
    pub(super) fn add_event(&mut self, receipt: Receipt, new: &NewEvent, events: &mut Vec<JobEvent>) {
        let earlier = self.emitter(receipt.id, &new.step);
        if earlier.is_some_and(|earlier| self.replays_start(receipt, &new.step, earlier)) {
            return;
        }
        let earlier = earlier.unwrap_or_default();
        let emitter = Emitter { token: receipt.token, has_events: true, ..earlier };
        if emitter != earlier {
            events.extend(earlier.restart_for(&new.step, receipt.token));
            self.set_emitter(receipt.id, &new.step, emitter);
        }
        events.push(JobEvent { step: emitter.label(&new.step), value: new.value.clone(), ..JobEvent::default() });
    }

    /// Notes that a part will go on from the progress that it has just saved. Returns whether that has added an event.
    pub(super) fn note_bookmark(&mut self, receipt: Receipt, part: &str) -> bool {
        let Receipt { id, token } = receipt;
        let earlier = self.emitter(id, part).filter(|it| it.has_events && !self.replays_start(receipt, part, *it));
        let Some(earlier) = earlier else { return false };
        let restart = earlier.restart_for(part, token);
        let has_restarted = restart.is_some();
        let bookmark = self.append(id, Vec::from_iter(restart));
        self.set_emitter(id, part, Emitter { token, bookmark, has_events: false });
        has_restarted
    }

    /// Notes that a delivery has stored the result of a function, which then emits no more. Returns whether that has
    /// added an event.
    pub(crate) fn end_events_of_step(&mut self, Receipt { id, token }: Receipt, name: &str) -> bool {
        let Some(earlier) = self.emitter(id, name) else { return false };
        self.streams.emitters.remove(&(id, name.to_owned()));
        self.streams.by_job.update(&id, |stream| stream.emitters -= 1);
        // The attempt that has succeeded may have emitted nothing.
        earlier.restart_for(name, token).map(|restart| self.append(id, vec![restart])).is_some()
    }

    /// Notes that a function has failed. Its next attempt may be in the same delivery.
    pub(super) fn void_events_of_step(&mut self, id: Index, name: &str) {
        self.streams.emitters.update(&(id, name.to_owned()), |emitter| emitter.token = 0);
    }

    /// Restarts the functions that earlier deliveries have left without an outcome. A deploy may have replaced one, which
    /// would then never emit again. Returns whether that has added events.
    pub(crate) fn restart_unfinished_steps(&mut self, Receipt { id, token }: Receipt) -> bool {
        // A long job has thousands of parts that follow a step, so these ranges leave them out.
        let emitters = &self.streams.emitters;
        let before = emitters.range((Excluded((id, String::new())), Excluded((id, AFTER.to_owned()))));
        let beyond = emitters.range((Included((id, BEYOND_AFTER.to_owned())), Excluded((id + 1, String::new()))));
        let has_outcome = |name| self.find(id, StepKind::Run, name).is_some_and(|it| it.state != StepState::Waiting);
        let unfinished = before.chain(beyond).filter(|((_, name), _)| !has_outcome(name));
        let due = unfinished.filter_map(|(key, emitter)| Some((key.clone(), emitter.restart_for(&key.1, token)?)));
        let (keys, restarts): (Vec<_>, Vec<_>) = due.unzip();
        if keys.is_empty() {
            return false;
        }
        for key in &keys {
            self.streams.emitters.update(key, |emitter| emitter.has_events = false);
        }
        self.append(id, restarts);
        true
    }
}

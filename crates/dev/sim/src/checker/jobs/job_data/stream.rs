//! The events that the stream of one job has to have.

use std::collections::BTreeMap;

use trine_protocol::queue::{EmitEvents, EventsRead, JobEvent, JobState, NewEvent};

use super::Moment;
use crate::checker::Check;
use crate::checker::jobs::{Reached, same};

/// What becomes of events with an empty step, if an earlier delivery has emitted such events too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replay {
    Restarts,
    IsLeftOut,
    Either,
}

/// A part of the job that has emitted.
#[derive(Clone, Debug)]
struct Part {
    /// The token of the delivery whose events count. None if that attempt is over.
    token: Option<u64>,
    /// The `step` of its next events.
    label: String,
    /// Whether a restart would void any event.
    has_events: bool,
}

impl Part {
    fn restart_for(&self, token: u64) -> Option<JobEvent> {
        (self.has_events && self.token != Some(token)).then(|| JobEvent {
            step: self.label.clone(),
            restart: true,
            ..JobEvent::default()
        })
    }
}

type Emitters = BTreeMap<String, Part>;

#[derive(Debug, Default)]
pub(super) struct Stream {
    /// Each with the moment of its commit.
    events: Vec<(JobEvent, Moment)>,
    emitters: Emitters,
    /// How many events each delivery of this stay has emitted, by its token.
    emitted: BTreeMap<u64, usize>,
    /// The last delivery of this stay in which each step has failed.
    failed_in: BTreeMap<String, u64>,
    /// An operator has erased history in a queue that the job had left.
    pub(super) may_be_erased: bool,
}

impl Stream {
    /// Follows an `EmitEvents` that was answered with this offset.
    pub(super) fn emit(
        &mut self,
        now: Moment,
        emit: &EmitEvents,
        replay: Replay,
        offset: u64,
        reached: &mut Reached,
    ) -> Check {
        let token = emit.receipt.token;
        let stored = self.emitted.entry(token).or_default();
        let first = emit.emitted.map_or(*stored, |emitted| emitted as usize);
        let repeated = stored.checked_sub(first).ok_or("events are stored although earlier ones are missing")?;
        let new_events = emit.events.get(repeated..).unwrap_or_default();
        *stored += new_events.len();

        let (mut events, mut emitters) = self.with_restarts(token, new_events, replay == Replay::IsLeftOut);
        if replay == Replay::Either && (self.events.len() + events.len()) as u64 != offset {
            (events, emitters) = self.with_restarts(token, new_events, true);
        }
        reached.note("restart of a stream", events.iter().any(|event| event.restart));
        self.emitters = emitters;
        events.into_iter().for_each(|event| self.push(now, event));
        same("the offset of the newest event", offset, self.events.len() as u64)
    }

    /// The events that these add to the stream, without their offsets, and the emitters after them.
    fn with_restarts(&self, token: u64, new_events: &[NewEvent], skips_replay: bool) -> (Vec<JobEvent>, Emitters) {
        let mut emitters = self.emitters.clone();
        let mut events = Vec::new();
        for NewEvent { step, value } in new_events {
            let part = emitters.entry(step.clone());
            let part = part.or_insert(Part { token: Some(token), label: step.clone(), has_events: false });
            if part.token != Some(token) && step.is_empty() && skips_replay {
                continue;
            }
            events.extend(part.restart_for(token));
            events.push(JobEvent { step: part.label.clone(), value: value.clone(), ..JobEvent::default() });
            (part.token, part.has_events) = (Some(token), true);
        }
        (events, emitters)
    }

    fn push(&mut self, now: Moment, event: JobEvent) {
        self.events.push((JobEvent { offset: self.events.len() as u64 + 1, ..event }, now));
    }

    /// A delivery has stored the result of a function. The events of another attempt then no longer count.
    pub(super) fn step_ran(&mut self, now: Moment, token: u64, step: &str) {
        if let Some(restart) = self.emitters.remove(step).and_then(|part| part.restart_for(token)) {
            self.push(now, restart);
        }
    }

    /// A delivery has read its steps. The events of each function without an outcome then no longer count.
    pub(super) fn resumed(&mut self, now: Moment, token: u64, has_outcome: impl Fn(&str) -> bool) {
        let is_unfinished = |step: &str| !step.is_empty() && !step.starts_with("after ") && !has_outcome(step);
        let mut restarts = Vec::new();
        for (_, part) in self.emitters.iter_mut().filter(|(step, _)| is_unfinished(step)) {
            if let Some(restart) = part.restart_for(token) {
                restarts.push(restart);
                part.has_events = false;
            }
        }
        restarts.into_iter().for_each(|restart| self.push(now, restart));
    }

    /// The function of a step has saved a bookmark, so the events that it has emitted in this attempt stand.
    pub(super) fn bookmarked(&mut self, now: Moment, token: u64, step: &str) {
        let Some(part) = self.emitters.get(step).filter(|part| part.has_events) else { return };
        if let Some(restart) = part.restart_for(token) {
            self.push(now, restart);
        }
        let label = format!("{step} from {}", self.events.len());
        self.emitters.insert(step.to_owned(), Part { token: Some(token), label, has_events: false });
    }

    /// A function has failed. Only the first report of a delivery counts.
    pub(super) fn step_failed(&mut self, token: u64, step: &str) {
        if self.failed_in.insert(step.to_owned(), token) != Some(token) {
            self.emitters.entry(step.to_owned()).and_modify(|part| part.token = None);
        }
    }

    /// The job has a new id, under which tokens may repeat.
    pub(super) fn moved(&mut self) {
        self.emitters.values_mut().for_each(|part| part.token = None);
        self.emitted.clear();
        self.failed_in.clear();
    }

    pub(super) fn check_read(&self, sent: Moment, after: u64, got: &EventsRead) -> Check {
        if !self.may_be_erased {
            same("missed events", got.missed, 0)?;
        }
        let after = after + got.missed;
        same("the next `after`", got.after, after + got.events.len() as u64)?;
        for (position, event) in (after as usize..).zip(&got.events) {
            same("an event", Some(event), self.events.get(position).map(|(event, _)| event))?;
        }
        // A dead job may be redriven, and then emits more.
        let has_left = got.ended && got.state != JobState::Dead;
        let sent = if has_left { Moment { at_us: u64::MAX, ..sent } } else { sent };
        let owed = self.events.partition_point(|(_, committed)| committed.is_before(sent)) as u64;
        if got.after < owed {
            return Err(format!("a reader gets {} of {owed} events, with the state {:?}", got.after, got.state));
        }
        Ok(())
    }
}

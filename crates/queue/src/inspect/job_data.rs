//! Reads the data of a job. The bytes of its values are on disk, so the replica completes each answer.

use bytes::Bytes;
use trine_primitives::ids::Index;
use trine_primitives::record;
use trine_primitives::refusal::invalid;
use trine_protocol::queue::{
    EventsRead, JobEvent, JobPlace, JobState, JobValue, JobValueRead, LargeValue, ReadEvents, ReadJobValue,
    STEPS_BYTES_OF_LEVEL_6, StepLine,
};
use trine_protocol::{Error, ErrorCode, Response};

use super::jobs;
use crate::jobs::tombstones::describe_end;
use crate::lifecycle::Engine;
use crate::lifecycle::lookup::is_in_queue;
use crate::store::StoredState;
use crate::time::Instants;

/// The values from disk in the answer to a `ShowJob`, which workers also send after each failure.
const SHOWN_BYTES_MAX: usize = STEPS_BYTES_OF_LEVEL_6;

/// An answer that lacks the bytes of its values.
#[derive(Clone, Debug)]
pub struct Unread {
    response: Box<Response>,
    values: Vec<LargeValue>,
    /// The job's last id in its queue, if a reader who waits has got nothing yet.
    pub waits_for: Option<Index>,
}

impl Unread {
    /// An answer that may have steps.
    pub fn of(mut response: Response) -> Self {
        let mut left = if matches!(response, Response::ShowJob(_)) { SHOWN_BYTES_MAX } else { usize::MAX };
        let mut values = Vec::new();
        for value in lines_of(&mut response).into_iter().rev().filter_map(|line| line.large) {
            if let Some(rest) = left.checked_sub(value.bytes as usize) {
                left = rest;
                values.push(value);
            }
        }
        Self { response: Box::new(response), values, waits_for: None }
    }

    /// Whether an answer has a step whose value is on disk.
    pub fn is_needed_for(response: &mut Response) -> bool {
        lines_of(response).iter().any(|line| line.large.is_some())
    }

    /// The ids of the bodies that have its values.
    pub fn body_ids(&self) -> Vec<Index> {
        self.values.iter().map(|value| record::job_value_id(value.number)).collect()
    }

    /// Completes the answer with those bodies.
    ///
    /// # Errors
    /// `Overloaded` if one is missing, because its job has ended or replaced it while it was read.
    pub fn finish(self, body_of: &dyn Fn(Index) -> Option<Bytes>) -> Result<Response, Error> {
        let Self { mut response, values, .. } = self;
        let gone = || Error::new(ErrorCode::Overloaded, "the job's data has changed while it was read: try again");
        let read = |value: LargeValue| body_of(record::job_value_id(value.number)).ok_or_else(gone);
        match &mut *response {
            Response::ReadJobValue(answer) => {
                if let Some(value) = values.first() {
                    answer.value = Some(read(*value)?);
                }
            }
            Response::ReadEvents(answer) => {
                for value in values {
                    let events: Vec<JobEvent> = record::decode(&[], &read(value)?).map_err(|_| gone())?;
                    // The reader may have the first events of the first batch.
                    answer.events.extend(events.into_iter().filter(|event| event.offset > answer.after));
                }
                answer.after = answer.events.last().map_or(answer.after, |event| event.offset);
            }
            other => {
                for line in lines_of(other) {
                    if let Some(value) = line.large.take_if(|value| values.contains(value)) {
                        line.value = String::from_utf8_lossy(&read(value)?).into_owned();
                    }
                }
            }
        }
        Ok(*response)
    }
}

fn lines_of(response: &mut Response) -> Vec<&mut StepLine> {
    match response {
        Response::TakeStep(taken) => taken.steps.iter_mut().collect(),
        Response::BeginCall(begun) => vec![&mut begun.step],
        Response::UpdateSteps(history) => history.steps.iter_mut().map(|entry| &mut entry.step).collect(),
        Response::ResumeSteps(resumed) => resumed.history.steps.iter_mut().map(|entry| &mut entry.step).collect(),
        Response::ShowJob(shown) => shown.run.iter_mut().flat_map(|run| &mut run.steps).collect(),
        _ => Vec::new(),
    }
}

/// What a queue knows of a job.
struct Found {
    /// Its last id there.
    id: Index,
    state: JobState,
    /// The token of its last delivery, if the job is still in the queue; 0 if it has had none.
    token: Option<u64>,
    moved_to: Option<JobPlace>,
}

fn find(engine: &Engine, now: Instants, queue: &str, id: Index) -> Result<Found, Error> {
    let store = &engine.store;
    let id = engine.id_of(queue, &id.into());
    if let Some(moved) = jobs::show_moved(engine, queue, id) {
        return Ok(Found { id, state: moved.state, token: None, moved_to: moved.moves.and_then(|moves| moves.to) });
    }
    if let StoredState::InTransit(job) = store.state_of(id)
        && *store.queue_of(id).name == *queue
    {
        let token = store.peek_in_transit(now, id).map(|message| message.token);
        return Ok(Found { id, state: job.state_before().into(), token, moved_to: None });
    }
    let (id, state) = engine.find_job(queue, &id.into())?;
    let token = is_in_queue(state).then(|| store.delivery_of(id).map_or(0, |delivery| delivery.token));
    Ok(Found { id, state, token, moved_to: None })
}

pub(crate) fn read_value(engine: &Engine, now: Instants, read: &ReadJobValue) -> Result<Unread, Error> {
    read.check()?;
    let Found { id, state, token, moved_to } = find(engine, now, &read.queue, read.id)?;
    let mut answer = JobValueRead::new(state);
    answer.moved_to = moved_to;
    let mut on_disk = None;
    let mut waits_for = None;
    if let Some(token) = token {
        let steps = &engine.jobs.steps;
        answer.earlier = engine.jobs.moves.previous_ids(id).unwrap_or_default();
        match &read.which {
            JobValue::Progress => on_disk = steps.progress_of(id),
            JobValue::Traceback => on_disk = steps.traceback_of(id, token),
            JobValue::Step(step) => {
                (answer.value, on_disk) = steps.result_of(id, step, now.log_ms);
                waits_for = (state == JobState::Running && steps.is_pending(id, step, now.log_ms)).then_some(id);
            }
            _ => return Err(invalid("this node does not know the value: upgrade it")),
        }
    }
    Ok(Unread { response: Box::new(Response::ReadJobValue(answer)), values: Vec::from_iter(on_disk), waits_for })
}

/// `end` tells how the job has just left its queue, which the group may remember nowhere else.
pub(crate) fn read_events(
    engine: &Engine,
    now: Instants,
    read: &ReadEvents,
    end: Option<JobState>,
) -> Result<Unread, Error> {
    read.check()?;
    let Found { id, mut state, token, moved_to } = find(engine, now, &read.queue, read.id)?;
    let streams = &engine.jobs.steps.streams;
    // Ids are unique in the group, so the stream may be that of another queue's job.
    let stream =
        streams.get(id).filter(|stream| stream.end.as_ref().map_or(token.is_some(), |end| end.queue == read.queue));
    if state == JobState::Gone {
        state = stream.and_then(|stream| stream.end.as_ref()).map(|end| end.state).or(end).unwrap_or(state);
    }
    let last = stream.map_or(0, |stream| stream.last);
    // The stream of a job that has moved goes on beyond its copy here.
    if read.after > last && moved_to.is_none() && (stream.is_some() || token.is_some()) {
        let why = format!("after is {}, and the stream of job {id} has only {last} events: read it from 0", read.after);
        return Err(invalid(why));
    }

    let mut answer = EventsRead::default();
    answer.after = read.after.max(stream.map_or(0, |stream| stream.readable_after()));
    answer.missed = answer.after - read.after;
    let (values, through) = if answer.after < last { streams.read(id, answer.after) } else { (Vec::new(), last) };
    answer.ended = state.has_ended() && through == last;
    if answer.ended {
        let is_known = token.is_some() || moved_to.is_some();
        let shown = is_known.then(|| jobs::show(engine, now, &read.queue, &id.into())).transpose()?;
        answer.summary = shown.map_or_else(|| describe_end(state).to_owned(), |shown| shown.summary);
    }
    answer.state = state;
    answer.moved_to = moved_to;
    let waits_for = (values.is_empty() && answer.missed == 0 && !answer.ended).then_some(id);
    Ok(Unread { response: Box::new(Response::ReadEvents(answer)), values, waits_for })
}

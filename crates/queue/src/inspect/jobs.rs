//! Shows jobs. Their times are elapsed times.

use trine_primitives::ids::Index;
use trine_protocol::Error;
use trine_protocol::limits::STEPS_SHOWN_MAX;
use trine_protocol::queue::{
    About, Cause, JobBrief, JobMoves, JobRun, JobShown, JobState, JobsShown, ShowJobs, Suspicion, WhichJob,
};

use super::explain::{self, Waiters};
use crate::jobs::tombstones::describe_end;
use crate::lifecycle::Engine;
use crate::lifecycle::lookup::is_in_queue;
use crate::store::StoredState;
use crate::time::Instants;

pub(crate) fn show(engine: &Engine, now: Instants, name: &str, job: &WhichJob) -> Result<JobShown, Error> {
    let Engine { store, jobs, .. } = engine;
    let id = engine.id_of(name, job);
    // After a change of partitions, a holder of the key may be in any of them.
    let is_wanted = matches!(job, WhichJob::Id(_)) || store.partitions_of(name) == 1;
    if is_wanted
        && let Some(elsewhere) = show_moved(engine, name, id).or_else(|| show_in_transit(engine, now, name, id))
    {
        return Ok(elsewhere);
    }
    let (id, state) = engine.find_job(name, job)?;
    if !is_in_queue(state) {
        return Ok(show_ended(engine, id, state));
    }
    let queue = store.queue_of(id);
    let message_state = queue.state_of(id).expect("the job is in its queue");
    let earlier_steps = jobs.steps.count_of(id).saturating_sub(STEPS_SHOWN_MAX);
    let run = JobRun {
        terms: store.reported_terms(queue, id),
        steps: jobs.steps.show(store, id, now.log_ms, earlier_steps).unwrap_or_default().steps,
        earlier_steps: (earlier_steps > 0).then_some(earlier_steps as u32),
    };
    let has_run = run != JobRun::default();
    let moves = match jobs.moves.previous_ids(id) {
        Some(earlier) => Some(Box::new(JobMoves { to: None, earlier })),
        // An answer can leave out only its last fields, and `run` follows this one.
        None if has_run => Some(Box::default()),
        None => None,
    };
    Ok(JobShown {
        id,
        state,
        summary: explain::explain(engine, now, name, &About::Message(id), Waiters::default()).summary,
        message: Some(Box::new(store.peeked_message(now, queue, id, message_state))),
        unique: jobs.moves.shown_unique_key(store, id).to_owned(),
        replaced_by: 0,
        join: jobs.joins.counts(id),
        max_deliveries: Some(store.attributes.get(&id).map_or(0, |attributes| attributes.max_deliveries)),
        moves,
        run: has_run.then(|| Box::new(run)),
        result: None,
    })
}

/// Shows a job in transit in the state in which it has left.
fn show_in_transit(engine: &Engine, now: Instants, queue: &str, id: Index) -> Option<JobShown> {
    let transit = engine.describe_transit(queue, id)?;
    let message = engine.store.peek_in_transit(now, id)?;
    let summary = match message.dead.clone() {
        Some(dead) => format!("{}; {transit}", Cause::Dead { reason: dead.reason, note: dead.note }),
        None => transit,
    };
    let unique = engine.jobs.moves.shown_unique_key(&engine.store, id).to_owned();
    Some(JobShown {
        id,
        state: message.state.into(),
        summary,
        message: Some(Box::new(message)),
        unique,
        ..JobShown::default()
    })
}

pub(crate) fn show_many(engine: &Engine, show: &ShowJobs) -> Result<JobsShown, Error> {
    show.check()?;
    let store = &engine.store;
    store.find_unpartitioned(&show.queue)?;
    let brief = |id: &Index| match engine.find_job(&show.queue, &WhichJob::Id(*id)) {
        Ok((id, state)) if is_in_queue(state) => {
            let suspicion = match store.queue_of(id).deliveries.get(id) {
                Some(delivery) if delivery.is_in_flight() => delivery.held_suspicion(),
                Some(delivery) => delivery.suspicion(),
                None => Suspicion::None,
            };
            let mut brief = JobBrief::new(state, suspicion);
            brief.given_up =
                store.rules.keeps_history && store.job_options.get(&id).is_some_and(|it| it.flags.given_up);
            brief
        }
        Ok((_, state)) => JobBrief::new(state, Suspicion::None),
        // The job has moved, or is in transit.
        Err(_) => match store.state_of(engine.id_of(&show.queue, &WhichJob::Id(*id))) {
            StoredState::InTransit(job) => JobBrief::new(job.state_before().into(), Suspicion::None),
            StoredState::Queued(_) | StoredState::Gone => JobBrief::new(JobState::Removed, Suspicion::None),
        },
    };
    Ok(JobsShown::new(show.ids.iter().map(brief).collect()))
}

/// Shows a job that has left its queue in this way.
pub(crate) fn show_ended(engine: &Engine, id: Index, state: JobState) -> JobShown {
    let replaced_by = if state == JobState::Replaced { engine.jobs.tombstones.replaced_by(id) } else { 0 };
    let summary = match state {
        JobState::Replaced => format!("job {replaced_by} has replaced it"),
        _ if id == 0 => "no job holds this unique key; one that has ended is found by its id".to_owned(),
        _ => describe_end(state).to_owned(),
    };
    JobShown { id, state, summary, replaced_by, ..JobShown::default() }
}

/// Shows a job that has moved to another queue. None if it has not.
pub(crate) fn show_moved(engine: &Engine, queue: &str, id: Index) -> Option<JobShown> {
    let id = engine.jobs.moves.latest_id(&engine.store, queue, id);
    Some(engine.jobs.moves.forwarding(queue, id)?.show(id))
}

//! Shows jobs, and the next messages of a move. Their times are elapsed times.

use trine_base::bugs::{self, Bug};
use trine_base::ids::Index;
use trine_protocol::Error;
use trine_protocol::limits::STEPS_BYTES_MAX;
use trine_protocol::queue::{
    About, Cause, JobBrief, JobMoves, JobRun, JobShown, JobState, JobsShown, MessageState, MovePage, MovingMessage,
    PeekMove, PeekedMessage, ShowJobs, Suspicion, WhichJob,
};

use super::explain::{self, Waiters};
use crate::jobs::moves::DEAD_LETTERS;
use crate::jobs::tombstones::describe_end;
use crate::lifecycle::Engine;
use crate::lifecycle::lookup::is_in_queue;
use crate::store::StoredState;
use crate::time::Instants;

/// The steps in one page of a move, which has to fit a frame beside its bodies.
const PAGE_STEP_BYTES_MAX: usize = 2 * STEPS_BYTES_MAX;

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
    let steps = jobs.steps.show(store, id, now.log_ms).unwrap_or_default().steps;
    let run = JobRun { terms: store.reported_terms(queue, id), steps };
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

/// The next messages of a move at feature level 4.
pub(crate) fn peek_move(engine: &Engine, now: Instants, peek: &PeekMove) -> Result<MovePage, Error> {
    let Engine { store, jobs, .. } = engine;
    peek.check()?;
    let Some(slot) = store.find_unpartitioned(&peek.queue)? else { return Ok(MovePage::default()) };
    let queue = &store.queues[slot];
    let (candidates, _) = if peek.task == DEAD_LETTERS {
        store.page(now, queue, MessageState::Dead, jobs.moves.dead_letters(store, slot), peek.count_max)
    } else {
        let skipped = store.profiles.stored(&peek.queue).and_then(|stored| stored.skipped).unwrap_or(0);
        // The number of a task is the first id that it does not take.
        let of_task = || queue.in_state(MessageState::Ready, skipped).take_while(|id| *id < peek.task);
        let stays = |id: &Index| jobs.joins.involves(store, *id);
        // If the first messages cannot move, the mover has to skip those before it gets any.
        if let Some(stays_through) = of_task().take(store.capacity.budget.scans_max).take_while(stays).last() {
            return Ok(MovePage { messages: Vec::new(), stays_through });
        }
        store.page(now, queue, MessageState::Ready, of_task().take_while(|id| !stays(id)), peek.count_max)
    };

    let mut page = MovePage::default();
    let mut step_bytes = 0;
    for message in candidates {
        step_bytes += jobs.steps.bytes_of(message.id);
        if step_bytes > PAGE_STEP_BYTES_MAX {
            break;
        }
        page.messages.push(moving_message(engine, now, message));
    }
    Ok(page)
}

/// A message with everything that its copy has to take along.
fn moving_message(engine: &Engine, now: Instants, message: PeekedMessage) -> MovingMessage {
    let store = &engine.store;
    let id = message.id;
    let attributes = if bugs::has(Bug::MoveDropsLimits) { None } else { store.attributes.get(&id) };
    MovingMessage {
        message: PeekedMessage { history: Vec::new(), ..message },
        max_deliveries: attributes.map_or(0, |attributes| attributes.max_deliveries),
        back_off: attributes.and_then(|attributes| attributes.back_off),
        keep_ms: store.job_options.get(&id).map_or(0, |options| options.keep_ms),
        unique: store.unique_key_of(id).unwrap_or_default().to_owned(),
        steps: engine.jobs.steps.show(store, id, now.log_ms),
    }
}

//! Answers the queries of transfers. They are beside the steps, because they predict what those would do.
//!
//! A *transfer* takes jobs to a queue of any group, and its *steps* are its log entries. A *trace* says where a job has
//! gone, and an *excess* by how much an identity is over its quota. A *dormant* limit is one that a dead letter keeps
//! for its next queue.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_primitives::ledger::Payer;
use trine_primitives::record::{self, encode};
use trine_primitives::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::limits::{BATCH_MAX, VALUE_BYTES_MAX};
use trine_protocol::queue::{EnqueueOptions, Flow, JobPlace, MovingMessage, PeekedMessage, ReadTransfer, WhichJob};
use trine_protocol::small_code::SharedSort;

use super::{calls, source, target};
use crate::lifecycle::Engine;
use crate::request::transfer::{
    Batch, BatchId, Candidate, Located, Move, MoveKind, MovePage, Outgoing, PageDetails, Piece, PieceKind,
    PublishNumber, Query, Standing, SubscriptionPage, Whereabouts,
};
use crate::store::transit::InTransit;
use crate::store::{Store, StoredState};
use crate::time::{Clock, Deadline, Instants};

/// The calls that one entry cancels.
const CANCELS_MAX: usize = 2_048;

/// Returns the result, and the messages whose contents the caller has to add.
pub(crate) fn answer(engine: &Engine, now: Instants, read: &ReadTransfer) -> Result<(Vec<u8>, Vec<Index>), Error> {
    let Engine { store, jobs, .. } = engine;
    let mut ids = Vec::new();
    let result = match record::decode(&[], &read.query).map_err(|_| invalid("this is no query of a transfer"))? {
        Query::Move { of, after, count_max } => {
            let page = move_page(engine, &of, after, Room::new(count_max));
            ids.extend(page.candidates.iter().map(|candidate| candidate.id));
            encode(&page)
        }
        Query::Batch { id, with_contents } => {
            let outgoing = jobs_of_batch(engine, now, id);
            ids.extend(outgoing.iter().filter(|_| with_contents).map(|job| job.moving.message.id));
            encode(&outgoing)
        }
        Query::Pieces { id, from } => {
            let pieces = pieces_of_batch(engine, now, id, from);
            ids.extend(pieces.iter().filter_map(|piece| piece.value).map(|value| record::job_value_id(value.number)));
            encode(&pieces)
        }
        Query::Target { queue, kind, body_bytes } => {
            encode(&target::describe(engine, now, &queue, kind, body_bytes as usize))
        }
        Query::Subscription { id, after, count_max } => {
            let page = subscription_page(engine, now, id, after, Room::new(count_max));
            ids.extend(page.iter().flat_map(|page| &page.messages).map(|(number, _)| number.id));
            encode(&page)
        }
        Query::Traces { queue } => encode(&jobs.moves.traces.due(&queue)),
        Query::Gone { queue, ids } => {
            encode(&Vec::from_iter(ids.into_iter().filter(|id| !engine.knows_job(&queue, *id))))
        }
        Query::KnownExcess { identity, group } => {
            encode(&store.known_excess(&(identity, group)).map(|known| (known.excess, known.version)))
        }
        Query::Excess { payer } => {
            let further_groups = Vec::from_iter(store.excess_elsewhere(payer.identity()).map(|(group, _)| group));
            encode(&(store.excess_of(&payer), further_groups))
        }
        Query::Standings { queue, ids, to } => {
            encode(&Vec::from_iter(ids.into_iter().map(|id| standing(engine, &queue, id, &to))))
        }
        Query::Whereabouts { ids } => encode(&Vec::from_iter(ids.into_iter().map(|id| whereabouts(engine, id)))),
        Query::Retentions => encode(&store.retention_lines()),
        Query::IsTarget { queue } => encode(
            &(jobs.topics.of_queue(&queue).next().is_some() || store.profiles.sources(&queue, "").next().is_some()),
        ),
        Query::OpenCalls { queue, after } => {
            encode(&Vec::from_iter(jobs.steps.open_calls(store, &queue, after).take(BATCH_MAX as usize)))
        }
        Query::CallStates { queue, calls } => encode(&calls::states_of(engine, &queue, calls)),
        Query::OpenCancels { queue, after } => {
            encode(&Vec::from_iter(jobs.steps.open_cancels(&queue, after).take(CANCELS_MAX)))
        }
        Query::Endings { outbox, after } => {
            let first = jobs.endings.page(&outbox, PublishNumber::default()).next();
            let page = Vec::from_iter(jobs.endings.page(&outbox, after).take(BATCH_MAX as usize));
            encode(&(page, first.is_some_and(|(number, _)| number <= after)))
        }
        Query::Locate { queue, job, payer } => encode(&locate(engine, &queue, &job, &payer)),
    };
    Ok((result, ids))
}

fn whereabouts(engine: &Engine, id: Index) -> Whereabouts {
    match engine.jobs.tombstones.queue_of(id) {
        Some(queue) => Whereabouts::Left(queue.to_owned()),
        None if engine.store.is_live(id) => Whereabouts::Queued,
        None => Whereabouts::Unknown,
    }
}

fn standing(engine: &Engine, queue: &str, id: Index, to: &str) -> Standing {
    let Engine { store, jobs, .. } = engine;
    // The original may still be here, because a move removes it only after the copy is stored.
    let is_still_here = store.is_live(id) && *store.queue_of(id).name == *queue;
    let is_outdated = (is_still_here && store.is_outdated(id)) || jobs.moves.traces.is_outdated(queue, id);
    match store.marks.edits_of(queue).only_change_since(id) {
        Some(_) if is_outdated => Standing::Outdated,
        Some(_) if queue == to => Standing::Current,
        Some(token) => Standing::BeforeChange { token },
        None => Standing::Outdated,
    }
}

/// The moved jobs with one unique key among which a node looks for one that still exists.
const LOCATED_MAX: usize = 16;

fn locate(engine: &Engine, queue: &str, job: &WhichJob, payer: &Payer) -> Located {
    let Engine { store, jobs, .. } = engine;
    let follow = |id| Some((id, jobs.moves.traces.place_for(payer, queue, id)?));
    let widest = store.marks.get(queue).and_then(|mark| mark.queue).map_or(1, |mark| mark.widest);
    let mut located = Located { partitions: store.partitions_of(queue), widest, ..Located::default() };
    match job {
        WhichJob::Id(id) => {
            located.is_here = store.is_live(*id) && *store.queue_of(*id).name == *queue;
            located.next.extend(follow(*id));
        }
        WhichJob::Unique(key) => {
            located.is_here = jobs.unique_keys.holder(store, queue, key).is_some();
            located.next.extend(jobs.moves.traces.with_key(queue, key).take(LOCATED_MAX).filter_map(follow));
            let dead = jobs.unique_keys.newest_dead(store, queue, key);
            located.next.extend(dead.map(|id| (id, JobPlace { queue: queue.to_owned(), id })));
            located.next.shared_sort_by_key(|(id, _)| std::cmp::Reverse(*id));
        }
    }
    located
}

/// What a page can take. With the small headers, which it does not count, it still fits a frame.
struct Room {
    count_max: u32,
    count: u32,
    bytes: usize,
}

impl Room {
    fn new(count_max: u32) -> Self {
        Self { count_max: count_max.clamp(1, BATCH_MAX), count: 0, bytes: 0 }
    }

    /// Counts a message, and returns whether it fits. The first one always does.
    fn take(&mut self, bytes: usize) -> bool {
        self.count += 1;
        self.bytes += bytes;
        self.count == 1 || (self.count <= self.count_max && self.bytes <= VALUE_BYTES_MAX / 2)
    }
}

fn move_page(engine: &Engine, of: &Move, after: Index, mut room: Room) -> MovePage {
    let Engine { store, jobs, .. } = engine;
    let batches = jobs.streams.batches().filter(|(_, batch)| batch.of == *of);
    let mut page = MovePage {
        batches: batches.map(|(id, batch)| (id, Batch { ids: Vec::new(), ..batch.clone() })).collect(),
        terms: source::terms_of(engine, of),
        version: jobs.streams.version(of),
        needs_standings: store.rules.edits_outlast_partitions,
        ..MovePage::default()
    };
    let Some(slot) = store.queues.find(&of.queue).filter(|_| page.terms.is_some()) else { return page };
    let queue = &store.queues[slot];
    let all_after = |after| std::iter::successors(queue.after(after), |id| queue.after(*id));
    let ids: Box<dyn Iterator<Item = Index>> = match of.kind {
        MoveKind::DeadLetters => Box::new(jobs.moves.dead_letters(store, slot)),
        // Delayed messages go at once too, or later ones with their keys would overtake them.
        MoveKind::ToPartitions => Box::new(all_after(0).filter(|id| !store.is_blocked(*id))),
        // The number of a task is the first id that it does not take.
        MoveKind::Task(task) => Box::new(all_after(after).take_while(move |id| *id < task)),
    };
    let mut last_scanned = after;
    for (scanned, id) in ids.enumerate() {
        let key = store.key_of(id);
        // A job in flight or in a back-off has a deadline. A task cannot take it, but has to know that it holds its
        // key.
        let holds_key =
            key.is_some() && queue.deliveries.get(id).is_some_and(|delivery| delivery.deadline_ms.is_some());
        let is_listed = holds_key || !matches!(of.kind, MoveKind::Task(_)) || queue.ready.contains(id);
        if scanned == store.capacity.budget.scans_max
            || (is_listed && !room.take(store.answer_bytes(id) + jobs.steps.moving_bytes(id)))
        {
            page.next = Some(last_scanned);
            break;
        }
        if is_listed {
            let key = key.unwrap_or_default().to_owned();
            let unique = store.unique_key_of(id).unwrap_or_default().to_owned();
            // The only joins among dead letters are those that their target gets a copy of.
            let in_join = of.kind != MoveKind::DeadLetters && jobs.joins.involves(store, id);
            page.candidates.push(Candidate { id, key, unique, holds_key, in_join });
        }
        if !queue.ready.contains(id) && !queue.dead.contains(&id) {
            page.first_busy.get_or_insert(id);
        }
        last_scanned = id;
    }
    page
}

fn jobs_of_batch(engine: &Engine, now: Instants, id: BatchId) -> Vec<Outgoing> {
    let Engine { store, jobs, .. } = engine;
    let outgoing = |&id: &Index| {
        let StoredState::InTransit(job @ InTransit { is_purged: false, .. }) = store.state_of(id) else { return None };
        let message = PeekedMessage { history: Vec::new(), ..store.peek_in_transit(now, id)? };
        let (max_deliveries, back_off) =
            if bugs::has(Bug::MoveDropsLimits) { (0, None) } else { store.retries_as_sent(id) };
        let dormant_max = jobs.moves.origins.dormant(id).map_or(0, |dormant| dormant.max_deliveries);
        // A dead letter has to last until somebody looks at it.
        let ttl_ms = if message.dead.is_some() { 0 } else { store.ttl_left_ms(now, id) };
        // The data of a join stays with it.
        let is_copy = jobs.joins.is_join(id);
        let (steps, step_details) =
            if is_copy { Default::default() } else { jobs.steps.steps_for_record(store, id, now.log_ms) };
        let pieces =
            if is_copy { Some(0) } else { Some(jobs.steps.count_pieces(id, message.token)).filter(|count| *count > 0) };
        let moving = MovingMessage {
            message,
            max_deliveries: max_deliveries.max(dormant_max),
            back_off,
            keep_ms: store.job_options.get(&id).map_or(0, |options| options.keep_ms),
            unique: store.unique_key_of(id).unwrap_or_default().to_owned(),
            steps,
        };
        let (at_ms, delay_ms) = date_and_delay(store, now, job.due);
        Some(Outgoing {
            moving,
            ttl_ms,
            at_ms,
            delay_ms,
            payer: store.sender_of(id),
            step_details,
            is_given_up: store.is_given_up(id),
            is_result_unstored: store.is_result_unstored(id),
            pieces,
            is_copy,
        })
    };
    jobs.streams.batch(id).into_iter().flat_map(|batch| &batch.ids).filter_map(outgoing).collect()
}

fn pieces_of_batch(
    engine: &Engine,
    now: Instants,
    id: BatchId,
    (first_job, first_position): (Index, u32),
) -> Vec<Piece> {
    // Pieces are small beside messages, so a page has more of them.
    let mut room = Room { count_max: 4 * BATCH_MAX, count: 0, bytes: 0 };
    let bytes_of = |piece: &Piece| {
        let in_memory = if let PieceKind::Step(line, _) = &piece.kind { line.value.len() } else { 0 };
        in_memory + piece.value.map_or(0, |value| value.bytes as usize)
    };
    let jobs = engine.jobs.streams.batch(id).into_iter().flat_map(|batch| &batch.ids).filter(|id| **id >= first_job);
    let pieces = jobs.filter(|id| !engine.jobs.joins.is_join(**id)).filter_map(|&id| {
        let token = engine.store.peek_in_transit(now, id)?.token;
        Some(engine.jobs.steps.pieces(id, token, now.log_ms, if id == first_job { first_position } else { 0 }))
    });
    pieces.flatten().take_while(|piece| room.take(bytes_of(piece))).collect()
}

fn subscription_page(
    engine: &Engine,
    now: Instants,
    id: u64,
    after: Index,
    mut room: Room,
) -> Option<SubscriptionPage> {
    let Engine { store, jobs, .. } = engine;
    let ((topic, _), subscription) = jobs.topics.find(id)?;
    let mut page = SubscriptionPage {
        topic: topic.clone(),
        identity: subscription.identity.clone(),
        has_ended: subscription.has_ended || jobs.topics.is_ready_to_begin_again(subscription),
        temporary: subscription.has_ended && subscription.temporary,
        last_error: subscription.last_error.clone(),
        ..SubscriptionPage::default()
    };
    let is_paused = store.queues.get(topic).is_some_and(|topic| topic.flow() == Flow::Paused);
    for id in jobs.topics.waiting(id, after) {
        if page.has_ended || is_paused || !room.take(store.answer_bytes(id)) {
            page.more = true;
            break;
        }
        page.messages.push((jobs.topics.number_of(subscription, id), options_of_copy(store, now, id)));
    }
    if store.rules.tells_transfers_of_consumers {
        let is_on_page = |through| page.messages.first().is_some_and(|(first, _)| first.id <= through);
        let adopted = subscription.adopted().filter(|(through, _)| is_on_page(*through));
        let adopted = adopted.map(|(through, filters)| (through, filters.to_vec()));
        page.details = Some(PageDetails { is_listener: subscription.is_listener(), adopted });
    }
    Some(page)
}

/// The options of a published message, with what is left of its delay and its time to live.
fn options_of_copy(store: &Store, now: Instants, id: Index) -> Option<Box<EnqueueOptions>> {
    let (max_deliveries, back_off) = store.retries_as_sent(id);
    let retries = EnqueueOptions { max_deliveries, back_off, ..EnqueueOptions::default() };
    let Some(attributes) = store.attributes.get(&id) else { return back_off.is_some().then(|| Box::new(retries)) };
    let (at_ms, delay_ms) = date_and_delay(store, now, attributes.due());
    Some(Box::new(EnqueueOptions {
        priority: attributes.priority,
        key: attributes.details().key.clone(),
        tenant: attributes.tenant.to_string(),
        at_ms,
        delay_ms,
        ttl_ms: store.ttl_left_ms(now, id),
        ..retries
    }))
}

/// The options `at_ms` and `delay_ms` that make a message due at the same time in another group.
fn date_and_delay(store: &Store, now: Instants, due: Option<Deadline>) -> (u64, u64) {
    match due {
        None => (0, 0),
        Some(Deadline { clock: Clock::Wall, ms }) => (ms, 0),
        Some(Deadline { clock, ms }) => (0, ms.saturating_sub(store.time.read(clock, now))),
    }
}

//! Enqueue: checks that a queue accepts a message, and stores it. Every command that sends a message ends here.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_primitives::refusal::{check_name, invalid};
use trine_protocol::limits::{BATCH_MAX, DEDUP_WINDOW_MS_DEFAULT};
use trine_protocol::queue::{Enqueue, Flow, Overflow, Submitted};
use trine_protocol::{Error, ErrorCode, Reason};

use crate::legacy::copy_ids;
use crate::lifecycle::timers::DUE_MAX;
use crate::lifecycle::{Engine, overflow};
use crate::request::{MessageOptions, NewMessage, Via, check_body};
use crate::store::attributes::Attributes;
use crate::store::dedup::Remembered;
use crate::store::queues::Queue;
use crate::store::table::{Digest, Message, Slot};
use crate::store::{Store, validate};
use crate::time::{Clock, Deadline};

/// When a client should retry at a queue that is full or draining.
const RETRY_AFTER_MS: u32 = 500;

/// The messages that wait under the name of a partitioned queue for room in their partitions.
const UNPARTITIONED_MAX: u64 = 1_024;

pub(super) fn queue_full(why: String) -> Error {
    Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS)
}

/// Stores the only message of an entry.
pub(crate) fn enqueue(engine: &mut Engine, at: At, enqueue: &Enqueue) -> Result<Submitted, Error> {
    store_message(engine, at, engine.store.first_id(at), &NewMessage::decode(enqueue), None)
}

/// Stores a message under this id, unless it is a duplicate. It may use the space of the job that it `replaces`.
pub(crate) fn store_message(
    engine: &mut Engine,
    at: At,
    id: Index,
    message: &NewMessage<'_>,
    replaces: Option<Index>,
) -> Result<Submitted, Error> {
    match check_message(engine, message, replaces) {
        Ok(None) => {}
        Ok(Some(first)) => {
            engine.store.counts.duplicates += 1;
            return Ok(Submitted { id: first, duplicate: true, ..Submitted::default() });
        }
        Err(error) => {
            engine.store.counts.refused += u64::from(error.code == ErrorCode::QueueFull);
            if message.via == Via::Client {
                engine.store.record_refusal(message.queue, 1, &error);
            }
            return Err(error);
        }
    }
    let slot = engine.store.open_queue(message.queue);
    // Under `DropOldest` the old job goes first, or the new one would make room by dropping a third. Otherwise the
    // caller removes it afterwards, so that an undeclared queue does not vanish in between.
    if let Some(old) = replaces
        && engine.store.queues[slot].policy().overflow == Overflow::DropOldest
    {
        engine.replace(old, id);
    }
    let bytes = message.body.len() as u32;
    // One entry may drop only so many old messages to make room. The messages of a batch share that number, because
    // they are one entry.
    let is_first_of_entry = id == engine.store.first_id(at);
    let drops_max = if is_first_of_entry { DUE_MAX } else { DUE_MAX / BATCH_MAX as usize };
    engine.make_room(slot, u64::from(bytes), drops_max);

    let store = &mut engine.store;
    store.mark_dirty(id);
    store.messages.insert(id, Message { digest: Digest::of(message.body), enqueued_ms: at.log_ms, bytes, slot });
    store.charge_message(id, store.ledger.identity());
    store.queues[slot].bytes += u64::from(bytes);
    store.gauges.bytes += u64::from(bytes);
    store.counts.enqueued += 1;
    let task = message.task(&store.rules);
    engine.monitor.sent(store, slot, id, task.as_deref());
    if store.profiles.has_events() {
        engine.jobs.endings.note_sent(store, id, message, task.as_ref().map(|task| task.name.as_str()));
    }

    let unchosen = store.note_task_defaults(id, message.body);
    let mut due = None;
    if let Some(options) = &message.options {
        let chosen = unchosen.map(|unchosen| unchosen.remove_from(*options));
        store_options(store, at, slot, id, chosen.as_ref().unwrap_or(options));
        due = store.attributes.get(&id).and_then(Attributes::due);
        // A publisher cannot know that its delay outlasts the age limit of a subscribed queue.
        if message.via == Via::Topic && store.queues[slot].age_ms_max() > 0 {
            let delay_ms = store.scheduled_in_ms(at.into(), id).unwrap_or(0);
            store.messages.restart_age(id, at.log_ms.saturating_add(delay_ms));
        }
    }
    engine.record_sent(id, message, task.is_some());
    engine.order().count_message(slot, id);
    engine.make_ready_at(slot, id, due);
    if engine.store.queues[slot].passes_messages_on() {
        engine.pass_on(at, slot, id, message);
    }
    Ok(Submitted { id, ..Submitted::default() })
}

/// Stores the deduplication id and the attributes of a new message, as far as it has any.
fn store_options(store: &mut Store, at: At, slot: Slot, id: Index, options: &MessageOptions<'_>) {
    if !options.dedup_id.is_empty() {
        let dedup_ms = if bugs::has(Bug::DedupMsIgnored) { 0 } else { options.dedup_ms };
        let queue = &store.queues[slot];
        let until = end_of_dedup(store, at, Some(queue), dedup_ms);
        remember(store, id, Remembered::new(&queue.name, options.dedup_id, until, store.ledger.identity()));
    }
    let Some(mut attributes) = Attributes::from_options(options, &store.time, at.into()) else { return };
    if bugs::has(Bug::DeliveredEarly) {
        attributes.take_due();
    }
    if let Some(expiry) = attributes.expiry() {
        store.timers.expiries.insert(expiry, id);
    }
    store.attributes.insert(id, attributes);
}

/// When a deduplication id that arrives now is forgotten.
pub(super) fn end_of_dedup(store: &Store, at: At, queue: Option<&Queue>, dedup_ms: u32) -> Deadline {
    let window_ms = match queue.map_or(0, |queue| queue.policy().dedup_window_ms) {
        0 => DEDUP_WINDOW_MS_DEFAULT,
        window_ms => window_ms,
    };
    match dedup_ms {
        0 => store.time.deadline_after(at.into(), window_ms.into()),
        dedup_ms => Deadline { clock: Clock::Log, ms: at.log_ms.saturating_add(dedup_ms.max(window_ms).into()) },
    }
}

/// Remembers the deduplication id of a message that was just stored.
pub(super) fn remember(store: &mut Store, message: Index, remembered: Remembered) {
    let (queue, dedup_id) = remembered.names();
    store.dedup.remember(&mut store.ledger, &store.rules, message, remembered);
    if store.rules.forgets_ended_sends {
        store.dedup.forget_ended(&mut store.ledger, &queue, &dedup_id);
    }
}

/// Checks that a deduplication id that is not known can be remembered. It may be empty.
pub(super) fn check_new_dedup_id(store: &Store, queue: &str, dedup_id: &str) -> Result<(), Error> {
    if store.rules.forgets_ended_sends {
        let checked = store.dedup.check_not_ended(queue, dedup_id);
        checked.map_err(|error| store.rules.with_reason(error, Reason::SendEnded))?;
    }
    store.dedup.check_room(&store.ledger, usize::from(!dedup_id.is_empty()))
}

/// Checks whether a message would be stored. If it would be a duplicate, returns the id of the first message.
pub(crate) fn check_message(
    engine: &Engine,
    message: &NewMessage<'_>,
    replaces: Option<Index>,
) -> Result<Option<Index>, Error> {
    let store = &engine.store;
    check_name("queue", message.queue)?;
    check_body(message.body)?;
    engine.jobs.tasks.check_not_deleting(message.queue)?;
    if let Some(options) = &message.options {
        message.check_fields()?;
        // Before the limits, so that a retry gets its answer even if the queue is full by now.
        if let Some(first) = find_duplicate(store, message.queue, options.dedup_id) {
            return Ok(Some(first));
        }
        check_new_dedup_id(store, message.queue, options.dedup_id)?;
        if options.dedup_ms > 0 {
            store.dedup.check_room_for_lasting()?;
        }
    }
    store.marks.check_accepts(message.queue, message.key())?;
    // The job of another identity frees nothing in the sender's quota.
    match replaces.filter(|old| store.sender_of(*old) == store.ledger.identity()) {
        Some(old) => store.check_room_for_messages(0, growth(store, message, old) as usize)?,
        None if message.is_admitted => {}
        None => store.check_room_for_messages(1, message.body.len())?,
    }
    match store.queues.find(message.queue) {
        Some(slot) => check_queue_accepts(engine, slot, message, replaces)?,
        None if message.is_admitted => {}
        None => store.check_room_for_queue()?,
    }
    Ok(None)
}

/// The first message of a queue with this deduplication id.
pub(super) fn find_duplicate(store: &Store, queue: &str, dedup_id: &str) -> Option<Index> {
    let first = store.dedup.find(queue, dedup_id);
    if first.is_some() || !store.rules.moves_keep_jobs {
        return first;
    }
    copy_ids::aliases(dedup_id).find_map(|alias| store.dedup.find(queue, &alias))
}

/// The bytes that a body has more than that of the job which it replaces.
fn growth(store: &Store, message: &NewMessage<'_>, old: Index) -> u64 {
    (message.body.len() as u64).saturating_sub(store.messages[old].bytes.into())
}

/// Checks a message against the settings of its queue.
fn check_queue_accepts(
    engine: &Engine,
    slot: Slot,
    message: &NewMessage<'_>,
    replaces: Option<Index>,
) -> Result<(), Error> {
    let store = &engine.store;
    let queue = &store.queues[slot];
    // A plain first-in-first-out queue has no settings.
    if queue.features.is_none() {
        return Ok(());
    }
    if store.profiles.has_events() && message.via != Via::Ending {
        engine.jobs.endings.check_room(store, &queue.name)?;
    }
    if queue.passes_messages_on() {
        check_can_pass_on(engine, slot, message)?;
    }
    if replaces.is_none() {
        engine.jobs.rate_limiter.check_room_for_message(store, queue)?;
    }
    validate::check_message(store, message, queue.policy())?;
    if queue.flow() == Flow::Draining {
        let why = format!("queue '{}' is being drained, and takes nothing in", queue.name);
        return Err(Error::new(ErrorCode::QueueDraining, why).retry_after(RETRY_AFTER_MS));
    }
    // The limits of a partitioned queue are those of each partition.
    if queue.policy().partitions > 1 || (message.has_room && queue.policy().overflow == Overflow::Reject) {
        return Ok(());
    }
    check_queue_has_room(engine, slot, message, replaces)
}

/// Checks a message for a topic, or for a queue with partitions.
#[inline(never)]
fn check_can_pass_on(engine: &Engine, slot: Slot, message: &NewMessage<'_>) -> Result<(), Error> {
    let store = &engine.store;
    let queue = &store.queues[slot];
    match message.via {
        Via::Client | Via::Schedule | Via::Ending if queue.is_topic() => {
            engine.jobs.topics.check_publish(store, queue, message)
        }
        // No group could see a circle of topics, in which a message would multiply for ever.
        Via::Topic | Via::Move if queue.is_topic() => {
            Err(invalid(format!("'{}' is a topic, and messages move only to queues: name a queue", queue.name)))
        }
        Via::Schedule | Via::Topic | Via::Ending if store.rules.uses_streams => {
            if queue.len() >= UNPARTITIONED_MAX {
                return Err(queue_full(format!(
                    "the partitions of queue '{}' have yet to take its last messages",
                    queue.name
                )));
            }
            Ok(())
        }
        _ => store.find_unpartitioned(&queue.name).map(drop),
    }
}

/// Checks the `messages_max` and the `bytes_max` of a queue.
fn check_queue_has_room(
    engine: &Engine,
    slot: Slot,
    message: &NewMessage<'_>,
    replaces: Option<Index>,
) -> Result<(), Error> {
    let store = &engine.store;
    let queue = &store.queues[slot];
    let policy = queue.policy();
    let full = |what: &str, amount: u64, max: u64| {
        Err(queue_full(format!("queue '{}' has {amount} {what}, and its policy allows {max}", queue.name)))
    };
    // What stays in the queue whatever happens. `DropOldest` can drop everything else.
    let (messages, bytes) = match policy.overflow {
        Overflow::Reject => engine.jobs.topics.bounded_size(queue),
        Overflow::DropOldest => {
            // Blocked jobs, such as a join that waits for its members, are spared: they are not dropped.
            let spared = overflow::spared(store, slot);
            (queue.in_flight + spared.messages, queue.in_flight_bytes + spared.bytes)
        }
    };
    let is_full = policy.messages_max > 0 && messages >= policy.messages_max;
    if is_full && replaces.is_none() && !bugs::has(Bug::LimitNotKept) {
        return full("messages", messages, policy.messages_max);
    }

    let mut more_bytes = message.body.len() as u64;
    if let Some(old) = replaces {
        let growth = growth(store, message, old);
        if growth == 0 {
            return Ok(());
        }
        // Under `DropOldest`, `bytes` includes the old job only if that is spared.
        if policy.overflow == Overflow::Reject || store.is_blocked(old) {
            more_bytes = growth;
        }
    }
    // A published body above the limit gets the queue to itself. Otherwise it would be lost, or block its subscription.
    let is_alone = bytes == 0 && message.via == Via::Topic;
    if policy.bytes_max > 0 && bytes + more_bytes > policy.bytes_max && !is_alone {
        return full("bytes", bytes, policy.bytes_max);
    }
    Ok(())
}

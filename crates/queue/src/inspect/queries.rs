//! Totals for metrics, lists of queues, and pages of messages.

use trine_primitives::ids::Index;
use trine_protocol::Error;
use trine_protocol::limits::QUEUES_LISTED_MAX;
use trine_protocol::queue::is_temporary;
use trine_protocol::queue::{
    ListLosses, ListTopics, Losses, Peek, PeekedMessage, QueueLine, QueueShown, QueueTraffic, TopicDescribed,
    TopicShown, Topics,
};

use crate::jobs::JobTotals;
use crate::lifecycle::Engine;
use crate::monitor::health;
use crate::store::Store;
use crate::store::counts::Counts;
use crate::store::queues::Queue;
use crate::time::Instants;

/// Summary of one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stats<'a> {
    /// Name of the queue.
    pub queue: &'a str,
    /// Ready messages.
    pub ready: u64,
    /// Messages in flight.
    pub in_flight: u64,
    /// Messages that are scheduled or back off.
    pub delayed: u64,
    /// Dead messages.
    pub dead: u64,
    /// Log time at which the oldest message was enqueued, in milliseconds; 0 if there is none.
    pub oldest_enqueued_ms: u64,
    /// Body bytes of all messages.
    pub bytes: u64,
}

/// All queues of a group together. Kept up to date with every change, so reading it takes constant time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Queues.
    pub queues: u64,
    /// Ready messages.
    pub ready: u64,
    /// Messages in flight.
    pub in_flight: u64,
    /// Messages that are scheduled or back off.
    pub delayed: u64,
    /// Dead messages.
    pub dead: u64,
    /// Remembered deduplication ids.
    pub dedup_ids: u64,
    /// Body bytes of all messages.
    pub bytes: u64,
    /// Log time at which the oldest ready message was enqueued, in milliseconds.
    pub oldest_ready_ms: Option<u64>,
    /// The rows of the tables of jobs.
    pub jobs: JobTotals,
    /// The counters since this process started.
    pub counts: Counts,
}

pub(crate) fn totals(engine: &Engine) -> Totals {
    let store = &engine.store;
    Totals {
        queues: store.queues.len() as u64,
        ready: store.gauges.ready.len(),
        in_flight: store.gauges.in_flight,
        delayed: store.gauges.delayed,
        dead: store.gauges.dead,
        dedup_ids: store.dedup.len() as u64,
        bytes: store.gauges.bytes,
        oldest_ready_ms: oldest_ready(store).map(|id| store.messages[id].enqueued_ms),
        jobs: engine.jobs.totals(),
        counts: store.counts,
    }
}

/// The oldest ready message that is not in a temporary queue.
fn oldest_ready(store: &Store) -> Option<Index> {
    let oldest = store.gauges.ready.first()?;
    if !is_temporary(&store.queue_of(oldest).name) {
        return Some(oldest);
    }
    store.queues.each().filter(|queue| !is_temporary(&queue.name)).filter_map(|queue| queue.ready.first()).min()
}

pub(crate) fn stats(store: &Store) -> impl Iterator<Item = Stats<'_>> {
    store.queues.iter().map(|(_, queue)| Stats {
        queue: &queue.name,
        ready: queue.ready.len(),
        in_flight: queue.in_flight,
        delayed: queue.delayed.len() as u64,
        dead: queue.dead.len() as u64,
        oldest_enqueued_ms: queue.oldest().map_or(0, |id| store.messages[id].enqueued_ms),
        bytes: queue.bytes,
    })
}

pub(crate) fn list(store: &Store, now: Instants, after: &str, count_max: usize) -> Vec<QueueLine> {
    store.queues.after(after).take(count_max).map(|slot| queue_line(store, now, &store.queues[slot])).collect()
}

fn queue_line(store: &Store, now: Instants, queue: &Queue) -> QueueLine {
    QueueLine { queue: queue.name.to_string(), ..figures(store, now, queue) }
}

/// The line of a queue without its name, its traffic and its waiting dequeues.
pub(super) fn figures(store: &Store, now: Instants, queue: &Queue) -> QueueLine {
    let oldest = queue.ready.first();
    // A job in transit counts until its target has it, so an empty queue means that all have arrived.
    let left_dead = queue.in_transit.iter().filter(|id| store.is_dead_or_left_dead(**id)).count() as u64;
    let left_ready = queue.in_transit.len() as u64 - left_dead;
    QueueLine {
        queue: String::new(),
        declared: queue.is_declared(),
        flow: queue.flow(),
        ready: queue.ready.len() + left_ready,
        held_by_key: queue.ready.len() - queue.deliverable() - queue.count_aside(),
        delayed: queue.delayed.len() as u64,
        in_flight: queue.in_flight,
        dead: queue.dead.len() as u64 + left_dead,
        bytes: queue.bytes,
        oldest_ready_ms: oldest.map_or(0, |id| now.log_ms.saturating_sub(store.messages[id].enqueued_ms)),
        waiting: 0,
        traffic: None,
        health: health::of(store, now, queue),
    }
}

pub(crate) fn show(store: &Store, now: Instants, name: &str) -> QueueShown {
    let Some(queue) = store.queues.get(name) else { return QueueShown::default() };
    let policy = queue.is_declared().then(|| Box::new(queue.policy().clone()));
    let profile = store.profiles.get(name).cloned().map(Box::new);
    // An answer can leave out only its last fields, and the profile follows the limits.
    let limits = if profile.is_some() { Some(queue.limits()) } else { store.limits_of(name) };
    QueueShown { line: queue_line(store, now, queue), policy, group: 0, limits, profile }
}

pub(crate) fn traffic(store: &Store, now: Instants, name: &str) -> Option<QueueTraffic> {
    match store.queues.get(name) {
        Some(queue) => Some(queue.traffic),
        None => store.queues.idle.traffic(now, name),
    }
}

pub(crate) fn peek(store: &Store, now: Instants, peek: &Peek) -> Result<(Vec<PeekedMessage>, bool), Error> {
    peek.check()?;
    let Some(slot) = store.find_unpartitioned(&peek.queue)? else { return Ok((Vec::new(), false)) };
    let queue = &store.queues[slot];
    Ok(store.page(now, queue, peek.state, queue.in_state(peek.state, peek.after), peek.count_max))
}

pub(crate) fn show_topic(engine: &Engine, now: Instants, name: &str) -> Result<TopicShown, Error> {
    let topic = &engine.store.queues[engine.store.find_topic(name)?];
    Ok(TopicShown {
        line: engine.jobs.topics.line(topic),
        subscriptions: engine.jobs.topics.subscription_lines(name, now.log_ms),
    })
}

pub(crate) fn describe_topic(engine: &Engine, now: Instants, name: &str) -> Result<TopicDescribed, Error> {
    let mut described = TopicDescribed::from(show_topic(engine, now, name)?);
    described.refuse_unrouted = engine.store.refuses_unrouted(name);
    described.adopted = engine.jobs.topics.adopted(name);
    described.is_adopting = engine.jobs.topics.is_adopting(name);
    Ok(described)
}

pub(crate) fn list_topics(engine: &Engine, ListTopics { prefix, after, .. }: &ListTopics) -> Topics {
    let following = engine.store.topics.range(prefix.max(after)..).map(|(name, _)| name).filter(|name| *name != after);
    let mut topics =
        following.take_while(|name| name.starts_with(prefix)).filter_map(|name| engine.store.queues.get(name));
    let page = topics.by_ref().take(QUEUES_LISTED_MAX).map(|topic| engine.jobs.topics.line(topic)).collect();
    Topics { topics: page, more: topics.next().is_some() }
}

pub(crate) fn list_losses(store: &Store, now: Instants, ListLosses { prefix, after, .. }: &ListLosses) -> Losses {
    let following = store.losses_from(now, prefix.max(after)).filter(|loss| loss.queue != *after);
    let mut page = Losses::default();
    for loss in following.take_while(|loss| loss.queue.starts_with(prefix)) {
        if page.losses.len() >= QUEUES_LISTED_MAX && page.losses.last().is_some_and(|last| last.queue != loss.queue) {
            page.more = true;
            break;
        }
        page.losses.push(loss);
    }
    page
}

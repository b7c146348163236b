//! Explains why a queue, a message or a consumer does not move.
//!
//! Everything that can hold a message up is in the state machine: the flow, the limits, the key and its holder, the
//! timers. Only the leader knows which dequeues wait for messages, and passes that in as [`Waiters`].
//!
//! An answer has two lists. `causes` are the typed causes that the first release knew (`basic`). Every later cause is a
//! kind and a sentence in `further` (`limits`, `jobs`, `remarks`), so that an old client can show it too.

mod basic;
mod jobs;
mod limits;
mod remarks;
mod transfers;

use trine_protocol::limits::CAUSES_MAX;
use trine_protocol::queue::{About, Cause, ExplainedQueue, FurtherCause};

use crate::jobs::Jobs;
use crate::lifecycle::Engine;
use crate::scheduling::choice;
use crate::store::Store;
use crate::store::queues::Queue;
use crate::store::table::Slot;
use crate::time::Instants;

/// The dequeues that wait for messages of the explained queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waiters {
    /// Number of waiting dequeues.
    pub waiting: u64,
    /// For how many milliseconds the explained consumer has been waiting; None if it does not wait.
    pub consumer_since_ms: Option<u64>,
}

/// An existing queue, at the moment at which it is explained.
#[derive(Clone, Copy)]
struct Explainer<'a> {
    store: &'a Store,
    jobs: &'a Jobs,
    now: Instants,
    slot: Slot,
    queue: &'a Queue,
}

/// A cause that does not say when it ends.
fn cause(kind: &str, sentence: impl Into<String>) -> FurtherCause {
    FurtherCause { kind: kind.to_owned(), sentence: sentence.into(), ends_in_ms: 0 }
}

pub(crate) fn explain(engine: &Engine, now: Instants, name: &str, about: &About, waiters: Waiters) -> ExplainedQueue {
    let Engine { store, jobs, .. } = engine;
    let explainer =
        store.queues.find(name).map(|slot| Explainer { store, jobs, now, slot, queue: &store.queues[slot] });

    if let About::Message(id) = about
        && let Some(summary) = engine.describe_transit(name, *id)
    {
        return ExplainedQueue { further: vec![cause("Moving", &summary)], summary, causes: Vec::new() };
    }

    // First the causes that may hold something up, because the summary is one of those.
    let mut causes = Vec::new();
    let mut further = Vec::new();
    if let Some(explainer) = explainer {
        causes = explainer.basic_causes(about, waiters);
        causes.truncate(CAUSES_MAX);
        further = explainer.causes_of_jobs(about, causes.last());
        if explainer.queue.is_topic() {
            causes.retain(|cause| matches!(cause, Cause::Paused | Cause::Draining | Cause::LimitReached { .. }));
            further = explainer.topic_causes();
        } else if !further.is_empty() {
            causes.retain(|cause| explainer.holds_beside_limits(cause));
        }
    } else {
        if let (About::Consumer(_), Some(since_ms)) = (about, waiters.consumer_since_ms) {
            causes.push(Cause::Asks { since_ms });
        }
        causes.push(Cause::NoQueue);
    }
    if let About::Message(id) = about
        && let Some(forwarding) = jobs.moves.forwarding(name, *id)
    {
        further.push(cause("Moving", forwarding.sentence()));
    }
    if let (Some(explainer), About::Queue) = (explainer, about) {
        further.extend(explainer.failure_causes());
    }
    let summary = summary(&causes, &further);

    // Then what whoever asks may also be looking for.
    if let Some(explainer) = explainer {
        further.extend(explainer.order_causes(about));
        further.extend(explainer.remarks(about));
    }
    if *about == About::Queue
        && let Some((schedule, error)) = jobs.schedules.first_refused(name)
    {
        further.push(cause("Schedule", format!("schedule '{schedule}' cannot send: {error}")));
    }
    if *about == About::Queue {
        let losses = store.losses_from(now, name).take_while(|loss| loss.queue == name);
        further.extend(losses.map(|loss| cause("Loss", loss.sentence)));
    }
    ExplainedQueue { summary, causes, further }
}

/// The most important cause, in words.
fn summary(causes: &[Cause], further: &[FurtherCause]) -> String {
    // A pause outlasts any limit.
    let is_paused = causes.contains(&Cause::Paused);
    let has_nothing_ready = matches!(causes.first(), None | Some(Cause::NothingReady { .. }));
    match (further.first(), causes.first()) {
        // Messages that wait to retry explain only a queue that has nothing else to deliver.
        (Some(first), _) if !is_paused && (has_nothing_ready || first.kind != "Retrying") => first.sentence.clone(),
        (_, Some(first)) => first.to_string(),
        (_, None) => "nothing holds it up".to_owned(),
    }
}

impl Explainer<'_> {
    /// The causes that the features of jobs add. `last` is the last of the basic causes.
    fn causes_of_jobs(self, about: &About, last: Option<&Cause>) -> Vec<FurtherCause> {
        match (about, last) {
            (About::Message(id), Some(Cause::Delayed { due_in_ms } | Cause::BackingOff { due_in_ms, .. })) => {
                self.delay_cause(*id, *due_in_ms).into_iter().collect()
            }
            (About::Message(id), _) if self.queue.ready.contains(*id) => {
                self.limits_of_message(*id).into_iter().chain(self.restriction_cause(*id)).collect()
            }
            (About::Message(_), _) | (_, Some(Cause::NoConsumer)) => Vec::new(),
            (About::Queue | About::Consumer(_), _) if self.queue.ready.len() == 0 => Vec::new(),
            (About::Queue | About::Consumer(_), _) => {
                self.limits_of_queue().into_iter().chain(self.restriction_causes()).collect()
            }
        }
    }

    /// Whether a basic cause is still right, although a feature of jobs holds messages up too. For example, a message
    /// is not "next" while a rate blocks it.
    fn holds_beside_limits(self, cause: &Cause) -> bool {
        let features = self.queue.features.as_deref();
        match cause {
            Cause::Next | Cause::Delayed { .. } | Cause::BackingOff { .. } => false,
            Cause::HeldByKey { key, .. } => features.is_some_and(|features| features.is_key_at_max(key)),
            Cause::HeldByKeys { .. } => features.is_some_and(|features| {
                features.keys.iter().any(|(key, of_key)| !of_key.ready.is_empty() && features.is_key_at_max(key))
            }),
            Cause::NobodyAsks { .. } => choice::deliverable(self.store, self.jobs, &self.queue.name) > 0,
            _ => true,
        }
    }
}

//! The messages that a search scans, in its order.
//!
//! A search that lists messages shows the newest first. One that counts them, or picks them for a change, goes from the
//! oldest up, so that it can stop at the messages that came after it began.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use trine_primitives::ids::Index;
use trine_protocol::queue::{SearchMessages, SearchPlace, SearchState, StepFilter, Wanted};

use crate::lifecycle::Engine;
use crate::store::queues::Queue;

/// Which ids can match.
enum Source {
    /// Those that the filter names.
    Named(BTreeSet<Index>),
    /// The holder, the rerun and the dead letters with a unique key. Also all dead messages, because a dead job has a key
    /// without holding it.
    UniqueKey(BTreeSet<Index>),
    /// All messages, or those of one state.
    State(Option<SearchState>),
}

/// The cursors that a search has yet to scan. Their messages may be in another state than the filter wants, or gone.
pub(super) fn candidates<'a>(
    engine: &Engine,
    queue: &'a Queue,
    request: &SearchMessages,
) -> Box<dyn Iterator<Item = SearchPlace> + 'a> {
    let SearchMessages { filter, wants, after, as_of, .. } = request;
    let ascending = matches!(wants, Wanted::Count | Wanted::Picks);
    let source = if !filter.ids.is_empty() {
        Source::Named(filter.ids.iter().copied().collect())
    } else if !filter.unique.is_empty() {
        let keys = &engine.jobs.unique_keys;
        let holder = keys.holder(&engine.store, &queue.name, &filter.unique);
        let rerun = holder.and_then(|holder| keys.rerun_of_same_key(&engine.store, holder));
        let is_ahead = |id: &Index| after.is_none_or(|last| if ascending { *id > last.id } else { *id < last.id });
        let letters = engine.jobs.moves.origins.with_key(&queue.name, &filter.unique).filter(is_ahead);
        Source::UniqueKey(holder.into_iter().chain(rerun).chain(letters).collect())
    } else if filter.state == Some(SearchState::Dead) && !ascending {
        // Dead messages are listed by the time of their death.
        let end = after.map_or(Unbounded, |last| Excluded((last.order, last.id)));
        return Box::new(queue.deaths.range((Unbounded, end)).rev().map(|&(order, id)| SearchPlace { order, id }));
    } else if filter.steps == Some(StepFilter::Waiting) {
        Source::State(Some(SearchState::Delayed))
    } else {
        Source::State(filter.state)
    };

    let start = after.map_or(if ascending { 0 } else { Index::MAX }, |last| last.id);
    let end = match as_of {
        Some(as_of) if ascending => as_of.id,
        _ => Index::MAX,
    };
    let first = source.next(queue, start, ascending);
    let ids = std::iter::successors(first, move |id| source.next(queue, *id, ascending));
    Box::new(ids.take_while(move |id| *id < end).map(|id| SearchPlace { order: 0, id }))
}

impl Source {
    /// The nearest id above `from`, or below it.
    fn next(&self, queue: &Queue, from: Index, ascending: bool) -> Option<Index> {
        let nearest = |ids: &BTreeSet<Index>| {
            if ascending {
                ids.range((Excluded(from), Unbounded)).next().copied()
            } else {
                ids.range(..from).next_back().copied()
            }
        };
        let nearest_of_both = |one: &BTreeSet<Index>, other: &BTreeSet<Index>| {
            let both = [nearest(one), nearest(other)].into_iter().flatten();
            if ascending { both.min() } else { both.max() }
        };
        match self {
            Self::Named(ids) => nearest(ids),
            Self::UniqueKey(living) => nearest_of_both(living, &queue.dead),
            Self::State(None) if ascending => queue.after(from),
            Self::State(None) => queue.before(from),
            Self::State(Some(SearchState::Ready)) if ascending => queue.ready.after(from),
            Self::State(Some(SearchState::Ready)) => queue.ready.before(from),
            Self::State(Some(SearchState::InFlight)) if ascending => queue.deliveries.after(from),
            Self::State(Some(SearchState::InFlight)) => queue.deliveries.before(from),
            Self::State(Some(SearchState::Delayed | SearchState::Scheduled)) => nearest(&queue.delayed),
            Self::State(Some(SearchState::Retrying)) => nearest_of_both(&queue.retrying, &queue.declined),
            Self::State(Some(SearchState::Dead)) => nearest(&queue.dead),
        }
    }
}

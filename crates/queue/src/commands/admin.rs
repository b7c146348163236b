//! Operations on many messages of one queue: purge, redrive of dead messages, changes to the messages that a search has
//! picked, and holding deliveries.
//!
//! The first two go through the queue by id. If the budget of an entry ends first, the caller keeps the [`Progress`],
//! and a later entry with the same command goes on from there. No message is taken twice, nor one that came after the
//! first entry.

use std::collections::BTreeSet;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_primitives::refusal::{check_name, invalid};
use trine_protocol::Error;
use trine_protocol::limits::{PURGE_MAX, REDRIVE_MAX};
use trine_protocol::queue::{
    ChangeMessages, Held, Hold, JobState, LimitBy, MessageState, MessagesChanged, NotedRedriven, Pick, Purge, Purged,
    Redrive, RedriveFilter, RedriveNoted, Redriven, RetryPace,
};
use trine_protocol::small_code::CollectByInsert;

use super::Handle;
use crate::jobs::keys::LimitKey;
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::store::queues::STATES;
use crate::store::table::Slot;
use crate::store::{Budget, Store};

/// The messages that one entry of a command takes.
struct Chunk {
    ids: Vec<Index>,
    /// Whether others match, or may match.
    more: bool,
    /// Where the budget ended, if it did.
    unfinished: Option<Progress>,
}

/// Chooses messages until the command has `count_max` and knows whether there are more, or until the budget ends.
/// `wants` is asked once for each candidate that is scanned, in order.
fn next_chunk(
    budget: Budget,
    candidates: impl Iterator<Item = Index>,
    mut wants: impl FnMut(Index) -> bool,
    mut progress: Progress,
    count_max: u32,
) -> Chunk {
    let began = progress.began;
    let mut ids = Vec::new();
    for (scanned, id) in candidates.take_while(|id| *id < began).enumerate() {
        if scanned == budget.scans_max || ids.len() == budget.changes_max {
            return Chunk { ids, more: true, unfinished: Some(progress) };
        }
        if wants(id) {
            if progress.messages >= count_max {
                return Chunk { ids, more: true, unfinished: None };
            }
            progress.messages += 1;
            ids.push(id);
        }
        progress.through = id;
    }
    Chunk { ids, more: false, unfinished: None }
}

/// Removes the oldest messages, of one state or of all, up to [`PURGE_MAX`].
impl Handle for Purge {
    fn handle(&self, engine: &mut Engine, _: At, from: Progress) -> Result<Purged, Error> {
        check_name("queue", &self.queue)?;
        if from.through == 0
            && let messages @ 1.. = purge_on_their_way(engine, &self.queue, self.state)
        {
            // The client asks again, learns of the partitions, and goes on with those.
            return Ok(Purged { messages, more: true });
        }
        let Some(slot) = engine.store.find_unpartitioned(&self.queue)? else {
            return Ok(Purged { messages: from.messages, more: false });
        };
        let queue = &engine.store.queues[slot];
        let candidates: Box<dyn Iterator<Item = Index>> = match self.state {
            None => Box::new(std::iter::successors(queue.after(from.through), |id| queue.after(*id))),
            // Not `in_state`, which would skip the deliveries that have ended without counting them in the budget.
            Some(MessageState::InFlight) => Box::new(queue.deliveries.ids(from.through, Index::MAX)),
            Some(state) => queue.in_state(state, from.through),
        };
        let is_spared = |id| bugs::has(Bug::PurgeSparesFlights) && queue.has(MessageState::InFlight, id);
        let wants = |id| self.state.is_none_or(|state| queue.has(state, id)) && !is_spared(id);
        let chunk = next_chunk(engine.store.budget(), candidates, wants, from, PURGE_MAX);
        for id in &chunk.ids {
            purge_one(engine, *id);
        }
        engine.unfinished = chunk.unfinished;
        Ok(Purged { messages: from.messages + chunk.ids.len() as u32, more: chunk.more })
    }
}

/// Purges the jobs in transit, and some of those that wait under the name of a partitioned queue. Counts only the
/// latter, because a job in transit may have arrived already.
fn purge_on_their_way(engine: &mut Engine, queue: &str, state: Option<MessageState>) -> u32 {
    let Some(slot) = engine.store.queues.find(queue) else { return 0 };
    engine.store.purge_in_transit(slot, state);
    let queue = &engine.store.queues[slot];
    if queue.policy().partitions <= 1 {
        return 0;
    }
    let states = STATES.into_iter().filter(|it| state.is_none_or(|state| state == *it));
    let ids = Vec::from_iter(states.flat_map(|state| queue.in_state(state, 0)).take(engine.store.budget().changes_max));
    for id in &ids {
        purge_one(engine, *id);
    }
    ids.len() as u32
}

fn purge_one(engine: &mut Engine, id: Index) {
    engine.revoke(id, JobState::Removed);
    engine.store.counts.purged += 1;
}

impl Handle for Redrive {
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<Redriven, Error> {
        self.check()?;
        redrive(engine, at, self, None, from)
    }
}

impl Handle for RedriveNoted {
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<NotedRedriven, Error> {
        self.check()?;
        let Redriven { messages, more } = redrive(engine, at, &self.redrive, Some(&self.note), from)?;
        Ok(NotedRedriven { messages, more })
    }
}

/// Makes the oldest dead messages that match the filter ready again: at once, or spread over time if the request limits
/// the rate.
fn redrive(
    engine: &mut Engine,
    at: At,
    request: &Redrive,
    note: Option<&str>,
    from: Progress,
) -> Result<Redriven, Error> {
    let store = &engine.store;
    let Some(slot) = store.find_unpartitioned(&request.queue)? else {
        return Ok(Redriven { messages: from.messages, more: false });
    };
    let queue = &store.queues[slot];
    let named: BTreeSet<Index> = request.filter.iter().flat_map(|filter| &filter.ids).copied().collect_by_insert();
    let names_ids = !named.is_empty();
    let candidates: Box<dyn Iterator<Item = Index>> = if names_ids {
        Box::new(named.into_iter().filter(|id| *id > from.through && queue.dead.contains(id)))
    } else {
        queue.in_state(MessageState::Dead, from.through)
    };
    let mut taken_keys = BTreeSet::new();
    let wants = |id| {
        let matches = request.filter.as_ref().is_none_or(|filter| matches_filter(store, id, filter))
            && note.is_none_or(|note| store.has_note(id, note));
        if !matches || !may_revive(engine, id, names_ids) {
            return false;
        }
        // Of several dead jobs with one unique key, only the first can have it.
        match store.unique_key_of(id) {
            Some(key) => taken_keys.insert(key),
            None => true,
        }
    };
    let count_max = if request.count_max == 0 { REDRIVE_MAX } else { request.count_max };
    let chunk = next_chunk(store.budget(), candidates, wants, from, count_max);
    for (position, id) in (u64::from(from.messages)..).zip(&chunk.ids) {
        engine.revive(at, slot, *id, paced_wait_ms(position, request.per_second));
    }
    engine.unfinished = chunk.unfinished;
    Ok(Redriven { messages: from.messages + chunk.ids.len() as u32, more: chunk.more })
}

/// Whether a dead message meets the filter's criteria other than its ids.
fn matches_filter(store: &Store, id: Index, filter: &RedriveFilter) -> bool {
    let RedriveFilter { reason, key, tenant, ids: _ } = filter;
    reason.is_none_or(|reason| reason == store.dead_letter(id).reason)
        && (key.is_empty() || store.key_of(id) == Some(key))
        && (tenant.is_empty() || store.tenant_of(id) == tenant)
}

/// A job stays dead while another one holds its unique key. One that is outdated or given up has to be named by its id.
fn may_revive(engine: &Engine, id: Index, is_named: bool) -> bool {
    let Engine { store, jobs, .. } = engine;
    let key_is_free = jobs.unique_keys.holder_of_same_key(store, id).is_none();
    key_is_free
        && !jobs.joins.lacks_member(store, id)
        && (is_named || !(store.is_outdated(id) || store.is_given_up(id) || jobs.joins.has_fixed_outcome(store, id)))
}

/// The wait of the message at this position, for a rate; 0 stands for all at once.
fn paced_wait_ms(position: u64, per_second: u32) -> u64 {
    (position * 1_000).checked_div(per_second.into()).unwrap_or(0)
}

/// Retries, buries or removes the messages that a search has picked, as far as they are unchanged since.
impl Handle for ChangeMessages {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<MessagesChanged, Error> {
        self.check()?;
        engine.store.find_unpartitioned(&self.queue)?;
        for pick in &self.picks {
            if find_pick(&engine.store, &self.queue, pick).is_some() {
                engine.jobs.check_not_moving(&engine.store, pick.id)?;
            }
        }
        let mut changed = 0;
        for pick in &self.picks {
            // Looked up each time, because the end of one job can end another, and the queue with it.
            let Some(slot) = find_pick(&engine.store, &self.queue, pick) else { continue };
            if let Some(RetryPace { per_second, earlier, chosen }) = self.retry {
                let wait_ms = paced_wait_ms(u64::from(earlier) + u64::from(changed), per_second);
                let was_retried = retry(engine, at, slot, pick.id, wait_ms, chosen);
                changed += u32::from(was_retried);
            } else if self.bury {
                if engine.store.queues[slot].retrying.contains(&pick.id) || is_declined(&engine.store, slot, pick.id) {
                    // If the note is empty, the job keeps the cause of its last failure.
                    engine.reject(pick.id, String::new(), at.elapsed_ms);
                    changed += 1;
                }
            } else {
                purge_one(engine, pick.id);
                changed += 1;
            }
        }
        Ok(MessagesChanged { messages: changed })
    }
}

/// The slot of a message's queue, if the message is there and still as it was picked.
fn find_pick(store: &Store, queue: &str, pick: &Pick) -> Option<Slot> {
    let slot = store.queues.find(queue)?;
    let queue = &store.queues[slot];
    let token = queue.deliveries.get(pick.id).map_or(0, |delivery| delivery.token);
    (queue.has(pick.state, pick.id) && token == pick.token).then_some(slot)
}

/// Whether a pick treats a message as declined.
fn is_declined(store: &Store, slot: Slot, id: Index) -> bool {
    store.queues[slot].declined.contains(&id) && (store.rules.picks_all_declined || store.hidden.contains(&id))
}

/// Makes a dead or retrying message ready after a wait. Returns false for any other, and for one that stays dead.
fn retry(engine: &mut Engine, at: At, slot: Slot, id: Index, wait_ms: u64, is_named: bool) -> bool {
    let queue = &engine.store.queues[slot];
    if is_declined(&engine.store, slot, id) {
        if wait_ms == 0 {
            engine.order().unhide(id);
        }
        engine.store.hidden.update(&id, |hidden| hidden.until_ms = hidden.until_ms.min(at.log_ms + wait_ms));
        return true;
    }
    if queue.retrying.contains(&id) {
        match queue.deliveries[id].deadline_ms {
            // A retry never makes a back-off longer.
            Some(due_ms) if wait_ms > 0 => engine.store.move_timeout(slot, id, due_ms.min(at.log_ms + wait_ms)),
            _ => engine.end_delay(id),
        }
        return true;
    }
    if queue.dead.contains(&id) && may_revive(engine, id, is_named) {
        engine.revive(at, slot, id, wait_ms);
        return true;
    }
    false
}

impl Handle for Hold {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Held, Error> {
        self.check()?;
        let Hold { queue, by, subject, for_ms } = self;
        engine.store.check_is_no_topic(queue, "a hold")?;
        let slot = engine.store.find_unpartitioned(queue)?;
        let is_fair = slot.is_some_and(|slot| engine.store.queues[slot].policy().fair);
        if *by == LimitBy::Tenant && *for_ms > 0 && !is_fair {
            let why = format!("queue '{queue}' does not tell tenants apart: declare it fair, or limit it by tenant");
            return Err(invalid(why));
        }
        let key = LimitKey::new(queue, *by, subject);
        let (until_ms, effects) = engine.jobs.rate_limiter.hold(&engine.store, key, *for_ms)?;
        engine.perform(effects);
        Ok(Held { left_ms: until_ms.saturating_sub(at.log_ms) })
    }
}

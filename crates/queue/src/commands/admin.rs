//! Operations on many messages of one queue: purge, redrive of dead messages, and both for what a search has picked.
//!
//! The first two go through the queue by id. If the budget of an entry ends first, the caller keeps the [`Progress`], and a
//! later entry with the same command goes on from there. No message is taken twice, nor one that came after the first
//! entry.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_base::refusal::check_name;
use trine_protocol::Error;
use trine_protocol::limits::{PURGE_MAX, REDRIVE_MAX};
use trine_protocol::queue::{
    ChangeMessages, JobState, MessageState, MessagesChanged, NotedRedriven, Pick, Purge, Purged, Redrive,
    RedriveFilter, RedriveNoted, Redriven, RetryPace,
};

use crate::Handle;
use crate::jobs::FOR_MEMBERS_MS;
use crate::state::State;
use crate::store::attributes::Attributes;
use crate::store::delivery::Delivery;
use crate::store::table::Slot;

/// How far a purge or a redrive has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The id of its first entry. Later messages have higher ones.
    began: Index,
    /// The last message that it looked at.
    through: Index,
    /// How many messages it has taken.
    messages: u32,
}

impl Progress {
    pub(crate) fn new(began: Index) -> Self {
        Self { began, through: 0, messages: 0 }
    }
}

/// The messages that one entry takes.
struct Part {
    ids: Vec<Index>,
    /// Whether others match, or may match.
    more: bool,
    /// Where the budget ended, if it did.
    unfinished: Option<Progress>,
}

impl Handle<Purge> for State {
    /// Removes the oldest messages, of one state or of all, up to [`PURGE_MAX`].
    fn handle(&mut self, _: At, purge: &Purge, from: Progress) -> Result<Purged, Error> {
        check_name("queue", &purge.queue)?;
        let Some(slot) = self.find_unpartitioned(&purge.queue)? else {
            return Ok(Purged { messages: from.messages, more: false });
        };
        let queue = &self.queues[slot];
        let candidates: Box<dyn Iterator<Item = Index>> = match purge.state {
            None => Box::new(std::iter::successors(queue.after(from.through), |id| queue.after(*id))),
            // Not `in_state`, which would skip the deliveries that have ended without counting them.
            Some(MessageState::InFlight) => Box::new(queue.deliveries.ids(from.through, Index::MAX)),
            Some(state) => queue.in_state(state, from.through),
        };
        let spared = |id| bugs::has(Bug::PurgeSparesFlights) && queue.has(MessageState::InFlight, id);
        let wanted = |id| purge.state.is_none_or(|state| queue.has(state, id)) && !spared(id);
        let Part { ids, more, unfinished } = self.next_part(candidates, wanted, from, PURGE_MAX);
        ids.iter().for_each(|id| self.take_away(*id, JobState::Removed));
        self.counts.purged += ids.len() as u64;
        self.unfinished = unfinished;
        Ok(Purged { messages: from.messages + ids.len() as u32, more })
    }
}

impl Handle<ChangeMessages> for State {
    fn handle(&mut self, at: At, change: &ChangeMessages, _: Progress) -> Result<MessagesChanged, Error> {
        change.check()?;
        let ChangeMessages { queue, picks, retry, .. } = change;
        self.find_unpartitioned(queue)?;
        let mut unchanged = picks.iter().filter(|pick| self.find_pick(queue, pick).is_some());
        unchanged.try_for_each(|pick| self.check_not_moving(pick.id))?;
        let mut messages = 0;
        for pick in picks {
            // Looked up each time, because the end of one job can end another, and the queue with it.
            let Some(slot) = self.find_pick(queue, pick) else { continue };
            if let Some(RetryPace { per_second, earlier, chosen }) = *retry {
                let wait_ms = wait_ms(u64::from(earlier) + u64::from(messages), per_second);
                messages += u32::from(self.retry(at, slot, pick.id, wait_ms, chosen));
            } else {
                self.take_away(pick.id, JobState::Removed);
                self.counts.purged += 1;
                messages += 1;
            }
        }
        Ok(MessagesChanged { messages })
    }
}

impl Handle<Redrive> for State {
    fn handle(&mut self, at: At, redrive: &Redrive, from: Progress) -> Result<Redriven, Error> {
        redrive.check()?;
        self.redrive(at, redrive, None, from)
    }
}

impl Handle<RedriveNoted> for State {
    fn handle(&mut self, at: At, noted: &RedriveNoted, from: Progress) -> Result<NotedRedriven, Error> {
        noted.check()?;
        let Redriven { messages, more } = self.redrive(at, &noted.redrive, Some(&noted.note), from)?;
        Ok(NotedRedriven { messages, more })
    }
}

impl State {
    /// Makes the oldest dead messages that match the filter ready again: at once, or spread over time if the request
    /// limits the rate.
    fn redrive(&mut self, at: At, redrive: &Redrive, note: Option<&str>, from: Progress) -> Result<Redriven, Error> {
        let Some(slot) = self.find_unpartitioned(&redrive.queue)? else {
            return Ok(Redriven { messages: from.messages, more: false });
        };
        let queue = &self.queues[slot];
        let count_max = if redrive.count_max == 0 { REDRIVE_MAX } else { redrive.count_max };
        let named: BTreeSet<Index> = redrive.filter.iter().flat_map(|filter| &filter.ids).copied().collect();
        let takes_any = named.is_empty();
        let candidates: Box<dyn Iterator<Item = Index>> = match takes_any {
            true => queue.in_state(MessageState::Dead, from.through),
            false => Box::new(named.into_iter().filter(|id| *id > from.through && queue.dead.contains(id))),
        };
        let mut keys = BTreeSet::new();
        let wanted = |id| {
            let attributes = self.attributes.get(&id).expect("a dead message has attributes");
            redrive.filter.as_ref().is_none_or(|filter| matches(filter, attributes))
                && note.is_none_or(|note| self.has_note(id, note))
                && self.may_revive(id, !takes_any)
                && self.needed_key(id).is_none_or(|(key, _)| keys.insert(key))
        };
        let Part { ids, more, unfinished } = self.next_part(candidates, wanted, from, count_max);
        for (position, id) in (u64::from(from.messages)..).zip(&ids) {
            self.revive(at, slot, *id, wait_ms(position, redrive.per_second));
        }
        self.counts.redriven += ids.len() as u64;
        self.unfinished = unfinished;
        Ok(Redriven { messages: from.messages + ids.len() as u32, more })
    }

    /// A job stays dead while another one holds its unique key. One that is outdated has to be `chosen` by its id.
    fn may_revive(&self, id: Index, chosen: bool) -> bool {
        !self.lacks_member(id)
            && (chosen || !self.is_outdated(id))
            && self.needed_key(id).is_none_or(|(_, holder)| holder.is_none())
    }

    /// Makes a dead or retrying message ready after a wait. Returns false for any other, and for one that stays dead.
    fn retry(&mut self, at: At, slot: Slot, id: Index, wait_ms: u64, chosen: bool) -> bool {
        let queue = &self.queues[slot];
        if queue.retrying.contains(&id) {
            match queue.deliveries[id].deadline_ms {
                Some(due_ms) if wait_ms > 0 => self.move_deadline(slot, id, due_ms.min(at.log_ms + wait_ms)),
                _ => self.end_delay(id),
            }
        } else if queue.dead.contains(&id) && self.may_revive(id, chosen) {
            self.revive(at, slot, id, wait_ms);
            self.counts.redriven += 1;
        } else {
            return false;
        }
        true
    }

    /// The slot of a message that is in this queue, and as it was picked.
    fn find_pick(&self, queue: &str, pick: &Pick) -> Option<Slot> {
        let slot = self.queues.find(queue).filter(|slot| self.queues[*slot].has(pick.state, pick.id))?;
        (self.queues[slot].deliveries.get(pick.id).map_or(0, |it| it.token) == pick.token).then_some(slot)
    }

    /// How far the last command came, if it has to be [resumed](State::resume). Its answer counts what is done so far.
    pub fn take_unfinished(&mut self) -> Option<Progress> {
        self.unfinished.take()
    }

    /// Chooses wanted messages until the command has `count_max` and knows whether there are more, or until the budget
    /// ends.
    fn next_part(
        &self,
        candidates: impl Iterator<Item = Index>,
        mut wanted: impl FnMut(Index) -> bool,
        mut progress: Progress,
        count_max: u32,
    ) -> Part {
        let budget = self.budget();
        let began = progress.began;
        let mut ids = Vec::new();
        for (looks, id) in candidates.take_while(|id| *id < began).enumerate() {
            if looks == budget.looks_max || ids.len() == budget.changes_max {
                return Part { ids, more: true, unfinished: Some(progress) };
            }
            if wanted(id) {
                if progress.messages >= count_max {
                    return Part { ids, more: true, unfinished: None };
                }
                progress.messages += 1;
                ids.push(id);
            }
            progress.through = id;
        }
        Part { ids, more: false, unfinished: None }
    }

    /// Makes a dead message ready, now or after a wait.
    pub(crate) fn revive(&mut self, at: At, slot: Slot, id: Index, wait_ms: u64) {
        let due_ms = (wait_ms > 0).then(|| self.span_now_ms(at).saturating_add(wait_ms));
        let due_ms = if self.job_revived(slot, id) { Some(FOR_MEMBERS_MS) } else { due_ms };
        self.mark_dirty(id);
        self.leave_state(slot, id);
        // An old message would expire again at once.
        if !self.old_rules && self.queues[slot].policy().age_ms_max > 0 {
            self.messages.restart_age(id, at.log_ms + wait_ms);
        }
        self.forget_body(slot, id);
        let delivery = self.queues[slot].deliveries.get_mut(id);
        let deliveries = delivery.as_ref().map_or(0, |delivery| delivery.count);
        delivery.into_iter().for_each(Delivery::make_void);
        let attributes = self.attributes.get_mut(&id).expect("a message that was dead has attributes");
        attributes.forgiven = deliveries;
        // No second time to live: a message that expired once would expire again at once.
        attributes.expires_ms = None;
        attributes.due_ms = due_ms;
        attributes.by_log = self.before_gap && due_ms.is_some();
        attributes.dated = attributes.by_log.then_some(false);
        self.make_ready_at(slot, id, due_ms);
    }
}

/// The wait of the message at this position, for a rate; 0 stands for all at once.
fn wait_ms(position: u64, per_second: u32) -> u64 {
    (position * 1_000).checked_div(per_second.into()).unwrap_or(0)
}

/// Whether a dead message meets the filter's criteria other than its ids.
fn matches(filter: &RedriveFilter, attributes: &Attributes) -> bool {
    let RedriveFilter { reason, key, tenant, ids: _ } = filter;
    let dead = attributes.dead.as_ref().expect("a dead message has its reason");
    reason.is_none_or(|reason| reason == dead.reason)
        && (key.is_empty() || *key == attributes.key)
        && (tenant.is_empty() || *tenant == attributes.tenant)
}

//! Submit: an enqueue with a unique key, a remembered end, or a part in a join.
//!
//! | the holder of the unique key | without `replace` | with `replace` |
//! | --- | --- | --- |
//! | none: it is done, dead or cancelled | a new job | a new job |
//! | is delayed | duplicate | replaced |
//! | is ready | duplicate | replaced, but after the latest time only if it is the last ready message |
//! | is running, has steps, or is a join | duplicate | duplicate |
//!
//! With `again`, a duplicate of a holder that has begun is stored as its follower. The table then applies to that one.
//!
//! A replacement needs free space only for what it has more than the holder. It also makes the dead jobs with its key
//! *outdated*, and those that have moved away, so that no redrive and no move lets an older edit run after it.
//!
//! The new job has a new id, because its id leads to its body, and so it joins the end of the queue. That is
//! why a ready job is not replaced for ever: behind a backlog it would never reach the front.

use trine_base::bugs::{self, Bug};
use trine_base::ids::{At, Index};
use trine_protocol::Error;
use trine_protocol::queue::{Enqueue, JobState, Overflow, Submit, Submitted, Unique};
use trine_protocol::queue::{FencedSubmitted, SubmitFenced};

use super::joins::FOR_MEMBERS_MS;
use super::{Job, Stays};
use crate::commands::enqueue::New;
use crate::state::State;
use crate::store::table::Slot;
use crate::{Handle, Progress};

/// The default of [`Unique::latest_ms`]: so many delays, and at least so many milliseconds.
const LATEST_DELAYS: u64 = 10;
const LATEST_MS_MIN: u64 = 60_000;
/// The dead jobs that one job marks as outdated.
const OUTDATED_MAX: usize = 64;

impl Job {
    /// A member is never outdated, because its join needs it.
    pub(super) fn can_be_outdated(&self) -> bool {
        !self.unique.is_empty() && !self.stays.outdated && self.member.is_none()
    }
}

impl Handle<Submit> for State {
    fn handle(&mut self, at: At, submit: &Submit, _: Progress) -> Result<Submitted, Error> {
        self.enqueue(at, self.first_id(at), New::Job(submit))
    }
}

/// The group's machine presents the fence.
impl Handle<SubmitFenced> for State {
    fn handle(&mut self, at: At, fenced: &SubmitFenced, from: Progress) -> Result<FencedSubmitted, Error> {
        Ok(FencedSubmitted { job: self.handle(at, &*fenced.job, from)? })
    }
}

/// Whether a job gets into its queue.
pub(crate) enum Admission {
    /// This job stands for it.
    Duplicate(Index),
    New(Admitted),
}

/// A job whose message is about to be stored.
pub(crate) struct Admitted {
    /// Its message, with the delay that a join or a replacement gives it.
    pub(crate) enqueue: Enqueue,
    /// The holder of its unique key, or the follower of that one.
    pub(crate) replaces: Option<Index>,
    /// The holder that it runs after.
    follows: Option<Index>,
    /// The time to live of a join, which begins when its members are done.
    ttl_ms: Option<u64>,
    /// When the first job with its unique key came.
    first_ms: u64,
}

impl State {
    /// The part of [`State::enqueue`] before a job's message is stored.
    pub(crate) fn admit_job(&mut self, at: At, id: Index, submit: &Submit) -> Result<Admission, Error> {
        submit.check()?;
        let Submit { enqueue, headers: _, if_delivery, unique, keep_ms: _, join, member } = submit;
        if_delivery.as_ref().map_or(Ok(()), |delivery| self.check_delivery(delivery))?;
        self.check_not_deleting(&enqueue.queue)?;
        if let Some(first) = member.as_ref().map(|member| self.check_member(member)).transpose()?.flatten() {
            return Ok(Admission::Duplicate(first));
        }
        let holder = unique.as_ref().and_then(|unique| self.unique_holder(&enqueue.queue, &unique.key));
        let is_freed = |id| bugs::has(Bug::UniqueKeyFreedAtDelivery) && self.live_state(id) == Some(JobState::Running);
        let holder = holder.filter(|id| !is_freed(*id));
        let follower = holder.and_then(|id| self.follower_of(id));
        let (mut follows, mut holder) = (follower.and(holder), follower.or(holder));
        let first_ms =
            |id: Option<Index>| id.and_then(|id| self.jobs.jobs.get(&id)).map_or(at.log_ms, |job| job.first_ms);
        let left_ms = |holder| {
            let unique = unique.as_ref().filter(|unique| unique.replace)?;
            Some(first_ms(holder).saturating_add(latest_ms(unique, enqueue)).saturating_sub(at.log_ms))
        };
        if let Some(id) = holder.filter(|id| !left_ms(holder).is_some_and(|left_ms| self.may_replace(*id, left_ms))) {
            // A holder that has not begun reads its data later, but lacks the body of an edit that cannot replace it.
            let misses_it = self.has_begun(id) || left_ms(holder).is_some();
            if self.old_rules || follows.is_some() || !submit.runs_again() || !misses_it {
                return Ok(Admission::Duplicate(id));
            }
            follows = holder.take();
        }
        let (first_ms, left_ms) = (first_ms(holder), left_ms(holder));
        holder.map_or(Ok(()), |holder| self.check_not_moving(holder))?;
        self.check_partition_of(&enqueue.queue, submit.partition_key().unwrap_or_default())?;
        let mut enqueue = enqueue.clone();
        let mut ttl_ms = None;
        if join.is_some() {
            let options = enqueue.options.get_or_insert_default();
            options.delay_ms = FOR_MEMBERS_MS;
            if !self.old_rules && options.ttl_ms > 0 {
                ttl_ms = Some(std::mem::take(&mut options.ttl_ms));
            }
        } else if let Some((options, left_ms)) = enqueue.options.as_deref_mut().zip(left_ms) {
            options.delay_ms = options.delay_ms.min(left_ms);
        }
        if let Some(member) = member {
            self.check_spares_its_join(&enqueue, member.id)?;
        }
        // Otherwise the new job would make room by dropping a third one. The new rules do this in `store_message`.
        let drops = |id: &Index| self.queues[self.messages[*id].slot].policy().overflow == Overflow::DropOldest;
        if let Some(old) = holder.filter(drops).filter(|_| self.old_rules)
            && self.check_enqueue(&enqueue)?.is_none()
        {
            self.ledger.waive_quotas();
            self.replace(old, id);
        }
        Ok(Admission::New(Admitted { enqueue, replaces: holder, follows, ttl_ms, first_ms }))
    }

    /// The part of [`State::enqueue`] after a job's message is stored.
    pub(crate) fn register_job(&mut self, id: Index, submit: &Submit, job: &Admitted) -> Submitted {
        let Submit { enqueue, unique, keep_ms, join, member, .. } = submit;
        if let Some(old) = job.replaces.filter(|old| self.is_live(*old)) {
            self.replace(old, id);
        }
        let slot = self.messages[id].slot;
        // `DropOldest` may have dropped the holder.
        let mut follows = job.follows.filter(|holder| self.is_live(*holder));
        if let Some(unique) = unique.as_ref().filter(|unique| unique.replace && !self.old_rules) {
            // A holder that has failed meanwhile would keep the newest edit waiting through its back-off.
            if let Some(holder) = follows
                .take_if(|holder| self.live_state(*holder) == Some(JobState::Delayed) && self.may_replace(*holder, 0))
            {
                self.replace(holder, id);
            }
            if let Some(holder) = follows {
                self.jobs.jobs.update(&holder, |job| job.stays.outdated = true);
            }
            self.outdate(slot, &unique.key);
            self.jobs.moved_keys.update(&(enqueue.queue.clone(), unique.key.clone()), |key| key.newest_edit = id);
        }
        let unique = unique.as_ref().map(|unique| unique.key.clone()).unwrap_or_default();
        if !unique.is_empty() {
            let keys = if follows.is_some() { &mut self.jobs.followers } else { &mut self.jobs.uniques };
            keys.insert((slot, unique.clone()), id);
        }
        if let Some(join) = join {
            self.begin_join(id, *join, job.ttl_ms);
        }
        if let Some(member) = member {
            self.add_member(member, id, &enqueue.queue);
        }
        if !unique.is_empty() || *keep_ms > 0 || join.is_some() || member.is_some() {
            let member = member.as_ref().map(|member| (member.id, member.place));
            self.jobs
                .jobs
                .insert(id, Job { unique, first_ms: job.first_ms, keep_ms: *keep_ms, member, stays: Stays::default() });
            self.wait_for_place(slot, id);
        }
        Submitted { id, replaced: job.replaces.unwrap_or(0), ..Submitted::default() }
    }

    pub(crate) fn unique_holder(&self, queue: &str, key: &str) -> Option<Index> {
        self.jobs.uniques.get(&(self.queues.find(queue)?, key.to_owned())).copied()
    }

    /// The unique key that a dead job needs in order to live again, and the job that holds that key now.
    pub(crate) fn needed_key(&self, id: Index) -> Option<(&str, Option<Index>)> {
        let key = &self.jobs.jobs.get(&id).filter(|job| !job.unique.is_empty())?.unique;
        Some((key, self.jobs.uniques.get(&(self.messages[id].slot, key.clone())).copied()))
    }

    fn may_replace(&self, id: Index, left_ms: u64) -> bool {
        let is_last = || self.queues[self.messages[id].slot].ready.after(id).is_none();
        match self.live_state(id) {
            _ if self.jobs.joins.get(&id).is_some() || self.has_steps(id) => false,
            Some(JobState::Delayed) => true,
            Some(JobState::Waiting) => left_ms > 0 || is_last(),
            _ => false,
        }
    }

    /// Marks the newest dead jobs with this unique key. A debounced key has one that is not marked yet.
    fn outdate(&mut self, slot: Slot, key: &str) {
        let dead = self.jobs.dead_uniques.range((slot, key.to_owned(), 0)..=(slot, key.to_owned(), Index::MAX));
        for id in dead.rev().take(OUTDATED_MAX).map(|(_, _, id)| *id).collect::<Vec<_>>() {
            self.index_dead_job(id, false);
            self.jobs.jobs.update(&id, |job| job.stays.outdated = true);
        }
    }

    /// Whether a newer edit was sent while a job was dead.
    pub(crate) fn is_outdated(&self, id: Index) -> bool {
        self.jobs.jobs.get(&id).is_some_and(|job| job.stays.outdated)
    }

    /// Notes that a job is dead, or is not.
    pub(super) fn index_dead_job(&mut self, id: Index, is_dead: bool) {
        let Some(job) = self.jobs.jobs.get(&id).filter(|job| job.can_be_outdated()) else { return };
        let entry = (self.messages[id].slot, job.unique.clone(), id);
        match is_dead {
            true => self.jobs.dead_uniques.insert(entry),
            false => self.jobs.dead_uniques.remove(&entry),
        };
    }

    /// See [`State::check_invariants`].
    pub(super) fn check_dead_jobs(&self) {
        let jobs = self.jobs.jobs.range(..).filter(|(_, job)| job.can_be_outdated());
        let dead = jobs.filter(|(id, _)| self.live_state(**id) == Some(JobState::Dead));
        let entries = dead.map(|(id, job)| (self.messages[*id].slot, job.unique.clone(), *id));
        assert_eq!(self.jobs.dead_uniques, entries.collect(), "dead jobs with unique keys");
    }

    pub(crate) fn replace(&mut self, old: Index, by: Index) {
        self.remove_message(old, JobState::Replaced);
        self.jobs.endings.update(&old, |ending| ending.replaced_by = by);
        self.counts.replaced += 1;
    }

    pub(crate) fn duplicate_of(&mut self, id: Index) -> Submitted {
        self.counts.duplicates += 1;
        let running = self.live_state(id) == Some(JobState::Running) || self.has_steps(id);
        Submitted { id, duplicate: true, running, replaced: 0 }
    }
}

fn latest_ms(unique: &Unique, enqueue: &Enqueue) -> u64 {
    let delay_ms = enqueue.options.as_ref().map_or(0, |options| options.delay_ms);
    if unique.latest_ms > 0 { unique.latest_ms } else { delay_ms.saturating_mul(LATEST_DELAYS).max(LATEST_MS_MIN) }
}

//! Joins: a job that runs when other jobs, its members, have finished.
//!
//! The join is sent first, and is blocked. So it exists exactly once, and its body is in its own entry. The members
//! follow, each with its index. A sender that dies half-way can start over, because a second job with the same index is
//! a duplicate. If no sender does, the join fails, and is dead like any job that needs attention.
//!
//! ```text
//!   WAITING -- all members have finished, or RunJob --> RELEASED --.
//!     |   ^                                                         +-- its job leaves the queue --> GONE
//!     v   '-- redriven, unless it lacks a member for good           |
//!   FAILED: a member is dead, cancelled or missing; the job is dead -'
//! ```
//!
//! The end of a member only makes its join due, and the next entry moves the join. So a chain of joins takes an entry
//! for each link, and no recursion. Likewise, a join that leaves undone only marks its members, and the next entries cancel
//! them.
//!
//! A step's map is a join without a job: see `maps`.
//!
//! # Invariants
//! - The counts of a join equal a recount of its members, until the join is gone.
//! - A join that waits is delayed. One with a job is gone exactly if that job is in no queue.

mod maps;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use maps::{Item, MapRow};
use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Ledger, Table, Usage};
use trine_primitives::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::limits::{JOIN_OPEN_MS_DEFAULT, MEMBERS_LISTED_MAX};
use trine_protocol::queue::{JobState, Join, JoinLine, MemberLine, Members, MessageState, OnCancelled, OnDead};

use super::event::{Effect, Effects, JobEvent, JobRef, Part, earlier};
use super::steps::calls::CallKey;
use crate::store::job_options::MemberKey;
use crate::store::side_table::{Records, Row, SideTable};
use crate::store::{Store, StoredState};

/// Members of all joins of one group; one more gets `QueueFull`. A member counts until its join has left the queue.
pub const JOIN_MEMBERS_PER_GROUP_MAX: usize = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    Waiting,
    Failed,
    Released,
    /// Only the rows of its members are left to remove.
    Gone,
    /// The same, and each member that is still in its queue has to be cancelled. From feature level 7.
    Cancelling,
    /// It is a map that is not complete. From feature level 7.
    Mapping,
}

impl Phase {
    fn is_over(self) -> bool {
        matches!(self, Self::Gone | Self::Cancelling)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct JoinRow {
    rule: Join,
    phase: Phase,
    /// How many members are in which state.
    counts: JoinLine,
    /// The log time of its start, its redrive, or the arrival of its last member.
    heard_ms: u64,
    /// Why it has to fail; empty if it does not.
    failure: String,
    /// The time to live that begins when it is released, from feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
}

impl JoinRow {
    fn is_complete(&self) -> bool {
        let JoinLine { members, sent, unfinished, dead, done: _ } = self.counts;
        let has_all = sent == members || (sent > 0 && bugs::has(Bug::JoinFiresBeforeAllAreSent));
        has_all && unfinished == 0 && (dead == 0 || self.rule.on_dead == OnDead::Count)
    }

    /// Only the first reason is kept.
    fn fail(&mut self, why: String) {
        if self.failure.is_empty() {
            self.failure = why;
        }
    }
}

impl Row for JoinRow {
    const LETTER: u8 = b'w';

    /// The time 0 makes a join due with the next entry.
    fn due_ms(&self) -> Option<u64> {
        let open_ms = if self.rule.open_ms == 0 { JOIN_OPEN_MS_DEFAULT } else { self.rule.open_ms };
        let lacks_members = self.counts.sent < self.counts.members;
        match self.phase {
            Phase::Gone | Phase::Cancelling => Some(0),
            Phase::Waiting if !self.failure.is_empty() || self.is_complete() => Some(0),
            Phase::Waiting if lacks_members => Some(self.heard_ms.saturating_add(open_ms.into())),
            Phase::Waiting | Phase::Failed | Phase::Released | Phase::Mapping => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MemberRow {
    id: Index,
    queue: String,
    /// How it has left its queue or its map; `Gone` while it is still there.
    end: JobState,
    identity: Identity,
    #[serde(default, skip_serializing_if = "Item::is_plain")]
    item: Item,
}

impl Row for MemberRow {
    const LETTER: u8 = b'm';
    const TABLES: &[Table] = &[Table::JoinMembers];

    fn identity(&self) -> &Identity {
        &self.identity
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Joins {
    joins: SideTable<Index, JoinRow>,
    members: SideTable<MemberKey, MemberRow>,
    /// By the ids of their joins.
    maps: SideTable<Index, MapRow>,
    maps_by_call: BTreeMap<CallKey, Index>,
    /// What all maps count in the limit of `step_bytes`.
    map_bytes: usize,
    /// The members of maps that wait for their turn.
    blocked: BTreeSet<MemberKey>,
    /// The members that maps have taken room for, and that have yet to come.
    unsent: usize,
    /// The same by identity.
    unsent_ledger: Ledger,
}

type ListedMember<'a> = (u32, &'a str, Index, JobState);

/// The members of a join from this index on.
fn members_from(join: Index, index: u32) -> RangeInclusive<MemberKey> {
    MemberKey { join, index }..=MemberKey { join, index: u32::MAX }
}

fn member_key(store: &Store, id: Index) -> Option<MemberKey> {
    store.job_options.get(&id)?.member
}

impl Joins {
    pub(crate) fn len(&self) -> usize {
        self.joins.len()
    }

    pub(crate) fn is_join(&self, id: Index) -> bool {
        self.joins.contains(&id)
    }

    /// Whether a job is a join, a copy of one, or a member.
    pub(crate) fn involves(&self, store: &Store, id: Index) -> bool {
        self.is_join(id) || store.job_options.get(&id).is_some_and(|it| it.member.is_some() || it.link.is_copy)
    }

    /// Whether a dead job is kept from a dead-letter queue for its part in a join.
    pub(crate) fn keeps_dead(&self, store: &Store, id: Index) -> bool {
        self.involves(store, id) && !(store.link_of(id).is_copied && member_key(store, id).is_none())
    }

    /// Whether the next entry has a join to move on. Otherwise no job [is an orphan](Self::is_orphan).
    #[inline]
    pub(crate) fn has_work_now(&self) -> bool {
        !self.joins.is_empty() && self.joins.next_due_ms() == Some(0)
    }

    /// Whether a job is about to be cancelled, because it is a member of a join that has left undone.
    pub(crate) fn is_orphan(&self, store: &Store, id: Index) -> bool {
        let is_cancelling = |key: MemberKey| self.phase(key.join) == Some(Phase::Cancelling);
        member_key(store, id).is_some_and(is_cancelling) && !store.link_of(id).is_detached
    }

    /// Whether a job is a join that waits for its members.
    pub(crate) fn is_waiting(&self, id: Index) -> bool {
        self.phase(id) == Some(Phase::Waiting)
    }

    fn phase(&self, id: Index) -> Option<Phase> {
        self.joins.get(&id).map(|join| join.phase)
    }

    /// How many members of a join are in which state.
    pub(crate) fn counts(&self, id: Index) -> Option<JoinLine> {
        self.joins.get(&id).map(|join| join.counts)
    }

    /// Whether a job is a failed join that no redrive may start, because a member that it needs has left undone.
    pub(crate) fn lacks_member(&self, store: &Store, id: Index) -> bool {
        let Some(join) = self.joins.get(&id).filter(|join| join.phase == Phase::Failed) else { return false };
        let JoinLine { sent, unfinished, dead, done, members: _ } = join.counts;
        let has_lost_one = match join.rule.on_dead {
            // A dead member may leave, and only the loss of another one is a failure.
            OnDead::Count => !join.failure.is_empty(),
            OnDead::Fail | OnDead::Wait => sent > unfinished + dead + done,
        };
        has_lost_one && join.rule.on_cancelled == OnCancelled::Fail && store.rules.redrive_skips_broken_joins
    }

    /// The position, the queue, the id and the state of each member of a join.
    pub(crate) fn members_of<'a>(&'a self, store: &'a Store, join: Index) -> impl Iterator<Item = ListedMember<'a>> {
        self.members_after(store, join, 0)
    }

    fn members_after<'a>(&'a self, store: &'a Store, join: Index, from: u32) -> impl Iterator<Item = ListedMember<'a>> {
        self.members.range(members_from(join, from)).map(|(key, member)| {
            let state = match store.state_of(member.id) {
                StoredState::Queued(state) if member.end == JobState::Gone => state.into(),
                StoredState::Queued(_) | StoredState::InTransit(_) | StoredState::Gone => member.end,
            };
            (key.index, member.queue.as_str(), member.id, state)
        })
    }

    /// A page of the members of a join.
    pub(crate) fn list_members(&self, store: &Store, join: Index, from: u32) -> Members {
        let lines = self.members_after(store, join, from);
        let mut lines = lines.map(|(place, queue, id, state)| MemberLine { place, queue: queue.to_owned(), id, state });
        let members = lines.by_ref().take(MEMBERS_LISTED_MAX).collect();
        Members { members, more: lines.next().is_some() }
    }

    /// Makes a new job a join. `ttl_ms` begins when it is released.
    pub(crate) fn add_join(&mut self, store: &Store, id: Index, rule: Join, ttl_ms: Option<u64>) {
        let join = JoinRow {
            rule,
            phase: Phase::Waiting,
            counts: JoinLine { members: rule.members, ..JoinLine::default() },
            heard_ms: store.time.now.log_ms,
            failure: String::new(),
            ttl_ms,
        };
        self.joins.insert(id, join);
    }

    /// Checks whether an existing join would accept a member. If it has one with this index, returns that job.
    pub(crate) fn check_member(&self, store: &Store, key: MemberKey) -> Result<Option<Index>, Error> {
        let MemberKey { join, index } = key;
        let members = self.counts(join).expect("the caller has found the join").members;
        if index >= members {
            return Err(invalid(format!("place is {index}, and join {join} has {members} places, counted from 0")));
        }
        if let Some(first) = self.members.get(&key) {
            return Ok(Some(first.id));
        }
        if !self.maps.contains(&join) {
            self.members.ledger.check_for(store.ledger.payer(), self.members_fill(), 1)?;
        }
        Ok(None)
    }

    /// `is_blocked` says that it waits for its turn in a map.
    pub(crate) fn add_member(&mut self, store: &Store, key: MemberKey, id: Index, is_blocked: bool) {
        let queue = store.queue_of(id).name.to_string();
        self.members.insert(
            key,
            MemberRow { id, queue, end: JobState::Gone, identity: store.ledger.identity(), item: Item::Plain },
        );
        self.release_room(key.join, 1);
        self.joins.update(&key.join, |join| {
            join.counts.sent += 1;
            join.counts.unfinished += 1;
            join.heard_ms = store.time.now.log_ms;
        });
        if is_blocked {
            self.set_item(key, Item::Blocked);
        }
        // A map with a new member is not complete, so this has no effects.
        self.update_map(store, key.join);
    }

    fn members_fill(&self) -> Fill {
        Table::JoinMembers.at(self.members.len() + self.unsent, JOIN_MEMBERS_PER_GROUP_MAX)
    }

    /// Ends the wait of a join, if the job is one that waits.
    fn release(&mut self, id: Index) -> Effects {
        let Some(join) = self.joins.get(&id).filter(|join| join.phase == Phase::Waiting) else { return Effects::new() };
        let ttl_ms = join.ttl_ms;
        self.joins.update(&id, |join| join.phase = Phase::Released);
        vec![Effect::JoinReleased { id, ttl_ms }]
    }

    fn job_died(&mut self, store: &Store, id: Index) {
        if self.is_waiting(id) {
            self.joins.update(&id, |join| join.phase = Phase::Failed);
        }
        let Some(key) = member_key(store, id) else { return };
        // The row is missing if the join has left its queue.
        let Some(MemberRow { queue, .. }) = self.members.get(&key) else { return };
        self.joins.update(&key.join, |join| {
            join.counts.unfinished -= 1;
            join.counts.dead += 1;
            if join.rule.on_dead == OnDead::Fail {
                join.fail(format!("its member {id} in queue '{queue}' is dead"));
            }
        });
    }

    fn job_revived(&mut self, store: &Store, id: Index) {
        if let Some(key) = member_key(store, id)
            && self.members.contains(&key)
        {
            self.joins.update(&key.join, |join| {
                join.counts.dead -= 1;
                join.counts.unfinished += 1;
            });
        }
        // A failed join waits again, so that a redrive of all dead messages runs it after its members.
        if self.phase(id) == Some(Phase::Failed) {
            self.joins.update(&id, |join| {
                join.phase = Phase::Waiting;
                join.heard_ms = store.time.now.log_ms;
                join.failure.clear();
            });
        }
    }

    fn job_left(&mut self, store: &Store, id: Index, end: JobState, was_dead: bool) {
        let cancels = end != JobState::Done && store.rules.cancels_children;
        self.joins.update(&id, |join| join.phase = if cancels { Phase::Cancelling } else { Phase::Gone });
        let Some(key) = member_key(store, id) else { return };
        let Some(queue) = self.members.get(&key).map(|member| member.queue.clone()) else { return };
        // A dead member that is purged is still listed as dead.
        let listed_end = if was_dead && end == JobState::Removed { JobState::Dead } else { end };
        self.members.update(&key, |member| member.end = listed_end);
        self.joins.update(&key.join, |join| {
            if was_dead {
                join.counts.dead -= 1;
            } else {
                join.counts.unfinished -= 1;
            }
            let has_counted = was_dead && join.rule.on_dead == OnDead::Count;
            if end == JobState::Done {
                join.counts.done += 1;
            } else if join.rule.on_cancelled == OnCancelled::Fail && !has_counted {
                join.fail(format!("its member {id} in queue '{queue}' was {}", end.name()));
            }
        });
    }

    /// Removes one row of a join that is gone: a member, or at last the join itself.
    fn remove_one_row(&mut self, store: &Store, join: Index) -> Effects {
        let first_member = self.members.range(members_from(join, 0)).next().map(|(key, member)| (*key, member.id));
        let Some((key, id)) = first_member else {
            self.joins.remove(&join);
            return Effects::new();
        };
        self.members.remove(&key);
        let was_blocked = self.blocked.remove(&key);
        if !store.is_live(id) || member_key(store, id).is_none() {
            Effects::new()
        } else if self.is_orphan(store, id) {
            vec![Effect::CancelChild(id)]
        } else if was_blocked {
            vec![Effect::RestartAge(id), Effect::EndDelay(id)]
        } else if store.link_of(id).is_mapped && store.is_in_state(id, MessageState::Dead) {
            vec![Effect::GiveUp(id)]
        } else {
            Effects::new()
        }
    }

    #[inline(never)]
    fn job_changed(&mut self, store: &Store, id: Index, event: JobEvent) -> Effects {
        let mut effects = Effects::new();
        match event {
            JobEvent::Died { .. } => self.job_died(store, id),
            JobEvent::Revived => self.job_revived(store, id),
            JobEvent::Left { end, was_dead } => self.job_left(store, id, end, was_dead),
            JobEvent::RunNow { .. } => effects = self.release(id),
            JobEvent::Delivered | JobEvent::DeliveryUnused { .. } | JobEvent::Requeued => {}
        }
        if !self.maps.is_empty()
            && let Some(key) = member_key(store, id).filter(|key| self.is_open_map(key.join))
        {
            effects.extend(self.member_of_map_changed(store, key, event));
        }
        effects
    }

    /// Moves the first join on that is due.
    fn expire_join(&mut self, store: &Store) -> Effects {
        let Some(id) = self.joins.first_due(store.time.now.log_ms) else { return Effects::new() };
        let join = self.joins.get(&id).expect("a join that is due exists");
        if join.phase.is_over() {
            return self.remove_one_row(store, id);
        }
        if !join.failure.is_empty() {
            return vec![Effect::Reject { id, note: format!("the join has failed: {}", join.failure) }];
        }
        if !join.is_complete() {
            let JoinLine { members, sent, .. } = join.counts;
            let note = format!("the join has failed: only {sent} of its {members} members were sent");
            return vec![Effect::Reject { id, note }];
        }
        let mut effects = self.release(id);
        effects.push(Effect::EndDelay(id));
        effects
    }
}

impl Part for Joins {
    #[inline(always)]
    fn on_event(&mut self, store: &Store, job: JobRef, event: JobEvent) -> Effects {
        // The rows of members are removed before that of their join.
        // A member is unfinished through all its attempts.
        let is_attempt = matches!(event, JobEvent::Delivered | JobEvent::DeliveryUnused { .. } | JobEvent::Requeued);
        if is_attempt || self.joins.is_empty() { Effects::new() } else { self.job_changed(store, job.id, event) }
    }

    fn next_due_ms(&self) -> Option<u64> {
        earlier(self.joins.next_due_ms(), self.maps.next_due_ms())
    }

    fn expire_next(&mut self, store: &Store) -> Effects {
        // A map is due only for a moment, whereas the members of a join that is gone may take many entries.
        let effects = self.expire_map(store);
        if effects.is_empty() { self.expire_join(store) } else { effects }
    }

    fn has_rows(&self) -> bool {
        !self.joins.is_empty()
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![&self.joins, &self.members, &self.maps]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![&mut self.joins, &mut self.members, &mut self.maps]
    }

    fn rebuild(&mut self, _: &Store) {
        self.rebuild_maps();
    }

    fn usage(&self) -> Vec<Usage> {
        self.members.ledger.usage(self.members_fill()).collect()
    }

    fn check_invariants(&self, store: &Store) {
        self.check_maps(store);
        assert!(self.members.iter().all(|(key, _)| self.is_join(key.join)), "a member of no join");
        for (id, join) in self.joins.iter() {
            let state = store.state_of(*id);
            let has_job = !join.phase.is_over() && !self.maps.contains(id);
            assert_eq!(store.is_live(*id), has_job, "join {id}: {join:?}");
            let is_delayed = state == StoredState::Queued(MessageState::Delayed);
            assert!(!self.is_waiting(*id) || is_delayed, "join {id} waits, and is {state:?}");
            let mut recount = JoinLine { members: join.rule.members, ..JoinLine::default() };
            for (_, member) in self.members.range(members_from(*id, 0)) {
                recount.sent += 1;
                match store.state_of(member.id) {
                    _ if member.end == JobState::Dead => {}
                    StoredState::Queued(MessageState::Dead) => recount.dead += 1,
                    StoredState::Queued(_) => recount.unfinished += 1,
                    StoredState::InTransit(_) | StoredState::Gone => {
                        recount.done += u32::from(member.end == JobState::Done);
                    }
                }
            }
            assert!(join.phase.is_over() || join.counts == recount, "join {id}: {join:?}, recounted {recount:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::job_options::JobOptions;
    use crate::store::tests::{SLOT, with_jobs};

    const JOIN: Index = 1;
    const DONE: JobEvent = JobEvent::Left { end: JobState::Done, was_dead: false };

    /// A join whose members are the jobs 2 and 3.
    fn join_of_two(on_dead: OnDead) -> (Store, Joins) {
        let key = |index| MemberKey { join: JOIN, index };
        let member = |index| JobOptions { member: Some(key(index)), ..JobOptions::default() };
        let store = with_jobs([JobOptions::default(), member(0), member(1)]);
        let mut joins = Joins::default();
        joins.add_join(&store, JOIN, Join { members: 2, on_dead, ..Join::default() }, Some(9));
        joins.add_member(&store, key(0), 2, false);
        joins.add_member(&store, key(1), 3, false);
        (store, joins)
    }

    fn job(id: Index) -> JobRef {
        JobRef { id, slot: SLOT }
    }

    #[test]
    fn a_join_is_released_once_after_its_last_member() {
        let (store, mut joins) = join_of_two(OnDead::Fail);
        joins.on_event(&store, job(2), DONE);
        assert_eq!(joins.expire_next(&store), []);
        joins.on_event(&store, job(3), DONE);
        let released = Effect::JoinReleased { id: JOIN, ttl_ms: Some(9) };
        assert_eq!(joins.expire_next(&store), [released, Effect::EndDelay(JOIN)]);
        assert_eq!(joins.next_due_ms(), None);
    }

    #[test]
    fn a_dead_member_fails_its_join_until_both_are_redriven() {
        let (store, mut joins) = join_of_two(OnDead::Fail);
        joins.on_event(&store, job(2), JobEvent::Died { in_join: true });
        let note = "the join has failed: its member 2 in queue 'q' is dead".to_owned();
        assert_eq!(joins.expire_next(&store), [Effect::Reject { id: JOIN, note }]);
        joins.on_event(&store, job(JOIN), JobEvent::Died { in_join: true });
        assert!(!joins.is_waiting(JOIN));

        joins.on_event(&store, job(JOIN), JobEvent::Revived);
        joins.on_event(&store, job(2), JobEvent::Revived);
        assert!(joins.is_waiting(JOIN));
        assert_eq!(joins.counts(JOIN), Some(JoinLine { members: 2, sent: 2, unfinished: 2, dead: 0, done: 0 }));
    }

    #[test]
    fn a_join_that_has_left_loses_one_row_at_a_time() {
        let (store, mut joins) = join_of_two(OnDead::Wait);
        joins.on_event(&store, job(JOIN), DONE);
        for _ in 0..3 {
            assert!(joins.has_rows());
            assert_eq!(joins.expire_next(&store), []);
        }
        assert!(!joins.has_rows());
    }
}

//! Joins: a job that runs when other jobs, its members, have finished.
//!
//! The job is enqueued first, delayed without an end, so it exists exactly once and its body is in its own entry. The
//! members follow, each for a place. A sender that dies half-way can start over, because a second job for a place is a
//! duplicate. If no sender does, the join fails, and is dead like any job that needs attention.
//!
//! ```text
//!   WAITING -- all members have finished, or RunJob --> RELEASED --.
//!     |   ^                                                         +-- its job leaves the queue --> GONE
//!     v   '-- redriven, unless it lacks a member for good           |
//!   FAILED: a member is dead, cancelled or missing; the job is dead -'
//! ```
//!
//! The end of a member only makes its join due, and the next entry moves the join. So a chain of joins takes an entry
//! for each link, and no recursion.

use serde::{Deserialize, Serialize};
use trine_base::bugs::{self, Bug};
use trine_base::ids::Index;
use trine_base::ledger::{Fill, Identity, Table};
use trine_base::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::limits::{JOIN_OPEN_MS_DEFAULT, MEMBERS_LISTED_MAX};
use trine_protocol::queue::{
    DeadReason, JobState, Join, JoinLine, ListMembers, Member, MemberLine, Members, OnCancelled, OnDead, WhichJob,
};

use super::one::no_such_job;
use crate::state::State;
use crate::store::timed::Row;

/// Members of all joins of one group; one more gets `QueueFull`. A member counts until its join has left the queue.
pub const JOIN_MEMBERS_PER_GROUP_MAX: usize = 1_000_000;
/// The delay of a job that waits for its members.
pub(crate) const FOR_MEMBERS_MS: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    Waiting,
    Failed,
    Released,
    /// Only the rows of its members are left to remove.
    Gone,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JoinState {
    rule: Join,
    phase: Phase,
    pub(super) line: JoinLine,
    /// Log time of its start, its redrive, or the arrival of its last member.
    heard_ms: u64,
    /// Why it has to fail; empty if it does not.
    failure: String,
    /// The time to live that begins when it is released, from feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberState {
    id: Index,
    queue: String,
    /// `Gone` while the member is in its queue.
    end: JobState,
    identity: Identity,
}

impl Row for MemberState {
    const TABLES: &[Table] = &[Table::JoinMembers];

    fn identity(&self) -> &Identity {
        &self.identity
    }
}

impl JoinState {
    fn is_complete(&self) -> bool {
        let JoinLine { members, sent, unfinished, dead, done: _ } = self.line;
        let has_all = sent == members || (sent > 0 && bugs::has(Bug::JoinFiresBeforeAllAreSent));
        has_all && unfinished == 0 && (dead == 0 || self.rule.on_dead == OnDead::Count)
    }

    pub(super) fn waits(&self) -> bool {
        self.phase == Phase::Waiting
    }

    fn fail(&mut self, why: String) {
        if self.failure.is_empty() {
            self.failure = why;
        }
    }
}

impl Row for JoinState {
    fn due_ms(&self) -> Option<u64> {
        let open_ms = if self.rule.open_ms == 0 { JOIN_OPEN_MS_DEFAULT } else { self.rule.open_ms };
        match self.phase {
            Phase::Gone => Some(0),
            Phase::Waiting if !self.failure.is_empty() || self.is_complete() => Some(0),
            Phase::Waiting if self.line.sent < self.line.members => Some(self.heard_ms.saturating_add(open_ms.into())),
            Phase::Waiting | Phase::Failed | Phase::Released => None,
        }
    }
}

impl State {
    pub(super) fn begin_join(&mut self, id: Index, rule: Join, ttl_ms: Option<u64>) {
        let line = JoinLine { members: rule.members, ..JoinLine::default() };
        let heard_ms = self.jobs.now.log_ms;
        self.jobs
            .joins
            .insert(id, JoinState { rule, phase: Phase::Waiting, line, heard_ms, failure: String::new(), ttl_ms });
    }

    fn find_join(&self, queue: &str, id: Index) -> Result<&JoinState, Error> {
        let job = WhichJob::Id(id);
        match self.find_job(queue, &job)? {
            (_, state) if state > JobState::Dead => Err(no_such_job(queue, &job, state)),
            _ => self
                .jobs
                .joins
                .get(&id)
                .ok_or_else(|| invalid(format!("job {id} of queue '{queue}' was not sent as a join"))),
        }
    }

    /// Checks whether a join would accept a member. If the place is taken, returns the job that has it.
    pub(super) fn check_member(&self, Member { queue, id, place }: &Member) -> Result<Option<Index>, Error> {
        let members = self.find_join(queue, *id)?.line.members;
        if *place >= members {
            let why = format!("place is {place}, and join {id} has {members} places, counted from 0");
            return Err(invalid(why));
        }
        let first = self.jobs.members.get(&(*id, *place)).map(|member| member.id);
        if first.is_none() {
            self.jobs.members.ledger.check_for(self.ledger.payer(), self.members_fill(), 1)?;
        }
        Ok(first)
    }

    pub(super) fn members_fill(&self) -> Fill {
        Table::JoinMembers.at(self.jobs.members.len(), JOIN_MEMBERS_PER_GROUP_MAX)
    }

    pub(super) fn add_member(&mut self, member: &Member, id: Index, queue: &str) {
        self.jobs.members.insert(
            (member.id, member.place),
            MemberState { id, queue: queue.to_owned(), end: JobState::Gone, identity: self.ledger.identity() },
        );
        let now_ms = self.jobs.now.log_ms;
        self.jobs.joins.update(&member.id, |join| {
            join.line.sent += 1;
            join.line.unfinished += 1;
            join.heard_ms = now_ms;
        });
    }

    pub(super) fn member_died(&mut self, key: (Index, u32)) {
        let Some(MemberState { id, queue, .. }) = self.jobs.members.get(&key) else { return };
        self.jobs.joins.update(&key.0, |join| {
            join.line.unfinished -= 1;
            join.line.dead += 1;
            if join.rule.on_dead == OnDead::Fail {
                join.fail(format!("its member {id} in queue '{queue}' is dead"));
            }
        });
    }

    pub(super) fn member_revived(&mut self, key: (Index, u32)) {
        if self.jobs.members.get(&key).is_some() {
            self.jobs.joins.update(&key.0, |join| {
                join.line.dead -= 1;
                join.line.unfinished += 1;
            });
        }
    }

    pub(super) fn member_left(&mut self, key: (Index, u32), was_dead: bool, end: JobState) {
        let left = self.jobs.members.update(&key, |member| {
            member.end = if was_dead && end == JobState::Removed { JobState::Dead } else { end };
            (member.id, member.queue.clone())
        });
        let Some((id, queue)) = left else { return };
        self.jobs.joins.update(&key.0, |join| {
            *if was_dead { &mut join.line.dead } else { &mut join.line.unfinished } -= 1;
            let has_counted = was_dead && join.rule.on_dead == OnDead::Count;
            if end == JobState::Done {
                join.line.done += 1;
            } else if join.rule.on_cancelled == OnCancelled::Fail && !has_counted {
                join.fail(format!("its member {id} in queue '{queue}' was {}", end.name()));
            }
        });
    }

    pub(super) fn join_left(&mut self, id: Index) {
        self.jobs.joins.update(&id, |join| join.phase = Phase::Gone);
    }

    pub(super) fn join_died(&mut self, id: Index) {
        if self.jobs.joins.get(&id).is_some_and(JoinState::waits) {
            self.jobs.joins.update(&id, |join| join.phase = Phase::Failed);
        }
    }

    /// Lets a failed join wait again, so that a redrive of all dead messages keeps the order. Returns whether it does.
    pub(super) fn join_revived(&mut self, id: Index) -> bool {
        let has_failed = self.jobs.joins.get(&id).is_some_and(|join| join.phase == Phase::Failed);
        let now_ms = self.jobs.now.log_ms;
        if has_failed {
            self.jobs.joins.update(&id, |join| {
                (join.phase, join.heard_ms) = (Phase::Waiting, now_ms);
                join.failure.clear();
            });
        }
        has_failed
    }

    /// Whether a job is a failed join that no redrive may start, because a member that it needs has left undone.
    pub(crate) fn lacks_member(&self, id: Index) -> bool {
        let Some(join) = self.jobs.joins.get(&id).filter(|join| join.phase == Phase::Failed) else { return false };
        let JoinLine { sent, unfinished, dead, done, members: _ } = join.line;
        let has_lost = match join.rule.on_dead {
            // A dead member may leave, and only the loss of another one is a failure.
            OnDead::Count => !join.failure.is_empty(),
            OnDead::Fail | OnDead::Wait => sent > unfinished + dead + done,
        };
        has_lost && join.rule.on_cancelled == OnCancelled::Fail && !self.old_rules
    }

    /// Ends the wait of a join, if the job is one that waits.
    pub(super) fn release_join(&mut self, id: Index) {
        if self.jobs.joins.get(&id).is_some_and(JoinState::waits) {
            self.jobs.joins.update(&id, |join| join.phase = Phase::Released);
            self.start_clocks(id, self.jobs.joins.get(&id).and_then(|join| join.ttl_ms));
            self.counts.joined += 1;
        }
    }

    /// Releases a join or fails it. Of one that is gone, removes one row.
    pub(super) fn join_is_due(&mut self, id: Index) {
        let join = self.jobs.joins.get(&id).expect("a join that is due exists");
        if join.phase == Phase::Gone {
            let first = self.jobs.members.range((id, 0)..=(id, u32::MAX)).next().map(|(key, _)| *key);
            return match first {
                Some(key) => drop(self.jobs.members.remove(&key)),
                None => drop(self.jobs.joins.remove(&id)),
            };
        }
        let JoinLine { members, sent, .. } = join.line;
        let note = match join.failure.as_str() {
            "" if join.is_complete() => {
                self.release_join(id);
                return self.end_delay(id);
            }
            "" => format!("the join has failed: only {sent} of its {members} members were sent"),
            failure => format!("the join has failed: {failure}"),
        };
        self.mark_dirty(id);
        self.leave_state(self.messages[id].slot, id);
        self.bury(id, DeadReason::Rejected, note, self.jobs.now.elapsed_ms);
    }

    /// A page of the members of a join.
    ///
    /// # Errors
    /// `NoSuchJob`, `InvalidArgument`, `QueuePartitioned`.
    pub fn list_members(&self, ListMembers { queue, id, from }: &ListMembers) -> Result<Members, Error> {
        self.find_join(queue, *id)?;
        let mut lines = self.jobs.members.range((*id, *from)..=(*id, u32::MAX)).map(|((_, place), member)| {
            let state = self.live_state(member.id).unwrap_or(member.end);
            MemberLine { place: *place, queue: member.queue.clone(), id: member.id, state }
        });
        Ok(Members { members: lines.by_ref().take(MEMBERS_LISTED_MAX).collect(), more: lines.next().is_some() })
    }

    /// See [`State::check_invariants`].
    pub(super) fn check_joins(&self) {
        for (id, join) in self.jobs.joins.range(..) {
            let state = self.live_state(*id);
            assert_eq!(state.is_none(), join.phase == Phase::Gone, "join {id}: {join:?}");
            assert!(!join.waits() || state == Some(JobState::Delayed), "join {id} waits, and is {state:?}");
            let mut line = JoinLine { members: join.rule.members, ..JoinLine::default() };
            for (_, member) in self.jobs.members.range((*id, 0)..=(*id, u32::MAX)) {
                line.sent += 1;
                match self.live_state(member.id) {
                    Some(JobState::Dead) => line.dead += 1,
                    Some(_) => line.unfinished += 1,
                    None => line.done += u32::from(member.end == JobState::Done),
                }
            }
            assert!(join.phase == Phase::Gone || join.line == line, "join {id}: {join:?}, recounted {line:?}");
        }
    }
}

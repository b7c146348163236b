//! The leader's part of schedules: it reads their calendars, and proposes an entry for each one that is due.
//!
//! The leader goes by the date that the log knows (`dates`), so that a wall clock counts only once it can be relied on.
//! It sends nothing while a node of the group is short of space, which the schedules then treat as an outage.
//!
//! Identities take turns: between two firings of one that has schedules due, each other one has at most one.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_protocol::limits::SCHEDULE_LATE_MS;
use trine_protocol::queue::PutScheduleWithin;
use trine_protocol::{Error, Request};

use crate::ids::Now;
use crate::ledger::Identity;
use crate::queue::{Firing, Grants, ScheduleKey};
use crate::{level, record};

use crate::node::leader::Leadership;
use crate::node::machine::command::Command;
use crate::node::{Replica, Step};

/// Firings in the log that are not applied yet. The commands of clients get in between two such rounds.
const ROUND_MAX: usize = 128;
/// Schedules that one tick examines for a date that was set back.
const EXAMINED_MAX: usize = 1_024;
/// A leader whose own date is further from the log's than this waits until the log has it.
const DATES_APART_MS: u64 = 1_000;

/// The state of one leader.
#[derive(Debug, Default)]
pub(crate) struct Firings {
    proposed: BTreeSet<ScheduleKey>,
    /// The dates between which this leader has been able to send without a break.
    awake_ms: Option<(u64, u64)>,
    /// The last schedule that was examined since that time began; None if all were.
    examined: Option<ScheduleKey>,
    /// The identity that had the last turn.
    served: Identity,
}

impl Replica {
    /// Lets schedules send under the present grants and quotas of whoever has put them.
    pub fn set_grants(&mut self, grants: Arc<dyn Grants>) {
        self.grants = Some(grants);
    }

    /// Refuses a schedule whose fire times this node cannot tell.
    pub(super) fn check_calendar(&self, request: &Request) -> Result<(), Error> {
        let (Request::PutSchedule(put) | Request::PutScheduleWithin(PutScheduleWithin { put, .. })) = request else {
            return Ok(());
        };
        self.member.machine.queue().check_timing(put)
    }

    /// This node's date, whether or not it can be relied on.
    pub(super) fn wall_date_ms(&self, step: &Step) -> u64 {
        let raft = &self.member.raft;
        raft.date_of_elapsed_ms(step.now, raft.elapsed_time_ms(step.now) + raft.uncounted_ms(step.now))
    }

    /// The date of the log, if this node leads and may send by it.
    pub(crate) fn firing_date_ms(&self, now: Now) -> Option<u64> {
        let (raft, machine) = (&self.member.raft, &self.member.machine);
        let is_current = self.leads() && machine.applied().term == raft.term() && !raft.awaits_gap();
        let own_ms = raft.date_ahead_ms(now).filter(|_| is_current && self.roster.level() >= level::JOBS)?;
        let ahead_ms = machine.date_ahead_ms().filter(|ahead_ms| ahead_ms.abs_diff(own_ms) <= DATES_APART_MS)?;
        self.why_full().is_none().then(|| raft.elapsed_time_ms(now).saturating_add_signed(ahead_ms))
    }

    /// Whether no schedule is to be examined, or due within this time.
    pub(crate) fn schedules_rest(&self, leadership: &Leadership, now: Now, ahead_ms: u64) -> bool {
        self.firing_date_ms(now).is_none_or(|now_ms| {
            let mut due = self.member.machine.queue().due_schedules(now_ms + ahead_ms);
            leadership.firings.examined.is_none() && due.next().is_none()
        })
    }

    /// Proposes the next round of firings, if the last one is applied.
    pub(crate) fn tick_schedules(&mut self, step: &Step) {
        let Some(now_ms) = self.member.leadership.as_ref().and_then(|_| self.firing_date_ms(step.now)) else { return };
        let member = &mut self.member;
        let Some(firings) = member.leadership.as_mut().map(|leadership| &mut leadership.firings) else { return };
        let unbroken = firings.awake_ms.filter(|(_, last_ms)| last_ms.abs_diff(now_ms) <= SCHEDULE_LATE_MS);
        let since_ms = unbroken.map_or(now_ms, |(since_ms, _)| since_ms);
        firings.awake_ms = Some((since_ms, now_ms));
        if unbroken.is_none() {
            firings.examined = Some(ScheduleKey::default());
        }
        if !firings.proposed.is_empty() {
            return;
        }
        let queues = member.machine.queue();
        // Some schedules may be due at all times, so the examination has half of each round.
        let due_max = if firings.examined.is_some() { ROUND_MAX / 2 } else { ROUND_MAX };
        let mut keys = Vec::new();
        for (identity, key) in queues.schedules_in_turns(now_ms, &firings.served).take(due_max) {
            firings.served = identity.clone();
            keys.push(key);
        }
        if let Some(after) = firings.examined.take() {
            let mut last = None;
            for (key, is_ahead) in queues.schedules_ahead(after, now_ms).take(EXAMINED_MAX) {
                keys.extend((is_ahead && !keys.contains(&key)).then_some(key));
                last = Some(key);
                if keys.len() == ROUND_MAX {
                    break;
                }
            }
            firings.examined = last.cloned();
        }
        for mut firing in keys.into_iter().filter_map(|key| queues.plan_firing(key, now_ms, since_ms)) {
            if let Some(grants) = &self.grants {
                queues.authorize(&mut firing, &**grants);
            }
            let key = firing.key.clone();
            // If the log is full, a later tick tries again.
            if member.raft.propose(step.now, record::encode(&Command::Fire(Box::new(firing))).into()).is_err() {
                firings.examined.get_or_insert_default();
                return;
            }
            firings.proposed.insert(key);
        }
    }

    /// Notes that the clock has skipped this much without passing a fire time, so that it does not count as an outage.
    pub(crate) fn stay_awake(&mut self, skipped_ms: u64) {
        if let Some((_, last_ms)) = self.member.leadership.as_mut().and_then(|it| it.firings.awake_ms.as_mut()) {
            *last_ms = last_ms.saturating_add(skipped_ms);
        }
    }

    /// Goes on at once after the last firing of a round.
    pub(crate) fn fired(&mut self, step: &Step, firing: &Firing) {
        let Some(firings) = self.member.leadership.as_mut().map(|leadership| &mut leadership.firings) else { return };
        if firings.proposed.remove(&firing.key) && firings.proposed.is_empty() {
            self.tick_schedules(step);
        }
    }
}

//! The leader's part of schedules: it reads their calendars, and proposes an entry for each one that is due.
//!
//! The leader uses the wall-clock time that the log knows (`wall_clock`), so that a wall clock counts only once it can
//! be relied on. It sends nothing while a node of the group is short of space, which the schedules then treat as an
//! outage.
//!
//! Identities take turns: between two firings of one that has schedules due, each other one has at most one.

use std::collections::BTreeSet;

use trine_primitives::ids::Now;
use trine_primitives::ledger::Identity;
use trine_primitives::record;
use trine_protocol::limits::SCHEDULE_LATE_MS;
use trine_protocol::queue::PutScheduleWithin;
use trine_protocol::{Error, Request};
use trine_queue::{Firing, ScheduleKey};

use crate::group::Group;
use crate::leader::Leadership;
use crate::leader::tasks::{name_task_of_firing, names_tasks};
use crate::machine::command::Command;
use crate::step::Step;

/// Firings in the log that are not applied yet. The commands of clients get in between two such rounds.
const ROUND_MAX: usize = 128;
/// Schedules that one tick examines after the wall clock may have been set back.
const EXAMINED_MAX: usize = 1_024;
/// A leader whose wall clock differs from the log's by more than this waits until the log has its offset.
const OFFSETS_APART_MS: u64 = 1_000;

/// The state of one leader.
#[derive(Debug, Default)]
pub(super) struct Firings {
    proposed: BTreeSet<ScheduleKey>,
    /// The wall-clock times between which this leader has been able to send without a break.
    awake_ms: Option<(u64, u64)>,
    /// The last schedule that was examined since that time began; None if all were.
    examined: Option<ScheduleKey>,
    /// The identity that had the last turn.
    served: Identity,
}

impl Leadership {
    /// Whether no schedule is to be examined, or due within this time.
    pub(super) fn schedules_rest(&self, group: &Group, now: Now, ahead_ms: u64) -> bool {
        firing_time_ms(group, now).is_none_or(|now_ms| {
            let mut due = group.machine.queue().due_schedules(now_ms + ahead_ms);
            self.firings.examined.is_none() && due.next().is_none()
        })
    }

    /// Proposes the next round of firings, if the last one is applied.
    pub(crate) fn tick_schedules(&mut self, group: &mut Group, step: &Step) {
        let Some(now_ms) = firing_time_ms(group, step.now) else { return };
        let firings = &mut self.firings;
        // After a break, the clock may have been set back, so all schedules are examined again.
        let unbroken = firings.awake_ms.filter(|(_, last_ms)| last_ms.abs_diff(now_ms) <= SCHEDULE_LATE_MS);
        let since_ms = unbroken.map_or(now_ms, |(since_ms, _)| since_ms);
        firings.awake_ms = Some((since_ms, now_ms));
        if unbroken.is_none() {
            firings.examined = Some(ScheduleKey::default());
        }
        if !firings.proposed.is_empty() {
            return;
        }
        let queues = group.machine.queue();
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
                if is_ahead && !keys.contains(&key) {
                    keys.push(key);
                }
                last = Some(key);
                if keys.len() == ROUND_MAX {
                    break;
                }
            }
            firings.examined = last.cloned();
        }
        for key in keys {
            let Some(mut firing) = queues.plan_firing(key, now_ms, since_ms) else { continue };
            if let Some(permissions) = &group.permissions {
                queues.authorize(&mut firing, &**permissions);
            }
            if names_tasks(group) {
                name_task_of_firing(&mut firing);
            }
            let key = firing.key.clone();
            let command = Command::Fire(Box::new(firing));
            let proposed = group.raft.propose(step.now, record::encode(&command).into());
            // If the log is full, a later tick tries again.
            if proposed.is_err() {
                firings.examined.get_or_insert_default();
                return;
            }
            firings.proposed.insert(key);
        }
    }

    /// Notes that the clock has skipped this much without passing a fire time, so that it does not count as an outage.
    pub(crate) fn stay_awake(&mut self, skipped_ms: u64) {
        if let Some((_, last_ms)) = &mut self.firings.awake_ms {
            *last_ms = last_ms.saturating_add(skipped_ms);
        }
    }

    /// Notes that a firing is applied. After the last one of a round, starts the next round at once.
    pub(super) fn fired(&mut self, group: &mut Group, step: &Step, firing: &Firing) {
        let proposed = &mut self.firings.proposed;
        let was_proposed = proposed.remove(&firing.key);
        if was_proposed && proposed.is_empty() {
            self.tick_schedules(group, step);
        }
    }
}

/// Refuses a schedule whose fire times this node cannot tell.
pub(super) fn check_calendar(group: &Group, request: &Request) -> Result<(), Error> {
    let (Request::PutSchedule(put) | Request::PutScheduleWithin(PutScheduleWithin { put, .. })) = request else {
        return Ok(());
    };
    group.machine.queue().check_timing(put)
}

/// This node's wall-clock time, whether or not it can be relied on.
pub(super) fn wall_clock_ms(group: &Group, step: &Step) -> u64 {
    let raft = &group.raft;
    let elapsed_ms = raft.elapsed_time_ms(step.now) + raft.uncounted_ms(step.now);
    raft.elapsed_to_wall_ms(step.now, elapsed_ms)
}

/// The log's wall-clock time, if this node leads and may fire schedules by that time.
pub(super) fn firing_time_ms(group: &Group, now: Now) -> Option<u64> {
    let raft = &group.raft;
    let machine = &group.machine;
    let is_current = group.leads() && machine.applied().term == raft.term();
    // Time in which no replica ran is counted only later. A short gap merely delays the messages, but after a long one
    // the fire times in it are missed, and must not be sent one by one.
    let is_after_outage = raft.uncounted_ms(now) > SCHEDULE_LATE_MS;
    if !is_current || is_after_outage || !group.may_serve() {
        return None;
    }
    // After a start, the node's own clock needs seconds to settle, and in a quick rolling restart no leader is that
    // old. But that clock only has to confirm the log's time, which it can do at once.
    let elapsed_ms = raft.elapsed_time_ms(now);
    let log_wall_ms = elapsed_ms.saturating_add_signed(machine.wall_offset_ms()?);
    let own_wall_ms = raft.elapsed_to_wall_ms(now, elapsed_ms);
    let is_confirmed = log_wall_ms.abs_diff(own_wall_ms) <= OFFSETS_APART_MS;
    (is_confirmed && group.why_full().is_none()).then_some(log_wall_ms)
}

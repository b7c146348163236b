//! The model of schedules: which fire times get a message.
//!
//! The simulator's schedules have evenly spaced fire times, so the model needs no calendar.

use std::collections::BTreeMap;

use trine_protocol::limits::SCHEDULE_LATE_MS;
use trine_protocol::queue::{ChangeSchedule, INSTANT_HEADER, PutSchedule, ScheduleChange, Timing};
use trine_queue::{Firing, ScheduleKey};

use super::ledger::Now;
use crate::checker::Check;
use crate::workload::jobs::step_ms;

/// How far a schedule may be behind in a world without faults. A new leader first waits until it trusts its clock.
const BEHIND_MS_MAX: u64 = 4_000;

/// Fire times are wall-clock times.
#[derive(Debug, Default)]
struct Schedule {
    timing: Timing,
    paused: bool,
    /// No fire time up to this one gets a message any more.
    through_ms: u64,
    /// The latest fire time that may be the next to get a message. None if any may.
    next_ms: Option<u64>,
    /// The highest wall-clock time at which an entry was about it.
    heard_ms: u64,
    /// It may be silent, because its queue has refused it or the log had no wall-clock time.
    is_excused: bool,
}

#[derive(Debug, Default)]
pub(super) struct Schedules {
    all: BTreeMap<ScheduleKey, Schedule>,
    /// By how much the wall clock is ahead of elapsed time.
    ahead_ms: Option<i64>,
    /// The most that it was in this term. The leader may have planned an entry before it set the wall clock back.
    ahead_ms_max: Option<i64>,
    /// The log time of the last change of the leader or the wall clock.
    calm_since_ms: u64,
}

impl Schedule {
    fn restart(&mut self, wall_ms: Option<u64>) {
        self.through_ms = self.through_ms.max(wall_ms.unwrap_or(0));
        self.next_ms = None;
        (self.heard_ms, self.is_excused) = (self.heard_ms.max(self.through_ms), wall_ms.is_none());
    }
}

impl Schedules {
    pub(super) fn begin_term(&mut self, now: Now) {
        (self.ahead_ms_max, self.calm_since_ms) = (self.ahead_ms, now.log_ms);
    }

    pub(super) fn set_wall_clock(&mut self, now: Now, ahead_ms: i64) {
        self.ahead_ms = Some(ahead_ms);
        (self.ahead_ms_max, self.calm_since_ms) = (self.ahead_ms_max.max(self.ahead_ms), now.log_ms);
    }

    fn wall_ms(&self, now: Now) -> Option<u64> {
        self.ahead_ms.filter(|_| !now.by_log).map(|ahead_ms| now.elapsed_ms.saturating_add_signed(ahead_ms))
    }

    pub(super) fn put(&mut self, now: Now, put: &PutSchedule) {
        let wall_ms = self.wall_ms(now);
        let schedule = self.all.entry((put.schedule.clone(), put.queue.clone())).or_default();
        if schedule.timing != put.definition.timing {
            schedule.timing = put.definition.timing.clone();
            schedule.restart(wall_ms);
        }
    }

    pub(super) fn change(&mut self, now: Now, ChangeSchedule { queue, schedule, change }: &ChangeSchedule) {
        let (key, paused, wall_ms) =
            ((schedule.clone(), queue.clone()), *change == ScheduleChange::Pause, self.wall_ms(now));
        if *change == ScheduleChange::Remove {
            self.all.remove(&key);
        } else if let Some(schedule) = self.all.get_mut(&key).filter(|schedule| schedule.paused != paused) {
            schedule.paused = paused;
            schedule.restart(wall_ms);
        }
    }

    /// An entry of a schedule, which has `sent` its message or not. `is_held` says that the last job is unfinished.
    pub(super) fn fire(&mut self, now: Now, firing: &Firing, sent: bool, is_held: bool) -> Check {
        let name = &firing.key.0;
        let Some(schedule) = self.all.get_mut(&firing.key).filter(|schedule| !schedule.paused) else {
            return if sent { Err(format!("schedule {name} sends, and is paused or removed")) } else { Ok(()) };
        };
        let (step_ms, wall_ms) =
            (step_ms(&schedule.timing), now.elapsed_ms.saturating_add_signed(self.ahead_ms_max.unwrap_or(0)));
        let header = firing.job.iter().flat_map(|job| &job.headers).find(|header| header.name == INSTANT_HEADER);
        let fire_ms = header.and_then(|header| header.value.parse::<u64>().ok());
        if sent {
            let fire_ms = fire_ms.ok_or(format!("schedule {name} sends without a fire time"))?;
            if fire_ms <= schedule.through_ms {
                return Err(format!("schedule {name} sends for {fire_ms}, and was through {}", schedule.through_ms));
            }
            if fire_ms % step_ms != 0 || fire_ms > wall_ms {
                return Err(format!("schedule {name} of each {step_ms} ms sends for {fire_ms} at {wall_ms}"));
            }
            if let Some(next_ms) = schedule.next_ms.filter(|next_ms| *next_ms < fire_ms) {
                return Err(format!("schedule {name} sends for {fire_ms}, and has left out {next_ms}"));
            }
            (schedule.through_ms, schedule.next_ms) = (fire_ms, Some(fire_ms + step_ms));
        } else if is_held && fire_ms == schedule.next_ms {
            schedule.next_ms = fire_ms.map(|fire_ms| fire_ms + step_ms);
        }
        schedule.next_ms = schedule.next_ms.filter(|next_ms| next_ms - step_ms + SCHEDULE_LATE_MS >= wall_ms);
        schedule.heard_ms = schedule.heard_ms.max(wall_ms);
        schedule.is_excused = firing.job.is_some() && !sent && !is_held;
        Ok(())
    }

    /// In a world without faults, no schedule falls silent.
    pub(super) fn check_alive(&self, now: Now) -> Check {
        let wall_ms = self.wall_ms(now).filter(|_| now.log_ms > self.calm_since_ms + BEHIND_MS_MAX);
        let Some(wall_ms) = wall_ms else { return Ok(()) };
        let is_silent = |schedule: &Schedule| {
            !schedule.is_excused && schedule.heard_ms + step_ms(&schedule.timing) + BEHIND_MS_MAX < wall_ms
        };
        match self.all.iter().find(|(_, schedule)| !schedule.paused && is_silent(schedule)) {
            Some((key, schedule)) => Err(format!("schedule {key:?} is silent at {wall_ms}: {schedule:?}")),
            None => Ok(()),
        }
    }
}

//! What a leader does because time has passed, and whether it has anything to do before the next heartbeat.

use trine_primitives::ids::Now;
use trine_primitives::record;

use crate::group::Group;
use crate::leader::Leadership;
use crate::leader::schedules::firing_time_ms;
use crate::machine::command::Command;
use crate::step::Step;

/// Interval of the commands of a [rehearsal](crate::rehearsal).
const REHEARSE_EVERY_US: u64 = 500_000;

impl Leadership {
    /// Ends the waits for messages and locks whose time is over, and lets the machine's deadlines pass.
    pub(crate) fn tick_waits(&mut self, group: &mut Group, step: &mut Step) {
        self.tick_dequeues(group, step);
        self.tick_log_time(group, step);
        self.tick_lock_waits(group, step);
    }

    /// Proposes the entries that no client has asked for, and ends the waits for jobs. `running_us` is how long the
    /// replica has run.
    pub(crate) fn tick(&mut self, group: &mut Group, step: &mut Step, running_us: u64) {
        self.propose_table(group, step, running_us);
        self.tick_rehearsal(group, step);
        self.tick_wall_clock(group, step);
        self.tick_schedules(group, step);
        self.tick_job_waits(group, step);
    }

    /// Proposes an entry that only carries the time, if a deadline has passed.
    pub(crate) fn tick_log_time(&mut self, group: &mut Group, step: &mut Step) {
        if !group.leads() {
            return;
        }
        let raft = &group.raft;
        let is_due = group.machine.next_deadline_ms().is_some_and(|due_ms| due_ms <= raft.log_time_ms(step.now))
            || group.machine.queue.next_elapsed_ms().is_some_and(|due_ms| due_ms <= raft.elapsed_time_ms(step.now))
            || raft.has_news_of_time();
        if is_due && self.tick_index.is_none() {
            let command = record::encode(&Command::Tick);
            self.tick_index = group.raft.propose(step.now, command.into()).ok();
        }
    }

    /// Proposes a command that only the next version can read.
    fn tick_rehearsal(&mut self, group: &mut Group, step: &mut Step) {
        if !group.rehearses() || !group.leads() || step.now.mono_us < self.standby.rehearsal_us {
            return;
        }
        self.standby.rehearsal_us = step.now.mono_us + REHEARSE_EVERY_US;
        // If the log is full, the next tick tries again.
        let _ = group.raft.propose(step.now, record::encode(&Command::Rehearse).into());
    }

    /// Whether nothing is due until this instant.
    pub(crate) fn rests(&self, group: &Group, now: Now, until_us: u64) -> bool {
        let raft = &group.raft;
        let machine = &group.machine;
        let ahead_ms = (until_us - now.mono_us).div_ceil(1_000);
        let is_later = |due_ms: Option<u64>, now_ms: u64| due_ms.is_none_or(|due_ms| due_ms > now_ms + ahead_ms);
        is_later(machine.next_deadline_ms(), raft.log_time_ms(now))
            && is_later(machine.queue.next_elapsed_ms(), raft.elapsed_time_ms(now))
            && self.dequeues.rests(until_us)
            && self.job_waits.rests(until_us)
            && self.home.rests(self.leader_view(group, now), machine.memory(), until_us)
            && self.schedules_rest(group, now, ahead_ms)
    }
}

/// The time until the next deadline of a queue or a schedule.
pub(crate) fn until_due_ms(group: &Group, now: Now) -> Option<u64> {
    let raft = &group.raft;
    let queues = group.machine.queue();
    // Each deadline, with the current time of its clock.
    let deadlines = [
        queues.next_deadline_ms().zip(Some(raft.log_time_ms(now))),
        queues.next_elapsed_ms().zip(Some(raft.elapsed_time_ms(now))),
        queues.next_schedule_ms().zip(firing_time_ms(group, now)),
    ];
    deadlines.into_iter().flatten().map(|(due_ms, now_ms)| due_ms.saturating_sub(now_ms)).min()
}

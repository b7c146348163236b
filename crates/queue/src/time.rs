//! The clocks of the log, and deadlines on them. All replicas read the same times from an entry.
//!
//! | what is due | clock | why that clock |
//! | --- | --- | --- |
//! | a visibility timeout or a back-off | log time | it must not end early, whatever a wall clock does |
//! | the age limit of a queue | log time | a message stores the log time of its enqueue anyway |
//! | a delay, a time to live or a deduplication window | elapsed time | an outage of the whole cluster should count |
//! | the same, if it begins right after such an outage or a leap of the wall clock | log time | elapsed time may be about to jump |
//! | a message that is scheduled for a date | wall clock | it names a point in calendar time |

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{At, Index};

/// A moment, by the two clocks that every log entry carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Instants {
    /// Log time, which stands still while the group has no leader.
    pub log_ms: u64,
    /// Elapsed time, which includes such outages.
    pub elapsed_ms: u64,
}

impl From<At> for Instants {
    fn from(at: At) -> Self {
        Self { log_ms: at.log_ms, elapsed_ms: at.elapsed_ms }
    }
}

/// The clock that a [`Deadline`] refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Clock {
    Elapsed,
    Log,
    Wall,
}

impl Clock {
    /// In the order in which an entry handles their timers.
    pub(crate) const ALL: [Self; 3] = [Self::Elapsed, Self::Log, Self::Wall];
}

/// The time at which something is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deadline {
    pub(crate) clock: Clock,
    pub(crate) ms: u64,
}

impl Deadline {
    /// A deadline that no clock reaches, for a job that waits for other jobs.
    pub(crate) fn never(clock: Clock) -> Self {
        Self { clock, ms: u64::MAX }
    }

    pub(crate) fn is_never(self) -> bool {
        self == Self::never(self.clock)
    }
}

/// What the log has told the queue about time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Time {
    /// The times of the current entry.
    pub(crate) now: Instants,
    /// By how many milliseconds the wall clock is ahead of elapsed time. None until a leader has logged that.
    pub(crate) wall_offset_ms: Option<i64>,
    /// Whether the current entry was proposed while elapsed time might still jump, as by an outage of all replicas.
    /// False between entries.
    pub(crate) outage_is_uncounted: bool,
}

impl Time {
    /// The wall-clock time at a moment, if the log knows it.
    pub(crate) fn known_wall_ms(&self, now: Instants) -> Option<u64> {
        self.wall_offset_ms.map(|ahead_ms| now.elapsed_ms.saturating_add_signed(ahead_ms))
    }

    /// What a clock shows at a moment. Elapsed time stands in for the wall clock until the log knows that, as in a
    /// state that was just restored from a backup.
    pub(crate) fn read(&self, clock: Clock, now: Instants) -> u64 {
        match clock {
            Clock::Elapsed => now.elapsed_ms,
            Clock::Log => now.log_ms,
            Clock::Wall => self.known_wall_ms(now).unwrap_or(now.elapsed_ms),
        }
    }

    /// The clock for the delays, times to live and deduplication windows that begin with the current entry.
    pub(crate) fn duration_clock(&self) -> Clock {
        if self.outage_is_uncounted { Clock::Log } else { Clock::Elapsed }
    }

    /// The end of such a duration that begins at `now`.
    pub(crate) fn deadline_after(&self, now: Instants, duration_ms: u64) -> Deadline {
        let clock = self.duration_clock();
        Deadline { clock, ms: self.read(clock, now).saturating_add(duration_ms) }
    }
}

/// Messages that each have a deadline, in the order of their deadlines on each clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct TimerSet {
    by_clock: [BTreeSet<(u64, Index)>; Clock::ALL.len()],
}

impl TimerSet {
    pub(crate) fn count_on(&self, clock: Clock) -> usize {
        self.by_clock[clock as usize].len()
    }

    pub(crate) fn insert(&mut self, deadline: Deadline, id: Index) {
        self.by_clock[deadline.clock as usize].insert((deadline.ms, id));
    }

    pub(crate) fn remove(&mut self, deadline: Deadline, id: Index) {
        self.by_clock[deadline.clock as usize].remove(&(deadline.ms, id));
    }

    pub(crate) fn contains(&self, deadline: Deadline, id: Index) -> bool {
        self.by_clock[deadline.clock as usize].contains(&(deadline.ms, id))
    }

    pub(crate) fn len(&self) -> usize {
        self.by_clock.iter().map(BTreeSet::len).sum()
    }

    /// The earliest deadline on a clock.
    pub(crate) fn next_ms(&self, clock: Clock) -> Option<u64> {
        self.by_clock[clock as usize].first().map(|(due_ms, _)| *due_ms)
    }

    /// The message with the earliest deadline on a clock, if the clock has reached that deadline.
    pub(crate) fn first_due(&self, clock: Clock, now_ms: u64) -> Option<(Deadline, Index)> {
        let &(ms, id) = self.by_clock[clock as usize].first()?;
        (ms <= now_ms).then_some((Deadline { clock, ms }, id))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Deadline, Index)> {
        let on_clock =
            |clock: Clock| self.by_clock[clock as usize].iter().map(move |&(ms, id)| (Deadline { clock, ms }, id));
        Clock::ALL.into_iter().flat_map(on_clock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instants = Instants { log_ms: 10, elapsed_ms: 500 };

    #[test]
    fn a_duration_counts_in_log_time_while_elapsed_time_is_about_to_jump() {
        let mut time = Time::default();
        assert_eq!(time.deadline_after(NOW, 5), Deadline { clock: Clock::Elapsed, ms: 505 });
        time.outage_is_uncounted = true;
        assert_eq!(time.deadline_after(NOW, 5), Deadline { clock: Clock::Log, ms: 15 });
    }

    #[test]
    fn a_timer_is_due_by_its_own_clock_only() {
        let mut timers = TimerSet::default();
        let by_log = Deadline { clock: Clock::Log, ms: 20 };
        timers.insert(by_log, 1);
        timers.insert(Deadline::never(Clock::Elapsed), 2);
        assert_eq!(timers.first_due(Clock::Elapsed, 500), None);
        assert_eq!(timers.first_due(Clock::Log, 19), None);
        assert_eq!(timers.first_due(Clock::Log, 20), Some((by_log, 1)));
    }
}

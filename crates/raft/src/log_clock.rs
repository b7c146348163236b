//! The two times in a log: log time, by which leases and visibility timeouts expire, and elapsed time,
//! by which delays and times to live do.
//!
//! | | passes while the group has a leader | while it has none | while every replica is down |
//! | --- | --- | --- | --- |
//! | **log time**, `log_ms` | at the speed of the leader's monotonic clock | stands still: a lease may end late, and never early | stands still |
//! | **elapsed time**, `elapsed_ms` | as log time | goes on, by the next leader's monotonic clock | goes on, by what the wall clock says afterwards |
//!
//! # Log time
//!
//! The leader gives each entry the highest log time that it had seen when it was elected, plus the time that its
//! *monotonic* clock has measured since then. Log time never decreases along the log.
//!
//! A replica's *anchor* is the log time from which it counts on, with the reading of its monotonic clock at that
//! moment. A follower resets its anchor at each higher log time that it receives, instead of keeping the highest *sum*
//! of a received log time and the time measured since. Otherwise a clock that is 1 % fast would run ahead for as long
//! as its node follows, and leases would expire early once that node leads.
//!
//! On the first message from a leader of a *newer* term, a follower resets its anchor to that
//! leader's log time even if it is lower. A deposed leader may have given uncommitted entries log times ahead of where
//! its successor continued. The successor's leases count from its own log times, and would end early under a later
//! leader that still used the higher ones.
//!
//! # Elapsed time
//!
//! It begins at the wall time of a group's first entry and advances with monotonic clocks, so a wall clock that leaps
//! has no say. Time is missing only after every replica was down. So a leader that no other has told since its start
//! that nothing is missing compares it with its wall clock: if that is ahead and has run without a leap for a moment
//! ([`WallClock`]), elapsed time follows it. Until then new delays and times to live count in log time (`queue::time`),
//! because the wall clock may still leap.
//!
//! Setting a wall clock moves wall-clock time and not elapsed time, so the two diverge. The state machine knows the
//! offset between them (`node::leader::wall_clock`), and this clock learns it from there. While the log
//! lacks a leap forward, as after a pause of the leader's machine, a restart would count that leap as an outage. So new
//! delays and times to live count in log time then, too.
//!
//! # Caveats
//! - If every replica was down for less than a second, that time does not count.
//! - A replica that is elected before it has heard a leader measures the time since the last entry by its wall clock,
//!   even if another replica ran meanwhile.
//! - Before the cluster has feature level 2, the difference is unknown. A wall clock that was set forward while the
//!   group ran then counts as time in which every replica was down, once they all start again.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Now, Term};
use trine_primitives::marks::{Rare, mark};

use super::wall_clock::{SETTLES_US, WallClock};

/// The log time and the elapsed time of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EntryTimes {
    pub(super) log_ms: u64,
    pub(super) elapsed_ms: u64,
}

/// Log time and elapsed time as one node knows them.
#[derive(Clone, Debug)]
pub(super) struct LogClock {
    /// Log time at `anchor_mono_us`, in microseconds so that frequent entries do not lose fractions
    /// of a millisecond.
    anchor_log_us: u64,
    anchor_mono_us: u64,
    /// Term of the leader that the anchor comes from.
    anchor_term: Term,
    /// The highest log time seen or issued since the anchor's term began.
    highest_log_ms: u64,
    /// The times from which a leader counts elapsed time.
    elapsed_from: EntryTimes,
    wall: WallClock,
    /// Whether uncounted time may have passed: no replica is known to have run before this one started.
    lost_time: bool,
    /// When this replica first heard a leader.
    heard_us: Option<u64>,
    /// By how many milliseconds wall-clock time is ahead of elapsed time, as far as the log knows.
    wall_offset_ms: i64,
    /// Whether elapsed time has gone on by lost time that no entry shows yet.
    gap_is_news: bool,
}

/// A difference of two wall-clock times that people do not notice.
const SAME_WALL_TIME_MS: i128 = 1_000;

impl LogClock {
    /// Creates a clock that continues from the times found on disk.
    pub(super) fn new(now: Now, last: EntryTimes) -> Self {
        Self {
            anchor_log_us: last.log_ms.saturating_mul(1000),
            anchor_mono_us: now.mono_us,
            anchor_term: 0,
            highest_log_ms: last.log_ms,
            elapsed_from: last,
            wall: WallClock::new(now),
            lost_time: true,
            heard_us: None,
            wall_offset_ms: 0,
            gap_is_news: false,
        }
    }

    /// Polls the wall clock. Call it with every input.
    pub(super) fn poll(&mut self, now: Now) {
        self.wall.poll(now);
    }

    /// Relies on the wall clock from now on.
    pub(super) fn trust_wall(&mut self) {
        self.wall.trust();
    }

    /// Moves log time, elapsed time and wall-clock time forward together.
    pub(super) fn skip(&mut self, ms: u64) {
        self.anchor_log_us = self.anchor_log_us.saturating_add(ms.saturating_mul(1000));
        self.wall.skip(ms);
    }

    /// Log time at `now`.
    pub(super) fn now_ms(&self, now: Now) -> u64 {
        let elapsed_us = now.mono_us.saturating_sub(self.anchor_mono_us);
        self.highest_log_ms.max(self.anchor_log_us.saturating_add(elapsed_us) / 1000)
    }

    /// Log time at `now`, for use in an entry or message. Later results are never lower.
    pub(super) fn issue_log_ms(&mut self, now: Now) -> u64 {
        self.highest_log_ms = self.now_ms(now);
        self.highest_log_ms
    }

    /// Elapsed time at `now`. Only a leader knows it.
    pub(super) fn elapsed_ms(&self, now: Now) -> u64 {
        let EntryTimes { log_ms, elapsed_ms } = self.elapsed_from;
        elapsed_ms.saturating_add(self.now_ms(now).saturating_sub(log_ms))
    }

    /// The log time and the elapsed time for an entry created at `now`.
    pub(super) fn entry_times(&mut self, now: Now) -> EntryTimes {
        let log_ms = self.issue_log_ms(now);
        if bugs::has(Bug::LeasesByWallClock) || bugs::has(Bug::DelaysByWallClock) {
            let elapsed_ms = self.elapsed_ms(now).max(now.wall_ms);
            self.elapsed_from = EntryTimes { log_ms, elapsed_ms };
        }
        self.gap_is_news = false;
        EntryTimes { log_ms, elapsed_ms: self.elapsed_ms(now) }
    }

    /// The elapsed time at which the wall clock will show `wall_ms`, unless somebody sets the clock before then.
    pub(super) fn wall_to_elapsed_ms(&self, now: Now, wall_ms: u64) -> u64 {
        let from_now_ms = i128::from(wall_ms) - i128::from(self.wall.now_ms(now));
        u64::try_from(i128::from(self.elapsed_ms(now)) + from_now_ms).unwrap_or(if from_now_ms < 0 {
            0
        } else {
            u64::MAX
        })
    }

    /// The wall clock's reading at that elapsed time, unless it was set since. If the clock nearly agrees with the
    /// log's offset, that offset is used, so that the answer is always the same.
    pub(super) fn elapsed_to_wall_ms(&self, now: Now, elapsed_ms: u64) -> u64 {
        let counted_ms = i128::from(self.elapsed_ms(now)) + i128::from(self.uncounted_ms(now));
        let ahead_ms = i128::from(self.wall.now_ms(now)) - counted_ms;
        let known_ms = i128::from(self.wall_offset_ms);
        let ahead_ms = if (ahead_ms - known_ms).abs() < SAME_WALL_TIME_MS { known_ms } else { ahead_ms };
        let wall_ms = i128::from(elapsed_ms) + ahead_ms;
        u64::try_from(wall_ms).unwrap_or(if wall_ms < 0 { 0 } else { u64::MAX })
    }

    /// By how many milliseconds wall-clock time is ahead of elapsed time, once the wall clock can be relied on. Only a
    /// leader knows it.
    pub(super) fn wall_offset_ms(&self, now: Now) -> Option<i64> {
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let ahead_ms = signed(self.wall.now_ms(now)).saturating_sub(signed(self.elapsed_ms(now)));
        (self.wall.is_settled() && !self.lost_time).then_some(ahead_ms)
    }

    /// Notes the wall clock's offset as the log has it.
    pub(super) fn set_wall_offset(&mut self, ahead_ms: i64) {
        self.wall_offset_ms = ahead_ms;
    }

    /// As leader, counts the time in which no replica ran, as soon as the wall clock can be relied on.
    pub(super) fn count_lost_time(&mut self, now: Now) {
        if !self.lost_time || !self.wall.is_settled() {
            return;
        }
        let uncounted_ms = self.uncounted_ms(now);
        self.lost_time = false;
        // A node that was away while others led has a clock that is a little ahead of theirs, or behind.
        if u128::from(uncounted_ms) >= SAME_WALL_TIME_MS.unsigned_abs() {
            mark(Rare::LostTimeCounted);
            let elapsed_ms = self.elapsed_ms(now).saturating_add(uncounted_ms);
            self.elapsed_from = EntryTimes { log_ms: self.now_ms(now), elapsed_ms };
            self.gap_is_news = true;
        }
    }

    /// Whether time in which no replica ran may yet have to be counted.
    pub(super) fn awaits_gap(&self) -> bool {
        self.lost_time
    }

    /// The uncounted time in which no replica ran, by this leader's wall clock.
    pub(super) fn uncounted_ms(&self, now: Now) -> u64 {
        if self.lost_time { self.excess_ms(now, self.wall.now_ms(now)) } else { 0 }
    }

    /// By how much this wall-clock time is later than the log's.
    fn excess_ms(&self, now: Now, wall_ms: u64) -> u64 {
        let elapsed_ms = wall_ms.saturating_add_signed(self.wall_offset_ms.saturating_neg());
        elapsed_ms.saturating_sub(self.elapsed_ms(now))
    }

    /// Whether elapsed time may jump by time that has passed already, under this leader or after a restart.
    pub(super) fn may_jump(&self, now: Now) -> bool {
        self.lost_time || i128::from(self.excess_ms(now, self.wall.shown_ms(now))) >= SAME_WALL_TIME_MS
    }

    /// Whether an entry with this elapsed time includes all the time before this leader's term.
    pub(super) fn has_counted_outages(&self, elapsed_ms: u64) -> bool {
        !self.lost_time && elapsed_ms >= self.elapsed_from.elapsed_ms
    }

    /// Notes that the committed entries include every outage so far.
    pub(super) fn rule_out_lost_time(&mut self) {
        self.lost_time = false;
    }

    /// Whether the next entry goes on by time in which no replica ran.
    pub(super) fn gap_is_news(&self) -> bool {
        self.gap_is_news
    }

    /// Records a log time from the leader of `term`.
    pub(super) fn observe(&mut self, now: Now, term: Term, log_ms: u64) {
        // A leader before 0.5.0 does not say when it has counted the time in which no replica ran. It does so once its
        // wall clock has settled, so after hearing leaders for twice as long, this replica has nothing left to count.
        let heard_us = *self.heard_us.get_or_insert(now.mono_us);
        self.lost_time &= now.mono_us.saturating_sub(heard_us) < 2 * SETTLES_US;
        self.set_anchor(now, term, log_ms);
    }

    fn set_anchor(&mut self, now: Now, term: Term, log_ms: u64) {
        if term > self.anchor_term || log_ms > self.highest_log_ms {
            self.anchor_term = self.anchor_term.max(term);
            self.highest_log_ms = log_ms;
            self.anchor_log_us = log_ms.saturating_mul(1000);
            self.anchor_mono_us = now.mono_us;
        }
    }

    /// Continues as leader, with a log whose last entry has these times.
    pub(super) fn lead(&mut self, now: Now, term: Term, last: EntryTimes) {
        if last == EntryTimes::default() {
            self.anchor_term = term;
            self.elapsed_from = EntryTimes { log_ms: self.now_ms(now), elapsed_ms: self.wall.now_ms(now) };
            self.lost_time = false;
            return;
        }
        // Nobody could renew a lease since the last leader was heard, so that time counts only as elapsed time.
        let elapsed_ms = last.elapsed_ms.saturating_add(self.now_ms(now).saturating_sub(last.log_ms));
        let log_ms = self.highest_log_ms.max(last.log_ms);
        self.set_anchor(now, term, log_ms);
        self.elapsed_from = EntryTimes { log_ms, elapsed_ms };
        self.count_lost_time(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(mono_us: u64, wall_ms: u64) -> Now {
        Now { mono_us, wall_ms }
    }

    /// The clock of a replica that starts with this log time.
    fn starting(now: Now, log_ms: u64) -> LogClock {
        LogClock::new(now, EntryTimes { log_ms, elapsed_ms: 0 })
    }

    #[test]
    fn log_time_follows_the_monotonic_clock_from_where_it_was() {
        let mut clock = starting(at(7_000_000, 0), 500);
        assert_eq!(clock.issue_log_ms(at(7_000_000, 0)), 500);
        assert_eq!(clock.issue_log_ms(at(7_250_999, 0)), 750);
        assert_eq!(clock.issue_log_ms(at(7_251_000, 0)), 751);
    }

    #[test]
    fn many_entries_within_a_millisecond_lose_no_time() {
        let mut clock = starting(at(0, 0), 0);
        for step in 1..=10_000 {
            clock.issue_log_ms(at(step * 300, 0));
        }
        assert_eq!(clock.issue_log_ms(at(3_000_000, 0)), 3_000);
    }

    #[test]
    fn a_monotonic_clock_that_jumps_back_does_not_lower_log_time() {
        let mut clock = starting(at(1_000_000, 0), 0);
        assert_eq!(clock.issue_log_ms(at(2_000_000, 0)), 1_000);
        assert_eq!(clock.issue_log_ms(at(500_000, 0)), 1_000);
    }

    #[test]
    fn a_fast_follower_does_not_run_ahead_of_its_leader() {
        let mut clock = starting(at(0, 0), 0);
        // This clock counts two seconds for each second of the leader's clock, for ten rounds.
        for round in 1..=10 {
            clock.observe(at(round * 2_000_000, 0), 1, round * 1_000);
        }
        assert_eq!(clock.now_ms(at(20_000_000, 0)), 10_000);
        assert_eq!(clock.now_ms(at(20_100_000, 0)), 10_100);
    }

    #[test]
    fn an_older_log_time_changes_nothing() {
        let mut clock = starting(at(0, 0), 900);
        clock.observe(at(0, 0), 1, 900);
        clock.observe(at(100_000, 0), 1, 400);
        assert_eq!(clock.now_ms(at(100_000, 0)), 1_000);
    }

    #[test]
    fn a_new_leader_may_lower_log_time() {
        let mut clock = starting(at(0, 0), 900);
        clock.observe(at(100_000, 0), 2, 400);
        assert_eq!(clock.now_ms(at(150_000, 0)), 450);
        // But no new log time is below that of the last entry in this node's log.
        clock.lead(at(200_000, 0), 3, EntryTimes { log_ms: 700, elapsed_ms: 0 });
        assert_eq!(clock.issue_log_ms(at(200_000, 0)), 700);
        assert_eq!(clock.issue_log_ms(at(300_000, 0)), 800);
    }

    /// A wall clock that is ahead by so much, after so many milliseconds.
    fn hour(ms: u64, ahead_ms: u64) -> Now {
        at(ms * 1_000, 5_000_000 + ms + ahead_ms)
    }

    /// The clock of a replica that leads from `now`, with a log that ends with these times.
    fn leading(now: Now, log_ms: u64, elapsed_ms: u64) -> LogClock {
        let last = EntryTimes { log_ms, elapsed_ms };
        let mut clock = LogClock::new(now, last);
        clock.lead(now, 1, last);
        clock
    }

    #[test]
    fn elapsed_time_passes_at_the_speed_of_the_monotonic_clock() {
        let mut clock = leading(hour(0, 0), 0, 0);
        assert_eq!(clock.entry_times(hour(0, 0)), EntryTimes { log_ms: 0, elapsed_ms: 5_000_000 });
        for (ms, ahead_ms) in [(100, 0), (4_000, 3_600_000), (40_000, 3_600_000), (50_000, 0)] {
            clock.poll(hour(ms, ahead_ms));
            clock.count_lost_time(hour(ms, ahead_ms));
            assert_eq!(clock.entry_times(hour(ms, ahead_ms)), EntryTimes { log_ms: ms, elapsed_ms: 5_000_000 + ms });
        }
    }

    #[test]
    fn the_time_without_any_replica_counts_once_the_wall_clock_stands_still() {
        let mut clock = leading(hour(0, 3_600_000), 700, 4_000_000);
        for (ms, ahead_ms) in [(2_000, 3_600_000), (2_500, 0), (5_000, 0)] {
            clock.poll(hour(ms, ahead_ms));
            clock.count_lost_time(hour(ms, ahead_ms));
            assert_eq!(
                clock.entry_times(hour(ms, ahead_ms)),
                EntryTimes { log_ms: 700 + ms, elapsed_ms: 4_000_000 + ms }
            );
        }
        clock.poll(hour(5_500, 0));
        clock.count_lost_time(hour(5_500, 0));
        assert!(clock.gap_is_news());
        assert_eq!(clock.entry_times(hour(5_500, 0)), EntryTimes { log_ms: 6_200, elapsed_ms: 5_005_500 });
        assert!(!clock.gap_is_news());
    }

    #[test]
    fn the_time_without_a_leader_counts_only_as_elapsed_time() {
        let last = EntryTimes { log_ms: 700, elapsed_ms: 5_000_000 };
        let mut restarted = LogClock::new(hour(0, 0), last);
        restarted.lead(hour(18_000, 0), 2, last);
        assert_eq!(restarted.entry_times(hour(18_005, 0)), EntryTimes { log_ms: 705, elapsed_ms: 5_018_005 });

        let mut survivor = LogClock::new(hour(0, 0), last);
        survivor.observe(hour(200, 0), 1, 900);
        survivor.lead(hour(60_000, 0), 2, last);
        assert_eq!(survivor.entry_times(hour(60_005, 0)), EntryTimes { log_ms: 905, elapsed_ms: 5_060_005 });
    }

    #[test]
    fn a_clock_slightly_ahead_of_the_last_leaders_does_not_move_elapsed_time() {
        let mut clock = leading(hour(0, 900), 700, 5_000_000);
        for ms in (0..=4_000).step_by(500) {
            clock.poll(hour(ms, 900));
            clock.count_lost_time(hour(ms, 900));
        }
        assert!(!clock.awaits_gap());
        assert_eq!(clock.entry_times(hour(4_000, 900)), EntryTimes { log_ms: 4_700, elapsed_ms: 5_004_000 });
    }

    #[test]
    fn a_replica_that_has_heard_a_leader_has_lost_no_time() {
        let last = EntryTimes { log_ms: 700, elapsed_ms: 4_000_000 };
        let mut clock = LogClock::new(hour(0, 0), last);
        for ms in (1_000..=8_000).step_by(100) {
            clock.poll(hour(ms, 0));
            clock.observe(hour(ms, 0), 1, 900 + ms);
        }
        clock.lead(hour(8_000, 0), 2, last);
        assert_eq!(clock.entry_times(hour(8_000, 0)), EntryTimes { log_ms: 8_900, elapsed_ms: 4_008_200 });
    }

    #[test]
    fn elapsed_time_converts_to_and_from_wall_clock_time() {
        // The clock was an hour ahead when the group began.
        let clock = leading(hour(0, 0), 0, 8_600_000);
        assert_eq!(clock.elapsed_ms(hour(10, 0)), 8_600_010);
        assert_eq!(clock.wall_to_elapsed_ms(hour(10, 0), 5_000_110), 8_600_110);
        assert_eq!(clock.elapsed_to_wall_ms(hour(10, 0), 8_600_110), 5_000_110);
        assert_eq!(clock.wall_to_elapsed_ms(hour(10, 0), 0), 3_600_000);
        assert_eq!(clock.wall_to_elapsed_ms(hour(10, 0), u64::MAX), u64::MAX);
        assert_eq!(clock.elapsed_to_wall_ms(hour(10, 0), 0), 0);
    }

    #[test]
    fn the_wall_clock_time_of_an_event_stays_while_an_outage_is_uncounted() {
        // The log ends an hour ago.
        let clock = leading(hour(0, 0), 700, 1_400_000);
        assert_eq!(clock.uncounted_ms(hour(10, 0)), 3_600_000);
        assert_eq!(clock.elapsed_to_wall_ms(hour(10, 0), 1_300_000), 1_300_000);
        assert_eq!(clock.elapsed_to_wall_ms(hour(10, 7), 1_300_000), 1_300_000, "a clock that is corrected");
    }

    #[test]
    fn absurd_log_times_do_not_overflow() {
        let mut clock = starting(at(0, 0), 0);
        clock.observe(at(5, 0), 1, u64::MAX);
        assert_eq!(clock.issue_log_ms(at(u64::MAX, 0)), u64::MAX);
    }
}

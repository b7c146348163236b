//! Detects that a leader's messages wait in a queue on their way, because its link has become too narrow.
//!
//! Such a leader still hears its followers, and they hear it, so no election would replace it. But each answer comes later
//! than the one before, and once a round trip takes longer than the lease, the leader never has a lease again.
//!
//! The leader cannot tell its own narrow link from a network that is narrow everywhere. So only a leader whose answers
//! were prompt earlier in its term counts as congested. If its successor fares no better, the successor stays.

/// A leader has shown that it can be fast once its answers have been prompt for this long.
const PROMPT_FOR_US: u64 = 2_000_000;
/// It is congested once they have been late for this long. Followers that have stood still answer all rounds in one
/// burst, which ends with a prompt answer.
const LATE_FOR_US: u64 = 200_000;

/// What the round trips of one term have shown.
#[derive(Clone, Debug, Default)]
pub(super) struct Congestion {
    /// Whether the last answers were late, and when the first of them arrived.
    streak: Option<(bool, u64)>,
    was_prompt: bool,
    is_congested: bool,
}

impl Congestion {
    /// Records that a majority has answered a further round.
    pub(super) fn on_round_answered(&mut self, now_us: u64, is_late: bool) {
        self.streak.take_if(|(was_late, _)| *was_late != is_late);
        let (_, since_us) = *self.streak.get_or_insert((is_late, now_us));
        let streak_us = now_us - since_us;
        self.was_prompt |= !is_late && streak_us >= PROMPT_FOR_US;
        self.is_congested = self.was_prompt && is_late && streak_us >= LATE_FOR_US;
    }

    pub(super) fn is_congested(&self) -> bool {
        self.is_congested
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict after streaks of answers: whether they are late, how many there are, and the milliseconds between.
    fn is_congested_after(streaks: &[(bool, u64, u64)]) -> bool {
        let mut congestion = Congestion::default();
        let mut now_us = 0;
        for &(is_late, answers, gap_ms) in streaks {
            for _ in 0..answers {
                now_us += gap_ms * 1_000;
                congestion.on_round_answered(now_us, is_late);
            }
        }
        congestion.is_congested()
    }

    #[test]
    fn answers_that_were_prompt_and_stay_late_show_a_congestion() {
        assert!(is_congested_after(&[(false, 21, 100), (true, 3, 100)]));
        assert!(!is_congested_after(&[(false, 21, 100), (true, 3, 100), (false, 1, 100)]));
    }

    #[test]
    fn a_burst_of_late_answers_shows_none() {
        assert!(!is_congested_after(&[(false, 21, 100), (true, 10, 1)]));
    }

    #[test]
    fn a_leader_that_was_never_fast_is_not_congested() {
        assert!(!is_congested_after(&[(false, 10, 100), (true, 100, 100)]));
    }
}

//! A leader's view of one follower, and how much it may send to it.
//!
//! ```text
//!             match found                  needs entries that are gone
//!   Probe ------------------> Replicate        any state ---------> Snapshot
//!     ^                           |                                    |
//!     +---------------------------+                Replicate <---------+
//!        an append was rejected                           installed
//! ```
//!
//! - *Probe*: the point where the logs match is unknown. The leader sends one append and waits for
//!   the answer.
//! - *Replicate*: the leader sends appends without waiting, up to a limited number in flight.
//! - *Snapshot*: the leader sends one chunk at a time, and no entries.
//!
//! No timer triggers retries. A heartbeat names the entry before `next`, so the answer shows
//! whether earlier messages arrived: a rejection starts a probe, and an acknowledgement frees the
//! window. An unreachable follower therefore costs no more than its heartbeats.

use std::collections::VecDeque;

use trine_primitives::ids::Index;
use trine_primitives::marks::{Rare, mark};

use super::ack_times::AckTimes;
use super::catch_up::CatchUp;

/// How the leader sends to a follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum SendState {
    /// The point where the logs match is unknown. `waiting` means that a probe is unanswered.
    Probe { waiting: bool },
    /// Appends are sent without waiting for answers.
    Replicate,
    /// The follower needs a snapshot, until its log reaches the index `snapshot`.
    Snapshot { snapshot: Index },
}

/// The leader's view of one follower. Invariant: `matched < next`.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The last entry up to which the follower's log is known to match, durably.
    pub(super) matched: Index,
    /// The leader's round when it heard of `matched`.
    matched_in: u64,
    /// The follower lacks entries that it had confirmed: its disk is an old copy, or only claimed to
    /// sync.
    pub(super) lost: bool,
    /// The next entry to send.
    pub(super) next: Index,
    pub(super) state: SendState,
    /// The last entry of each unanswered append, in *Replicate*.
    in_flight: VecDeque<Index>,
    /// The newest round that the follower has acknowledged.
    pub(super) acknowledged_round: u64,
    /// When the follower last replied in this term.
    pub(super) heard_us: u64,
    /// The highest commit index sent to the follower.
    pub(super) commit_sent: Index,
    /// Since when there has been a newer commit index than `commit_sent`.
    pub(super) commit_pending_since_us: Option<u64>,
    /// Whether the current round has yet to be sent to the follower.
    pub(super) round_due: bool,
    pub(super) ack_times: AckTimes,
    pub(super) catch_up: CatchUp,
}

impl Progress {
    /// Creates the state for a new follower, which counts as heard from at `now_us`.
    pub(super) fn new(next: Index, now_us: u64) -> Self {
        Self {
            matched: 0,
            matched_in: 0,
            lost: false,
            next,
            state: SendState::Probe { waiting: false },
            in_flight: VecDeque::new(),
            acknowledged_round: 0,
            heard_us: now_us,
            commit_sent: 0,
            commit_pending_since_us: None,
            round_due: true,
            ack_times: AckTimes::default(),
            catch_up: CatchUp::new(),
        }
    }

    /// Whether the follower has replied recently enough to be worth working for.
    pub(super) fn is_active(&self, now_us: u64, election_us: u64) -> bool {
        self.acknowledged_round > 0 && now_us.saturating_sub(self.heard_us) <= election_us
    }

    /// The last entry for which the follower counts in a majority.
    pub(super) fn counted(&self) -> Index {
        if self.lost { 0 } else { self.matched }
    }

    /// Records that `matched` has risen in this round of the leader.
    pub(super) fn on_confirmed(&mut self, round: u64) {
        self.matched_in = round;
    }

    /// Notes a rejection which shows that the logs match at most up to `hint`. The follower saw a
    /// later round than the one in which the leader heard of `matched`, so the rejection is newer
    /// than the confirmation: entries are gone.
    pub(super) fn notice_loss(&mut self, hint: Index, round: u64) {
        self.lost |= hint < self.matched && self.was_confirmed_before(round);
    }

    /// Whether an answer to this round is newer than the one that confirmed `matched`.
    pub(super) fn was_confirmed_before(&self, round: u64) -> bool {
        round > self.matched_in
    }

    /// Whether entries may be sent now.
    pub(super) fn may_send(&self, in_flight_max: usize) -> bool {
        match self.state {
            SendState::Probe { waiting } => !waiting,
            SendState::Replicate => self.in_flight.len() < in_flight_max,
            SendState::Snapshot { .. } => false,
        }
    }

    /// Records that entries up to `last` were sent.
    pub(super) fn on_sent(&mut self, last: Index) {
        match &mut self.state {
            // Leave `next` unchanged: it marks the position that the probe is testing.
            SendState::Probe { waiting } => *waiting = true,
            SendState::Replicate => {
                self.next = last + 1;
                self.in_flight.push_back(last);
            }
            SendState::Snapshot { .. } => unreachable!("no entries are sent beside a snapshot"),
        }
    }

    /// Records that the follower's log matches up to `index`, durably. Returns whether this is new.
    pub(super) fn on_acknowledged(&mut self, index: Index) -> bool {
        let news = index > self.matched;
        self.matched = self.matched.max(index);
        let answered = self.in_flight.partition_point(|last| *last <= index);
        self.in_flight.drain(..answered);
        match &mut self.state {
            // The log matches right up to `next`, or further than was known. Answers to older
            // appends show neither.
            SendState::Probe { .. } if news || index + 1 >= self.next => self.replicate(),
            SendState::Probe { waiting } => *waiting = false,
            SendState::Replicate => self.next = self.next.max(self.matched + 1),
            SendState::Snapshot { snapshot } if index >= *snapshot => self.replicate(),
            SendState::Snapshot { .. } => self.next = self.next.max(self.matched + 1),
        }
        news
    }

    /// Records that the follower has no entry matching the one at `prev_index`. The logs can match
    /// at most up to `hint`.
    pub(super) fn on_rejected(&mut self, prev_index: Index, hint: Index) {
        // An answer to an outdated append says nothing about `next`. A follower that rejects what
        // it has acknowledged has lost entries. Do not retry at once, or the two would exchange
        // messages as fast as the network allows.
        let stale = match self.state {
            SendState::Probe { .. } => prev_index + 1 != self.next || prev_index <= self.matched,
            SendState::Replicate => prev_index <= self.matched || prev_index >= self.next,
            SendState::Snapshot { .. } => true,
        };
        if !stale {
            self.next = (hint + 1).min(prev_index).max(self.matched + 1);
            self.state = SendState::Probe { waiting: false };
            self.forget_in_flight();
        }
    }

    /// Stops sending appends after a long silence. Heartbeats continue and detect when the follower
    /// returns.
    pub(super) fn on_silence(&mut self) {
        if !matches!(self.state, SendState::Snapshot { .. }) {
            mark(Rare::FollowerUnreachable);
            // A follower that has not answered this leader yet most likely has the log up to the election. To begin
            // at the first entry would cost it a snapshot.
            if self.matched > 0 || self.state == SendState::Replicate {
                self.next = self.matched + 1;
            }
            self.state = SendState::Probe { waiting: true };
            self.forget_in_flight();
        }
    }

    /// Switches to sending a snapshot, because the follower needs compacted entries.
    pub(super) fn start_snapshot(&mut self, snapshot: Index) {
        self.state = SendState::Snapshot { snapshot };
        self.forget_in_flight();
    }

    /// Records that the follower answered a message of `round`.
    pub(super) fn on_round_acknowledged(&mut self, round: u64) -> bool {
        let news = round > self.acknowledged_round;
        self.acknowledged_round = self.acknowledged_round.max(round);
        news
    }

    fn replicate(&mut self) {
        self.state = SendState::Replicate;
        self.next = self.matched + 1;
        self.forget_in_flight();
    }

    fn forget_in_flight(&mut self) {
        self.in_flight.clear();
        self.catch_up.restart();
    }

    /// Asserts the module's invariants for a leader whose log ends at `last_index`.
    pub(super) fn check(&self, last_index: Index, in_flight_max: usize) {
        let matched = self.matched;
        let next = self.next;
        assert!(matched < next && next <= last_index + 1, "{matched} < {next} <= {last_index} + 1");
        assert!(self.in_flight.len() <= in_flight_max, "{} of {in_flight_max} in flight", self.in_flight.len());
        assert!(self.in_flight.is_empty() || self.state == SendState::Replicate, "in flight in {:?}", self.state);
        assert!(self.in_flight.back().is_none_or(|last| *last < next), "{:?} in flight, next {next}", self.in_flight);
    }
}

/// Hashes everything that distinguishes states for the model checker, which excludes times.
/// `matched_in` only records when `matched` was confirmed.
#[cfg(test)]
impl std::hash::Hash for Progress {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        let Self {
            matched,
            matched_in: _,
            lost,
            next,
            state,
            in_flight,
            acknowledged_round,
            heard_us: _,
            commit_sent,
            commit_pending_since_us: _,
            round_due,
            ack_times: _,
            catch_up: _,
        } = self;
        (matched, lost, next, state, in_flight, acknowledged_round, commit_sent, round_due).hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicating(matched: Index, next: Index) -> Progress {
        let mut progress = Progress::new(matched + 1, 0);
        assert!(matched == 0 || progress.on_acknowledged(matched));
        progress.state = SendState::Replicate;
        for last in matched + 1..next {
            progress.on_sent(last);
        }
        progress
    }

    #[test]
    fn a_probe_sends_once_and_waits() {
        let mut progress = Progress::new(8, 0);
        assert!(progress.may_send(4));
        progress.on_sent(9);
        assert!(!progress.may_send(4));
        assert_eq!(progress.next, 8);
        progress.on_acknowledged(9);
        assert_eq!((progress.matched, progress.next, progress.state), (9, 10, SendState::Replicate));
    }

    #[test]
    fn an_old_acknowledgement_does_not_end_a_probe() {
        let mut progress = replicating(5, 9);
        progress.on_rejected(8, 7);
        progress.on_sent(8);
        progress.on_acknowledged(5);
        assert_eq!((progress.next, progress.state), (8, SendState::Probe { waiting: false }));
    }

    #[test]
    fn the_window_fills_and_is_freed_by_the_newest_acknowledgement() {
        let mut progress = replicating(3, 7);
        assert!(!progress.may_send(3));
        progress.on_acknowledged(5);
        assert!(progress.may_send(3));
        assert_eq!(progress.in_flight, [6]);
        progress.on_acknowledged(4);
        assert_eq!((progress.matched, progress.in_flight.len()), (5, 1), "an older answer takes nothing back");
    }

    #[test]
    fn rejections() {
        // (state, matched, next), (rejected prev, hint), expected next. An unchanged `next` means
        // that the answer was outdated.
        let probe = SendState::Probe { waiting: true };
        let table = [
            (probe.clone(), 0, 10, (9, 4), 5),
            (probe.clone(), 0, 10, (9, 9), 9),
            (probe.clone(), 0, 10, (8, 4), 10),
            (probe.clone(), 6, 10, (9, 2), 7),
            (probe.clone(), 9, 10, (9, 2), 10),
            (SendState::Replicate, 3, 10, (9, 5), 6),
            (SendState::Replicate, 3, 10, (3, 1), 10),
            (SendState::Replicate, 3, 10, (10, 5), 10),
        ];
        for (state, matched, next, (prev_index, hint), expected) in table {
            let mut progress = Progress { matched, state: state.clone(), ..Progress::new(next, 0) };
            progress.on_rejected(prev_index, hint);
            assert_eq!(progress.next, expected, "{state:?} {matched}..{next}: rejected {prev_index}, hint {hint}");
        }
    }

    #[test]
    fn a_follower_that_rejects_acknowledged_entries_is_not_probed_again_at_once() {
        let mut progress = replicating(9, 10);
        progress.on_silence();
        progress.on_rejected(9, 2);
        assert_eq!((progress.next, progress.state), (10, SendState::Probe { waiting: true }));
    }

    #[test]
    fn a_rejection_shows_a_loss_if_it_is_newer_than_the_confirmation() {
        // (hint, round of the rejection), whether entries are lost.
        for (hint, round, lost) in [(2, 4, false), (9, 5, false), (8, 5, true), (2, 9, true)] {
            let mut progress = replicating(9, 10);
            progress.on_confirmed(4);
            progress.notice_loss(hint, round);
            assert_eq!(progress.lost, lost, "hint {hint}, round {round}");
            assert_eq!(progress.counted(), if lost { 0 } else { 9 });
        }
    }

    #[test]
    fn sending_a_snapshot_ends_when_the_log_reaches_it() {
        let mut progress = Progress::new(1, 0);
        progress.start_snapshot(50);
        progress.on_acknowledged(49);
        assert!(matches!(progress.state, SendState::Snapshot { .. }));
        progress.on_acknowledged(50);
        assert_eq!((progress.next, progress.state), (51, SendState::Replicate));
    }
}

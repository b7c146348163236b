//! Lends the log to the thread that submits the writes, while the disk is fast and the load is light.
//!
//! Handing a round to the log's thread and back takes two wake-ups, which cost about as much as the sync of a local SSD.
//! So during a *loan* the submitting thread writes the rounds itself, and the log's thread only watches it.
//!
//! ```text
//!   borrower       tasks | round | tasks | round ... hangs .................. | tasks
//!   log's thread   lends, looks every 10 ms ........... | runs the tasks ..... | writes the rounds again
//! ```
//!
//! A loan ends after 100 ms, so that the log's thread can tidy the log. It ends sooner if the writes pause or are large,
//! if the disk turns slow, or if the borrower has urgent work.
//!
//! A *round* is the writes that share one sync. The *borrower* is the submitting thread.
//!
//! # Invariants
//! - A disk that hangs holds up the borrower's tasks for at most [`WATCH_EVERY`] and twice [`OVERDUE`].
//! - Only one thread writes at a time: [`Loans::lend`] returns only after the borrower's last round.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use trine_primitives::ids::GroupId;

/// How often the log's thread looks at the borrower.
const WATCH_EVERY: Duration = Duration::from_millis(10);
/// A loan lasts for at most so many looks.
const WATCHES_MAX: usize = 10;
/// A borrower's round that takes this long ends the loan.
const OVERDUE: Duration = Duration::from_millis(2);
/// The longest sync of a fast disk. Beside a longer one, the hand-off hardly counts.
pub(super) const FAST_ROUND_US: u64 = 1_000;
/// The largest round that suits a borrower. With more clients, it gains more by working for them during the sync.
const SMALL_ROUND_RECORDS: usize = 3;
const SMALL_ROUND_BYTES: usize = 16 * 1024;
/// The log is lent from this [`Suitability`] on. The maximum lets a loan outlast a few slow rounds.
const SCORE_MIN: u32 = 8;
const SCORE_MAX: u32 = 32;

/// The thread that borrows the log, as the log's thread sees it.
pub trait Borrower: Send + Sync {
    /// Whether it has recently had work that should not wait for a sync.
    fn had_urgent_work(&self) -> bool;

    /// Runs its tasks on the calling thread until `back` completes.
    fn stand_in(&self, back: Pin<Box<dyn Future<Output = ()>>>);
}

/// A log that either thread can write.
pub(super) trait SharedLog: Send + Sync {
    /// Writes the next round. None if no write is ready, or the log has failed.
    fn write_next(&self) -> Option<Round>;
    /// Calls `completed` for the groups of a round.
    fn report(&self, round: &Round);
}

/// A round that is on the disk.
pub(super) struct Round {
    /// The highest sequence of each group.
    pub(super) highest: BTreeMap<GroupId, u64>,
    /// Its entries, and its records of the cache's journal.
    pub(super) records: usize,
    pub(super) bytes: usize,
    pub(super) began_us: u64,
    pub(super) ended_us: u64,
    /// Writes have stayed behind, or arrived meanwhile.
    pub(super) has_more: bool,
}

/// A round that the borrower has written, and has yet to report.
#[must_use]
pub struct Written(Arc<dyn SharedLog>, Round);

impl Written {
    /// Reports the writes as durable. Within the runtime, that wakes their tasks without a system call.
    pub fn report(self) {
        self.0.report(&self.1);
    }
}

/// Rises with each round that is fast and small, and falls with the others.
#[derive(Default)]
struct Suitability {
    score: u32,
    last_round_us: u64,
}

impl Suitability {
    fn note(&mut self, round: &Round) {
        // Rare writes would pay more for the watch than they save, and one very slow sync is enough of a warning.
        let is_frequent = Duration::from_micros(round.ended_us.saturating_sub(self.last_round_us)) < WATCH_EVERY;
        let is_fast = round.ended_us.saturating_sub(round.began_us) <= FAST_ROUND_US;
        let is_small = round.records <= SMALL_ROUND_RECORDS && round.bytes <= SMALL_ROUND_BYTES;
        self.last_round_us = round.ended_us;
        // A write that arrives during a round shows that the tasks have work to do during a sync.
        self.score = if !is_frequent || round.has_more {
            0
        } else if is_fast && is_small {
            (self.score + 1).min(SCORE_MAX)
        } else {
            self.score.saturating_sub(2)
        };
    }

    fn allows_loan(&self) -> bool {
        self.score >= SCORE_MIN
    }
}

#[derive(Default)]
struct State {
    /// The log, while it is lent.
    log: Option<Arc<dyn SharedLog>>,
    /// When the borrower began the round that it is writing.
    writing_since_us: Option<u64>,
    /// Dropped after that round, which ends [`Borrower::stand_in`].
    on_return: Option<oneshot::Sender<()>>,
    suitability: Suitability,
}

/// The meeting point of the log's thread and its borrower.
pub struct Loans {
    borrower: Box<dyn Borrower>,
    micros: fn() -> u64,
    state: Mutex<State>,
    returned: Condvar,
    submitted: Notify,
}

impl std::fmt::Debug for Loans {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loans").finish_non_exhaustive()
    }
}

impl Loans {
    /// `micros` reads the same clock as that of the log's writer.
    pub fn new(borrower: impl Borrower + 'static, micros: fn() -> u64) -> Arc<Self> {
        Arc::new(Self {
            borrower: Box::new(borrower),
            micros,
            state: Mutex::default(),
            returned: Condvar::new(),
            submitted: Notify::new(),
        })
    }

    /// Waits until the borrower should call [`Loans::write`].
    pub async fn wanted(&self) {
        self.submitted.notified().await;
    }

    /// Writes a round if the log is lent. This blocks, so call it outside the runtime, which must be free for the log's
    /// thread to take over.
    pub fn write(&self) -> Option<Written> {
        let log = {
            let mut state = self.lock();
            let log = state.log.clone()?;
            state.writing_since_us = Some((self.micros)());
            log
        };
        let round = log.write_next();
        let mut state = self.lock();
        state.writing_since_us = None;
        state.on_return = None;
        if let Some(round) = &round {
            state.suitability.note(round);
            if !state.suitability.allows_loan() {
                state.log = None;
            }
        }
        if state.log.is_none() {
            self.returned.notify_one();
        }
        Some(Written(log, round?))
    }

    /// Calls the borrower for a new write, if it has the log.
    pub(super) fn note_submitted(&self) {
        if self.lock().log.is_some() {
            self.submitted.notify_one();
        }
    }

    /// Notes a round of the log's own thread, and returns whether a loan should follow.
    pub(super) fn is_due_after(&self, round: &Round) -> bool {
        let suitability = &mut self.lock().suitability;
        suitability.note(round);
        if self.borrower.had_urgent_work() {
            suitability.score = 0;
        }
        suitability.allows_loan()
    }

    /// Lends the log, and watches the borrower until the loan has ended.
    pub(super) fn lend(&self, log: Arc<dyn SharedLog>) {
        let mut state = self.lock();
        state.log = Some(log);
        // For the writes that have arrived since the last round.
        self.submitted.notify_one();
        for _ in 0..WATCHES_MAX {
            let last_round_us = state.suitability.last_round_us;
            state = self.wait_while(state, WATCH_EVERY, |state| state.log.is_some());
            let writing_us = state.writing_since_us.map_or(0, |since_us| (self.micros)().saturating_sub(since_us));
            let has_paused = state.suitability.last_round_us == last_round_us;
            if self.borrower.had_urgent_work() {
                state.suitability.score = 0;
                break;
            }
            if state.log.is_none() || has_paused || Duration::from_micros(writing_us) >= OVERDUE {
                break;
            }
        }
        state.log = None;
        state = self.wait_while(state, OVERDUE, |state| state.writing_since_us.is_some());
        if state.writing_since_us.is_some() {
            let (on_return, back) = oneshot::channel();
            state.on_return = Some(on_return);
            drop(state);
            self.borrower.stand_in(Box::pin(async {
                let _ = back.await;
            }));
        }
    }

    fn wait_while<'a>(
        &self,
        state: MutexGuard<'a, State>,
        at_most: Duration,
        condition: fn(&mut State) -> bool,
    ) -> MutexGuard<'a, State> {
        self.returned.wait_timeout_while(state, at_most, condition).unwrap_or_else(PoisonError::into_inner).0
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;

    use super::*;

    fn round(began_us: u64, took_us: u64, bytes: usize) -> Round {
        Round {
            highest: Default::default(),
            records: 1,
            bytes,
            began_us,
            ended_us: began_us + took_us,
            has_more: false,
        }
    }

    struct Tasks {
        is_urgent: bool,
        stood_in: mpsc::Sender<()>,
    }

    impl Borrower for Tasks {
        fn had_urgent_work(&self) -> bool {
            self.is_urgent
        }

        fn stand_in(&self, back: Pin<Box<dyn Future<Output = ()>>>) {
            self.stood_in.send(()).unwrap();
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(back);
        }
    }

    #[test]
    fn only_frequent_fast_and_small_rounds_lead_to_a_loan() {
        let lends = |every_us: u64, took_us, bytes, is_urgent| {
            let loans = Loans::new(Tasks { is_urgent, stood_in: mpsc::channel().0 }, || 0);
            (1..100_u64).any(|number| loans.is_due_after(&round(number * every_us, took_us, bytes)))
        };
        assert!(lends(3_000, 200, 100, false));
        assert!(!lends(50_000, 200, 100, false));
        assert!(!lends(3_000, 2_000, 100, false));
        assert!(!lends(3_000, 200, 1 << 20, false));
        assert!(!lends(3_000, 200, 100, true));
    }

    #[test]
    fn writes_that_overlap_keep_the_log_with_its_thread() {
        let loans = Loans::new(Tasks { is_urgent: false, stood_in: mpsc::channel().0 }, || 0);
        for number in 1..100 {
            assert!(!loans.is_due_after(&Round { has_more: number % 5 == 0, ..round(number * 1_000, 200, 100) }));
        }
    }

    /// A log whose round lasts until another thread runs the tasks.
    struct Hanging {
        stood_in: Mutex<mpsc::Receiver<()>>,
        is_writing: AtomicBool,
    }

    impl SharedLog for Hanging {
        fn write_next(&self) -> Option<Round> {
            self.is_writing.store(true, Ordering::SeqCst);
            self.stood_in.lock().unwrap().recv().unwrap();
            self.is_writing.store(false, Ordering::SeqCst);
            Some(round(0, 1, 0))
        }

        fn report(&self, _: &Round) {}
    }

    #[tokio::test]
    async fn the_tasks_go_on_while_a_round_hangs_and_the_loan_ends_after_it() {
        let (stood_in, heard) = mpsc::channel();
        let loans = Loans::new(Tasks { is_urgent: false, stood_in }, || 0);
        let log = Arc::new(Hanging { stood_in: Mutex::new(heard), is_writing: AtomicBool::new(false) });
        // On a busy machine, a loan may be over before the borrower runs.
        let mut has_written = false;
        while !has_written {
            let (lender, log) = (Arc::clone(&loans), Arc::clone(&log));
            let thread = std::thread::spawn(move || {
                lender.lend(log.clone());
                assert!(!log.is_writing.load(Ordering::SeqCst));
            });
            loans.wanted().await;
            has_written = loans.write().is_some();
            thread.join().unwrap();
        }
        assert!(loans.write().is_none());
    }
}

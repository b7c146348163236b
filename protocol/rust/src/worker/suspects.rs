//! Keeps a job that may have crashed a worker apart from the jobs that another crash would harm most.
//!
//! A node does that within each queue or partition. This module adds what a node cannot see: the other queues and
//! partitions of the process, and the limits of its tasks. Suspects run in rounds, during which no last attempt starts.
//! The jobs that a round has held back get a turn before the next one. `protocol/conformance/README.md` has the rules,
//! which are the same in Go and TypeScript.
//!
//! A job is a *suspect* if its last two deliveries have timed out, or the last one has and only one attempt is left.
//! Its node *clears* it once it has run for long enough. A *last attempt* is a job that one more crash would make dead.
//! To *hold it back* is to decline it, which uses no attempt. During a *turn*, the next suspects wait for such jobs.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};
use trine_protocol::client::Client;
use trine_protocol::operations;
use trine_protocol::queue::{QueueReceipt, Suspicion};

use crate::clock;

/// A job that may crash the process waits this long, so that the declines of its neighbours reach the cluster first.
const PAUSE: Duration = Duration::from_millis(250);
/// Bounds a suspect's wait for the last attempts, one of which may run for hours.
const LAST_ATTEMPTS_WAIT: Duration = Duration::from_secs(30);
/// During a round, the slots of declined last attempts stay empty for so long.
const SLOT_REST: Duration = Duration::from_secs(10);
/// Then they decline one job after another for so long, to reach the jobs behind those, and rest again.
const SLOT_PASS: Duration = Duration::from_secs(2);
/// Bounds the time that last attempts get in return for their wait.
const TURN_MAX: Duration = Duration::from_secs(30);
/// What a turn allows for the delivery of a job that has returned.
const FETCH_TIME: Duration = Duration::from_secs(1);
/// How often a running suspect asks whether its node has cleared it.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a suspect that waits for a turn looks again. Such waits follow only a crash, so polling will do.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Shared by all workers, because a crash ends them all.
static PROCESS: LazyLock<Mutex<Process>> = LazyLock::new(Mutex::default);

fn process() -> MutexGuard<'static, Process> {
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether the process holds last attempts back now. Its requests for jobs say so, and then a crash costs those that are on
/// their way no attempt.
pub(super) fn is_in_round() -> bool {
    process().round.is_some()
}

#[derive(Default)]
struct Process {
    admitted: BTreeMap<u64, TimedOutJob>,
    last_key: u64,
    /// Has a token for each last attempt, except those in `admitted`. Each stays until the node has its report, even
    /// if that is a decline, because a crash before then would still kill it.
    last_attempts: TaskTracker,
    /// Has a token for each of them that has started in a turn. No suspect starts beside those.
    started_in_turn: TaskTracker,
    /// Doubles with each wait that ends in a decline, or a stream of long jobs would starve the suspects.
    longer_wait: Duration,
    round: Option<Round>,
    /// Until then, the next suspects wait for the jobs that were held back.
    turn_end: Option<Instant>,
    /// Makes it likely that the crashes came from outside.
    has_survived_suspect: bool,
}

/// Lasts for as long as the process has admitted any suspect.
#[derive(Default)]
struct Round {
    suspects: usize,
    /// Whether one of them has ended its wait for the last attempts.
    has_waited: bool,
    /// When the round first held back a last attempt.
    held_back_since: Option<Instant>,
    /// When a suspect has last entered or started, because a crash is likeliest soon after that.
    rests_begin: Option<Instant>,
    over: CancellationToken,
}

/// A job whose previous delivery has timed out.
struct TimedOutJob {
    /// Its queue or partition.
    source: String,
    is_last: bool,
    /// Ends when the node clears the job.
    is_suspect: bool,
}

/// What one delivery has entered in the state of the process. Drop it once the node has the report.
#[derive(Default)]
pub(super) struct Admission {
    last_attempt: Option<TaskTrackerToken>,
    started_in_turn: Option<TaskTrackerToken>,
    /// Its key in [`Process::admitted`].
    key: Option<u64>,
    /// Set while it runs as a suspect, and ends [`watch_suspect`].
    watch: Option<CancellationToken>,
    /// Timed-out last attempts get no turn after a conflict: they run one by one in any order, and the process would
    /// stand idle between them.
    gets_turn: bool,
    /// The job's request was made during a round. The node relies on its not starting as a last attempt, even if that round
    /// is over.
    is_asked_in_round: bool,
    /// The end of the round that has kept this last attempt from starting.
    pub(super) held_back_until: Option<CancellationToken>,
}

impl Admission {
    pub(super) fn new(is_asked_in_round: bool) -> Self {
        let mut admission = Self::default();
        admission.is_asked_in_round = is_asked_in_round;
        admission
    }

    /// Returns true when the job may start, or false if it has to be declined.
    pub(super) async fn admit(
        &mut self,
        client: &Client,
        delivery: &QueueReceipt,
        attempt: u32,
        is_last: bool,
    ) -> bool {
        // This comes before any request. Otherwise a suspect could find no last attempt meanwhile, start, and crash the
        // process while this job is in flight.
        self.last_attempt = is_last.then(|| process().last_attempts.token());
        let suspicion = match attempt {
            ..2 => Suspicion::None,
            // Without an answer the job runs as any other, or an outage would hold it up.
            2.. => operations::suspicion(client, delivery).await.unwrap_or(Suspicion::None),
        };
        if suspicion == Suspicion::None {
            return !is_last || self.admit_last_attempt();
        }
        let is_suspect = is_last || suspicion == Suspicion::Suspect;
        let job = TimedOutJob { source: delivery.queue.clone(), is_last, is_suspect };
        // Boxed, because every job would otherwise carry the room for its timers.
        Box::pin(self.admit_timed_out(client, delivery, job)).await
    }

    fn admit_last_attempt(&mut self) -> bool {
        let mut process = process();
        let Some(round) = &mut process.round else {
            if self.is_asked_in_round {
                self.gets_turn = true;
                return false;
            }
            self.started_in_turn = process.is_turn(FETCH_TIME).then(|| process.started_in_turn.token());
            return true;
        };
        round.held_back_since.get_or_insert_with(clock::now);
        self.held_back_until = Some(round.over.clone());
        self.gets_turn = true;
        false
    }

    async fn admit_timed_out(&mut self, client: &Client, delivery: &QueueReceipt, job: TimedOutJob) -> bool {
        let (arrived, is_suspect) = (clock::now(), job.is_suspect);
        let key = loop {
            {
                // One lock covers the check and the entry, so exactly one passes of two jobs that arrive together.
                let mut process = process();
                if process.has_conflict(&job) {
                    self.gets_turn = !job.is_last;
                    return false;
                }
                if !is_suspect || !process.must_wait_for_held_back(&job) {
                    break process.enter(job);
                }
            }
            sleep(CHECK_INTERVAL).await;
        };
        self.key = Some(key);
        // Otherwise the job would wait for itself.
        self.last_attempt = None;
        sleep(PAUSE).await;
        if is_suspect {
            if !await_last_attempts().await {
                self.gets_turn = true;
                return false;
            }
            let watching = watch_suspect(client.clone(), delivery.clone(), key, clock::now() - arrived);
            tokio::spawn(self.watch.insert(CancellationToken::new()).clone().run_until_cancelled_owned(watching));
        }
        true
    }

    /// Takes a job out before its report is sent. The report lets the node deliver the next suspect, which may arrive
    /// before the answer does, and would be declined for a conflict with a job that has ended.
    pub(super) fn begin_report(&mut self) {
        let Some(key) = self.key.take() else { return };
        let mut process = process();
        process.leave_round(key);
        if process.admitted.remove(&key).is_some_and(|job| job.is_last) {
            self.last_attempt = Some(process.last_attempts.token());
        }
        if let Some(watch) = self.watch.take() {
            watch.cancel();
            process.has_survived_suspect = true;
        }
    }

    /// Makes the next suspects wait for this job, which is declined.
    pub(super) fn expect_back(&self, delay: Duration) {
        if self.gets_turn {
            process().extend_turn(delay);
        }
    }
}

impl Drop for Admission {
    /// A worker that gives up its drain drops its jobs, while other workers of the process go on.
    fn drop(&mut self) {
        self.begin_report();
    }
}

/// Lets the jobs end that a crash would kill, and returns whether the suspect starts.
async fn await_last_attempts() -> bool {
    let running = process().last_attempts.clone();
    let limit = process().longer_wait.max(LAST_ATTEMPTS_WAIT);
    // Only a closed tracker reports that it is empty. It still hands out tokens.
    running.close();
    let have_ended = timeout(limit, running.wait()).await.is_ok();
    let mut process = process();
    if let Some(round) = &mut process.round {
        round.has_waited = true;
    }
    if !have_ended {
        if !process.started_in_turn.is_empty() {
            process.longer_wait = limit * 2;
            return false;
        }
        // Otherwise one long job would hold up every later suspect too.
        process.last_attempts = TaskTracker::new();
    }
    process.longer_wait = Duration::ZERO;
    if let Some(round) = &mut process.round {
        round.rests_begin = Some(clock::now());
    }
    true
}

/// Takes a job out of its round once the node has cleared it, or one that hangs would never end the round.
async fn watch_suspect(client: Client, delivery: QueueReceipt, key: u64, waited: Duration) {
    sleep(ASK_INTERVAL).await;
    while !matches!(operations::suspicion(&client, &delivery).await, Ok(Suspicion::None)) {
        sleep(ASK_INTERVAL).await;
    }
    // The node has counted the wait before the start as running time.
    sleep(waited).await;
    process().leave_round(key);
}

/// Completes at the end of a round, or when its slots stop resting.
pub(super) async fn rest_slot(round_over: CancellationToken) {
    while !round_over.is_cancelled() && process().are_slots_resting() {
        sleep(CHECK_INTERVAL).await;
    }
}

impl Process {
    fn has_conflict(&self, job: &TimedOutJob) -> bool {
        self.admitted.values().any(|other| {
            let are_suspects_of_two_sources = job.is_suspect && other.is_suspect && job.source != other.source;
            job.is_last || other.is_last || (are_suspects_of_two_sources && !self.has_survived_suspect)
        })
    }

    /// Whether a suspect has to wait for jobs that were held back.
    fn must_wait_for_held_back(&self, job: &TimedOutJob) -> bool {
        if let Some(round) = &self.round {
            // If suspects kept joining this round, the jobs that it holds back would never get their turn.
            return round.has_waited && round.held_back_since.is_some();
        }
        // Other suspects go first, because a last attempt would hold them back again.
        self.is_turn(if job.is_last { PAUSE } else { Duration::ZERO })
    }

    fn are_slots_resting(&self) -> bool {
        let Some(begin) = self.round.as_ref().and_then(|round| round.rests_begin) else { return false };
        (clock::now() - begin).as_millis() % (SLOT_REST + SLOT_PASS).as_millis() < SLOT_REST.as_millis()
    }

    fn is_turn(&self, margin: Duration) -> bool {
        self.turn_end.is_some_and(|end| clock::now() < end + margin)
    }

    fn enter(&mut self, job: TimedOutJob) -> u64 {
        if job.is_suspect {
            let round = self.round.get_or_insert_default();
            round.suspects += 1;
            round.rests_begin = Some(clock::now());
        }
        self.last_key += 1;
        self.admitted.insert(self.last_key, job);
        self.last_key
    }

    fn leave_round(&mut self, key: u64) {
        let suspect = self.admitted.get_mut(&key).filter(|job| job.is_suspect);
        let (Some(job), Some(round)) = (suspect, &mut self.round) else { return };
        job.is_suspect = false;
        round.suspects -= 1;
        if round.suspects > 0 {
            return;
        }
        round.over.cancel();
        if let Some(since) = round.held_back_since {
            // A backlog may have grown behind the declined jobs, so they get as much time as they have lost.
            self.extend_turn(TURN_MAX.min(clock::now() - since));
        }
        self.round = None;
    }

    fn extend_turn(&mut self, length: Duration) {
        self.turn_end = self.turn_end.max(Some(clock::now() + length + FETCH_TIME));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_last_attempt() -> Admission {
        let mut admission = Admission::default();
        admission.last_attempt = Some(process().last_attempts.token());
        assert!(admission.admit_last_attempt());
        admission
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_last_attempt_holds_up_only_one_suspect_unless_it_has_started_in_a_turn() {
        process().extend_turn(Duration::ZERO);
        let in_turn = start_last_attempt();
        for factor in [1, 2, 4] {
            let began = clock::now();
            assert!(!await_last_attempts().await);
            assert_eq!(clock::now() - began, LAST_ATTEMPTS_WAIT * factor);
        }
        drop(in_turn);
        assert!(await_last_attempts().await);

        let _endless = start_last_attempt();
        let began = clock::now();
        for _suspect in 0..3 {
            assert!(await_last_attempts().await);
            assert_eq!(clock::now() - began, LAST_ATTEMPTS_WAIT);
        }
    }

    #[test]
    fn a_last_attempt_that_was_asked_for_in_a_round_does_not_start_after_it() {
        assert!(!Admission::new(true).admit_last_attempt());
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_is_as_long_as_the_wait_before_it_up_to_a_limit() {
        let suspect = || TimedOutJob { source: "exports".into(), is_last: false, is_suspect: true };
        for (waited, turn) in [(TURN_MAX / 3, TURN_MAX / 3), (TURN_MAX * 3, TURN_MAX)] {
            let mut process = Process::default();
            let key = process.enter(suspect());
            process.round.as_mut().unwrap().held_back_since = Some(clock::now());
            sleep(waited).await;
            process.leave_round(key);
            sleep(turn).await;
            assert!(process.must_wait_for_held_back(&suspect()));
            sleep(FETCH_TIME).await;
            assert!(!process.must_wait_for_held_back(&suspect()));
        }
    }
}

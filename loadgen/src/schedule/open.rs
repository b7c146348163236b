//! The open loop: rounds begin on a timetable, as users arrive whether or not others have been served.
//!
//! ```text
//!   timer thread: sleeps until round n is due, then adds a permit
//!                            |
//!                      [ permits ]      permits that nobody has taken are the backlog
//!                            |
//!   free worker: takes a permit and the next number n, makes the round, counts its latency from when n was due
//! ```
//!
//! The timer is a thread because tokio's timers are exact to a millisecond only, and many rounds take less.
//!
//! Rounds are taken in the order in which they are due, so the backlog is first in, first out. It has no bound and
//! costs no memory, because a permit is only a count; the number of workers bounds the requests in flight. Rounds that
//! no worker could take until [`GRACE`] after the end never begin. [`Lateness`] counts them, but no percentile contains
//! them: if there are any, the percentiles flatter the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand_distr::{Distribution, Exp1};
use rand_xoshiro::Xoshiro256PlusPlus;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::Window;
use crate::clock;
use crate::measurements::Measurements;
use crate::plan::Arrivals;
use crate::workload::{Worker, Workload};

/// Random intervals that are drawn for Poisson arrivals before they repeat: more than a short run needs.
const INTERVALS: usize = 1 << 16;
/// Highest rate in rounds per second. Above it the timer thread itself would be the load.
pub(crate) const RATE_MAX: f64 = 1_000_000.0;
/// A round that begins this long after it was due counts as late. The timers of an idle machine are more exact than
/// this.
const LATE: Duration = Duration::from_millis(2);
/// How long workers may go on with the backlog after the end. Without a limit, an overloaded run would not end.
const GRACE: Duration = Duration::from_secs(1);
/// Time between two checks of whether the backlog is empty.
const BACKLOG_CHECK_EVERY: Duration = Duration::from_millis(1);
/// Time between two checks of whether the run was interrupted.
const INTERRUPT_CHECK_EVERY: Duration = Duration::from_millis(100);

/// How well the timetable was kept, warm-up included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lateness {
    /// Rounds that were due.
    pub(crate) due: u64,
    /// Rounds that began late, because all workers were busy or the generator lacked CPU time.
    pub(crate) late: u64,
    /// Rounds that were due and never began.
    pub(crate) never_begun: u64,
}

/// When each round is due, counted from the start.
#[derive(Debug)]
pub(super) struct DueTimes {
    /// Mean interval in seconds.
    interval: f64,
    /// Running sums of random intervals with mean 1. Empty if all intervals are equal.
    sums: Vec<f64>,
}

impl DueTimes {
    pub(super) fn new(rate: f64, arrivals: Arrivals, seed: u64) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut sum = 0.0;
        let sums = match arrivals {
            Arrivals::Constant => Vec::new(),
            Arrivals::Poisson => (0..INTERVALS)
                .map(|_| {
                    let interval: f64 = Exp1.sample(&mut random);
                    sum += interval;
                    sum
                })
                .collect(),
        };
        Self { interval: 1.0 / rate.clamp(1e-3, RATE_MAX), sums }
    }

    /// When the `number`th round is due.
    #[expect(clippy::cast_precision_loss, reason = "2^53 rounds take longer than anybody runs")]
    #[expect(clippy::cast_possible_truncation, reason = "the remainder is below 2^16")]
    fn of(&self, number: u64) -> Duration {
        let Some(period) = self.sums.last() else { return Duration::from_secs_f64(number as f64 * self.interval) };
        let turn = number / INTERVALS as u64;
        let index = (number % INTERVALS as u64) as usize;
        Duration::from_secs_f64((turn as f64 * period + self.sums[index]) * self.interval)
    }
}

/// The rounds of a run, shared by the timer and the workers.
#[derive(Debug)]
struct Timetable {
    due_times: DueTimes,
    /// A permit for each round that is due and not yet taken.
    permits: Semaphore,
    next: AtomicU64,
    late: AtomicU64,
}

/// Runs every worker until the timetable ends.
pub(super) async fn run<W: Workload>(
    workload: &Arc<W>,
    workers: Vec<Worker<W::Connection>>,
    window: &Arc<Window>,
    due_times: DueTimes,
) -> (Vec<Measurements>, Lateness) {
    let timetable =
        Arc::new(Timetable { due_times, permits: Semaphore::new(0), next: AtomicU64::new(0), late: AtomicU64::new(0) });
    let mut tasks = JoinSet::new();
    for mut worker in workers {
        let workload = Arc::clone(workload);
        let window = Arc::clone(window);
        let timetable = Arc::clone(&timetable);
        tasks.spawn(async move {
            while let Ok(permit) = timetable.permits.acquire().await {
                permit.forget();
                let number = timetable.next.fetch_add(1, Ordering::Relaxed);
                let due = window.started + timetable.due_times.of(number);
                if due.elapsed() > LATE {
                    timetable.late.fetch_add(1, Ordering::Relaxed);
                }
                round(&*workload, &mut worker, due).await;
            }
            worker.measurements
        });
    }
    let timer = {
        let timetable = Arc::clone(&timetable);
        let window = Arc::clone(window);
        tokio::task::spawn_blocking(move || keep_time(&timetable, &window))
    };
    let measurements = tasks.join_all().await;
    let due = timer.await.expect("the timer thread only counts");
    let begun = timetable.next.load(Ordering::Relaxed);
    let late = timetable.late.load(Ordering::Relaxed);
    (measurements, Lateness { due, late, never_begun: due - begun })
}

async fn round<W: Workload>(workload: &W, worker: &mut Worker<W::Connection>, due: Instant) {
    worker.due = Some(due);
    let succeeded = workload.round(worker).await;
    worker.rounds += 1;
    worker.due = None;
    worker.follow_cluster(workload).await;
    // No pause after a failure, unlike in the closed loop: the next round begins when it is due.
    if succeeded && due >= worker.measure_from {
        worker.measurements.record("round", due.elapsed(), Ok(()));
    }
}

/// Adds a permit for each round when it is due. Returns how many rounds were due.
fn keep_time(timetable: &Timetable, window: &Window) -> u64 {
    let mut due = 0;
    loop {
        let now = clock::now();
        let next = window.started + timetable.due_times.of(due);
        if window.is_interrupted() || next >= window.until {
            break;
        }
        if next > now {
            std::thread::sleep((next - now).min(INTERRUPT_CHECK_EVERY));
            continue;
        }
        timetable.permits.add_permits(1);
        due += 1;
    }
    // Counts the rounds that began, not the permits that are left: a permit on its way to a worker is no longer in the
    // semaphore, and closing the semaphore would take it back.
    let begun = || timetable.next.load(Ordering::Relaxed);
    while !window.is_interrupted() && begun() < due && clock::now() < window.until + GRACE {
        std::thread::sleep(BACKLOG_CHECK_EVERY);
    }
    timetable.permits.close();
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_arrivals_are_evenly_spaced() {
        let due_times = DueTimes::new(200.0, Arrivals::Constant, 1);
        assert_eq!(due_times.of(0), Duration::ZERO);
        assert_eq!(due_times.of(1), Duration::from_millis(5));
        assert_eq!(due_times.of(12_000), Duration::from_secs(60));
    }

    #[test]
    fn poisson_arrivals_have_the_rate_and_the_spread_of_chance() {
        let due_times = DueTimes::new(1_000.0, Arrivals::Poisson, 1);
        let gaps: Vec<f64> = (0..100_000)
            .map(|number| (due_times.of(number + 1) - due_times.of(number)).as_secs_f64() * 1_000.0)
            .collect();
        let mean = gaps.iter().sum::<f64>() / 100_000.0;
        let variance = gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / 100_000.0;
        // Of an exponential distribution both are 1; a constant one has no variance.
        assert!((0.98..1.02).contains(&mean) && (0.95..1.05).contains(&variance), "{mean} {variance}");
        assert_eq!(due_times.of(77), DueTimes::new(1_000.0, Arrivals::Poisson, 1).of(77));
        assert_ne!(due_times.of(77), DueTimes::new(1_000.0, Arrivals::Poisson, 2).of(77));
    }
}

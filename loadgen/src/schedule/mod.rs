//! Runs a workload to a [`Plan`]: when rounds begin, and for how long.
//!
//! ```text
//!   closed   each worker begins its next round when its previous one has ended
//!   open     rounds begin on a timetable that is fixed before the run, however slow the cluster is
//!
//!   |-- warm-up --|------------- duration --------------|
//!   not recorded   recorded, by the time at which an operation was due
//! ```
//!
//! A run has `clients` connections with `in_flight` workers on each. A worker makes one round after the other, so the
//! product of the two numbers bounds the requests in flight in both loops.
//!
//! # Invariants
//! - In the open loop a latency counts from when its round was *due*, even if all workers were busy then. The time that
//!   a stalled server makes users wait is therefore in the percentiles (no coordinated omission).
//! - No round is abandoned: a run ends when every round that began has ended.
//! - The random choices of a worker follow from the seed and its number alone.
//!
//! # Caveats
//! - A closed loop slows down with the server, so its percentiles describe the requests that were sent, not those that
//!   users would have sent. Compare them only between runs with the same number of workers.
//! - In the open loop any free worker takes the next round, so two runs with the same seed make the same rounds only as
//!   long as their workers take turns in the same order.

mod closed;
mod open;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::checks::Findings;
use crate::clock;
use crate::failure::Failure;
use crate::measurements::Measurements;
use crate::plan::{Pace, Plan};
use crate::progress::Progress;
use crate::workload::{Worker, Workload};

pub(crate) use open::{Lateness, RATE_MAX};

/// Pause of a worker after a failed round, so that a cluster without a leader is not flooded with retries.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(20);

/// A run's figures and findings.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// Latencies and failures.
    pub(crate) measurements: Measurements,
    /// The time that the measurements cover.
    pub(crate) measured: Duration,
    /// How well the open loop kept its timetable. None in the closed loop.
    pub(crate) lateness: Option<Lateness>,
    /// CPU time that the generator used for the rounds, warm-up included.
    pub(crate) cpu_time: Duration,
    /// Duration of the rounds, warm-up included.
    pub(crate) elapsed: Duration,
    /// Findings of the checks. None if the plan asked for none.
    pub(crate) findings: Option<Findings>,
}

/// The time in which rounds may begin, shared by the workers of a run.
#[derive(Debug)]
struct Window {
    started: Instant,
    measure_from: Instant,
    until: Instant,
    interrupted: AtomicBool,
}

impl Window {
    fn new(plan: &Plan) -> Self {
        let started = clock::now();
        let measure_from = started + plan.warm_up;
        Self { started, measure_from, until: measure_from + plan.duration, interrupted: AtomicBool::new(false) }
    }

    fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    /// Whether no further round may begin.
    fn is_over(&self) -> bool {
        self.is_interrupted() || clock::now() >= self.until
    }
}

/// Prepares the workload, runs all workers for the time of the plan, then runs the checks. Ctrl-C ends the rounds or
/// the checks early and keeps the measurements so far; a second Ctrl-C during the rounds ends the program.
///
/// # Errors
/// If a client cannot connect or the preparation fails. Failures during the rounds are counted instead.
pub(crate) async fn run<W: Workload>(workload: Arc<W>, plan: &Plan) -> Result<Outcome, Failure> {
    run_telling(workload, plan, |_| ()).await
}

/// Like [`run`], and tells when the warm-up begins.
pub(crate) async fn run_telling<W: Workload>(
    workload: Arc<W>,
    plan: &Plan,
    begin: impl FnOnce(Instant),
) -> Result<Outcome, Failure> {
    let mut first = Worker::new(u64::MAX, workload.connect(0).await?, plan.seed);
    workload.prepare(&mut first).await?;
    let mut workers = connect(&*workload, plan).await?;
    let progress = Progress::start(plan, workers.iter().map(|worker| worker.gauge.clone()).collect());
    let cpu_before = clock::cpu_time();
    let window = Arc::new(Window::new(plan));
    begin(window.started);
    workers.iter_mut().for_each(|worker| worker.measure_from = window.measure_from);
    let interrupt = tokio::spawn(stop_on_interrupt(window.clone()));
    let (parts, lateness) = match plan.pace {
        Pace::Closed => (closed::run(&workload, workers, &window).await, None),
        Pace::Open { rate, arrivals } => {
            let due_times = open::DueTimes::new(rate, arrivals, plan.seed);
            let (parts, lateness) = open::run(&workload, workers, &window, due_times).await;
            (parts, Some(lateness))
        }
    };
    interrupt.abort();
    let cpu_time = clock::cpu_time().saturating_sub(cpu_before);
    let elapsed = window.started.elapsed();
    let mut measurements = Measurements::default();
    for part in parts {
        measurements.merge(part);
    }
    // Rounds that began in time may end late, so the rates are for the time until the last one ended.
    let measured = window.measure_from.elapsed();
    progress.finish();
    // The cluster may have been recovered since the first connection was made.
    if plan.verify
        && let Ok(connection) = workload.connect(0).await
    {
        first.connection = connection;
    }
    let findings = if plan.verify { Some(verify(&*workload, &mut first).await) } else { None };
    Ok(Outcome { measurements, measured, lateness, cpu_time, elapsed, findings })
}

/// Runs the checks until their end or Ctrl-C.
async fn verify<W: Workload>(workload: &W, worker: &mut Worker<W::Connection>) -> Findings {
    tokio::select! {
        findings = workload.verify(worker) => findings,
        // Once a program has listened for Ctrl-C, the signal does not end it by itself any more.
        Ok(()) = tokio::signal::ctrl_c() => {
            Findings { incomplete: vec!["Ctrl-C ended the checks".into()], ..Findings::default() }
        }
    }
}

async fn connect<W: Workload>(workload: &W, plan: &Plan) -> Result<Vec<Worker<W::Connection>>, Failure> {
    let mut workers = Vec::new();
    for number in 0..plan.clients {
        let connection = workload.connect(number).await?;
        for _ in 0..plan.in_flight {
            let worker_number = u64::try_from(workers.len()).unwrap_or(u64::MAX);
            workers.push(Worker::new(worker_number, connection.clone(), plan.seed));
        }
    }
    Ok(workers)
}

async fn stop_on_interrupt(window: Arc<Window>) {
    if tokio::signal::ctrl_c().await.is_ok() {
        window.interrupted.store(true, Ordering::Relaxed);
        if tokio::signal::ctrl_c().await.is_ok() {
            std::process::exit(crate::INTERRUPTED.into());
        }
    }
}

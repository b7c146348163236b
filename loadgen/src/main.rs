//! `trine-loadgen`: generates load on a Trine cluster and measures what a client sees.
//!
//! A run has one workload: `queue` (enqueue, dequeue, acknowledge), `lock` (acquire, release), `cache` (reads and
//! writes) or `mixed` over the native protocol, or `rest` over HTTP. With `--verify` the run also checks the cluster's
//! promises, such as that no confirmed message is lost, and ends with exit code 1 if one was broken.
//!
//! `compare` runs the same work on Trine and on other systems in turn. `backlog` starts a cluster of its own and
//! measures a deep queue. `judge` applies the checks to what other programs have recorded. `sqs` compares the port for
//! SQS with the native protocol. `faults` measures how long clients pause when a node fails. `endurance` tells
//! whether memory and disk space level off. `flood` offers a cluster more sends than it can take.

mod arguments;
mod backlog;
mod checks;
mod clock;
mod cluster;
mod compare;
mod endurance;
mod failure;
mod faults;
mod flood;
mod gauge;
mod history;
mod measurements;
mod memory;
mod native;
mod nodes;
mod plan;
mod popularity;
mod progress;
mod report;
mod rest;
mod schedule;
mod sqs;
mod tag;
mod workload;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use arguments::{Load, Native};
use checks::Findings;
use clap::{Parser, Subcommand};
use failure::Failure;
use futures_util::FutureExt as _;
use native::cache::CacheWorkload;
use native::lock::LockWorkload;
use native::mixed::{MixedWorkload, Shares};
use native::queue::QueueWorkload;
use rest::RestWorkload;
use tokio::signal::unix::{SignalKind, signal};
use workload::Workload;

/// The exit code of a program that Ctrl-C ended.
const INTERRUPTED: u8 = 130;

/// Generates load on a Trine cluster and measures what a client sees.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// The workload or measurement.
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Enqueue, dequeue and acknowledge messages.
    Queue {
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        native: Native,
        /// Bytes of a message's body.
        #[arg(long, default_value_t = 256)]
        value_bytes: usize,
    },
    /// Acquire and release locks.
    Lock {
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        native: Native,
        /// How long a worker holds a lock before it releases it.
        #[arg(long, default_value = "0s", value_parser = arguments::duration)]
        hold: Duration,
    },
    /// Read and write keys of the cache.
    Cache {
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        native: Native,
        /// Bytes of a value.
        #[arg(long, default_value_t = 256)]
        value_bytes: usize,
        /// Percentage of reads among the operations.
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u64).range(0..=100))]
        read_percent: u64,
    },
    /// Queues, locks and cache at once.
    Mixed {
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        native: Native,
        /// Proportions of the rounds.
        #[arg(long, default_value = "queue=1,lock=1,cache=4")]
        shares: Shares,
        /// Bytes of a body or value.
        #[arg(long, default_value_t = 256)]
        value_bytes: usize,
        /// Percentage of reads among the operations on the cache.
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u64).range(0..=100))]
        read_percent: u64,
    },
    /// Queues and one contended lock over REST.
    Rest {
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        rest: rest::RestArguments,
    },
    /// The same work on Trine and on other systems, in turn.
    Compare(compare::Arguments),
    /// How long clients pause while one of three nodes stops, hangs or is slow.
    Faults(faults::Arguments),
    /// More sends than the cluster can take, beside locks, jobs and readiness checks that must not suffer.
    Flood(flood::Arguments),
    /// The same batches over SQS, over the native protocol and on another server of SQS, in turn.
    Sqs(sqs::Arguments),
    /// A deep queue: fill it, restart the cluster, drain it.
    Backlog(backlog::Arguments),
    /// Very many verified jobs beside churn and kills, to see whether memory and disk space level off.
    Endurance(endurance::Arguments),
    /// Apply the checks of --verify to what other programs have recorded.
    Judge(history::Arguments),
}

async fn run(command: &Command) -> Result<ExitCode, Failure> {
    let run = clock::run_number();
    let succeeded = match command {
        Command::Queue { load, native, value_bytes } => {
            let workload = QueueWorkload::new(native, run, *value_bytes, load.verify)?;
            drive("queue", workload, load, native.clients, native.in_flight).await?
        }
        Command::Lock { load, native, hold } => {
            let workload = LockWorkload::new(native, run, *hold, load.verify)?;
            drive("lock", workload, load, native.clients, native.in_flight).await?
        }
        Command::Cache { load, native, value_bytes, read_percent } => {
            let workload = CacheWorkload::new(native, run, *value_bytes, *read_percent, load.verify)?;
            drive("cache", workload, load, native.clients, native.in_flight).await?
        }
        Command::Mixed { load, native, shares, value_bytes, read_percent } => {
            let workload = MixedWorkload {
                shares: *shares,
                queue: QueueWorkload::new(native, run, *value_bytes, load.verify)?,
                lock: LockWorkload::new(native, run, Duration::ZERO, load.verify)?,
                cache: CacheWorkload::new(native, run, *value_bytes, *read_percent, load.verify)?,
            };
            drive("mixed", workload, load, native.clients, native.in_flight).await?
        }
        Command::Rest { load, rest } => {
            let workload = RestWorkload::new(rest, run, load.rate.is_some(), load.verify)?;
            drive("rest", workload, load, rest.all_users(), 1).await?
        }
        Command::Compare(arguments) => return until_signal(compare::main(arguments).map(Ok)).await,
        Command::Faults(arguments) => return until_signal(faults::main(arguments).map(Ok)).await,
        Command::Flood(arguments) => return until_signal(flood::main(arguments)).await,
        Command::Endurance(arguments) => return until_signal(endurance::main(arguments)).await,
        Command::Sqs(arguments) => return sqs::main(arguments, run).await.map(|()| ExitCode::SUCCESS),
        Command::Judge(arguments) => history::main(arguments)?,
        Command::Backlog(arguments) => return backlog::main(arguments).await,
    };
    Ok(if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A run that ends early has wrong figures, so a signal ends all runs, and the clusters that were started.
async fn until_signal(runs: impl Future<Output = Result<ExitCode, Failure>>) -> Result<ExitCode, Failure> {
    tokio::select! {
        code = runs => code,
        Ok(()) = tokio::signal::ctrl_c() => Ok(ExitCode::from(INTERRUPTED)),
        Some(()) = received(SignalKind::terminate()) => Ok(ExitCode::from(INTERRUPTED)),
        Some(()) = received(SignalKind::hangup()) => Ok(ExitCode::from(INTERRUPTED)),
    }
}

async fn received(kind: SignalKind) -> Option<()> {
    signal(kind).ok()?.recv().await
}

/// Runs a workload and prints the outcome. Returns whether any operation succeeded and no check found a violation.
async fn drive<W: Workload>(
    name: &str,
    workload: W,
    load: &Load,
    clients: usize,
    in_flight: usize,
) -> Result<bool, Failure> {
    let plan = load.plan(clients, in_flight)?;
    let outcome = schedule::run(Arc::new(workload), &plan).await?;
    if load.json {
        println!("{}", report::json::json(name, &plan, &outcome));
    } else {
        print!("{}", report::table::table(&outcome));
    }
    Ok(outcome.measurements.done() > 0 && outcome.findings.as_ref().is_none_or(Findings::is_clean))
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// One thread: the generator shares the machine with the cluster, and a single thread has no hand-over between threads.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(&Arguments::parse().command).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("trine-loadgen: {error}");
            ExitCode::FAILURE
        }
    }
}

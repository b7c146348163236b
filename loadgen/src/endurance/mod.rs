//! `endurance`: runs very many verified jobs, and tells whether the nodes' memory and disk space level off.
//!
//! The run consists of *rounds*. Each begins and ends with empty queues and has a ledger of its own, so the generator's
//! memory stays level too. A line in a file records each finished round, and a run resumes after the last line.
//!
//! # Caveats
//! - The first node is never killed, because a restart would hide a leak. To resume a run does restart it.

mod churn;
mod jobs;
mod samples;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use crate::checks::Findings;
use crate::clock;
use crate::cluster::{Cluster, NODES, Setup, failure};
use crate::failure::Failure;
use crate::measurements::{Measurements, per_second};

use jobs::Jobs;
use samples::{Sample, Samples};

const MIB: f64 = 1024.0 * 1024.0;
const STEADY_NODE: &str = "node1";

/// Flags of `endurance`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The `trine` binary that starts the cluster.
    #[arg(long, default_value = "target/release/trine", value_name = "FILE")]
    trine: PathBuf,
    /// Directory for the nodes' data and the figures. If it has those of an earlier run, that run goes on.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Jobs of the whole run, rounded up to whole rounds.
    #[arg(long, default_value_t = 100_000_000)]
    jobs: u64,
    /// Jobs of one round.
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    round_jobs: u64,
    /// Kill a node at the start of one round in so many.
    #[arg(long, default_value_t = 5, value_name = "ROUNDS", value_parser = clap::value_parser!(u64).range(1..))]
    kill_every: u64,
    /// How long the queues remember each job's deduplication id.
    #[arg(long, default_value = "10s", value_parser = crate::arguments::duration)]
    dedup_window: Duration,
    /// Add this to every port of the cluster.
    #[arg(long, default_value_t = 0)]
    port_offset: u16,
}

/// The exit code is 1 if a check finds a violation, or if memory or disk space has not levelled off.
pub(crate) async fn main(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let mut samples = Samples::open(&arguments.data_dir)?;
    // To resume must not make a run pass that has failed.
    let violations = arguments.data_dir.join("violations.txt");
    if violations.exists() {
        return Err(failure(format!(
            "this run has failed: read {}, and choose a new --data-dir",
            violations.display()
        )));
    }
    if samples.jobs() < arguments.jobs {
        let Arguments { trine, port_offset, .. } = arguments.clone();
        let data_dir = arguments.data_dir.join("nodes");
        let mut cluster =
            Cluster::open(&Setup { trine, data_dir, port_offset, memory_mb: None, secure: false }).await?;
        let findings = run_rounds(arguments, &mut cluster, &mut samples).await;
        if let Ok(findings) = &findings
            && !findings.is_clean()
        {
            let evidence = findings.evidence.join("\n");
            let report = format!("after {} jobs: {:?}\n{evidence}\n", samples.jobs(), findings.violations);
            print!("{report}");
            fs::write(&violations, report).map_err(|error| failure(format!("{}: {error}", violations.display())))?;
        }
        cluster.stop().await?;
        if !findings?.is_clean() {
            return Ok(ExitCode::FAILURE);
        }
    }
    let (verdict, is_level) = samples.verdict();
    print!("{} jobs are verified\n{verdict}", samples.jobs());
    Ok(if is_level { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Stops at the first round that has a violation, and returns its findings.
async fn run_rounds(arguments: &Arguments, cluster: &mut Cluster, samples: &mut Samples) -> Result<Findings, Failure> {
    let endpoints = cluster.endpoints();
    let jobs = Jobs::connect(&endpoints, arguments.dedup_window).await?;
    while samples.jobs() < arguments.jobs {
        let numbers = samples.jobs()..samples.jobs() + arguments.round_jobs;
        let victim = victim_of(samples.rounds(), arguments.kill_every);
        let started = clock::now();
        let mut measurements = Measurements::default();
        let work = async {
            let findings = tokio::select! {
                findings = jobs.round(numbers.clone()) => findings?,
                never = churn::run(&endpoints, &mut measurements) => match never {},
            };
            Ok::<_, Failure>((findings, started.elapsed()))
        };
        let restart = async {
            match &victim {
                Some(node) => cluster.kill_and_await(node).await.map(Some),
                None => Ok(None),
            }
        };
        let ((findings, took), restart) = tokio::try_join!(work, restart)?;
        if !findings.is_clean() {
            return Ok(findings);
        }
        let rate = per_second(arguments.round_jobs, took);
        samples.append(sample(cluster, numbers.end, rate, &measurements, restart))?;
    }
    Ok(Findings::default())
}

/// The node that is killed in the round after so many. All but the first take turns.
fn victim_of(rounds_done: u64, kill_every: u64) -> Option<String> {
    let round = rounds_done + 1;
    (round % kill_every == 0).then(|| format!("node{}", 2 + round / kill_every % u64::from(NODES - 1)))
}

#[expect(clippy::cast_precision_loss, reason = "the figures are shown to a few digits")]
fn sample(cluster: &Cluster, jobs: u64, rate: f64, churn: &Measurements, restart: Option<Duration>) -> Sample {
    let mib = |bytes: Option<u64>| bytes.map_or(f64::NAN, |bytes| bytes as f64 / MIB);
    let mut others = cluster.footprints();
    let disk_mib = mib(others.values().map(|node| node.disk_bytes).max());
    let state_mib = mib(others.values().map(|node| node.disk_bytes.saturating_sub(node.history_bytes)).max());
    let steady = others.remove(STEADY_NODE);
    let acquires = churn.operations().find(|(name, _)| *name == churn::ACQUIRE);
    let latency_ms = |quantile| acquires.map_or(f64::NAN, |(_, it)| it.latency_us(quantile) as f64 / 1_000.0);
    Sample {
        jobs,
        jobs_per_second: rate,
        memory_mib: mib(steady.map(|node| node.resident_bytes)),
        others_memory_mib: mib(others.values().map(|node| node.resident_bytes).max()),
        disk_mib,
        state_mib,
        p50_ms: latency_ms(0.5),
        p99_ms: latency_ms(0.99),
        churn_errors: churn.operations().map(|(_, it)| it.failed() + it.unknown()).sum::<u64>() as f64,
        restart_seconds: restart.map_or(f64::NAN, |restart| restart.as_secs_f64()),
    }
}

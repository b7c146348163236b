//! `faults`: what clients with default settings notice when one node of three fails.
//!
//! A [`trial`] starts a new cluster of one of the [`subjects`], runs a light load on it, and applies one [`fault`] to
//! one node. The load consists of [`probe`]s, each of which repeats one operation on one name and records every
//! attempt. [`figures`] turns the records into pauses and errors, and [`report`] combines the runs.
//!
//! # Invariants
//! - No probe's success ends the pause of another, so a healthy group cannot hide one that has stopped.
//! - A fault lasts until its trial ends. Clients must recover without the node.
//! - Pauses and errors are results. Only a trial that could not be carried out makes the exit code 1.
//!
//! # Caveats
//! - It needs Linux, and `strace` for the faults of the disk.
//! - The nodes and the clients share one machine, whose own stalls count as pauses.
//! - It measures availability only. `--verify` of the other workloads checks that nothing is lost.

mod disk;
mod fault;
mod figures;
mod links;
mod probe;
mod report;
mod subjects;
mod trial;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, ValueEnum};

use crate::arguments::name_of;
use crate::cluster::NODES;
use crate::failure::Failure;
use crate::nodes::trine::TrineServer;

use fault::Fault;
use figures::Figures;
use report::Case;

/// A system, as `--systems` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum System {
    Trine,
    Etcd,
    Nats,
    NatsSync,
}

/// Flags of `faults`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The `trine` binary.
    #[arg(long, default_value = "trine", value_name = "FILE")]
    trine: PathBuf,
    /// Systems to measure, separated by commas. The others need the feature `peers`, and `etcd` or `nats-server` on
    /// the PATH.
    #[arg(long, value_delimiter = ',', default_value = "trine")]
    systems: Vec<System>,
    /// Faults to apply, separated by commas. Without this flag, all are applied.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Nodes that get each fault in turn, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "1,2,3")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES)))]
    nodes: Vec<u16>,
    /// Runs of each fault on each node. The pauses are medians of the runs.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=99))]
    runs: u32,
    /// Directory in which each run makes a temporary folder for its nodes.
    #[arg(long, default_value = ".", value_name = "DIR")]
    data_dir: PathBuf,
    /// Leave these folders behind, with the nodes' logs and without their data.
    #[arg(long)]
    keep_logs: bool,
    /// Add this to every port. Benchmarks can run side by side with offsets such as 800, 810 and 820.
    #[arg(long, default_value_t = 800, value_parser = clap::value_parser!(u16).range(..=50_000))]
    port_offset: u16,
    /// Print one JSON array instead of the table.
    #[arg(long)]
    json: bool,
}

async fn run_once(system: System, fault: Fault, node: u16, arguments: &Arguments) -> Result<Figures, Failure> {
    match system {
        System::Trine => {
            let server = TrineServer { binary: &arguments.trine, hides_addresses: false, serves_sqs: false };
            trial::run(&server, fault, node, arguments).await
        }
        #[cfg(feature = "peers")]
        System::Etcd => trial::run(&crate::nodes::etcd::EtcdServer, fault, node, arguments).await,
        #[cfg(feature = "peers")]
        System::Nats | System::NatsSync => {
            let subject = subjects::nats::NatsSubject { syncs_always: system == System::NatsSync };
            trial::run(&subject, fault, node, arguments).await
        }
        #[cfg(not(feature = "peers"))]
        System::Etcd | System::Nats | System::NatsSync => unreachable!("{system:?} is refused at the start"),
    }
}

async fn measure(system: System, fault: Fault, node: u16, arguments: &Arguments) -> Case {
    let mut case = Case { system: name_of(system), fault: name_of(fault), node, ..Case::default() };
    if system == System::Nats && fault.sync_delay().is_some() {
        case.not_measured = Some("by default, NATS confirms a message without a sync");
        return case;
    }
    let mut runs = Vec::new();
    for run in 1..=arguments.runs {
        let title = format!("{}, run {run} of {}", case.title(), arguments.runs);
        match run_once(system, fault, node, arguments).await {
            Ok(figures) => {
                eprintln!("{title}: {}", report::progress(&figures));
                runs.push(figures);
            }
            Err(failure) => {
                eprintln!("{title}: failed: {failure}");
                case.failed_runs.push(failure.to_string());
            }
        }
    }
    Case { clients: report::summarise(runs), ..case }
}

/// Runs the trials and prints the figures.
pub(crate) async fn main(arguments: &Arguments) -> ExitCode {
    if !cfg!(feature = "peers") && arguments.systems.iter().any(|system| *system != System::Trine) {
        eprintln!("trine-loadgen: to measure etcd or NATS, build with --features peers (this needs protoc)");
        return ExitCode::FAILURE;
    }
    let faults = if arguments.faults.is_empty() { Fault::value_variants() } else { &arguments.faults };
    let mut cases = Vec::new();
    for &system in &arguments.systems {
        for &fault in faults {
            for &node in &arguments.nodes {
                cases.push(measure(system, fault, node, arguments).await);
            }
        }
    }
    if arguments.json {
        println!("{}", serde_json::json!(cases));
    } else {
        print!("{}", report::table(&cases));
    }
    if cases.iter().all(|case| case.failed_runs.is_empty()) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

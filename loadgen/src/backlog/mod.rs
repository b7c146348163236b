//! `backlog`: measures a deep queue. It fills the queue, restarts the cluster and drains the queue again.
//!
//! ```text
//!   shallow: enqueue a few thousand messages, dequeue them, repeat        rates to compare the others with
//!   fill:    enqueue --messages, dequeue none                             rate, memory, disk space
//!   restart: stop the cluster and start it again                          time until it is ready, memory
//!   drain:   dequeue and acknowledge everything                           rate, memory, missing messages
//!   after:   wait until the disk space has shrunk, --patience at most     disk space
//! ```
//!
//! The program starts the cluster itself, as three processes on this machine, because it restarts it and reads the
//! memory of the nodes (from `/proc`) and the disk space of their directories (blocks, not lengths).
//!
//! # Caveats
//! - The generator shares the machine with the nodes, so compare the rates only with each other.
//! - Memory is resident memory: it includes pages that the allocator keeps, but not the page cache.

mod report;
mod work;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use crate::clock;
use crate::cluster::{Cluster, Setup};
use crate::failure::Failure;
use crate::measurements::per_second;

use report::{Report, Step};
use work::Work;

/// Messages in the shallow queue: few enough that the nodes have all of them in memory.
const SHALLOW_MESSAGES: u64 = 3_000;
/// Measured rounds of the shallow queue. One more round before them warms up.
const SHALLOW_ROUNDS: u64 = 16;
/// Time between two polls of the disk space after the drain.
const DISK_CHECK_EVERY: Duration = Duration::from_secs(2);

/// Flags of `backlog`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The `trine` binary that starts the cluster.
    #[arg(long, default_value = "target/release/trine", value_name = "FILE")]
    trine: PathBuf,
    /// Directory for the nodes' data. It must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Messages of the backlog.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    messages: u64,
    /// Bytes of a message's body.
    #[arg(long, default_value_t = 1024)]
    value_bytes: usize,
    /// `--memory-mb` of the nodes. Without it they use their default.
    #[arg(long, value_name = "MIB")]
    memory_mb: Option<u32>,
    /// Add this to every port of the cluster.
    #[arg(long, default_value_t = 0)]
    port_offset: u16,
    /// Connections.
    #[arg(long, default_value_t = 8)]
    clients: usize,
    /// Requests in flight on each connection.
    #[arg(long, default_value_t = 32)]
    in_flight: usize,
    /// Longest wait for the disk space to shrink after the drain.
    #[arg(long, default_value = "60s", value_parser = crate::arguments::duration)]
    patience: Duration,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

/// Runs all steps and prints the report. The exit code is 1 if a message is missing.
pub(crate) async fn main(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let Arguments { trine, data_dir, port_offset, memory_mb, .. } = arguments.clone();
    let mut cluster = Cluster::start(&Setup { trine, data_dir, port_offset, memory_mb, secure: false }).await?;
    let mut report = Report::new(arguments, &cluster);
    let work = Work::connect(arguments, &cluster).await?;
    report.shallow = work.shallow(SHALLOW_MESSAGES.min(arguments.messages), SHALLOW_ROUNDS).await?;
    report.record(Step::Shallow, &cluster, Duration::ZERO, 0.0);

    let started = clock::now();
    work.enqueue(arguments.messages).await?;
    let took = started.elapsed();
    report.record(Step::Fill, &cluster, took, per_second(arguments.messages, took));

    let started = clock::now();
    drop(work);
    cluster.stop().await?;
    cluster.restart().await?;
    let took = started.elapsed();
    let work = Work::connect(arguments, &cluster).await?;
    report.record(Step::Restart, &cluster, took, 0.0);

    let started = clock::now();
    report.missing = work.dequeue(arguments.messages).await?;
    let took = started.elapsed();
    report.record(Step::Drain, &cluster, took, per_second(arguments.messages, took));

    let started = clock::now();
    while !report.has_shrunk(&cluster) && started.elapsed() < arguments.patience {
        tokio::time::sleep(DISK_CHECK_EVERY).await;
    }
    report.record(Step::After, &cluster, started.elapsed(), 0.0);
    drop(work);
    cluster.stop().await?;
    if arguments.json {
        println!("{}", report.json());
    } else {
        print!("{}", report.table());
    }
    Ok(if report.missing == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

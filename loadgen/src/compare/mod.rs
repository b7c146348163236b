//! `compare`: the same work on Trine and on the systems that people use for it today, side by side in one run.
//!
//! Figures of another system that were taken elsewhere say nothing about this machine's disk and cores. This module
//! therefore runs each row of work ([`rows`]) on Trine and on each of its peers in turn, with the same generator on the
//! same machine, and repeats that `--runs` times. It shows the medians and their ratio.
//!
//! ```text
//!   row lock-own-32   run 1: Trine | etcd x3 | Redis | Redis, always     each: connect, prepare, warm up, --seconds long
//!                     run 2: Trine | etcd x3 | ...                       medians of the runs; ratio above 1: Trine is better
//! ```
//!
//! The peer of some rows is Trine itself, without the feature that the row is about. The rows about memory and idle
//! time start fresh processes for each run (`cost`). `limit` says how fast a row could be at best, and `slow_disk`
//! checks the setting in which every sync takes longer.
//!
//! # Why a row is fair
//! - Both sides have the same generator (`schedule`, a closed loop but in the steady rows), the same number of clients, workers and bytes, and
//!   one TCP connection for each client, without Nagle's delay and spread over the nodes.
//! - The work of a row is written once for all systems (`work`), over a few small traits (`systems`).
//! - A peer's client is used as its documentation tells users who want it fast. The module of each peer explains
//!   choices that are not obvious. Each run uses new names, and removes what it made if the system can do so.
//! - The table says what an answer of the peer means: on how many disks the data is, and whether they were flushed.
//!
//! # Invariants
//! - A rate counts operations that ended within the measured seconds. Failures are shown with their text. If more than
//!   1 % of a run fails there is no ratio, and a run in which nothing has ended is an error.
//! - A peer that cannot be reached has no figures, and the exit code is 2.
//!
//! # Caveats
//! - All nodes and the generator share the machine, so the generator's CPU time lowers every rate. Idle peers
//!   cost a little too: start only those that are compared.
//! - If a system needs less time for an operation than the generator does (cache hits, Redis in memory), the generator
//!   is most of what is measured, and the ratio is closer to 1 than that of the servers. A generator in C with explicit
//!   pipelines gets more out of Redis.
//! - CPU time is that of the processes that listen on a system's addresses, if these are on loopback and may be
//!   read, and of their children. Disk work of kernel threads is not in it.
//! - A closed loop slows down with the server. Compare rates and latencies only at the same number of clients.
//! - Trine's client connects to the leader, a peer's stays with the node it was given, so Trine's may have an idle
//!   connection too. RabbitMQ's client (lapin) has a thread for each connection; the others share the runtime's.
//! - The acknowledgements of Trine, etcd, Postgres and Redis are answered. Those of NATS and RabbitMQ are sent without an answer,
//!   as users do it.
//! - In the rows `fan-out-*`, Trine confirms a publish once the topic has it on disk, and RabbitMQ once all queues
//!   have. So compare their rates, which the consumers count, and not their latencies.
//! - Postgres and Redis are one server each and replicate nothing, whatever they are compared with.

mod clusters;
mod contenders;
mod cost;
mod figures;
mod json;
mod limit;
mod meter;
#[cfg(feature = "peers")]
mod others;
pub(crate) mod peers;
mod processes;
mod rows;
mod run;
mod slow_disk;
pub(crate) mod systems;
mod table;
mod work;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, ValueEnum};

use crate::arguments::{ENDPOINTS_DEFAULT, RABBIT_DEFAULT};

/// How to build this program with the other systems.
const HOW_TO_BUILD: &str = "without --alone, compare needs the clients of the other systems. Build it with them (this needs protoc): \
    cargo run --release -p trine-loadgen --features peers -- compare";

/// Another system, as `--peers` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Peer {
    Etcd,
    Nats,
    NatsSync,
    Postgres,
    Rabbit,
    Redis,
    RedisAof,
}

/// Flags of `compare`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// Client addresses of Trine's nodes, separated by commas.
    #[arg(long, env = "TRINE_ENDPOINTS", value_delimiter = ',', default_value = ENDPOINTS_DEFAULT)]
    endpoints: Vec<String>,
    /// Start a cluster with this `trine` binary, in place of the one at --endpoints.
    #[arg(long, value_name = "FILE")]
    trine: Option<PathBuf>,
    /// Compare with a cluster of this earlier `trine` binary, too.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Compare with a cluster that requires TLS from nodes and clients, too.
    #[arg(long, requires = "trine")]
    tls: bool,
    /// Leave out etcd, NATS, Postgres, RabbitMQ and Redis.
    #[arg(long)]
    alone: bool,
    /// Compare only with these of the other systems, separated by commas.
    #[arg(long, value_delimiter = ',', conflicts_with = "alone")]
    peers: Vec<Peer>,
    /// Directory on the disk to measure: for the limits, and for the data of the clusters that are started.
    #[arg(long, default_value = ".", value_name = "DIR")]
    data_dir: PathBuf,
    /// Compare on slow disks, whose syncs take this much longer. Start this program and all servers as
    /// `slow-disk MS COMMAND...`, which `cc -O2 -pthread -o slow-disk loadgen/slow_disk.c` builds. Nothing is measured
    /// unless the delay reaches each durable system. Only the rows that depend on syncs run.
    #[arg(long, default_value_t = 0, value_name = "MS")]
    sync_delay_ms: u16,
    /// Add this to every port of the first cluster that is started; each further one has 10 more.
    #[arg(long, default_value_t = 700, value_parser = clap::value_parser!(u16).range(..=50_000))]
    port_offset: u16,
    /// Client addresses of etcd's nodes, separated by commas.
    #[arg(
        long,
        env = "TRINE_PEER_ETCD",
        value_delimiter = ',',
        default_value = "127.0.0.1:12371,127.0.0.1:12372,127.0.0.1:12373"
    )]
    etcd: Vec<String>,
    /// Client addresses of the NATS nodes, which need JetStream, separated by commas.
    #[arg(
        long,
        env = "TRINE_PEER_NATS",
        value_delimiter = ',',
        default_value = "127.0.0.1:14221,127.0.0.1:14222,127.0.0.1:14223"
    )]
    nats: Vec<String>,
    /// The same for a NATS cluster with `sync_interval: always`.
    #[arg(
        long,
        env = "TRINE_PEER_NATS_SYNC",
        value_delimiter = ',',
        default_value = "127.0.0.1:14231,127.0.0.1:14232,127.0.0.1:14233"
    )]
    nats_sync: Vec<String>,
    /// Address of a Postgres that trusts the user `postgres`.
    #[arg(long, env = "TRINE_PEER_POSTGRES", default_value = "127.0.0.1:15432")]
    postgres: String,
    /// AMQP addresses of RabbitMQ's nodes, separated by commas. User and password are `guest`.
    #[arg(
        long,
        env = "TRINE_PEER_RABBIT",
        value_delimiter = ',',
        default_value = RABBIT_DEFAULT
    )]
    rabbit: Vec<String>,
    /// Address of a Redis without persistence.
    #[arg(long, env = "TRINE_PEER_REDIS", default_value = "127.0.0.1:16379")]
    redis: String,
    /// Address of a Redis with `appendonly yes` and `appendfsync always`.
    #[arg(long, env = "TRINE_PEER_REDIS_AOF", default_value = "127.0.0.1:16380")]
    redis_aof: String,
    /// The Redis or Valkey binary that the rows `load-*` start afresh for each run.
    #[arg(long, default_value = "redis-server", value_name = "FILE")]
    redis_server: PathBuf,
    /// Load only this percentage of the keys in the rows `load-*`. Fixed costs then weigh more.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    load_percent: u16,
    /// Rows to run, separated by commas. Without this flag, all rows run; `load-*` and `idle` only with --trine.
    /// `--list` shows them.
    #[arg(long, value_delimiter = ',', value_parser = rows::find)]
    rows: Vec<&'static rows::Row>,
    /// Runs of each row. The figures are medians of the runs.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    runs: u32,
    /// Measured seconds of each run, on each system.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=300))]
    seconds: u32,
    /// Print one JSON array instead of the table.
    #[arg(long)]
    json: bool,
    /// Show the rows and exit.
    #[arg(long)]
    list: bool,
}

/// Runs the rows and prints the figures.
pub(crate) async fn main(arguments: &Arguments) -> ExitCode {
    if arguments.list {
        print!("{}", rows::list());
        return ExitCode::SUCCESS;
    }
    let has_clients = cfg!(feature = "peers") || (cfg!(feature = "rabbit") && arguments.peers == [Peer::Rabbit]);
    if !arguments.alone && !has_clients {
        eprintln!("trine-loadgen: {HOW_TO_BUILD}");
        return ExitCode::FAILURE;
    }
    run::main(arguments).await
}

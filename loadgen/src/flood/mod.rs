//! `flood`: what a cluster confirms when it is offered more sends than it can take, and who else suffers.
//!
//! ```text
//!   for each interface and size, on a new cluster:
//!     search   12, 24, 48, ... sends in flight, until two doublings gain less than a tenth
//!     steps    1, 2 and 10 times the last number that gained                              a row each
//! ```
//!
//! A [`step`] runs senders against one of the [`targets`], while [`bystanders`] hold locks, run jobs and check the
//! nodes' readiness. [`report`] compares the steps.
//!
//! # Invariants
//! - Every step begins with an empty queue, nodes that are ready, and no send of the step before in flight.
//! - Only Trine's rows decide the exit code.
//!
//! # Caveats
//! - The generator shares the machine with the nodes. Thousands of senders cost it more than a few, which lowers a ratio.
//! - The search is short, so its result varies between runs. `--saturation` replaces it.

mod bystanders;
mod report;
mod step;
mod targets;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum, value_parser};
use rand::{RngExt as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

use crate::arguments::{RABBIT_DEFAULT, duration, name_of};
use crate::cluster::{NODES, failure};
use crate::failure::Failure;
use crate::nodes::trine::TrineServer;
use crate::nodes::{Layout, Nodes, Server};

use report::Row;
use targets::Target;
use targets::trine::TrineTarget;

/// The steps, as multiples of the concurrency that saturates the cluster.
const MULTIPLES: [usize; 3] = [1, 2, 10];
/// The share of the best step's goodput that each step must reach.
const RATIO_MIN: f64 = 0.9;
/// Where the search begins. The nodes share it evenly.
const SEARCH_FROM: usize = 12;
/// A higher concurrency gains if it multiplies the rate by this much.
const SEARCH_GAIN_MIN: f64 = 1.1;
/// Doublings in a row without a gain that end the search. One short step may be slow by chance. If that ended the
/// search, the steps would offer too little load.
const SEARCH_MISSES_MAX: u32 = 2;
/// Longest measured time of a step of the search.
const SEARCH_STEP_MAX: Duration = Duration::from_millis(1_500);
/// The number of connections that many are compared with.
const FEW_CONNECTIONS: usize = 32;
/// The share of their goodput that many connections must reach.
const CONNECTIONS_RATIO_MIN: f64 = 0.7;
/// Bytes of a body in that comparison.
const CONNECTIONS_VALUE_BYTES: u32 = 256;

/// A system, as `--systems` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum System {
    Trine,
    Etcd,
    Rabbitmq,
}

/// How the senders reach a system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Interface {
    /// The system's own protocol, with many sends in flight on a few connections.
    Native,
    /// REST, with a connection for each sender.
    Rest,
    /// SQS, with a connection for each sender.
    Sqs,
    /// The native protocol with a connection for each sender: 32 of them, and then --connections.
    Connections,
}

impl Interface {
    /// Where the search ends at the latest. Ten times as many must fit into the nodes' limits for the requests of a
    /// connection, or over HTTP for connections.
    fn saturation_max(self) -> usize {
        if self == Self::Native { 3_072 } else { 1_536 }
    }
}

/// Flags of `flood`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The `trine` binary.
    #[arg(long, default_value = "trine", value_name = "FILE")]
    trine: PathBuf,
    /// Systems to measure, separated by commas. The others need the feature `peers`, and `etcd` on the PATH or
    /// RabbitMQ at --rabbit.
    #[arg(long, value_delimiter = ',', default_value = "trine")]
    systems: Vec<System>,
    /// Interfaces of Trine, separated by commas. The other systems always get their own protocol.
    #[arg(long, value_delimiter = ',', default_value = "native,rest,sqs,connections")]
    interfaces: Vec<Interface>,
    /// Bytes of a body, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "256,65536", value_parser = value_parser!(u32).range(1..=262_144))]
    value_bytes: Vec<u32>,
    /// Measured time of a step. A fifth of it goes before, as a warm-up.
    #[arg(long, default_value = "5", value_parser = duration)]
    seconds: Duration,
    /// Take this as the number of sends in flight that saturates a cluster, instead of searching for it.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    saturation: Option<u16>,
    /// Busy connections that the interface `connections` compares with 32.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
    /// Addresses of the RabbitMQ nodes, separated by commas.
    #[arg(long, env = "TRINE_PEER_RABBIT", value_delimiter = ',', default_value = RABBIT_DEFAULT)]
    rabbit: Vec<String>,
    /// Directory in which each cluster gets a temporary folder.
    #[arg(long, default_value = ".", value_name = "DIR")]
    data_dir: PathBuf,
    /// Leave these folders behind, with the nodes' logs and without their data.
    #[arg(long)]
    keep_logs: bool,
    /// Add this to every port.
    #[arg(long, default_value_t = 600, value_parser = value_parser!(u16).range(..=50_000))]
    port_offset: u16,
    /// Print one JSON array instead of the table.
    #[arg(long)]
    json: bool,
}

/// The steps that share a cluster, and are compared with each other.
#[derive(Clone, Copy, Debug)]
struct Series {
    system: System,
    interface: Interface,
    value_bytes: u32,
}

impl Series {
    fn all(arguments: &Arguments) -> Vec<Self> {
        let mut all = Vec::new();
        for &system in &arguments.systems {
            let interfaces = if system == System::Trine { &arguments.interfaces[..] } else { &[Interface::Native] };
            for &interface in interfaces {
                let has_one_size = interface == Interface::Connections;
                let sizes = if has_one_size { &[CONNECTIONS_VALUE_BYTES] } else { &arguments.value_bytes[..] };
                all.extend(sizes.iter().map(|&value_bytes| Self { system, interface, value_bytes }));
            }
        }
        all
    }

    fn title(self) -> String {
        format!("{}, {}, {} bytes", name_of(self.system), name_of(self.interface), self.value_bytes)
    }

    /// Random letters, which JSON carries as they are and which compress badly.
    fn body(self) -> Bytes {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(0);
        (0..self.value_bytes).map(|_| random.random_range(b'a'..=b'z')).collect()
    }

    async fn run(self, arguments: &Arguments) -> Result<Vec<Row>, Failure> {
        match self.system {
            System::Trine => {
                let server = TrineServer {
                    binary: &arguments.trine,
                    // A client that cannot reach the leader asks for it again each second. With thousands of clients,
                    // those questions would be a flood of their own.
                    hides_addresses: self.interface != Interface::Connections,
                    serves_sqs: self.interface == Interface::Sqs,
                };
                let connect = async |layout: &Layout| TrineTarget::connect(layout, self.interface, self.body()).await;
                self.on_new_cluster(&server, connect, arguments).await
            }
            #[cfg(feature = "peers")]
            System::Etcd => {
                let connect = async |layout: &Layout| targets::etcd::EtcdTarget::connect(layout, self.body()).await;
                self.on_new_cluster(&crate::nodes::etcd::EtcdServer, connect, arguments).await
            }
            #[cfg(feature = "peers")]
            System::Rabbitmq => {
                let target = targets::rabbit::RabbitTarget::connect(&arguments.rabbit, self.body()).await?;
                let rows = self.measure(&target, arguments).await;
                let removed = target.remove_queue().await;
                rows.and_then(|rows| removed.map(|()| rows))
            }
            #[cfg(not(feature = "peers"))]
            System::Etcd | System::Rabbitmq => unreachable!("{self:?} is refused at the start"),
        }
    }

    async fn on_new_cluster<T: Target>(
        self,
        server: &impl Server,
        connect: impl AsyncFn(&Layout) -> Result<T, Failure>,
        arguments: &Arguments,
    ) -> Result<Vec<Row>, Failure> {
        let mut layout = Layout::new(&arguments.data_dir, arguments.port_offset)?;
        layout.keeps_logs = arguments.keep_logs;
        let mut nodes = Nodes::new(server, &layout);
        (1..=NODES).try_for_each(|node| nodes.start(node))?;
        for node in 1..=NODES {
            nodes.ready(node).await?;
        }
        let rows = async { self.measure(&connect(&layout).await?, arguments).await }.await;
        // If a node has ended, that explains more than the failure of a call.
        let survived = nodes.check_running();
        for node in 1..=NODES {
            nodes.stop(node, Signal::KILL).await?;
        }
        survived.and(rows)
    }

    async fn measure(self, target: &impl Target, arguments: &Arguments) -> Result<Vec<Row>, Failure> {
        let compares_connections = self.interface == Interface::Connections;
        let concurrencies = if compares_connections {
            vec![FEW_CONNECTIONS, arguments.connections.into()]
        } else {
            let saturation = self.saturation(target, arguments).await?;
            MULTIPLES.map(|multiple| multiple * saturation).into()
        };
        let mut steps = Vec::new();
        for concurrency in concurrencies {
            let figures = step::run(target, self.value_bytes, concurrency, arguments.seconds).await?;
            eprintln!("{}: {concurrency} in flight: {:.0} sends/s", self.title(), figures.sends.goodput);
            steps.push(figures);
        }
        // A step with less load than the peak's shows that the search ended early, and says nothing about overload.
        let ratio_min = if compares_connections { CONNECTIONS_RATIO_MIN } else { RATIO_MIN };
        let mut peak = 0.0_f64;
        let row = |figures: step::Figures| {
            peak = peak.max(figures.sends.goodput);
            Row::new(self, figures, peak, ratio_min)
        };
        Ok(steps.into_iter().map(row).collect())
    }

    /// The lowest concurrency above which the rate gains less than a tenth.
    async fn saturation(self, target: &impl Target, arguments: &Arguments) -> Result<usize, Failure> {
        if let Some(given) = arguments.saturation {
            return Ok(given.into());
        }
        let time = arguments.seconds.min(SEARCH_STEP_MAX);
        let goodput_at = async |concurrency| {
            let goodput = step::goodput(target, self.value_bytes, concurrency, time).await?;
            eprintln!("{}: searching, {concurrency} in flight: {goodput:.0} sends/s", self.title());
            Ok::<_, Failure>(goodput)
        };
        let mut saturation = SEARCH_FROM;
        let mut goodput_at_saturation = goodput_at(saturation).await?;
        let mut tried = saturation;
        while tried < self.interface.saturation_max() && tried < saturation << SEARCH_MISSES_MAX {
            tried *= 2;
            let goodput = goodput_at(tried).await?;
            if goodput > goodput_at_saturation * SEARCH_GAIN_MIN {
                (saturation, goodput_at_saturation) = (tried, goodput);
            }
        }
        Ok(saturation)
    }
}

/// A sender may have a connection of its own, and the usual soft limit allows only a thousand.
fn raise_limit_of_open_files() -> Result<(), Failure> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .map_err(|error| failure(format!("the limit of open files cannot be raised: {error}")))
}

/// Runs all series and prints their rows. A series that cannot be carried out does not keep the others from running.
pub(crate) async fn main(arguments: &Arguments) -> Result<ExitCode, Failure> {
    if !cfg!(feature = "peers") && arguments.systems.iter().any(|system| *system != System::Trine) {
        let text = "to measure etcd or RabbitMQ, build with --features peers (this needs protoc)".into();
        return Err(Failure { name: "arguments", unknown: false, text });
    }
    raise_limit_of_open_files()?;
    let mut rows = Vec::new();
    let mut succeeded = true;
    for series in Series::all(arguments) {
        match series.run(arguments).await {
            Ok(measured) => {
                succeeded &= series.system != System::Trine || measured.iter().all(|row| row.holds);
                rows.extend(measured);
            }
            Err(failure) => {
                eprintln!("{}: failed: {failure}", series.title());
                succeeded = false;
            }
        }
    }
    if arguments.json {
        println!("{}", serde_json::json!(rows));
    } else {
        print!("{}", report::table(&rows));
    }
    Ok(if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

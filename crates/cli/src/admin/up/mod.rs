//! `trine up`: runs a cluster on this machine. Each node is a separate process, and the nodes talk over TCP as they do
//! between machines.
//!
//! ```text
//!   trine up ──┬── spawns ──> trine serve --node node1 ...   (stdin: a pipe that only the parent holds open)
//!              ├── spawns ──> trine serve --node node2 ...   (stderr: read by the parent, into DIR/node2/log)
//!              └── spawns ──> trine serve --node node3 ...
//! ```
//!
//! # Steps
//! 1. Check everything before starting or writing anything: the ports are free, and the directory is empty or holds a
//!    cluster of this size that no other process uses. Wait for a `trine up` that stops or was killed, and for its
//!    nodes (see `directory_lock`).
//! 2. Write the marker file with the id of the cluster. `--fresh` empties the directory first.
//! 3. Start the nodes, and print the addresses when every node is ready.
//! 4. Report a node that exits, and restart it after [`RESTART_MS`], unless `--no-restart` is set.
//! 5. At SIGINT, SIGTERM or SIGHUP (not under `nohup`), let the nodes drain. A second signal kills them. The exit code
//!    is 0 if all of them exited by themselves.
//!
//! # Invariants
//! - No node outlives the parent, however the parent exits: the kernel then closes the pipe, and the node reads the end
//!   of its standard input and exits.
//! - Neither a slow terminal nor a slow log file holds up a node, a shutdown, or the other of the two: lines that do
//!   not fit are dropped there (see `log`).
//!
//! # Caveats
//! - Another program can take a port after the check and before the node uses it. The node then reports that, and `up`
//!   exits.
//! - While the parent is stopped (SIGSTOP), it reads no logs, so a node drops lines once it has filled the pipe.
//! - All nodes share one machine and one disk: the cluster survives the loss of a process, but not of the machine.

mod child;
mod directory;
mod log;
mod plan;
mod ports;
mod ready;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::Args;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use trine_protocol::tls::Tls;
use trine_settings::{FileArgs, MEMORY_MB_MIN, Port, Secret, SqsFiles, SqsNames, parse_host, parse_origin};
use trine_telemetry::log_lines;

use super::cert;
use super::directory_lock::{self, DirectoryLock};
use super::keep_from_others;
use crate::terminal::signals::StopSignals;
use crate::terminal::{Exit, Failure, print, print_error};
use child::{Ended, Supervised};
use directory::Directory;
pub(crate) use directory::{cluster_around, is_ours, mark_restored, may_restore, stopped_cluster};
use plan::Plan;
pub(crate) use plan::members;

/// Milliseconds before a node that exited is restarted, so that one that always fails does not use up the CPU.
const RESTART_MS: u64 = 2_000;
/// Most nodes of a cluster on one machine.
pub(crate) const NODES_MAX: u8 = 7;
/// Largest `--port-offset`: with it, the highest port (the lock address of the seventh node) is 65535.
const PORT_OFFSET_MAX: u16 = u16::MAX - (8_999 + NODES_MAX as u16);

#[derive(Clone, Debug, Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    pub(crate) file: FileArgs,
    /// Number of nodes, 1 to 7; the cluster keeps working while more than half of them run.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES_MAX)))]
    pub(crate) nodes: u8,
    /// Whether `nodes` is only the default, which a cluster in the directory overrides.
    #[arg(skip)]
    pub(crate) takes_any_nodes: bool,
    /// Directory for the data and logs of the nodes.
    #[arg(long, env = "TRINE_DATA_DIR", default_value = "trine-data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Delete the cluster that is in the data directory, and start a new one.
    #[arg(long)]
    pub(crate) fresh: bool,
    /// Start one node for tests: free ports as a line of JSON, temporary data, no syncs. It ends with its parent, takes
    /// only --groups and --log, and ignores all variables.
    // Here for the help only: `EphemeralArgs` reads a command line with this flag.
    #[arg(long = "ephemeral")]
    _ephemeral: bool,
    /// Add this to every port.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=i64::from(PORT_OFFSET_MAX)))]
    pub(crate) port_offset: u16,
    /// Listen for clients, HTTP and SQS on all network interfaces; by default, only programs of this machine reach the
    /// nodes. Needs TRINE_CREDENTIALS, --secure, --access or --insecure.
    #[arg(long, env = "TRINE_ALL_INTERFACES")]
    pub(crate) all_interfaces: bool,
    /// Require TLS from nodes, clients and HTTP, with certificates that are made in the data directory.
    #[arg(long)]
    pub(crate) secure: bool,
    /// Accept that other machines reach the nodes without TLS and, if the cluster has no secret, certificates or access
    /// file, without credentials.
    #[arg(long, env = "TRINE_INSECURE")]
    pub(crate) insecure: bool,
    /// Port that admits callers without credentials: client, peer, http or sqs; may be repeated.
    #[arg(long = "open-port", env = "TRINE_OPEN_PORT", value_enum, value_delimiter = ' ', value_name = "PORT")]
    pub(crate) open_ports: Vec<Port>,
    /// Do not restart a node that exits.
    #[arg(long)]
    pub(crate) no_restart: bool,
    /// Number of Raft groups, over which the keys, queues and locks are spread; fixed when the cluster is created.
    #[arg(long, default_value_t = trine_settings::GROUPS_DEFAULT)]
    pub(crate) groups: u32,
    /// Redirect lock requests over HTTP to the leader (status 307) instead of forwarding them.
    #[arg(long)]
    pub(crate) redirect_locks: bool,
    /// Site whose web pages may send requests over HTTP, such as https://queues.example; may be repeated.
    #[arg(long = "http-origin", env = "TRINE_HTTP_ORIGIN", value_delimiter = ' ', value_name = "ORIGIN", value_parser = parse_origin)]
    pub(crate) http_origins: Vec<String>,
    /// Host header to accept from a proxy on this machine, such as queues.example; may be repeated.
    #[arg(long = "http-host", env = "TRINE_HTTP_HOST", value_delimiter = ' ', value_name = "HOST", value_parser = parse_host)]
    pub(crate) http_hosts: Vec<String>,
    /// File that says who may do what, see docs/operate/grants.md; without one, every client may do everything.
    #[arg(long, env = "TRINE_ACCESS", value_name = "FILE")]
    pub(crate) access: Option<PathBuf>,
    /// The names that clients of SQS see.
    #[command(flatten)]
    pub(crate) sqs_names: SqsNames,
    /// The files that protect the ports for SQS.
    #[command(flatten)]
    pub(crate) sqs: SqsFiles,
    /// Do not serve SQS, and leave its ports to other programs.
    #[arg(long)]
    pub(crate) no_sqs: bool,
    /// Serve HTTP only on the ports from 9000, and leave those from 8000 and 7000 to other programs, such as Django.
    #[arg(long)]
    pub(crate) no_compat_ports: bool,
    /// Redis that keeps the values of the cache, such as redis://127.0.0.1:6379/0; by default, the nodes keep them.
    #[arg(long, env = "TRINE_MAIN_MEMORY", hide_env_values = true, value_name = "URL", group = "redis")]
    pub(crate) main_memory: Option<Secret>,
    /// File with that URL, which may have a password in it.
    #[arg(long, env = "TRINE_MAIN_MEMORY_FILE", value_name = "FILE", group = "redis")]
    pub(crate) main_memory_file: Option<PathBuf>,
    /// Acknowledge repeated writes of cache keys with this prefix once they are on one disk, which is faster and can
    /// lose them; may be repeated.
    #[arg(long, value_name = "PREFIX", value_parser = trine_settings::prefix::not_empty)]
    pub(crate) write_back: Vec<String>,
    /// Always write cache keys with this prefix to a majority of nodes before acknowledging them, even if a request or
    /// --write-back asks for write-back; may be repeated.
    #[arg(long, value_name = "PREFIX")]
    pub(crate) write_through: Vec<String>,
    /// Cache keys with this prefix may be evicted when main memory is full, whatever their writers said; may be
    /// repeated.
    #[arg(long, value_name = "PREFIX", value_parser = trine_settings::prefix::not_empty)]
    pub(crate) evictable: Vec<String>,
    /// MiB of cache keys and values in each group. Beyond it, evictable values are evicted, or writes are refused.
    #[arg(long, env = "TRINE_CACHE_MB", value_name = "MIB", default_value_t = trine_settings::CACHE_MB_DEFAULT, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) cache_mb: u32,
    /// MiB of memory for the caches and buffers of each node; None for as much as fits.
    #[arg(
        long,
        value_name = "MIB",
        value_parser = clap::value_parser!(u32).range(i64::from(MEMORY_MB_MIN)..),
        help = "MiB of memory for the caches and buffers of each node; queues, locks and keys need more [default: 1024, or its share of a quarter of what the machine or the container has, if that is less]"
    )]
    pub(crate) memory_mb: Option<u32>,
    /// MiB of memory that must stay free: below it, requests that need more memory are refused. By default a tenth of
    /// what the machine or the container has; 0 refuses nothing.
    #[arg(long = "memory-reserve", value_name = "MIB")]
    pub(crate) memory_reserve_mb: Option<u32>,
    /// Threads of each node for connections and replicas. By default one fewer than its share of the cores, and at
    /// least 1.
    #[arg(long, env = "TRINE_THREADS", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
    /// Log filter of the nodes, in the syntax of RUST_LOG; this terminal shows warnings and errors too.
    #[arg(long = "log", default_value = "info", value_name = "FILTER")]
    pub(crate) log_filter: String,
}

impl UpArgs {
    /// Whether the nodes inherit the cluster's secret.
    fn has_secret() -> bool {
        let is_set = |variable| std::env::var_os(variable).is_some_and(|value| !value.is_empty());
        is_set("TRINE_CREDENTIALS") || is_set("TRINE_CREDENTIALS_FILE")
    }

    fn has_credentials(&self) -> bool {
        self.secure || self.access.is_some() || Self::has_secret()
    }

    /// Refuses what the nodes would refuse, before anything is created, and names the flags of this command.
    pub(crate) fn check_is_closed(&self) -> Result<(), Failure> {
        let is_named = |port| self.open_ports.contains(&port);
        let names_all = is_named(Port::Client) && is_named(Port::Http) && (self.no_sqs || is_named(Port::Sqs));
        if !self.all_interfaces || self.has_credentials() || self.insecure || names_all {
            return Ok(());
        }
        Err(Failure::failed(
            "with --all-interfaces, which the Docker image sets, anybody who reaches the nodes could read, change and \
             delete all data: set a secret in TRINE_CREDENTIALS, require TLS with --secure, or accept it with \
             --insecure (TRINE_INSECURE=true)"
                .to_owned(),
        ))
    }
}

/// Runs the cluster until a signal stops it.
pub(crate) async fn run(mut args: UpArgs) -> Result<Exit, Failure> {
    keep_from_others();
    log_lines::start(|lines| {
        print_error(&format!("{lines} lines were dropped, because the terminal did not take them"))
    })
    .map_err(|error| Failure::failed(format!("cannot start a thread: {error}")))?;
    args.file.overridden.iter().for_each(|line| print_error(line));
    args.check_is_closed()?;
    if let Some(file) = &args.main_memory_file {
        let url = Secret::given_or_in_file("--main-memory", None, Some(file));
        let url = url.map_err(Failure::failed)?.unwrap_or_default();
        args.main_memory = Some(url);
    }
    DirectoryLock::cluster(&args.data_dir).wait(print_error).await;
    if args.takes_any_nodes && !args.fresh {
        args.nodes = stopped_cluster(&args.data_dir)?.map_or(args.nodes, |cluster| cluster.nodes);
    }
    let directory = Directory::check(&args.data_dir, u32::from(args.nodes), args.groups, args.fresh)?;
    wait_for_orphaned_nodes(&args.data_dir).await;
    directory_lock::wait_for_ports(|| ports::are_free(&args)).await;
    ports::check(&args)?;
    let mut signals = StopSignals::new()?;
    let directory = directory.take()?;
    let mut plan = Plan::new(&args, directory.cluster_id);
    ports::leave_out_taken_sqs(&mut plan).await;
    if args.secure {
        plan.tls = Some(make_certificates(&plan)?);
    }
    let cluster = Cluster::start(&plan, !args.no_restart);
    let outcome = cluster.watch(&plan, &mut signals).await;
    // Only now that the nodes are gone may another `trine up` use the directory.
    drop(directory);
    outcome
}

/// Makes the certificates that are missing. Returns those of a client.
fn make_certificates(plan: &Plan) -> Result<Tls, Failure> {
    let directory = plan::certificates(&plan.data_dir);
    match fs::create_dir(&directory) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            return Err(Failure::failed(format!("cannot create {}: {error}", directory.display())));
        }
        _ => {}
    }
    cert::make_missing(&directory, plan.nodes.iter().map(|node| node.name.as_str()))?;
    Tls::read(&directory.join("client.pem")).map_err(Failure::failed)
}

/// Waits for the nodes of a killed `trine up`, which notice the loss of their parent and exit.
async fn wait_for_orphaned_nodes(data_dir: &Path) {
    let directories = (1..=NODES_MAX).map(|number| DirectoryLock::node(&plan::data(data_dir, number)));
    let used: Vec<DirectoryLock> = directories.filter(DirectoryLock::is_held).collect();
    if !used.is_empty() {
        print_error(&format!("waiting for {} nodes of a `trine up` that was killed: they still end", used.len()));
        directory_lock::wait_for_all(&used).await;
    }
}

/// The running nodes.
struct Cluster {
    nodes: JoinSet<bool>,
    ended: mpsc::Receiver<Ended>,
    /// Cancelled to let the nodes drain.
    stop: CancellationToken,
    /// Cancelled to kill the nodes.
    kill: CancellationToken,
    terminal: log::Terminal,
    data_dir: PathBuf,
}

impl Cluster {
    fn start(plan: &Plan, restart: bool) -> Self {
        let stop = CancellationToken::new();
        let kill = CancellationToken::new();
        let (events, ended) = mpsc::channel(plan.nodes.len() * 2);
        let terminal = log::Terminal::default();
        let mut nodes = JoinSet::new();
        for node in &plan.nodes {
            let supervised = Supervised {
                node: node.clone(),
                restart,
                terminal: terminal.clone(),
                ended: events.clone(),
                stop: stop.clone(),
                kill: kill.clone(),
            };
            nodes.spawn(supervised.run());
        }
        Self { nodes, ended, stop, kill, terminal, data_dir: plan.data_dir.clone() }
    }

    async fn watch(mut self, plan: &Plan, signals: &mut StopSignals) -> Result<Exit, Failure> {
        let started = tokio::select! {
            announced = announce(plan, &self.terminal) => announced,
            failure = failed_to_start(&mut self.ended) => Err(failure),
            () = signals.recv() => return Ok(self.shut_down(signals).await),
        };
        if let Err(failure) = started {
            self.shut_down(signals).await;
            return Err(failure);
        }
        tokio::select! {
            () = signals.recv() => {}
            () = all_ended(&mut self.nodes) => return Err(Failure::failed("no node is running any more")),
        }
        self.terminal.print("trine: stopping; a second signal kills the nodes");
        Ok(self.shut_down(signals).await)
    }

    /// Stops all nodes and waits for them. Returns [`Exit::Failed`] if one had to be killed.
    async fn shut_down(mut self, signals: &mut StopSignals) -> Exit {
        let _stopping = directory_lock::stopping(&self.data_dir);
        self.stop.cancel();
        let killing = async {
            signals.recv().await;
            self.kill.cancel();
            std::future::pending().await
        };
        let all_exited = async {
            let mut clean = true;
            while let Some(ended) = self.nodes.join_next().await {
                clean &= ended.unwrap_or(false);
            }
            clean
        };
        let clean = tokio::select! {
            clean = all_exited => clean,
            never = killing => never,
        };
        if clean { Exit::Done } else { Exit::Failed }
    }
}

/// Prints the addresses once every node is ready. Signals are handled meanwhile, even if standard output blocks.
async fn announce(plan: &Plan, terminal: &log::Terminal) -> Result<(), Failure> {
    ready::wait(plan, terminal).await;
    terminal.started();
    let announcement = plan.announcement();
    // This fails only if the runtime shuts down.
    tokio::task::spawn_blocking(move || print(announcement.as_bytes())).await.unwrap_or(Ok(()))
}

async fn all_ended(nodes: &mut JoinSet<bool>) {
    while nodes.join_next().await.is_some() {}
}

/// Returns when a node exits during the start: it would fail again, so the whole start has failed.
async fn failed_to_start(ended: &mut mpsc::Receiver<Ended>) -> Failure {
    while let Some(Ended { name, how, by_itself, log }) = ended.recv().await {
        // A node that was killed may run the next time.
        if by_itself {
            return Failure::failed(format!("{name} {how}; its log is {}", log.display()));
        }
    }
    std::future::pending().await
}

//! The configuration of a node: its flags and environment variables, and the rules for them.
//!
//! [`ServeArgs`] is the command line as clap parses it, with a `TRINE_*` variable for each flag. [`ServeConfig`] is the
//! same after the checks, with defaults filled in. Each member has three **advertised** addresses, which others connect
//! to. The addresses on which a node **listens** default to these, and differ from them behind NAT and in containers.
//!
//! # Invariants
//! - A [`ServeConfig`] is valid: the node is one of the members, names and addresses are unique, and every address has
//!   a port.
//! - Every error is one line that names the given value and the expected one.
//!
//! # Caveats
//! - The names in `--member` count at the first start only; its addresses count at every start
//!   ([`trine_replica::start`]).
//! - The process table shows a secret that is given on the command line; a file or the environment variable hides it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};

use trine_primitives::ids::NodeId;
use trine_protocol::cluster::NodeStanding;
use trine_protocol::limits::{CREDENTIALS_BYTES_MAX, GROUPS_MAX};
use trine_protocol::saved;
use trine_protocol::small_code::SharedSort;
use trine_replica::Roster;
use trine_replica::placement::check_zone;
use trine_replica::roster::{Listed, NODES_MAX};
use trine_text::duration;

mod file;
mod machine;
mod ports;
pub mod prefix;
mod queue_metrics;
mod secret;
mod sqs;
mod stateful_set;

pub use file::FileArgs;
pub use file::read_saved;
pub use machine::{default_memory_mb, default_threads};
pub use ports::{Anonymous, Listener, Port, PortRules};
pub use queue_metrics::QueueMetricsArgs;
pub use secret::Secret;
pub use sqs::{SQS_ACCOUNT_DEFAULT, SqsArgs, SqsFiles, SqsNames};
pub use stateful_set::{Pods, StatefulSet, StatefulSetArgs};

/// Default number of groups: with three nodes, each node leads one.
pub const GROUPS_DEFAULT: u32 = 3;
/// Default number of voters per group: one of them may fail.
pub const REPLICAS_DEFAULT: u32 = 3;
/// Default memory for the caches and buffers of a node, in MiB. `trine` takes less where the machine or the container
/// has little.
pub const MEMORY_MB_DEFAULT: u32 = 1024;
/// Default of `--cache-mb`. Evictable values take less where a node has less room.
pub const CACHE_MB_DEFAULT: u32 = 1024;
/// Smallest value of `--memory-mb`: with less, a node would wait for its disk all the time.
pub const MEMORY_MB_MIN: u32 = 64;
/// Most members of a cluster. Every node connects to every other one and takes part in the bus of every group, so the
/// cost grows with their number.
pub const MEMBERS_MAX: usize = NODES_MAX;
/// The values of `--dead-after`. The shortest outlasts a failover.
const DEAD_AFTER_MS: std::ops::RangeInclusive<u64> = 5_000..=365 * 86_400_000;

/// The arguments of `trine serve`.
#[derive(Clone, Debug, clap::Args)]
pub struct ServeArgs {
    /// The settings file.
    #[command(flatten)]
    pub file: FileArgs,
    /// Name of this node; it must be one of the members.
    #[arg(long, env = "TRINE_NODE", value_name = "NAME")]
    pub node: NodeId,
    /// A member of the cluster and the addresses at which others reach it; repeat it for each member, with the same
    /// list on every node.
    #[arg(
        long = "member",
        env = "TRINE_MEMBERS",
        value_delimiter = ' ',
        required = true,
        value_name = "NAME,CLIENT_ADDR,PEER_ADDR,HTTP_ADDR"
    )]
    pub members: Vec<Member>,
    /// Data directory of this node; created if it does not exist. On a local disk, or on NFS if its file locks work.
    #[arg(long, env = "TRINE_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Address on which to listen for clients; by default, the one in --member.
    #[arg(long, env = "TRINE_LISTEN_CLIENT", value_name = "ADDR")]
    pub listen_client: Option<Address>,
    /// Address on which to listen for other nodes; by default, the one in --member.
    #[arg(long, env = "TRINE_LISTEN_PEER", value_name = "ADDR")]
    pub listen_peer: Option<Address>,
    /// Address on which to listen for HTTP; may be repeated; by default, the one in --member.
    #[arg(long, env = "TRINE_LISTEN_HTTP", value_delimiter = ' ', value_name = "ADDR")]
    pub listen_http: Vec<Address>,
    /// Address on which /metrics, /healthz and /readyz alone are served over HTTP, without authentication; for scrapers
    /// and probes.
    #[arg(long, env = "TRINE_LISTEN_METRICS", value_name = "ADDR")]
    pub listen_metrics: Option<Address>,
    /// Which queues have metrics with their name.
    #[command(flatten)]
    pub queue_metrics: QueueMetricsArgs,
    /// The port that speaks SQS.
    #[command(flatten)]
    pub sqs: SqsArgs,
    /// Id of the cluster, up to 16 hexadecimal digits of your choice; needed at the first start only, the same on every
    /// node.
    #[arg(long, env = "TRINE_CLUSTER_ID", value_name = "HEX", value_parser = parse_cluster_id)]
    pub cluster_id: Option<u64>,
    /// Let a new cluster of one node take a random id if --cluster-id is not given, so that no two installations share
    /// one.
    #[arg(long, env = "TRINE_RANDOM_CLUSTER_ID")]
    pub random_cluster_id: bool,
    /// Join an existing cluster: start this node, then run `trine cluster add`. As members, give this node and at least
    /// one of the cluster.
    #[arg(long, env = "TRINE_JOIN")]
    pub join: bool,
    /// The StatefulSet that this node is a pod of.
    #[command(flatten)]
    pub set: StatefulSetArgs,
    /// Accept disks that are old copies, for example after all machines were restored from images. What was
    /// acknowledged since is lost. Set this for one start of every node.
    #[arg(long, env = "TRINE_ACCEPT_OLD_COPY")]
    pub accept_old_copy: bool,
    /// Number of Raft groups, over which the keys, queues and locks are spread; fixed when the cluster is created.
    #[arg(long, env = "TRINE_GROUPS", default_value_t = GROUPS_DEFAULT)]
    pub groups: u32,
    /// Nodes that hold a copy of each group; in a smaller cluster, all nodes do.
    #[arg(long, env = "TRINE_REPLICAS", default_value_t = REPLICAS_DEFAULT)]
    pub replicas: u32,
    /// Zone of this node, such as eu-west-1a. The copies of each group are spread over the zones.
    #[arg(long, env = "TRINE_ZONE", value_name = "NAME", value_parser = parse_zone)]
    pub zone: Option<String>,
    /// Time after which the replicas of a silent node go to other nodes, from 5s to 365d. The same on every node.
    #[arg(long, env = "TRINE_DEAD_AFTER", value_name = "DURATION", default_value = "10m", value_parser = duration::within::<u64>(DEAD_AFTER_MS))]
    pub dead_after: u64,
    /// Redirect lock requests over HTTP to the leader (status 307) instead of forwarding them.
    #[arg(long, env = "TRINE_REDIRECT_LOCKS")]
    pub redirect_locks: bool,
    /// Site whose web pages may send requests over HTTP, such as https://queues.example; may be repeated. Pages that
    /// the node itself serves need none.
    #[allow(rustdoc::bare_urls, reason = "the command line's help has no links")]
    #[arg(long = "http-origin", env = "TRINE_HTTP_ORIGIN", value_delimiter = ' ', value_name = "ORIGIN", value_parser = parse_origin)]
    pub http_origins: Vec<String>,
    /// Host header to accept from programs on this machine, such as the public name that a local proxy forwards; may be
    /// repeated. The members' hosts, localhost and IP addresses are always accepted.
    #[arg(long = "http-host", env = "TRINE_HTTP_HOST", value_delimiter = ' ', value_name = "HOST", value_parser = parse_host)]
    pub http_hosts: Vec<String>,
    /// Redis that keeps the values of the cache, such as redis://:PASSWORD@HOST:6379/0, the same on every node; by
    /// default, the nodes keep them.
    #[arg(long, env = "TRINE_MAIN_MEMORY", hide_env_values = true, value_name = "URL", group = "redis")]
    pub main_memory: Option<Secret>,
    /// File with that URL, which may have a password in it.
    #[arg(long, env = "TRINE_MAIN_MEMORY_FILE", value_name = "FILE", group = "redis")]
    pub main_memory_file: Option<PathBuf>,
    /// PEM file with the CAs to trust for a rediss:// URL; by default, those in SSL_CERT_FILE or
    /// those of this machine.
    #[arg(long, env = "TRINE_MAIN_MEMORY_CA", value_name = "FILE", requires = "redis")]
    pub main_memory_ca: Option<PathBuf>,
    /// Acknowledge repeated writes of cache keys with this prefix once they are on the disk of this node, which is
    /// faster and can lose them; may be repeated. By default, a write waits for a majority of nodes.
    #[arg(long, env = "TRINE_WRITE_BACK", value_name = "PREFIX", value_parser = prefix::not_empty)]
    pub write_back: Vec<String>,
    /// Always write cache keys with this prefix to a majority of nodes before acknowledging them, even if a request or
    /// --write-back asks for write-back; may be repeated.
    #[arg(long, env = "TRINE_WRITE_THROUGH", value_name = "PREFIX")]
    pub write_through: Vec<String>,
    /// Cache keys with this prefix may be evicted when main memory is full, whatever their writers said; may be
    /// repeated. Give all nodes the same prefixes.
    #[arg(long, env = "TRINE_EVICTABLE", value_name = "PREFIX", value_parser = prefix::not_empty)]
    pub evictable: Vec<String>,
    /// MiB of cache keys and values in each group. Beyond it, evictable values are evicted, or writes are refused. The
    /// same on every node. Evictable values are also evicted before a node runs out of memory or disk.
    #[arg(long, env = "TRINE_CACHE_MB", value_name = "MIB", default_value_t = CACHE_MB_DEFAULT, value_parser = clap::value_parser!(u32).range(1..))]
    pub cache_mb: u32,
    /// MiB of disk for the history of jobs on this node. Beyond it, the largest queue loses its oldest jobs. History
    /// is also deleted before the disk is full.
    #[arg(long, env = "TRINE_HISTORY_MB", value_name = "MIB", default_value_t = 4_096)]
    pub history_mb: u32,
    /// MiB of memory for caches and buffers; None for as much as fits.
    #[arg(
        long,
        env = "TRINE_MEMORY_MB",
        value_name = "MIB",
        value_parser = clap::value_parser!(u32).range(i64::from(MEMORY_MB_MIN)..),
        help = "MiB of memory for caches and buffers, 64 or more. Queues, locks and the values of the cache need more, and have no such limit [default: 1024, or a quarter of what the machine or the container has, if that is less]"
    )]
    pub memory_mb: Option<u32>,
    /// Threads for connections and replicas; the disk has its own. By default one fewer than there are cores, and at
    /// least 1.
    #[arg(long, env = "TRINE_THREADS", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub threads: Option<u16>,
    /// MiB of memory that must stay free: below it, requests that need more memory are refused. By default a tenth of
    /// what the machine or the container has; 0 refuses nothing.
    #[arg(long = "memory-reserve", env = "TRINE_MEMORY_RESERVE", value_name = "MIB")]
    pub memory_reserve_mb: Option<u32>,
    /// Secret that clients and other nodes must present on every port; better given in a file or in the environment,
    /// because other users can see command lines.
    #[arg(long, env = "TRINE_CREDENTIALS", hide_env_values = true, value_name = "SECRET")]
    pub credentials: Option<Secret>,
    /// File with that secret.
    #[arg(long, env = "TRINE_CREDENTIALS_FILE", value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
    /// TLS: file or directory with this node's certificate, its key and the cluster's CA; `trine cert` makes
    /// them.
    #[arg(long, env = "TRINE_TLS_DIR", value_name = "PATH")]
    pub tls_dir: Option<PathBuf>,
    /// TLS between nodes: off, accept (use it if the other side does), or demand (require it, with a certificate)
    /// [default: off, or accept with --tls-dir]. Without a secret or an open port, accept means demand.
    #[arg(long, env = "TRINE_TLS_PEER", value_enum, value_name = "MODE")]
    pub tls_peer: Option<TlsMode>,
    /// TLS for clients of the native protocol: off, accept or demand, with the default of --tls-peer.
    #[arg(long, env = "TRINE_TLS_CLIENT", value_enum, value_name = "MODE")]
    pub tls_client: Option<TlsMode>,
    /// TLS for HTTP, as --tls-client.
    #[arg(long, env = "TRINE_TLS_HTTP", value_enum, value_name = "MODE")]
    pub tls_http: Option<TlsMode>,
    /// File that says who may do what, see docs/operate/grants.md; without one, every client that gets in may do
    /// everything.
    #[arg(long, env = "TRINE_ACCESS", value_name = "FILE")]
    pub access: Option<PathBuf>,
    /// Port that admits callers without credentials: client, peer, http or sqs; may be repeated. By default, a secret,
    /// certificates or an access file close every port.
    #[arg(long = "open-port", env = "TRINE_OPEN_PORT", value_enum, value_delimiter = ' ', value_name = "PORT")]
    pub open_ports: Vec<Port>,
    /// Accept that other machines reach this node without TLS and, if it has no secret, certificates or access file,
    /// without credentials.
    #[arg(long, env = "TRINE_INSECURE")]
    pub insecure: bool,
    /// Log filter, in the syntax of RUST_LOG.
    #[arg(long = "log", env = "TRINE_LOG", default_value = "info", value_name = "FILTER")]
    pub log_filter: String,
    /// Format of the log lines, which go to standard error.
    #[arg(long, env = "TRINE_LOG_FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
    /// Do not raise the cluster's feature level by itself a day after an upgrade; `trine cluster upgrade` raises it.
    #[arg(long, env = "TRINE_NO_AUTO_UPGRADE")]
    pub no_auto_upgrade: bool,
    /// Read and write the feature level after the newest, to test upgrades.
    #[arg(long, hide = true)]
    pub rehearse_next_level: bool,
    /// Exit when standard input closes, so that a node never outlives its parent.
    #[arg(long, hide = true)]
    pub until_stdin_closes: bool,
    /// Times that tests set to shorter ones.
    #[command(flatten)]
    pub timing: TimingArgs,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Plain text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Whether a port uses TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsMode {
    /// Never.
    #[default]
    Off,
    /// If the other side does.
    Accept,
    /// Always.
    Demand,
}

/// Times in milliseconds that replace the defaults, for tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct TimingArgs {
    /// Time between two heartbeats.
    #[arg(long, hide = true)]
    pub heartbeat_ms: Option<u64>,
    /// Shortest election timeout; the longest is twice as long.
    #[arg(long, hide = true)]
    pub election_ms: Option<u64>,
    /// Length of the leader lease.
    #[arg(long, hide = true)]
    pub leader_lease_ms: Option<u64>,
    /// Length of the bus lease; it is renewed after a quarter of it.
    #[arg(long, hide = true)]
    pub bus_lease_ms: Option<u64>,
    /// Longest time for which a value stays dirty.
    #[arg(long, hide = true)]
    pub dirty_ms_max: Option<u64>,
    /// Time after which the feature level rises by itself.
    #[arg(long, hide = true)]
    pub auto_upgrade_ms: Option<u64>,
}

/// `host:port`. The host is a name or an IP address, IPv6 in brackets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address(String);

impl Address {
    /// The address as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The part before the port.
    pub fn host(&self) -> &str {
        self.0.rsplit_once(':').map_or("", |(host, _)| host)
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.0.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0)
    }

    /// Whether only this machine can reach the address.
    pub fn is_loopback(&self) -> bool {
        let host = self.host().trim_start_matches('[').trim_end_matches(']');
        host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let error = || format!("'{text}' is not an address: expected HOST:PORT, such as 127.0.0.1:4101");
        let (host, port) = text.rsplit_once(':').ok_or_else(error)?;
        let bracketed = host.starts_with('[') && host.ends_with(']');
        if host.is_empty() || host.contains(char::is_whitespace) || (host.contains(':') && !bracketed) {
            return Err(error());
        }
        port.parse::<u16>().map_err(|_| error())?;
        Ok(Self(text.to_owned()))
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// A node of the cluster with its advertised addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Name of the node.
    pub name: NodeId,
    /// Address for clients of the binary protocol.
    pub client: Address,
    /// Address for the other nodes.
    pub peer: Address,
    /// Address for HTTP, to which lock requests are redirected.
    pub http: Address,
}

impl FromStr for Member {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let [name, client, peer, http] = text.split(',').collect::<Vec<_>>()[..] else {
            return Err(format!("'{text}' is not a member: expected NAME,CLIENT_ADDR,PEER_ADDR,HTTP_ADDR"));
        };
        Ok(Self { name: name.parse()?, client: client.parse()?, peer: peer.parse()?, http: http.parse()? })
    }
}

pub fn parse_cluster_id(text: &str) -> Result<u64, String> {
    match u64::from_str_radix(text, 16) {
        Ok(id) if id != 0 => Ok(id),
        _ => Err(format!("'{text}' is not a cluster id: expected 1 to 16 hexadecimal digits that are not all 0")),
    }
}

/// Parses an origin as a browser writes it: without a path, and without the default port of its scheme.
pub fn parse_origin(text: &str) -> Result<String, String> {
    let error = || {
        format!(
            "'{text}' is not an origin: expected SCHEME://HOST or SCHEME://HOST:PORT, such as https://queues.example"
        )
    };
    let origin = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
    let (scheme, authority) = origin.split_once("://").ok_or_else(error)?;
    let own_port = match scheme {
        "http" => ":80",
        "https" => ":443",
        _ => "",
    };
    let host = authority.strip_suffix(own_port).unwrap_or(authority);
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    if scheme.is_empty() || host.is_empty() || !host.bytes().all(allowed) {
        return Err(error());
    }
    Ok(format!("{scheme}://{host}"))
}

/// Reads a host without its port, as a browser writes it.
pub fn parse_host(text: &str) -> Result<String, String> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if text.is_empty() || !text.bytes().all(allowed) {
        return Err(format!("'{text}' is not the name of a host: expected one without a port, such as queues.example"));
    }
    Ok(text.trim_end_matches('.').to_ascii_lowercase())
}

/// Why a configuration is wrong, in one line for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

/// A valid configuration of a node.
#[derive(Clone, Debug)]
pub struct ServeConfig {
    /// The settings as they were given. Where a field below has the same name, that one counts.
    pub flags: ServeArgs,
    /// All nodes of the cluster, this one included, sorted by name.
    pub members: Vec<Member>,
    /// Address on which the node listens for clients.
    pub listen_client: Address,
    /// Address on which the node listens for other nodes.
    pub listen_peer: Address,
    /// Addresses on which the node listens for HTTP.
    pub listen_http: Vec<Address>,
    /// Whether a new data directory gets a random cluster id if `--cluster-id` is not given.
    pub random_cluster_id: bool,
    /// Whether the node joins an existing cluster.
    pub join: bool,
    /// Whether this is the node of `trine up --ephemeral`. No flag of `trine serve` sets it.
    pub is_ephemeral: bool,
    /// The StatefulSet that this node is a pod of.
    pub set: Option<StatefulSet>,
    /// URL of the Redis that is the main memory of the cache; None if the nodes keep the values.
    pub main_memory: Option<Secret>,
    /// Memory for caches and buffers, in MiB.
    pub memory_mb: u32,
    /// Secret that clients and other nodes must present; empty for none.
    pub credentials: Secret,
    /// Whether that secret was given, but empty: most likely a variable that was meant to have one.
    pub has_empty_secret: bool,
    /// Whether the settings file has a mistake now, so that the node would not start again.
    pub refuses_file: Arc<AtomicBool>,
    /// `--cache-mb`, which follows the settings file.
    pub cache_mb: Arc<AtomicU32>,
    /// The advice with which the node ends if its data is damaged.
    pub if_damaged: String,
    /// Whether connections between nodes use TLS.
    pub tls_peer: TlsMode,
    /// The same for clients of the native protocol.
    pub tls_client: TlsMode,
    /// The same for HTTP.
    pub tls_http: TlsMode,
}

impl ServeConfig {
    /// Checks the arguments and fills in the defaults.
    ///
    /// # Errors
    /// The first mistake, in one line.
    pub fn new(args: ServeArgs) -> Result<Self, ConfigError> {
        let flags = args.clone();
        let mut members = args.members;
        let set = args.set.check(args.node, &members).map_err(ConfigError)?;
        // A pod that is not among the founders of its StatefulSet adds itself to the members, and joins.
        let later_pod = set.as_ref().filter(|set| set.ordinal >= set.founders).map(|set| set.pods[set.ordinal].clone());
        let join = args.join || later_pod.is_some();
        members.extend(later_pod);
        members.shared_sort_by_key(|member| member.name);
        let own = members.iter().find(|member| member.name == args.node).cloned();
        let own = own.ok_or_else(|| {
            let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
            ConfigError(format!("--node {} is not one of the members: {}", args.node, names.join(", ")))
        })?;
        let listen_http = if args.listen_http.is_empty() { vec![own.http] } else { args.listen_http };
        let credentials = Secret::given_or_in_file("--credentials", args.credentials, args.credentials_file.as_deref());
        let credentials = credentials.map_err(ConfigError)?;
        let main_memory = Secret::given_or_in_file("--main-memory", args.main_memory, args.main_memory_file.as_deref());
        let main_memory = main_memory.map_err(ConfigError)?.map(|url| saved::visible(url.reveal()).into());
        let tls_default = if args.tls_dir.is_some() { TlsMode::Accept } else { TlsMode::Off };
        let mut config = Self {
            flags,
            listen_client: args.listen_client.unwrap_or(own.client),
            listen_peer: args.listen_peer.unwrap_or(own.peer),
            listen_http,
            random_cluster_id: args.random_cluster_id && members.len() == 1 && !join,
            join,
            is_ephemeral: false,
            set,
            main_memory,
            memory_mb: args.memory_mb.unwrap_or(MEMORY_MB_DEFAULT),
            has_empty_secret: credentials == Some(Secret::default()),
            if_damaged: String::new(),
            refuses_file: Arc::default(),
            cache_mb: Arc::new(args.cache_mb.into()),
            credentials: credentials.unwrap_or_default(),
            tls_peer: args.tls_peer.unwrap_or(tls_default),
            tls_client: args.tls_client.unwrap_or(tls_default),
            tls_http: args.tls_http.unwrap_or(tls_default),
            members,
        };
        config.check()?;
        // Without a secret, only its certificate tells a node from a stranger.
        if config.tls_peer == TlsMode::Accept && !config.has_secret() && !config.flags.open_ports.contains(&Port::Peer)
        {
            config.tls_peer = TlsMode::Demand;
        }
        Ok(config)
    }

    fn check(&self) -> Result<(), ConfigError> {
        let fail = |line: String| Err(ConfigError(line));
        if self.members.len() > MEMBERS_MAX {
            return fail(format!("{} members are too many: a cluster has at most {MEMBERS_MAX}", self.members.len()));
        }
        let mut names = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for Member { name, client, peer, http } in &self.members {
            if !names.insert(name) {
                return fail(format!("--member {name} is given twice"));
            }
            for address in [client, peer, http] {
                if address.port() == 0 {
                    return fail(format!("--member {name}: {address} has port 0, to which nobody can connect"));
                }
                if !addresses.insert(address) {
                    return fail(format!("--member {name}: {address} is given twice"));
                }
            }
        }
        for (flag, count) in [("groups", self.flags.groups), ("replicas", self.flags.replicas)] {
            check_count(flag, count).or_else(|why| fail(format!("--{flag} {why}")))?;
        }
        if self.has_secret() && saved::visible(self.credentials.reveal()).is_empty() {
            return fail("--credentials has only white space, which anybody can guess: give a secret".to_owned());
        }
        let bytes = self.credentials.reveal().len();
        if bytes > CREDENTIALS_BYTES_MAX {
            return fail(format!("--credentials has {bytes} bytes: expected at most {CREDENTIALS_BYTES_MAX}"));
        }
        let modes = [("peer", self.tls_peer), ("client", self.tls_client), ("http", self.tls_http)];
        if let (None, Some((port, _))) = (&self.flags.tls_dir, modes.iter().find(|(_, mode)| *mode != TlsMode::Off)) {
            return fail(format!("--tls-{port} needs certificates: give them with --tls-dir"));
        }
        self.check_timing()
    }

    fn check_timing(&self) -> Result<(), ConfigError> {
        let TimingArgs { heartbeat_ms, election_ms, leader_lease_ms, bus_lease_ms, dirty_ms_max, .. } =
            self.flags.timing;
        if [heartbeat_ms, election_ms, leader_lease_ms, bus_lease_ms, dirty_ms_max].contains(&Some(0)) {
            return Err(ConfigError("a time of 0 ms is out of range: expected 1 or more".into()));
        }
        let heartbeat_ms = heartbeat_ms.unwrap_or(100);
        let election_ms = election_ms.unwrap_or(600);
        let leader_lease_ms = leader_lease_ms.unwrap_or(500);
        if heartbeat_ms >= leader_lease_ms || leader_lease_ms >= election_ms {
            return Err(ConfigError(format!(
                "heartbeat {heartbeat_ms} ms, leader lease {leader_lease_ms} ms and election timeout {election_ms} ms must grow in this order"
            )));
        }
        Ok(())
    }

    /// All addresses on which the node listens.
    pub fn listening(&self) -> impl Iterator<Item = &Address> {
        let others = self.listen_http.iter().chain(&self.flags.listen_metrics).chain(&self.flags.sqs.listen_sqs);
        [&self.listen_client, &self.listen_peer].into_iter().chain(others)
    }

    /// Whether clients of SQS use TLS.
    pub fn tls_sqs(&self) -> TlsMode {
        if self.flags.sqs.files.sqs_certificate.is_some() { TlsMode::Demand } else { self.tls_http }
    }

    /// The entry of this node in the list of members.
    pub fn own(&self) -> &Member {
        self.members
            .iter()
            .find(|member| member.name == self.flags.node)
            .expect("`new` checked that the node is a member")
    }

    /// The names under which programs of this machine may ask for the node over HTTP, in lower case.
    pub fn own_hosts(&self) -> Vec<String> {
        let members = self.members.iter().flat_map(|member| [&member.client, &member.peer, &member.http]);
        let own = members.chain([&self.listen_client, &self.listen_peer]).chain(&self.listen_http);
        let own = own.chain(&self.flags.sqs.listen_sqs);
        let of_sqs = self.flags.sqs.names.sqs_url.as_ref().and_then(|url| url.parse::<hyper::Uri>().ok());
        let own = own.map(Address::host).chain(of_sqs.as_ref().and_then(hyper::Uri::host));
        own.map(str::to_ascii_lowercase).chain(self.flags.http_hosts.iter().cloned()).collect()
    }

    /// The list of nodes with which the cluster starts. A node that joins uses it to find the cluster.
    pub fn roster(&self) -> Roster {
        roster_of(&self.members, self.flags.replicas)
    }
}

/// Checks the ranges that clap does not, because these flags end with another exit code than clap's.
pub fn check_count(flag: &str, count: u32) -> Result<(), String> {
    match flag {
        "groups" if !(1..=GROUPS_MAX).contains(&count) => {
            Err(format!("{count} is out of range: expected 1 to {GROUPS_MAX}"))
        }
        "replicas" if count == 0 => Err("0 is out of range: expected 1 or more; 3 survive the loss of one node".into()),
        _ => Ok(()),
    }
}

/// The list of nodes with which a cluster of these members starts.
pub fn roster_of(members: &[Member], replicas: u32) -> Roster {
    let listed = |member: &Member| Listed {
        incarnation: None,
        client: member.client.to_string(),
        peer: member.peer.to_string(),
        http: member.http.to_string(),
        standing: NodeStanding::Voter,
    };
    let nodes = members.iter().map(|member| (member.name, listed(member))).collect();
    Roster { version: 0, replicas, nodes, ..Roster::default() }
}

/// Parses a test's command line, without the variables that the developer's shell sets for a cluster of theirs.
#[doc(hidden)]
pub fn parse_flags<P: clap::Parser>(
    words: impl IntoIterator<Item = impl Into<std::ffi::OsString> + Clone>,
) -> Result<P, clap::Error> {
    let command = P::command().mut_args(|flag| flag.env(None));
    P::from_arg_matches(&command.try_get_matches_from(words)?)
}

pub fn parse_zone(text: &str) -> Result<String, String> {
    check_zone(text).map(|()| text.to_owned())
}

#[cfg(test)]
mod tests {
    use trine_primitives::ids::{GroupId, ReplicaId};

    use super::*;

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: ServeArgs,
    }

    fn parse(line: &str) -> Result<ServeConfig, String> {
        let words = std::iter::once("serve").chain(line.split_whitespace());
        let line = parse_flags::<CommandLine>(words).map_err(|error| error.to_string())?;
        ServeConfig::new(line.args).map_err(|error| error.to_string())
    }

    fn member(number: u16) -> String {
        format!("--member node{number},h:{},h:{},h:{}", 4100 + number, 4200 + number, 8999 + number)
    }

    fn three() -> String {
        // Not sorted, because the order on the command line must not decide where the groups are.
        format!("--node node2 --data-dir d {} {} {}", member(3), member(1), member(2))
    }

    #[test]
    fn listen_addresses_default_to_the_advertised_ones() {
        let config = parse(&three()).unwrap();
        assert_eq!(config.roster().names(), [1, 2, 3].map(NodeId::numbered));
        assert_eq!((config.listen_client.as_str(), config.listen_peer.as_str()), ("h:4102", "h:4202"));
        assert_eq!(config.listen_http, ["h:9001".parse().unwrap()]);
        let config = parse(&format!("{} --listen-http [::1]:1 --listen-http 0.0.0.0:2", three())).unwrap();
        assert_eq!(config.listen_http, ["[::1]:1".parse().unwrap(), "0.0.0.0:2".parse().unwrap()]);
        assert!(config.listen_http[0].is_loopback() && !config.listen_http[1].is_loopback());
    }

    #[test]
    fn origins_are_written_as_browsers_write_them() {
        let line = format!("{} --http-origin HTTPS://Queues.Example:443/ --http-origin http://[::1]:8080", three());
        assert_eq!(parse(&line).unwrap().flags.http_origins, ["https://queues.example", "http://[::1]:8080"]);
        for wrong in ["*", "queues.example", "https://", "https://a.example/page", "https://*.example"] {
            let error = parse(&format!("{} --http-origin {wrong}", three())).unwrap_err();
            assert!(error.contains(&format!("'{wrong}' is not an origin")), "{error}");
        }
    }

    #[test]
    fn the_hosts_of_the_members_and_those_that_are_given_are_its_own() {
        let hosts = parse(&format!("{} --http-host Queues.Example", three())).unwrap().own_hosts();
        assert!(["h", "queues.example"].iter().all(|host| hosts.iter().any(|own| own == host)), "{hosts:?}");
        for wrong in ["queues.example:80", "https://queues.example", "*"] {
            let error = parse(&format!("{} --http-host {wrong}", three())).unwrap_err();
            assert!(error.contains("is not the name of a host"), "{error}");
        }
    }

    #[test]
    fn secrets_may_be_in_files_and_are_never_printed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        let url = "redis://:sesame@h:1/0";
        std::fs::write(&path, format!("{url}\n")).unwrap();
        let file = path.display();
        let in_files = format!("--credentials-file {file} --main-memory-file {file} --main-memory-ca ca");
        for secrets in [in_files, format!("--credentials {url} --main-memory {url}")] {
            let config = parse(&format!("{} {secrets}", three())).unwrap();
            assert_eq!(config.main_memory.as_ref().map(Secret::reveal), Some(url));
            assert_eq!(config.credentials.reveal(), url);
            assert!(!format!("{config:?}").contains("sesame"), "{config:?}");
        }
        for twice in ["--credentials a --credentials-file b", "--main-memory a --main-memory-file b"] {
            let error = parse(&format!("{} {twice}", three())).unwrap_err();
            assert!(error.contains("cannot be used with"), "{error}");
        }
    }

    #[test]
    fn tls_is_off_without_certificates_and_accepted_with_them() {
        let modes = |line: &str| {
            let config = parse(&format!("{} {line}", three())).unwrap();
            (config.tls_peer, config.tls_client, config.tls_http)
        };
        assert_eq!(modes(""), (TlsMode::Off, TlsMode::Off, TlsMode::Off));
        for more in ["--credentials s", "--open-port peer"] {
            assert_eq!(modes(&format!("--tls-dir d {more}")), (TlsMode::Accept, TlsMode::Accept, TlsMode::Accept));
        }
        assert_eq!(modes("--tls-dir d"), (TlsMode::Demand, TlsMode::Accept, TlsMode::Accept));
        let each = "--tls-dir d --tls-peer demand --tls-http off";
        assert_eq!(modes(each), (TlsMode::Demand, TlsMode::Accept, TlsMode::Off));
    }

    #[test]
    fn groups_are_spread_over_the_nodes() {
        let four = format!("{} {}", three(), member(4));
        let roster = parse(&four).unwrap().roster();
        let placement = |group| roster.placement(GroupId(group), false);
        let voters = |group| placement(group).iter().map(|id| id.to_string()).collect::<Vec<_>>().join(" ");
        assert_eq!(voters(0), "node1 node2 node3");
        assert_eq!(voters(1), "node2 node3 node4");
        assert_eq!(voters(2), "node3 node4 node1");
        assert_eq!(voters(3), "node4 node1 node2");
        assert_eq!(voters(4), "node1 node2 node3");
        let one = parse(&format!("--node node1 --data-dir d {}", member(1))).unwrap();
        assert_eq!(one.roster().placement(GroupId(2), false), [ReplicaId::founder(NodeId::numbered(1))]);
    }

    #[test]
    fn each_mistake_has_its_own_error() {
        let cases = [
            (three().replace("node2 --data", "node9 --data"), "not one of the members: node1, node2, node3"),
            (format!("{} {}", three(), member(1)), "node1 is given twice"),
            (three().replace("h:4103", "h:4101"), "h:4101 is given twice"),
            (three().replace("h:4103", "h:0"), "port 0"),
            (three().replace("h:4103", "h4103"), "'h4103' is not an address"),
            (three().replace("h:4103", "::1:7"), "'::1:7' is not an address"),
            (three().replace("h:4103", "h:70000"), "'h:70000' is not an address"),
            (three().replace(",h:4103", ""), "is not a member"),
            (three().replace("node3,", "Node3,"), "is not a node name"),
            (format!("{} --groups 0", three()), "--groups 0 is out of range"),
            (format!("{} --tls-client demand", three()), "--tls-client needs certificates"),
            (format!("{} --replicas 0", three()), "--replicas 0"),
            (format!("{} --cluster-id xyz", three()), "'xyz' is not a cluster id"),
            (format!("{} --cluster-id 0", three()), "'0' is not a cluster id"),
            (format!("{} --heartbeat-ms 500", three()), "must grow in this order"),
            (format!("{} --bus-lease-ms 0", three()), "0 ms is out of range"),
            ("--node node1 --data-dir d".into(), "--member"),
        ];
        for (line, expected) in cases {
            let error = parse(&line).expect_err(&line);
            assert!(error.contains(expected), "{line}\n{error}");
        }
    }
}

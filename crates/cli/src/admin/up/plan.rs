//! The addresses and arguments of every node.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use trine_protocol::tls::Tls;
use trine_settings::{Member, Secret, default_memory_mb, default_threads};

use super::UpArgs;

/// The use of each port, and its number minus the number of the node: node 1 listens for clients on 4101.
pub(super) const PORTS: [(&str, u16); 5] = [
    ("clients", 4_100),
    ("peers", 4_200),
    ("queue HTTP", QUEUE_HTTP),
    ("lock HTTP", 8_999),
    ("cache HTTP", CACHE_HTTP),
];
const QUEUE_HTTP: u16 = 7_999;
const CACHE_HTTP: u16 = 6_999;
/// Those of [`PORTS`] that only clients of the older REST routes expect. Every HTTP port serves every route.
pub(super) const COMPAT_PORTS: [u16; 2] = [QUEUE_HTTP, CACHE_HTTP];

/// The port of a node for one of [`PORTS`]. Nodes count from 1. The limit of `--port-offset` prevents an overflow.
pub(super) fn port(base: u16, number: u8, offset: u16) -> u16 {
    base + u16::from(number) + offset
}

/// The ports for SQS, which only the first three nodes have. No other port of a three-node cluster ends in 4, 5 or 6,
/// so these collide with none of a second such cluster whose offset differs by a multiple of ten.
const SQS_PORTS: [u16; 3] = [9_324, 9_325, 9_326];

const LOOPBACK: &str = "127.0.0.1";
const ALL_INTERFACES: &str = "0.0.0.0";
/// The name of the directory with the certificates.
pub(super) const CERTIFICATES: &str = "tls";
/// The data directory of a node. Nodes count from 1.
pub(super) fn data(data_dir: &Path, number: u8) -> PathBuf {
    data_dir.join(format!("node{number}")).join("data")
}

/// The directory with the certificates of a cluster.
pub(super) fn certificates(data_dir: &Path) -> PathBuf {
    data_dir.join(CERTIFICATES)
}

/// The addresses of a node, in the order of [`PORTS`].
fn addresses(number: u8, offset: u16) -> [String; 5] {
    PORTS.map(|(_, base)| format!("{LOOPBACK}:{}", port(base, number, offset)))
}

/// The value for `--member`. Of the three HTTP addresses it names the one for locks, because redirects lead there.
fn member(number: u8, offset: u16) -> String {
    let [client, peer, _, lock_http, _] = addresses(number, offset);
    format!("node{number},{client},{peer},{lock_http}")
}

/// The members of a cluster without an offset in this directory, and the data directory of each.
pub(crate) fn members(data_dir: &Path, nodes: u8) -> Vec<(Member, PathBuf)> {
    (1..=nodes).filter_map(|number| Some((member(number, 0).parse().ok()?, data(data_dir, number)))).collect()
}

/// One node.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) client: String,
    pub(super) peer: String,
    pub(super) queue_http: String,
    pub(super) lock_http: String,
    pub(super) cache_http: String,
    /// Where it listens for SQS, if it does.
    pub(super) sqs: Option<SocketAddr>,
    /// The directory of this node, with its data in `data` and its log in `log`.
    pub(super) directory: PathBuf,
    /// The command line without the name of the program.
    pub(super) arguments: Vec<String>,
    /// The URL of Redis, which may contain a password and so is not one of the arguments.
    pub(super) main_memory: Option<Secret>,
    /// The settings file whose log filter the node follows.
    pub(super) log_from: Option<PathBuf>,
    /// The same for the bound of the cache.
    pub(super) cache_mb_from: Option<PathBuf>,
}

impl Node {
    fn new(args: &UpArgs, number: u8) -> Self {
        let name = format!("node{number}");
        let [client, peer, queue_http, lock_http, cache_http] = addresses(number, args.port_offset);
        let directory = args.data_dir.join(&name);
        let main_memory = args.main_memory.clone();
        let host = if args.all_interfaces { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        let sqs = SQS_PORTS.get(usize::from(number - 1)).filter(|_| !args.no_sqs);
        let sqs = sqs.and_then(|port| Some((host, port.checked_add(args.port_offset)?).into()));
        Self {
            name,
            client,
            peer,
            queue_http,
            lock_http,
            cache_http,
            sqs,
            directory,
            arguments: Vec::new(),
            main_memory,
            log_from: args.file.log_from.clone(),
            cache_mb_from: args.file.cache_mb_from.clone(),
        }
    }

    pub(super) fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub(super) fn log(&self) -> PathBuf {
        self.directory.join("log")
    }
}

/// The whole cluster.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) nodes: Vec<Node>,
    cluster_id: u64,
    pub(super) data_dir: PathBuf,
    port_offset: u16,
    /// Whether other machines can use the cluster without credentials.
    is_open: bool,
    has_secret: bool,
    no_compat_ports: bool,
    secure: bool,
    sqs_scheme: &'static str,
    /// The certificates of a client, once they are made.
    pub(super) tls: Option<Tls>,
}

impl Plan {
    pub(super) fn new(args: &UpArgs, cluster_id: u64) -> Self {
        let mut nodes: Vec<Node> = (1..=args.nodes).map(|number| Node::new(args, number)).collect();
        let members: Vec<String> = (1..=args.nodes).map(|number| member(number, args.port_offset)).collect();
        for node in &mut nodes {
            node.arguments = arguments(node, &members, args, cluster_id);
        }
        let data_dir = args.data_dir.clone();
        let UpArgs { port_offset, no_compat_ports, secure, .. } = *args;
        let sqs_scheme = if secure || args.sqs.sqs_certificate.is_some() { "https" } else { "http" };
        Self {
            nodes,
            cluster_id,
            data_dir,
            port_offset,
            is_open: args.all_interfaces && !args.has_credentials(),
            has_secret: UpArgs::has_secret(),
            no_compat_ports,
            secure,
            sqs_scheme,
            tls: None,
        }
    }

    /// The text for when the cluster is ready: all addresses, and three commands to try. The first HTTP address of a
    /// node is that of [`member`], which `trine status` and the console show.
    pub(super) fn announcement(&self) -> String {
        let count = self.nodes.len();
        let nodes = if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
        let id = self.cluster_id;
        let data_dir = self.data_dir.display();
        let mut out =
            format!("Trine {}: {nodes}, cluster {id:016x}, data in {data_dir}\n\n", env!("CARGO_PKG_VERSION"));
        let scheme = if self.secure { "https" } else { "http" };
        let row = |[name, http, also, client, peer]: [&str; 5]| {
            let also = if self.no_compat_ports { String::new() } else { format!("{also:14}") };
            format!("  {name:7}{http:25}{also}{client:17}{peer}\n")
        };
        out += &row(["", "http", "also on", "clients", "peers"]);
        for node in &self.nodes {
            let also = [&node.queue_http, &node.cache_http].map(|at| at.trim_start_matches(LOOPBACK)).join(" ");
            out += &row([&node.name, &format!("{scheme}://{}", node.lock_http), &also, &node.client, &node.peer]);
        }
        if self.is_open {
            out += "\nThe nodes listen on all interfaces:\nwhoever reaches one of these ports can use the cluster.\n";
        }
        let http = &self.nodes[0].lock_http;
        let who = if self.secure { "  (with --cert, as below)" } else { "" };
        out += &format!("\n  console        {scheme}://{http}/console");
        out += &format!("\n  documentation  {scheme}://{http}/docs\n  metrics        {scheme}://{http}/metrics{who}\n");
        let sqs: Vec<_> = self.nodes.iter().filter_map(|node| Some(format!(":{}", node.sqs?.port()))).collect();
        if !sqs.is_empty() {
            out += &format!("  SQS            {}://{LOOPBACK}{}\n", self.sqs_scheme, sqs.join(" "));
        }
        out += "\nTry, in another terminal:\n";
        let endpoints: Vec<&str> = self.nodes.iter().map(|node| node.client.as_str()).collect();
        if self.port_offset != 0 || count < 3 {
            out += &format!("  export TRINE_ENDPOINTS={}\n", endpoints.join(","));
        }
        let client = certificates(&self.data_dir).join("client.pem");
        let trusted = match (self.secure, self.has_secret) {
            (true, _) => format!("--cacert {0} --cert {0} \\\n    ", client.display()),
            (false, true) => "-H \"Authorization: Bearer $TRINE_CREDENTIALS\" \\\n    ".to_owned(),
            (false, false) => String::new(),
        };
        if self.secure {
            out += &format!("  export TRINE_TLS_DIR={}\n", client.display());
        }
        if self.has_secret {
            out += "  export TRINE_CREDENTIALS=...      # the cluster's secret\n";
        }
        out += "  trine status\n  trine queue push orders 'the first one'\n";
        out += &format!("  curl {trusted}{scheme}://{http}/v1/queue/send \\\n");
        out += "    -d '{\"queue\": \"orders\", \"body\": {\"text\": \"the second one\"}}'\n";
        out += "\nCtrl-C stops the cluster; its data stays.\n";
        out
    }
}

/// Sets every flag, so that a `TRINE_*` variable in the environment of `trine up` does not change the nodes.
fn arguments(node: &Node, members: &[String], args: &UpArgs, cluster_id: u64) -> Vec<String> {
    let data_dir = node.data().to_string_lossy().into_owned();
    let mut out: Vec<String> = vec!["serve".into()];
    let mut flag = |name: &str, value: &str| out.extend([name.to_owned(), value.to_owned()]);
    flag("--node", &node.name);
    for member in members {
        flag("--member", member);
    }
    flag("--data-dir", &data_dir);
    let open = |at: &str| if args.all_interfaces { at.replace(LOOPBACK, ALL_INTERFACES) } else { at.to_owned() };
    flag("--listen-client", &open(&node.client));
    flag("--listen-peer", &node.peer);
    let http = if args.no_compat_ports {
        vec![&node.lock_http]
    } else {
        vec![&node.queue_http, &node.lock_http, &node.cache_http]
    };
    for at in http {
        flag("--listen-http", &open(at));
    }
    flag("--cluster-id", &format!("{cluster_id:016x}"));
    flag("--groups", &args.groups.to_string());
    flag("--log", &args.log_filter);
    let memory_mb = args.memory_mb.unwrap_or_else(|| default_memory_mb(args.nodes.into()));
    flag("--memory-mb", &memory_mb.to_string());
    let threads = args.threads.map_or_else(|| default_threads(args.nodes.into()), usize::from);
    flag("--threads", &threads.to_string());
    if let Some(reserve_mb) = args.memory_reserve_mb {
        flag("--memory-reserve", &reserve_mb.to_string());
    }
    for (name, values) in [
        ("--write-back", &args.write_back),
        ("--write-through", &args.write_through),
        ("--evictable", &args.evictable),
        ("--http-origin", &args.http_origins),
        ("--http-host", &args.http_hosts),
    ] {
        values.iter().for_each(|value| flag(name, value));
    }
    flag("--cache-mb", &args.cache_mb.to_string());
    if args.secure {
        let file = certificates(&args.data_dir).join(format!("{}.pem", node.name));
        flag("--tls-dir", &file.to_string_lossy());
        for port in ["--tls-peer", "--tls-client", "--tls-http"] {
            flag(port, "demand");
        }
    }
    for (name, path) in [
        ("--access", &args.access),
        ("--access-keys", &args.sqs.access_keys),
        ("--sqs-certificate", &args.sqs.sqs_certificate),
    ] {
        path.iter().for_each(|path| flag(name, &path.to_string_lossy()));
    }
    args.sqs_names.sqs_url.iter().for_each(|url| flag("--sqs-url", url));
    if args.sqs_names.sqs_account != trine_settings::SQS_ACCOUNT_DEFAULT
        || std::env::var_os("TRINE_SQS_ACCOUNT").is_some()
    {
        // Passed only when needed: the program may have been replaced by an older one, which would refuse the flag.
        flag("--sqs-account", &args.sqs_names.sqs_account);
    }
    flag("--log-format", "text");
    args.open_ports.iter().for_each(|port| flag("--open-port", &port.to_string()));
    if args.insecure {
        out.push("--insecure".into());
    }
    if args.redirect_locks {
        out.push("--redirect-locks".into());
    }
    out.push("--until-stdin-closes".into());
    out
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use trine_settings::parse_flags;

    use super::*;
    use crate::admin::up::PORT_OFFSET_MAX;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        up: UpArgs,
    }

    #[derive(Parser)]
    struct Serve {
        #[command(flatten)]
        serve: trine_settings::ServeArgs,
    }

    fn plan(line: &str) -> Plan {
        let words = std::iter::once("up").chain(line.split_whitespace());
        Plan::new(&parse_flags::<CommandLine>(words).unwrap().up, 0xab)
    }

    #[test]
    fn nodes_listen_on_the_documented_ports() {
        let plan = plan("");
        let second = &plan.nodes[1];
        let at = [&second.client, &second.peer, &second.queue_http, &second.lock_http, &second.cache_http];
        assert_eq!(at, ["127.0.0.1:4102", "127.0.0.1:4202", "127.0.0.1:8001", "127.0.0.1:9001", "127.0.0.1:7001"]);
        let text = plan.announcement();
        for want in
            ["http://127.0.0.1:9000 ", " :8002 :7002 ", ":9000/console\n", ":9000/v1/queue/send ", "00000000000000ab"]
        {
            assert!(text.contains(want), "{text}");
        }
        assert!(!text.contains("TRINE_ENDPOINTS"));
        let moved = super::tests::plan("--port-offset 100 --nodes 1");
        assert_eq!(moved.nodes[0].cache_http, "127.0.0.1:7100");
        assert!(moved.announcement().contains("TRINE_ENDPOINTS=127.0.0.1:4201\n"));
    }

    #[test]
    fn three_nodes_serve_sqs_if_there_are_such_ports() {
        assert!(plan("--nodes 5 --port-offset 10").announcement().contains("http://127.0.0.1:9334 :9335 :9336\n"));
        assert_eq!(plan("--all-interfaces").nodes[1].sqs, "0.0.0.0:9325".parse().ok());
        for options in ["--no-sqs", &format!("--port-offset {PORT_OFFSET_MAX}")] {
            assert!(!plan(options).announcement().contains("SQS"), "{options}");
        }
        let mut others = PORTS.iter().flat_map(|(_, base)| (1..=3).map(|number| port(*base, number, 0)));
        assert!(others.all(|other| SQS_PORTS.iter().all(|sqs| sqs % 10 != other % 10)));
    }

    #[test]
    fn the_announcement_fits_80_columns() {
        for options in ["", "--all-interfaces", "--secure --port-offset 20000"] {
            let text = plan(options).announcement();
            assert!(text.lines().all(|line| line.len() <= 80), "{text}");
        }
    }

    #[test]
    fn all_interfaces_are_for_clients_and_http_alone() {
        let plan = plan("--all-interfaces --http-origin https://queues.example");
        let args = parse_flags::<Serve>(&plan.nodes[0].arguments).unwrap().serve;
        assert_eq!(args.http_origins, ["https://queues.example"]);
        let config = trine_settings::ServeConfig::new(args).unwrap();
        let http: Vec<&str> = config.listen_http.iter().map(|at| at.as_str()).collect();
        assert_eq!(http, ["0.0.0.0:8000", "0.0.0.0:9000", "0.0.0.0:7000"]);
        assert_eq!((config.listen_client.as_str(), config.listen_peer.as_str()), ("0.0.0.0:4101", "127.0.0.1:4201"));
        assert_eq!(config.own().client.as_str(), "127.0.0.1:4101", "the nodes still find each other");
        assert!(plan.announcement().contains("listen on all interfaces"));
    }

    #[test]
    fn a_secure_cluster_requires_tls_everywhere_and_says_how_to_reach_it() {
        let plan = plan("--secure --data-dir /d");
        let args = parse_flags::<Serve>(&plan.nodes[1].arguments).unwrap().serve;
        let config = trine_settings::ServeConfig::new(args).unwrap();
        assert_eq!(config.flags.tls_dir, Some(PathBuf::from("/d/tls/node2.pem")));
        assert_eq!([config.tls_peer, config.tls_client, config.tls_http], [trine_settings::TlsMode::Demand; 3]);
        let text = plan.announcement();
        assert!(text.contains("export TRINE_TLS_DIR=/d/tls/client.pem\n") && !text.contains("http://"), "{text}");
        assert!(text.contains("curl --cacert /d/tls/client.pem --cert /d/tls/client.pem "), "{text}");
    }

    #[test]
    fn a_password_is_no_argument_of_a_node() {
        let plan = plan("--main-memory redis://:sesame@127.0.0.1:6379/0");
        for node in &plan.nodes {
            assert!(node.main_memory.as_ref().is_some_and(|url| url.reveal().contains("sesame")));
            assert!(!format!("{node:?}").contains("sesame"), "{node:?}");
        }
    }

    #[test]
    fn the_largest_offset_gives_valid_ports() {
        let last = plan(&format!("--nodes 7 --port-offset {PORT_OFFSET_MAX}"));
        assert_eq!(last.nodes[6].lock_http, "127.0.0.1:65535");
    }

    #[test]
    fn nodes_share_the_memory_unless_they_are_told_how_much_to_take() {
        let memory_mb = |line: &str| {
            let args = parse_flags::<Serve>(&plan(line).nodes[0].arguments).unwrap().serve;
            args.memory_mb.expect("every flag is set")
        };
        assert_eq!(memory_mb("--nodes 7 --memory-mb 5000"), 5_000);
        assert!(memory_mb("--nodes 7") <= memory_mb("--nodes 1"));
    }

    #[test]
    fn a_node_parses_its_arguments() {
        for node in plan("--redirect-locks --groups 5 --data-dir /d --log warn").nodes {
            let args = parse_flags::<Serve>(&node.arguments).unwrap().serve;
            assert!(args.until_stdin_closes && args.redirect_locks);
            assert_eq!((args.groups, args.cluster_id, args.log_filter.as_str()), (5, Some(0xab), "warn"));
            assert_eq!((args.members.len(), args.listen_http.len()), (3, 3));
            assert_eq!(args.data_dir, PathBuf::from(format!("/d/{}/data", node.name)));
            let config = trine_settings::ServeConfig::new(args).unwrap();
            assert_eq!(config.own().http.as_str(), node.lock_http);
        }
    }
}

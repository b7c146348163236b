//! The ports of a node, and their connection limits.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;
use trine_http::http;
use trine_settings::{Address, ConfigError, Listener, Port, PortRules, ServeConfig};

use crate::native::limits::CLIENT_CONNECTIONS_MAX;

const LOG_TARGET: &str = "trine::server::ports";

/// File descriptors that are kept from clients: for the storage, for peers, and for unauthenticated connections.
const OWN_FILES: u64 = 2_048;

/// The listening sockets of a node.
#[derive(Debug)]
pub(crate) struct Ports {
    pub(crate) client: TcpListener,
    pub(crate) peer: TcpListener,
    pub(crate) http: Vec<TcpListener>,
    /// For metrics and health alone.
    pub(crate) metrics: Option<TcpListener>,
    pub(crate) sqs: Option<TcpListener>,
}

/// An address that the node cannot listen on, as one line for a person.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} for {what}: {source}{hint}")]
pub struct CannotListen {
    address: Address,
    what: &'static str,
    source: io::Error,
    hint: &'static str,
}

impl Ports {
    pub(crate) async fn bind(config: &ServeConfig) -> Result<Self, CannotListen> {
        let client = bind(&config.listen_client, "clients").await?;
        let peer = bind(&config.listen_peer, "peers").await?;
        let mut http = Vec::new();
        for address in &config.listen_http {
            http.push(bind(address, "HTTP").await?);
        }
        let metrics = match &config.flags.listen_metrics {
            Some(address) => Some(bind(address, "metrics").await?),
            None => None,
        };
        let sqs = match &config.flags.sqs.listen_sqs {
            Some(address) => Some(bind(address, "SQS").await?),
            None => None,
        };
        Ok(Self { client, peer, http, metrics, sqs })
    }

    /// Ports on loopback that the system chooses.
    pub(crate) async fn free() -> io::Result<Self> {
        let free = || TcpListener::bind("127.0.0.1:0");
        Ok(Self {
            client: free().await?,
            peer: free().await?,
            http: vec![free().await?],
            metrics: None,
            sqs: Some(free().await?),
        })
    }

    /// The bound addresses for clients, for peers, for HTTP and for SQS. The configuration may give only host names.
    pub(crate) fn addresses(&self) -> [String; 4] {
        let bound = |port: &TcpListener| port.local_addr().map(|address| address.to_string()).unwrap_or_default();
        let sqs = self.sqs.as_ref().map(bound).unwrap_or_default();
        [bound(&self.client), bound(&self.peer), self.http.iter().map(bound).collect::<Vec<_>>().join(" "), sqs]
    }

    /// Who gets in at each port. The bound addresses count, because a host name may resolve to loopback.
    pub(crate) fn rules(&self, config: &ServeConfig) -> Result<PortRules, ConfigError> {
        let listener = |(port, socket): (Port, &TcpListener)| {
            let bound = socket.local_addr().ok();
            let is_loopback = bound.is_some_and(|bound| bound.ip().to_canonical().is_loopback());
            Listener { port, address: bound.map(|bound| bound.to_string()).unwrap_or_default(), is_loopback }
        };
        let native = [(Port::Client, &self.client), (Port::Peer, &self.peer)].into_iter();
        let http = self.http.iter().map(|socket| (Port::Http, socket));
        let sqs = self.sqs.iter().map(|socket| (Port::Sqs, socket));
        PortRules::new(config, &Vec::from_iter(native.chain(http).chain(sqs).map(listener)))
    }

    /// Names the ports that only this machine can reach, although the configuration seems meant for others.
    pub(crate) fn loopback_warning(&self, config: &ServeConfig) -> Option<String> {
        let has_far_peers =
            config.members.iter().any(|member| member.name != config.flags.node && !member.peer.is_loopback());
        // The last item says whether other machines are known to need the port.
        let named = [
            ("--listen-client", &config.listen_client, &self.client, false),
            ("--listen-peer", &config.listen_peer, &self.peer, has_far_peers),
        ];
        let http = config.listen_http.iter().zip(&self.http).map(|(given, port)| ("--listen-http", given, port, false));
        let sqs =
            config.flags.sqs.listen_sqs.iter().zip(&self.sqs).map(|(given, port)| ("--listen-sqs", given, port, false));
        let (mut addresses, mut flags) = (Vec::new(), Vec::new());
        for (flag, given, port, is_for_others) in named.into_iter().chain(http).chain(sqs) {
            let Ok(bound) = port.local_addr() else { continue };
            if bound.ip().to_canonical().is_loopback() && (is_for_others || !given.is_loopback()) {
                addresses.push(if given.is_loopback() {
                    bound.to_string()
                } else {
                    format!("{given} (which is {bound})")
                });
                flags.push(format!("{flag} 0.0.0.0:{}", bound.port()));
            }
        }
        (!addresses.is_empty()).then(|| {
            format!(
                "only this machine can reach {}: if others have to, give --member an address of a network interface, or set {}",
                addresses.join(", "),
                flags.join(" ")
            )
        })
    }
}

/// Listens with a long queue of connections that are not accepted yet. If a burst overflowed it, a health check would
/// have to repeat its first packet a second later.
async fn listen(address: &Address) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address.as_str()).await?;
    // The system lowers it to its own limit.
    rustix::net::listen(&listener, i32::MAX)?;
    Ok(listener)
}

async fn bind(address: &Address, what: &'static str) -> Result<TcpListener, CannotListen> {
    listen(address).await.map_err(|source| {
        let hint = match source.kind() {
            io::ErrorKind::AddrInUse => "; is another node running? `trine up --port-offset 10` moves all ports by 10",
            _ => "",
        };
        CannotListen { address: address.clone(), what, source, hint }
    })
}

/// How many connections of clients a node accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connections {
    /// Of the native protocol.
    pub(crate) native: usize,
    /// Of HTTP, and as many again of SQS.
    pub(crate) http: usize,
}

impl Connections {
    /// As many connections as fit beside the node's own files, under a limit of `files`.
    fn within(files: u64, has_sqs: bool) -> Self {
        let most = Self { native: CLIENT_CONNECTIONS_MAX, http: http::CONNECTIONS_MAX };
        let left = usize::try_from(files.saturating_sub(OWN_FILES.min(files / 2))).unwrap_or(usize::MAX);
        let services = 1 + usize::from(has_sqs);
        if left >= most.native + services * most.http {
            return most;
        }
        // Three shares for the native protocol, and one each for HTTP and SQS.
        Self { native: left * 3 / (3 + services), http: left / (3 + services) }
    }
}

/// Raises the limit of open files, usually 1,024, to the highest value that the system allows. Returns the connections
/// that fit into the limit: if clients could take all descriptors, the node could not open its own files.
pub(crate) fn raise_open_files(has_sqs: bool) -> Connections {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: trine_platform::open_files_ceiling(), maximum: limit.maximum };
    let mut files = raised.current;
    if limit.current != raised.current && setrlimit(Resource::Nofile, raised).is_err() {
        tracing::warn!(target: LOG_TARGET, limit = ?limit.current, "cannot raise the limit of open files");
        files = limit.current;
    }
    Connections::within(files.unwrap_or(u64::MAX), has_sqs)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: trine_settings::ServeArgs,
    }

    #[tokio::test]
    async fn a_port_that_is_on_loopback_against_appearances_is_warned_of() {
        let bind = async |host: &str, more: &str| {
            let line = format!(
                "serve --node a --data-dir d --member a,a:1,a:2,a:3 --listen-client {host}:0 --listen-peer 127.0.0.1:0 --listen-http 127.0.0.1:0 {more}"
            );
            let config =
                ServeConfig::new(trine_settings::parse_flags::<CommandLine>(line.split_whitespace()).unwrap().args)
                    .unwrap();
            let ports = Ports::bind(&config).await.unwrap();
            (ports.loopback_warning(&config), ports.addresses())
        };
        assert_eq!(bind("127.0.0.1", "").await.0, None);
        // The resolver reads this as 127.0.0.1, as it reads the machine's own name as 127.0.1.1 on Debian.
        let (warning, [client, ..]) = bind("127.1", "").await;
        assert!(client.starts_with("127.0.0.1:"), "{client}");
        assert!(warning.unwrap().contains(&format!("127.1:0 (which is {client})")));
        let (warning, _) = bind("127.0.0.1", "--member b,b:1,b:2,b:3").await;
        assert!(warning.unwrap().contains("set --listen-peer 0.0.0.0:"));
    }

    #[test]
    fn connections_leave_files_to_the_node() {
        let most = Connections { native: 16_256, http: 5_120 };
        assert_eq!([Connections::within(28_544, true), Connections::within(23_424, false)], [most; 2]);
        for files in [0, 256, 1_024, 4_096, 20_000, 23_000, 28_543, u64::MAX] {
            for services in [1, 2] {
                let Connections { native, http } = Connections::within(files, services == 2);
                assert!((native + services * http) as u64 <= files - OWN_FILES.min(files / 2), "{files}");
            }
        }
        assert_eq!(Connections::within(20_000, false), Connections { native: 13_464, http: 4_488 });
    }
}

//! Reports how a node is protected: in its log, in its metrics and in its status.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use trine_access::Access;
use trine_gateway::vitals::ClientTroubles;
use trine_primitives::ledger::Payer;
use trine_protocol::cluster::Security;
use trine_settings::{Anonymous, Listener, Port, PortRules, ServeConfig, TlsMode};
use trine_telemetry::metrics;
use trine_tls::Tls;

use crate::native::Outbox;

const LOG_TARGET: &str = "trine::server::security";

/// Time between two warnings, so that a rotated log has one too.
const WARN_EVERY: Duration = Duration::from_hours(1);

/// The warning about a secret that is given, but empty.
const EMPTY_SECRET: &str =
    "asks for no secret, because TRINE_CREDENTIALS or --credentials is empty: set it, or leave it out";

/// Every client sees a notice, so the mistake itself, which may quote a value, is only in the log.
const REFUSED_FILE: &str = "has refused its settings file, and would not start with it: its log names the mistake";

#[derive(Clone, Debug, Default)]
pub(crate) struct Protection {
    warning: Option<String>,
    rules: PortRules,
    has_credentials: bool,
    has_certificate: bool,
    has_empty_secret: bool,
    refuses_file: Arc<AtomicBool>,
    tls: Tls,
    access: Option<Arc<Access>>,
    outbox: Outbox,
}

impl Protection {
    pub(crate) fn new(
        config: &ServeConfig,
        rules: &PortRules,
        tls: &Tls,
        access: &Arc<Access>,
        outbox: &Outbox,
    ) -> Self {
        Self {
            warning: warning(config, rules),
            rules: rules.clone(),
            has_credentials: config.has_credentials(),
            has_certificate: config.flags.tls_dir.is_some(),
            has_empty_secret: config.has_empty_secret,
            refuses_file: Arc::clone(&config.refuses_file),
            tls: tls.clone(),
            access: Some(Arc::clone(access)),
            outbox: outbox.clone(),
        }
    }

    /// The terms of an identity in the access file.
    pub(crate) fn payer_of(&self, identity: &str) -> Payer {
        self.access.as_ref().map(|access| access.payer_of(identity)).unwrap_or_default()
    }

    pub(crate) fn client_troubles(&self) -> ClientTroubles {
        self.access.as_ref().map(|access| access.client_troubles()).unwrap_or_default()
    }

    /// The ports that admit callers without credentials now. A plain cluster on loopback has none to report.
    pub(crate) fn open_ports(&self) -> Vec<String> {
        let admits = |anonymous| self.access.as_ref().is_some_and(|access| access.check_anonymous(anonymous).is_ok());
        let open = self.rules.iter().filter(|(_, anonymous)| admits(*anonymous)).map(|(listener, _)| listener);
        let notable = open.filter(|listener| self.has_credentials || !listener.is_loopback);
        notable.map(|Listener { port, address, .. }| format!("{port} {address}")).collect()
    }

    pub(crate) fn status(&self) -> Security {
        let access = self.access.as_ref().and_then(|access| access.complaint());
        let public = self.tls.public().and_then(|public| public.complaint());
        let notices = [
            access.map(|why| format!("has refused its access file, and keeps the one before it: {why}")),
            self.tls.complaint().map(|why| format!("has refused its certificates, and keeps those before them: {why}")),
            public.map(|why| format!("cannot use the files of --sqs-certificate: {why}")),
            self.has_empty_secret.then(|| EMPTY_SECRET.to_owned()),
            self.refuses_file.load(Ordering::Relaxed).then(|| REFUSED_FILE.to_owned()),
        ];
        Security {
            notices: notices.into_iter().flatten().collect(),
            warning: self.warning.clone().unwrap_or_default(),
            access_digest: self.access.as_ref().and_then(|access| access.digest()).unwrap_or_default(),
            has_certificate: self.has_certificate,
            plain_peers: u32::try_from(self.outbox.plain_peers()).unwrap_or(u32::MAX),
        }
    }

    /// Warns of an empty secret, and of open ports now and each hour, until `close`.
    pub(crate) async fn warn(self, close: CancellationToken) {
        if self.has_empty_secret {
            tracing::warn!(target: LOG_TARGET, "this node {EMPTY_SECRET}");
        }
        let Some(warning) = self.warning else { return };
        metrics::node().exposed.set(1.0);
        close.run_until_cancelled(every(WARN_EVERY, || tracing::warn!(target: LOG_TARGET, "{warning}"))).await;
    }
}

async fn every(period: Duration, mut act: impl FnMut()) {
    loop {
        act();
        tokio::time::sleep(period).await;
    }
}

/// The worst harm that other machines can do on the ports that do not require TLS, and the flags that prevent it.
fn warning(config: &ServeConfig, rules: &PortRules) -> Option<String> {
    let (mut flags, mut harms) = (Vec::new(), Vec::new());
    for (Listener { port, address, is_loopback }, anonymous) in rules.iter() {
        let (mode, flag) = config.tls_at(*port);
        let has_public_certificate = *port == Port::Sqs && config.flags.sqs.files.sqs_certificate.is_some();
        if config.flags.insecure || *is_loopback || mode == TlsMode::Demand || has_public_certificate {
            continue;
        }
        flags.push(format!("{flag} demand"));
        // The number ranks the harm: 0 is the worst.
        harms.push(match (port, anonymous) {
            (Port::Peer, Anonymous::Admitted) => {
                (0, format!("anybody who reaches {address} can pose as a node, and read, change and delete all data"))
            }
            (_, Anonymous::Admitted) if config.flags.access.is_none() => {
                (1, format!("anybody who reaches {address} can read, change and delete all data"))
            }
            _ if config.has_secret() => {
                (2, format!("anybody on the way to {address} can read and change what is sent, the secret too"))
            }
            _ => (3, format!("anybody on the way to {address} can read and change what is sent without TLS")),
        });
    }
    let (rank, worst) = harms.into_iter().min()?;
    flags.dedup();
    let certificates = if config.flags.tls_dir.is_some() { "" } else { "--tls-dir and " };
    let remedy = match rank {
        0 | 1 => "remove --open-port once all callers have credentials".to_owned(),
        _ => format!("set {certificates}{}", flags.join(" ")),
    };
    Some(format!("{worst}: {remedy}, or set --insecure if this is meant"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use futures_util::FutureExt;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        serve: trine_settings::ServeArgs,
    }

    fn warned(flags: &str, ports: &[Port], address: &str) -> Option<String> {
        let line = format!("serve --node node1 --member node1,a:1,a:2,a:3 --data-dir d {flags}");
        let config =
            ServeConfig::new(trine_settings::parse_flags::<CommandLine>(line.split_whitespace()).unwrap().serve)
                .unwrap();
        let is_loopback = address.parse::<std::net::SocketAddr>().unwrap().ip().is_loopback();
        let listeners = ports.iter().map(|port| Listener { port: *port, address: address.to_owned(), is_loopback });
        warning(&config, &PortRules::new(&config, &Vec::from_iter(listeners)).unwrap())
    }

    #[test]
    fn a_port_off_loopback_is_warned_of_until_it_requires_tls() {
        let all = &[Port::Peer, Port::Client, Port::Http][..];
        for (flags, ports, words) in [
            ("--credentials s --open-port peer", all, "pose as a node"),
            ("--credentials s --open-port http", all, "can read, change and delete all data: remove --open-port"),
            ("--credentials s", all, "the secret too"),
            ("--tls-dir d", all, "set --tls-client demand --tls-http demand, or"),
            ("--access f", &[Port::Sqs], "without TLS"),
            ("--tls-dir d --tls-peer demand --tls-client demand", all, "set --tls-http demand, or"),
        ] {
            let warning = warned(flags, ports, "0.0.0.0:1").unwrap();
            assert!(warning.contains(words), "{flags}: {warning}");
        }
        assert_eq!(warned("--sqs-certificate c --access f", &[Port::Sqs], "[::]:1"), None);
        let enforced = "--tls-dir d --tls-peer demand --tls-client demand --tls-http demand";
        for (flags, address) in [("", "127.0.0.1:1"), ("", "[::1]:1"), ("--insecure", "[::]:1"), (enforced, "[::]:1")] {
            assert_eq!(warned(flags, all, address), None, "{flags} on {address}");
        }
    }

    #[tokio::test]
    async fn the_warning_comes_at_once_and_again() {
        let mut times = 0;
        every(WARN_EVERY, || times += 1).now_or_never();
        assert_eq!(times, 1);
        let enough = CancellationToken::new();
        let count = || {
            times += 1;
            if times == 4 {
                enough.cancel();
            }
        };
        enough.run_until_cancelled(every(Duration::from_millis(1), count)).await;
        assert!(times >= 4);
    }
}

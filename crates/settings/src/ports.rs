//! The rule for callers without credentials, which is the same for all ports.
//!
//! If a node has a secret, certificates or an access file, each port demands credentials unless `--open-port` names it.
//! A node that has none of them serves everybody: on loopback, and with `--insecure` on other addresses too.
//!
//! # Invariants
//! - A port that other machines reach is never open unless a setting says so.
//! - A node does not start with a port that demands credentials, but could check none.

use std::fmt;
use std::net::ToSocketAddrs;

use super::{Address, ConfigError, ServeConfig, TlsMode};

/// The kind of a port, by its users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Port {
    /// Clients of the native protocol.
    #[default]
    Client,
    /// Other nodes.
    Peer,
    /// Clients of HTTP.
    Http,
    /// Clients of SQS.
    Sqs,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Client => "client",
            Self::Peer => "peer",
            Self::Http => "http",
            Self::Sqs => "sqs",
        })
    }
}

/// When a port admits a caller without credentials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Anonymous {
    /// Never.
    #[default]
    Refused,
    /// While the access file is enforced, and gives the identity `anyone` a permission.
    IfGranted,
    /// The same, and while the file only observes: without the file, the port would be open.
    IfGrantedOrObserving,
    /// Always. An access file still decides what the caller may do.
    Admitted,
}

/// An address on which a node listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// Who connects to it.
    pub port: Port,
    /// The address, as messages show it.
    pub address: String,
    /// Whether only this machine reaches it.
    pub is_loopback: bool,
}

/// The listeners of a node, each with its rule for callers without credentials.
#[derive(Clone, Debug, Default)]
pub struct PortRules(Vec<(Listener, Anonymous)>);

impl PortRules {
    /// Applies the rule to these listeners. Those of one kind share the outcome.
    ///
    /// # Errors
    /// If the node must not start, with the ways to go on.
    pub fn new(config: &ServeConfig, listeners: &[Listener]) -> Result<Self, ConfigError> {
        let with_rule = |listener: &Listener| {
            let on_network = listeners.iter().find(|other| other.port == listener.port && !other.is_loopback);
            let anonymous = config.anonymous_at(on_network.unwrap_or(listener)).map_err(ConfigError)?;
            Ok((listener.clone(), anonymous))
        };
        listeners.iter().map(with_rule).collect::<Result<_, _>>().map(Self)
    }

    /// The rule of a kind of port.
    pub fn of(&self, port: Port) -> Anonymous {
        self.iter().find(|(listener, _)| listener.port == port).map(|(_, anonymous)| anonymous).unwrap_or_default()
    }

    /// Each listener with its rule.
    pub fn iter(&self) -> impl Iterator<Item = (&Listener, Anonymous)> {
        self.0.iter().map(|(listener, anonymous)| (listener, *anonymous))
    }
}

impl ServeConfig {
    /// The listeners that a start would open. It resolves host names, and so may block. A name that this machine does
    /// not know counts as a network address.
    pub fn listeners(&self) -> Vec<Listener> {
        let resolves_to_loopback = |address: &Address| {
            let resolved = address.as_str().to_socket_addrs();
            resolved.is_ok_and(|mut found| found.all(|found| found.ip().to_canonical().is_loopback()))
        };
        let listener = |(port, address): (Port, &Address)| Listener {
            port,
            address: address.to_string(),
            is_loopback: resolves_to_loopback(address),
        };
        let native = [(Port::Client, &self.listen_client), (Port::Peer, &self.listen_peer)].into_iter();
        let http = self.listen_http.iter().map(|address| (Port::Http, address));
        let sqs = self.flags.sqs.listen_sqs.iter().map(|address| (Port::Sqs, address));
        native.chain(http).chain(sqs).map(listener).collect()
    }

    /// Whether the node has the cluster's secret.
    pub fn has_secret(&self) -> bool {
        !self.credentials.reveal().is_empty()
    }

    /// Whether the node has a secret, certificates or an access file.
    pub fn has_credentials(&self) -> bool {
        self.has_secret() || self.flags.tls_dir.is_some() || self.flags.access.is_some()
    }

    /// Whether the callers of a port use the cluster's certificates, and the flag that says so.
    pub fn tls_at(&self, port: Port) -> (TlsMode, &'static str) {
        match port {
            Port::Client => (self.tls_client, "--tls-client"),
            Port::Peer => (self.tls_peer, "--tls-peer"),
            Port::Http | Port::Sqs => (self.tls_http, "--tls-http"),
        }
    }

    fn anonymous_at(&self, Listener { port, address, is_loopback }: &Listener) -> Result<Anonymous, String> {
        if self.flags.open_ports.contains(port) {
            return Ok(Anonymous::Admitted);
        }
        let (tls, tls_flag) = self.tls_at(*port);
        let (has_certificates, has_file) = (self.flags.tls_dir.is_some(), self.flags.access.is_some());
        // An access file has no credentials for nodes.
        let uses_file = has_file && *port != Port::Peer;
        if self.has_secret() {
            // The native protocol always carries the secret, so a client without it is not meant to get in.
            return Ok(if uses_file && *port != Port::Client { Anonymous::IfGranted } else { Anonymous::Refused });
        }
        if uses_file {
            let would_be_open = !has_certificates && (*is_loopback || self.flags.insecure);
            return Ok(if would_be_open { Anonymous::IfGrantedOrObserving } else { Anonymous::IfGranted });
        }
        if tls != TlsMode::Off {
            return Ok(Anonymous::Refused);
        }
        let or_open = format!("or name the port as open with --open-port {port}");
        if has_certificates {
            return Err(format!(
                "the {port} port on {address} could check nobody, because of {tls_flag} off: set {tls_flag} demand, give \
                 the cluster a secret with --credentials-file, {or_open}"
            ));
        }
        if *is_loopback || (self.flags.insecure && !has_file) {
            return Ok(Anonymous::Admitted);
        }
        if has_file {
            return Err(format!(
                "anybody who reaches {address} could pose as a node, which an access file does not prevent: give the \
                 nodes certificates with --tls-dir or a secret with --credentials-file, {or_open}"
            ));
        }
        let empty = if self.has_empty_secret { ", because TRINE_CREDENTIALS or --credentials is empty" } else { "" };
        Err(format!(
            "anybody who reaches {address} could read, change and delete all data{empty}: set the cluster up with \
             `trine init`, give the node certificates with --tls-dir or a secret with --credentials-file, or accept it \
             with --insecure (TRINE_INSECURE=true)"
        ))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::Anonymous::{Admitted, IfGranted, IfGrantedOrObserving, Refused};
    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        serve: crate::ServeArgs,
    }

    /// The rules for clients, peers, HTTP and SQS.
    fn rules(host: &str, flags: &str) -> Result<[Anonymous; 4], String> {
        let line =
            format!("serve --node a --member a,{host}:1,{host}:2,{host}:3 --listen-sqs {host}:4 --data-dir d {flags}");
        let config =
            ServeConfig::new(crate::parse_flags::<CommandLine>(line.split_whitespace()).unwrap().serve).unwrap();
        let rules = PortRules::new(&config, &config.listeners()).map_err(|error| error.to_string())?;
        Ok([Port::Client, Port::Peer, Port::Http, Port::Sqs].map(|port| rules.of(port)))
    }

    #[test]
    fn credentials_close_every_port_that_is_not_named_as_open() {
        for host in ["127.0.0.1", "0.0.0.0"] {
            for (flags, expected) in [
                ("--credentials s", [Refused; 4]),
                ("--credentials s --insecure", [Refused; 4]),
                ("--tls-dir d", [Refused; 4]),
                ("--credentials s --open-port http", [Refused, Refused, Admitted, Refused]),
                ("--tls-dir d --tls-http off --open-port http --open-port sqs", [Refused, Refused, Admitted, Admitted]),
                ("--credentials s --access f", [Refused, Refused, IfGranted, IfGranted]),
                ("--tls-dir d --access f --insecure", [IfGranted, Refused, IfGranted, IfGranted]),
            ] {
                assert_eq!(rules(host, flags), Ok(expected), "{flags} on {host}");
            }
        }
    }

    #[test]
    fn without_credentials_only_loopback_is_served() {
        // The resolver reads the last as 127.0.0.1, as it reads the machine's own name as 127.0.1.1 on Debian.
        for host in ["127.0.0.1", "[::1]", "[::ffff:127.0.0.1]", "127.1"] {
            assert_eq!(rules(host, ""), Ok([Admitted; 4]), "{host}");
        }
        let until_enforced = IfGrantedOrObserving;
        assert_eq!(rules("127.0.0.1", "--access f"), Ok([until_enforced, Admitted, until_enforced, until_enforced]));
        assert_eq!(rules("0.0.0.0", "--insecure"), Ok([Admitted; 4]));
        assert_eq!(rules("0.0.0.0", "--access f --open-port peer"), Ok([IfGranted, Admitted, IfGranted, IfGranted]));
    }

    #[test]
    fn a_refusal_names_the_address_and_the_ways_to_go_on() {
        for (host, flags, words) in [
            ("192.0.2.1", "", ["192.0.2.1:1", "--insecure"]),
            ("[::]", "--credentials=", ["is empty", "--tls-dir"]),
            ("127.0.0.1", "--listen-http 127.0.0.1:3 --listen-http 0.0.0.0:5", ["0.0.0.0:5", "--credentials-file"]),
            ("0.0.0.0", "--open-port client", ["0.0.0.0:2", "trine init"]),
            ("0.0.0.0", "--access f --insecure", ["pose as a node", "--open-port peer"]),
            ("127.0.0.1", "--tls-dir d --tls-client off", ["--tls-client demand", "--open-port client"]),
            ("127.0.0.1", "--tls-dir d --tls-peer off --access f", ["--tls-peer demand", "--open-port peer"]),
        ] {
            let why = rules(host, flags).unwrap_err();
            assert!(words.iter().all(|word| why.contains(word)), "{flags}: {why}");
        }
    }
}

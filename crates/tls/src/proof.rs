//! The identity that a connection has authenticated, before any request.

use std::net::IpAddr;
use std::sync::Arc;

use tokio::net::TcpStream;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Proof {
    /// No identity, but no eavesdropper: TLS without a certificate, or a connection within this machine.
    #[default]
    Nothing,
    /// No identity, and open to eavesdroppers: a connection from another machine without TLS.
    InClear,
    /// A certificate of a node of this cluster, with the node's name.
    Node(Arc<str>),
    /// A certificate of a client, with the client's name.
    Client(Arc<str>),
}

impl Proof {
    /// The proof of a connection without TLS.
    pub fn without_tls(stream: &TcpStream) -> Self {
        match (stream.local_addr(), stream.peer_addr()) {
            (Ok(own), Ok(other)) if stays_here(own.ip(), other.ip()) => Self::Nothing,
            _ => Self::InClear,
        }
    }
}

/// Whether a connection between these addresses does not leave this machine.
fn stays_here(own: IpAddr, other: IpAddr) -> bool {
    let (own, other) = (own.to_canonical(), other.to_canonical());
    other.is_loopback() || own == other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_within_this_machine_is_private_without_tls() {
        for (own, other, want) in [
            ("127.0.0.1", "127.0.0.1", true),
            ("::1", "::1", true),
            ("::ffff:127.0.0.1", "::ffff:127.0.0.1", true),
            ("192.0.2.1", "192.0.2.1", true),
            ("192.0.2.1", "192.0.2.2", false),
            ("::ffff:192.0.2.1", "::ffff:192.0.2.2", false),
            // A port of another address is redirected here.
            ("127.0.0.1", "192.0.2.2", false),
        ] {
            assert_eq!(stays_here(own.parse().unwrap(), other.parse().unwrap()), want, "{other} to {own}");
        }
    }
}

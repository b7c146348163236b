//! TCP keepalive, which detects a host that vanishes without closing its connections.
//!
//! The kernel sends and answers the probes, so a client needs no support for them, and a busy or stopped client stays
//! connected. The connection to a dead host fails after `IDLE` + `PROBES` * `INTERVAL`, 5 s.
//!
//! # Caveats
//! - While sent bytes are unacknowledged, the kernel retransmits them instead of probing, and gives up only after many
//!   minutes. Until then the timeouts for unread answers apply.

use std::time::Duration;

use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl};
use tokio::net::TcpStream;

/// Idle time before the first probe.
const IDLE: Duration = Duration::from_secs(2);
/// Time between two probes.
const INTERVAL: Duration = Duration::from_secs(1);
/// Unanswered probes after which the connection fails.
const PROBES: u32 = 3;

/// Enables TCP keepalive on an accepted connection.
pub fn enable(stream: &TcpStream) {
    let set = set_tcp_keepidle(stream, IDLE)
        .and_then(|()| set_tcp_keepintvl(stream, INTERVAL))
        .and_then(|()| set_tcp_keepcnt(stream, PROBES))
        .and_then(|()| set_socket_keepalive(stream, true));
    // This fails only if the connection is closed already, which its first read will show.
    let _closed = set;
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::{socket_keepalive, tcp_keepcnt, tcp_keepidle, tcp_keepintvl};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_host_that_vanishes_is_noticed_within_five_seconds() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        enable(&stream);
        assert!(socket_keepalive(&stream).unwrap());
        let probing = tcp_keepintvl(&stream).unwrap() * tcp_keepcnt(&stream).unwrap();
        assert_eq!(tcp_keepidle(&stream).unwrap() + probing, Duration::from_secs(5));
    }
}

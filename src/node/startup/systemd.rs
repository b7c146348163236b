//! Notifies systemd that the node listens, and that it stops. A unit of `Type=notify` waits for the first.
//!
//! systemd names a datagram socket in `NOTIFY_SOCKET`: a path, or `@` and an abstract name. Without the variable
//! nothing is sent. The crate `sd-notify` is not used because it cannot send to an abstract name.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

const LOG_TARGET: &str = "trine::server::systemd";

/// The node listens on all its addresses.
pub(crate) const READY: &str = "READY=1";
/// The node is draining before it stops.
pub(crate) const STOPPING: &str = "STOPPING=1";

/// Sends a state to systemd, if `NOTIFY_SOCKET` is set.
pub(crate) fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(&socket, state) {
        tracing::warn!(target: LOG_TARGET, ?socket, %error, "systemd could not be told {state}");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => trine_platform::abstract_socket(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

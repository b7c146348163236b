//! Linux.
//!
//! | module | job |
//! | --- | --- |
//! | `files`, `real_sync` | calls of the file system; sled's syncs |
//! | `process`, [`family`] | this process; its descendants |
//! | `memory` | the limits of the machine and of control groups |

pub mod family;
mod files;
mod memory;
mod process;
mod real_sync;

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::time::ClockId;
use tokio::io::Interest;
use tokio::net::TcpStream;

pub use files::*;
pub use memory::MemoryLimits;
pub use process::*;
pub use real_sync::sled_syncs_are_real;

/// The monotonic clock that counts sleep. `CLOCK_MONOTONIC`, which Rust's `Instant` reads, stands still in that time.
pub const LEASE_CLOCK: ClockId = ClockId::Boottime;

/// The address of a Unix socket that has no file.
pub fn abstract_socket(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Waits until [`peer_has_closed`], and reads nothing.
pub async fn until_peer_closes(stream: &TcpStream) -> io::Result<()> {
    // Unlike `READABLE`, this interest is not satisfied by bytes that wait to be read.
    stream.ready(Interest::PRIORITY).await.map(drop)
}

/// Whether the other end of a connection has closed its sending side, or is gone. Does not wait.
pub fn peer_has_closed(socket: BorrowedFd<'_>) -> bool {
    poll(&mut [PollFd::new(&socket, PollFlags::RDHUP)], Some(&Timespec::default())).is_ok_and(|count| count > 0)
}

/// Whether the other end of a socket has yet to take something that was written to it. None if that is unknown.
#[expect(unsafe_code, reason = "the call writes one integer, which outlives it")]
pub fn has_queued_output(socket: BorrowedFd<'_>) -> Option<bool> {
    let mut bytes: libc::c_int = 0;
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    (result == 0).then_some(bytes > 0)
}

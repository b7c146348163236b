//! The twin for macOS. `linux` describes each item; a comment here says how the twin differs.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::BorrowedFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use rustix::process::{Resource, Signal, getrlimit};
use rustix::time::ClockId;
use tokio::net::TcpStream;

use crate::Memory;

pub use std::env::{current_exe as program, temp_dir as spare_directory};

/// On macOS this clock counts sleep. `CLOCK_UPTIME_RAW`, which Rust's `Instant` reads there, does not.
pub const LEASE_CLOCK: ClockId = ClockId::Monotonic;
/// The same directory under its older name.
pub const OPEN_FILES: &str = "/dev/fd";
/// macOS may refuse a higher limit of open files, even if the hard limit is infinite.
const OPEN_MAX: u64 = 10_240;
/// Time between two polls of a connection that has unread bytes.
const PEEK_EVERY: Duration = Duration::from_millis(20);

fn needs_linux<T>(what: &str) -> io::Result<T> {
    Err(io::Error::new(ErrorKind::Unsupported, format!("{what} needs Linux")))
}

/// Refuses.
pub fn abstract_socket(_name: &[u8]) -> io::Result<SocketAddr> {
    needs_linux("an abstract socket")
}

/// Sees the end of a connection only behind the last unread byte.
pub fn peer_has_closed(socket: BorrowedFd<'_>) -> bool {
    match recv(socket, &mut [0_u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Ok((_, bytes)) => bytes == 0,
        Err(errno) => ![Errno::WOULDBLOCK, Errno::INTR].contains(&errno),
    }
}

/// Has the same limit as [`peer_has_closed`].
pub async fn until_peer_closes(stream: &TcpStream) -> io::Result<()> {
    while stream.peek(&mut [0]).await? > 0 {
        tokio::time::sleep(PEEK_EVERY).await;
    }
    Ok(())
}

/// Never knows.
pub fn has_queued_output(_socket: BorrowedFd<'_>) -> Option<bool> {
    None
}

/// Outside Linux, sled calls [`File::sync_all`] itself.
pub fn sled_syncs_are_real() -> bool {
    true
}

/// Swaps nothing, like a file system that lacks the call.
pub fn exchange(_one: &Path, _other: &Path) -> bool {
    false
}

/// Does nothing: APFS has no such flag.
pub fn write_in_place(_path: &Path) {}

/// Refuses.
pub fn copy_access_list(_path: &Path, _new: &File) -> io::Result<()> {
    needs_linux("copying an access control list")
}

/// Refuses.
pub fn drop_cached(_file: &File) -> io::Result<()> {
    needs_linux("dropping a file from the page cache")
}

/// Refuses.
pub fn file_in_memory(_name: &str) -> io::Result<(File, PathBuf)> {
    needs_linux("with all disks full, a file in memory")
}

/// Takes every path under `/dev` for one.
pub fn names_descriptor(path: &Path) -> bool {
    path.starts_with("/dev")
}

/// Unknown.
pub fn file_system(_path: &Path) -> Option<u32> {
    None
}

/// Raises the limit only as far as every macOS allows.
pub fn open_files_ceiling() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    limit.current.map(|current| limit.maximum.unwrap_or(u64::MAX).min(OPEN_MAX).max(current))
}

/// Asks `uname`.
pub fn host_name() -> Option<String> {
    let output = Command::new("uname").arg("-n").output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

/// Unknown.
pub fn resident_bytes() -> Option<u64> {
    None
}

/// Knows only SIGHUP, for `nohup`. A child inherits the setting, so a shell survives its own signal exactly then.
/// Asking `sigaction` would need unsafe code.
pub fn is_ignored(signal: Signal) -> bool {
    signal == Signal::HUP && Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).status().is_ok_and(|it| it.success())
}

/// Knows no limit: macOS compresses and swaps memory, and has no control groups.
#[derive(Debug)]
pub struct MemoryLimits;

impl MemoryLimits {
    /// Has nothing to find.
    pub fn find() -> Self {
        Self
    }

    /// Empty.
    pub fn measure(&self) -> Vec<Memory> {
        Vec::new()
    }
}

/// POSIX loses track of an orphan, so no process can end all its descendants.
pub mod family {
    use std::io;

    use rustix::process::{Pid, Signal};

    use crate::Process;

    /// Callers check this first.
    pub const IS_SUPPORTED: bool = false;

    /// Refuses.
    pub fn adopt_orphans() -> io::Result<()> {
        super::needs_linux("adopting orphans")
    }

    /// Refuses.
    pub fn signal_at_death_of_parent(_signal: Signal) -> io::Result<()> {
        super::needs_linux("a signal at the death of the parent")
    }

    /// Unknown.
    pub fn look_up(_pid: Pid) -> Option<Process> {
        None
    }

    /// Unknown.
    pub fn own_group() -> Option<Pid> {
        None
    }

    /// Unknown.
    pub fn is_oldest_child_stopped(_parent: Pid) -> Option<bool> {
        None
    }

    /// Unknown.
    pub fn descendants_of(_root: Pid) -> Vec<Process> {
        Vec::new()
    }
}

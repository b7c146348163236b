//! All that is particular to an operating system.
//!
//! `linux` and `portable` have the same items, and the crate exports one of the two. The portable twin needs only
//! POSIX, and serves macOS. Linux compiles both, and runs the same tests on each.
//!
//! # Invariants
//! - [`LEASE_CLOCK`] counts the time in which the machine sleeps.
//! - A sync flushes the disk's cache, unless the process has called [`skip_syncs`].
//! - What the twin cannot do, it refuses or reports as unknown.

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("Trine needs Linux or macOS: its leases rely on a clock that counts sleep");

#[cfg(target_os = "linux")]
pub mod linux;
pub mod portable;
mod sync;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;
pub use sync::{skip_syncs, sync_all, sync_data};

use rustix::process::Pid;

/// A process that is running or stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: Pid,
    /// None if the group's leader is outside this PID namespace, as after `unshare --pid --fork`, and so has no id
    /// here. No process here can join another group outside, so all that have None are in the same one.
    pub group: Option<Pid>,
    /// None if the session's leader is outside, too.
    pub session: Option<Pid>,
}

/// One limit on the memory of this process.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// Its name in a message.
    pub what: &'static str,
    /// The limit in bytes.
    pub size: u64,
    /// The bytes that are left.
    pub free: u64,
}

/// Returns the memory that this thread has freed to the operating system now. By itself, mimalloc may keep a large
/// buffer for a second or more.
pub fn release_free_memory() {
    mimalloc::collect(true);
}

/// Whether this process is the leader of its process group.
#[expect(unsafe_code, reason = "the calls take no pointer")]
pub fn leads_process_group() -> bool {
    unsafe { libc::getpgrp() == libc::getpid() }
}

/// Whether this process is the leader of its session.
#[expect(unsafe_code, reason = "the calls take no pointer")]
pub fn leads_session() -> bool {
    unsafe { libc::getsid(0) == libc::getpid() }
}

#[cfg(test)]
mod tests;

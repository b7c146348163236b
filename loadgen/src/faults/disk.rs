//! A slow or hanging disk for a running process: `strace` delays its syncs.
//!
//! A preloaded library would cost less, but Go programs make their system calls without the C library. Tracing slows
//! the other system calls of a thread too, so where latency is measured, only the threads that sync are traced.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};

use crate::cluster::failure;
use crate::failure::Failure;
use crate::nodes::POLL_EVERY;

const SYNCS: &str = "fsync,fdatasync";

/// Delays the syncs of a process until it is dropped.
pub(super) struct SlowDisk {
    strace: Child,
    log: PathBuf,
}

impl SlowDisk {
    /// Returns when the threads with these names are traced, or all threads if there is no name. The trace is written
    /// to `folder`.
    pub(super) async fn attach(pid: u32, threads: &[&str], delay: Duration, folder: &Path) -> Result<Self, Failure> {
        let log = folder.join("strace.log");
        let thread_ids = thread_ids(pid, threads)?;
        let mut command = Command::new("strace");
        if threads.is_empty() {
            command.args(["-f", "-p", &pid.to_string()]);
        }
        for id in &thread_ids {
            command.args(["-p", id]);
        }
        command.args(["-e", "signal=none", "-e", &format!("trace={SYNCS}")]);
        command.args(["-e", &format!("inject={SYNCS}:delay_enter={}", delay.as_micros())]);
        command.stdin(Stdio::null()).kill_on_drop(true);
        let strace = fs::File::create(&log).and_then(|file| command.stderr(file).spawn());
        let strace = strace.map_err(|error| failure(format!("strace cannot be started: {error}")))?;
        let mut disk = Self { strace, log };
        while disk.printed().matches(" attached").count() < thread_ids.len().max(1) {
            if !matches!(disk.strace.try_wait(), Ok(None)) {
                return Err(failure(format!("strace cannot trace the node: {}", disk.printed().trim())));
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(disk)
    }

    /// Fails if no sync was delayed, because the figures would then be those of a healthy cluster.
    pub(super) fn check_effect(&self) -> Result<(), Failure> {
        if self.printed().contains("sync(") { Ok(()) } else { Err(failure("the node made no sync to delay".into())) }
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

/// The ids of a process's threads with these names. Which of them exist depends on its version and on the machine's cores.
fn thread_ids(pid: u32, names: &[&str]) -> Result<Vec<String>, Failure> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .map_err(|error| failure(format!("the node has no threads: {error}")))?;
    let mut ids = Vec::new();
    for thread in threads.flatten() {
        if fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| names.contains(&name.trim_end())) {
            ids.push(thread.file_name().to_string_lossy().into_owned());
        }
    }
    if ids.is_empty() && !names.is_empty() {
        return Err(failure(format!("the node has none of the threads {names:?}")));
    }
    Ok(ids)
}

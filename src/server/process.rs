//! This process: its metrics from the operating system, and how it replaces itself.
//!
//! The crate `metrics-process` is not used: it names its metrics `process_*`, has none for the disk, and would add
//! `procfs` to the build to replace a dozen lines.
//!
//! # Caveats
//! - Open files and memory come from `/proc`. On systems without it their gauges stay at 0.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::gateway::vitals::Machine;
use crate::metrics;

/// The path of this program. If its file was removed or replaced since the start, `/proc/self/exe` still leads to the
/// program, but under another name in the process list.
pub(crate) fn program() -> io::Result<PathBuf> {
    let path = env::current_exe()?;
    let running = Path::new("/proc/self/exe");
    Ok(if !path.exists() && running.exists() { running.to_owned() } else { path })
}

/// Executes this program again, in the same process, with the same arguments and these additional environment
/// variables. Returns only on failure.
pub fn execute_again(variables: &[(&str, &str)]) -> io::Error {
    crate::log_lines::flush();
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    match program() {
        Ok(program) => Command::new(program).arg0(name).args(arguments).envs(variables.iter().copied()).exec(),
        Err(error) => error,
    }
}

/// Asks the operating system, and updates the gauges. Blocks: lists a directory with an entry for each open file.
pub(super) fn measure(data_dir: &Path) -> Machine {
    let disk = rustix::fs::statvfs(data_dir);
    // No limit is reported as the largest number.
    let open_files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let machine = Machine {
        open_files: match fs::read_dir("/proc/self/fd") {
            // One of the entries is the directory being read.
            Ok(files) => files.count().saturating_sub(1) as u64,
            Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => open_files_max,
            Err(_) => 0,
        },
        open_files_max,
        memory_bytes: fs::read_to_string("/proc/self/status").ok().as_deref().and_then(resident_bytes).unwrap_or(0),
        disk_size_bytes: disk.as_ref().map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize)),
        disk_free_bytes: disk.as_ref().map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
        file_system: rustix::fs::statfs(data_dir).map_or(0, |disk| disk.f_type as u32),
    };
    let gauges = metrics::process();
    gauges.open_files_max.set(machine.open_files_max as f64);
    // A measurement that fails, as when descriptors run out, must not end an alert.
    for (gauge, value) in [(&gauges.open_files, machine.open_files), (&gauges.memory_bytes, machine.memory_bytes)] {
        if value > 0 {
            gauge.set(value as f64);
        }
    }
    if disk.is_ok() {
        gauges.disk_size_bytes.set(machine.disk_size_bytes as f64);
        gauges.disk_free_bytes.set(machine.disk_free_bytes as f64);
    }
    machine
}

/// Reads the resident set size from a line like `VmRSS:   1234 kB`.
fn resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    kibibytes.checked_mul(1024)
}

/// The host name in lower case, if the system provides it. The name may resolve to a loopback address.
pub(super) fn machine() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resident_set_is_counted_in_bytes() {
        assert_eq!(resident_bytes("VmHWM:\t    9000 kB\nVmRSS:\t    1200 kB\n"), Some(1200 * 1024));
        assert_eq!(resident_bytes("VmHWM:\t    9000 kB\n"), None);
        assert_eq!(resident_bytes("VmRSS:\t    1200 MB\n"), None);
    }
}

//! The metrics of this process that come from the operating system.
//!
//! The crate `metrics-process` is not used: it names its metrics `process_*`, has none for the disk, and would add
//! `procfs` to the build to replace a dozen lines.

use std::fs;
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use trine_gateway::vitals::Machine;
use trine_telemetry::metrics;

/// Asks the operating system, and updates the gauges. Blocks: lists a directory with an entry for each open file.
pub(crate) fn measure(data_dir: &Path) -> Machine {
    let disk = rustix::fs::statvfs(data_dir);
    // No limit is reported as the largest number.
    let open_files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let machine = Machine {
        open_files: match fs::read_dir(trine_platform::OPEN_FILES) {
            // One of the entries is the directory being read.
            Ok(files) => files.count().saturating_sub(1) as u64,
            Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => open_files_max,
            Err(_) => 0,
        },
        open_files_max,
        memory_bytes: trine_platform::resident_bytes().unwrap_or(0),
        disk_size_bytes: disk.as_ref().map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize)),
        disk_free_bytes: disk.as_ref().map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
        file_system: trine_platform::file_system(data_dir).unwrap_or(0),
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

/// The host name in lower case, if the system provides it. The name may resolve to a loopback address.
pub(crate) fn machine() -> Option<String> {
    Some(trine_platform::host_name()?.to_ascii_lowercase())
}

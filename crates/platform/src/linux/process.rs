//! This process, as `/proc` shows it.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use rustix::process::{Resource, Signal, getrlimit};

/// The directory with an entry for each open file of this process.
pub const OPEN_FILES: &str = "/proc/self/fd";

/// The highest limit of open files that this process may set; None for no limit.
pub fn open_files_ceiling() -> Option<u64> {
    getrlimit(Resource::Nofile).maximum
}

/// The path of this program. If its file was removed or replaced since the start, `/proc/self/exe` still leads to the
/// program, but under another name in the process list.
pub fn program() -> io::Result<PathBuf> {
    let path = env::current_exe()?;
    let running = Path::new("/proc/self/exe");
    Ok(if !path.exists() && running.exists() { running.to_owned() } else { path })
}

/// The name of this machine.
pub fn host_name() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned())
}

/// The resident set size of this process.
pub fn resident_bytes() -> Option<u64> {
    resident(&fs::read_to_string("/proc/self/status").ok()?)
}

/// Reads the resident set size from a line like `VmRSS:   1234 kB`.
fn resident(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    kibibytes.checked_mul(1024)
}

/// Whether this process was started with the signal ignored. Ask before you set a handler.
pub fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    ignored(&status).is_some_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
}

/// The mask of ignored signals in `/proc/PID/status`. Signal 1 is the lowest bit.
fn ignored(status: &str) -> Option<u64> {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resident_set_is_counted_in_bytes() {
        assert_eq!(resident("VmHWM:\t    9000 kB\nVmRSS:\t    1200 kB\n"), Some(1200 * 1024));
        assert_eq!(resident("VmHWM:\t    9000 kB\n"), None);
        assert_eq!(resident("VmRSS:\t    1200 MB\n"), None);
    }

    #[test]
    fn the_mask_of_ignored_signals_is_read() {
        let status = "Name:\ttrine\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\nSigCgt:\t0000000180000000\n";
        assert_eq!(ignored(status), Some(0x1001));
        assert_eq!(ignored("Name:\ttrine\n"), None);
        // Rust starts every program with SIGPIPE ignored.
        assert!(is_ignored(Signal::PIPE) && !is_ignored(Signal::USR1));
    }
}

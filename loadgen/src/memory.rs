//! The memory of a process, as the kernel counts it.

use std::fs;

/// Resident memory of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Memory {
    /// Bytes now.
    pub(crate) resident_bytes: u64,
    /// Most bytes since the peak was last reset.
    pub(crate) peak_bytes: u64,
}

/// Reads the memory of a process and resets its peak. None if the process has ended.
pub(crate) fn read(pid: &str) -> Option<Memory> {
    let memory = parse(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?);
    // Without permission to reset it, the peak stays that of the whole life of the process.
    let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
    memory
}

fn parse(status: &str) -> Option<Memory> {
    let bytes = |field: &str| -> Option<u64> {
        let value = status.lines().find_map(|line| line.strip_prefix(field))?;
        let kibibytes: u64 = value.trim().strip_suffix(" kB")?.parse().ok()?;
        Some(kibibytes * 1024)
    };
    Some(Memory { resident_bytes: bytes("VmRSS:")?, peak_bytes: bytes("VmHWM:")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_parsed_from_the_status_of_a_process() {
        let status = "Name:\ttrine\nVmHWM:\t    9000 kB\nVmRSS:\t    1200 kB\n";
        assert_eq!(parse(status), Some(Memory { resident_bytes: 1200 * 1024, peak_bytes: 9000 * 1024 }));
        assert_eq!(parse("Name:\ttrine\nVmHWM:\t    9000 kB\n"), None, "a process that has ended has no memory");
    }

    #[test]
    fn a_process_has_memory_and_a_peak_that_is_no_smaller() {
        let memory = read("self").expect("this process runs");
        assert!(memory.resident_bytes > 0 && memory.peak_bytes >= memory.resident_bytes, "{memory:?}");
    }
}

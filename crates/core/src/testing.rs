//! Measures processor time and memory, for the tests of all modules.

use std::process::Command;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Tells a child process that it is to measure.
const PROBE: &str = "TRINE_TEST_PROBE";

/// The time that this thread has had on a processor.
pub(crate) fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("it is not negative")
}

/// The memory of this process, as the operating system reports it.
pub(crate) fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

/// Runs `probe` in a process of its own, where the memory of other tests does not count, and returns its figure. That
/// process runs the calling test again, and ends here.
pub(crate) fn in_own_process(probe: impl FnOnce() -> u64) -> u64 {
    if std::env::var_os(PROBE).is_some() {
        println!("figure: {} ", probe());
        std::process::exit(0);
    }
    let thread = std::thread::current();
    let mut process = Command::new(std::env::current_exe().unwrap());
    process.args(["--exact", thread.name().expect("a test's thread has its name"), "--include-ignored", "--nocapture"]);
    let output = process.env(PROBE, "1").output().unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8_lossy(&output.stdout);
    let figure = printed.split("figure: ").nth(1).and_then(|rest| rest.split_whitespace().next());
    figure.unwrap_or_else(|| panic!("{output:?}")).parse().unwrap()
}

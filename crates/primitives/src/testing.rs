//! Helpers for the tests of the state machines: measures of CPU time and memory, and lists of golden scripts.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Tells a child process that it is to measure.
const PROBE: &str = "TRINE_TEST_PROBE";

/// Chooses the size of a test that mostly computes, such as its number of random runs.
///
/// `cargo test` is not optimised, and takes the `short` form. `.ci/run simulation` sets `TRINE_FULL_TESTS` on an
/// optimised build.
pub fn short_or_full<T>(short: T, full: T) -> T {
    if std::env::var_os("TRINE_FULL_TESTS").is_some() { full } else { short }
}

/// The CPU time that this thread has used.
pub fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("it is not negative")
}

/// The memory of this process, as the operating system reports it.
pub fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    // Not `VmRSS`, which also counts the pages of code that the test happens to touch.
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

/// Runs `probe` in a process of its own, where the memory of other tests does not count, and returns its figure. That
/// process runs the calling test again, and ends here.
pub fn in_own_process(probe: impl FnOnce() -> u64) -> u64 {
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

/// The golden scripts of the crate in `crate_folder`, of which there must be at least `count_min`.
pub fn scripts(crate_folder: &str, count_min: usize) -> Vec<PathBuf> {
    let folder = Path::new(crate_folder).join("src/scripts");
    let mut paths: Vec<_> = std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(paths.len() >= count_min, "only {} scripts in {}", paths.len(), folder.display());
    paths
}

/// Runs those of the scripts for which this binary has no test.
///
/// A macro makes a test of each script when the crate is compiled, but a new script does not make Cargo compile the
/// crate again. Without this function, that script would be left out silently.
pub fn run_new_scripts(scripts: &[PathBuf], run: fn(&Path)) {
    let listed = Command::new(std::env::current_exe().unwrap()).arg("--list").output().unwrap();
    let tests = String::from_utf8(listed.stdout).unwrap();
    for path in scripts {
        let name = path.file_name().unwrap().display();
        if !tests.contains(&format!("::scripts::{name}: test")) {
            println!("{}", path.display());
            run(path);
        }
    }
}

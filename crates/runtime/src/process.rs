//! How the process of a node restarts, and how long it may take to stop.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{env, io};

use trine_platform::program;

/// Longest shutdown. Every supervisor waits longer before it kills a node: `trine up`, `docker-compose.yml`,
/// `trine.service`.
pub const STOP_MAX: Duration = Duration::from_secs(14);

/// Executes this program again, in the same process, with the same arguments and these additional environment
/// variables. Returns only on failure.
pub fn execute_again(variables: &[(&str, &str)]) -> io::Error {
    trine_telemetry::log_lines::flush();
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    match program() {
        Ok(program) => Command::new(program).arg0(name).args(arguments).envs(variables.iter().copied()).exec(),
        Err(error) => error,
    }
}

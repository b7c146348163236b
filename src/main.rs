//! The binary. Everything else is in the library, so that tests can reach it.
//!
//! `trine serve` replaces itself once with the same program, in the same process. That sets the purge delay of the
//! allocator, mimalloc, which reads it from the environment only when a program starts.
//!
//! The delay is the time after which free memory goes back to the operating system, [`PURGE_DELAY_MS`]. With a longer
//! one a node keeps the memory of its start and of every burst; without any, each queue operation costs more time.
//! `Cargo.toml` turns huge pages off (`no_thp`), because an idle node would take three times the memory. mimalloc needs
//! nothing but a C compiler to build.

use std::env;
use std::process::ExitCode;

use trine_runtime::process::execute_again;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The variable from which mimalloc reads the delay.
const PURGE_DELAY_VARIABLE: &str = "MIMALLOC_PURGE_DELAY";
/// Milliseconds before free memory goes back to the operating system.
const PURGE_DELAY_MS: &str = "100";

fn main() -> ExitCode {
    let serves = env::args_os().nth(1).is_some_and(|command| command == "serve");
    if serves && env::var_os(PURGE_DELAY_VARIABLE).is_none() {
        // Returns only if it fails. The node then runs with the allocator's own delay and keeps more memory.
        drop(execute_again(&[(PURGE_DELAY_VARIABLE, PURGE_DELAY_MS)]));
    }
    trine::cli::main()
}

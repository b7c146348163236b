//! The binary. Everything else is in the library, so that tests can reach it.
//!
//! The allocator is mimalloc, which needs nothing but a C compiler to build. `Cargo.toml` turns its huge pages off
//! (`no_thp`), because an idle node would take three times the memory.

use std::env;
use std::ffi::c_long;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Milliseconds before free memory goes back to the operating system. With a longer delay a node keeps the memory of
/// its start and of every burst; without any, each queue operation costs more time.
const PURGE_DELAY_MS: c_long = 100;

fn main() -> ExitCode {
    if env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, PURGE_DELAY_MS);
        // The allocator would wait a multiple of that delay for most of its memory.
        mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    }
    trine::cli::main()
}

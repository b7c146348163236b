//! The load generator as a process: against a server that lies, and against real clusters under faults and upgrades.
//!
//! The nodes' binary belongs to another package, and Cargo names only a package's own binaries to its tests. So the
//! tests use the one beside `trine-loadgen`, where `cargo test --workspace` puts it, and build it if it is missing.
//! `cargo test -p trine-loadgen` alone may therefore find one that is older than the sources of the nodes.

mod faults;
mod generator;
mod sqs;
mod upgrades;
mod verify;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Longest wait for anything that must come.
const PATIENCE: Duration = Duration::from_secs(60);

/// The `trine` binary, or the program that `TRINE_BIN` names.
fn trine() -> PathBuf {
    if let Some(program) = std::env::var_os("TRINE_BIN") {
        return program.into();
    }
    let folder = Path::new(env!("CARGO_BIN_EXE_trine-loadgen")).parent().expect("a folder");
    let binary = folder.join("trine");
    if !binary.exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--locked", "--package", "trine", "--bin", "trine"]).current_dir(root);
        if folder.ends_with("release") {
            build.arg("--release");
        }
        assert!(build.status().expect("cargo").success(), "the nodes' binary cannot be built");
    }
    assert!(binary.exists(), "no {}", binary.display());
    binary
}

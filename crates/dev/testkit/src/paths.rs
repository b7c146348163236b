//! Finds the repository, and the `trine` binary for tests outside of its package.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).expect("the workspace")
}

/// The program that `TRINE_BIN` names, or else the `trine` that `cargo test --workspace` has built.
///
/// Cargo builds a package's binaries only for the tests of that package. This function builds `trine` if it is missing,
/// but not if it is older than its sources. So after a change of the server, use `--workspace` and not `-p`.
pub fn trine() -> PathBuf {
    if let Some(program) = std::env::var_os("TRINE_BIN") {
        // Cargo runs a test in the folder of its package, but people type paths from the root.
        return root().join(program);
    }
    let test = std::env::current_exe().expect("the path of this test");
    let folder = test.ancestors().nth(5).expect("a test is in target/PROFILE/build/PACKAGE/HASH/out");
    let binary = folder.join("trine");
    if !binary.exists() {
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--locked", "--package", "trine", "--bin", "trine"]).current_dir(root());
        if folder.ends_with("release") {
            build.arg("--release");
        }
        assert!(build.status().expect("cargo").success(), "the nodes' binary cannot be built");
    }
    assert!(binary.exists(), "no {}", binary.display());
    binary
}

//! A Python that has the modules which a test needs.
//!
//! `.ci/python` installs all of them into `target/python`.

use std::path::PathBuf;
use std::process::Command;

use crate::paths::root;

/// The folder of the package `trine`.
pub fn package() -> PathBuf {
    root().join("protocol/python")
}

/// The first Python, 3.11 or newer, that has these modules; or the one that `TRINE_TEST_PYTHON` names.
pub fn with(modules: &[&str]) -> PathBuf {
    if let Some(python) = std::env::var_os("TRINE_TEST_PYTHON") {
        return python.into();
    }
    let modules = modules.join(", ");
    let check = format!("import sys; assert sys.version_info >= (3, 11), 'it is older than 3.11'; import {modules}");
    let mut why = String::new();
    // The developer's own Python may come first in the path; only Debian's has Debian's modules.
    for python in ["/usr/bin/python3".into(), root().join("target/python/bin/python3"), "python3".into()] {
        why = match Command::new(&python).args(["-c", &check]).output() {
            Ok(output) if output.status.success() => return python,
            Ok(output) => String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or_default().to_owned(),
            Err(error) => error.to_string(),
        };
    }
    panic!("no python3, 3.11 or newer, with {modules}: {why}; .ci/python installs one");
}

//! The last release. `.ci/released` puts its programs where the tests look for them.

use std::path::PathBuf;

const COMMIT: &str = "9b44010";
/// Its version.
pub(crate) const VERSION: &str = "0.5.0";
/// The highest feature level that it reads.
pub(crate) const LEVEL: u32 = 6;

/// One of its programs, or its Python package.
pub(crate) fn file(name: &str) -> PathBuf {
    let path = trine_testkit::paths::root().join("target/released").join(COMMIT).join(name);
    assert!(path.exists(), "no {}: run .ci/released", path.display());
    path
}

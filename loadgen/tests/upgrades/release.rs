//! The released versions. `.ci/released` puts their programs where the tests look for them.

use std::path::PathBuf;

/// A released version.
pub(crate) struct Release {
    commit: &'static str,
    /// The highest feature level that it reads.
    pub(crate) level: u32,
}

/// Trine 0.1.0.
pub(crate) const FIRST: Release = Release { commit: "23f64be", level: 1 };
/// Trine 0.1.1.
pub(crate) const SECOND: Release = Release { commit: "a4a4de4", level: 2 };
/// Trine 0.2.0.
pub(crate) const THIRD: Release = Release { commit: "1ea15b4", level: 3 };
/// Trine 0.3.0.
pub(crate) const FOURTH: Release = Release { commit: "df4bc02", level: 4 };
/// Trine 0.4.0.
pub(crate) const FIFTH: Release = Release { commit: "c481691", level: 5 };
/// Trine 0.5.0.
pub(crate) const SIXTH: Release = Release { commit: "9b44010", level: 6 };
/// The highest feature level that this version reads.
pub(crate) const LEVEL: u32 = trine_core::level::HIGHEST;

impl Release {
    /// One of its programs, or its Python package.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        let path = trine_testkit::paths::root().join("target/released").join(self.commit).join(name);
        assert!(path.exists(), "no {}: run .ci/released", path.display());
        path
    }
}

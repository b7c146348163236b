//! The documentation against the code: its tables and commands. `trine-repo-checks` checks its links.
//!
//! | file | what it holds |
//! | --- | --- |
//! | `examples` | commands print what the pages show |
//! | `flags` | each flag in the prose is in a `--help` |
//! | `snippets` | Rust examples compile |
//! | `tables` | limits, proofs, alerts, metrics, flags and exit codes are those of the code |

mod examples;
mod flags;
mod snippets;
mod tables;

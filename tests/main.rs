//! The tests of the `trine` package from outside, one module for each topic.
//!
//! They share one binary: it is linked once, and tests that wait run beside those of other topics.
//! `cargo test --test all cli::` runs one topic. Only `serve` is a binary of its own, and says why.

mod api;
mod cli;
mod cluster;
mod deploy;
mod ephemeral;
mod monitoring;
mod rules;
mod support;
mod torture;

/// The binary under test.
const TRINE: &str = env!("CARGO_BIN_EXE_trine");

//! The load generator as a process: against a server that lies, and against real clusters under faults and upgrades.

mod compare;
mod faults;
mod flood;
mod generator;
mod sqs;
mod upgrades;
mod verify;

use std::time::Duration;

use trine_testkit::paths::trine;

/// Longest wait for anything that must come.
const PATIENCE: Duration = Duration::from_secs(60);

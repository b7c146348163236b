//! What the server, the HTTP APIs and the command line share.
//!
//! | module | role |
//! | --- | --- |
//! | [`gateway`] | the interface through which the APIs call a node |
//! | [`tls`], [`access`] | authenticate and authorise requests |
//! | [`config`] | a node's settings |
//! | [`findings`] | diagnoses a cluster, for `trine doctor` and the console |
//! | [`metrics`], [`log_lines`] | what a node reports |
//! | [`clock`] | the only module that reads a clock |

pub mod access;
pub mod clock;
pub mod config;
pub mod findings;
pub mod gateway;
pub mod log_lines;
pub mod metrics;
pub mod mutex;
pub mod paging;
pub mod process;
pub mod runtime;
pub mod text;
pub mod tls;

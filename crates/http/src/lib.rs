//! The HTTP APIs of a node. Each is an adapter over [`trine_gateway::Gateway`].
//!
//! | folder | speaks |
//! | --- | --- |
//! | `http` | the HTTP that those below share: connections, bodies, credentials, origins |
//! | `v1` | the complete REST API |
//! | `stream` | many calls to `v1` on one upgraded connection |
//! | `compat` | the frozen REST routes of the replaced system |
//! | `sqs` | Amazon SQS, on a port of its own |
//! | `console` | the web application, which calls `v1` |
//!
//! [`kubernetes`] has the only HTTP requests that a node sends.

mod compat;
mod console;
pub mod http;
pub mod kubernetes;
pub mod receipt;
pub mod sqs;
mod stream;
pub mod v1;

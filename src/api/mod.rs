//! The front ends: every way in which a client reaches a node. Each is an adapter over [`crate::gateway::Gateway`].
//!
//! | folder | speaks |
//! | --- | --- |
//! | `native` | framed MessagePack, to clients and between nodes |
//! | `http` | the HTTP that the four below share: connections, bodies, credentials, origins |
//! | `v1` | the complete REST API |
//! | `compat` | the frozen REST routes of the replaced system |
//! | `sqs` | Amazon SQS, on a port of its own |
//! | `console` | the web application, which calls `v1` |

pub(crate) mod compat;
pub(crate) mod console;
pub mod http;
pub mod native;
pub mod receipt;
pub mod sqs;
pub(crate) mod v1;

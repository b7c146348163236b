//! The front ends: every way in which a client reaches a node. Each is an adapter over [`crate::gateway::Gateway`].
//!
//! | module | speaks |
//! | --- | --- |
//! | `native` | framed MessagePack, to clients and between nodes |
//! | `http`, `sqs` | REST and Amazon SQS; both are in [`trine_http`] |

pub mod native;

pub use trine_http::{http, receipt, sqs};

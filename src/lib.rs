//! Trine: a durable queue, a fenced lock and a coherent cache on a cluster of nodes.
//!
//! | module | job |
//! | --- | --- |
//! | [`cli`], `commands` | connect the command line with the node |
//! | [`native`] | speaks framed MessagePack, to clients and between nodes; REST and SQS are in [`trine_http`] |
//! | [`node`] | runs the replicas, and routes every request to them |

pub mod cli;
mod commands;
pub mod fuzz;
pub mod native;
pub mod node;

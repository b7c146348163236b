//! Trine: a durable queue, a fenced lock and a coherent cache on a cluster of nodes.

mod admin;
pub mod api;
pub mod cli;
pub mod fuzz;
pub mod server;

pub use trine_common::{access, clock, config, gateway, metrics, text, tls};

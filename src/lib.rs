//! Trine: a durable queue, a fenced lock and a coherent cache on a cluster of nodes.

pub mod access;
mod admin;
pub mod api;
pub mod cli;
pub mod clock;
pub mod config;
mod findings;
pub mod fuzz;
pub mod gateway;
mod log_lines;
pub mod metrics;
mod mutex;
mod paging;
pub mod server;
mod terminal;
pub mod text;
pub mod tls;

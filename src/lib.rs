//! Trine: a durable queue, a fenced lock and a coherent cache on a cluster of nodes.

pub mod access;
pub mod cli;
pub mod clock;
pub mod config;
mod findings;
pub mod fuzz;
pub mod gateway;
mod log_lines;
pub mod metrics;
pub mod printable;
pub mod rest;
pub mod server;
pub mod tls;
pub mod transport;
mod units;

//! What a node reports: its [`metrics`] and its [`log_lines`].

pub mod log_lines;
pub mod metrics;

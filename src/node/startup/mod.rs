//! Starts a node and shuts it down. [`run`] has the sequence.

pub(crate) mod data_directory;
pub(crate) mod ephemeral;
pub(crate) mod error;
pub(crate) mod memory_budget;
pub(crate) mod older_cluster;
pub(crate) mod ports;
pub(crate) mod rebuild;
pub(crate) mod run;
pub(crate) mod single_thread;
pub(crate) mod systemd;

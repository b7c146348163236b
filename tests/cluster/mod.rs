//! Every promise of Trine, tested on real processes: the built binary, started as a user starts it and killed with
//! signals.
//!
//! Each test has its own ports and folder. Nothing waits by sleeping if there is something to observe; every wait has a
//! deadline.
//! Each folder lists the promises of its files.

pub(crate) mod access;
pub(crate) mod cache;
pub(crate) mod clients;
pub(crate) mod disasters;
mod health;
mod locks;
pub(crate) mod membership;
pub(crate) mod queue;

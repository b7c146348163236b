//! The compared systems. The file of each says how its client is used, and why.
//!
//! | system | rows | what an answer means |
//! | --- | --- | --- |
//! | [`trine`] | all | a majority has it on disk; a write of a key that the node owns: that node has it on disk |
//! | [`copies`] | copies in clients | as for [`trine`] |
//! | `etcd` | locks, commit | a majority has it on disk |
//! | `nats` | queues, commit | a majority has it; it is flushed to disk every two minutes, or at once with `sync_interval: always` |
//! | `postgres` | queues | one server has it on disk |
//! | `rabbit` | queues, fan-out | a majority has it on disk |
//! | `redis` | all but fan-out | one process has it, in memory or on disk |
//!
//! # Invariants
//! - The connections are spread evenly over the nodes, and a connection stays with its node.
//! - No time limit of a client is shorter than that of the meter.

#[cfg(feature = "rabbit")]
pub(crate) mod common;
pub(super) mod copies;
#[cfg(feature = "peers")]
pub(crate) mod etcd;
#[cfg(feature = "peers")]
pub(crate) mod nats;
#[cfg(feature = "peers")]
pub(super) mod postgres;
#[cfg(feature = "rabbit")]
pub(crate) mod rabbit;
#[cfg(feature = "peers")]
pub(super) mod redis;
pub(crate) mod trine;

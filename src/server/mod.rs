//! Runs the replicas of a node: performs their effects in order, and routes every request to them.
//!
//! ```text
//!     native, REST --> NodeGateway --> Inbox --> replica task --> disk (log, state)
//!                        |    ^                    |    |
//!            SharedLines +    +---- ReplyTable <---+    +--> Outbox --> other nodes
//! ```
//!
//! # Invariants
//! - A replica gets all its inputs through its inbox, and its task performs all its effects in order.
//! - Everything that waits here is limited: inboxes, requests, messages for peers.
//!
//! # Caveats
//! - A panic in a replica's task stops the node, because its state in memory can no longer be trusted. The state on
//!   disk can.

mod backup;
mod budget;
mod disk;
mod ephemeral;
mod error;
mod examiner;
mod free_space;
mod hangs;
mod history;
mod inbox;
pub(crate) mod kubernetes;
mod latencies;
mod lines;
mod main_memory;
mod meter;
mod move_holds;
mod node_gateway;
mod older_cluster;
mod others;
mod peers;
mod placement;
mod ports;
mod process;
mod queue_sample;
mod quotas;
mod rebuild;
mod repair_sample;
mod replica_task;
mod replicas;
mod reply_table;
mod roster_task;
mod run;
mod security;
pub(crate) mod single_thread;
mod standing;
mod start;
mod systemd;
mod timeline;
mod transfers;
mod workers;

pub(crate) use ephemeral::EphemeralNode;
pub use error::ServeError;
pub use ports::CannotListen;
pub(crate) use ports::Ports;
pub(crate) use replicas::redis_server;
pub(crate) use run::read_protection;
pub use run::run;
pub use trine_common::process::execute_again;

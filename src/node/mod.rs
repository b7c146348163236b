//! Runs the replicas of a node: performs their effects in order, and routes every request to them.
//!
//! ```text
//!     native, REST --> NodeGateway --> Inbox --> replica task --> disk (log, state)
//!                        |    ^                    |    |
//!            SharedLines +    +---- ReplyTable <---+    +--> Outbox --> other nodes
//! ```
//!
//! | folder | job |
//! | --- | --- |
//! | `startup` | opens the data directory and the ports, and starts and stops the rest |
//! | `requests` | routes each request to its replica, or splits it among several |
//! | `replicas` | the task and the inbox of each replica |
//! | `peers` | which nodes it accepts, and what it knows of them |
//! | `disk` | the storage threads, and the space that is left |
//! | `redis` | the connections to Redis as main memory |
//! | `health` | measurements for the status, the metrics and the doctor |
//! | `background` | backups, transfers between groups, and Kubernetes |
//!
//! # Invariants
//! - A replica gets all its inputs through its inbox, and its task performs all its effects in order.
//! - Everything that waits here is limited: inboxes, requests, messages for peers.
//!
//! # Caveats
//! - A panic in a replica's task stops the node, because its state in memory can no longer be trusted. The state on
//!   disk can.

mod background;
mod disk;
mod health;
mod peers;
mod redis;
mod replicas;
mod requests;
mod startup;

pub(crate) use replicas::redis_server;
pub(crate) use startup::ephemeral::EphemeralNode;
pub use startup::error::ServeError;
pub use startup::ports::CannotListen;
pub(crate) use startup::ports::Ports;
pub(crate) use startup::run::read_protection;
pub use startup::run::run;
pub(crate) use startup::single_thread;

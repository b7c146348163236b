//! Connections of the native protocol, between clients and nodes and between two nodes.
//!
//! A [`Connection`] is a socket with two buffers that are split into frames. [`listener`] accepts sockets, [`session`]
//! serves a client's connection, and [`peer`] a connection between nodes; both begin with the handshake. None of them
//! knows about queues, locks or cache lines: the task of a client passes requests to a
//! [`Gateway`](trine_gateway::Gateway), and peer messages go to a [`PeerHandler`].
//!
//! ```text
//!                 listener ---- handshake ----+----> session -----> Gateway
//!   (permits)        |                        |
//!                    +-- one error, closed    +----> peer::incoming --> PeerHandler
//!
//!                      Outbox --> peer::outgoing --> handshake --> another node
//! ```
//!
//! # Invariants
//! - Every buffer, queue and wait has a named limit. Above the limit the transport rejects, drops or disconnects; it
//!   never buffers more.
//! - Before a node accepts a handshake, it sends nothing but one error with the reason for a refusal.
//! - Two nodes have one connection for each direction. A newer connection from the same node closes the older one, and
//!   none of its messages is delivered before the last one of the older connection. Messages keep their order; losses
//!   are allowed.
//!
//! # Caveats
//! - A peer's messages share one connection, so a snapshot chunk delays a heartbeat for as long as 1 MiB takes.

mod answers;
mod connection;
mod handshake;
pub mod limits;
pub mod listener;
pub mod peer;
pub mod session;
mod slot;
mod subscription;

pub use connection::{Connection, Progress};
pub use handshake::NodeIdentity;
pub use limits::Permits;
pub use peer::{Outbox, PeerHandler};
pub use slot::ConnectionSlot;

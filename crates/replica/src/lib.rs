//! One group's replica on one node: consensus, the state machines and the cache, put together.
//!
//! [`Replica::handle`] takes an [`effect::Input`] and returns [`effect::Effects`], which the caller carries out in the
//! order of their fields. There is no I/O in here: the server and the simulator drive the same code.
//!
//! ```text
//!   clients ──▶ requests ──▶ leader ──▶ raft ──▶ apply ──▶ machine (sessions, queue, lock, main memory)
//!      │            │          ▲                   │
//!      │            └── leader on another node: Forward, Answer
//!      └─▶ agent (this node's cache lines) ◀── snoop bus ──▶ home (if this node leads)
//! ```
//!
//! The replica only wires *parts* together. A part owns its state and knows no other part. It borrows the log and the
//! replicated state (`group`), and leaves what others must do in the current step (`handoff`).
//!
//! | part | job |
//! | --- | --- |
//! | `admission` | lets new work wait while the group has as much as it can finish |
//! | `requests` | the node that has the client: sends each request to the leader until it is answered |
//! | `leader` | proposes commands, answers reads, keeps the requests that wait, and runs the cache's home |
//! | `cache_node` | this node's cache lines, the copies of clients, and watches |
//! | `bodies` | reads bodies and large values from the disk, and repairs them |
//! | `durability` | writes to the log, checkpoints, compaction and snapshots |
//! | `membership` | the list of nodes, the bootstrap, and the feature level |
//! | `health` | decides whether clients should use this replica |
//! | `ephemeral` | moves the clock of a node for tests |
//!
//! To follow a request, start in `replica::inputs`; to follow a committed entry, in `replica::settle`.
//!
//! A node that is neither voter nor learner of the group has a [`Replica`] too: it forwards requests and has an agent,
//! and its log stays empty. Voters and learners follow from the list of nodes ([`roster`]); the group's leader changes
//! the membership to match it (`leader::reconcile`).
//!
//! # Invariants
//! - A client's request is answered exactly once, at its deadline at the latest.
//! - A command is proposed under (session, sequence), so it can safely be resent to any leader.
//! - The commands of a node enter the log in the order in which they arrived there, even if messages are lost
//!   (`stream`).
//! - The home exists exactly as long as this node leads in one term.
//! - An effect that depends on a write leaves only after the [`effect::Input::Persisted`] of that write.
//!
//! # Caveats
//! - The number of groups is fixed when the cluster is created.

mod admission;
mod answer;
mod asker;
mod bodies;
mod cache_node;
pub mod claim;
mod cluster;
mod durability;
pub mod effect;
mod ephemeral;
mod group;
mod handoff;
mod health;
mod leader;
pub mod machine;
mod membership;
pub mod message;
mod recent_acquires;
mod recovered;
pub mod redis;
pub mod repair;
mod replica;
mod requests;
mod salvage;
mod setup;
mod step;
mod stream;

pub use admission::AdmissionStats;
pub use cluster::roster::Roster;
pub use cluster::token_floor::{TOKEN_FLOOR_BITS, position_of};
pub use cluster::{ancestry, placement, roster, start};
pub use durability::WipeStatus;
pub use group::free_space;
pub use leader::{JOB_WAITS_MAX, POLLS_MAX};
pub use machine::body::body_key;
pub use machine::command::{Answer, Command, Once, Operation, Outcome, Sent, Stored};
pub use machine::session::{SESSION_TIMEOUT_MS, SESSIONS_MAX, WINDOW_MAX};
pub use machine::{Machine, rehearsal, session_id};
pub use recovered::{Records, Recovered};
pub use replica::Replica;
pub use salvage::Salvaged;
pub use setup::{Setup, Timing};

#[cfg(test)]
mod tests;

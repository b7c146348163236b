//! The core of Trine: raft, queue, lock and cache as state machines, and the replica that combines them. All of it is
//! pure.
//!
//! **Pure** means: no clock, no randomness, no socket, no disk, and no iteration in an order that differs between runs.
//! Time and seeds are inputs. Actions are returned as effects ([`node::effect::Effects`]), which the caller carries out
//! in the order of their fields. So the server and the simulator run the same code, and a seed always leads to the same
//! run.
//!
//! ```text
//!   node      a group's replica: sessions, forwarding, and the state machines behind one log
//!    ├─ raft    consensus about opaque bytes
//!    ├─ queue   ├─ lock   ├─ cache (a node's lines, a group's home, its main memory)
//!    └─ ids, ledger, level, record, refusal, sequence, marks, random, bugs: shared by them
//! ```
//!
//! This crate depends only on `trine-protocol`. The workspace's tests in `tests/rules/tidy` reject code that is not pure.

pub mod bugs;
pub mod cache;
mod fingerprint;
pub mod ids;
pub mod ledger;
pub mod level;
pub mod lock;
pub mod marks;
pub mod node;
pub mod queue;
pub mod raft;
pub mod random;
pub mod record;
mod refusal;
pub mod sequence;
#[cfg(test)]
mod testing;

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
//! Only [`node`] is in this crate. The others are crates of their own, so that each builds and is tested alone. They are
//! exported here for the storage, the simulator and the server. The tests of `trine-tidy` reject code that is not pure.

pub mod node;

pub use trine_base::{bugs, ids, ledger, level, marks, random, record, sequence};
pub use trine_cache as cache;
pub use trine_lock as lock;
pub use trine_queue as queue;
pub use trine_raft as raft;

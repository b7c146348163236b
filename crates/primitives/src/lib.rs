//! What Raft, the queue, the lock and the cache share. Like them, it is pure: it has no clock, no socket and no disk.
//!
//! Every state machine depends on this crate, so a change here rebuilds all of them. Code that only one of them uses
//! belongs in that one.

pub mod bugs;
pub mod fingerprint;
pub mod ids;
pub mod ledger;
pub mod level;
pub mod marks;
pub mod random;
pub mod record;
pub mod refusal;
pub mod sequence;
#[cfg(feature = "testing")]
pub mod testing;
pub mod window;

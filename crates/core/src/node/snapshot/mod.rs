//! A group's state on disk, and its transfer to a follower.
//!
//! | module | job |
//! | --- | --- |
//! | `batches` | finds the body of a message in the log |
//! | `checkpoint` | writes the changed records to the state store, and compacts the log behind them |
//! | `pieces`, `restoring` | send a snapshot to a follower, and load it there |
//! | `recovered` | the state that a replica finds when its node starts |
//! | `salvage` | the newest state of a stopped replica, for a recovery without a leader |

pub(super) mod batches;
pub(super) mod checkpoint;
pub(super) mod pieces;
pub(super) mod recovered;
pub(super) mod restoring;
pub(super) mod salvage;

//! Reads the queues and changes nothing.
//!
//! | module | answers |
//! | --- | --- |
//! | `queries`, `rank`, `census` | totals, lists of queues, and pages of messages |
//! | `traffic` | what has happened in each queue |
//! | `explain` | why something waits |
//! | `invariants` | whether the state agrees with itself |

pub(super) mod census;
pub(super) mod explain;
pub(super) mod invariants;
pub(super) mod queries;
pub(super) mod rank;
pub(super) mod traffic;

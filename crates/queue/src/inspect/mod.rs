//! Reads the queues and changes nothing.
//!
//! | module | answers |
//! | --- | --- |
//! | `queries`, `rank`, `census` | totals, lists of queues, and pages of messages |
//! | `search` | the messages that meet criteria |
//! | `health` | whether a queue fails |
//! | `history` | the last jobs and the last hour of each queue |
//! | `traffic` | what has happened in each queue |
//! | `explain` | why something waits |
//! | `invariants` | whether the state agrees with itself |

pub(super) mod census;
pub(super) mod explain;
pub(super) mod health;
pub(super) mod history;
pub(super) mod invariants;
pub(super) mod queries;
pub(super) mod rank;
pub(super) mod search;
pub(super) mod traffic;

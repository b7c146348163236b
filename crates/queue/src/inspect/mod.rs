//! Reads the queues and changes nothing.
//!
//! | module | answers |
//! | --- | --- |
//! | `queries`, `rank`, `census` | totals, lists of queues, and pages of messages |
//! | `jobs` | one job, and the next messages of a move |
//! | `search` | the messages that meet criteria |
//! | `explain` | why something waits |
//! | `invariants` | whether the state agrees with itself |

pub(crate) mod census;
pub(crate) mod children;
pub(crate) mod explain;
pub(crate) mod feeds;
pub(crate) mod invariants;
pub(crate) mod job_data;
pub(crate) mod jobs;
pub(crate) mod queries;
pub(crate) mod rank;
pub(crate) mod search;

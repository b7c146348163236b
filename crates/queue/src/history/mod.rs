//! The history of jobs, as far as it needs no disk.
//!
//! While a replica applies entries, it notes an [`Event`] for each thing that happens to a job with a history. The
//! server takes them in a [`Batch`], and appends them to files. A [`Query`] reads a job's events back, and folds them
//! into its record. So the history costs no log entry and no sync, and a finished job takes no memory.
//!
//! | module | job |
//! | --- | --- |
//! | `event` | what is recorded |
//! | `retention` | which jobs are recorded, and for how long |
//! | `life` | folds events into a record |
//! | `query` | a question to a replica, and the merge of several answers |
//! | `copy` | what replicas exchange to fill their gaps |
//!
//! # Invariants
//! - No command's result depends on an event. Only retentions and erasures are replicated state.
//!
//! # Caveats
//! - A replica that installs a snapshot has not seen the entries before it, so its history has a [`Gap`] until it has
//!   copied them.

mod copy;
mod event;
mod life;
mod query;
pub(crate) mod retention;

pub use copy::{Copied, CopiedJobs, Lacks, Wanted};
pub use event::{Batch, Ending, Erasure, Event, Original, Point, Sent, Start, What};
pub(crate) use life::start_of_value;
pub use life::{Life, step_record};
pub use query::{Count, Gap, Merged, Part, Position, Query, Rerun, Scope, abridge, is_unfinished, merge};
pub use retention::Retentions;

/// The start of the text that stands for a key of an erased job. The rest is a hash of the key, in hexadecimal.
pub(crate) const HASH_PREFIX: &str = "trine:erased:";

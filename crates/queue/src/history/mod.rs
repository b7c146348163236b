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
//!
//! # Invariants
//! - No command's result depends on an event. Only retentions and erasures are replicated state.
//!
//! # Caveats
//! - A replica that installs a snapshot has not seen the entries before it, so its history has a [`Gap`].

mod event;
mod life;
mod query;
pub(crate) mod retention;

pub use event::{Batch, Ending, Erasure, Event, Point, Sent, Start, What};
pub(crate) use life::start_of_value;
pub use life::{Life, step_record};
pub use query::{Gap, Merged, Part, Position, Query, Scope, abridge, is_unfinished, merge};
pub use retention::Retentions;

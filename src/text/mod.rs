//! Text for people, which the node and the command line both write.
//!
//! | module | job |
//! | --- | --- |
//! | `printable` | escapes what a terminal would obey |
//! | `units` | durations and sizes |
//! | `missing` | says that a name does not exist, and which one is nearest |

pub(crate) mod missing;
pub mod printable;
pub(crate) mod units;

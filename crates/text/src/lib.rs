//! Text for people, which the node and the command line both write.
//!
//! | module | job |
//! | --- | --- |
//! | `printable` | escapes what a terminal would obey |
//! | `units` | durations and sizes |
//! | `duration` | reads the durations in flags |
//! | `missing` | says that a name does not exist, and which one is nearest |

pub mod duration;
pub mod feeds;
pub mod missing;
pub mod printable;
pub mod units;

//! The settings of declared queues, and the commands that change them.
//!
//! | module | job |
//! | --- | --- |
//! | `policy` | declares a queue, pauses and drains it |
//! | `amend` | changes single settings |
//! | `profiles` | attributes of a queue, conditions on their version, and its moves |
//! | `partitions` | changes the number of partitions |
//! | `senseless` | refuses settings and options that make no sense together |

pub(super) mod amend;
pub(super) mod partitions;
pub(super) mod policy;
pub(super) mod profiles;
mod senseless;

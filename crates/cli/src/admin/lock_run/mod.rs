//! Supervises the command of `trine lock run` and `trine lock elect`, so that it never runs without its lock.
//!
//! | module | job |
//! | --- | --- |
//! | `front` | the process that stands for the command in the shell |
//! | `keeper` | the process that holds the lock and ends the command |

pub(crate) mod front;
pub(crate) mod keeper;

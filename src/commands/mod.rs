//! The two commands that run a node in this process. All others are in `trine-cli`.
//!
//! | module | command |
//! | --- | --- |
//! | `serve` | `trine serve`: one node of a cluster |
//! | `ephemeral` | `trine up --ephemeral`: a node for tests |

pub(crate) mod ephemeral;
pub(crate) mod serve;

//! Replay only: code that the logs and records of old feature levels need.
//!
//! A node must give the entries before a group's barrier their old results. So this code stays, but serves no request
//! and gains no features. A difference of only a line or two is not here: it is a branch on a field of
//! [`Rules`](crate::rules::Rules), next to the current behaviour.
//!
//! | module | below level | what it does |
//! | --- | --- | --- |
//! | `passes` | 4 | orders the tenants of a fair queue by how much of its share each has used |
//! | `copy_ids` | 5 | the deduplication ids of messages that move |

pub(crate) mod copy_ids;
pub(crate) mod passes;

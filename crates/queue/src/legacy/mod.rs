//! Code that only the logs and records of old feature levels need.
//!
//! A node must replay an old log with its old results, and a cluster runs at its old level until it is upgraded. So
//! this code stays, but gains no features. A difference of only a line or two is not here: it is a branch on a field
//! of [`Rules`](crate::rules::Rules), next to the current behaviour.
//!
//! | module | below level | what it does |
//! | --- | --- | --- |
//! | `passes` | 4 | orders the tenants of a fair queue by how much of its share each has used |
//! | `mover` | 5 | copies messages to another queue, and then removes them |
//! | `copy_ids` | 5 | the deduplication ids of messages that move |

pub(crate) mod copy_ids;
pub(crate) mod mover;
pub(crate) mod passes;

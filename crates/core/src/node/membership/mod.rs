//! The nodes of the cluster, and the groups that each of them holds.
//!
//! | module | job |
//! | --- | --- |
//! | [`roster`] | the list of nodes, which the log of group 0 changes |
//! | [`history`] | the clusters that this one was restored from |
//! | [`placement`] | the table of which nodes hold which group, and its planner |
//! | `reconcile` | changes a group's voters and learners until they match that list |
//! | [`start`], `bootstrap` | decide how a node starts, and write the first entries of a cluster |
//! | `moves` | follows a node to other addresses |
//! | `upgrade` | raises the feature level |

pub(super) mod bootstrap;
pub mod history;
pub(super) mod moves;
pub mod placement;
pub(super) mod reconcile;
pub mod roster;
pub mod start;
pub(super) mod upgrade;

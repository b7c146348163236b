//! The nodes of the cluster, and the groups that each of them holds. These are plain data and rules, which the parts
//! of a replica and the server share.
//!
//! | module | job |
//! | --- | --- |
//! | [`roster`] | the list of nodes, which the log of group 0 changes |
//! | [`ancestry`] | the clusters that this one was restored from |
//! | [`placement`] | the table of which nodes hold which group, and its planner |
//! | [`start`] | decides how a node starts |
//! | `token_floor` | where the tokens of a new cluster begin |

pub mod ancestry;
pub mod placement;
pub mod roster;
pub mod start;
pub(super) mod token_floor;

//! Nodes that come, go and fail.
//!
//! | file | promise |
//! | --- | --- |
//! | `behind` | a node that was away while a group grew comes back under load, and nobody's memory grows with the group |
//! | `changes` | nodes are added, removed and replaced under load; one command lets a node without its disk in again; unsafe changes are refused |
//! | `failover` | a leader that dies or freezes under load costs nothing acknowledged |
//! | `founding` | no flag changes who votes; empty nodes repeat no token and serve nothing beside a cluster; nodes move to other addresses |
//! | `levels` | a new cluster has the highest feature level; an upgrade fails while a node is in its way |
//! | `placement` | replicas go to new nodes, spread over zones and leave dead nodes; an operator sees that and can stop it |
//! | `rejoin` | any one node may die; it comes back and has everything |
//! | `shutdown` | SIGTERM drains; a restart goes on; `--fresh` starts over |
//! | `spread` | every node of a calm cluster leads a group |

mod behind;
mod bootstrap;
mod changes;
mod failover;
mod levels;
mod placement;
mod rejoin;
mod shutdown;
mod spread;

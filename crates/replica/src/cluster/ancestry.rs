//! What a cluster keeps of its past: the clusters that it was restored from, and whether it is short of nodes.
//!
//! SQS derives the ids that clients see from a **seed** and the id of a message. A restored cluster has a seed of its
//! own, because the old cluster went on after the backup and gave the same numbers to other messages. The restored
//! messages keep the seed of the cluster that made them:
//!
//! ```text
//!   ids of a group:   1 ........ last_ids[group] | ........ last_ids[group] | ........
//!   seed:                  the first ancestor    |   the second ancestor    |  this cluster
//! ```
//!
//! # Invariants
//! - A history is empty below feature level [`HISTORY`](trine_primitives::level::HISTORY).
//! - Only a restore changes the ancestors.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{GroupId, Index};

/// Ancestors that a cluster remembers, so that the list of nodes stays a small message. A message that has waited
/// through more restores gets another id in SQS.
const ANCESTORS_MAX: usize = 100;

/// The past of a cluster, as a part of its list of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestry {
    /// Whether the cluster is meant to have all its replicas, even while it has one voter.
    pub wants_replicas: bool,
    /// The restores and recoveries that led to this cluster. Users know this number as the generation.
    pub restores: u16,
    /// The clusters that this one comes from, the oldest first.
    pub ancestors: Vec<Ancestor>,
}

/// A cluster from which another one was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    /// Its id.
    pub cluster_id: u64,
    /// The seed of its own messages.
    pub seed: u64,
    /// For each group, the last id before those of the next cluster.
    pub last_ids: Vec<Index>,
}

impl Ancestry {
    /// Adds the cluster that a restore has read.
    pub fn add(&mut self, ancestor: Ancestor) {
        self.ancestors.push(ancestor);
        let excess = self.ancestors.len().saturating_sub(ANCESTORS_MAX);
        self.ancestors.drain(..excess);
    }

    /// The ancestor that gave this id to a message or a move; None if the id is one of the cluster's own.
    pub fn giver_of(&self, group: GroupId, id: Index) -> Option<&Ancestor> {
        let covers = |ancestor: &&Ancestor| ancestor.last_ids.get(group.0 as usize).is_some_and(|last| id <= *last);
        // From the newest, because the ids of a group that a recovery gave up may begin below an older bound.
        self.ancestors.iter().rev().take_while(covers).last()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_belongs_to_the_cluster_that_gave_it() {
        let mut history = Ancestry::default();
        history.add(Ancestor { cluster_id: 1, seed: 1, last_ids: vec![10, 900] });
        history.add(Ancestor { cluster_id: 2, seed: 2, last_ids: vec![20, 20] });
        let giver = |(group, id)| history.giver_of(GroupId(group), id).map(|ancestor| ancestor.cluster_id);
        assert_eq!([(0, 10), (0, 11), (0, 20), (0, 21), (1, 21)].map(giver), [Some(1), Some(2), Some(2), None, None]);
    }
}

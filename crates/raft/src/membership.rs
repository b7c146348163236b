//! Who takes part in a group: voters, learners, and the two majorities during a change.
//!
//! A membership is stored in a log entry and takes effect as soon as the entry is in a replica's
//! log, committed or not (section 4.1 of Ongaro's thesis). A replica that cannot hear of the commit
//! must not keep counting only the old majority. If the entry is truncated, the previous membership
//! takes effect again.
//!
//! ```text
//!   {1,2,3}  ── change ──▶  {1,2,4} and {1,2,3}  ── committed by both ──▶  {1,2,4}
//!              the leader   joint: each decision needs a                   the leader appends it
//!              appends it   majority of both sets                          without being asked
//! ```
//!
//! Any majority of one membership therefore shares a replica with any majority of the next, however
//! many voters change at once (section 6 of the Raft paper). **Learners** receive entries but never
//! count. Promote a learner only after it has caught up, so that no majority waits for it.
//!
//! # Invariants
//! - There is always at least one voter. No replica is both voter and learner, except that in a
//!   joint configuration an outgoing voter may already be listed as a learner.
//! - A change starts only after the previous one is complete and the leader has committed an entry
//!   of its own term. Otherwise two leaders could make different changes whose majorities do not
//!   overlap (Ongaro, 2015).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{NodeId, ReplicaId};

use super::quorum::{Tally, VOTERS_MAX, reached_by_majority, tally};

/// Maximum number of learners in a group, which is also the maximum number of nodes in a cluster.
pub const LEARNERS_MAX: usize = 32;

/// The members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Membership {
    /// Replicas that elect leaders and commit entries.
    pub voters: BTreeSet<ReplicaId>,
    /// In a joint configuration, the previous voters, whose majority is needed as well. Otherwise
    /// empty.
    pub outgoing: BTreeSet<ReplicaId>,
    /// Replicas that receive entries but do not vote or count towards a commit.
    pub learners: BTreeSet<ReplicaId>,
}

impl Membership {
    /// The membership that a group starts with.
    pub fn initial(voters: &[NodeId]) -> Self {
        Self { voters: voters.iter().copied().map(ReplicaId::founder).collect(), ..Self::default() }
    }

    /// A membership that is not joint.
    pub fn new(voters: BTreeSet<ReplicaId>, learners: BTreeSet<ReplicaId>) -> Self {
        Self { voters, outgoing: BTreeSet::new(), learners }
    }

    /// Whether decisions need two majorities.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether the replica votes, including outgoing voters.
    pub fn is_voter(&self, id: ReplicaId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Whether the replica is a member.
    pub fn contains(&self, id: ReplicaId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// All members, without duplicates.
    pub fn replicas(&self) -> BTreeSet<ReplicaId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// All voters, including outgoing ones, without duplicates.
    pub fn all_voters(&self) -> BTreeSet<ReplicaId> {
        self.voters.union(&self.outgoing).copied().collect()
    }

    /// The next membership on the way to `target`: a joint one if the voters change, otherwise
    /// `target` itself.
    pub(super) fn transition_to(&self, target: Self) -> Self {
        let outgoing = if target.voters == self.voters { BTreeSet::new() } else { self.voters.clone() };
        Self { outgoing, ..target }
    }

    /// The membership that follows a committed joint one.
    pub(super) fn without_outgoing(&self) -> Self {
        Self { outgoing: BTreeSet::new(), ..self.clone() }
    }

    /// The highest value that a majority has reached, or both majorities in a joint configuration.
    pub(super) fn reached_by_majority(&self, value: impl Fn(ReplicaId) -> u64) -> u64 {
        if self.voters.is_empty() {
            return 0;
        }
        let of = |voters: &BTreeSet<ReplicaId>| reached_by_majority(voters.iter().map(|id| value(*id)));
        let reached = of(&self.voters);
        if self.is_joint() { reached.min(of(&self.outgoing)) } else { reached }
    }

    /// Counts the votes of an election. Answers from replicas that are not voters are ignored.
    pub(super) fn tally(&self, granted: &BTreeSet<ReplicaId>, refused: &BTreeSet<ReplicaId>) -> Tally {
        let of = |voters: &BTreeSet<ReplicaId>| {
            tally(voters.len(), granted.intersection(voters).count(), refused.intersection(voters).count())
        };
        if self.voters.is_empty() {
            return Tally::Lost;
        }
        let outgoing = if self.is_joint() { of(&self.outgoing) } else { Tally::Won };
        match (of(&self.voters), outgoing) {
            (Tally::Won, Tally::Won) => Tally::Won,
            (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
            _ => Tally::Open,
        }
    }

    /// Whether a correct leader could have created this membership.
    pub(super) fn is_valid(&self) -> bool {
        !self.voters.is_empty()
            && self.voters.len() <= VOTERS_MAX
            && self.outgoing.len() <= VOTERS_MAX
            && self.learners.len() <= LEARNERS_MAX
            && self.voters.is_disjoint(&self.learners)
    }
}

/// Serialises a shared membership as if each entry and snapshot had its own copy.
pub(super) mod shared {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Membership;

    pub(in super::super) fn serialize<S: Serializer>(
        membership: &Option<Arc<Membership>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        membership.as_deref().serialize(serializer)
    }

    pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Arc<Membership>>, D::Error> {
        Ok(Option::<Membership>::deserialize(deserializer)?.map(Arc::new))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(number: usize) -> ReplicaId {
        ReplicaId::founder(NodeId::numbered(number))
    }

    fn ids(numbers: &[usize]) -> BTreeSet<ReplicaId> {
        numbers.iter().map(|number| id(*number)).collect()
    }

    fn joint(voters: &[usize], outgoing: &[usize]) -> Membership {
        Membership { voters: ids(voters), outgoing: ids(outgoing), learners: ids(&[9]) }
    }

    #[test]
    fn changing_voters_needs_a_joint_membership_and_changing_learners_does_not() {
        let three = Membership::new(ids(&[1, 2, 3]), ids(&[4]));
        let learners = three.transition_to(Membership::new(ids(&[1, 2, 3]), ids(&[5])));
        assert!(!learners.is_joint() && learners.contains(id(5)) && !learners.contains(id(4)));
        let both = three.transition_to(Membership::new(ids(&[1, 2, 4]), ids(&[3])));
        assert_eq!((&both.voters, &both.outgoing), (&ids(&[1, 2, 4]), &ids(&[1, 2, 3])));
        assert!(both.is_voter(id(3)), "a voter that is about to be a learner votes until the end");
        assert_eq!(both.without_outgoing(), Membership::new(ids(&[1, 2, 4]), ids(&[3])));
    }

    #[test]
    fn the_slower_majority_decides_in_a_joint_membership() {
        let value = |at: ReplicaId| u64::try_from(at.node.as_str()[4..].parse::<usize>().unwrap() * 10).unwrap();
        assert_eq!(Membership::new(ids(&[1, 2, 3]), ids(&[9])).reached_by_majority(value), 20);
        assert_eq!(joint(&[4, 5, 6], &[1, 2, 3]).reached_by_majority(value), 20);
        assert_eq!(joint(&[1, 2, 3], &[4, 5, 6]).reached_by_majority(value), 20);
        assert_eq!(Membership::default().reached_by_majority(value), 0);
    }

    #[test]
    fn a_joint_election_needs_both_majorities() {
        let both = joint(&[1, 2, 4], &[1, 2, 3]);
        let count = |granted: &[usize], refused: &[usize]| both.tally(&ids(granted), &ids(refused));
        assert_eq!(count(&[1, 2], &[]), Tally::Won);
        assert_eq!(count(&[1, 4], &[]), Tally::Open, "one of the two is missing");
        assert_eq!(count(&[1, 4, 3], &[]), Tally::Won);
        assert_eq!(count(&[1, 4], &[2, 3]), Tally::Lost);
        assert_eq!(count(&[1, 9], &[]), Tally::Open, "a learner's vote counts for nothing");
        assert_eq!(Membership::default().tally(&ids(&[1]), &ids(&[])), Tally::Lost);
    }

    #[test]
    fn invalid_memberships_are_detected() {
        assert!(joint(&[1, 2], &[2, 3]).is_valid());
        assert!(!Membership::default().is_valid(), "nobody votes");
        assert!(!Membership::new(ids(&[1, 2]), ids(&[2])).is_valid(), "a learner that votes");
        assert!(!Membership::new((1..=VOTERS_MAX + 1).map(id).collect(), ids(&[])).is_valid(), "too many");
    }

    proptest! {
        /// Two consecutive decisions always share a replica, whether they are made under the old,
        /// the joint or the new membership.
        #[test]
        fn majorities_of_consecutive_memberships_overlap(
            old in prop::collection::btree_set(1usize..8, 1..6),
            new in prop::collection::btree_set(1usize..8, 1..6),
            one in prop::collection::btree_set(1usize..8, 0..8),
            other in prop::collection::btree_set(1usize..8, 0..8),
        ) {
            let set = |numbers: &BTreeSet<usize>| numbers.iter().map(|number| id(*number)).collect::<BTreeSet<_>>();
            let old = Membership::new(set(&old), BTreeSet::new());
            let both = old.transition_to(Membership::new(set(&new), BTreeSet::new()));
            let wins = |membership: &Membership, granted: &BTreeSet<usize>| {
                membership.tally(&set(granted), &BTreeSet::new()) == Tally::Won
            };
            for (first, second) in [(&old, &both), (&both, &both.without_outgoing()), (&both, &both)] {
                if wins(first, &one) && wins(second, &other) {
                    prop_assert!(!one.is_disjoint(&other), "{one:?} decides in {first:?}, {other:?} in {second:?}");
                }
            }
        }
    }
}

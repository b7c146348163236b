//! Invariants that hold between any two calls, as assertions. The simulator checks them after every
//! event.

use super::common::{RaftCore, RoleState};

impl RaftCore {
    pub(super) fn check_invariants(&self) {
        self.log.check();
        let base = self.log.base().index;
        let applied = self.applied;
        let commit = self.commit;
        let durable = self.log.durable();
        let last = self.log.last_index();
        assert!(base <= applied && applied <= commit && commit <= last, "{base} <= {applied} <= {commit} <= {last}");
        assert!(applied <= durable, "applied {applied}, but only {durable} is durable");
        let term = self.term();
        let last_term = self.log.last_term();
        assert!(last_term <= term, "an entry of term {last_term} in term {term}");
        let on_disk = self.writes.durable();
        assert!(on_disk.term <= term, "term {term}, but {} is on disk", on_disk.term);
        let id = self.id;
        let index = self.log.membership_index();
        let membership = self.log.membership();
        assert!(index <= last, "{membership:?} at {index}, after the last entry {last}");
        match &self.role {
            RoleState::Follower(follower) => {
                assert!(self.leader != Some(id), "{id} follows itself");
                assert!(follower.matched <= last, "matched {} of {last}", follower.matched);
            }
            RoleState::PreCandidate(_) => assert_eq!(self.leader, None, "a pre-candidate has a leader"),
            RoleState::Candidate(_) => {
                assert_eq!((self.leader, self.hard_state.vote), (None, Some(id)), "a candidate votes for itself");
            }
            RoleState::Leader(leader) => {
                assert_eq!((self.leader, self.hard_state.vote), (Some(id), Some(id)), "a leader voted for itself");
                assert_eq!(on_disk.term, term, "a leader whose vote is not durable");
                assert_eq!(self.installing, None, "a leader installs a snapshot");
                let known =
                    |other: &trine_primitives::ids::ReplicaId| *other == id || leader.followers.contains_key(other);
                assert!(membership.replicas().iter().all(known), "a leader does not track all of {membership:?}");
                for progress in leader.followers.values() {
                    progress.check(last, self.config.in_flight_max);
                    assert!(progress.acknowledged_round <= leader.round, "round {}", progress.acknowledged_round);
                }
            }
        }
    }
}

//! A replica that was removed from its group discards its state, and gets a snapshot if it is added again.
//!
//! It keeps its term, its vote and the end of its log. So it votes as before, and a candidate with an outdated
//! membership gains nothing from it. To forget those too, the replica would need a new identity.
//!
//! # Invariants
//! - Only a replica whose removal is committed discards its state. A majority of the remaining voters has all of it.
//! - Without its state a replica takes and applies no entry, so only a snapshot can make it a member again.

use bytes::Bytes;
use trine_base::ids::ReplicaId;
use trine_base::marks::{Rare, mark};

use super::common::{RaftCore, RoleState};
use super::progress::{Progress, SendState};
use super::ready::Snapshot;

impl RaftCore {
    pub(super) fn can_discard_state(&self) -> bool {
        let is_removed = !self.log.membership().contains(self.id) && self.log.membership_index() <= self.applied;
        let is_idle = matches!(self.role, RoleState::Follower(_))
            && self.installing.is_none()
            && self.receiving.is_none()
            && self.applied == self.commit;
        !self.lacks_state && self.applied > 0 && is_removed && is_idle
    }

    pub(super) fn discard_state(&mut self, empty: Bytes) {
        assert!(self.can_discard_state(), "{} still needs its state", self.id);
        mark(Rare::StateDiscarded);
        self.log.compact(self.applied);
        self.lacks_state = true;
        self.installing = Some(self.applied);
        self.restore = Some(Snapshot { meta: self.log.base().clone(), data: empty, staged: false });
    }

    pub(super) fn on_snapshot_needed(&mut self, from: ReplicaId, round: u64) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if !self.log.membership().contains(from) {
            // It knows of its removal, which is all that it was sent entries for.
            leader.followers.remove(&from);
            return;
        }
        if let Some(progress) = leader.followers.get_mut(&from)
            && progress.was_confirmed_before(round)
            && !matches!(progress.state, SendState::Snapshot { .. })
        {
            mark(Rare::DiscardedStateSent);
            *progress = Progress::new(1, self.now.mono_us);
            progress.start_snapshot(self.log.base().index.max(1));
        }
        self.record_reply(from, round);
    }
}

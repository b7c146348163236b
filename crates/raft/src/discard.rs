//! A replica that was removed from its group discards its state, and gets a snapshot if it is added again.
//!
//! It keeps its term, its vote and the end of its log. So it votes as before, and a candidate with an outdated
//! membership gains nothing from it. To forget those too, the replica would need a new identity.
//!
//! # Invariants
//! - Only a replica whose removal is committed discards its state. A majority of the remaining voters has all of it.
//! - Without its state a replica takes and applies no entry, so only a snapshot can make it a member again.

use trine_primitives::ids::ReplicaId;
use trine_primitives::marks::{Rare, mark};

use super::common::{RaftCore, RoleState};
use super::message::{Body, Entry, SnapshotMeta};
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

    /// Whether this replica, which is no member, has yet to learn that its removal is committed.
    pub(super) fn awaits_removal(&self) -> bool {
        self.empty_state.is_some() && !self.lacks_state && self.log.membership_index() > self.commit
    }

    /// Tells the removed replicas that are too far behind for entries. A snapshot might not even fit on their disks.
    pub(super) fn dismiss_removed_followers(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if self.empty_state.is_none() || self.log.membership_index() > self.commit {
            return;
        }
        let membership = self.log.membership();
        let is_dismissed = |(id, progress): &(&ReplicaId, &Progress)| {
            matches!(progress.state, SendState::Snapshot { .. }) && !membership.contains(**id)
        };
        let Some((&id, _)) = leader.followers.iter().find(is_dismissed) else { return };
        // If the message is lost, the replica asks for pre-votes again.
        leader.followers.remove(&id);
        let end = match self.log.get(self.commit) {
            Some(&Entry { index, term, log_ms, elapsed_ms, .. }) => {
                SnapshotMeta { index, term, log_ms, elapsed_ms, membership: Some(membership.clone()) }
            }
            None => self.log.base().clone(),
        };
        self.send(id, Body::Removed { end });
    }

    /// Acts as if the snapshot had arrived, and had then been discarded.
    pub(super) fn on_removed(&mut self, from: ReplicaId, end: SnapshotMeta) {
        let is_removed = end.membership.as_ref().is_some_and(|membership| !membership.contains(self.id));
        if !is_removed
            || self.installing.is_some()
            || self.contradicts_commit(from, std::iter::once((end.index, end.term)))
            || self.is_covered(&end)
        {
            return;
        }
        let Some(data) = self.empty_state.clone() else { return };
        mark(Rare::RemovedWithoutSnapshot);
        self.receiving = None;
        self.install(Snapshot { meta: end, data, staged: false });
        self.lacks_state = true;
    }

    pub(super) fn discard_state(&mut self) {
        let Some(empty) = self.empty_state.clone() else { return };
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
            if self.log.membership().is_voter(from) && progress.matched > 0 {
                // No voter discards its state, so this one has started from an old copy of its disk.
                progress.notice_loss(0, round);
            } else {
                mark(Rare::DiscardedStateSent);
                *progress = Progress::new(1, self.now.mono_us);
                progress.start_snapshot(self.log.base().index.max(1));
            }
        }
        self.record_reply(from, round);
    }
}

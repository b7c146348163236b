//! The seeds of the ids that clients see: MessageIds, receipt handles and the handles of move tasks.
//!
//! A message keeps the seed of the cluster that made it, through every restore; see [`trine_replica::ancestry`].

use trine_primitives::ids::GroupId;
use trine_protocol::Error;
use trine_protocol::placement::Ring;
use trine_replica::Roster;
use trine_replica::ancestry::Ancestry;

#[derive(Debug)]
pub(super) struct Seeds {
    own: u64,
    history: Ancestry,
    ring: Ring,
}

impl Seeds {
    /// `roster` is one of the founded cluster.
    pub(super) fn new(cluster_id: u64, groups: u32, roster: Roster) -> Result<Self, Error> {
        Ok(Self { own: roster.seed(cluster_id), history: roster.history, ring: Ring::new(groups)? })
    }

    /// The seed of the message or the move with this id.
    pub(super) fn of(&self, queue: &str, id: u64) -> u64 {
        self.history.giver_of(GroupId(self.ring.group_of_queue(queue)), id).map_or(self.own, |giver| giver.seed)
    }

    /// The same for a message that has moved, by the `ID@QUEUE` that it had first. A native client may have put any
    /// text there, which gets the oldest seed.
    pub(super) fn of_first(&self, first: &str) -> u64 {
        let (id, queue) = first.split_once('@').unwrap_or_default();
        self.of(queue, id.parse().unwrap_or(0))
    }
}

//! Keys whose owner is away, and how an operator frees them.
//!
//! Such an owner may have the only copy of a newer value, so the home never ends its ownership by itself.

use std::collections::BTreeMap;

use trine_primitives::ids::{Incarnation, NodeId};
use trine_protocol::cache::OwnerAway;
use trine_protocol::{Error, ErrorCode};

use super::{Home, HomeTurn};
use crate::memory::Owner;

impl Home {
    /// The nodes that own keys and cannot be asked for their values. `with_keys` names their first keys.
    ///
    /// # Errors
    /// `NotReady` while a new home waits for the nodes.
    pub fn owners_away(&self, turn: &HomeTurn<'_>, with_keys: bool) -> Result<Vec<OwnerAway>, Error> {
        self.check_knows_nodes(turn)?;
        let mut by_node: BTreeMap<NodeId, OwnerAway> = BTreeMap::new();
        for (key, owner) in turn.memory.owners().filter(|(_, owner)| !self.leases.is_present(owner, turn.now_us())) {
            let away = by_node.entry(owner.node).or_insert_with(|| OwnerAway::new(owner.node.as_str(), 0, Vec::new()));
            away.keys += 1;
            if with_keys && away.first_keys.len() < OwnerAway::NAMED_MAX {
                away.first_keys.push(key.clone());
            }
        }
        Ok(by_node.into_values().collect())
    }

    /// Gives up the writes that a dead node did not write back, and returns how many keys it still owns. If the node
    /// runs again with a new data directory, this concerns the keys that it owned with earlier ones.
    ///
    /// # Errors
    /// `InvalidArgument` if the node is running and has no such keys; `NotReady` while a new home waits for the nodes.
    pub fn evacuate(&mut self, turn: &mut HomeTurn<'_>, node: NodeId) -> Result<u64, Error> {
        self.check_knows_nodes(turn)?;
        let is_away = |owner: &Owner| owner.node == node && !self.leases.is_present(owner, turn.now_us());
        let owners = owners_of_keys(turn, is_away);
        if owners.is_empty() && self.has_lease(node, turn.now_us()) {
            let what = format!(
                "{node} is there: what it has not written back is not lost. Stop it, and it writes everything back"
            );
            return Err(Error::new(ErrorCode::InvalidArgument, what));
        }
        Ok(self.give_up(turn, &owners))
    }

    /// Like [`Home::evacuate`], for a node that has left the cluster. If it was readmitted, `member` is its new data
    /// directory, which keeps its keys.
    ///
    /// # Errors
    /// `NotReady` while the node can still write its keys back, or while a new home waits for the nodes.
    pub fn release_keys(
        &mut self,
        turn: &mut HomeTurn<'_>,
        node: NodeId,
        member: Option<Incarnation>,
    ) -> Result<u64, Error> {
        self.check_knows_nodes(turn)?;
        let owners = owners_of_keys(turn, |owner| owner.node == node && Some(owner.incarnation) != member);
        if owners.iter().any(|owner| self.leases.is_present(owner, turn.now_us())) {
            let what = format!("{node} still has a bus lease, and may be writing its keys back");
            return Err(Error::new(ErrorCode::NotReady, what).retry_after(500));
        }
        Ok(self.give_up(turn, &owners))
    }

    fn check_knows_nodes(&self, turn: &HomeTurn<'_>) -> Result<(), Error> {
        if self.is_serving(turn) {
            return Ok(());
        }
        Err(Error::new(ErrorCode::NotReady, "the home does not know yet which nodes are there").retry_after(500))
    }

    /// Begins to end these ownerships, and returns their number. One entry ends only some, so the caller asks again.
    fn give_up(&mut self, turn: &mut HomeTurn<'_>, owners: &[Owner]) -> u64 {
        if let Some(first) = owners.first() {
            self.propose_release(turn, first.node, first.incarnation);
        }
        owners.len() as u64
    }
}

/// The owner of each key, if it is one of those that are meant.
fn owners_of_keys(turn: &HomeTurn<'_>, is_meant: impl Fn(&Owner) -> bool) -> Vec<Owner> {
    turn.memory.owners().map(|(_, owner)| *owner).filter(is_meant).collect()
}

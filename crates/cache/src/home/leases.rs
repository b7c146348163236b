//! Bus leases: who has one, who may get one, and how a node leaves the bus.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Incarnation, Index, NodeId, Term};
use trine_primitives::marks::{Rare, mark};

use super::directory::BusRequest;
use super::{Home, HomeTurn};
use crate::memory::{Command, Memory, Owner};
use crate::message::{LeaseTag, ToNode, WriteId};

/// The leases that a home has granted, and the changes of the bus that it has proposed.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Leases {
    /// The newest lease of each node, valid or not.
    by_node: BTreeMap<NodeId, NodeLease>,
    /// The number of the newest bus lease.
    last_lease: u64,
    /// Nodes whose `Join` is on its way into the log.
    joining: BTreeMap<NodeId, Incarnation>,
    /// Nodes whose `Release` is on its way into the log.
    releasing: BTreeSet<NodeId>,
    /// Nodes whose `Leave` is on its way into the log. They get no lease until it is applied.
    leaving: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct NodeLease {
    pub(super) incarnation: Incarnation,
    number: u64,
    /// A node's rounds grow. An older one is a late message and must not make the home forget the node's newer lines.
    round: u64,
    until_us: u64,
    /// The node has given it back, and no late duplicate of its registration revives it.
    left: bool,
    /// The node's newest request that was taken under this lease.
    pub(super) newest_taken: u64,
    /// The node's newest request that was refused under it.
    pub(super) newest_refused: u64,
    /// The node's last write that was granted its line under this lease, with the index of its entry.
    pub(super) last_line: Option<(WriteId, Index)>,
}

impl Leases {
    pub(super) fn get(&self, node: NodeId) -> Option<&NodeLease> {
        self.by_node.get(&node)
    }

    /// The number of the node's lease, if it is valid.
    pub(super) fn valid(&self, node: NodeId, now_us: u64) -> Option<u64> {
        let lease = self.get(node)?;
        if lease.until_us > now_us { Some(lease.number) } else { None }
    }

    /// Whether the node may still serve lines that depend on the lease of that number.
    pub(super) fn may_serve(&self, node: NodeId, number: u64, now_us: u64) -> bool {
        self.valid(node, now_us) == Some(number)
    }

    /// Whether this incarnation of the node has registered here.
    pub(super) fn has_registered(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.get(node).is_some_and(|lease| lease.incarnation == incarnation)
    }

    /// Whether this incarnation speaks for the node: not if another one has registered here.
    pub(super) fn is_current(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.get(node).is_none_or(|lease| lease.incarnation == incarnation)
    }

    /// Whether the owner can be asked: it has a lease, and the disk that its journal is on.
    pub(super) fn is_present(&self, owner: &Owner, now_us: u64) -> bool {
        let has_its_disk = self.has_registered(owner.node, owner.incarnation) || bugs::has(Bug::OwnerByName);
        has_its_disk && self.valid(owner.node, now_us).is_some()
    }

    /// Grants a lease for this round of registration, and returns its number.
    fn grant(&mut self, node: NodeId, incarnation: Incarnation, round: u64, until_us: u64) -> u64 {
        // A duplicate of a registration gets the same lease again.
        let repeated =
            self.get(node).copied().filter(|lease| lease.round == round || bugs::has(Bug::LeasesNotNumbered));
        let number = match repeated {
            Some(lease) => lease.number,
            None => {
                self.last_lease += 1;
                self.last_lease
            }
        };
        let lease = NodeLease {
            incarnation,
            number,
            round,
            until_us,
            left: false,
            newest_taken: repeated.map_or(0, |lease| lease.newest_taken),
            newest_refused: repeated.map_or(0, |lease| lease.newest_refused),
            last_line: None,
        };
        self.by_node.insert(node, lease);
        number
    }

    /// Notes that the node's `Join` is no longer on its way into the log.
    pub(super) fn finish_join(&mut self, node: NodeId) {
        self.joining.remove(&node);
    }

    /// Notes that the node's `Release` is no longer on its way into the log.
    pub(super) fn finish_release(&mut self, node: NodeId) {
        self.releasing.remove(&node);
    }

    /// Notes that the node's `Leave` is no longer on its way into the log.
    pub(super) fn finish_leave(&mut self, node: NodeId) {
        self.leaving.remove(&node);
    }

    /// Notes that a request was taken under the node's lease.
    pub(super) fn note_taken(&mut self, node: NodeId, request: u64) {
        if let Some(lease) = self.by_node.get_mut(&node) {
            lease.newest_taken = lease.newest_taken.max(request);
        }
    }

    pub(super) fn note_line(&mut self, node: NodeId, write: WriteId, epoch: Index) {
        if let Some(lease) = self.by_node.get_mut(&node) {
            lease.last_line = Some((write, epoch));
        }
    }

    /// Notes that a request was refused. Only the lease that it came under counts: nothing is taken under an earlier
    /// one anyway, and a restarted process counts its requests from 1 again.
    pub(super) fn note_refused(&mut self, request: &BusRequest) {
        if let Some(lease) = self.by_node.get_mut(&request.node)
            && lease.number == request.tag.number
        {
            lease.newest_refused = lease.newest_refused.max(request.number);
        }
    }
}

impl Home {
    /// A node asks for a lease, and names the newest home that it knows of.
    pub(super) fn register(
        &mut self,
        turn: &mut HomeTurn<'_>,
        from: NodeId,
        incarnation: Incarnation,
        round: u64,
        home: Term,
    ) {
        if home != self.term && !bugs::has(Bug::LateRegistrationCounts) {
            return self.redirect_registration(turn, from, home);
        }
        if !turn.leader.may_act() || !turn.leader.settled {
            return;
        }
        let now_us = turn.now_us();
        if self.leases.leaving.contains(&from) || self.another_life_may_serve(turn.memory, from, incarnation, now_us) {
            return;
        }
        // This comes before the `Join`: a late duplicate must not put a node back on the bus that has left it.
        if self.leases.get(from).is_some_and(|lease| self.is_late(lease, round, now_us)) {
            return;
        }
        let is_on_the_bus = turn.memory.members().get(&from) == Some(&incarnation);
        if !is_on_the_bus && !bugs::has(Bug::LeaseBeforeJoin) {
            // The node asks again until it is on the bus.
            let already_joining = self.leases.joining.insert(from, incarnation);
            if already_joining != Some(incarnation) {
                turn.propose_standalone(Command::Join { node: from, incarnation });
            }
            return;
        }
        let number = self.leases.grant(from, incarnation, round, now_us + self.config.home_lease_us());
        turn.uses.tell_all();
        let tag = LeaseTag { term: self.term, number };
        turn.send(from, ToNode::Registered { tag, round });
    }

    /// Answers a registration that was meant for another home. An earlier home may have granted a lease since, so this
    /// message says nothing about the lines that depend on that. The node learns who the home is now.
    fn redirect_registration(&self, turn: &mut HomeTurn<'_>, from: NodeId, home: Term) {
        mark(Rare::RegisteredElsewhere);
        if turn.leader.may_act() && home < self.term {
            turn.send(from, ToNode::NotHome { leader: Some(self.node), term: self.term });
        }
    }

    /// Whether a registration is older than the one that the lease comes from. Once the lease has expired nothing
    /// depends on it any more, and a machine that was restarted counts its rounds from the beginning.
    fn is_late(&self, lease: &NodeLease, round: u64, now_us: u64) -> bool {
        if lease.left {
            return round <= lease.round && now_us < lease.until_us + self.config.home_lease_us();
        }
        round < lease.round && now_us < lease.until_us
    }

    /// Whether another incarnation of the node may still have a lease, from this home or the one before: it may be
    /// running, cut off from here.
    fn another_life_may_serve(&self, memory: &Memory, node: NodeId, incarnation: Incarnation, now_us: u64) -> bool {
        let leased_here =
            self.leases.get(node).is_some_and(|lease| lease.incarnation != incarnation && lease.until_us > now_us);
        let on_the_bus = memory.members().get(&node).is_some_and(|member| *member != incarnation);
        leased_here || (on_the_bus && now_us < self.elected_us + self.config.home_lease_us())
    }

    /// A node asks to have its lease prolonged.
    pub(super) fn renew(&mut self, turn: &mut HomeTurn<'_>, from: NodeId, tag: LeaseTag, round: u64) {
        if !turn.leader.may_act() {
            return;
        }
        let now_us = turn.now_us();
        let may_renew = |lease: &NodeLease| {
            let is_current = tag.term == self.term && tag.number == lease.number && !lease.left;
            is_current && (lease.until_us > now_us || bugs::has(Bug::LapsedLeaseRenewed))
        };
        match self.leases.by_node.get_mut(&from) {
            Some(lease) if may_renew(lease) => {
                lease.until_us = now_us + self.config.home_lease_us();
                turn.send(from, ToNode::Renewed { tag, round });
            }
            _ => turn.send(from, ToNode::Lapsed { tag }),
        }
    }

    /// A node that is about to stop gives up its ownerships. It asks until the log says that it has none.
    pub(super) fn release(&mut self, turn: &mut HomeTurn<'_>, from: NodeId, incarnation: Incarnation, tag: LeaseTag) {
        if !self.is_serving(turn) {
            return;
        }
        if !self.holds_lease(from, tag, turn.now_us()) || !self.leases.is_current(from, incarnation) {
            return turn.send(from, ToNode::Lapsed { tag });
        }
        // A write of this node that is still in progress here would begin an ownership afterwards.
        if self.has_pending_request(from) {
            return;
        }
        if turn.memory.owned_by(from, incarnation).next().is_none() {
            return turn.send(from, ToNode::Released { tag });
        }
        if !self.leases.releasing.contains(&from) {
            mark(Rare::OwnershipsReleased);
        }
        self.propose_release(turn, from, incarnation);
    }

    /// Proposes the end of a node's ownerships, unless such a proposal is on its way into the log.
    pub(super) fn propose_release(&mut self, turn: &mut HomeTurn<'_>, node: NodeId, incarnation: Incarnation) {
        let is_new = self.leases.releasing.insert(node);
        if is_new {
            turn.propose_standalone(Command::Release { node, incarnation });
        }
    }

    /// Whether a request from the node is in a transaction, or waits for one.
    fn has_pending_request(&self, node: NodeId) -> bool {
        // The requests that the home makes itself name its node too, but have number 0.
        let is_from_node = |request: &BusRequest| request.node == node && request.number > 0;
        let mut entries = self.busy.iter().filter_map(|key| self.directory.get(key));
        entries.any(|entry| entry.requests().any(is_from_node))
    }

    /// A node has dropped its lines and serves nothing until its process restarts: its lease is released, and no later
    /// home waits for it.
    pub(super) fn leave(&mut self, turn: &mut HomeTurn<'_>, from: NodeId, incarnation: Incarnation, tag: LeaseTag) {
        let Some(lease) = self.leases.by_node.get_mut(&from) else { return };
        if tag.term != self.term || lease.number != tag.number || lease.incarnation != incarnation {
            return;
        }
        lease.until_us = lease.until_us.min(turn.now_us());
        lease.left = true;
        let is_new = self.leases.leaving.insert(from);
        if is_new {
            turn.propose_standalone(Command::Leave { node: from, incarnation });
        }
    }

    /// Whether the node holds the lease of this tag, so that a grant under it is worth something.
    pub(super) fn holds_lease(&self, node: NodeId, tag: LeaseTag, now_us: u64) -> bool {
        tag.term == self.term && self.leases.may_serve(node, tag.number, now_us)
    }
}

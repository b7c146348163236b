//! How a node without a replica of the group finds the leader: from bus messages, from its own past, or by asking one
//! node after another.

use trine_cache::ToNode;
use trine_primitives::ids::{NodeId, Now, Term};
use trine_primitives::marks::{Rare, mark};

use crate::group::Group;

/// The state of the search on a node without a replica.
#[derive(Debug, Default)]
pub(super) struct LeaderSearch {
    hint: Option<Hint>,
    /// The last leader that this node followed while it had a replica.
    followed: Option<(NodeId, Term)>,
    /// Position of the node to ask next, if no leader is known.
    guess: usize,
}

/// The newest leader that this node has heard of.
#[derive(Clone, Copy, Debug)]
struct Hint {
    leader: NodeId,
    term: Term,
    heard_us: u64,
}

impl Group {
    /// The group's leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<(NodeId, Term)> {
        let raft = &self.raft;
        if self.takes_part() {
            return raft.leader().map(|leader| (leader, raft.term()));
        }
        self.leader_search.hint.map(|hint| (hint.leader, hint.term))
    }

    /// Remembers the leader while this node has a replica. When the replica is gone, the search for the home starts
    /// there. Returns [`Self::leader`].
    pub(crate) fn remember_leader(&mut self, now: Now) -> Option<(NodeId, Term)> {
        if self.takes_part() {
            let leader = self.raft.leader().map(|leader| (leader, self.raft.term()));
            self.leader_search.followed = leader.or(self.leader_search.followed);
            return leader;
        }
        if let Some((leader, term)) = self.leader_search.followed.take()
            && self.leader_search.hint.is_none_or(|hint| hint.term < term)
            && leader != self.setup.node
        {
            self.leader_search.hint = Some(Hint { leader, term, heard_us: now.mono_us });
        }
        self.leader()
    }

    /// Notes a leader that a bus message named, if this node has no replica.
    pub(crate) fn learn_leader(&mut self, now: Now, from: NodeId, message: &ToNode) {
        let (leader, term) = match message {
            ToNode::NotHome { leader: Some(leader), term } => (*leader, *term),
            ToNode::Registered { tag, .. } => (from, tag.term),
            _ => return,
        };
        let newer = self.leader_search.hint.is_none_or(|hint| hint.term < term);
        if !self.takes_part() && newer && self.roster.nodes.contains_key(&leader) {
            self.leader_search.hint = Some(Hint { leader, term, heard_us: now.mono_us });
        }
    }

    /// Drops a hint that has led to no bus lease for longer than an election takes. The search then asks all nodes
    /// again.
    pub(crate) fn drop_stale_hint(&mut self, now: Now, has_bus_lease: bool) {
        let old = |hint: Hint| now.mono_us >= hint.heard_us + self.setup.timing.election_us_max;
        if self.leader_search.hint.is_some_and(old) && !has_bus_lease {
            mark(Rare::HintDoubted);
            self.leader_search.hint = None;
        }
    }

    /// The node to send messages for the home to: the leader, or if none is known, each node in turn.
    pub(crate) fn home_node(&mut self) -> Option<NodeId> {
        if let Some((leader, _)) = self.leader() {
            return Some(leader);
        }
        if self.takes_part() {
            return None;
        }
        let names = self.roster.names();
        self.leader_search.guess = self.leader_search.guess.wrapping_add(1);
        let position = self.leader_search.guess.checked_rem(names.len())?;
        names.get(position).copied()
    }
}

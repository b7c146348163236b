//! Whether this node leads: the start and the end of a [`Leadership`], and what a node does in its place without one.

use std::collections::BTreeMap;

use trine_cache::{BusMessage, Home, ToHome, ToNode, Uses, UsesNews};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId, Term};
use trine_raft::Entry;

use crate::group::Group;
use crate::leader::Leadership;
use crate::leader::results::{Waiter, answer_with_outcome};
use crate::leader::served::ServedPolls;
use crate::machine::command::{Command, Outcome};
use crate::message::{Forward, GroupMessage};
use crate::redis::MainMemory;
use crate::step::Step;

/// A leader's state, or the little of it that every replica keeps.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a replica has only one")]
pub(crate) enum Role {
    Follower(Standby),
    Leader(Leadership),
}

/// What a replica keeps for its next term as the leader. A leader has it too, and leaves it behind.
#[derive(Debug, Default)]
pub(crate) struct Standby {
    /// How often the cache's keys are read, as this leader or the last one has counted.
    pub(super) uses: Uses,
    pub(super) served: ServedPolls,
    /// When a leader rehearses the next version again.
    pub(super) rehearsal_us: u64,
    /// When a leader may propose the wall clock's offset again.
    pub(super) wall_clock_us: u64,
    /// When a leader may propose again that a node leaves the bus.
    pub(super) leaving_us: u64,
    /// The waiters that a deposed leader would still answer. Empty unless `Bug::WaitersKeptAcrossTerms` is planted.
    deposed: BTreeMap<Index, Waiter>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoleChange {
    Elected,
    Deposed,
}

impl Role {
    pub(crate) fn leadership(&self) -> Option<&Leadership> {
        match self {
            Self::Leader(leadership) => Some(leadership),
            Self::Follower(_) => None,
        }
    }

    pub(crate) fn leadership_mut(&mut self) -> Option<&mut Leadership> {
        match self {
            Self::Leader(leadership) => Some(leadership),
            Self::Follower(_) => None,
        }
    }

    pub(super) fn standby_mut(&mut self) -> &mut Standby {
        match self {
            Self::Leader(leadership) => &mut leadership.standby,
            Self::Follower(standby) => standby,
        }
    }

    /// Takes the role that raft has given this node.
    pub(crate) fn update(&mut self, group: &Group, step: &mut Step) -> Option<RoleChange> {
        let led_term = self.leadership().map(|leadership| leadership.home.term());
        let term_to_lead = group.leads().then(|| group.raft.term());
        if led_term == term_to_lead {
            return None;
        }
        Some(self.change_to(group, step, term_to_lead))
    }

    #[cold]
    fn change_to(&mut self, group: &Group, step: &mut Step, term_to_lead: Option<Term>) -> RoleChange {
        if group.setup.redis {
            step.effects.main_memory.push(term_to_lead.map_or(MainMemory::Close, MainMemory::Open));
        }
        let mut standby = std::mem::take(self.standby_mut());
        if let Some(term) = term_to_lead {
            standby.deposed.clear();
            let home = Home::new(group.setup.node, term, group.setup.cache(), step.now.mono_us);
            *self = Self::Leader(Leadership::new(home, standby));
            return RoleChange::Elected;
        }
        if bugs::has(Bug::WaitersKeptAcrossTerms)
            && let Self::Leader(leadership) = self
        {
            standby.deposed = std::mem::take(&mut leadership.waiting);
        }
        *self = Self::Follower(standby);
        RoleChange::Deposed
    }

    /// Handles a request for the leader. `from` is the node that forwarded it, None for this one.
    pub(crate) fn take_forward(&mut self, group: &mut Group, step: &mut Step, forward: Forward, from: Option<NodeId>) {
        match self {
            Self::Leader(leadership) => leadership.handle_forward(group, step, forward, from),
            Self::Follower(_) => step.answer((from, forward.id), Err(group.not_leader())),
        }
    }

    /// Handles a message for the cache's home. A follower tells a node that wants a bus lease where the home is.
    pub(crate) fn hand_to_home(&mut self, group: &Group, step: &mut Step, from: NodeId, message: ToHome) {
        if let Self::Leader(leadership) = self {
            return leadership.with_home(group, step, |home, turn| home.handle(turn, from, message));
        }
        if from != group.setup.node
            && matches!(message, ToHome::Register { .. } | ToHome::Renew { .. })
            && let Some((leader, term)) = group.leader()
        {
            let message = ToNode::NotHome { leader: Some(leader), term };
            step.send(from, GroupMessage::Bus(BusMessage::ToNode(message)));
        }
    }

    /// Notes how often the leader has seen keys read, so that a failover does not evict the popular ones.
    pub(crate) fn hear_uses(&mut self, news: &UsesNews) {
        if let Self::Follower(standby) = self {
            standby.uses.hear(news);
        }
    }

    /// Passes the result of an applied entry to whoever waits for it. For `is_expected` see [`Self::answer_from_log`].
    pub(crate) fn entry_applied(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        entry: &Entry,
        command: Option<Command>,
        outcome: Outcome,
        is_expected: impl FnOnce(u64, u64) -> bool,
    ) {
        match self {
            Self::Leader(leadership) => {
                leadership.follow_entry(group, step, entry, command.as_ref(), &outcome);
                if let Some(waiter) = leadership.take_waiter(entry.index) {
                    return leadership.pass_result(group, step, waiter, command, outcome);
                }
            }
            Self::Follower(standby) => {
                if let Some(Waiter::Client(reply_to)) = standby.deposed.remove(&entry.index) {
                    return answer_with_outcome(group, step, reply_to, outcome);
                }
            }
        }
        self.answer_from_log(group, step, command, outcome, is_expected);
    }

    pub(crate) fn check_invariants(&self, group: &Group) {
        assert_eq!(self.leadership().is_some(), group.leads(), "a leader's state exists while raft leads");
        if let Self::Leader(leadership) = self {
            leadership.check_invariants(group);
        }
    }
}

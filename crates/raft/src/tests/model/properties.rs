//! Properties that must hold in every state, and situations that each search must reach.

use std::sync::Arc;

use stateright::Property;

use super::world::{Member, World};
use super::{Group, Start};
use crate::{Raft, Role};

pub(super) const ELECTION_SAFETY: &str = "election safety";
pub(super) const LOG_MATCHING: &str = "log matching";
pub(super) const LEADER_COMPLETENESS: &str = "leader completeness";
pub(super) const STATE_MACHINE_SAFETY: &str = "state machine safety";
pub(super) const APPLIED_IS_DURABLE: &str = "what is applied is durable";
pub(super) const ASSERTIONS: &str = "the code's own assertions";

/// The properties that must hold in every state (figure 3 of the Raft paper, and more).
pub(super) fn always() -> Vec<Property<Group>> {
    vec![
        Property::always(ELECTION_SAFETY, |_, world: &World| world.seen.second_leader.is_none()),
        Property::always(LOG_MATCHING, |_, world: &World| log_matching(world)),
        Property::always(LEADER_COMPLETENESS, |_, world: &World| leader_completeness(world)),
        Property::always(STATE_MACHINE_SAFETY, |_, world: &World| state_machine_safety(world)),
        Property::always(APPLIED_IS_DURABLE, |_, world: &World| applied_is_durable(world)),
        Property::always(ASSERTIONS, |_, world: &World| world.seen.failed.is_none()),
    ]
}

/// Whether any of them is violated.
pub(super) fn violated(world: &World) -> bool {
    let seen = &world.seen;
    let broken = seen.failed.is_some() || seen.second_leader.is_some();
    broken
        || !applied_is_durable(world)
        || !log_matching(world)
        || !leader_completeness(world)
        || !state_machine_safety(world)
}

/// The situations that a search from this start must reach at least once.
pub(super) fn sometimes(start: Start) -> Vec<Property<Group>> {
    start.reaches().iter().map(|reached| Property::sometimes(reached.name(), reached.condition())).collect()
}

/// A situation that a search must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reached {
    /// The model has elected a leader.
    Elected,
    /// Two nodes lead, in different terms.
    TwoLeaders,
    /// The model has committed a proposal.
    Committed,
    /// A majority holds an entry of an earlier term durably, but the leader does not count it as
    /// committed.
    EarlierTermNotCounted,
    /// An entry that was durable somewhere but never committed has disappeared from every disk.
    Overwritten,
    /// A joint configuration is committed.
    Joint,
    /// The joint configuration has been left, and that is committed.
    JointLeft,
    /// A leader was elected by two majorities.
    JointLeader,
    /// Leadership was transferred.
    HandedOver,
}

impl Reached {
    fn name(self) -> &'static str {
        match self {
            Self::Elected => "a leader is elected",
            Self::TwoLeaders => "two nodes lead, in two terms",
            Self::Committed => "a proposal is committed",
            Self::EarlierTermNotCounted => "a majority has an entry of an earlier term, which does not count",
            Self::Overwritten => "an entry that was never committed is gone",
            Self::Joint => "a joint state is committed",
            Self::JointLeft => "a joint state is left",
            Self::JointLeader => "a leader is elected by two majorities",
            Self::HandedOver => "leadership is handed over",
        }
    }

    fn condition(self) -> fn(&Group, &World) -> bool {
        match self {
            Self::Elected => |group, world| world.seen.leaders.len() > group.initial.seen.leaders.len(),
            Self::TwoLeaders => |_, world| leaders(world).count() > 1,
            Self::Committed => |group, world| {
                let mut news = world.seen.committed.iter().skip(group.initial.seen.committed.len());
                news.any(|(entry, _)| !entry.data.is_empty())
            },
            Self::EarlierTermNotCounted => |_, world| leaders(world).any(|leader| waits_for_own_term(world, leader)),
            Self::Overwritten => |group, world| {
                let on_disk = |entry| world.members.iter().any(|member| member.disk.entries.contains(entry));
                !group.uncommitted.iter().all(on_disk)
            },
            Self::Joint => |_, world| {
                let mut memberships = world.seen.committed.iter().filter_map(|(entry, _)| entry.membership.as_ref());
                memberships.any(|membership| membership.is_joint())
            },
            Self::JointLeft => |_, world| {
                let memberships = world.seen.committed.iter().filter_map(|(entry, _)| entry.membership.as_ref());
                memberships.skip_while(|membership| !membership.is_joint()).any(|membership| !membership.is_joint())
            },
            Self::JointLeader => |group, world| {
                leaders(world).any(|leader| {
                    leader.membership().is_joint() && !group.initial.seen.leaders.contains_key(&leader.term())
                })
            },
            Self::HandedOver => |group, world| {
                let by_timeout = group.initial.budget.timeouts != world.budget.timeouts;
                !by_timeout && world.seen.leaders.len() > group.initial.seen.leaders.len()
            },
        }
    }
}

fn leaders(world: &World) -> impl Iterator<Item = &Raft> {
    world.members.iter().map(|member| &member.raft).filter(|raft| raft.role() == Role::Leader)
}

/// If two logs agree at an index, they agree at all earlier ones.
fn log_matching(world: &World) -> bool {
    let logs: Vec<&Raft> = world.members.iter().map(|member| &member.raft).collect();
    let matching = |one: &Raft, other: &Raft| {
        let last = one.last_index().min(other.last_index());
        let agree = |index: &u64| one.term_at(*index) == other.term_at(*index);
        let agreed = (1..=last).rev().find(agree).unwrap_or(0);
        (1..=agreed).all(|index| one.entry(index) == other.entry(index))
    };
    logs.iter().enumerate().all(|(at, one)| logs[at + 1..].iter().all(|other| matching(one, other)))
}

/// A leader has every entry that any node considered committed in an earlier term.
fn leader_completeness(world: &World) -> bool {
    leaders(world).all(|leader| {
        let earlier = world.seen.committed.iter().filter(|(_, committed_in)| *committed_in < leader.term());
        earlier.into_iter().all(|(entry, _)| leader.entry(entry.index) == Some(entry))
    })
}

/// All nodes that consider an index committed have the same entry there.
fn state_machine_safety(world: &World) -> bool {
    world.members.iter().all(|member| {
        let committed = world.seen.committed.iter().take(member.raft.commit() as usize);
        committed.into_iter().all(|(entry, _)| member.raft.entry(entry.index) == Some(entry))
    })
}

/// Every applied entry is on the node's disk, since a restart must apply the same entries again.
fn applied_is_durable(world: &World) -> bool {
    world.members.iter().all(|member| {
        let mut applied = 1..=member.raft.applied();
        applied.all(|index| member.raft.entry(index) == member.disk.entries.get(index as usize - 1))
    })
}

/// The situation of figure 8: a majority holds an entry of an earlier term durably, but the entry
/// is not committed.
fn waits_for_own_term(world: &World, leader: &Raft) -> bool {
    let index = leader.commit() + 1;
    let Some(entry) = leader.entry(index).filter(|entry| entry.term < leader.term()) else { return false };
    let durable = |member: &&Arc<Member>| member.disk.entries.get(index as usize - 1) == Some(entry);
    let voters = leader.membership().all_voters().len();
    world.members.iter().filter(durable).count() * 2 > voters
}

//! The events that can happen in a state, and their effects.
//!
//! Each action calls the same replica functions as the server does, followed by `ready()`. An
//! action that changes nothing creates no new state; ignoring a message is equivalent to losing it.

use std::fmt;
use std::sync::Arc;

use trine_primitives::ids::{NodeId, Now};

use super::world::{Budget, ELECTION_US, HEARTBEAT_US, Limits, World};
use crate::Role;
use crate::tests::cluster::Flight;
use crate::tests::trace;

/// An event.
#[derive(Clone, PartialEq)]
pub(super) enum Action {
    /// A message arrives.
    Deliver(u64, Arc<Flight>),
    /// A message arrives and stays in transit, to arrive again.
    Repeat(u64, Arc<Flight>),
    /// A node's oldest write becomes durable.
    Sync(usize),
    /// A node's election timeout runs out. By then no other node still refuses to vote.
    Timeout(usize),
    /// A leader has heard no other node for longer than an election timeout.
    Silence(usize),
    Heartbeat(usize),
    Propose(usize),
    /// A node restarts, after the given number of its writes in flight became durable.
    Crash(usize, usize),
    /// The next membership change is requested.
    Change(usize),
    /// A transfer of leadership to the second node is requested.
    Transfer(usize, usize),
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flight = |flight: &Flight| {
            let Flight { from, to, message } = flight;
            let text = trace::message(message, 0);
            format!("n{} → n{} {text}", trace::number(*from), trace::number(*to))
        };
        match self {
            Action::Deliver(_, message) => write!(f, "{}", flight(message)),
            Action::Repeat(_, message) => write!(f, "{}, and again", flight(message)),
            Action::Sync(at) => write!(f, "n{at} a write is durable"),
            Action::Timeout(at) => write!(f, "n{at} election timeout"),
            Action::Silence(at) => write!(f, "n{at} hears nobody"),
            Action::Heartbeat(at) => write!(f, "n{at} heartbeat"),
            Action::Propose(at) => write!(f, "n{at} is given a proposal"),
            Action::Crash(at, synced) => write!(f, "n{at} crashes and starts, writes durable: {synced}"),
            Action::Change(at) => write!(f, "n{at} is asked for a change"),
            Action::Transfer(at, to) => write!(f, "n{at} hands over to n{to}"),
        }
    }
}

impl World {
    /// The state after the action, or None if nothing changes.
    pub(super) fn after(&self, limits: &Limits, action: &Action) -> Option<Self> {
        let mut world = self.clone();
        let happened = match action {
            Action::Deliver(digest, flight) => {
                world.flights.remove(digest);
                world.deliver(limits, flight)
            }
            Action::Repeat(_, flight) => {
                world.budget.repeats -= 1;
                world.deliver(limits, flight)
            }
            Action::Sync(at) => {
                let now = Now { mono_us: self.members[at - 1].now_us, wall_ms: 0 };
                Arc::make_mut(&mut world.members[at - 1]).sync(now);
                world.act(limits, *at, |_, _| true)
            }
            Action::Timeout(at) => {
                world.budget.timeouts -= 1;
                world.campaign(limits, *at);
                true
            }
            Action::Silence(at) => {
                world.budget.silences -= 1;
                Arc::make_mut(&mut world.members[at - 1]).now_us += ELECTION_US + 1;
                world.act(limits, *at, |raft, now| raft.tick(now));
                true
            }
            Action::Heartbeat(at) => {
                world.budget.heartbeats -= 1;
                Arc::make_mut(&mut world.members[at - 1]).now_us += HEARTBEAT_US;
                world.act(limits, *at, |raft, now| raft.tick(now));
                true
            }
            Action::Propose(at) => {
                world.budget.proposals -= 1;
                world.propose(limits, *at)
            }
            Action::Crash(at, synced) => {
                world.budget.crashes -= 1;
                world.crash(limits, *at, *synced);
                true
            }
            Action::Change(at) => {
                world.budget.changes -= 1;
                let (voters, learners) = limits.changes[usize::from(world.budget.changes)];
                world.change(limits, *at, voters, learners)
            }
            Action::Transfer(at, to) => {
                world.budget.transfers -= 1;
                let before = world.members[at - 1].digest;
                world.act(limits, *at, |raft, now| raft.transfer_to(now, NodeId::numbered(*to)));
                world.members[at - 1].digest != before
            }
        };
        world.lose_stale();
        happened.then_some(world)
    }

    /// Adds all actions that are possible in this state.
    pub(super) fn actions(&self, limits: &Limits, actions: &mut Vec<Action>) {
        let Budget { timeouts, silences, heartbeats, proposals, crashes, repeats, transfers, changes } = self.budget;
        for (digest, flight) in &self.flights {
            actions.push(Action::Deliver(*digest, Arc::clone(flight)));
            if repeats > 0 {
                actions.push(Action::Repeat(*digest, Arc::clone(flight)));
            }
        }
        for at in (1..=self.members.len()).filter(|at| !limits.absent.contains(at)) {
            let member = &self.members[at - 1];
            let leads = member.raft.role() == Role::Leader;
            let mut allow = |allowed: bool, action: Action| {
                if allowed {
                    actions.push(action);
                }
            };
            allow(!member.writes.is_empty(), Action::Sync(at));
            let campaigns = limits.campaigners.contains(&at) && member.raft.core.is_voter();
            allow(timeouts > 0 && !leads && campaigns, Action::Timeout(at));
            allow(silences > 0 && leads, Action::Silence(at));
            allow(heartbeats > 0 && leads, Action::Heartbeat(at));
            allow(proposals > 0 && leads, Action::Propose(at));
            allow(changes > 0 && leads, Action::Change(at));
            for synced in 0..=member.writes.len() {
                allow(crashes > 0 && limits.crashers.contains(&at), Action::Crash(at, synced));
            }
            for to in (1..=self.members.len()).filter(|to| *to != at) {
                allow(transfers > 0 && leads, Action::Transfer(at, to));
            }
        }
    }
}

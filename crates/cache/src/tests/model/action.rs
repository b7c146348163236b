//! The actions that are possible in a state, and the states that they lead to.
//!
//! An action that changes nothing leads to no state: an ignored message is as good as a lost one.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use super::digest;
use super::log::{Entry, Machine, Outcome};
use super::step::UNEVICTABLE_KEPT;
use super::world::{Budget, Flight, KEYS, LEADER_US, LEASE_US, Limits, RETRY_US, Replica, Want, World};
use crate::{Applied, BusMessage, Committed, Home, LeaseTag, ToHome, ToNode};

/// An action.
#[derive(Clone, PartialEq)]
pub(super) enum Action {
    /// A message arrives.
    Deliver(u64, Arc<Flight>),
    /// A message arrives, and will arrive again.
    Repeat(u64, Arc<Flight>),
    /// A node's journal is flushed.
    Flush(usize),
    /// The next entry is committed, and applied at the home.
    Commit,
    /// A deposed home that does not know it yet hears that an entry of its own is committed.
    Learn,
    /// The last entry does not get into the log.
    Refuse,
    /// A node checks the clock.
    Tick(usize),
    /// The clock moves to this instant.
    Advance(u64),
    /// That node is elected, with so many uncommitted entries of the home before it.
    Elect(usize, usize),
    /// A node hears of the current home.
    Hear(usize),
    /// A client asks.
    Ask(usize, usize, Want),
    /// A client gives up.
    Expire(u64),
    /// A node crashes and restarts; whether its journal was flushed.
    Crash(usize, bool),
    /// A node loses its disk and restarts.
    Wipe(usize),
    /// A node is told to stop.
    Drain(usize),
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flight = |flight: &Flight| match &flight.message {
            BusMessage::ToHome(message) => format!("n{} → n{} {message:?}", flight.from, flight.to),
            BusMessage::ToNode(message) => format!("n{} → n{} {message:?}", flight.from, flight.to),
        };
        match self {
            Action::Deliver(_, message) => write!(f, "{}", flight(message)),
            Action::Repeat(_, message) => write!(f, "{}, and again", flight(message)),
            Action::Flush(at) => write!(f, "n{at} its journal is flushed"),
            Action::Commit => write!(f, "the next entry is committed"),
            Action::Learn => write!(f, "the deposed home hears that an entry is committed"),
            Action::Refuse => write!(f, "the last entry is refused"),
            Action::Tick(at) => write!(f, "n{at} checks the clock"),
            Action::Advance(now_us) => write!(f, "it is {now_us}"),
            Action::Elect(at, survive) => {
                write!(f, "n{at} is elected, and has {survive} entries of the home before it")
            }
            Action::Hear(at) => write!(f, "n{at} hears of the new home"),
            Action::Ask(at, key, want) => write!(f, "n{at} is asked: {want:?} {}", KEYS[*key]),
            Action::Expire(caller) => write!(f, "client {caller} waits no longer"),
            Action::Crash(at, flushed) => write!(f, "n{at} crashes and starts, journal flushed: {flushed}"),
            Action::Wipe(at) => write!(f, "n{at} loses its disk and starts"),
            Action::Drain(at) => write!(f, "n{at} is told to go"),
        }
    }
}

impl World {
    /// The state after an action; None if the action changes nothing.
    pub(super) fn after(&self, limits: &Limits, action: &Action) -> Option<Self> {
        let mut world = self.clone();
        let budget = &mut world.budget;
        match action {
            Action::Deliver(digest, _) => drop(world.flights.remove(digest)),
            Action::Repeat(..) => budget.repeats -= 1,
            Action::Refuse => budget.refusals -= 1,
            Action::Advance(_) => budget.advances -= 1,
            Action::Elect(..) => budget.failovers -= 1,
            Action::Ask(_, _, Want::Read) => budget.reads -= 1,
            Action::Ask(_, _, Want::Write(Some(_))) => budget.writes -= 1,
            Action::Ask(_, _, Want::Write(None)) => budget.deletes -= 1,
            Action::Ask(_, _, Want::WriteBack) => budget.write_backs -= 1,
            Action::Ask(_, _, Want::Batch(_)) => budget.batches -= 1,
            Action::Expire(_) => budget.expires -= 1,
            Action::Crash(..) => budget.crashes -= 1,
            Action::Wipe(_) => budget.wipes -= 1,
            Action::Drain(_) => budget.drains -= 1,
            Action::Flush(_) | Action::Commit | Action::Learn | Action::Tick(_) | Action::Hear(_) => {}
        }
        let before = digest(&world);
        world.take(limits, action);
        world.lose(limits);
        (digest(&world) != before).then_some(world)
    }

    /// Takes an action, without regard to the budget.
    pub(super) fn take(&mut self, limits: &Limits, action: &Action) {
        match action {
            Action::Deliver(_, flight) | Action::Repeat(_, flight) => self.deliver(flight),
            Action::Flush(at) => self.flush(*at),
            Action::Commit => self.commit(limits),
            Action::Learn => self.learn(),
            Action::Refuse => self.refuse(),
            Action::Tick(at) => self.tick(*at),
            Action::Advance(now_us) => self.advance(*now_us),
            Action::Elect(at, survive) => self.elect(limits, *at, *survive),
            Action::Hear(at) => self.hear(*at),
            Action::Ask(at, key, want) => self.ask(*at, *key, want.clone()),
            Action::Expire(caller) => self.expire(*caller),
            Action::Crash(at, flushed) => self.crash(limits, *at, *flushed),
            Action::Wipe(at) => self.wipe(limits, *at),
            Action::Drain(at) => self.drain(*at),
        }
    }

    /// All possible actions.
    pub(super) fn actions(&self, limits: &Limits, actions: &mut Vec<Action>) {
        for (digest, flight) in &self.flights {
            actions.push(Action::Deliver(*digest, Arc::clone(flight)));
            if self.budget.repeats > 0 {
                actions.push(Action::Repeat(*digest, Arc::clone(flight)));
            }
        }
        self.steps(actions);
        actions.retain(|action| !matches!(action, Action::Hear(at) | Action::Tick(at) if limits.is_idle(*at)));
        self.asked(limits, actions);
        self.mishaps(limits, actions);
    }

    /// Actions of the cluster itself.
    pub(super) fn steps(&self, actions: &mut Vec<Action>) {
        let present = self.present();
        if !present.log.is_empty() {
            actions.push(Action::Commit);
        }
        for (at, node) in (1..).zip(&self.nodes) {
            if !node.writes.is_empty() {
                actions.push(Action::Flush(at));
            }
            if node.heard < present.term {
                actions.push(Action::Hear(at));
            }
            actions.push(Action::Tick(at));
        }
    }

    /// Actions of clients.
    fn asked(&self, limits: &Limits, actions: &mut Vec<Action>) {
        let Budget { reads, writes, deletes, batches, write_backs, expires, .. } = self.budget;
        for key in 0..limits.keys {
            let mut allow = |allowed: bool, nodes: &[usize], want: Want| {
                actions.extend(nodes.iter().filter(|_| allowed).map(|at| Action::Ask(*at, key, want.clone())));
            };
            allow(reads > 0, limits.readers, Want::Read);
            allow(writes > 0, limits.writers, Want::Write(Some(self.value())));
            allow(deletes > 0, limits.writers, Want::Write(None));
            allow(write_backs > 0, limits.writers, Want::WriteBack);
        }
        let batch = |kind: &_| Action::Ask(self.present().node, 0, Want::Batch(*kind));
        actions.extend(limits.batches.iter().filter(|_| batches > 0).map(batch));
        actions.extend(self.waits.keys().filter(|_| expires > 0).map(|caller| Action::Expire(*caller)));
    }

    /// Faults, and the passing of time.
    fn mishaps(&self, limits: &Limits, actions: &mut Vec<Action>) {
        let Budget { advances, failovers, crashes, wipes, refusals, drains, .. } = self.budget;
        let present = self.present();
        if advances > 0 {
            actions.extend(self.instants().into_iter().map(Action::Advance));
        }
        if failovers > 0 {
            for at in limits.electable {
                actions.extend((0..=present.log.len()).map(|survive| Action::Elect(*at, survive)));
            }
        }
        if refusals > 0 && present.log.iter().any(|entry| entry.proposal.is_some()) {
            actions.push(Action::Refuse);
        }
        if let [.., old, _] = &self.replicas[..]
            && old.home.is_some()
            && !old.log.is_empty()
        {
            actions.push(Action::Learn);
        }
        for at in limits.crashers.iter().filter(|at| **at != present.node) {
            if crashes > 0 {
                actions.push(Action::Crash(*at, false));
                if !self.nodes[at - 1].writes.is_empty() {
                    actions.push(Action::Crash(*at, true));
                }
            }
            if wipes > 0 {
                actions.push(Action::Wipe(*at));
            }
            if drains > 0 {
                actions.push(Action::Drain(*at));
            }
        }
    }

    /// The next instants at which something changes: a retry is due, a lease expires at its holder or its home, a new
    /// home has waited long enough.
    fn instants(&self) -> BTreeSet<u64> {
        let ends = self.nodes.iter().map(|node| node.lease_us);
        let at_homes = self.replicas.iter().flat_map(|replica| replica.ends_us.values().copied());
        let waited =
            self.replicas.iter().filter_map(|replica| replica.home.as_ref()).map(|home| home.elected_us() + LEASE_US);
        let all = ends.chain(at_homes).chain(waited).chain([self.now_us + RETRY_US]);
        all.filter(|instant| *instant > self.now_us).collect()
    }

    /// Removes messages to nodes that are cut off, and messages that their receiver would ignore anyway: answers of a
    /// home that the node knows to be deposed, and messages to a home that no longer exists.
    fn lose(&mut self, limits: &Limits) {
        let present = self.present().term;
        let (nodes, replicas) = (&self.nodes, &self.replicas);
        let is_home = |at: usize| replicas.iter().any(|replica| replica.node == at && replica.home.is_some());
        self.flights.retain(|_, flight| {
            let heard = |at: usize, tag: &LeaseTag| tag.term == 0 || tag.term >= nodes[at - 1].heard;
            let cut = [flight.from, flight.to].iter().any(|at| limits.absent.contains(at));
            let listens = match &flight.message {
                BusMessage::ToHome(_) if !is_home(flight.to) => false,
                BusMessage::ToHome(
                    ToHome::BusRd { tag, .. } | ToHome::WriteBack { tag, .. } | ToHome::Renew { tag, .. },
                ) => nodes[flight.from - 1].heard < present || tag.term == present,
                BusMessage::ToNode(
                    ToNode::Registered { tag, .. }
                    | ToNode::Renewed { tag, .. }
                    | ToNode::Filled { tag, .. }
                    | ToNode::Lapsed { tag },
                ) => heard(flight.to, tag),
                // Only nodes without a log learn from this.
                BusMessage::ToNode(ToNode::NotHome { .. }) => false,
                _ => true,
            };
            !cut && listens
        });
    }

    fn flush(&mut self, at: usize) {
        let node = Arc::make_mut(&mut self.nodes[at - 1]);
        while let Some(record) = node.writes.pop_front() {
            node.write(record);
        }
        let ticket = node.agent.ticket();
        self.act(at, |world, step| world.with_agent(step, |agent, turn| agent.flushed(turn, ticket)));
    }

    fn commit(&mut self, limits: &Limits) {
        let replica = Arc::make_mut(self.replicas.last_mut().expect("there is always one"));
        let Some(entry) = replica.log.pop_front() else { return };
        if limits.lags {
            replica.before = Some((Arc::clone(&replica.machine), entry.clone()));
        }
        let before = Arc::clone(&replica.machine);
        let outcome = Arc::make_mut(&mut replica.machine).apply(&entry);
        if entry.proposal.is_none() && entry.batch.is_none() && entry.term == replica.term {
            replica.settled = Some(replica.machine.index);
        }
        let (at, is_own) = (replica.node, entry.term == replica.term);
        self.applied(at, is_own, &before, entry, outcome);
    }

    fn learn(&mut self) {
        let [.., old, _] = &mut self.replicas[..] else { return };
        let replica = Arc::make_mut(old);
        let Some(entry) = replica.log.pop_front() else { return };
        let before = Arc::clone(&replica.machine);
        let outcome = Arc::make_mut(&mut replica.machine).apply(&entry);
        if entry.proposal.is_some() || entry.batch.is_some() {
            let at = replica.node;
            self.applied(at, true, &before, entry, outcome);
        }
    }

    /// Checks an entry that a node has applied, and tells its home if that has proposed the entry.
    fn applied(&mut self, at: usize, is_own: bool, before: &Machine, entry: Entry, outcome: Outcome) {
        self.act(at, |world, step| match (entry.proposal, entry.batch, outcome) {
            (Some(proposal), _, Outcome::Command(committed)) => {
                // No value of the model expires.
                let is_evictable = || before.memory.summary(&proposal.key).is_some_and(|cell| cell.evictable);
                if committed == Committed::Applied(Applied::Removed) && !is_evictable() {
                    world.broken(UNEVICTABLE_KEPT, proposal.key.clone());
                }
                if is_own {
                    world.with_home(step, |home, turn| home.committed(turn, &proposal, committed));
                }
            }
            (_, Some((id, batch)), Outcome::Batch(result)) => {
                world.batch_applied(id, &batch, &result);
                if is_own {
                    world.with_home(step, |home, turn| home.batch_ended(turn, id, result.as_ref().ok()));
                }
            }
            _ => {}
        });
    }

    fn refuse(&mut self) {
        let replica = Arc::make_mut(self.replicas.last_mut().expect("there is always one"));
        let Some(Entry { proposal: Some(proposal), .. }) = replica.log.pop_back() else { return };
        let at = replica.node;
        self.act(at, |world, step| {
            world.with_home(step, |home, turn| home.rejected(turn, &proposal));
        });
    }

    pub(super) fn tick(&mut self, at: usize) {
        self.act(at, |world, step| {
            world.with_agent(step, |agent, turn| agent.tick(turn));
            world.with_home(step, Home::tick);
        });
    }

    /// Lets time pass. The current home hears a majority in the meantime.
    pub(super) fn advance(&mut self, now_us: u64) {
        self.now_us = now_us;
        let replica = Arc::make_mut(self.replicas.last_mut().expect("there is always one"));
        replica.leader_until_us = now_us + LEADER_US;
        replica.refresh();
        self.read_all_lines();
    }

    /// Elects another home, when the one before it can no longer believe that it leads. Entries that the new one lacks
    /// were not committed.
    fn elect(&mut self, limits: &Limits, at: usize, survive: usize) {
        let old = Arc::make_mut(self.replicas.last_mut().expect("there is always one"));
        self.now_us = self.now_us.max(old.leader_until_us);
        old.log.truncate(survive);
        let (mut log, mut machine): (VecDeque<Entry>, _) = (old.log.clone(), Arc::clone(&old.machine));
        if let Some((before, entry)) = old.before.take() {
            machine = before;
            log.push_front(entry);
        }
        if old.node == at {
            old.home = None;
        }
        old.refresh();
        let mut replica = Replica::new(at, old.term + 1, self.now_us, machine, limits);
        log.append(&mut replica.log);
        replica.log = log;
        self.replicas.push(Arc::new(replica));
        // Their nodes would send them again, which the log's sessions make a new batch or none.
        self.waits.retain(|_, waits| !matches!(waits.want, Want::Batch(_)));
        self.hear(at);
    }

    /// A node hears of the current home. If it was the home before, it stops being one.
    pub(super) fn hear(&mut self, at: usize) {
        let term = self.present().term;
        Arc::make_mut(&mut self.nodes[at - 1]).heard = term;
        for replica in self.replicas.iter_mut().filter(|replica| replica.node == at && replica.term < term) {
            Arc::make_mut(replica).home = None;
        }
        self.act(at, |world, step| world.with_agent(step, |agent, turn| agent.home_changed(turn, term)));
    }

    fn drain(&mut self, at: usize) {
        Arc::make_mut(&mut self.nodes[at - 1]).drains = true;
        self.act(at, |world, step| world.with_agent(step, |agent, turn| agent.drain(turn)));
    }

    fn expire(&mut self, caller: u64) {
        let Some(waits) = self.waits.remove(&caller) else { return };
        self.act(waits.node, |world, step| {
            world.with_agent(step, |agent, turn| agent.abandon(turn, caller));
        });
    }
}

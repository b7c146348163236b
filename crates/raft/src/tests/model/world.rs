//! One state of the model, and how it reacts to events.
//!
//! The replicas run the server's code. Each has a clock and a disk that loses unsynced writes. The
//! network is a set of messages, which arrive in any order, or never, or more than once if the
//! budget allows it. Messages that would change nothing are dropped, including those that a replica
//! in a higher term would ignore.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::ids::{Index, NodeId, Now, ReplicaId, Term};

use super::digest;
use crate::tests::cluster::{Disk, Flight};
use crate::tests::trace;
use crate::{Body, Config, Entry, InitialState, Persist, Raft, Role};

/// So short that a whole path through the model takes less than a millisecond, which keeps all
/// log times at 0. Both election timeouts are equal, so nothing is random.
pub(super) const ELECTION_US: u64 = 20;
pub(super) const HEARTBEAT_US: u64 = 1;

/// Settings that keep time out of the state. An append carries one entry, so that each entry can be
/// lost on its own.
pub(super) fn configure(number: usize, voters: usize) -> Config {
    let voters = (1..=voters).map(NodeId::numbered).collect();
    let mut config = Config::new(NodeId::numbered(number), voters, 0);
    config.heartbeat_us = HEARTBEAT_US;
    (config.election_us_min, config.election_us_max) = (ELECTION_US, ELECTION_US);
    (config.lease_us, config.drift_ppm) = (ELECTION_US, 0);
    config.append_bytes_max = 1;
    config
}

/// How many events of each kind may still happen. Keep the numbers small: the state space grows
/// with their product.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    /// Election timeouts.
    pub(super) timeouts: u8,
    /// Times that a leader hears no other node for too long.
    pub(super) silences: u8,
    pub(super) heartbeats: u8,
    pub(super) proposals: u8,
    /// Crashes, each followed by a restart.
    pub(super) crashes: u8,
    /// Messages that arrive and stay in transit.
    pub(super) repeats: u8,
    pub(super) transfers: u8,
    /// Membership changes of the start that have not been requested yet.
    pub(super) changes: u8,
}

/// Limits that are the same in all states of a start.
#[derive(Clone, Debug)]
pub(super) struct Limits {
    /// Nodes whose election timeout may run out.
    pub(super) campaigners: &'static [usize],
    /// Nodes that may crash.
    pub(super) crashers: &'static [usize],
    /// Nodes whose writes become durable only by an action. The writes of other nodes are durable
    /// at once.
    pub(super) slow_disks: &'static [usize],
    /// Nodes that are down or unreachable throughout.
    pub(super) absent: &'static [usize],
    /// Whether pre-votes travel as messages. Otherwise every reachable node answers them at once.
    pub(super) pre_votes_travel: bool,
    /// Voters and learners for each membership change, in reverse order.
    pub(super) changes: &'static [(&'static [usize], &'static [usize])],
}

impl Limits {
    pub(super) const NONE: Self =
        Self { campaigners: &[], crashers: &[], slow_disks: &[], absent: &[], pre_votes_travel: false, changes: &[] };
}

/// One replica with its disk and clock.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) raft: Raft,
    pub(super) disk: Disk,
    /// Writes that are submitted but not durable.
    pub(super) writes: VecDeque<Persist>,
    pub(super) now_us: u64,
    /// Hash of all other fields.
    pub(super) digest: u64,
}

/// The memory of an observer of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Seen {
    /// The first leader of each term.
    pub(super) leaders: BTreeMap<Term, NodeId>,
    /// A term with a second leader, and that leader.
    pub(super) second_leader: Option<(Term, NodeId)>,
    /// Every entry that a node has considered committed, with the term of the first node to do so.
    pub(super) committed: Vec<(Entry, Term)>,
    /// The message of a failed assertion in the code.
    pub(super) failed: Option<String>,
}

/// A state of the model.
#[derive(Clone, Debug)]
pub(super) struct World {
    pub(super) members: Vec<Arc<Member>>,
    /// Messages in transit, ordered by hash.
    pub(super) flights: BTreeMap<u64, Arc<Flight>>,
    pub(super) seen: Arc<Seen>,
    pub(super) budget: Budget,
}

impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        digest::digest(self) == digest::digest(other)
    }
}

impl std::hash::Hash for World {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        let Self { members, flights, seen, budget } = self;
        for member in members {
            hasher.write_u64(member.digest);
        }
        for flight in flights.keys() {
            hasher.write_u64(*flight);
        }
        (flights.len(), seen, budget).hash(hasher);
    }
}

/// The replicas with these node numbers.
pub(super) fn replicas(numbers: &[usize]) -> BTreeSet<ReplicaId> {
    numbers.iter().map(|number| ReplicaId::founder(NodeId::numbered(*number))).collect()
}

impl World {
    /// Newly started nodes with empty disks, the first `voters` of which form the group. No node
    /// remembers a leader.
    pub(super) fn new(nodes: usize, voters: usize) -> Self {
        let member = |number| {
            let raft = Raft::new(configure(number, voters), InitialState::default(), Now::default());
            let mut member =
                Member { raft, disk: Disk::default(), writes: VecDeque::new(), now_us: ELECTION_US, digest: 0 };
            member.digest = digest::of_member(&member);
            Arc::new(member)
        };
        let members = (1..=nodes).map(member).collect();
        Self { members, flights: BTreeMap::new(), seen: Arc::default(), budget: Budget::default() }
    }

    pub(super) fn raft(&self, number: usize) -> &Raft {
        &self.members[number - 1].raft
    }

    /// Gives a node an input, carries out the resulting work, and returns the messages that the
    /// node sends.
    fn input<T>(&mut self, limits: &Limits, number: usize, act: impl FnOnce(&mut Raft, Now) -> T) -> (T, Vec<Flight>) {
        let member = Arc::make_mut(&mut self.members[number - 1]);
        let mut sent = Vec::new();
        let now = Now { mono_us: member.now_us, wall_ms: 0 };
        assert!(now.mono_us < 1_000, "log time would be part of the state");
        let result = act(&mut member.raft, now);
        loop {
            member.raft.check_invariants();
            let ready = member.raft.ready(now);
            member.raft.check_invariants();
            assert!(ready.restore.is_none() && ready.piece_wanted.is_none(), "no log is compacted here");
            let from = member.raft.id();
            sent.extend(ready.messages.into_iter().map(|(to, message)| Flight { from, to, message }));
            member.writes.extend(ready.persist);
            if limits.slow_disks.contains(&number) || !member.sync(now) {
                break;
            }
        }
        member.digest = digest::of_member(member);
        self.remember(number);
        (result, sent)
    }

    /// Records leaders and commits that are new to the observer.
    fn remember(&mut self, number: usize) {
        let raft = &self.members[number - 1].raft;
        let (id, term, commit) = (raft.id(), raft.term(), raft.commit());
        if raft.role() == Role::Leader && self.seen.leaders.get(&term) != Some(&id) {
            let seen = Arc::make_mut(&mut self.seen);
            if *seen.leaders.entry(term).or_insert(id) != id {
                seen.second_leader = Some((term, id));
            }
        }
        let known = self.seen.committed.len() as Index;
        for index in known + 1..=commit {
            let entry = raft.entry(index).expect("what is committed is in the log").clone();
            Arc::make_mut(&mut self.seen).committed.push((entry, term));
        }
    }

    fn send(&mut self, limits: &Limits, sent: Vec<Flight>) {
        for flight in sent {
            let to = (1..=self.members.len()).find(|number| NodeId::numbered(*number) == flight.to);
            if to.is_some_and(|to| !limits.absent.contains(&to)) {
                self.flights.insert(digest::of_flight(&flight), Arc::new(flight));
            }
        }
    }

    /// Drops answers whose receiver has moved on to a later term: it would only look at their term.
    pub(super) fn lose_stale(&mut self) {
        let members = &self.members;
        self.flights.retain(|_, flight| {
            let answers = matches!(
                flight.message.body,
                Body::Appended { .. } | Body::Rejected { .. } | Body::VoteReply { .. } | Body::PreVoteReply { .. }
            );
            let to = members.iter().find(|member| member.raft.id() == flight.to);
            !answers || to.is_none_or(|member| flight.message.term >= member.raft.term())
        });
    }

    /// Gives a node an input and puts its messages in transit.
    pub(super) fn act<T>(&mut self, limits: &Limits, number: usize, act: impl FnOnce(&mut Raft, Now) -> T) -> T {
        let (result, sent) = self.input(limits, number, act);
        self.send(limits, sent);
        result
    }

    fn number(id: NodeId) -> usize {
        trace::number(id).parse().expect("a numbered node")
    }

    pub(super) fn deliver(&mut self, limits: &Limits, flight: &Flight) -> bool {
        let (to, from, message) = (Self::number(flight.to), flight.from, flight.message.clone());
        let before = self.members[to - 1].digest;
        let (_, sent) = self.input(limits, to, |raft, now| raft.step(now, from, message));
        let changed = self.members[to - 1].digest != before || !sent.is_empty();
        self.send(limits, sent);
        changed
    }

    /// Advances the clocks of all nodes but the leaders until no node refuses to vote.
    fn let_promises_lapse(&mut self) {
        for member in &mut self.members {
            let node = &member.raft.core;
            if member.raft.role() != Role::Leader && node.refuse_votes_until_us > member.now_us {
                let member = Arc::make_mut(member);
                member.now_us = member.raft.core.refuse_votes_until_us;
                member.digest = digest::of_member(member);
            }
        }
    }

    pub(super) fn campaign(&mut self, limits: &Limits, number: usize) {
        self.let_promises_lapse();
        let member = Arc::make_mut(&mut self.members[number - 1]);
        member.now_us = member.now_us.max(member.raft.core.election_deadline_us);
        let (_, sent) = self.input(limits, number, |raft, now| raft.tick(now));
        if limits.pre_votes_travel {
            self.send(limits, sent);
            return;
        }
        let (questions, others): (Vec<_>, Vec<_>) =
            sent.into_iter().partition(|sent| matches!(sent.message.body, Body::PreVote { .. }));
        self.send(limits, others);
        let (mut refusals, mut grants) = (Vec::new(), Vec::new());
        for Flight { from, to, message } in questions {
            let to = Self::number(to);
            if limits.absent.contains(&to) {
                continue;
            }
            let (_, sent) = self.input(limits, to, |raft, now| raft.step(now, from, message));
            for answer in sent {
                match answer.message.body {
                    Body::PreVoteReply { granted: true } => grants.push(answer),
                    Body::PreVoteReply { granted: false } => refusals.push(answer),
                    _ => self.send(limits, vec![answer]),
                }
            }
        }
        // Deliver grants first. Refusals matter only if the grants do not suffice, and may then
        // reveal a higher term.
        for Flight { from, message, .. } in grants.into_iter().chain(refusals) {
            if self.raft(number).role() == Role::PreCandidate {
                self.act(limits, number, |raft, now| raft.step(now, from, message));
            }
        }
    }

    pub(super) fn crash(&mut self, limits: &Limits, number: usize, synced: usize) {
        let member = Arc::make_mut(&mut self.members[number - 1]);
        for write in std::mem::take(&mut member.writes).into_iter().take(synced) {
            member.disk.write(&write);
        }
        let Disk { hard_state, base, entries, .. } = member.disk.clone();
        let restart = InitialState { hard_state, base, entries, applied: 0 };
        let now = Now { mono_us: member.now_us, wall_ms: 0 };
        member.raft = Raft::new(member.raft.core.config.clone(), restart, now);
        // The node may have promised a leader not to vote, and keeps that promise by being silent
        // until it expires.
        member.now_us += ELECTION_US;
        self.act(limits, number, |_, _| ());
    }

    /// Proposes a command that depends only on the remaining budget.
    pub(super) fn propose(&mut self, limits: &Limits, at: usize) -> bool {
        const COMMANDS: [&[u8]; 8] = [b"a", b"b", b"c", b"d", b"e", b"f", b"g", b"h"];
        let data = Bytes::from_static(COMMANDS[usize::from(self.budget.proposals)]);
        self.act(limits, at, |raft, now| raft.propose(now, data)).is_ok()
    }

    pub(super) fn change(&mut self, limits: &Limits, at: usize, voters: &[usize], learners: &[usize]) -> bool {
        let (voters, learners) = (replicas(voters), replicas(learners));
        self.act(limits, at, |raft, now| raft.change_membership(now, voters, learners)).is_ok()
    }
}

impl Member {
    /// Completes the oldest write in flight. Returns false if there is none.
    pub(super) fn sync(&mut self, now: Now) -> bool {
        let Some(write) = self.writes.pop_front() else { return false };
        self.disk.write(&write);
        self.raft.persisted(now, write.sequence);
        true
    }
}

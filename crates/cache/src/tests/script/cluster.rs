//! A small cluster: agents, homes, one replicated memory, and a network whose messages wait until a script decides
//! about them.
//!
//! In every script, each read is compared with the newest version that was complete when it began, and after each
//! command a line in M must be the only one that may be served.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trine_primitives::ids::{At, GroupId, Incarnation, Index, NodeId, Term};
use trine_primitives::ledger::Payer;
use trine_primitives::sequence::Sequences;
use trine_protocol::cache::WriteKeys;
use trine_protocol::{Error, ErrorCode, Response};

use super::oracle::Oracle;
use crate::tests::notation;
use crate::{
    Agent, AgentOut, AgentTurn, Applied, Batch, CacheOperation, Committed, Config, Home, HomeOut, HomeTurn,
    JournalRecord, LeaderView, Lines, Memory, Mutation, MutationKind, Proposal, RedisStatus, ToHome, ToNode, WriteId,
};

/// The time on every clock when a cluster starts.
const BEGINNING_US: u64 = 10_000_000;

/// A node, up or down.
pub(super) struct Member {
    pub(super) agent: Option<Agent>,
    sequences: Sequences,
    pub(super) lines: Lines,
    /// The records on its disk.
    pub(super) journal: Vec<JournalRecord>,
    /// The records that are not flushed yet, with their tickets.
    unflushed: Vec<(u64, JournalRecord)>,
    pub(super) life: Incarnation,
    starts: u64,
    /// The term of the home that it knows.
    home: Term,
    pub(super) drift_ppm: i64,
    /// It stands still: no message arrives, and it does not check the clock.
    pub(super) paused: bool,
}

/// The home of one term, and its node.
pub(super) struct Office {
    pub(super) node: usize,
    pub(super) home: Home,
    pub(super) leads: bool,
    pub(super) settled: bool,
}

/// A message on its way.
#[derive(Clone)]
pub(super) struct Flight {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) message: Message,
}

#[derive(Clone)]
pub(super) enum Message {
    ToHome(usize, Term, ToHome),
    ToNode(usize, ToNode),
}

impl Message {
    pub(super) fn text(&self) -> String {
        match self {
            Self::ToHome(_, _, message) => notation::to_home(message),
            Self::ToNode(_, message) => notation::to_node(message),
        }
    }
}

/// What a home wants in the log.
pub(super) enum Proposed {
    Command(Box<Proposal>),
    Batch(WriteId, Batch),
}

impl Proposed {
    pub(super) fn text(&self) -> String {
        match self {
            Self::Command(proposal) => notation::command(&proposal.command),
            Self::Batch(_, batch) => notation::batch(batch),
        }
    }
}

pub(super) struct Cluster {
    pub(super) config: Config,
    /// Whether nodes count their hits and report to the home.
    reports: bool,
    /// Who pays for each batch.
    payers: BTreeMap<WriteId, Payer>,
    pub(super) now_us: u64,
    pub(super) members: BTreeMap<usize, Member>,
    pub(super) homes: BTreeMap<Term, Office>,
    /// The newest term.
    term: Term,
    pub(super) memory: Memory,
    uses: crate::Uses,
    index: Index,
    /// Proposals that are not in the log yet.
    pub(super) proposed: Vec<(Term, Proposed)>,
    /// The results of the writes that the log has executed, and the lowest number that it accepts of each session.
    done: BTreeMap<WriteId, Applied>,
    given_up: BTreeMap<u64, u64>,
    pub(super) flights: Vec<Flight>,
    /// Whether the log, or the disks, wait for the script.
    pub(super) log_waits: bool,
    pub(super) journal_waits: bool,
    /// Nodes that are cut off.
    pub(super) cut: BTreeSet<usize>,
    pub(super) oracle: Oracle,
    pub(super) trace: Vec<String>,
    next_caller: u64,
}

impl Cluster {
    /// Starts nodes that know no home yet.
    pub(super) fn new(nodes: usize, config: Config, reports: bool) -> Self {
        let mut memory = Memory::default();
        memory.set_evictable(&config.evictable);
        let mut cluster = Self {
            config,
            reports,
            payers: BTreeMap::new(),
            now_us: BEGINNING_US,
            members: BTreeMap::new(),
            homes: BTreeMap::new(),
            term: 0,
            memory,
            uses: Default::default(),
            index: 0,
            proposed: Vec::new(),
            done: BTreeMap::new(),
            given_up: BTreeMap::new(),
            flights: Vec::new(),
            log_waits: false,
            journal_waits: false,
            cut: BTreeSet::new(),
            oracle: Oracle::default(),
            trace: Vec::new(),
            next_caller: 1,
        };
        for number in 1..=nodes {
            let member = Member {
                agent: None,
                sequences: Sequences::default(),
                lines: Lines::default(),
                journal: Vec::new(),
                unflushed: Vec::new(),
                life: Incarnation(number as u64 * 10),
                starts: 0,
                home: 0,
                drift_ppm: 0,
                paused: false,
            };
            cluster.members.insert(number, member);
            cluster.start(number);
        }
        cluster
    }

    pub(super) fn say(&mut self, line: String) {
        self.trace.push(line);
    }

    /// A node's monotonic clock.
    pub(super) fn clock_us(&self, number: usize) -> u64 {
        let passed = (self.now_us - BEGINNING_US) as i64;
        let ahead = passed * self.members[&number].drift_ppm / 1_000_000;
        self.now_us.saturating_add_signed(ahead)
    }

    pub(super) fn start(&mut self, number: usize) {
        let (config, member) = (self.config.clone(), self.members.get_mut(&number).expect("a node"));
        member.starts += 1;
        let agent = Agent::new(GroupId(0), NodeId::numbered(number), member.life, config, &member.journal);
        let features = crate::Features { sends_reports: self.reports, ..Default::default() };
        member.agent.insert(agent).set_features(features);
        member.sequences.opened(number as u64 * 10 + member.starts - 1);
        member.lines = Lines::default();
    }

    /// Ends a node's process, with its home and everything that is not on its disk.
    pub(super) fn crash(&mut self, number: usize) {
        let member = self.members.get_mut(&number).expect("a node");
        member.agent = None;
        member.lines = Lines::default();
        member.unflushed.clear();
        member.home = 0;
        self.homes.retain(|_, office| office.node != number);
        self.oracle.forget(number);
    }

    pub(super) fn agent<T>(
        &mut self,
        number: usize,
        act: impl FnOnce(&mut Agent, &mut AgentTurn<'_>) -> T,
    ) -> Option<T> {
        let now_us = self.clock_us(number);
        let member = self.members.get_mut(&number)?;
        let agent = member.agent.as_mut()?;
        let keys = self.oracle.keys();
        let states = |agent: &Agent| keys.iter().map(|key| agent.show(key)).collect::<Vec<_>>();
        let (before, ticket, mut out) = (states(agent), agent.ticket(), AgentOut::default());
        let result = act(agent, &mut AgentTurn { now_us, sequences: &mut member.sequences, out: &mut out });
        agent.check_stats();
        let after = states(agent);
        for change in out.retract.iter().chain(&out.publish) {
            member.lines.apply(change.clone());
        }
        member.unflushed.extend((ticket + 1..).zip(out.journal.iter().cloned()));
        let term = member.home;
        for (key, (before, after)) in keys.iter().zip(before.iter().zip(&after)) {
            if before != after {
                self.trace.push(format!("n{number} {key}: {before} ⇨ {after}"));
            }
        }
        let changes = |changes: &[_]| changes.iter().map(notation::change).collect::<Vec<_>>();
        let lines = changes(&out.retract)
            .into_iter()
            .chain(out.journal.iter().map(|record| format!("journal {}", notation::journal(record))))
            .chain(changes(&out.publish));
        self.trace.extend(lines.map(|line| format!("n{number}: {line}")));
        for message in out.to_home {
            self.send(format!("n{number}"), format!("h{term}"), Message::ToHome(number, term, message));
        }
        for (caller, result) in out.reply {
            self.replied(caller, &result);
        }
        if !self.journal_waits {
            self.flush(number, usize::MAX);
        }
        Some(result)
    }

    fn send(&mut self, from: String, to: String, message: Message) {
        self.trace.push(format!("{from} → {to} {}", message.text()));
        self.flights.push(Flight { from, to, message });
    }

    fn replied(&mut self, caller: u64, result: &Result<Response, Error>) {
        let gone = if self.oracle.is_waiting(caller) { "" } else { " (gone)" };
        self.trace.push(format!("c{caller}{gone}: {}", notation::answer(result)));
        self.oracle.answered(caller, result);
    }

    /// Flushes so many records to the node's disk.
    pub(super) fn flush(&mut self, number: usize, count: usize) {
        let Some(member) = self.members.get_mut(&number) else { return };
        let count = count.min(member.unflushed.len());
        let Some(ticket) = count.checked_sub(1).map(|last| member.unflushed[last].0) else { return };
        member.journal.extend(member.unflushed.drain(..count).map(|(_, record)| record));
        self.agent(number, |agent, turn| agent.flushed(turn, ticket));
    }

    pub(super) fn home<T>(&mut self, term: Term, act: impl FnOnce(&mut Home, &mut HomeTurn<'_>) -> T) -> Option<T> {
        let node = self.homes.get(&term)?.node;
        let now_us = self.clock_us(node);
        let office = self.homes.get_mut(&term)?;
        let leader = LeaderView {
            now_us,
            leader_until_us: office.leads.then_some(u64::MAX),
            settled: office.settled,
            clocks: Default::default(),
            redis: RedisStatus::None,
        };
        let mut out = HomeOut::default();
        let result =
            act(&mut office.home, &mut HomeTurn { leader, uses: &mut self.uses, memory: &self.memory, out: &mut out });
        for (node, message) in out.to_node {
            let number = (1..).find(|number| NodeId::numbered(*number) == node).expect("a node of ours");
            self.send(format!("h{term}"), format!("n{number}"), Message::ToNode(number, message));
        }
        let batches = out.batches.into_iter().map(|(id, batch)| Proposed::Batch(id, batch));
        for proposed in batches.chain(out.propose.into_iter().map(Box::new).map(Proposed::Command)) {
            self.trace.push(format!("h{term} proposes {}", proposed.text()));
            self.proposed.push((term, proposed));
        }
        if !self.log_waits {
            self.commit(usize::MAX);
        }
        Some(result)
    }

    /// Commits and applies so many proposals.
    pub(super) fn commit(&mut self, count: usize) {
        for _ in 0..count {
            if self.proposed.is_empty() {
                break;
            }
            let (term, proposed) = self.proposed.remove(0);
            self.index += 1;
            self.memory.advance(self.index);
            let proposal = match proposed {
                Proposed::Command(proposal) => proposal,
                Proposed::Batch(id, batch) => {
                    self.apply_batch(term, id, &batch);
                    continue;
                }
            };
            let committed = self.apply(&proposal);
            let text = match &committed {
                Committed::Applied(applied) => notation::applied(*applied),
                Committed::Repeated(applied) => format!("{} before", notation::applied(*applied)),
                Committed::Refused(error) | Committed::RefusedBefore(error) => error.code.name().into(),
            };
            self.say(format!("log {}: {} ⇨ {text}", self.index, notation::command(&proposal.command)));
            self.home(term, |home, turn| home.committed(turn, &proposal, committed));
        }
    }

    /// Applies a batch. Its writes are complete from this instant.
    fn apply_batch(&mut self, term: Term, id: WriteId, batch: &Batch) {
        let at = At { index: self.index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        self.memory.ledger.set_payer(self.payers.remove(&id));
        let result = self.memory.write_batch(at, batch, |_| Ok(()));
        self.memory.ledger.set_payer(None);
        self.say(format!("log {}: {} ⇨ {}", self.index, notation::batch(batch), notation::batch_result(&result)));
        for (index, write) in batch.request.writes.iter().enumerate() {
            if result.as_ref().is_ok_and(|done| done.has_written(index)) {
                self.oracle.hit(write.key(), &self.memory.stored(write.key()));
            }
        }
        self.home(term, |home, turn| home.batch_ended(turn, id, result.as_ref().ok()));
    }

    /// Passes the batch of a node's client to the newest home.
    pub(super) fn writes_keys(&mut self, number: usize, payer: Payer, request: WriteKeys) {
        request.writes.iter().for_each(|write| self.oracle.learn(write.key()));
        let id = WriteId { session: 0, sequence: self.next_caller };
        self.next_caller += 1;
        self.payers.insert(id, payer.clone());
        self.home(self.term, |home, turn| home.take_batch(turn, id, NodeId::numbered(number), payer, request));
    }

    /// Applies a proposal like the log: a write is executed once, and never if it was given up.
    fn apply(&mut self, proposal: &Proposal) -> Committed {
        let at = At { index: self.index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        let Some((write, acked_below)) = proposal.write else {
            return Committed::Applied(self.memory.apply(at, &proposal.command));
        };
        let floor = self.given_up.entry(write.session).or_insert(1);
        *floor = acked_below.max(*floor);
        if let Some(applied) = self.done.get(&write) {
            return Committed::Repeated(*applied);
        }
        if write.sequence < *floor {
            return Committed::Refused(Error::new(ErrorCode::OutcomeUnknown, "given up"));
        }
        let applied = self.memory.apply(at, &proposal.command);
        if applied != Applied::Void {
            self.done.insert(write, applied);
        }
        Committed::Applied(applied)
    }

    /// Rejects all proposals, and tells their homes.
    pub(super) fn refuse(&mut self) {
        for (term, proposed) in std::mem::take(&mut self.proposed) {
            self.say(format!("the log does not take {}", proposed.text()));
            self.home(term, |home, turn| match proposed {
                Proposed::Command(proposal) => home.rejected(turn, &proposal),
                Proposed::Batch(id, _) => home.batch_ended(turn, id, None),
            });
        }
    }

    /// Starts an operation of a node's client: a hit in the table of lines first, like the server, or else the agent.
    pub(super) fn asks(&mut self, number: usize, key: &str, operation: CacheOperation) {
        self.oracle.learn(key);
        let caller = self.next_caller;
        self.next_caller += 1;
        let now_us = self.clock_us(number);
        let lines = &self.members[&number].lines;
        let found = if self.reports && operation == CacheOperation::Get { lines.find(key) } else { lines.peek(key) };
        let found = found.filter(|found| found.is_valid_at(now_us));
        if let (CacheOperation::Get, Some(found)) = (&operation, found) {
            self.say(format!("c{caller}: hit {} {:?}", notation::versioned(&found.line.value), found.line.state));
            return self.oracle.hit(key, &found.line.value);
        }
        self.oracle.asked(caller, number, key, written(&operation));
        self.agent(number, |agent, turn| agent.operation(turn, caller, key, operation));
    }

    pub(super) fn writes_all_back(&mut self, number: usize) {
        let caller = self.next_caller;
        self.next_caller += 1;
        self.oracle.asked(caller, number, "", None);
        self.agent(number, |agent, turn| agent.write_back_all(turn, caller));
    }

    pub(super) fn expire(&mut self, caller: u64) {
        let Some(number) = self.oracle.give_up(caller) else { return };
        self.agent(number, |agent, turn| agent.abandon(turn, caller));
    }

    /// Elects that node as the home of the next term.
    pub(super) fn elect(&mut self, node: usize, settled: bool) -> Term {
        self.term += 1;
        let term = self.term;
        // The leader lease of the old home has expired, or there could be no election.
        self.homes.values_mut().for_each(|office| office.leads = false);
        let home = Home::new(NodeId::numbered(node), term, self.config.clone(), self.clock_us(node));
        self.homes.insert(term, Office { node, home, leads: true, settled });
        term
    }

    /// A node hears of a home. If it was the home of an earlier term, it stops being one.
    pub(super) fn hears_of_home(&mut self, number: usize, term: Term) {
        self.homes.retain(|other, office| office.node != number || *other >= term);
        let Some(member) = self.members.get_mut(&number) else { return };
        member.home = term.max(member.home);
        self.agent(number, |agent, turn| agent.home_changed(turn, term));
    }

    pub(super) fn tick_home(&mut self, term: Term) {
        self.home(term, Home::tick);
    }
}

/// The value that an operation writes, if it writes.
fn written(operation: &CacheOperation) -> Option<Option<Bytes>> {
    match operation {
        CacheOperation::Write(Mutation { kind: MutationKind::Put { value, .. }, .. }) => Some(Some(value.clone())),
        CacheOperation::Write(_) => Some(None),
        _ => None,
    }
}

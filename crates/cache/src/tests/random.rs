//! Random runs of agents and a home on a small bus of their own. The log is a list that commits after a random delay,
//! messages are lost, doubled and overtaken, nodes stand still, and homes change. Every read is compared with the
//! newest version that was complete when it began.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, GroupId, Incarnation, NodeId};
use trine_primitives::sequence::Sequences;
use trine_primitives::testing::short_or_full;
use trine_protocol::cache::{LineState, Version};
use trine_protocol::{Error, ErrorCode, Response};

use super::*;

const NODES: usize = 3;
const KEYS: [&str; 2] = ["a", "b"];

/// A generator that is good enough to shuffle messages.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

struct Node {
    agent: Agent,
    sequences: Sequences,
    lines: Lines,
    journal: Vec<JournalRecord>,
    /// Journal tickets on their way to the disk.
    flushing: Vec<(u64, u64)>,
    /// It stands still until then.
    paused_us: u64,
}

enum Event {
    ToHome(NodeId, u64, ToHome),
    ToNode(NodeId, ToNode),
    Commit(u64, Proposal),
}

struct Operation {
    node: usize,
    key: usize,
    /// The newest version of the key that was complete when this began.
    floor: Version,
    value: Option<Bytes>,
}

struct Bus {
    dice: Dice,
    now_us: u64,
    nodes: Vec<Node>,
    home: Home,
    home_node: usize,
    /// The home's leader lease is extended up to here; none after it was deposed.
    leader_until_us: u64,
    memory: Memory,
    /// Answers of the log to writes that it knows.
    done: BTreeMap<WriteId, Applied>,
    given_up: BTreeMap<u64, u64>,
    index: u64,
    events: Vec<(u64, Event)>,
    operations: BTreeMap<u64, Operation>,
    next_caller: u64,
    complete: [Version; 2],
    values: BTreeMap<(usize, Version), Option<Bytes>>,
    hits: u64,
    answered: BTreeMap<&'static str, u64>,
}

impl Bus {
    fn new(seed: u64) -> Self {
        let config = Config::default();
        let nodes = (1..=NODES)
            .map(|number| {
                let mut sequences = Sequences::default();
                sequences.opened(number as u64);
                let node = NodeId::numbered(number);
                Node {
                    agent: Agent::new(GroupId(0), node, Incarnation(number as u64), config.clone(), &[]),
                    sequences,
                    lines: Lines::default(),
                    journal: Vec::new(),
                    flushing: Vec::new(),
                    paused_us: 0,
                }
            })
            .collect();
        let now_us = 5_000_000;
        Self {
            dice: Dice(seed),
            now_us,
            nodes,
            home: Home::new(NodeId::numbered(1), 1, config, now_us),
            home_node: 0,
            leader_until_us: now_us + 500_000,
            memory: Memory::default(),
            done: BTreeMap::new(),
            given_up: BTreeMap::new(),
            index: 0,
            events: Vec::new(),
            operations: BTreeMap::new(),
            next_caller: 0,
            complete: [Version::default(); 2],
            values: BTreeMap::new(),
            hits: 0,
            answered: BTreeMap::new(),
        }
    }

    fn leader(&self) -> LeaderView {
        LeaderView {
            now_us: self.now_us,
            leader_until_us: Some(self.leader_until_us),
            settled: true,
            clocks: Default::default(),
            redis: crate::RedisStatus::None,
        }
    }

    fn after(&mut self, most_us: u64) -> u64 {
        let tail = if self.dice.roll(10) == 0 { 40 } else { 1 };
        self.now_us + 50 + self.dice.roll(most_us * tail)
    }

    fn agent(&mut self, node_index: usize, act: impl FnOnce(&mut Agent, &mut AgentTurn<'_>)) {
        let mut out = AgentOut::default();
        let node = &mut self.nodes[node_index];
        let mut turn = AgentTurn { now_us: self.now_us, sequences: &mut node.sequences, out: &mut out };
        act(&mut node.agent, &mut turn);
        node.agent.check_stats();
        for change in out.retract.into_iter().chain(out.publish) {
            node.lines.apply(change);
        }
        node.journal.extend(out.journal);
        let ticket = node.agent.ticket();
        let flushed_us = self.after(2_000);
        self.nodes[node_index].flushing.push((flushed_us, ticket));
        for message in out.to_home {
            for _ in 0..self.copies() {
                let (at, term) = (self.after(1_000), self.home.term());
                self.events.push((at, Event::ToHome(NodeId::numbered(node_index + 1), term, message.clone())));
            }
        }
        for (caller, result) in out.reply {
            self.replied(caller, result);
        }
    }

    /// Most messages arrive once.
    fn copies(&mut self) -> usize {
        match self.dice.roll(20) {
            0 => 0,
            1 => 2,
            _ => 1,
        }
    }

    fn home(&mut self, act: impl FnOnce(&mut Home, &mut HomeTurn<'_>)) {
        let leader = self.leader();
        let mut out = HomeOut::default();
        act(
            &mut self.home,
            &mut HomeTurn { leader, uses: &mut Default::default(), memory: &self.memory, out: &mut out },
        );
        for (node, message) in out.to_node {
            for _ in 0..self.copies() {
                let at = self.after(1_000);
                self.events.push((at, Event::ToNode(node, message.clone())));
            }
        }
        for proposal in out.propose {
            let (at, term) = (self.after(1_000), self.home.term());
            self.events.push((at, Event::Commit(term, proposal)));
        }
    }

    fn commit(&mut self, term: u64, proposal: Proposal) {
        if term != self.home.term() {
            return;
        }
        self.index += 1;
        let at = At { index: self.index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        self.memory.advance(self.index);
        let committed = match proposal.write {
            None => Committed::Applied(self.memory.apply(at, &proposal.command)),
            Some((write, acked_below)) => {
                let floor = self.given_up.entry(write.session).or_insert(1);
                *floor = (*floor).max(acked_below);
                match self.done.get(&write) {
                    Some(applied) => Committed::Repeated(*applied),
                    None if write.sequence < *floor => {
                        Committed::Refused(Error::new(ErrorCode::OutcomeUnknown, "given up"))
                    }
                    None => {
                        let applied = self.memory.apply(at, &proposal.command);
                        if applied != Applied::Void {
                            self.done.insert(write, applied);
                        }
                        Committed::Applied(applied)
                    }
                }
            }
        };
        self.home(|home, turn| home.committed(turn, &proposal, committed));
    }

    fn begin(&mut self) {
        let (node, key) = (self.dice.roll(NODES as u64) as usize, self.dice.roll(2) as usize);
        if self.nodes[node].paused_us > self.now_us {
            return;
        }
        let reads = self.dice.roll(3) > 0;
        if reads && self.hit(node, key) {
            return;
        }
        self.next_caller += 1;
        let caller = self.next_caller;
        let value = (!reads).then(|| Bytes::from(caller.to_string()));
        let floor = self.complete[key];
        self.operations.insert(caller, Operation { node, key, floor, value: value.clone() });
        let operation =
            value.map_or(crate::CacheOperation::Get, |value| crate::CacheOperation::Write(Mutation::put(value)));
        self.agent(node, |agent, turn| agent.operation(turn, caller, KEYS[key], operation));
    }

    /// A read hit, in the same order as the server: the line first, the clock second.
    fn hit(&mut self, node: usize, key: usize) -> bool {
        let Some(found) = self.nodes[node].lines.find(KEYS[key]) else { return false };
        if !found.is_valid_at(self.now_us) {
            return false;
        }
        self.hits += 1;
        let floor = self.complete[key];
        self.saw(key, floor, found.line.value.version, found.line.value.value, "hit");
        true
    }

    fn saw(&mut self, key: usize, floor: Version, version: Version, value: Option<Bytes>, how: &str) {
        assert!(version >= floor, "{how} of {} at {} saw {version:?} after {floor:?}", KEYS[key], self.now_us);
        if value.is_some() {
            let known = self.values.entry((key, version)).or_insert_with(|| value.clone());
            assert_eq!(*known, value, "two values of {} are {version:?}", KEYS[key]);
        }
        self.complete[key] = self.complete[key].max(version);
    }

    fn replied(&mut self, caller: u64, result: Result<Response, Error>) {
        // A local write whose client gave up is answered anyway when it is flushed; the caller of the agent ignores
        // that.
        let Some(operation) = self.operations.remove(&caller) else { return };
        let how = match result {
            Ok(Response::Get(got)) => {
                self.saw(operation.key, operation.floor, got.version, got.value, "read");
                "read"
            }
            Ok(Response::Put(written)) => {
                self.saw(operation.key, operation.floor, written.version, operation.value, "write");
                "written"
            }
            Ok(other) => panic!("{other:?}"),
            Err(error) => error.code.name(),
        };
        *self.answered.entry(how).or_default() += 1;
    }

    /// Checks the counts by state that each table keeps.
    fn lines_are_counted(&self) {
        for node in &self.nodes {
            let count = |state| node.lines.iter().filter(|(_, line)| line.state == state).count();
            let [modified, exclusive, shared] = [LineState::M, LineState::E, LineState::S].map(count);
            assert_eq!(node.lines.by_state(), ByState { modified, exclusive, shared });
        }
    }

    fn single_writer_or_many_readers(&self) {
        self.lines_are_counted();
        for key in KEYS {
            let valid: Vec<LineState> = self
                .nodes
                .iter()
                .filter_map(|node| node.lines.peek(key).filter(|found| found.is_valid_at(self.now_us)))
                .map(|found| found.line.state)
                .collect();
            let writers = valid.iter().filter(|state| **state == LineState::M).count();
            assert!(writers == 0 || valid.len() == 1, "{key} at {}: {valid:?}", self.now_us);
        }
    }

    fn step(&mut self) {
        self.now_us += 200;
        let mut due = Vec::new();
        let mut index = 0;
        while index < self.events.len() {
            if self.events[index].0 <= self.now_us && !self.is_paused(&self.events[index].1) {
                due.push(self.events.swap_remove(index).1);
            } else {
                index += 1;
            }
        }
        for event in due {
            match event {
                Event::ToHome(from, term, message) if term == self.home.term() => {
                    self.home(|home, turn| home.handle(turn, from, message));
                }
                Event::ToHome(..) => {}
                Event::ToNode(node, message) => {
                    let node_index = (1..=NODES).find(|n| NodeId::numbered(*n) == node).expect("a node of ours") - 1;
                    self.agent(node_index, |agent, turn| agent.handle(turn, message));
                }
                Event::Commit(term, proposal) => self.commit(term, proposal),
            }
        }
        for node_index in 0..NODES {
            if self.nodes[node_index].paused_us > self.now_us {
                continue;
            }
            let flushing = std::mem::take(&mut self.nodes[node_index].flushing);
            let (done, left): (Vec<_>, Vec<_>) = flushing.into_iter().partition(|(at, _)| *at <= self.now_us);
            self.nodes[node_index].flushing = left;
            if let Some(ticket) = done.into_iter().map(|(_, ticket)| ticket).max() {
                self.agent(node_index, |agent, turn| agent.flushed(turn, ticket));
            }
            if self.now_us % 20_000 == 0 {
                let term = self.home.term();
                self.agent(node_index, |agent, turn| {
                    agent.home_changed(turn, term);
                    agent.tick(turn);
                });
            }
        }
        if self.nodes[self.home_node].paused_us <= self.now_us {
            self.leader_until_us = self.now_us + 500_000;
            if self.now_us % 20_000 == 0 {
                self.home(Home::tick);
            }
        }
        self.disturb();
        self.single_writer_or_many_readers();
    }

    fn is_paused(&self, event: &Event) -> bool {
        let node_index = match event {
            Event::ToHome(..) | Event::Commit(..) => self.home_node,
            Event::ToNode(node, _) => {
                (0..NODES).find(|node_index| NodeId::numbered(node_index + 1) == *node).expect("a node of ours")
            }
        };
        self.nodes[node_index].paused_us > self.now_us
    }

    fn disturb(&mut self) {
        if self.dice.roll(5_000) == 0 {
            let node_index = self.dice.roll(NODES as u64) as usize;
            self.nodes[node_index].paused_us = self.now_us + self.dice.roll(2_500_000);
        }
        // A new home, when the old one can no longer believe that it leads.
        let paused = self.nodes[self.home_node].paused_us > self.now_us;
        if paused && self.now_us > self.leader_until_us + 100_000 && self.dice.roll(500) == 0 {
            self.home_node = (self.home_node + 1) % NODES;
            let node = NodeId::numbered(self.home_node + 1);
            self.home = Home::new(node, self.home.term() + 1, Config::default(), self.now_us);
        }
        if self.dice.roll(200) == 0
            && let Some(caller) = self.operations.keys().next().copied()
        {
            let operation = self.operations.remove(&caller).expect("just found");
            self.agent(operation.node, |agent, turn| agent.abandon(turn, caller));
        }
    }
}

impl Bus {
    fn steps(&mut self, count: usize) {
        for _ in 0..count {
            if self.dice.roll(8) == 0 {
                self.begin();
            }
            self.step();
        }
    }

    /// Restarts a node with the journal on its disk.
    fn restart(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        let (id, incarnation) = (NodeId::numbered(node_index + 1), Incarnation(node_index as u64 + 1));
        node.agent = Agent::new(GroupId(0), id, incarnation, Config::default(), &node.journal);
        node.sequences = Sequences::default();
        node.sequences.opened(100 + node_index as u64);
        (node.lines, node.paused_us) = (Lines::default(), 0);
        node.flushing.clear();
        self.operations.retain(|_, operation| operation.node != node_index);
    }
}

fn run(seed: u64) -> Bus {
    let mut bus = Bus::new(seed);
    bus.steps(60_000);
    bus
}

#[test]
fn what_was_refused_is_not_done_by_a_late_copy() {
    let config = Config { waiting_max: 1, ..Config::default() };
    let mut home = Home::new(NodeId::numbered(1), 1, config, 0);
    let (mut memory, mut index) = (Memory::default(), 0);
    let leader = LeaderView {
        now_us: 5_000_000,
        leader_until_us: Some(9_000_000),
        settled: true,
        clocks: Default::default(),
        redis: crate::RedisStatus::None,
    };
    let mut says = |number: usize, message: ToHome| {
        let (mut out, mut failed) = (HomeOut::default(), Vec::new());
        home.handle(
            &mut HomeTurn { leader, uses: &mut Default::default(), memory: &memory, out: &mut out },
            NodeId::numbered(number),
            message,
        );
        let mut proposed = 0;
        while let Some(proposal) = out.propose.pop() {
            index += 1;
            let at = At { index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
            memory.advance(index);
            let applied = memory.apply(at, &proposal.command);
            // Ownerships are not committed, so that other requests wait behind them.
            if proposal.write.is_none() {
                let turn = &mut HomeTurn { leader, uses: &mut Default::default(), memory: &memory, out: &mut out };
                home.committed(turn, &proposal, Committed::Applied(applied));
            }
            proposed += 1;
        }
        failed.extend(out.to_node.into_iter().filter(|(_, it)| matches!(it, ToNode::WriteFailed { .. })));
        (proposed, failed.len())
    };
    for number in 1..=3 {
        let register = ToHome::Register { incarnation: Incarnation(number as u64), round: 1, home: 1 };
        assert_eq!(says(number, register.clone()), (1, 0), "it joins");
        says(number, register);
    }
    let write = |request: u64, number: u64, key: &str| ToHome::BusRdX {
        request,
        write: WriteId { session: number, sequence: request },
        acked_below: 1,
        key: key.into(),
        mutation: Mutation::delete(),
        held: LineState::I,
        tag: LeaseTag { term: 1, number },
        again: false,
    };
    assert_eq!(says(1, write(1, 1, "a")), (1, 0), "under way");
    assert_eq!(says(2, write(1, 2, "a")), (0, 0), "it waits");
    assert_eq!(says(3, write(7, 3, "a")), (0, 1), "there is no room");
    assert_eq!(says(3, write(7, 3, "b")), (0, 0), "a copy of what was refused, where there is room");
    assert_eq!(says(3, write(8, 3, "b")), (1, 0), "another request");
}

#[test]
fn a_node_that_goes_gives_back_what_it_does_not_know_to_own() {
    let (node_index, mut forgotten) = (2, 0);
    let (node, life) = (NodeId::numbered(node_index + 1), Incarnation(node_index as u64 + 1));
    for seed in 0..short_or_full(8, 20) {
        let mut bus = Bus::new(seed);
        bus.steps(10_000);
        bus.restart(node_index);
        forgotten += if bus.nodes[node_index].agent.is_drained() { bus.memory.owned_by(node, life).count() } else { 0 };
        bus.agent(node_index, |agent, turn| agent.drain(turn));
        let begun_us = bus.now_us;
        while !bus.nodes[node_index].agent.is_released() {
            bus.steps(1);
            assert!(bus.now_us < begun_us + 20_000_000, "seed {seed}: it may not go after 20 s");
        }
        // No message that was on its way brings it back.
        for _ in 0..100 {
            assert_eq!(bus.memory.owned_by(node, life).next(), None, "seed {seed}");
            bus.steps(100);
        }
    }
    assert!(forgotten > 0, "no run has left an ownership that its node had forgotten");
}

#[test]
fn no_read_is_stale_whatever_the_bus_does() {
    let (mut hits, mut answered) = (0, BTreeMap::<&str, u64>::new());
    for seed in 0..short_or_full(4, 12) {
        let bus = run(seed);
        hits += bus.hits;
        for (how, count) in bus.answered {
            *answered.entry(how).or_default() += count;
        }
    }
    println!("{hits} hits, {answered:?}");
    let count = |how: &str| answered.get(how).copied().unwrap_or(0);
    assert!(hits > 1_000 && count("read") > 1_000 && count("written") > 1_000, "{hits} hits, {answered:?}");
}

macro_rules! broken {
    ($test:ident, $rule:ident) => {
        #[test]
        #[ignore = "simulation: searches 400 seeds"]
        fn $test() {
            let run = |seed| std::panic::catch_unwind(|| run(seed)).is_err();
            let found = (0..400).any(|seed| bugs::with(Bug::$rule, || run(seed)));
            assert!(found, "no seed finds it");
        }
    };
}

broken!(a_fill_kept_after_its_invalidation_is_found, FillInstalledAfterInvalidation);
broken!(a_renewed_lapsed_lease_is_found, LapsedLeaseRenewed);

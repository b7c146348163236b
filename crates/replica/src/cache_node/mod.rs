//! The cache on this node: its lines, the copies that its clients keep of them, and the clients that watch a key.
//!
//! The [`Agent`] runs the coherence protocol. It exchanges messages with the key's home, which is part of the leader.
//!
//! | module | job |
//! | --- | --- |
//! | `operations` | takes the requests of clients |
//! | `client_copies` | the copies of lines that this node's clients keep |
//! | `watches` | reads the keys for whose change clients wait |
//! | `eviction` | the room on the replicas |
//!
//! # Invariants
//! - The home hears that a line is gone only after the clients' copies of it are gone too. The simulator checks that
//!   from outside: no client reads an outdated copy.
//! - The agent's counts agree with its lines, and each watch has a request that waits for it.

mod client_copies;
mod eviction;
pub(super) mod operations;
mod watches;

use trine_protocol::cache::Explained;

use crate::Setup;
use crate::group::Group;
use crate::handoff::{ToCache, ToRequests};
use crate::step::Step;
use eviction::Rooms;
use trine_cache::{self as cache, Agent, AgentOut, AgentTurn, ClientCopies, JournalRecord, LineChange, Watches};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Now;
use trine_primitives::sequence::Sequences;

#[derive(Debug)]
pub(crate) struct CacheNode {
    /// The cache's lines on this node.
    agent: Agent,
    /// Which of these lines clients have copies of.
    copies: ClientCopies,
    /// The clients that wait until a key changes.
    watches: Watches,
    /// How much room the replicas have for the cache's evictable values.
    rooms: Rooms,
}

impl CacheNode {
    /// `journal` has the writes that an earlier run of this node has not written back.
    pub(crate) fn new(setup: &Setup, journal: &[JournalRecord], now: Now) -> Self {
        Self {
            agent: Agent::new(setup.group, setup.node, setup.incarnation, setup.cache(), journal),
            copies: ClientCopies::new(setup.group, setup.timing.drift_ppm, now.mono_us, setup.lived_before),
            watches: Watches::default(),
            rooms: Rooms::default(),
        }
    }

    /// Runs the agent, and collects its effects. It numbers its writes from `sequences`, those of the node's own session.
    pub(crate) fn with_agent(
        &mut self,
        step: &mut Step,
        sequences: &mut Sequences,
        act: impl FnOnce(&mut Agent, &mut AgentTurn<'_>),
    ) {
        let mut out = AgentOut::default();
        let mut turn = AgentTurn { now_us: step.now.mono_us, sequences, out: &mut out };
        act(&mut self.agent, &mut turn);
        if !out.is_empty() {
            self.collect(step, out);
        }
    }

    fn collect(&mut self, step: &mut Step, out: AgentOut) {
        for change in &out.retract {
            // A line that an earlier part of this step wanted to publish must not be published after its retraction.
            match change {
                LineChange::DropAll => step.effects.publish.clear(),
                LineChange::Drop(key) => {
                    step.effects.publish.retain(|other| !matches!(other, LineChange::Put(put, _) if put == key));
                }
                _ => {}
            }
        }
        for change in out.retract.iter().chain(&out.publish) {
            self.watches.line_changed(change);
        }
        append(&mut step.effects.retract, out.retract);
        append(&mut step.effects.publish, out.publish);
        append(&mut step.journal, out.journal);
        for message in out.to_home {
            step.bus.to_home.push_back(message);
        }
        for (caller, result) in out.reply {
            step.hand_off(ToRequests::Finish { id: caller, result });
        }
    }

    /// The state of a key at this node's agent.
    pub(crate) fn explain(&self, step: &Step, key: &str) -> Explained {
        let mut explained = self.agent.explain(key, step.now.mono_us);
        explained.waiting += self.watches.count(key) as u32;
        explained
    }

    /// Whether the cache no longer needs this node, or there is no point in waiting longer.
    pub(crate) fn is_drained(&self, group: &Group, draining_us: u64) -> bool {
        let timing = &group.setup.timing;
        // The other nodes would wait for the bus lease of a node that stops without leaving the bus.
        let is_on_bus = match group.applied_state() {
            Some(machine) => machine.memory().members().contains_key(&group.setup.node),
            None => !self.agent.is_released(),
        };
        // A leader tries for longer: the next home would serve no key at all until that lease has expired.
        let can_leave = group.leads() || (group.leader().is_some() && draining_us < timing.cache.lease_us);
        let is_leaving = is_on_bus && can_leave && !bugs::has(Bug::HandsOverBeforeLeavingBus);
        (self.agent.is_drained() && !is_leaving) || draining_us >= timing.drain_us
    }

    pub(crate) fn handle(&mut self, step: &mut Step, sequences: &mut Sequences, work: ToCache) {
        match work {
            ToCache::Begin { id, key, operation } => {
                self.with_agent(step, sequences, |agent, turn| agent.operation(turn, id, &key, operation))
            }
            ToCache::Abandon { id } => {
                // An operation that still waits for clients to drop their copies has not reached the agent.
                let was_held_back = self.copies.abandon(id);
                if !was_held_back {
                    self.with_agent(step, sequences, |agent, turn| agent.abandon(turn, id));
                }
            }
            ToCache::EndWatch { id } => self.watches.remove(id),
            ToCache::WatchRead { id, key, result } => self.watch_read_done(step, id, &key, result),
            ToCache::GrantCopy { request, client, key, got } => {
                let response = self.got_copy(step, client, &key, got);
                step.reply(request, Ok(response));
            }
            ToCache::ReturnFill { key, token } => {
                self.with_agent(step, sequences, |agent, turn| agent.return_fill(turn, &key, token))
            }
            ToCache::DoubtLease => self.with_agent(step, sequences, |agent, turn| agent.doubt_lease(turn)),
        }
    }

    pub(crate) fn tick(&mut self, group: &Group, step: &mut Step, sequences: &mut Sequences) {
        self.agent.set_features(cache::Features {
            sends_reports: true,
            combines_writes: true,
            has_redis: group.setup.redis,
        });
        self.with_agent(step, sequences, |agent, turn| agent.tick(turn));
    }

    pub(crate) fn agent(&self) -> &Agent {
        &self.agent
    }

    /// Whether this node has a bus lease, and so may serve its lines.
    pub(crate) fn has_lease(&self, now: Now) -> bool {
        self.agent.valid_tag(now.mono_us).is_some()
    }

    /// Whether nothing is due until this instant.
    pub(crate) fn rests(&self, until_us: u64) -> bool {
        self.agent.rests(until_us) && self.copies.rests(until_us) && self.watches.rests(until_us)
    }

    /// `waiting` has the sorted ids of the requests that wait for a key to change.
    pub(crate) fn check_invariants(&self, waiting: &[u64]) {
        self.agent.check_stats();
        let watches = self.watches.callers();
        assert_eq!(watches.len(), waiting.len(), "watches and their requests");
        assert!(watches.iter().all(|id| waiting.binary_search(id).is_ok()), "a watch has no request");
    }
}

/// Appends `more` to `list`. Most lists of a step are filled only once, and then nothing is copied.
fn append<T>(list: &mut Vec<T>, mut more: Vec<T>) {
    if list.is_empty() { *list = more } else { list.append(&mut more) }
}

//! The cache's snoop bus within one replica.
//!
//! This module routes messages between this node's agent, the home (if this node leads) and other nodes, and proposes
//! the home's commands to the log.
//!
//! | module | job |
//! | --- | --- |
//! | `batches` | entries that many keys share |
//! | `client_copies` | the copies of lines that this node's clients keep |
//! | `eviction` | the room on the replicas, and the counts of reads |
//! | `files` | reads large values, and slabs of cells, from the state store |
//! | [`redis`] | the leader's connection to Redis, if the cache's values are there |
//! | `watches` | reads the keys for whose change clients wait |

pub(super) mod batches;
pub(super) mod client_copies;
pub(super) mod eviction;
pub(super) mod files;
pub mod redis;
mod watches;

use trine_base::refusal::invalid;
use trine_protocol::cache::{
    Add, AddExpiring, Delete, EndFills, Evacuated, Explained, ListKeys, OwnersAway, Put, PutEphemeral, ReleaseKeys,
    SetTtl,
};
use trine_protocol::cluster::NodeStanding;
use trine_protocol::queue::{CacheWrite, Transact};
use trine_protocol::{Error, ErrorCode, Request, Response, requests};

use crate::cache::{
    self, Agent, AgentOut, AgentTurn, BusMessage, Home, HomeOut, HomeTurn, LineChange, Mutation, MutationKind, Steps,
    ToHome, ToNode,
};
use crate::ids::{Index, NodeId};
use crate::ledger::Payer;
use crate::marks::{Rare, mark};
use crate::node::apply::Waiter;
use crate::node::machine::command::{Command, Once, Operation};
use crate::node::message::GroupMessage;
use crate::node::{Replica, Step};
use crate::{level, record};

impl Replica {
    /// Runs the agent, and collects its effects.
    pub(crate) fn with_agent(&mut self, step: &mut Step, act: impl FnOnce(&mut Agent, &mut AgentTurn<'_>)) {
        let mut out = AgentOut::default();
        let sequences = &mut self.requests.sessions.commands;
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
            self.reply(step, caller, result);
        }
    }

    /// Runs the home if this node has it, and collects its effects.
    pub(crate) fn with_home(&mut self, step: &mut Step, act: impl FnOnce(&mut Home, &mut HomeTurn<'_>)) {
        let leader = self.leader_view(step.now);
        let member = &mut self.member;
        let Some(leadership) = &mut member.leadership else { return };
        let mut out = HomeOut::default();
        let mut turn = HomeTurn { leader, uses: &mut self.uses, memory: member.machine.memory(), out: &mut out };
        act(&mut leadership.home, &mut turn);
        for proposal in std::mem::take(&mut out.propose) {
            step.bus.propose.push_back(proposal);
        }
        for batch in std::mem::take(&mut out.batches) {
            step.bus.batches.push_back(batch);
        }
        self.send_for_home(step, out);
    }

    /// Whether a write may make this node the owner of its key. It still writes through if it demands that.
    pub(crate) fn may_write_back(&self, request: &Request, key: &str) -> bool {
        // Below this level, every write of a hot key would wait for an entry of its own.
        let is_default = self.roster.level() < level::COMBINED_WRITES;
        let is_asked_for = matches!(request, Request::WriteKey(write) if write.write_back);
        let is_chosen = is_default || is_asked_for || self.setup.timing.cache.has_write_back_prefix(key);
        is_chosen && !self.must_write_through()
    }

    /// The state of a key at this node's agent and, if this node leads, at the home.
    pub(crate) fn explain(&mut self, step: &mut Step, key: &str) -> Explained {
        let mut explained = self.agent.explain(key, step.now.mono_us);
        explained.waiting += self.watches.count(key) as u32;
        self.with_home(step, |home, turn| {
            let at_home = home.explain(key, turn.memory, turn.leader);
            explained.home = Some(Box::new(at_home));
        });
        explained
    }

    /// Discards the writes that a dead node has not written back, on behalf of an operator.
    pub(crate) fn evacuate(&mut self, step: &mut Step, node: &str) -> Result<Response, Error> {
        let node: NodeId = node.parse().map_err(|what: String| invalid(what))?;
        let mut result = Err(self.not_leader());
        self.with_home(step, |home, turn| result = home.evacuate(turn, node));
        result.map(|keys| Response::Evacuate(Evacuated { keys }))
    }

    /// Does the same for a node that an operator has removed or replaced.
    pub(crate) fn release_keys(&mut self, step: &mut Step, release: &ReleaseKeys) -> Result<Response, Error> {
        let node: NodeId = release.node.parse().map_err(|what: String| invalid(what))?;
        // By an older list, the node's new data directory could be taken for a former one.
        if self.roster.version < release.nodes_version {
            let what = "the group's leader does not have that version of the list of nodes yet";
            return Err(Error::new(ErrorCode::NotReady, what).retry_after(200));
        }
        let member = self.roster.nodes.get(&node).filter(|listed| listed.standing != NodeStanding::Leaving);
        if member.is_some_and(|listed| listed.is_founder()) {
            return Err(invalid(format!("{node} is a member of the cluster: remove or replace it first")));
        }
        let incarnation = member.and_then(|listed| listed.incarnation);
        let mut result = Err(self.not_leader());
        self.with_home(step, |home, turn| result = home.release_keys(turn, node, incarnation));
        result.map(|keys| Response::ReleaseKeys(Evacuated { keys }))
    }

    pub(crate) fn list_owners_away(&mut self, step: &mut Step, with_keys: bool) -> Result<Response, Error> {
        let mut result = Err(self.not_leader());
        self.with_home(step, |home, turn| result = home.owners_away(turn, with_keys));
        result.map(|owners| Response::ListOwnersAway(OwnersAway::new(owners)))
    }

    pub(crate) fn list_keys(&self, step: &Step, list: &ListKeys) -> Result<Response, Error> {
        // Below `EXACT_EXPIRY`, copies outlive the expiry of their key. Deleting a prefix must find those keys too, so
        // the list is made at time 0, when nothing has expired.
        let now = if self.roster.level() >= level::EXACT_EXPIRY { self.clocks(step.now) } else { Default::default() };
        self.member.machine.memory().list(&list.prefix, &list.after, now).map(Response::ListKeys)
    }

    pub(crate) fn end_fills(&mut self, step: &mut Step, request: &EndFills) -> Result<Response, Error> {
        let mut result = Err(self.not_leader());
        self.with_home(step, |home, turn| result = home.end_fills(turn, request));
        result.map(Response::EndFills)
    }

    /// Handles a bus message from another node.
    pub(crate) fn bus(&mut self, step: &mut Step, from: NodeId, message: BusMessage) {
        match message {
            BusMessage::ToHome(message) => self.hand_to_home(step, from, message),
            BusMessage::ToNode(message) => {
                // The number of a round is the instant at which it was sent.
                if let ToNode::Registered { round, .. } | ToNode::Renewed { round, .. } = message {
                    self.health.leader_answered(step.now.mono_us.saturating_sub(round));
                }
                self.hand_to_node(step, from, message);
            }
        }
    }

    fn hand_to_home(&mut self, step: &mut Step, from: NodeId, message: ToHome) {
        if self.member.leadership.is_some() {
            return self.with_home(step, |home, turn| home.handle(turn, from, message));
        }
        if from != self.setup.node
            && matches!(message, ToHome::Register { .. } | ToHome::Renew { .. })
            && let Some((leader, term)) = self.leader()
        {
            let message = ToNode::NotHome { leader: Some(leader), term };
            step.send(from, GroupMessage::Bus(BusMessage::ToNode(message)));
        }
    }

    fn hand_to_node(&mut self, step: &mut Step, from: NodeId, mut message: ToNode) {
        match &mut message {
            ToNode::NotHome { leader: Some(leader), term } => self.learn_leader(step, *leader, *term),
            ToNode::Registered { tag, .. } => self.learn_leader(step, from, tag.term),
            ToNode::WriteFailed { write, error, .. } if error.code == ErrorCode::SessionExpired => {
                self.requests.sessions.session_expired(write.session);
                let what = "this node's session ended while the write was on its way";
                *error = Error::new(ErrorCode::OutcomeUnknown, what);
            }
            _ => {}
        }
        self.with_agent(step, |agent, turn| agent.handle(turn, message));
    }

    /// Creates or drops the home as this node gains or loses the lead, and points the agent and the waiting requests to
    /// the leader.
    pub(crate) fn follow_leader(&mut self, step: &mut Step) {
        self.update_leadership(step.now);
        if let Some((leader, term)) = self.remember_leader(step.now) {
            if !self.agent.knows_home(term) {
                self.with_agent(step, |agent, turn| agent.home_changed(turn, term));
            }
            self.dispatch_to(step, leader, term);
        } else {
            // Requests that arrive without a known leader must not be overtaken once the same leader is known again.
            self.requests.lost_leader();
        }
    }

    /// Makes all nodes register with a new home. The home accepts registrations only once the first entry of its term
    /// is committed. Nodes without a replica get no heartbeats, so the home notifies them.
    pub(crate) fn join_new_home(&mut self, step: &mut Step) {
        self.with_agent(step, |agent, turn| agent.repeat_registration(turn));
        if self.leads() {
            let own = self.setup.node;
            let raft = &self.member.raft;
            for replica in self.roster.replicas() {
                if replica.node != own && !raft.membership().contains(replica) {
                    let redirect = ToNode::NotHome { leader: Some(own), term: raft.term() };
                    step.bus.to_node.push_back((replica.node, redirect));
                }
            }
        }
    }

    /// Gives up the leases that may have expired unnoticed: the leader lease, and the lease of the cache lines.
    pub(crate) fn doubt_leases(&mut self, step: &mut Step) {
        mark(Rare::LeasesDoubted);
        self.member.raft.doubt_lease(step.now);
        self.with_agent(step, |agent, turn| agent.doubt_lease(turn));
    }

    pub(crate) fn tick_bus(&mut self, step: &mut Step) {
        self.drop_stale_hint(step);
        self.agent.set_features(cache::Features {
            sends_reports: self.roster.level() >= level::CACHE_BATCHES,
            combines_writes: self.roster.level() >= level::COMBINED_WRITES,
            has_redis: self.setup.redis,
        });
        self.with_agent(step, |agent, turn| agent.tick(turn));
        let heartbeat_us = self.heartbeat_after_us(step.now.mono_us);
        self.with_agent(step, |agent, turn| agent.renew_if_due(turn, heartbeat_us));
        self.tick_eviction(step);
        self.with_home(step, |home, turn| home.tick(turn));
    }

    /// Delivers the messages between agent and home, on this node or to others.
    pub(crate) fn deliver_bus(&mut self, step: &mut Step) {
        loop {
            if let Some(message) = step.bus.to_home.pop_front() {
                let Some(message) = self.pass_copies(step, message) else { continue };
                let is_held_back = matches!(message, ToHome::Register { .. })
                    && !self.health.may_register(self.setup.timing.cache.lease_us);
                match self.home_node() {
                    Some(home) if home == self.setup.node => self.hand_to_home(step, home, message),
                    Some(_) if is_held_back => {}
                    Some(home) => step.send(home, GroupMessage::Bus(BusMessage::ToHome(message))),
                    None => {}
                }
            } else if let Some((node, message)) = step.bus.to_node.pop_front() {
                if node == self.setup.node {
                    self.hand_to_node(step, node, message);
                } else {
                    step.send(node, GroupMessage::Bus(BusMessage::ToNode(message)));
                }
            } else {
                return;
            }
        }
    }

    /// Proposes the home's commands.
    pub(crate) fn propose_for_home(&mut self, step: &mut Step) {
        while let Some((write, batch)) = step.bus.batches.pop_front() {
            self.propose_batch(step, write, batch);
        }
        while let Some(proposal) = step.bus.propose.pop_front() {
            let Some(proposal) = self.add_to_batch(step, proposal) else { continue };
            // A write that takes ownership runs in its writer's session, so that it is executed once.
            let command = match (&proposal.command, proposal.write) {
                (cache::Command::Own(own), Some((write, acked_below))) => {
                    let once = Once::new(write.session, write.sequence, acked_below, Operation::Own(own.clone()));
                    self.entry_for(step.now, own.payer.clone(), once)
                }
                (command, _) => Command::Bus(command.clone()),
            };
            match self.member.raft.propose(step.now, record::encode(&command).into()) {
                Ok(index) => self.wait_for_entry(index, Waiter::Home(Box::new(proposal))),
                Err(_) => self.with_home(step, |home, turn| home.rejected(turn, &proposal)),
            }
        }
    }

    fn wait_for_entry(&mut self, index: Index, waiter: Waiter) {
        if let Some(leadership) = &mut self.member.leadership {
            leadership.waiting.insert(index, waiter);
        }
    }

    /// The number of values that this node has evicted from main memory in its present term as the leader.
    pub fn evicted_values(&self) -> u64 {
        self.member.leadership.as_ref().map_or(0, |leadership| leadership.home.evicted())
    }
}

/// Appends `more` to `list`. Most lists of a step are filled only once, and then nothing is copied.
fn append<T>(list: &mut Vec<T>, mut more: Vec<T>) {
    if list.is_empty() { *list = more } else { list.append(&mut more) }
}

/// The key and the operation of a client's request to the cache.
#[deny(clippy::wildcard_enum_match_arm)]
pub(crate) fn operation_of(request: &Request, payer: Payer) -> Option<(String, cache::CacheOperation)> {
    let (key, operation) = match request {
        Request::Get(get) => (&get.key, cache::CacheOperation::Get),
        Request::GetCopy(get) => (&get.key, cache::CacheOperation::Get),
        Request::GetOrFill(get) => (&get.key, cache::CacheOperation::GetOrFill(get.lease_ms)),
        Request::Put(put) => return Some(write(CacheWrite::Put(put.clone()), None, payer)),
        Request::Delete(delete) => return Some(write(CacheWrite::Delete(delete.clone()), None, payer)),
        Request::Add(add) => return Some(write(CacheWrite::Add(add.clone()), None, payer)),
        Request::WriteKey(request) => {
            let if_delivery = request.if_delivery.clone();
            let steps = if_delivery.is_some().then(|| Steps(Box::new(Transact { if_delivery, ..Transact::default() })));
            let (key, mut operation) = write((*request.write).clone(), steps, payer);
            if request.keep_ttl
                && let cache::CacheOperation::Write(mutation) = &mut operation
            {
                mutation.keep_ttl();
            }
            return Some((key, operation));
        }
        Request::AddExpiring(AddExpiring { key, by, ttl_ms, if_token }) => {
            let add = Mutation::of(MutationKind::AddExpiring { by: *by, ttl_ms: *ttl_ms });
            (key, cache::CacheOperation::Write(Mutation { if_token: if_token.clone(), payer, ..add }))
        }
        Request::GetTtl(get) => (&get.key, cache::CacheOperation::GetTtl),
        Request::SetTtl(SetTtl { key, ttl_ms, if_version, if_token }) => {
            let set = Mutation::set_ttl(*ttl_ms, *if_version);
            (key, cache::CacheOperation::Write(Mutation { if_token: if_token.clone(), payer, ..set }))
        }
        Request::PutEphemeral(put) => {
            let PutEphemeral { value, ends_with, only_if, content_type, .. } = put.clone();
            let write = Mutation::of(MutationKind::PutEphemeral { value, content_type });
            (&put.key, cache::CacheOperation::Write(Mutation { only_if, if_token: Some(ends_with), payer, ..write }))
        }
        Request::Transact(transact) => {
            let mut steps = Box::new(transact.clone());
            let cache_write = steps.write.take()?;
            return Some(write(*cache_write, Some(Steps(steps)), payer));
        }
        Request::WriteBack(write_back) => (&write_back.key, cache::CacheOperation::WriteBack),
        // `ask_cache` answers these, and the node splits the others by group.
        Request::KeepCopies(_)
        | Request::DropCopies(_)
        | Request::ReportCopies(_)
        | Request::WatchKey(_)
        | Request::Explain(_)
        | Request::WriteBackAll(_) => {
            return None;
        }
        Request::MultiGet(_) | Request::MultiPut(_) | Request::DeletePrefix(_) => return None,
        requests!(Queue, Lock, Log, Read, Leader, Node, Connection) => return None,
    };
    Some((key.clone(), operation))
}

fn write(write: CacheWrite, steps: Option<Steps>, payer: Payer) -> (String, cache::CacheOperation) {
    let (key, mutation) = match write {
        CacheWrite::Put(Put { key, value, only_if, ttl_ms, through, content_type, fill, if_token }) => {
            let kind = MutationKind::Put { value, content_type, ttl_ms };
            (key, Mutation { only_if, through, fill, if_token, steps, payer, ..Mutation::of(kind) })
        }
        CacheWrite::Delete(Delete { key, only_if, through, if_token }) => {
            (key, Mutation { only_if, through, if_token, steps, payer, ..Mutation::delete() })
        }
        CacheWrite::Add(Add { key, by, through, if_token }) => {
            (key, Mutation { through, if_token, steps, payer, ..Mutation::of(MutationKind::Add(by)) })
        }
    };
    (key, cache::CacheOperation::Write(mutation))
}

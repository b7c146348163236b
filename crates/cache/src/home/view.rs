//! The home's reports about its keys, for operators and for the nodes' auditors.

use std::collections::BTreeSet;

use trine_base::ids::NodeId;
use trine_protocol::cache::{HomeView, Version};
use trine_protocol::{Error, ErrorCode};

use super::directory::{Phase, RequestKind, Transaction};
use super::{Home, HomeTurn, LeaderView};
use crate::agent::checksum;
use crate::memory::{Command, Memory};
use crate::message::{LeaseTag, ToNode, Versioned};

impl Home {
    /// Explains the state of a key.
    pub fn explain(&self, key: &str, memory: &Memory, leader: LeaderView) -> HomeView {
        let now_us = leader.now_us;
        let in_redis = !memory.is_authoritative(key);
        let entry = self.directory.view(key);
        let entry = entry.as_deref();
        let copied = entry.and_then(|entry| entry.copied).filter(|_| in_redis);
        let mut stored = memory.stored(key);
        // The value in Redis was replaced.
        if copied.is_some_and(|copied| copied.version != stored.version) {
            stored = Versioned::new(stored.version, None);
        }
        let exists = stored.value.is_some();
        let owner = memory.owner(key);
        let writer = memory.cell(key).filter(|_| exists).map(|cell| cell.writer);
        let sharers = entry.into_iter().flat_map(|entry| &entry.sharers);
        let sharers = sharers.filter(|(node, copy)| self.leases.may_serve(**node, copy.lease, now_us));
        let transaction = entry.and_then(|entry| entry.transaction.as_deref());
        let fill_right = entry.and_then(|entry| entry.fill_right.as_ref());
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        HomeView {
            version: exists.then_some(stored.version).or(copied.map(|copied| copied.version)),
            bytes: memory.cell(key).filter(|_| exists).map_or(0, |cell| cell.value_bytes()) as u64,
            in_redis,
            writer: writer.map(|writer| writer.to_string()).unwrap_or_default(),
            owner: owner.map(|owner| owner.node.to_string()).unwrap_or_default(),
            owner_present: owner.is_some_and(|owner| self.leases.is_present(owner, now_us)),
            sharers: sharers.map(|(node, _)| node.to_string()).collect(),
            busy: transaction.map(Transaction::explain).unwrap_or_default(),
            waiting: count(entry.map_or(0, |entry| entry.waiting.len())),
            expires_in_ms: leader.clocks.with_outage().left_ms(stored.expires_ms).map_or(0, |left_ms| left_ms.max(1)),
            filling: count(fill_right.map_or(0, |right| right.requests())),
        }
    }

    /// An auditor asks for the newest complete version of a key. While the key has a transaction, that is unknown.
    pub(super) fn audit(&self, turn: &mut HomeTurn<'_>, from: NodeId, request: u64, key: &str, tag: LeaseTag) {
        let busy = self.directory.view(key).is_some_and(|entry| entry.transaction.is_some());
        if busy || !self.is_serving(turn) || !self.holds_lease(from, tag, turn.now_us()) {
            return;
        }
        let (newest, checksum) = match turn.memory.owner(key) {
            // The owner has this version or a newer one, and no other node may have a copy.
            Some(owner) => (Version { epoch: owner.epoch, count: 0 }, None),
            // Only Redis has the value: the copies count.
            None if !turn.memory.is_authoritative(key) => {
                match self.directory.view(key).and_then(|entry| entry.copied) {
                    Some(copied) => (copied.version, copied.known_checksum()),
                    None => return,
                }
            }
            None => {
                let stored = turn.memory.stored(key);
                // A value in a file has a checksum of its own there.
                (stored.version, turn.memory.filed(key).is_none().then(|| checksum(&stored)))
            }
        };
        turn.send(from, ToNode::Audited { request, tag, newest, checksum });
    }

    /// Gives up what a dead node wrote last and did not write back, on a person's order. Returns how many keys that
    /// node owns.
    ///
    /// # Errors
    /// If the node is there, or may be.
    pub fn evacuate(&mut self, turn: &mut HomeTurn<'_>, node: NodeId) -> Result<u64, Error> {
        if !self.is_serving(turn) {
            let what = "the home does not know yet which nodes are there";
            return Err(Error::new(ErrorCode::NotReady, what).retry_after(500));
        }
        if self.has_lease(node, turn.now_us()) {
            let what = format!(
                "{node} is there: what it has not written back is not lost. Stop it, and it writes everything back"
            );
            return Err(Error::new(ErrorCode::InvalidArgument, what));
        }
        let mut keys = 0;
        let mut incarnations = BTreeSet::new();
        for (_, owner) in turn.memory.owners().filter(|(_, owner)| owner.node == node) {
            keys += 1;
            incarnations.insert(owner.incarnation);
        }
        if let Some(incarnation) = incarnations.pop_first()
            && self.releasing.insert(node)
        {
            turn.propose_standalone(Command::Release { node, incarnation });
        }
        Ok(keys)
    }
}

impl Transaction {
    /// Describes the wait in words.
    fn explain(&self) -> String {
        let what = match &self.request.kind {
            RequestKind::Read => "a read",
            RequestKind::Write { .. } => "a write",
            RequestKind::WriteBack { .. } => "a write-back",
            RequestKind::FillRight { .. } => "a request to fill it",
            RequestKind::Expire { .. } => "an expiry or an eviction",
            RequestKind::Hold(_) => "a batch of writes",
            RequestKind::Refresh => "a comparison with Redis",
            RequestKind::Recall => "a lack of room",
        };
        let node = self.request.node;
        let is_hold = matches!(self.request.kind, RequestKind::Hold(_));
        match &self.phase {
            Phase::Owner(owner) => format!("{what} of {node} waits for the value that {} has", owner.node),
            Phase::Redis { .. } => format!("{what} of {node} waits for Redis"),
            Phase::Held => format!("{what} waits for its other keys, or for the log"),
            Phase::Commit { copies, done, held, .. } if done.is_some() || held.is_some() || is_hold => {
                let copies: Vec<String> = copies.keys().map(ToString::to_string).collect();
                format!("{what} of {node} waits for the copies of {} to be dropped", copies.join(", "))
            }
            Phase::Commit { .. } | Phase::Refusal(_) => format!("{what} of {node} waits for the log"),
        }
    }
}

//! The home's reports about its keys, for operators and for the nodes' auditors.

use trine_primitives::ids::NodeId;
use trine_protocol::cache::{HomeView, Version};

use super::directory::{Phase, RequestKind, Transaction};
use super::{Home, HomeTurn, LeaderView};
use crate::agent::checksum;
use crate::memory::Memory;
use crate::message::{LeaseTag, ToNode, Versioned};

impl Home {
    /// Explains the state of a key.
    pub fn explain(&self, key: &str, memory: &Memory, leader: LeaderView) -> HomeView {
        let now_us = leader.now_us;
        let in_redis = !memory.is_authoritative(key);
        let entry = self.directory.view(key);
        let entry = entry.as_deref();
        // If only Redis has the value, all that the home knows of it is the version that the copies have.
        let copied = if in_redis { entry.and_then(|entry| entry.copied) } else { None };
        let copied_version = copied.map(|copied| copied.version);
        let mut stored = memory.stored(key);
        if copied_version.is_some_and(|version| version != stored.version) {
            // The value in Redis was replaced.
            stored = Versioned::new(stored.version, None);
        }
        let exists = stored.value.is_some();
        let cell = if exists { memory.cell(key) } else { None };
        let owner = memory.owner(key);

        let mut sharers = Vec::new();
        if let Some(entry) = entry {
            for (node, copy) in &entry.sharers {
                if self.leases.may_serve(*node, copy.lease, now_us) {
                    sharers.push(node.to_string());
                }
            }
        }
        let transaction = entry.and_then(|entry| entry.transaction.as_deref());
        let waiting = entry.map_or(0, |entry| entry.waiting.len());
        let fill_lease = entry.and_then(|entry| entry.fill_lease.as_ref());
        let filling = fill_lease.map_or(0, |lease| lease.requests());
        // 0 means that the key never expires, so one that is overdue reports 1.
        let left_ms = leader.clocks.including_uncounted_outage().left_ms(stored.expires_ms);
        let expires_in_ms = left_ms.map_or(0, |left_ms| left_ms.max(1));

        HomeView {
            version: if exists { Some(stored.version) } else { copied_version },
            bytes: cell.as_ref().map_or(0, |cell| cell.value_bytes()) as u64,
            in_redis,
            writer: cell.map(|cell| cell.writer.to_string()).unwrap_or_default(),
            owner: owner.map(|owner| owner.node.to_string()).unwrap_or_default(),
            owner_present: owner.is_some_and(|owner| self.leases.is_present(owner, now_us)),
            sharers,
            busy: transaction.map(Transaction::explain).unwrap_or_default(),
            waiting: u32::try_from(waiting).unwrap_or(u32::MAX),
            expires_in_ms,
            filling: u32::try_from(filling).unwrap_or(u32::MAX),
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
            // Only Redis has the value, so the auditor compares with what the copies were given.
            None if !turn.memory.is_authoritative(key) => {
                let Some(copied) = self.directory.view(key).and_then(|entry| entry.copied) else { return };
                (copied.version, copied.known_checksum())
            }
            None => {
                let stored = turn.memory.stored(key);
                // The home does not have a blob's bytes. The body file has a checksum for them.
                let is_blob = turn.memory.blob(key).is_some();
                let checksum = if is_blob { None } else { Some(checksum(&stored)) };
                (stored.version, checksum)
            }
        };
        turn.send(from, ToNode::Audited { request, tag, newest, checksum });
    }
}

impl Transaction {
    /// Describes the wait in words.
    fn explain(&self) -> String {
        let what = match &self.request.kind {
            RequestKind::Read => "a read",
            RequestKind::Write { .. } => "a write",
            RequestKind::WriteBack { .. } => "a write-back",
            RequestKind::FillLease { .. } => "a request to fill it",
            RequestKind::Expire { .. } => "an expiry or an eviction",
            RequestKind::Hold(_) => "a batch of writes",
            RequestKind::Refresh => "a comparison with Redis",
            RequestKind::Import => "a copy out of Redis",
            RequestKind::Recall => "a lack of room",
        };
        let node = self.request.node;
        let is_hold = matches!(self.request.kind, RequestKind::Hold(_));
        match &self.phase {
            Phase::Owner(owner) => format!("{what} of {node} waits for the value that {} has", owner.node),
            Phase::Holder(holder, _) => format!("{what} of {node} waits for {holder} to share its line"),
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

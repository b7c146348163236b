//! Asks the other replicas for copies of damaged bodies, one replica after the other, and answers their requests.
//!
//! A replica whose state lacks the body does not answer. It is either behind, and will have the body, or ahead, and then
//! the asking replica is about to remove the body too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId};
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record::{SLAB_FIRST, body_key};

use crate::bodies::repairs::needs_body;
use crate::bodies::{Bodies, FetchFor};
use crate::group::Group;
use crate::message::{BodyCopy, GroupMessage};
use crate::step::Step;

/// Unanswered requests for copies. Bodies that a reader waits for may add as many again.
const ASKED_MAX: usize = 4;
/// The wait for an answer doubles with each round over the replicas, this many times, so that requests do not pile up
/// on a slow link.
const DOUBLINGS_MAX: usize = 3;
/// A copy is overdue after this many rounds.
const ROUNDS_UNTIL_OVERDUE: usize = 2;

/// The search for a copy of one body.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    attempts: usize,
    /// The position of the replica that was asked first.
    first_peer: usize,
    /// The nodes that have answered that their copy is damaged too.
    damaged_on: BTreeSet<NodeId>,
    pub(super) is_overdue: bool,
}

/// The requests that are under way.
#[derive(Debug, Default)]
pub(super) struct Asking {
    /// When the request for each body counts as lost.
    until_us: BTreeMap<Index, u64>,
    /// The bodies take turns from this id on, so that those without a copy hold up no others.
    next_id: Index,
    /// The node that sent the last copy. It is asked first, so that a dead node does not delay every body.
    source: Option<NodeId>,
}

impl Asking {
    pub(super) fn end(&mut self, id: Index) {
        self.until_us.remove(&id);
    }
}

impl Bodies {
    pub(super) fn ask_for_copies(&mut self, group: &Group, step: &mut Step) {
        let repairs = &mut self.repairs;
        repairs.asking.until_us.retain(|_, until_us| step.now.mono_us < *until_us);
        let awaited: Vec<Index> = repairs.stalled.iter().flat_map(|read| &read.missing).copied().collect();
        for id in awaited {
            if self.repairs.asking.until_us.len() < 2 * ASKED_MAX {
                self.ask_for_copy(group, step, id);
            }
        }

        let repairs = &self.repairs;
        let unwritten_bytes: usize = repairs.unwritten.values().flatten().map(Bytes::len).sum();
        if unwritten_bytes >= group.setup.timing.checkpoint_bytes {
            return;
        }
        let Asking { until_us, next_id, .. } = &repairs.asking;
        let in_turn = repairs.wanted.range(*next_id..).chain(repairs.wanted.range(..*next_id)).map(|(id, _)| *id);
        let room = ASKED_MAX.saturating_sub(until_us.len());
        let next: Vec<Index> = in_turn.filter(|id| !until_us.contains_key(id)).take(room).collect();
        for id in next {
            self.repairs.asking.next_id = id + 1;
            self.ask_for_copy(group, step, id);
        }
    }

    fn ask_for_copy(&mut self, group: &Group, step: &mut Step, id: Index) {
        if !self.repairs.wanted.contains_key(&id) || self.repairs.asking.until_us.contains_key(&id) {
            return;
        }
        if !needs_body(group, id) {
            return self.repairs.resolve(id, None);
        }
        if let Some(copy) = self.body_in_memory(group, id) {
            return self.repairs.resolve(id, Some(copy));
        }
        let peers = group.peers_with_copies();
        let repairs = &mut self.repairs;
        let Some(wanted) = repairs.wanted.get_mut(&id) else { return };
        if wanted.attempts == 0 {
            wanted.first_peer = peers.iter().position(|peer| Some(*peer) == repairs.asking.source).unwrap_or(0);
        }
        if !peers.is_empty() {
            step.send(peers[(wanted.first_peer + wanted.attempts) % peers.len()], GroupMessage::BodyWanted(id));
        }
        let rounds = wanted.attempts / peers.len().max(1);
        wanted.attempts += 1;
        wanted.is_overdue = peers.is_empty() || rounds >= ROUNDS_UNTIL_OVERDUE;
        let wait_us = group.setup.timing.resend_us << rounds.min(DOUBLINGS_MAX);
        repairs.asking.until_us.insert(id, step.now.mono_us + wait_us);
    }

    /// Whether this leader knows that a body is damaged on a majority, and on every replica that it hears.
    pub(super) fn is_damaged_everywhere(&self, group: &Group, id: Index) -> bool {
        let Some(Wanted { damaged_on, .. }) = self.repairs.wanted.get(&id) else { return false };
        let raft = &group.raft;
        let is_majority = 2 * (damaged_on.len() + 1) > raft.membership().voters.len();
        // A follower that waits for a snapshot would get the body from this replica.
        let mut sources = raft.followers().into_iter().filter(|it| it.active && it.matched >= raft.base().index);
        group.leads() && is_majority && sources.all(|follower| damaged_on.contains(&follower.replica.node))
    }

    pub(crate) fn send_copy(&mut self, group: &mut Group, step: &mut Step, to: NodeId, id: Index) {
        if id >= SLAB_FIRST || group.is_restoring || !needs_body(group, id) {
            return;
        }
        match self.body_in_memory(group, id) {
            None => self.fetch(group, step, vec![body_key(id)], FetchFor::Copy { to, id }),
            stored => step.send(to, GroupMessage::BodyCopy(BodyCopy { id, stored })),
        }
    }

    pub(crate) fn receive_copy(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        from: NodeId,
        BodyCopy { id, stored }: BodyCopy,
    ) {
        let repairs = &mut self.repairs;
        let Some(wanted) = repairs.wanted.get_mut(&id) else { return };
        if stored.is_some() || bugs::has(Bug::LossNotReported) {
            mark(Rare::BodyCopied);
            repairs.asking.source = Some(from);
            repairs.resolve(id, stored.filter(|_| !bugs::has(Bug::CopyNotWritten)));
        } else if wanted.damaged_on.insert(from) {
            // Only news lets the next request leave early, or damaged replicas would ask each other without a pause.
            repairs.asking.end(id);
        }
        self.continue_repairs(group, step);
    }
}

//! A key that a node owns: the home asks the owner for the newest value, and ends the ownership through the log.

use std::collections::BTreeMap;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::LineState;
use trine_protocol::{Error, ErrorCode};

use super::directory::{BusRequest, EndingOwnership, Phase, RequestKind, Sharer, Transaction};
use super::redis::CopiedValue;
use super::{Home, HomeTurn};
use crate::memory::{Command, Memory, Owner, WriteBack};
use crate::message::{LeaseTag, Snooped, ToNode, Versioned};
use crate::mutation::MutationKind;

/// A node's answer to a snoop.
#[derive(Debug)]
pub(super) struct SnoopAnswer {
    pub(super) from: NodeId,
    /// The copy that the node may keep, if it answered under a lease of this home.
    pub(super) copy: Option<Sharer>,
    pub(super) snooped: Snooped,
}

impl Home {
    /// Whether the node owns the key since that epoch.
    pub(super) fn is_owner(&self, node: NodeId, epoch: Index, owner: &Owner) -> bool {
        owner.node == node && owner.epoch == epoch && self.leases.has_registered(node, owner.incarnation)
    }

    /// Begins a transaction with a snoop to the owner, if that can be asked.
    pub(super) fn snoop_owner(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest, owner: Owner) {
        if !self.leases.is_present(&owner, turn.now_us()) {
            return self.owner_away(turn, key, request, owner);
        }
        let id = self.begin(turn, key, request, Phase::Owner(owner));
        self.send_owner_snoop(turn, key, id, &owner);
    }

    /// Asks the owner for the line: to share it if the request reads, to drop it otherwise.
    pub(super) fn send_owner_snoop(&self, turn: &mut HomeTurn<'_>, key: &str, transaction: u64, owner: &Owner) {
        let current = self.directory.get(key).and_then(|entry| entry.transaction.as_ref());
        let reads = current
            .is_some_and(|current| matches!(current.request.kind, RequestKind::Read | RequestKind::FillLease { .. }));
        let key = key.to_owned();
        let mark = Some(owner.mark());
        let snoop = if reads {
            ToNode::SnoopRd { transaction, key, owner: mark }
        } else {
            ToNode::SnoopInv { transaction, key, owner: mark }
        };
        turn.send(owner.node, snoop);
    }

    /// The owner's lease has expired. A write that does not depend on its value replaces it; everything else is
    /// refused.
    pub(super) fn owner_away(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest, owner: Owner) {
        if let RequestKind::Hold(_) = request.kind {
            return self.hold(turn, key, request);
        }
        if let RequestKind::Write { mutation, .. } = &request.kind
            && !mutation.depends_on_value()
        {
            let stored = turn.memory.stored(key);
            match mutation.apply_to(key, &stored) {
                Ok(new) => {
                    let ending = EndingOwnership { owner, copy: None };
                    self.invalidate_and_own(turn, key, request, new, Some(ending));
                }
                Err(error) => self.refuse(turn, key, &request, error),
            }
            return;
        }
        if bugs::has(Bug::OldValueWhileOwnerIsAway) && matches!(request.kind, RequestKind::Read) {
            return self.answer_read(turn, key, &request);
        }
        mark(Rare::OwnerAway);
        let what = format!(
            "{} has the newest value of key '{key}' and is away; an unconditional write replaces it, everything else waits for its return",
            owner.node
        );
        let error = Error::new(ErrorCode::OwnerAway, what).with_hint(owner.node.as_str()).retry_after(1_000);
        self.refuse(turn, key, &request, error);
    }

    /// A node has answered a snoop of that transaction.
    pub(super) fn snoop_answered(&mut self, turn: &mut HomeTurn<'_>, key: &str, transaction: u64, answer: SnoopAnswer) {
        let Some(current) = self.directory.get_mut(key).and_then(|entry| entry.transaction.as_mut()) else { return };
        if current.id != transaction {
            return;
        }
        match &mut current.phase {
            Phase::Commit { copies, .. } => {
                if answer.snooped == Snooped::Gone {
                    copies.remove(&answer.from);
                }
                self.finish(turn, key);
            }
            Phase::Owner(owner) if owner.node == answer.from => {
                let owner = *owner;
                // Another incarnation of the owner does not have its disk, and cannot tell what it wrote.
                if self.leases.has_registered(owner.node, owner.incarnation) || bugs::has(Bug::OwnerByName) {
                    let dirty = match answer.snooped {
                        Snooped::Dirty(value) if value.version.epoch == owner.epoch => Some(value),
                        Snooped::Clean => None,
                        // These answers say nothing about this ownership. The snoop is repeated.
                        Snooped::Dirty(_) | Snooped::Gone => return,
                    };
                    self.owner_answered(turn, key, EndingOwnership { owner, copy: answer.copy }, dirty);
                }
            }
            Phase::Holder(holder, _) if *holder == answer.from => self.holder_yielded(key),
            Phase::Owner(_) | Phase::Holder(..) | Phase::Refusal(_) | Phase::Redis { .. } | Phase::Held => {}
        }
        self.advance(turn, key);
    }

    /// The owner has handed over its value, or has none that main memory lacks.
    fn owner_answered(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        ending: EndingOwnership,
        dirty: Option<Versioned>,
    ) {
        let Some(entry) = self.directory.get_mut(key) else { return };
        let Some(transaction) = entry.transaction.as_mut() else { return };
        if let RequestKind::Write { mutation, .. } = &transaction.request.kind {
            let new = match &dirty {
                Some(newest) => mutation.apply_to(key, newest),
                None => mutation.apply_to(key, &turn.memory.stored(key)),
            };
            // A write that is not allowed is refused later, when the value that forbids it is in main memory. A new time
            // to live waits for that too.
            if let Ok(new) = new
                && !matches!(mutation.kind, MutationKind::SetTtl(_))
                && mutation.fill == 0
            {
                let request = entry.transaction.take().expect("checked above").request;
                return self.invalidate_and_own(turn, key, request, new, Some(ending));
            }
        }
        // A batch or an eviction would invalidate the copy at once.
        let keeps_no_copy = matches!(transaction.request.kind, RequestKind::Hold(_) | RequestKind::Recall);
        let copy = if keeps_no_copy { None } else { ending.copy };
        transaction.phase = Phase::commit(Some(EndingOwnership { copy, ..ending }), BTreeMap::new());
        let id = transaction.id;
        // `true`: the write-back also ends the ownership.
        self.propose_write_back(turn, key, id, &ending.owner, dirty, true);
    }

    /// Proposes the owner's value, and with `end` the end of its ownership.
    pub(super) fn propose_write_back(
        &self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        transaction: u64,
        owner: &Owner,
        dirty: Option<Versioned>,
        end: bool,
    ) {
        let Owner { node, incarnation, epoch, .. } = *owner;
        let write_back = WriteBack { key: key.to_owned(), node, incarnation, epoch, dirty, end };
        turn.propose(key, transaction, Command::WriteBack(write_back));
    }

    /// Main memory has the owner's value, and the ownership is over if the command said so.
    pub(super) fn written_back(&mut self, turn: &mut HomeTurn<'_>, key: &str) {
        let Some(entry) = self.directory.get_mut(key) else { return };
        let Some(transaction) = entry.transaction.take() else { return };
        let Transaction { request, phase: Phase::Commit { ending: Some(ending), .. }, .. } = *transaction else {
            return;
        };
        let epoch = ending.owner.epoch;
        // The owner has only saved its value, and stays the owner.
        if let RequestKind::WriteBack { end: false, .. } = request.kind {
            let written_back = ToNode::WrittenBack {
                key: key.to_owned(),
                epoch,
                version: turn.memory.stored(key).version,
                ended: false,
                state: LineState::I,
                tag: request.tag,
            };
            return turn.send(request.node, written_back);
        }
        let reader_waits = matches!(request.kind, RequestKind::Read);
        let (state, lease) = self.leave_copy(turn, key, &ending, reader_waits);
        let version = turn.memory.stored(key).version;
        let tag = LeaseTag { term: self.term, number: lease };
        let written_back = ToNode::WrittenBack { key: key.to_owned(), epoch, version, ended: true, state, tag };
        turn.send(ending.owner.node, written_back);
        match &request.kind {
            RequestKind::Read if turn.leader.may_act() => self.answer_read(turn, key, &request),
            // These start again, on a key that has no owner any more.
            RequestKind::Write { .. } | RequestKind::FillLease { .. } | RequestKind::Hold(_) => {
                if let Some(entry) = self.directory.get_mut(key) {
                    entry.waiting.push_front(request);
                }
            }
            _ => {}
        }
    }

    /// Leaves the former owner a clean copy, if it may serve one. Returns the copy's state, and the lease that it
    /// depends on.
    fn leave_copy(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        ending: &EndingOwnership,
        reader_waits: bool,
    ) -> (LineState, u64) {
        let node = ending.owner.node;
        let stored = turn.memory.stored(key);
        let Some(copy) = ending.copy else { return (LineState::I, 0) };
        let may_serve = turn.leader.may_act() && self.leases.may_serve(node, copy.lease, turn.now_us());
        if stored.value.is_none() || !may_serve {
            return (LineState::I, 0);
        }
        let mut state = self.share(turn, key, node, copy);
        if let Some(entry) = self.directory.get_mut(key) {
            entry.copied = Some(CopiedValue::sent(turn.memory, key, &stored));
            if reader_waits && state == LineState::E {
                // The reader gets a copy in this same step.
                entry.exclusive = None;
                state = LineState::S;
            }
        }
        (state, copy.lease)
    }

    /// A write has replaced the ownership that its transaction was to end: the former owner keeps nothing.
    pub(super) fn tell_former_owner(&self, turn: &mut HomeTurn<'_>, key: &str) {
        let transaction = self.directory.get(key).and_then(|entry| entry.transaction.as_deref());
        if let Some(Transaction { phase: Phase::Commit { ending: Some(ending), .. }, .. }) = transaction {
            turn.send(ending.owner.node, self.ownership_ended(turn.memory, key, ending.owner.epoch));
        }
    }

    /// Tells a node that its ownership is over and that it keeps no copy.
    pub(super) fn ownership_ended(&self, memory: &Memory, key: &str, epoch: Index) -> ToNode {
        let version = match memory.cell(key) {
            Some(cell) => cell.stored.version,
            None => memory.stored(key).version,
        };
        let tag = LeaseTag { term: self.term, number: 0 };
        ToNode::WrittenBack { key: key.to_owned(), epoch, version, ended: true, state: LineState::I, tag }
    }
}

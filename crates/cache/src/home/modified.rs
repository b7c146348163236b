//! Lines in M whose value a majority has.
//!
//! A write-through can ask to keep its line. Once its entry is applied and all other copies are gone, the home grants
//! the line in M. The log names no owner, so the node's next write needs an entry again. In return, the node never has
//! a value that main memory lacks, and if it dies, its line is counted out with its lease like any other copy.
//!
//! # Invariants
//! - No other node gets a copy while the line may be served in M. A read waits until the holder has turned it into S,
//!   or until the holder's lease has expired.

use trine_primitives::ids::NodeId;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::LineState;

use super::directory::{BusRequest, DirectoryEntry, Phase, RequestKind, Sharer};
use super::redis::CopiedValue;
use super::{Home, HomeTurn};
use crate::message::ToNode;

impl Home {
    /// Answers a write that was just done, in the entry at `epoch`, with its line in M. Returns false, and sends
    /// nothing, if the write does not ask for the line or its node may not have one.
    pub(super) fn grant_line(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: &BusRequest, epoch: u64) -> bool {
        let RequestKind::Write { write, mutation, .. } = &request.kind else { return false };
        let Some(value) = mutation.line_after(epoch) else { return false };
        let BusRequest { node, number, tag, .. } = *request;
        if !turn.leader.may_act() || !self.holds_lease(node, tag, turn.now_us()) {
            return false;
        }
        if self.share(turn, key, node, Sharer { lease: tag.number, request: number }) != LineState::E {
            return false;
        }
        let entry = self.directory.entry(key);
        entry.modified = Some(node);
        entry.copied = Some(CopiedValue::of(&value));
        // The value has left for Redis while the copies were dropped, and another program may have replaced it there.
        if !turn.memory.is_authoritative(key) {
            self.queue_refresh(key);
        }
        self.leases.note_line(node, *write, epoch);
        turn.send(node, ToNode::Modified { write: *write, key: key.to_owned(), tag, epoch });
        true
    }

    /// Answers a duplicate of the write that was granted the line, if the node may still have that line in M. A slow
    /// commit makes such duplicates, and asking the log about them would invalidate the line. Returns whether it has.
    pub(super) fn repeat_grant(&self, turn: &mut HomeTurn<'_>, key: &str, request: &BusRequest) -> bool {
        let BusRequest { node, tag, kind: RequestKind::Write { write, .. }, .. } = *request else { return false };
        let Some((granted, epoch)) = self.leases.get(node).and_then(|lease| lease.last_line) else { return false };
        let has_line = |entry: &DirectoryEntry| {
            entry.modified == Some(node) && entry.sharers.get(&node).is_some_and(|copy| copy.lease == tag.number)
        };
        if granted != write || !self.directory.get(key).is_some_and(has_line) {
            return false;
        }
        turn.send(node, ToNode::Modified { write, key: key.to_owned(), tag, epoch });
        true
    }

    /// The node that may serve the key's line in M, unless that is the reader itself.
    pub(super) fn holder_other_than(&self, reader: NodeId, key: &str, now_us: u64) -> Option<(NodeId, Sharer)> {
        let entry = self.directory.get(key)?;
        let holder = entry.modified.filter(|holder| *holder != reader)?;
        let copy = *entry.sharers.get(&holder)?;
        self.leases.may_serve(holder, copy.lease, now_us).then_some((holder, copy))
    }

    /// Begins a transaction in which a read waits until the holder has turned its line into S.
    pub(super) fn snoop_holder(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        request: BusRequest,
        (holder, copy): (NodeId, Sharer),
    ) {
        mark(Rare::KeptLineSnooped);
        let transaction = self.begin(turn, key, request, Phase::Holder(holder, copy));
        turn.send(holder, ToNode::SnoopRd { transaction, key: key.to_owned(), owner: None });
    }

    /// The holder serves the line in M no longer, so the read that has waited for that is next.
    pub(super) fn holder_yielded(&mut self, key: &str) {
        let Some(entry) = self.directory.get_mut(key) else { return };
        entry.modified = None;
        entry.exclusive = None;
        if let Some(request) = entry.abort() {
            entry.waiting.push_front(request);
        }
    }
}

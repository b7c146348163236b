//! Reads: the answer to a `BusRd`, and who has a copy from then on.

use trine_base::ids::NodeId;
use trine_base::marks::{Rare, mark};
use trine_protocol::cache::LineState;

use super::directory::{BusRequest, Sharer};
use super::redis::CopiedValue;
use super::{Home, HomeTurn};
use crate::message::{ToNode, fingerprint};

impl Home {
    /// Sends the value of a key that has no owner.
    pub(super) fn answer_read(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: &BusRequest) {
        // The value is read before the clock: `turn.leader` is of this very step.
        let mut value = self.newest(turn.memory, key);
        // The value in Redis may have been replaced since that node wrote.
        let cell = turn.memory.cell(key).filter(|cell| !cell.flushed || cell.stored.version == value.version);
        let writer = cell.map(|cell| cell.writer);
        if !self.holds_lease(request.node, request.tag, turn.now_us()) {
            return turn.send(request.node, ToNode::Lapsed { tag: request.tag });
        }
        turn.note_use(fingerprint(key), value.value.is_some());
        let copy = Sharer { lease: request.tag.number, request: request.number };
        let state = self.share(turn, key, request.node, copy);
        if let Some(entry) = self.directory.get_mut(key) {
            let new = CopiedValue::sent(turn.memory, key, &value);
            match entry.copied.filter(|copied| value.value.is_none() && copied.checksum == new.checksum) {
                Some(copied) => value.version = copied.version,
                None => entry.copied = Some(new),
            }
        }
        let left_ms = turn.leader.clocks.with_outage().left_ms(value.expires_ms);
        let BusRequest { node, number, tag, .. } = *request;
        turn.send(node, ToNode::Filled { request: number, key: key.to_owned(), tag, state, value, writer, left_ms });
    }

    /// Notes a copy, and returns the state in which the node may keep it. A node that was told that it has the only
    /// copy learns that it does not; the notice is not awaited, because E gives no right to write.
    pub(super) fn share(&mut self, turn: &mut HomeTurn<'_>, key: &str, node: NodeId, copy: Sharer) -> LineState {
        let has_sharers = self.directory.view(key).is_some_and(|entry| !entry.sharers.is_empty());
        if !has_sharers && !self.has_room_for(turn, key) {
            mark(Rare::DirectoryFull);
            return LineState::I;
        }
        let now_us = turn.now_us();
        let entry = self.directory.entry(key);
        let shared = entry
            .sharers
            .iter()
            .any(|(other, copy)| *other != node && self.leases.may_serve(*other, copy.lease, now_us));
        // A later request may have been answered under the same lease already: the highest number counts.
        let earlier = entry.sharers.get(&node).filter(|earlier| earlier.lease == copy.lease);
        let request = earlier.map_or(copy.request, |earlier| earlier.request.max(copy.request));
        entry.sharers.insert(node, Sharer { request, ..copy });
        if !shared {
            entry.exclusive = Some(node);
            return LineState::E;
        }
        if let Some(exclusive) = entry.exclusive.take().filter(|exclusive| *exclusive != node) {
            turn.send(exclusive, ToNode::SnoopRd { transaction: 0, key: key.to_owned(), owner: None });
        }
        LineState::S
    }
}

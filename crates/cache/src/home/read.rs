//! Reads: the answer to a `BusRd`, and who has a copy from then on.

use trine_primitives::ids::NodeId;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::LineState;

use super::directory::{BusRequest, Sharer};
use super::redis::CopiedValue;
use super::{Home, HomeTurn};
use crate::message::{ToNode, fingerprint};
use crate::uses::Use;

impl Home {
    /// Sends the value of a key that has no owner.
    pub(super) fn answer_read(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: &BusRequest) {
        // The value is read before the clock: `turn.leader` is of this very step.
        let mut value = self.newest(turn.memory, key);
        // The value in Redis may have been replaced since that node wrote.
        let writer = match turn.memory.cell(key) {
            Some(cell) if !cell.flushed || cell.stored.version == value.version => Some(cell.writer),
            _ => None,
        };
        if !self.holds_lease(request.node, request.tag, turn.now_us()) {
            return turn.send(request.node, ToNode::Lapsed { tag: request.tag });
        }
        turn.note_use(fingerprint(key), if value.value.is_some() { Use::Hit } else { Use::Miss });
        let copy = Sharer { lease: request.tag.number, request: request.number };
        let state = self.share(turn, key, request.node, copy);
        if let Some(entry) = self.directory.get_mut(key) {
            let sent = CopiedValue::sent(turn.memory, key, &value);
            match entry.copied {
                // The version of an absence grows with the log. All its copies get the version that the first one got.
                Some(copied) if value.value.is_none() && copied.checksum == sent.checksum => {
                    value.version = copied.version;
                }
                _ => entry.copied = Some(sent),
            }
        }
        let left_ms = turn.leader.clocks.including_uncounted_outage().left_ms(value.expires_ms);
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
        let mut others = entry.sharers.iter().filter(|(other, _)| **other != node);
        let is_shared = others.any(|(other, copy)| self.leases.may_serve(*other, copy.lease, now_us));
        // A later request may have been answered under the same lease already: the highest number counts.
        let request = match entry.sharers.get(&node) {
            Some(previous) if previous.lease == copy.lease => previous.request.max(copy.request),
            _ => copy.request,
        };
        entry.sharers.insert(node, Sharer { request, ..copy });
        if !is_shared {
            entry.exclusive = Some(node);
            return LineState::E;
        }
        if let Some(exclusive) = entry.exclusive.take()
            && exclusive != node
        {
            turn.send(exclusive, ToNode::SnoopRd { transaction: 0, key: key.to_owned(), owner: None });
        }
        LineState::S
    }
}

//! The messages for one peer that its connection cannot take yet. Raft's control messages go first.
//!
//! Votes, heartbeats and acknowledgements are small, and a leader is replaced if they are late. So they overtake entries,
//! snapshots, forwarded requests and the cache's messages. But none overtakes a Raft message of its own group: a follower
//! would take the heartbeat for a sign that the entries before it are lost. Those entries tell it of its leader anyway.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use trine_primitives::ids::GroupId;
use trine_raft::Body;
use trine_replica::message::GroupMessage;

use super::QUEUE_MESSAGES_MAX;

pub(super) type Queued = (GroupId, Arc<GroupMessage>);

#[derive(Debug, Default)]
pub(super) struct Lanes {
    control: Vec<Queued>,
    bulk: VecDeque<Queued>,
    /// How many Raft messages each group has in the bulk lane. A group without any is left out.
    raft_in_bulk: BTreeMap<GroupId, usize>,
}

fn is_raft(message: &GroupMessage) -> bool {
    matches!(message, GroupMessage::Raft(_))
}

fn is_control(message: &GroupMessage) -> bool {
    let GroupMessage::Raft(message) = message else { return false };
    match &message.body {
        Body::Append { entries, .. } => entries.is_empty(),
        Body::Piece { .. } => false,
        _ => true,
    }
}

impl Lanes {
    pub(super) fn is_empty(&self) -> bool {
        self.control.is_empty() && self.bulk.is_empty()
    }

    /// Adds a message to its lane. Returns false if that is full, and the message is dropped.
    pub(super) fn push(&mut self, queued: Queued) -> bool {
        let (group, message) = &queued;
        let goes_first = is_control(message) && !self.raft_in_bulk.contains_key(group);
        let lane_length = if goes_first { self.control.len() } else { self.bulk.len() };
        if lane_length >= QUEUE_MESSAGES_MAX {
            return false;
        }
        if goes_first {
            self.control.push(queued);
            return true;
        }
        if is_raft(message) {
            *self.raft_in_bulk.entry(*group).or_default() += 1;
        }
        self.bulk.push_back(queued);
        true
    }

    pub(super) fn take_control(&mut self) -> Vec<Queued> {
        std::mem::take(&mut self.control)
    }

    /// Some of the first messages of the bulk lane. Empty only if it has none.
    pub(super) fn next_bulk(&self) -> &[Queued] {
        self.bulk.as_slices().0
    }

    /// Removes so many of the first messages of the bulk lane.
    pub(super) fn bulk_sent(&mut self, count: usize) {
        for (group, _) in self.bulk.drain(..count).filter(|(_, message)| is_raft(message)) {
            let left = self.raft_in_bulk.get_mut(&group).expect("it was counted");
            *left -= 1;
            if *left == 0 {
                self.raft_in_bulk.remove(&group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use trine_raft::Message;

    use super::*;

    fn raft(group: u32, body: Body) -> Queued {
        (GroupId(group), Arc::new(GroupMessage::Raft(Message::new(1, body))))
    }

    fn ack(group: u32) -> Queued {
        raft(group, Body::Appended { index: 1, round: 1 })
    }

    #[test]
    fn a_control_message_overtakes_everything_but_raft_messages_of_its_group() {
        let piece = raft(0, Body::Piece { number: 1, offset: 0, data: "state".into(), end: None });
        let other = (GroupId(1), Arc::new(GroupMessage::Probe(7)));
        let mut lanes = Lanes::default();
        for queued in [piece.clone(), other.clone(), ack(0), ack(1)] {
            assert!(lanes.push(queued));
        }
        assert_eq!((lanes.take_control(), lanes.next_bulk()), (vec![ack(1)], &[piece, other, ack(0)][..]));
        lanes.bulk_sent(3);
        assert!(lanes.is_empty() && lanes.push(ack(0)));
        assert_eq!(lanes.take_control(), [ack(0)]);
    }

    #[test]
    fn a_full_bulk_lane_drops_no_control_message() {
        let mut lanes = Lanes::default();
        let other = (GroupId(1), Arc::new(GroupMessage::Probe(7)));
        assert_eq!((0..2 * QUEUE_MESSAGES_MAX).filter(|_| lanes.push(other.clone())).count(), QUEUE_MESSAGES_MAX);
        assert!(lanes.push(ack(1)));
    }
}

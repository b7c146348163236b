//! Packs messages into frames and unpacks them.
//!
//! The body of a peer frame is a [`PeerBatch`]. It is built message by message, so that the length of each is known
//! before it is added: `[[message, message, ...]]`. The header of the inner array has a fixed length, and its count is
//! filled in last.
//!
//! # Invariants
//! - A body beyond [`BATCH_BYTES_MAX`] has one message. So if a frame exceeds the protocol's limit, only that one is lost.
//! - Decoding applies the depth limit of every body of the protocol.

use std::sync::Arc;

use trine_primitives::ids::GroupId;
use trine_protocol::Error;
use trine_raft as raft;
use trine_replica::message::{GroupMessage, PeerBatch};

/// Bytes from which a body takes no further message: as much as one append, so that a heartbeat never waits behind
/// several.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// MessagePack's header of an array with one element, the list of messages.
const ARRAY_OF_ONE: u8 = 0x91;
/// MessagePack's header of an array with a count of four bytes.
const ARRAY_32: u8 = 0xdd;
const HEADER_BYTES: usize = 6;
/// More than an entry usually takes in a message beside its data.
const AROUND_ENTRY_BYTES: usize = 128;

/// Appends a body with as many of the first messages as belong into one frame, at least one. Returns their number.
pub fn put_body(buffer: &mut Vec<u8>, messages: &[(GroupId, Arc<GroupMessage>)]) -> usize {
    let start = buffer.len();
    buffer.extend([ARRAY_OF_ONE, ARRAY_32, 0, 0, 0, 0]);
    let mut count = 0u32;
    for (group, message) in messages {
        let before = buffer.len();
        if let GroupMessage::Raft(raft::Message { body: raft::Body::Append { entries, .. }, .. }) = &**message {
            // Reserved at once, or the buffer would be reallocated again and again for large entries.
            buffer.reserve(entries.iter().map(|entry| entry.data.len() + AROUND_ENTRY_BYTES).sum());
        }
        PeerBatch::encode_item(*group, message, buffer);
        if count > 0 && buffer.len() - start > BATCH_BYTES_MAX {
            buffer.truncate(before);
            break;
        }
        count += 1;
        // The next message is likely to be as long, and would be encoded in vain.
        if (buffer.len() - start) + (buffer.len() - before) > BATCH_BYTES_MAX {
            break;
        }
    }
    buffer[start + HEADER_BYTES - 4..start + HEADER_BYTES].copy_from_slice(&count.to_be_bytes());
    count as usize
}

/// Decodes a body.
///
/// # Errors
/// `MalformedBody`.
pub fn decode(body: &[u8]) -> Result<PeerBatch, Error> {
    PeerBatch::decode(body)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use trine_cache::{BusMessage, LeaseTag, ToHome, Versioned};
    use trine_primitives::ids::NodeId;
    use trine_protocol::cache::{Put, Version};
    use trine_protocol::{ErrorCode, codec};
    use trine_replica::message::Forward;

    use super::*;

    fn vote(term: u64) -> Arc<GroupMessage> {
        let body = raft::Body::Vote { last_index: 3, last_term: 2, transfer: false };
        Arc::new(GroupMessage::Raft(raft::Message::new(term, body)))
    }

    fn append(bytes: usize) -> Arc<GroupMessage> {
        let entry =
            raft::Entry { index: 1, term: 1, log_ms: 1, elapsed_ms: 1, data: vec![7; bytes].into(), membership: None };
        let entries = vec![entry];
        let body = raft::Body::Append {
            prev_index: 0,
            prev_term: 0,
            entries,
            commit: 0,
            round: 1,
            log_time_ms: 0,
            outages_counted: false,
        };
        Arc::new(GroupMessage::Raft(raft::Message::new(1, body)))
    }

    fn bus() -> Arc<GroupMessage> {
        let dirty = Some(Versioned::new(Version { epoch: 4, count: 1 }, None));
        let tag = LeaseTag { term: 1, number: 2 };
        let message = ToHome::WriteBack { request: 1, key: "k".into(), epoch: 4, dirty, end: true, tag };
        Arc::new(GroupMessage::Bus(BusMessage::ToHome(message)))
    }

    fn forward() -> Arc<GroupMessage> {
        let request = Put { key: "k".into(), value: "v".into(), ..Put::default() }.into();
        Arc::new(GroupMessage::Forward(Box::new(Forward {
            payer: Default::default(),
            id: 1,
            session: 2,
            sequence: 3,
            acked_below: 1,
            opens: 0,
            request,
            at: trine_replica::message::Position::default(),
        })))
    }

    fn read(frames: &[(Bytes, u32)]) -> Vec<(GroupId, GroupMessage)> {
        let batches: Vec<PeerBatch> = frames.iter().map(|(body, _)| decode(body).unwrap()).collect();
        for (batch, (body, count)) in batches.iter().zip(frames) {
            assert_eq!(batch.messages.len(), *count as usize);
            assert!(body.len() <= BATCH_BYTES_MAX || *count == 1);
        }
        batches.into_iter().flat_map(|batch| batch.messages).collect()
    }

    fn write(mut messages: &[(GroupId, Arc<GroupMessage>)]) -> Vec<(Bytes, u32)> {
        let mut frames = Vec::new();
        while !messages.is_empty() {
            let mut buffer = b"an earlier frame".to_vec();
            let start = buffer.len();
            let count = put_body(&mut buffer, messages);
            frames.push((Bytes::from(buffer.split_off(start)), count as u32));
            messages = &messages[count..];
        }
        frames
    }

    #[test]
    fn small_messages_share_a_frame_and_come_back_in_order() {
        let messages: Vec<_> =
            [vote(1), bus(), forward(), vote(2)].into_iter().zip(0..).map(|(m, g)| (GroupId(g), m)).collect();
        let frames = write(&messages);
        assert_eq!(frames.len(), 1);
        let expected: Vec<_> = messages.iter().map(|(group, message)| (*group, (**message).clone())).collect();
        assert_eq!(read(&frames), expected);
        // Apart from the length of one header it is the plain encoding of a batch.
        assert_eq!(decode(&codec::encode(&PeerBatch { messages: expected.clone() })).unwrap().messages, expected);
    }

    #[test]
    fn large_messages_are_split_over_frames_without_losing_one() {
        let messages: Vec<_> = [vote(1), append(900_000), append(900_000), vote(2), append(3_000_000), vote(3)]
            .map(|m| (GroupId(1), m))
            .into();
        let frames = write(&messages);
        assert_eq!(frames.iter().map(|(_, count)| *count).collect::<Vec<_>>(), [2, 1, 1, 1, 1]);
        let expected: Vec<_> = messages.iter().map(|(group, message)| (*group, (**message).clone())).collect();
        assert_eq!(read(&frames), expected);
    }

    #[test]
    fn what_is_no_batch_is_malformed() {
        let nested: Vec<u8> = std::iter::repeat_n(0x91, 10_000).chain([0xc0]).collect();
        let claimed = [0x91, 0xdd, 0xff, 0xff, 0xff, 0xff];
        let (whole, _) = write(&[(GroupId(1), forward())]).remove(0);
        assert_eq!(NodeId::numbered(1).as_str(), "node1");
        for body in [nested.as_slice(), &claimed, b"GET / HTTP/1.1", &whole[..whole.len() - 1], &[]] {
            assert_eq!(decode(body).unwrap_err().code, ErrorCode::MalformedBody, "{:?}", &body[..body.len().min(20)]);
        }
    }
}

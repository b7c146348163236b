//! The on-disk format of a segment: its header, the frame of a record, and the payloads.
//!
//! ```text
//! segment header, 64 bytes                        record, 32 bytes and the payload
//!   0  "TRINELOG"                                   0  u32 length of the payload
//!   8  u32 format version                           4  u8 kind, three zeros
//!  12  u32 zero                                     8  u64 sequence, one more than the record before
//!  16  u64 number of the segment                   16  u64 sequence that was durable when this was written
//!  24  u64 incarnation of the node                 24  u32 CRC of the record before: the chain
//!  32  16 bytes, name of the node, zero-padded     28  u32 CRC32C
//!  48  u64 sequence of the first record            32  payload, MessagePack
//!  56  u32 CRC of the record before it
//!  60  u32 CRC32C of the 60 bytes before           all numbers are big-endian
//! ```
//!
//! A record's CRC covers the incarnation, segment and offset first, then the header and the payload. So a record is
//! valid only where it was written: neither bytes that a client put into a message nor a misplaced block can pass for
//! one.

use serde::{Deserialize, Serialize};
use trine_cache::JournalRecord;
use trine_primitives::ids::{GroupId, Incarnation, Index, NODE_NAME_BYTES_MAX, NodeId};
use trine_protocol::codec;
use trine_raft::{Entry, HardState, Persist, Snapshot, SnapshotMeta};
use trine_replica::effect::Write;

/// The version of the format. Segments of another version are refused.
pub(super) const FORMAT_VERSION: u32 = 1;
/// The first bytes of a segment.
const MAGIC: &[u8; 8] = b"TRINELOG";
/// The length of a segment's header in bytes.
pub(super) const SEGMENT_HEADER_BYTES: usize = 64;
/// The length of a record's header in bytes.
pub(super) const RECORD_HEADER_BYTES: usize = 32;
/// Maximum length of a record's payload; larger writes are refused. It is twice the 32 MiB that a replica may have
/// uncommitted.
pub(super) const RECORD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// One [`Write`].
    Write = 1,
    /// The first record of every segment: a [`Base`].
    Base = 2,
    /// Live data copied from an older segment: [`Carried`].
    Carried = 3,
    /// States what is durable and which segments may be gone: [`Mark`].
    Mark = 4,
    /// Another segment follows. This record is not part of the chain and may be missing.
    End = 5,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Write, Self::Base, Self::Carried, Self::Mark, Self::End].into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// The node that the log belongs to. Every checksum covers its incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    /// The node.
    pub(super) node: NodeId,
    /// Its incarnation.
    pub(super) incarnation: Incarnation,
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// The number of the segment, starting at 1.
    pub(super) number: u64,
    /// The sequence of its first record.
    pub(super) first_sequence: u64,
    /// The CRC of the last record in the segment before.
    pub(super) chain: u32,
}

impl SegmentHeader {
    /// Encodes the header.
    pub(super) fn encode(&self, owner: &Owner) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.number.to_be_bytes());
        bytes[24..32].copy_from_slice(&owner.incarnation.0.to_be_bytes());
        bytes[32..48].copy_from_slice(&name_bytes(owner.node));
        bytes[48..56].copy_from_slice(&self.first_sequence.to_be_bytes());
        bytes[56..60].copy_from_slice(&self.chain.to_be_bytes());
        let crc = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    /// Decodes and checks a header.
    pub(super) fn decode(bytes: &[u8], owner: &Owner) -> Result<Self, BadHeader> {
        let bytes = bytes.get(..SEGMENT_HEADER_BYTES).ok_or(BadHeader::Damaged)?;
        if &bytes[..8] != MAGIC || crc32c::crc32c(&bytes[..60]) != u32_at(bytes, 60) {
            return Err(BadHeader::Damaged);
        }
        let version = u32_at(bytes, 8);
        if version != FORMAT_VERSION {
            return Err(BadHeader::Foreign(format!("format {version}, this program reads {FORMAT_VERSION}")));
        }
        if u64_at(bytes, 24) != owner.incarnation.0 || bytes[32..48] != name_bytes(owner.node) {
            let name = String::from_utf8_lossy(&bytes[32..48]).trim_end_matches('\0').to_owned();
            let found = u64_at(bytes, 24);
            let own = owner.incarnation.0;
            let node = owner.node;
            return Err(BadHeader::Foreign(format!("belongs to {name} ({found:016x}), not to {node} ({own:016x})")));
        }
        Ok(Self { number: u64_at(bytes, 16), first_sequence: u64_at(bytes, 48), chain: u32_at(bytes, 56) })
    }
}

/// Why a segment's header is unusable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BadHeader {
    /// The header is not what was written.
    Damaged,
    /// The header is intact but belongs to another node or format.
    Foreign(String),
}

fn name_bytes(node: NodeId) -> [u8; NODE_NAME_BYTES_MAX] {
    let mut bytes = [0; NODE_NAME_BYTES_MAX];
    bytes[..node.as_str().len()].copy_from_slice(node.as_str().as_bytes());
    bytes
}

/// A record as read from a segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    /// The kind of the record.
    pub(super) kind: Kind,
    /// Its number in the log.
    pub(super) sequence: u64,
    /// All records up to this sequence were durable when this one was written.
    pub(super) durable_through: u64,
    /// The CRC of the record before.
    pub(super) previous_crc: u32,
    /// The CRC of this record.
    pub(super) crc: u32,
    /// The encoded contents.
    pub(super) payload: &'a [u8],
}

impl<'a> Record<'a> {
    /// The bytes that the record takes up in its segment.
    pub(super) fn bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload.len()
    }

    /// The sequence that a record at `offset` would have: a cheap test before its CRC is computed.
    pub(super) fn peek_sequence(data: &[u8], offset: usize) -> Option<u64> {
        data.get(offset..)?.get(..RECORD_HEADER_BYTES).map(|header| u64_at(header, 8))
    }

    /// The length of the payload according to a record's header; None if it is impossible.
    pub(super) fn peek_length(header: &[u8]) -> Option<usize> {
        let length = header.get(..RECORD_HEADER_BYTES).map(|header| u32_at(header, 0) as usize)?;
        (length <= RECORD_BYTES_MAX).then_some(length)
    }

    /// Reads the record at `offset` of a segment; None if there is no intact record.
    pub(super) fn read(owner: &Owner, segment: u64, data: &'a [u8], offset: usize) -> Option<Self> {
        Self::parse(owner, segment, offset as u64, data.get(offset..)?)
    }

    /// Reads the record at the beginning of `data`, which was read from `offset` of a segment.
    pub(super) fn parse(owner: &Owner, segment: u64, offset: u64, data: &'a [u8]) -> Option<Self> {
        let header = data.get(..RECORD_HEADER_BYTES)?;
        let kind = Kind::from_byte(header[4])?;
        let length = Self::peek_length(header).filter(|_| header[5..8] == [0; 3])?;
        let payload = data[RECORD_HEADER_BYTES..].get(..length)?;
        let crc = u32_at(header, 28);
        if checksum(owner, segment, offset, &header[..28], payload) != crc {
            return None;
        }
        Some(Self {
            kind,
            sequence: u64_at(header, 8),
            durable_through: u64_at(header, 16),
            previous_crc: u32_at(header, 24),
            crc,
            payload,
        })
    }
}

/// The location and context of a record about to be written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    /// The number of the segment.
    pub(super) segment: u64,
    /// The offset in the segment.
    pub(super) offset: u64,
    /// The record's sequence.
    pub(super) sequence: u64,
    /// All records up to this sequence are durable.
    pub(super) durable_through: u64,
    /// The CRC of the record before.
    pub(super) previous_crc: u32,
}

/// Appends a record to `buffer` and returns its CRC.
pub(super) fn put_record(buffer: &mut Vec<u8>, owner: &Owner, at: Position, kind: Kind, payload: &[u8]) -> u32 {
    let crc = put_header(buffer, owner, at, kind, payload);
    buffer.extend_from_slice(payload);
    crc
}

/// The same without the payload, which has to follow.
pub(super) fn put_header(buffer: &mut Vec<u8>, owner: &Owner, at: Position, kind: Kind, payload: &[u8]) -> u32 {
    let length = u32::try_from(payload.len()).expect("bounded by RECORD_BYTES_MAX");
    let mut header = [0; RECORD_HEADER_BYTES];
    header[..4].copy_from_slice(&length.to_be_bytes());
    header[4] = kind as u8;
    header[8..16].copy_from_slice(&at.sequence.to_be_bytes());
    header[16..24].copy_from_slice(&at.durable_through.to_be_bytes());
    header[24..28].copy_from_slice(&at.previous_crc.to_be_bytes());
    let crc = checksum(owner, at.segment, at.offset, &header[..28], payload);
    header[28..].copy_from_slice(&crc.to_be_bytes());
    buffer.extend_from_slice(&header);
    crc
}

/// Begins with the record's location, and so binds the record to it. `header` is without its last field, the checksum.
fn checksum(owner: &Owner, segment: u64, offset: u64, header: &[u8], payload: &[u8]) -> u32 {
    /// Aligned, because the CRC takes an instruction for each byte before the first whole word.
    #[repr(align(8))]
    struct Head([u8; 24 + RECORD_HEADER_BYTES - 4]);
    let Head(head) = &mut Head([0; 52]);
    head[..8].copy_from_slice(&owner.incarnation.0.to_be_bytes());
    head[8..16].copy_from_slice(&segment.to_be_bytes());
    head[16..24].copy_from_slice(&offset.to_be_bytes());
    head[24..].copy_from_slice(header);
    crc32c::crc32c_append(crc32c::crc32c(head), payload)
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// A write as encoded in a record: without the replica's sequence and the snapshot's data.
#[derive(Serialize)]
struct WriteOut<'a> {
    group: GroupId,
    hard_state: Option<HardState>,
    truncate_from: Option<Index>,
    snapshot: Option<(&'a SnapshotMeta, bool)>,
    entries: &'a [Entry],
    journal: &'a [JournalRecord],
    compact: Option<&'a SnapshotMeta>,
}

/// A write as decoded from a record; the fields match [`WriteOut`].
#[derive(Deserialize)]
struct WriteIn {
    group: GroupId,
    hard_state: Option<HardState>,
    truncate_from: Option<Index>,
    snapshot: Option<(SnapshotMeta, bool)>,
    entries: Vec<Entry>,
    journal: Vec<JournalRecord>,
    compact: Option<SnapshotMeta>,
}

/// More than an entry usually takes in a write beside its data.
const AROUND_ENTRY_BYTES: usize = 128;

/// Encodes the payload of a [`Kind::Write`]. `suffix_kept` says whether the entries after its snapshot stay. It is
/// stored because recovery may no longer have the entry that decides it.
pub(super) fn encode_write(write: &Write, suffix_kept: bool, payload: &mut Vec<u8>) {
    let raft = write.raft.as_ref();
    let out = WriteOut {
        group: write.group,
        hard_state: raft.and_then(|raft| raft.hard_state),
        truncate_from: raft.and_then(|raft| raft.truncate_from),
        snapshot: raft.and_then(|raft| raft.snapshot.as_ref()).map(|snapshot| (&snapshot.meta, suffix_kept)),
        entries: raft.map_or(&[], |raft| &raft.entries),
        journal: &write.journal,
        compact: write.compact.as_ref(),
    };
    payload.clear();
    // A vector that grows by large entries is copied at each of them.
    payload.reserve(out.entries.iter().map(|entry| entry.data.len() + AROUND_ENTRY_BYTES).sum());
    codec::encode_into(&out, payload);
}

/// Decodes the payload of [`encode_write`]: the write, and whether the entries after its snapshot stay.
pub(super) fn decode_write(payload: &[u8]) -> Result<(Write, Option<bool>), String> {
    let record: WriteIn = codec::decode_stored(payload)?;
    let suffix_kept = record.snapshot.as_ref().map(|(_, kept)| *kept);
    let raft = Persist {
        sequence: 0,
        hard_state: record.hard_state,
        truncate_from: record.truncate_from,
        entries: record.entries,
        snapshot: record.snapshot.map(|(meta, _)| Snapshot { meta, ..Snapshot::default() }),
    };
    let write =
        Write { group: record.group, sequence: 0, raft: Some(raft), journal: record.journal, compact: record.compact };
    Ok((write, suffix_kept))
}

/// The payload of a [`Kind::Base`]: the state of the log at the start of a segment.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Base {
    /// The oldest segment that is still needed.
    pub(super) oldest: u64,
    /// The state of all groups.
    pub(super) groups: Vec<GroupBase>,
}

/// The state of one group in a [`Base`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct GroupBase {
    /// The group.
    pub(super) group: GroupId,
    /// Term and vote.
    pub(super) hard_state: HardState,
    /// The entry before the first one in the log.
    pub(super) base: SnapshotMeta,
    /// The index of the last entry.
    pub(super) last_index: Index,
}

/// The payload of a [`Kind::Carried`]: live entries and journal records of one group, copied from an old segment.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Carried {
    /// The group.
    pub(super) group: GroupId,
    /// Entries of the group's log.
    pub(super) entries: Vec<Entry>,
    /// Records of the group's cache journal.
    pub(super) journal: Vec<JournalRecord>,
}

/// The payload of a [`Kind::Mark`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Mark {
    /// The oldest segment that is still needed. The ones before it may be gone.
    pub(super) oldest: u64,
}

//! The layout of a group's records in sled: keys, chunks of large values, staged changes.
//!
//! ```text
//!   group u32 | 0 u32                                       pointer: generation, applied meta, chunks staged
//!   group u32 | 0 u32 | 1 | number u32                      a chunk of staged changes
//!   group u32 | 0 u32 | 2                                   the checksum of the generation in use
//!   group u32 | generation u32 | 0 | key                    a record: tag, and the value or its length
//!   group u32 | generation u32 | 1 | length u32 | key | number u32    a chunk of a large value
//! ```
//! Numbers are big-endian, so keys sort by group, by generation, and then by the record's own key. No value in sled is
//! larger than [`STORED_BYTES_MAX`]: sled puts larger pages into files that it never syncs.

use trine_primitives::ids::GroupId;
use trine_primitives::record::{Change, prefix};

/// Maximum bytes of a value in sled. A leaf holds 16 values and must stay below a quarter of sled's segment.
pub(super) const STORED_BYTES_MAX: usize = 64 * 1024;
/// The first byte of a stored value: the value itself follows, or its length if it is in chunks.
const TAG_INLINE: u8 = 0;
const TAG_CHUNKED: u8 = 1;

/// The generation of a group's pointer and staged changes; records begin at generation 1.
pub(super) const POINTER_GENERATION: u32 = 0;
const AREA_RECORDS: u8 = 0;
const AREA_CHUNKS: u8 = 1;
const AREA_CHECKSUM: u8 = 2;

fn generation_prefix(group: GroupId, generation: u32) -> Vec<u8> {
    [group.0.to_be_bytes(), generation.to_be_bytes()].concat()
}

/// The key of a group's pointer.
pub(super) fn pointer(group: GroupId) -> Vec<u8> {
    generation_prefix(group, POINTER_GENERATION)
}

/// The key of the checksum of a group's records. Versions before 0.3.0 take it for a staged chunk and remove it at
/// their start, so they leave no checksum that is out of date.
pub(super) fn checksum(group: GroupId) -> Vec<u8> {
    [pointer(group), vec![AREA_CHECKSUM]].concat()
}

/// The key of a chunk of staged changes.
pub(super) fn staged(group: GroupId, number: u32) -> Vec<u8> {
    let mut key = pointer(group);
    key.push(AREA_CHUNKS);
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// The key range of one generation of a group.
pub(super) fn generation(group: GroupId, generation: u32) -> std::ops::Range<Vec<u8>> {
    generation_prefix(group, generation)..after(generation_prefix(group, generation))
}

/// The key range of a group's staged changes.
pub(super) fn all_staged(group: GroupId) -> std::ops::Range<Vec<u8>> {
    staged(group, 0)..checksum(group)
}

/// The key range of the body index records in one generation of a group.
pub(super) fn bodies(group: GroupId, generation: u32) -> std::ops::Range<Vec<u8>> {
    record(group, generation, &[prefix::BODY])..record(group, generation, &[prefix::BODY + 1])
}

/// The key ranges of all other records in one generation of a group.
pub(super) fn but_bodies(group: GroupId, generation: u32) -> [std::ops::Range<Vec<u8>>; 2] {
    let (all, bodies) = (records(group, generation), bodies(group, generation));
    [all.start..bodies.start, bodies.end..all.end]
}

/// The key of a record.
pub(super) fn record(group: GroupId, generation: u32, key: &[u8]) -> Vec<u8> {
    let mut full = generation_prefix(group, generation);
    full.push(AREA_RECORDS);
    full.extend_from_slice(key);
    full
}

/// Length of the prefix before a record's own key.
pub(super) const RECORD_KEY_OFFSET: usize = 9;

/// The key range of all records in one generation of a group.
pub(super) fn records(group: GroupId, generation: u32) -> std::ops::Range<Vec<u8>> {
    record(group, generation, &[])..chunk_area(group, generation)
}

fn chunk_area(group: GroupId, generation: u32) -> Vec<u8> {
    let mut key = generation_prefix(group, generation);
    key.push(AREA_CHUNKS);
    key
}

/// The key of a chunk of a record's value.
pub(super) fn chunk(group: GroupId, generation: u32, key: &[u8], number: u32) -> Vec<u8> {
    let mut full = chunk_area(group, generation);
    full.extend_from_slice(&u32::try_from(key.len()).expect("a key is far below 4 GiB").to_be_bytes());
    full.extend_from_slice(key);
    full.extend_from_slice(&number.to_be_bytes());
    full
}

/// The group and the generation that a sled key belongs to.
pub(super) fn owner(key: &[u8]) -> Option<(GroupId, u32)> {
    let number = |range: std::ops::Range<usize>| Some(u32::from_be_bytes(key.get(range)?.try_into().ok()?));
    Some((GroupId(number(0..4)?), number(4..8)?))
}

/// The first key after all keys that begin with `prefix`.
fn after(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.pop() {
        if last < u8::MAX {
            prefix.push(last + 1);
            return prefix;
        }
    }
    // The prefix is all 0xff bytes, which only the last possible group and generation have.
    vec![u8::MAX; RECORD_KEY_OFFSET]
}

/// The content under a record's key: the value itself, or its length if it is in chunks.
#[derive(Debug, PartialEq)]
pub(super) enum Stored<'a> {
    /// The value.
    Inline(&'a [u8]),
    /// The length of a value that is split into chunks of [`STORED_BYTES_MAX`] bytes.
    Chunked(u64),
}

impl<'a> Stored<'a> {
    /// Decodes what is stored under a record's key.
    pub(super) fn decode(stored: &'a [u8]) -> Option<Self> {
        match stored.split_first()? {
            (&TAG_INLINE, value) => Some(Self::Inline(value)),
            (&TAG_CHUNKED, length) => Some(Self::Chunked(u64::from_be_bytes(length.try_into().ok()?))),
            _ => None,
        }
    }

    /// The number of chunks.
    pub(super) fn chunks(&self) -> u32 {
        match self {
            Self::Inline(_) => 0,
            Self::Chunked(bytes) => u32::try_from(bytes.div_ceil(STORED_BYTES_MAX as u64)).unwrap_or(u32::MAX),
        }
    }
}

/// Splits a value into what is stored under the record's key and the chunks.
pub(super) fn split(value: &[u8]) -> (Vec<u8>, std::slice::Chunks<'_, u8>) {
    if value.len() < STORED_BYTES_MAX {
        return ([&[TAG_INLINE], value].concat(), [].chunks(1));
    }
    let mut stored = vec![TAG_CHUNKED];
    stored.extend_from_slice(&(value.len() as u64).to_be_bytes());
    (stored, value.chunks(STORED_BYTES_MAX))
}

/// Encodes changes for staging, as a MessagePack array of (key, value or nil).
pub(super) fn encode_changes(changes: &[Change]) -> Vec<u8> {
    let pairs: Vec<_> = changes
        .iter()
        .map(|change| (bytes::Bytes::copy_from_slice(&change.key), change.value.clone().map(bytes::Bytes::from)))
        .collect();
    trine_primitives::record::encode(&pairs)
}

/// Decodes the output of [`encode_changes`].
pub(super) fn decode_changes(bytes: &[u8]) -> Result<Vec<Change>, trine_primitives::record::BadRecord> {
    let pairs: Vec<(bytes::Bytes, Option<bytes::Bytes>)> = trine_primitives::record::decode(b"staged", bytes)?;
    Ok(pairs.into_iter().map(|(key, value)| Change { key: key.into(), value: value.map(Into::into) }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_group_generation_and_record() {
        let group = GroupId(1);
        let rising = [
            pointer(group),
            staged(group, 0),
            staged(group, 256),
            record(group, 1, b""),
            record(group, 1, b"a"),
            record(group, 1, b"\xff\xff"),
            chunk(group, 1, b"a", 0),
            chunk(group, 1, b"a", 1),
            record(group, 2, b"a"),
            pointer(GroupId(2)),
        ];
        assert!(rising.is_sorted(), "{rising:?}");
        assert!(records(group, 1).contains(&record(group, 1, b"\xff\xff")));
        assert!(!records(group, 1).contains(&chunk(group, 1, b"", 0)));
        assert!(generation(group, 1).contains(&chunk(group, 1, b"\xff", u32::MAX)));
        assert!(!generation(group, 1).contains(&record(group, 2, b"")));
        assert!(all_staged(group).contains(&staged(group, u32::MAX)) && !all_staged(group).contains(&pointer(group)));
        assert_eq!(owner(&chunk(group, 7, b"a", 1)), Some((group, 7)));
        let last = generation(GroupId(u32::MAX), u32::MAX);
        assert!(last.contains(&record(GroupId(u32::MAX), u32::MAX, b"")));
    }

    #[test]
    fn large_values_are_split_into_chunks_within_the_limit() {
        for length in [0, 1, STORED_BYTES_MAX - 1, STORED_BYTES_MAX, STORED_BYTES_MAX + 1, 3 * STORED_BYTES_MAX] {
            let value = vec![7; length];
            let (stored, chunks) = split(&value);
            assert!(stored.len() <= STORED_BYTES_MAX);
            let count = chunks.len();
            let joined: Vec<u8> = chunks.flatten().copied().collect();
            let decoded = Stored::decode(&stored).unwrap();
            assert_eq!(decoded.chunks() as usize, count);
            match decoded {
                Stored::Inline(inline) => assert_eq!(inline, value),
                Stored::Chunked(bytes) => assert!(bytes == length as u64 && joined == value),
            }
        }
        assert_eq!(Stored::decode(&[]), None);
        assert_eq!(Stored::decode(&[9, 1]), None);
        assert_eq!(Stored::decode(&[TAG_CHUNKED, 1]), None);
    }

    #[test]
    fn changes_round_trip() {
        let changes = vec![
            Change { key: b"a".to_vec(), value: Some(vec![0, 255]) },
            Change { key: vec![], value: None },
            Change { key: b"b".to_vec(), value: Some(vec![]) },
        ];
        let bytes = encode_changes(&changes);
        assert_eq!(decode_changes(&bytes).unwrap(), changes);
        assert!(decode_changes(&bytes[..bytes.len() - 1]).is_err());
    }
}

//! Records: how a state machine's state looks on disk and in a snapshot.
//!
//! Each machine is a set of records, key to value, and tells after each batch of commands which of them changed. The
//! state store writes the changes together with the index that they correspond to; a snapshot is all records in key
//! order. So neither a checkpoint nor a snapshot needs to know what a lock or a queue is.

use bytes::Bytes;
use trine_protocol::codec;

/// First byte of a key: whose record it is.
pub mod prefix {
    /// The replica's own: members of the bus, counters.
    pub const META: u8 = b'a';
    /// What lives in the body files: a message body that compaction overtook, a value of a job, a large value of
    /// the cache, a slab of the cache's cells.
    pub const BODY: u8 = b'b';
    /// A key of the cache's main memory, with its owner.
    pub const CACHE: u8 = b'c';
    /// A lock.
    pub const LOCK: u8 = b'l';
    /// The list of nodes.
    pub const NODES: u8 = b'n';
    /// A queue or one of its messages.
    pub const QUEUE: u8 = b'q';
    /// A session.
    pub const SESSION: u8 = b's';
}

/// The first id of a body that is a value of a job. The ids of messages are below it.
pub const JOB_VALUE_FIRST: u64 = 0b01 << 62;
/// The first id of a body that is a large value of the cache.
pub const BLOB_FIRST: u64 = 0b10 << 62;
/// The first id of a body that is a slab of the cache's cells.
pub const SLAB_FIRST: u64 = 0b11 << 62;

/// The id of the body that has a value of a job.
pub fn job_value_id(number: u64) -> u64 {
    JOB_VALUE_FIRST | number
}

/// The number of the job's value that the body with this id has, if it has one.
pub fn job_value_of(id: u64) -> Option<u64> {
    (JOB_VALUE_FIRST..BLOB_FIRST).contains(&id).then(|| id - JOB_VALUE_FIRST)
}

/// The id of the body that has a large value of the cache.
pub fn blob_id(number: u64) -> u64 {
    BLOB_FIRST | number
}

/// The key of the body with this id.
pub fn body_key(id: u64) -> Vec<u8> {
    [&[prefix::BODY], id.to_be_bytes().as_slice()].concat()
}

/// The id of the body that has this key, if one has.
pub fn body_of(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.strip_prefix(&[prefix::BODY])?.try_into().ok()?))
}

/// The key of a slab of the cache's cells.
pub fn slab_key(number: u64) -> Vec<u8> {
    body_key(SLAB_FIRST | number)
}

/// The number of the slab that has this key, if one has.
pub fn slab_of(key: &[u8]) -> Option<u64> {
    body_of(key)?.checked_sub(SLAB_FIRST)
}

/// Whether a machine is restored from this record. The other bodies stay on disk until they are needed.
pub fn is_loaded(key: &[u8]) -> bool {
    key.first() != Some(&prefix::BODY) || slab_of(key).is_some()
}

/// One record that changed: its new value, or None if it was removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key; its first byte is one of [`prefix`].
    pub key: Vec<u8>,
    /// The value, MessagePack.
    pub value: Option<Vec<u8>>,
}

/// Sorts changes by their keys. Runs that are in order already are only merged.
#[inline(never)]
pub fn sort_changes(changes: &mut [Change]) {
    changes.sort_by(|one, other| one.key.cmp(&other.key));
}

/// The same for records.
#[inline(never)]
pub fn sort_records(records: &mut [(Vec<u8>, Vec<u8>)]) {
    records.sort_by(|(one, _), (other, _)| one.cmp(other));
}

/// A record that cannot be read: the disk or the snapshot is damaged, or Trine did not write it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("record {key:?} cannot be read: {why}")]
pub struct BadRecord {
    /// The key, as it was read.
    pub key: Vec<u8>,
    /// The reason.
    pub why: String,
}

impl BadRecord {
    #[cold]
    #[inline(never)]
    pub fn new(key: &[u8], why: impl Into<String>) -> Self {
        Self { key: key.to_vec(), why: why.into() }
    }
}

/// The value as MessagePack.
///
/// # Panics
/// Never for the types of this crate: MessagePack has a form for all of their values.
pub fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    trine_protocol::codec::encode_to_vec(value)
}

/// Reads back what [`encode`] made.
///
/// # Errors
/// If the bytes are not such a value.
pub fn decode<T: serde::de::DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, BadRecord> {
    codec::decode_stored(value).map_err(|why| BadRecord::new(key, why))
}

/// The records of a state as the bytes of a snapshot: a MessagePack array of (key, value), both as `bin`.
pub fn encode_records<'a>(records: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone) -> Bytes {
    let lengths = records.clone().map(|(key, value)| (key.len(), value.len()));
    let mut encoder = Encoder::with_capacity(encoded_bytes(lengths));
    records.for_each(|(key, value)| encoder.push(key, value));
    encoder.finish()
}

/// The size of a snapshot whose keys and values have these lengths.
fn encoded_bytes(lengths: impl Iterator<Item = (usize, usize)>) -> usize {
    HEAD_BYTES + lengths.map(|(key, value)| key + value + PAIR_BYTES).sum::<usize>()
}

/// Writes what [`encode_records`] does, one record after the other, in the order of their keys.
///
/// The pairs are written by hand into room that is measured first: a snapshot may have the bodies of a deep queue, and
/// no second copy of them is made on the way.
#[derive(Debug)]
struct Encoder {
    pairs: Vec<u8>,
    count: u32,
}

impl Encoder {
    /// Begins a snapshot with room for so many [`encoded_bytes`].
    fn with_capacity(bytes: usize) -> Self {
        let mut pairs = Vec::with_capacity(bytes);
        pairs.extend_from_slice(&[ARRAY_32, 0, 0, 0, 0]);
        Self { pairs, count: 0 }
    }

    /// Adds a record.
    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.pairs.push(PAIR);
        put_bin(&mut self.pairs, key);
        put_bin(&mut self.pairs, value);
        self.count = self.count.checked_add(1).expect("4 billion records do not fit a snapshot's bytes");
    }

    /// The snapshot's bytes.
    fn finish(mut self) -> Bytes {
        self.pairs[1..HEAD_BYTES].copy_from_slice(&self.count.to_be_bytes());
        Bytes::from(self.pairs)
    }
}

/// Adds a change to a piece of a snapshot: a MessagePack array of key and value, both as `bin`; the value is nil if the
/// record is gone.
pub fn push_change(bytes: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
    bytes.push(PAIR);
    put_bin(bytes, key);
    match value {
        Some(value) => put_bin(bytes, value),
        None => bytes.push(NIL),
    }
}

/// Takes a change that [`push_change`] made off the beginning of `rest`. Returns None if its end is still to come.
///
/// # Errors
/// If no change begins like this.
pub fn take_change(rest: &mut &[u8]) -> Result<Option<Change>, BadRecord> {
    let mut after = *rest;
    let expect = |bytes: &[u8], markers: &[u8]| match bytes.first() {
        Some(found) if !markers.contains(found) => {
            Err(BadRecord::new(&[], "a piece of a snapshot has something else than records"))
        }
        found => Ok(found.is_some()),
    };
    if !expect(after, &[PAIR])? {
        return Ok(None);
    }
    after = &after[1..];
    expect(after, &[BIN_32])?;
    let Some(key) = take_bin(&mut after) else { return Ok(None) };
    if !expect(after, &[BIN_32, NIL])? {
        return Ok(None);
    }
    let value = if after[0] == NIL {
        after = &after[1..];
        None
    } else {
        let Some(value) = take_bin(&mut after) else { return Ok(None) };
        Some(value.to_vec())
    };
    *rest = after;
    Ok(Some(Change { key: key.to_vec(), value }))
}

/// Reads back what [`encode_records`] made; values are parts of `bytes`, not copies. Empty bytes have no
/// records, for a group that never had any.
///
/// # Errors
/// If the bytes are not such an array, the keys are not in strictly rising order, or bytes are left over.
pub fn decode_records(bytes: &Bytes) -> Result<Vec<(Vec<u8>, Bytes)>, BadRecord> {
    Decoder::new(bytes.clone())?.map(|record| record.map(|(key, value)| (key.to_vec(), value))).collect()
}

/// Reads the records of a snapshot one after the other, as [`decode_records`] does. Keys are parts of the snapshot,
/// too. Nothing follows an error.
#[derive(Debug)]
pub struct Decoder {
    bytes: Bytes,
    /// Where the next record begins.
    at: usize,
    /// How many records are still to come.
    left: u32,
    last_key: Option<Bytes>,
}

impl Decoder {
    /// Reads the beginning of a snapshot.
    ///
    /// # Errors
    /// If no snapshot begins like this.
    pub fn new(bytes: Bytes) -> Result<Self, BadRecord> {
        let mut rest = bytes.as_ref();
        if rest.is_empty() {
            return Ok(Self { bytes, at: 0, left: 0, last_key: None });
        }
        if take(&mut rest, 1) != Some(&[ARRAY_32]) {
            return Err(BadRecord::new(&[], "a snapshot begins with an array"));
        }
        let left = take_u32(&mut rest).ok_or_else(|| BadRecord::new(&[], "a snapshot ends in its count"))?;
        Ok(Self { bytes, at: HEAD_BYTES, left, last_key: None })
    }

    fn read(&mut self) -> Result<(Bytes, Bytes), BadRecord> {
        if self.left == 0 {
            return Err(BadRecord::new(&[], "bytes follow the last record of the snapshot"));
        }
        let last = self.last_key.as_deref().unwrap_or_default();
        let cut = || BadRecord::new(last, "the snapshot ends, or is no array of pairs, after this key");
        let mut rest = &self.bytes[self.at..];
        if take(&mut rest, 1) != Some(&[PAIR]) {
            return Err(cut());
        }
        let key = take_bin(&mut rest).ok_or_else(cut)?;
        let value = take_bin(&mut rest).ok_or_else(cut)?;
        if self.last_key.is_some() && key <= last {
            return Err(BadRecord::new(key, "the key is not above the one before it"));
        }
        let record = (self.bytes.slice_ref(key), self.bytes.slice_ref(value));
        self.at = self.bytes.len() - rest.len();
        self.left -= 1;
        self.last_key = Some(record.0.clone());
        Ok(record)
    }
}

impl Iterator for Decoder {
    type Item = Result<(Bytes, Bytes), BadRecord>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 && self.at == self.bytes.len() {
            return None;
        }
        let record = self.read();
        if record.is_err() {
            self.left = 0;
            self.at = self.bytes.len();
        }
        Some(record)
    }
}

/// Bytes of a pair beside its key and value: three markers and two lengths.
const PAIR_BYTES: usize = 11;
/// Bytes before the first pair.
const HEAD_BYTES: usize = 5;
/// MessagePack's marker of an array with a length of 32 bits.
const ARRAY_32: u8 = 0xdd;
/// MessagePack's marker of an array of two.
const PAIR: u8 = 0x92;
/// MessagePack's marker of nothing.
const NIL: u8 = 0xc0;
/// MessagePack's marker of bytes with a length of 32 bits.
const BIN_32: u8 = 0xc6;

fn put_bin(bytes: &mut Vec<u8>, value: &[u8]) {
    let length = u32::try_from(value.len()).expect("a record is far below 4 GiB");
    bytes.push(BIN_32);
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(value);
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let (head, tail) = rest.split_at_checked(count)?;
    *rest = tail;
    Some(head)
}

fn take_u32(rest: &mut &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(take(rest, 4)?.try_into().ok()?))
}

fn take_bin<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    if take(rest, 1)? != [BIN_32] {
        return None;
    }
    let length = take_u32(rest)?;
    take(rest, usize::try_from(length).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Vec<(Vec<u8>, Bytes)> {
        let pair = |key: &[u8], value: &'static [u8]| (key.to_vec(), Bytes::from_static(value));
        vec![pair(b"", b"empty key"), pair(b"a", b""), pair(b"aa", b"\x00\xff"), pair(b"q", b"body")]
    }

    fn encoded(records: &[(Vec<u8>, Bytes)]) -> Bytes {
        encode_records(records.iter().map(|(key, value)| (key.as_slice(), value.as_ref())))
    }

    #[test]
    fn records_come_back_and_any_cut_is_noticed() {
        let bytes = encoded(&sample());
        assert_eq!(bytes.len(), encoded_bytes(sample().iter().map(|(key, value)| (key.len(), value.len()))));
        assert_eq!(decode_records(&bytes).unwrap(), sample());
        for length in 1..bytes.len() {
            assert!(decode_records(&bytes.slice(..length)).is_err(), "cut to {length} bytes");
        }
        let longer = Bytes::from([&bytes[..], &[0]].concat());
        assert!(decode_records(&longer).is_err());
        let mut decoder = Decoder::new(longer).unwrap();
        assert!(decoder.by_ref().take(sample().len()).all(|record| record.is_ok()));
        assert!(decoder.next().is_some_and(|record| record.is_err()) && decoder.next().is_none());
        assert_eq!(decode_records(&Bytes::new()).unwrap(), []);
    }

    #[test]
    fn records_are_messagepack_pairs() {
        let bytes = encoded(&sample()[1..2]);
        assert_eq!(bytes.as_ref(), b"\xdd\x00\x00\x00\x01\x92\xc6\x00\x00\x00\x01a\xc6\x00\x00\x00\x00");
        let all: Vec<(Bytes, Bytes)> = rmp_serde::from_slice(&encoded(&sample())).unwrap();
        assert_eq!(all.into_iter().map(|(key, value)| (key.to_vec(), value)).collect::<Vec<_>>(), sample());
    }

    #[test]
    fn keys_must_rise_and_counts_are_not_believed() {
        let mut twice = sample();
        twice.swap(1, 2);
        assert!(decode_records(&encoded(&twice)).is_err());
        assert!(decode_records(&Bytes::from_static(b"\xdd\xff\xff\xff\xff")).is_err());
    }
}

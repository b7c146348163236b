//! The locations of bodies: one index record for each 64 consecutive log indices.
//!
//! ```text
//! key    'b'  bucket, u64 big-endian                     the first id is 64 * bucket
//! value  [ [offset in the bucket, file, offset, length], ... ]   MessagePack, in id order; no record if no body is live
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{GroupId, Index};
use trine_primitives::record::{self, Change, prefix};

use crate::{StorageError, corrupt};

/// Ids per index record, the same as in the queue's own records: messages enqueued together are mostly acknowledged
/// together.
const BUCKET_IDS: u64 = 64;

/// Where a body lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in super::super) struct BodyLocation {
    /// The number of the file.
    pub(in super::super) file: u64,
    /// The offset of the body's record in the file.
    pub(in super::super) offset: u64,
    /// The length of the body.
    pub(in super::super) bytes: u32,
}

/// The bucket that an id belongs to.
pub(super) fn bucket_of(id: Index) -> u64 {
    id / BUCKET_IDS
}

/// The key of a bucket's index record.
pub(super) fn bucket_key(number: u64) -> Vec<u8> {
    [&[prefix::BODY], number.to_be_bytes().as_slice()].concat()
}

/// The number in the key of a body, which is the message's id, or in that of an index record.
pub(in super::super) fn id_of_key(group: GroupId, key: &[u8]) -> Result<Index, StorageError> {
    let number = key.strip_prefix(&[prefix::BODY]).and_then(|number| number.try_into().ok());
    number
        .map(u64::from_be_bytes)
        .ok_or_else(|| corrupt(group, &format!("{key:?} is not the key of a body, which is the prefix and 8 bytes")))
}

/// The locations of up to 64 bodies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Bucket(BTreeMap<u8, BodyLocation>);

fn offset_of(id: Index) -> u8 {
    (id % BUCKET_IDS) as u8
}

impl Bucket {
    /// Decodes an index record.
    pub(super) fn decode(group: GroupId, key: &[u8], value: &[u8]) -> Result<Self, StorageError> {
        let bad = |why: &str| corrupt(group, &format!("the index record {key:?} {why}"));
        let entries: Vec<(u8, BodyLocation)> = record::decode(key, value).map_err(|error| bad(&error.to_string()))?;
        let rising = entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
        if !rising || entries.iter().any(|(offset, _)| u64::from(*offset) >= BUCKET_IDS) {
            return Err(bad("has locations out of order"));
        }
        Ok(Self(entries.into_iter().collect()))
    }

    /// Encodes the index record.
    pub(super) fn encode(&self) -> Vec<u8> {
        record::encode(&self.0.iter().collect::<Vec<_>>())
    }

    /// The change that stores this bucket, which removes the index record if the bucket is empty.
    pub(super) fn change(&self, number: u64) -> Change {
        Change { key: bucket_key(number), value: (!self.0.is_empty()).then(|| self.encode()) }
    }

    /// The location of a body.
    pub(super) fn get(&self, id: Index) -> Option<BodyLocation> {
        self.0.get(&offset_of(id)).copied()
    }

    /// Sets or removes the location of a body and returns the previous one.
    pub(super) fn set(&mut self, id: Index, location: Option<BodyLocation>) -> Option<BodyLocation> {
        match location {
            Some(location) => self.0.insert(offset_of(id), location),
            None => self.0.remove(&offset_of(id)),
        }
    }
}

/// The message ids and body locations in an index record.
pub(in super::super) fn locations(
    group: GroupId,
    key: &[u8],
    value: &[u8],
) -> Result<Vec<(Index, BodyLocation)>, StorageError> {
    let number = id_of_key(group, key)?;
    let bucket = Bucket::decode(group, key, value)?;
    Ok(bucket.0.into_iter().map(|(offset, location)| (number * BUCKET_IDS + u64::from(offset), location)).collect())
}

/// A count of bodies in a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Living {
    /// The number of bodies.
    pub(super) bodies: u64,
    /// The size of the bodies, without their record headers.
    pub(super) bytes: u64,
}

impl Living {
    pub(super) fn add(&mut self, location: BodyLocation) {
        self.bodies += 1;
        self.bytes += u64::from(location.bytes);
    }
}

/// The effect of a write on the live bodies of each file, by file number.
#[derive(Debug, Default)]
pub(super) struct Turnover {
    pub(super) added: BTreeMap<u64, Living>,
    pub(super) removed: BTreeMap<u64, Living>,
    /// By how many bytes the cache's bodies grow.
    pub(super) cache_bytes: i64,
}

impl Turnover {
    /// Records that a body has moved, was added or was removed.
    pub(super) fn replaced(&mut self, id: Index, before: Option<BodyLocation>, now: Option<BodyLocation>) {
        if id >= record::BLOB_FIRST {
            let bytes = |location: Option<BodyLocation>| location.map_or(0, |location| i64::from(location.bytes));
            self.cache_bytes += bytes(now) - bytes(before);
        }
        if let Some(location) = before {
            self.removed.entry(location.file).or_default().add(location);
        }
        if let Some(location) = now {
            self.added.entry(location.file).or_default().add(location);
        }
    }

    /// Records that all bodies of an index record were removed.
    pub(super) fn remove_all(&mut self, group: GroupId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        locations(group, key, value)?.into_iter().for_each(|(id, location)| self.replaced(id, Some(location), None));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(file: u64) -> BodyLocation {
        BodyLocation { file, offset: 20, bytes: 1024 }
    }

    #[test]
    fn index_record_round_trips() {
        let group = GroupId(1);
        let mut bucket = Bucket::default();
        for id in [128, 130, 191] {
            assert_eq!(bucket.set(id, Some(location(id))), None);
        }
        assert_eq!(bucket.set(130, None), Some(location(130)));
        let Change { key, value } = bucket.change(2);
        assert_eq!(Bucket::decode(group, &key, value.as_deref().unwrap()).unwrap(), bucket);
        assert_eq!(locations(group, &key, &value.unwrap()).unwrap(), [(128, location(128)), (191, location(191))]);
        bucket.set(128, None);
        bucket.set(191, None);
        assert_eq!(bucket.change(2).value, None);
    }

    #[test]
    fn invalid_index_records_are_refused() {
        let group = GroupId(1);
        let key = bucket_key(0);
        let twice = record::encode(&[(3_u8, location(1)), (3, location(1))]);
        let beyond = record::encode(&[(64_u8, location(1))]);
        for value in [&twice[..], &beyond, b"body", b""] {
            assert!(Bucket::decode(group, &key, value).is_err(), "{value:?}");
        }
        for key in [&b"b"[..], b"b1", b"q00000000", b"b000000000"] {
            assert!(id_of_key(group, key).is_err(), "{key:?}");
        }
    }
}

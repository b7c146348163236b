//! Reads bodies while another thread writes them.
//!
//! A body may be carried to another file after its location was read, and its old file removed. The reader then reads
//! the index record again. If the index no longer has a location, the message was acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::ids::{GroupId, Index};

use super::files::{HEADER_BYTES, checked_body, read_body, read_unless_bad};
use super::index::{BodyLocation, Bucket, bucket_key, bucket_of};
use crate::log::Folder;
use crate::{StorageError, corrupt};

/// Maximum attempts to read a body that keeps moving. Each one means that a whole file was carried and removed since
/// the last attempt.
const ATTEMPTS_MAX: usize = 8;
/// Bodies up to this size are read together with their neighbours. A larger one costs more to copy than to read alone.
const SMALL_BYTES_MAX: u32 = 8 * 1024;

/// Reads bodies from files that another thread writes.
#[derive(Clone, Debug)]
pub(crate) struct BodyReader(pub(crate) Arc<Folder>);

impl BodyReader {
    /// Reads the body at a location; None if its file was removed.
    pub(crate) fn read_at(
        &self,
        group: GroupId,
        id: Index,
        location: BodyLocation,
    ) -> Result<Option<Bytes>, StorageError> {
        unless_removed(read_body(&*self.0, group, id, location))
    }

    /// Reads those of these bodies that the state refers to, and each index record only once. `index` reads one.
    pub(crate) fn read_many(
        &self,
        group: GroupId,
        mut ids: Vec<Index>,
        index: impl Fn(&[u8]) -> Result<Option<Bytes>, StorageError>,
    ) -> Result<BTreeMap<Index, Bytes>, StorageError> {
        ids.sort_unstable();
        let mut bodies = BTreeMap::new();
        for ids in ids.chunk_by(|id, next| bucket_of(*id) == bucket_of(*next)) {
            let key = bucket_key(bucket_of(ids[0]));
            let Some(value) = index(&key)? else { continue };
            let bucket = Bucket::decode(group, &key, &value)?;
            let located: Vec<_> = ids.iter().filter_map(|&id| Some((id, bucket.get(id)?))).collect();
            for run in located.chunk_by(|(_, location), (_, next)| are_small_neighbours(*location, *next)) {
                if let Some(read) = unless_removed(self.read_run(group, run))? {
                    bodies.extend(read);
                    continue;
                }
                for &(id, _) in run {
                    bodies.extend(self.read(group, id, &index)?.map(|body| (id, body)));
                }
            }
        }
        Ok(bodies)
    }

    /// Reads one or more bodies that follow each other in a file, in one call.
    fn read_run(&self, group: GroupId, run: &[(Index, BodyLocation)]) -> Result<Vec<(Index, Bytes)>, StorageError> {
        let (id, first) = run[0];
        if run.len() == 1 {
            return Ok(vec![(id, read_body(&*self.0, group, id, first)?)]);
        }
        let bytes = run.iter().map(|(_, location)| record_bytes(*location)).sum();
        let data = read_unless_bad(&*self.0, first.file, first.offset, bytes)?;
        let mut rest = data.as_slice();
        let take = |&(id, location): &(Index, BodyLocation)| {
            let body = checked_body(&*self.0, group, id, location, rest)?;
            rest = &rest[HEADER_BYTES + body.len()..];
            // A copy, so that one body does not keep the memory of all.
            Ok((id, Bytes::copy_from_slice(body)))
        };
        run.iter().map(take).collect()
    }

    /// Reads a body; None if the state refers to none. `index` reads an index record.
    pub(crate) fn read(
        &self,
        group: GroupId,
        id: Index,
        index: impl Fn(&[u8]) -> Result<Option<Bytes>, StorageError>,
    ) -> Result<Option<Bytes>, StorageError> {
        let key = bucket_key(bucket_of(id));
        for _ in 0..ATTEMPTS_MAX {
            let Some(value) = index(&key)? else { return Ok(None) };
            let Some(location) = Bucket::decode(group, &key, &value)?.get(id) else { return Ok(None) };
            if let Some(body) = self.read_at(group, id, location)? {
                return Ok(Some(body));
            }
        }
        Err(corrupt(group, &format!("the body of message {id} was in a missing file {ATTEMPTS_MAX} times in a row")))
    }
}

fn record_bytes(location: BodyLocation) -> usize {
    HEADER_BYTES + location.bytes as usize
}

fn are_small_neighbours(location: BodyLocation, next: BodyLocation) -> bool {
    let end = location.offset + record_bytes(location) as u64;
    (next.file, next.offset) == (location.file, end) && location.bytes.max(next.bytes) <= SMALL_BYTES_MAX
}

/// None if the read found its file removed.
fn unless_removed<T>(read: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match read {
        Err(StorageError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

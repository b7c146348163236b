//! Reads bodies while another thread writes them.
//!
//! A body may be carried to another file after its location was read, and its old file removed. The reader then reads
//! the index record again. If the index no longer has a location, the message was acknowledged.

use std::sync::Arc;

use bytes::Bytes;

use crate::log::Folder;
use crate::{StorageError, corrupt};
use trine_core::ids::{GroupId, Index};

use super::files::read_body;
use super::index::{BodyLocation, Bucket, bucket_key, bucket_of};

/// Maximum attempts to read a body that keeps moving. Each one means that a whole file was carried and removed since
/// the last attempt.
const ATTEMPTS_MAX: usize = 8;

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
        match read_body(&*self.0, group, id, location) {
            Err(StorageError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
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

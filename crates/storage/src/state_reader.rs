//! Reads the state store while another thread writes to it, to serve fetches and to back up a group's state.
//!
//! sled allows other threads to read its trees during writes. A reader sees each record as it was at some instant, so
//! several records together show no single instant. A backup therefore notes which records were written meanwhile, and
//! reads those again (`src/node/background/backup` in the binary). To a reader the body of a live message is one record,
//! although it lies in a body file.
//!
//! # Caveats
//! - A value in chunks may be replaced while its chunks are being read. If the chunks do not fit together, the reader
//!   reports it; if they happen to fit, it goes unnoticed. In either case the record was written meanwhile.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use trine_primitives::ids::{GroupId, Index};
use trine_primitives::record;
use trine_replica::body_key;

use super::bodies::{self, BodyLocation, BodyReader};
use super::keys::{self, Stored};
use super::sled_store::{Pointer, sled_failed};
use super::{FetchedRecords, RecordReader, StorageError};

/// Reads records of a state store that another thread writes to.
#[derive(Clone, Debug)]
pub struct StateReader {
    path: PathBuf,
    tree: SharedTree,
    bodies: BodyReader,
}

/// The current database, which the writing thread may replace with another that holds the same records.
#[derive(Clone, Debug)]
pub(super) struct SharedTree(Arc<RwLock<sled::Db>>);

impl SharedTree {
    pub(super) fn new(tree: &sled::Db) -> Self {
        Self(Arc::new(RwLock::new(tree.clone())))
    }

    /// Returns the current database. Do not keep it, because it may be replaced soon.
    pub(super) fn get(&self) -> sled::Db {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn replace(&self, tree: &sled::Db) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = tree.clone();
    }
}

/// A record's key and value; None if the value was being replaced while it was read.
pub type ScannedRecord = (Vec<u8>, Option<Bytes>);

/// The result of looking a key up; see [`StateReader::read_each`].
pub type LookupResult = (Vec<u8>, Option<Option<Bytes>>);

impl StateReader {
    pub(super) fn new(path: &Path, tree: &SharedTree, bodies: BodyReader) -> Self {
        Self { path: path.to_owned(), tree: tree.clone(), bodies }
    }

    /// Reads records of a group with keys above `after`, in key order, until their size reaches `bytes`. Returns at
    /// least one record if any is left.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn records(
        &self,
        group: GroupId,
        after: Option<&[u8]>,
        bytes: usize,
    ) -> Result<Vec<ScannedRecord>, StorageError> {
        let tree = self.tree.get();
        let generation = self.pointer(group, &tree)?.generation;
        let all = keys::records(group, generation);
        let start = match after {
            Some(key) if bodies::is_body(key) => keys::record(group, generation, &bodies::index_key(group, key)?),
            Some(key) => [keys::record(group, generation, key), vec![0]].concat(),
            None => all.start,
        };
        let mut records = Vec::new();
        let mut total = 0;
        let mut add = |key: Vec<u8>, value: Option<Bytes>| {
            total += key.len() + value.as_ref().map_or(0, Bytes::len);
            records.push((key, value));
            total < bytes
        };
        'reading: for pair in tree.range(start..all.end) {
            let (full, stored) = pair.map_err(sled_failed("read", &self.path))?;
            let key = full[keys::RECORD_KEY_OFFSET..].to_vec();
            let value = decode_value(&tree, &self.path, group, generation, &key, &stored).ok();
            if !bodies::is_body(&key) {
                if add(key, value) { continue } else { break }
            }
            // An index record is small, so it is never in chunks and cannot be half replaced.
            for (id, location) in bodies::locations(group, &key, &value.unwrap_or_default())? {
                let key = body_key(id);
                if after.is_none_or(|after| after < key.as_slice()) && !add(key, self.body_at(group, id, location)?) {
                    break 'reading;
                }
            }
        }
        Ok(records)
    }

    /// Reads the body of a message whose location was just read; None if the body is gone.
    fn body_at(&self, group: GroupId, id: Index, location: BodyLocation) -> Result<Option<Bytes>, StorageError> {
        match self.bodies.read_at(group, id, location)? {
            Some(body) => Ok(Some(body)),
            None => self.bodies.read(group, id, |key| self.index_record(group, key)),
        }
    }

    /// Reads an index record of bodies from the database and the generation that are in use now.
    fn index_record(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let tree = self.tree.get();
        let generation = self.pointer(group, &tree)?.generation;
        let stored = tree.get(keys::record(group, generation, key)).map_err(sled_failed("read", &self.path))?;
        stored.map(|stored| decode_value(&tree, &self.path, group, generation, key, &stored)).transpose()
    }

    /// Looks these keys up. The outer value is None if the record was being replaced while it was read, the inner one
    /// if there is no such record.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn read_each(&self, group: GroupId, keys: Vec<Vec<u8>>) -> Result<Vec<LookupResult>, StorageError> {
        let tree = self.tree.get();
        let generation = self.pointer(group, &tree)?.generation;
        let ids = keys.iter().filter(|key| bodies::is_body(key)).map(|key| bodies::id_of_key(group, key));
        let by_id =
            self.bodies.read_many(group, ids.collect::<Result<_, _>>()?, |key| self.index_record(group, key))?;
        let read = |key: Vec<u8>| {
            if bodies::is_body(&key) {
                let body = by_id.get(&bodies::id_of_key(group, &key)?).cloned();
                return Ok((key, Some(body)));
            }
            let stored = tree.get(keys::record(group, generation, &key)).map_err(sled_failed("read", &self.path))?;
            let found = match stored {
                None => Some(None),
                Some(stored) => decode_value(&tree, &self.path, group, generation, &key, &stored).ok().map(Some),
            };
            Ok((key, found))
        };
        keys.into_iter().map(read).collect()
    }

    fn pointer(&self, group: GroupId, tree: &sled::Db) -> Result<Pointer, StorageError> {
        let key = keys::pointer(group);
        let found = tree.get(&key).map_err(sled_failed("read", &self.path))?;
        let decoded = found.map(|value| record::decode(&key, &value)).transpose();
        let damaged =
            |bad: record::BadRecord| StorageError::Corrupt { what: format!("{}: {bad}", self.path.display()) };
        Ok(decoded.map_err(damaged)?.unwrap_or_default())
    }
}

impl RecordReader for StateReader {
    fn read_all(&self, group: GroupId, keys: Vec<Vec<u8>>) -> Result<FetchedRecords, StorageError> {
        let read = |(key, value): LookupResult| {
            let torn = || StorageError::Corrupt { what: format!("{group}: record {key:?} is being replaced") };
            let value = value.ok_or_else(torn)?;
            Ok((key, value))
        };
        self.read_each(group, keys)?.into_iter().map(read).collect()
    }
}

/// Decodes what is stored under a record's key and returns the record's value.
pub(super) fn decode_value(
    tree: &sled::Db,
    path: &Path,
    group: GroupId,
    generation: u32,
    key: &[u8],
    stored: &[u8],
) -> Result<Bytes, StorageError> {
    let damaged =
        |why: &str| StorageError::Corrupt { what: format!("{}: {group}: record {key:?} {why}", path.display()) };
    let stored = Stored::decode(stored).ok_or_else(|| damaged("has an unknown format"))?;
    let total = match stored {
        Stored::Inline(value) => return Ok(Bytes::copy_from_slice(value)),
        Stored::Chunked(total) => total,
    };
    let mut value = Vec::new();
    for number in 0..stored.chunks() {
        let chunk = tree.get(keys::chunk(group, generation, key, number)).map_err(sled_failed("read", path))?;
        value.extend_from_slice(&chunk.ok_or_else(|| damaged("lacks a chunk"))?);
    }
    if value.len() as u64 != total {
        return Err(damaged(&format!("has {} bytes in its chunks, not {total}", value.len())));
    }
    Ok(Bytes::from(value))
}

//! Answers a replica's reads, so that one damaged body does not fail the others.

use trine_replica::effect::{Fetch, Input};

use crate::{FetchedRecords, StateStore, StorageError};

/// Reads the records of a fetch with `read_all`.
///
/// # Errors
/// Any error of `read_all` but [`StorageError::DamagedBody`].
pub fn answer_fetch(
    fetch: &Fetch,
    read_all: impl Fn(Vec<Vec<u8>>) -> Result<FetchedRecords, StorageError>,
) -> Result<Input, StorageError> {
    let (ticket, mut damaged) = (fetch.ticket, Vec::new());
    match read_all(fetch.keys.clone()) {
        Err(StorageError::DamagedBody { .. }) => {}
        read => return Ok(Input::Fetched { ticket, records: read?, damaged }),
    }
    let mut records = Vec::new();
    for key in &fetch.keys {
        match read_all(vec![key.clone()]) {
            Err(StorageError::DamagedBody { id, .. }) => damaged.push(id),
            read => records.extend(read?),
        }
    }
    Ok(Input::Fetched { ticket, records, damaged })
}

/// Reads the records of a fetch from the store itself.
///
/// # Errors
/// As [`answer_fetch`].
pub fn answer_fetch_from(store: &(impl StateStore + ?Sized), fetch: &Fetch) -> Result<Input, StorageError> {
    let read = |key: Vec<u8>| store.read(fetch.group, &key).map(|value| (key, value));
    answer_fetch(fetch, |keys| keys.into_iter().map(read).collect())
}

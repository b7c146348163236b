//! Creates a data directory from a backup, with log and state as if a leader had sent the backup as a snapshot.
//!
//! ```text
//!   begin: the directory is empty ──▶ <data>/restoring ──▶ identity, log, state
//!   put, put, put: records into the state store, in the order of the backup; the last record of a key counts
//!   finish: the log begins where the state ends ──▶ everything is read back ──▶ ready, and <data>/restoring is removed
//! ```
//!
//! # Invariants
//! - While `restoring` exists, no node uses the directory: it would start with part of the data.
//! - A directory becomes ready only after every record, and the body of every live message, was read back.

use std::path::{Path, PathBuf};

use trine_primitives::ids::GroupId;
use trine_primitives::record::Change;
use trine_raft::SnapshotMeta;
use trine_replica::effect::Checkpoint;
use trine_replica::start::Bootstrap;
use trine_replica::{Machine, body_key};

use super::assemble::{assemble_groups, read_records};
use super::files::{create_directory, failed, is_empty, replace, sync_directory};
use super::identity::{Claim, DataDirectory, RESTORING, refused};
use super::log::LogsRecovered;
use super::{LogOptions, SegmentLog, StateDisk, StateOptions, StateStore as _, StorageError};

/// Maximum records and bytes of one batch.
const BATCH_RECORDS: usize = 512;
const BATCH_BYTES: usize = 512 * 1024;

/// A data directory that is being created.
#[derive(Debug)]
pub struct Restoring {
    path: PathBuf,
    directory: DataDirectory,
    log: SegmentLog,
    logs: LogsRecovered,
    state: StateDisk,
}

impl Restoring {
    /// Starts a restore into a directory that is empty or does not exist.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if the directory is not empty, in which case it stays unchanged; otherwise any disk
    /// error.
    pub fn begin(path: &Path, claim: &Claim, bootstrap: &Bootstrap) -> Result<Self, StorageError> {
        if !is_empty(path)? {
            return Err(refused(path, "it is not empty; a restore makes a new one"));
        }
        Self::begin_beside(path, claim, bootstrap)
    }

    /// Starts a restore into a directory that has no data of a node, but may have other files.
    pub(super) fn begin_beside(path: &Path, claim: &Claim, bootstrap: &Bootstrap) -> Result<Self, StorageError> {
        create_directory(path)?;
        replace(&path.join(RESTORING), b"A restore into this directory has begun, and has not ended.\n")?;
        let mut directory = DataDirectory::open_restoring(path, claim)?;
        directory.keep_bootstrap(bootstrap)?;
        let (log, logs) = SegmentLog::open(&directory.log_path(), directory.identity(), LogOptions::default())?;
        let groups = directory.identity().groups;
        let state = StateDisk::open_at(&directory.state_path(), true, groups, &StateOptions::default())?;
        Ok(Self { path: path.to_owned(), directory, log, logs, state })
    }

    /// Writes records of a group whose state will end at `meta`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn put(&mut self, group: GroupId, meta: &SnapshotMeta, changes: Vec<Change>) -> Result<(), StorageError> {
        let mut changes = changes.into_iter();
        loop {
            // The state store writes a checkpoint of this size as a single batch, and larger ones twice.
            let mut batch = Vec::new();
            let mut bytes = 0;
            for change in changes.by_ref() {
                bytes += change.key.len() + change.value.as_ref().map_or(0, Vec::len);
                batch.push(change);
                if batch.len() >= BATCH_RECORDS || bytes >= BATCH_BYTES {
                    break;
                }
            }
            if batch.is_empty() {
                return Ok(());
            }
            let meta = meta.clone();
            let written = Checkpoint { group, meta, changes: batch, whole: false };
            self.state.checkpoint(&written)?;
        }
    }

    /// Makes the data durable, reads it back and marks the directory as ready.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if the records form no valid state, or if a message has no body; otherwise any disk
    /// error.
    pub fn finish(self) -> Result<(), StorageError> {
        let Self { path, mut directory, mut log, logs, mut state } = self;
        state.sync()?;
        let groups = directory.identity().groups;
        for (group, found) in assemble_groups(groups, &mut log, logs, state.records())? {
            let damaged = |why: String| StorageError::Corrupt { what: format!("the backup of {group}: {why}") };
            let machine = read_records(&state, group, |records| Machine::restore(0, found.applied.clone(), records))?;
            let machine = machine.map_err(|bad| damaged(bad.to_string()))?;
            for (id, _) in machine.memory().blobs() {
                state
                    .read(group, &body_key(id))?
                    .ok_or_else(|| damaged("a large value of the cache is missing".into()))?;
            }
            for id in machine.queue().live_bodies(0, machine.last_id()) {
                state.read(group, &body_key(id))?.ok_or_else(|| damaged(format!("message {id} has no body")))?;
            }
            for id in machine.queue().live_values() {
                state.read(group, &body_key(id))?.ok_or_else(|| damaged("a value of a job is missing".into()))?;
            }
        }
        directory.mark_ready()?;
        let marker = path.join(RESTORING);
        std::fs::remove_file(&marker).map_err(failed("remove", &marker))?;
        sync_directory(&path)
    }
}

#[cfg(test)]
mod tests {
    use trine_primitives::ids::NodeId;
    use trine_primitives::record;
    use trine_replica::machine::GENERATION_KEY;

    use super::*;
    use crate::open;

    const G: GroupId = GroupId(1);

    fn claim() -> Claim {
        Claim { node: NodeId::numbered(1), cluster: Some(7), groups: 3, joins: false }
    }

    fn bootstrap() -> Bootstrap {
        Bootstrap::restored(trine_replica::Roster::default(), 0)
    }

    fn meta() -> SnapshotMeta {
        SnapshotMeta { index: 41, term: 5, log_ms: 9, elapsed_ms: 10, membership: None }
    }

    fn generation(value: u16) -> Vec<Change> {
        vec![Change { key: GENERATION_KEY.to_vec(), value: Some(record::encode(&value)) }]
    }

    #[test]
    fn log_and_state_continue_at_the_end_of_the_backup() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        let mut restoring = Restoring::begin(&path, &claim(), &bootstrap()).unwrap();
        restoring.put(G, &meta(), generation(3)).unwrap();
        restoring.put(G, &meta(), generation(4)).unwrap();
        restoring.finish().unwrap();
        let opened = open(&path, &Claim { cluster: None, ..claim() }, LogOptions::default()).unwrap();
        assert_eq!(opened.directory.identity().cluster, Some(7));
        let found = &opened.recovered[&G];
        assert_eq!((&found.base, &found.applied, found.entries.len()), (&meta(), &meta(), 0));
        assert_eq!((found.hard_state.term, found.hard_state.vote), (5, None));
        let records = found.state.iter().map(|(key, value)| (key.as_slice(), value.as_ref()));
        let machine = Machine::restore(0, found.applied.clone(), records).unwrap();
        assert_eq!(machine.generation(), 4, "the last of a key counts");
        // The generation is part of the state, so a snapshot passes it on.
        assert!(machine.records().iter().any(|(key, _)| key == GENERATION_KEY));
        assert_eq!(opened.recovered[&GroupId(0)].base, SnapshotMeta::default());
    }

    #[test]
    fn unfinished_restore_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let mut restoring = Restoring::begin(folder.path(), &claim(), &bootstrap()).unwrap();
        restoring.put(G, &meta(), generation(1)).unwrap();
        drop(restoring);
        let refused = open(folder.path(), &claim(), LogOptions::default()).unwrap_err();
        assert!(refused.to_string().contains("a restore into it has not ended"), "{refused}");
        let refused = Restoring::begin(folder.path(), &claim(), &bootstrap()).unwrap_err();
        assert!(refused.to_string().contains("it is not empty"), "{refused}");
    }

    #[test]
    fn records_that_form_no_valid_state_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let mut restoring = Restoring::begin(folder.path(), &claim(), &bootstrap()).unwrap();
        restoring.put(G, &meta(), vec![Change { key: b"l".to_vec(), value: Some(vec![1]) }]).unwrap();
        assert!(matches!(restoring.finish(), Err(StorageError::Corrupt { .. })));
        assert!(open(folder.path(), &claim(), LogOptions::default()).is_err());
    }
}

//! Opens a node's storage, and combines what the log and the state store hold of each group.
//!
//! A start compares first and cleans afterwards: [`examine`] finds all damage and changes nothing, and
//! [`Examined::take_over`] repairs what a crash has left.
//!
//! A snapshot is written to the state store first and to the log second. A crash in between leaves the state store
//! ahead:
//!
//! | applied state                        | cause                                           | action                          |
//! |--------------------------------------|-------------------------------------------------|---------------------------------|
//! | within the log, terms agree          | normal operation                                | replay the entries after it     |
//! | beyond the log, or of another term   | a snapshot was installed, its write was lost    | finish the write: base := state |
//! | before the log's base                | the state store has lost durable data           | refuse to start                 |
//!
//! Finishing the write is safe: a leader sends only committed entries in a snapshot, and nothing was acknowledged yet.
//! The recovered term may be older than the snapshot's, because the new hard state was in the lost write. In that case
//! the term is raised to the snapshot's, without a vote.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record::{SLAB_FIRST, body_key, slab_key};
use trine_raft::{HardState, Persist, Snapshot, SnapshotMeta};
use trine_replica::effect::Write;

use super::identity::{Claim, DataDirectory, Identity};
use super::log::{FoundLog, LogsRecovered};
use super::{
    LogOptions, LogRecovered, LogStore, Part, Records, Recovered, SegmentLog, StateDisk, StateLoad, StateOptions,
    StateStore, StorageError, state_disk,
};

/// Bytes that [`read_records`] loads at a time.
const PART_BYTES: usize = 256 * 1024;

/// Options of a node's storage.
#[derive(Clone, Debug, Default)]
pub struct StorageOptions {
    /// Options of the log.
    pub log: LogOptions,
    /// Options of the state store.
    pub state: StateOptions,
}

impl From<LogOptions> for StorageOptions {
    fn from(log: LogOptions) -> Self {
        Self { log, state: StateOptions::default() }
    }
}

/// A node's opened storage.
#[derive(Debug)]
pub struct Opened {
    /// The data directory, which stays locked until this is dropped.
    pub directory: DataDirectory,
    /// The log, to be passed to its writer.
    pub log: SegmentLog,
    /// The state store, to be passed to its writer.
    pub state: StateDisk,
    /// The recovered data of every group of the cluster, including groups that have never run.
    pub recovered: BTreeMap<GroupId, Recovered>,
}

/// Opens the storage in a data directory, or creates it.
///
/// # Errors
/// [`StorageError::Refused`] if the directory belongs to someone else, [`StorageError::Corrupt`] if something durable
/// is damaged or missing; otherwise any disk error.
pub fn open(path: &Path, claim: &Claim, options: impl Into<StorageOptions>) -> Result<Opened, StorageError> {
    let mut examined = examine(path, claim, options.into())?;
    load_records(&mut examined.stores.recovered, &examined.stores.state)?;
    examined.take_over()
}

/// A node's storage that is locked and checked, and still as it was found.
#[derive(Debug)]
pub struct Examined {
    /// The data directory, which stays locked until this is dropped.
    pub directory: DataDirectory,
    /// What the directory holds.
    pub stores: Stores,
    options: StorageOptions,
}

/// The log and the state store of a directory, for reading.
#[derive(Debug)]
pub struct Stores {
    /// The state store.
    pub state: StateDisk,
    /// Every group of the cluster, with an empty [`Recovered::state`]. The caller reads that with [`read_records`], so
    /// that the records of a large state are never in memory together.
    pub recovered: BTreeMap<GroupId, Recovered>,
    log: FoundLog,
    /// The writes that a crash has interrupted.
    repairs: Vec<Write>,
}

impl Stores {
    /// Reads both, and compares them. Creates the state store of a directory that is not ready.
    pub(super) fn read(path: &Path, identity: &Identity, options: &StorageOptions) -> Result<Self, StorageError> {
        // sled allocates 20 MiB of zeroed counters that it never uses. In fresh pages they take no memory, but they do
        // if they reuse the buffers in which the log was read. So sled comes first; its error waits for that of the log.
        let examined =
            identity.ready.then(|| StateDisk::examine_at(&path.join("state"), identity.groups, &options.state));
        let (log, logs) = FoundLog::read(&path.join("log"), identity, &options.log)?;
        let state = match examined {
            Some(examined) => examined?,
            None => StateDisk::open_at(&path.join("state"), true, identity.groups, &options.state)?,
        };
        let (recovered, repairs) =
            compare(identity.groups, logs, state.records()).map_err(|error| state.blamed(error))?;
        // The buffers in which the segments were read would otherwise add to the state, which is loaded next.
        trine_platform::release_free_memory();
        Ok(Self { state, recovered, log, repairs })
    }
}

/// The first half of [`open`]. In a directory that a node has used, it writes only the file `lock`.
///
/// # Errors
/// As [`open`].
pub fn examine(path: &Path, claim: &Claim, options: StorageOptions) -> Result<Examined, StorageError> {
    let directory = match DataDirectory::open(path, claim) {
        // Even its lock file needs a little free space.
        Err(error) if error.is_full() => {
            state_disk::free_space_to_start(&path.join("state"), &options.state)?;
            DataDirectory::open(path, claim)?
        }
        opened => opened?,
    };
    let stores = Stores::read(path, directory.identity(), &options)?;
    Ok(Examined { directory, stores, options })
}

impl Examined {
    /// Opens the storage for writing.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn take_over(self) -> Result<Opened, StorageError> {
        let Self { mut directory, stores: Stores { state, recovered, log, repairs }, options } = self;
        state_disk::free_space_to_start(&directory.state_path(), &options.state)?;
        // Resuming reads the last segment into a buffer. Give it back afterwards.
        let mut log = log.resume(options.log)?;
        trine_platform::release_free_memory();
        let state = state.take_over(&directory.state_path())?;
        repair(&mut log, &repairs)?;
        directory.mark_ready()?;
        Ok(Opened { directory, log, state, recovered })
    }
}

/// Passes a group's records to `read`, in key order and without the bodies that stay on disk. They are loaded a part at
/// a time.
///
/// # Errors
/// If the store fails. `read` has seen only some of the records then, so its result is dropped.
pub fn read_records<T>(
    state: &impl StateStore,
    group: GroupId,
    read: impl FnOnce(&mut dyn Iterator<Item = (Vec<u8>, Bytes)>) -> T,
) -> Result<T, StorageError> {
    let mut loaded = Ok(());
    let mut last_key = None;
    let parts = std::iter::from_fn(|| {
        // `false`: the group's own state, and not a snapshot that is still arriving.
        let part = load_part(state, group, false, last_key.as_deref(), PART_BYTES);
        let part = part.map_err(|error| loaded = Err(error)).ok()?;
        last_key = Some(part.last()?.0.clone());
        Some(part)
    });
    let result = read(&mut parts.flatten());
    loaded.map(|()| result)
}

/// Reads the next records that a machine is restored from, of the group's state or of the staged one: about `bytes_max`
/// bytes, in key order. Of the bodies, these are only the slabs of the cache's cells, which sort last.
pub(super) fn load_part(
    state: &(impl StateStore + ?Sized),
    group: GroupId,
    staged: bool,
    after: Option<&[u8]>,
    bytes_max: usize,
) -> Result<Records, StorageError> {
    // A slab is a body with the cache's state of many keys. Bodies and other records are read separately, so key order
    // takes three stages: the other records before the slabs, the slabs, and the other records after them.
    let others = || state.part(group, Part { staged, bodies: false }, after, bytes_max);
    let before_slabs = body_key(SLAB_FIRST - 1);
    let after_or_start = after.unwrap_or_default();
    if after_or_start < before_slabs.as_slice() {
        let mut first = others()?;
        first.retain(|(key, _)| *key < before_slabs);
        if !first.is_empty() {
            return Ok(first);
        }
    }
    if after_or_start <= slab_key(u64::MAX).as_slice() {
        let runs =
            state.part(group, Part { staged, bodies: true }, Some(after_or_start.max(&before_slabs)), bytes_max)?;
        if !runs.is_empty() {
            return Ok(runs);
        }
    }
    others()
}

/// Fills in the records of groups that were recovered without them.
pub(super) fn load_records(
    recovered: &mut BTreeMap<GroupId, Recovered>,
    state: &impl StateStore,
) -> Result<(), StorageError> {
    for (group, found) in recovered {
        found.state = read_records(state, *group, |records| records.collect())?;
    }
    Ok(())
}

/// Recovers every group, without its records. Writes that a crash interrupted are finished in the log, durably.
pub(super) fn assemble_groups(
    groups: u32,
    log: &mut impl LogStore,
    logs: LogsRecovered,
    state: &impl StateLoad,
) -> Result<BTreeMap<GroupId, Recovered>, StorageError> {
    let (recovered, repairs) = compare(groups, logs, state)?;
    repair(log, &repairs)?;
    Ok(recovered)
}

/// Recovers every group, without its records. Also returns the writes that a crash interrupted.
fn compare(
    groups: u32,
    mut logs: LogsRecovered,
    state: &impl StateLoad,
) -> Result<(BTreeMap<GroupId, Recovered>, Vec<Write>), StorageError> {
    let (mut recovered, mut repairs) = (BTreeMap::new(), Vec::new());
    for group in (0..groups).map(GroupId) {
        let found = logs.remove(&group).unwrap_or_default();
        let (group_recovered, repair) = assemble(group, found, state.applied_meta(group), Records::new())?;
        repairs.extend(repair);
        recovered.insert(group, group_recovered);
    }
    Ok((recovered, repairs))
}

fn repair(log: &mut impl LogStore, repairs: &[Write]) -> Result<(), StorageError> {
    repairs.iter().try_for_each(|write| log.append(write))?;
    log.sync()?;
    log.idle(0)
}

/// Recovers a group from its log and state. If a crash interrupted a snapshot, also returns the write that finishes it;
/// it must be in the log before the group starts.
///
/// # Errors
/// [`StorageError::Corrupt`] if the applied state ends before the log begins.
pub fn assemble(
    group: GroupId,
    log: LogRecovered,
    applied: SnapshotMeta,
    state: Records,
) -> Result<(Recovered, Option<Write>), StorageError> {
    let LogRecovered { hard_state, base, entries, journal } = log;
    if applied.index < base.index {
        let what = format!(
            "{group}: the state store has entries up to {}, but the log begins after {}",
            applied.index, base.index
        );
        return Err(StorageError::Corrupt { what });
    }
    let position = usize::try_from(applied.index - base.index).unwrap_or(usize::MAX);
    let term = match position {
        0 => Some(base.term),
        _ => entries.get(position - 1).map(|entry| entry.term),
    };
    if term == Some(applied.term) {
        return Ok((Recovered { hard_state, base, entries, journal, applied, state }, None));
    }
    if term.is_some() && position == 0 {
        let what = format!(
            "{group}: entry {} has term {} in the state store, but term {} in the log",
            base.index, applied.term, base.term
        );
        return Err(StorageError::Corrupt { what });
    }
    mark(Rare::InstallFinished);
    let raised = (hard_state.term < applied.term).then_some(HardState { term: applied.term, vote: None });
    let snapshot = Snapshot { meta: applied.clone(), ..Snapshot::default() };
    let raft = Persist { hard_state: raised, snapshot: Some(snapshot), ..Persist::default() };
    let repair = Write { group, sequence: 0, raft: Some(raft), journal: Vec::new(), compact: None };
    let hard_state = raised.unwrap_or(hard_state);
    let recovered = Recovered { hard_state, base: applied.clone(), entries: Vec::new(), journal, applied, state };
    Ok((recovered, Some(repair)))
}

#[cfg(test)]
mod tests {
    use trine_primitives::record::Change;

    use super::super::testing::*;
    use super::*;

    fn log(entries_to: u64) -> LogRecovered {
        let entries = (6..=entries_to).map(|index| entry(index, 3)).collect();
        LogRecovered { hard_state: HardState { term: 3, vote: None }, base: meta(5, 2), entries, journal: Vec::new() }
    }

    #[test]
    fn records_are_read_a_part_at_a_time_and_an_error_is_not_their_end() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = StateDisk::open_at(&folder.path().join("state"), true, 3, &StateOptions::default()).unwrap();
        let mut written = checkpoint(G, 5, 1, &[]);
        written.changes.extend((0..6).map(|run| Change { key: slab_key(run), value: Some(vec![1; PART_BYTES / 2]) }));
        store.checkpoint(&written).unwrap();
        assert_eq!(read_records(&store, G, |records| records.count()).unwrap(), 6);
        let mut seen = 0;
        let read = read_records(&store, G, |records| {
            records.next();
            std::fs::remove_dir_all(folder.path().join("state/bodies")).unwrap();
            seen = 1 + records.count();
        });
        assert!(read.is_err() && seen == 2, "{seen} records");
    }

    #[test]
    fn state_within_the_log_needs_no_repair() {
        for (applied, entries_to) in [(meta(5, 2), 5), (meta(5, 2), 8), (meta(6, 3), 8), (meta(8, 3), 8)] {
            let (recovered, repair) = assemble(G, log(entries_to), applied.clone(), Vec::new()).unwrap();
            assert_eq!((recovered.applied, repair), (applied, None));
            assert_eq!(recovered.entries, log(entries_to).entries);
        }
    }

    #[test]
    fn installed_snapshot_whose_write_is_missing_is_finished() {
        for applied in [meta(9, 4), meta(7, 4), meta(9, 3)] {
            let (recovered, repair) = assemble(G, log(8), applied.clone(), Vec::new()).unwrap();
            assert_eq!((&recovered.base, &recovered.applied), (&applied, &applied));
            assert_eq!(recovered.entries, []);
            assert_eq!(recovered.hard_state.term, applied.term.max(3));
            let raft = repair.unwrap().raft.unwrap();
            assert_eq!(raft.snapshot.unwrap().meta, applied);
            assert_eq!(raft.hard_state.is_some(), applied.term > 3);
        }
    }

    #[test]
    fn state_that_ends_before_the_log_begins_is_refused() {
        for applied in [SnapshotMeta::default(), meta(4, 2), meta(5, 1)] {
            assert!(matches!(assemble(G, log(8), applied, Vec::new()), Err(StorageError::Corrupt { .. })));
        }
    }
}

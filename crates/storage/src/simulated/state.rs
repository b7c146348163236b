//! The state store of a simulated node: records in memory, with the changes that no sync has covered kept apart.
//!
//! It is stricter than the real store, to find bugs in our own code: a write that truncates the log above the durable
//! state is an error, and so is a checkpoint or snapshot older than the state.
//!
//! # What the model rests on
//! It promises no more than [`SledStore`](crate::SledStore) does on sled 0.34.7 with real syncs.
//!
//! | the model | the real store |
//! | --- | --- |
//! | A crash keeps a prefix of the unsynced writes | sled's threads write buffers in any order, but an open ends the log at the first gap and erases what follows. sled reuses a segment only after a synced header calls its replacements stable |
//! | A checkpoint survives whole or not at all | A batch begins with a manifest that names its end, and an open drops a batch whose end is missing. One batch commits a staged checkpoint, and an open applies its chunks again |
//! | A snapshot survives whole or not at all, and no staged piece does | One batch moves the group's pointer. An open discards the generations that no pointer names |
//! | A kill loses as much as a power cut, and what a start finds is durable | sled's buffers are in the process. An open syncs the file before and after sled reads it |
//! | A write that fails may survive, and nothing is written after it | The error may come after the batch that commits |
//!
//! # Caveats
//! - The first row is false if sled's syncs are not real. Only `tests/torture` can see that.
//! - The model has no rewrite, its bytes do not rot, and its start needs no free space.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_primitives::record::{self, Change, prefix};
use trine_raft::{Snapshot, SnapshotMeta};
use trine_replica::effect::{Checkpoint, Write};

use crate::{Part, Records, StateLoad, StateStore, StorageError, Visitor, corrupt};

/// The applied state of one group.
#[derive(Clone, Debug, Default)]
struct GroupState {
    applied: SnapshotMeta,
    records: BTreeMap<Vec<u8>, Bytes>,
}

impl GroupState {
    fn apply(&mut self, checkpoint: &Checkpoint) {
        self.applied = checkpoint.meta.clone();
        change_records(&mut self.records, &checkpoint.changes);
    }
}

fn change_records(records: &mut BTreeMap<Vec<u8>, Bytes>, changes: &[Change]) {
    for Change { key, value } in changes {
        match value {
            Some(value) => records.insert(key.clone(), Bytes::copy_from_slice(value)),
            None => records.remove(key),
        };
    }
}

/// A write that no sync has covered.
#[derive(Clone, Debug)]
enum Unsynced {
    Checkpoint(Checkpoint),
    Install(GroupId, GroupState),
}

impl Unsynced {
    fn apply(&self, groups: &mut BTreeMap<GroupId, GroupState>) {
        match self {
            Self::Checkpoint(checkpoint) => groups.entry(checkpoint.group).or_default().apply(checkpoint),
            Self::Install(group, state) => drop(groups.insert(*group, state.clone())),
        }
    }
}

/// The applied state of a simulated node's groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimState {
    durable: BTreeMap<GroupId, GroupState>,
    state: BTreeMap<GroupId, GroupState>,
    /// Staged snapshot pieces. A crash loses them.
    staged: BTreeMap<GroupId, BTreeMap<Vec<u8>, Bytes>>,
    /// Writes since the last sync.
    pending: Vec<Unsynced>,
    /// Whether an operation has failed since the last crash.
    failed: bool,
    /// Whether all operations fail.
    pub(crate) refuses: bool,
}

impl SimState {
    /// The number of writes that no sync has covered yet.
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Cuts the power: only the first `keep` of the pending writes survive.
    pub(crate) fn crash(&mut self, keep: usize) {
        self.pending.drain(..).take(keep).for_each(|write| write.apply(&mut self.durable));
        self.failed = false;
        self.state = self.durable.clone();
        self.staged.clear();
    }

    /// Fails if a write truncates the log above the durable state, which the node must never do.
    pub(crate) fn check_order(&self, write: &Write) -> Result<(), StorageError> {
        let durable = self.durable.get(&write.group).map_or(0, |state| state.applied.index);
        let snapshot = write.raft.as_ref().and_then(|raft| raft.snapshot.as_ref()).map(|snapshot| snapshot.meta.index);
        let cuts = [snapshot, write.compact.as_ref().map(|meta| meta.index)];
        match cuts.into_iter().flatten().find(|index| *index > durable) {
            Some(index) => Err(corrupt(
                write.group,
                &format!("the log is truncated at {index}, but the durable state ends at {durable}"),
            )),
            None => Ok(()),
        }
    }

    /// The index that the state of a group is applied to, synced or not.
    fn applied_index(&self, group: GroupId) -> u64 {
        self.state.get(&group).map_or(0, |state| state.applied.index)
    }

    fn check_working(&mut self) -> Result<(), StorageError> {
        self.failed |= self.refuses;
        if self.failed { Err(refused("write the state")) } else { Ok(()) }
    }

    /// The first write that fails still joins `pending`, because a real write may reach the disk before its error.
    fn write(&mut self, write: Unsynced) -> Result<(), StorageError> {
        if !self.failed {
            write.apply(&mut self.state);
            self.pending.push(write);
        }
        self.check_working()
    }
}

/// The error of a disk that was told to fail.
pub(crate) fn refused(what: &str) -> StorageError {
    StorageError::Io { what: what.to_owned(), source: std::io::Error::other("input/output error") }
}

impl StateStore for SimState {
    fn checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        let index = checkpoint.meta.index;
        let applied = self.applied_index(checkpoint.group);
        if index < applied {
            return Err(corrupt(checkpoint.group, &format!("a checkpoint at {index} after one at {applied}")));
        }
        self.write(Unsynced::Checkpoint(checkpoint.clone()))
    }

    fn install(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        let records: BTreeMap<Vec<u8>, Bytes> = match snapshot.staged {
            true => self.staged.remove(&group).ok_or_else(|| corrupt(group, "no snapshot is staged"))?,
            false => {
                let records = record::decode_records(&snapshot.data).map_err(|bad| corrupt(group, &bad.to_string()))?;
                records.into_iter().collect()
            }
        };
        let applied = self.applied_index(group);
        if snapshot.meta.index < applied {
            let index = snapshot.meta.index;
            return Err(corrupt(group, &format!("a snapshot at {index} is older than the state at {applied}")));
        }
        self.write(Unsynced::Install(group, GroupState { applied: snapshot.meta.clone(), records }))?;
        StateStore::sync(self)
    }

    fn part(
        &self,
        group: GroupId,
        part: Part,
        after: Option<&[u8]>,
        bytes_max: usize,
    ) -> Result<Records, StorageError> {
        let own = self.state.get(&group).map(|state| &state.records);
        let records = if part.staged { self.staged.get(&group) } else { own };
        let mut bytes = 0;
        let of_part = records.into_iter().flatten().filter(|(key, _)| {
            (key.first() == Some(&prefix::BODY)) == part.bodies && after.is_none_or(|after| key.as_slice() > after)
        });
        let fits = |(key, value): &(&Vec<u8>, &Bytes)| {
            let before = bytes;
            bytes += key.len() + value.len();
            before < bytes_max
        };
        Ok(of_part.take_while(fits).map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn stage(&mut self, group: GroupId, first: bool, changes: &[Change]) -> Result<(), StorageError> {
        self.check_working()?;
        if first {
            self.staged.insert(group, BTreeMap::new());
        }
        let staged = self.staged.get_mut(&group).ok_or_else(|| corrupt(group, "a snapshot has no beginning"))?;
        change_records(staged, changes);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.check_working()?;
        self.pending.drain(..).for_each(|write| write.apply(&mut self.durable));
        Ok(())
    }

    fn read(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.state.get(&group).and_then(|state| state.records.get(key)).cloned())
    }
}

impl StateLoad for SimState {
    fn applied_meta(&self, group: GroupId) -> SnapshotMeta {
        self.state.get(&group).map(|state| state.applied.clone()).unwrap_or_default()
    }

    fn for_each_body(&self, group: GroupId, visit: Visitor<'_>) -> Result<(), StorageError> {
        let mut records = self.state.get(&group).into_iter().flat_map(|state| &state.records);
        records.try_for_each(|(key, value)| if key.first() == Some(&prefix::BODY) { visit(key, value) } else { Ok(()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_write_that_fails_may_survive_and_no_later_one() {
        let group = GroupId(0);
        let meta = |index| SnapshotMeta { index, ..SnapshotMeta::default() };
        let checkpoint = |index| Checkpoint { group, meta: meta(index), changes: Vec::new(), whole: false };
        let snapshot = Snapshot { meta: meta(1), data: record::encode_records([].into_iter()), staged: false };
        for (installs, keep) in [(false, 0), (false, 2), (true, 0), (true, 2)] {
            let mut state = SimState { refuses: true, ..SimState::default() };
            let written = if installs { state.install(group, &snapshot) } else { state.checkpoint(&checkpoint(1)) };
            state.refuses = false;
            assert!(written.is_err() && state.checkpoint(&checkpoint(2)).is_err());
            state.crash(keep);
            assert_eq!(state.applied_index(group), u64::from(keep > 0));
            state.checkpoint(&checkpoint(2)).unwrap();
        }
    }
}

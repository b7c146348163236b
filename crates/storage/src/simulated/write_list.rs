//! The simulated disk of one node as a list of writes. Both stores are in memory, with what a crash would lose kept
//! apart.
//!
//! Each store has a *durable* and a *pending* part. A sync moves the pending part over. A [`SimDisk::crash`] drops it
//! except for a prefix that the test chooses, because the kernel may have written some of it. Only a prefix can
//! survive, since the real log chains its records and sled recovers a prefix. To find bugs in our own code, this disk
//! is stricter than the real stores: it fails if a write carries a snapshot that the state store does not hold yet, or
//! if a compaction goes beyond the durable state.
//!
//! It is deterministic: ordered maps only, no clock, no randomness.
//!
//! Caveat: a record is either complete or missing. [`ByteDisk`](super::ByteDisk) covers torn, lost and flipped bytes;
//! this disk is faster, and states on one page what both must do.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_replica::effect::Write;

use super::state::{SimState, refused};
use super::{Draw, Failing, SimulatedDisk};
use crate::fold::{Fold, RecordLocation};
use crate::{LogStore, Recovered, StateLoad, StateStore, StorageError, assemble, corrupt, read_records};

/// The disk of a simulated node.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    /// The log as a crash would leave it, without `pending_log`.
    durable_log: BTreeMap<GroupId, Fold>,
    /// The log with everything appended.
    log: BTreeMap<GroupId, Fold>,
    /// Writes since the last sync of the log.
    pending_log: Vec<Write>,
    state: SimState,
    failing: Option<Failing>,
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of writes to the log that no sync has covered yet.
    pub fn pending_writes(&self) -> usize {
        self.pending_log.len()
    }

    /// Cuts the power. The first `keep` unsynced writes to the log survive, and no unsynced checkpoint.
    pub fn crash(&mut self, keep: usize) {
        self.crash_keeping(keep, 0);
    }

    /// Like [`SimDisk::crash`], but the first `keep_checkpoints` pending checkpoints survive as well.
    pub fn crash_keeping(&mut self, keep_writes: usize, keep_checkpoints: usize) {
        let writes: Vec<_> = self.pending_log.drain(..).take(keep_writes).collect();
        for write in &writes {
            fold(&mut self.durable_log, write).expect("it fitted when it was appended");
        }
        self.log = self.durable_log.clone();
        self.state.crash(keep_checkpoints);
    }

    /// Returns what a replica of the group recovers when its node starts on this disk. Call it after a
    /// [`SimDisk::crash`], because it sees everything appended. If a crash came between the install of a snapshot and
    /// its write, that write is finished here.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if log and state contradict each other, which means a bug in the code that wrote them.
    pub fn recover(&mut self, group: GroupId) -> Result<Recovered, StorageError> {
        let fold = self.log.get(&group).cloned().unwrap_or_default();
        let log = fold.into_recovered().map_err(|inconsistency| corrupt(group, &inconsistency.0))?;
        let state = read_records(&self.state, group, |records| records.collect())?;
        let (recovered, repair) = assemble(group, log, self.state.applied_meta(group), state)?;
        if let Some(write) = repair {
            self.append(&write)?;
            self.sync()?;
        }
        Ok(recovered)
    }
}

fn fold(log: &mut BTreeMap<GroupId, Fold>, write: &Write) -> Result<(), StorageError> {
    let fold = log.entry(write.group).or_default();
    fold.apply(write, RecordLocation::default(), true, None)
        .map_err(|inconsistency| corrupt(write.group, &inconsistency.0))
}

impl LogStore for SimDisk {
    fn append(&mut self, write: &Write) -> Result<(), StorageError> {
        if self.failing == Some(Failing::Write) {
            return Err(refused("write the log"));
        }
        self.state.check_order(write)?;
        fold(&mut self.log, write)?;
        self.pending_log.push(write.clone());
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        if self.failing == Some(Failing::Sync) {
            return Err(refused("sync the log"));
        }
        for write in std::mem::take(&mut self.pending_log) {
            fold(&mut self.durable_log, &write)?;
        }
        Ok(())
    }
}

impl SimulatedDisk for SimDisk {
    fn state(&mut self) -> &mut dyn StateStore {
        &mut self.state
    }
    fn start(&mut self, groups: u32) -> Result<BTreeMap<GroupId, Recovered>, StorageError> {
        (0..groups).map(GroupId).map(|group| Ok((group, self.recover(group)?))).collect()
    }

    fn hand_over(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn copy(&self) -> Option<Box<dyn SimulatedDisk>> {
        Some(Box::new(self.clone()))
    }

    fn die(&mut self, _power: bool, below: Draw<'_>) {
        let keep_writes = below(self.pending_log.len() as u64 + 1) as usize;
        let keep_checkpoints = below(self.state.pending() as u64 + 1) as usize;
        self.crash_keeping(keep_writes, keep_checkpoints);
    }

    fn fail(&mut self, failing: Failing) {
        self.failing = Some(failing);
        self.state.refuses |= failing == Failing::State;
    }

    fn fill(&mut self) {
        // On this disk the log never runs out of space; only the state store grows.
        self.state.refuses = true;
    }

    fn clear_faults(&mut self) {
        self.failing = None;
        self.state.refuses = false;
    }

    fn rot(&mut self, _below: Draw<'_>) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::testing::*;

    #[test]
    fn crash_keeps_the_requested_prefix() {
        for keep in 0..=4 {
            let mut disk = SimDisk::new();
            disk.append(&entries(G, 1, 1, 1)).unwrap();
            disk.sync().unwrap();
            for index in 2..=4 {
                disk.append(&entries(G, index, index, 1)).unwrap();
            }
            assert_eq!(disk.pending_writes(), 3);
            disk.crash(keep);
            assert_eq!((disk.recover(G).unwrap().entries.len(), disk.pending_writes()), (1 + keep.min(3), 0));
        }
    }

    #[test]
    fn unsynced_checkpoints_are_lost_unless_kept() {
        for (keep, found) in [(0, 2), (1, 3), (9, 4)] {
            let mut disk = SimDisk::new();
            disk.append(&entries(G, 1, 9, 1)).unwrap();
            disk.sync().unwrap();
            disk.state.checkpoint(&checkpoint(G, 2, 1, &[("q", Some("2"))])).unwrap();
            disk.state.sync().unwrap();
            for (index, value) in [(3, "3"), (4, "4")] {
                disk.state.checkpoint(&checkpoint(G, index, 1, &[("q", Some(value))])).unwrap();
            }
            assert_eq!((disk.state.pending(), disk.state.read(G, b"q").unwrap().unwrap()), (2, Bytes::from("4")));
            disk.crash_keeping(0, keep);
            let recovered = disk.recover(G).unwrap();
            assert_eq!((recovered.applied.index, &recovered.state[0].1[..]), (found, found.to_string().as_bytes()));
        }
    }

    #[test]
    fn log_is_not_truncated_beyond_the_durable_state() {
        let mut disk = SimDisk::new();
        disk.append(&entries(G, 1, 9, 1)).unwrap();
        disk.state.checkpoint(&checkpoint(G, 5, 1, &[])).unwrap();
        assert!(disk.append(&compaction(G, 5, 1)).is_err(), "the checkpoint is not durable");
        disk.state.sync().unwrap();
        assert!(disk.append(&compaction(G, 6, 1)).is_err());
        disk.append(&compaction(G, 5, 1)).unwrap();
        let snapshot = snapshot(20, 2, &[]);
        assert!(disk.append(&restored(G, &snapshot)).is_err(), "the snapshot is not installed");
        disk.state.install(G, &snapshot).unwrap();
        disk.append(&restored(G, &snapshot)).unwrap();
    }
}

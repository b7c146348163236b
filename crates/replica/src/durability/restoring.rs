//! A follower restores a snapshot from its leader, a part of it at each tick.
//!
//! ```text
//!   snapshot, or what is staged of it ──▶ a new machine gets some records at each tick ──▶ it replaces the old one ──▶ the write leaves for the disk
//! ```
//!
//! In between the replica answers heartbeats and votes like any other. So its leader still counts it and keeps the
//! entries that it will need, and if the leader fails, the others can elect the next.
//!
//! # Invariants
//! - The state on disk is replaced only after the whole snapshot was read. If this program cannot read the snapshot,
//!   the node stops, and keeps its old state.
//! - Raft's writes leave in their order: all later ones wait for the one with the snapshot. Terms and votes do not, and
//!   neither does the cache's journal: clients wait for it, and so do the nodes that want this one's lines.
//! - Until the snapshot is read, the old machine stands still. Raft hands out no entries before the snapshot is
//!   durable, and does not campaign.

use std::collections::VecDeque;

use bytes::Bytes;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record::{self, BadRecord, Decoder, prefix};
use trine_queue as queue;
use trine_raft::{Persist, Snapshot};

use crate::Setup;
use crate::durability::Durability;
use crate::durability::checkpoint::Checkpoints;
use crate::effect::SnapshotIo;
use crate::group::Group;
use crate::machine::Machine;
use crate::recovered::Records;
use crate::step::Step;

/// The location of a snapshot's records.
#[derive(Debug)]
enum Source {
    /// In the snapshot's bytes, as for the empty state of a replica that has left its group.
    Whole(Decoder),
    /// In the state store, which is asked for some at a time.
    Staged(Loading),
}

/// Records that are being loaded from the state store.
#[derive(Debug, Default)]
struct Loading {
    /// Loaded, and not restored yet.
    records: VecDeque<(Vec<u8>, Bytes)>,
    last_key: Option<Vec<u8>>,
    /// The state store was asked for more.
    asked: bool,
    /// The state store has no more records.
    ended: bool,
}

impl Source {
    /// The next record; None if there is none yet, or none any more.
    fn next(&mut self) -> Option<Result<(Bytes, Bytes), BadRecord>> {
        match self {
            Self::Whole(records) => records.next(),
            Self::Staged(loading) => {
                let (key, value) = loading.records.pop_front()?;
                Some(Ok((key.into(), value)))
            }
        }
    }

    fn has_ended(&self) -> bool {
        match self {
            Self::Whole(_) => true,
            Self::Staged(loading) => loading.ended,
        }
    }
}

/// A snapshot that is being restored.
#[derive(Debug)]
pub(super) struct Restoring {
    records: Source,
    machine: Machine,
    finishing: queue::Finishing,
    /// Raft's write with the snapshot, and those after it.
    pub(super) held: Vec<Persist>,
}

impl Restoring {
    fn new(setup: &Setup, snapshot: &Snapshot) -> Result<Self, BadRecord> {
        let records = if snapshot.staged {
            Source::Staged(Loading::default())
        } else {
            Source::Whole(Decoder::new(snapshot.data.clone())?)
        };
        let mut machine = Machine::unrestored(setup.generation, snapshot.meta.clone());
        machine.memory.set_evictable(&setup.timing.cache.evictable);
        Ok(Self { records, machine, finishing: queue::Finishing::default(), held: Vec::new() })
    }

    /// Restores records until they weigh `bytes_max`, at least one. Returns whether the snapshot is complete.
    fn advance(&mut self, bytes_max: usize) -> Result<bool, BadRecord> {
        let mut bytes = 0;
        while let Some(record) = self.records.next() {
            let (key, value) = record?;
            if !is_lost_by_planted_bug(&key) {
                self.machine.restore_record(&key, &value)?;
            }
            bytes += weight(&key, &value);
            if bytes >= bytes_max {
                return Ok(false);
            }
        }
        if !self.records.has_ended() {
            return Ok(false);
        }
        self.machine.finish_restore(&mut self.finishing, bytes_max.div_ceil(MESSAGE_WEIGHT))
    }

    /// Accepts the records that the state store has loaded.
    pub(super) fn loaded(&mut self, records: Records) {
        let Source::Staged(loading) = &mut self.records else { return };
        loading.asked = false;
        match records.last() {
            Some((key, _)) => loading.last_key = Some(key.clone()),
            None => loading.ended = true,
        }
        loading.records.extend(records);
    }

    /// The next load for the state store, if few records are left.
    fn load(&mut self, bytes_max: usize) -> Option<SnapshotIo> {
        let Source::Staged(loading) = &mut self.records else { return None };
        if loading.asked || loading.ended || loading.records.len() > RECORDS_AHEAD {
            return None;
        }
        let loaded_bytes: usize = loading.records.iter().map(|(_, value)| value.len()).sum();
        if loaded_bytes > bytes_max.saturating_mul(4) {
            return None;
        }
        loading.asked = true;
        Some(SnapshotIo::Load { after: loading.last_key.clone(), bytes_max })
    }
}

fn is_lost_by_planted_bug(key: &[u8]) -> bool {
    (bugs::has(Bug::SessionsLeftOutOfSnapshots) && key.first() == Some(&prefix::SESSION))
        || (bugs::has(Bug::DedupLeftOutOfSnapshots) && queue::is_dedup(key))
}

/// With this many loaded records left, the state store is asked for more: about as many as one tick restores.
const RECORDS_AHEAD: usize = 4096;
/// The weight of a message when its position in the order of its queue is derived.
const MESSAGE_WEIGHT: usize = 64;

/// The cost of restoring a record, in bytes of a queue's index that take the same time.
fn weight(key: &[u8], value: &[u8]) -> usize {
    match key.first() {
        Some(&prefix::BODY) if record::is_loaded(key) => 64 + value.len() / 2,
        // Any other body stays on the disk.
        Some(&prefix::BODY) => 4,
        // The value is copied unchanged.
        Some(&prefix::CACHE) => 64 + value.len() / 16,
        _ => 64 + value.len(),
    }
}

impl Durability {
    /// Begins to replace this replica's state with the leader's snapshot. A small one is restored at once.
    pub(crate) fn begin_restore(&mut self, group: &mut Group, step: &mut Step, snapshot: &Snapshot) {
        match Restoring::new(&group.setup, snapshot) {
            Ok(restoring) => self.restoring = Some(restoring),
            Err(error) => return cannot_restore(group, &error),
        }
        self.checkpoints = Checkpoints::new(snapshot.meta.index, snapshot.meta.index);
        self.wipes.state_replaced(snapshot.meta.index);
        group.is_restoring = true;
        self.continue_restore(group, step);
    }

    /// Restores the next part of a snapshot, if there is one.
    pub(crate) fn continue_restore(&mut self, group: &mut Group, step: &mut Step) {
        let Some(restoring) = &mut self.restoring else { return };
        let at_once = bugs::has(Bug::SnapshotRestoredInOneTurn);
        let bytes_max = if at_once { usize::MAX } else { group.setup.timing.restore_bytes_max };
        let advanced = restoring.advance(bytes_max);
        if let Some(load) = restoring.load(bytes_max) {
            step.effects.snapshot_io.push((group.setup.group, load));
        }
        match advanced {
            Ok(true) => self.finish_restore(group, step),
            Ok(false) => mark(Rare::RestoredInParts),
            Err(error) => cannot_restore(group, &error),
        }
    }

    fn finish_restore(&mut self, group: &mut Group, step: &mut Step) {
        let Some(Restoring { machine, held, .. }) = self.restoring.take() else { return };
        group.is_restoring = false;
        if machine.level() > group.setup.build.level_max {
            group.check_level(machine.roster());
            group.fatal.get_or_insert_with(|| "the snapshot from the leader is from a newer version".to_owned());
            return;
        }
        group.replace_machine(machine);
        for persist in held {
            self.write_raft(group, step, persist);
        }
    }
}

fn cannot_restore(group: &mut Group, error: &BadRecord) {
    group.fatal.get_or_insert_with(|| format!("the snapshot from the leader cannot be read: {error}"));
}

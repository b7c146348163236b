//! Snapshots in pieces, on the node that sends them and on the one that receives them.
//!
//! ```text
//!   sending:    the bodies ──▶ the other records ──▶ what checkpoints have changed behind the reader ──▶ the end
//!   receiving:  changes, one after the other ──▶ staged beside the group's state ──▶ installed in its place
//! ```
//! The bodies are most of a large state, and they never change: they are added behind the last one, and removed. So
//! while they are read, hardly anything has to be read again. The last piece is read between two checkpoints, and the
//! state is that of the earlier one.
//!
//! # Invariants
//! - Between two calls, a snapshot that is being sent has no more in memory than the keys that were changed behind the
//!   reader, and these have a limit.
//! - A checkpoint *completes* the state store if it leaves the whole state there, bodies included. Any other checkpoint
//!   ends the snapshots of its group that are being sent.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::{GroupId, Index};
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record::{self, Change, prefix};
use trine_raft::{Piece, PieceWanted, SnapshotMeta, Stage};
use trine_replica::effect::{Checkpoint, SnapshotIo, SnapshotIoDone};

use super::archive::Archives;
use super::assemble::load_part;
use super::{Part, StateStore, StorageError};

/// From so many changed keys on, the changed records are sent before any others are read.
const CHANGED_SOON: usize = 64 * 1024;
/// With more changed keys than this, the follower cannot keep up, and the snapshot begins again.
const CHANGED_MAX: usize = 1024 * 1024;
/// Largest record that is received.
const RECORD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The snapshots in pieces that a node sends and receives.
#[derive(Debug, Default)]
pub struct Pieces {
    sending: BTreeMap<GroupId, Sending>,
    /// Received bytes at whose end a record is still incomplete.
    incomplete: BTreeMap<GroupId, Vec<u8>>,
    /// The last checkpoint of each group, if it completed the state store.
    complete: BTreeMap<GroupId, SnapshotMeta>,
    /// The entries that save a follower its snapshot.
    archives: Archives,
}

/// A snapshot that is being read.
#[derive(Debug)]
struct Sending {
    number: u64,
    reader: Reader,
    /// The records that have changed since they were read.
    changed: BTreeSet<Vec<u8>>,
}

/// How far the records were read.
#[derive(Debug, PartialEq)]
enum Reader {
    /// The bodies up to this one.
    Bodies(Option<Vec<u8>>),
    /// All bodies, and the others up to this one.
    Others(Option<Vec<u8>>),
    /// Everything.
    Done,
}

impl Reader {
    fn has_read(&self, key: &[u8]) -> bool {
        let is_body = key.first() == Some(&prefix::BODY);
        match self {
            Self::Bodies(last) => is_body && last.as_deref() >= Some(key),
            Self::Others(last) => is_body || last.as_deref() >= Some(key),
            Self::Done => true,
        }
    }
}

impl Sending {
    /// Reads the next piece, of `bytes_max` bytes and what the last record has beyond them. Returns whether it is
    /// the last. After an error, `bytes` has the records so far, and the next call goes on behind them.
    fn read(
        &mut self,
        store: &(impl StateStore + ?Sized),
        group: GroupId,
        bytes_max: usize,
        bytes: &mut Vec<u8>,
    ) -> Result<bool, StorageError> {
        while bytes.len() < bytes_max {
            let (bodies, last) = match &self.reader {
                Reader::Bodies(last) if self.changed.len() < CHANGED_SOON => (true, last),
                Reader::Others(last) if self.changed.len() < CHANGED_SOON => (false, last),
                _ => {
                    let Some(key) = self.changed.first() else { break };
                    let value = store.read(group, key)?;
                    record::push_change(bytes, key, value.as_deref());
                    self.changed.pop_first();
                    continue;
                }
            };
            let part = Part { staged: false, bodies };
            let records = store.part(group, part, last.as_deref(), bytes_max - bytes.len())?;
            records.iter().for_each(|(key, value)| record::push_change(bytes, key, Some(value)));
            self.reader = match records.into_iter().next_back() {
                Some((key, _)) if bodies => Reader::Bodies(Some(key)),
                Some((key, _)) => Reader::Others(Some(key)),
                None if bodies => Reader::Others(None),
                None => Reader::Done,
            };
        }
        Ok(self.reader == Reader::Done && self.changed.is_empty())
    }
}

impl Pieces {
    /// Notes a checkpoint that was just written.
    pub fn checkpointed(&mut self, checkpoint: &Checkpoint) {
        let group = checkpoint.group;
        if !checkpoint.whole {
            self.sending.remove(&group);
            self.complete.remove(&group);
            return;
        }
        self.complete.insert(group, checkpoint.meta.clone());
        let Some(sending) = self.sending.get_mut(&group) else { return };
        let changed = checkpoint.changes.iter().filter(|change| sending.reader.has_read(&change.key));
        sending.changed.extend(changed.map(|change| change.key.clone()));
        if sending.changed.len() > CHANGED_MAX {
            self.sending.remove(&group);
        }
    }

    /// Notes that a group's state was replaced.
    pub fn installed(&mut self, group: GroupId) {
        self.sending.remove(&group);
        self.complete.remove(&group);
        self.incomplete.remove(&group);
    }

    /// Does what a replica asks for.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`]: try again later. Any other error is final.
    pub fn work(
        &mut self,
        store: &mut (impl StateStore + ?Sized),
        group: GroupId,
        work: &SnapshotIo,
    ) -> Result<Option<SnapshotIoDone>, StorageError> {
        Ok(Some(match work {
            SnapshotIo::Read(wanted) => self.read(store, group, *wanted)?,
            SnapshotIo::Scrub { after, bytes_max } => scrub(store, group, *after, *bytes_max)?,
            SnapshotIo::Stage(stage) => {
                let readable = self.stage(store, group, stage)?;
                SnapshotIoDone::Staged { ticket: stage.ticket, readable }
            }
            SnapshotIo::Load { after, bytes_max } => {
                // `true`: read the staged state, and not the group's own.
                SnapshotIoDone::Loaded { records: load_part(store, group, true, after.as_deref(), *bytes_max)? }
            }
            SnapshotIo::Archive(work) => return Ok(self.archives.work(store.scratch_directory(), group, work)),
            SnapshotIo::Discard => {
                // Staging an empty first piece discards what was staged before.
                store.stage(group, true, &[])?;
                self.incomplete.remove(&group);
                return Ok(None);
            }
        }))
    }

    fn read(
        &mut self,
        store: &(impl StateStore + ?Sized),
        group: GroupId,
        wanted: PieceWanted,
    ) -> Result<SnapshotIoDone, StorageError> {
        let number = wanted.number;
        let begin_again = SnapshotIoDone::Read { number, piece: None };
        let Some(complete) = self.complete.get(&group) else { return Ok(begin_again) };
        if wanted.first {
            let sending = Sending { number: wanted.number, reader: Reader::Bodies(None), changed: BTreeSet::new() };
            self.sending.insert(group, sending);
        }
        let Some(sending) = self.sending.get_mut(&group).filter(|sending| sending.number == wanted.number) else {
            return Ok(begin_again);
        };
        let mut bytes = Vec::new();
        let is_last = match sending.read(store, group, wanted.bytes_max, &mut bytes) {
            Err(StorageError::DamagedBody { id, .. }) => {
                return Ok(SnapshotIoDone::ReadUpToDamage {
                    number,
                    piece: Piece { data: bytes.into(), end: None },
                    id,
                });
            }
            read => read?,
        };
        let end = is_last.then(|| complete.clone());
        if is_last {
            self.sending.remove(&group);
        }
        Ok(SnapshotIoDone::Read { number, piece: Some(Piece { data: bytes.into(), end }) })
    }

    /// Writes the records in a piece. Returns false if there is something else in it.
    fn stage(
        &mut self,
        store: &mut (impl StateStore + ?Sized),
        group: GroupId,
        stage: &Stage,
    ) -> Result<bool, StorageError> {
        let before = self.incomplete.get(&group).filter(|_| !stage.first);
        let joined = before.map(|before| [before.as_slice(), &stage.data].concat());
        let mut rest = joined.as_deref().unwrap_or(&stage.data);
        let mut changes: Vec<Change> = Vec::new();
        let readable = loop {
            match record::take_change(&mut rest) {
                Ok(Some(change)) => changes.push(change),
                Ok(None) => break rest.len() <= if stage.last { 0 } else { RECORD_BYTES_MAX },
                Err(_) => break false,
            }
        };
        if !readable {
            mark(Rare::PieceUnreadable);
            return Ok(false);
        }
        store.stage(group, stage.first, &changes)?;
        let rest = rest.to_vec();
        self.incomplete.insert(group, rest);
        Ok(true)
    }
}

/// Reads the next bodies as for a snapshot, only to check them.
fn scrub(
    store: &(impl StateStore + ?Sized),
    group: GroupId,
    after: Index,
    bytes_max: usize,
) -> Result<SnapshotIoDone, StorageError> {
    let bodies =
        match store.part(group, Part { staged: false, bodies: true }, Some(&record::body_key(after)), bytes_max) {
            Err(StorageError::DamagedBody { id, .. }) => return Ok(SnapshotIoDone::ScrubbedUpToDamage { id }),
            read => read?,
        };
    let last = bodies.last().and_then(|(key, _)| record::body_of(key));
    Ok(SnapshotIoDone::Scrubbed { last, bytes: bodies.iter().map(|(_, body)| body.len() as u64).sum() })
}

//! Backups of groups: made while the group keeps working, yet consistent as of one instant.
//!
//! ```text
//!   begin:  wait until this replica has applied the last acknowledged entry, which the leader names; track changes
//!   1.  read the records of the state store in key order, as fast as the client reads
//!   2.  read the changed records again, until few are left
//!   3.  wait for a whole checkpoint and read the last changed records at once: the backup is of that instant
//! ```
//!
//! A client reads a backup part by part, and each part is made on request. The group keeps working: the replica makes
//! its checkpoints as always, the reads run beside the writer thread, and only step 3 takes a few milliseconds of that
//! thread.
//!
//! # Invariants
//! - A record that changes after it was read is read again, so the last version of each key in the backup is the one of
//!   the instant in step 3.
//! - Every backup terminates: after [`ROUNDS_MAX`] rounds of step 2, or when more records have changed than `track`
//!   keeps, it fails with `Overloaded`.
//! - Each part is made by its own task, so a client that disconnects in the middle leaves nothing half done.
//!
//! # Caveats
//! - A node makes at most [`BACKUPS_MAX`] backups at once. Each needs memory for about two parts, for the keys of the
//!   changed records, and at its end for the records of step 3 (up to 32 MiB).
//! - The backup of a group that changes faster than the client reads never completes.

mod track;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use trine_primitives::ids::{GroupId, Index};
use trine_protocol::cluster::{BackupBegun, BackupPart, BackupRead, BackupStands};
use trine_protocol::limits::{BACKUP_IDLE_MS_MAX, BACKUP_PART_BYTES_MAX, BACKUPS_MAX};
use trine_protocol::{Error, ErrorCode};
use trine_raft::SnapshotMeta;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_storage::backup::pairs;
use trine_storage::{ScannedRecord, StateReader, StorageError};

pub(in crate::node) use track::ChangeTracker;
use track::{FINAL_RECORDS_MAX, FinalRead};

const LOG_TARGET: &str = "trine::server::backup";

/// Rounds of step 2.
const ROUNDS_MAX: u32 = 64;
/// Longest wait for the checkpoint of step 3.
const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long a part waits for repairs of damaged bodies, before the client has to turn to another replica.
const REPAIR_WAIT_US_MAX: u64 = 2_000_000;
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Access to the replica whose group is backed up.
pub(crate) trait BackupSource: Send + Sync + 'static {
    /// Requests a whole checkpoint at or above the returned index, which is the last one that this replica has applied.
    fn request_checkpoint(&self, group: GroupId) -> impl Future<Output = Result<Index, Error>> + Send;

    /// The names of the voters and of the learners.
    fn members(&self, group: GroupId) -> (Vec<String>, Vec<String>);

    /// Lets the replica repair a body.
    fn report_damage(&self, group: GroupId, id: Index);

    /// The last applied entry that may have moved messages to another queue.
    fn last_move(&self, group: GroupId) -> Index;
}

/// The backups that a node is making.
#[derive(Debug)]
pub(crate) struct Backups {
    reader: StateReader,
    tracker: Arc<ChangeTracker>,
    backups: Mutex<BTreeMap<u64, Arc<Backup>>>,
    next: AtomicU64,
}

#[derive(Debug)]
struct Backup {
    id: u64,
    group: GroupId,
    used_us: AtomicU64,
    progress: tokio::sync::Mutex<Progress>,
}

#[derive(Debug)]
struct Progress {
    /// Number of the next part.
    next: u32,
    /// The last part, in case the client asks for it again.
    last: Option<BackupPart>,
    /// Records that were read and are not in a part yet.
    bytes: Vec<u8>,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// Read the records above this key.
    Records(Option<Vec<u8>>),
    /// Read these records again, in the given round.
    Reread(VecDeque<Vec<u8>>, u32),
    /// Decide how to continue after this many rounds.
    Decide(u32),
    /// Everything is read, and the backup is of this instant.
    Complete(SnapshotMeta),
}

impl Backups {
    pub(crate) fn new(reader: StateReader, tracker: Arc<ChangeTracker>) -> Self {
        // Random, so that ids from before a restart do not match a new backup. Below 2^53, as clients send them back.
        let next = AtomicU64::new(getrandom::u64().map_or_else(|_| clock::mono_us(), |number| number >> 12));
        Self { reader, tracker, backups: Mutex::default(), next }
    }

    /// Begins a backup of a group whose replica on this node has applied `index`.
    pub(crate) async fn begin(self: &Arc<Self>, group: GroupId, index: Index) -> Result<BackupBegun, Error> {
        self.sweep();
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let progress = Progress { next: 0, last: None, bytes: Vec::new(), step: Step::Records(None) };
        {
            let mut backups = self.backups.lock();
            if backups.len() >= BACKUPS_MAX {
                let message = format!("this node is already making {BACKUPS_MAX} backups");
                return Err(Error::new(ErrorCode::Overloaded, message).retry_after(1_000));
            }
            let used_us = AtomicU64::new(clock::mono_us());
            backups.insert(id, Arc::new(Backup { id, group, used_us, progress: tokio::sync::Mutex::new(progress) }));
        }
        // This waits until the current checkpoint is written, so it needs a blocking thread.
        let this = Arc::clone(self);
        blocking(move || {
            this.tracker.begin(id, group);
            Ok(())
        })
        .await?;
        tracing::info!(target: LOG_TARGET, %group, index, copy = id, "a backup of the group has begun");
        Ok(BackupBegun { backup: id, index })
    }

    pub(crate) async fn read(
        self: &Arc<Self>,
        read: BackupRead,
        source: impl BackupSource,
    ) -> Result<BackupPart, Error> {
        let backup = self.backups.lock().get(&read.backup).cloned();
        let backup = backup.ok_or_else(|| gone("there is no such backup, or it was idle for too long"))?;
        let this = Arc::clone(self);
        let made = tokio::spawn(async move {
            backup.used_us.store(clock::mono_us(), Ordering::Relaxed);
            let result = this.make_part(&backup, read.part, &source).await;
            backup.used_us.store(clock::mono_us(), Ordering::Relaxed);
            if let Err(error) = &result {
                tracing::warn!(target: LOG_TARGET, group = %backup.group, copy = backup.id, %error, "a backup of the group has failed");
                this.end(backup.id);
            }
            result
        });
        made.await.unwrap_or_else(|_| Err(Error::new(ErrorCode::Internal, "the backup's task has ended")))
    }

    async fn make_part(&self, backup: &Backup, part: u32, source: &impl BackupSource) -> Result<BackupPart, Error> {
        let mut progress = backup.progress.lock().await;
        if part + 1 == progress.next
            && let Some(last) = &progress.last
        {
            return Ok(last.clone());
        }
        // Only the final part has `stands`, the log position of the backup.
        let is_finished = progress.last.as_ref().is_some_and(|last| last.stands.is_some());
        if part != progress.next || is_finished {
            return Err(gone(&format!("part {part} was requested, but part {} is next", progress.next)));
        }
        let mut final_checkpoint = None;
        while progress.bytes.len() < BACKUP_PART_BYTES_MAX {
            if let Step::Complete(meta) = &progress.step {
                final_checkpoint = Some(meta.clone());
                break;
            }
            self.advance(backup, &mut progress, source).await?;
        }
        // The end is reported with the last bytes, or in an empty part if they exactly filled the previous one.
        let length = progress.bytes.len().min(BACKUP_PART_BYTES_MAX);
        let rest = progress.bytes.split_off(length);
        let bytes = Bytes::from(std::mem::replace(&mut progress.bytes, rest));
        let stands =
            final_checkpoint.filter(|_| progress.bytes.is_empty()).map(|meta| self.complete(backup, &meta, source));
        let made = BackupPart { bytes, stands };
        progress.next = part + 1;
        progress.last = Some(made.clone());
        Ok(made)
    }

    fn complete(&self, backup: &Backup, meta: &SnapshotMeta, source: &impl BackupSource) -> BackupStands {
        // Only a repeated request for the last part may still follow.
        self.tracker.end(backup.id);
        let SnapshotMeta { index, term, log_ms, elapsed_ms: wall_ms, .. } = *meta;
        let (voters, learners) = source.members(backup.group);
        tracing::info!(target: LOG_TARGET, group = %backup.group, index, copy = backup.id, "a backup of the group is complete");
        let last_move = Some(source.last_move(backup.group).min(index));
        BackupStands { index, term, stamp_ms: log_ms, wall_ms, voters, learners, last_move }
    }

    /// Performs one step of a backup.
    async fn advance(&self, backup: &Backup, progress: &mut Progress, source: &impl BackupSource) -> Result<(), Error> {
        let changed = self.tracker.changed(backup.id).map_err(|why| Error::new(ErrorCode::Overloaded, why))?;
        // `Decide(0)` is a placeholder: each arm sets the next step, or fails the backup.
        match std::mem::replace(&mut progress.step, Step::Decide(0)) {
            Step::Records(after) => {
                let records = self.read_records(backup.group, after, source).await?;
                progress.step = match records.last() {
                    Some((last_key, _)) => Step::Records(Some(last_key.clone())),
                    None => Step::Decide(0),
                };
                for (key, value) in records {
                    match value {
                        Some(value) => pairs::put(&mut progress.bytes, &key, Some(&value)),
                        // The value was being replaced during the read. Step 2 or 3 reads the new one.
                        None if self.tracker.has_changed(backup.id, &key) => {}
                        None => {
                            let what = format!("record {key:?} of {} cannot be read", backup.group);
                            return Err(Error::new(ErrorCode::Internal, what));
                        }
                    }
                }
            }
            Step::Reread(mut keys, round) => {
                let reader = self.reader.clone();
                let group = backup.group;
                let (bytes, keys) = blocking(move || Ok((read_part_of(&reader, group, &mut keys)?, keys))).await?;
                progress.bytes.extend(bytes);
                progress.step = if keys.is_empty() { Step::Decide(round) } else { Step::Reread(keys, round) };
            }
            Step::Decide(round) if round >= ROUNDS_MAX => {
                let what = format!("{} changes faster than the backup is read", backup.group);
                return Err(Error::new(ErrorCode::Overloaded, what));
            }
            Step::Decide(round) if changed > FINAL_RECORDS_MAX => {
                progress.step = self.reread(backup, round).await?;
            }
            Step::Decide(round) => progress.step = self.finish(backup, &mut progress.bytes, round, source).await?,
            Step::Complete(meta) => progress.step = Step::Complete(meta),
        }
        Ok(())
    }

    /// Reads the next records, and has damaged bodies repaired on the way: each replica may have a different one.
    async fn read_records(
        &self,
        group: GroupId,
        after: Option<Vec<u8>>,
        source: &impl BackupSource,
    ) -> Result<Vec<ScannedRecord>, Error> {
        let until_us = clock::mono_us() + REPAIR_WAIT_US_MAX;
        loop {
            let (reader, after) = (self.reader.clone(), after.clone());
            match blocking(move || Ok(reader.records(group, after.as_deref(), BACKUP_PART_BYTES_MAX))).await? {
                Err(StorageError::DamagedBody { id, .. }) if clock::mono_us() < until_us => {
                    source.report_damage(group, id)
                }
                read => return read.map_err(|error| unreadable(&error)),
            }
            tokio::time::sleep(REPAIR_POLL_INTERVAL).await;
        }
    }

    /// Starts another round over the changed records.
    async fn reread(&self, backup: &Backup, round: u32) -> Result<Step, Error> {
        let tracker = Arc::clone(&self.tracker);
        let id = backup.id;
        let changed = blocking(move || Ok(tracker.take_changed(id))).await?;
        Ok(Step::Reread(changed, round + 1))
    }

    /// Reads the last changed records at one instant.
    async fn finish(
        &self,
        backup: &Backup,
        bytes: &mut Vec<u8>,
        round: u32,
        source: &impl BackupSource,
    ) -> Result<Step, Error> {
        let wake = self.tracker.end_at_next_checkpoint(backup.id);
        let index = source.request_checkpoint(backup.group).await?;
        let waiting = async {
            loop {
                if let Some(last) = self.tracker.take_final_read(backup.id) {
                    return Ok(last);
                }
                self.tracker.changed(backup.id).map_err(|why| Error::new(ErrorCode::Overloaded, why))?;
                wake.notified().await;
            }
        };
        let late = |_| {
            Error::new(ErrorCode::Overloaded, format!("no checkpoint of {} in {CHECKPOINT_WAIT_MAX:?}", backup.group))
        };
        match tokio::time::timeout(CHECKPOINT_WAIT_MAX, waiting).await.map_err(late)?? {
            FinalRead::TooManyChanges => self.reread(backup, round).await,
            FinalRead::Records(meta, records) => {
                for (key, value) in records {
                    pairs::put(bytes, &key, value.as_deref());
                }
                // The checkpoint may be an earlier one that another backup requested.
                Ok(if meta.index >= index { Step::Complete(meta) } else { Step::Decide(round + 1) })
            }
        }
    }

    fn end(&self, id: u64) {
        self.backups.lock().remove(&id);
        self.tracker.end(id);
    }

    /// Removes the backups that are complete or idle.
    pub(crate) fn sweep(&self) {
        let now_us = clock::mono_us();
        let idle = |backup: &&Arc<Backup>| {
            let used_us = backup.used_us.load(Ordering::Relaxed);
            // A part is being made right now.
            let Ok(progress) = backup.progress.try_lock() else { return false };
            let done = progress.last.as_ref().is_some_and(|last| last.stands.is_some());
            done || now_us >= used_us.saturating_add(BACKUP_IDLE_MS_MAX * 1_000)
        };
        let idle: Vec<u64> = self.backups.lock().values().filter(idle).map(|backup| backup.id).collect();
        for id in idle {
            self.end(id);
        }
    }
}

/// Takes keys off the front and reads their records, until these fill a part. The limit is in bytes rather than keys,
/// because a single record may hold many of the cache's values.
fn read_part_of(reader: &StateReader, group: GroupId, keys: &mut VecDeque<Vec<u8>>) -> Result<Vec<u8>, StorageError> {
    let mut bytes = Vec::new();
    while bytes.len() < BACKUP_PART_BYTES_MAX
        && let Some(key) = keys.pop_front()
    {
        // A record that is being replaced right now counts as changed, and is read again later.
        if let Some((key, Some(value))) = reader.read_each(group, vec![key])?.pop() {
            // `value` is None for a deleted record, which the backup has to note too.
            pairs::put(&mut bytes, &key, value.as_deref());
        }
    }
    Ok(bytes)
}

/// Runs disk work on a blocking thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => Err(unreadable(&error)),
        Err(_) => Err(Error::new(ErrorCode::ShuttingDown, "the node is shutting down")),
    }
}

fn unreadable(error: &StorageError) -> Error {
    Error::new(ErrorCode::Internal, format!("the state store cannot be read: {error}"))
}

fn gone(what: &str) -> Error {
    Error::new(ErrorCode::InvalidArgument, format!("{what}: begin a new backup"))
}

#[cfg(test)]
mod tests;

//! Connects the replicas to the two storage threads: times and watches their work, and reports completion to the
//! inboxes.

pub(crate) mod free_space;
pub(crate) mod hangs;
pub(crate) mod history;
pub(crate) mod wipe;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use hangs::{Work, watch, watch_bulk, watch_changes};
use trine_primitives::ids::GroupId;
use trine_primitives::record::Change;
use trine_raft::Snapshot;
use trine_replica::effect::{Checkpoint, Fetch, Input, SnapshotIo, SnapshotIoDone, Write};
use trine_runtime::clock;
use trine_storage::writer::{LogHandle, LogWriter, StateHandle, StateWriter};
use trine_storage::{
    BodyBytes, FetchedRecords, LogStore, Part, RecordReader, Records, SegmentLog, StateDisk, StateStore, StorageError,
    StorageStats,
};
use trine_telemetry::metrics;

use super::background::backup::{Backups, ChangeTracker};
use super::health::vitals::time_sync;
use super::replicas::inbox::Inbox;
use super::replicas::task::Disk;
use super::startup::single_thread;

const LOG_TARGET: &str = "trine::server::disk";

/// The storage threads.
#[derive(Debug)]
pub(crate) struct Writers {
    log: LogWriter<Measured<SegmentLog>>,
    state: StateWriter<WatchedState>,
    backups: Arc<Backups>,
}

/// The replicas' access to the storage threads.
#[derive(Debug)]
pub(crate) struct NodeDisk {
    log: LogHandle,
    state: StateHandle,
}

impl Writers {
    /// Starts the threads. They report each durable write to the inbox of its group, and errors to `fatal`.
    pub(crate) fn start(
        log: SegmentLog,
        state: StateDisk,
        data_dir: &Path,
        inboxes: &[Arc<Inbox>],
        stats: &Arc<StorageStats>,
        fatal: impl FnOnce(StorageError) + Clone + Send + 'static,
    ) -> Result<Self, StorageError> {
        // The threads report the size of their files after each round. Until the first round, use the size found at the
        // start.
        stats.log_disk_bytes.store(log.bytes_on_disk(), Relaxed);
        stats.state_disk_bytes.store(state.bytes_on_disk(), Relaxed);
        let BodyBytes { disk, live } = state.body_bytes();
        stats.body_disk_bytes.store(disk, Relaxed);
        stats.body_live_bytes.store(live, Relaxed);
        let state_inboxes = inboxes.to_vec();
        let state_done = move |group: GroupId, input| {
            if matches!(input, Input::SnapshotIoDone(SnapshotIoDone::NoSpace { .. })) {
                tracing::warn!(
                    target: LOG_TARGET,
                    "the state of {group} does not fit on this node's disk, and its snapshot is discarded: free \
                     some space, consume or purge messages, or replace this node"
                );
            }
            state_inboxes[group.0 as usize].put(input);
        };
        let log_inboxes = inboxes.to_vec();
        let log_done = move |group: GroupId, sequence| log_inboxes[group.0 as usize].put(Input::Persisted { sequence });
        let tracker = Arc::new(ChangeTracker::default());
        let reader = state.reader();
        let backups = Arc::new(Backups::new(reader.clone(), Arc::clone(&tracker)));
        let state = StateWriter::spawn(
            WatchedState { store: state, data_dir: data_dir.to_owned(), tracker },
            Some(Box::new(Measured(reader))),
            state_done,
            fatal.clone(),
            Arc::clone(stats),
            clock::mono_us,
        )?;
        let log = LogWriter::spawn(
            Measured(log),
            state.handle(),
            log_done,
            fatal,
            Arc::clone(stats),
            clock::mono_us,
            single_thread::loans(),
        )?;
        Ok(Self { log, state, backups })
    }

    /// The node's backups, which read the state store.
    pub(crate) fn backups(&self) -> Arc<Backups> {
        Arc::clone(&self.backups)
    }

    pub(crate) fn disk(&self) -> NodeDisk {
        NodeDisk { log: self.log.handle(), state: self.state.handle() }
    }

    /// Finishes the pending work and joins the threads. Blocks.
    pub(crate) fn stop(self) {
        // The log first: it may wait until a snapshot is in the state store.
        drop(self.log.stop());
        drop(self.state.stop());
    }
}

// If a storage thread has exited, a write is dropped and never acknowledged. This happens only when the process is
// about to exit with an error, or when the node has already stopped its replicas.
impl Disk for NodeDisk {
    async fn persist(&self, write: Write) {
        let _ = self.log.submit(write).await;
    }

    async fn checkpoint(&self, checkpoint: Checkpoint) {
        let _ = self.state.checkpoint(checkpoint).await;
    }

    async fn snapshot_io(&self, group: GroupId, work: SnapshotIo) {
        let _ = self.state.snapshot_io(group, work).await;
    }

    async fn fetch(&self, fetch: Fetch) {
        let _ = self.state.fetch(fetch).await;
    }
}

/// A store that reports its work to the metrics, and its work in progress to [`hangs`].
#[derive(Debug)]
struct Measured<S>(S);

fn timed<T>(work: Work, histogram: &::metrics::Histogram, step: impl FnOnce() -> T) -> T {
    let before_us = clock::mono_us();
    let result = watch(work, step);
    histogram.record(Duration::from_micros(clock::mono_us().saturating_sub(before_us)));
    result
}

impl<L: LogStore> LogStore for Measured<L> {
    fn append(&mut self, write: &Write) -> Result<(), StorageError> {
        metrics::storage().log_writes.increment(1);
        timed(Work::Log, &metrics::storage().log_append_seconds, || self.0.append(write))
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        metrics::storage().log_rounds.increment(1);
        timed(Work::Log, &metrics::storage().log_fsync_seconds, || time_sync(|| self.0.sync()))
    }

    fn idle(&mut self, now_us: u64) -> Result<(), StorageError> {
        watch(Work::Log, || self.0.idle(now_us))
    }

    fn begin_wipe(&mut self) {
        self.0.begin_wipe();
    }

    fn is_wiping(&self) -> bool {
        self.0.is_wiping()
    }

    fn bytes_on_disk(&self) -> u64 {
        self.0.bytes_on_disk()
    }
}

/// The state store, measured in the same way. It also reports its changes to the backups.
#[derive(Debug)]
struct WatchedState {
    store: StateDisk,
    data_dir: PathBuf,
    tracker: Arc<ChangeTracker>,
}

impl StateStore for WatchedState {
    fn checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StorageError> {
        metrics::storage().checkpoints.increment(1);
        watch_changes(checkpoint.changes.len(), || self.tracker.checkpoint(&mut self.store, checkpoint))
    }

    fn install(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        metrics::storage().snapshots_installed.increment(1);
        watch_bulk(|| self.tracker.install(&mut self.store, group, snapshot))
    }

    fn part(
        &self,
        group: GroupId,
        part: Part,
        after: Option<&[u8]>,
        bytes_max: usize,
    ) -> Result<Records, StorageError> {
        watch(Work::State, || self.store.part(group, part, after, bytes_max))
    }

    fn stage(&mut self, group: GroupId, first: bool, changes: &[Change]) -> Result<(), StorageError> {
        watch(Work::State, || self.store.stage(group, first, changes))
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        timed(Work::State, &metrics::storage().state_fsync_seconds, || self.store.sync())
    }

    fn read(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        watch(Work::State, || self.store.read(group, key))
    }

    fn reclaim(&mut self) -> Result<bool, StorageError> {
        watch_bulk(|| self.store.reclaim())
    }

    fn begin_wipe(&mut self) -> Result<(), StorageError> {
        watch_bulk(|| self.store.begin_wipe())
    }

    fn is_wiping(&self) -> bool {
        self.store.is_wiping()
    }

    fn bytes_on_disk(&self) -> u64 {
        self.store.bytes_on_disk()
    }

    fn scratch_directory(&self) -> Option<&Path> {
        Some(&self.data_dir)
    }

    fn body_bytes(&self) -> BodyBytes {
        self.store.body_bytes()
    }
}

impl<R: RecordReader> RecordReader for Measured<R> {
    fn read_all(&self, group: GroupId, keys: Vec<Vec<u8>>) -> Result<FetchedRecords, StorageError> {
        watch(Work::State, || self.0.read_all(group, keys))
    }
}

/// Updates the gauges from the numbers that the storage threads keep.
pub(crate) fn update_metrics(stats: &StorageStats) {
    hangs::update_metrics();
    let gauges = metrics::storage();
    gauges.log_bytes.set(stats.log_disk_bytes.load(Relaxed) as f64);
    gauges.state_bytes.set(stats.state_disk_bytes.load(Relaxed) as f64);
    gauges.queue_disk_bytes.set(stats.body_disk_bytes.load(Relaxed) as f64);
    gauges.queue_live_bytes.set(stats.body_live_bytes.load(Relaxed) as f64);
    gauges.log_waiting.set(stats.log_waiting.load(Relaxed) as f64);
}

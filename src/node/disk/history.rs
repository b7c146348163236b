//! Takes the events of jobs from the replicas to the [history's files](trine_storage::history), and searches those.
//!
//! ```text
//!   replica --batch--> pending --every second, at a checkpoint, before a search--> files --> search
//! ```
//!
//! # Invariants
//! - A replica never waits for a file. If too much is pending, it stops recording, which leaves a gap.
//! - A search sees every entry up to the index in its query.

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use trine_primitives::ids::{GroupId, Index};
use trine_protocol::small_code::SharedSort;
use trine_queue::history::{Batch, Event, Part, Position, Query, What};
use trine_replica::Replica;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_settings::ServeConfig;
use trine_storage::history::{HistoryFiles, Unfinished};

const LOG_TARGET: &str = "trine::server::history";

/// Bytes of events in memory from which they are written at once, and from which replicas stop recording.
const PENDING_BYTES_DUE: usize = 2 << 20;
const PENDING_BYTES_MAX: usize = 64 << 20;
const WRITE_EVERY: Duration = Duration::from_secs(1);
/// Time for which one query reads files.
const SEARCH_US_MAX: u64 = 600_000;
/// How long a query waits for a replica that is behind, and how often it looks. Another replica answers after that.
const CATCH_UP_US_MAX: u64 = 300_000;
const CATCH_UP_POLL: Duration = Duration::from_millis(2);
/// Time between two warnings about files.
const WARN_EVERY_US: u64 = 60_000_000;

/// The history of jobs on this node.
#[derive(Debug)]
pub(crate) struct NodeHistory {
    data_dir: PathBuf,
    seed: u64,
    bytes_max: u64,
    /// By the number of the group.
    feeds: Vec<Mutex<Feed>>,
    pending_bytes: AtomicUsize,
    is_due: Notify,
    /// Its first user opens it, so that a start does not wait for that.
    files: Mutex<HistoryFiles>,
    stored_bytes: AtomicU64,
    /// The most that the free space of the disk allows.
    room_bytes: AtomicU64,
    /// One scan runs at a time, so searches take at most one CPU from the queues. Lookups have their own turns.
    scans: Arc<Semaphore>,
    lookups: Arc<Semaphore>,
}

/// What passes between one replica and the files.
#[derive(Debug, Default)]
struct Feed {
    pending: Vec<Batch>,
    /// The last entry that is pending or written.
    index: Index,
    /// For the replica to check.
    unfinished: Vec<Unfinished>,
}

impl NodeHistory {
    /// `seed` tells this node's files from those of an earlier one in the same directory.
    pub(crate) fn of(config: &ServeConfig, seed: u64) -> Arc<Self> {
        Self::new(config.flags.data_dir.clone(), config.flags.groups, u64::from(config.flags.history_mb) << 20, seed)
    }

    pub(crate) fn new(data_dir: PathBuf, groups: u32, bytes_max: u64, seed: u64) -> Arc<Self> {
        Arc::new(Self {
            data_dir,
            seed,
            bytes_max,
            feeds: (0..groups).map(|_| Mutex::default()).collect(),
            pending_bytes: AtomicUsize::new(0),
            is_due: Notify::new(),
            files: Mutex::default(),
            stored_bytes: AtomicU64::new(0),
            room_bytes: AtomicU64::new(u64::MAX),
            scans: Arc::new(Semaphore::new(1)),
            lookups: Arc::new(Semaphore::new(2)),
        })
    }

    /// Takes what a replica has recorded. After a checkpoint, a restart would not bring those events again.
    pub(crate) fn take_from(&self, group: GroupId, replica: &mut Replica, checkpoints: bool) {
        if self.pending_bytes.load(Relaxed) >= PENDING_BYTES_MAX {
            return replica.pause_history();
        }
        if let Some(mut batch) = replica.take_history() {
            let mut feed = self.feeds[group.0 as usize].lock();
            for (queue, id) in std::mem::take(&mut feed.unfinished) {
                if replica.machine().is_some_and(|machine| id <= machine.last_id() && !machine.queue().is_live(id)) {
                    batch.events.push(Event { queue, id, at_ms: batch.through.at_ms, what: What::Missing });
                }
            }
            self.pending_bytes.fetch_add(batch.bytes(), Relaxed);
            feed.index = batch.through.index;
            match feed.pending.last_mut() {
                Some(last) if batch.start.is_none() => last.append(batch),
                _ => feed.pending.push(batch),
            }
        }
        if self.pending_bytes.load(Relaxed) > if checkpoints { 0 } else { PENDING_BYTES_DUE } {
            self.is_due.notify_one();
        }
    }

    /// Notes the free bytes of the disk, and returns the bytes that the history would give up. It leaves half as much
    /// again as the reserve, so that it is gone before any request is refused.
    pub(crate) fn make_room(&self, free: u64, reserve: u64) -> u64 {
        let stored = self.stored_bytes.load(Relaxed);
        let room = (stored + free).saturating_sub(reserve.saturating_add(reserve / 2));
        self.room_bytes.store(room, Relaxed);
        if room < stored {
            self.is_due.notify_one();
        }
        stored
    }

    fn allowed_bytes(&self) -> u64 {
        self.bytes_max.min(self.room_bytes.load(Relaxed))
    }

    /// The files, with all that was pending. Blocks.
    fn written(&self) -> MutexGuard<'_, HistoryFiles> {
        let mut files = self.files.lock();
        if files.groups.is_empty() {
            *files = HistoryFiles::open(&self.data_dir, self.feeds.len() as u32, self.seed);
            // The room was measured without knowing of these files.
            self.stored_bytes.store(files.bytes(), Relaxed);
            self.room_bytes.store(self.room_bytes.load(Relaxed).saturating_add(files.bytes()), Relaxed);
        }
        for (group, feed) in files.groups.iter_mut().zip(&self.feeds) {
            let pending = std::mem::take(&mut feed.lock().pending);
            for batch in pending {
                let bytes = batch.bytes();
                group.write(batch, self.allowed_bytes() > 0);
                self.pending_bytes.fetch_sub(bytes, Relaxed);
            }
        }
        files
    }

    /// Returns why history was lost, if any was. Blocks.
    fn upkeep(&self) -> Option<std::io::Error> {
        let mut files = self.written();
        let allowed = self.allowed_bytes();
        let is_short = allowed < self.bytes_max && allowed < files.bytes();
        files.evict(allowed, allowed == self.bytes_max && allowed > 0);
        let mut error = is_short.then(|| std::io::Error::other("its disk is nearly full"));
        for (group, feed) in files.groups.iter_mut().zip(&self.feeds) {
            let unfinished = group.upkeep(clock::wall_ms(), clock::mono_us() / 1_000);
            if !unfinished.is_empty() {
                feed.lock().unfinished = unfinished;
            }
            error = group.error.take().or(error);
        }
        self.stored_bytes.store(files.bytes(), Relaxed);
        error
    }

    /// Writes the files until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut quiet_until_us = 0;
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.is_due.notified() => {}
                () = clock::sleep_to_multiple(WRITE_EVERY) => {}
            }
            let history = Arc::clone(&self);
            if let Ok(Some(error)) = spawn_blocking(move || history.upkeep()).await
                && clock::mono_us() >= quiet_until_us
            {
                quiet_until_us = clock::mono_us() + WARN_EVERY_US;
                tracing::warn!(target: LOG_TARGET, "this node has lost a part of the history of jobs, and no job: {error}");
            }
        }
    }

    /// Makes the files durable, after the replicas have stopped. Blocks.
    pub(crate) fn close(&self) {
        self.written().groups.iter_mut().for_each(|group| group.close());
    }

    /// Searches those of the query's groups that are up to date here.
    pub(crate) async fn search(self: Arc<Self>, mut query: Query) -> Vec<Part> {
        let has_applied = |(group, index): &(u32, Index)| {
            self.feeds.get(*group as usize).is_some_and(|feed| feed.lock().index >= *index)
        };
        let until_us = clock::mono_us() + CATCH_UP_US_MAX;
        while !query.groups.iter().all(has_applied) && clock::mono_us() < until_us {
            tokio::time::sleep(CATCH_UP_POLL).await;
        }
        query.groups.retain(has_applied);
        if query.groups.is_empty() {
            return Vec::new();
        }
        let is_lookup = !query.filter.ids.is_empty() || !query.filter.unique.is_empty();
        let turn = Arc::clone(if is_lookup { &self.lookups } else { &self.scans }).acquire_owned().await;
        let reading = move || {
            let _turn = turn;
            self.read(&query)
        };
        spawn_blocking(reading).await.unwrap_or_default()
    }

    /// Blocks.
    fn read(&self, query: &Query) -> Vec<Part> {
        let mut parts = Vec::new();
        // The caller of a lookup in one queue does not ask for a second page.
        let is_paged = query.filter.ids.is_empty() || query.filter.queue.is_empty();
        for (group, _) in &query.groups {
            let search = self.written().groups[*group as usize].search(*group, query, clock::wall_ms());
            // The time counts from the first segment that the search may leave out, or the others could use it all.
            let until_us = std::cell::LazyCell::new(|| clock::mono_us() + SEARCH_US_MAX / query.groups.len() as u64);
            parts.push(search.run(query, &|| !is_paged || clock::mono_us() < *until_us));
        }
        // With many groups, a page from each would not fit a frame.
        let mut positions = Vec::from_iter(parts.iter().flat_map(|part| &part.jobs).map(Position::of));
        positions.shared_sort_by(|one, other| other.cmp(one));
        if let Some(first_beyond) = positions.get(query.count_max) {
            parts.iter_mut().for_each(|part| part.jobs.retain(|job| Position::of(job) > *first_beyond));
        }
        parts
    }
}

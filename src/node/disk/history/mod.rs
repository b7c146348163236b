//! Takes the events of jobs from the replicas to the [history's files](trine_storage::history), and searches those.
//!
//! ```text
//!   replica --batch--> pending --every second, at a checkpoint, before a search--> files --> search
//! ```
//!
//! # Invariants
//! - A replica never waits for a file. If too much is pending, the queues with the most lose theirs, and get a gap.
//! - A search sees every entry up to the index in its query.

mod copier;
mod losses;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use trine_primitives::ids::{GroupId, Index};
use trine_protocol::small_code::SharedSort;
use trine_queue::history::{Batch, Copied, Event, Gap, Part, Position, Query, Wanted, What};
use trine_replica::Replica;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_settings::ServeConfig;
use trine_storage::history::{Cause, HistoryFiles, Loss, Unfinished};

pub(crate) use copier::Copier;
use losses::Losses;

const LOG_TARGET: &str = "trine::server::history";

/// Bytes of events in memory from which they are written at once, from which the replicas cut the bodies
/// themselves, and from which half of them are dropped.
const PENDING_BYTES_DUE: usize = 2 << 20;
const PENDING_BYTES_CUT: usize = 8 << 20;
const PENDING_BYTES_MAX: usize = 64 << 20;
const WRITE_EVERY: Duration = Duration::from_secs(1);
/// Time for which one query reads files.
const SEARCH_US_MAX: u64 = 600_000;
/// How long a query waits for a replica that is behind, and how often it looks. Another replica answers after that.
const CATCH_UP_US_MAX: u64 = 300_000;
const CATCH_UP_POLL: Duration = Duration::from_millis(2);

/// The history of jobs on this node.
#[derive(Debug)]
pub(crate) struct NodeHistory {
    pub(super) data_dir: PathBuf,
    pub(super) seed: u64,
    bytes_max: u64,
    /// By the number of the group.
    feeds: Vec<Mutex<Feed>>,
    pending_bytes: AtomicUsize,
    is_due: Notify,
    /// Wakes the [`Copier`].
    has_gaps: Notify,
    has_erased_jobs: AtomicBool,
    losses: Mutex<Losses>,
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
    /// How many batches with a start the replica has given, and how many of them are written.
    starts: u64,
    written_starts: u64,
    /// Those of the files.
    gaps: Vec<Gap>,
    /// Whether the last start has left a new replica's gap, which the [`Copier`] is not done with.
    is_copying: bool,
}

fn is_from_the_start(gaps: &[Gap]) -> bool {
    gaps.first().is_some_and(|gap| gap.from_ms == 0)
}

fn bytes_of(batch: &Batch) -> usize {
    batch.events.iter().map(Event::bytes).sum()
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
            has_gaps: Notify::new(),
            has_erased_jobs: AtomicBool::new(false),
            losses: Mutex::default(),
            files: Mutex::default(),
            stored_bytes: AtomicU64::new(0),
            room_bytes: AtomicU64::new(u64::MAX),
            scans: Arc::new(Semaphore::new(1)),
            lookups: Arc::new(Semaphore::new(2)),
        })
    }

    /// Takes what a replica has recorded. After a checkpoint, a restart would not bring those events again.
    pub(crate) fn take_from(&self, group: GroupId, replica: &mut Replica, checkpoints: bool) {
        let mut feed = self.feeds[group.0 as usize].lock();
        if let Some(mut batch) = replica.take_history() {
            for (queue, id) in std::mem::take(&mut feed.unfinished) {
                if replica.machine().is_some_and(|machine| id <= machine.last_id() && !machine.queue().is_live(id)) {
                    batch.events.push(Event { queue, id, at_ms: batch.through.at_ms, what: What::Missing });
                }
            }
            if self.pending_bytes.load(Relaxed) >= PENDING_BYTES_CUT {
                batch.read_bodies();
            }
            self.pending_bytes.fetch_add(bytes_of(&batch), Relaxed);
            feed.index = batch.through.index;
            feed.starts += u64::from(batch.start.is_some());
            match feed.pending.last_mut() {
                Some(last) if batch.start.is_none() => last.append(batch),
                _ => feed.pending.push(batch),
            }
        }
        let is_known = feed.starts == feed.written_starts;
        replica.note_history_copy(is_known.then_some(feed.is_copying));
        drop(feed);
        let pending_bytes = self.pending_bytes.load(Relaxed);
        if !is_known || pending_bytes > if checkpoints { 0 } else { PENDING_BYTES_DUE } {
            self.is_due.notify_one();
        }
        if pending_bytes >= PENDING_BYTES_MAX {
            self.shed();
        }
    }

    /// Drops the pending events of the queues with the most, until half of the limit is free.
    fn shed(&self) {
        let mut by_queue = BTreeMap::<Arc<str>, usize>::new();
        for feed in &self.feeds {
            for event in feed.lock().pending.iter().flat_map(|batch| &batch.events) {
                *by_queue.entry(Arc::clone(&event.queue)).or_default() += event.bytes();
            }
        }
        let mut left: usize = by_queue.values().sum();
        let mut by_bytes = Vec::from_iter(by_queue);
        by_bytes.shared_sort_by(|(_, one), (_, other)| other.cmp(one));
        let mut shed = BTreeSet::new();
        for (queue, bytes) in &by_bytes {
            if left <= PENDING_BYTES_MAX / 2 {
                break;
            }
            shed.insert(&**queue);
            left -= bytes;
        }
        let mut bytes = 0;
        for feed in &self.feeds {
            for batch in &mut feed.lock().pending {
                let before = bytes_of(batch);
                batch.drop_events(&|queue| shed.contains(queue));
                let freed = before - bytes_of(batch);
                self.pending_bytes.fetch_sub(freed, Relaxed);
                bytes += freed as u64;
            }
        }
        if let Some((queue, _)) = by_bytes.first().filter(|_| bytes > 0) {
            let what = format!("new events of queue '{queue}', because they come faster than the disk takes them");
            self.losses.lock().report(Loss { cause: Cause::Overload, bytes, what });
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

    /// Whether the disk has room for more history. At its limit, a history takes more and drops its oldest jobs.
    fn has_room(&self) -> bool {
        let (allowed, stored) = (self.allowed_bytes(), self.stored_bytes.load(Relaxed));
        allowed > 0 && (allowed == self.bytes_max || stored < allowed / 2)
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
            self.pending_bytes.fetch_sub(pending.iter().map(bytes_of).sum(), Relaxed);
            let starts = pending.iter().filter(|batch| batch.start.is_some()).count() as u64;
            pending.into_iter().for_each(|batch| group.write(batch, self.allowed_bytes() > 0));
            let mut feed = feed.lock();
            feed.gaps = group.gaps().to_vec();
            if starts > 0 {
                feed.written_starts += starts;
                feed.is_copying = is_from_the_start(&feed.gaps);
            }
        }
        self.has_erased_jobs.store(files.groups.iter().any(|group| group.has_erased_jobs()), Relaxed);
        files
    }

    /// Blocks.
    fn upkeep(&self) {
        let mut files = self.written();
        let allowed = self.allowed_bytes();
        files.evict(allowed, allowed == self.bytes_max && allowed > 0);
        for (group, feed) in files.groups.iter_mut().zip(&self.feeds) {
            let unfinished = group.upkeep(clock::wall_ms(), clock::mono_us() / 1_000);
            let mut feed = feed.lock();
            if !unfinished.is_empty() {
                feed.unfinished = unfinished;
            }
            if feed.is_copying || !feed.gaps.is_empty() {
                self.has_gaps.notify_one();
            }
            drop(feed);
            // With `--history-mb=0`, the node is meant to keep nothing.
            for loss in std::mem::take(&mut group.losses).into_iter().filter(|_| self.bytes_max > 0) {
                self.losses.lock().report(loss);
            }
        }
        self.stored_bytes.store(files.bytes(), Relaxed);
    }

    /// Writes the files until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.is_due.notified() => {}
                () = clock::sleep_to_multiple(WRITE_EVERY) => {}
            }
            let history = Arc::clone(&self);
            // This fails only if the runtime shuts down.
            let _ = spawn_blocking(move || history.upkeep()).await;
        }
    }

    /// Whether a file may still have the bytes of an erased job.
    pub(super) fn has_erased_jobs(&self) -> bool {
        self.has_erased_jobs.load(Relaxed)
    }

    /// Rewrites the files that have erased jobs. Appends and searches get their turns in between.
    pub(super) async fn remove_erased(self: Arc<Self>) {
        for group in 0..self.feeds.len() {
            loop {
                let history = Arc::clone(&self);
                let has_more = spawn_blocking(move || history.written().groups[group].remove_erased()).await;
                if !has_more.unwrap_or(false) {
                    break;
                }
            }
        }
    }

    /// Makes the files durable, after the replicas have stopped. Blocks.
    pub(crate) fn close(&self) {
        self.written().groups.iter_mut().for_each(|group| group.close());
    }

    /// Waits briefly until the replicas have applied these entries, and leaves those that have.
    async fn catch_up(&self, entries: &mut Vec<(u32, Index)>) {
        let has_applied = |(group, index): &(u32, Index)| {
            self.feeds.get(*group as usize).is_some_and(|feed| feed.lock().index >= *index)
        };
        let until_us = clock::mono_us() + CATCH_UP_US_MAX;
        while !entries.iter().all(has_applied) && clock::mono_us() < until_us {
            tokio::time::sleep(CATCH_UP_POLL).await;
        }
        entries.retain(has_applied);
    }

    /// A page for another replica; None if this one is behind.
    pub(crate) async fn page(self: Arc<Self>, wanted: Wanted) -> Option<Copied> {
        let mut entry = vec![(wanted.group, wanted.index)];
        self.catch_up(&mut entry).await;
        let (group, _) = entry.pop()?;
        let turn = Arc::clone(&self.scans).acquire_owned().await;
        let reading = move || {
            let _turn = turn;
            let page = self.written().groups[group as usize].page(&wanted);
            page.read()
        };
        spawn_blocking(reading).await.ok()
    }

    /// Searches those of the query's groups that are up to date here.
    pub(crate) async fn search(self: Arc<Self>, mut query: Query) -> Vec<Part> {
        self.catch_up(&mut query.groups).await;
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

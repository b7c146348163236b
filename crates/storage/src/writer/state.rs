//! The thread that writes the state store.
//!
//! It works in *rounds*: it takes some queued jobs, does them in order, and syncs once for all their checkpoints. A job
//! that cannot finish, as on a full disk, is left for the next round.
//!
//! A *checkpoint* writes the records that a group has changed, and a *fetch* reads records. An *install* replaces a
//! group's state with a snapshot. A large snapshot travels in *pieces*, which are *staged* beside the state until then.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use tokio::sync::oneshot;
use trine_primitives::ids::GroupId;
use trine_raft::Snapshot;
use trine_replica::effect::{Checkpoint, Fetch, Input, SnapshotIo, SnapshotIoDone};

use super::inbox::{EndOnDrop, Inbox, Stopped};
use super::reads::{ReadQueue, Reads};
use super::{Fatal, PIECE_PATIENCE_US, SPACE_RETRY, STATE_ROUND_MAX, STATE_WAITING_MAX, SharedFatal, spawn_thread};
use crate::stats::{add, set};
use crate::{BodyBytes, Pieces, RecordReader, StateStore, StorageError, StorageStats, answer_fetch_from};

/// Reports finished work to a group's replica; called by both threads.
pub(super) type Done = Arc<dyn Fn(GroupId, Input) + Send + Sync>;

/// Owns the state store's thread.
#[derive(Debug)]
pub struct StateWriter<S> {
    handle: StateHandle,
    reads: Option<Reads>,
    thread: JoinHandle<Option<S>>,
}

/// Submits work to the state store's thread. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StateHandle {
    inbox: Arc<Inbox<StateQueue>>,
    reads: Option<Arc<Inbox<ReadQueue>>>,
    /// Snapshots that were submitted and are not installed yet.
    installing: Arc<AtomicUsize>,
}

type StateQueue = VecDeque<Job>;

enum Job {
    Checkpoint(Checkpoint),
    Fetch(Fetch),
    SnapshotIo(GroupId, SnapshotIo),
    /// Comes with a write to the log and takes no room of its own.
    Install(GroupId, Snapshot, Box<dyn FnOnce() + Send>),
    Wipe(oneshot::Sender<()>),
}

impl Job {
    fn group(&self) -> Option<GroupId> {
        match self {
            Self::Checkpoint(checkpoint) => Some(checkpoint.group),
            Self::Fetch(fetch) => Some(fetch.group),
            Self::SnapshotIo(group, _) | Self::Install(group, ..) => Some(*group),
            Self::Wipe(_) => None,
        }
    }

    /// Whether this has to wait for an earlier job that an earlier round has left. A fetch waits for an install only,
    /// so that consumers can drain a queue while a checkpoint waits. So does what frees space, and the
    /// archive, which does not depend on the state.
    fn waits_for(&self, earlier: &Self) -> bool {
        let is_free =
            matches!(self, Self::Fetch(_) | Self::SnapshotIo(_, SnapshotIo::Discard | SnapshotIo::Archive(_)));
        let is_free = is_free && !matches!(earlier, Self::Install(..));
        self.group() == earlier.group() && !is_free
    }

    fn takes_room(&self) -> bool {
        !matches!(self, Self::Install(..))
    }
}

impl StateHandle {
    /// Submits a checkpoint; waits while [`STATE_WAITING_MAX`] jobs are queued. `Input::Checkpointed` follows.
    ///
    /// # Errors
    /// [`Stopped`] if the thread has exited.
    pub async fn checkpoint(&self, checkpoint: Checkpoint) -> Result<(), Stopped> {
        self.inbox.put(|queue| queue.push_back(Job::Checkpoint(checkpoint))).await
    }

    /// Submits work for a snapshot in pieces; waits while [`STATE_WAITING_MAX`] jobs are queued. `Input::SnapshotIoDone`
    /// follows.
    ///
    /// # Errors
    /// [`Stopped`] if the thread has exited.
    pub async fn snapshot_io(&self, group: GroupId, work: SnapshotIo) -> Result<(), Stopped> {
        self.inbox.put(|queue| queue.push_back(Job::SnapshotIo(group, work))).await
    }

    /// Requests records; waits while [`STATE_WAITING_MAX`] jobs are queued. `Input::Fetched` follows. The read sees
    /// every checkpoint that was reported durable before the call, and every snapshot that was submitted.
    ///
    /// # Errors
    /// [`Stopped`] if the thread has exited.
    pub async fn fetch(&self, fetch: Fetch) -> Result<(), Stopped> {
        // The reading thread could overtake a snapshot that waits here, and answer from the old state. So during an
        // install, a fetch queues behind it.
        match &self.reads {
            Some(reads) if self.installing.load(Ordering::SeqCst) == 0 => {
                reads.put(|queue| queue.push_back(fetch)).await
            }
            _ => self.inbox.put(|queue| queue.push_back(Job::Fetch(fetch))).await,
        }
    }

    /// Replaces every file with a record that the checkpoints so far have removed. One call runs at a time.
    ///
    /// # Errors
    /// [`Stopped`] if the thread has exited.
    pub async fn wipe(&self) -> Result<(), Stopped> {
        let (wipe, wiped) = oneshot::channel();
        self.inbox.put(|queue| queue.push_back(Job::Wipe(wipe))).await?;
        wiped.await.map_err(|_| Stopped)
    }

    /// Installs a snapshot and calls `done` when it is durable. If the thread has exited, `done` is dropped.
    pub(super) fn install(&self, group: GroupId, snapshot: Snapshot, done: Box<dyn FnOnce() + Send>) {
        self.installing.fetch_add(1, Ordering::SeqCst);
        let job = Job::Install(group, snapshot, done);
        // If the thread has exited, the job is dropped, which drops `done` and so tells the caller.
        let _ = self.inbox.put_always(|queue| queue.push_back(job));
    }
}

impl<S: StateStore + Send + 'static> StateWriter<S> {
    /// Starts the thread.
    ///
    /// `done` receives `Input::Checkpointed`, `Input::SnapshotIoDone` and `Input::Fetched`. Neither
    /// it nor `fatal` may block. `micros` reads a monotonic clock. If a `reader` is given, fetches have a thread of
    /// their own.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn spawn(
        state: S,
        reader: Option<Box<dyn RecordReader>>,
        done: impl Fn(GroupId, Input) + Send + Sync + 'static,
        fatal: impl FnOnce(StorageError) + Send + 'static,
        stats: Arc<StorageStats>,
        micros: fn() -> u64,
    ) -> Result<Self, StorageError> {
        let inbox = Inbox::new(STATE_WAITING_MAX);
        let done: Done = Arc::new(done);
        let fatal = SharedFatal::new(fatal);
        let reads = reader.map(|reader| Reads::spawn(reader, Arc::clone(&done), fatal.clone(), Arc::clone(&stats)));
        let reads = reads.transpose()?;
        let installing = Arc::new(AtomicUsize::new(0));
        let reading = reads.as_ref().map(|reads| Arc::clone(&reads.inbox));
        let handle = StateHandle { inbox: Arc::clone(&inbox), reads: reading, installing: Arc::clone(&installing) };
        let thread = spawn_thread("trine-state", move || {
            let mut fatal = Fatal { what: "state", fatal };
            let mut worker = Worker {
                state,
                inbox: EndOnDrop(inbox),
                installing,
                stats,
                micros,
                later: Vec::new(),
                pieces: Pieces::default(),
                without_space_since_us: BTreeMap::new(),
                wipe: None,
            };
            match worker.run(&done) {
                Ok(()) => Some(worker.state),
                Err(error) => {
                    fatal.call(error);
                    None
                }
            }
        })?;
        Ok(Self { handle, reads, thread })
    }

    /// Returns a handle to submit work with.
    pub fn handle(&self) -> StateHandle {
        self.handle.clone()
    }

    /// Finishes the queued work. Then ends the thread and returns the store, or
    /// None if it has failed. Blocks. Stop the log first.
    pub fn stop(self) -> Option<S> {
        if let Some(reads) = self.reads {
            reads.stop();
        }
        self.handle.inbox.close();
        self.thread.join().unwrap_or_default()
    }
}

struct Worker<S> {
    state: S,
    inbox: EndOnDrop<StateQueue>,
    installing: Arc<AtomicUsize>,
    stats: Arc<StorageStats>,
    micros: fn() -> u64,
    /// Jobs for which the disk had no free space, and those behind them in their groups.
    later: Vec<Job>,
    pieces: Pieces,
    /// Since when a piece of each group waits for free space.
    without_space_since_us: BTreeMap<GroupId, u64>,
    /// Is told of the end of the wipe that is under way.
    wipe: Option<oneshot::Sender<()>>,
}

impl<S: StateStore> Worker<S> {
    fn run(&mut self, done: &Done) -> Result<(), StorageError> {
        while let Some(round) = self.next_round() {
            self.work_round(round, done)?;
            self.measure();
            // One step comes even if work waits, or a steady load would let the files grow without a bound.
            while self.reclaim(done)? && self.is_idle() {}
            if let Some(wipe) = self.wipe.take_if(|_| !self.state.is_wiping()) {
                // Nobody waits if the node is stopping.
                let _ = wipe.send(());
            }
            self.measure();
        }
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.inbox.0.inspect(VecDeque::is_empty) && !self.inbox.0.is_stopping()
    }

    fn measure(&self) {
        set(&self.stats.state_disk_bytes, self.state.bytes_on_disk());
        let BodyBytes { disk, live } = self.state.body_bytes();
        set(&self.stats.body_disk_bytes, disk);
        set(&self.stats.body_live_bytes, live);
    }

    /// Waits for jobs. Returns None once the thread is stopped and nothing is queued. Work that then still waits for
    /// disk space is dropped: the log has it.
    fn next_round(&mut self) -> Option<Vec<Job>> {
        let is_stopping = self.inbox.0.is_stopping();
        let mut round = std::mem::take(&mut self.later);
        let waits = !round.is_empty();
        if waits {
            if is_stopping && self.inbox.0.inspect(VecDeque::is_empty) {
                return None;
            }
            std::thread::sleep(SPACE_RETRY);
        }
        // A wipe that waits for free space has to try again, also if no job comes.
        let is_wiping = self.wipe.is_some() && !is_stopping;
        if is_wiping {
            self.inbox.0.wait_for(SPACE_RETRY, |queue| !queue.is_empty());
        }
        let take = |queue: &mut StateQueue| {
            let count = queue.len().min(STATE_ROUND_MAX);
            let round: Vec<_> = queue.drain(..count).collect();
            set(&self.stats.state_waiting, queue.len() as u64);
            (waits || is_wiping || !round.is_empty()).then_some(round)
        };
        let taken = self.inbox.0.take(take, VecDeque::is_empty)?;
        self.inbox.0.free(taken.iter().filter(|job| job.takes_room()).count());
        round.extend(taken);
        Some(round)
    }

    /// Processes the jobs of a round in order. Checkpoints are reported after the sync at its end.
    fn work_round(&mut self, round: Vec<Job>, done: &Done) -> Result<(), StorageError> {
        let mut checkpointed = BTreeMap::new();
        let mut checkpoints = 0;
        let mut changes = 0;
        for job in round {
            if let Job::SnapshotIo(group, work) = &job
                && work.gives_up_earlier()
            {
                // Pieces that wait for free space belong to an abandoned snapshot.
                let is_staged = |job: &Job| matches!(job, Job::SnapshotIo(of, SnapshotIo::Stage(_)) if of == group);
                self.later.retain(|earlier| !is_staged(earlier));
            }
            if self.later.iter().any(|earlier| job.waits_for(earlier)) {
                self.later.push(job);
                continue;
            }
            match job {
                Job::Checkpoint(checkpoint) => {
                    match self.state.checkpoint(&checkpoint) {
                        Err(error) if error.is_retryable() => {
                            self.later.push(Job::Checkpoint(checkpoint));
                            continue;
                        }
                        written => written?,
                    }
                    self.pieces.checkpointed(&checkpoint);
                    checkpointed.insert(checkpoint.group, checkpoint.meta.index);
                    checkpoints += 1;
                    changes += checkpoint.changes.len() as u64;
                }
                Job::Wipe(wipe) => {
                    self.state.begin_wipe()?;
                    self.wipe = Some(wipe);
                }
                Job::Fetch(fetch) => self.fetch(&fetch, done)?,
                Job::SnapshotIo(group, work) => self.snapshot_io(group, work, done)?,
                Job::Install(group, snapshot, installed) => {
                    match self.state.install(group, &snapshot) {
                        Err(error) if error.is_retryable() => {
                            self.later.push(Job::Install(group, snapshot, installed));
                            continue;
                        }
                        written => written?,
                    }
                    self.pieces.installed(group);
                    add(&self.stats.installs, 1);
                    self.installing.fetch_sub(1, Ordering::SeqCst);
                    installed();
                }
            }
        }
        if checkpoints == 0 {
            return Ok(());
        }
        let before_us = (self.micros)();
        self.state.sync()?;
        self.stats.state_sync.record((self.micros)().saturating_sub(before_us));
        add(&self.stats.checkpoints, checkpoints);
        add(&self.stats.changes, changes);
        for (group, index) in checkpointed {
            done(group, Input::Checkpointed { index });
        }
        Ok(())
    }

    /// A piece for which the disk has no free space waits a moment, and is then given up: the entries that would free
    /// space travel behind it.
    fn snapshot_io(&mut self, group: GroupId, work: SnapshotIo, done: &Done) -> Result<(), StorageError> {
        let worked = match self.pieces.work(&mut self.state, group, &work) {
            Err(error) if error.is_retryable() => {
                let now_us = (self.micros)();
                let since_us = *self.without_space_since_us.entry(group).or_insert(now_us);
                match work {
                    SnapshotIo::Stage(stage) if now_us - since_us >= PIECE_PATIENCE_US => {
                        Some(SnapshotIoDone::NoSpace { ticket: stage.ticket })
                    }
                    work => {
                        self.later.push(Job::SnapshotIo(group, work));
                        return Ok(());
                    }
                }
            }
            worked => worked?,
        };
        self.without_space_since_us.remove(&group);
        if let Some(worked) = worked {
            done(group, Input::SnapshotIoDone(worked));
        }
        Ok(())
    }

    fn fetch(&self, fetch: &Fetch, done: &Done) -> Result<(), StorageError> {
        add(&self.stats.fetched, fetch.keys.len() as u64);
        done(fetch.group, answer_fetch_from(&self.state, fetch)?);
        Ok(())
    }

    /// Frees some space. Returns true if there may be more to do.
    fn reclaim(&mut self, done: &Done) -> Result<bool, StorageError> {
        match self.state.reclaim() {
            Err(StorageError::DamagedBody { group, id, .. }) => {
                done(group, Input::Damaged { id });
                Ok(true)
            }
            reclaimed => reclaimed,
        }
    }
}

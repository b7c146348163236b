//! The thread that writes the log. It works in *rounds*: it appends the writes that wait, and syncs once for all.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::oneshot;
use trine_cache::JournalRecord;
use trine_primitives::ids::GroupId;
use trine_replica::effect::Write;

use super::delay::RoundDelay;
use super::inbox::{EndOnDrop, Inbox, Stopped};
use super::loan::{Loans, Round, SharedLog};
use super::state::StateHandle;
use super::{Fatal, LOG_WAITING_MAX, ROUND_BULK_BYTES_MAX, ROUND_BYTES_MAX, SPACE_RETRY, SharedFatal, spawn_thread};
use crate::stats::{add, set};
use crate::{LogStore, StorageError, StorageStats};

/// The pause between two steps of a wipe, unless a write comes. A full disk may hold a wipe up for long.
const WIPE_PAUSE: Duration = Duration::from_millis(5);

/// Owns the log's thread.
#[derive(Debug)]
pub struct LogWriter<L> {
    handle: LogHandle,
    thread: JoinHandle<Option<L>>,
}

/// Submits writes to the log's thread. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LogHandle {
    inbox: Arc<Inbox<LogQueue>>,
    state: StateHandle,
    stats: Arc<StorageStats>,
    loans: Option<Arc<Loans>>,
    micros: fn() -> u64,
}

/// The work queued for the thread.
#[derive(Debug, Default)]
struct LogQueue {
    writes: VecDeque<Write>,
    /// For each group, how many of the snapshots in `writes` the state store has installed.
    installed: BTreeMap<GroupId, usize>,
    /// The state store's thread has exited, so a snapshot will never be installed.
    install_lost: bool,
    delay: RoundDelay,
    /// Asks for a wipe, and is told of its end.
    wipe: Option<oneshot::Sender<()>>,
}

impl LogHandle {
    /// Submits a write, in the order of its group; waits while [`LOG_WAITING_MAX`] writes are queued. The `completed`
    /// callback reports when it is durable.
    ///
    /// When this returns, the write's snapshot, if any, is already queued at the state store, ahead of anything
    /// submitted to the [`StateHandle`] later.
    ///
    /// # Errors
    /// [`Stopped`] if the thread has exited; the write is lost.
    pub async fn submit(&self, write: Write) -> Result<(), Stopped> {
        let snapshot = write.raft.as_ref().and_then(|raft| raft.snapshot.clone());
        let group = write.group;
        let put = |queue: &mut LogQueue| {
            queue.delay.note_arrival((self.micros)(), records_of(&write));
            queue.writes.push_back(write);
            set(&self.stats.log_waiting, queue.writes.len() as u64);
        };
        self.inbox
            .put_after(put, || {
                if let Some(snapshot) = snapshot {
                    let install = Install { group, inbox: Arc::clone(&self.inbox), done: false };
                    self.state.install(group, snapshot, Box::new(|| install.finish()));
                }
            })
            .await?;
        if let Some(loans) = &self.loans {
            loans.note_submitted();
        }
        Ok(())
    }

    /// Removes every file with an entry that the writes so far have compacted. One call runs at a time.
    ///
    /// # Errors
    /// [`Stopped`] if the thread has exited.
    pub async fn wipe(&self) -> Result<(), Stopped> {
        let (wipe, wiped) = oneshot::channel();
        self.inbox.put_always(|queue| queue.wipe = Some(wipe))?;
        wiped.await.map_err(|_| Stopped)
    }
}

/// Reports that a snapshot is installed or, if dropped unfinished, that it never will be.
struct Install {
    group: GroupId,
    inbox: Arc<Inbox<LogQueue>>,
    done: bool,
}

impl Install {
    fn finish(mut self) {
        self.done = true;
    }
}

impl Drop for Install {
    fn drop(&mut self) {
        let reported = self.inbox.put_always(|queue| match self.done {
            true => *queue.installed.entry(self.group).or_default() += 1,
            false => queue.install_lost = true,
        });
        // If the log's thread has exited, the report is not needed.
        let _ = reported;
    }
}

impl<L: LogStore + Send + 'static> LogWriter<L> {
    /// Starts the thread.
    ///
    /// After each round, `completed` is called with the highest durable sequence of each group in it. Neither
    /// `completed` nor `fatal` may block. `micros` reads a monotonic clock. Snapshots go to `state` first. With
    /// `loans`, the log is at times lent to another thread, which then writes the rounds: see `loan`.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn spawn(
        log: L,
        state: StateHandle,
        completed: impl Fn(GroupId, u64) + Send + Sync + 'static,
        fatal: impl FnOnce(StorageError) + Send + 'static,
        stats: Arc<StorageStats>,
        micros: fn() -> u64,
        loans: Option<Arc<Loans>>,
    ) -> Result<Self, StorageError> {
        let inbox = Inbox::new(LOG_WAITING_MAX);
        let handle =
            LogHandle { inbox: Arc::clone(&inbox), state, stats: Arc::clone(&stats), loans: loans.clone(), micros };
        let thread = spawn_thread("trine-log", move || {
            let fatal = SharedFatal::new(fatal);
            let _on_panic = Fatal { what: "log", fatal: fatal.clone() };
            let _ends = EndOnDrop(Arc::clone(&inbox));
            let log = Mutex::new(Some(log));
            Arc::new(Worker { log, inbox, completed: Box::new(completed), fatal, stats, micros }).run(loans.as_deref())
        })?;
        Ok(Self { handle, thread })
    }

    /// Returns a handle to submit writes with.
    pub fn handle(&self) -> LogHandle {
        self.handle.clone()
    }

    /// Finishes the queued writes, ends the thread and returns the log, or None if it has failed. Blocks.
    pub fn stop(self) -> Option<L> {
        self.handle.inbox.close();
        self.thread.join().unwrap_or_default()
    }
}

struct Worker<L> {
    /// None after an error.
    log: Mutex<Option<L>>,
    inbox: Arc<Inbox<LogQueue>>,
    completed: Box<dyn Fn(GroupId, u64) + Send + Sync>,
    fatal: SharedFatal,
    stats: Arc<StorageStats>,
    micros: fn() -> u64,
}

impl<L: LogStore + Send + 'static> SharedLog for Worker<L> {
    fn write_next(&self) -> Option<Round> {
        let _on_panic = Fatal { what: "log", fatal: self.fatal.clone() };
        let writes = self.inbox.take_now(|queue| self.take_round(queue))?;
        self.attempt(|log| self.write_round(log, &writes?))
    }

    fn report(&self, round: &Round) {
        for (group, sequence) in &round.highest {
            (self.completed)(*group, *sequence);
        }
    }
}

impl<L: LogStore + Send + 'static> Worker<L> {
    /// Writes rounds until the thread is stopped and nothing is queued. Returns the log unless it has failed.
    fn run(self: Arc<Self>, loans: Option<&Loans>) -> Option<L> {
        let mut wipe = None;
        loop {
            let is_wiping = wipe.is_some() && !self.inbox.is_stopping();
            let take = |queue: &mut LogQueue| {
                self.take_round(queue).or_else(|| (is_wiping || queue.wipe.is_some()).then(|| Ok(Vec::new())))
            };
            let Some(writes) = self.inbox.take(take, |queue| queue.writes.is_empty()) else { break };
            if writes.as_ref().is_ok_and(Vec::is_empty) {
                self.attempt(L::sync)?;
                self.tidy()?;
                self.follow_wipe(&mut wipe)?;
                self.inbox.wait_for(WIPE_PAUSE, |queue| !queue.writes.is_empty());
                continue;
            }
            let round = self.attempt(|log| self.write_round(log, &writes?))?;
            let delay_until_us = self.inbox.take_now(|queue| queue.delay.after(&round));
            self.report(&round);
            self.tidy()?;
            self.follow_wipe(&mut wipe)?;
            if let Some(until_us) = delay_until_us {
                let left = Duration::from_micros(until_us.saturating_sub((self.micros)()));
                self.inbox.wait_for(left, |queue| queue.delay.have_all_returned());
            }
            if let Some(loans) = loans
                && loans.is_due_after(&round)
            {
                loans.lend(self.clone());
                self.tidy()?;
            }
        }
        self.attempt(L::sync)?;
        self.log.lock().ok()?.take()
    }

    /// Runs a step unless an earlier one has failed, and reports its error.
    fn attempt<T>(&self, step: impl FnOnce(&mut L) -> Result<T, StorageError>) -> Option<T> {
        let mut log = self.log.lock().ok()?;
        match step(log.as_mut()?) {
            Ok(done) => Some(done),
            Err(error) => {
                Fatal { what: "log", fatal: self.fatal.clone() }.call(error);
                *log = None;
                None
            }
        }
    }

    fn tidy(&self) -> Option<()> {
        self.attempt(|log| {
            log.idle((self.micros)())?;
            set(&self.stats.log_disk_bytes, log.bytes_on_disk());
            Ok(())
        })
    }

    /// Begins a wipe that is asked for, and reports the end of the one that is under way.
    fn follow_wipe(&self, wipe: &mut Option<oneshot::Sender<()>>) -> Option<()> {
        // A wipe would carry the entries that a queued write is about to drop.
        let drops_entries = |write: &Write| write.compact.is_some() || has_snapshot(write);
        let asked = self.inbox.take_now(|queue| queue.wipe.take_if(|_| !queue.writes.iter().any(drops_entries)));
        if asked.is_some() {
            *wipe = asked;
            self.attempt(|log| {
                log.begin_wipe();
                Ok(())
            })?;
        }
        if wipe.is_some() && !self.attempt(|log| Ok(log.is_wiping()))? {
            // Nobody waits if the node is stopping.
            let _ = wipe.take()?.send(());
        }
        Some(())
    }

    /// The writes of the next round. None if none is ready.
    fn take_round(&self, queue: &mut LogQueue) -> Option<Result<Vec<Write>, StorageError>> {
        if queue.install_lost {
            let what = "the state store ended before a snapshot was installed".to_owned();
            return Some(Err(StorageError::Corrupt { what }));
        }
        let round = queue.take_round();
        set(&self.stats.log_waiting, queue.writes.len() as u64);
        (!round.is_empty()).then_some(Ok(round))
    }

    /// Appends a write, and waits for free space on the disk if that is necessary.
    fn append(&self, log: &mut L, write: &Write) -> Result<(), StorageError> {
        loop {
            match log.append(write) {
                Err(error) if error.is_retryable() && !self.inbox.is_stopping() => {
                    std::thread::sleep(SPACE_RETRY);
                    // `idle` frees space by removing the segments that are no longer needed.
                    log.idle((self.micros)())?;
                }
                appended => return appended,
            }
        }
    }

    fn write_round(&self, log: &mut L, round: &[Write]) -> Result<Round, StorageError> {
        self.inbox.free(round.len());
        let mut highest = BTreeMap::new();
        let mut records = 0;
        let mut bytes = 0;
        for write in round {
            self.append(log, write)?;
            highest.insert(write.group, write.sequence);
            bytes += data_bytes(write);
            records += records_of(write);
        }
        let before_us = (self.micros)();
        log.sync()?;
        let ended_us = (self.micros)();
        self.stats.log_sync.record(ended_us.saturating_sub(before_us));
        add(&self.stats.log_writes, round.len() as u64);
        add(&self.stats.log_bytes, bytes as u64);
        let has_more = self.inbox.inspect(|queue| !queue.writes.is_empty());
        Ok(Round { highest, records, bytes, began_us: before_us, ended_us, has_more })
    }
}

impl LogQueue {
    /// Takes out the writes of the next round, in order of arrival. Once a write of a group stays behind, all later
    /// ones of that group do too. A write stays if the state store has not installed its snapshot yet.
    fn take_round(&mut self) -> Vec<Write> {
        let mut round = Vec::new();
        let mut left = VecDeque::new();
        let mut held = BTreeSet::new();
        let mut bytes = 0;
        let mut bulk_bytes = 0;
        for write in self.writes.drain(..) {
            let group = write.group;
            let size = data_bytes(&write);
            let (used, most) = if write.raft.is_none() {
                (&mut bulk_bytes, ROUND_BULK_BYTES_MAX)
            } else {
                (&mut bytes, ROUND_BYTES_MAX)
            };
            let fits = *used == 0 || *used + size <= most;
            // The snapshot check comes last because it uses up the count.
            if held.contains(&group) || !fits || (has_snapshot(&write) && !decrement(&mut self.installed, group)) {
                held.insert(group);
                left.push_back(write);
            } else {
                *used += size;
                round.push(write);
            }
        }
        self.writes = left;
        round
    }
}

/// Decrements a group's count. Returns false if it is zero.
fn decrement(counts: &mut BTreeMap<GroupId, usize>, group: GroupId) -> bool {
    let Some(count) = counts.get_mut(&group).filter(|count| **count > 0) else { return false };
    *count -= 1;
    true
}

fn has_snapshot(write: &Write) -> bool {
    write.raft.as_ref().is_some_and(|raft| raft.snapshot.is_some())
}

/// The number of a write's entries, and of its records of the cache's journal.
fn records_of(write: &Write) -> usize {
    write.raft.as_ref().map_or(0, |raft| raft.entries.len()) + write.journal.len()
}

/// The approximate size of a write's data in bytes. The write and each of its records count 32 for their other fields.
fn data_bytes(write: &Write) -> usize {
    let entries = write.raft.iter().flat_map(|raft| &raft.entries).map(|entry| entry.data.len() + 32);
    let journal = write.journal.iter().map(|record| match record {
        JournalRecord::Written { key, dirty } => key.len() + dirty.value.as_ref().map_or(0, bytes::Bytes::len) + 32,
        JournalRecord::Ended { key, .. } => key.len() + 32,
    });
    entries.sum::<usize>() + journal.sum::<usize>() + 32
}

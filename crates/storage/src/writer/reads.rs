//! The thread that reads records while the state store's thread writes.
//!
//! A consumer that empties a deep queue fetches bodies all the time, and a checkpoint takes as long as the disk needs
//! to sync. On a thread of their own, the reads do not wait for the sync.
//!
//! Snapshots from the leader are the exception: while one is being installed, only the state store's thread knows the
//! order of events, so [`StateHandle::fetch`](super::StateHandle::fetch) sends reads there.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;

use trine_replica::effect::Fetch;

use super::inbox::{EndOnDrop, Inbox};
use super::state::Done;
use super::{Fatal, STATE_ROUND_MAX, STATE_WAITING_MAX, SharedFatal, spawn_thread};
use crate::stats::add;
use crate::{RecordReader, StorageError, StorageStats, answer_fetch};

pub(super) type ReadQueue = VecDeque<Fetch>;

/// Owns the thread.
#[derive(Debug)]
pub(super) struct Reads {
    pub(super) inbox: Arc<Inbox<ReadQueue>>,
    thread: JoinHandle<()>,
}

impl Reads {
    pub(super) fn spawn(
        reader: Box<dyn RecordReader>,
        done: Done,
        fatal: SharedFatal,
        stats: Arc<StorageStats>,
    ) -> Result<Self, StorageError> {
        let inbox = Inbox::new(STATE_WAITING_MAX);
        let taken = Arc::clone(&inbox);
        let thread = spawn_thread("trine-reads", move || {
            let mut fatal = Fatal { what: "reads", fatal };
            let inbox = EndOnDrop(taken);
            if let Err(error) = run(&*reader, &inbox.0, &done, &stats) {
                fatal.call(error);
            }
        })?;
        Ok(Self { inbox, thread })
    }

    /// Finishes the queued fetches and ends the thread. Blocks.
    pub(super) fn stop(self) {
        self.inbox.close();
        // If the thread panicked, `Fatal` has reported it.
        let _ = self.thread.join();
    }
}

fn run(
    reader: &dyn RecordReader,
    inbox: &Inbox<ReadQueue>,
    done: &Done,
    stats: &StorageStats,
) -> Result<(), StorageError> {
    let take = |queue: &mut ReadQueue| {
        let count = queue.len().min(STATE_ROUND_MAX);
        let round: Vec<Fetch> = queue.drain(..count).collect();
        (!round.is_empty()).then_some(round)
    };
    while let Some(round) = inbox.take(take, VecDeque::is_empty) {
        inbox.free(round.len());
        for fetch in round {
            add(&stats.fetched, fetch.keys.len() as u64);
            done(fetch.group, answer_fetch(&fetch, |keys| reader.read_all(fetch.group, keys))?);
        }
    }
    Ok(())
}

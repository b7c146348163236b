//! The queue of a storage thread: async for the tasks that put work in, blocking for the thread that takes it out.
//!
//! A semaphore counts the free room, so that a task waits for room without blocking its thread. Work that one storage
//! thread hands to another ([`Inbox::put_always`]) takes no room, because the two threads could otherwise wait for each
//! other. Its amount is bounded by the work that took room before it.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;

/// The thread has exited, after an error or because it was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the storage thread has ended")]
pub struct Stopped;

/// A bounded queue with contents of type `T`.
pub(super) struct Inbox<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
    room: Semaphore,
}

/// Leaves out the work, which may have megabytes.
impl<T> std::fmt::Debug for Inbox<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inbox").finish_non_exhaustive()
    }
}

struct State<T> {
    queue: T,
    /// Nothing more will be put in.
    stopping: bool,
    /// Nothing will be taken out any more.
    ended: bool,
    /// The thread waits, and has not been woken yet.
    asleep: bool,
}

impl<T: Default> Inbox<T> {
    pub(super) fn new(room: usize) -> Arc<Self> {
        let state = Mutex::new(State { queue: T::default(), stopping: false, ended: false, asleep: false });
        Arc::new(Self { state, changed: Condvar::new(), room: Semaphore::new(room) })
    }

    /// Waits for room, then calls `put` to add work.
    pub(super) async fn put(&self, put: impl FnOnce(&mut T)) -> Result<(), Stopped> {
        self.put_after(put, || ()).await
    }

    /// Waits for room, then calls `first` and `put`. Cancellation cannot come in between.
    pub(super) async fn put_after(&self, put: impl FnOnce(&mut T), first: impl FnOnce()) -> Result<(), Stopped> {
        let permit = self.room.acquire().await.map_err(|_| Stopped)?;
        // The thread gives the room back when it takes the work out.
        permit.forget();
        first();
        self.put_always(put)
    }

    /// Adds work that takes no room. If the thread has exited, the work is dropped.
    pub(super) fn put_always(&self, put: impl FnOnce(&mut T)) -> Result<(), Stopped> {
        let mut state = self.lock();
        if state.ended {
            return Err(Stopped);
        }
        put(&mut state.queue);
        let asleep = std::mem::take(&mut state.asleep);
        // Released first, or the thread would wake only to wait for the lock.
        drop(state);
        if asleep {
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Inspects the queued work.
    pub(super) fn inspect<R>(&self, inspect: impl FnOnce(&T) -> R) -> R {
        inspect(&self.lock().queue)
    }

    /// Takes work out without waiting.
    pub(super) fn take_now<R>(&self, take: impl FnOnce(&mut T) -> R) -> R {
        take(&mut self.lock().queue)
    }

    /// Whether nothing more will be put in.
    pub(super) fn is_stopping(&self) -> bool {
        self.lock().stopping
    }

    /// Gives room back for `count` pieces of work.
    pub(super) fn free(&self, count: usize) {
        self.room.add_permits(count);
    }

    /// Accepts no more bounded work. Tasks that wait for room get [`Stopped`].
    pub(super) fn close(&self) {
        self.room.close();
        self.lock().stopping = true;
        self.changed.notify_one();
    }

    /// Marks the thread as exited: queued and future work is dropped.
    pub(super) fn end(&self) {
        self.close();
        let left = {
            let mut state = self.lock();
            state.ended = true;
            std::mem::take(&mut state.queue)
        };
        // Dropped after the lock is released, because dropping work may put something into another inbox.
        drop(left);
    }

    /// Waits until `take` returns something. Returns None once the inbox is closed and `is_empty`.
    pub(super) fn take<R>(
        &self,
        mut take: impl FnMut(&mut T) -> Option<R>,
        is_empty: impl Fn(&T) -> bool,
    ) -> Option<R> {
        let mut state = self.lock();
        loop {
            if let Some(taken) = take(&mut state.queue) {
                return Some(taken);
            }
            if state.stopping && is_empty(&state.queue) {
                return None;
            }
            state.asleep = true;
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Waits until the queued work `is_enough`, the inbox is closed, or the time is up.
    pub(super) fn wait_for(&self, at_most: Duration, is_enough: impl Fn(&T) -> bool) {
        let waits = |state: &mut State<T>| {
            state.asleep = !state.stopping && !is_enough(&state.queue);
            state.asleep
        };
        let waited = self.changed.wait_timeout_while(self.lock(), at_most, waits);
        waited.unwrap_or_else(PoisonError::into_inner).0.asleep = false;
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        // A panic cannot leave the contents half changed, so a poisoned lock is safe to use.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Closes the inbox when its thread exits, even by a panic, so that no task waits for room forever.
#[derive(Debug)]
pub(super) struct EndOnDrop<T: Default>(pub(super) Arc<Inbox<T>>);

impl<T: Default> Drop for EndOnDrop<T> {
    fn drop(&mut self) {
        self.0.end();
    }
}

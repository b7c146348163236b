//! Tells which locks a piece of code holds.
//!
//! A worker drops the handler of a job that has to wait, and with it the handler's guards. The next run would go on under another grant,
//! so the worker refuses that wait. Many jobs share one client, and so only the code that has acquired a lock tells whose it is.

use std::sync::{Arc, Weak};

use super::guard::Entries;
use crate::client::mutex::Mutex;

tokio::task_local! {
    /// The record of the innermost [`HeldLocks::track`] that is being polled.
    static CURRENT: HeldLocks;
}

/// A record of the guards that some code has acquired. It keeps no lock alive, and its clones are the same record.
#[derive(Clone, Debug, Default)]
pub struct HeldLocks(Arc<Mutex<Vec<Weak<Entries>>>>);

impl HeldLocks {
    /// Runs `code`, and records the guards that it acquires. That leaves out those of a task that it spawns, and those that an inner
    /// `track` records.
    pub fn track<F: Future>(&self, code: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), code)
    }

    /// Adds the guards that another record has now.
    pub fn include(&self, other: &Self) {
        let guards = other.0.lock().clone();
        for guard in guards {
            self.insert(guard);
        }
    }

    /// The name of the newest lock that is neither released nor lost, and still has its guard.
    pub fn newest(&self) -> Option<String> {
        let guards = self.0.lock();
        let newest = guards.iter().rev().filter_map(Weak::upgrade).find(|entries| entries.is_held())?;
        Some(newest.lock_name().to_owned())
    }

    /// Records a new guard for the calling code, if that is tracked.
    pub(super) fn note(entries: &Arc<Entries>) {
        let _is_tracked = CURRENT.try_with(|record| record.insert(Arc::downgrade(entries)));
    }

    fn insert(&self, guard: Weak<Entries>) {
        let mut guards = self.0.lock();
        // A handler may take a lock in each round of a long loop, so the guards that are gone make room.
        guards.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&guard));
        guards.push(guard);
    }
}

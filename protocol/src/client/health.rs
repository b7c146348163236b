//! What the client knows of a node's failures.
//!
//! A node is *gone* if it could not be connected to or has fallen silent. Every request that has a choice passes it over, until it answers
//! again. A node is *avoided* from then on, or from a cache request that it has failed, until its status says that it is ready. Only cache
//! requests care about that.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::clock;
use super::mutex::Mutex;

/// How long hints about a leader that is gone are ignored. Perhaps only nodes can reach its address.
const IGNORED_FOR: Duration = Duration::from_secs(30);
/// Interval between polls of the status of a node that is avoided.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Shared by an endpoint and its connections.
#[derive(Default)]
pub(super) struct Health {
    // Every request reads the flags, so they need no lock.
    is_gone: AtomicBool,
    is_avoided: AtomicBool,
    is_in_doubt: AtomicBool,
    avoided: Mutex<Option<Avoided>>,
}

struct Avoided {
    failed_at: Instant,
    poll_at: Instant,
}

impl Health {
    pub(super) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Relaxed)
    }

    pub(super) fn is_avoided(&self) -> bool {
        self.is_avoided.load(Ordering::Relaxed)
    }

    /// Whether the client is just finding out if the node is alive.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Relaxed)
    }

    pub(super) fn set_in_doubt(&self, is_in_doubt: bool) {
        self.is_in_doubt.store(is_in_doubt, Ordering::Relaxed);
    }

    /// The last failure of a node that is avoided.
    pub(super) fn failed_at(&self) -> Option<Instant> {
        self.avoided.lock().as_ref().map(|avoided| avoided.failed_at)
    }

    /// Whether it is gone, and another attempt is not worth a request's time yet.
    pub(super) fn failed_recently(&self) -> bool {
        self.is_gone() && self.failed_at().is_some_and(|failed_at| clock::now() < failed_at + IGNORED_FOR)
    }

    pub(super) fn avoid(&self) {
        let (mut avoided, now) = (self.avoided.lock(), clock::now());
        avoided.get_or_insert(Avoided { failed_at: now, poll_at: now + POLL_EVERY }).failed_at = now;
        self.is_avoided.store(true, Ordering::Relaxed);
    }

    pub(super) fn note_gone(&self) {
        self.is_gone.store(true, Ordering::Relaxed);
        self.avoid();
    }

    pub(super) fn note_answer(&self) {
        self.is_gone.store(false, Ordering::Relaxed);
    }

    pub(super) fn note_ready(&self) {
        let mut avoided = self.avoided.lock();
        // Another connection may have failed meanwhile, and only a node that is avoided is polled again.
        if !self.is_gone() {
            *avoided = None;
            self.is_avoided.store(false, Ordering::Relaxed);
        }
    }

    /// Whether it is time to ask for the node's status. If so, the caller does.
    pub(super) fn is_poll_due(&self) -> bool {
        let (mut avoided, now) = (self.avoided.lock(), clock::now());
        let Some(avoided) = avoided.as_mut().filter(|avoided| now >= avoided.poll_at) else { return false };
        avoided.poll_at = now + POLL_EVERY;
        true
    }
}

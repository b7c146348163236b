//! Notices that the process was frozen, as a serverless function is between two requests.
//!
//! The node may have dropped the connection meanwhile. A write that is sent on it would end with an unknown outcome,
//! although a new connection could have served it.

use std::time::Duration;

use crate::client::clock::LeaseTime;

/// A node drops a connection whose host has not answered TCP's keepalive probes for this long.
const PAUSE_MIN: Duration = Duration::from_secs(3);

/// When a connection's reader last ran. It runs several times a second, also while nothing arrives.
pub(super) struct PauseDetector {
    ran_at: LeaseTime,
}

impl Default for PauseDetector {
    fn default() -> Self {
        Self { ran_at: LeaseTime::now() }
    }
}

impl PauseDetector {
    /// After a pause this does nothing, so it does not matter whether the reader or a caller wakes up first.
    pub(super) fn note_running(&mut self) {
        let now = LeaseTime::now();
        if now.since(self.ran_at) < PAUSE_MIN {
            self.ran_at = now;
        }
    }

    pub(super) fn has_paused(&self) -> bool {
        LeaseTime::now().since(self.ran_at) >= PAUSE_MIN
    }
}

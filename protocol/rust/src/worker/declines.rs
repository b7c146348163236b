//! Decides which declines are logged. A deploy can make a worker decline thousands of jobs in a row.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Each reason is logged once in this time.
const INTERVAL: Duration = Duration::from_secs(60);
/// The most reasons in that time. They contain names that the senders choose.
const REASONS_MAX: usize = 32;

/// When each recent reason was logged.
#[derive(Default)]
pub(super) struct DeclineLog(Mutex<BTreeMap<String, Instant>>);

impl DeclineLog {
    /// Returns whether the worker should log this reason now. If so, remembers it as logged.
    pub(super) fn is_news(&self, reason: &str, now: Instant) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        logged.retain(|_, at| now < *at + INTERVAL);
        let is_news = !logged.contains_key(reason) && logged.len() < REASONS_MAX;
        if is_news {
            logged.insert(reason.to_owned(), now);
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_logged_once_for_each_of_a_few_reasons() {
        let (log, now) = (DeclineLog::default(), crate::clock::now());
        assert_eq!(["a", "a", "b", "a"].map(|reason| log.is_news(reason, now)), [true, false, true, false]);
        let others = (0..1_000).filter(|number| log.is_news(&number.to_string(), now));
        assert_eq!(others.count(), REASONS_MAX - 2);
        assert!(log.is_news("a", now + INTERVAL));
    }
}

//! The expiry times of the values that were read from Redis.
//!
//! Redis reports an expiry only when it deletes the key: at the next access, or when its sampling meets the key, which
//! takes minutes among many keys. A node with a cached copy makes no access. So at the expiry time the home is notified
//! as for an outside write, and reads the key again if it has copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use trine_cache::RedisAnswer;
use trine_runtime::clock;

/// Memory for the keys of one group. Above this limit, the keys that expire last are forgotten, and every copy is read
/// again when the first of them expires.
const BYTES_MAX: usize = 8 << 20;
/// Bytes that a key takes in both indexes, beside its text.
const ENTRY_BYTES: usize = 128;
/// Keys in one notice, so that the replica answers other inputs in between.
const NOTICE_KEYS_MAX: usize = 256;

/// Keys with their expiry times, in microseconds of the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    by_key: BTreeMap<Arc<str>, u64>,
    by_end: BTreeSet<(u64, Arc<str>)>,
    bytes: usize,
    /// The earliest expiry among the forgotten keys.
    forgotten_us: Option<u64>,
}

impl Expiries {
    /// Records the expiry of a key that was just read; None if the key does not expire.
    pub(super) fn note(&mut self, key: &str, end_us: Option<u64>) {
        self.remove(key);
        let Some(end_us) = end_us else { return };
        let key: Arc<str> = key.into();
        self.bytes += ENTRY_BYTES + key.len();
        self.by_key.insert(Arc::clone(&key), end_us);
        self.by_end.insert((end_us, key));
        while self.bytes > BYTES_MAX
            && let Some((end_us, key)) = self.by_end.last().cloned()
        {
            self.remove(&key);
            self.forgotten_us = Some(self.forgotten_us.map_or(end_us, |earlier| earlier.min(end_us)));
        }
    }

    fn remove(&mut self, key: &str) {
        if let Some((key, end_us)) = self.by_key.remove_entry(key) {
            self.bytes -= ENTRY_BYTES + key.len();
            self.by_end.remove(&(end_us, key));
        }
    }

    /// Waits until values have expired, and returns the notice for the home. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> RedisAnswer {
        loop {
            let now_us = clock::mono_us();
            if let Some(notice) = self.take_due(now_us) {
                return notice;
            }
            match self.by_end.first().map(|(end_us, _)| *end_us).into_iter().chain(self.forgotten_us).min() {
                Some(end_us) => tokio::time::sleep(Duration::from_micros(end_us - now_us)).await,
                None => std::future::pending().await,
            }
        }
    }

    fn take_due(&mut self, now_us: u64) -> Option<RedisAnswer> {
        if self.forgotten_us.is_some_and(|end_us| end_us <= now_us) {
            *self = Self::default();
            return Some(RedisAnswer::All);
        }
        let due = self.by_end.iter().take_while(|(end_us, _)| *end_us <= now_us).take(NOTICE_KEYS_MAX);
        let keys: Vec<String> = due.map(|(_, key)| key.to_string()).collect();
        keys.iter().for_each(|key| self.remove(key));
        (!keys.is_empty()).then_some(RedisAnswer::Outside(keys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_end_of_a_key_counts() {
        let mut expiries = Expiries::default();
        for (key, end_us) in [("a", Some(10)), ("b", Some(10)), ("c", Some(10)), ("b", Some(20)), ("c", None)] {
            expiries.note(key, end_us);
        }
        let of = |key: &str| Some(RedisAnswer::Outside(vec![key.to_owned()]));
        assert_eq!([9, 10, 19, 30, 40].map(|now_us| expiries.take_due(now_us)), [None, of("a"), None, of("b"), None]);
        assert_eq!(expiries.bytes, 0);
    }

    #[test]
    fn a_key_that_is_forgotten_for_want_of_memory_has_every_copy_read_again() {
        let mut expiries = Expiries::default();
        let kept = (BYTES_MAX / (ENTRY_BYTES + 1_000)) as u64;
        (0..kept + 5).for_each(|number| expiries.note(&format!("{number:01000}"), Some(number)));
        assert!(expiries.bytes <= BYTES_MAX);
        while let Some(notice) = expiries.take_due(kept - 1) {
            assert_ne!(notice, RedisAnswer::All);
        }
        assert_eq!(expiries.take_due(kept), Some(RedisAnswer::All));
    }
}

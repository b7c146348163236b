//! Lists a group's keys in Redis in order.
//!
//! Redis can only scan all its keys, in no order. Clients read a list page by page, and a watch reads it twice a
//! second. So the first request for a prefix scans Redis, and the names are kept as a *listing*. Redis reports every
//! write, which adds a name, and each page is checked against Redis, which removes those that are gone.
//!
//! Only this node stores the group's values in Redis. So a listing stays true while Redis is away, apart from the
//! writes of other programs, and a watch that is running goes on.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use tokio::sync::{OnceCell, Semaphore};
use trine_protocol::cache::{Keys, ListKeys};
use trine_protocol::limits::KEYS_MAX;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_storage::redis::MemoryError;

use super::calls::Link;

/// Memory for one listing. It drops the last names beyond that, and the page that gets there scans Redis again.
const LISTING_BYTES_MAX: usize = 32 << 20;
/// Memory for all listings of a group, and their number. Beyond that, those that were used longest ago are dropped.
const BYTES_MAX: usize = 64 << 20;
const LISTINGS_MAX: usize = 1_024;
/// Bytes that a name takes beside its text.
const ENTRY_BYTES: usize = 80;
/// A listing is dropped after this time without a request.
const IDLE_US_MAX: u64 = 120_000_000;
/// Scans at once.
const SCANS_MAX: usize = 2;

/// The listings of one connection.
#[derive(Debug)]
pub(super) struct Listings {
    /// Each with the time of its last request, the oldest first.
    all: Mutex<Vec<(u64, Arc<Listing>)>>,
    scans: Semaphore,
}

#[derive(Debug)]
struct Listing {
    prefix: String,
    /// It has only names after this one.
    after: String,
    scanned: OnceCell<()>,
    names: Mutex<Names>,
}

#[derive(Debug, Default)]
struct Names {
    entries: BTreeMap<String, Entry>,
    bytes: usize,
    /// The first name that was dropped for lack of memory.
    end: Option<String>,
    /// Counts the changes, so that the result of a check does not undo a later change.
    changes: u64,
}

#[derive(Debug)]
struct Entry {
    /// False for a name that Redis has only reported, which it also does for a deletion.
    exists: bool,
    changed: u64,
}

/// What has become of a key in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyChange {
    Stored,
    Deleted,
    Unknown,
}

impl Names {
    fn note(&mut self, key: &str, change: KeyChange) {
        if change == KeyChange::Deleted {
            return self.remove(key);
        }
        if self.end.as_deref().is_some_and(|end| key >= end) {
            return;
        }
        self.changes += 1;
        let entry = self.entries.entry(key.to_owned()).or_insert_with(|| {
            self.bytes += ENTRY_BYTES + key.len();
            Entry { exists: false, changed: 0 }
        });
        entry.exists |= change == KeyChange::Stored;
        entry.changed = self.changes;
        while self.bytes > LISTING_BYTES_MAX
            && let Some(last) = self.entries.keys().next_back().cloned()
        {
            self.remove(&last);
            self.end = Some(last);
        }
    }

    fn remove(&mut self, key: &str) {
        if self.entries.remove(key).is_some() {
            self.bytes -= ENTRY_BYTES + key.len();
        }
    }

    /// Takes the result of a check that began after so many changes.
    fn checked(&mut self, key: &str, exists: bool, changes: u64) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        if exists {
            entry.exists = true;
        } else if entry.changed <= changes {
            self.remove(key);
        }
    }

    fn after(&self, after: &str) -> impl Iterator<Item = (&String, &Entry)> {
        self.entries.range::<str, _>((Excluded(after), Unbounded))
    }

    /// None if the page would reach into the dropped names.
    fn page(&self, after: &str) -> Option<Keys> {
        let mut existing = self.after(after).filter(|(_, entry)| entry.exists).map(|(key, _)| key);
        let keys = existing.by_ref().take(KEYS_MAX).cloned().collect();
        let more = existing.next().is_some();
        (more || self.end.is_none()).then_some(Keys { keys, more })
    }
}

impl Listing {
    fn serves(&self, list: &ListKeys) -> bool {
        self.prefix == list.prefix && self.after <= list.after
    }

    fn note(&self, key: &str, change: KeyChange) {
        if key.starts_with(&self.prefix) && key > self.after.as_str() {
            self.names.lock().note(key, change);
        }
    }

    async fn scan(&self, link: &Link, scans: &Semaphore) -> Result<(), MemoryError> {
        let _permit = scans.acquire().await;
        let mut scan = link.connection.scan(&self.prefix, 0);
        while let Some(keys) = scan.page().await? {
            for key in keys.iter().filter(|key| link.is_of_group(key)) {
                self.note(key, KeyChange::Stored);
            }
        }
        Ok(())
    }

    /// Checks the names after this one against Redis, until more than a page of them exist.
    async fn check(&self, link: &Link, mut after: String) -> Result<(), MemoryError> {
        let mut existing = 0;
        while existing <= KEYS_MAX {
            let (keys, changes) = {
                let names = self.names.lock();
                (Vec::from_iter(names.after(&after).take(KEYS_MAX + 1).map(|(key, _)| key.clone())), names.changes)
            };
            let Some(last) = keys.last() else { break };
            after.clone_from(last);
            let found = link.connection.exist(link.group, link.fence, &keys).await?;
            existing += found.iter().filter(|exists| **exists).count();
            let mut names = self.names.lock();
            for (key, exists) in keys.iter().zip(found) {
                names.checked(key, exists, changes);
            }
        }
        Ok(())
    }
}

impl Listings {
    pub(super) fn new() -> Self {
        Self { all: Mutex::default(), scans: Semaphore::new(SCANS_MAX) }
    }

    /// Notes a change of one of the group's keys.
    pub(super) fn note(&self, key: &str, change: KeyChange) {
        for (_, listing) in self.all.lock().iter() {
            listing.note(key, change);
        }
    }

    /// A page of the keys that Redis has now.
    pub(super) async fn page(&self, link: &Link, list: &ListKeys) -> Result<Keys, MemoryError> {
        loop {
            let listing = self.open(list);
            listing.scanned.get_or_try_init(|| listing.scan(link, &self.scans)).await?;
            listing.check(link, list.after.clone()).await?;
            if let Some(page) = listing.names.lock().page(&list.after) {
                return Ok(page);
            }
        }
    }

    /// A page of the keys that Redis had last, if they are known.
    pub(super) fn remembered_page(&self, list: &ListKeys) -> Option<Keys> {
        let all = self.all.lock();
        let mut scanned = all.iter().rev().filter(|(_, listing)| listing.serves(list) && listing.scanned.initialized());
        scanned.find_map(|(_, listing)| listing.names.lock().page(&list.after))
    }

    fn open(&self, list: &ListKeys) -> Arc<Listing> {
        self.drop_unused();
        let mut all = self.all.lock();
        let has_page = |listing: &Listing| listing.serves(list) && listing.names.lock().page(&list.after).is_some();
        let listing = match all.iter().rposition(|(_, listing)| has_page(listing)) {
            Some(position) => all.remove(position).1,
            None => {
                let (prefix, after) = (list.prefix.clone(), list.after.clone());
                Arc::new(Listing { prefix, after, scanned: OnceCell::new(), names: Mutex::default() })
            }
        };
        all.push((clock::mono_us(), Arc::clone(&listing)));
        listing
    }

    /// Drops the listings that are idle or beyond the bounds. One that a request is using stays, because it must not
    /// miss a change.
    pub(super) fn drop_unused(&self) {
        let now_us = clock::mono_us();
        let mut all = self.all.lock();
        let mut count = all.len();
        let mut bytes: usize = all.iter().map(|(_, listing)| listing.names.lock().bytes).sum();
        all.retain(|(used_us, listing)| {
            let is_unwanted = count > LISTINGS_MAX || bytes > BYTES_MAX || now_us > used_us + IDLE_US_MAX;
            let goes = is_unwanted && Arc::strong_count(listing) == 1;
            if goes {
                count -= 1;
                bytes -= listing.names.lock().bytes;
            }
            !goes
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_check_does_not_remove_a_key_that_was_stored_again() {
        let mut names = Names::default();
        names.note("gone", KeyChange::Stored);
        names.note("reported", KeyChange::Unknown);
        let changes = names.changes;
        names.note("again", KeyChange::Stored);
        names.checked("again", false, changes);
        names.checked("gone", false, changes);
        assert_eq!(names.page("").unwrap().keys, ["again"]);
    }

    #[test]
    fn a_full_listing_gives_no_page_that_would_lack_a_name() {
        let mut names = Names::default();
        let name = |number: usize| format!("{number:01000}");
        let kept = LISTING_BYTES_MAX / (ENTRY_BYTES + 1_000);
        (0..kept + 5).rev().for_each(|number| names.note(&name(number), KeyChange::Stored));
        assert_eq!(names.page("").unwrap().keys[0], name(0));
        assert_eq!(names.page(&name(kept - 10)), None);
    }
}

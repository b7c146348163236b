//! The state of a client-side cache: which copies it has, and whether they are valid. It uses neither sockets nor clocks.
//!
//! # Invariants
//! - A copy is valid only until its group's lease expires, counted from before the request for the lease was sent.
//! - A lease that a notice ended stays ended. Only a value that was requested after the notice begins another one.
//! - A value is stored only if no notice about its key or its whole group has arrived since it was requested.
//! - The copies stay within the given size. Those read least recently are dropped first.

use std::collections::{BTreeMap, BTreeSet};

use lru::LruCache;

use crate::cache::{CopiesGone, CopyGot, CopyLease, Got, ReportCopies, Version};
use crate::limits::MULTI_MAX;

/// Overhead of a copy beyond its key and value, in bytes.
const COPY_BYTES: usize = 200;
/// A copy in use is reported to the node so often.
const REPORT_US: u64 = 5_000_000;

/// A read in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

#[derive(Clone, Copy, Debug)]
struct Lease {
    number: u64,
    until_us: u64,
    used: bool,
}

impl Lease {
    fn prolong(&mut self, sent_us: u64, given: CopyLease) {
        self.until_us = self.until_us.max(sent_us + u64::from(given.lease_ms) * 1_000);
    }
}

#[derive(Debug)]
struct Copy {
    group: u32,
    number: u64,
    got: Got,
    /// A read from this instant on is reported.
    report_us: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Fetching {
    key: String,
    /// A notice has arrived since the read began. The answer may be older than that write, so it is not kept.
    outdated: bool,
}

/// The copies from one connection.
#[derive(Debug)]
pub struct Kept {
    bytes_max: usize,
    bytes: usize,
    leases: BTreeMap<u32, Lease>,
    copies: LruCache<String, Copy>,
    fetching: BTreeMap<Ticket, Fetching>,
    last_ticket: u64,
    to_report: BTreeMap<u32, Vec<String>>,
    /// The reads since the last report: of absences, and of values.
    reads: [u32; 2],
}

impl Kept {
    /// An empty cache.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            leases: BTreeMap::new(),
            copies: LruCache::unbounded(),
            fetching: BTreeMap::new(),
            last_ticket: 0,
            to_report: BTreeMap::new(),
            reads: [0; 2],
        }
    }

    /// Returns the copy of a key if it is valid. The clock, in microseconds, is read after the lookup: if the process is suspended in
    /// between, the copy must not outlive its lease.
    pub fn read(&mut self, key: &str, now_us: impl FnOnce() -> u64) -> Option<Got> {
        let copy = self.copies.get_mut(key)?;
        let group = copy.group;
        let number = copy.number;
        let lease = self.leases.get_mut(&group).filter(|lease| lease.number == number);
        let Some(lease) = lease else {
            self.remove(key);
            return None;
        };
        lease.used = true;
        let got = copy.got.clone();
        let now_us = now_us();
        if now_us >= lease.until_us {
            return None;
        }
        let reads = &mut self.reads[usize::from(got.value.is_some())];
        *reads = reads.saturating_add(1);
        if now_us >= copy.report_us {
            let keys = self.to_report.entry(group).or_default();
            if keys.len() < MULTI_MAX {
                keys.push(key.to_owned());
                copy.report_us = now_us + REPORT_US;
            }
        }
        Some(got)
    }

    /// Takes the keys in use that the node has not heard of lately, by group. The first report has the counts of reads.
    pub(super) fn take_reports(&mut self, copies: u64) -> Vec<ReportCopies> {
        if self.to_report.is_empty() && self.reads != [0; 2] {
            self.to_report.insert(0, Vec::new());
        }
        let report = |(group, keys)| {
            let [missing, found] = std::mem::take(&mut self.reads);
            ReportCopies { group, copies, keys, found, missing }
        };
        std::mem::take(&mut self.to_report).into_iter().map(report).collect()
    }

    /// Returns the version of a copy and when its lease expires. Unlike a read, this changes nothing.
    pub fn peek(&self, key: &str) -> Option<(Version, u64)> {
        let copy = self.copies.peek(key)?;
        let lease = self.leases.get(&copy.group).filter(|lease| lease.number == copy.number)?;
        Some((copy.got.version, lease.until_us))
    }

    /// Begins a read of a key from the node.
    pub fn ask(&mut self, key: &str) -> Ticket {
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.fetching.insert(ticket, Fetching { key: key.to_owned(), outdated: false });
        ticket
    }

    /// Ends a read without a result.
    pub fn give_up(&mut self, ticket: Ticket) {
        self.fetching.remove(&ticket);
    }

    /// Ends a read with a result. The request was sent at `sent_us` or later.
    pub fn got(&mut self, ticket: Ticket, sent_us: u64, answer: &CopyGot) {
        let Some(fetching) = self.fetching.remove(&ticket) else { return };
        let Some(lease) = answer.lease else { return };
        if fetching.outdated || !self.take_lease(sent_us, lease) {
            return;
        }
        let bytes = fetching.key.len() + answer.got.value.as_ref().map_or(0, bytes::Bytes::len) + COPY_BYTES;
        self.remove(&fetching.key);
        if bytes > self.bytes_max {
            return;
        }
        self.bytes += bytes;
        let copy = Copy { group: lease.group, number: lease.number, got: answer.got.clone(), report_us: 0, bytes };
        self.copies.put(fetching.key, copy);
        while self.bytes > self.bytes_max
            && let Some((_, copy)) = self.copies.pop_lru()
        {
            self.bytes -= copy.bytes;
        }
    }

    /// Returns the leases to renew, as group and number: those that have been read since the last call.
    pub fn to_keep(&mut self) -> Vec<(u32, u64)> {
        let used = self
            .leases
            .iter_mut()
            .filter_map(|(group, lease)| std::mem::take(&mut lease.used).then_some((*group, lease.number)));
        used.collect()
    }

    /// Records the answer to a renewal that was sent at `sent_us` or later. None means that the lease has expired. An answer prolongs only the
    /// lease that it was asked for: a notice may have ended that in the meantime.
    pub fn kept(&mut self, group: u32, number: u64, sent_us: u64, lease: Option<CopyLease>) {
        let Some(known) = self.leases.get_mut(&group).filter(|known| known.number == number) else { return };
        match lease {
            Some(given) => known.prolong(sent_us, given),
            None => drop(self.leases.remove(&group)),
        }
    }

    /// Records the lease of a value that was requested at `sent_us` or later. Returns false if a newer one is known.
    fn take_lease(&mut self, sent_us: u64, given: CopyLease) -> bool {
        let new = Lease { number: given.number, until_us: 0, used: true };
        let lease = self.leases.entry(given.group).or_insert(new);
        if lease.number > given.number {
            return false;
        }
        if lease.number < given.number {
            *lease = new;
        }
        lease.prolong(sent_us, given);
        true
    }

    /// Drops the copies in a notice. After this, [`crate::cache::DropCopies`] has to be sent.
    pub fn gone(&mut self, gone: &CopiesGone) {
        if gone.keys.is_empty() {
            // Copies without a lease are invalid. They are removed when they are looked up, or to make room.
            self.leases.remove(&gone.group);
            self.fetching.values_mut().for_each(|fetching| fetching.outdated = true);
            return;
        }
        let keys: BTreeSet<&str> = gone.keys.iter().map(String::as_str).collect();
        for fetching in self.fetching.values_mut().filter(|fetching| keys.contains(fetching.key.as_str())) {
            fetching.outdated = true;
        }
        keys.iter().for_each(|key| self.remove(key));
    }

    /// Returns the number of reads in progress.
    pub fn fetching(&self) -> usize {
        self.fetching.len()
    }

    /// Returns the number and size of all copies, valid or not.
    pub fn size(&self) -> (usize, usize) {
        (self.copies.len(), self.bytes)
    }

    fn remove(&mut self, key: &str) {
        if let Some(copy) = self.copies.pop(key) {
            self.bytes -= copy.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::{LineState, Source};

    fn answer(value: &str, number: u64, lease_ms: u32) -> CopyGot {
        let got = Got {
            value: Some(bytes::Bytes::copy_from_slice(value.as_bytes())),
            version: Version { epoch: 1, count: 0 },
            state: LineState::S,
            source: Source::LocalCache,
            content_type: String::new(),
        };
        CopyGot { got, lease: Some(CopyLease { group: 0, number, lease_ms }) }
    }

    fn notice(keys: &[&str]) -> CopiesGone {
        CopiesGone { group: 0, notice: 1, keys: keys.iter().map(|key| (*key).to_owned()).collect() }
    }

    fn fetch(store: &mut Kept, key: &str, value: &str, number: u64, sent_us: u64) {
        let ticket = store.ask(key);
        store.got(ticket, sent_us, &answer(value, number, 400));
    }

    fn read(store: &mut Kept, key: &str, now_us: u64) -> Option<String> {
        let got = store.read(key, || now_us)?;
        got.value.map(|value| String::from_utf8_lossy(&value).into_owned())
    }

    #[test]
    fn a_copy_in_use_is_reported_at_once_and_then_once_in_a_while() {
        let mut store = Kept::new(1_000_000);
        ["k", "unused"].into_iter().for_each(|key| fetch(&mut store, key, "v", 1, REPORT_US));
        for (now_us, is_reported) in [(0, true), (REPORT_US - 1, false), (REPORT_US, true)] {
            assert!(read(&mut store, "k", now_us).is_some());
            let keys = Vec::from_iter(is_reported.then(|| "k".to_owned()));
            assert_eq!(store.take_reports(7), [ReportCopies { group: 0, copies: 7, keys, found: 1, missing: 0 }]);
            assert_eq!(store.take_reports(7), []);
        }
    }

    #[test]
    fn a_copy_is_read_until_the_lease_ends_that_counts_from_the_sending() {
        let mut store = Kept::new(1_000_000);
        fetch(&mut store, "k", "v", 1, 1_000);
        assert_eq!(read(&mut store, "k", 400_999), Some("v".into()));
        assert_eq!(read(&mut store, "k", 401_000), None);
        assert_eq!(store.to_keep(), [(0, 1)]);
        store.kept(0, 1, 500_000, Some(CopyLease { group: 0, number: 1, lease_ms: 400 }));
        assert_eq!(read(&mut store, "k", 899_999), Some("v".into()), "the same copy under the lease started again");
    }

    #[test]
    fn what_a_notice_overtook_is_used_and_not_kept() {
        let mut store = Kept::new(1_000_000);
        for keys in [&["k"][..], &[]] {
            let ticket = store.ask("k");
            store.gone(&notice(keys));
            store.got(ticket, 1_000, &answer("old", 1, 400));
            assert_eq!(read(&mut store, "k", 2_000), None, "{keys:?}");
        }
        let ticket = store.ask("k");
        store.gone(&notice(&["other"]));
        store.got(ticket, 1_000, &answer("new", 1, 400));
        assert_eq!(
            read(&mut store, "k", 2_000),
            Some("new".into()),
            "a notice about another key says nothing of this one"
        );
    }

    #[test]
    fn a_notice_takes_its_keys_or_all() {
        let mut store = Kept::new(1_000_000);
        fetch(&mut store, "a", "1", 1, 1_000);
        fetch(&mut store, "b", "2", 1, 1_000);
        store.gone(&notice(&["a"]));
        assert_eq!((read(&mut store, "a", 2_000), read(&mut store, "b", 2_000)), (None, Some("2".into())));
        store.gone(&notice(&[]));
        assert_eq!(read(&mut store, "b", 2_000), None);
        fetch(&mut store, "c", "3", 2, 3_000);
        assert_eq!(
            read(&mut store, "b", 4_000),
            None,
            "a copy of an earlier lease does not come back with the next one"
        );
    }

    #[test]
    fn a_lease_that_is_over_takes_its_copies_and_a_late_answer_does_not_bring_them_back() {
        let mut store = Kept::new(1_000_000);
        fetch(&mut store, "k", "old", 1, 1_000);
        let late = store.ask("k");
        fetch(&mut store, "other", "new", 2, 2_000);
        assert_eq!(read(&mut store, "k", 3_000), None, "its lease was replaced");
        store.got(late, 2_000, &answer("old", 1, 400));
        assert_eq!(read(&mut store, "k", 3_000), None);
        store.kept(0, 2, 3_000, None);
        assert_eq!(read(&mut store, "other", 3_000), None);
    }

    #[test]
    fn a_renewal_that_a_notice_overtook_brings_no_copy_back() {
        let mut store = Kept::new(1_000_000);
        let renewed = |number| Some(CopyLease { group: 0, number, lease_ms: 400 });
        fetch(&mut store, "k", "old", 1, 1_000);
        store.gone(&notice(&[]));
        store.kept(0, 1, 2_000, renewed(1));
        assert_eq!(read(&mut store, "k", 3_000), None, "the copy was given up");
        assert_eq!(store.to_keep(), [], "there is no lease to renew");
        fetch(&mut store, "other", "new", 2, 4_000);
        store.kept(0, 1, 300_000, renewed(1));
        assert_eq!(read(&mut store, "k", 5_000), None);
        assert_eq!(read(&mut store, "other", 404_000), None, "another lease's renewal does not prolong this one");
    }

    #[test]
    fn copies_are_bounded_by_bytes_and_those_read_last_stay() {
        let mut store = Kept::new(3 * (COPY_BYTES + 2));
        for key in ["a", "b", "c"] {
            fetch(&mut store, key, "v", 1, 1_000);
        }
        assert_eq!(read(&mut store, "a", 2_000), Some("v".into()));
        fetch(&mut store, "d", "v", 1, 1_000);
        let here: Vec<bool> = ["a", "b", "c", "d"].iter().map(|key| read(&mut store, key, 2_000).is_some()).collect();
        assert_eq!(here, [true, false, true, true]);
        assert_eq!(store.size(), (3, 3 * (COPY_BYTES + 2)));
        fetch(&mut store, "e", &"x".repeat(4 * COPY_BYTES), 1, 1_000);
        assert_eq!(store.size().0, 3, "what is larger than all room is not kept, and takes nothing along");
    }
}

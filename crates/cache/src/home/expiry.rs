//! Keys that expire. The log's clocks count their time, and their removal is a transaction like a write.
//!
//! # Invariants
//! - No request sees an expired value, however far the removals are behind: the home removes the value first.
//! - A node stops serving its cached copy before the value expires, and asks the home again. Only the log makes a key absent, so
//!   no two nodes disagree.
//! - A request for a value that may have expired in an outage waits until the length of the outage is known.

use std::collections::BTreeSet;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::Keys;
use trine_protocol::limits::KEYS_MAX;
use trine_protocol::{Error, ErrorCode};

use super::directory::{BusRequest, RequestKind};
use super::{Home, HomeTurn, RedisStatus};
use crate::{Clocks, Memory, Summary};

/// Keys that one tick begins to remove.
const EXPIRIES_MAX: usize = 256;
/// An entry with so many removals shows a backlog.
const BACKLOG_MIN: usize = 64;
/// Keys of a backlog whose removal begins at once. That keeps up with writers: sixteen batches of 256 keys can add as
/// many in one commit.
const BACKLOG_EXPIRIES_MAX: usize = 4_096;
/// With so many transactions, a backlog waits for the ticks: each removal may wait for a node that is silent.
const BUSY_MAX: usize = 32_768;
/// Keys that one page of a list scans: some milliseconds' worth.
const LIST_SCAN_MAX: usize = 131_072;

/// Whether a request would see a value that has expired, or may have expired in an outage that is not counted yet.
pub(super) fn would_read_expired(turn: &HomeTurn<'_>, key: &str, request: &BusRequest) -> bool {
    let reads_value = match &request.kind {
        RequestKind::Read | RequestKind::FillLease { .. } | RequestKind::Import => true,
        RequestKind::Write { mutation, .. } => mutation.depends_on_value(),
        // With Redis, a batch has no conditions.
        RequestKind::Hold(_) => !turn.memory.is_backed_by_redis(),
        RequestKind::WriteBack { .. } | RequestKind::Expire { .. } | RequestKind::Refresh | RequestKind::Recall => {
            false
        }
    };
    if !reads_value || !turn.memory.has_expired(key, turn.leader.clocks.including_uncounted_outage()) {
        return false;
    }
    // While Redis is away, a value that only Redis has can be neither removed nor read.
    let can_remove = turn.leader.redis == RedisStatus::Ready || turn.memory.is_authoritative(key);
    can_remove && !bugs::has(Bug::ExpiryWaitsItsTurn)
}

impl Memory {
    /// A page of [`Memory::keys`], without those that have expired.
    ///
    /// # Errors
    /// `Overloaded` while the page begins with more expired keys than one step may scan.
    pub fn list(&self, prefix: &str, after: &str, now: Clocks) -> Result<Keys, Error> {
        let mut all = self.keys(prefix, after);
        let scanned = all.by_ref().take(LIST_SCAN_MAX);
        let live = scanned.filter(|(key, cell)| self.is_listed(key, cell, now));
        let keys: Vec<String> = live.take(KEYS_MAX).map(|(key, _)| key.to_owned()).collect();
        page_of(keys, all.next().is_some())
    }

    /// The same if Redis decides some of the keys. `in_redis` is its page at the same position.
    pub fn list_with_redis(&self, prefix: &str, after: &str, now: Clocks, in_redis: &Keys) -> Keys {
        let end = in_redis.keys.last().filter(|_| in_redis.more);
        let cells = self.keys(prefix, after).take_while(|(key, _)| end.is_none_or(|end| *key <= end.as_str()));
        let of_log = cells.filter(|(key, cell)| self.is_listed(key, cell, now) && self.is_authoritative(key));
        let of_redis = in_redis.keys.iter().filter(|key| !self.is_authoritative(key) && !self.has_expired(key, now));
        let all: BTreeSet<&str> =
            of_log.map(|(key, _)| key).take(KEYS_MAX + 1).chain(of_redis.map(String::as_str)).collect();
        let more = in_redis.more || all.len() > KEYS_MAX;
        Keys { keys: all.into_iter().take(KEYS_MAX).map(str::to_owned).collect(), more }
    }

    fn is_listed(&self, key: &str, cell: &Summary, now: Clocks) -> bool {
        let may_exist = cell.has_value || self.owner(key).is_some();
        may_exist && !self.is_over(cell.expires_ms, now.including_uncounted_outage())
    }
}

/// A client continues after the last key of a page, so only the last page may be empty.
fn page_of(keys: Vec<String>, more: bool) -> Result<Keys, Error> {
    if more && keys.is_empty() {
        let what = "the keys at this position of the list have expired, and are being removed: ask again";
        return Err(Error::new(ErrorCode::Overloaded, what).retry_after(250));
    }
    Ok(Keys { keys, more })
}

impl Home {
    /// Begins to remove the value that a key's next request must not see. If the value has expired only in an outage
    /// that is not counted yet, the key stays busy, and a later tick checks it again.
    pub(super) fn remove_before_request(&mut self, turn: &mut HomeTurn<'_>, key: &str) {
        self.busy.insert(key.to_owned());
        if turn.memory.has_expired(key, turn.leader.clocks) {
            mark(Rare::KeyExpires);
            let kind = RequestKind::Expire { version: turn.memory.version(key), left_redis: false };
            self.start(turn, key, BusRequest::of_home(self.node, kind));
        }
    }

    /// Begins more removals after an entry that has removed many keys. Batches can add keys faster than ticks alone
    /// remove them.
    pub(super) fn remove_backlog(&mut self, turn: &mut HomeTurn<'_>, removed: usize) {
        if removed >= BACKLOG_MIN && self.busy.len() < BUSY_MAX {
            self.remove_oldest_expired(turn, BACKLOG_EXPIRIES_MAX);
        }
    }

    /// Begins to remove the values that have expired.
    pub(super) fn remove_expired(&mut self, turn: &mut HomeTurn<'_>) {
        self.remove_oldest_expired(turn, EXPIRIES_MAX);
    }

    fn remove_oldest_expired(&mut self, turn: &mut HomeTurn<'_>, count: usize) {
        if !self.is_serving(turn) {
            return;
        }
        let now = turn.leader.clocks;
        let mut expired: Vec<String> = turn.memory.expired(now).take(count).cloned().collect();
        // While Redis is away, values that only Redis has are not read. Each of those needs a call to Redis, so a backlog
        // does not raise their number.
        if turn.leader.redis == RedisStatus::Ready {
            expired.extend(turn.memory.expired_in_redis(now).take(EXPIRIES_MAX).cloned());
        }
        for key in expired {
            let kind = RequestKind::Expire { version: turn.memory.version(&key), left_redis: false };
            let request = BusRequest::of_home(self.node, kind);
            let entry = self.directory.entry(&key);
            let is_queued = entry.requests().any(|other| other.repeats(&request));
            if !is_queued {
                mark(Rare::KeyExpires);
                entry.waiting.push_back(request);
                self.advance(turn, &key);
            }
        }
    }
}

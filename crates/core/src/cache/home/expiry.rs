//! Keys that expire. The log's clock counts their time, and their removal is a transaction like a write: until it is
//! through every node serves the value, and afterwards none does. So no node's clock decides, and no two nodes
//! disagree.

use crate::marks::{Rare, mark};

use super::directory::{BusRequest, RequestKind};
use super::{Home, HomeTurn, RedisStatus};

/// Keys that one tick begins to remove.
const EXPIRIES_MAX: usize = 256;
/// An entry with so many removals shows a backlog.
const BACKLOG_MIN: usize = 64;
/// Keys of a backlog whose removal is under way. Sixteen full batches bring as many with one commit.
const BACKLOG_EXPIRIES_MAX: usize = 4_096;
/// With so many transactions, a backlog waits for the ticks: each removal may wait for a node that is silent.
const BUSY_MAX: usize = 32_768;

impl Home {
    /// Goes on after an entry with so many removals. Ticks alone remove fewer keys than batches can bring.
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
        let log_ms = turn.leader.log_ms;
        let mut expired: Vec<String> = turn.memory.expired(log_ms).take(count).cloned().collect();
        // While Redis is away, values that only Redis has are not read.
        if turn.leader.redis == RedisStatus::Ready {
            expired.extend(turn.memory.expired_in_redis(log_ms).take(EXPIRIES_MAX).cloned());
        }
        for key in expired {
            let kind = RequestKind::Expire { version: turn.memory.version(&key), left_redis: false };
            let request = BusRequest::of_home(self.node, kind);
            let entry = self.directory.entry(&key);
            let current = entry.transaction.iter().map(|transaction| &transaction.request);
            if !current.chain(&entry.waiting).any(|other| other.repeats(&request)) {
                mark(Rare::KeyExpires);
                entry.waiting.push_back(request);
                self.advance(turn, &key);
            }
        }
    }
}

//! Keys that expire. The log's clock counts their time, and their removal is a transaction like a write: until it is
//! through every node serves the value, and afterwards none does. So no node's clock decides, and no two nodes
//! disagree.

use crate::marks::{Rare, mark};

use super::directory::{BusRequest, RequestKind};
use super::{Home, HomeTurn, RedisStatus};

/// Keys that one tick begins to remove; the others wait for the next.
const EXPIRIES_MAX: usize = 256;

impl Home {
    /// Begins to remove the values that have expired.
    pub(super) fn remove_expired(&mut self, turn: &mut HomeTurn<'_>) {
        if !self.is_serving(turn) {
            return;
        }
        let log_ms = turn.leader.log_ms;
        let mut expired: Vec<String> = turn.memory.expired(log_ms).take(EXPIRIES_MAX).cloned().collect();
        // While Redis is away, values that only Redis has are not read.
        if turn.leader.redis == RedisStatus::Ready {
            expired.extend(turn.memory.expired_in_redis(log_ms).take(EXPIRIES_MAX).cloned());
        }
        for key in expired {
            let kind = RequestKind::Expire { version: turn.memory.stored(&key).version, left_redis: false };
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

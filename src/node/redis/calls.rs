//! Performs the home's calls on a connection to Redis.

use std::sync::Arc;

use trine_cache::{Fetched, LOCK_TOKEN_BYTES_MAX, Lifetime, RedisAnswer, RedisCall, ScanPage, StoreRefusal, Versioned};
use trine_primitives::ids::GroupId;
use trine_protocol::cache::Version;
use trine_protocol::placement::Ring;
use trine_runtime::clock;
use trine_storage::redis::{Connection, Fence, MemoryError, Stored};

use super::listings::{KeyChange, Listings};

/// A group's open connection, whose fence is raised.
pub(super) struct Link {
    pub(super) connection: Connection,
    pub(super) group: GroupId,
    pub(super) fence: Fence,
    pub(super) ring: Arc<Ring>,
    pub(super) listings: Arc<Listings>,
}

/// The result of a call.
pub(super) struct Performed {
    pub(super) answer: RedisAnswer,
    /// For the connection's owner and the log; the answer has its text.
    pub(super) error: Option<MemoryError>,
    /// When the value that was read expires in Redis, on the monotonic clock.
    pub(super) expires_us: Option<u64>,
}

impl Link {
    /// All groups share one Redis, so its scans and reports have the keys of the others too.
    pub(super) fn is_of_group(&self, key: &str) -> bool {
        self.ring.group_of_key(key) == self.group.0
    }

    async fn scan(&self, cursor: u64) -> Result<ScanPage, MemoryError> {
        let mut scan = self.connection.scan("", cursor);
        let mut names = scan.page().await?.unwrap_or_default();
        names.retain(|key| self.is_of_group(key));
        let keys = self.connection.measure(self.group, self.fence, &names, LOCK_TOKEN_BYTES_MAX).await?;
        Ok(ScanPage { keys, next: scan.cursor() })
    }
}

/// Whether the log removes this value before Redis does. That holds for every value with a time to live that Trine has
/// written, unless another program has shortened it. Such values would only fill the table of [`Expiries`].
/// `ends_in_log` is the version that the log will expire, and the milliseconds until then.
fn log_ends_it_first(ends_in_log: Option<(Version, u64)>, version: Version, left_in_redis_ms: u64) -> bool {
    ends_in_log.is_some_and(|(in_log, left_in_log_ms)| in_log == version && left_in_log_ms <= left_in_redis_ms)
}

/// Performs one call.
pub(super) async fn perform(link: &Link, call: RedisCall) -> Performed {
    let (connection, group, fence) = (&link.connection, link.group, link.fence);
    let mut expires_us = None;
    let (answer, error) = match call {
        RedisCall::Fetch { ticket, key, version, ends_in_log } => {
            let read = connection.read(group, fence, &key, version).await;
            let error = read.as_ref().err().cloned();
            let result = read.map_err(|error| error.to_string()).map(|stored| {
                let Stored { value, version, has_version, content_type, lifetime } = stored;
                if let Lifetime::Left(left_ms) = lifetime
                    && !log_ends_it_first(ends_in_log, version, left_ms)
                {
                    expires_us = Some(clock::mono_us().saturating_add(left_ms.saturating_mul(1_000)));
                }
                Fetched { value: Versioned { content_type, ..Versioned::new(version, value) }, has_version, lifetime }
            });
            (RedisAnswer::Fetched { ticket, key, result }, error)
        }
        RedisCall::Store { key, value, lifetime } => {
            let bytes = value.value.as_ref().map(|bytes| (bytes, value.content_type.as_str()));
            let written = connection.write(group, fence, &key, bytes, value.version, lifetime).await;
            if written.is_ok() {
                link.listings.note(&key, if bytes.is_some() { KeyChange::Stored } else { KeyChange::Deleted });
            }
            let error = written.as_ref().err().cloned();
            let result = written.map_err(|error| match error {
                MemoryError::Full(_) => StoreRefusal::Full,
                _ => StoreRefusal::Key,
            });
            (RedisAnswer::Stored { key, version: value.version, result }, error)
        }
        RedisCall::Scan { ticket, cursor } => {
            let page = link.scan(cursor).await;
            let error = page.as_ref().err().cloned();
            (RedisAnswer::Scanned { ticket, result: page.map_err(|error| error.to_string()) }, error)
        }
        RedisCall::Expire { ticket, key, version } => {
            let expired = connection.expire(group, fence, &key, version).await;
            let error = expired.as_ref().err().cloned();
            (RedisAnswer::Expired { ticket, key, result: expired.map_err(|error| error.to_string()) }, error)
        }
    };
    Performed { answer, error, expires_us }
}

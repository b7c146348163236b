//! Lists the keys of the cache that have a value in Redis. The log drops a key once Redis has it.

use redis::aio::MultiplexedConnection;
use trine_protocol::limits::KEY_BYTES_MAX;

use super::errors::lost_or_refused;
use super::{MemoryError, VALUE_PREFIX};

/// How many of its keys Redis scans for one page.
const KEYS_SCANNED_PER_PAGE: u64 = 2_000;

/// A pass over the keys with a prefix. It finds each key that exists from its start to its end, and may find one twice.
pub struct Scan {
    connection: MultiplexedConnection,
    pattern: String,
    /// None after the last page.
    cursor: Option<u64>,
}

impl Scan {
    pub(super) fn new(connection: MultiplexedConnection, prefix: &str, cursor: u64) -> Self {
        let mut pattern = VALUE_PREFIX.to_owned();
        for character in prefix.chars() {
            if "\\*?[]".contains(character) {
                pattern.push('\\');
            }
            pattern.push(character);
        }
        pattern.push('*');
        Self { connection, pattern, cursor: Some(cursor) }
    }

    /// The cursor of the next page; None after the last.
    pub fn cursor(&self) -> Option<u64> {
        self.cursor
    }

    /// The next keys, which may be none; None at the end. A name that another program has stored and that is no valid
    /// key is left out.
    ///
    /// # Errors
    /// `Lost`, `Refused`.
    pub async fn page(&mut self) -> Result<Option<Vec<String>>, MemoryError> {
        let Some(cursor) = self.cursor else { return Ok(None) };
        let mut scan = redis::cmd("SCAN");
        scan.arg(cursor).arg("MATCH").arg(self.pattern.as_str()).arg("COUNT").arg(KEYS_SCANNED_PER_PAGE);
        scan.arg("TYPE").arg("string");
        let (next, names): (u64, Vec<Vec<u8>>) =
            scan.query_async(&mut self.connection).await.map_err(|error| lost_or_refused(&error, ""))?;
        self.cursor = (next != 0).then_some(next);
        let keys = names.iter().filter_map(|name| std::str::from_utf8(name).ok()?.strip_prefix(VALUE_PREFIX));
        Ok(Some(keys.filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len())).map(str::to_owned).collect()))
    }
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan").field("pattern", &self.pattern).finish_non_exhaustive()
    }
}

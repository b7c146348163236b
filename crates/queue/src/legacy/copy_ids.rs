//! The deduplication ids of copies below feature level 5.
//!
//! A move can be under way when the level rises. Its next round then sends the same copy under a new prefix or in a
//! stream, and the target must still see that it is a duplicate.

use trine_base::ids::Index;
use trine_base::record;
use trine_protocol::queue::MOVED_DEDUP_PREFIX;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::request::TASK_PREFIX;

/// The prefix of every copy below feature level 4.
pub(crate) const OLD_PREFIX: &str = "moved:";

/// What follows the prefix. The token and the body tell messages apart whose ids repeat after a restore.
pub(crate) fn hash(queue: &str, id: Index, token: u64, body: &[u8]) -> u128 {
    xxh3_128(&record::encode(&(queue, id, token, xxh3_64(body))))
}

/// All deduplication ids that the copy with this id can have. Empty if the id is not that of a copy.
pub(crate) fn aliases(dedup_id: &str) -> impl Iterator<Item = String> {
    let prefixes = [TASK_PREFIX, MOVED_DEDUP_PREFIX, OLD_PREFIX];
    let hash = prefixes.into_iter().find_map(|prefix| dedup_id.strip_prefix(prefix));
    hash.into_iter().flat_map(move |hash| prefixes.map(|prefix| format!("{prefix}{hash}")))
}

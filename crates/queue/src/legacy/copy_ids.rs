//! The deduplication ids of copies below feature level 5.
//!
//! A move can be under way when the level rises. Its next round then sends the same copy under a new prefix or in a
//! stream, and the target must still see that it is a duplicate.

use trine_primitives::ids::{At, Index};
use trine_primitives::record;
use trine_protocol::queue::MOVED_DEDUP_PREFIX;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::request::TASK_PREFIX;
use crate::store::Store;
use crate::time::{Clock, Deadline};

/// The prefix of every copy below feature level 4.
pub(crate) const OLD_PREFIX: &str = "moved:";
const PREFIXES: [&str; 3] = [TASK_PREFIX, MOVED_DEDUP_PREFIX, OLD_PREFIX];

/// For how much log time a group remembers the ids of copies from its barrier on, and how many of the newest ones. A
/// round had a few hundred copies at most, and a queue had one round at a time. Replicas must agree on both.
const KEPT_MS: u64 = 24 * 60 * 60 * 1_000;
const KEPT_MAX: usize = 100_000;

/// Lets the ids of the newest copies outlast the stop in which the cluster was upgraded. That stop counts towards their
/// deduplication window, perhaps before the group of their source has a leader that can finish its round.
pub(crate) fn keep_through_upgrade(store: &mut Store, at: At) {
    let until = Deadline { clock: Clock::Log, ms: at.log_ms.saturating_add(KEPT_MS) };
    let ends_sooner = |end: Deadline| end.ms.saturating_sub(store.time.read(end.clock, at.into())) < KEPT_MS;
    let copies = store.dedup.unpacked_newest_first().filter(|(_, id, end)| is_of_copy(id) && ends_sooner(*end));
    for message in Vec::from_iter(copies.map(|(message, ..)| message).take(KEPT_MAX)) {
        store.dedup.set_deadline(message, until);
    }
}

/// The oldest prefix is not reserved, so a sender's own id may begin with it. A hash lacks its leading zeros.
fn is_of_copy(dedup_id: &str) -> bool {
    let is_hash = |text: &str| (24..=32).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    PREFIXES.into_iter().any(|prefix| dedup_id.strip_prefix(prefix).is_some_and(is_hash))
}

/// What follows the prefix. The token and the body tell messages apart whose ids repeat after a restore.
pub(crate) fn hash(queue: &str, id: Index, token: u64, body: &[u8]) -> u128 {
    xxh3_128(&record::encode(&(queue, id, token, xxh3_64(body))))
}

/// All deduplication ids that the copy with this id can have. Empty if the id is not that of a copy.
pub(crate) fn aliases(dedup_id: &str) -> impl Iterator<Item = String> {
    let hash = PREFIXES.into_iter().find_map(|prefix| dedup_id.strip_prefix(prefix));
    hash.into_iter().flat_map(move |hash| PREFIXES.map(|prefix| format!("{prefix}{hash}")))
}

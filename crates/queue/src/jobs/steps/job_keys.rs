//! The keys that steps derive: the idempotency key of a job, and the unique keys of the jobs that it calls.
//!
//! Each key follows from stored facts alone. So a repeated attempt, or a cluster that was restored from an earlier
//! backup, derives the same key again, and the outside world sees a repeat instead of new work.

use trine_primitives::ids::Index;
use trine_primitives::record;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::step::Step;
use crate::store::Store;
use crate::store::job_options::{JobOptions, Link};

/// The unique key of a job that a step has called begins like this.
const CALL_PREFIX: &str = "step:";
/// The same if its caller blocks an ordering key.
const CALL_UNDER_KEY_PREFIX: &str = "step:under-key:";
/// Follows either prefix if the cluster takes the job's result to its caller: see `calls`.
const WATCHED: &str = "watched:";
/// The length of a 128-bit hash in hexadecimal.
const HASH_DIGITS: usize = 32;

/// Whether a step of another job has sent this one.
pub(super) fn was_called(store: &Store, id: Index) -> bool {
    store.link_of(id).is_mapped
        || store
            .unique_key_of(id)
            .is_some_and(|key| key.starts_with(CALL_PREFIX) && (!store.rules.watches_calls || ends_with_hash(key)))
}

/// Tells the keys of calls from those that a program has chosen, such as `step:7`.
fn ends_with_hash(key: &str) -> bool {
    key.rsplit([':', '/']).next().is_some_and(|hash| hash.len() == HASH_DIGITS)
}

/// Whether this is the unique key of a job whose result the cluster takes to its caller.
pub(crate) fn is_watched(store: &Store, key: &str) -> bool {
    store.rules.watches_calls && has_watched_form(key)
}

fn has_watched_form(key: &str) -> bool {
    let rest = key.strip_prefix(CALL_UNDER_KEY_PREFIX).or_else(|| key.strip_prefix(CALL_PREFIX));
    rest.is_some_and(|rest| rest.starts_with(WATCHED)) && ends_with_hash(key)
}

/// Whether a job holds an ordering key while it waits, or one of its callers does.
pub(super) fn blocks_ordering_key(store: &Store, id: Index) -> bool {
    store.key_of(id).is_some()
        || store.link_of(id).is_under_key
        || store.unique_key_of(id).is_some_and(|key| key.starts_with(CALL_UNDER_KEY_PREFIX))
}

/// The link of a member to the map whose step has this key.
pub(crate) fn link_to_map(key: &str) -> Link {
    let hash = key.rsplit([':', '/']).next().unwrap_or(key);
    let is_under_key = key.starts_with(CALL_UNDER_KEY_PREFIX);
    Link { is_mapped: true, map_hash: xxh3_64(hash.as_bytes()), is_under_key, ..Link::default() }
}

/// The idempotency key of a job that has no steps yet.
pub(super) fn idempotency_key(store: &Store, id: Index) -> String {
    // All jobs that one step has sent share a key: the hash at the end of their unique keys.
    let of_call = store.unique_key_of(id).and_then(|key| key.strip_prefix(CALL_PREFIX));
    if let Some(hash) = of_call.and_then(|key| key.rsplit([':', '/']).next())
        && hash.len() == HASH_DIGITS
    {
        return hash.to_owned();
    }
    // So do all jobs that a map has sent for one item.
    if let Some(JobOptions { member: Some(member), link, .. }) = store.job_options.get(&id)
        && link.is_mapped
    {
        return format!("{:032x}", xxh3_128(&record::encode(&(link.map_hash, member.index))));
    }
    format!("{:032x}", hash_of_send(store, id))
}

/// Differs between any two jobs.
fn hash_of_send(store: &Store, id: Index) -> u128 {
    let message = &store.messages[id];
    let facts = (&*store.queues[message.slot].name, id, message.enqueued_ms, message.digest.0);
    xxh3_128(&record::encode(&facts))
}

/// The unique key for the job that a step of `caller` sends, first or instead of its present one.
pub(super) fn call_key(store: &Store, caller: Index, caller_key: &str, step: &Step) -> String {
    let prefix = if blocks_ordering_key(store, caller) { CALL_UNDER_KEY_PREFIX } else { CALL_PREFIX };
    // A job that is sent instead of a lost one needs another key, or it could be taken for a duplicate.
    // So do the jobs that it calls in turn.
    let own_key = store.unique_key_of(caller).filter(|key| is_watched(store, key) && key.contains('/'));
    let replaced = match (&step.job, own_key) {
        (Some(job), _) => format!("{:x}/", xxh3_128(&record::encode(job))),
        (None, Some(own_key)) => format!("{:x}/", xxh3_128(own_key.as_bytes())),
        (None, None) if store.link_of(caller).is_mapped => format!("{:x}/", hash_of_send(store, caller)),
        (None, None) => String::new(),
    };
    let hash = xxh3_128(&record::encode(&(caller_key, &step.name)));
    let watched = if store.rules.watches_calls { WATCHED } else { "" };
    format!("{prefix}{watched}{replaced}{hash:032x}")
}

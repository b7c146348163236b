//! Operations on the cache that choose between commands, or take several.

use std::time::Duration;

use futures_util::future::try_join_all;
use xxhash_rust::xxh3::Xxh3Default;

use super::{Call, ask, execute, plain};
use crate::cache::{KeyWritten, ListKeys, Put, WriteKey};
use crate::error::{Error, ErrorCode};
use crate::limits::KEYS_MAX;
use crate::queue::{CacheWrite, Transact};

/// The time between two listings of a watched prefix.
const LIST_EVERY: Duration = Duration::from_millis(500);

/// Writes one key. A write without a new option is sent as one of the older commands, which every version knows.
///
/// # Errors
/// Those of [`WriteKey`].
pub async fn write_key(node: &dyn Call, write: WriteKey) -> Result<KeyWritten, Error> {
    // A fill always writes through, so `write_back` changes nothing for it.
    let is_fill = matches!(*write.write, CacheWrite::Put(Put { fill: 1.., .. }));
    if write.keep_ttl || (write.write_back && !is_fill) {
        return ask(node, write).await;
    }
    let steps = Transact { if_delivery: write.if_delivery, ..Transact::write(*write.write) };
    let done = execute(node, steps, plain).await?.steps;
    Ok(KeyWritten::new(done.version.unwrap_or_default(), done.sum))
}

/// The keys with one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeySet {
    /// The keys, in order.
    pub keys: Vec<String>,
    /// A hash of the keys, by which a later call tells whether they have changed.
    pub state: u64,
}

/// Waits until the keys with a prefix differ from those of the [`KeySet::state`] in `seen`, and returns them. Without
/// `seen` it returns them at once. It lists the keys of all `groups` twice a second, so it can miss a short-lived key.
/// Returns None if they are still the same after `wait`.
///
/// # Errors
/// Those of [`ListKeys`]; `TooLarge` if more than [`KEYS_MAX`] keys have the prefix.
pub async fn await_keys(
    node: &dyn Call,
    groups: u32,
    prefix: &str,
    seen: Option<u64>,
    wait: Duration,
) -> Result<Option<KeySet>, Error> {
    let mut end_of_wait = std::pin::pin!(tokio::time::sleep(wait));
    let mut is_last_look = wait.is_zero();
    loop {
        let current = key_set(node, groups, prefix).await?;
        if Some(current.state) != seen {
            return Ok(Some(current));
        }
        if is_last_look {
            return Ok(None);
        }
        is_last_look = tokio::time::timeout(LIST_EVERY, &mut end_of_wait).await.is_ok();
    }
}

async fn key_set(node: &dyn Call, groups: u32, prefix: &str) -> Result<KeySet, Error> {
    let lists = try_join_all((0..groups).map(|group| keys_of_group(node, group, prefix))).await?;
    let mut keys = lists.concat();
    if keys.len() > KEYS_MAX {
        let what = format!("more than {KEYS_MAX} keys begin with '{prefix}': watch a longer prefix");
        return Err(Error::new(ErrorCode::TooLarge, what));
    }
    keys.sort_unstable();
    let mut hasher = Xxh3Default::new();
    for key in &keys {
        hasher.update(&(key.len() as u64).to_le_bytes());
        hasher.update(key.as_bytes());
    }
    Ok(KeySet { keys, state: hasher.digest() })
}

/// Stops once it has more keys than a watch may have.
async fn keys_of_group(node: &dyn Call, group: u32, prefix: &str) -> Result<Vec<String>, Error> {
    let mut keys: Vec<String> = Vec::new();
    loop {
        let after = keys.last().cloned().unwrap_or_default();
        let page = ask(node, ListKeys { group, prefix: prefix.to_owned(), after }).await?;
        let is_last = !page.more || page.keys.is_empty();
        keys.extend(page.keys);
        if is_last || keys.len() > KEYS_MAX {
            return Ok(keys);
        }
    }
}

//! Waits for a change of the keys with a prefix: what a client asks, and how its node finds the answer.

use std::time::Duration;

use futures_util::future::try_join_all;
use xxhash_rust::xxh3::Xxh3Default;

use super::{Call, ask};
use crate::cache::{Get, ListKeys, PrefixWatched, ReadVersions, Version, WatchPrefix};
use crate::error::{Error, ErrorCode};
use crate::limits::{KEYS_MAX, MULTI_MAX, WAIT_MS_MAX};
use crate::small_code::SharedSort;

/// The time between two listings of a watched prefix.
const LIST_EVERY: Duration = Duration::from_millis(500);
/// Without this, the watcher of a prefix that is written all the time would list it without a break.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// The keys with one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeySet {
    /// The keys, in order.
    pub keys: Vec<String>,
    /// A hash of the keys and their versions, by which a later call tells whether they have changed.
    pub state: u64,
}

/// Waits until the keys with a prefix or their versions differ from those of the [`KeySet::state`] in `seen`, and returns
/// the keys. Without `seen` it returns them at once. Returns None if they are still the same after `wait`.
///
/// # Errors
/// Those of [`WatchPrefix`].
pub async fn await_keys(
    node: &dyn Call,
    _groups: u32,
    prefix: &str,
    seen: Option<u64>,
    wait: Duration,
) -> Result<Option<KeySet>, Error> {
    let mut left = wait;
    loop {
        let part = left.min(Duration::from_millis(WAIT_MS_MAX.into()));
        left -= part;
        let watch = WatchPrefix::new(prefix, seen, part.as_millis() as u32);
        let PrefixWatched { keys, state } = ask(node, watch).await?;
        if Some(state) != seen {
            return Ok(Some(KeySet { keys, state }));
        }
        if left.is_zero() {
            return Ok(None);
        }
    }
}

/// Answers a [`WatchPrefix`]. `lister` has the permissions of the client, and `reader` may read the listed keys. Without
/// a reader, only the names are compared.
#[doc(hidden)]
pub async fn poll_prefix(
    lister: &dyn Call,
    reader: Option<&dyn Call>,
    groups: u32,
    watch: &WatchPrefix,
) -> Result<PrefixWatched, Error> {
    let mut end_of_wait =
        std::pin::pin!(async { tokio::time::sleep(Duration::from_millis(watch.wait_ms.into())).await });
    let mut is_last_look = watch.wait_ms == 0;
    if watch.seen.is_some() && !is_last_look {
        is_last_look = tokio::time::timeout(FIRST_PAUSE, &mut end_of_wait).await.is_ok();
    }
    loop {
        let current = look(lister, reader, groups, &watch.prefix).await?;
        if Some(current.state) != watch.seen {
            return Ok(current);
        }
        if is_last_look {
            return Ok(PrefixWatched::new(Vec::new(), current.state));
        }
        is_last_look = tokio::time::timeout(LIST_EVERY, &mut end_of_wait).await.is_ok();
    }
}

type VersionedKey = (String, Option<Version>);

async fn look(lister: &dyn Call, reader: Option<&dyn Call>, groups: u32, prefix: &str) -> Result<PrefixWatched, Error> {
    let lists = try_join_all((0..groups).map(|group| keys_of_group(lister, group, prefix))).await?;
    if lists.iter().map(Vec::len).sum::<usize>() > KEYS_MAX {
        let what = format!("more than {KEYS_MAX} keys begin with '{prefix}': watch a longer prefix");
        return Err(Error::new(ErrorCode::TooLarge, what));
    }
    let mut reads = Vec::new();
    for (group, keys) in (0..).zip(&lists) {
        reads.extend(keys.chunks(MULTI_MAX).map(|keys| with_versions(reader, group, keys)));
    }
    let mut keys = try_join_all(reads).await?.concat();
    keys.shared_sort_by(|one, other| one.cmp(other));
    let mut hasher = Xxh3Default::new();
    for (key, version) in &keys {
        hasher.update(&(key.len() as u64).to_le_bytes());
        hasher.update(key.as_bytes());
        if let Some(Version { epoch, count }) = version {
            hasher.update(&epoch.to_le_bytes());
            hasher.update(&count.to_le_bytes());
        }
    }
    Ok(PrefixWatched::new(keys.into_iter().map(|(key, _)| key).collect(), hasher.digest()))
}

async fn with_versions(reader: Option<&dyn Call>, group: u32, keys: &[String]) -> Result<Vec<VersionedKey>, Error> {
    let Some(reader) = reader else { return Ok(keys.iter().map(|key| (key.clone(), None)).collect()) };
    let versions = ask(reader, ReadVersions::new(group, keys.to_vec())).await?.versions;
    let mut versioned = Vec::new();
    for (key, version) in keys.iter().zip(versions) {
        versioned.extend(complete(reader, key, version).await);
    }
    Ok(versioned)
}

/// Reads a key whose version main memory does not know, such as one in Redis. None if it was deleted since the listing.
async fn complete(reader: &dyn Call, key: &str, mut version: Option<Version>) -> Option<VersionedKey> {
    // A key that cannot be read now must not hide the changes of the others.
    if version.is_none()
        && let Ok(got) = ask(reader, Get { key: key.to_owned() }).await
    {
        version = Some(got.seen()?);
    }
    Some((key.to_owned(), version))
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

//! Watches the keys with a prefix. They are in all groups, so the asked node polls each group's leader.

use serde::{Deserialize, Serialize};

use super::Version;
use crate::spec::specs;

/// Waits until a key with a prefix appears, disappears or gets another version. The node checks twice a second.
///
/// Errors: those of [`super::ListKeys`]; `TooLarge` if more than [`crate::limits::KEYS_MAX`] keys have the prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WatchPrefix {
    /// The common start of the keys, of at most [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub prefix: String,
    /// The [`PrefixWatched::state`] that the client knows, from any node. Nil gets the keys at once.
    #[serde(default)]
    pub seen: Option<u64>,
    /// The longest wait in milliseconds, up to [`crate::limits::WAIT_MS_MAX`]. The wait ends before the deadline.
    #[serde(default)]
    pub wait_ms: u32,
}

/// Answer to [`WatchPrefix`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PrefixWatched {
    /// All keys with the prefix, in order. Empty if `state` is the one that was seen.
    pub keys: Vec<String>,
    /// A hash of the keys and their versions.
    pub state: u64,
}

/// A step of [`WatchPrefix`], which the node takes by itself. Reads the versions of keys of one group from its main
/// memory, and takes no key from its owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadVersions {
    /// The group.
    pub group: u32,
    /// 1 to [`crate::limits::MULTI_MAX`].
    pub keys: Vec<String>,
}

/// Answer to [`ReadVersions`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VersionsRead {
    /// One for each key; nil if main memory has no value, or leaves the key to Redis.
    pub versions: Vec<Option<Version>>,
}

impl WatchPrefix {
    /// Waits for another state than the one `seen`.
    pub fn new(prefix: impl Into<String>, seen: Option<u64>, wait_ms: u32) -> Self {
        Self { prefix: prefix.into(), seen, wait_ms }
    }
}

impl PrefixWatched {
    /// The answer with these keys.
    pub fn new(keys: Vec<String>, state: u64) -> Self {
        Self { keys, state }
    }
}

impl ReadVersions {
    /// Asks for these keys.
    pub fn new(group: u32, keys: Vec<String>) -> Self {
        Self { group, keys }
    }
}

impl VersionsRead {
    /// The answer with these versions.
    pub fn new(versions: Vec<Option<Version>>) -> Self {
        Self { versions }
    }
}

specs! {
    WatchPrefix { prefix, seen, wait_ms } {
        check: [at_most("prefix", prefix.len(), KEY_BYTES_MAX), in_range("wait_ms", *wait_ms, 0, WAIT_MS_MAX)],
        needs: [OnAll(CacheLook, prefix)],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { waits: true, ..Effect::NONE },
    }
    ReadVersions { group, keys } {
        check: [count("keys", keys, 1, MULTI_MAX), keys.iter().try_for_each(|key| validate::key(key))],
        needs: [(CacheLook, keys)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { payload_bytes: keys.iter().map(String::len).sum(), ..Effect::NONE },
    }
}

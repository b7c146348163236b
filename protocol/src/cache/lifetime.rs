//! The life of a value: when it ends, and the wait for the next one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Got, OnlyIf, Version};
use crate::lock::IfToken;
use crate::spec::specs;

/// Reads when a key ends, through the cache of the asked node.
///
/// Errors: those of [`super::Get`].
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GetTtl {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
}

/// Answer to [`GetTtl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TtlGot {
    /// The version of the value. Nil if the key does not exist.
    pub version: Option<Version>,
    /// Milliseconds until the value expires; 0 if it has no time to live.
    pub ttl_ms: u64,
    /// Whether the value ends with the grant of a lock: see [`PutEphemeral`].
    pub ephemeral: bool,
}

/// Changes when a key ends. The value stays, and stays evictable if it was. This is a write-through with the guarantee
/// of [`super::Put`], so the key gets a new version.
///
/// Errors: those of [`super::Put`]; `ConditionFailed` with an empty hint if the key does not exist.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SetTtl {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// The time to live in milliseconds from now, up to [`crate::limits::TTL_MS_MAX`]; 0 keeps the key for ever.
    pub ttl_ms: u64,
    /// The version that the key must have, if any.
    #[serde(default)]
    pub if_version: Option<Version>,
    /// The lock grant that must be active, if any.
    #[serde(default)]
    pub if_token: Option<IfToken>,
}

/// Writes a key like a write-through [`super::Put`]. The cluster deletes the value when the grant of a lock ends: by a
/// release, by force, or with its lease or its session. An addition keeps that tie, and so does a put without a time
/// to live that has this grant as its `if_token`, or has [`super::WriteKey::keep_ttl`]. Any other write ends it.
///
/// Errors: those of [`super::Put`].
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PutEphemeral {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// At most [`crate::limits::VALUE_BYTES_MAX`] bytes.
    #[serde(deserialize_with = "crate::codec::sliced")]
    pub value: Bytes,
    /// The grant, which must be active and exclusive.
    pub ends_with: IfToken,
    /// The condition of the write.
    #[serde(default)]
    pub only_if: OnlyIf,
    /// The content type, for readers; at most [`crate::limits::CONTENT_TYPE_BYTES_MAX`] bytes, or empty.
    #[serde(default)]
    pub content_type: String,
}

/// Waits at the asked node until a key differs from what the client has seen. The answer comes at once if the key
/// differs already, so no change between two requests is missed. The answer is a linearizable read: it skips states
/// that are over.
///
/// Errors: those of [`super::Get`]. A watch that has begun gets one only after 3 s of errors, or at the end of its wait.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WatchKey {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// The version of the value that the client knows. Nil waits until the key exists.
    pub seen: Option<Version>,
    /// The longest wait in milliseconds, up to [`crate::limits::WAIT_MS_MAX`]. The wait ends before the deadline.
    pub wait_ms: u32,
}

/// Answer to [`WatchKey`].
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeyWatched {
    /// The key's new value or absence. Nil if the key was as seen at the end of the wait.
    pub changed: Option<Got>,
}

impl Got {
    /// The version of the value, for [`WatchKey::seen`]. None if the key does not exist.
    pub fn seen(&self) -> Option<Version> {
        self.value.as_ref().map(|_| self.version)
    }
}

specs! {
    GetTtl { key } {
        check: [validate::key(key)],
        needs: [On(CacheRead, key)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    SetTtl { key, ttl_ms, if_version, if_token } {
        check: [validate::key(key), in_range("ttl_ms", *ttl_ms, 0, TTL_MS_MAX), validate::if_token(if_token.as_ref())],
        needs: [On(Action::CacheWrite, key), if_token],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect { if_token: if_token.as_ref(), ..Effect::NONE },
    }
    PutEphemeral { key, value, ends_with, only_if, content_type } {
        check: [
            validate::key(key),
            validate::if_token(Some(ends_with)),
            at_most("value", value.len(), VALUE_BYTES_MAX),
            at_most("content_type", content_type.len(), CONTENT_TYPE_BYTES_MAX),
        ],
        needs: [On(Action::CacheWrite, key), On(LockHold, &ends_with.lock)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect {
            if_token: Some(ends_with),
            payload_bytes: value.len(),
            grows: Some(Growth::Other),
            ..Effect::NONE
        },
    }
    WatchKey { key, seen, wait_ms } {
        check: [validate::key(key), in_range("wait_ms", *wait_ms, 0, WAIT_MS_MAX)],
        needs: [On(CacheRead, key)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect { waits: true, ..Effect::NONE },
    }
}

//! The life of fences: a time to live, removal and listing. [`super::Fence`] creates one.
//!
//! A resource without a fence accepts any token, also one that its fence has refused. So a fence should go only when no
//! earlier holder can still reach the resource.

use serde::{Deserialize, Serialize};

use crate::spec::specs;

/// Presents a token like [`super::Fence`], and sets the fence's time to live. Each accepted token restarts that time,
/// also one of a plain `Fence`.
///
/// Errors: those of [`super::Fence`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceFor {
    /// Name of the resource, as in [`super::Fence`].
    pub resource: String,
    /// The token of the grant, at least 1.
    pub token: u64,
    /// The fence is removed after this many milliseconds of log time without an accepted token, at most
    /// [`crate::limits::TTL_MS_MAX`]; 0 keeps it for ever.
    pub ttl_ms: u64,
}

/// Answer to [`FenceFor`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedFor {
    /// The highest token presented before; 0 if there was none.
    pub before: u64,
}

/// Removes the fence of a resource, which then accepts any token again.
///
/// Errors: `StaleToken` if a higher token has been presented, which is the hint; `InvalidArgument` for a token that the
/// group cannot have issued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfence {
    /// Name of the resource.
    pub resource: String,
    /// A token that the fence accepts. 0 removes the fence whatever its token is, and needs `lock:force`.
    #[serde(default)]
    pub token: u64,
}

/// Answer to [`Unfence`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfenced {
    /// The token of the removed fence; 0 if there was none, which is not an error.
    pub token: u64,
}

/// Removes the first fences of one group whose resources begin with a prefix. Repeat it while there are more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfencePrefix {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// The common start of the resources, 1 to [`crate::limits::NAME_BYTES_MAX`] bytes.
    pub prefix: String,
}

/// Answer to [`UnfencePrefix`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixUnfenced {
    /// Number of removed fences.
    pub removed: u32,
    /// Whether more fences have the prefix.
    pub more: bool,
}

/// Lists the fences of one group, ordered by resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListFences {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// The common start of the resources, or empty for all. At most [`crate::limits::NAME_BYTES_MAX`] bytes.
    pub prefix: String,
    /// Lists only resources after this one; empty to start at the first.
    pub after: String,
}

/// Answer to [`ListFences`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencePage {
    /// At most [`crate::limits::FENCES_LISTED_MAX`].
    pub fences: Vec<FenceView>,
    /// Whether more fences follow.
    pub more: bool,
}

/// A fence in a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceView {
    /// The resource.
    pub resource: String,
    /// The highest token presented.
    pub token: u64,
    /// Milliseconds until its time to live ends; 0 if it has none.
    pub left_ms: u64,
    /// The identity in whose quota it counts; empty if there is none.
    pub identity: String,
}

specs! {
    FenceFor { resource, token, ttl_ms } {
        check: [name("resource", resource), validate::token(*token), in_range("ttl_ms", *ttl_ms, 0, TTL_MS_MAX)],
        needs: [On(LockHold, resource)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Unfence { resource, token } {
        check: [name("resource", resource)],
        needs: [On(if *token == 0 { LockForce } else { LockHold }, resource)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
    }
    UnfencePrefix { group, prefix } {
        check: [name("prefix", prefix)],
        needs: [OnAll(LockForce, prefix)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ListFences { group, prefix, after } {
        check: [at_most("prefix", prefix.len(), NAME_BYTES_MAX), at_most("after", after.len(), NAME_BYTES_MAX)],
        needs: [OnAll(LockLook, prefix)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}

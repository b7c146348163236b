//! Copies that a client keeps in its own memory, and how the node invalidates them.
//!
//! `docs/cache.md` in this crate has the exchange of messages, and the rules that a client must keep.

use serde::{Deserialize, Serialize};

use super::Got;
use crate::spec::specs;

/// Reads a key like [`super::Get`], and asks to keep a copy in the client's own memory. A write of the key on any node
/// is then answered only after the client has dropped its copy or its lease has expired.
///
/// Errors: those of [`super::Get`]; `InvalidArgument` if the id of the copies is 0, differs from the one used before on
/// this connection, or belongs to another connection.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GetCopy {
    /// 1 to [`crate::limits::KEY_BYTES_MAX`] bytes.
    pub key: String,
    /// The client's id for its copies on this connection: random, not 0, and the same for the whole connection.
    pub copies: u64,
}

/// Answer to [`GetCopy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyGot {
    /// The value as read.
    pub got: Got,
    /// How long the copy may be used. Nil if the value may be used once but not kept.
    pub lease: Option<CopyLease>,
}

/// The lease that all copies of one group in one client share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyLease {
    /// The group.
    pub group: u32,
    /// The lease's number. Copies under any number but the newest are invalid.
    pub number: u64,
    /// Its duration in milliseconds, counted from before the request was sent. At most
    /// [`crate::limits::COPY_LEASE_MS`].
    pub lease_ms: u32,
}

/// Renews the lease on the copies of a group. While a notice is unanswered, the lease is not extended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeepCopies {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// [`GetCopy::copies`].
    pub copies: u64,
    /// [`CopyLease::number`].
    pub number: u64,
}

/// Answer to [`KeepCopies`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiesKept {
    /// The renewed lease. Nil if it has expired: the client drops all copies of the group.
    pub lease: Option<CopyLease>,
}

/// Confirms that the copies named in a [`CopiesGone`] are dropped. The node ignores an unknown notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DropCopies {
    /// [`CopiesGone::group`].
    pub group: u32,
    /// [`GetCopy::copies`].
    pub copies: u64,
    /// [`CopiesGone::notice`].
    pub notice: u64,
}

/// Answer to [`DropCopies`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiesDropped {}

/// Names copies that the client has read, so that a full cache keeps their values. The node ignores a key of which the
/// client has no copy.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReportCopies {
    /// [`CopyLease::group`].
    pub group: u32,
    /// [`GetCopy::copies`].
    pub copies: u64,
    /// At most [`crate::limits::MULTI_MAX`] keys.
    pub keys: Vec<String>,
    /// The client's reads of copies with a value since its last report, in all groups. They count in the hit ratio.
    #[serde(default)]
    pub found: u32,
    /// The same for copies of an absence.
    #[serde(default)]
    pub missing: u32,
}

/// Answer to [`ReportCopies`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiesReported {}

/// Invalidates copies: the client drops them, does not keep copies of these keys that are still on their way, and
/// answers with [`DropCopies`]. It may arrive before the copy. If it is lost, the writer waits until the lease expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiesGone {
    /// The group.
    pub group: u32,
    /// For [`DropCopies::notice`].
    pub notice: u64,
    /// The keys; empty for all keys of the group.
    pub keys: Vec<String>,
}

specs! {
    GetCopy { key, copies } {
        check: [validate::key(key), validate::copies(*copies)],
        needs: [On(CacheRead, key), On(CacheCopy, key)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    // These two are about copies that the client has already.
    KeepCopies { group, copies, number } {
        check: [validate::copies(*copies)],
        needs: [Somewhere(CacheCopy)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ReportCopies { group, copies, keys, found, missing } {
        check: [
            validate::copies(*copies),
            count("keys", keys, 0, crate::limits::MULTI_MAX),
            keys.iter().try_for_each(|key| validate::key(key))
        ],
        needs: [Somewhere(CacheCopy)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    DropCopies { group, copies, notice } {
        check: [validate::copies(*copies)],
        needs: [Somewhere(CacheCopy)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}

//! Queries about locks: holders, waiters, and leaders elected by a lock.
//!
//! Each answer is as current as if it had gone through the log. Times are durations in the leader's log time, as of the
//! answer.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Mode, Previous};
use crate::spec::specs;

/// Returns the holders and waiters of a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplainLock {
    /// The lock.
    pub lock: String,
}

/// Answer to [`ExplainLock`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockExplained {
    /// The lock's group.
    pub group: u32,
    /// Its holders in the order of their grants; at most [`crate::limits::HOLDERS_SHOWN_MAX`].
    pub holders: Vec<HolderView>,
    /// Total number of holders.
    pub holders_total: u32,
    /// Its waiters in line order; at most [`crate::limits::WAITERS_SHOWN_MAX`].
    pub waiters: Vec<WaiterView>,
    /// Total number of waiters.
    pub waiters_total: u32,
    /// Milliseconds until the lock can be granted again, because its last holder asked for a delay.
    pub delayed_ms: u64,
    /// How the last grant ended, if known.
    pub previous: Option<Previous>,
}

/// A grant of a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderView {
    /// The holder.
    pub client: String,
    /// The fencing token.
    pub token: u64,
    /// The mode.
    pub mode: Mode,
    /// Age of the grant in milliseconds.
    pub held_ms: u64,
    /// Milliseconds until the lease expires; 0 if the grant ends with a session.
    pub lease_left_ms: u64,
    /// The session that the grant ends with; 0 if it has a lease.
    pub session: u64,
    /// How many releases the grant needs: 1, and 1 more for each reentry.
    pub depth: u32,
    /// The holder's note.
    pub note: Bytes,
    /// The identity to which the holder's name belongs; empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub identity: String,
}

/// A client that waits for a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaiterView {
    /// The client.
    pub client: String,
    /// The requested mode.
    pub mode: Mode,
    /// Milliseconds since it began to wait.
    pub waited_ms: u64,
    /// Milliseconds until its wait times out; 0 if it never does.
    pub gives_up_in_ms: u64,
    /// All locks that it wants at once. The explanation of a lock leaves out the others for a client of another identity.
    pub locks: Vec<String>,
    /// The identity to which the client's name belongs; empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub identity: String,
}

/// Returns the locks of one group that a client holds and waits for. If the sender's identity has a client of this
/// name, that one is meant. For an administrator, and otherwise, those of all identities are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplainClient {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// The client.
    pub client: String,
}

/// Answer to [`ExplainClient`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientExplained {
    /// The locks it holds; at most [`crate::limits::HOLDERS_SHOWN_MAX`].
    pub holds: Vec<ClientHold>,
    /// The locks it waits for; at most [`crate::limits::WAITERS_SHOWN_MAX`].
    pub waits: Vec<ClientWait>,
}

/// A lock that a client holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientHold {
    /// The lock.
    pub lock: String,
    /// The grant.
    pub hold: HolderView,
    /// Number of waiters.
    pub waiters: u32,
}

/// A lock that a client waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientWait {
    /// The lock.
    pub lock: String,
    /// The wait.
    pub wait: WaiterView,
    /// Clients ahead of it in line; at most [`crate::limits::WAITERS_SHOWN_MAX`].
    pub behind: Vec<String>,
    /// The holders; at most [`crate::limits::HOLDERS_SHOWN_MAX`].
    pub holders: Vec<HolderView>,
    /// Milliseconds until the lock can be granted again after a delay.
    pub delayed_ms: u64,
}

/// Lists the locks of one group that are held, waited for or delayed, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListLocks {
    /// The group, 0 to groups - 1.
    pub group: u32,
    /// The common start of the names, or empty for all. At most [`crate::limits::NAME_BYTES_MAX`] bytes.
    pub prefix: String,
    /// Lists only locks after this one; empty to start at the first.
    pub after: String,
}

/// Answer to [`ListLocks`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockPage {
    /// At most [`crate::limits::LOCKS_SHOWN_MAX`].
    pub locks: Vec<LockView>,
    /// Whether more locks follow.
    pub more: bool,
}

/// A lock in a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockView {
    /// The lock.
    pub lock: String,
    /// The holder with the oldest grant, if there is one.
    pub holder: Option<HolderView>,
    /// Number of holders.
    pub holders: u32,
    /// Number of waiters.
    pub waiters: u32,
    /// Milliseconds that the first waiter has waited; 0 if there is none.
    pub waited_ms: u64,
}

/// Waits until the lock has another grant than the one the caller has seen, and returns it. Observers follow an elected
/// leader this way, which holds the lock and publishes its address in the `note`. Changes in quick succession may be
/// skipped, but never the latest.
///
/// Errors: `StillWaiting` if nothing changes before the request's deadline; repeat the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observe {
    /// The lock.
    pub lock: String,
    /// The token seen last; 0 for no holder. With 2^64 - 1 the answer comes at once.
    pub seen: u64,
}

/// Answer to [`Observe`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observed {
    /// The holder; empty if there is none.
    pub client: String,
    /// Its fencing token; 0 if there is no holder.
    pub token: u64,
    /// The holder's note.
    pub note: Bytes,
}

specs! {
    ExplainLock { lock } {
        check: [name("lock", lock)],
        needs: [On(LockLook, lock)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    // A client may hold locks of any name.
    ExplainClient { group, client } {
        check: [name("client", client)],
        needs: [OnAll(LockLook, "")],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ListLocks { group, prefix, after } {
        check: [at_most("prefix", prefix.len(), NAME_BYTES_MAX), at_most("after", after.len(), NAME_BYTES_MAX)],
        needs: [OnAll(LockLook, prefix)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Observe { lock, seen } {
        check: [name("lock", lock)],
        needs: [On(LockLook, lock)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { waits: true, ..Effect::NONE },
    }
}

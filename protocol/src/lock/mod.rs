//! Messages of the lock manager.
//!
//! A lock's namespace is the part of its name before the first `/`, or `default` if there is none. It determines the
//! lock's group. An atomic acquire of several locks and the detection of deadlocks work within one group.
//! `docs/lock.md` in this crate shows how a client waits for a lock and counts its lease.
//! The messages that explain the state of a lock are in `explain`.

mod explain;
mod fences;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::spec::specs;

pub use explain::*;
pub use fences::*;

/// How a lock is shared. All holders of a lock, and all clients that wait for it at the same time, use the same mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Mode {
    /// One holder.
    #[default]
    Exclusive,
    /// Any number of holders, all in this mode.
    Shared,
    /// A semaphore: each holder has permits, which expire with its lease.
    Permits {
        /// Number of permits for this holder, 1 to `of`.
        count: u32,
        /// Total number of permits, 1 to [`crate::limits::PERMITS_MAX`]. Each acquire is judged by its own total.
        of: u32,
    },
}

/// Acquires one lock or several at once, exclusively or shared, or permits of a semaphore. If the lock is not
/// available, the request waits in line for `wait_ms`, and is answered as soon as the lock is granted.
///
/// Errors: `LockHeld` if `wait_ms` is 0, even if this client is the holder; `LockTimeout`, `StillWaiting`,
/// `WaitCancelled`; `Deadlock`, with the cycle of clients and locks as the hint (b→k1→a→k2→b); `NotColocated`, with the
/// first name that belongs to another group; those of [`Renew`] for a reentry; `Overloaded` if there are too many
/// holders or waiters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquire {
    /// Name of the lock, 1 to [`crate::limits::NAME_BYTES_MAX`] bytes.
    pub lock: String,
    /// Name of the client, 1 to [`crate::limits::NAME_BYTES_MAX`] bytes. The detection of deadlocks identifies clients
    /// by it, within their identity.
    pub client: String,
    /// Lease in milliseconds of log time, counted from the grant, 1 to [`crate::limits::LEASE_MS_MAX`].
    pub lease_ms: u32,
    /// The mode.
    #[serde(default)]
    pub mode: Mode,
    /// Milliseconds of log time to wait for the grant; 0 to not wait, [`crate::limits::WAIT_MS_FOREVER`] to wait
    /// without a limit.
    #[serde(default)]
    pub wait_ms: u32,
    /// Further locks, acquired atomically with the first one and under the same token. At most
    /// [`crate::limits::LOCKS_TOGETHER_MAX`] in total, all different and all in one group.
    #[serde(default)]
    pub also: Vec<String>,
    /// Token of a grant that this client has, to reenter it; 0 for a new grant. Each reentry needs a release of its
    /// own, and never shortens the lease. Not allowed with `also` or for permits.
    #[serde(default)]
    pub reenter: u64,
    /// The grant has no lease, but lasts as long as the session in the request's header, which is then required.
    #[serde(default)]
    pub through_session: bool,
    /// If the grant expires or is ended by force, the lock stays unavailable for this many milliseconds, so that
    /// requests the holder had already sent can arrive. At most [`crate::limits::LOCK_DELAY_MS_MAX`].
    #[serde(default)]
    pub delay_ms: u32,
    /// A note for observers, shown while the lock is held; at most [`crate::limits::NOTE_BYTES_MAX`] bytes.
    #[serde(default)]
    pub note: Bytes,
}

/// An [`Acquire`] for a client that cannot continue a wait in a session, such as one that uses REST.
///
/// The waiter gets the lock only while its request is open: when its turn comes, its node has to confirm that. This
/// also holds for an `Acquire` without a session. Repeating the (session, sequence) with a `wait_ms` of 0 ends the wait
/// with `WaitCancelled`, and reserves its place like a timeout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AcquireInLine {
    /// The acquire.
    pub acquire: Box<Acquire>,
    /// As in [`KeepPlace::keep_ms`]. Unless it is 0, the acquire also takes over the client's earlier wait for the same
    /// locks in the same mode, if that has a `keep_ms` too. The earlier request gets `WaitCancelled`. A client may wait
    /// for permits several times, so such a wait is taken over only from another session.
    pub keep_ms: u32,
}

impl AcquireInLine {
    /// The command for this acquire.
    pub fn new(acquire: Acquire, keep_ms: u32) -> Self {
        Self { acquire: Box::new(acquire), keep_ms }
    }
}

/// Answer to [`Acquire`] and [`Renew`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// The fencing token: greater than that of every earlier grant of this lock. Holders that share the lock may have
    /// the same one if they got it at the same instant. A renewal keeps the token.
    pub token: u64,
    /// The granted lease in milliseconds. The client counts it from before it first sent the request; if it waited,
    /// from before the last send that was answered with `StillWaiting`.
    pub lease_ms: u32,
    /// Number of releases that end the grant: 1, and 1 more for each reentry.
    #[serde(default)]
    pub depth: u32,
    /// For each lock, how its previous grant ended, if that is known and was not a plain release.
    #[serde(default)]
    pub previous: Vec<Previous>,
}

/// How a grant ended, for the next holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Previous {
    /// The lock.
    pub lock: String,
    /// How it ended.
    pub ending: Ending,
    /// The holder.
    pub client: String,
    /// The fencing token.
    pub token: u64,
    /// The data that the holder left with its release.
    pub left: Bytes,
}

/// How a grant can end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// The holder released it.
    Released,
    /// Its lease or session expired, so the holder may have stopped half-way.
    Expired,
    /// An operator ended it, see [`ForceRelease`].
    Forced,
}

/// Releases a lock. If several are named, either all are released or none.
///
/// Errors: `LockHeldByOther`; `StaleToken` if this client has a later grant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Name of the lock.
    pub lock: String,
    /// The holder.
    pub client: String,
    /// The token of the grant. 0 releases any grant of this client, as the REST contract does.
    #[serde(default)]
    pub token: u64,
    /// Data for the next holder; at most [`crate::limits::LEFT_BYTES_MAX`] bytes.
    #[serde(default)]
    pub left: Bytes,
    /// Further locks of the same grant, as in [`Acquire::also`].
    #[serde(default)]
    pub also: Vec<String>,
}

/// Answer to [`Release`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Released {
    /// False if the lock was not held, which is not an error.
    pub was_held: bool,
    /// Number of further releases that the grant needs; 0 if it has ended.
    #[serde(default)]
    pub depth: u32,
}

/// Renews the lease of a lock. If several are named, either all are renewed or none.
///
/// Errors: `LockNotHeld` if the lease has expired; `LockHeldByOther` if another client has got the lock since;
/// `StaleToken` if this client has a later grant; `InvalidArgument` for a grant that ends with a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renew {
    /// Name of the lock.
    pub lock: String,
    /// The holder.
    pub client: String,
    /// The token of the grant.
    pub token: u64,
    /// The new lease in milliseconds of log time, 1 to [`crate::limits::LEASE_MS_MAX`].
    pub lease_ms: u32,
    /// Further locks of the same grant, as in [`Acquire::also`].
    #[serde(default)]
    pub also: Vec<String>,
}

/// Sets the minimum hold time of an exclusive grant: no acquire gets its locks until so long after the grant, even if
/// the holder releases them or dies. Only [`ForceRelease`] ends that time early.
///
/// Errors: `LockNotHeld`, `LockHeldByOther` and `StaleToken` as for [`Renew`]; `InvalidArgument` for another mode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldAtLeast {
    /// Name of the lock.
    pub lock: String,
    /// The holder.
    pub client: String,
    /// The token of the grant.
    pub token: u64,
    /// Milliseconds of log time from the grant, up to [`crate::limits::LEASE_MS_MAX`]. Replaces an earlier time.
    pub at_least_ms: u32,
    /// Further locks of the same grant, as in [`Acquire::also`].
    #[serde(default)]
    pub also: Vec<String>,
}

/// Answer to [`HoldAtLeast`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldAtLeast {}

/// Lets a client that can only make short requests keep its place in line from one [`Acquire`] to the next. Send it
/// while each of them waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeepPlace {
    /// Name of the lock.
    pub lock: String,
    /// The client that waits.
    pub client: String,
    /// After `LockTimeout`, the waiter's place stays reserved for so many milliseconds, and holds up those behind it.
    /// The client's next acquire of the same locks in the same mode takes it. At most [`crate::limits::PLACE_MS_MAX`].
    pub keep_ms: u32,
}

impl KeepPlace {
    /// The command for the waiter of this acquire.
    pub fn new(acquire: &Acquire, keep_ms: u32) -> Self {
        Self { lock: acquire.lock.clone(), client: acquire.client.clone(), keep_ms }
    }
}

/// Answer to [`KeepPlace`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceKept {
    /// False if the client does not wait for the lock.
    pub is_waiting: bool,
}

/// Returns the holder of a lock. Linearizable without a log entry: it reflects everything acknowledged before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspect {
    /// The lock.
    pub lock: String,
}

/// Answer to [`Inspect`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspected {
    /// The holder; empty if there is none. If there are several, the one with the oldest grant.
    pub client: String,
    /// Its fencing token; 0 if there is no holder.
    pub token: u64,
}

/// Cancels an [`Acquire`] of the same session, which gets `WaitCancelled` even if it arrives later than this request.
/// The cancellation has a sequence of its own. The client must not acknowledge the acquire's sequence before the
/// cancellation is answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancel {
    /// The first lock of the acquire.
    pub lock: String,
    /// The acquire's sequence in the session of this request's header, which is required.
    pub sequence: u64,
    /// The client of that acquire.
    pub client: String,
    /// Whether to release the lock if it has already been granted.
    pub give_back: bool,
    /// The further locks of that acquire.
    #[serde(default)]
    pub also: Vec<String>,
}

/// Answer to [`Cancel`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancelled {
    /// Whether the acquire was waiting.
    pub was_waiting: bool,
    /// The token if the lock had already been granted and was not released by this request; otherwise 0.
    pub token: u64,
}

/// Ends all grants of a lock, whoever holds it. This is for operators, if a holder hangs but still renews its lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForceRelease {
    /// The lock.
    pub lock: String,
}

/// Answer to [`ForceRelease`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForceReleased {
    /// The clients that held it; empty if there were none, which is not an error.
    pub holders: Vec<String>,
    /// A token above all of theirs and not above any later one. A resource that has seen it rejects them.
    pub token: u64,
}

/// A [`ForceRelease`] of only the grants that an operator has seen. Later grants stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ForceReleaseSeen {
    /// The lock.
    pub lock: String,
    /// The highest token of those grants.
    pub through_token: u64,
}

/// Answer to [`ForceReleaseSeen`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenReleased {
    /// As in [`ForceReleased::holders`].
    pub holders: Vec<String>,
    /// As in [`ForceReleased::token`].
    pub token: u64,
    /// The number of later grants.
    pub spared: u32,
}

impl ForceReleaseSeen {
    /// Ends the grants up to this token.
    pub fn new(lock: impl Into<String>, through_token: u64) -> Self {
        Self { lock: lock.into(), through_token }
    }
}

/// Presents a token for a resource that cannot store tokens itself. The cluster stores the highest one for it and
/// rejects lower ones. The check and the write after it are two steps, so a resource that checks tokens is safer.
///
/// Errors: `StaleToken` if a higher token has been presented, which is the hint; `InvalidArgument` for a token that the
/// group cannot have issued; `TooLarge` with the hint `fences` if the group has no room for the fence of one more resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// Name of the resource, 1 to [`crate::limits::NAME_BYTES_MAX`] bytes. It is routed like a lock, and tokens are
    /// comparable only within one group, so it should have the namespace of the lock that protects it.
    pub resource: String,
    /// The token of the grant, at least 1.
    pub token: u64,
}

/// Answer to [`Fence`]: lower tokens are rejected from now on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fenced {
    /// The highest token presented before; 0 if there was none.
    pub before: u64,
}

/// A condition for a write to a queue or the cache: this grant must be active when the write is applied. Otherwise
/// nothing is done, and the error is `StaleToken` if there has been a later grant, or `LockNotHeld`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IfToken {
    /// The lock. The error is `NotColocated` unless it belongs to the same group as the written name.
    pub lock: String,
    /// The token of the grant.
    pub token: u64,
}

impl Acquire {
    /// Acquires one lock exclusively, without waiting.
    pub fn new(lock: impl Into<String>, client: impl Into<String>, lease_ms: u32) -> Self {
        Self { lock: lock.into(), client: client.into(), lease_ms, ..Self::default() }
    }

    /// All locks of the request, in order.
    pub fn locks(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.lock).chain(&self.also).map(String::as_str)
    }
}

specs! {
    Acquire { lock, client, lease_ms, mode, wait_ms, also, reenter, through_session, delay_ms, note } {
        check: [
            validate::locks(lock, also),
            name("client", client),
            in_range("lease_ms", *lease_ms, 1, LEASE_MS_MAX),
            in_range("delay_ms", *delay_ms, 0, LOCK_DELAY_MS_MAX),
            at_most("note", note.len(), NOTE_BYTES_MAX),
            validate::mode(*mode),
            validate::holds(*reenter == 0 || also.is_empty(), "reentering takes one lock: leave `also` empty"),
            validate::holds(
                *reenter == 0 || !matches!(mode, Mode::Permits { .. }),
                "a semaphore cannot be reentered: acquire more permits",
            ),
        ],
        needs: [On(LockHold, lock), (LockHold, also)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: Effect { waits: *wait_ms > 0, ..Effect::NONE },
    }
    AcquireInLine { acquire, keep_ms } {
        check: [acquire.check(), in_range("keep_ms", *keep_ms, 0, crate::limits::PLACE_MS_MAX)],
        needs: [&**acquire],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: true, frees_room: false, applies_to_topic: false },
        effect: crate::spec::Spec::effect(&**acquire),
    }
    Release { lock, client, token, left, also } {
        check: [validate::locks(lock, also), name("client", client), at_most("left", left.len(), LEFT_BYTES_MAX)],
        needs: [On(LockHold, lock), (LockHold, also)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Renew { lock, client, token, lease_ms, also } {
        check: [validate::locks(lock, also), name("client", client), in_range("lease_ms", *lease_ms, 1, LEASE_MS_MAX)],
        needs: [On(LockHold, lock), (LockHold, also)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    HoldAtLeast { lock, client, token, at_least_ms, also } {
        check: [
            validate::locks(lock, also),
            name("client", client),
            in_range("at_least_ms", *at_least_ms, 0, LEASE_MS_MAX),
        ],
        needs: [On(LockHold, lock), (LockHold, also)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { has_spans: true, ..Effect::NONE },
    }
    KeepPlace { lock, client, keep_ms } {
        check: [name("lock", lock), name("client", client), in_range("keep_ms", *keep_ms, 0, crate::limits::PLACE_MS_MAX)],
        needs: [On(LockHold, lock)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Cancel { lock, sequence, client, give_back, also } {
        check: [validate::locks(lock, also), name("client", client)],
        needs: [On(LockHold, lock), (LockHold, also)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Inspect { lock } {
        check: [name("lock", lock)],
        needs: [On(LockLook, lock)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ForceRelease { lock } {
        check: [name("lock", lock)],
        needs: [On(LockForce, lock)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
    }
    ForceReleaseSeen { lock, through_token } {
        check: [name("lock", lock), validate::token(*through_token)],
        needs: [On(LockForce, lock)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: true, applies_to_topic: false },
        effect: Effect::NONE,
    }
    Fence { resource, token } {
        check: [name("resource", resource), validate::token(*token)],
        needs: [On(LockHold, resource)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
    }
}

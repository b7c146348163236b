//! The lock manager: a deterministic state machine that every replica of a group applies.
//!
//! A lock is a name that clients hold *in the replicated state*: one client alone, several that
//! share it, or as many as a semaphore has permits. It is created by a grant, and disappears when
//! it is released or its lease expires. Other clients can wait for it and are served in order of
//! arrival.
//!
//! # Life of a lock
//!
//! ```text
//!                   Acquire: token = that of the entry, deadline = log time + lease
//!  (absent)  ---------------------------------------------------------------->  HELD --.
//!       ^                                                                        |  ^  |  Renew: same token, deadline = log time + lease
//!       |      Release by its holder, expiry of the lease in log time,           |  |  |  Acquire with the token: reenters the grant,
//!       |      end of the session, or ForceRelease                               |  '--'  so it needs one more release
//!       |                                                                        |
//!       |  nobody waits, no delay                                                v
//!       '--------------------------------------------------------------------- FREE ---> HELD by the first in the wait queue, with a new token
//! ```
//!
//! | command | not held | held by this client | held by another |
//! | --- | --- | --- | --- |
//! | `Acquire` without waiting | granted | `LockHeld` | `LockHeld`, or granted if both share |
//! | `Acquire` with waiting | granted | `Deadlock`: it would wait for itself | waits |
//! | `Acquire` with the grant's token | `LockNotHeld` | reenters the grant | `LockHeldByOther` |
//! | `Release` with token 0 | was not held | released | `LockHeldByOther` |
//! | `Release` with the grant's token | was not held | released | `LockHeldByOther` |
//! | `Release` with an older token | was not held | `StaleToken` | `LockHeldByOther` |
//! | `Renew` with the grant's token | `LockNotHeld` | renewed | `LockHeldByOther` |
//! | `Renew` with an older token | `LockNotHeld` | `StaleToken` | `LockHeldByOther` |
//!
//! A token above the grant's was never issued and is an `InvalidArgument`. An `Acquire` by the
//! holder that does not name the grant's token is refused: a client that has lost track of what it
//! holds must find out. A client that shares a lock must release it before it can hold it
//! exclusively; otherwise two sharers could wait for each other forever.
//!
//! # What a lock does not guarantee
//!
//! **A lock does not guarantee mutual exclusion.** No lock service can. A client may be paused for
//! longer than its lease, by garbage collection, a sleeping laptop or a slow network. The lock then
//! goes to another client, and the first one resumes its work without noticing. For a moment both
//! act as if they were alone.
//!
//! The guarantee is **fencing**: each grant carries a token that is greater than the tokens of all
//! earlier grants of the same name. This holds across releases, expiries, failovers, restarts and
//! restores from a backup. The protected resource keeps the highest token it has seen and rejects
//! lower ones. A client that resumes too late is then rejected, while everything it did before the
//! next holder arrived remains valid:
//!
//! ```text
//!  client 1   granted, token 33 ......... (paused) ............ write(token 33) ---> rejected: 34 was seen
//!  client 2                    granted, token 34   write(token 34) ---> accepted
//! ```
//!
//! The cluster's own queues and cache check tokens themselves (`if_token`, [`State::check_token`]).
//! `Fence` does it for resources that cannot store a token.
//!
//! A token is the index of the log entry that made the grant, with the cluster's generation in the
//! upper bits ([`At::token`](trine_primitives::ids::At::token)). There is no counter that could be lost.
//! Grants made by one entry share a token: several locks acquired together, and sharers admitted
//! together. Two successive grants of a lock never share one, nor do two grants of one client for
//! the same lock. In those cases the second grant is left to a later entry.
//!
//! # Time
//!
//! Leases run in log time. A lease expires with the first entry whose log time has reached its deadline:
//! [`State::expire`] sees each entry's log time before the entry is applied. Log time follows the monotonic clock of
//! the leader and stops while there is no leader. A lease therefore lasts as long as requested, apart from clock drift,
//! and longer during a failover. The client counts from before it sent the request, so it stops before the cluster
//! does. Stored answers contain no remaining time, because it would be wrong when the answer is repeated.
//!
//! For a client that waited, the lease begins with the grant. A grant never goes to a waiter that has timed out or
//! whose session has ended. If more is due at once than [`EXPIRIES_MAX`], the next entries end the rest (`expiry`).
//!
//! # Storage
//!
//! A held lock with names of 16 bytes takes 580 bytes of memory (`memory_of_a_held_lock` measures
//! it). A lock that is not held takes none. Each held lock, waiter, fence and previous grant has
//! one record on disk (see `stored`). Locks are not packed into shared records as messages are:
//! neighbouring messages change together, but locks are taken and released in any order, so each
//! change would rewrite a whole record. Most locks are held for less than the time between two
//! checkpoints and are never written.
//!
//! # Invariants
//!
//! [`State::check_invariants`] checks that all holders of a lock are compatible; that every grant
//! has either a deadline or a session; that every waiter has a deadline and is in the wait queue of
//! each of its locks; that no first waiter could already have its locks; and that no client waits
//! for itself.
//!
//! # Caveats
//!
//! - Clients choose their own names within their identity (`client`), and the deadlock detection relies on them.
//! - A client that waits for several locks holds up everyone behind it in each wait queue. This is
//!   the price for never being overtaken.
//! - Waiting costs one log entry at the beginning, one at the end, and one every few seconds in
//!   between.

mod acquire;
mod client;
mod command;
mod confirm;
mod deadlock;
mod delay;
mod expiry;
mod explain;
mod fence;
mod grant;
mod invariants;
mod previous;
mod release;
mod state;
mod stored;
mod stuck;
#[cfg(test)]
mod tests;
mod wait;

use command::Handle;
pub use command::{Answer, Command};
pub use confirm::{CONFIRMATION_MS, Turn};
pub use grant::Grant;
pub use state::State;
use trine_protocol::Error;

/// Maximum number of locks in a group that are held, waited for or delayed. Further acquires get
/// `Overloaded`. With names of usual length this many locks take 580 MB.
pub const LOCKS_MAX: usize = 1_000_000;
/// Maximum number of waiters in a group. Further ones get `Overloaded`. Each costs about 600 bytes,
/// and a log entry every few seconds.
pub const WAITERS_MAX: usize = 100_000;
/// Maximum number of waiters for one lock. Further ones get `Overloaded`, because the deadlock
/// detection walks the wait queue.
pub const WAITERS_PER_LOCK_MAX: usize = 10_000;
/// Maximum number of resources in a group whose highest token is kept. Further ones get
/// `TooLarge`.
pub const FENCES_MAX: usize = 100_000;
/// Maximum number of previous grants that a group remembers; beyond it, the identity with the most loses
/// its oldest. With the largest possible values they take 15 MB.
pub const PREVIOUS_MAX: usize = 10_000;
/// A waiter is dropped if its acquire is not sent again within the lease that it asks for, but not
/// sooner than this. A failover takes up to 3 s.
pub const ALIVE_MS_MIN: u32 = 5_000;
/// The longest time that a waiter is kept without its acquire being sent again, however long a
/// lease it asks for.
pub const ALIVE_MS_MAX: u32 = 20_000;

/// About how many leases, waits and delays one entry ends from feature level 2 on, and how many
/// sessions. More would hold up the group. Replicas must agree on it: another number needs a new level.
pub const EXPIRIES_MAX: usize = 128;

/// Maximum number of measurements of grants and waits that are kept until the server collects them,
/// which it does many times per second. Further ones are lost.
pub const MEASUREMENTS_MAX: usize = 4_096;

/// The limits of a state. Tests use smaller ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// See [`LOCKS_MAX`].
    pub locks_max: usize,
    /// See [`WAITERS_MAX`].
    pub waiters_max: usize,
    /// See [`WAITERS_PER_LOCK_MAX`].
    pub waiters_per_lock_max: usize,
    /// See [`FENCES_MAX`].
    pub fences_max: usize,
    /// See [`PREVIOUS_MAX`].
    pub previous_max: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            locks_max: LOCKS_MAX,
            waiters_max: WAITERS_MAX,
            waiters_per_lock_max: WAITERS_PER_LOCK_MAX,
            fences_max: FENCES_MAX,
            previous_max: PREVIOUS_MAX,
        }
    }
}

/// Identifies the command, and thereby the waiter that an acquire may become.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// The session.
    pub session: u64,
    /// The command's sequence number within the session.
    pub sequence: u64,
}

/// The result of a wait that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedWait {
    /// The session of the acquire that waited.
    pub session: u64,
    /// Its sequence number within the session.
    pub sequence: u64,
    /// The answer that the waiting client receives.
    pub result: Result<Answer, Error>,
}

/// A summary of all locks of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Locks that are held. A lock that is held under several tokens counts once for each.
    pub held: u64,
    /// Acquires that are waiting.
    pub waiting: u64,
    /// Resources whose highest token is kept.
    pub fences: u64,
    /// Log time in milliseconds at which the oldest current grant was made.
    pub oldest_granted_ms: Option<u64>,
    /// Log time in milliseconds at which the oldest current wait began.
    pub oldest_waiting_ms: Option<u64>,
}

/// Counters since this state was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Locks granted.
    pub granted: u64,
    /// Leases renewed.
    pub renewed: u64,
    /// Grants reentered by their holders.
    pub reentered: u64,
    /// Locks released by their holders.
    pub released: u64,
    /// Grants that ended because their lease or session ended.
    pub expired: u64,
    /// Grants ended by force.
    pub forced: u64,
    /// Acquires that could not be granted immediately.
    pub contended: u64,
    /// Contended acquires that waited.
    pub waited: u64,
    /// Waits that reached their time limit.
    pub timeouts: u64,
    /// Waits that were cancelled.
    pub cancelled: u64,
    /// Waits whose client or session disappeared.
    pub abandoned: u64,
    /// Acquires refused because their client would have waited for itself.
    pub deadlocks: u64,
}

/// Measurements of a grant that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedGrant {
    /// How long it was held, in milliseconds of log time.
    pub held_ms: u64,
    /// Whether its lease or session ended, as opposed to a release.
    pub expired: bool,
}

//! The data of a lock: its grants, its wait queue, and how long it is delayed.
//!
//! A usual lock has one grant, no waiters, and none of the [`Extras`], and then costs nothing for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ledger::Identity;
use trine_protocol::lock::{Acquire, Mode};

/// The deadline of grants and waits that have none.
pub(super) const NEVER_MS: u64 = u64::MAX;

/// A grant in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The client that holds the lock.
    pub client: Arc<str>,
    /// The fencing token.
    pub token: u64,
    /// Log time of the grant, in milliseconds. Renewals do not change it.
    pub granted_ms: u64,
    /// Log time at which the lease expires, in milliseconds, or `u64::MAX` if the grant ends with a session.
    pub deadline_ms: u64,
    /// How the lock is shared.
    pub mode: Mode,
    /// Settings that most grants do not have.
    pub(super) extras: Option<Box<Extras>>,
}

/// Settings that few grants have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extras {
    /// How many more releases the grant needs, because its holder has reentered it.
    pub(super) reentered: u32,
    /// The session that the grant ends with, or 0 if it has a lease.
    pub(super) session: u64,
    /// How long the lock stays unavailable afterwards, unless the grant ends by a release.
    pub(super) delay_ms: u32,
    /// A note from the holder.
    pub(super) note: Bytes,
    /// The identity of the holder, which pays for the grant.
    #[serde(default, skip_serializing_if = "Identity::is_nobody")]
    pub(super) identity: Identity,
}

/// A [`Grant`] as stored in a record.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredGrant {
    pub(super) client: String,
    pub(super) token: u64,
    pub(super) granted_ms: u64,
    pub(super) deadline_ms: u64,
    pub(super) mode: Mode,
    pub(super) extras: Option<Extras>,
}

/// A lock that is held, waited for or delayed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lock {
    /// The grants in force, oldest first.
    pub(super) grants: Vec<Grant>,
    /// The tickets of the waiters. Tickets increase, so this is the order of arrival.
    pub(super) wait_queue: BTreeSet<u64>,
    /// Log time in milliseconds until which the lock is unavailable, or 0.
    pub(super) delayed_until_ms: u64,
}

impl Grant {
    /// How many releases the grant needs.
    pub fn depth(&self) -> u32 {
        self.extras.as_ref().map_or(0, |extras| extras.reentered) + 1
    }

    /// Undoes one reentry.
    ///
    /// # Panics
    /// If the grant was not reentered. The caller checks [`Grant::depth`].
    pub(super) fn undo_reentry(&mut self) {
        self.extras.as_mut().expect("a grant that was reentered has extras").reentered -= 1;
    }

    /// The session that the grant ends with, or 0 if it has a lease.
    pub fn session(&self) -> u64 {
        self.extras.as_ref().map_or(0, |extras| extras.session)
    }

    /// The note from the holder.
    pub fn note(&self) -> Bytes {
        self.extras.as_ref().map(|extras| extras.note.clone()).unwrap_or_default()
    }

    /// The identity of the holder.
    pub fn identity(&self) -> &Identity {
        self.extras.as_ref().map_or(Identity::NOBODY, |extras| &extras.identity)
    }

    pub(super) fn delay_ms(&self) -> u64 {
        self.extras.as_ref().map_or(0, |extras| u64::from(extras.delay_ms))
    }

    pub(super) fn stored(&self) -> StoredGrant {
        let Self { client, token, granted_ms, deadline_ms, mode, extras } = self;
        StoredGrant {
            client: client.to_string(),
            token: *token,
            granted_ms: *granted_ms,
            deadline_ms: *deadline_ms,
            mode: *mode,
            extras: extras.as_deref().cloned(),
        }
    }
}

impl Extras {
    /// The extras that this acquire asks for, or None if there are none.
    pub(super) fn of(acquire: &Acquire, session: u64, identity: Identity) -> Option<Box<Self>> {
        let session = if acquire.through_session { session } else { 0 };
        let extras = Self { reentered: 0, session, delay_ms: acquire.delay_ms, note: acquire.note.clone(), identity };
        (extras != Self::default()).then(|| Box::new(extras))
    }
}

impl Lock {
    /// Whether the lock is neither held, waited for nor delayed.
    pub(super) fn is_unused(&self) -> bool {
        self.grants.is_empty() && self.wait_queue.is_empty() && self.delayed_until_ms == 0
    }

    /// Whether the current holders leave room for one more.
    pub(super) fn admits(&self, mode: Mode, client: &str, identity: &Identity) -> bool {
        // Avoid building a list in the common cases.
        match (mode, self.grants.as_slice()) {
            (_, []) => true,
            (Mode::Exclusive, _) => false,
            (_, grants) => {
                let holders: Vec<_> = grants.iter().map(|it| (it.mode, (&*it.client, it.identity()))).collect();
                admits(&holders, mode, &(client, identity))
            }
        }
    }
}

/// Whether these holders leave room for one more.
pub(super) fn admits<C: PartialEq>(grants: &[(Mode, C)], mode: Mode, client: &C) -> bool {
    match mode {
        Mode::Exclusive => grants.is_empty(),
        Mode::Shared => grants.iter().all(|(held, holder)| *held == Mode::Shared && holder != client),
        Mode::Permits { count, of } => {
            let taken: u64 = grants.iter().map(|(held, _)| permits(*held)).sum();
            taken + u64::from(count) <= u64::from(of)
        }
    }
}

/// Whether one of the two modes prevents the other, for the same lock.
pub(super) fn excludes(one: Mode, other: Mode) -> bool {
    !matches!((one, other), (Mode::Shared, Mode::Shared))
}

/// The permits of a semaphore that a grant or a wait takes. Any other mode takes them all.
pub(super) fn permits(mode: Mode) -> u64 {
    match mode {
        Mode::Permits { count, .. } => u64::from(count),
        Mode::Exclusive | Mode::Shared => u64::from(u32::MAX),
    }
}

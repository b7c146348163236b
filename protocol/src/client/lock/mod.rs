//! Locks for programs: a guard that tracks and renews its lease, and reports the loss of the lock in time.
//!
//! ```no_run
//! # async fn example(client: trine_protocol::client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use trine_protocol::queue::Enqueue;
//!
//! let guard = client.lock("billing/{run}").holder("worker-7").acquire().await?;
//! // Send the token along with each write, so that a late one is rejected.
//! let if_token = Some(guard.if_token());
//! client.call(Enqueue { queue: "{run}invoices".into(), body: "7".into(), if_token, ..Enqueue::default() }).await?;
//! guard.check()?;
//! guard.release().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//! - The guard's deadline comes before the cluster's. It counts the lease from before the executed request was sent; after a wait, from
//!   before the last send that was answered with `StillWaiting`. It subtracts [`DRIFT_PER_MILLE`] for the difference between two clocks.
//! - [`Guard::lost`] completes at that deadline, or earlier if the cluster reports the loss of the lock.
//! - A wait outlasts an outage of any length, up to its own limit. It may lose its place in line.
//! - A guard renews its lease after each third of it, until it is released, dropped or lost.
//! - Dropping a guard releases the lock in the background, without reporting the outcome. Dropping a waiting acquire cancels the wait.
//! - A release whose outcome is unknown at its deadline is repeated in the background, and executed once.
//! - If a guard with a lease is lost or dropped, its grant is released before the same holder acquires that lock again.
//!
//! # Caveats
//! - A suspended process notices nothing, and still believes that it holds the lock when it resumes. Only the token protects against that.
//! - The detection of deadlocks identifies holders by name. Give each of several concurrent tasks its own [`LockRequest::holder`].

mod election;
mod guard;
mod held_locks;
mod unreleased;

use std::time::Duration;

use bytes::Bytes;

use super::call::Call;
use super::call::wait::Waited;
use super::clock::LeaseTime;
use super::{Client, answer, clock};
use crate::command::Request;
use crate::error::{Error, ErrorCode};
use crate::limits::{LEASE_MS_MAX, WAIT_MS_FOREVER};
use crate::lock::{Acquire, HoldAtLeast, Mode, Renew};

pub use election::{Election, Observer};
pub use guard::{Guard, Lost};
pub use held_locks::HeldLocks;
pub(super) use unreleased::Unreleased;

/// Part of a lease that the holder does not rely on, in thousandths. Two clocks drift apart by less than that.
pub const DRIFT_PER_MILLE: u32 = 10;
/// Default lease of a lock.
pub const LEASE_DEFAULT: Duration = Duration::from_secs(10);

/// A lock to acquire, and how.
#[derive(Clone, Debug)]
#[must_use = "nothing is asked for before `acquire` or `try_acquire`"]
pub struct LockRequest {
    client: Client,
    acquire: Acquire,
    wait: Option<Duration>,
    renew: bool,
    at_least_ms: u32,
}

fn millis(duration: Duration, most: u32) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(most).min(most)
}

impl Client {
    /// Prepares to acquire a lock: exclusively, with a lease of [`LEASE_DEFAULT`], under the client's name.
    pub fn lock(&self, lock: impl Into<String>) -> LockRequest {
        let acquire = Acquire::new(lock, self.shared.config.name.clone(), millis(LEASE_DEFAULT, LEASE_MS_MAX));
        LockRequest { client: self.clone(), acquire, wait: None, renew: true, at_least_ms: 0 }
    }
}

impl LockRequest {
    /// Sets the name of the holder.
    pub fn holder(mut self, name: impl Into<String>) -> Self {
        self.acquire.client = name.into();
        self
    }

    /// Sets the lease, 1 ms to one day.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.acquire.lease_ms = millis(lease, LEASE_MS_MAX).max(1);
        self
    }

    /// Shares the lock with other holders that do so too.
    pub fn shared(mut self) -> Self {
        self.acquire.mode = Mode::Shared;
        self
    }

    /// Takes `count` permits of a semaphore with `of` permits.
    pub fn permits(mut self, count: u32, of: u32) -> Self {
        self.acquire.mode = Mode::Permits { count, of };
        self
    }

    /// Adds another lock, to be acquired atomically with the first.
    pub fn and(mut self, lock: impl Into<String>) -> Self {
        self.acquire.also.push(lock.into());
        self
    }

    /// Limits the wait for the lock. By default there is no limit.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Ties the lock to the client's session in the group instead of a lease. The client keeps the session alive.
    pub fn through_session(mut self) -> Self {
        self.acquire.through_session = true;
        self
    }

    /// Keeps the lock unavailable for this time if the holder does not release it.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.acquire.delay_ms = millis(delay, u32::MAX);
        self
    }

    /// Keeps an exclusive lock from others until this long after its grant, even if the holder releases it or dies.
    pub fn at_least(mut self, time: Duration) -> Self {
        self.at_least_ms = millis(time, u32::MAX);
        self
    }

    /// Sets a note for observers.
    pub fn note(mut self, note: impl Into<Bytes>) -> Self {
        self.acquire.note = note.into();
        self
    }

    /// Disables the automatic renewal. Use [`Guard::renew`] instead.
    pub fn without_renewal(mut self) -> Self {
        self.renew = false;
        self
    }

    /// Acquires the lock if it is available at once.
    ///
    /// # Errors
    /// `LockHeld` if it is not, with a holder as the hint; and those of [`Client::call`].
    pub async fn try_acquire(mut self) -> Result<Guard, Error> {
        self.acquire.wait_ms = 0;
        let total = self.client.shared.config.deadline;
        self.run(Some(total)).await
    }

    /// Acquires the lock, and waits in line for it if necessary.
    ///
    /// # Errors
    /// `LockTimeout` if the wait ended without the lock; `Deadlock` if this holder would wait for itself, with the cycle as the hint; and
    /// those of [`Client::call`]. After an error nothing waits and nothing is held.
    pub async fn acquire(mut self) -> Result<Guard, Error> {
        self.acquire.wait_ms = self.wait.map_or(WAIT_MS_FOREVER, |wait| millis(wait, WAIT_MS_FOREVER - 1));
        if self.acquire.wait_ms > 0 && !self.client.shared.config.session {
            let what = "a client without sessions cannot wait for a lock: its wait would be lost with a connection";
            return Err(Error::new(ErrorCode::InvalidArgument, what));
        }
        // The call lasts longer than the wait itself, to allow for a failover.
        let total = self.wait.map(|wait| wait + self.client.shared.config.deadline);
        self.run(total).await
    }

    async fn run(self, total: Option<Duration>) -> Result<Guard, Error> {
        let Self { client, acquire, renew, at_least_ms, .. } = self;
        let request: Request = acquire.clone().into();
        request.check()?;
        let least = (at_least_ms > 0).then(|| minimum_hold(&acquire, at_least_ms)).transpose()?;
        client.ring().check_colocated(&request)?;
        let session_timeout = client.shared.config.session_timeout;
        let lease = match acquire.through_session {
            true => session_timeout,
            false => Duration::from_millis(acquire.lease_ms.into()).min(session_timeout),
        };
        // Without a session, a second send would acquire the lock twice, so one send gets the whole time.
        let slice = match client.shared.config.session {
            true => (lease / 4).clamp(Duration::from_millis(20), Duration::from_secs(5)),
            false => client.shared.config.deadline,
        };
        let until = total.and_then(|total| clock::now().checked_add(total));
        let guard = loop {
            unreleased::release_lost(&client, &acquire, until).await?;
            let total = until.map(|until| until.saturating_duration_since(clock::now()));
            let call = Call::new(&client.shared, &request, &client.cache);
            let Waited { response, mut after, session, was_interrupted } =
                call.run_waiting(&acquire, slice, total).await?;
            let granted = answer::<Acquire>(response)?;
            // The lock may have been granted at the start of an outage, and then little or nothing is left of its lease.
            let may_be_old = was_interrupted && acquire.wait_ms > 0 && !acquire.through_session;
            if may_be_old && after + lease / 2 < LeaseTime::now() {
                after = renewed(&client, &acquire, granted.token).await.unwrap_or(after);
            }
            let guard = Guard::new(client.clone(), acquire.clone(), granted, after, session, renew);
            if !may_be_old || guard.check().is_ok() {
                break guard;
            }
        };
        if let Some(least) = least
            && let Err(error) = client.ask(HoldAtLeast { token: guard.token(), ..least }).await
        {
            drop(guard.release().await);
            return Err(error);
        }
        Ok(guard)
    }
}

/// Renews a grant that has no guard yet. Returns an instant before the renewal, or None if that has failed.
async fn renewed(client: &Client, acquire: &Acquire, token: u64) -> Option<LeaseTime> {
    let Acquire { lock, client: holder, lease_ms, also, .. } = acquire.clone();
    let sent = LeaseTime::now();
    client.ask(Renew { lock, client: holder, token, lease_ms, also }).await.ok().map(|_| sent)
}

/// The request for a minimum hold time, without its token. A mistake shows before the wait for the lock.
fn minimum_hold(acquire: &Acquire, at_least_ms: u32) -> Result<HoldAtLeast, Error> {
    let Acquire { lock, client, also, mode, .. } = acquire.clone();
    crate::validate::holds(mode == Mode::Exclusive, "only an exclusive lock has a minimum hold time")?;
    let least = HoldAtLeast { lock, client, token: 0, at_least_ms, also };
    least.check().map(|()| least)
}

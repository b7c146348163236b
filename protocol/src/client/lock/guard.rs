//! The guard of a lock.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedRwLockReadGuard, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::unreleased::{self, Grant};
use super::{DRIFT_PER_MILLE, HeldLocks};
use crate::client::call::Call;
use crate::client::clock::LeaseTime;
use crate::client::ephemeral::HeldKey;
use crate::client::mutex::Mutex;
use crate::client::session::Session;
use crate::client::{Client, answer, clock};
use crate::command::{Request, Response};
use crate::error::{Error, ErrorCode, Outcome};
use crate::lock::{Acquire, Granted, IfToken, Previous, Release, Released, Renew};
use crate::small_code::boxed;

/// Time between two rounds of a release that has to succeed.
pub(super) const REPEAT_PAUSE: Duration = Duration::from_millis(100);

/// The lock is lost, or its holder can no longer be sure of it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lock '{lock}' is lost, token {token}: {why}")]
pub struct Lost {
    /// The lock.
    pub lock: String,
    /// The fencing token, which is no longer valid.
    pub token: u64,
    /// The reason, for people to read.
    pub why: String,
}

/// A held lock. The module's page lists its guarantees.
#[must_use = "the lock is released when the guard is dropped"]
pub struct Guard {
    held: Arc<Held>,
    renewal: Mutex<Option<AbortHandle>>,
    entries: Arc<Entries>,
    /// The key that ends with this grant, if the guard is from [`Client::put_ephemeral`].
    pub(in crate::client) key: Option<HeldKey>,
}

/// Stands for the guard's *entries* into the lock: the acquire and each reentry. It releases those that are left once
/// the guard is dropped and its last reentry or release has been answered.
pub(super) struct Entries {
    held: Arc<Held>,
    grant: Arc<Grant>,
}

/// The state that the guard shares with the task that renews its lease.
struct Held {
    client: Client,
    acquire: Acquire,
    granted: Granted,
    /// The session that the lock is tied to, if it has no lease.
    session: Option<Arc<Session>>,
    state: watch::Sender<State>,
}

#[derive(Clone, Debug)]
pub(super) struct State {
    deadline: LeaseTime,
    /// The reason for the loss, if the lock is lost.
    lost: Option<String>,
}

impl State {
    pub(super) fn why_lost(&self) -> Option<String> {
        let late = || (LeaseTime::now() >= self.deadline).then(|| "its lease may have expired".to_owned());
        self.lost.clone().or_else(late)
    }
}

/// The end of the time for which a lease is certain, if it began at `after` or later.
fn deadline(after: LeaseTime, lease: Duration) -> LeaseTime {
    let drift = lease * DRIFT_PER_MILLE / 1_000 + Duration::from_millis(1);
    after + lease.saturating_sub(drift)
}

impl Entries {
    pub(super) fn lock_name(&self) -> &str {
        &self.held.acquire.lock
    }

    /// Whether a program still relies on the lock. The entries outlive a dropped guard while its release is under way.
    pub(super) fn is_held(&self) -> bool {
        let has_guard = !self.grant.is_given_up.load(Ordering::Relaxed);
        let is_inside = self.grant.inside.load(Ordering::Relaxed) > 0;
        has_guard && is_inside && self.held.why_lost().is_none()
    }
}

impl Held {
    fn lease(&self) -> Duration {
        Duration::from_millis(self.granted.lease_ms.into())
    }

    fn state(&self) -> State {
        let mut state = self.state.borrow().clone();
        if let Some(session) = &self.session {
            match session.alive() {
                Some((after, timeout)) => state.deadline = deadline(after, timeout),
                None => state.lost = Some(format!("session {} has ended", session.id())),
            }
        }
        state
    }

    fn why_lost(&self) -> Option<String> {
        self.state().why_lost()
    }

    fn lost(&self, why: String) -> Lost {
        Lost { lock: self.acquire.lock.clone(), token: self.granted.token, why }
    }

    fn call<'a>(&'a self, request: &'a Request) -> Call<'a> {
        Call::new(&self.client.shared, request, &self.client.cache)
    }

    /// Whether a release has to be repeated: its result settles nothing, and no lease will end the grant.
    fn must_repeat(&self, result: &Result<Response, Error>) -> bool {
        let is_open =
            |error: &Error| error.code.outcome() != Outcome::Refused && error.code != ErrorCode::SessionExpired;
        self.session.as_ref().is_some_and(|session| session.alive().is_some()) && result.as_ref().is_err_and(is_open)
    }

    /// Repeats a release under its sequence, so that it is executed once, until it is settled or the lock's session has ended.
    async fn repeat_release(&self, mut call: Call<'_>) -> Result<Response, Error> {
        loop {
            sleep(REPEAT_PAUSE).await;
            call.extend();
            let result = call.run().await;
            if !self.must_repeat(&result) {
                return result;
            }
        }
    }

    async fn renew(&self) -> Result<(), Error> {
        let Acquire { lock, client, lease_ms, also, .. } = self.acquire.clone();
        let renew = Renew { lock, client, token: self.granted.token, lease_ms, also };
        let sent = LeaseTime::now();
        let until = self.state().deadline.awake();
        let late = || Error::new(ErrorCode::DeadlineExceeded, "the lease expires before its renewal is answered");
        match timeout_at(until, self.client.ask(renew)).await.map_err(|_| late())? {
            Ok(_) => {
                let next = deadline(sent, self.lease());
                self.state.send_modify(|state| state.deadline = next.max(state.deadline));
                Ok(())
            }
            Err(error) => {
                if error.code.outcome() == Outcome::Refused {
                    self.state.send_modify(|state| state.lost = Some(error.to_string()));
                }
                Err(error)
            }
        }
    }
}

async fn keep_renewed(held: Arc<Held>) {
    loop {
        let lease = held.lease();
        let next = held.state().deadline.awake() - lease.saturating_sub(lease / 3).min(lease);
        sleep_until(next.max(clock::now() + lease / 20)).await;
        if held.why_lost().is_some() {
            return;
        }
        // A failed renewal is repeated while there is time. A rejected one means that the lock is lost.
        if held.renew().await.is_err() && held.why_lost().is_some() {
            held.state.send_modify(|state| {
                state.lost.get_or_insert_with(|| "it could not be renewed in time".to_owned());
            });
            return;
        }
    }
}

impl Guard {
    pub(super) fn new(
        client: Client,
        acquire: Acquire,
        granted: Granted,
        after: LeaseTime,
        session: Option<Arc<Session>>,
        renew: bool,
    ) -> Self {
        let lease = Duration::from_millis(granted.lease_ms.into());
        let state = watch::Sender::new(State { deadline: deadline(after, lease), lost: None });
        let by_session = acquire.through_session;
        let session = session.filter(|_| by_session);
        let held = Arc::new(Held { client, acquire, granted, session, state });
        let renewal = (renew && !by_session).then(|| tokio::spawn(boxed(keep_renewed(held.clone()))).abort_handle());
        let Acquire { lock, client, also, .. } = held.acquire.clone();
        let release = Release { lock, client, token: held.granted.token, also, left: Bytes::new() };
        let grant = Grant::new(release, held.state.subscribe());
        if held.session.is_none() {
            held.client.shared.unreleased.insert(&grant);
        }
        let entries = Arc::new(Entries { held: held.clone(), grant });
        HeldLocks::note(&entries);
        Self { held, renewal: Mutex::new(renewal), entries, key: None }
    }

    /// The fencing token. Send it along with every write that the lock protects.
    pub fn token(&self) -> u64 {
        self.held.granted.token
    }

    /// The condition for writes to queues and the cache: this grant must be active.
    pub fn if_token(&self) -> IfToken {
        IfToken { lock: self.held.acquire.lock.clone(), token: self.token() }
    }

    /// How the previous grants ended, if known. If one was not released, its holder may have left work half done.
    pub fn previous(&self) -> &[Previous] {
        &self.held.granted.previous
    }

    /// The instant from which the lock may belong to somebody else. A renewal postpones it.
    pub fn deadline(&self) -> Instant {
        self.held.state().deadline.awake()
    }

    /// Checks that the lock is certainly held.
    ///
    /// # Errors
    /// [`Lost`] if it is not.
    pub fn check(&self) -> Result<(), Lost> {
        self.held.why_lost().map_or(Ok(()), |why| Err(self.held.lost(why)))
    }

    /// Completes when the lock is no longer certainly held.
    pub async fn lost(&self) -> Lost {
        self.lost_within(Duration::ZERO).await
    }

    /// Like [`Guard::lost`], for a guard from [`Client::put_ephemeral`]. It also completes when somebody deletes the key,
    /// or overwrites it so that it is no longer ephemeral. The lock is still held then, and a put brings the key back.
    /// Watching the key needs the permission to read it.
    pub async fn key_lost(&self) -> Lost {
        let Some(held_key) = &self.key else { return self.lost().await };
        tokio::select! {
            lost = self.lost() => lost,
            why = self.held.client.until_not_ephemeral(&held_key.key) => self.held.lost(why),
        }
    }

    /// Like [`Guard::lost`], but completes earlier by `notice`, to leave time to stop. At most half of the lease makes sense: it is
    /// renewed when two thirds of it are left.
    pub async fn lost_within(&self, notice: Duration) -> Lost {
        let mut changes = self.held.state.subscribe();
        loop {
            let state = self.held.state();
            if let Some(why) = state.lost {
                return self.held.lost(why);
            }
            let at = state.deadline.awake().checked_sub(notice).unwrap_or_else(clock::now);
            if clock::now() >= at {
                return self.held.lost(format!("its lease ends in {notice:?}, and could not be renewed"));
            }
            // A session does not signal that it is still alive, and a timer does not see that the machine has slept.
            let poll_every = Duration::from_millis(if self.held.acquire.through_session { 50 } else { 1_000 });
            let _ = timeout_at(at.min(clock::now() + poll_every), changes.changed()).await;
        }
    }

    /// Renews the lease.
    ///
    /// # Errors
    /// Those of `Renew` and [`Client::call`]. If the node rejects the renewal, the lock is lost.
    pub async fn renew(&self) -> Result<(), Error> {
        self.held.renew().await
    }

    /// Reenters the lock. Each reentry needs a release of its own. Returns the number of releases now needed.
    ///
    /// # Errors
    /// `LockNotHeld` or `StaleToken` if the lock is lost, and those of [`Client::call`].
    pub async fn reenter(&self) -> Result<u32, Error> {
        let also = Vec::new();
        let acquire = Acquire { reenter: self.token(), wait_ms: 0, also, ..self.held.acquire.clone() };
        Ok(answer::<Acquire>(self.call_counted(acquire.into(), 1, None).await?)?.depth)
    }

    /// Releases a reentered lock once. Returns the number of releases still needed.
    ///
    /// # Errors
    /// Those of `Release` and [`Client::call`].
    pub async fn leave(&self) -> Result<u32, Error> {
        Ok(self.send_release(Bytes::new()).await?.depth)
    }

    /// Keeps the grant without the guard: it is neither renewed nor released any more, and ends when its lease expires.
    pub fn keep(self) -> Granted {
        self.stop_renewal();
        self.entries.grant.inside.store(0, Ordering::Relaxed);
        self.held.granted.clone()
    }

    /// Releases the lock. What this guard has reentered and not left is released in the background.
    ///
    /// # Errors
    /// Those of `Release` and [`Client::call`]. If the cluster does not answer within the deadline, the release is repeated in the
    /// background.
    pub async fn release(self) -> Result<Released, Error> {
        self.release_leaving(Bytes::new()).await
    }

    /// Releases the lock and leaves data for the next holder.
    ///
    /// # Errors
    /// Those of [`Guard::release`].
    pub async fn release_leaving(self, left: impl Into<Bytes>) -> Result<Released, Error> {
        self.stop_renewal();
        self.send_release(left.into()).await
    }

    async fn send_release(&self, left: Bytes) -> Result<Released, Error> {
        let grant = &self.entries.grant;
        let Some(under_way) = grant.begin_release() else {
            // The holder's next acquire has released it.
            return Ok(Released::default());
        };
        let release = Release { left, ..grant.release.clone() };
        answer::<Release>(self.call_counted(release.into(), -1, Some(under_way)).await?)
    }

    /// Enters (`change` is 1) or leaves (-1) the lock in a task of its own, so that the count of entries is right even
    /// if the caller drops this future.
    async fn call_counted(
        &self,
        request: Request,
        change: i32,
        release_under_way: Option<OwnedRwLockReadGuard<()>>,
    ) -> Result<Response, Error> {
        let entries = self.entries.clone();
        request.check()?;
        let (tell, told) = oneshot::channel();
        tokio::spawn(boxed(async move {
            let held = &entries.held;
            let mut call = held.call(&request);
            let result = call.run().await;
            let goes_on = change < 0 && held.must_repeat(&result);
            // A release that may have been executed is not sent as a new command: that would end the entry of somebody else.
            let counts = |error: &Error| goes_on || change < 0 && error.code.outcome() == Outcome::Unknown;
            if result.as_ref().err().is_none_or(counts) {
                entries.grant.inside.fetch_add(change, Ordering::Relaxed);
            }
            let is_unsettled = change < 0 && unreleased::is_unsettled(&held.client, &result);
            drop(tell.send(result));
            if goes_on {
                drop(held.repeat_release(call).await);
            } else if is_unsettled && held.session.is_none() {
                drop(unreleased::settle(&held.client, call).await);
            }
            drop(release_under_way);
        }));
        told.await.unwrap_or_else(|_| Err(Error::new(ErrorCode::OutcomeUnknown, "the runtime has ended")))
    }

    fn stop_renewal(&self) {
        if let Some(task) = self.renewal.lock().take() {
            task.abort();
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.stop_renewal();
        // A release that is still under way keeps the entries, and the holder's next acquire has to wait for it.
        self.entries.grant.is_given_up.store(true, Ordering::Relaxed);
    }
}

impl Drop for Entries {
    fn drop(&mut self) {
        let (held, grant) = (self.held.clone(), self.grant.clone());
        let inside = grant.inside.load(Ordering::Relaxed);
        if inside <= 0 {
            return held.client.shared.unreleased.remove(&grant);
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if held.session.is_none() {
            if held.why_lost().is_none() {
                runtime.spawn(boxed(grant.release_rest(held.client.clone())));
            }
        } else if held.state().lost.is_none() {
            // The deadline is not checked here: a session whose keep-alive is only late goes on, and would keep the
            // lock.
            let release = grant.release.clone().into();
            runtime.spawn(boxed(async move {
                for _ in 0..inside {
                    let mut call = held.call(&release);
                    let mut result = call.run().await;
                    if held.must_repeat(&result) {
                        result = held.repeat_release(call).await;
                    }
                    if result.is_err() {
                        return;
                    }
                }
            }));
        }
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("Guard");
        debug.field("lock", &self.held.acquire.lock).field("token", &self.token()).finish_non_exhaustive()
    }
}

//! The grants with a lease that this client has not released.
//!
//! Leases stand still during an outage, so the cluster may still have a grant that its holder has lost or could not release. That holder's
//! next acquire would wait for itself, and so it releases the old grant first. A lost grant is not released before that is needed, because
//! an expiry warns the next holder.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedRwLockReadGuard, RwLock, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::guard::{REPEAT_PAUSE, State};
use crate::client::call::Call;
use crate::client::mutex::Mutex;
use crate::client::{Client, clock};
use crate::command::Response;
use crate::error::{Error, ErrorCode, Outcome};
use crate::lock::{Acquire, Release};
use crate::small_code::boxed;

/// A client remembers its grants of this many locks, because the holder of a lost one may never come back for it.
const UNRELEASED_MAX: usize = 4096;
/// How long a release with an unknown outcome is repeated under its sequence.
const SETTLE_FOR: Duration = Duration::from_secs(600);

/// The names of a holder and a lock.
type Key = (String, String);

#[derive(Default)]
pub(in crate::client) struct Unreleased(Mutex<BTreeMap<Key, Vec<Arc<Grant>>>>);

/// The part of a guard that outlives it.
pub(super) struct Grant {
    pub(super) release: Release,
    /// How often the lock was entered through the guard and not left. Others may have entered the same grant by its token.
    pub(super) inside: AtomicI32,
    /// Whether the guard is dropped, or its holder has acquired again after the loss.
    pub(super) is_given_up: AtomicBool,
    state: watch::Receiver<State>,
    /// The guard's releases share this until they are settled, and [`Grant::release_rest`] holds it alone. So no entry is released twice.
    releasing: Arc<RwLock<()>>,
}

fn keys<'a>(holder: &'a str, lock: &'a str, also: &'a [String]) -> impl Iterator<Item = Key> {
    std::iter::once(lock).chain(also.iter().map(String::as_str)).map(move |lock| (holder.to_owned(), lock.to_owned()))
}

impl Unreleased {
    pub(super) fn insert(&self, grant: &Arc<Grant>) {
        let mut all = self.0.lock();
        if all.len() >= UNRELEASED_MAX {
            all.retain(|_, grants| !grants.iter().all(|grant| grant.is_over()));
            while all.len() > UNRELEASED_MAX / 2 {
                all.pop_first();
            }
        }
        grant.keys().for_each(|key| all.entry(key).or_default().push(grant.clone()));
    }

    pub(super) fn remove(&self, grant: &Arc<Grant>) {
        let mut all = self.0.lock();
        for key in grant.keys() {
            let Some(grants) = all.get_mut(&key) else { continue };
            grants.retain(|other| !Arc::ptr_eq(other, grant));
            if grants.is_empty() {
                all.remove(&key);
            }
        }
    }

    fn in_the_way_of(&self, acquire: &Acquire) -> Option<Arc<Grant>> {
        let all = self.0.lock();
        let mut own = keys(&acquire.client, &acquire.lock, &acquire.also).filter_map(|key| all.get(&key)).flatten();
        own.find(|grant| grant.is_over()).cloned()
    }
}

impl Grant {
    pub(super) fn new(release: Release, state: watch::Receiver<State>) -> Arc<Self> {
        Arc::new(Self { release, inside: 1.into(), is_given_up: false.into(), state, releasing: Arc::default() })
    }

    fn keys(&self) -> impl Iterator<Item = Key> {
        keys(&self.release.client, &self.release.lock, &self.release.also)
    }

    fn is_over(&self) -> bool {
        self.is_given_up.load(Ordering::Relaxed) || self.state.borrow().why_lost().is_some()
    }

    /// Keeps [`Grant::release_rest`] waiting during a release by the guard. None if the grant is given up.
    pub(super) fn begin_release(&self) -> Option<OwnedRwLockReadGuard<()>> {
        let under_way = self.releasing.clone().try_read_owned().ok()?;
        (!self.is_given_up.load(Ordering::Relaxed)).then_some(under_way)
    }

    /// Releases what is left of the grant, in a task of its own, so that the count is right even if the caller drops this future.
    ///
    /// # Errors
    /// If a release was not executed. The client then still remembers the grant.
    pub(super) async fn release_rest(self: Arc<Self>, client: Client) -> Result<(), Error> {
        let turn = self.releasing.clone().write_owned().await;
        let releasing = tokio::spawn(boxed(async move {
            let _turn = turn;
            while self.inside.load(Ordering::Relaxed) > 0 {
                match self.release_once(&client).await {
                    Err(error) if error.code.outcome() == Outcome::NotDone => return Err(error),
                    // It has expired, or one more release could end the entry of somebody else.
                    Err(_) => self.inside.store(0, Ordering::Relaxed),
                    Ok(()) => _ = self.inside.fetch_sub(1, Ordering::Relaxed),
                }
            }
            client.shared.unreleased.remove(&self);
            Ok(())
        }));
        releasing.await.unwrap_or_else(|_| Err(Error::new(ErrorCode::Unreachable, "the runtime has ended")))
    }

    async fn release_once(&self, client: &Client) -> Result<(), Error> {
        let request = self.release.clone().into();
        let mut call = Call::new(&client.shared, &request, &client.cache);
        let result = call.run().await;
        if is_unsettled(client, &result) { settle(client, call).await } else { result }.map(drop)
    }
}

/// Whether a release may have been executed, and a repetition under its sequence can tell.
pub(super) fn is_unsettled(client: &Client, result: &Result<Response, Error>) -> bool {
    let config = &client.shared.config;
    let is_open = |error: &Error| matches!(error.code, ErrorCode::OutcomeUnknown | ErrorCode::DeadlineExceeded);
    config.retry && config.session && result.as_ref().is_err_and(is_open)
}

/// Repeats such a release under its sequence, so that it is executed once.
pub(super) async fn settle(client: &Client, mut call: Call<'_>) -> Result<Response, Error> {
    let until = clock::now() + SETTLE_FOR;
    loop {
        sleep(REPEAT_PAUSE).await;
        call.extend();
        let result = call.run().await;
        if !is_unsettled(client, &result) || clock::now() >= until {
            return result;
        }
    }
}

/// Releases the holder's earlier grants of these locks that it no longer uses. Outlasts an outage for as long as the acquire would.
pub(super) async fn release_lost(client: &Client, acquire: &Acquire, until: Option<Instant>) -> Result<(), Error> {
    let releasing = async {
        while let Some(grant) = client.shared.unreleased.in_the_way_of(acquire) {
            grant.is_given_up.store(true, Ordering::Relaxed);
            match grant.release_rest(client.clone()).await {
                Err(_) if client.shared.config.retry => sleep(REPEAT_PAUSE).await,
                result => result?,
            }
        }
        Ok(())
    };
    let Some(until) = until else { return releasing.await };
    let late = |_| Error::new(ErrorCode::Unreachable, "the holder's earlier grant could not be released in time");
    timeout_at(until, releasing).await.map_err(late)?
}

//! The resources that each identity uses on a node: its connections, its requests in flight, and the memory for them.
//!
//! The limits stand beside `may` in the access file. A caller with a node's certificate or the cluster's secret has
//! none.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};

use trine_gateway::request_memory::RequestMemory;
use trine_protocol::{Error, ErrorCode};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;

/// When a refused connection may retry.
const CONNECT_AFTER_MS: u32 = 1_000;
/// When a refused request may be sent again: some others are answered by then.
const SEND_AFTER_MS: u32 = 20;

/// An identity's fair share of requests in flight while others use the node too. More requests hardly speed a node up,
/// and the other identities wait behind them.
const SHARE: usize = 64;
/// Two identities use a node together if both have sent a request within this time.
const TOGETHER_US: u64 = 100_000;

/// The limits of an identity on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// By default a quarter of the node's limit.
    pub connections_max: usize,
    /// By default enough to keep a node busy. Others wait behind these requests, so more only cost time.
    pub(crate) requests_max: usize,
    /// By default a quarter of the node's request memory.
    pub bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { connections_max: 4_096, requests_max: 256, bytes_max: 64 * 1024 * 1024 }
    }
}

/// The accounts of the identities that use a node now.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    of: Mutex<BTreeMap<Arc<str>, Weak<Account>>>,
    turns: Arc<Turns>,
}

/// Whether one identity uses a node, or several in turn.
#[derive(Debug, Default)]
struct Turns {
    /// The account that sent the last request, identified by its address in memory.
    last: AtomicUsize,
    /// When the sender last changed.
    changed_us: AtomicU64,
}

impl Turns {
    /// Records a request. Writes nothing while the sender stays the same.
    fn take(&self, who: usize) {
        if self.last.load(Relaxed) != who {
            self.last.store(who, Relaxed);
            self.changed_us.store(clock::mono_us(), Relaxed);
        }
    }

    /// Whether identities take turns: the sender has changed within `TOGETHER_US`.
    fn are_taken(&self) -> bool {
        clock::mono_us() < self.changed_us.load(Relaxed) + TOGETHER_US
    }
}

/// The usage of one identity.
#[derive(Debug)]
pub(super) struct Account {
    identity: Arc<str>,
    connections: Count,
    requests: Count,
    memory: RequestMemory,
    turns: Arc<Turns>,
}

impl AsRef<RequestMemory> for Account {
    fn as_ref(&self) -> &RequestMemory {
        &self.memory
    }
}

#[derive(Debug)]
struct Count {
    in_use: AtomicUsize,
    max: AtomicUsize,
}

/// A resource that an account counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Connection,
    Request,
}

/// One connection or request of an identity, counted until dropped.
#[derive(Debug)]
pub(super) struct Counted {
    account: Arc<Account>,
    resource: Resource,
}

impl Accounts {
    pub(super) fn of(&self, identity: &str, limits: Limits) -> Arc<Account> {
        let mut accounts = self.of.lock();
        if let Some(account) = accounts.get(identity).and_then(Weak::upgrade) {
            return account;
        }
        // Unused accounts make room.
        accounts.retain(|_, account| account.strong_count() > 0);
        let account = Arc::new(Account::new(identity.into(), limits, Arc::clone(&self.turns)));
        accounts.insert(Arc::clone(&account.identity), Arc::downgrade(&account));
        account
    }

    /// Changes the limits of the accounts in use.
    pub(super) fn change(&self, limits: impl Fn(&str) -> Limits) {
        for account in self.of.lock().values().filter_map(Weak::upgrade) {
            account.limit(limits(&account.identity));
        }
    }
}

impl Account {
    fn new(identity: Arc<str>, limits: Limits, turns: Arc<Turns>) -> Self {
        let remedy = raise("bytes_max", &identity);
        let count = |max: usize| Count { in_use: AtomicUsize::new(0), max: max.into() };
        Self {
            connections: count(limits.connections_max),
            requests: count(limits.requests_max),
            memory: RequestMemory::owned(limits.bytes_max, format!("'{identity}'"), remedy),
            identity,
            turns,
        }
    }

    /// Whether the identity has reached its fair share of requests while others use the node too.
    pub(super) fn has_its_share(&self) -> bool {
        self.requests.in_use.load(Relaxed) >= SHARE && self.turns.are_taken()
    }

    fn limit(&self, limits: Limits) {
        self.connections.max.store(limits.connections_max, Relaxed);
        self.requests.max.store(limits.requests_max, Relaxed);
        self.memory.set_max(limits.bytes_max);
    }

    pub(super) fn identity(&self) -> &str {
        &self.identity
    }

    /// The memory for the identity's requests and their answers.
    pub(super) fn memory(&self) -> &RequestMemory {
        &self.memory
    }

    fn count(&self, resource: Resource) -> &Count {
        match resource {
            Resource::Connection => &self.connections,
            Resource::Request => &self.requests,
        }
    }

    /// Counts one more connection or request. Also returns the error if the limit is exceeded.
    pub(super) fn add(self: &Arc<Self>, resource: Resource) -> (Counted, Result<(), Error>) {
        if resource == Resource::Request {
            self.turns.take(Arc::as_ptr(self) as usize);
        }
        let Count { in_use, max } = self.count(resource);
        let max = max.load(Relaxed);
        let fits = in_use.fetch_add(1, Relaxed) < max;
        let counted = Counted { account: Arc::clone(self), resource };
        (counted, if fits { Ok(()) } else { Err(self.too_many(resource, max)) })
    }

    fn too_many(&self, resource: Resource, max: usize) -> Error {
        let (code, after_ms, things, field) = match resource {
            Resource::Connection => {
                (ErrorCode::TooManyConnections, CONNECT_AFTER_MS, "connections to this node", "connections_max")
            }
            Resource::Request => {
                (ErrorCode::TooManyInFlight, SEND_AFTER_MS, "requests in flight on this node", "requests_max")
            }
        };
        let identity = &self.identity;
        let message = format!("'{identity}' has {max} {things}, as many as it may: {}", raise(field, identity));
        Error::new(code, message).retry_after(after_ms)
    }
}

fn raise(field: &str, identity: &str) -> String {
    // TOML needs quotes around a key with a dot.
    let name = if identity.contains('.') { format!("\"{identity}\"") } else { identity.to_owned() };
    format!("raise {field} of [identity.{name}] in the access file")
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.account.count(self.resource).in_use.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_has_one_account_as_long_as_somebody_uses_it() {
        let accounts = Accounts::default();
        let limits = Limits { connections_max: 1, ..Limits::default() };
        let one = accounts.of("billing.eu", limits);
        let (first, fits) = one.add(Resource::Connection);
        assert_eq!(fits, Ok(()));
        let again = accounts.of("billing.eu", limits);
        let (second, fits) = again.add(Resource::Connection);
        let error = fits.unwrap_err();
        assert_eq!(error.code, ErrorCode::TooManyConnections);
        let want = "'billing.eu' has 1 connections to this node, as many as it may: raise connections_max of \
                    [identity.\"billing.eu\"] in the access file";
        assert_eq!(error.message, want);
        drop(second);
        accounts.change(|_| Limits::default());
        assert_eq!(again.add(Resource::Connection).1, Ok(()));
        assert_eq!(one.add(Resource::Request).1, Ok(()), "they are counted apart");
        drop((first, one, again));
        accounts.of("sales", limits);
        assert_eq!(accounts.of.lock().len(), 1);
    }

    #[test]
    fn an_identity_has_a_share_only_beside_others() {
        let accounts = Accounts::default();
        let [many, few] = ["many", "few"].map(|identity| accounts.of(identity, Limits::default()));
        let mut in_use: Vec<_> = (0..2 * SHARE).map(|_| many.add(Resource::Request)).collect();
        // The first request of all counts as a change.
        accounts.turns.changed_us.store(0, Relaxed);
        assert!(!many.has_its_share(), "nobody else is there");
        let other = few.add(Resource::Request);
        assert!(many.has_its_share() && !few.has_its_share());
        in_use.truncate(SHARE - 1);
        assert!(!many.has_its_share());
        in_use.push(many.add(Resource::Request));
        assert!(many.has_its_share());
        accounts.turns.changed_us.store(clock::mono_us() - TOGETHER_US, Relaxed);
        assert!(!many.has_its_share(), "the other has been silent since");
        drop(other);
    }
}

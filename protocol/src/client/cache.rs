//! The operations on the cache that take several requests.

use std::time::Duration;

use bytes::Bytes;

use crate::cache::{
    DeletePrefix, DeletedPrefix, Got, KeyWatched, OnlyIf, Put, PutEphemeral, SetTtl, Version, WatchKey, WriteKey,
    Written,
};
use crate::error::{Error, ErrorCode, Outcome};
use crate::operations::{KeySet, await_keys, set_ttl};
use crate::placement;

use super::backoff::Backoff;
use super::call::Call;
use super::lock::Guard;
use super::{Client, answer, clock};

/// How long the first request for a change waits, and each later one. A request keeps its slot on the connection when
/// its caller gives up, and callers that give up soon do so often.
const WATCH_MS: (u32, u32) = (1_000, 10_000);
/// Requests for one prefix: writers may bring new keys as fast as they go.
const DELETIONS_MAX: u32 = 200;

impl Client {
    /// Lets a key expire `ttl_ms` from now, or never if that is 0. The value stays.
    ///
    /// # Errors
    /// Those of [`set_ttl`] and those of [`Client::call`].
    pub async fn set_ttl(&self, key: impl Into<String>, ttl_ms: u64) -> Result<Written, Error> {
        set_ttl(self, SetTtl { key: key.into(), ttl_ms, ..SetTtl::default() }).await
    }

    /// Waits until a key differs from a value's version, or with None until the key exists: see [`Got::seen`]. Any node may
    /// answer. The wait has no limit, and goes on while the cluster is away.
    ///
    /// # Errors
    /// If the cluster refuses the request; `Overloaded` if it has no slot for the watch for a whole deadline.
    pub async fn changed(&self, key: impl Into<String>, seen: Option<Version>) -> Result<Got, Error> {
        let mut watch = WatchKey { key: key.into(), seen, wait_ms: WATCH_MS.0 };
        watch.check()?;
        let mut backoff = Backoff::default();
        loop {
            let request = watch.clone().into();
            match Call::new(&self.shared, &request, &self.cache).anywhere().run().await.and_then(answer::<WatchKey>) {
                Ok(KeyWatched { changed: Some(got) }) => return got.check_whole().map(|()| got),
                Ok(_) => (watch.wait_ms, backoff) = (WATCH_MS.1, Backoff::default()),
                Err(error) if error.code.outcome() == Outcome::Refused || error.code == ErrorCode::Overloaded => {
                    return Err(error);
                }
                Err(_) => tokio::time::sleep(backoff.next()).await,
            }
        }
    }

    /// Writes a key that ends with this client's session, or when the guard is dropped. The guard holds the lock `{key}`,
    /// or `key` if that has a tag, so a second writer waits for the first.
    ///
    /// While the guard lives, this client's puts of the key keep it ephemeral, unless they set a time to live.
    /// [`Guard::key_lost`] tells when the key is gone.
    ///
    /// # Errors
    /// Those of [`LockRequest::acquire`](super::lock::LockRequest::acquire) and of [`PutEphemeral`].
    pub async fn put_ephemeral(&self, key: impl Into<String>, value: impl Into<Bytes>) -> Result<Guard, Error> {
        let (key, value) = (key.into(), value.into());
        let lock = if placement::tag(&key).is_some() { key.clone() } else { format!("{{{key}}}") };
        // Two processes of one program have the same name, and the second would seem to wait for itself.
        let holder = format!("ephemeral:{:016x}", getrandom::u64().unwrap_or_default());
        let mut guard = self.lock(lock).holder(holder).through_session().acquire().await?;
        guard.key = Some(self.shared.ephemeral_keys.hold(key.clone(), guard.if_token()));
        let put = PutEphemeral { key, value, ends_with: guard.if_token(), ..PutEphemeral::default() }.into();
        // The lock makes a second write harmless. The call keeps its deadline.
        let (mut call, mut backoff) = (Call::new(&self.shared, &put, &self.cache).anywhere(), Backoff::default());
        let until = clock::now() + self.shared.config.deadline;
        loop {
            match call.run().await {
                Err(error) if error.code == ErrorCode::OutcomeUnknown && clock::now() < until => {}
                written => return written.map(|_| guard),
            }
            tokio::time::sleep(backoff.next()).await;
        }
    }

    /// Changes a key without losing a concurrent write, and returns the new value. `change` gets the current value, or
    /// None if the key does not exist. It is called again whenever another write came first, so it must have no other
    /// effect. The key keeps its time to live.
    ///
    /// ```no_run
    /// # async fn example(client: trine_protocol::client::Client) -> Result<(), trine_protocol::Error> {
    /// let append = |old: Option<&[u8]>| Ok::<_, trine_protocol::Error>([old.unwrap_or_default(), b"ada;"].concat());
    /// client.update("guests", append).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// That of `change`, in which case nothing is written; those of [`WriteKey`] and [`Client::call`]. After an error with
    /// an unknown outcome, the change may have been made.
    pub async fn update<V: Into<Bytes>, E: From<Error>>(
        &self,
        key: impl Into<String>,
        mut change: impl FnMut(Option<&[u8]>) -> Result<V, E>,
    ) -> Result<Bytes, E> {
        let key = key.into();
        let mut backoff = Backoff::default();
        loop {
            let current = self.get(key.as_str()).await?;
            let value: Bytes = change(current.value.as_deref())?.into();
            let only_if = current.seen().map_or(OnlyIf::Absent, OnlyIf::Version);
            let content_type = current.content_type;
            let put = Put { key: key.clone(), value: value.clone(), only_if, content_type, ..Put::default() };
            match self.write_key(WriteKey::put(put).keep_ttl()).await {
                Ok(_) => return Ok(value),
                Err(error) if error.code == ErrorCode::ConditionFailed => tokio::time::sleep(backoff.next()).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits until the keys with a prefix or their versions differ from `seen`, and returns the keys. Without `seen` it
    /// returns them at once. The wait has no limit, and goes on while the cluster is away.
    ///
    /// # Errors
    /// If the cluster refuses the request; `TooLarge` if more than 1,000 keys have the prefix.
    pub async fn keys_changed(&self, prefix: &str, seen: Option<&KeySet>) -> Result<KeySet, Error> {
        let seen = seen.map(|seen| seen.state);
        let mut backoff = Backoff::default();
        loop {
            match await_keys(self, self.ring().groups(), prefix, seen, Duration::MAX).await {
                Ok(Some(keys)) => return Ok(keys),
                Err(error) if error.code.outcome() == Outcome::Refused => return Err(error),
                Ok(None) | Err(_) => tokio::time::sleep(backoff.next()).await,
            }
        }
    }

    /// Deletes all keys with a prefix, and ends their fill leases. Goes on beyond the deadline for as long as each
    /// request deletes some, up to 200 requests.
    ///
    /// # Errors
    /// Those of the command in `README.md` and those of [`Client::call`]. The message says how many keys are deleted.
    pub async fn delete_prefix(&self, prefix: impl Into<String>) -> Result<DeletedPrefix, Error> {
        let (request, mut before) = (DeletePrefix { prefix: prefix.into() }, 0_u64);
        let mut requests = 0;
        loop {
            requests += 1;
            let error = match self.ask(request.clone()).await {
                Ok(DeletedPrefix { deleted }) => return Ok(DeletedPrefix { deleted: before.saturating_add(deleted) }),
                Err(error) => error,
            };
            match (error.code, error.hint.parse::<u64>()) {
                (ErrorCode::DeadlineExceeded, Ok(deleted @ 1..)) if requests < DELETIONS_MAX => {
                    before = before.saturating_add(deleted)
                }
                _ if before == 0 => return Err(error),
                _ => return Err(Error { message: format!("after {before} deleted keys: {}", error.message), ..error }),
            }
        }
    }
}

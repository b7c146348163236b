//! The ephemeral keys that a client holds.
//!
//! A node cannot tell the holder's plain put from anybody else's, and would make the key permanent. So while the guard
//! of [`Client::put_ephemeral`] lives, the client adds the grant to its own puts of that key.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::mutex::Mutex;
use super::{Client, answer};
use crate::cache::{KeyWrite, KeyWritten, Put, PutEphemeral, WriteKey};
use crate::command::{Request, Response};
use crate::error::{Error, Outcome};
use crate::lock::IfToken;
use crate::queue::{CacheWrite, Transact};

/// The grant of each key.
#[derive(Clone, Default)]
pub(super) struct EphemeralKeys(Arc<Mutex<BTreeMap<String, IfToken>>>);

/// Lists a key among those that its client holds, until it is dropped.
pub(super) struct HeldKey {
    keys: EphemeralKeys,
    pub(super) key: String,
    grant: IfToken,
}

impl Drop for HeldKey {
    fn drop(&mut self) {
        let mut keys = self.keys.0.lock();
        // After the loss of this grant, the client may hold the key under another one.
        if keys.get(&self.key) == Some(&self.grant) {
            keys.remove(&self.key);
        }
    }
}

impl EphemeralKeys {
    pub(super) fn hold(&self, key: String, grant: IfToken) -> HeldKey {
        self.0.lock().insert(key.clone(), grant.clone());
        HeldKey { keys: self.clone(), key, grant }
    }

    /// Whether the client holds no key.
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Adds the grants to the puts of held keys. Returns the held keys that the request gives another lifetime.
    fn add_grants(&self, request: &mut Request) -> Vec<String> {
        let keys = self.0.lock();
        let mut detached = Vec::new();
        let mut add_grant = |put: &mut Put| match keys.get(&put.key) {
            Some(_) if put.ttl_ms > 0 => detached.push(put.key.clone()),
            Some(grant) if put.if_token.is_none() => put.if_token = Some(grant.clone()),
            _ => {}
        };
        match request {
            Request::Put(put) => add_grant(put),
            Request::MultiPut(multi) => multi.puts.iter_mut().for_each(add_grant),
            Request::WriteKeys(batch) => {
                for write in &mut batch.writes {
                    if let KeyWrite::Put(put) = write {
                        add_grant(put);
                    }
                }
            }
            Request::WriteKey(WriteKey { write, .. }) | Request::Transact(Transact { write: Some(write), .. }) => {
                if let CacheWrite::Put(put) = &mut **write {
                    add_grant(put);
                }
            }
            Request::SetTtl(set) if keys.contains_key(&set.key) => detached.push(set.key.clone()),
            _ => {}
        }
        detached
    }

    /// The form of a single put under its key's grant that also works if somebody has deleted the key.
    fn as_ephemeral(&self, put: &Put) -> Option<PutEphemeral> {
        let ends_with = self.0.lock().get(&put.key)?.clone();
        let is_update = put.ttl_ms == 0 && put.fill == 0 && put.if_token.as_ref() == Some(&ends_with);
        let Put { key, value, only_if, content_type, .. } = put.clone();
        is_update.then_some(PutEphemeral { key, value, ends_with, only_if, content_type })
    }
}

impl Client {
    /// Sends a request of a client that holds ephemeral keys.
    pub(super) async fn send_as_holder(&self, mut request: Request) -> Result<Response, Error> {
        let keys = &self.shared.ephemeral_keys;
        let detached = keys.add_grants(&mut request);
        let single_put = match &request {
            Request::Put(put) => Some(put),
            Request::WriteKey(WriteKey { write, if_delivery: None, .. }) => match &**write {
                CacheWrite::Put(put) => Some(put),
                _ => None,
            },
            _ => None,
        };
        if let Some(ephemeral) = single_put.and_then(|put| keys.as_ephemeral(put)) {
            let written = answer::<PutEphemeral>(self.send_as_given(&ephemeral.into()).await?)?;
            return Ok(match request {
                Request::Put(_) => Response::Put(written),
                _ => Response::WriteKey(KeyWritten { version: written.version, sum: None }),
            });
        }
        let result = self.send_as_given(&request).await;
        let may_be_done = result.as_ref().map_or_else(|error| error.code.outcome() == Outcome::Unknown, |_| true);
        if may_be_done {
            keys.0.lock().retain(|key, _| !detached.contains(key));
        }
        result
    }

    /// Waits until a key is missing or no longer ephemeral, and says which. Never ends if the key cannot be read.
    pub(super) async fn until_not_ephemeral(&self, key: &str) -> String {
        let mut backoff = super::backoff::Backoff::default();
        loop {
            let version = match self.ttl(key).await {
                Ok(got) if got.version.is_none() => return format!("key '{key}' was deleted"),
                Ok(got) if !got.ephemeral => return format!("key '{key}' was overwritten, and is no longer ephemeral"),
                Ok(got) => got.version,
                Err(_) => None,
            };
            if version.is_none() || self.changed(key, version).await.is_err() {
                tokio::time::sleep(backoff.next()).await;
            }
        }
    }
}

//! The ephemeral keys that a client holds.
//!
//! A node cannot tell the holder's plain put from anybody else's, and would make the key permanent. So while the guard
//! of [`Client::put_ephemeral`] lives, the client adds the grant to its own puts of that key.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Client;
use super::mutex::Mutex;
use crate::cache::{KeyWrite, Put, PutEphemeral};
use crate::command::Request;
use crate::lock::IfToken;
use crate::queue::CacheWrite;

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

    /// Adds the grants to the puts of held keys. A key to which the holder gives a time to live, or which it makes
    /// permanent, is no longer held.
    ///
    /// A single put becomes a [`PutEphemeral`], which also works if somebody has deleted the key.
    pub(super) fn add_grants(&self, request: &mut Request) {
        let mut keys = self.0.lock();
        if keys.is_empty() {
            return;
        }
        let mut add_grant = |put: &mut Put| {
            if put.ttl_ms > 0 {
                keys.remove(&put.key);
            }
            let Some(grant) = keys.get(&put.key) else { return false };
            put.if_token.get_or_insert_with(|| grant.clone()) == grant
        };
        match request {
            Request::Put(put) => {
                if add_grant(put) && put.fill == 0 {
                    let Put { key, value, only_if, content_type, if_token, .. } = std::mem::take(put);
                    let ends_with = if_token.unwrap_or_default();
                    *request = PutEphemeral { key, value, ends_with, only_if, content_type }.into();
                }
            }
            Request::MultiPut(multi) => multi.puts.iter_mut().for_each(|put| _ = add_grant(put)),
            Request::WriteKeys(batch) => {
                for write in &mut batch.writes {
                    if let KeyWrite::Put(put) = write {
                        add_grant(put);
                    }
                }
            }
            Request::WriteKey(crate::cache::WriteKey { write, .. })
            | Request::Transact(crate::queue::Transact { write: Some(write), .. }) => {
                if let CacheWrite::Put(put) = &mut **write {
                    add_grant(put);
                }
            }
            Request::SetTtl(set) => _ = keys.remove(&set.key),
            _ => {}
        }
    }
}

impl Client {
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

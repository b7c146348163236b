//! One connection to Redis: requests, and the subscription to changes by others.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::aio::SendError;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, Client, ProtocolVersion, PushInfo, RedisError};
use redis::{ConnectionAddr, TlsCertificates, Value};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use trine_cache::{Lifetime, ScannedKey, may_be_lock_token};
use trine_primitives::ids::GroupId;
use trine_protocol::cache::Version;
use trine_protocol::codec;
use trine_replica::redis::RedisSettings;
use xxhash_rust::xxh3::xxh3_64;

use super::errors::lost_or_refused;
use super::pushes::{Outlet, Push};
use super::{Fence, LINE_PREFIX, MemoryError, Scan, Stored, VALUE_PREFIX, scripts, settings};

/// The time limit for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for an answer, after which the connection counts as lost. It is longer than an fsync takes on a slow
/// disk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The key that holds the id of the cluster.
const CLUSTER_KEY: &str = "trine:cluster";
/// A key that never exists. Its deletion shows whether Redis takes writes.
const PULSE_KEY: &str = "trine:pulse";

/// The address of Redis, and the cluster that uses it.
#[derive(Debug, Clone)]
pub struct Server {
    client: Client,
    cluster: u64,
}

/// An open connection.
pub struct Connection {
    inner: MultiplexedConnection,
    cluster: u64,
    pushes: Arc<Outlet>,
}

/// The metadata stored beside a value.
#[derive(Serialize, Deserialize)]
struct ValueMetadata {
    version: Version,
    checksum: u64,
    content_type: String,
    /// From feature level 5.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_ephemeral: bool,
}

/// The value of a key, its encoded line, the milliseconds until it expires, which are negative if it does not, and
/// whether another client has changed that expiry.
type ValueAndLine = (Option<Vec<u8>>, Option<Vec<u8>>, i64, bool);

impl Server {
    /// Parses a URL such as `redis://user:password@host:6379/0`, or `rediss://` for TLS, without connecting. With TLS,
    /// the server's certificate must be signed by a CA in `ca_pem`, which holds certificates in PEM format, or by a CA
    /// that this machine trusts if `ca_pem` is None.
    ///
    /// # Errors
    /// If the URL is invalid, if the CA certificates cannot be read, or if they are given for a connection
    /// without TLS.
    pub fn new(url: &str, cluster: u64, ca_pem: Option<Vec<u8>>) -> Result<Self, String> {
        // Selects one of rustls' two cryptography libraries. A process can do that only once, so an earlier choice
        // stays.
        let _ = trine_protocol::tls::crypto_provider().install_default();
        let what = |error: RedisError| format!("not a Redis URL (redis://HOST:PORT/DB, or rediss:// for TLS): {error}");
        let client = Client::open(url).map_err(what)?;
        let info = client.get_connection_info().clone();
        let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
        let encrypted = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
        // Each call is one small packet, which must not wait for the acknowledgement of the one before.
        let info = info.set_redis_settings(settings).set_tcp_settings(TcpSettings::default().set_nodelay(true));
        let client = match ca_pem {
            None => Client::open(info).map_err(what)?,
            Some(_) if !encrypted => {
                return Err("a CA certificate needs a rediss:// URL: redis:// does not use TLS".to_owned());
            }
            Some(pem) => {
                let certificates = TlsCertificates { client_tls: None, root_cert: Some(pem) };
                let what = |error: RedisError| format!("the CA certificates cannot be read: {error}");
                Client::build_with_tls(info, certificates).map_err(what)?
            }
        };
        Ok(Self { client, cluster })
    }

    /// Begins to list the keys with a prefix, on a connection of its own.
    ///
    /// # Errors
    /// `Lost` if Redis cannot be reached in time; `Refused` if it does not accept this user.
    pub async fn scan(&self, prefix: &str) -> Result<Scan, MemoryError> {
        Ok(Scan::new(self.dial(AsyncConnectionConfig::new()).await?, prefix, 0))
    }

    /// Boxed, so that the library's code for a connection is compiled in this crate and not in the caller's.
    fn dial(
        &self,
        config: AsyncConnectionConfig,
    ) -> Pin<Box<dyn Future<Output = Result<MultiplexedConnection, MemoryError>> + Send + '_>> {
        Box::pin(async move {
            let config =
                config.set_connection_timeout(Some(CONNECT_TIMEOUT)).set_response_timeout(Some(ANSWER_TIMEOUT));
            let connecting = self.client.get_multiplexed_async_connection_with_config(&config);
            let connected = tokio::time::timeout(CONNECT_TIMEOUT * 2, connecting).await;
            connected
                .map_err(|_| MemoryError::Lost("it does not answer".into()))?
                // The library keeps the machine's CAs, and the next attempt may need a new one.
                .inspect_err(|_| redis::invalidate_cert_bundle())
                .map_err(|error| lost_or_refused(&error, ""))
        })
    }

    /// Connects, and subscribes to changes by other clients. If `pushes` is full, the connection closes.
    ///
    /// # Errors
    /// `Lost` if Redis cannot be reached in time; `Refused` if the server has no `CLIENT TRACKING BCAST`.
    pub async fn connect(&self, pushes: mpsc::Sender<Push>) -> Result<Connection, MemoryError> {
        let pushes = Arc::new(Outlet::new(pushes));
        let outlet = Arc::clone(&pushes);
        // The library ignores an error of the sender.
        let sender = move |info: PushInfo| {
            outlet.send(info);
            Ok::<(), SendError>(())
        };
        let mut inner = self.dial(AsyncConnectionConfig::new().set_push_sender(sender)).await?;
        settings::check_mode(&mut inner).await?;
        let mut tracking = redis::cmd("CLIENT");
        tracking.arg("TRACKING").arg("ON").arg("BCAST").arg("PREFIX").arg(VALUE_PREFIX).arg("NOLOOP");
        let _: Value = tracking.query_async(&mut inner).await.map_err(|error| lost_or_refused(&error, ""))?;
        Ok(Connection { inner, cluster: self.cluster, pushes })
    }
}

impl Connection {
    /// The connection, unless a report of a change was lost.
    fn open(&self) -> Result<MultiplexedConnection, MemoryError> {
        if !self.pushes.is_open() {
            return Err(MemoryError::Lost("it reports more changes than this node can take in".into()));
        }
        Ok(self.inner.clone())
    }

    /// Reads the settings of Redis that can lose values.
    pub async fn settings(&self) -> RedisSettings {
        settings::read(&mut self.inner.clone()).await
    }

    /// Lists the keys of all groups with a prefix, from this cursor on. The first page has the cursor 0.
    pub fn scan(&self, prefix: &str, cursor: u64) -> Scan {
        Scan::new(self.inner.clone(), prefix, cursor)
    }

    /// Whether each of the keys exists, if the group's fence is still `fence`. It reads no value.
    ///
    /// # Errors
    /// `Fenced`, `Lost`, `Refused`.
    pub async fn exist(&self, group: GroupId, fence: Fence, keys: &[String]) -> Result<Vec<bool>, MemoryError> {
        let mut call = scripts::EXIST.key(fence_key(group));
        for key in keys {
            call.key(value_key(key));
        }
        call.arg(fence.to_string());
        call.invoke_async(&mut self.open()?).await.map_err(|error| lost_or_refused(&error, ""))
    }

    /// Those of the keys that have a value, in the same order, if the group's fence is still `fence`. Values of up to
    /// `lock_bytes_max` are read to see whether they may be locks.
    ///
    /// # Errors
    /// `Fenced`, `Lost`, `Refused`.
    pub async fn measure(
        &self,
        group: GroupId,
        fence: Fence,
        keys: &[String],
        lock_bytes_max: usize,
    ) -> Result<Vec<ScannedKey>, MemoryError> {
        let mut call = scripts::MEASURE.key(fence_key(group));
        for key in keys {
            call.key(value_key(key));
        }
        call.arg(fence.to_string()).arg(lock_bytes_max);
        let found: Vec<(i64, Vec<u8>)> =
            call.invoke_async(&mut self.open()?).await.map_err(|error| lost_or_refused(&error, ""))?;
        let existing = keys.iter().zip(found).filter_map(|(key, (length, short_value))| {
            let value_bytes = usize::try_from(length).ok()?;
            Some(ScannedKey { key: key.clone(), value_bytes, may_be_lock: may_be_lock_token(&short_value) })
        });
        Ok(existing.collect())
    }

    /// Raises a group's fence. From then on, connections with a lower fence can neither read nor write.
    ///
    /// # Errors
    /// `Fenced` if the fence is already higher, `OtherCluster`, `Lost`, `Refused`.
    pub async fn raise(&self, group: GroupId, fence: Fence) -> Result<(), MemoryError> {
        let mut call = scripts::RAISE.key(CLUSTER_KEY);
        call.key(fence_key(group)).arg(format!("{:016x}", self.cluster)).arg(fence.term).arg(fence.connection);
        call.invoke_async(&mut self.open()?).await.map_err(|error| lost_or_refused(&error, ""))
    }

    /// Checks that Redis still takes writes, and that the group's fence is still `fence`. It changes nothing.
    ///
    /// # Errors
    /// `Fenced`, `Lost`, `Refused`.
    pub async fn pulse(&self, group: GroupId, fence: Fence) -> Result<(), MemoryError> {
        let mut call = scripts::PULSE.key(fence_key(group));
        call.key(PULSE_KEY).arg(fence.to_string());
        call.invoke_async(&mut self.open()?).await.map_err(|error| match lost_or_refused(&error, "") {
            // Redis does not say which key a user may not use.
            MemoryError::Refused(why) => MemoryError::Refused(format!(
                "{why}; the user of --main-memory has to be allowed to delete the key '{PULSE_KEY}'"
            )),
            other => other,
        })
    }

    /// Reads a key if the group's fence is still `fence`. A value from another client gets this version, and keeps it
    /// unless Redis is full.
    ///
    /// # Errors
    /// `Fenced`, `NoString`, `Lost`, `Refused`.
    pub async fn read(&self, group: GroupId, fence: Fence, key: &str, version: Version) -> Result<Stored, MemoryError> {
        let (value, encoded, left_ms, is_retimed) = self.read_both(group, fence, key).await?;
        // Redis keeps a key through the millisecond of its expiry.
        let lifetime = u64::try_from(left_ms).map_or(Lifetime::Unlimited, |left_ms| Lifetime::Left(left_ms + 1));
        let Some(value) = value else {
            return Ok(Stored { value: None, version, has_version: false, content_type: String::new(), lifetime });
        };
        let content_type = match line_of(&value, encoded.as_deref()) {
            Some(ValueMetadata { version, content_type, is_ephemeral, .. }) if is_ephemeral || !is_retimed => {
                let lifetime = if is_ephemeral { Lifetime::Ephemeral } else { lifetime };
                return Ok(Stored { value: Some(value.into()), version, has_version: true, content_type, lifetime });
            }
            Some(line) => line.content_type,
            None => String::new(),
        };
        let has_version =
            self.label(group, fence, key, encoded, ValueMetadata::new(version, &value, &content_type)).await?;
        Ok(Stored { value: Some(value.into()), version, has_version, content_type, lifetime })
    }

    /// Replaces the line `old` with one that expires with the value. Returns whether Redis has stored it.
    async fn label(
        &self,
        group: GroupId,
        fence: Fence,
        key: &str,
        old: Option<Vec<u8>>,
        new: ValueMetadata,
    ) -> Result<bool, MemoryError> {
        let mut call = scripts::LABEL.key(fence_key(group));
        call.key(line_key(key)).key(value_key(key)).arg(fence.to_string()).arg(old.unwrap_or_default());
        call.arg(new.encode());
        match call.invoke_async(&mut self.open()?).await.map_err(|error| lost_or_refused(&error, key)) {
            Err(MemoryError::Full(_)) => Ok(false),
            labelled => labelled,
        }
    }

    async fn read_both(&self, group: GroupId, fence: Fence, key: &str) -> Result<ValueAndLine, MemoryError> {
        let mut call = scripts::READ.key(fence_key(group));
        call.key(value_key(key)).key(line_key(key)).arg(fence.to_string());
        call.invoke_async(&mut self.open()?).await.map_err(|error| lost_or_refused(&error, key))
    }

    /// Deletes a key if the group's fence is still `fence` and the key still has the value and the expiry of that
    /// version.
    ///
    /// # Errors
    /// `Fenced`, `Lost`, `Refused`.
    pub async fn expire(&self, group: GroupId, fence: Fence, key: &str, version: Version) -> Result<(), MemoryError> {
        let (value, encoded, _, is_retimed) = match self.read_both(group, fence, key).await {
            // Another client has stored a value of another type there.
            Err(MemoryError::NoString(_)) => return Ok(()),
            read => read?,
        };
        let Some(value) = value else { return Ok(()) };
        let Some(line) = line_of(&value, encoded.as_deref()).filter(|line| line.version == version) else {
            return Ok(());
        };
        if is_retimed {
            // The line has the content type, and is about to expire.
            let version = Version { count: version.count + 1, ..version };
            return self.label(group, fence, key, encoded, ValueMetadata { version, ..line }).await.map(drop);
        }
        let mut call = scripts::DELETE_IF.key(fence_key(group));
        call.key(value_key(key)).key(line_key(key)).arg(fence.to_string()).arg(value);
        call.invoke_async(&mut self.open()?).await.map_err(|error| lost_or_refused(&error, key))
    }

    /// Removes the lines of values that another client has deleted, among a few keys from this cursor on. Returns the
    /// next cursor, which is 0 at the end.
    ///
    /// # Errors
    /// `Lost`, `Refused`.
    pub async fn tidy(&self, cursor: u64) -> Result<u64, MemoryError> {
        let mut call = scripts::TIDY.arg(cursor);
        call.arg(LINE_PREFIX).arg(VALUE_PREFIX);
        call.invoke_async(&mut self.open()?).await.map_err(|error| lost_or_refused(&error, ""))
    }

    /// Writes or deletes a key if the group's fence is still `fence`. Returns when Redis has made the write as durable
    /// as its configuration says.
    ///
    /// # Errors
    /// `Fenced`, `Full`, `Refused`, or `Lost`, in which case the write may have taken effect.
    pub async fn write(
        &self,
        group: GroupId,
        fence: Fence,
        key: &str,
        value: Option<(&Bytes, &str)>,
        version: Version,
        lifetime: Lifetime,
    ) -> Result<(), MemoryError> {
        let script = if value.is_some() { &scripts::WRITE } else { &scripts::DELETE };
        let mut call = script.key(fence_key(group));
        call.key(value_key(key)).key(line_key(key)).arg(fence.to_string());
        if let Some((value, content_type)) = value {
            let is_ephemeral = lifetime == Lifetime::Ephemeral;
            call.arg(&value[..])
                .arg(ValueMetadata { is_ephemeral, ..ValueMetadata::new(version, value, content_type) }.encode());
            if let Lifetime::Left(left_ms) = lifetime {
                call.arg(left_ms);
            }
        }
        call.invoke_async(&mut self.open()?).await.map_err(|error| lost_or_refused(&error, key))
    }
}

impl ValueMetadata {
    fn new(version: Version, value: &[u8], content_type: &str) -> Self {
        Self { version, checksum: xxh3_64(value), content_type: content_type.to_owned(), is_ephemeral: false }
    }

    fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec(self).expect("a line has a form")
    }
}

/// The line of a value; None if the stored one belongs to another value.
fn line_of(value: &[u8], encoded: Option<&[u8]>) -> Option<ValueMetadata> {
    let line = codec::decode_stored::<ValueMetadata>(encoded?).ok()?;
    (line.checksum == xxh3_64(value)).then_some(line)
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

impl std::fmt::Display for Fence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.term, self.connection)
    }
}

fn fence_key(group: GroupId) -> String {
    format!("trine:fence:{}", group.0)
}

fn value_key(key: &str) -> String {
    format!("{VALUE_PREFIX}{key}")
}

fn line_key(key: &str) -> String {
    format!("{LINE_PREFIX}{key}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_packets_are_sent_at_once() {
        let server = Server::new("redis://localhost/0", 1, None).expect("a URL");
        assert!(server.client.get_connection_info().tcp_settings().nodelay());
    }
}

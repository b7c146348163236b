//! etcd, with its lock service and its keys.
//!
//! - Each client gets a lease when it connects, like a session of etcd's own client, so a cycle is only `Lock` and
//!   `Unlock`. The lease is longer than any run and needs no keep-alive. It expires by itself.
//! - `Lock` waits in line, so clients do not retry.
//! - A client is one HTTP/2 connection to one node. Followers forward to the leader, as they do for all clients.

use bytes::Bytes;
use etcd_client::{Client, ConnectOptions, LockOptions};

use crate::failure::Failure;

use super::super::systems::{Locks, Store, System};
use super::common::{CONNECT_TIME_MAX, address_of, connected, failed};

/// Lease of a client in seconds: twice the longest run.
pub(crate) const LEASE_SECONDS: i64 = 600;

/// An etcd cluster.
#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    addresses: Vec<String>,
}

impl Etcd {
    pub(crate) fn new(addresses: &[String]) -> Self {
        Self { addresses: addresses.to_vec() }
    }
}

/// A client with its lease.
#[derive(Clone)]
pub(crate) struct Session {
    client: Client,
    lease: i64,
}

impl Session {
    /// Gets a lease for the locks of this client.
    pub(crate) async fn new(mut client: Client, lease_seconds: i64) -> Result<Self, Failure> {
        let lease = client.lease_grant(lease_seconds, None).await.map_err(failed("Lease"))?.id();
        Ok(Self { client, lease })
    }

    /// Renews the lease once. Fails if it has expired.
    pub(crate) async fn renew(&self) -> Result<(), Failure> {
        self.client.lease_client().keep_alive(self.lease).await.map(drop).map_err(failed("KeepAlive"))
    }
}

impl System for Etcd {
    type Connection = Session;

    fn addresses(&self) -> &[String] {
        &self.addresses
    }

    async fn connect(&self, number: usize) -> Result<Session, Failure> {
        let address = address_of(&self.addresses, number)?;
        connected(address, async {
            let options = ConnectOptions::new().with_connect_timeout(CONNECT_TIME_MAX);
            let client = Client::connect([address], Some(options)).await.map_err(failed("Connect"))?;
            // The client only connects when it is first used, so an absent node is noticed here.
            Session::new(client, LEASE_SECONDS).await
        })
        .await
    }
}

impl Locks for Etcd {
    /// The key that etcd created for the position in the wait queue.
    type Grant = Vec<u8>;

    async fn acquire(&self, session: &Session, lock: &str, _client: &str) -> Result<Option<Vec<u8>>, Failure> {
        let options = LockOptions::new().with_lease(session.lease);
        let granted = session.client.lock_client().lock(lock, Some(options)).await.map_err(failed("Lock"))?;
        Ok(Some(granted.key().to_vec()))
    }

    async fn release(&self, session: &Session, _lock: &str, _client: &str, key: Vec<u8>) -> Result<(), Failure> {
        session.client.lock_client().unlock(key).await.map_err(failed("Unlock"))?;
        Ok(())
    }
}

impl Store for Etcd {
    async fn write(&self, session: &Session, key: &str, value: Bytes) -> Result<(), Failure> {
        session.client.kv_client().put(key, value, None).await.map_err(failed("Put"))?;
        Ok(())
    }

    async fn read(&self, session: &Session, key: &str) -> Result<bool, Failure> {
        let got = session.client.kv_client().get(key, None).await.map_err(failed("Get"))?;
        Ok(!got.kvs().is_empty())
    }

    async fn warm(&self, _session: &Session, _key: &str) -> Result<(), Failure> {
        Ok(())
    }

    async fn remove(&self, session: &Session, key: &str) -> Result<(), Failure> {
        session.client.kv_client().delete(key, None).await.map_err(failed("Delete"))?;
        Ok(())
    }
}

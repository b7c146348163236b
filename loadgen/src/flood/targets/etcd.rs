//! etcd, flooded with puts.
//!
//! - One key is enough, because etcd keeps every revision. A purge is a compaction.
//! - A lock of etcd lasts as long as its lease, so the bystanders keep leases alive, as long and as often as on Trine.

use std::time::Duration;

use bytes::Bytes;
use etcd_client::{Client, CompactionOptions};
use trine_protocol::client::lock::LEASE_DEFAULT;
use trine_protocol::error::Outcome;

use crate::clock;
use crate::compare::peers::common::{failed, with_deadline};
use crate::compare::peers::etcd::{Etcd, Session};
use crate::compare::systems::{Store as _, System as _};
use crate::failure::Failure;
use crate::nodes::etcd::EtcdServer;
use crate::nodes::{Layout, Server as _};
use crate::rest::http::Address;

use super::super::bystanders::{Bystanders, Kind, LOCKS_PER_NODE, Lease, aside, check_all};
use super::{Sender, Setback, Target, addresses, open, share};

const KEY: &str = "loadgen-flood";

/// A cluster of etcd.
pub(in super::super) struct EtcdTarget {
    etcd: Etcd,
    http: Vec<Address>,
    /// A client of each node, for what is not measured.
    observers: Vec<Client>,
    body: Bytes,
}

impl Sender for (Etcd, Session, Bytes) {
    async fn send(&self) -> Result<(), Setback> {
        let (etcd, session, body) = self;
        Ok(with_deadline(etcd.write(session, KEY, body.clone())).await?)
    }
}

impl Lease for Session {
    const KIND: Kind = Kind::Lock;
    const LASTS: Duration = LEASE_DEFAULT;
    const RENEW_EVERY: Duration = LEASE_DEFAULT.checked_div(3).unwrap();

    async fn renew(&self) -> Result<(), Outcome> {
        with_deadline(Session::renew(self)).await.map_err(|_| Outcome::Unknown)
    }

    /// A last renewal shows that the lease is still there. It then expires by itself.
    async fn end(&self) -> Result<(), Outcome> {
        Lease::renew(self).await
    }
}

async fn connect_to(endpoint: &str) -> Result<Client, Failure> {
    Client::connect([endpoint], None).await.map_err(failed("Connect"))
}

async fn grant_leases(endpoint: String) -> Result<Vec<Session>, Failure> {
    let client = connect_to(&endpoint).await?;
    let mut leases = Vec::new();
    for _ in 0..LOCKS_PER_NODE {
        leases.push(with_deadline(Session::new(client.clone(), LEASE_DEFAULT.as_secs().cast_signed())).await?);
    }
    Ok(leases)
}

impl EtcdTarget {
    pub(in super::super) async fn connect(layout: &Layout, body: Bytes) -> Result<Self, Failure> {
        let endpoints = layout.endpoints();
        let observers = open(endpoints.len(), async |node| connect_to(&endpoints[node]).await).await?;
        Ok(Self { etcd: Etcd::new(&endpoints), http: addresses(|node| layout.http(node))?, observers, body })
    }
}

impl Target for EtcdTarget {
    type Sender = (Etcd, Session, Bytes);

    async fn senders(&self, concurrency: usize) -> Result<Vec<Self::Sender>, Failure> {
        let sessions = share(concurrency, async |number| self.etcd.connect(number).await).await?;
        Ok(sessions.into_iter().map(|session| (self.etcd.clone(), session, self.body.clone())).collect())
    }

    async fn purge(&self) -> Result<(), Failure> {
        let mut keys = self.observers[0].kv_client();
        // A revision cannot be compacted twice, so this makes a new one.
        let put = keys.put(KEY, "", None).await.map_err(failed("Put"))?;
        let revision = put.header().map_or(0, |header| header.revision());
        let until_freed = CompactionOptions::new().with_physical();
        keys.compact(revision, Some(until_freed)).await.map(drop).map_err(failed("Compact"))
    }

    async fn bystanders(&self, _senders: &[Self::Sender]) -> Result<Bystanders, Failure> {
        let mut bystanders = Bystanders::default();
        for endpoint in self.etcd.addresses() {
            let asked = clock::now();
            bystanders.hold(aside(grant_leases(endpoint.clone())).await?, asked);
        }
        bystanders.check_readiness(&self.http, EtcdServer::READY_PATH);
        Ok(bystanders)
    }

    async fn check_settled(&self) -> Result<(), Failure> {
        check_all(&self.http, EtcdServer::READY_PATH).await
    }

    async fn terms(&self) -> Result<Option<u64>, Failure> {
        let mut newest_term = 0;
        for observer in &self.observers {
            let status = observer.maintenance_client().status().await.map_err(failed("Status"))?;
            newest_term = status.raft_term().max(newest_term);
        }
        Ok(Some(newest_term))
    }
}

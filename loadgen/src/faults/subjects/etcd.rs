//! etcd, with a lock client and a client that reads and writes keys.
//!
//! - It has one leader, which is moved to node 1. Otherwise a median would mix faults of leaders and of followers.
//! - The crate `etcd-client` spreads calls over all endpoints and does not retry them. It has no default deadline, so
//!   each call gets that of Trine's client.
//! - The crate leaves renewals to its user. A holder here has Trine's default lease, and renews after a third of it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_client::Client;
use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout, timeout_at};
use trine_protocol::client::lock::LEASE_DEFAULT;

use crate::clock;
use crate::cluster::NODES;
use crate::compare::peers::common::{failed, with_deadline};
use crate::compare::peers::etcd::{Etcd, LEASE_SECONDS, Session};
use crate::compare::systems::{Locks as _, Store as _};
use crate::failure::Failure;
use crate::nodes::Layout;
use crate::nodes::etcd::EtcdServer;

use super::super::probe::{INTERVAL, Operation, Probes};
use super::{Load, Subject, VALUE};

/// Longest wait for a renewal: short enough for several attempts, which may reach different nodes, within one lease.
const RENEWAL_MAX: Duration = Duration::from_secs(1);

type Caller = (Etcd, Session);

impl Subject for EtcdServer {
    type Backlog = Caller;

    async fn load(&self, layout: &Layout) -> Result<Load<Caller>, Failure> {
        let endpoints = layout.endpoints();
        move_leader_to_first(&endpoints).await.map_err(failed("MoveLeader"))?;
        let connect = async |lease_seconds| {
            let client = Client::connect(&endpoints, None).await.map_err(failed("Connect"))?;
            Ok::<_, Failure>((Etcd::new(&endpoints), Session::new(client, lease_seconds).await?))
        };
        let (locks, keys, backlog) =
            tokio::try_join!(connect(LEASE_SECONDS), connect(LEASE_SECONDS), connect(LEASE_SECONDS))?;
        let (mut probes, mut holders) = (Probes::default(), Vec::new());
        // As many names as on Trine, which has a group for each node.
        for number in 1..=NODES {
            let name = |name: &str| format!("{name}{number}");
            probes.add(Operation::Lock, &locks, &name("brief"), lock);
            let asked = clock::now();
            let (etcd, session) = connect(LEASE_DEFAULT.as_secs().try_into().expect("a few seconds")).await?;
            etcd.acquire(&session, &name("held"), "").await?;
            holders.push(hold(session, asked).boxed_local());

            write(&keys, &name("constant")).await?;
            probes.add(Operation::Read, &keys, &name("constant"), read);
            probes.add(Operation::WriteThrough, &keys, &name("through"), write);
        }
        Ok(Load { probes, holders, backlog })
    }

    /// One key is enough, because etcd keeps every revision.
    async fn add_to((etcd, session): &Caller, body: Bytes) -> Result<(), Failure> {
        with_deadline(etcd.write(session, "backlog", body)).await
    }
}

async fn move_leader_to_first(endpoints: &[String]) -> Result<(), etcd_client::Error> {
    let mut first = None;
    for endpoint in endpoints {
        let mut client = Client::connect([endpoint], None).await?;
        let status = client.status().await?;
        let member = status.header().map_or(0, |header| header.member_id());
        let first = *first.get_or_insert(member);
        if status.leader() == member {
            return client.move_leader(first).await.map(drop);
        }
    }
    Err(std::io::Error::other("there is no leader").into())
}

/// Renews a lease until it may have expired, which is also when a holder of Trine gives its lock up.
async fn hold(session: Session, mut renewed: Instant) {
    loop {
        let renewal = async {
            sleep((LEASE_DEFAULT / 3).saturating_sub(renewed.elapsed())).await;
            loop {
                let asked = clock::now();
                if let Ok(Ok(())) = timeout(RENEWAL_MAX, session.renew()).await {
                    return asked;
                }
                sleep(INTERVAL).await;
            }
        };
        let Ok(asked) = timeout_at((renewed + LEASE_DEFAULT).into(), renewal).await else { return };
        renewed = asked;
    }
}

async fn lock((etcd, session): &Caller, lock: &str) -> Result<(), Failure> {
    let grant = with_deadline(etcd.acquire(session, lock, "")).await?.expect("etcd waits for a lock");
    with_deadline(etcd.release(session, lock, "", grant)).await
}

async fn read((etcd, session): &Caller, key: &str) -> Result<(), Failure> {
    with_deadline(etcd.read(session, key)).await.map(drop)
}

async fn write((etcd, session): &Caller, key: &str) -> Result<(), Failure> {
    with_deadline(etcd.write(session, key, VALUE)).await
}

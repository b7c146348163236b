//! NATS JetStream, with a queue client that uses three replicated streams.
//!
//! - A receive is one pull for one message, which waits as long as a receive on Trine.
//! - NATS chooses the leaders of streams and consumers, and the client chooses its node, so runs differ widely.

use bytes::Bytes;
use tokio::process::Command;

use crate::cluster::{NODES, failure};
use crate::compare::peers::common::failed;
use crate::compare::peers::nats::{Connection, Nats, Pull};
use crate::compare::systems::Queues as _;
use crate::failure::Failure;
use crate::nodes::{Layout, Server};

use super::super::probe::{INTERVAL, Operation, Probes};
use super::{Load, Subject, VALUE};

/// Nodes of the `nats-server` on the PATH.
pub(in super::super) struct NatsSubject {
    /// Whether each message is synced, as on Trine. That is not the default.
    pub(in super::super) syncs_always: bool,
}

type Caller = (Nats, Connection);

impl Server for NatsSubject {
    const READY_PATH: &'static str = "/healthz";

    fn command(&self, layout: &Layout, node: u16) -> Result<Command, Failure> {
        // This setting has no flag.
        let settings = if self.syncs_always { "jetstream { sync_interval: always }\n" } else { "jetstream {}\n" };
        let file = layout.data(node).with_extension("conf");
        std::fs::write(&file, format!("listen: {}\nhttp: {}\n{settings}", layout.client(node), layout.http(node)))
            .map_err(|error| failure(format!("{}: {error}", file.display())))?;
        let others = (1..=NODES).filter(|other| *other != node);
        let routes: Vec<_> = others.map(|other| format!("nats://{}", layout.peer(other))).collect();
        let mut command = Command::new("nats-server");
        command.arg("--config").arg(file).arg("--store_dir").arg(layout.data(node));
        command.args(["--name", &format!("node{node}"), "--cluster_name", &layout.id, "--routes", &routes.join(",")]);
        command.args(["--cluster", &format!("nats://{}", layout.peer_listener(node))]);
        command.args(["--cluster_advertise", &layout.peer(node)]);
        Ok(command)
    }
}

impl Subject for NatsSubject {
    type Backlog = Caller;

    async fn load(&self, layout: &Layout) -> Result<Load<Caller>, Failure> {
        let endpoints = layout.endpoints();
        let connect = async || async_nats::connect(&endpoints).await.map_err(failed("Connect"));
        let create = async |client, queue: &str| {
            let (nats, connection) = (Nats::new(&endpoints, Pull::Batch), Connection::new(client));
            nats.create(&connection, queue).await?;
            Ok::<_, Failure>((nats, connection))
        };
        let client = connect().await?;
        let mut probes = Probes::default();
        for number in 1..=NODES {
            let queue = format!("jobs{number}-{}", layout.id);
            let caller = create(client.clone(), &queue).await?;
            probes.add(Operation::Send, &caller, &queue, send);
            probes.add(Operation::Receive, &caller, &queue, receive);
        }
        Ok(Load { probes, holders: Vec::new(), backlog: create(connect().await?, "backlog").await? })
    }

    async fn add_to((nats, connection): &Caller, body: Bytes) -> Result<(), Failure> {
        nats.publish(connection, "backlog", body).await
    }
}

async fn send((nats, connection): &Caller, queue: &str) -> Result<(), Failure> {
    nats.publish(connection, queue, VALUE).await
}

async fn receive((nats, connection): &Caller, queue: &str) -> Result<(), Failure> {
    loop {
        let messages = nats.take(connection, queue, 1).await?;
        if !messages.is_empty() {
            return nats.acknowledge(connection, queue, messages).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

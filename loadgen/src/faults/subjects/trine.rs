//! Trine, with a queue, a lock and a cache client that each use names in every group.

use bytes::Bytes;
use futures_util::FutureExt as _;
use trine_protocol::cache::{Put, WriteKey};
use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::operations::answer;
use trine_protocol::queue::Dequeue;

use crate::compare::peers::trine::has_value;
use crate::failure::Failure;
use crate::nodes::Layout;
use crate::nodes::trine::{TrineServer, check_leaders, tags};

use super::super::probe::{Operation, Probes};
use super::{Load, Subject, VALUE};

/// Longest wait of one receive. A short one would free a consumer that is stuck at a bad node, and so hide the fault.
const RECEIVE_WAIT_MS: u32 = 5_000;

impl Subject for TrineServer<'_> {
    const SYNCING_THREADS: &'static [&'static str] = &["trine-node", "trine-log", "trine-state"];
    type Backlog = Client;

    async fn load(&self, layout: &Layout) -> Result<Load<Client>, Failure> {
        let connect = || Client::connect(ClientConfig::new(layout.endpoints()));
        let backlog = connect().await?;
        check_leaders(&backlog).await?;
        let (queues, locks, cache) = tokio::try_join!(connect(), connect(), connect())?;
        let (mut probes, mut holders) = (Probes::default(), Vec::new());
        for tag in tags(backlog.ring()) {
            let name = |name: &str| format!("{{{tag}}}{name}");
            probes.add(Operation::Send, &queues, &name("jobs"), send);
            probes.add(Operation::Receive, &queues, &name("jobs"), receive);

            probes.add(Operation::Lock, &locks, &name("brief"), lock);
            let guard = locks.lock(name("held")).acquire().await?;
            holders.push(async move { guard.lost().await }.map(drop).boxed_local());

            write_through(&cache, &name("constant")).await?;
            write_through(&cache, &name("back")).await?;
            probes.add(Operation::Read, &cache, &name("constant"), read);
            probes.add(Operation::WriteThrough, &cache, &name("through"), write_through);
            probes.add(Operation::WriteBack, &cache, &name("back"), write_back);
            probes.add(Operation::ReadWriteBack, &cache, &name("back"), read);
        }
        Ok(Load { probes, holders, backlog })
    }

    async fn add_to(backlog: &Client, body: Bytes) -> Result<(), Failure> {
        backlog.enqueue("backlog", body).await?;
        Ok(())
    }
}

async fn send(client: &Client, queue: &str) -> Result<(), Failure> {
    client.enqueue(queue, VALUE).await?;
    Ok(())
}

/// An empty answer is no error, but it does not end the consumer's pause either.
async fn receive(client: &Client, queue: &str) -> Result<(), Failure> {
    loop {
        let dequeue = Dequeue { queue: queue.to_owned(), wait_ms: RECEIVE_WAIT_MS, ..Dequeue::default() };
        if let Some(delivery) = client.dequeue_with(dequeue).await?.deliveries.first() {
            client.ack(queue, delivery).await?;
            return Ok(());
        }
    }
}

async fn lock(client: &Client, lock: &str) -> Result<(), Failure> {
    client.lock(lock).acquire().await?.release().await?;
    Ok(())
}

async fn read(client: &Client, key: &str) -> Result<(), Failure> {
    has_value(&client.get(key).await?, key)
}

async fn write_back(client: &Client, key: &str) -> Result<(), Failure> {
    let put = Put { key: key.to_owned(), value: VALUE, ..Put::default() };
    client.write_key(WriteKey::put(put).write_back()).await?;
    Ok(())
}

async fn write_through(client: &Client, key: &str) -> Result<(), Failure> {
    answer::<Put>(client.call(Put { key: key.to_owned(), value: VALUE, through: true, ..Put::default() }).await?)?;
    Ok(())
}

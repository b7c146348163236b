//! Postgres as a queue, on one server with synchronous commits.
//!
//! - A queue is a table with an index on the time at which a row is visible. A consumer hides the first rows with
//!   `FOR UPDATE SKIP LOCKED`, and acknowledges by deleting them. So the messages of a dead consumer come back.
//! - Each statement is prepared once for a connection, takes a whole batch, and is a transaction of its own.
//!   Statements that the workers of a connection send together are pipelined.
//! - A consumer waits with `LISTEN`. Inserts notify only in the row that needs it, because transactions that notify
//!   commit one at a time.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::sync::{Notify, OnceCell};
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Statement};

use crate::failure::Failure;

use super::super::systems::{Queues, System};
use super::common::{connected, failed};

/// A Postgres server.
#[derive(Clone, Debug)]
pub(in super::super) struct Postgres {
    address: String,
    notifies: bool,
}

pub(in super::super) struct Connection {
    client: Client,
    /// Those of the run's one queue.
    statements: OnceCell<Statements>,
    listens: OnceCell<()>,
    notifications: Arc<Notify>,
}

struct Statements {
    publish: Statement,
    take: Statement,
    acknowledge: Statement,
}

impl Postgres {
    pub(in super::super) fn new(address: &str) -> Self {
        Self { address: address.to_owned(), notifies: false }
    }

    /// The same server, whose queues wake their waiting consumers at each insert.
    pub(in super::super) fn notifying(self, notifies: bool) -> Self {
        Self { notifies, ..self }
    }
}

impl Connection {
    async fn statements(&self, queue: &str) -> Result<&Statements, Failure> {
        let prepare = async |text: String| self.client.prepare(&text).await.map_err(failed("Prepare"));
        let all = async || {
            Ok(Statements {
                publish: prepare(format!(r#"INSERT INTO "{queue}" (body) SELECT unnest($1::bytea[])"#)).await?,
                take: prepare(format!(
                    r#"UPDATE "{queue}" SET visible = now() + interval '30 s' WHERE id = ANY(ARRAY(
                        SELECT id FROM "{queue}" WHERE visible <= now() ORDER BY visible LIMIT $1 FOR UPDATE SKIP LOCKED
                    )) RETURNING id, body"#
                ))
                .await?,
                acknowledge: prepare(format!(r#"DELETE FROM "{queue}" WHERE id = ANY($1)"#)).await?,
            })
        };
        self.statements.get_or_try_init(all).await
    }
}

impl System for Postgres {
    type Connection = Arc<Connection>;

    fn addresses(&self) -> &[String] {
        std::slice::from_ref(&self.address)
    }

    async fn connect(&self, _number: usize) -> Result<Arc<Connection>, Failure> {
        connected(&self.address, async {
            let socket = TcpStream::connect(&self.address).await.map_err(failed("Connect"))?;
            socket.set_nodelay(true).map_err(failed("Connect"))?;
            let mut config = Config::new();
            // A plan that is made for the empty table would scan all of it for the rest of the run.
            config.user("postgres").options("-c synchronous_commit=on -c enable_seqscan=off -c enable_bitmapscan=off");
            let (client, mut driver) = config.connect_raw(socket, NoTls).await.map_err(failed("Connect"))?;
            let notifications = Arc::new(Notify::new());
            let consumer = Arc::clone(&notifications);
            tokio::spawn(async move {
                while let Some(Ok(message)) = poll_fn(|context| driver.poll_message(context)).await {
                    if matches!(message, AsyncMessage::Notification(_)) {
                        consumer.notify_one();
                    }
                }
            });
            if client.query_one("SHOW fsync", &[]).await.map_err(failed("Config"))?.get::<_, &str>(0) != "on" {
                return Err(Failure { name: "Settings", unknown: false, text: "this row needs fsync = on".into() });
            }
            Ok(Arc::new(Connection { client, statements: OnceCell::new(), listens: OnceCell::new(), notifications }))
        })
        .await
    }
}

impl Queues for Postgres {
    type Delivery = i64;

    async fn create(&self, connection: &Arc<Connection>, queue: &str) -> Result<(), Failure> {
        let mut create = format!(
            r#"CREATE TABLE "{queue}" (id bigserial PRIMARY KEY, visible timestamptz DEFAULT now(), body bytea);
            CREATE INDEX ON "{queue}" (visible)"#
        );
        if self.notifies {
            create += &format!(r#"; CREATE RULE wake AS ON INSERT TO "{queue}" DO ALSO NOTIFY "{queue}""#);
        }
        connection.client.batch_execute(&create).await.map_err(failed("Create"))
    }

    async fn remove(&self, connection: &Arc<Connection>, queue: &str) -> Result<(), Failure> {
        connection.client.batch_execute(&format!(r#"DROP TABLE "{queue}""#)).await.map_err(failed("Drop"))
    }

    async fn publish(&self, connection: &Arc<Connection>, queue: &str, body: Bytes) -> Result<(), Failure> {
        self.publish_all(connection, queue, vec![body]).await
    }

    async fn publish_all(&self, connection: &Arc<Connection>, queue: &str, bodies: Vec<Bytes>) -> Result<(), Failure> {
        let bodies = Vec::from_iter(bodies.iter().map(|body| &body[..]));
        let publish = &connection.statements(queue).await?.publish;
        connection.client.execute(publish, &[&bodies]).await.map(drop).map_err(failed("Insert"))
    }

    async fn take(&self, connection: &Arc<Connection>, queue: &str, count: usize) -> Result<Vec<i64>, Failure> {
        let take = &connection.statements(queue).await?.take;
        let rows = connection.client.query(take, &[&(count as i64)]).await.map_err(failed("Update"))?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Needs [`Postgres::notifying`].
    async fn receive(&self, connection: &Arc<Connection>, queue: &str, count: usize) -> Result<Vec<i64>, Failure> {
        let listen = format!(r#"LISTEN "{queue}""#);
        let listening = connection.listens.get_or_try_init(|| connection.client.batch_execute(&listen));
        listening.await.map_err(failed("Listen"))?;
        loop {
            let ids = self.take(connection, queue, count).await?;
            if !ids.is_empty() {
                return Ok(ids);
            }
            connection.notifications.notified().await;
        }
    }

    async fn acknowledge(&self, connection: &Arc<Connection>, queue: &str, ids: Vec<i64>) -> Result<(), Failure> {
        if ids.is_empty() {
            return Ok(());
        }
        let acknowledge = &connection.statements(queue).await?.acknowledge;
        connection.client.execute(acknowledge, &[&ids]).await.map(drop).map_err(failed("Delete"))
    }
}

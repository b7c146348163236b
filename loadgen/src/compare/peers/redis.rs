//! Redis, as one process, without persistence or with its log flushed before each answer.
//!
//! - A client is one multiplexed connection. Commands that its workers send while others wait go out together: Redis is
//!   fastest with this pipelining. The connection has no Nagle's delay, unlike the client's default, and its buffer has
//!   room for all commands in flight.
//! - A lock is `SET key client NX PX`. A script releases it, by deleting the key if it still belongs to the client. The
//!   script is loaded once and called by its hash. There is no fencing token.
//! - A queue is a list. A client moves a message to a list of its own (`LMOVE`), so that the message is not lost with
//!   the client, and acknowledges it by removing it there. The application has to put back the messages of a dead
//!   client. A batch is one `LPUSH`, a pipeline of `LMOVE`, which has no count, and one `LTRIM`.

use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, Client, FromRedisValue, IntoConnectionInfo, RedisResult, Script, cmd, pipe};
use tokio::process::{Child, Command};

use crate::failure::Failure;

use super::super::systems::{Loads, Locks, Queues, Store, System};
use super::common::{CONNECT_TIME_MAX, connected, failed};

/// Lease of a lock, as long as Trine's.
const LEASE_MS: u32 = 10_000;
/// How long one request of a consumer waits for a message, as on Trine.
const WAIT_SECONDS: u32 = 5;
/// Most commands that wait in a connection to be written: more than are ever in flight on one, batches included.
const PIPELINE_SLOTS: usize = 1024;
/// Most connections of a row about queues. Each has a list of the messages that it has taken.
const CONNECTIONS_MAX: usize = 64;

/// Deletes a lock if it still belongs to the client.
static RELEASE: LazyLock<Script> = LazyLock::new(|| {
    Script::new("if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0")
});

/// Redis' persistence before it answers a write. Its settings are checked, because the table names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Persistence {
    /// Nothing: `appendonly no`.
    None,
    /// Redis flushes its log: `appendonly yes`, `appendfsync always`.
    Always,
}

impl Persistence {
    fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::None => &[("appendonly", "no"), ("save", "")],
            Self::Always => &[("appendonly", "yes"), ("appendfsync", "always")],
        }
    }
}

/// A Redis process.
#[derive(Clone, Debug)]
pub(in super::super) struct Redis {
    address: String,
    persistence: Persistence,
}

/// A connection, and the number in the name of its list of taken messages.
#[derive(Clone)]
pub(in super::super) struct Connection {
    multiplexed: MultiplexedConnection,
    number: usize,
}

impl Redis {
    pub(in super::super) fn new(address: &str, persistence: Persistence) -> Self {
        Self { address: address.to_owned(), persistence }
    }

    /// Starts a process that flushes before each answer, and waits until it answers. Dropping the child kills it.
    pub(in super::super) async fn start(binary: &Path, directory: &Path, port: u16) -> Result<(Child, Self), Failure> {
        let unstarted = |error: std::io::Error| {
            let text = format!("{} cannot be started: {error}; see --redis-server", binary.display());
            Failure { name: "Start", unknown: false, text }
        };
        std::fs::create_dir_all(directory).map_err(unstarted)?;
        let mut command = Command::new(binary);
        command.args(["--bind", "127.0.0.1", "--save", "", "--appendonly", "yes", "--appendfsync", "always"]);
        command.arg("--port").arg(port.to_string()).arg("--dir").arg(directory);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true).spawn().map_err(unstarted)?;
        let redis = Self::new(&format!("127.0.0.1:{port}"), Persistence::Always);
        connected(&redis.address, async {
            while redis.open().await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Ok(())
        })
        .await?;
        Ok((child, redis))
    }

    async fn open(&self) -> RedisResult<MultiplexedConnection> {
        let tcp = TcpSettings::default().set_nodelay(true);
        let address = format!("redis://{}/", self.address).into_connection_info()?.set_tcp_settings(tcp);
        // No time limit for responses: the default of half a second is too short if a disk is flushed.
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_TIME_MAX))
            .set_response_timeout(None)
            .set_pipeline_buffer_size(PIPELINE_SLOTS);
        Client::open(address)?.get_multiplexed_async_connection_with_config(&config).await
    }

    async fn check(&self, mut connection: MultiplexedConnection) -> Result<(), Failure> {
        for (setting, wanted) in self.persistence.settings() {
            let found: Vec<String> =
                cmd("CONFIG").arg("GET").arg(setting).query_async(&mut connection).await.map_err(failed("Config"))?;
            let found = found.get(1).map_or("", String::as_str);
            if found != *wanted {
                let text = format!("{setting} is '{found}', but this row needs '{wanted}'");
                return Err(Failure { name: "Settings", unknown: false, text });
            }
        }
        Ok(())
    }
}

/// Sends a command. A failure gets the name `name`.
async fn send<T: FromRedisValue>(
    connection: &Connection,
    name: &'static str,
    command: &redis::Cmd,
) -> Result<T, Failure> {
    command.query_async(&mut connection.multiplexed.clone()).await.map_err(failed(name))
}

/// The list of messages that a connection has taken.
fn taken_by(queue: &str, number: usize) -> String {
    format!("{queue}:taken:{number}")
}

impl System for Redis {
    type Connection = Connection;

    fn addresses(&self) -> &[String] {
        std::slice::from_ref(&self.address)
    }

    async fn connect(&self, number: usize) -> Result<Connection, Failure> {
        connected(&self.address, async {
            let multiplexed = self.open().await.map_err(failed("Connect"))?;
            if number == 0 {
                self.check(multiplexed.clone()).await?;
            }
            Ok(Connection { multiplexed, number })
        })
        .await
    }
}

impl Locks for Redis {
    type Grant = ();

    async fn acquire(&self, connection: &Connection, lock: &str, client: &str) -> Result<Option<()>, Failure> {
        let mut command = cmd("SET");
        command.arg(lock).arg(client).arg("NX").arg("PX").arg(LEASE_MS);
        let set: Option<String> = send(connection, "Set", &command).await?;
        Ok(set.map(|_| ()))
    }

    async fn release(&self, connection: &Connection, lock: &str, client: &str, (): ()) -> Result<(), Failure> {
        let mut multiplexed = connection.multiplexed.clone();
        let deleted: u32 =
            RELEASE.key(lock).arg(client).invoke_async(&mut multiplexed).await.map_err(failed("Release"))?;
        if deleted == 1 {
            return Ok(());
        }
        Err(Failure { name: "NotHeld", unknown: false, text: format!("{client} did not hold {lock} any more") })
    }
}

impl Queues for Redis {
    type Delivery = Vec<u8>;

    /// Nothing to do: the first message creates the list.
    async fn create(&self, _connection: &Connection, _queue: &str) -> Result<(), Failure> {
        Ok(())
    }

    async fn remove(&self, connection: &Connection, queue: &str) -> Result<(), Failure> {
        let lists = (0..CONNECTIONS_MAX).map(|number| taken_by(queue, number));
        send(connection, "Delete", cmd("DEL").arg(queue).arg(lists.collect::<Vec<_>>())).await
    }

    async fn publish(&self, connection: &Connection, queue: &str, body: Bytes) -> Result<(), Failure> {
        send(connection, "Push", cmd("LPUSH").arg(queue).arg(body.as_ref())).await
    }

    async fn publish_all(&self, connection: &Connection, queue: &str, bodies: Vec<Bytes>) -> Result<(), Failure> {
        let mut command = cmd("LPUSH");
        command.arg(queue);
        for body in &bodies {
            command.arg(&body[..]);
        }
        send(connection, "Push", &command).await
    }

    async fn take(&self, connection: &Connection, queue: &str, count: usize) -> Result<Vec<Vec<u8>>, Failure> {
        let mut moves = pipe();
        let taken = taken_by(queue, connection.number);
        for _ in 0..count {
            moves.cmd("LMOVE").arg(queue).arg(&taken).arg("RIGHT").arg("LEFT");
        }
        let moved: Vec<Option<Vec<u8>>> =
            moves.query_async(&mut connection.multiplexed.clone()).await.map_err(failed("Move"))?;
        Ok(moved.into_iter().flatten().collect())
    }

    /// Takes one message, because `BLMOVE` has no count.
    async fn receive(&self, connection: &Connection, queue: &str, _count: usize) -> Result<Vec<Vec<u8>>, Failure> {
        let mut command = cmd("BLMOVE");
        command.arg(queue).arg(taken_by(queue, connection.number)).arg("RIGHT").arg("LEFT").arg(WAIT_SECONDS);
        let moved: Option<Vec<u8>> = send(connection, "Move", &command).await?;
        Ok(Vec::from_iter(moved))
    }

    async fn acknowledge(&self, connection: &Connection, queue: &str, bodies: Vec<Vec<u8>>) -> Result<(), Failure> {
        if bodies.is_empty() {
            return Ok(());
        }
        // The connection's list has only the messages of its last `take`, the oldest at the end.
        let last_kept = format!("-{}", bodies.len() + 1);
        send(connection, "Trim", cmd("LTRIM").arg(taken_by(queue, connection.number)).arg(0).arg(last_kept)).await
    }
}

impl Store for Redis {
    async fn write(&self, connection: &Connection, key: &str, value: Bytes) -> Result<(), Failure> {
        send(connection, "Set", cmd("SET").arg(key).arg(value.as_ref())).await
    }

    async fn read(&self, connection: &Connection, key: &str) -> Result<bool, Failure> {
        let value: Option<Vec<u8>> = send(connection, "Get", cmd("GET").arg(key)).await?;
        match value {
            Some(_) => Ok(true),
            None => Err(Failure { name: "Missing", unknown: false, text: format!("{key} has no value") }),
        }
    }

    async fn warm(&self, _connection: &Connection, _key: &str) -> Result<(), Failure> {
        Ok(())
    }

    async fn remove(&self, connection: &Connection, key: &str) -> Result<(), Failure> {
        send(connection, "Delete", cmd("DEL").arg(key)).await
    }
}

impl Loads for Redis {
    async fn write_all(&self, connection: &Connection, values: Vec<(String, Bytes)>) -> Result<(), Failure> {
        let mut command = cmd("MSET");
        for (key, value) in &values {
            command.arg(key.as_str()).arg(&value[..]);
        }
        send(connection, "Set", &command).await
    }
}

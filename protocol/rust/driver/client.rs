//! `driver client`: runs the commands of the standard input.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use trine_protocol::cache::{Got, OnlyIf, Put, Version};
use trine_protocol::client::near::NearCache;
use trine_protocol::lock::IfToken;
use trine_protocol::operations::ask;
use trine_protocol::placement::{partition, partition_name};
use trine_worker::{Client, EventKind, JobRef, JobState, SendOptions};

use crate::{Error, opened, say, tasks};

const FILL_LEASE_MS: u32 = 30_000;
const NEAR_BYTES_MAX: usize = 1024 * 1024;

#[derive(Deserialize)]
struct Line {
    n: u64,
    #[serde(flatten)]
    command: Command,
}

#[derive(Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
enum Command {
    Send(Send),
    Result { queue: String, job: JobId },
    Events { queue: String, job: JobId, after: Option<u64> },
    Cancel { queue: String, job: JobId },
    Signal { queue: String, job: JobId, name: String, value: Value },
    Lock { lock: String, lease_ms: u64 },
    Unlock { lock: String },
    Get { key: String },
    Near { key: String, times: Option<u32> },
    Poll { key: String, gate: PathBuf },
    Put(Write),
    Fill { key: String, value: Value, gate: PathBuf },
}

#[derive(Deserialize)]
struct Send {
    queue: String,
    task: String,
    arg: Value,
    unique: Option<String>,
    key: Option<String>,
    delay_ms: Option<u64>,
    traceparent: Option<String>,
}

#[derive(Deserialize)]
struct Write {
    key: String,
    value: Value,
    if_version: Option<String>,
    if_absent: Option<bool>,
    lock: Option<String>,
}

/// How a scenario names a job within its queue.
#[derive(Deserialize)]
struct JobId {
    id: u64,
    partition: Option<u32>,
}

impl JobId {
    fn of(&self, queue: &str) -> JobRef {
        JobRef::new(self.partition.map_or_else(|| queue.to_owned(), |number| partition_name(queue, number)), self.id)
    }
}

/// A task that holds a lock until it is told to release it.
struct Holder {
    release: oneshot::Sender<()>,
    released: JoinHandle<Result<(), trine_protocol::Error>>,
}

struct Driver {
    client: Client,
    near: NearCache,
    holders: Mutex<BTreeMap<String, Holder>>,
    /// The last grant of each lock.
    grants: Mutex<BTreeMap<String, IfToken>>,
}

pub(crate) async fn serve(client: Client) -> Result<(), Error> {
    let near = client.near_cache(NEAR_BYTES_MAX);
    let driver = Arc::new(Driver { client, near, holders: Mutex::default(), grants: Mutex::default() });
    let reading = tokio::task::spawn_blocking(move || {
        for line in std::io::stdin().lines() {
            let Line { n, command } = serde_json::from_str(&line?)?;
            let driver = driver.clone();
            tokio::spawn(async move {
                say(&match driver.execute(command).await {
                    Ok(value) => json!({"n": n, "ok": value}),
                    Err(error) => json!({"n": n, "error": code_of(&error), "detail": error.to_string()}),
                });
            });
        }
        Ok(())
    });
    reading.await?
}

fn code_of(error: &Error) -> &'static str {
    match (error.downcast_ref::<trine_protocol::Error>(), error.downcast_ref()) {
        (Some(error), _) | (_, Some(trine_worker::Error::Request(error))) => error.code.name(),
        (_, Some(trine_worker::Error::NoResult { state: JobState::Dead, .. })) => "Dead",
        (_, Some(trine_worker::Error::NoResult { state: JobState::Cancelled, .. })) => "Cancelled",
        _ => "Other",
    }
}

fn shown(got: &Got) -> Result<Value, Error> {
    let value = got.value.as_deref().map(serde_json::from_slice::<Value>).transpose()?;
    Ok(value.map(|value| json!({"value": value, "version": got.version.to_string()})).into())
}

impl Driver {
    async fn execute(&self, command: Command) -> Result<Value, Error> {
        let client = &self.client;
        Ok(match command {
            Command::Send(send) => self.send(send).await?,
            Command::Result { queue, job } => tasks::named("echo", &queue).result(client, job.of(&queue)).await?,
            Command::Events { queue, job, after } => self.follow(job.of(&queue), after.unwrap_or(0)).await?,
            Command::Cancel { queue, job } => tasks::named("echo", &queue).cancel(client, job.of(&queue)).await?.into(),
            Command::Signal { queue, job, name, value } => {
                tasks::named("play", &queue).signal(client, job.of(&queue), &name, &value).await?.late.into()
            }
            Command::Lock { lock, lease_ms } => self.lock(lock, Duration::from_millis(lease_ms)).await?,
            Command::Unlock { lock } => {
                let holder = self.holders.lock().unwrap().remove(&lock).ok_or("the lock is not held")?;
                drop(holder.release);
                holder.released.await??.into()
            }
            Command::Get { key } => shown(&client.get(key).await?)?,
            Command::Near { key, times } => {
                for _ in 1..times.unwrap_or(1) {
                    self.near.get(&key).await?;
                }
                shown(&self.near.get(&key).await?)?
            }
            Command::Poll { key, gate } => self.poll(&key, &gate).await?,
            Command::Put(write) => self.put(write).await?,
            Command::Fill { key, value, gate } => {
                let filling = client.get_or_fill(&key, FILL_LEASE_MS).await?;
                if let Some(json) = filling.found.and_then(|got| got.value) {
                    return Ok(serde_json::from_slice(&json)?);
                }
                say(&json!({"event": "filling"}));
                opened(&gate).await;
                client.fill(key, value.to_string(), filling.token).await?;
                value
            }
        })
    }

    async fn send(&self, send: Send) -> Result<Value, Error> {
        let mut options = SendOptions::new();
        if let Some(key) = send.unique {
            options = options.unique(key);
        }
        if let Some(key) = send.key {
            options = options.key(key);
        }
        if let Some(delay_ms) = send.delay_ms {
            options = options.delay(Duration::from_millis(delay_ms));
        }
        if let Some(traceparent) = send.traceparent {
            options = options.header("traceparent", traceparent);
        }
        let sent = tasks::named(&send.task, &send.queue).send_with(&self.client, &send.arg, &options).await?;
        let partition = partition(&sent.job.queue).map(|(_, number)| number);
        Ok(json!({"id": sent.job.id, "duplicate": sent.duplicate, "partition": partition}))
    }

    async fn follow(&self, job: JobRef, after: u64) -> Result<Value, Error> {
        let mut events = tasks::named("play", &job.queue).events::<Value>(&self.client, &job, after);
        let mut items = Vec::new();
        while let Some(event) = events.next().await? {
            let mut item = match event.kind {
                EventKind::Value(value) => json!({"kind": "value", "step": event.step, "value": value}),
                EventKind::Restart => json!({"kind": "restart", "step": event.step}),
                EventKind::Missed { count } => json!({"kind": "missed", "count": count}),
                EventKind::End { state, .. } => json!({"kind": "end", "state": state.name()}),
            };
            item["offset"] = event.offset.into();
            items.push(item);
        }
        Ok(items.into())
    }

    async fn lock(&self, lock: String, lease: Duration) -> Result<Value, Error> {
        // By default the holder has the client's name, which all drivers share.
        let holder = format!("driver-{}", std::process::id());
        let guard = self.client.lock(&lock).holder(holder).lease(lease).acquire().await?;
        let token = guard.token();
        self.grants.lock().unwrap().insert(lock.clone(), guard.if_token());
        let (release, told) = oneshot::channel();
        let released = tokio::spawn(async move {
            tokio::select! {
                lost = guard.lost() => say(&json!({"event": "lost", "lock": lost.lock})),
                _ = told => guard.release().await.map(drop)?,
            }
            Ok(())
        });
        self.holders.lock().unwrap().insert(lock, Holder { release, released });
        Ok(token.to_string().into())
    }

    async fn poll(&self, key: &str, gate: &Path) -> Result<Value, Error> {
        let hits = self.near.stats().hits;
        let mut has_hit = false;
        while !gate.exists() {
            self.near.get(key).await?;
            if !has_hit && self.near.stats().hits > hits {
                has_hit = true;
                say(&json!({"event": "hit"}));
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        shown(&self.near.get(key).await?)
    }

    async fn put(&self, write: Write) -> Result<Value, Error> {
        let only_if = match &write.if_version {
            Some(version) => {
                let (epoch, count) = version.split_once('.').ok_or("no version")?;
                OnlyIf::Version(Version { epoch: epoch.parse()?, count: count.parse()? })
            }
            None if write.if_absent == Some(true) => OnlyIf::Absent,
            None => OnlyIf::Anything,
        };
        let grant_of = |lock| self.grants.lock().unwrap().get(&lock).cloned().ok_or("the lock was never held");
        let if_token = write.lock.map(grant_of).transpose()?;
        let put = Put { key: write.key, value: write.value.to_string().into(), only_if, if_token, ..Put::default() };
        Ok(ask(&self.client, put).await?.version.to_string().into())
    }
}

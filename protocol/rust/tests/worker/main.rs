//! Tasks and workers against a real node. What all languages share is in `protocol/conformance`.

mod blocking;
mod compensation;
mod endings;
mod events;
mod history;
mod json;
mod locks;
mod long_jobs;
mod maps;
mod outbox;
mod page;
mod permissions;
mod schedules;
mod sending;
mod steps;
mod stopping;
mod suspects;
mod syncs;
mod unknown_outcomes;

use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use trine_testkit::process::{self, Process};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait::{self, PATIENCE};
use trine_worker::{Client, ClientConfig, Error, JobState, Sent, Task, Worker};

const HOUR: Duration = Duration::from_hours(1);

/// An ephemeral node, and a client with the defaults.
struct Node {
    client: Client,
    address: String,
    _process: Process,
    _sandbox: Sandbox,
}

impl Node {
    async fn start() -> Self {
        let sandbox = Sandbox::new(trine_testkit::paths::trine());
        let mut command = process::command(sandbox.trine());
        // The node is killed, so it cannot remove its own folder.
        command.args(["up", "--ephemeral"]).env("TMPDIR", sandbox.folder());
        let process = Process::spawn(&mut command, sandbox.folder(), "node");
        let addresses: serde_json::Value = wait::until("the node's addresses", PATIENCE, async || {
            process.printed().lines().find_map(|line| serde_json::from_str(line).ok())
        })
        .await;
        let address = addresses["client"].as_str().unwrap().to_owned();
        let client = Client::connect(ClientConfig::new([address.as_str()])).await.unwrap();
        Self { client, address, _process: process, _sandbox: sandbox }
    }

    fn worker(&self) -> Worker {
        Worker::new(&self.client)
    }

    async fn result<A, O: DeserializeOwned>(&self, task: &Task<A, O>, job: &Sent) -> O {
        soon(task.result(&self.client, job)).await.unwrap()
    }

    /// Waits until a job is dead, and returns the reason.
    async fn death<A, O: DeserializeOwned>(&self, task: &Task<A, O>, job: &Sent) -> String {
        match soon(task.result(&self.client, job)).await.err() {
            Some(Error::NoResult { state: JobState::Dead, reason, .. }) => reason,
            other => panic!("the job is not dead: {other:?}"),
        }
    }
}

/// A worker in the background.
struct Running {
    stop: oneshot::Sender<()>,
    ended: JoinHandle<Result<(), Error>>,
}

impl Running {
    fn start(worker: Worker) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self { stop, ended: tokio::spawn(worker.run_until(stopped)) }
    }

    async fn drain(self) {
        drop(self.stop);
        soon(self.ended).await.unwrap().unwrap();
    }
}

/// Fails a test that would hang.
async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.expect("an end in time")
}

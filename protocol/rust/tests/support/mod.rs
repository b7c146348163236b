//! A node and a running worker for a test.

use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use trine_testkit::process::{self, Process};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait::{self, PATIENCE};
use trine_worker::{Client, ClientConfig, Error, Sent, Task, Worker};

pub(crate) const HOUR: Duration = Duration::from_secs(3_600);

/// An ephemeral node, and a client with the defaults.
pub(crate) struct Node {
    pub(crate) client: Client,
    _process: Process,
    _sandbox: Sandbox,
}

impl Node {
    pub(crate) async fn start() -> Self {
        let sandbox = Sandbox::new(trine_testkit::paths::trine());
        let mut command = process::command(sandbox.trine());
        // The node is killed, so it cannot remove its own folder.
        command.args(["up", "--ephemeral"]).env("TMPDIR", sandbox.folder());
        let process = Process::spawn(&mut command, sandbox.folder(), "node");
        let addresses: serde_json::Value = wait::until("the node's addresses", PATIENCE, async || {
            process.printed().lines().find_map(|line| serde_json::from_str(line).ok())
        })
        .await;
        let client = Client::connect(ClientConfig::new(addresses["client"].as_str())).await.unwrap();
        Self { client, _process: process, _sandbox: sandbox }
    }

    pub(crate) fn worker(&self) -> Worker {
        Worker::new(&self.client)
    }

    pub(crate) async fn result<A, O: DeserializeOwned>(&self, task: &Task<A, O>, job: &Sent) -> O {
        soon(task.result(&self.client, job)).await.unwrap()
    }
}

/// A worker in the background.
pub(crate) struct Running {
    pub(crate) stop: oneshot::Sender<()>,
    pub(crate) ended: JoinHandle<Result<(), Error>>,
}

impl Running {
    pub(crate) fn start(worker: Worker) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self { stop, ended: tokio::spawn(worker.run_until(stopped)) }
    }

    pub(crate) async fn drain(self) {
        drop(self.stop);
        soon(self.ended).await.unwrap().unwrap();
    }
}

/// Fails a test that would hang.
pub(crate) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.expect("an end in time")
}

//! The three processes of a cluster of Trine or another system, with their addresses and files.
//!
//! They are started one by one, because `trine up` would restart a node that is meant to stay down.

#[cfg(feature = "peers")]
pub(crate) mod etcd;
pub(crate) mod trine;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::clock;
use crate::cluster::{self, CLIENT_PORT, NODES, failure};
use crate::failure::Failure;
use crate::rest::http::{Response, User};

/// Time between two checks of something that is awaited.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(50);
/// Longest wait for a step of a trial, such as a node's start. After it, the trial fails.
pub(crate) const STEP_MAX: Duration = Duration::from_secs(60);
/// Peer port of the first node, without the offset.
const PEER_PORT: u16 = 4_201;
/// HTTP port of the first node, without the offset.
const HTTP_PORT: u16 = 9_000;
/// SQS port of the first node, without the offset.
const SQS_PORT: u16 = 9_324;

/// A program that runs on three nodes.
pub(crate) trait Server {
    /// The HTTP path that succeeds when a node is ready.
    const READY_PATH: &'static str;

    /// The command that starts or restarts a node.
    fn command(&self, layout: &Layout, node: u16) -> Result<Command, Failure>;
}

/// Where the nodes listen and keep their files, which are removed when this is dropped. Nodes are numbered from 1.
pub(crate) struct Layout {
    /// Differs between trials, so that a late request of the previous trial cannot affect this one.
    pub(crate) id: String,
    pub(crate) folder: PathBuf,
    port_offset: u16,
    /// Whether the nodes reach each other through proxies, and so listen elsewhere.
    pub(crate) has_proxies: bool,
    /// Whether the logs outlast the cluster.
    pub(crate) keeps_logs: bool,
}

impl Layout {
    /// Fails if a port is taken, because the load would go to somebody else's server.
    pub(crate) fn new(data_dir: &Path, port_offset: u16) -> Result<Self, Failure> {
        let id = format!("{:x}", clock::run_number());
        let folder = data_dir.join(format!("trine-nodes-{id}"));
        fs::create_dir_all(&folder).map_err(|error| failure(format!("{}: {error}", folder.display())))?;
        let layout = Self { id, folder, port_offset, has_proxies: false, keeps_logs: false };
        for first_port in [CLIENT_PORT, CLIENT_PORT + NODES, PEER_PORT, PEER_PORT + NODES, HTTP_PORT, SQS_PORT] {
            for address in (1..=NODES).map(|node| layout.address(first_port, node)) {
                std::net::TcpListener::bind(&address)
                    .map_err(|error| failure(format!("{address}: {error}; choose another --port-offset")))?;
            }
        }
        Ok(layout)
    }

    fn address(&self, first_port: u16, node: u16) -> String {
        format!("127.0.0.1:{}", first_port + self.port_offset + node - 1)
    }

    pub(crate) fn client(&self, node: u16) -> String {
        self.address(CLIENT_PORT, node)
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        (1..=NODES).map(|node| self.client(node)).collect()
    }

    /// An address at which nothing listens.
    fn dead_end(&self, node: u16) -> String {
        self.address(CLIENT_PORT + NODES, node)
    }

    /// The address that the other nodes connect to.
    pub(crate) fn peer(&self, node: u16) -> String {
        self.address(PEER_PORT, node)
    }

    /// The address on which the node listens for them.
    pub(crate) fn peer_listener(&self, node: u16) -> String {
        self.address(if self.has_proxies { PEER_PORT + NODES } else { PEER_PORT }, node)
    }

    pub(crate) fn http(&self, node: u16) -> String {
        self.address(HTTP_PORT, node)
    }

    pub(crate) fn sqs(&self, node: u16) -> String {
        self.address(SQS_PORT, node)
    }

    pub(crate) fn data(&self, node: u16) -> PathBuf {
        self.folder.join(format!("node{node}"))
    }

    fn log(&self, node: u16) -> PathBuf {
        self.data(node).with_extension("log")
    }
}

impl Drop for Layout {
    fn drop(&mut self) {
        if self.keeps_logs {
            (1..=NODES).for_each(|node| drop(fs::remove_dir_all(self.data(node))));
            eprintln!("the logs of the following run are in {}", self.folder.display());
        } else {
            drop(fs::remove_dir_all(&self.folder));
        }
    }
}

/// The nodes that should be running. They are killed when this is dropped.
pub(crate) struct Nodes<'a, S> {
    pub(crate) server: &'a S,
    pub(crate) layout: &'a Layout,
    running: BTreeMap<u16, Child>,
}

impl<'a, S: Server> Nodes<'a, S> {
    pub(crate) fn new(server: &'a S, layout: &'a Layout) -> Self {
        Self { server, layout, running: BTreeMap::new() }
    }

    pub(crate) fn start(&mut self, node: u16) -> Result<(), Failure> {
        let mut command = self.server.command(self.layout, node)?;
        // The servers read settings from the environment, and are to run with their defaults. Only the threads may be chosen.
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "TRINE_THREADS"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
        let log = File::options().create(true).append(true).open(self.layout.log(node));
        let child = log.and_then(|log| command.stderr(log).spawn()).map_err(|error| {
            failure(format!("{} cannot be started: {error}", command.as_std().get_program().to_string_lossy()))
        })?;
        self.running.insert(node, child);
        Ok(())
    }

    /// Waits until the node's own readiness check passes.
    pub(crate) async fn ready(&mut self, node: u16) -> Result<(), Failure> {
        let user = User::new(&[self.layout.http(node).parse().map_err(failure)?]);
        let started = clock::now();
        while let Err(why) = user.get(0, S::READY_PATH).await.and_then(Response::require_success) {
            self.check_running()?;
            if started.elapsed() > STEP_MAX {
                return Err(failure(format!("node {node} is not ready within {STEP_MAX:?}: {why}")));
            }
            sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Fails if a node has ended by itself.
    pub(crate) fn check_running(&mut self) -> Result<(), Failure> {
        for (node, child) in &mut self.running {
            if let Ok(Some(status)) = child.try_wait() {
                let log = fs::read_to_string(self.layout.log(*node)).unwrap_or_default();
                return Err(failure(format!("node {node} has ended ({status}): {}", log.lines().last().unwrap_or(""))));
            }
        }
        Ok(())
    }

    pub(crate) fn pid(&self, node: u16) -> u32 {
        self.running[&node].id().expect("a trial ends when it finds that a node has ended")
    }

    pub(crate) fn freeze(&self, node: u16) -> Result<(), Failure> {
        cluster::signal(&self.running[&node], Signal::STOP)
    }

    /// Signals a node and waits until it has ended, and so has freed its ports.
    pub(crate) async fn stop(&mut self, node: u16, signal: Signal) -> Result<(), Failure> {
        if let Some(child) = self.running.get_mut(&node) {
            cluster::stop(child, signal).await?;
        }
        self.running.remove(&node);
        Ok(())
    }
}

/// Repeats a step that is not measured until it succeeds, for [`STEP_MAX`] at most.
pub(crate) async fn retry<T>(what: &str, step: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let mut why = "no answer".to_owned();
    let attempts = async {
        loop {
            match step().await {
                Ok(done) => return done,
                Err(failure) => why = failure.to_string(),
            }
            sleep(POLL_EVERY).await;
        }
    };
    let result = timeout(STEP_MAX, attempts).await;
    result.map_err(|_| failure(format!("{what} has not succeeded within {STEP_MAX:?}: {why}")))
}

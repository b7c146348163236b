//! The three processes of a trial, with their addresses and files.
//!
//! They are started one by one, because `trine up` would restart a node that is meant to stay down.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use tokio::process::Child;

use crate::clock;
use crate::cluster::{self, CLIENT_PORT, NODES, failure};
use crate::failure::Failure;
use crate::rest::http::{Response, User};

use super::Arguments;
use super::subjects::Subject;

/// Time between two checks of something that is awaited.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(50);
/// Longest wait for a step of a trial, such as a node's start. After it, the trial fails.
pub(super) const STEP_MAX: Duration = Duration::from_secs(60);
/// Peer port of the first node, without the offset.
const PEER_PORT: u16 = 4_201;
/// HTTP port of the first node, without the offset.
const HTTP_PORT: u16 = 9_000;

/// Where the nodes listen and keep their files, which are removed when this is dropped. Nodes are numbered from 1.
pub(super) struct Layout {
    /// Differs between trials, so that a late request of the previous trial cannot affect this one.
    pub(super) id: String,
    pub(super) folder: PathBuf,
    port_offset: u16,
    has_proxies: bool,
    keeps_logs: bool,
}

impl Layout {
    /// Fails if a port is taken, because the load would go to somebody else's server.
    pub(super) fn new(arguments: &Arguments, has_proxies: bool) -> Result<Self, Failure> {
        let id = format!("{:x}", clock::run_number());
        let folder = arguments.data_dir.join(format!("trine-faults-{id}"));
        fs::create_dir_all(&folder).map_err(|error| failure(format!("{}: {error}", folder.display())))?;
        let layout =
            Self { id, folder, port_offset: arguments.port_offset, has_proxies, keeps_logs: arguments.keep_logs };
        for node in 1..=NODES {
            for address in [layout.client(node), layout.peer(node), layout.peer_listener(node), layout.http(node)] {
                std::net::TcpListener::bind(&address)
                    .map_err(|error| failure(format!("{address}: {error}; choose another --port-offset")))?;
            }
        }
        Ok(layout)
    }

    fn address(&self, first_port: u16, node: u16) -> String {
        format!("127.0.0.1:{}", first_port + self.port_offset + node - 1)
    }

    pub(super) fn client(&self, node: u16) -> String {
        self.address(CLIENT_PORT, node)
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        (1..=NODES).map(|node| self.client(node)).collect()
    }

    /// The address that the other nodes connect to.
    pub(super) fn peer(&self, node: u16) -> String {
        self.address(PEER_PORT, node)
    }

    /// The address on which the node listens for them.
    pub(super) fn peer_listener(&self, node: u16) -> String {
        self.address(if self.has_proxies { PEER_PORT + NODES } else { PEER_PORT }, node)
    }

    pub(super) fn http(&self, node: u16) -> String {
        self.address(HTTP_PORT, node)
    }

    pub(super) fn data(&self, node: u16) -> PathBuf {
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
pub(super) struct Nodes<'a, S> {
    pub(super) subject: &'a S,
    pub(super) layout: &'a Layout,
    running: BTreeMap<u16, Child>,
}

impl<'a, S: Subject> Nodes<'a, S> {
    pub(super) fn new(subject: &'a S, layout: &'a Layout) -> Self {
        Self { subject, layout, running: BTreeMap::new() }
    }

    pub(super) fn start(&mut self, node: u16) -> Result<(), Failure> {
        let mut command = self.subject.command(self.layout, node)?;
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
    pub(super) async fn ready(&mut self, node: u16) -> Result<(), Failure> {
        let user = User::new(&[self.layout.http(node).parse().map_err(failure)?]);
        let started = clock::now();
        while let Err(why) = user.get(0, S::READY_PATH).await.and_then(Response::require_success) {
            self.check_running()?;
            if started.elapsed() > STEP_MAX {
                return Err(failure(format!("node {node} is not ready within {STEP_MAX:?}: {why}")));
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Fails if a node has ended by itself.
    pub(super) fn check_running(&mut self) -> Result<(), Failure> {
        for (node, child) in &mut self.running {
            if let Ok(Some(status)) = child.try_wait() {
                let log = fs::read_to_string(self.layout.log(*node)).unwrap_or_default();
                return Err(failure(format!("node {node} has ended ({status}): {}", log.lines().last().unwrap_or(""))));
            }
        }
        Ok(())
    }

    pub(super) fn pid(&self, node: u16) -> u32 {
        self.running[&node].id().expect("a trial ends when it finds that a node has ended")
    }

    pub(super) fn freeze(&self, node: u16) -> Result<(), Failure> {
        cluster::signal(&self.running[&node], Signal::STOP)
    }

    /// Signals a node and waits until it has ended, and so has freed its ports.
    pub(super) async fn stop(&mut self, node: u16, signal: Signal) -> Result<(), Failure> {
        if let Some(child) = self.running.get_mut(&node) {
            cluster::stop(child, signal).await?;
        }
        self.running.remove(&node);
        Ok(())
    }
}

//! The cluster that is measured: `trine up` as a child process, with the memory and the disk space of its nodes.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::clock;
use crate::failure::Failure;
use crate::memory;

/// Nodes of the cluster.
pub(crate) const NODES: u16 = 3;
/// Longest wait for the cluster to be ready.
const READY_MAX: Duration = Duration::from_secs(300);
/// Longest wait for the cluster to end. After it, the program fails and kills the cluster.
const STOP_MAX: Duration = Duration::from_secs(60);
/// Client port of the first node, without the offset.
pub(crate) const CLIENT_PORT: u16 = 4_101;
/// Bytes of a block in a file's metadata.
const BLOCK_BYTES: u64 = 512;

/// Memory and disk space of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Footprint {
    /// Resident memory now.
    pub(crate) resident_bytes: u64,
    /// Peak of the resident memory since the last poll.
    pub(crate) peak_bytes: u64,
    /// Disk space of its directory.
    pub(crate) disk_bytes: u64,
    /// The part of that which holds the history of jobs.
    pub(crate) history_bytes: u64,
}

/// How a cluster is started.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    /// The `trine` binary.
    pub(crate) trine: PathBuf,
    /// Directory for the nodes' data.
    pub(crate) data_dir: PathBuf,
    /// The offset added to every port.
    pub(crate) port_offset: u16,
    /// `--memory-mb` of the nodes.
    pub(crate) memory_mb: Option<u32>,
    /// Whether the nodes require TLS.
    pub(crate) secure: bool,
}

impl Setup {
    fn endpoints(&self) -> Vec<String> {
        (0..NODES).map(|number| format!("127.0.0.1:{}", CLIENT_PORT + number + self.port_offset)).collect()
    }

    /// The file with a client's certificate, if the nodes require one.
    pub(crate) fn certificate(&self) -> Option<PathBuf> {
        self.secure.then(|| self.data_dir.join("tls/client.pem"))
    }
}

/// A running cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    child: Child,
    setup: Setup,
}

/// A failure to run the cluster, as opposed to one of a call.
pub(crate) fn failure(text: String) -> Failure {
    Failure { name: "cluster", unknown: false, text }
}

fn spawn(setup: &Setup) -> Result<Child, Failure> {
    let mut command = Command::new(&setup.trine);
    command.arg("up").arg("--data-dir").arg(&setup.data_dir).arg("--log").arg("warn");
    command.arg("--nodes").arg(NODES.to_string()).arg("--port-offset").arg(setup.port_offset.to_string());
    if let Some(memory_mb) = setup.memory_mb {
        command.arg("--memory-mb").arg(memory_mb.to_string());
    }
    command.args(setup.secure.then_some("--secure"));
    command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    command.spawn().map_err(|error| failure(format!("{} cannot be started: {error}", setup.trine.display())))
}

/// Sends a signal to a server, unless it has ended.
pub(crate) fn signal(server: &Child, signal: Signal) -> Result<(), Failure> {
    let Some(pid) = server.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw) else { return Ok(()) };
    kill_process(pid, signal).map_err(|error| failure(format!("the server cannot be signalled: {error}")))
}

/// Sends a signal to a server and waits until it has ended.
pub(crate) async fn stop(server: &mut Child, how: Signal) -> Result<(), Failure> {
    signal(server, how)?;
    match tokio::time::timeout(STOP_MAX, server.wait()).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(failure(format!("the server cannot be waited for: {error}"))),
        Err(_) => Err(failure(format!("the server has not ended within {STOP_MAX:?}"))),
    }
}

impl Cluster {
    /// Starts the cluster in an empty directory and waits until it is ready.
    pub(crate) async fn start(setup: &Setup) -> Result<Self, Failure> {
        if fs::read_dir(&setup.data_dir).is_ok_and(|mut names| names.next().is_some()) {
            let text = format!("{} is not empty: the cluster needs a new directory", setup.data_dir.display());
            return Err(failure(text));
        }
        Self::open(setup).await
    }

    /// Starts the cluster with the data that its directory has, if any, and waits until it is ready.
    pub(crate) async fn open(setup: &Setup) -> Result<Self, Failure> {
        // Otherwise somebody else's cluster would pass for ready, and get the load.
        for address in setup.endpoints() {
            TcpListener::bind(&address)
                .map_err(|error| failure(format!("{address}: {error}; choose another --port-offset")))?;
        }
        let mut cluster = Self { child: spawn(setup)?, setup: setup.clone() };
        cluster.ready().await?;
        Ok(cluster)
    }

    /// Starts the cluster again with its data.
    pub(crate) async fn restart(&mut self) -> Result<(), Failure> {
        self.child = spawn(&self.setup)?;
        self.ready().await
    }

    /// Waits until `trine status` succeeds: every node answers, and every group has a leader.
    async fn ready(&mut self) -> Result<(), Failure> {
        let started = clock::now();
        loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(failure(format!("the cluster has ended: {status}")));
            }
            let mut command = Command::new(&self.setup.trine);
            command.args(["status", "--endpoints", &self.endpoints().join(",")]);
            command.envs(self.setup.certificate().map(|file| ("TRINE_TLS_DIR", file)));
            let status = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status().await;
            if status.is_ok_and(|status| status.success()) {
                return Ok(());
            }
            if started.elapsed() > READY_MAX {
                return Err(failure(format!("the cluster is not ready within {READY_MAX:?}")));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Tells the cluster to stop and waits until it has ended.
    pub(crate) async fn stop(&mut self) -> Result<(), Failure> {
        stop(&mut self.child, Signal::TERM).await
    }

    /// Client addresses of the nodes.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.setup.endpoints()
    }

    /// The process id of each node that runs, by its name.
    fn processes(&self) -> BTreeMap<String, String> {
        let Some(parent) = self.child.id() else { return BTreeMap::new() };
        let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
        children.split_whitespace().filter_map(|pid| Some((node_name(pid)?, pid.to_owned()))).collect()
    }

    /// Kills a node, which `trine up` then starts again. Returns the time from that start until the cluster is ready.
    pub(crate) async fn kill_and_await(&mut self, node: &str) -> Result<Duration, Failure> {
        let old = self.processes().remove(node).ok_or_else(|| failure(format!("{node} does not run")))?;
        let pid = old.parse().ok().and_then(Pid::from_raw).ok_or_else(|| failure(format!("{old} is no process id")))?;
        kill_process(pid, Signal::KILL).map_err(|error| failure(format!("{node} cannot be killed: {error}")))?;
        let killed = clock::now();
        while self.processes().get(node).is_none_or(|new| *new == old) {
            if killed.elapsed() > READY_MAX {
                return Err(failure(format!("{node} has not started again within {READY_MAX:?}")));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let started = clock::now();
        self.ready().await?;
        Ok(started.elapsed())
    }

    /// Memory and disk space of each node, by its name. Resets the peaks of the memory.
    pub(crate) fn footprints(&self) -> BTreeMap<String, Footprint> {
        let footprint = |(name, pid): (String, String)| {
            let memory::Memory { resident_bytes, peak_bytes } = memory::read(&pid)?;
            let data = self.setup.data_dir.join(&name).join("data");
            let history_bytes = disk_bytes(&data.join("history"));
            Some((name, Footprint { resident_bytes, peak_bytes, disk_bytes: disk_bytes(&data), history_bytes }))
        };
        self.processes().into_iter().filter_map(footprint).collect()
    }

    /// Disk space of the node that takes the most.
    pub(crate) fn disk_bytes_max(&self) -> u64 {
        let nodes = (1..=NODES).map(|number| self.setup.data_dir.join(format!("node{number}")).join("data"));
        nodes.map(|path| disk_bytes(&path)).max().unwrap_or(0)
    }
}

/// The name of the node that a process runs.
fn node_name(pid: &str) -> Option<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = line.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    words.find(|word| word == "--node")?;
    Some(words.next()?.into_owned())
}

/// Disk space of everything in a directory.
fn disk_bytes(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return 0 };
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * BLOCK_BYTES,
        // A segment of the log that was removed after the directory was listed.
        Err(_) => 0,
    };
    entries.flatten().map(bytes).sum()
}

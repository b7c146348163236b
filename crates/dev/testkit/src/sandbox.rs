//! A folder and a range of ports for one cluster, and the `trine` commands that run there.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use crate::cluster::NODES;
use crate::ports::{CACHE_HTTP, CLIENT, LOCK_HTTP, PEER, PortOffset, QUEUE_HTTP};
use crate::process::Process;
use crate::turn::Turn;
use crate::wait;

/// The id of the clusters whose nodes are started one by one.
pub const CLUSTER_ID: &str = "00000000000000aa";
/// Longest time for a command that ends by itself, all changes of the cluster that it waits for included.
const COMMAND_WITHIN: Duration = Duration::from_secs(60);

/// Where one cluster runs. The folder is removed when this value is dropped.
#[derive(Debug)]
pub struct Sandbox {
    trine: PathBuf,
    offset: PortOffset,
    folder: TempDir,
    _turn: Turn,
}

/// A command that has ended.
#[derive(Debug)]
pub struct Ended {
    /// The exit code; -1 if a signal ended the command.
    pub code: i32,
    /// Standard output and standard error, as they came.
    pub printed: String,
}

impl Sandbox {
    /// One for this `trine` binary: `env!("CARGO_BIN_EXE_trine")` in the tests of its package.
    pub fn new(trine: impl Into<PathBuf>) -> Self {
        Self::in_turn(trine.into(), Turn::quiet())
    }

    /// One for a cluster under load: see [`Turn::busy`].
    pub fn busy(trine: impl Into<PathBuf>) -> Self {
        Self::in_turn(trine.into(), Turn::busy())
    }

    /// One for a test that measures speed: see [`Turn::alone`].
    pub fn alone(trine: impl Into<PathBuf>) -> Self {
        Self::in_turn(trine.into(), Turn::alone())
    }

    fn in_turn(trine: PathBuf, turn: Turn) -> Self {
        Self { trine, offset: PortOffset::take(), folder: tempfile::tempdir().expect("a folder"), _turn: turn }
    }

    /// The binary under test.
    pub fn trine(&self) -> &Path {
        &self.trine
    }

    /// Where the cluster keeps its data and the processes their logs.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Where a node, from 1, listens on one family of [`ports`](crate::ports).
    pub fn address(&self, family: u16, node: usize) -> SocketAddr {
        let node = u16::try_from(node - 1).expect("a handful of nodes");
        SocketAddr::from(([127, 0, 0, 1], family + self.offset.get() + node))
    }

    /// The client addresses of these nodes, as `--endpoints` takes them.
    pub fn endpoints(&self, nodes: &[usize]) -> String {
        let addresses: Vec<String> = nodes.iter().map(|node| self.address(CLIENT, *node).to_string()).collect();
        addresses.join(",")
    }

    /// Whether nobody listens on any port of this sandbox.
    pub fn ports_are_free(&self) -> bool {
        self.offset.is_free()
    }

    /// Starts `trine` in the folder of this sandbox; what it prints is appended to `name.log`.
    pub fn start(&self, name: &str, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Process {
        Process::start(&self.trine, self.folder(), name, arguments)
    }

    /// Runs `trine` with these arguments to its end.
    pub fn run(&self, arguments: impl IntoIterator<Item = impl Into<String>>) -> Ended {
        let arguments: Vec<String> = arguments.into_iter().map(Into::into).collect();
        // The last command's output does not belong to this one.
        let _ = std::fs::remove_file(self.folder().join("command.log"));
        let started = wait::now();
        let mut process = self.start("command", &arguments);
        let status = process.exit_within(COMMAND_WITHIN);
        let ended = Ended { code: status.code().unwrap_or(-1), printed: process.printed() };
        println!("trine {}: {status}, {:?}: {}", arguments.join(" "), started.elapsed(), ended.printed.trim());
        ended
    }

    /// Starts `trine up`.
    pub fn up(&self, more: &[&str]) -> Process {
        let offset = self.offset.get().to_string();
        self.start("up", [&["up", "--port-offset", &offset], more].concat())
    }

    /// The data directory of a node that [`Sandbox::serve`] starts.
    pub fn data(&self, node: usize) -> PathBuf {
        self.folder().join(format!("node{node}"))
    }

    /// The value of `--member` for a node.
    pub fn member(&self, node: usize) -> String {
        let [client, peer, http] = [CLIENT, PEER, LOCK_HTTP].map(|family| self.address(family, node));
        format!("node{node},{client},{peer},{http}")
    }

    /// The arguments of `trine serve` for one of the first three nodes, or for a node that joins them.
    pub fn serve_arguments(&self, node: usize) -> Vec<String> {
        let mut arguments = vec!["serve".to_owned(), "--node".to_owned(), format!("node{node}")];
        for member in 1..=NODES {
            arguments.extend(["--member".to_owned(), self.member(member)]);
        }
        if node > NODES {
            arguments.extend(["--member".to_owned(), self.member(node), "--join".to_owned()]);
        }
        for family in [CACHE_HTTP, QUEUE_HTTP, LOCK_HTTP] {
            arguments.extend(["--listen-http".to_owned(), self.address(family, node).to_string()]);
        }
        arguments.extend(["--data-dir".to_owned(), self.data(node).display().to_string()]);
        arguments.extend(["--cluster-id".to_owned(), CLUSTER_ID.to_owned()]);
        arguments
    }

    /// Starts `trine serve` for a node, with more arguments.
    pub fn serve(&self, node: usize, more: &[&str]) -> Process {
        let mut arguments = self.serve_arguments(node);
        arguments.extend(more.iter().map(|text| (*text).to_owned()));
        self.start(&format!("node{node}"), arguments)
    }
}

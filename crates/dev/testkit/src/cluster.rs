//! Three nodes, each a `trine serve` of its own, so that each can be killed and restarted alone.

use std::path::PathBuf;

use crate::process::Process;
use crate::sandbox::Sandbox;

/// Nodes of every cluster that tests start, until more of them join.
pub const NODES: usize = 3;
/// Groups of a cluster that is started without `--groups`.
pub const GROUPS: u32 = 3;

/// Three running nodes and their sandbox.
#[derive(Debug)]
pub struct Cluster {
    // Fields are dropped in this order: the nodes end before their folder is removed.
    nodes: Vec<Process>,
    pub sandbox: Sandbox,
    /// Arguments of every node beside those of the sandbox.
    more: Vec<String>,
}

impl Cluster {
    /// Starts three nodes of this `trine` binary and waits until all are ready.
    pub async fn start(trine: impl Into<PathBuf>) -> Self {
        Self::start_in(Sandbox::new(trine), &[]).await
    }

    /// Like [`Cluster::start`], with every cache key in write-back mode.
    pub async fn start_writing_back(trine: impl Into<PathBuf>) -> Self {
        Self::start_in(Sandbox::new(trine), &["--write-back=*"]).await
    }

    /// Starts three nodes in this sandbox, with more arguments for each, and waits until all are ready.
    pub async fn start_in(sandbox: Sandbox, more: &[&str]) -> Self {
        let nodes = (1..=NODES).map(|node| sandbox.serve(node, more)).collect();
        let cluster = Self { nodes, sandbox, more: more.iter().map(|text| (*text).to_owned()).collect() };
        cluster.sandbox.ready(&[1, 2, 3]).await;
        cluster
    }

    /// The process of a node, from 1.
    pub fn node(&mut self, node: usize) -> &mut Process {
        &mut self.nodes[node - 1]
    }

    /// Starts a node again on its data. Its old process must have ended.
    pub fn restart(&mut self, node: usize) {
        assert!(self.nodes[node - 1].exit_status().is_some(), "node{node} still runs");
        let more: Vec<&str> = self.more.iter().map(String::as_str).collect();
        self.nodes[node - 1] = self.sandbox.serve(node, &more);
    }
}

/// The nodes beside one.
pub fn others(node: usize) -> Vec<usize> {
    (1..=NODES).filter(|other| *other != node).collect()
}

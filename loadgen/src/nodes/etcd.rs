//! The nodes of etcd.

use tokio::process::Command;

use crate::cluster::NODES;
use crate::failure::Failure;

use super::{Layout, Server};

/// Nodes of the `etcd` on the PATH.
pub(crate) struct EtcdServer;

impl Server for EtcdServer {
    const READY_PATH: &'static str = "/health";

    fn command(&self, layout: &Layout, node: u16) -> Result<Command, Failure> {
        let members: Vec<_> =
            (1..=NODES).map(|member| format!("node{member}=http://{}", layout.peer(member))).collect();
        let mut command = Command::new("etcd");
        command.args(["--name", &format!("node{node}"), "--initial-cluster", &members.join(",")]);
        command.arg("--data-dir").arg(layout.data(node));
        for (flag, address) in [
            ("--listen-client-urls", layout.client(node)),
            ("--advertise-client-urls", layout.client(node)),
            ("--listen-peer-urls", layout.peer_listener(node)),
            ("--initial-advertise-peer-urls", layout.peer(node)),
            ("--listen-metrics-urls", layout.http(node)),
        ] {
            command.arg(format!("{flag}=http://{address}"));
        }
        Ok(command)
    }
}

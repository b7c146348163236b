//! The nodes of Trine, and the groups that they lead.

use std::collections::BTreeSet;
use std::path::Path;

use tokio::process::Command;
use trine_protocol::client::Client;
use trine_protocol::placement::Ring;

use crate::cluster::{NODES, failure};
use crate::failure::Failure;

use super::{Layout, Server};

/// Nodes of one binary.
pub(crate) struct TrineServer<'a> {
    pub(crate) binary: &'a Path,
    /// A native client turns to the leader's advertised address if it can. With this, the nodes advertise addresses
    /// that lead nowhere, as behind forwarded ports, so a client stays with the node that it was given.
    pub(crate) hides_addresses: bool,
    pub(crate) serves_sqs: bool,
}

impl Server for TrineServer<'_> {
    const READY_PATH: &'static str = "/readyz";

    fn command(&self, layout: &Layout, node: u16) -> Result<Command, Failure> {
        let mut command = Command::new(self.binary);
        command.args(["serve", "--node", &node_name(node), "--cluster-id", &layout.id]);
        command.args(["--listen-client", &layout.client(node), "--listen-peer", &layout.peer_listener(node)]);
        command.arg("--data-dir").arg(layout.data(node));
        if self.serves_sqs {
            command.args(["--listen-sqs", &layout.sqs(node)]);
        }
        for member in 1..=NODES {
            let advertised = if self.hides_addresses { layout.dead_end(member) } else { layout.client(member) };
            let addresses = [advertised, layout.peer(member), layout.http(member)].join(",");
            command.arg(format!("--member={},{addresses}", node_name(member)));
        }
        Ok(command)
    }
}

/// The name of a node in its cluster.
pub(crate) fn node_name(node: u16) -> String {
    format!("node{node}")
}

/// Fails unless each node leads a group. Until then, the leaders of a new cluster may still move.
pub(crate) async fn check_leaders(client: &Client) -> Result<(), Failure> {
    let leaders: BTreeSet<_> = client.status().await?.groups.into_iter().filter_map(|group| group.leader).collect();
    if leaders.len() == usize::from(NODES) { Ok(()) } else { Err(failure(format!("only {leaders:?} lead groups"))) }
}

/// For each group, a tag that routes a name to it.
pub(crate) fn tags(ring: &Ring) -> Vec<String> {
    let tag_of = |group| (0..u32::MAX).map(|number| number.to_string()).find(|tag| ring.group_of(tag) == group);
    (0..ring.groups()).filter_map(tag_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tags_put_a_queue_a_lock_and_a_key_in_every_group() {
        let ring = Ring::new(3).unwrap();
        for group_of in [Ring::group_of_queue, Ring::group_of_lock, Ring::group_of_key] {
            let groups: Vec<_> = tags(&ring).iter().map(|tag| group_of(&ring, &format!("{{{tag}}}name"))).collect();
            assert_eq!(groups, [0, 1, 2]);
        }
    }
}

//! Clients of the nodes in a sandbox, and the questions that most tests ask.

use std::time::Duration;

use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::cluster::{GroupStatus, NodeStatus, Role};
use trine_protocol::queue::Delivery;

use crate::ports::{CLIENT, LOCK_HTTP};
use crate::sandbox::Sandbox;
use crate::{http, wait};

/// From the start of a node to its first positive `/readyz`: seconds on an idle machine, the rest is for a busy one.
const READY_WITHIN: Duration = Duration::from_secs(30);
/// Deadline of a call, all takeovers included.
const CALL_WITHIN: Duration = Duration::from_secs(10);
/// Deadline of a question to a node that may be down.
const STATUS_WITHIN: Duration = Duration::from_secs(2);

impl Sandbox {
    /// Whether a node answers `/readyz` with 200.
    pub fn is_ready(&self, node: usize) -> bool {
        http::get(self.address(LOCK_HTTP, node), "/readyz").is_ok_and(|answer| answer.status == 200)
    }

    /// Waits until these nodes are ready.
    pub async fn ready(&self, nodes: &[usize]) {
        for node in nodes {
            let what = format!("/readyz of node{node}");
            wait::until(&what, READY_WITHIN, async || self.is_ready(*node).then_some(())).await;
        }
    }

    /// A client that talks to one node only and retries nothing: the test sees what the node answers.
    pub async fn client(&self, node: usize) -> Client {
        let config = ClientConfig { retry: false, session: false, ..self.config(&[node]) };
        Client::connect(config).await.expect("a connection")
    }

    /// A client as applications use it. It knows these nodes; the first one's cache is asked.
    pub async fn patient_client(&self, nodes: &[usize]) -> Client {
        let config = ClientConfig { deadline: CALL_WITHIN, ..self.config(nodes) };
        Client::connect(config).await.expect("a connection")
    }

    /// A patient client of each of the first three nodes.
    pub async fn clients(&self) -> Vec<Client> {
        let mut clients = Vec::new();
        for node in 1..=crate::cluster::NODES {
            clients.push(self.patient_client(&[node]).await);
        }
        clients
    }

    fn config(&self, nodes: &[usize]) -> ClientConfig {
        ClientConfig::new(nodes.iter().map(|node| self.address(CLIENT, *node).to_string()))
    }

    /// The status of a node; None if it does not answer.
    pub async fn status(&self, node: usize) -> Option<NodeStatus> {
        let config = ClientConfig { retry: false, session: false, deadline: STATUS_WITHIN, ..self.config(&[node]) };
        Client::connect(config).await.ok()?.status().await.ok()
    }

    /// The status of one group on a node.
    pub async fn group(&self, node: usize, group: u32) -> Option<GroupStatus> {
        self.status(node).await?.groups.into_iter().find(|status| status.group == group)
    }

    /// The node among these that leads the group. If two think that they do, the one with the newer term.
    pub async fn leader_among(&self, nodes: &[usize], group: u32) -> usize {
        wait::until(&format!("a leader of group {group}"), wait::PATIENCE, async || {
            let mut found: Option<(u64, usize)> = None;
            for node in nodes {
                let Some(status) = self.group(*node, group).await else { continue };
                if status.role == Role::Leader {
                    found = found.max(Some((status.term, *node)));
                }
            }
            found.map(|(_, node)| node)
        })
        .await
    }

    /// The node that leads the group.
    pub async fn leader(&self, group: u32) -> usize {
        self.leader_among(&[1, 2, 3], group).await
    }
}

/// Takes and acknowledges all messages of a queue, in the order in which they come.
pub async fn drain(client: &Client, queue: &str) -> Vec<Delivery> {
    let mut all = Vec::new();
    loop {
        let deliveries = client.dequeue(queue, 60_000, 50).await.expect("a dequeue").deliveries;
        if deliveries.is_empty() {
            return all;
        }
        for delivery in deliveries {
            client.ack(queue, &delivery).await.expect("an acknowledgement");
            all.push(delivery);
        }
    }
}

/// The bodies of messages, as text.
pub fn bodies(deliveries: &[Delivery]) -> Vec<String> {
    deliveries.iter().map(|delivery| String::from_utf8_lossy(&delivery.body).into_owned()).collect()
}

/// The first of `prefix-0`, `prefix-1` and so on for which `fits` holds: a name that lives in a certain group, for
/// example.
pub fn name_where(prefix: &str, fits: impl Fn(&str) -> bool) -> String {
    (0..10_000).map(|number| format!("{prefix}-{number}")).find(|name| fits(name)).expect("one of many names")
}

//! Finds the nodes that a backup can be read from, and makes them write their dirty cache lines back.
//!
//! The addresses that nodes advertise may be out of reach, or lead to another cluster: the operator may have one
//! forwarded port, or a load balancer. So the given endpoints come first, and each is dialled several times, as a
//! balancer leads to another node each time. A node is identified by its status, never by its address.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::task::JoinSet;
use trine_protocol::cache::WriteBackAll;
use trine_protocol::client::Client;
use trine_protocol::cluster::NodeStatus;
use trine_protocol::limits::DEADLINE_MS_MAX;
use trine_protocol::{Error, ErrorCode};

use crate::admin::nodes::is_listed;
use crate::terminal::Failure;
use crate::terminal::client::{ClientArgs, Way};

use super::PAUSE;

/// Connections to one endpoint for each node of the cluster, until all nodes are found.
const DIALS_PER_NODE: usize = 4;
/// Time for a node to write its dirty lines back.
const WRITE_BACK_MAX: Duration = Duration::from_secs(10);

/// The nodes of a cluster.
pub(super) struct Nodes {
    /// A connection to each node that was reached. These clients do not retry, and wait long for a part of a backup.
    pub(super) reached: BTreeMap<String, Client>,
    /// Why a node was not reached, or did not write its dirty lines back.
    pub(super) failed: BTreeMap<String, Error>,
    /// How long to wait for an answer that needs no disk.
    pub(super) deadline: Duration,
}

/// Waits for an answer of a node.
pub(super) async fn within<T>(deadline: Duration, answer: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| {
        Error::new(
            ErrorCode::Unreachable,
            format!("the node did not answer within {}", crate::terminal::human::span(deadline.as_millis() as u64)),
        )
    };
    tokio::time::timeout(deadline, answer).await.map_err(late)?
}

/// Connects to one address, and asks for the node's status.
async fn dial(mut way: Way) -> Result<(Client, NodeStatus), Error> {
    let deadline = std::mem::replace(&mut way.config.deadline, Duration::from_millis(DEADLINE_MS_MAX.into()));
    way.config.retry = false;
    within(deadline, async {
        let client = way.connect().await?;
        let status = client.status().await?;
        Ok((client, status))
    })
    .await
}

impl Nodes {
    /// Connects to as many nodes of the cluster of `first` as possible.
    pub(super) async fn find(args: &ClientArgs, first: &NodeStatus) -> Result<Self, Failure> {
        let deadline = args.way(Vec::new())?.config.deadline;
        let mut nodes = Self { reached: BTreeMap::new(), failed: BTreeMap::new(), deadline };
        let is_member = |status: &NodeStatus| first.nodes.iter().any(|listed| is_listed(first, listed, status));
        let mut endpoints = args.endpoints.clone();
        for _ in 0..first.nodes.len() * DIALS_PER_NODE {
            let dialled = dial_all(args, std::mem::take(&mut endpoints)).await?;
            for (address, answer) in dialled {
                let Some((client, status)) = answer.ok().filter(|(_, status)| is_member(status)) else {
                    continue;
                };
                // An address that a node advertises is no balancer.
                let is_own = first.nodes.iter().any(|it| it.node == status.node && it.client == address);
                endpoints.extend((!is_own).then_some(address));
                nodes.reached.entry(status.node).or_insert(client);
            }
            if first.nodes.iter().all(|it| nodes.reached.contains_key(&it.node)) {
                return Ok(nodes);
            }
        }
        let others: Vec<_> = first.nodes.iter().filter(|it| !nodes.reached.contains_key(&it.node)).collect();
        let advertised = dial_all(args, others.iter().map(|it| it.client.clone()).collect()).await?;
        for listed in others {
            match advertised[&listed.client].clone() {
                Ok((client, status)) if is_listed(first, listed, &status) => {
                    drop(nodes.reached.insert(status.node, client))
                }
                Ok(_) => {
                    let what = format!("from this machine, {} leads to another node", listed.client);
                    nodes.failed.insert(listed.node.clone(), Error::new(ErrorCode::Unreachable, what));
                }
                Err(error) => drop(nodes.failed.insert(listed.node.clone(), error)),
            }
        }
        Ok(nodes)
    }

    /// The status of each node that answers now, with its connection.
    pub(super) async fn statuses(&self) -> Vec<(Client, NodeStatus)> {
        let mut asking = JoinSet::new();
        for client in self.reached.values().cloned() {
            let deadline = self.deadline;
            asking.spawn(async move { within(deadline, client.status()).await.ok().map(|status| (client, status)) });
        }
        asking.join_all().await.into_iter().flatten().collect()
    }

    /// Makes every node write its dirty lines back. Returns those that did, each with the incarnation of its data
    /// directory.
    pub(super) async fn write_back(&mut self) -> BTreeSet<(String, u64)> {
        let mut asking = JoinSet::new();
        for (name, client) in self.reached.clone() {
            asking.spawn(async move {
                let attempts = async {
                    if let Ok(done) = write_back_at(&client).await {
                        return Ok(done);
                    }
                    tokio::time::sleep(PAUSE).await;
                    write_back_at(&client).await
                };
                (name, within(WRITE_BACK_MAX, attempts).await)
            });
        }
        let mut done = BTreeSet::new();
        for (name, answer) in asking.join_all().await {
            match answer {
                Ok(node) => drop(done.insert(node)),
                Err(error) => drop(self.failed.insert(name, error)),
            }
        }
        done
    }
}

/// The node that answers at each address.
pub(crate) async fn dial_all(
    args: &ClientArgs,
    addresses: Vec<String>,
) -> Result<BTreeMap<String, Result<(Client, NodeStatus), Error>>, Failure> {
    let mut dialling = JoinSet::new();
    for address in addresses {
        let way = args.way(vec![address.clone()])?;
        dialling.spawn(async move { (address, dial(way).await) });
    }
    Ok(dialling.join_all().await.into_iter().collect())
}

/// Makes one node write back its dirty lines of every group. Returns its name and the incarnation of its data
/// directory.
async fn write_back_at(client: &Client) -> Result<(String, u64), Error> {
    let status = client.status().await?;
    let mut asking = JoinSet::new();
    for view in &status.groups {
        if view.leader.is_none() {
            return Err(Error::new(ErrorCode::NoLeader, format!("it knows no leader of group {}", view.group)));
        }
        let (client, group) = (client.clone(), view.group);
        asking.spawn(async move { client.call(WriteBackAll { group }).await.map(drop) });
    }
    asking.join_all().await.into_iter().collect::<Result<(), Error>>()?;
    Ok((status.node, status.incarnation))
}

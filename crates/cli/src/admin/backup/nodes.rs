//! Finds the nodes that a backup can be read from, and makes them write their dirty cache lines back.
//!
//! The addresses that nodes advertise may be out of reach, or lead to another cluster: the operator may have one
//! forwarded port, or a load balancer. So the given endpoints come first, and each is dialled several times, as a
//! balancer leads to another node each time. A node is identified by its status, never by its address.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use trine_protocol::cache::WriteBackAll;
use trine_protocol::client::Client;
use trine_protocol::cluster::NodeStatus;
use trine_protocol::limits::DEADLINE_MS_MAX;
use trine_protocol::{Error, ErrorCode};

use crate::admin::nodes::{Met, if_listed, is_member};
use crate::terminal::client::{ClientArgs, Way};
use crate::terminal::{Failure, human};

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
    let span = || human::span(deadline.as_millis() as u64);
    let late = |_| Error::new(ErrorCode::Unreachable, format!("the node did not answer within {}", span()));
    tokio::time::timeout(deadline, answer).await.map_err(late)?
}

/// Connects to one address, and asks for the node's status.
async fn dial(mut way: Way) -> Result<Met, Error> {
    let deadline = std::mem::replace(&mut way.config.deadline, Duration::from_millis(DEADLINE_MS_MAX.into()));
    way.config.retry = false;
    within(deadline, way.meet()).await
}

impl Nodes {
    /// Connects to as many nodes of the cluster of `first` as possible.
    pub(super) async fn find(args: &ClientArgs, first: &NodeStatus) -> Result<Self, Failure> {
        let deadline = args.way(Vec::new())?.config.deadline;
        let mut nodes = Self { reached: BTreeMap::new(), failed: BTreeMap::new(), deadline };
        let mut endpoints = args.endpoints()?;
        for _ in 0..first.nodes.len() * DIALS_PER_NODE {
            let dialled = dial_all(args, std::mem::take(&mut endpoints)).await?;
            for (address, answer) in dialled {
                let Some((client, status)) = answer.ok().filter(|(_, status)| is_member(first, status)) else {
                    continue;
                };
                // An address that a node advertises is no balancer.
                let is_own = first.nodes.iter().any(|listed| listed.node == status.node && listed.client == address);
                endpoints.extend((!is_own).then_some(address));
                nodes.reached.entry(status.node).or_insert(client);
            }
            if first.nodes.iter().all(|listed| nodes.reached.contains_key(&listed.node)) {
                return Ok(nodes);
            }
        }
        let others: Vec<_> = first.nodes.iter().filter(|listed| !nodes.reached.contains_key(&listed.node)).collect();
        let advertised = dial_all(args, others.iter().map(|listed| listed.client.clone()).collect()).await?;
        for listed in others {
            match advertised[&listed.client].clone().and_then(|met| if_listed(first, listed, met)) {
                Ok((client, status)) => drop(nodes.reached.insert(status.node, client)),
                Err(error) => drop(nodes.failed.insert(listed.node.clone(), error)),
            }
        }
        Ok(nodes)
    }

    /// The status of each node that answers now, with its connection.
    pub(super) async fn statuses(&self) -> Vec<Met> {
        let ask = async |client: &Client| Some((client.clone(), within(self.deadline, client.status()).await.ok()?));
        join_all(self.reached.values().map(ask)).await.into_iter().flatten().collect()
    }

    /// Makes every node write its dirty lines back. Returns those that did, each with the incarnation of its data
    /// directory.
    pub(super) async fn write_back(&mut self) -> BTreeSet<(String, u64)> {
        let attempts = async |client: &Client| {
            if let Ok(done) = write_back_at(client).await {
                return Ok(done);
            }
            tokio::time::sleep(PAUSE).await;
            write_back_at(client).await
        };
        let answers = join_all(self.reached.values().map(|client| within(WRITE_BACK_MAX, attempts(client)))).await;
        let mut done = BTreeSet::new();
        for (name, answer) in self.reached.keys().zip(answers) {
            match answer {
                Ok(node) => drop(done.insert(node)),
                Err(error) => drop(self.failed.insert(name.clone(), error)),
            }
        }
        done
    }
}

/// The node that answers at each address.
pub(crate) async fn dial_all(
    args: &ClientArgs,
    addresses: Vec<String>,
) -> Result<BTreeMap<String, Result<Met, Error>>, Failure> {
    let ways: Vec<Way> = addresses.iter().map(|address| args.way(vec![address.clone()])).collect::<Result<_, _>>()?;
    Ok(addresses.into_iter().zip(join_all(ways.into_iter().map(dial)).await).collect())
}

/// Makes one node write back its dirty lines of every group. Returns its name and the incarnation of its data
/// directory.
async fn write_back_at(client: &Client) -> Result<(String, u64), Error> {
    let status = client.status().await?;
    if let Some(view) = status.groups.iter().find(|view| view.leader.is_none()) {
        return Err(Error::new(ErrorCode::NoLeader, format!("it knows no leader of group {}", view.group)));
    }
    let answers = join_all(status.groups.iter().map(|view| client.call(WriteBackAll { group: view.group }))).await;
    answers.into_iter().try_for_each(|answer| answer.map(drop))?;
    Ok((status.node, status.incarnation))
}

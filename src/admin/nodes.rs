//! Connects to each node of a cluster, for the commands that ask all of them.
//!
//! From this machine, a node's advertised address may lead nowhere, or to a node of another cluster. So every answer is
//! compared with the list of nodes, and a node that is not found at its address is looked for behind `--endpoints`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use trine_protocol::client::Client;
use trine_protocol::cluster::{NodeAddresses, NodeStatus, Survey};
use trine_protocol::{Error, ErrorCode, Response};

use crate::findings::{self, Answers};
use crate::terminal::Failure;
use crate::terminal::client::{ClientArgs, Way};

/// Timeout for each node, so that a dead one does not delay the answers of the others.
const NODE_MAX: Duration = Duration::from_secs(1);

/// A client of each node with that node's status, by the node's name.
pub(crate) type Reached = BTreeMap<String, Result<(Client, NodeStatus), Error>>;

/// The expiry of each node's certificate in seconds since 1970, where TLS has shown it.
pub(crate) type Expiries = BTreeMap<String, u64>;

/// The answers of the nodes, and how they came.
pub(crate) struct Asked {
    pub(crate) first: NodeStatus,
    pub(crate) answers: Answers,
    /// A client of each node that this machine reaches.
    pub(crate) clients: BTreeMap<String, Client>,
    pub(crate) expiries: Expiries,
    /// For each node that this machine does not reach: the node that has asked it instead.
    pub(crate) through: BTreeMap<String, String>,
}

/// Asks one node for the list of nodes, and then each node on it.
pub(crate) async fn ask(client: &Client, args: &ClientArgs) -> Result<(NodeStatus, Answers), Failure> {
    let Asked { first, answers, .. } = ask_each(client, args).await?;
    Ok((first, answers))
}

pub(crate) async fn ask_each(client: &Client, args: &ClientArgs) -> Result<Asked, Failure> {
    let first = client.status().await?;
    let (mut answers, mut expiries, mut through) = (Answers::new(), Expiries::new(), BTreeMap::new());
    let mut clients = BTreeMap::new();
    for (name, reached) in reach(args, &first).await? {
        if let Some(end) = reached.as_ref().ok().and_then(|(client, _)| client.certificate_ends()) {
            expiries.insert(name.clone(), end);
        }
        clients.extend(reached.iter().map(|(client, _)| (name.clone(), client.clone())));
        // Behind a load balancer, another connection may have led to another node.
        let own = |error| if name == first.node { Ok(first.clone()) } else { Err(error) };
        let answer = reached.map(|(_, status)| status).or_else(own);
        answers.insert(name, answer);
    }
    if answers.values().any(Result::is_err)
        && let Ok(Response::Survey(surveyed)) = client.call(Survey {}).await
    {
        for older in &surveyed.older {
            if let Some(Err(error)) = answers.get_mut(&older.node) {
                *error = findings::too_old(&older.node, &older.version);
            }
        }
        for status in &surveyed.nodes {
            if let Some(answer @ Err(_)) = answers.get_mut(&status.node) {
                through.insert(status.node.clone(), surveyed.nodes[0].node.clone());
                *answer = Ok(status.clone());
            }
        }
    }
    Ok(Asked { first, answers, clients, expiries, through })
}

/// Connects to each node that `first` lists.
pub(crate) async fn reach(args: &ClientArgs, first: &NodeStatus) -> Result<Reached, Failure> {
    let way = args.way(Vec::new())?;
    let at_own_address = async |listed: &NodeAddresses| {
        let answer = ask_one(way.clone(), &listed.client).await.and_then(|(client, status)| {
            if is_listed(first, listed, &status) {
                return Ok((client, status));
            }
            let message = format!("from this machine, {} leads to another node", listed.client);
            Err(Error::new(ErrorCode::Unreachable, message))
        });
        (listed.node.clone(), answer)
    };
    let mut reached: Reached = join_all(first.nodes.iter().map(at_own_address)).await.into_iter().collect();
    if reached.values().all(Result::is_ok) {
        return Ok(reached);
    }
    let mut once = way.clone();
    once.config.retry = false;
    for (client, status) in
        join_all(args.endpoints.iter().map(|it| ask_one(once.clone(), it))).await.into_iter().flatten()
    {
        if first.nodes.iter().any(|listed| is_listed(first, listed, &status))
            && let Some(answer @ Err(_)) = reached.get_mut(&status.node)
        {
            *answer = Ok((client, status));
        }
    }
    Ok(reached)
}

async fn ask_one(mut way: Way, address: &str) -> Result<(Client, NodeStatus), Error> {
    way.config.endpoints = vec![address.to_owned()];
    way.config.deadline = way.config.deadline.min(NODE_MAX);
    let client = way.connect().await?;
    let status = client.status().await?;
    Ok((client, status))
}

/// Whether a status belongs to a node in the list of `first`. A node that lost its disk has another incarnation, and
/// reports that it takes no part.
pub(crate) fn is_listed(first: &NodeStatus, listed: &NodeAddresses, status: &NodeStatus) -> bool {
    // A node before 0.2.0 names no incarnation but its own.
    let is_same = if listed.node == first.node {
        status.incarnation == first.incarnation
    } else {
        listed.may_have(status.incarnation) || !status.outside.is_empty()
    };
    is_same && status.cluster_id == first.cluster_id && status.node == listed.node
}

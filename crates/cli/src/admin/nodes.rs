//! Connects to each node of a cluster, for the commands that ask all of them.
//!
//! From this machine, a node's advertised address may lead nowhere, or to a node of another cluster. So every answer is
//! compared with the list of nodes, and a node that is not found at its address is looked for behind `--endpoints`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use trine_diagnostics::Answers;
use trine_protocol::client::Client;
use trine_protocol::cluster::{Examine, NodeAddresses, NodeStatus, Survey};
use trine_protocol::{Error, ErrorCode, Response};

use crate::terminal::Failure;
use crate::terminal::client::{ClientArgs, Way};

/// Timeout for each node, so that a dead one does not delay the answers of the others.
const NODE_MAX: Duration = Duration::from_secs(1);

/// A client of a node, and that node's status.
pub(crate) type Met = (Client, NodeStatus);
/// By the node's name.
pub(crate) type Reached = BTreeMap<String, Result<Met, Error>>;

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
        for status in &surveyed.nodes {
            if let Some(answer @ Err(_)) = answers.get_mut(&status.node) {
                through.insert(status.node.clone(), surveyed.nodes[0].node.clone());
                *answer = Ok(status.clone());
            }
        }
    }
    Ok(Asked { first, answers, clients, expiries, through })
}

/// The vitals of a node, and of all others that it reaches.
pub(crate) async fn examine(client: &Client) -> Result<trine_diagnostics::Measured, Error> {
    serde_json::from_str(&trine_protocol::operations::ask(client, Examine {}).await?.vitals)
        .map_err(|error| Error::new(ErrorCode::MalformedBody, format!("this version cannot read the answer: {error}")))
}

/// Connects to each node that `first` lists.
pub(crate) async fn reach(args: &ClientArgs, first: &NodeStatus) -> Result<Reached, Failure> {
    let way = args.way(Vec::new())?;
    let at_own_address = async |listed: &NodeAddresses| {
        (listed.node.clone(), ask_one(way.clone(), &listed.client).await.and_then(|met| if_listed(first, listed, met)))
    };
    let mut reached: Reached = join_all(first.nodes.iter().map(at_own_address)).await.into_iter().collect();
    if reached.values().all(Result::is_ok) {
        return Ok(reached);
    }
    let mut once = way.clone();
    once.config.retry = false;
    let endpoints = args.endpoints()?;
    let behind_endpoints = join_all(endpoints.iter().map(|endpoint| ask_one(once.clone(), endpoint))).await;
    for (client, status) in behind_endpoints.into_iter().flatten() {
        if is_member(first, &status)
            && let Some(answer @ Err(_)) = reached.get_mut(&status.node)
        {
            *answer = Ok((client, status));
        }
    }
    Ok(reached)
}

async fn ask_one(mut way: Way, address: &str) -> Result<Met, Error> {
    way.config.endpoints = vec![address.to_owned()];
    way.config.deadline = way.config.deadline.min(NODE_MAX);
    way.meet().await
}

/// Turns down the answer at a node's address if another node has given it.
pub(crate) fn if_listed(first: &NodeStatus, listed: &NodeAddresses, met: Met) -> Result<Met, Error> {
    if is_listed(first, listed, &met.1) {
        return Ok(met);
    }
    Err(Error::new(ErrorCode::Unreachable, format!("from this machine, {} leads to another node", listed.client)))
}

/// Whether a status belongs to any node in the list of `first`.
pub(crate) fn is_member(first: &NodeStatus, status: &NodeStatus) -> bool {
    first.nodes.iter().any(|listed| is_listed(first, listed, status))
}

/// Whether a status belongs to a node in the list of `first`. A node that lost its disk has another incarnation, and
/// reports that it takes no part.
fn is_listed(first: &NodeStatus, listed: &NodeAddresses, status: &NodeStatus) -> bool {
    // A node before 0.2.0 names no incarnation but its own.
    let is_same = if listed.node == first.node {
        status.incarnation == first.incarnation
    } else {
        listed.may_have(status.incarnation) || !status.outside.is_empty()
    };
    is_same && status.cluster_id == first.cluster_id && status.node == listed.node
}

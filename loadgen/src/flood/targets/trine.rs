//! Trine, flooded through one of its interfaces.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::json;
use trine_protocol::client::Client;

use crate::cluster::{NODES, failure};
use crate::failure::Failure;
use crate::nodes::trine::{TrineServer, check_leaders, node_name, tags};
use crate::nodes::{Layout, Server as _, retry};
use crate::rest::http::{Address, User};
use crate::{clock, native, sqs};

use super::super::Interface;
use super::super::bystanders::{Bystanders, aside, check_all};
use super::{Sender, Setback, Target, addresses, open, share, trine_leases};

const QUEUE: &str = "loadgen-flood";

/// A cluster of Trine.
pub(in super::super) struct TrineTarget {
    interface: Interface,
    endpoints: Vec<String>,
    http: Vec<Address>,
    sqs: Vec<Address>,
    /// A client of each node, for what is not measured.
    observers: Vec<Client>,
    /// The message itself for a native sender, and the whole request for one over HTTP.
    payload: Bytes,
    /// The steps so far. Each has new locks and jobs, because those that an earlier one has lost may still be held.
    steps: Cell<u32>,
}

/// The way of a sender to its node.
pub(in super::super) enum Link {
    Native(Client),
    Rest(User),
    Sqs(User),
}

impl Sender for (Link, Bytes) {
    async fn send(&self) -> Result<(), Setback> {
        let (link, payload) = (&self.0, self.1.clone());
        match link {
            Link::Native(client) => drop(client.enqueue(QUEUE, payload).await.map_err(Failure::from)?),
            Link::Rest(user) => {
                let response = user.post(0, "/v1/queue/send", payload).await?;
                let retry_after = response.retry_after;
                response.require_success().map_err(|failure| Setback { failure, retry_after })?;
            }
            Link::Sqs(user) => drop(sqs::act(user, "AmazonSQS.SendMessage", payload).await?),
        }
        Ok(())
    }
}

/// Connects a client that knows only one node.
async fn connect_to(endpoint: &String, number: usize) -> Result<Client, Failure> {
    native::connect(std::slice::from_ref(endpoint), None, number).await
}

/// Opens the `number`th connection over HTTP, to the nodes in turn.
async fn open_user(nodes: &[Address], number: usize) -> Result<User, Failure> {
    let user = User::new(std::slice::from_ref(&nodes[number % nodes.len()]));
    // Any answer will do.
    user.get(0, "/healthz").await?;
    Ok(user)
}

impl TrineTarget {
    pub(in super::super) async fn connect(layout: &Layout, interface: Interface, body: Bytes) -> Result<Self, Failure> {
        let endpoints = layout.endpoints();
        let (http, sqs) = (addresses(|node| layout.http(node))?, addresses(|node| layout.sqs(node))?);
        let observers = open(endpoints.len(), async |node| connect_to(&endpoints[node], node).await).await?;
        retry("waiting for the leaders", async || check_leaders(&observers[0]).await).await?;
        let text = String::from_utf8_lossy(&body);
        let payload = match interface {
            Interface::Native | Interface::Connections => body.clone(),
            Interface::Rest => sqs::encoded(&json!({ "queue": QUEUE, "body": { "text": text } })),
            Interface::Sqs => {
                let url = sqs::create_queue(&User::new(&sqs), QUEUE).await?;
                sqs::encoded(&json!({ "QueueUrl": url, "MessageBody": text }))
            }
        };
        Ok(Self { interface, endpoints, http, sqs, observers, payload, steps: Cell::new(0) })
    }

    fn group(&self) -> u32 {
        self.observers[0].ring().group_of_queue(QUEUE)
    }

    /// The index of the node that leads the queue's group.
    async fn leader(&self) -> Result<usize, Failure> {
        let groups = self.observers[0].status().await?.groups;
        let leader = groups.into_iter().find(|status| status.group == self.group()).and_then(|status| status.leader);
        let index = (1..=NODES).position(|node| Some(node_name(node)) == leader);
        index.ok_or_else(|| failure("the queue's group has no leader".into()))
    }

    /// A client's first send opens its session and finds its route, which is not part of the flood.
    async fn open_client(&self, node: usize, number: usize) -> Result<Client, Failure> {
        let client = connect_to(&self.endpoints[node % self.endpoints.len()], number).await?;
        client.enqueue(QUEUE, "first").await?;
        Ok(client)
    }
}

impl Target for TrineTarget {
    type Sender = (Link, Bytes);

    async fn senders(&self, concurrency: usize) -> Result<Vec<Self::Sender>, Failure> {
        let links = match self.interface {
            Interface::Native => {
                let clients = share(concurrency, async |number| self.open_client(number, number).await).await?;
                clients.into_iter().map(Link::Native).collect()
            }
            Interface::Connections => {
                // A client of another node would turn to the leader, and leave an idle connection behind.
                let leader = self.leader().await?;
                open(concurrency, async |number| self.open_client(leader, number).await.map(Link::Native)).await?
            }
            Interface::Rest => {
                open(concurrency, async |number| open_user(&self.http, number).await.map(Link::Rest)).await?
            }
            Interface::Sqs => {
                open(concurrency, async |number| open_user(&self.sqs, number).await.map(Link::Sqs)).await?
            }
        };
        Ok(links.into_iter().map(|link| (link, self.payload.clone())).collect())
    }

    async fn purge(&self) -> Result<(), Failure> {
        self.observers[0].purge(QUEUE, None).await?;
        Ok(())
    }

    async fn bystanders(&self, senders: &[Self::Sender]) -> Result<Bystanders, Failure> {
        let mut clients = Vec::new();
        for (node, endpoint) in self.endpoints.iter().cloned().enumerate() {
            clients.push(aside(async move { connect_to(&endpoint, node).await }).await?);
        }
        // The senders take the nodes in turn, so this one's requests have the longer way, through a follower.
        let follower = (self.leader().await? + 1) % self.endpoints.len();
        if let (Link::Native(flooding), _) = &senders[follower % senders.len()] {
            clients.push(flooding.clone());
        }

        let step = self.steps.replace(self.steps.get() + 1);
        let tag = tags(self.observers[0].ring()).swap_remove(self.group() as usize);
        let mut bystanders = Bystanders::default();
        for (number, client) in clients.into_iter().enumerate() {
            let name = format!("loadgen-{{{tag}}}-{step}-{number}");
            let asked = clock::now();
            let work = aside(trine_leases::begin(client, name)).await?;
            bystanders.hold(work.locks, asked);
            bystanders.hold(work.jobs, asked);
            bystanders.accompany(work.rival.keep_receiving());
        }
        bystanders.check_readiness(&self.http, TrineServer::READY_PATH);
        Ok(bystanders)
    }

    async fn check_settled(&self) -> Result<(), Failure> {
        check_all(&self.http, TrineServer::READY_PATH).await
    }

    async fn terms(&self) -> Result<Option<u64>, Failure> {
        let mut newest_terms = BTreeMap::<u32, u64>::new();
        for observer in &self.observers {
            for status in observer.status().await?.groups {
                let term = newest_terms.entry(status.group).or_default();
                *term = status.term.max(*term);
            }
        }
        Ok(Some(newest_terms.values().sum()))
    }
}

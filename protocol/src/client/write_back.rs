//! Write-backs after a failover. They go to the chosen node, and to every node that has taken writes in its place.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::call::Call;
use super::endpoint::Endpoint;
use super::mutex::Mutex;
use super::route::Chosen;
use super::{Client, answer};
use crate::cache::{AllWrittenBack, WriteBackAll};
use crate::command::{Request, Response};
use crate::error::{Error, ErrorCode};
use crate::small_code::SharedSort;

/// The nodes that have taken writes in place of the chosen one, by address.
#[derive(Default)]
pub(super) struct Substitutes(Mutex<BTreeMap<String, Substitute>>);

#[derive(Clone)]
struct Substitute {
    endpoint: Arc<Endpoint>,
    writes: u64,
    /// By group: the value of `writes` before the last successful `WriteBackAll`.
    covered: BTreeMap<u32, u64>,
}

impl Substitutes {
    pub(super) fn note_write(&self, endpoint: &Arc<Endpoint>) {
        let new = || Substitute { endpoint: endpoint.clone(), writes: 0, covered: BTreeMap::new() };
        self.0.lock().entry(endpoint.address().into()).or_insert_with(new).writes += 1;
    }

    fn note_covered(&self, before: &Substitute, group: u32) {
        if let Some(substitute) = self.0.lock().get_mut(before.endpoint.address()) {
            substitute.covered.insert(group, before.writes);
        }
    }

    fn all(&self) -> Vec<Substitute> {
        self.0.lock().values().cloned().collect()
    }
}

/// Only the key's last writer succeeds. The nodes are asked at the same time, so that one that is down does not use up the deadline.
pub(super) async fn key(client: &Client, request: &Request) -> Result<Response, Error> {
    let mut calls = FuturesUnordered::new();
    calls.push(ask(client, client.cache.endpoint.clone(), request));
    calls.extend(client.cache.substitutes.all().into_iter().map(|other| ask(client, other.endpoint, request)));
    let mut errors = Vec::new();
    while let Some(result) = calls.next().await {
        match result {
            Ok(response) => return Ok(response),
            Err(error) => errors.push(error),
        }
    }
    // A node that has failed in another way may be the writer.
    errors.shared_sort_by_key(|error| error.code == ErrorCode::NotWrittenHere);
    Err(errors.swap_remove(0))
}

/// Succeeds only if every node does. A substitute without new writes is left out, since it may have left the cluster.
pub(super) async fn group(client: &Client, request: &Request, group: u32) -> Result<Response, Error> {
    let mut others = client.cache.substitutes.all();
    others.retain(|other| other.covered.get(&group) != Some(&other.writes));
    let mut calls = vec![ask(client, client.cache.endpoint.clone(), request)];
    calls.extend(others.iter().map(|other| ask(client, other.endpoint.clone(), request)));
    let mut lines = 0;
    for result in futures_util::future::join_all(calls).await {
        lines += answer::<WriteBackAll>(result?)?.lines;
    }
    others.iter().for_each(|other| client.cache.substitutes.note_covered(other, group));
    Ok(Response::WriteBackAll(AllWrittenBack { lines }))
}

async fn ask(client: &Client, endpoint: Arc<Endpoint>, request: &Request) -> Result<Response, Error> {
    // No other node can write back this one's values.
    let fails_over = false;
    Call::new(&client.shared, request, &Chosen::new(endpoint, fails_over)).run().await
}

//! The state that all REST connections share, and the calls of the handlers to the node.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use trine_gateway::{CallOptions, Credentials, new_connection};
use trine_protocol::cache::refuse_parts;
use trine_protocol::operations::Call;
use trine_protocol::placement::Ring;
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_replica::Roster;
use trine_runtime::clock;

use super::RestOptions;
use super::gateway::SharedGateway;
use super::memory::Memory;

/// How long past the deadline the service waits for the node to report `DeadlineExceeded` itself.
const DEADLINE_GRACE_MS: u64 = 500;
/// Retries of a request that gets `TooManyInFlight`: for about a second.
const ATTEMPTS_MAX: u32 = 50;
/// Requests of a batch that are in flight together: a client's fair share of a node.
const TOGETHER_MAX: usize = 64;

/// The REST service of a node, shared by all its connections.
#[derive(Clone)]
pub(crate) struct RestService {
    gateway: SharedGateway,
    common: Arc<Common>,
    /// Present if the service is that of one call stream.
    stream: Option<StreamIds>,
}

#[derive(Clone, Copy)]
struct StreamIds {
    /// [`CallOptions::connection`].
    connection: u64,
    /// The id of the client's copies. It is random, because native clients choose theirs.
    copies: u64,
}

/// The state that is the same for every client.
#[derive(Debug)]
struct Common {
    /// The node's name.
    node: String,
    /// The id of its cluster, and the number of groups.
    cluster: (u64, u32),
    ring: OnceLock<Result<Ring, Error>>,
    options: RestOptions,
}

impl RestService {
    pub(crate) fn new(gateway: SharedGateway, options: RestOptions) -> Self {
        let status = gateway.status();
        let cluster = (status.cluster_id, status.groups.len() as u32);
        let common = Common { node: status.node, cluster, ring: OnceLock::new(), options };
        Self { gateway, common: Arc::new(common), stream: None }
    }

    /// The service for the client with these credentials; None if every client has all permissions.
    ///
    /// # Errors
    /// `Unauthenticated`.
    pub(crate) fn admit(&self, credentials: &Credentials<'_>) -> Result<Option<Self>, Error> {
        let admitted = self.gateway.admit(credentials)?;
        Ok(admitted.map(|gateway| Self { gateway, common: Arc::clone(&self.common), stream: None }))
    }

    /// The service without the client's permissions and limits.
    pub(crate) fn unchecked(&self) -> Self {
        Self { gateway: self.gateway.unchecked(), common: Arc::clone(&self.common), stream: None }
    }

    /// The service for one call stream of the client with this gateway.
    pub(crate) fn for_stream(&self, gateway: SharedGateway) -> Result<Self, getrandom::Error> {
        let stream = StreamIds { connection: new_connection(), copies: getrandom::u64()? | 1 };
        Ok(Self { gateway, common: Arc::clone(&self.common), stream: Some(stream) })
    }

    /// The id of the copies of this service's stream; 0 if it has none.
    pub(crate) fn copies(&self) -> u64 {
        self.stream.map_or(0, |stream| stream.copies)
    }

    /// HTTP requests have no order among each other, unlike the calls of a stream.
    fn connection(&self) -> u64 {
        self.stream.map_or_else(new_connection, |stream| stream.connection)
    }

    pub(crate) fn ring(&self) -> Result<&Ring, Error> {
        self.common.ring.get_or_init(|| Ring::new(self.common.cluster.1)).as_ref().map_err(Clone::clone)
    }

    pub(crate) fn cluster(&self) -> (u64, u32) {
        self.common.cluster
    }

    /// The list of nodes, once the cluster is bootstrapped and has let this node in.
    ///
    /// # Errors
    /// `NotReady` at the deadline.
    pub(crate) async fn bootstrapped(&self) -> Result<Roster, Error> {
        let bootstrapped =
            tokio::time::timeout(Duration::from_millis(self.options().deadline_ms), self.gateway.bootstrapped());
        bootstrapped
            .await
            .map_err(|_| Error::new(ErrorCode::NotReady, "this node is not yet part of a cluster that serves"))
    }

    pub(crate) fn options(&self) -> &RestOptions {
        &self.common.options
    }

    pub(crate) fn node(&self) -> &str {
        &self.common.node
    }

    pub(crate) fn gateway(&self) -> &SharedGateway {
        &self.gateway
    }

    /// A share of the memory for requests and answers, without any bytes yet.
    pub(crate) fn memory(&self) -> Memory {
        let mut share = self.options().memory.share();
        if let Some(own) = self.gateway.memory() {
            share.belongs_to(own);
        }
        Memory::new(share)
    }

    /// Sends a request to the node, and waits a little longer than the deadline that the node has.
    ///
    /// # Errors
    /// The node's error, or `DeadlineExceeded` if it does not answer.
    pub(crate) fn call(&self, request: impl Into<Request>) -> BoxFuture<'_, Result<Response, Error>> {
        self.call_waiting(request, 0)
    }

    /// Calls the node, and repeats the call up to `retries` times after `TooManyInFlight`. Most clients would answer
    /// that error by sending the request again at once.
    async fn answer(&self, request: Request, options: CallOptions, retries: u32) -> Result<Response, Error> {
        // Only a client with its own memory quota has such a limit.
        let again = self.gateway.memory().map(|_| request.clone());
        let mut answer = self.gateway.call(request, options.clone()).await;
        for _ in 0..retries {
            let (Err(error), Some(request)) = (&answer, &again) else { break };
            if error.code != ErrorCode::TooManyInFlight {
                break;
            }
            tokio::time::sleep(Duration::from_millis(error.retry_after_ms.into())).await;
            answer = self.gateway.call(request.clone(), options.clone()).await;
        }
        answer
    }

    /// Like [`RestService::call`], for a request that may additionally wait `wait_ms` at the node.
    ///
    /// # Errors
    /// As [`RestService::call`].
    pub(crate) fn call_waiting(
        &self,
        request: impl Into<Request>,
        wait_ms: u32,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(self.call_with_retries(request.into(), self.connection(), wait_ms, ATTEMPTS_MAX))
    }

    /// Executes requests, [`TOGETHER_MAX`] at a time, and starts none after the deadline.
    async fn call_in_rounds(&self, requests: Vec<Request>) -> Vec<Result<Response, Error>> {
        let until_us = clock::mono_us() + self.options().deadline_ms * 1_000;
        let mut results = Vec::with_capacity(requests.len());
        let mut left = VecDeque::from(requests);
        let connection = self.connection();
        while !left.is_empty() && clock::mono_us() < until_us {
            let mut round = Vec::new();
            for request in left.iter().take(TOGETHER_MAX) {
                // No wait and no retries: the first poll decides the order of execution, so a request that retried by
                // itself could be overtaken by later ones.
                let mut call = self.call_with_retries(request.clone(), connection, 0, 0).boxed();
                match (&mut call).now_or_never() {
                    Some(Err(error)) if error.code == ErrorCode::TooManyInFlight => break,
                    Some(result) => round.push(ready(result).boxed()),
                    None => round.push(call),
                }
            }
            if round.is_empty() {
                round.push(self.call(left[0].clone()));
            }
            left.drain(..round.len());
            for call in round {
                results.push(call.await);
            }
        }
        let late = Error::new(ErrorCode::Overloaded, "the time for the request ended before this part: send it again");
        results.extend(left.iter().map(|_| Err(late.clone())));
        results
    }

    async fn call_with_retries(
        &self,
        request: Request,
        connection: u64,
        wait_ms: u32,
        retries: u32,
    ) -> Result<Response, Error> {
        let deadline = Duration::from_millis(self.options().deadline_ms + u64::from(wait_ms));
        let answer = self.answer(request, CallOptions::of_connection(connection, deadline), retries);
        match tokio::time::timeout(deadline + Duration::from_millis(DEADLINE_GRACE_MS), answer).await {
            Ok(result) => result.and_then(refuse_parts),
            Err(_) => Err(Error::new(ErrorCode::DeadlineExceeded, ErrorCode::DeadlineExceeded.meaning())),
        }
    }
}

/// Dropping a call gives back its deliveries, as the default of [`Call::first_deliveries`] requires.
impl Call for RestService {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        let wait_ms = request.wait_ms();
        self.call_waiting(request, wait_ms)
    }

    fn call_all(&self, requests: Vec<Request>) -> BoxFuture<'_, Vec<Result<Response, Error>>> {
        Box::pin(self.call_in_rounds(requests))
    }
}

//! The node as handlers see it.

use std::collections::VecDeque;
use std::future::ready;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::HeaderMap;
use trine_protocol::cluster::NodeStatus;
use trine_protocol::{Error, ErrorCode, Request, Response};

use crate::clock;
use crate::gateway::Gateway;
use crate::rest::room::Room;
use crate::rest::service::RestService;

/// Requests of a batch that are in flight together: a client's share of a node that others use too.
const TOGETHER_MAX: usize = 64;

type Call<'a> = BoxFuture<'a, Result<Response, Error>>;

/// [`RestService`] without the type of its gateway.
pub(in crate::rest) trait Node: Sync {
    fn call_waiting(&self, request: Request, wait_ms: u32) -> Call<'_>;
    /// Fails at its first poll if the client has too many requests in flight.
    fn call_once(&self, request: Request) -> Call<'_>;
    fn share(&self) -> Room;
    fn status(&self) -> NodeStatus;
    fn deadline_ms(&self) -> u64;
}

impl<G: Gateway> Node for RestService<G> {
    fn call_waiting(&self, request: Request, wait_ms: u32) -> Call<'_> {
        Box::pin(RestService::call_waiting(self, request, wait_ms))
    }

    fn call_once(&self, request: Request) -> Call<'_> {
        Box::pin(self.call_with_retries(request, 0, 0))
    }

    fn share(&self) -> Room {
        RestService::share(self)
    }

    fn status(&self) -> NodeStatus {
        self.gateway().status()
    }

    fn deadline_ms(&self) -> u64 {
        self.options().deadline_ms
    }
}

/// The node with the rights of one client, and the head of its request.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    pub(super) node: &'a dyn Node,
    pub(super) headers: &'a HeaderMap,
}

/// The time after which a handler begins no further request.
pub(super) struct Deadline(u64);

impl Deadline {
    pub(super) fn is_over(&self) -> bool {
        clock::mono_us() >= self.0
    }
}

impl<'a> Caller<'a> {
    pub(super) fn call(self, request: Request) -> Call<'a> {
        self.node.call_waiting(request, 0)
    }

    pub(super) fn deadline(self) -> Deadline {
        Deadline(clock::mono_us() + self.node.deadline_ms() * 1_000)
    }

    /// Executes requests, those of one group in their order, and returns the result of each.
    pub(super) async fn call_all(self, requests: Vec<Request>) -> Vec<Result<Response, Error>> {
        let deadline = self.deadline();
        let mut results = Vec::with_capacity(requests.len());
        let mut left = VecDeque::from(requests);
        while !left.is_empty() && !deadline.is_over() {
            let mut round = Vec::new();
            for request in left.iter().take(TOGETHER_MAX) {
                // The first poll decides the order. A request that retried by itself could be overtaken.
                let mut call = self.node.call_once(request.clone());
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

    /// The same for steps that may all be repeated. Begins none unless all are valid.
    pub(super) async fn call_each(self, requests: Vec<Request>) -> Result<Vec<Response>, Error> {
        requests.iter().try_for_each(Request::check)?;
        self.call_all(requests).await.into_iter().collect()
    }
}

/// The message in a response. Returns from the function if the response is that of another command.
macro_rules! answer {
    ($command:ident, $response:expr) => {
        match $response {
            trine_protocol::Response::$command(answer) => answer,
            other => Err($crate::rest::service::mismatch(&other))?,
        }
    };
}
pub(super) use answer;

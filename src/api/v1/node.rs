//! The node as handlers see it.

use futures_util::future::BoxFuture;
use hyper::HeaderMap;
use trine_protocol::cluster::NodeStatus;
use trine_protocol::operations::Call;
use trine_protocol::placement::Ring;
use trine_protocol::{Error, Request, Response};

use crate::api::http::room::Room;
use crate::api::http::service::RestService;
use crate::clock;
use crate::gateway::Gateway;
use crate::gateway::inquiry::{Inquired, Question, Rights};

type Pending<'a> = BoxFuture<'a, Result<Response, Error>>;

/// [`RestService`] without the type of its gateway.
pub(in crate::api) trait Node: Call {
    fn call_waiting(&self, request: Request, wait_ms: u32) -> Pending<'_>;
    fn share(&self) -> Room;
    fn status(&self) -> NodeStatus;
    fn inquire(&self, question: Question) -> BoxFuture<'_, Result<Inquired, Error>>;
    fn rights(&self) -> Rights;
    fn deadline_ms(&self) -> u64;
}

impl<G: Gateway> Node for RestService<G> {
    fn call_waiting(&self, request: Request, wait_ms: u32) -> Pending<'_> {
        Box::pin(RestService::call_waiting(self, request, wait_ms))
    }

    fn share(&self) -> Room {
        RestService::share(self)
    }

    fn status(&self) -> NodeStatus {
        self.gateway().status()
    }

    fn inquire(&self, question: Question) -> BoxFuture<'_, Result<Inquired, Error>> {
        self.gateway().inquire(question)
    }

    fn rights(&self) -> Rights {
        self.gateway().rights()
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

impl<'a> Caller<'a> {
    pub(super) fn call(self, request: Request) -> Pending<'a> {
        self.node.call_waiting(request, 0)
    }

    pub(super) fn groups(self) -> u32 {
        self.node.status().groups.len() as u32
    }

    pub(super) fn ring(self) -> Result<Ring, Error> {
        Ring::new(self.groups())
    }

    /// Tells whether a handler that starts now may still start another request.
    pub(super) fn has_time(self) -> impl Fn() -> bool + Sync + use<> {
        let until_us = clock::mono_us() + self.node.deadline_ms() * 1_000;
        move || clock::mono_us() < until_us
    }
}

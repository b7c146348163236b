//! The node as handlers see it.

use std::sync::OnceLock;

use futures_util::future::BoxFuture;
use hyper::HeaderMap;
use trine_protocol::cluster::NodeStatus;
use trine_protocol::operations::{Call, ask};
use trine_protocol::placement::Ring;
use trine_protocol::{Error, Request, Response, Rpc};

use crate::api::http::memory::Memory;
use crate::api::http::reply::Effect;
use crate::api::http::service::RestService;
use crate::clock;
use crate::gateway::Gateway;
use crate::gateway::inquiry::{ClientPermissions, Inquired, Question};
use crate::gateway::test_clock::TestClock;

use super::json::Encoding;

type Pending<'a> = BoxFuture<'a, Result<Response, Error>>;

/// [`RestService`] without the type of its gateway.
pub(in crate::api) trait Node: Call {
    fn call_waiting(&self, request: Request, wait_ms: u32) -> Pending<'_>;
    fn memory(&self) -> Memory;
    fn status(&self) -> NodeStatus;
    fn level(&self) -> u32;
    fn inquire(&self, question: Question) -> BoxFuture<'_, Result<Inquired, Error>>;
    fn client_permissions(&self) -> ClientPermissions;
    fn deadline_ms(&self) -> u64;
    fn clock(&self) -> Option<&TestClock>;
}

impl<G: Gateway> Node for RestService<G> {
    fn call_waiting(&self, request: Request, wait_ms: u32) -> Pending<'_> {
        Box::pin(RestService::call_waiting(self, request, wait_ms))
    }

    fn memory(&self) -> Memory {
        RestService::memory(self)
    }

    fn status(&self) -> NodeStatus {
        self.gateway().status()
    }

    fn level(&self) -> u32 {
        self.gateway().level()
    }

    fn inquire(&self, question: Question) -> BoxFuture<'_, Result<Inquired, Error>> {
        self.gateway().inquire(question)
    }

    fn client_permissions(&self) -> ClientPermissions {
        self.gateway().client_permissions()
    }

    fn deadline_ms(&self) -> u64 {
        self.options().deadline_ms
    }

    fn clock(&self) -> Option<&TestClock> {
        self.options().clock.as_ref()
    }
}

/// The node with the permissions of one client, and the head of its request.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    pub(super) node: &'a dyn Node,
    pub(super) headers: &'a HeaderMap,
    pub(super) encoding: Encoding,
    pub(super) effect: &'a OnceLock<Effect>,
}

impl Caller<'_> {
    pub(super) fn ask<R: Rpc>(self, request: R) -> impl Future<Output = Result<R::Answer, Error>> {
        ask(self.node, request)
    }

    /// Notes what happens if the answer cannot be sent. The handler must not wait or fail afterwards.
    pub(super) fn note(self, effect: Effect) {
        self.effect.set(effect).expect("a handler notes one effect");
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

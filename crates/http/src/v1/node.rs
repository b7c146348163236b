//! The node as handlers see it.

use std::sync::OnceLock;

use hyper::HeaderMap;
use trine_protocol::operations::ask;
use trine_protocol::placement::Ring;
use trine_protocol::{Error, Rpc};
use trine_runtime::clock;

use super::json::Encoding;
use crate::http::reply::Effect;
use crate::http::service::RestService;

/// The node with the permissions of one client, and the head of its request.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    pub(super) node: &'a RestService,
    pub(super) headers: &'a HeaderMap,
    pub(super) encoding: Encoding,
    pub(super) effect: &'a OnceLock<Effect>,
}

impl<'a> Caller<'a> {
    pub(super) fn ask<R: Rpc>(self, request: R) -> impl Future<Output = Result<R::Answer, Error>> {
        ask(self.node, request)
    }

    /// Notes what happens if the answer cannot be sent. The handler must not wait or fail afterwards.
    pub(super) fn note(self, effect: Effect) {
        self.effect.set(effect).expect("a handler notes one effect");
    }

    pub(super) fn groups(self) -> u32 {
        self.node.cluster().1
    }

    pub(super) fn ring(self) -> Result<&'a Ring, Error> {
        self.node.ring()
    }

    /// Tells whether a handler that starts now may still start another request.
    pub(super) fn has_time(self) -> impl Fn() -> bool + Sync + use<> {
        let until_us = clock::mono_us() + self.node.options().deadline_ms * 1_000;
        move || clock::mono_us() < until_us
    }
}

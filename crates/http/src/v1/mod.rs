//! The complete API: `/v1/queue/...`, `/v1/job/...`, `/v1/topic/...`, `/v1/schedule/...`, `/v1/lock/...`, `/v1/cache/...`,
//! `/v1/transact`, `/v1/cluster/show`, `/v1/access/*` and `/v1/clock/advance`.
//!
//! Every route is a `POST` of one JSON object, and is answered with one. Both are declared over the structs that hold
//! their values, with one row for each member (`declare`). From the rows follow the reader, the writer, and the shape
//! that `check` validates a request against and `describe` writes as JSON Schema. To add a route, add it to the
//! `routes!` of its service.
//!
//! The routes for queues are adapters of [`trine_protocol::operations`]. One of them also answers `GET`: see `events`.
//!
//! # Invariants
//! * A request gets 422 if and only if it breaks its schema. What the cluster refuses is 409: see `error`.
//! * Nothing in a request is ignored. Unknown, repeated and null members are refused, and so is a query.
//! * An answer that brings messages, locks or a fill lease says so (`Caller::note`), so that they go back if it
//!   cannot be sent.
//! * Nothing here is generic over the gateway, so it is compiled once.
//!
//! # Caveats
//! * JSON Schema counts characters, and the cluster counts bytes. A name that is too long in bytes only gets 409 with
//!   `TooLarge`.
//! * A route that takes several requests to the node is not atomic. Its summary says what to do if it fails half-way.

#[macro_use]
mod declare;

mod cache;
mod check;
mod children;
mod clock;
mod cluster;
mod common;
mod copies;
mod cursor;
mod deliveries;
pub(crate) mod describe;
pub(crate) mod error;
pub(crate) mod events;
mod figures;
mod form;
mod history;
mod input;
mod job_history;
mod jobs;
mod json;
mod lists;
mod locks;
mod losses;
mod manage;
mod node;
pub mod objects;
mod policy;
mod profile;
mod queries;
mod reruns;
mod schedules;
mod search;
mod send;
mod shape;
mod steps;
mod topics;
mod trace;
mod transact;
mod workers;

use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};

use futures_util::future::BoxFuture;
use hyper::{HeaderMap, StatusCode};

use super::http::reply::{Failure, Reply};

use crate::http::service::RestService;
pub(super) use check::{check, check_call};
pub(super) use copies::notice;
use input::Input;
use json::Json;
use node::Caller;
use shape::Kind;

type Answering<'a> = BoxFuture<'a, Result<Json, Failure>>;

/// One route.
pub(crate) struct Route {
    pub(crate) path: &'static str,
    summary: &'static str,
    /// Whether it changes anything.
    pub(crate) changes: bool,
    request: Kind,
    /// A valid body. The documentation offers it and tests send it.
    pub(crate) example: &'static str,
    response: Kind,
    handler: for<'a> fn(Caller<'a>, &mut Input) -> Answering<'a>,
}

/// Every route, in the order of the documentation.
const TABLE: &[&[Route]] = &[
    send::ROUTES,
    deliveries::ROUTES,
    queries::ROUTES,
    search::ROUTES,
    figures::ROUTES,
    history::ROUTES,
    losses::ROUTES,
    jobs::ROUTES,
    steps::ROUTES,
    children::ROUTES,
    events::ROUTES,
    manage::ROUTES,
    profile::ROUTES,
    job_history::ROUTES,
    reruns::ROUTES,
    workers::ROUTES,
    topics::ROUTES,
    schedules::ROUTES,
    locks::ROUTES,
    cache::ROUTES,
    lists::ROUTES,
    transact::ROUTES,
    cluster::ROUTES,
    clock::ROUTES,
];

pub(crate) fn all() -> impl Iterator<Item = &'static Route> {
    TABLE.iter().copied().flatten()
}

pub(crate) fn find(path: &str) -> Option<&'static Route> {
    find_on_stream(path.strip_prefix("/v1/")?).filter(|route| !is_about_copies(route))
}

/// The route that a call on a stream names, without `/v1/`.
pub(crate) fn find_on_stream(name: &str) -> Option<&'static Route> {
    static BY_NAME: LazyLock<BTreeMap<&str, &Route>> =
        LazyLock::new(|| all().chain(copies::ROUTES).map(|route| (&route.path["/v1/".len()..], route)).collect());
    BY_NAME.get(name).copied()
}

pub(crate) fn is_about_copies(route: &Route) -> bool {
    copies::ROUTES.iter().any(|known| known.path == route.path)
}

impl Route {
    /// Executes a request that [`check()`] has accepted.
    pub(crate) async fn perform(
        &self,
        node: &RestService,
        headers: &HeaderMap,
        mut input: Input,
    ) -> Result<Reply, Failure> {
        let (encoding, effect) = (common::encoding(&mut input), OnceLock::new());
        let json = (self.handler)(Caller { node, headers, encoding, effect: &effect }, &mut input).await?;
        Ok(json.reply(StatusCode::OK).with_effect(effect.into_inner().unwrap_or_default()).changing(self.changes))
    }
}

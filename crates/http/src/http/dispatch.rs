//! Answers requests: checks for cross-site requests, receives the body, finds the route, validates, and calls the
//! handler.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use futures_util::stream::{BoxStream, StreamExt};
use http_body_util::Full;
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{ALLOW, CONNECTION, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::http::request::Parts;
use hyper::http::uri::Scheme;
use hyper::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use trine_gateway::connection_slots::{Full as NoSlot, Slot};
use trine_gateway::{Credentials, log_limit};
use trine_protocol::needs::{Action, Need};
use trine_protocol::{Error, ErrorCode};
use trine_replica::claim::Won;
use trine_telemetry::metrics::{self, Refused};
use trine_tls::{Pass, Proof};

use super::connection::LAST_ANSWER_MAX;
use super::event_source::{self, EventSource};
use super::gateway::SharedGateway;
use super::memory::Memory;
use super::problem::{Part, Problem};
use super::reply::{Failure, Reply};
use super::service::RestService;
use super::socket::Watch;
use super::unknown::Unknown;
use super::{BODY_BYTES_MAX, RestOptions, authorization, body, docs, encoding, host, node, origin};
use crate::compat::field::{Arguments, Checked, check_body, check_query};
use crate::compat::table::{Operation, ROUTES, Route};
use crate::compat::{cache, lock, openapi, queue};
use crate::{console, sqs, stream, v1};

const LOG_TARGET: &str = "trine::api::http::dispatch";

/// More than the names and numbers in the answers of `/enqueue` and `/ack` take.
const ECHO_FRAME_BYTES: usize = 1_024;

/// The pause that a client without a slot is asked for. A refused connection costs about as much as a served send, so
/// thousands that came back every second would take much from the others.
const RECONNECT_AFTER_MS: u32 = 3_000;

/// The routes that continue or end work on a lock or a delivery, and wait for a second at most.
pub(crate) const CONTINUING_WORK: &[&str] = &[
    "/ack",
    "/lock/release",
    "/v1/lock/renew",
    "/v1/lock/hold-at-least",
    "/v1/lock/release",
    "/v1/queue/extend",
    "/v1/queue/ack",
    "/v1/queue/ack-batch",
    "/v1/queue/nack",
    "/v1/queue/decline",
    "/v1/queue/snooze",
    "/v1/queue/progress",
    "/v1/queue/emit",
    "/v1/queue/steps",
    "/v1/queue/resume-steps",
    "/v1/queue/step",
    "/v1/queue/late-step",
    "/v1/queue/ignore-steps",
    "/v1/queue/fail-step",
    "/v1/queue/handle-step",
    "/v1/queue/finish-call",
];

/// The state of the connection that a request arrived on.
pub(crate) struct Arrival {
    /// The identity that the peer has authenticated with TLS.
    pub(crate) proof: Proof,
    /// Whether only programs of this machine reach the address that the connection came to.
    pub(crate) at_loopback: bool,
    /// Whether it uses TLS.
    pub(crate) over_tls: bool,
    /// The gateway of the client that sent the last request. An idle connection counts against that client's limit.
    pub(crate) client: Mutex<Option<SharedGateway>>,
    /// The permission of the peer's certificate, if it has shown one.
    pub(crate) pass: Option<Pass>,
    pub(crate) slot: Slot,
}

impl Arrival {
    /// Counts the connection for the client's identity. A request that `continues_work` needs no slot: a flood that has
    /// taken them all would otherwise cost others their locks and jobs.
    ///
    /// # Errors
    /// `TooManyConnections` if it has no slot, and no other identity at its address has to give one up.
    pub(crate) fn take_turn(&self, client: &SharedGateway, continues_work: bool) -> Result<(), Error> {
        self.slot.serves(client.identity()).or_else(|full| {
            if continues_work && self.slot.stay_for_one_request() {
                return Ok(());
            }
            let (refused, why) = match full {
                NoSlot::Node => (Refused::TooManyConnections, "the node has reached its limit of HTTP connections"),
                NoSlot::Address => {
                    (Refused::TooManyFromAddress, "this address has reached its limit of HTTP connections")
                }
            };
            metrics::node().refuse(refused);
            if let Some(suppressed) = log_limit::allow("too many HTTP connections") {
                tracing::warn!(target: LOG_TARGET, address = %self.slot.address(), suppressed, "an HTTP connection was refused: {why}");
            }
            let error = Error::new(ErrorCode::TooManyConnections, why);
            Err(if continues_work { error } else { error.retry_after(RECONNECT_AFTER_MS) })
        })
    }

    /// Waits until the connection's slot is evicted, and then a little longer, so that an ordinary request still
    /// finishes and only a long wait gets this error.
    pub(crate) async fn displaced(&self) -> Error {
        self.slot.evicted().cancelled().await;
        tokio::time::sleep(LAST_ANSWER_MAX / 2).await;
        let why = "all HTTP connections are taken, and this identity has the most, so this one goes to another";
        Error::new(ErrorCode::DeadlineExceeded, why)
    }

    /// Waits until the peer's certificate is revoked, and returns why.
    pub(crate) async fn withdrawn(&self) -> Error {
        match &self.pass {
            Some(pass) => pass.withdrawn().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until the peer's certificate is revoked, or one of the `changes` revokes the last request's credentials.
    pub(crate) async fn revoked(&self, mut changes: BoxStream<'static, ()>) {
        let is_revoked = || {
            let client = self.client.lock().unwrap_or_else(PoisonError::into_inner);
            // `false`: an HTTP client holds no copies of cache values.
            client.as_ref().is_some_and(|client| client.review(false).is_err())
        };
        tokio::select! {
            _ = self.withdrawn() => {}
            () = async { while changes.next().await.is_some() && !is_revoked() {} } => {}
        }
    }
}

/// Answers a request, whatever it is. Server-sent events take the place of the response's body.
pub(crate) async fn answer(
    service: &RestService,
    arrival: &Arrival,
    disconnect: &Watch,
    request: Request<Incoming>,
) -> (Response<Full<Bytes>>, Option<Box<EventSource>>) {
    let (mut head, incoming) = request.into_parts();
    if arrival.over_tls {
        head.extensions.insert(Scheme::HTTPS);
    }
    let mut events = None;
    let answered = async {
        let is_health_check = head.method != Method::POST && ["/healthz", "/readyz"].contains(&head.uri.path());
        if let Some(endpoint) = service.options().sqs.as_ref().filter(|_| !is_health_check) {
            // Boxed, so that the future of a REST connection stays small.
            return Box::pin(sqs::answer(service, endpoint, arrival, disconnect, &head, incoming)).await;
        }
        let asks_for_stream = head.uri.path() == stream::PATH && !service.options().only_health;
        match admit(service, arrival, &head, is_health_check) {
            Ok(_) if asks_for_stream => {
                (stream::accept(&head).unwrap_or_else(v1::error::reply), incoming.is_end_stream())
            }
            Ok(admitted) if event_source::is_asked_for(&head) && !service.options().only_health => {
                let opened = Box::pin(event_source::open(admitted.as_ref().unwrap_or(service), &head)).await;
                let reply;
                (reply, events) = opened.unwrap_or_else(|failure| (v1::error::reply(failure), None));
                (reply, incoming.is_end_stream())
            }
            Ok(admitted) => tokio::select! {
                biased;
                answered = receive(admitted.as_ref().unwrap_or(service), disconnect, &head, incoming) => answered,
                error = arrival.displaced() => (refusal(&head, error.into()), false),
            },
            Err(failure) => {
                let has_no_body = incoming.is_end_stream();
                // Strangers get no memory for a body. A limit of 0 discards it, so that its sender reads the refusal.
                if matches!(&failure, Failure::Node(error) if error.code == ErrorCode::Unauthenticated) {
                    drop(body::receive(&head, incoming, 0, service.options(), &mut service.memory()).await);
                }
                (refusal(&head, failure), has_no_body)
            }
        }
    };
    let (reply, body_was_read) = tokio::select! {
        biased;
        // Dropping the request cancels its wait.
        error = arrival.withdrawn() => (refusal(&head, error.into()), false),
        answered = answered => answered,
    };
    tracing::debug!(target: LOG_TARGET, method = %head.method, path = head.uri.path(), status = reply.status().as_u16(), "REST");
    let mut response = reply.into_response();
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    origin::welcome(&head.headers, &service.options().origins, headers);
    if !body_was_read {
        // The rest of the body may still come, where the next request would have to begin.
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    (response, events)
}

/// Decides who sends the request. Returns the service for that client, or None for the service of the port itself.
/// Neither credentials nor a limit of connections refuse a health check: a balancer would take the node out.
fn admit(
    service: &RestService,
    arrival: &Arrival,
    head: &Parts,
    is_health_check: bool,
) -> Result<Option<RestService>, Failure> {
    check_arrival(service.options(), arrival, head)?;
    let given = authorization::read(&head.headers);
    let name = given.as_ref().and_then(|given| given.name.as_deref());
    let secret = given.as_ref().map(|given| given.secret.as_slice());
    let credentials = Credentials { proof: &arrival.proof, name, secret, signed: None };
    let shows_nothing = given.is_none() && matches!(arrival.proof, Proof::Nothing | Proof::InClear);
    if is_health_check {
        return Ok(if shows_nothing { None } else { admit_as(service, arrival, &credentials).unwrap_or(None) });
    }
    let is_refused = shows_nothing && service.gateway().permit(&[]).is_err();
    let admitted = if is_refused && is_before_sign_in(head) { None } else { admit_as(service, arrival, &credentials)? };
    let continues_work = arrival.slot.is_guest() && CONTINUING_WORK.contains(&head.uri.path());
    arrival.take_turn(admitted.as_ref().unwrap_or(service).gateway(), continues_work)?;
    Ok(admitted)
}

/// Whether a browser needs this request before its user can give a token. None of the answers tells of the cluster:
/// they are the same from every node, and the console's question for its permissions is refused by its route.
fn is_before_sign_in(head: &Parts) -> bool {
    match find_route(head, false) {
        Ok(Routed::Answered(_)) => true,
        Ok(Routed::Found(route)) => matches!(route.operation, Operation::Docs | Operation::Redoc | Operation::OpenApi),
        Ok(Routed::V1(_)) => head.uri.path() == "/v1/access/show",
        Err(_) => false,
    }
}

/// Checks the name under which the request has reached this node.
pub(crate) fn check_arrival(options: &RestOptions, arrival: &Arrival, head: &Parts) -> Result<(), Failure> {
    let Arrival { proof, at_loopback, over_tls, .. } = arrival;
    if head.headers.get_all(hyper::header::HOST).iter().nth(1).is_some() {
        return Err(Failure::SeveralHosts);
    }
    // Over TLS, a browser checks the name itself.
    if *at_loopback && !over_tls && matches!(proof, Proof::Nothing | Proof::InClear) {
        check_host(options, head)?;
    }
    Ok(())
}

/// Authenticates the client, whose connection this is from now on.
pub(crate) fn admit_as(
    service: &RestService,
    arrival: &Arrival,
    credentials: &Credentials<'_>,
) -> Result<Option<RestService>, Failure> {
    // A poisoned lock is safe to use: no change of its value can panic halfway.
    let mut client = arrival.client.lock().unwrap_or_else(PoisonError::into_inner);
    *client = None;
    let admitted = service.admit(credentials);
    let admitted = admitted.inspect_err(|error| {
        if error.code == ErrorCode::Unauthenticated {
            metrics::node().refuse(Refused::Unauthenticated);
        }
    })?;
    *client = admitted.as_ref().map(|service| service.gateway().clone());
    Ok(admitted)
}

fn check_host(options: &RestOptions, head: &Parts) -> Result<(), Failure> {
    let Err(foreign) = host::check(&head.headers, &options.hosts) else { return Ok(()) };
    if !options.allow_foreign_hosts {
        metrics::node().refuse(Refused::ForeignHost);
        return Err(foreign.into());
    }
    if let Some(suppressed) = log_limit::allow("foreign host") {
        tracing::warn!(target: LOG_TARGET, suppressed, "the next version refuses this HTTP request: {foreign}");
    }
    Ok(())
}

/// Receives the body and answers. Also returns whether the whole body was read.
async fn receive(service: &RestService, disconnect: &Watch, head: &Parts, incoming: Incoming) -> (Reply, bool) {
    // Receive the body before judging what it is for: a client that is still sending would not read the answer.
    let mut memory = service.memory();
    let received = body::receive(head, incoming, BODY_BYTES_MAX, service.options(), &mut memory).await;
    let body_was_read = received.is_ok();
    let reply = reply(service, head, received, &mut memory).await.unwrap_or_else(|failure| refusal(head, failure));
    match hand_over(service, disconnect, reply, memory).await {
        Ok(reply) => (reply, body_was_read),
        Err(error) => {
            let is_there = error.code != ErrorCode::WaitCancelled;
            (refusal(head, error.into()), body_was_read && is_there)
        }
    }
}

/// Finds memory for an answer. Gives back what the request has acquired if there is none, or if the client is gone.
pub(crate) async fn hand_over(
    service: &RestService,
    disconnect: &Watch,
    mut reply: Reply,
    memory: Memory,
) -> Result<Reply, Error> {
    let mut unsent = Unsent { gateway: service.gateway(), won: reply.take_won() };
    let reply = reply.within(memory)?;
    if unsent.won.is_some() && !disconnect.is_there().await {
        return Err(Error::new(ErrorCode::WaitCancelled, "the client has closed the connection"));
    }
    unsent.won = None;
    Ok(reply)
}

/// The deliveries or grants in an answer that is not sent yet. Dropping this gives them back, also if the connection
/// closes.
struct Unsent<'a> {
    gateway: &'a SharedGateway,
    won: Option<Won>,
}

impl Drop for Unsent<'_> {
    fn drop(&mut self) {
        if let Some(won) = self.won.take() {
            self.gateway.take_back(won);
        }
    }
}

/// An error in the form of the request's route.
fn refusal(head: &Parts, failure: Failure) -> Reply {
    if v1::find(head.uri.path()).is_some() { v1::error::reply(failure) } else { failure.into_reply() }
}

async fn reply(
    service: &RestService,
    head: &Parts,
    received: Result<Bytes, Failure>,
    memory: &mut Memory,
) -> Result<Reply, Failure> {
    let query = head.uri.query().unwrap_or_default();
    let route = match find_route(head, service.options().only_health)? {
        Routed::Found(route) => route,
        Routed::V1(route) => {
            if route.changes {
                origin::check(&head.headers, &service.options().origins)?;
            }
            let input = v1::check(route, query, &encoding::text(&received?, &head.headers)?)?;
            return route.perform(service, &head.headers, input).await;
        }
        Routed::Answered(reply) => return Ok(reply),
    };
    if route.changes() {
        origin::check(&head.headers, &service.options().origins)?;
    }
    let received = received?;
    let text = match encoding::text(&received, &head.headers) {
        // A route without a body ignores any that it gets.
        Err(_) if route.body.is_empty() => Cow::Borrowed(""),
        text => text?,
    };
    let (arguments, unknown) = check(route, query, &text);
    if matches!(route.operation, Operation::Enqueue | Operation::Ack) {
        // The answer repeats the message, so its memory is reserved now: once the request is executed, it is too late
        // to refuse. The query counts twice, because `%01` in it becomes `\u0001`.
        let listed = unknown.members().map_or(0, |members| members.len());
        memory.hold(text.len() + 2 * query.len() + listed + ECHO_FRAME_BYTES)?;
    }
    // Frees the body now, because the request may wait for long.
    drop(text);
    drop(received);
    let reply = match arguments {
        Ok(arguments) => perform(service, route.operation, arguments, head).await,
        Err(problems) => Err(Failure::Invalid(problems)),
    };
    Ok(reply.map_or_else(Failure::into_reply, |reply| reply.changing(route.changes())).listing(&unknown))
}

fn find_route(head: &Parts, only_health: bool) -> Result<Routed, Failure> {
    if head.method == Method::OPTIONS && head.uri.path() == "*" {
        return Ok(Routed::Answered(allowed("GET, HEAD, POST, OPTIONS")));
    }
    if !only_health && let Some(reply) = console::answer(head) {
        return reply.map(Routed::Answered);
    }
    if let Some(route) = v1::find(head.uri.path()).filter(|_| !only_health) {
        let allow = if route.path == v1::events::PATH { "GET, HEAD, POST, OPTIONS" } else { "POST, OPTIONS" };
        return match head.method {
            Method::POST => Ok(Routed::V1(route)),
            Method::OPTIONS => Ok(Routed::Answered(allowed(allow))),
            _ => Err(Failure::MethodNotAllowed { allow: allow.to_owned() }),
        };
    }
    let route = ROUTES.iter().find(|route| route.path == head.uri.path() && (!only_health || route.is_health()));
    let Some(route) = route else {
        let is_read = !only_health && matches!(head.method, Method::GET | Method::HEAD);
        let file = is_read.then(|| docs::file(head.uri.path(), &head.headers)).flatten();
        return file.map(Routed::Answered).ok_or(Failure::NotFound);
    };
    match &head.method {
        method if route.takes(method) => Ok(Routed::Found(route)),
        &Method::OPTIONS => Ok(Routed::Answered(allowed(&route.allow()))),
        _ => Err(Failure::MethodNotAllowed { allow: route.allow() }),
    }
}

/// The node checks the permissions of native requests. An operation that reveals stored data without one checks them
/// here.
async fn perform(
    service: &RestService,
    operation: Operation,
    arguments: Arguments,
    head: &Parts,
) -> Result<Reply, Failure> {
    match operation {
        Operation::Describe => node::describe(&service.gateway().status(), node::scheme(head)),
        Operation::Enqueue => queue::enqueue(service, arguments).await,
        Operation::Dequeue => queue::dequeue(service, arguments).await,
        Operation::Ack => queue::ack(service, arguments).await,
        Operation::LockAcquire => lock::acquire(service, arguments, head).await,
        Operation::LockRelease => lock::release(service, arguments, head).await,
        Operation::CacheRead => cache::read(service, arguments).await,
        Operation::CacheWrite => cache::write(service, arguments).await,
        Operation::CacheWriteBack => cache::write_back(service, arguments).await,
        Operation::Docs => Ok(docs::interactive()),
        Operation::Redoc => Ok(docs::readable()),
        Operation::OpenApi => Ok(openapi::reply()),
        Operation::Healthz if service.gateway().permit(&[]).is_err() => Ok(node::bare_healthz()),
        Operation::Readyz if service.gateway().permit(&[]).is_err() => {
            Ok(node::bare_readyz(service.gateway().readiness().is_ok()))
        }
        Operation::Healthz => Ok(node::healthz(service.node())),
        Operation::Readyz => Ok(node::readyz(&service.gateway().status(), service.gateway().readiness())),
        Operation::Metrics => {
            service.gateway().permit(&[Need::Somewhere(Action::NodeMetrics)])?;
            // Rendering aggregates all new histogram samples, which would hold up the replicas on this thread.
            let gateway = service.gateway().clone();
            let names_queues = !service.options().only_health || service.options().public_queue_metrics;
            let text =
                tokio::task::spawn_blocking(move || gateway.metrics() + &gateway.queue_metrics(&|_| names_queues))
                    .await;
            Ok(node::metrics(text.map_err(|error| Error::new(ErrorCode::Internal, format!("no metrics: {error}")))?))
        }
    }
}

enum Routed {
    Found(&'static Route),
    V1(&'static v1::Route),
    Answered(Reply),
}

fn allowed(methods: &str) -> Reply {
    let methods = HeaderValue::from_str(methods).expect("method names are ASCII");
    Reply::empty(StatusCode::NO_CONTENT).header(ALLOW, methods)
}

/// Validates a request. Also returns the names that the route ignored.
fn check(route: &Route, query: &str, body: &str) -> (Result<Arguments, Vec<Problem>>, Unknown) {
    let mut checked = Checked::default();
    let mut unknown = Unknown::default();
    match pairs(query) {
        Ok(mut pairs) => {
            check_query(route.query, &mut pairs, &mut checked);
            unknown.add_query(route, pairs.into_keys());
        }
        Err(problem) => checked.problems.push(problem),
    }
    match body::members(body, route.body) {
        Ok(mut members) => {
            check_body(route.body, &mut members, &mut checked);
            unknown.add_body(route, members.into_keys());
        }
        Err(problem) if !route.body.is_empty() => checked.problems.push(problem),
        // A route without a body ignores any that it gets.
        Err(_) => {}
    }
    (checked.done(), unknown)
}

/// Parses the pairs of a query. If a name occurs twice, the last one counts.
fn pairs(query: &str) -> Result<BTreeMap<String, String>, Problem> {
    let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8().map(String::from);
    let mut pairs = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let location = [Part::Name("query")];
        let problem = |_| Problem::string_unicode(&location);
        pairs.insert(decode(name).map_err(problem)?, decode(value).map_err(problem)?);
    }
    Ok(pairs)
}

/// The head and the body in a fuzzer's input. None if hyper would refuse it.
pub(crate) fn split(bytes: &[u8]) -> Option<(Parts, &[u8])> {
    let end = bytes.windows(2).position(|two| two == b"\n\n").unwrap_or(bytes.len());
    let (head, body) = (String::from_utf8_lossy(&bytes[..end]), bytes.get(end + 2..).unwrap_or_default());
    let mut lines = head.lines();
    let (method, target) = lines.next().and_then(|line| line.split_once(' ')).unwrap_or_default();
    let headers = lines.filter_map(|line| line.split_once(':'));
    let request = headers.fold(Request::builder().method(method).uri(target), |request, (name, value)| {
        request.header(name.trim(), value.trim())
    });
    request.body(body).map(Request::into_parts).ok()
}

/// Checks a request without a connection and a node, for the fuzzer.
pub(crate) fn read(bytes: &[u8]) {
    let Some((head, body)) = split(bytes) else { return };
    drop(authorization::read(&head.headers));
    drop((host::check(&head.headers, &[]), origin::check(&head.headers, &[])));
    let Ok(text) = encoding::text(body, &head.headers) else { return };
    let query = head.uri.query().unwrap_or_default();
    if event_source::is_asked_for(&head) {
        return drop(v1::events::position(query, &head.headers).map_err(v1::error::reply));
    }
    match find_route(&head, false) {
        Ok(Routed::Found(route)) => {
            let (arguments, unknown) = check(route, query, &text);
            let reply = arguments.map_or_else(|problems| Failure::Invalid(problems).into_reply(), |_| Reply::ok(&()));
            drop(reply.listing(&unknown).into_response());
        }
        Ok(Routed::V1(route)) => drop(v1::check(route, query, &text).map_err(v1::error::reply)),
        Ok(Routed::Answered(_)) | Err(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_taken_apart() {
        let found = pairs("key=user%3A123&a=+b%2B&&key=%C3%B6&flag").unwrap();
        assert_eq!(found["key"], "ö");
        assert_eq!(found["a"], " b+");
        assert_eq!(found["flag"], "");
        assert_eq!(pairs("key=%FF").unwrap_err().kind, "string_unicode");
    }
}

//! One request and its answer: who sends it, its body, its protocol and its action.
//!
//! A signature covers the body, so the client is admitted only after it. Until then the key that the head names decides
//! whose memory the body takes.

use std::sync::{Mutex, PoisonError};

use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::http::request::Parts;
use hyper::{Method, Request};
use serde_json::{Value, json};
use trine_gateway::request_memory::FREE_BYTES;
use trine_gateway::{Credentials, Signed};
use trine_protocol::{Error, saved};
use trine_runtime::clock;
use trine_telemetry::metrics::{self, Refused};

use super::context::Context;
use super::fault::{Fault, Kind};
use super::input::{self, Input};
use super::output::Output;
use super::queue::is_word;
use super::seeds::Seeds;
use super::send::Outgoing;
use super::signature::Signature;
use super::{BODY_BYTES_MAX, Endpoint, attributes, message, perform, receive};
use crate::http::dispatch::{self, Arrival};
use crate::http::reply::{Failure, Reply};
use crate::http::service::RestService;
use crate::http::socket::Watch;
use crate::http::{body, node, origin};

pub(super) const TARGET: &str = "x-amz-target";
/// The region in ARNs for a request without a signature.
const REGION_DEFAULT: &str = "us-east-1";

pub(super) fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name)?.to_str().ok()
}

/// Answers a request. Also returns whether its whole body was read.
pub(crate) async fn answer(
    service: &RestService,
    endpoint: &Endpoint,
    arrival: &Arrival,
    disconnect: &Watch,
    head: &Parts,
    incoming: Incoming,
) -> (Reply, bool) {
    let mut exchange = Exchange::new(service.node(), head, &incoming);
    let result = tokio::select! {
        biased;
        result = exchange.serve(service, endpoint, arrival, disconnect, incoming) => result,
        error = arrival.displaced() => Err(error.into()),
    };
    (exchange.reply(result).await, exchange.body_was_read)
}

/// Answers the request of a connection that is not let in.
pub(crate) async fn refuse(service: &RestService, request: Request<Incoming>, error: Error) -> Reply {
    let (head, incoming) = request.into_parts();
    let mut exchange = Exchange::new(service.node(), &head, &incoming);
    if let Ok(body) = body::receive(&head, incoming, FREE_BYTES, service.options(), &mut service.memory()).await {
        drop(exchange.parse(&body));
    }
    exchange.reply(Err(error.into())).await
}

struct Exchange<'a> {
    head: &'a Parts,
    signature: Option<Result<Signature, Fault>>,
    output: Output,
    /// Empty until it is known.
    action: String,
    body_was_read: bool,
}

impl<'a> Exchange<'a> {
    fn new(node: &str, head: &'a Parts, incoming: &Incoming) -> Self {
        let target = header(head, TARGET);
        let content_type = header(head, CONTENT_TYPE.as_str()).unwrap_or_default().to_ascii_lowercase();
        let is_json = match target {
            Some(_) => !content_type.starts_with("application/x-www-form-urlencoded"),
            None => content_type.starts_with("application/x-amz-json") && head.uri.query().is_none(),
        };
        Self {
            head,
            signature: Signature::read(head),
            output: Output { is_json, request_id: message::uuid(clock::mono_us(), node) },
            action: target
                .map(|target| target.strip_prefix("AmazonSQS.").unwrap_or(target))
                .unwrap_or_default()
                .to_owned(),
            body_was_read: incoming.is_end_stream(),
        }
    }

    async fn reply(&self, result: Result<Reply, Fault>) -> Reply {
        let fault = match result {
            Ok(reply) => return reply,
            Err(fault) => fault,
        };
        let reply = if fault.kind.passes() && self.action == "ReceiveMessage" {
            self.output.result(&self.action, receive::nothing().await)
        } else {
            self.output.fault(&fault)
        };
        if fault.kind == Kind::Unavailable { reply.closing() } else { reply }
    }

    async fn serve(
        &mut self,
        service: &RestService,
        endpoint: &Endpoint,
        arrival: &Arrival,
        disconnect: &Watch,
        incoming: Incoming,
    ) -> Result<Reply, Fault> {
        let head = self.head;
        dispatch::check_arrival(service.options(), arrival, head)?;
        origin::check(&head.headers, &service.options().origins).map_err(Failure::from)?;
        Kind::InvalidAction.unless(matches!(head.method, Method::GET | Method::POST), "SQS takes POST and GET")?;
        let mut memory = service.memory();
        // Only looks up the key. The check accepts any signature here; `admit` verifies it once the body has come.
        let quota = service.gateway().memory_for(&self.credentials(arrival, &|_| Ok(())));
        match &quota {
            Ok(own) => own.iter().for_each(|own| memory.belongs_to((**own).as_ref().clone())),
            Err(error) => {
                metrics::node().refuse(Refused::Unauthenticated);
                // A limit of 0 reads and discards the body. Otherwise a client that is still sending would miss the
                // answer.
                drop(body::receive(head, incoming, 0, service.options(), &mut memory).await);
                return Err(match self.signature.take() {
                    None => Kind::Denied.of(&error.message),
                    Some(Err(unreadable)) => unreadable,
                    Some(Ok(_)) => error.clone().into(),
                });
            }
        }
        let body = body::receive(head, incoming, BODY_BYTES_MAX, service.options(), &mut memory).await?;
        self.body_was_read = true;
        // Parsed before the admission, because the form of a refusal depends on the action, which the Query protocol
        // has in the body.
        let parameters = self.parse(&body);
        let admitted = self.admit(service, arrival, &body)?;
        let service = admitted.as_ref().unwrap_or(service);
        let continues_work = ["DeleteMessage", "ChangeMessageVisibility"].iter().any(|it| self.action.starts_with(it));
        arrival.take_turn(service.gateway(), continues_work)?;
        drop(body);
        let reply = self.perform(service, endpoint, Input(&parameters?)).await?;
        Ok(dispatch::hand_over(service, disconnect, reply, memory).await?)
    }

    /// The signature, if the request has one that can be read.
    fn signature(&self) -> Option<&Signature> {
        self.signature.as_ref()?.as_ref().ok()
    }

    /// A signature that cannot be read counts as one of an unknown key.
    fn credentials<'s>(
        &'s self,
        arrival: &'s Arrival,
        check: &'s dyn Fn(&str) -> Result<(), String>,
    ) -> Credentials<'s> {
        let signed =
            self.signature.as_ref().map(|read| Signed { key: read.as_ref().map_or("", Signature::key), check });
        Credentials { proof: &arrival.proof, name: None, secret: None, signed }
    }

    fn admit(&self, service: &RestService, arrival: &Arrival, body: &[u8]) -> Result<Option<RestService>, Fault> {
        let check = |secret: &str| {
            let signature = self.signature().ok_or("the signature cannot be read")?;
            signature.check(self.head, body, secret, clock::wall_seconds())
        };
        dispatch::admit_as(service, arrival, &self.credentials(arrival, &check)).map_err(|failure| {
            match failure.into() {
                // The key was found before the body came, so this refusal is about the signature.
                Fault { kind: Kind::UnknownKey, message } => Kind::Signature.of(message),
                fault => fault,
            }
        })
    }

    fn parse(&mut self, body: &[u8]) -> Result<Value, Fault> {
        // The parsers have their own errors for bytes that are no text.
        let text = saved::text(body, None).ok();
        let body = text.as_deref().map_or(body, str::as_bytes);
        // The body outweighs `Content-Type`. curl labels every body a form, and a signature need not cover that header,
        // so changing it must not make signed JSON read as a form.
        let is_no_form = input::is_object(body) || (body.is_empty() && self.head.uri.query().is_none());
        self.output.is_json |= is_no_form && self.head.headers.contains_key(TARGET);
        if self.output.is_json {
            return input::json(body);
        }
        let parameters = input::query([self.head.uri.query().unwrap_or_default().as_bytes(), body])?;
        Input(&parameters).text("Action")?.unwrap_or_default().clone_into(&mut self.action);
        Ok(parameters)
    }

    async fn perform(&self, service: &RestService, endpoint: &Endpoint, input: Input<'_>) -> Result<Reply, Fault> {
        let (cluster_id, groups) = service.cluster();
        let seeds = match endpoint.seeds.get() {
            Some(seeds) => seeds,
            None => match service.bootstrapped().await {
                Ok(roster) => {
                    let seeds = Seeds::new(cluster_id, groups, roster)?;
                    endpoint.seeds.get_or_init(|| seeds)
                }
                Err(_) if self.action == "ReceiveMessage" => return Ok(self.output.result(&self.action, json!({}))),
                Err(error) => return Err(error.into()),
            },
        };
        let cx = Context {
            endpoint,
            node: service,
            unchecked: &service.unchecked(),
            permit: &|needs| service.gateway().permit(needs),
            permissions: service.gateway().client_permissions(),
            seeds,
            groups,
            base: self.base(endpoint),
            region: self.signature().map(Signature::region).filter(|region| is_word(region)).unwrap_or(REGION_DEFAULT),
            path: self.head.uri.path(),
            trace: header(self.head, "x-amzn-trace-id"),
            until_us: clock::mono_us() + service.options().deadline_ms * 1_000,
            won: Mutex::default(),
        };
        let result = perform(&cx, &self.action, input).await?;
        let deliveries = cx.won.into_inner().unwrap_or_else(PoisonError::into_inner);
        Ok(self.output.result(&self.action, result).undo_if_unsent(deliveries))
    }

    /// The address that the client has named, to which it sends its next requests too.
    fn base(&self, endpoint: &Endpoint) -> String {
        endpoint.url.clone().unwrap_or_else(|| {
            let proxied = header(self.head, "x-forwarded-proto").filter(|scheme| *scheme == "https");
            let host = header(self.head, HOST.as_str()).unwrap_or("localhost");
            format!("{}://{host:.260}", proxied.unwrap_or(node::scheme(self.head)))
        })
    }
}

/// Reads a request in both protocols without a node, for the fuzzer.
pub fn read(request: &[u8]) {
    /// The time of the signed samples, so that their check goes to its end.
    const NOW_SECONDS: u64 = 1_767_323_045;
    let Some((head, body)) = dispatch::split(request) else { return };
    if let Some(Ok(signature)) = Signature::read(&head) {
        assert!(signature.check(&head, body, "the secret of no sample", NOW_SECONDS).is_err());
    }
    let query = head.uri.query().unwrap_or_default().as_bytes();
    let output = Output { is_json: false, request_id: String::new() };
    for parameters in [input::json(body), input::query([query, body])].into_iter().flatten() {
        let input = Input(&parameters);
        drop(attributes::texts(input));
        let entries = super::batch::entries(input, "SendMessageBatchRequestEntry").unwrap_or_else(|_| vec![input]);
        for entry in entries {
            drop(Outgoing::read(entry).map_err(|fault| output.fault(&fault)));
        }
    }
}

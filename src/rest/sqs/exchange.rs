//! One request and its answer: who sends it, its body, its protocol and its action.

use std::sync::{Mutex, PoisonError};

use hyper::Method;
use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::http::request::Parts;
use serde_json::Value;

use crate::clock;
use crate::gateway::{Credentials, Gateway};
use crate::rest::dispatch::{self, Arrival};
use crate::rest::reply::{Failure, Reply};
use crate::rest::service::RestService;
use crate::rest::socket::Watch;
use crate::rest::{body, node, origin};

use super::context::Context;
use super::fault::{Fault, Kind};
use super::input::{self, Input};
use super::output::Output;
use super::queue::is_word;
use super::send::Outgoing;
use super::{BODY_BYTES_MAX, Endpoint, attributes, message, perform, receive};

const TARGET: &str = "x-amz-target";
/// The region in ARNs for a request without a signature.
const REGION_DEFAULT: &str = "us-east-1";

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name)?.to_str().ok()
}

/// Answers a request. Also returns whether its whole body was read.
pub(in crate::rest) async fn answer<G: Gateway>(
    service: &RestService<G>,
    endpoint: &Endpoint,
    (came, watch): (&Arrival<G>, &Watch),
    head: &Parts,
    incoming: Incoming,
) -> (Reply, bool) {
    let target = header(head, TARGET);
    let request_id = message::uuid(clock::mono_us(), service.node());
    let mut exchange = Exchange {
        endpoint,
        head,
        output: Output { is_json: target.is_some(), request_id },
        action: target.map(|target| target.strip_prefix("AmazonSQS.").unwrap_or(target)).unwrap_or_default().to_owned(),
        is_whole: incoming.is_end_stream(),
    };
    let result = exchange.run(service, came, watch, incoming).await;
    let Exchange { output, action, is_whole, .. } = exchange;
    let reply = match result {
        Ok(reply) => reply,
        Err(fault) if fault.kind.passes() && action == "ReceiveMessage" => {
            output.result(&action, receive::nothing().await)
        }
        Err(fault) => output.fault(&fault),
    };
    (reply, is_whole)
}

struct Exchange<'a> {
    endpoint: &'a Endpoint,
    head: &'a Parts,
    output: Output,
    /// Empty until it is known.
    action: String,
    is_whole: bool,
}

impl Exchange<'_> {
    async fn run<G: Gateway>(
        &mut self,
        service: &RestService<G>,
        came: &Arrival<G>,
        watch: &Watch,
        incoming: Incoming,
    ) -> Result<Reply, Fault> {
        let head = self.head;
        dispatch::check_arrival(service.options(), came, head)?;
        origin::check(&head.headers, &service.options().origins).map_err(Failure::from)?;
        Kind::InvalidAction.unless(matches!(head.method, Method::GET | Method::POST), "SQS takes POST and GET")?;
        let mut room = service.share();
        let body = body::receive(head, incoming, BODY_BYTES_MAX, service.options(), &mut room).await?;
        self.is_whole = true;
        let shown = Credentials { proof: &came.proof, name: None, secret: None, is_asked: false };
        let admitted = dispatch::admit_as(service, came, &shown)?;
        let service = admitted.as_ref().unwrap_or(service);
        let parameters = self.parse(&body)?;
        drop(body);
        let reply = self.perform(service, Input(&parameters)).await?;
        Ok(dispatch::hand_over(service, watch, reply, room).await?)
    }

    fn parse(&mut self, body: &[u8]) -> Result<Value, Fault> {
        if self.output.is_json {
            return input::json(body);
        }
        let parameters = input::query([self.head.uri.query().unwrap_or_default().as_bytes(), body])?;
        Input(&parameters).text("Action")?.unwrap_or_default().clone_into(&mut self.action);
        Ok(parameters)
    }

    async fn perform<G: Gateway>(&self, service: &RestService<G>, input: Input<'_>) -> Result<Reply, Fault> {
        let credential = header(self.head, AUTHORIZATION.as_str()).or(input.text("X-Amz-Credential")?);
        let (cluster_id, groups) = service.cluster();
        let cx = Context {
            endpoint: self.endpoint,
            node: service,
            unchecked: &service.unchecked(),
            permit: &|needs| service.gateway().permit(needs),
            rights: service.gateway().rights(),
            cluster_id,
            groups,
            base: self.base(),
            region: credential.and_then(|it| it.split('/').nth(2)).filter(|it| is_word(it)).unwrap_or(REGION_DEFAULT),
            path: self.head.uri.path(),
            trace: header(self.head, "x-amzn-trace-id"),
            until_us: clock::mono_us() + service.options().deadline_ms * 1_000,
            won: Mutex::default(),
        };
        let result = perform(&cx, &self.action, input).await?;
        Ok(self
            .output
            .result(&self.action, result)
            .winning(cx.won.into_inner().unwrap_or_else(PoisonError::into_inner)))
    }

    /// The address that the client has named, to which it sends its next requests too.
    fn base(&self) -> String {
        self.endpoint.url.clone().unwrap_or_else(|| {
            let proxied = header(self.head, "x-forwarded-proto").filter(|scheme| *scheme == "https");
            let host = header(self.head, HOST.as_str()).unwrap_or("localhost");
            format!("{}://{host:.260}", proxied.unwrap_or(node::scheme(self.head)))
        })
    }
}

/// Reads a body in both protocols without a node, for the fuzzer.
pub(crate) fn read(body: &[u8]) {
    let output = Output { is_json: false, request_id: String::new() };
    for parameters in [input::json(body), input::query([b"", body])].into_iter().flatten() {
        let input = Input(&parameters);
        drop(attributes::texts(input));
        let entries = super::batch::entries(input, "SendMessageBatchRequestEntry").unwrap_or_else(|_| vec![input]);
        for entry in entries {
            drop(Outgoing::read(entry).map_err(|fault| output.fault(&fault)));
        }
    }
}

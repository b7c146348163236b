//! Executes one call of a stream, as `dispatch` does an HTTP request.

use bytes::Bytes;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use trine_protocol::{Error, ErrorCode};
use trine_replica::claim::Won;

use super::frame::Header;
use crate::http::dispatch::CONTINUING_WORK;
use crate::http::encoding;
use crate::http::memory::Memory;
use crate::http::reply::{Failure, Reply};
use crate::http::service::RestService;
use crate::v1::{self, Route};

const LOG_TARGET: &str = "trine::api::http::stream";

/// What the node keeps for a call beside its body.
const CALL_BYTES: usize = 2 * 1024;

/// A call whose route is known.
pub(super) struct Call {
    pub(super) route: &'static Route,
    headers: HeaderMap,
    json: Bytes,
    data: Bytes,
}

impl Call {
    /// # Errors
    /// `NotFound` for an unknown route, `InvalidArgument` for another line in the head than those of a trace.
    pub(super) fn read(header: Header, mut body: Bytes) -> Result<Self, Failure> {
        let head = body.split_to(header.head.into());
        let json = body.split_to(header.json_bytes);
        let mut lines = head.split(|byte| *byte == b'\n');
        let name = lines.next().and_then(|name| std::str::from_utf8(name).ok());
        let route = name.and_then(v1::find_on_stream).ok_or(Failure::NotFound)?;
        let headers = lines.map(trace_header).collect::<Option<HeaderMap>>().ok_or_else(|| {
            let why = "after its route, the head of a call may have only 'traceparent: ...' and 'tracestate: ...'";
            Error::new(ErrorCode::InvalidArgument, why)
        })?;
        Ok(Self { route, headers, json, data: body })
    }

    /// Whether it renews, acknowledges or releases something.
    pub(super) fn continues_work(&self) -> bool {
        let keeps_or_drops_copies = matches!(self.route.path, "/v1/cache/keep-copies" | "/v1/cache/drop-copies");
        keeps_or_drops_copies || CONTINUING_WORK.contains(&self.route.path)
    }

    /// The answer, and what it brings to the client.
    pub(super) async fn answer(self, service: &RestService, mut memory: Memory) -> (Reply, Option<Won>) {
        let path = self.route.path;
        let mut reply = self.perform(service, &mut memory).await.unwrap_or_else(v1::error::reply);
        tracing::debug!(target: LOG_TARGET, path, status = reply.status().as_u16(), "REST");
        let won = reply.take_won();
        match reply.within(memory) {
            Ok(reply) => (reply, won),
            Err(error) => {
                won.into_iter().for_each(|won| service.gateway().take_back(won));
                (v1::error::reply(error.into()), None)
            }
        }
    }

    async fn perform(self, service: &RestService, memory: &mut Memory) -> Result<Reply, Failure> {
        let Self { route, headers, json, data } = self;
        memory.hold(CALL_BYTES + json.len() + data.len())?;
        let input = v1::check_call(route, &encoding::text(&json, &headers)?, &data)?;
        // The request may wait for long, and its frame shares an allocation with others.
        drop((json, data));
        route.perform(service, &headers, input).await
    }
}

fn trace_header(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    ["traceparent", "tracestate"].into_iter().find_map(|name| {
        let value = line.strip_prefix(name.as_bytes())?.strip_prefix(b":")?.trim_ascii();
        Some((HeaderName::from_static(name), HeaderValue::from_bytes(value).ok()?))
    })
}

//! Follows the stream of a job for a reader of server-sent events, such as a browser's `EventSource`.
//!
//! A browser reconnects when a response ends, but gives up for good after any status other than 200. So only a refusal
//! becomes a status. Through a failover the response stays open, and a node that cannot go on ends it.
//!
//! # Invariants
//! - A page is read only when hyper asks for more, and counts as request memory until it is written. So a slow reader
//!   holds one page beside hyper's buffer.
//! - Each page is a request with the reader's permissions as they are then.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http_body_util::Full;
use hyper::body::{Frame, SizeHint};
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use tokio_util::sync::CancellationToken;
use trine_protocol::error::Outcome;
use trine_protocol::queue::ReadEvents;
use trine_protocol::{Error, ErrorCode, operations};
use trine_runtime::clock;
use trine_text::printable::escaped;

use super::dispatch::Arrival;
use super::reply::{Failure, Reply};
use super::service::RestService;
use super::socket::Watch;
use crate::v1::events;

/// Tells a browser to reconnect after a second, instead of its own three to five.
const PREAMBLE: Bytes = Bytes::from_static(b"retry: 1000\n\n");
/// A line that readers ignore.
const COMMENT: Bytes = Bytes::from_static(b":\n\n");
/// The time between two comments while no event comes. Proxies close a response that is silent for 30 or 60 seconds.
const COMMENT_AFTER_MS: u32 = 15_000;
/// The pause after a read that has failed, unless its error asks for a longer one.
const RETRY_AFTER_MS: u32 = 100;
/// Reads may fail for so many deadlines. Then the response ends, so that a balancer can choose another node.
const FAILING_DEADLINES_MAX: u64 = 2;

pub(crate) fn is_asked_for(head: &Parts) -> bool {
    head.uri.path() == events::PATH && matches!(head.method, Method::GET | Method::HEAD)
}

/// Reads the first page without a wait. Returns the head of the answer, and the source of its body if it has one.
///
/// # Errors
/// Those of the query, and the node's refusal.
pub(crate) async fn open(service: &RestService, head: &Parts) -> Result<(Reply, Option<Box<EventSource>>), Failure> {
    let Some(read) = events::position(head.uri.query().unwrap_or_default(), &head.headers)? else {
        return Ok((Reply::empty(StatusCode::NO_CONTENT).no_store(), None));
    };
    let mut source =
        EventSource { service: service.clone(), read, first_page: None, failing_since_us: None, has_ended: false };
    match source.read_page(0).await {
        Err(error) if is_final(&error) => return Err(error.into()),
        page => source.first_page = page.ok(),
    }
    let reply = Reply::text(StatusCode::OK, "text/event-stream; charset=utf-8", Bytes::new()).no_store().closing();
    // nginx would otherwise hold the events back until its buffer is full.
    let reply = reply.header(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    Ok((reply, Some(Box::new(source))))
}

fn is_final(error: &Error) -> bool {
    error.code.outcome() == Outcome::Refused || error.code == ErrorCode::Internal
}

/// The rest of a job's stream, for one reader.
pub(crate) struct EventSource {
    service: RestService,
    /// The request for the next page.
    read: ReadEvents,
    first_page: Option<Bytes>,
    /// When the first of the latest failed reads has ended.
    failing_since_us: Option<u64>,
    has_ended: bool,
}

impl EventSource {
    /// The text of the next page, or a comment if it is empty.
    async fn read_page(&mut self, wait_ms: u32) -> Result<Bytes, Error> {
        self.read.wait_ms = wait_ms;
        let page = operations::read_events(&self.service, &self.read).await?;
        let text = events::server_sent(&page, self.read.after).into_bytes().into_boxed_slice();
        let text = if text.is_empty() { COMMENT } else { self.service.memory().keep(text.into(), false)? };
        (self.read.after, self.has_ended) = (page.after, page.ended);
        Ok(text)
    }

    /// The next part of the response; None at its end.
    async fn next(&mut self) -> Option<Bytes> {
        if self.first_page.is_some() || self.has_ended {
            return self.first_page.take();
        }
        let wait_ms = if self.failing_since_us.is_some() { 0 } else { COMMENT_AFTER_MS };
        let error = match self.read_page(wait_ms).await {
            Ok(text) => {
                self.failing_since_us = None;
                return Some(text);
            }
            Err(error) => error,
        };
        let now_us = clock::mono_us();
        let failing_ms = (now_us - *self.failing_since_us.get_or_insert(now_us)) / 1_000;
        self.has_ended = is_final(&error) || failing_ms >= FAILING_DEADLINES_MAX * self.service.options().deadline_ms;
        if !self.has_ended {
            tokio::time::sleep(Duration::from_millis(error.retry_after_ms.max(RETRY_AFTER_MS).into())).await;
        }
        Some(format!(": {}\n\n", escaped(&error.to_string())).into())
    }

    /// The body of the response, which ends early if the node stops or has to close the connection.
    pub(crate) fn into_body(self: Box<Self>, arrival: Arc<Arrival>, watch: Watch, stop: CancellationToken) -> Body {
        let sender = Sender { source: self, arrival, watch, has_closed: false, stop };
        let parts = stream::unfold(sender, |mut sender| async move { Some((sender.next().await?, sender)) });
        Body::Events(stream::iter([PREAMBLE]).chain(parts).boxed())
    }
}

/// A source on its connection.
struct Sender {
    source: Box<EventSource>,
    arrival: Arc<Arrival>,
    watch: Watch,
    /// Whether the reader has closed its side of the connection.
    has_closed: bool,
    stop: CancellationToken,
}

impl Sender {
    async fn next(&mut self) -> Option<Bytes> {
        let Self { source, arrival, watch, has_closed, stop } = self;
        let (_busy, evicted) = (arrival.slot.busy(), arrival.slot.evicted());
        tokio::select! {
            biased;
            () = stop.cancelled() => None,
            () = evicted.cancelled() => None,
            _ = arrival.withdrawn() => None,
            part = source.next() => part,
            // A reader that is gone answers a comment with a reset, which ends the connection. See `socket`.
            () = watch.closed(), if !*has_closed => {
                *has_closed = true;
                Some(COMMENT)
            }
        }
    }
}

/// The body of any answer.
pub(crate) enum Body {
    Whole(Full<Bytes>),
    Events(BoxStream<'static, Bytes>),
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Self::Whole(whole) => Pin::new(whole).poll_frame(cx),
            Self::Events(parts) => parts.poll_next_unpin(cx).map(|part| part.map(|part| Ok(Frame::data(part)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(whole) if whole.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(whole) => whole.size_hint(),
            Self::Events(_) => SizeHint::default(),
        }
    }
}

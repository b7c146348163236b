//! Serves a *call stream*: an upgraded HTTP connection that carries many calls to the routes of `v1` at once.
//! `protocol/docs/http-stream.md` is the contract.
//!
//! One task reads, executes and writes. It polls the calls in the order of their frames, which fixes the order of sends.
//!
//! ```text
//!   socket --> Incoming --> Call --> v1 route --> Outgoing --> socket
//!                                                    ^
//!                           notices about copies ----'
//! ```
//!
//! # Invariants
//! - Each call gets exactly one answer, unless the connection closes first.
//! - Deliveries, grants and fill leases go back if their answer is not written.
//! - A call counts against the request memory from its first byte. The bytes that are free for each HTTP request are free
//!   only for a call that is alone. A few calls that continue work get a part of them.
//! - No call is executed once the node knows that the stream's credentials are revoked.

mod call;
mod frame;

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use hyper::header::{CONNECTION, HeaderValue, UPGRADE};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Version};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use trine_gateway::Pushes;
use trine_gateway::connection_slots::Busy;
use trine_protocol::{Error, ErrorCode, Push};
use trine_replica::claim::Won;
use trine_runtime::clock;
use trine_telemetry::metrics::{self, Refused};

use crate::http::connection::{LAST_ANSWER_MAX, LINGER};
use crate::http::dispatch::Arrival;
use crate::http::reply::{Failure, Reply};
use crate::http::service::RestService;
use crate::http::socket::Watch;
use crate::v1;
use call::Call;
use frame::{Header, Incoming, Outgoing};

pub(crate) const PATH: &str = "/v1/stream";
const PROTOCOL: &str = "trine-calls";

/// Unanswered calls of one stream; a further one gets `Overloaded`.
const CALLS_MAX: usize = 1_024;
/// Calls of one stream that may continue work beyond that limit, and while the request memory is used up.
const FREE_CALLS_MAX: usize = 128;
/// The memory that each of those gets in any case.
const FREE_CALL_BYTES: usize = 4 * 1024;
/// The node reads no frames while so many bytes wait for room in the socket. Errors take no request memory.
const UNWRITTEN_BYTES_MAX: usize = 64 * 1024;

/// The answer to a request for a stream.
///
/// # Errors
/// `InvalidArgument` if it does not ask for the upgrade.
pub(crate) fn accept(head: &Parts) -> Result<Reply, Failure> {
    let names_protocol = head.headers.get(UPGRADE).is_some_and(|protocol| protocol == PROTOCOL);
    if head.method != Method::GET || head.version != Version::HTTP_11 || !names_protocol {
        let why = format!("a stream needs GET in HTTP/1.1 with 'Upgrade: {PROTOCOL}', which a proxy has to pass on");
        return Err(Error::new(ErrorCode::InvalidArgument, why).into());
    }
    let reply = Reply::empty(StatusCode::SWITCHING_PROTOCOLS).header(CONNECTION, HeaderValue::from_static("upgrade"));
    Ok(reply.header(UPGRADE, HeaderValue::from_static(PROTOCOL)))
}

/// An upgraded connection.
pub(crate) struct Upgraded<'a, S> {
    pub(crate) socket: S,
    /// What the client has sent behind its request.
    pub(crate) first_bytes: Bytes,
    pub(crate) arrival: &'a Arrival,
    pub(crate) watch: &'a Watch,
}

/// Serves the stream until it closes. `service` is that of its client.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite + Send>(
    Upgraded { socket, first_bytes, arrival, watch }: Upgraded<'_, S>,
    service: &RestService,
    stop: &CancellationToken,
) -> io::Result<()> {
    // The socket has time limits for the head of an HTTP request, which do not run during one.
    let _under_way = watch.under_way();
    let (mut reader, mut writer) = tokio::io::split(socket);
    let mut stream = Stream::new(service, arrival, watch, &first_bytes);
    let mut changes = service.gateway().changes();
    stream.review();
    let evicted = arrival.slot.evicted();
    let (mut is_stopping, mut is_evicted) = (pin!(stop.cancelled().fuse()), pin!(evicted.cancelled().fuse()));
    let (mut displaced, mut withdrawn) = (pin!(arrival.displaced().fuse()), pin!(arrival.withdrawn().fuse()));
    let mut timer = pin!(sleep(Duration::ZERO));
    let mut timer_due_us = u64::MAX;
    loop {
        stream.take_frames()?;
        while let Some(Some(answer)) = stream.calls.next().now_or_never() {
            stream.put_answer(answer)?;
        }
        let may_read = stream.outgoing.bytes() < UNWRITTEN_BYTES_MAX;
        let now_us = clock::mono_us();
        let end_us = stream.end_us(may_read, now_us);
        if end_us <= now_us {
            return Ok(());
        }
        // Most turns postpone the end, so a running timer is only brought forward.
        if end_us < timer_due_us || timer.is_elapsed() {
            timer.set(sleep(Duration::from_micros(end_us - now_us)));
            timer_due_us = end_us;
        }
        tokio::select! {
            biased;
            _ = changes.next() => stream.review(),
            error = &mut withdrawn => stream.refuse_all(error),
            error = &mut displaced => stream.refuse_all(Error::new(ErrorCode::TooManyConnections, error.message)),
            () = &mut is_evicted => stream.close_within(LAST_ANSWER_MAX),
            () = &mut is_stopping => stream.close_within(Duration::from_millis(service.options().drain_ms_max)),
            () = &mut timer => {}
            Some(push) = next_push(&mut stream.pushes), if may_read => stream.put_notice(&push),
            written = stream.outgoing.write(&mut writer), if !stream.outgoing.is_empty() => written?,
            Some(answer) = stream.calls.next() => stream.put_answer(answer)?,
            is_open = stream.incoming.read(&mut reader), if may_read => if !is_open? {
                return Ok(());
            },
        }
    }
}

async fn next_push(pushes: &mut Option<Pushes>) -> Option<Push> {
    match pushes {
        Some(pushes) => pushes.next().await,
        None => pending().await,
    }
}

/// The id of a call, and its answer unless it was cancelled.
type Answer = (u32, Option<(Reply, Option<Won>)>);

struct Unanswered {
    cancel: AbortHandle,
    /// Whether it counts for [`FREE_CALLS_MAX`].
    is_free: bool,
}

struct Stream<'a> {
    service: &'a RestService,
    arrival: &'a Arrival,
    watch: &'a Watch,
    incoming: Incoming,
    outgoing: Outgoing,
    calls: FuturesUnordered<BoxFuture<'a, Answer>>,
    unanswered: BTreeMap<u32, Unanswered>,
    free_calls: usize,
    /// Keeps the connection's slot while it has calls.
    busy: Option<Busy<'a>>,
    /// The notices about the client's copies, once it has asked for one.
    pushes: Option<Pushes>,
    /// When the stream has last had a frame or an answer.
    used_us: u64,
    has_sent_closing: bool,
    /// When the node has decided to close the stream, and the latest time for that.
    closing_us: Option<(u64, u64)>,
    /// The answer to all further calls.
    refusal: Option<Error>,
}

impl<'a> Stream<'a> {
    fn new(service: &'a RestService, arrival: &'a Arrival, watch: &'a Watch, first_bytes: &[u8]) -> Self {
        Self {
            service,
            arrival,
            watch,
            incoming: Incoming::new(first_bytes, service.memory()),
            outgoing: Outgoing::default(),
            calls: FuturesUnordered::new(),
            unanswered: BTreeMap::new(),
            free_calls: 0,
            busy: None,
            pushes: None,
            used_us: clock::mono_us(),
            has_sent_closing: false,
            closing_us: None,
            refusal: None,
        }
    }

    /// When the connection closes if nothing else happens.
    fn end_us(&mut self, may_read: bool, now_us: u64) -> u64 {
        let options = self.service.options();
        let frame_since_us = self.incoming.waits_since_us(may_read, now_us);
        let end_of_frame = frame_since_us.map(|since_us| since_us + options.body_ms_max * 1_000);
        let is_idle = self.unanswered.is_empty() && self.outgoing.is_empty() && end_of_frame.is_none();
        let end_of_rest = if is_idle { self.used_us } else { now_us } + options.keep_alive_ms * 1_000;
        // Calls may cross the frame `closing`, so an idle stream lingers.
        let end_of_closing =
            self.closing_us.map(|(since, latest)| if is_idle { since + LINGER.as_micros() as u64 } else { latest });
        end_of_frame.into_iter().chain(end_of_closing).fold(end_of_rest, u64::min)
    }

    fn take_frames(&mut self) -> io::Result<()> {
        while let Some((header, body)) = self.incoming.take()? {
            self.used_us = clock::mono_us();
            match header.kind {
                frame::CALL if self.unanswered.contains_key(&header.id) => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "two unanswered calls have the same id"));
                }
                frame::CALL => {
                    let started = body.and_then(|body| self.start(header.id, Call::read(header, body)?));
                    if let Err(failure) = started {
                        self.put_reply(header.id, v1::error::reply(failure), None);
                    }
                }
                frame::CANCEL => self.unanswered.get(&header.id).into_iter().for_each(|call| call.cancel.abort()),
                _ => self.outgoing.put_empty(frame::PONG, header.id),
            }
        }
        Ok(())
    }

    fn start(&mut self, id: u32, call: Call) -> Result<(), Failure> {
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone().into());
        }
        let is_free = self.free_calls < FREE_CALLS_MAX && call.continues_work();
        if self.unanswered.len() >= CALLS_MAX && !is_free {
            metrics::node().refuse(Refused::TooManyInFlight);
            let why = format!("{CALLS_MAX} calls of this stream are unanswered: wait for some, or open another");
            return Err(Error::new(ErrorCode::Overloaded, why).into());
        }
        if self.pushes.is_none() && v1::is_about_copies(call.route) {
            let pushes = self.service.gateway().listen(self.service.copies());
            let why = "another connection has the id of this stream's copies: open a new stream";
            self.pushes = Some(pushes.ok_or_else(|| Error::new(ErrorCode::Overloaded, why))?);
        }
        let memory = match (self.unanswered.is_empty(), is_free) {
            (true, _) => self.service.memory(),
            (false, true) => self.service.memory().with_free_bytes(FREE_CALL_BYTES),
            (false, false) => self.service.memory().with_free_bytes(0),
        };
        let (cancel, registration) = AbortHandle::new_pair();
        let answer = Abortable::new(call.answer(self.service, memory), registration);
        self.calls.push(Box::pin(answer.map(move |answer| (id, answer.ok()))));
        self.unanswered.insert(id, Unanswered { cancel, is_free });
        self.free_calls += usize::from(is_free);
        self.busy.get_or_insert_with(|| self.arrival.slot.busy());
        Ok(())
    }

    /// # Errors
    /// If the answer brings something to a client that has closed the connection.
    fn put_answer(&mut self, (id, answer): Answer) -> io::Result<()> {
        let call = self.unanswered.remove(&id).expect("each call in flight is listed");
        self.free_calls -= usize::from(call.is_free);
        self.busy.take_if(|_| self.unanswered.is_empty());
        self.used_us = clock::mono_us();
        let (reply, won) = answer.unwrap_or_else(|| (self.cancelled(), None));
        let would_be_lost = won.is_some() && self.watch.has_closed();
        self.put_reply(id, reply, won);
        if would_be_lost { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }

    /// The answer to a call that was dropped, by the client or by [`Self::refuse_all`].
    fn cancelled(&self) -> Reply {
        let why = self.refusal.as_ref().map_or("the client has cancelled the call", |refusal| &refusal.message);
        v1::error::reply(Error::new(ErrorCode::OutcomeUnknown, why).into())
    }

    fn put_reply(&mut self, id: u32, reply: Reply, won: Option<Won>) {
        // This node cannot serve, and a balancer chooses another only for a new connection.
        if reply.is_closing() {
            self.send_closing();
        }
        let status = reply.status().as_u16();
        let (body, json_bytes) = reply.into_body();
        self.outgoing.put(Header { kind: frame::ANSWER, id, head: status, json_bytes, body_bytes: 0 }, body, won);
    }

    fn put_notice(&mut self, push: &Push) {
        let Push::CopiesGone(gone) = push else { return };
        let (body, json_bytes) = v1::notice(gone).into_body();
        self.outgoing.put(Header { kind: frame::NOTICE, json_bytes, ..Header::default() }, body, None);
    }

    fn send_closing(&mut self) {
        if !std::mem::replace(&mut self.has_sent_closing, true) {
            self.outgoing.put_empty(frame::CLOSING, 0);
        }
    }

    fn close_within(&mut self, limit: Duration) {
        self.send_closing();
        let now_us = clock::mono_us();
        let (_, latest_us) = self.closing_us.get_or_insert((now_us, u64::MAX));
        *latest_us = (now_us + limit.as_micros() as u64).min(*latest_us);
    }

    /// Looks at the access rules. A call that waits ends by itself if they no longer allow it.
    fn review(&mut self) {
        if let Err(error) = self.service.gateway().review(self.pushes.is_some()) {
            // A client that has only lost a permission for its copies may still make its other calls.
            if error.code == ErrorCode::Unauthenticated {
                self.refusal = Some(error);
            }
            self.close_within(LAST_ANSWER_MAX);
        }
    }

    /// Ends the calls under way, and executes no more.
    fn refuse_all(&mut self, error: Error) {
        self.refusal = Some(error);
        self.unanswered.values().for_each(|call| call.cancel.abort());
        self.close_within(LAST_ANSWER_MAX);
    }
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        self.outgoing.take_unsent().for_each(|won| self.service.gateway().take_back(won));
    }
}

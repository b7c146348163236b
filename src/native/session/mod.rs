//! Serves a client's connection: requests come in, and answers go out in any order. A session of the log is
//! something else, and may outlive the connection.
//!
//! One task reads, executes and writes. Each request is passed to the gateway as soon as its frame is complete, in the
//! order of the frames. A cache hit is answered on the spot. The future of any other request is polled once
//! immediately, so a request for a replica is in that replica's inbox before the next frame is read. So the requests of
//! one connection to one queue keep their order, although their answers may not.
//!
//! ```text
//!             +--------------- take_frames ----------------+
//!   bytes --> | frame -> decode -> gateway.call -> ready? -+--yes--> write buffer --> bytes
//!             +-------------------------------------+------+             ^
//!                                                   no                   |
//!                                                   +--> in flight ------+
//! ```
//!
//! A connection's *slot* is its place among the limited connections of the node. *Copies* are the values in the
//! client's own cache, and *pushes* are frames that the node sends unasked. A *fill lease* is one client's right to
//! compute a missing value. A node is *cut off* if no leader has answered it for longer than a failover takes.
//!
//! # Invariants
//! - Each request gets exactly one answer or error, unless the connection closes first.
//! - At most [`IN_FLIGHT_MAX`] requests are in flight; further ones get `TooManyInFlight` at once.
//! - The connection is not read while the client has more than [`WRITE_BUFFER_BYTES_MAX`] of answers left to read, or
//!   its requests in flight exceed its [allowance](trine_gateway::request_memory). Requests that wait for an event do
//!   not count. So a client that sends faster than the cluster stores is slowed by TCP, and not refused.
//! - Everything that the node keeps for a connection counts against the request memory: both buffers, requests in
//!   flight, and waiting answers. A request that finds no memory gets `Overloaded`, and the rest of its frame is
//!   skipped. So does a request whose answer finds no memory, and its acquired resources go back. A request or a read's
//!   answer that is larger than all the memory of its identity gets `TooLarge`.
//! - A client at its limit of requests in flight is read again after a pause, which grows while the client stays at the
//!   limit. So its refusals cost others little time.
//! - While others use the node too, a client whose identity has reached its fair share is read again once one of its
//!   requests is answered, unless all of those wait for an event or for their turn.
//! - An invalid frame closes the connection with one goodbye, and so does a frame that arrives slower than
//!   [`super::limits::FRAME_BYTES_PER_SECOND_MIN`] after its first seconds. An invalid body only fails its request.
//! - When the client closes its sending half, its waits are cancelled: most likely it is gone, and anything granted to
//!   it would be lost to others. Acquired resources that did not leave this process go back (see
//!   [`Gateway::take_back`]).
//! - The client's fill leases are returned when the connection closes.
//! - Pushed deliveries return to their queue when the connection closes, unless either side timed out, the slot was
//!   evicted or the node is cut off. The client may then still work on them, and keeps them for their visibility timeout.
//! - A change of the access rules ends the subscriptions and the fill leases that are no longer granted. It closes the
//!   connection, with a goodbye, if the client's credentials are revoked or a permission for its copies is: a copy does
//!   not outlive its connection.
//!
//! # Caveats
//! - If a client closes its sending half, its requests in flight that do not wait are still executed and answered.

mod answering;
mod end;
mod fills;
mod liveness;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{MissedTickBehavior, Sleep};
use tokio_util::sync::CancellationToken;
use trine_gateway::{CallOptions, Credentials, Gateway, Pushes, check_sizes};
use trine_protocol::codec;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::offers::{FullHeader, HEALTH_CHECK_NAME, health_hint};
use trine_protocol::handshake::{Hello, Role, Welcome};
use trine_protocol::limits::{DEADLINE_MS_DEFAULT, DEADLINE_MS_MAX, IN_FLIGHT_MAX};
use trine_protocol::new_work::NewWork;
use trine_protocol::operations::probe;
use trine_protocol::queue::Receipt;
use trine_protocol::{Error, ErrorCode, Push, Request, Response};
use trine_replica::claim::{Claim, Won};
use trine_replica::effect::SessionRef;
use trine_runtime::clock;
use trine_telemetry::metrics::{self, Refused};
use trine_tls::withdrawal;

use super::answers::Answers;
use super::handshake::perform_handshake;
use super::limits::{
    ALLOWANCE_BYTES_MIN, IDLE_POLL_INTERVAL, ITEM_BYTES, POLL_INTERVAL, REQUEST_BYTES, WRITE_BUFFER_BYTES_MAX,
};
use super::listener::until_evicted;
use super::subscription::Subscriptions;
use super::{Connection, ConnectionSlot, NodeIdentity, Progress};

use end::End;
use fills::Fills;

const LOG_TARGET: &str = "trine::api::native::session";

/// First and longest pause before a client is read again that has too many requests in flight.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A client that is not read gets a ping this often. Its own pings wait behind its requests, and clients give up on a
/// node that is silent for 1.2 s.
const SIGN_OF_LIFE_EVERY: Duration = Duration::from_millis(300);
/// Turns in a row in which a client's socket comes before its answers. A client that keeps sending would otherwise get
/// none.
const SOCKET_TURNS_MAX: u32 = 4;

/// Serves one client's connection from its handshake until it closes. After `close` is cancelled the task reads nothing
/// more, answers the requests in flight, and sends a goodbye.
pub async fn serve<G, S>(
    mut connection: Connection<S>,
    identity: Arc<NodeIdentity>,
    gateway: G,
    close: CancellationToken,
) where
    G: Gateway,
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let proof = connection.proof().clone();
    let mut slot = connection.take_slot();
    let evicted = slot.as_ref().map(ConnectionSlot::evicted).unwrap_or_default();
    let changes = gateway.changes();
    let admitted = OnceLock::new();
    let authenticate = |hello: &Hello| {
        let shown = Credentials { proof: &proof, name: None, secret: Some(&hello.credentials), signed: None };
        if hello.name != HEALTH_CHECK_NAME || !hello.credentials.is_empty() {
            return gateway.admit(&shown);
        }
        let admitted = probe(async { gateway.admit(&shown) }).now_or_never().expect("it awaits nothing");
        admitted.map_err(|error| {
            let status = gateway.status();
            error.with_hint(health_hint(status.outside.is_empty() && status.groups.iter().all(|group| group.ready)))
        })
    };
    let of_other_cluster = |hello: &Hello, _: &Frame| authenticate(hello).map(|_| String::new());
    let admit = async |hello: &Hello, _: &Frame, welcome: Welcome| {
        let client = authenticate(hello)?;
        if let Some(slot) = &mut slot {
            slot.confirm(
                client.as_ref().map_or("", Gateway::identity),
                client.as_ref().is_some_and(Gateway::administers),
            )?;
        }
        let greeting = client.as_ref().unwrap_or(&gateway).greeting();
        drop(admitted.set(client));
        Ok(greeting.map_or_else(|| welcome.to_frame(), |greeting| greeting.to_frame(&welcome)))
    };
    let shaken =
        until_evicted(perform_handshake(connection, &identity, (Role::Client, &of_other_cluster), admit), evicted)
            .await;
    let Some((mut connection, hello)) = shaken else { return };
    tracing::debug!(target: LOG_TARGET, client = hello.name, "client connected");
    let gateway = admitted.into_inner().flatten().unwrap_or(gateway);
    if let Some(memory) = gateway.memory() {
        connection.belongs_to(memory);
    }
    let mut task = ClientTask::new(connection, gateway);
    let evicted = slot.as_ref().map(ConnectionSlot::evicted).unwrap_or_default();
    let end = evicted.run_until_cancelled(task.run(&close, changes)).await.unwrap_or(End::Evicted);
    tracing::debug!(target: LOG_TARGET, client = hello.name, ?end, "client gone");
    task.finish(end).await;
}

struct Completion {
    id: u64,
    command: u16,
    request_bytes: usize,
    result: Result<Response, Error>,
    /// Whether the request may have waited.
    waited: bool,
    /// Whether it counts in [`ClientTask::new_work`].
    is_new_work: bool,
    /// What the request has acquired: a grant, deliveries or a fill lease, which no other client can have meanwhile.
    won: Option<Won>,
    /// The deliveries of subscriptions that the request settles if it succeeds.
    settles: Vec<Receipt>,
    /// The fill leases that the request uses up if it succeeds.
    fills: Vec<(usize, Won)>,
}

type InFlight = FuturesUnordered<Pin<Box<dyn Future<Output = Completion> + Send>>>;

#[expect(clippy::large_enum_variant, reason = "it is taken apart at once, and a box costs each answer an allocation")]
enum Event {
    Socket(io::Result<Progress>),
    Completion(Completion),
}

struct ClientTask<G, S> {
    connection: Connection<S>,
    gateway: G,
    in_flight: InFlight,
    in_flight_bytes: usize,
    /// The number of requests in flight that may wait.
    waiting: usize,
    /// Their part of `in_flight_bytes`.
    waiting_bytes: usize,
    /// The number of other requests in flight that may wait for their turn.
    new_work: usize,
    /// The bytes of the largest of the others since that one was last answered.
    largest_bytes: usize,
    /// [`CallOptions::connection`].
    number: u64,
    /// Pushes about the client's copies, once it has asked for copies.
    pushes: Option<Pushes>,
    subscriptions: Subscriptions<G>,
    fills: Fills,
    /// Cancels the waits when the client may be gone.
    gone: CancellationToken,
    answers: Answers,
    /// Whether there is no memory for the bytes that the client has yet to read.
    is_full: bool,
    /// Whether the client is not read before its next answer, so that others come first.
    is_yielding: bool,
    /// Runs while the client is not read because it had too many requests in flight.
    pause: Option<Pin<Box<Sleep>>>,
    /// Runs while the client is not read before its next answer.
    sign_of_life: Option<Pin<Box<Sleep>>>,
    /// The number of pauses in a row.
    pauses: u32,
    /// The reason why no more requests are accepted, once there is one.
    ended: Option<End>,
    heard_us: u64,
    /// Seconds for which a frame has been arriving.
    frame_seconds: usize,
    pinged: bool,
    /// Whether the client sent a second ping before the first was answered: it suspects that this node is silent.
    is_doubted: bool,
    /// Since when the client has read none of the waiting bytes.
    stuck_us: Option<u64>,
}

impl<G: Gateway, S: AsyncRead + AsyncWrite + Unpin> ClientTask<G, S> {
    fn new(connection: Connection<S>, gateway: G) -> Self {
        Self {
            connection,
            subscriptions: Subscriptions::new(gateway.clone()),
            new_work: 0,
            gateway,
            in_flight: FuturesUnordered::new(),
            in_flight_bytes: 0,
            waiting: 0,
            waiting_bytes: 0,
            largest_bytes: 0,
            number: trine_gateway::new_connection(),
            pushes: None,
            fills: Fills::default(),
            gone: CancellationToken::new(),
            answers: Answers::default(),
            is_full: false,
            is_yielding: false,
            pause: None,
            sign_of_life: None,
            pauses: 0,
            ended: None,
            heard_us: clock::mono_us(),
            frame_seconds: 0,
            pinged: false,
            is_doubted: false,
            stuck_us: None,
        }
    }

    async fn run(&mut self, close: &CancellationToken, changes: BoxStream<'static, ()>) -> End {
        self.serve(close, changes)
            .await
            .unwrap_or_else(|error| withdrawal(&error).map_or(End::Failed(error), End::Revoked))
    }

    async fn serve(&mut self, close: &CancellationToken, mut changes: BoxStream<'static, ()>) -> io::Result<End> {
        let mut deadline_timer = tokio::time::interval(POLL_INTERVAL);
        deadline_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut was_idle = false;
        let mut socket_turns = 0;
        let mut closing = pin!(close.cancelled());
        loop {
            self.fill_buffer();
            if let Err(error) = self.take_frames() {
                return Ok(End::Bad(error));
            }
            self.check_memory();
            if self.connection.waiting_bytes() > 0 && self.waiting == 0 {
                // Nearly always the socket takes everything, which saves a turn of this loop.
                let was_held_up = !self.may_take() || self.connection.arrived_bytes() > 0;
                // `false`: write, but do not read.
                if let Some(progress) = self.connection.progress(false).now_or_never() {
                    self.note(progress?);
                    if was_held_up {
                        continue;
                    }
                    self.check_memory();
                }
            }
            if self.ended.is_some() && self.in_flight.is_empty() && self.connection.waiting_bytes() == 0 {
                return Ok(self.ended.take().expect("it was just checked"));
            }
            let is_idle = self.connection.arrived_bytes() == 0 && self.connection.waiting_bytes() == 0;
            if was_idle && !is_idle {
                deadline_timer.reset_after(POLL_INTERVAL);
            }
            was_idle = is_idle;
            let read = self.ended.is_none() && self.may_take();
            let pushes = self.subscriptions.is_polling() && self.ended.is_none();
            let may_put = self.may_put();
            // A client that has gone must not be granted anything, so its socket comes before its answers.
            let socket_first = self.waiting > 0 && socket_turns < SOCKET_TURNS_MAX;
            tokio::select! {
                polled = self.subscriptions.polled(), if pushes => self.take_polled(polled)?,
                event = next_event(&mut self.connection, read, &mut self.in_flight, socket_first) => match event {
                    Event::Socket(progress) => {
                        socket_turns = if socket_first { socket_turns + 1 } else { 0 };
                        self.note(progress?);
                    }
                    Event::Completion(answer) => {
                        socket_turns = 0;
                        self.answer_with_others(answer)?;
                    }
                },
                () = ended(&mut self.pause), if self.pause.is_some() => self.pause = None,
                () = ended(&mut self.sign_of_life), if self.sign_of_life.is_some() => self.give_sign_of_life(),
                Some(push) = next_push(&mut self.pushes), if may_put => self.put(&push.to_frame()),
                _ = deadline_timer.tick() => {
                    if self.is_unresponsive(clock::mono_us()) {
                        return Ok(End::Unresponsive);
                    }
                    if self.is_too_slow() {
                        return Ok(End::TooSlow);
                    }
                    if is_idle {
                        deadline_timer.reset_after(IDLE_POLL_INTERVAL);
                    }
                }
                _ = changes.next() => if let Err(error) = self.review() {
                    return Ok(End::Revoked(error));
                },
                () = &mut closing, if self.ended.is_none() => self.ended = Some(End::ShuttingDown),
            }
        }
    }

    /// Ends what the client may no longer have. Its waits end by themselves.
    ///
    /// # Errors
    /// The reason why the connection must close.
    fn review(&mut self) -> Result<(), Error> {
        self.gateway.review(self.pushes.is_some())?;
        for ended in self.subscriptions.end_forbidden() {
            self.put(&Push::from(ended).to_frame());
        }
        self.fills.give_back_forbidden(&self.gateway);
        Ok(())
    }

    /// Records the connection's progress so far, without waiting. Returns whether there was any.
    fn poll_connection(&mut self) -> io::Result<bool> {
        let read = self.ended.is_none() && self.may_take();
        let Some(progress) = self.connection.progress(read).now_or_never() else { return Ok(false) };
        self.note(progress?);
        Ok(true)
    }

    fn note(&mut self, progress: Progress) {
        metrics::node().client_bytes_received.increment(progress.read as u64);
        metrics::node().client_bytes_sent.increment(progress.written as u64);
        if progress.read > 0 {
            self.heard_us = clock::mono_us();
            self.pinged = false;
        }
        if progress.written > 0 {
            self.stuck_us = None;
            self.answers.sent(progress.written);
        }
        if progress.ended {
            self.end_by_client();
        }
    }

    /// Takes no more requests, and cancels the waits.
    fn end_by_client(&mut self) {
        self.ended = Some(End::Client);
        self.gone.cancel();
    }

    /// Whether another frame may be taken. If not, the connection is not read either.
    fn may_take(&self) -> bool {
        self.may_put() && !self.is_full && !self.is_yielding && self.pause.is_none()
    }

    fn give_sign_of_life(&mut self) {
        self.sign_of_life = None;
        if self.is_yielding && self.connection.waiting_bytes() == 0 {
            self.put(&Frame::ping(0));
        }
    }

    /// A client that keeps to its allowance can still send one request that is larger. Its next frame may be a renewal,
    /// so the largest request does not count.
    fn exceeds_allowance(&self) -> bool {
        let busy_bytes = self.in_flight_bytes - self.waiting_bytes - self.largest_bytes;
        busy_bytes >= ALLOWANCE_BYTES_MIN && busy_bytes >= self.connection.allowance()
    }

    /// Whether the write buffer has free space.
    fn may_put(&self) -> bool {
        self.connection.waiting_bytes() < WRITE_BUFFER_BYTES_MAX
    }

    fn take_frames(&mut self) -> Result<(), Error> {
        self.is_yielding = false;
        let mut pings = 0;
        while self.may_take() && !matches!(self.ended, Some(End::ShuttingDown)) {
            // Let others come first only if a request in flight does not wait. Its answer is due soon, and makes the
            // loop take frames again.
            let busy = self.in_flight.len() - self.waiting;
            // New work takes nothing of the identity's share, and its answer may be long in coming.
            if (busy > 0 && self.exceeds_allowance()) || (busy > self.new_work && self.gateway.has_its_share()) {
                self.is_yielding = true;
                self.sign_of_life.get_or_insert_with(|| Box::pin(tokio::time::sleep(SIGN_OF_LIFE_EVERY)));
                return Ok(());
            }
            match self.connection.take_frame() {
                Ok(Some(frame)) => {
                    pings += usize::from(frame.kind == Kind::Ping);
                    self.is_doubted = pings > 1;
                    self.take_frame(frame)?;
                }
                Ok(None) => return Ok(()),
                Err(error) => return Err(error.to_error()),
            }
        }
        Ok(())
    }

    /// Reserves memory for everything that the node keeps for this connection, and for `more_bytes`. If there is none,
    /// the client has to read first.
    fn make_room(&mut self, more_bytes: usize) -> Result<(), Error> {
        let made = self.connection.make_room(self.kept_bytes() + more_bytes);
        self.is_full = made.is_err() && self.connection.waiting_bytes() > 0;
        made
    }

    /// Bytes that the node keeps for this connection outside its buffers.
    fn kept_bytes(&self) -> usize {
        self.in_flight_bytes + self.answers.waiting_bytes() + self.subscriptions.stalled_bytes()
    }

    /// Refuses the request that is arriving if there is no memory for it.
    fn check_memory(&mut self) {
        if let Err(error) = self.make_room(0)
            && !self.is_full
            && let Some((id, command, length)) = self.connection.skip_frame()
        {
            metrics::node().refuse(Refused::TooManyBytes);
            self.put(&Frame::error(id, command, &self.connection.refusal(length, error)));
        }
    }

    fn take_frame(&mut self, frame: Frame) -> Result<(), Error> {
        self.frame_seconds = 0;
        metrics::node().client_frames_received.increment(1);
        match frame.kind {
            Kind::Request => self.take_request(&frame),
            Kind::Ping => self.put(&Frame::pong(frame.id)),
            Kind::Pong => {}
            Kind::Goodbye => self.end_by_client(),
            Kind::Hello | Kind::Welcome | Kind::Response | Kind::Error | Kind::Push | Kind::Peer => {
                let message = format!("a client may not send a frame of the kind {}", frame.kind.name());
                return Err(Error::new(ErrorCode::BadFrame, message));
            }
        }
        Ok(())
    }

    /// Decodes and checks a request. Also returns the bytes that it takes, for which there is memory.
    fn decode(&mut self, frame: &Frame) -> Result<(FullHeader, Request, usize), Error> {
        let mut make_room = |bytes| {
            let made = self.make_room(bytes).inspect_err(|_| metrics::node().refuse(Refused::TooManyBytes));
            made.map_err(|error| self.connection.refusal(bytes, error))
        };
        let mut bytes = frame.body.len() + REQUEST_BYTES;
        make_room(bytes)?;
        let (header, mut request, items) = codec::decode_request_with_items(frame.command, &frame.body)?;
        check_sizes(&mut request)?;
        if items > 0 {
            bytes += items * ITEM_BYTES;
            make_room(bytes)?;
        }
        Ok((header, request, bytes))
    }

    fn take_request(&mut self, frame: &Frame) {
        let id = frame.id;
        let command = frame.command;
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            metrics::node().refuse(Refused::TooManyInFlight);
            let message = format!("{IN_FLIGHT_MAX} requests of this connection are unanswered");
            return self.put(&Frame::error(id, command, &Error::new(ErrorCode::TooManyInFlight, message)));
        }
        let (header, request, request_bytes) = match self.decode(frame) {
            Ok(decoded) => decoded,
            Err(error) => return self.put(&Frame::error(id, command, &error)),
        };
        // The session 0 stands for none.
        let hit = if header.session == 0 { self.gateway.hit(&request) } else { None };
        if let Some(result) = hit.map(Ok).or_else(|| self.subscriptions.take(id, &request)) {
            self.pauses = 0;
            return self.put_answer(Completion {
                id,
                command,
                request_bytes: 0,
                result,
                waited: false,
                is_new_work: false,
                won: None,
                settles: Vec::new(),
                fills: Vec::new(),
            });
        }
        if let Err(error) = self.take_pushes(&request) {
            return self.put(&Frame::error(id, command, &error));
        }
        let (call, number) = (self.gateway.clone(), self.number);
        let waited = request.effect().waits;
        let is_new_work = !waited && NewWork::of(&request).is_some();
        let settles = self.subscriptions.settled_by(&request);
        let fills = Fills::used_by(&request);
        let gone = waited.then(|| self.gone.clone());
        let mut answer: Pin<Box<dyn Future<Output = Completion> + Send>> = Box::pin(async move {
            let options = options(&header, number);
            let claim = Claim::of(&request, options.session);
            let called = pin!(call.call(request, options));
            let result = match gone {
                None => called.await,
                Some(gone) => tokio::select! {
                    // An answer that is ready as well goes back when the call is dropped.
                    biased;
                    () = gone.cancelled() => Err(closed()),
                    result = called => result,
                },
            };
            let won = claim.and_then(|claim| claim.won(result.as_ref().ok()?));
            Completion { id, command, request_bytes, result, waited, is_new_work, won, settles, fills }
        });
        // Polling the future now fixes the request's order; see the top of this file.
        match (&mut answer).now_or_never() {
            Some(answer) => {
                self.pause_if_refused(&answer.result);
                self.put_answer(answer);
            }
            None => {
                self.pauses = 0;
                self.in_flight_bytes += request_bytes;
                self.new_work += usize::from(is_new_work);
                if waited {
                    self.waiting += 1;
                    self.waiting_bytes += request_bytes;
                } else {
                    self.largest_bytes = self.largest_bytes.max(request_bytes);
                }
                self.in_flight.push(answer);
            }
        }
    }

    /// Does not read the client for a while if it has too many requests in flight.
    fn pause_if_refused(&mut self, result: &Result<Response, Error>) {
        if result.as_ref().is_err_and(|error| error.code == ErrorCode::TooManyInFlight) {
            let pause = PAUSE_MIN.saturating_mul(1 << self.pauses.min(10)).min(PAUSE_MAX);
            self.pause = Some(Box::pin(tokio::time::sleep(pause)));
            self.pauses += 1;
        } else {
            self.pauses = 0;
        }
    }

    /// Subscribes the connection to pushes with its first request about copies.
    fn take_pushes(&mut self, request: &Request) -> Result<(), Error> {
        let Some(client) = copies_of(request) else { return Ok(()) };
        let what = match &self.pushes {
            Some(pushes) if pushes.client() == client => return Ok(()),
            Some(pushes) => {
                format!("copies is {client}, but was {} before: a connection has one id", pushes.client())
            }
            None => match self.gateway.permit(&request.needs()).map(|()| self.gateway.listen(client))? {
                Some(pushes) => {
                    self.pushes = Some(pushes);
                    return Ok(());
                }
                None => format!("copies is {client}, which another connection uses: choose a random id"),
            },
        };
        Err(Error::new(ErrorCode::InvalidArgument, what))
    }

    async fn finish(mut self, end: End) {
        if matches!(end, End::Failed(_)) {
            // Before the subscriptions end, which would count an attempt for each.
            self.answers.unsent().for_each(|won| self.gateway.take_back(won));
        }
        let is_revoked = matches!(end, End::Revoked(_));
        // A client that may still work on its deliveries keeps them.
        self.subscriptions.end(!is_revoked && (self.is_doubted || end.leaves_client_working()));
        drop(self.in_flight);
        self.answers.unbuffered().chain(self.fills.unused()).for_each(|won| self.gateway.take_back(won));
        // The identity's connection slot is free before the goodbye, which may take a moment.
        let node = self.gateway.unchecked();
        drop(self.gateway);
        if let Some(error) = end.goodbye() {
            self.answers.sent(self.connection.close_with(&Frame::goodbye(&error)).await);
        }
        self.answers.unsent().for_each(|won| node.take_back(won));
    }
}

/// Waits for progress of the socket or for an answer. If both are ready, `socket_first` decides.
fn next_event<S: AsyncRead + AsyncWrite + Unpin>(
    connection: &mut Connection<S>,
    read: bool,
    in_flight: &mut InFlight,
    socket_first: bool,
) -> impl Future<Output = Event> {
    poll_fn(move |context| {
        if socket_first && let Poll::Ready(progress) = connection.poll_progress(read, context) {
            return Poll::Ready(Event::Socket(progress));
        }
        if !in_flight.is_empty()
            && let Poll::Ready(Some(answer)) = in_flight.poll_next_unpin(context)
        {
            return Poll::Ready(Event::Completion(answer));
        }
        if socket_first { Poll::Pending } else { connection.poll_progress(read, context).map(Event::Socket) }
    })
}

/// Waits for the end of a pause.
async fn ended(pause: &mut Option<Pin<Box<Sleep>>>) {
    if let Some(pause) = pause {
        pause.await;
    }
}

/// Waits for the next push. Returns None if the client takes none.
async fn next_push(pushes: &mut Option<Pushes>) -> Option<Push> {
    match pushes {
        Some(pushes) => pushes.next().await,
        None => None,
    }
}

/// The answer to a request that waited when its client closed the sending half.
fn closed() -> Error {
    Error::new(ErrorCode::WaitCancelled, "the client has closed its side of the connection")
}

/// The client's id in a request about copies. 0 is not an id, and the gateway rejects it.
fn copies_of(request: &Request) -> Option<u64> {
    let copies = match request {
        Request::GetCopy(get) => get.copies,
        Request::KeepCopies(keep) => keep.copies,
        Request::DropCopies(drop) => drop.copies,
        _ => 0,
    };
    (copies != 0).then_some(copies)
}

/// Translates a request's header for the gateway.
fn options(header: &FullHeader, connection: u64) -> CallOptions {
    let remaining_ms = match header.remaining_ms {
        0 => DEADLINE_MS_DEFAULT,
        asked => asked.min(DEADLINE_MS_MAX),
    };
    let session = (header.session != 0).then_some(SessionRef {
        session: header.session,
        sequence: header.sequence,
        acked_below: header.acked_below,
        opens: header.opens,
    });
    let deadline = Duration::from_millis(remaining_ms.into());
    CallOptions { session, is_probe: header.is_probe, ..CallOptions::of_connection(connection, deadline) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_becomes_options() {
        let header = |remaining_ms, session| FullHeader {
            remaining_ms,
            session,
            sequence: 4,
            acked_below: 2,
            ..FullHeader::default()
        };
        let deadline_ms = |remaining_ms| options(&header(remaining_ms, 0), 1).deadline.as_millis();
        assert_eq!((deadline_ms(0), deadline_ms(7), deadline_ms(u32::MAX)), (5_000, 7, 60_000));
        assert_eq!(options(&header(0, 0), 1).session, None);
        let session = SessionRef { session: 9, sequence: 4, acked_below: 2, opens: 0 };
        assert_eq!(options(&header(0, 9), 1).session, Some(session));
    }
}

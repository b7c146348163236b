//! Accepts and limits HTTP connections, and closes them at shutdown.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, StatusCode, Version};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trine_gateway::connection_slots::{Slot, Slots};
use trine_gateway::{keepalive, log_limit};
use trine_protocol::{Error, ErrorCode};
use trine_telemetry::metrics::{self, Refused};
use trine_tls::{FirstByte, PLAIN_REFUSED, Proof, Stream};

use super::HEAD_BYTES_MAX;
use super::dispatch::{self, Arrival};
use super::event_source::Body;
use super::io::WriteTimeout;
use super::reply::outcome_of;
use super::service::RestService;
use super::socket::{self, ClientSocket, Watch};
use crate::sqs;
use crate::stream::{self, Upgraded};

const LOG_TARGET: &str = "trine::api::http::connection";

/// How long an evicted or revoked connection has to finish the answer that it is sending.
pub(crate) const LAST_ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long a stopping node keeps idle connections open. Longer than the 500 ms of quiet after which the Go and
/// TypeScript clients check a node before they write.
pub(crate) const LINGER: Duration = Duration::from_millis(600);
/// Pause after a failed accept: the process is out of file descriptors, and one will be free soon.
const ACCEPT_RETRY_MS: u64 = 100;
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
/// How long a client of SQS that is not let in has for its request and the answer.
const SQS_REFUSAL_MAX: Duration = Duration::from_secs(3);
/// Time beyond the advertised keep-alive for which an idle connection stays open, so that a request that a client sends
/// in the last moment still finds it open.
const KEEP_ALIVE_GRACE_MS: u64 = 2_000;

/// Accepts connections on every listener until `shutdown`, then waits for the requests under way.
pub(crate) async fn serve(listeners: Vec<TcpListener>, service: Arc<RestService>, shutdown: CancellationToken) {
    let slots = Slots::new(service.options().connections_max, service.options().connections_of_address_max);
    let connections = TaskTracker::new();
    // Dropping this future must close the connections too, so they use a token of its own.
    let stop = shutdown.child_token();
    let _stop_on_drop = stop.clone().drop_guard();
    let mut loops = JoinSet::new();
    for listener in listeners {
        loops.spawn(accept(listener, service.clone(), slots.clone(), connections.clone(), stop.clone()));
    }
    while loops.join_next().await.is_some() {}
    shutdown.cancelled().await;
    connections.close();
    connections.wait().await;
}

async fn accept(
    listener: TcpListener,
    service: Arc<RestService>,
    slots: Slots,
    connections: TaskTracker,
    stop: CancellationToken,
) {
    let mut new_guests = 0;
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => return,
        };
        match accepted {
            Ok((stream, address)) => {
                let slot = slots.take_or_visit(address.ip());
                new_guests += usize::from(slot.is_guest());
                connections.spawn(connection(stream, service.clone(), stop.clone(), slot));
                // A guest (a connection without a slot) may evict the oldest one, so a burst must let their tasks read
                // a request. But a yield takes long on a busy node, and a health check may be behind the burst.
                if new_guests >= slots.guests_max() / 4 {
                    new_guests = 0;
                    tokio::task::yield_now().await;
                }
            }
            Err(error) => {
                if let Some(suppressed) = log_limit::allow("HTTP accept failed") {
                    tracing::warn!(target: LOG_TARGET, %error, suppressed, "cannot accept an HTTP connection");
                }
                tokio::time::sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
            }
        }
    }
}

/// Reads one request, because its protocol and its action decide the form of a refusal.
async fn refuse_sqs(stream: Stream<ClientSocket>, service: &RestService, error: Error) {
    let answer = service_fn(|request| {
        let reply = sqs::refuse(service, request, error.clone());
        async { Ok::<_, Infallible>(reply.await.into_response()) }
    });
    let connection = http().keep_alive(false).serve_connection(TokioIo::new(stream), answer);
    drop(tokio::time::timeout(SQS_REFUSAL_MAX, connection).await);
}

fn http() -> http1::Builder {
    let mut builder = http1::Builder::new();
    // The socket limits the time for a head, because hyper has one limit for a head and for a rest between two requests.
    builder.header_read_timeout(None).half_close(true).max_buf_size(HEAD_BYTES_MAX);
    builder
}

/// The answer to a connection that is not let in, sent without reading its request.
fn refusal(status: &str, why: &str) -> String {
    let code = ErrorCode::Unauthenticated;
    // The route is not known, and those of `v1` promise all three members.
    let body = serde_json::json!({ "detail": why, "code": code.name(), "outcome": outcome_of(code) }).to_string();
    let length = body.len();
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json; charset=utf-8\r\nconnection: close\r\n\
         content-length: {length}\r\n\r\n{body}"
    )
}

/// Lets a connection in, with TLS if it begins with it. One that is refused hears why.
async fn enter(stream: TcpStream, service: &RestService) -> Option<(Stream<ClientSocket>, Proof, Watch)> {
    let options = service.options();
    let head_max = Duration::from_millis(options.head_ms_max);
    let rest_max = Duration::from_millis(options.keep_alive_ms + KEEP_ALIVE_GRACE_MS);
    let first = options.acceptor.peek_first_byte(&stream, head_max).await;
    let plain_proof = Proof::without_tls(&stream);
    let (socket, watch) = socket::divide(stream, first == FirstByte::Tls, head_max, rest_max);
    let (stream, status, why) = match first {
        FirstByte::Plain => return Some((Stream::Plain(socket), plain_proof, watch)),
        FirstByte::Gone => return None,
        FirstByte::Silent => {
            metrics::node().refuse(Refused::TooSlow);
            return None;
        }
        FirstByte::Refused => (Stream::Plain(socket), "400 Bad Request", PLAIN_REFUSED.to_owned()),
        FirstByte::Tls => match tokio::time::timeout(head_max, options.acceptor.secure(socket)).await {
            Ok(Ok((stream, Ok(proof)))) => return Some((stream, proof, watch)),
            Ok(Ok((stream, Err(why)))) => (stream, "403 Forbidden", why),
            Ok(Err(_)) | Err(_) => {
                metrics::node().refuse(Refused::Handshake);
                return None;
            }
        },
    };
    metrics::node().refuse(Refused::Unauthenticated);
    match options.sqs {
        // Boxed, so that the future of a connection stays small.
        Some(_) => Box::pin(refuse_sqs(stream, service, Error::new(ErrorCode::Forbidden, why))).await,
        None => turn_away(stream, &refusal(status, &why)).await,
    }
    None
}

/// Sends the answer, and waits a moment for the client to close: closing with unread bytes could take the answer away.
async fn turn_away(mut stream: impl AsyncRead + AsyncWrite + Unpin, answer: &str) {
    let told = async {
        stream.write_all(answer.as_bytes()).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    drop(tokio::time::timeout(Duration::from_secs(1), told).await);
}

async fn connection(stream: TcpStream, service: Arc<RestService>, stop: CancellationToken, slot: Slot) {
    // Answers are written at once, so waiting to fill a segment would only add latency. A failure here costs just that
    // latency.
    drop(stream.set_nodelay(true));
    keepalive::enable(&stream);
    let at_loopback = stream.local_addr().is_ok_and(|address| address.ip().to_canonical().is_loopback());
    let options = service.options().clone();
    let keep_alive = Duration::from_millis(options.keep_alive_ms);
    let evicted = slot.evicted();
    let entered = tokio::select! {
        biased;
        entered = enter(stream, &service) => entered,
        () = linger_after(&stop) => None,
        () = evicted.cancelled() => None,
    };
    let Some((mut stream, proof, watch)) = entered else { return };
    // The pass is withdrawn when the certificate is revoked. Left in the stream, it would break the connection before a
    // waiting request could be answered with the reason.
    let pass = stream.take_pass();
    let over_tls = matches!(stream, Stream::Tls(_));
    let io = TokioIo::new(WriteTimeout::new(stream, Duration::from_millis(options.write_ms_max)));
    let arrival = Arc::new(Arrival { proof, at_loopback, over_tls, client: Mutex::default(), pass, slot });
    let revoked = arrival.revoked(service.gateway().changes());
    let must_close = evicted.run_until_cancelled(revoked);
    let is_upgraded = AtomicBool::new(false);
    let answer = service_fn(|request: Request<Incoming>| {
        let service = service.clone();
        let arrival = &arrival;
        let watch = &watch;
        let under_way = (watch.under_way(), arrival.slot.busy());
        let (stays, stop, is_upgraded) = (stays_open(&request), &stop, &is_upgraded);
        async move {
            let (mut response, events) = dispatch::answer(&service, arrival, watch, request).await;
            drop(under_way);
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                is_upgraded.store(true, Relaxed);
            } else if arrival.slot.is_guest() || stop.is_cancelled() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            } else if stays && !response.headers().contains_key(CONNECTION) {
                let timeout = HeaderValue::from_str(&format!("timeout={}", keep_alive.as_secs()));
                response.headers_mut().insert(KEEP_ALIVE, timeout.expect("a number is ASCII"));
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("keep-alive"));
            }
            Ok::<_, Infallible>(response.map(|whole| match events {
                Some(events) => events.into_body(Arc::clone(arrival), watch.clone(), stop.clone()),
                None => Body::Whole(whole),
            }))
        }
    });
    let mut of_hyper = http().serve_connection(io, answer);
    let served = async {
        let mut connection = Pin::new(&mut of_hyper);
        tokio::select! {
            ended = connection.as_mut() => return ended,
            () = linger_after(&stop) => connection.as_mut().graceful_shutdown(),
            _ = must_close => {
                if arrival.slot.is_guest() && evicted.is_cancelled() {
                    return Ok(());
                }
                connection.as_mut().graceful_shutdown();
                return tokio::time::timeout(LAST_ANSWER_MAX, connection).await.unwrap_or(Ok(()));
            }
        }
        tokio::time::timeout(Duration::from_millis(options.drain_ms_max), connection).await.unwrap_or(Ok(()))
    };
    tokio::select! {
        ended = served => if let Err(error) = ended {
            return tracing::debug!(target: LOG_TARGET, %error, "HTTP connection ended");
        },
        // Drops the request under way, and with it what waits at the node.
        () = watch.gone() => return tracing::debug!(target: LOG_TARGET, "an HTTP client is gone before its answer"),
    }
    if is_upgraded.load(Relaxed) {
        let http1::Parts { io, read_buf, .. } = of_hyper.into_parts();
        let upgraded = Upgraded { socket: io.into_inner(), first_bytes: read_buf, arrival: &arrival, watch: &watch };
        // Boxed, so that the future of a connection stays small.
        if let Err(error) = Box::pin(serve_stream(upgraded, &service, &stop)).await {
            tracing::debug!(target: LOG_TARGET, %error, "a call stream ended");
        }
    }
}

/// Serves a stream with the permissions of the request that has opened it.
async fn serve_stream(
    upgraded: Upgraded<'_, WriteTimeout<Stream<ClientSocket>>>,
    service: &RestService,
    stop: &CancellationToken,
) -> std::io::Result<()> {
    let client = upgraded.arrival.client.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let service = service.for_stream(client.unwrap_or_else(|| service.gateway().clone()));
    stream::serve(upgraded, &service.map_err(|error| std::io::Error::other(error.to_string()))?, stop).await
}

/// Waits until a stopping node may close an idle connection. A request that crosses the close has an unknown outcome for
/// its client. So a connection that is in use gets the time for one more request, whose answer announces the close.
async fn linger_after(stop: &CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(LINGER).await;
}

/// Whether the client wants to keep the connection after this request.
fn stays_open(request: &Request<Incoming>) -> bool {
    let said = |option: &str| {
        let lists = request.headers().get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
        lists.flat_map(|list| list.split(',')).any(|word| word.trim().eq_ignore_ascii_case(option))
    };
    if request.version() == Version::HTTP_10 { said("keep-alive") } else { !said("close") }
}

//! The accept loop: turns sockets into connections as long as permits are left, with TLS for those that begin with it.
//!
//! # Invariants
//! - Each connection lives in one task and holds its [`ConnectionSlot`]. A tracker counts the tasks, so that a shutdown
//!   can wait for them.
//! - A client without a slot gets `TooManyConnections` before its socket closes, from a task of its own. There are at
//!   most [`FAREWELLS_MAX`] of these tasks; beyond that the socket just closes, as does the socket of a TLS client.
//! - On ports that allow TLS, and on the peer port, a connection gets its permit after the handshake. Until then it
//!   holds a handshake slot, so that unauthenticated connections cannot take the slots of nodes.

use std::future::Future;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trine_gateway::connection_slots::Full;
use trine_gateway::{keepalive, log_limit};
use trine_protocol::frame::Frame;
use trine_protocol::limits::HANDSHAKE_MS_MAX;
use trine_protocol::{Error, ErrorCode, Reason};
use trine_telemetry::metrics::{self, Refused};
use trine_tls::{Acceptor, FirstByte, PLAIN_REFUSED, Proof, Socket, Stream};

use super::slot::too_many;
use super::{Connection, ConnectionSlot, Permits, handshake};

const LOG_TARGET: &str = "trine::api::native::listener";

/// Connections at a time that get the error `TooManyConnections`.
pub const FAREWELLS_MAX: usize = 64;
/// How long a client without a slot has for its first byte, which shows whether it speaks TLS.
const FAREWELL_MAX: Duration = Duration::from_millis(500);
/// Pause after a failed accept: a lack of file descriptors does not go away at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections until `shutdown`, and runs `serve` for each in its own task.
pub async fn accept<F, T>(
    listener: TcpListener,
    permits: Permits,
    tracker: TaskTracker,
    shutdown: CancellationToken,
    serve: F,
) where
    F: Fn(Connection<Socket>) -> T + Send + Sync + 'static,
    T: Future<Output = ()> + Send + 'static,
{
    let farewells = Arc::new(Semaphore::new(FAREWELLS_MAX));
    let serve = Arc::new(serve);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.cancelled() => return,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(suppressed) = log_limit::allow("accept failed") {
                    tracing::warn!(target: LOG_TARGET, %error, suppressed, "cannot accept a connection");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // This fails only if the connection is already closed, which its first read will show.
        let _ = stream.set_nodelay(true);
        keepalive::enable(&stream);
        let slot = match ConnectionSlot::take(&permits, address.ip()) {
            Ok(slot) => slot,
            Err(full) => {
                refuse(stream, permits.acceptor(), full, &farewells);
                continue;
            }
        };
        if permits.acceptor().is_plain() {
            tracker.spawn(serve(plain(stream).sharing(permits.memory()).with_slot(slot)));
        } else {
            tracker.spawn(enter(stream, slot, permits.clone(), Arc::clone(&serve)));
        }
    }
}

/// Admits and serves a connection that may use TLS.
async fn enter<F, T>(stream: TcpStream, slot: ConnectionSlot, permits: Permits, serve: Arc<F>)
where
    F: Fn(Connection<Socket>) -> T,
    T: Future<Output = ()>,
{
    if let Some(connection) = until_evicted(open(permits.acceptor(), stream), slot.evicted()).await {
        serve(connection.sharing(permits.memory()).with_slot(slot)).await;
    }
}

/// Runs a step of an unauthenticated connection. Returns None if its slot is evicted meanwhile.
pub(super) async fn until_evicted<T>(step: impl Future<Output = Option<T>>, evicted: CancellationToken) -> Option<T> {
    let result = evicted.run_until_cancelled(step).await;
    if evicted.is_cancelled() {
        count_refusal(Full::Node);
        return None;
    }
    result?
}

/// A connection without TLS.
fn plain(stream: TcpStream) -> Connection<Socket> {
    let proof = Proof::without_tls(&stream);
    Connection::new(Stream::Plain(stream)).proven_by(proof)
}

/// Admits a connection, with TLS if its first byte asks for it. A refused connection gets the reason.
async fn open(acceptor: &Acceptor, stream: TcpStream) -> Option<Connection<Socket>> {
    let within = Duration::from_millis(HANDSHAKE_MS_MAX);
    let from = stream.peer_addr().ok().map(|address| address.ip());
    let refused = |why: &str| Error::new(ErrorCode::Unauthenticated, why);
    let (stream, error) = match acceptor.peek_first_byte(&stream, within).await {
        FirstByte::Plain => return Some(plain(stream)),
        FirstByte::Gone => return None,
        FirstByte::Silent => (Stream::Plain(stream), handshake::too_late()),
        FirstByte::Refused => (Stream::Plain(stream), refused(PLAIN_REFUSED).with_reason(Reason::NeedsTls)),
        FirstByte::Tls => match tokio::time::timeout(within, acceptor.secure(stream)).await {
            Ok(Ok((stream, Ok(proof)))) => return Some(Connection::new(stream).proven_by(proof)),
            Ok(Ok((stream, Err(why)))) => (stream, refused(&why)),
            Ok(Err(error)) => {
                metrics::node().refuse(Refused::Handshake);
                // Nodes that start together disconnect during the handshake, and reconnect.
                let has_left = matches!(
                    error.kind(),
                    ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
                );
                if !has_left && let Some(suppressed) = log_limit::allow("TLS handshake failed") {
                    tracing::warn!(target: LOG_TARGET, %error, suppressed, "a TLS handshake failed");
                }
                return None;
            }
            Err(_) => {
                metrics::node().refuse(Refused::Handshake);
                return None;
            }
        },
    };
    let mut connection = Connection::new(stream);
    connection.from = from;
    handshake::refuse(connection, &error).await;
    None
}

fn count_refusal(full: Full) {
    metrics::node().refuse(match full {
        Full::Node => Refused::TooManyConnections,
        Full::Address => Refused::TooManyFromAddress,
    });
    if let Some(suppressed) = log_limit::allow("too many connections") {
        tracing::warn!(target: LOG_TARGET, suppressed, "a connection was refused: the limit is reached");
    }
}

fn refuse(stream: TcpStream, acceptor: &Acceptor, full: Full, farewells: &Arc<Semaphore>) {
    count_refusal(full);
    let Ok(permit) = Arc::clone(farewells).try_acquire_owned() else { return };
    let acceptor = acceptor.clone();
    tokio::spawn(async move {
        // A TLS client would conclude from plain text that the node has no TLS, and would not retry.
        if acceptor.peek_first_byte(&stream, FAREWELL_MAX).await != FirstByte::Tls {
            Connection::new(stream).close_with(&Frame::goodbye(&too_many(full))).await;
        }
        drop(permit);
    });
}

//! Receives the messages of other nodes.
//!
//! # Invariants
//! - Messages are accepted only from a member of this cluster, and only from its known incarnation.
//! - Of two connections from one node only the newer one counts. The older one is cancelled, and the newer one is not
//!   read until the older has closed, so messages never overtake each other.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::interval;
use tokio_util::sync::CancellationToken;
use trine_gateway::inquiry::{Question, Report};
use trine_gateway::log_limit;
use trine_primitives::ids::{Incarnation, NodeId};
use trine_protocol::build::{Build, Life, introduction_of_sender};
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::{Hello, Role, Welcome};
use trine_protocol::{Error, ErrorCode};
use trine_runtime::clock;
use trine_telemetry::metrics::{self, Refused};
use trine_tls::withdrawal;

use super::inquiry::{Reporter, is_inquiry};
use super::{Age, PeerHandler, batch};
use crate::native::handshake::perform_handshake;
use crate::native::listener::until_evicted;
use crate::native::{Connection, ConnectionSlot, NodeIdentity};

const LOG_TARGET: &str = "trine::api::native::peer::incoming";

/// Silence after which a sending peer counts as gone. A peer pings every second.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The connected peers. Ensures that only the newest connection of each node is read.
#[derive(Clone, Debug, Default)]
pub struct Arrivals {
    by_node: Arc<Mutex<BTreeMap<NodeId, Arrival>>>,
    /// Answers inquiries; without it they get no answer.
    reporter: Option<Reporter>,
}

#[derive(Debug, Default)]
struct Arrival {
    /// The incarnation with which the node was last admitted.
    incarnation: Option<Incarnation>,
    /// By how much this wall clock was ahead of that in the last ping of the node.
    clock_ahead_ms: Option<i64>,
    /// Cancelled when a newer connection of the node arrives.
    replaced: CancellationToken,
    /// Held by the connection that is being read.
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl Arrivals {
    /// Makes the port answer inquiries with these reports.
    pub(crate) fn telling(
        self,
        report: impl Fn(Question) -> BoxFuture<'static, Report> + Send + Sync + 'static,
    ) -> Self {
        Self { reporter: Some(Reporter(Arc::new(report))), ..self }
    }

    /// Notes the incarnation with which a node was admitted.
    pub(crate) fn note(&self, node: NodeId, incarnation: Option<Incarnation>) {
        self.by_node.lock().unwrap_or_else(PoisonError::into_inner).entry(node).or_default().incarnation = incarnation;
    }

    /// The incarnation with which a node was admitted last.
    pub(crate) fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        self.by_node.lock().unwrap_or_else(PoisonError::into_inner).get(&node)?.incarnation
    }

    /// By how many milliseconds this wall clock was ahead of that in the last ping of each node.
    pub(crate) fn clocks(&self) -> BTreeMap<String, i64> {
        let by_node = self.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        by_node.iter().filter_map(|(node, arrival)| Some((node.to_string(), arrival.clock_ahead_ms?))).collect()
    }

    fn note_clock(&self, node: NodeId, ahead_seconds: Option<f64>) {
        metrics::peer_clock_ahead(node.as_str()).set(ahead_seconds.unwrap_or(0.0));
        let mut by_node = self.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        by_node.entry(node).or_default().clock_ahead_ms = ahead_seconds.map(|seconds| (seconds * 1_000.0) as i64);
    }

    /// Cancels the older connection of a node. Returns the token that will cancel the new one in turn, and the lock
    /// that the new one must hold while it is read.
    fn replace(&self, node: NodeId) -> (CancellationToken, Arc<tokio::sync::Mutex<()>>) {
        let mut by_node = self.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        let arrival = by_node.entry(node).or_default();
        arrival.replaced.cancel();
        arrival.replaced = CancellationToken::new();
        (arrival.replaced.clone(), Arc::clone(&arrival.reading))
    }
}

/// Serves one connection from a peer, from its handshake until it closes.
pub async fn serve<H, S>(
    mut connection: Connection<S>,
    identity: Arc<NodeIdentity>,
    handler: H,
    arrivals: Arrivals,
    close: CancellationToken,
) where
    H: PeerHandler,
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut slot = connection.take_slot();
    let evicted = slot.as_ref().map(ConnectionSlot::evicted).unwrap_or_default();
    let admit = async |hello: &Hello, frame: &Frame, welcome: Welcome| {
        if is_inquiry(hello) {
            return Ok(welcome.to_frame());
        }
        let node = name_of(hello)?;
        let incarnation = Incarnation(hello.incarnation);
        handler.admit(node, incarnation, introduction_of_sender(frame)?).await?;
        handler.check_build(node, Build::of_sender(frame)?).await?;
        handler.meet(node, incarnation, Life::of_sender(frame)?).await?;
        // A peer has no identity of the access file, and gets no administrator's slot.
        slot.as_mut().map_or(Ok(()), |slot| slot.confirm("", false))?;
        Ok(identity.build.clone().welcome_with_introduction(welcome, handler.lives(), handler.introduce(node)))
    };
    let stranger = |hello: &Hello, frame: &Frame| {
        let (Ok(node), Ok(introduction)) = (name_of(hello), introduction_of_sender(frame)) else {
            return Ok(String::new());
        };
        Ok(handler.meet_other_cluster(node, &introduction))
    };
    let shaken = until_evicted(perform_handshake(connection, &identity, (Role::Peer, &stranger), admit), evicted).await;
    let Some((connection, hello)) = shaken else { return };
    if is_inquiry(&hello) {
        if let Some(reporter) = arrivals.reporter {
            close.run_until_cancelled(tokio::time::timeout(SILENCE_MAX, reporter.answer(connection))).await;
        }
        return;
    }
    let Ok(node) = name_of(&hello) else { return };
    arrivals.note(node, Some(Incarnation(hello.incarnation)));
    let (replaced, reading) = arrivals.replace(node);
    let _reading = reading.lock().await;
    tracing::info!(target: LOG_TARGET, peer = %node, "peer connected");
    tokio::select! {
        () = receive(connection, node, handler, &arrivals, close) => {}
        () = replaced.cancelled() => tracing::info!(target: LOG_TARGET, peer = %node, "peer reconnected"),
    }
}

fn name_of(hello: &Hello) -> Result<NodeId, Error> {
    hello.name.parse().map_err(|complaint: String| Error::new(ErrorCode::WrongCluster, complaint))
}

async fn receive<H, S>(
    mut connection: Connection<S>,
    node: NodeId,
    handler: H,
    arrivals: &Arrivals,
    close: CancellationToken,
) where
    H: PeerHandler,
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut closing = pin!(close.cancelled());
    // One timer for all reads: moving it to a later time takes no lock.
    let mut silence = interval(SILENCE_MAX);
    let error = loop {
        if let Err(error) = take_frames(&mut connection, node, &handler, arrivals) {
            break error;
        }
        silence.reset();
        tokio::select! {
            // Bytes that arrived while this process was paused count before the silence does.
            biased;
            () = &mut closing => break Error::new(ErrorCode::ShuttingDown, "the node is shutting down"),
            progress = connection.progress(true) => {
                if let Some(error) = progress.as_ref().err().and_then(withdrawal) {
                    break error;
                }
                if !progress.is_ok_and(|progress| !progress.ended) {
                    return tracing::info!(target: LOG_TARGET, peer = %node, "peer gone");
                }
            }
            _ = silence.tick() => {
                metrics::node().refuse(Refused::Unresponsive);
                return tracing::warn!(target: LOG_TARGET, peer = %node, "peer is silent: closing its connection");
            }
        }
    };
    if error.code != ErrorCode::ShuttingDown {
        let is_revoked = error.code == ErrorCode::Unauthenticated;
        metrics::node().refuse(if is_revoked { Refused::Unauthenticated } else { Refused::BadFrame });
        if let Some(suppressed) = log_limit::allow("bad peer frame") {
            tracing::warn!(target: LOG_TARGET, peer = %node, %error, suppressed, "a peer's connection was closed");
        }
    }
    connection.close_with(&Frame::goodbye(&error)).await;
}

fn take_frames<H, S>(
    connection: &mut Connection<S>,
    node: NodeId,
    handler: &H,
    arrivals: &Arrivals,
) -> Result<(), Error>
where
    H: PeerHandler,
    S: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(frame) = connection.take_frame().map_err(|error| error.to_error())? {
        match frame.kind {
            Kind::Peer => take_batch(&frame, node, handler)?,
            Kind::Ping => {
                arrivals.note_clock(node, clock_difference(clock::wall_ms(), frame.id));
                let (age, news) = Age::split(&frame.body);
                handler.hear_of_age(node, age)?;
                handler.hear(node, news);
                // A peer that does not read its pongs does not get more of them: the limit keeps the write buffer
                // small.
                if connection.waiting_bytes() < batch::BATCH_BYTES_MAX {
                    connection.put_frame(&Frame::pong(frame.id)).expect("a pong is a small frame");
                }
            }
            Kind::Pong => {}
            Kind::Goodbye => return Err(Error::new(ErrorCode::ShuttingDown, "the peer said goodbye")),
            other => {
                let message = format!("a peer may not send a frame of the kind {}", other.name());
                return Err(Error::new(ErrorCode::BadFrame, message));
            }
        }
    }
    Ok(())
}

/// Seconds by which this wall clock is ahead of the one in a ping's id. None if the peer's version sends no time.
fn clock_difference(own_ms: u64, ping: u64) -> Option<f64> {
    (ping > 0).then(|| (i128::from(own_ms) - i128::from(ping)) as f64 / 1_000.0)
}

fn take_batch<H: PeerHandler>(frame: &Frame, node: NodeId, handler: &H) -> Result<(), Error> {
    let batch = batch::decode(&frame.body)?;
    let received = &metrics::node().received;
    received.frames.increment(1);
    received.bytes.increment(frame.wire_bytes() as u64);
    received.messages.increment(batch.messages.len() as u64);
    let share = frame.body.len() / batch.messages.len().max(1);
    for (group, message) in batch.messages {
        handler.deliver(node, group, message, share);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ping_tells_how_far_apart_the_clocks_are() {
        assert_eq!(clock_difference(5_000, 3_500), Some(1.5));
        assert_eq!(clock_difference(3_500, 5_000), Some(-1.5));
        assert_eq!(clock_difference(5_000, 0), None);
    }
}

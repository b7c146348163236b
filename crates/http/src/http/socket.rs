//! The socket of a client, with a time limit for requests that do not come, and a watch for clients that are gone.
//!
//! A client may close its sending side once it has sent its request, and still wait for the answer. One that was killed
//! or that gave up looks the same, because the system closes the socket of both with a FIN. They differ in how they
//! take another byte: the system of the one that is gone answers it with a reset. So [`Watch::gone`] sends the
//! beginning of the answer ahead, which is the same for every answer. [`Watch::is_there`] does so before an answer that
//! brings a lock or a message.
//!
//! ```text
//!   hyper ──> WriteTimeout ──> ClientSocket ──┐
//!                                             ├── TcpStream
//!   connection ──────────────> Watch ─────────┘
//! ```
//!
//! TLS lies between `WriteTimeout` and `ClientSocket`. Nothing can be sent ahead then, and a client that closes one
//! half of its connection counts as gone: programs hardly ever do that over TLS.
//!
//! Both halves belong to the task of one connection, so the order of their accesses is that of the code.

use std::io::{self, IoSlice};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;
use trine_runtime::clock;
use trine_telemetry::metrics::{self, Refused};

/// The first bytes of every answer, whatever its version and status.
const ANSWER_START: &[u8] = b"HTTP/1.";
/// Age of a request from which on a client that closed its sending side gets the first byte ahead. Most requests are
/// answered by then, in one piece.
const FIRST_BYTE_AHEAD_MS: u64 = 50;
/// Time between the first and the second byte. Each further one waits twice as long, so that they suffice for the
/// longest wait.
const SECOND_BYTE_AHEAD_MS: u64 = 500;
/// How long an answer that brings a lock or a message waits for the reset of a client that is gone: a round trip within
/// a region.
const RESET_WITHIN: Duration = Duration::from_millis(20);

#[derive(Debug)]
struct Shared {
    stream: TcpStream,
    /// When the request that is still unanswered began, on the monotonic clock; 0 if there is none.
    began_us: AtomicU64,
    /// Whether a part of an answer is written and the rest is not.
    writing: AtomicBool,
    /// Bytes of [`ANSWER_START`] that the client has already.
    ahead: AtomicUsize,
    /// Whether the connection uses TLS.
    encrypted: bool,
}

impl Shared {
    /// The age of the request that is under way.
    fn age(&self) -> Option<Duration> {
        match self.began_us.load(Relaxed) {
            0 => None,
            began_us => Some(Duration::from_micros(clock::mono_us().saturating_sub(began_us))),
        }
    }

    /// Sends the next byte of the answer ahead, if there is one and it fits into the buffer.
    fn send_ahead(&self) {
        let ahead = self.ahead.load(Relaxed);
        let may_send = self.age().is_some() && !self.writing.load(Relaxed);
        if may_send && ahead < ANSWER_START.len() && self.stream.try_write(&ANSWER_START[ahead..=ahead]).is_ok() {
            self.ahead.store(ahead + 1, Relaxed);
        }
    }

    /// Whether the socket was reset. Asks the kernel, because the runtime may not know it yet.
    fn is_broken(&self) -> bool {
        poll(&mut [PollFd::new(&self.stream, PollFlags::empty())], Some(&Timespec::default()))
            .is_ok_and(|count| count > 0)
    }
}

/// Divides a connection into the part that hyper uses and the part that watches the client.
pub(crate) fn divide(
    stream: TcpStream,
    encrypted: bool,
    head_max: Duration,
    rest_max: Duration,
) -> (ClientSocket, Watch) {
    let shared = Arc::new(Shared {
        stream,
        began_us: AtomicU64::new(0),
        writing: AtomicBool::new(false),
        ahead: AtomicUsize::new(0),
        encrypted,
    });
    let socket = ClientSocket { shared: Arc::clone(&shared), head_max, rest_max, resting: false, timer: None };
    (socket, Watch(shared))
}

/// The socket as hyper reads and writes it.
#[derive(Debug)]
pub(crate) struct ClientSocket {
    shared: Arc<Shared>,
    /// Longest time for the head of a request, counted from its first byte or from the start of the connection.
    head_max: Duration,
    /// Longest time without a byte between two requests.
    rest_max: Duration,
    /// Whether a request was answered and nothing has come since.
    resting: bool,
    /// Runs while the head of a request is awaited.
    timer: Option<Pin<Box<Sleep>>>,
}

impl ClientSocket {
    fn read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.shared.stream.poll_read_ready(cx))?;
            match self.shared.stream.try_read_buf(buf) {
                Ok(_) => return Poll::Ready(Ok(())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    fn write(&self, cx: &mut Context<'_>, write: impl Fn(&TcpStream) -> io::Result<usize>) -> Poll<io::Result<usize>> {
        self.shared.writing.store(true, Relaxed);
        loop {
            ready!(self.shared.stream.poll_write_ready(cx))?;
            match write(&self.shared.stream) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return Poll::Ready(done),
            }
        }
    }

    /// Leaves out what the client has already. Returns the number of such bytes at the start of `bytes`.
    fn leave_out(&self, bytes: &[u8]) -> Option<usize> {
        let ahead = self.shared.ahead.load(Relaxed);
        let known = ahead.min(bytes.len());
        self.shared.ahead.store(ahead - known, Relaxed);
        (known > 0).then_some(known)
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if let Poll::Ready(outcome) = self.read(cx, buf) {
            if self.resting && buf.filled().len() > before {
                // The first byte of the next request: from now on, its head has its own limit.
                self.resting = false;
                self.timer = None;
            }
            return Poll::Ready(outcome);
        }
        // The service limits the time for a body.
        if self.shared.age().is_some() {
            return Poll::Pending;
        }
        let limit = if self.resting { self.rest_max } else { self.head_max };
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
        ready!(timer.as_mut().poll(cx));
        match self.resting {
            // As if the client had closed the connection.
            true => Poll::Ready(Ok(())),
            false => {
                metrics::node().refuse(Refused::TooSlow);
                Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not send a request")))
            }
        }
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.resting = true;
        self.timer = None;
        match self.leave_out(bytes) {
            Some(known) => Poll::Ready(Ok(known)),
            None => self.write(cx, |stream| stream.try_write(bytes)),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.resting = true;
        self.timer = None;
        let first = slices.iter().find(|slice| !slice.is_empty());
        match first.and_then(|first| self.leave_out(first)) {
            Some(known) => Poll::Ready(Ok(known)),
            None => self.write(cx, |stream| stream.try_write_vectored(slices)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Hyper calls this when it has no more bytes to write.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shared.writing.store(false, Relaxed);
        Poll::Ready(Ok(()))
    }

    /// The connection's task drops both halves at the end, which closes the socket.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Tells when the client is gone.
#[derive(Clone, Debug)]
pub(crate) struct Watch(Arc<Shared>);

/// A request that the service has not answered yet.
#[derive(Debug)]
pub(crate) struct UnderWay(Arc<Shared>);

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.began_us.store(0, Relaxed);
    }
}

impl Watch {
    /// Notes that a request is under way, until the value is dropped. Hyper hands over one at a time.
    pub(crate) fn under_way(&self) -> UnderWay {
        self.0.began_us.store(clock::mono_us().max(1), Relaxed);
        UnderWay(Arc::clone(&self.0))
    }

    /// Returns once the client can no longer receive an answer. A client that only closed its sending side still can.
    pub(crate) async fn gone(&self) {
        let stream = &self.0.stream;
        if trine_platform::until_peer_closes(stream).await.is_err() {
            return;
        }
        let first = Duration::from_millis(FIRST_BYTE_AHEAD_MS);
        let mut pause = first.saturating_sub(self.0.age().unwrap_or_default());
        if self.0.encrypted {
            return tokio::time::sleep(pause).await;
        }
        let mut next_pause = Duration::from_millis(SECOND_BYTE_AHEAD_MS);
        loop {
            tokio::select! {
                _reset = stream.ready(Interest::ERROR) => return,
                () = tokio::time::sleep(pause) => {}
            }
            pause = next_pause;
            next_pause *= 2;
            self.0.send_ahead();
        }
    }

    /// Returns once the client has closed its sending side, or the connection has failed.
    pub(crate) async fn closed(&self) {
        drop(trine_platform::until_peer_closes(&self.0.stream).await);
    }

    /// Whether the client has closed its sending side. Asks the kernel, because the runtime may not know it yet.
    pub(crate) fn has_closed(&self) -> bool {
        trine_platform::peer_has_closed(self.0.stream.as_fd())
    }

    /// Whether the client can still receive the answer that is ready. Waits only if it has closed its sending side.
    pub(crate) async fn is_there(&self) -> bool {
        if !self.has_closed() {
            return true;
        }
        if self.0.encrypted {
            let is_young = self.0.age().is_some_and(|age| age < Duration::from_millis(FIRST_BYTE_AHEAD_MS));
            return is_young && !self.0.is_broken();
        }
        self.0.send_ahead();
        drop(tokio::time::timeout(RESET_WITHIN, self.0.stream.ready(Interest::ERROR)).await);
        !self.0.is_broken()
    }
}

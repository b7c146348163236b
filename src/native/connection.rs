//! A stream with two buffers, split into frames.
//!
//! One future, [`Connection::progress`], both reads and writes. So the task that owns a connection needs no lock to
//! read while it writes, and neither direction can starve the other. Taking frames from the read buffer and putting
//! frames into the write buffer never waits; only `progress` waits, and dropping its future loses nothing.
//!
//! # Invariants
//! - Callers check [`Connection::waiting_bytes`] before they put frames in: this keeps the write buffer small.
//! - The read buffer grows with the bytes received, never with the length that a frame claims. Both buffers count
//!   against the [memory for requests](request_memory) of the node, except for the first [`FREE_BYTES`] of each
//!   connection.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::Decoder;
use tokio_util::io::poll_read_buf;
use trine_gateway::request_memory::{self, FREE_BYTES, RequestMemory};
use trine_protocol::frame::{Frame, FrameCodec, FrameError, HEADER_BYTES, Kind, LENGTH_BYTES};
use trine_protocol::{Error, Response};
use trine_tls::Proof;

use super::ConnectionSlot;

/// Room that a read makes in the buffer when the length of the next frame is unknown.
const READ_BYTES: usize = 16 * 1024;
/// An empty buffer that one large frame has grown beyond this size is freed.
const RETAINED_BYTES_MAX: usize = 256 * 1024;
/// Between nodes, it is freed only after so many small frames in a row. Under load, large frames keep coming, and a new
/// buffer for each would cost copies and page faults. When the load ends, heartbeats use up this number.
const SMALL_FRAMES_BEFORE_FREEING: u8 = 32;
/// Memory is reserved in steps of this size, so that most frames need no reservation.
const STEP_BYTES: usize = 16 * 1024;
/// How long the closing side waits for the other side to read the last error, before it closes the socket.
const LINGER: Duration = Duration::from_millis(500);
/// Most bytes that are read and discarded while lingering.
const LINGER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The progress that [`Connection::progress`] made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes that arrived.
    pub read: usize,
    /// Bytes that left.
    pub written: usize,
    /// The other side has closed its sending half.
    pub ended: bool,
}

/// A stream, split into frames.
#[derive(Debug)]
pub struct Connection<S> {
    stream: S,
    codec: FrameCodec,
    incoming: BytesMut,
    outgoing: Vec<u8>,
    /// Bytes at the start of `outgoing` that have left.
    sent: usize,
    /// The memory that the buffers and the requests without an answer take.
    share: request_memory::Share,
    /// Bytes of a refused frame that are still to come, and those already skipped.
    to_skip: usize,
    skipped: usize,
    /// The identity that the stream has authenticated.
    proof: Proof,
    /// The connection's slot, until the handshake takes it.
    slot: Option<ConnectionSlot>,
    /// The address of the other side, if it has connected to this node.
    pub(super) from: Option<std::net::IpAddr>,
    /// Whether the stream holds bytes that its socket has not taken yet. Only TLS does.
    unflushed: bool,
    /// The small frames that must still pass before large buffers are freed. Always 0 with a client.
    frames_before_freeing: u8,
    /// The error that the next poll reports.
    failure: Option<io::Error>,
}

/// The size of the share of a connection that keeps so many bytes.
fn charged(bytes: usize) -> usize {
    bytes.saturating_sub(FREE_BYTES).next_multiple_of(STEP_BYTES)
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Wraps a new stream. The first frame read from it must belong to a handshake.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            codec: FrameCodec::new(),
            incoming: BytesMut::new(),
            outgoing: Vec::new(),
            sent: 0,
            share: RequestMemory::default().share(),
            to_skip: 0,
            skipped: 0,
            proof: Proof::Nothing,
            slot: None,
            from: None,
            unflushed: false,
            frames_before_freeing: 0,
            failure: None,
        }
    }

    /// Makes the connection share its request memory with others.
    #[must_use]
    pub fn sharing(self, memory: &RequestMemory) -> Self {
        Self { share: memory.share(), ..self }
    }

    /// Sets the authenticated identity of the other side.
    pub(crate) fn proven_by(self, proof: Proof) -> Self {
        Self { proof, ..self }
    }

    pub(super) fn with_slot(self, slot: ConnectionSlot) -> Self {
        Self { from: Some(slot.address), slot: Some(slot), ..self }
    }

    /// Hands the slot to the handshake. None if connections are not counted.
    pub(super) fn take_slot(&mut self) -> Option<ConnectionSlot> {
        self.slot.take()
    }

    /// Charges the connection's memory to this client too.
    pub(super) fn belongs_to(&mut self, client: RequestMemory) {
        self.share.belongs_to(client);
    }

    /// The authenticated identity of the other side.
    pub(crate) fn proof(&self) -> &Proof {
        &self.proof
    }

    /// Reserves memory for both buffers and for the `kept_bytes` that the caller holds outside them, such as
    /// unanswered requests and queued answers. The first `FREE_BYTES` always succeed.
    ///
    /// # Errors
    /// `Overloaded` if the memory of the node or the client is exhausted.
    pub fn make_room(&mut self, kept_bytes: usize) -> Result<(), Error> {
        let bytes = self.incoming.len() + self.outgoing.len() - self.sent + kept_bytes;
        self.share.resize(charged(bytes))
    }

    /// See [`request_memory::Share::allowance`].
    pub(super) fn allowance(&self) -> usize {
        self.share.allowance()
    }

    /// The error for one request or answer of this size that has found no memory: a final one if it never will.
    pub(super) fn refusal(&self, bytes: usize, no_memory: Error) -> Error {
        self.share.check_fits(charged(bytes)).err().unwrap_or(no_memory)
    }

    /// Discards the frame that is arriving, and frees its memory. Returns its id, its command and its length, or None if
    /// they have not arrived yet.
    pub fn skip_frame(&mut self) -> Option<(u64, u16, usize)> {
        self.skip();
        let mut head = self.incoming.get(..LENGTH_BYTES + HEADER_BYTES).filter(|_| self.to_skip == 0)?;
        let length = head.get_u32() as usize;
        let _kind = head.get_u8();
        let (id, command) = (head.get_u64(), head.get_u16());
        self.to_skip = LENGTH_BYTES + length;
        self.skip();
        Some((id, command, length))
    }

    fn skip(&mut self) {
        let bytes = self.to_skip.min(self.incoming.len());
        self.incoming.advance(bytes);
        self.to_skip -= bytes;
        self.skipped = if self.to_skip > 0 { self.skipped + bytes } else { 0 };
    }

    /// Bytes received of an incomplete frame.
    pub fn arrived_bytes(&self) -> usize {
        self.skipped + self.incoming.len()
    }

    /// Takes the next frame, if it has arrived completely.
    ///
    /// # Errors
    /// If the bytes are not a frame. The connection is unusable then.
    pub fn take_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        self.skip();
        let frame = if self.to_skip > 0 { Ok(None) } else { self.codec.decode(&mut self.incoming) };
        if let Ok(Some(frame)) = &frame {
            self.note_frame(frame.kind, frame.body.len());
        }
        if self.incoming.is_empty() && self.should_free(self.incoming.capacity()) {
            self.incoming = BytesMut::new();
        }
        frame
    }

    fn note_frame(&mut self, kind: Kind, bytes: usize) {
        self.frames_before_freeing = match kind == Kind::Peer && bytes > READ_BYTES {
            true => SMALL_FRAMES_BEFORE_FREEING,
            false => self.frames_before_freeing.saturating_sub(1),
        };
    }

    /// Whether to free an empty buffer of this size.
    fn should_free(&self, capacity: usize) -> bool {
        capacity > RETAINED_BYTES_MAX && self.frames_before_freeing == 0
    }

    /// Appends a frame to the write buffer.
    ///
    /// # Errors
    /// `TooLarge`; the buffer is unchanged then.
    pub fn put_frame(&mut self, frame: &Frame) -> Result<(), FrameError> {
        frame.append_to(&mut self.outgoing)
    }

    /// Encodes a frame for another node into the write buffer. Returns its length.
    pub(super) fn put_peer(&mut self, body: impl FnOnce(&mut Vec<u8>)) -> Result<usize, FrameError> {
        let before = self.outgoing.len();
        Frame::append_peer(&mut self.outgoing, body)?;
        let bytes = self.outgoing.len() - before;
        self.note_frame(Kind::Peer, bytes);
        Ok(bytes)
    }

    /// Encodes an answer into the write buffer. Returns false, with the buffer unchanged, if the answer is too large
    /// for a frame, or if there is no memory for it beside the caller's `kept_bytes`.
    pub(super) fn put_response(&mut self, id: u64, response: &Response, kept_bytes: usize) -> bool {
        let before = self.outgoing.len();
        let fits =
            Frame::append_response(&mut self.outgoing, id, response).is_ok() && self.make_room(kept_bytes).is_ok();
        if !fits {
            self.outgoing.truncate(before);
            self.outgoing.shrink_to(before.max(FREE_BYTES));
        }
        fits
    }

    /// Records that bytes were sent. The rest moves to the front once it is the smaller part, so no byte is moved
    /// often.
    fn note_sent(&mut self, bytes: usize) {
        self.sent += bytes;
        if self.sent * 2 >= self.outgoing.len() {
            self.outgoing.drain(..std::mem::take(&mut self.sent));
        }
    }

    /// Bytes in the write buffer. Not 0 before the socket has taken them all.
    pub fn waiting_bytes(&self) -> usize {
        (self.outgoing.len() - self.sent).max(self.unflushed.into())
    }

    /// Writes buffered bytes and, if `read` is set, reads new ones. Returns as soon as either made progress. Dropping
    /// the future loses nothing.
    ///
    /// # Errors
    /// If the stream fails.
    pub async fn progress(&mut self, read: bool) -> io::Result<Progress> {
        poll_fn(|context| self.poll_progress(read, context)).await
    }

    /// [`Connection::progress`], for a caller that orders it with other work.
    pub(super) fn poll_progress(&mut self, read: bool, context: &mut Context<'_>) -> Poll<io::Result<Progress>> {
        if let Some(error) = self.failure.take() {
            return Poll::Ready(Err(error));
        }
        let mut progress = Progress::default();
        while !self.outgoing.is_empty() {
            match Pin::new(&mut self.stream).poll_write(context, &self.outgoing[self.sent..]) {
                Poll::Ready(Ok(0)) => return self.fail_after(progress, io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(bytes)) => {
                    progress.written += bytes;
                    self.note_sent(bytes);
                }
                Poll::Ready(Err(error)) => return self.fail_after(progress, error),
                Poll::Pending => break,
            }
        }
        if self.outgoing.is_empty() && self.should_free(self.outgoing.capacity()) {
            self.outgoing = Vec::new();
        }
        let was_unflushed = self.unflushed;
        if self.outgoing.is_empty() {
            match Pin::new(&mut self.stream).poll_flush(context) {
                Poll::Ready(Ok(())) => self.unflushed = false,
                Poll::Ready(Err(error)) => return self.fail_after(progress, error),
                Poll::Pending => self.unflushed = true,
            }
        }
        if read {
            self.incoming.reserve(READ_BYTES);
            match poll_read_buf(Pin::new(&mut self.stream), context, &mut self.incoming) {
                Poll::Ready(Ok(0)) => progress.ended = true,
                Poll::Ready(Ok(bytes)) => progress.read = bytes,
                Poll::Ready(Err(error)) => return self.fail_after(progress, error),
                Poll::Pending => {}
            }
        }
        match progress == Progress::default() && was_unflushed == self.unflushed {
            true => Poll::Pending,
            false => Poll::Ready(Ok(progress)),
        }
    }

    /// If bytes were written, reports them now and the error at the next poll. Otherwise the caller would count them as
    /// unsent, and give back deliveries that the client may have received.
    fn fail_after(&mut self, progress: Progress, error: io::Error) -> Poll<io::Result<Progress>> {
        if progress.written == 0 {
            return Poll::Ready(Err(error));
        }
        self.failure = Some(error);
        Poll::Ready(Ok(progress))
    }

    /// Reads until a frame is complete. Returns None if the stream ends before a frame begins.
    ///
    /// # Errors
    /// If the stream fails, ends inside a frame, or contains anything but frames.
    pub async fn read_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Ok(Some(frame));
            }
            let progress = self.progress(true).await?;
            if progress.ended {
                return match self.incoming.len() {
                    0 => Ok(None),
                    bytes => Err(FrameError::CutOff(bytes)),
                };
            }
        }
    }

    /// Writes all buffered bytes.
    ///
    /// # Errors
    /// If the stream fails.
    pub async fn flush(&mut self) -> io::Result<()> {
        while !self.outgoing.is_empty() {
            self.progress(false).await?;
        }
        self.stream.flush().await
    }

    /// Sends a last frame and closes. Closing a socket with unread bytes resets the connection, and the other side
    /// might then never see the frame. So incoming bytes are read and discarded for a moment.
    ///
    /// Returns how many bytes have left the write buffer meanwhile.
    pub async fn close_with(mut self, last: &Frame) -> usize {
        let _ = self.put_frame(last);
        let waiting_bytes = self.waiting_bytes();
        let farewell = async {
            self.flush().await?;
            self.stream.shutdown().await?;
            self.incoming.clear();
            let mut discarded = 0;
            while discarded < LINGER_BYTES_MAX {
                let bytes = self.stream.read_buf(&mut self.incoming).await?;
                if bytes == 0 {
                    break;
                }
                discarded += bytes;
                self.incoming.clear();
            }
            io::Result::Ok(())
        };
        // The connection closes whether or not the other side reads the frame.
        let _ = tokio::time::timeout(LINGER, farewell).await;
        waiting_bytes.saturating_sub(self.waiting_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_peers_large_buffer_lasts_as_long_as_large_frames_come() {
        let mut connection = Connection::new(tokio::io::empty());
        let mut capacity_after = async |bytes| {
            connection.put_peer(|body| body.extend(vec![0; bytes])).unwrap();
            connection.flush().await.unwrap();
            connection.outgoing.capacity()
        };
        capacity_after(2 * RETAINED_BYTES_MAX).await;
        for _ in 1..SMALL_FRAMES_BEFORE_FREEING {
            assert!(capacity_after(1).await > RETAINED_BYTES_MAX);
        }
        assert_eq!(capacity_after(1).await, 0);
    }

    #[tokio::test]
    async fn bytes_that_left_before_an_error_are_reported() {
        let room = io::Cursor::new(Box::<[u8]>::from([0; 3]));
        let mut connection = Connection::new(tokio::io::join(tokio::io::empty(), room));
        connection.outgoing.extend([1; 8]);
        assert_eq!(connection.progress(false).await.unwrap().written, 3);
        assert_eq!(connection.progress(false).await.unwrap_err().kind(), io::ErrorKind::WriteZero);
    }
}

//! The tasks of a connection: one writes batches of requests, one reads answers, and one ends the waits whose time is up.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::sleep;
use tokio_util::codec::Decoder;

use crate::client::clock;
use crate::command::{Command, Response};
use crate::error::{Error, ErrorCode};
use crate::frame::{Frame, FrameCodec, FrameError, Kind};
use crate::push::Push;
use crate::small_code::boxed;

use super::in_flight::InFlight;
use super::{Failure, OnPush};

/// Interval after which a silent node that owes an answer is pinged.
const SILENCE: Duration = Duration::from_millis(400);
/// Number of silent intervals in a row after which the connection counts as lost. In these 1.2 s the other nodes elect a new
/// leader if this one led, so a leader that freezes costs a client little more than one that crashes.
const SILENCES_MAX: u32 = 3;
/// Number of silent intervals in a row after which a node is pinged that owes no answer, but has subscriptions: 4.8 s. Without that, a
/// consumer on a quiet queue would wait for ever for a node that has vanished.
const QUIETS_MAX: u32 = 12;
/// Least and most bytes for one read. It doubles if a read fills it, so a quiet connection takes little memory.
const READ_BYTES_MIN: usize = 1024;
const READ_BYTES_MAX: usize = 64 * 1024;
/// A write buffer that has grown beyond this size is freed.
const RETAINED_BYTES_MAX: usize = 256 * 1024;

/// The receiving half of a stream.
pub(super) type Read = Box<dyn AsyncRead + Send + Unpin>;
/// The sending half of a stream.
pub(super) type Write = Box<dyn AsyncWrite + Send + Unpin>;

/// Starts the tasks. They end when `in_flight` is closed.
pub(super) fn start(reader: Reader, write: Write, in_flight: &Arc<InFlight>, on_push: Option<OnPush>) {
    let (writing, reading) = (CloseOnDrop(in_flight.clone()), CloseOnDrop(in_flight.clone()));
    let tasks =
        [tokio::spawn(boxed(write_all(write, writing))), tokio::spawn(boxed(read_all(reader, reading, on_push)))];
    let in_flight = in_flight.clone();
    tokio::spawn(boxed(async move {
        in_flight.closed.run_until_cancelled(in_flight.expire()).await;
        tasks.iter().for_each(tokio::task::JoinHandle::abort);
    }));
}

/// Closes the connection if a task is dropped with its runtime: callers on other runtimes have no timers of their own.
struct CloseOnDrop(Arc<InFlight>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close(lost("its runtime has ended"));
    }
}

pub(super) fn lost(reason: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::OutcomeUnknown, format!("the connection was lost: {reason}"))
}

/// Reads frames from the socket. Its futures can be dropped without losing bytes.
pub(super) struct Reader {
    read: Read,
    codec: FrameCodec,
    buffer: BytesMut,
    read_bytes: usize,
}

impl Reader {
    pub(super) fn new(read: Read) -> Self {
        Self { read, codec: FrameCodec::new(), buffer: BytesMut::new(), read_bytes: READ_BYTES_MIN }
    }

    /// The next frame. None at the end of the stream.
    pub(super) async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            if let Some(frame) = self.codec.decode(&mut self.buffer)? {
                return Ok(Some(frame));
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    /// Reads more bytes if the buffer has no whole frame. False at the end of the stream.
    async fn fill(&mut self) -> Result<bool, FrameError> {
        self.buffer.reserve(self.read_bytes);
        let bytes = self.read.read_buf(&mut self.buffer).await?;
        if bytes >= self.read_bytes {
            self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        }
        if bytes == 0 && !self.buffer.is_empty() {
            return Err(FrameError::CutOff(self.buffer.len()));
        }
        Ok(bytes > 0)
    }

    /// Passes on every whole frame in the buffer. An error ends the connection.
    fn deliver(&mut self, in_flight: &InFlight, on_push: Option<&OnPush>) -> Result<(), Error> {
        while let Some(frame) = self.codec.decode(&mut self.buffer).map_err(lost)? {
            match frame.kind {
                Kind::Goodbye => {
                    // Unlike other losses of the connection, this one returns no deliveries to their queues.
                    if let Ok(error @ Error { code: ErrorCode::NoLeader, .. }) = frame.decode_error() {
                        in_flight.end_subscriptions(&error);
                    }
                    return Err(goodbye(&frame));
                }
                Kind::Ping => in_flight.send_control(&Frame::pong(frame.id)),
                Kind::Push => match (Push::decode(frame.command, &frame.body), on_push) {
                    (Ok(Some(Push::Pushed(pushed))), _) => in_flight.pushed(pushed),
                    (Ok(Some(push)), Some(on_push)) => on_push(push),
                    // Pushes of newer nodes are skipped.
                    _ => {}
                },
                Kind::Response | Kind::Error => {
                    in_flight.answer(frame.id, |command| read_answer(&frame, command).map_err(Failure::Node));
                }
                // The other kinds do not belong here, and are harmless.
                _ => {}
            }
        }
        Ok(())
    }
}

async fn write_all(mut write: Write, closes: CloseOnDrop) {
    let in_flight = &closes.0;
    let mut batch = Vec::new();
    loop {
        // Gives callers that one batch of answers has woken the chance to add their next requests to this write.
        if poll_fn(|context| in_flight.poll_unsent(context)).await > 1 {
            tokio::task::yield_now().await;
        }
        in_flight.take_batch(&mut batch);
        let written = async {
            write.write_all(&batch).await?;
            // TLS may keep what the socket did not take. A plain socket keeps nothing.
            write.flush().await
        };
        if let Err(error) = written.await {
            return in_flight.close(lost(error));
        }
        batch.clear();
        batch.shrink_to(RETAINED_BYTES_MAX);
    }
}

async fn read_all(mut reader: Reader, closes: CloseOnDrop, on_push: Option<OnPush>) {
    let in_flight = &closes.0;
    // Silent intervals in which the node owed an answer, if only to a ping, and those before.
    let (mut silences, mut quiets) = (0, 0);
    let mut silence = pin!(sleep(SILENCE));
    let reason = loop {
        in_flight.pauses.lock().note_running();
        if let Err(reason) = reader.deliver(in_flight, on_push.as_ref()) {
            break reason;
        }
        silence.as_mut().reset(clock::now() + SILENCE);
        let filled = tokio::select! {
            biased;
            filled = reader.fill() => Some(filled),
            () = &mut silence => None,
        };
        match filled {
            Some(Ok(true)) => (silences, quiets) = (0, 0),
            Some(Ok(false)) => break lost("the node closed it"),
            Some(Err(error)) => break lost(error),
            None if silences == 0 && in_flight.is_empty() && quiets < QUIETS_MAX => {
                quiets += u32::from(!in_flight.subscribers.lock().is_empty());
            }
            None if silences + 1 == SILENCES_MAX => {
                if let Some(health) = in_flight.health.get() {
                    health.note_gone();
                }
                break lost("the node is silent");
            }
            None => {
                silences += 1;
                in_flight.send_control(&Frame::ping(0));
            }
        }
    };
    in_flight.close(reason);
}

fn goodbye(frame: &Frame) -> Error {
    match frame.decode_error() {
        Ok(error) => lost(error),
        Err(error) => lost(format_args!("the node said goodbye unintelligibly: {error}")),
    }
}

/// Decodes an answer. One that is malformed does not tell what was done, so its error must not look like a rejection.
fn read_answer(frame: &Frame, command: Command) -> Result<Response, Error> {
    let unreadable = |error: Error| Error::new(ErrorCode::Internal, format!("the answer cannot be read: {error}"));
    if frame.kind == Kind::Error {
        return Err(frame.decode_error().unwrap_or_else(unreadable));
    }
    if frame.command != command.code() {
        let message = format!("the answer is to command {:#06x}", frame.command);
        return Err(unreadable(Error::new(ErrorCode::MalformedBody, message)));
    }
    Response::decode(command, &frame.body).map_err(unreadable)
}

//! The frames of a call stream: their header, and the buffers that they arrive in and leave from.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use trine_gateway::request_memory::FREE_BYTES;
use trine_replica::claim::Won;

use crate::http::BODY_BYTES_MAX;
use crate::http::memory::Memory;
use crate::http::reply::Failure;

const HEADER_BYTES: usize = 15;
/// The part of the header that its field `length` counts.
const COUNTED_HEADER_BYTES: usize = HEADER_BYTES - 4;
/// The least room for a read. A connection has this much without taking request memory.
const READ_BYTES: usize = FREE_BYTES;
/// The parts of frames that one write takes.
const WRITE_PARTS_MAX: usize = 256;

pub(super) const CALL: u8 = 1;
pub(super) const ANSWER: u8 = 2;
pub(super) const CANCEL: u8 = 3;
pub(super) const PING: u8 = 4;
pub(super) const PONG: u8 = 5;
pub(super) const NOTICE: u8 = 6;
pub(super) const CLOSING: u8 = 7;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: u8,
    pub(super) id: u32,
    /// The length of a call's head, or the status of an answer.
    pub(super) head: u16,
    pub(super) json_bytes: usize,
    /// The length of everything after the header.
    pub(super) body_bytes: usize,
}

impl Header {
    /// Reads the header of a client's frame.
    fn read(mut bytes: &[u8]) -> io::Result<Self> {
        let body_bytes = (bytes.get_u32() as usize).checked_sub(COUNTED_HEADER_BYTES);
        let (kind, id, head, json_bytes) = (bytes.get_u8(), bytes.get_u32(), bytes.get_u16(), bytes.get_u32() as usize);
        match (kind, body_bytes) {
            (CALL | CANCEL | PING, Some(body_bytes)) if usize::from(head) + json_bytes <= body_bytes => {
                Ok(Self { kind, id, head, json_bytes, body_bytes })
            }
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "a frame has a wrong kind or wrong lengths")),
        }
    }

    fn to_bytes(self) -> Bytes {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_u32((COUNTED_HEADER_BYTES + self.body_bytes) as u32);
        bytes.put_u8(self.kind);
        bytes.put_u32(self.id);
        bytes.put_u16(self.head);
        bytes.put_u32(self.json_bytes as u32);
        bytes.into()
    }
}

/// The bytes from the client that are not a whole frame yet.
#[derive(Debug)]
pub(super) struct Incoming {
    buffer: BytesMut,
    /// For a frame that needs more than [`READ_BYTES`]. It grows as the frame arrives.
    memory: Memory,
    /// The bytes of a refused frame that are still to come.
    skipped_bytes: usize,
    /// Since when the node has waited for the rest of a frame.
    incomplete_since_us: Option<u64>,
}

impl Incoming {
    pub(super) fn new(first_bytes: &[u8], memory: Memory) -> Self {
        Self { buffer: first_bytes.into(), memory, skipped_bytes: 0, incomplete_since_us: None }
    }

    /// The next frame with its body, or with the reason why that is skipped.
    ///
    /// # Errors
    /// If the header is not valid.
    pub(super) fn take(&mut self) -> io::Result<Option<(Header, Result<Bytes, Failure>)>> {
        if self.skipped_bytes > 0 {
            let arrived = self.skipped_bytes.min(self.buffer.len());
            self.buffer.advance(arrived);
            self.skipped_bytes -= arrived;
            self.incomplete_since_us.take_if(|_| self.skipped_bytes == 0);
        }
        let Some(header) = self.buffer.get(..HEADER_BYTES) else { return Ok(None) };
        let header = Header::read(header)?;
        let frame_bytes = HEADER_BYTES + header.body_bytes;
        let body = if header.body_bytes - usize::from(header.head) > BODY_BYTES_MAX {
            Err(Failure::TooLarge { bytes_max: BODY_BYTES_MAX })
        } else if self.buffer.len() >= frame_bytes {
            Ok(self.buffer.split_to(frame_bytes).freeze().slice(HEADER_BYTES..))
        } else {
            match self.make_room(frame_bytes) {
                Ok(()) => return Ok(None),
                Err(failure) => Err(failure),
            }
        };
        if body.is_err() {
            let arrived = frame_bytes.min(self.buffer.len());
            self.buffer.advance(arrived);
            self.skipped_bytes = frame_bytes - arrived;
        }
        if frame_bytes > READ_BYTES {
            // The rest would keep the whole allocation alive.
            self.buffer = self.buffer[..].into();
            drop(self.memory.hold(0));
        }
        self.incomplete_since_us = None;
        Ok(Some((header, body)))
    }

    /// The buffer grows with the bytes that have arrived, and not with the length that the client claims.
    fn make_room(&mut self, frame_bytes: usize) -> Result<(), Failure> {
        if frame_bytes > READ_BYTES && self.buffer.len() == self.buffer.capacity() {
            let capacity = frame_bytes.min(READ_BYTES.max(4 * self.buffer.len()));
            self.memory.hold(capacity)?;
            let mut larger = BytesMut::with_capacity(capacity);
            larger.extend_from_slice(&self.buffer);
            self.buffer = larger;
        }
        Ok(())
    }

    /// Reads once, and returns false if the client has closed the connection.
    pub(super) async fn read(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> io::Result<bool> {
        if let Some(missing) = READ_BYTES.checked_sub(self.buffer.len()) {
            self.buffer.reserve(missing);
        }
        Ok(socket.read_buf(&mut self.buffer).await? > 0)
    }

    /// Since when the node has waited for a frame that has begun to arrive. Only the time in which it reads counts.
    pub(super) fn waits_since_us(&mut self, is_read: bool, now_us: u64) -> Option<u64> {
        if !is_read || (self.buffer.is_empty() && self.skipped_bytes == 0) {
            self.incomplete_since_us = None;
            return None;
        }
        Some(*self.incomplete_since_us.get_or_insert(now_us))
    }
}

/// The frames that the client has yet to get.
#[derive(Default)]
pub(super) struct Outgoing {
    /// Headers and bodies. The body of an answer comes with what its call has acquired.
    parts: VecDeque<(Bytes, Option<Box<Won>>)>,
    bytes: usize,
    /// TLS keeps what the socket does not take at once.
    is_unflushed: bool,
}

impl Outgoing {
    pub(super) fn put(&mut self, header: Header, body: Bytes, won: Option<Won>) {
        self.bytes += HEADER_BYTES + body.len();
        self.parts.push_back((Header { body_bytes: body.len(), ..header }.to_bytes(), None));
        if !body.is_empty() {
            self.parts.push_back((body, won.map(Box::new)));
        }
    }

    pub(super) fn put_empty(&mut self, kind: u8, id: u32) {
        self.put(Header { kind, id, ..Header::default() }, Bytes::new(), None);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0 && !self.is_unflushed
    }

    /// Writes once.
    pub(super) async fn write(&mut self, socket: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        if self.bytes > 0 {
            let parts: Vec<_> = self.parts.iter().take(WRITE_PARTS_MAX).map(|(part, _)| IoSlice::new(part)).collect();
            let written = socket.write_vectored(&parts).await?;
            self.advance(written);
            self.is_unflushed = true;
        }
        if self.bytes == 0 {
            socket.flush().await?;
            self.is_unflushed = false;
        }
        Ok(())
    }

    fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        while let Some((part, _)) = self.parts.pop_front_if(|(part, _)| part.len() <= written) {
            written -= part.len();
        }
        if let Some((part, _)) = self.parts.front_mut() {
            part.advance(written);
        }
    }

    /// Takes out what the answers bring that were not written to their end.
    pub(super) fn take_unsent(&mut self) -> impl Iterator<Item = Won> {
        self.parts.drain(..).filter_map(|(_, won)| won.map(|won| *won))
    }
}

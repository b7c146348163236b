//! Frames: the units that a connection carries.
//!
//! ```text
//!  0        4      5                       13      15
//! +--------+------+-----------------------+-------+------------- - -
//! | length | kind |          id           |command| body
//! |  u32   |  u8  |          u64          |  u16  | MessagePack
//! +--------+------+-----------------------+-------+------------- - -
//!          |<------------------ length bytes ------------------- - ->|
//! ```
//!
//! Numbers are big-endian. `length` counts the bytes after it, so it is 11 for an empty body and at most
//! [`FRAME_BYTES_MAX`]. The requester chooses `id`, and the answer repeats it. `command` is the code of a
//! [`crate::Command`], or 0 if the kind has none.
//!
//! # Invariants
//! - A length is checked against its limit before memory is reserved, and memory is reserved in steps of
//!   [`READ_STEP_BYTES`]: a peer that claims 4 MiB and sends nothing costs one step.
//! - The first frame of a connection belongs to the handshake and has a smaller limit.
//! - Nothing more is read from a connection after an error: if the end of one frame is unknown, so is the start of the
//!   next.
//!
//! # Caveats
//! - Frames have no checksum. TCP's is weak; TLS adds a strong one, and the log has its own.
//! - A large frame delays the small ones behind it, so nodes send bulk data to each other in chunks of 1 MiB.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use crate::codec;
use crate::command::{Request, RequestHeader, Response};
use crate::error::{Error, ErrorCode, FullError};
use crate::handshake::offers::FullHeader;
use crate::limits::{FRAME_BYTES_MAX, HANDSHAKE_BYTES_MAX};

/// Bytes of the length field.
pub const LENGTH_BYTES: usize = 4;
/// Bytes of kind, id and command: the smallest valid length.
pub const HEADER_BYTES: usize = 11;
/// Memory reserved at a time while a frame arrives, in bytes.
pub const READ_STEP_BYTES: usize = 64 * 1024;

macro_rules! kinds {
    ($($code:literal $name:ident $meaning:literal;)*) => {
        /// A frame's type. The numbers are part of the wire contract.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Kind { $(#[doc = $meaning] $name = $code,)* }

        impl Kind {
            /// Every kind, ordered by number.
            pub const ALL: &'static [Kind] = &[$(Kind::$name),*];

            /// The kind with this number.
            pub const fn from_code(code: u8) -> Option<Self> { match code { $($code => Some(Self::$name),)* _ => None } }

            /// The name used in the documentation.
            pub const fn name(self) -> &'static str { match self { $(Self::$name => stringify!($name)),* } }

            /// A short description.
            pub const fn meaning(self) -> &'static str { match self { $(Self::$name => $meaning),* } }
        }
    };
}

kinds! {
    1 Hello "The first frame from the side that connects. Body: `Hello`.";
    2 Welcome "Accepts a hello. Body: `Welcome`.";
    3 Request "A command. Body: `[header, message]`, or `[level, header, message]`.";
    4 Response "The answer to the request with the same id. Body: the command's answer.";
    5 Error "The error for the request with the same id. Body: `Error`.";
    6 Push "A message that the client did not ask for; the command says which. Clients skip unknown ones.";
    7 Ping "Checks that the other side is alive. Either side may send it. No body.";
    8 Pong "The answer to the ping with the same id. No body.";
    9 Goodbye "The last frame before the sender closes the connection. Body: `Error`, the reason.";
    10 Peer "From one node to another. This crate does not interpret the body.";
}

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The frame's type.
    pub kind: Kind,
    /// The request it belongs to, or 0.
    pub id: u64,
    /// The code of its command, or 0. Not checked here, because an unknown command gets an error as its answer.
    pub command: u16,
    /// MessagePack, or any format that the peers agree on.
    pub body: Bytes,
}

impl Frame {
    /// A frame that belongs to no request.
    pub fn new(kind: Kind, body: Bytes) -> Self {
        Self { kind, id: 0, command: 0, body }
    }

    /// A request. No other request in flight on the connection may have the same id.
    pub fn request(id: u64, header: &RequestHeader, request: &Request) -> Self {
        Self { kind: Kind::Request, id, command: request.command().code(), body: request.encode_body(header) }
    }

    /// The answer to a request.
    pub fn response(id: u64, response: &Response) -> Self {
        Self { kind: Kind::Response, id, command: response.command().code(), body: response.encode_body() }
    }

    /// The error for a request. `command` is the code as it arrived, known or not.
    pub fn error(id: u64, command: u16, error: &Error) -> Self {
        Self { kind: Kind::Error, id, command, body: codec::encode(&FullError::of(error)) }
    }

    /// The last frame before the sender closes the connection, with the reason.
    pub fn goodbye(error: &Error) -> Self {
        Self::new(Kind::Goodbye, codec::encode(error))
    }

    /// Checks that the other side is alive.
    pub fn ping(id: u64) -> Self {
        Self { kind: Kind::Ping, id, command: 0, body: Bytes::new() }
    }

    /// The answer to [`Frame::ping`].
    pub fn pong(id: u64) -> Self {
        Self { kind: Kind::Pong, id, command: 0, body: Bytes::new() }
    }

    /// A message from one node to another.
    pub fn peer(body: Bytes) -> Self {
        Self::new(Kind::Peer, body)
    }

    /// Bytes on the wire, including the length field.
    pub fn wire_bytes(&self) -> usize {
        LENGTH_BYTES + HEADER_BYTES + self.body.len()
    }

    /// The error in a frame of kind [`Kind::Error`] or [`Kind::Goodbye`].
    ///
    /// # Errors
    /// `MalformedBody` if the body is not an error.
    pub fn decode_error(&self) -> Result<Error, Error> {
        codec::decode::<FullError>("Error", &self.body).map(FullError::into_error)
    }

    /// The whole frame as bytes.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn to_bytes(&self) -> Result<Bytes, FrameError> {
        let mut bytes = BytesMut::new();
        write(self, &mut bytes)?;
        Ok(bytes.freeze())
    }

    /// Appends the whole frame to a buffer.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`]; the buffer is unchanged then.
    pub fn append_to(&self, buffer: &mut Vec<u8>) -> Result<(), FrameError> {
        append(buffer, self.kind, self.id, self.command, |buffer| buffer.extend_from_slice(&self.body))
    }

    /// Appends the bytes of [`Frame::request`] to a buffer, without a copy in between.
    ///
    /// # Errors
    /// As [`Frame::append_to`].
    pub fn append_request(
        buffer: &mut Vec<u8>,
        id: u64,
        header: &RequestHeader,
        request: &Request,
    ) -> Result<(), FrameError> {
        Self::append_full_request(buffer, id, &(*header).into(), request)
    }

    pub(crate) fn append_full_request(
        buffer: &mut Vec<u8>,
        id: u64,
        header: &FullHeader,
        request: &Request,
    ) -> Result<(), FrameError> {
        append(buffer, Kind::Request, id, request.command().code(), |buffer| request.encode_into(header, buffer))
    }

    /// Appends the bytes of [`Frame::peer`] to a buffer, with the body that `body` appends.
    ///
    /// # Errors
    /// As [`Frame::append_to`].
    #[doc(hidden)]
    pub fn append_peer(buffer: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) -> Result<(), FrameError> {
        append(buffer, Kind::Peer, 0, 0, body)
    }

    /// Appends the bytes of [`Frame::response`] to a buffer, without a copy in between.
    ///
    /// # Errors
    /// As [`Frame::append_to`].
    #[inline]
    pub fn append_response(buffer: &mut Vec<u8>, id: u64, response: &Response) -> Result<(), FrameError> {
        append(buffer, Kind::Response, id, response.command().code(), |buffer| response.encode_into(buffer))
    }
}

/// Why bytes are not a frame. The connection cannot be used after it.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The socket failed.
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    /// The connection ended inside a frame.
    #[error("the connection ended inside a frame, {0} bytes after its start")]
    CutOff(usize),
    /// The length is over the limit.
    #[error("a frame of {bytes} bytes is over the limit of {bytes_max}")]
    TooLarge {
        /// The claimed length.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The length is smaller than the header.
    #[error("a frame's length of {0} is less than the 11 bytes of its header")]
    TooShort(usize),
    /// The kind is not one of [`Kind`].
    #[error("{0} is no kind of a frame")]
    UnknownKind(u8),
    /// The first frame does not belong to a handshake.
    #[error("the first frame is a {0:?} and not a handshake")]
    NoHandshake(Kind),
    /// The other side speaks another protocol.
    #[error("a handshake of Trine's binary protocol was expected, but the other side starts like {0}")]
    Foreign(&'static str),
}

impl FrameError {
    /// The error to send before closing the connection.
    pub fn to_error(&self) -> Error {
        let code = match self {
            Self::TooLarge { .. } => ErrorCode::FrameTooLarge,
            _ => ErrorCode::BadFrame,
        };
        Error::new(code, self.to_string())
    }
}

/// Splits a byte stream into frames.
#[derive(Debug)]
pub struct FrameCodec {
    handshake: bool,
}

impl FrameCodec {
    /// For a new connection: the first frame must belong to a handshake, and be small.
    pub fn new() -> Self {
        Self { handshake: true }
    }

    /// For a connection that has completed its handshake.
    pub fn after_handshake() -> Self {
        Self { handshake: false }
    }

    fn check_length(&self, source: &[u8], length: usize) -> Result<(), FrameError> {
        let bytes_max = if self.handshake { HANDSHAKE_BYTES_MAX } else { FRAME_BYTES_MAX };
        if self.handshake
            && let Some(what) = foreign(source)
        {
            return Err(FrameError::Foreign(what));
        }
        if length > bytes_max {
            return Err(FrameError::TooLarge { bytes: length, bytes_max });
        }
        if length < HEADER_BYTES {
            return Err(FrameError::TooShort(length));
        }
        Ok(())
    }
}

impl Default for FrameCodec {
    fn default() -> Self {
        Self::new()
    }
}

impl Decoder for FrameCodec {
    type Item = Frame;
    type Error = FrameError;

    fn decode(&mut self, source: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        let Some(length) = source.first_chunk::<LENGTH_BYTES>() else {
            source.reserve(LENGTH_BYTES + HEADER_BYTES);
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        self.check_length(source, length)?;
        // Checked as soon as it arrives, so that garbage is not read to the end of its claimed length.
        let kind = match source.get(LENGTH_BYTES) {
            Some(code) => Kind::from_code(*code).ok_or(FrameError::UnknownKind(*code))?,
            None => return Ok(None),
        };
        if self.handshake && !matches!(kind, Kind::Hello | Kind::Welcome | Kind::Goodbye) {
            return Err(FrameError::NoHandshake(kind));
        }
        let missing = (LENGTH_BYTES + length).saturating_sub(source.len());
        if missing > 0 {
            source.reserve(missing.min(READ_STEP_BYTES));
            return Ok(None);
        }
        let mut bytes = source.split_to(LENGTH_BYTES + length).freeze();
        bytes.advance(LENGTH_BYTES + 1);
        let id = bytes.get_u64();
        let command = bytes.get_u16();
        self.handshake = false;
        Ok(Some(Frame { kind, id, command, body: bytes }))
    }

    fn decode_eof(&mut self, source: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        match self.decode(source)? {
            Some(frame) => Ok(Some(frame)),
            None if source.is_empty() => Ok(None),
            None => Err(FrameError::CutOff(source.len())),
        }
    }
}

impl Encoder<Frame> for FrameCodec {
    type Error = FrameError;

    fn encode(&mut self, frame: Frame, target: &mut BytesMut) -> Result<(), FrameError> {
        write(&frame, target)
    }
}

impl Encoder<&Frame> for FrameCodec {
    type Error = FrameError;

    fn encode(&mut self, frame: &Frame, target: &mut BytesMut) -> Result<(), FrameError> {
        write(frame, target)
    }
}

fn write(frame: &Frame, target: &mut BytesMut) -> Result<(), FrameError> {
    let head = head(frame.kind, frame.id, frame.command, frame.body.len())?;
    target.reserve(frame.wire_bytes());
    target.put_slice(&head);
    target.put_slice(&frame.body);
    Ok(())
}

fn append(
    buffer: &mut Vec<u8>,
    kind: Kind,
    id: u64,
    command: u16,
    body: impl FnOnce(&mut Vec<u8>),
) -> Result<(), FrameError> {
    let start = buffer.len();
    let body_start = start + LENGTH_BYTES + HEADER_BYTES;
    buffer.extend_from_slice(&[0; LENGTH_BYTES + HEADER_BYTES]);
    body(buffer);
    let head = head(kind, id, command, buffer.len() - body_start).inspect_err(|_| buffer.truncate(start))?;
    buffer[start..body_start].copy_from_slice(&head);
    Ok(())
}

/// The bytes before the body.
#[inline]
fn head(kind: Kind, id: u64, command: u16, body_bytes: usize) -> Result<[u8; LENGTH_BYTES + HEADER_BYTES], FrameError> {
    let length = HEADER_BYTES + body_bytes;
    if length > FRAME_BYTES_MAX {
        return Err(FrameError::TooLarge { bytes: length, bytes_max: FRAME_BYTES_MAX });
    }
    let mut head = [0; LENGTH_BYTES + HEADER_BYTES];
    let mut rest = &mut head[..];
    rest.put_u32(u32::try_from(length).expect("a frame's limit fits its length field"));
    rest.put_u8(kind as u8);
    rest.put_u64(id);
    rest.put_u16(command);
    Ok(head)
}

/// Recognises other protocols by their first bytes. Read as a length, each of these is far over the limit of a
/// handshake, but naming the protocol helps whoever connected to the wrong port.
fn foreign(source: &[u8]) -> Option<&'static str> {
    const HTTP: [&[u8]; 11] =
        [b"HTTP", b"GET ", b"POST", b"HEAD", b"PUT ", b"DELE", b"OPTI", b"PATC", b"CONN", b"TRAC", b"PRI "];
    let start = source.get(..4)?;
    match start {
        _ if HTTP.contains(&start) => Some("HTTP; Trine's HTTP service listens on ports of its own"),
        [0x16, 0x03, ..] => Some("TLS; this port was not told to use it"),
        b"SSH-" => Some("SSH"),
        [b'*', b'1'..=b'9', ..] => Some("Redis (RESP)"),
        _ => None,
    }
}

#[cfg(test)]
mod tests;

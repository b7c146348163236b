//! The MessagePack form of messages.
//!
//! A struct is an array of its fields in order. An enum is the name of its case, or a map from that name to the content
//! of the case. Bytes are `bin`, text is `str`, `None` is `nil`, and integers have their shortest form.
//!
//! # How messages grow
//! New fields are added at the end only, and have a default.
//! - An **old reader** skips elements after the fields that it knows, so an array may be longer than expected.
//!   A request whose new field must not be skipped states the feature level of that field.
//! - A **new reader** gives missing fields at the end their default. Fields of the first version have none unless the
//!   contract says so: if one of them is missing, the body is `MalformedBody`.
//!
//! If a value could have two forms, the decoder accepts only one where that costs nothing: a struct as a map is
//! `MalformedBody`.
//!
//! # Invariants
//! - No input makes the decoder panic, recurse deeper than [`BODY_DEPTH_MAX`](crate::limits::BODY_DEPTH_MAX), or
//!   allocate more than the input justifies: a collection reserves memory in proportion to the input, whatever length
//!   it claims.
//! - A list in a request with more than [`LIST_MAX`](crate::limits::LIST_MAX) items is `InvalidArgument` before its first
//!   item is read. This holds for every command, without any code of its own.
//! - A body ends with its message; a further byte is `MalformedBody`.
//!
//! # Build time
//! A generic function is compiled again in each crate that uses it, unless it is `#[inline(never)]`. So the code for a
//! struct sits behind such a function, and the log and the messages between nodes reuse what this crate has compiled.
//!
//! # Caveats
//! - Values are copied out of the frame. Borrowing them would save one copy of at most 1 MiB, but tie every message to
//!   the buffer of its frame. On a node, the bodies of a batch share one copy.

mod decoder;
mod malformed;
mod sliced;

use std::cell::Cell;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

use crate::command::{Command, LEVEL_MAX, Request, RequestHeader, Response};
use crate::error::{Error, ErrorCode};
use crate::handshake::offers::FullHeader;
use crate::queue::{EnqueueBatch, Publish};

use decoder::{Decoder, UnknownFields};
use malformed::Malformed;
pub use sliced::decode_sliced;
pub(crate) use sliced::sliced;

/// The largest message after which a thread keeps its buffer.
const SCRATCH_BYTES_MAX: usize = 128 * 1024;

/// Bytes of a frame that each body of a batch may keep alive beside its own.
const AROUND_BODY_BYTES_MAX: usize = 64;

/// The first byte of a MessagePack array with so many elements.
const ARRAY_OF_TWO: u8 = 0x92;
const ARRAY_OF_THREE: u8 = 0x93;

thread_local! {
    /// The empty buffer in which this thread encodes.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Encodes a message as MessagePack.
///
/// # Panics
/// Never for the messages of this crate: MessagePack has a form for all of their values.
pub fn encode<T: Serialize>(message: &T) -> Bytes {
    Bytes::from(encode_to_vec(message))
}

/// The same as a vector, for what a node stores.
#[doc(hidden)]
pub fn encode_to_vec<T: Serialize>(message: &T) -> Vec<u8> {
    to_vec(message)
}

#[inline(never)]
fn to_vec(message: &dyn Encode) -> Vec<u8> {
    // A vector that grows while it is filled is copied several times, and ends up to twice as large as its content.
    in_scratch(message, |bytes| if bytes.len() > SCRATCH_BYTES_MAX { std::mem::take(bytes) } else { bytes.clone() })
}

/// Passes the bytes of a message to `inspect`, without an allocation.
#[doc(hidden)]
pub fn with_encoded<T: Serialize, R>(message: &T, inspect: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    in_scratch(message, inspect)
}

fn in_scratch<R>(message: &dyn Encode, inspect: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let mut scratch = SCRATCH.try_with(Cell::take).unwrap_or_default();
    append(message, &mut scratch);
    let (is_small, seen) = (scratch.len() <= SCRATCH_BYTES_MAX, inspect(&mut scratch));
    if is_small {
        scratch.clear();
        // This fails only while the thread ends.
        let _ = SCRATCH.try_with(|cell| cell.set(scratch));
    }
    seen
}

/// Appends a message to `bytes`.
#[doc(hidden)]
pub fn encode_into<T: Serialize>(message: &T, bytes: &mut Vec<u8>) {
    append(message, bytes);
}

/// The encoder owns its vector, as does the one that rmp-serde uses inside a list. With any other writer, the code for
/// the items of each list would be compiled twice.
type Encoder = rmp_serde::Serializer<Vec<u8>>;

/// [`Serialize`] as a trait object, so that the code around the encoder exists once.
trait Encode {
    fn encode(&self, encoder: &mut Encoder) -> Result<(), rmp_serde::encode::Error>;
}

impl<T: Serialize> Encode for T {
    fn encode(&self, encoder: &mut Encoder) -> Result<(), rmp_serde::encode::Error> {
        out_of_line(self, encoder)
    }
}

#[inline(never)]
fn append(message: &dyn Encode, bytes: &mut Vec<u8>) {
    let mut encoder = Encoder::new(std::mem::take(bytes));
    message.encode(&mut encoder).expect("our own messages have a MessagePack form");
    *bytes = encoder.into_inner();
}

/// Serializes a value as usual, with code that all crates share. It is for `serialize_with` in enums of many messages.
#[doc(hidden)]
#[inline(never)]
pub fn out_of_line<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.serialize(serializer)
}

/// Decodes what [`encode`] returned. `what` is the name of the message in errors.
///
/// # Errors
/// `MalformedBody`, with the field and the reason in its message.
pub fn decode<T: DeserializeOwned>(what: &str, body: &[u8]) -> Result<T, Error> {
    decode_with(body, |decoder| T::deserialize(decoder)).map_err(|malformed| malformed.to_error(what))
}

/// Decodes a body that has one message, which `read` reads.
pub(crate) fn decode_with<T>(
    body: &[u8],
    read: impl FnOnce(&mut Decoder<'_>) -> Result<T, Malformed>,
) -> Result<T, Malformed> {
    decode_whole(&mut Decoder::new(body, UnknownFields::Skip), read)
}

/// Begins the body of a request; its message follows. A level above that of the command comes first. So a node reads
/// the level before any field that it may not know.
pub(crate) fn begin_request(command: Command, level: u32, header: &FullHeader, bytes: &mut Vec<u8>) {
    if level > command.level() {
        bytes.push(ARRAY_OF_THREE);
        encode_into(&level, bytes);
    } else {
        bytes.push(ARRAY_OF_TWO);
    }
    encode_into(header, bytes);
}

/// Decodes a request, whose lists have a limit. Also returns the number of their items.
pub(crate) fn decode_request_with<T>(
    command: Command,
    body: &[u8],
    read: impl FnOnce(&mut Decoder<'_>) -> Result<T, Malformed>,
) -> Result<(FullHeader, T, usize), Error> {
    let mut decoder = Decoder::of_request(body);
    let header = decode_header(command, &mut decoder)?;
    let message = decode_whole(&mut decoder, read).map_err(|malformed| malformed.to_error(command.name()))?;
    Ok((header, message, decoder.items()))
}

/// Reads the body of a request up to its message.
fn decode_header(command: Command, decoder: &mut Decoder<'_>) -> Result<FullHeader, Error> {
    let name = || command.name();
    let malformed = |malformed: Malformed| malformed.to_error(name());
    match decoder.enter_array().map_err(malformed)? {
        2 => {}
        3 => {
            let level = u32::deserialize(&mut *decoder).map_err(malformed)?;
            if level > LEVEL_MAX {
                let why = format!(
                    "this {} needs feature level {level}, and the node reads up to {LEVEL_MAX}: upgrade the nodes",
                    name()
                );
                return Err(Error::new(ErrorCode::InvalidArgument, why).with_reason(crate::Reason::NeedsLevel));
            }
        }
        _ => return Err(malformed(Malformed::new("a request is [header, message] or [level, header, message]"))),
    }
    FullHeader::deserialize(decoder).map_err(malformed)
}

fn decode_whole<T>(
    decoder: &mut Decoder<'_>,
    read: impl FnOnce(&mut Decoder<'_>) -> Result<T, Malformed>,
) -> Result<T, Malformed> {
    match read(decoder) {
        Ok(_) if !decoder.is_at_end() => Err(Malformed::new("bytes follow the message")),
        decoded => decoded,
    }
}

/// Decodes a value that a node has stored on its own disk. It cannot come from a newer version, so a struct with
/// unknown fields is an error. Bytes after the value are ignored. The value may borrow from `bytes`.
///
/// # Errors
/// The reason, for people to read.
#[doc(hidden)]
#[inline(never)]
pub fn decode_stored<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, String> {
    T::deserialize(&mut Decoder::new(bytes, UnknownFields::Reject)).map_err(Malformed::into_text)
}

/// Decodes the body of a request, `[header, message]`, by the code of its command.
///
/// # Errors
/// `UnknownCommand`, `MalformedBody`; `InvalidArgument` if a list is too long.
pub fn decode_request(code: u16, body: &[u8]) -> Result<(RequestHeader, Request), Error> {
    Request::decode(known(code)?, body)
}

/// The same for a node. Also returns the number of items in the request's lists, which take more memory than their bytes.
///
/// # Errors
/// As [`decode_request`].
#[doc(hidden)]
#[inline]
pub fn decode_request_with_items(code: u16, body: &[u8]) -> Result<(FullHeader, Request, usize), Error> {
    match known(code)? {
        command @ (Command::EnqueueBatch | Command::Publish) => decode_batch(command, body),
        command => Request::decode_with_items(command, body),
    }
}

/// Copies the frame once, which costs less than a copy of each body.
#[inline(never)]
fn decode_batch(command: Command, body: &[u8]) -> Result<(FullHeader, Request, usize), Error> {
    let frame = Bytes::copy_from_slice(body);
    let (header, mut batch, items) = sliced::slicing(&frame, |body| {
        decode_request_with(command, body, |decoder| match command {
            Command::Publish => Publish::deserialize(decoder).map(|publish| publish.batch),
            _ => EnqueueBatch::deserialize(decoder),
        })
    })?;
    let slices = batch.messages.iter().map(|message| &message.body).filter(|body| sliced::is_part(body, &frame));
    // A node counts the bytes of a request once, and the slices would keep all other bytes a second time.
    if frame.len() - slices.map(Bytes::len).sum::<usize>() > AROUND_BODY_BYTES_MAX * (batch.messages.len() + 8) {
        batch.messages.iter_mut().for_each(|message| message.body = Bytes::copy_from_slice(&message.body));
    }
    let request = if command == Command::Publish { Publish::new(batch).into() } else { batch.into() };
    Ok((header, request, items))
}

/// Decodes the body of an answer by the code of its command.
///
/// # Errors
/// `UnknownCommand`, `MalformedBody`.
pub fn decode_response(code: u16, body: &[u8]) -> Result<Response, Error> {
    Response::decode(known(code)?, body)
}

#[inline]
fn known(code: u16) -> Result<Command, Error> {
    Command::from_code(code)
        .ok_or_else(|| Error::new(ErrorCode::UnknownCommand, format!("{code:#06x} is no command of this version")))
}

#[cfg(test)]
mod tests;

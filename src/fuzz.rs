//! The fuzz targets: each kind of untrusted input, with the code that parses it. A fuzzer (`crates/dev/fuzz`) looks for
//! bytes that make the code panic, contradict itself or take too much memory, and a test tries small mutations of valid
//! messages.
//!
//! | kind | read by |
//! | --- | --- |
//! | `frames` | the codec of both ports of the native protocol |
//! | `requests`, `answers`, `hellos`, `batches` | the decoders of their bodies |
//! | `http` | the checks between hyper and the node: credentials, host, origin, encoding, query, fields |
//! | `sqs` | the readers of signatures, of both protocols of SQS, and of messages |
//! | `certificates` | the reader of PEM and of the names in a certificate |
//! | `access` | the readers of the access file and of the keys |
//! | `backups` | the reader of backup files, and that of the records in them |
//!
//! The targets are `#[inline]` so that only a crate that calls them compiles them, and the server does not.

use bytes::{Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};
use trine_access::{Keys, Rules};
use trine_http::{http, sqs};
use trine_protocol::build::{Build, Life};
use trine_protocol::frame::{Frame, FrameCodec, Kind};
use trine_protocol::handshake::{Hello, Welcome};
use trine_protocol::placement::Ring;
use trine_protocol::tls::Files;
use trine_protocol::{Request, Response, codec};
use trine_storage::backup::Reader;
use trine_storage::backup::pairs::Pairs;

use crate::native::peer::batch;

/// Parses an input, and panics if the code has a bug.
type FuzzTarget = fn(&[u8]);

/// Each kind of input with its target.
pub const TARGETS: [(&str, FuzzTarget); 10] = [
    ("frames", frames),
    ("requests", requests),
    ("answers", answers),
    ("hellos", hellos),
    ("batches", |bytes| drop(batch::decode(bytes))),
    ("http", http::read),
    ("certificates", |bytes| drop(Files::in_one(bytes).certificates())),
    ("access", access),
    ("backups", backups),
    ("sqs", sqs::read),
];

/// Runs a function, and returns the most bytes that it had allocated at one time. The caller brings the allocator.
pub type Meter = fn(&dyn Fn()) -> u64;

/// Parses an input whose first byte selects the target.
///
/// # Panics
/// If the target has a bug, or allocates more than the size of its input allows.
#[inline]
pub fn read(input: &[u8], meter: Meter) {
    if let Some((kind, bytes)) = input.split_first() {
        read_within_bound(TARGETS[usize::from(*kind) % TARGETS.len()], bytes, meter);
    }
}

fn read_within_bound((kind, reader): (&str, FuzzTarget), bytes: &[u8], meter: Meter) {
    let (taken, allowed) = (meter(&|| reader(bytes)), allocated_bytes_max(kind, bytes.len() as u64));
    assert!(taken <= allowed, "{kind}: an input of {} bytes takes {taken}, and {allowed} are allowed", bytes.len());
}

/// The memory that a target may take, with the copies that it compares.
fn allocated_bytes_max(kind: &str, input_bytes: u64) -> u64 {
    const KIB: u64 = 1024;
    match kind {
        // Anybody may send these. A short item takes many times its bytes, but the number of items has a limit.
        "frames" | "requests" | "hellos" | "http" | "sqs" => {
            256 * KIB + (256 * input_bytes).min(4096 * KIB + 12 * input_bytes)
        }
        // These come from nodes and administrators, and their lists are as long as their bytes allow.
        _ => 4096 * KIB + 1024 * input_bytes,
    }
}

#[inline]
fn frames(bytes: &[u8]) {
    for mut codec in [FrameCodec::new(), FrameCodec::after_handshake()] {
        let mut source = BytesMut::from(bytes);
        while let Ok(Some(frame)) = codec.decode(&mut source) {
            let mut written = BytesMut::new();
            FrameCodec::after_handshake().encode(&frame, &mut written).expect("it came in a frame");
            assert_eq!(FrameCodec::after_handshake().decode(&mut written).ok().flatten(), Some(frame));
        }
    }
}

/// The first two bytes are the code of the command.
fn command(bytes: &[u8]) -> (u16, &[u8]) {
    bytes.split_first_chunk().map_or((0, &[][..]), |(code, body)| (u16::from_be_bytes(*code), body))
}

#[inline]
fn requests(bytes: &[u8]) {
    let (code, body) = command(bytes);
    let Ok((header, request, _)) = codec::decode_request_with_items(code, body) else { return };
    let header = header.into();
    let again = Request::decode(request.command(), &request.encode_body(&header)).expect("it was written here");
    assert_eq!(again, (header, request.clone()));
    drop(request.needs());
    if request.check().is_ok() {
        let ring = Ring::new(3).expect("three groups");
        drop(ring.check_colocated(&request));
        assert!(ring.group_of_request(&request).is_none_or(|group| group < ring.groups()));
    }
}

#[inline]
fn answers(bytes: &[u8]) {
    let (code, body) = command(bytes);
    let Ok(response) = codec::decode_response(code, body) else { return };
    let again = Response::decode(response.command(), &response.encode_body()).expect("it was written here");
    assert_eq!(again, response);
}

#[inline]
fn hellos(bytes: &[u8]) {
    for kind in [Kind::Hello, Kind::Welcome, Kind::Goodbye] {
        let frame = Frame::new(kind, Bytes::copy_from_slice(bytes));
        if let Ok(hello) = Hello::from_frame(&frame) {
            assert_eq!(Hello::from_frame(&hello.to_frame()).ok(), Some(hello));
        }
        drop((Welcome::from_frame(&frame), Build::of_sender(&frame), Life::of_sender(&frame), frame.decode_error()));
    }
}

#[inline]
fn access(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    drop(Keys::parse(text));
    let Ok(rules) = Rules::parse(text) else { return };
    for (identity, granted) in &rules.identities {
        for permission in &granted.may {
            let covers = permission.needs().iter().all(|need| permission.covers(need));
            assert!(covers, "{identity} may not do what '{permission}' says");
        }
    }
}

#[inline]
fn backups(bytes: &[u8]) {
    if let Ok(mut reader) = Reader::open(bytes) {
        while let Ok(Some(_)) = reader.next_item() {}
    }
    let mut pairs = Pairs::default();
    let (first, second) = bytes.split_at(bytes.len() / 2);
    let parts = [pairs.push(first), pairs.push(second)].into_iter().collect::<Result<Vec<_>, _>>();
    // Where the stream is cut must not matter.
    let whole = Pairs::default().push(bytes);
    if let (Ok(parts), Ok(whole)) = (parts, whole) {
        assert_eq!(parts.concat().len(), whole.len());
    }
}

#[cfg(test)]
mod tests {
    use trine_testkit::samples;

    use super::*;

    /// Mutations of each sample.
    const CHANGES: usize = 200;

    /// The next of a fixed series of numbers.
    fn next(state: &mut u64) -> usize {
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ (mixed >> 27)) as usize >> 8
    }

    fn meter(run: &dyn Fn()) -> u64 {
        allocation_counter::measure(run).bytes_max
    }

    /// A fuzzer's inputs are too short for this: each list of each request gets a million items.
    #[test]
    fn a_long_list_takes_no_more_than_its_bytes_allow() {
        const ITEMS: u32 = 1_000_000;
        let (empty_text, array_32) = (0xa0, 0xdd);
        let long = [&[array_32][..], &ITEMS.to_be_bytes(), &vec![empty_text; ITEMS as usize]].concat();
        let mut refused = 0;
        for (_, sample) in samples::inputs().into_iter().filter(|(kind, _)| *kind == "requests") {
            for at in (2..sample.len()).filter(|at| (0x90..=0x9f).contains(&sample[*at])) {
                let changed = [&sample[..at], &long].concat();
                read_within_bound(("requests", requests), &changed, meter);
                let (code, body) = command(&changed);
                let error = codec::decode_request(code, body).err();
                refused += usize::from(error.is_some_and(|error| error.message.contains("the list has")));
            }
        }
        assert!(refused >= 10, "{refused}");
    }

    #[test]
    fn small_changes_of_valid_input_break_no_reader() {
        let samples = samples::inputs();
        let mut state = 7;
        for (kind, reader) in TARGETS {
            let of_kind: Vec<&Vec<u8>> = samples.iter().filter(|(of, _)| *of == kind).map(|(_, bytes)| bytes).collect();
            assert!(!of_kind.is_empty(), "{kind} has no sample");
            for sample in of_kind {
                read_within_bound((kind, reader), sample, meter);
                for _ in 0..CHANGES {
                    let mut changed = sample.clone();
                    for _ in 0..=next(&mut state) % 3 {
                        let at = next(&mut state) % changed.len().max(1);
                        match next(&mut state) % 4 {
                            0 => changed.truncate(at),
                            1 => changed.insert(at.min(changed.len()), next(&mut state) as u8),
                            2 => changed.extend_from_within(at.min(changed.len())..),
                            _ => changed
                                .iter_mut()
                                .skip(at)
                                .take(1)
                                .for_each(|byte| *byte ^= 1 << (next(&mut state) % 8)),
                        }
                    }
                    read_within_bound((kind, reader), &changed, meter);
                }
            }
        }
    }
}

//! Compares the decoder with rmp-serde, a general one: both read the same from golden bytes, damaged ones, and
//! arbitrary values.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;
use std::sync::LazyLock;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use trine_primitives::testing::short_or_full;

use super::super::malformed::DETAIL_CHARACTERS_MAX;
use super::super::*;
use super::lenient::{Lenient, Trace};
use crate::frame::{HEADER_BYTES, Kind, LENGTH_BYTES};
use crate::handshake::{Hello, Welcome};
use crate::limits::BODY_DEPTH_MAX;
use crate::{Push, cache, cluster, lock, queue};

/// The reference for [`decode`], by rmp-serde.
fn decode_by_reference<T: DeserializeOwned>(what: &str, body: &[u8]) -> Result<T, Error> {
    let trace = Trace::default();
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(body);
    // rmp-serde refuses the level at which its counter reaches zero.
    deserializer.set_max_depth(BODY_DEPTH_MAX + 1);
    let malformed = |detail: String| {
        let detail: String = detail.chars().take(DETAIL_CHARACTERS_MAX).collect();
        let location = trace.field().map(|(name, field)| format!(" in {name}.{field}")).unwrap_or_default();
        Error::new(ErrorCode::MalformedBody, format!("{what}{location}: {detail}"))
    };
    let message = T::deserialize(Lenient::new(&mut deserializer, &trace)).map_err(|error| malformed(detail(&error)))?;
    // A one-byte number is asked for: only where no byte is left does reading its marker fail.
    match u8::deserialize(&mut deserializer) {
        Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) => Ok(message),
        _ => Err(malformed("bytes follow the message".into())),
    }
}

fn detail(error: &rmp_serde::decode::Error) -> String {
    use rmp_serde::decode::Error as Cause;
    match error {
        Cause::InvalidMarkerRead(_) | Cause::InvalidDataRead(_) => "the body ends too early".into(),
        Cause::TypeMismatch(_) | Cause::LengthMismatch(_) => REWORDED.into(),
        Cause::DepthLimitExceeded => format!("nested deeper than {BODY_DEPTH_MAX} levels"),
        // An extension type, for which rmp-serde has no better name.
        Cause::Syntax(text) if text.starts_with("invalid type: newtype struct") => REWORDED.into(),
        other => other.to_string(),
    }
}

/// Stands for the errors that the decoder words in its own way.
const REWORDED: &str = "reworded";

/// Compares both decoders on a message and on a stored value. Returns whether the message could be read.
fn assert_same<T: DeserializeOwned + PartialEq + Debug>(body: &[u8]) -> bool {
    let read = decode::<T>("Thing", body);
    let expected = decode_by_reference::<T>("Thing", body);
    match (&read, &expected) {
        // The decoder refuses a list that claims more items than there are bytes before it reads the first one.
        (Err(error), Err(reference)) if error.message.ends_with("the body ends too early") => {
            assert_eq!(error.code, reference.code, "{body:02x?}");
        }
        (Err(error), Err(reference)) if reference.message.ends_with(REWORDED) => {
            let location = reference.message.strip_suffix(REWORDED).unwrap();
            assert!(error.message.starts_with(location), "{body:02x?}: {error} instead of {reference}");
        }
        _ => assert_eq!(read, expected, "{body:02x?}"),
    }
    match (decode_stored::<T>(body), rmp_serde::from_slice::<T>(body)) {
        (Ok(stored), Ok(expected)) => assert_eq!(stored, expected, "{body:02x?}"),
        (Err(_), Err(_)) => {}
        // rmp-serde alone takes a struct as a map. Nothing that was stored has that form.
        (Err(error), Ok(_)) if error.contains("expected an array of the fields") => {}
        (stored, expected) => panic!("{body:02x?}: {stored:?} instead of {expected:?}"),
    }
    read.is_ok()
}

/// A body and the comparison for its type, which returns whether the body could be read.
type Sample = (Vec<u8>, fn(&[u8]) -> bool);

/// Every body of the golden files.
fn golden_bodies() -> Vec<Sample> {
    let mut samples = Vec::new();
    for name in ["cache", "cluster", "frames", "handshake", "lock", "queue"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(format!("{name}.txt"));
        let text = std::fs::read_to_string(path).unwrap();
        for paragraph in text.split("\n\n") {
            let lines = paragraph.lines().filter_map(|line| line.strip_prefix("    "));
            let bytes = lines.flat_map(str::split_whitespace).map(|byte| u8::from_str_radix(byte, 16).unwrap());
            let frame: Vec<u8> = bytes.collect();
            if !frame.is_empty() {
                samples.extend(golden_body(&frame));
            }
        }
    }
    samples
}

fn golden_body(frame: &[u8]) -> Option<Sample> {
    let (head, body) = frame.split_at(LENGTH_BYTES + HEADER_BYTES);
    let kind = Kind::ALL.iter().find(|kind| **kind as u8 == head[LENGTH_BYTES]).unwrap();
    let code = u16::from_be_bytes([head[13], head[14]]);
    let command = Command::from_code(code).map(Command::name);
    match kind {
        Kind::Hello => Some((body.to_vec(), assert_same::<Hello>)),
        Kind::Welcome => Some((body.to_vec(), assert_same::<Welcome>)),
        Kind::Error | Kind::Goodbye => Some((body.to_vec(), assert_same::<Error>)),
        // A few messages with every shape that the others have: one that is compiled for both decoders takes seconds.
        Kind::Response => match command? {
            "Dequeue" => Some((body.to_vec(), assert_same::<queue::Dequeued>)),
            "Acquire" => Some((body.to_vec(), assert_same::<lock::Granted>)),
            _ => None,
        },
        // A request that states its feature level has three parts, and none of these does.
        Kind::Request if body[0] == 0x93 => None,
        Kind::Request => {
            let mut rest = rmp_serde::Deserializer::new(std::io::Cursor::new(&body[1..]));
            RequestHeader::deserialize(&mut rest).unwrap();
            let message = body[1 + rest.position() as usize..].to_vec();
            match command? {
                "Enqueue" => Some((message, assert_same::<queue::Enqueue>)),
                "Ack" => Some((message, assert_same::<queue::Ack>)),
                "Acquire" => Some((message, assert_same::<lock::Acquire>)),
                "Reshape" => Some((message, assert_same::<cluster::Reshape>)),
                _ => None,
            }
        }
        Kind::Push => match Push::decode(code, body).unwrap()? {
            Push::Pushed(_) => Some((body.to_vec(), assert_same::<queue::Pushed>)),
            Push::CopiesGone(_) => Some((body.to_vec(), assert_same::<cache::CopiesGone>)),
        },
        Kind::Ping | Kind::Pong | Kind::Peer => None,
    }
}

/// Types and formats that no message has.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Others {
    signed: (i8, i16, i32, i64),
    unsigned: (u8, u16, u32, u64),
    floats: (f32, f64),
    character: char,
    nothing: (),
    twice: Option<Option<bool>>,
    number: Number,
    numbers: [Number; 2],
    by_name: BTreeMap<String, Vec<u8>>,
    cases: Vec<Case>,
}
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Number(u16);
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Case {
    Alone,
    One(Number),
    Two(u8, String),
    Fields { first: u8, second: Option<u8> },
}

fn others() -> Sample {
    let others = Others {
        signed: (-1, 300, -70_000, i64::MIN),
        unsigned: (1, 300, 70_000, u64::MAX),
        floats: (1.5, -2.25),
        character: 'é',
        nothing: (),
        twice: Some(Some(true)),
        number: Number(7),
        numbers: [Number(8), Number(9)],
        by_name: BTreeMap::from([("a".into(), vec![1, 200]), ("b".into(), vec![])]),
        cases: vec![
            Case::Alone,
            Case::One(Number(1)),
            Case::Two(2, "b".into()),
            Case::Fields { first: 3, second: None },
        ],
    };
    (encode(&others).to_vec(), assert_same::<Others>)
}

/// One value in any format, also where a shorter one would do.
fn any_value() -> impl Strategy<Value = Vec<u8>> {
    let plain = |first: &'static [u8], length: usize| {
        (proptest::sample::select(first), vec(any::<u8>(), length))
            .prop_map(|(first, rest)| [&[first], &rest[..]].concat())
    };
    // A format with a length of its own: the bytes before the length, and how many bytes follow that it does not count.
    let sized = |first: &'static [u8], uncounted: usize| {
        (proptest::sample::select(first), vec(any::<u8>(), 0..20)).prop_map(move |(first, mut rest)| {
            let length = rest.len() as u8;
            rest.resize(rest.len() + uncounted, 0x61);
            [&[first, length], &rest[..]].concat()
        })
    };
    let text = "[a-zA-Z]{0,9}".prop_map(|text| encode(&text).to_vec());
    let leaf = prop_oneof![
        any::<u8>().prop_map(|first| vec![first]),
        plain(&[0xcc, 0xd0], 1),
        plain(&[0xcd, 0xd1, 0xd4], 2),
        plain(&[0xce, 0xd2, 0xca], 4),
        plain(&[0xcf, 0xd3, 0xcb], 8),
        sized(&[0xc4, 0xd9], 0),
        sized(&[0xc7], 1),
        text,
    ];
    leaf.prop_recursive(4, 20, 4, |inner| {
        (vec(inner, 0..5), any::<bool>()).prop_map(|(parts, is_map)| {
            let first = if is_map { 0x80 | (parts.len() / 2) as u8 } else { 0x90 | parts.len() as u8 };
            [vec![first], parts.concat()].concat()
        })
    })
}

#[test]
fn golden_bodies_are_read_alike() {
    let samples = golden_bodies();
    assert!(samples.len() > 25, "only {} bodies were found", samples.len());
    for (body, same) in samples.into_iter().chain([others()]) {
        assert!(same(&body), "{body:02x?}");
        for end in 0..body.len() {
            assert!(!same(&body[..end]), "{body:02x?} cut at {end}");
        }
    }
}

/// The same cases in every run: a difference between two decoders is no matter of luck.
fn seeded(cases: u32) -> ProptestConfig {
    ProptestConfig { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(seeded(short_or_full(5_000, 100_000)))]

    #[test]
    fn damaged_bodies_are_read_alike(
        sample in any::<Index>(),
        damage in vec((any::<Index>(), 0..3_usize, prop_oneof![Just(Vec::new()), any_value()]), 1..4),
    ) {
        static SAMPLES: LazyLock<Vec<Sample>> = LazyLock::new(|| golden_bodies().into_iter().chain([others()]).collect());
        let (mut body, same) = sample.get(&SAMPLES).clone();
        for (position, removed, value) in damage {
            let start = position.index(body.len() + 1);
            let end = (start + removed).min(body.len());
            body.splice(start..end, value);
        }
        same(&body);
    }
}

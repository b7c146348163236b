mod lenient;
mod reference;

use proptest::prelude::*;
use serde::Deserialize;

use super::*;
use crate::limits::{BODY_DEPTH_MAX, LIST_MAX};
use crate::queue::{Ack, AckWhich, Dequeue, Enqueue};

/// A message as an older version had it, and as it is now.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    name: String,
    inner: Vec<OldInner>,
}
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct OldInner {
    count: u32,
}
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct New {
    name: String,
    inner: Vec<NewInner>,
    #[serde(default)]
    note: Option<String>,
}
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct NewInner {
    count: u32,
    #[serde(default)]
    sizes: Vec<u64>,
}

fn error_of<T: DeserializeOwned + std::fmt::Debug>(body: &[u8]) -> String {
    let error = decode::<T>("Thing", body).unwrap_err();
    assert_eq!(error.code, ErrorCode::MalformedBody);
    error.message
}

#[test]
fn old_readers_skip_what_is_new_and_new_readers_fill_it_in() {
    let new = New { name: "a".into(), inner: vec![NewInner { count: 1, sizes: vec![1, 2] }], note: Some("n".into()) };
    let old = Old { name: "a".into(), inner: vec![OldInner { count: 1 }] };
    assert_eq!(decode::<Old>("Old", &encode(&new)).unwrap(), old);
    let filled = New { name: "a".into(), inner: vec![NewInner { count: 1, sizes: vec![] }], note: None };
    assert_eq!(decode::<New>("New", &encode(&old)).unwrap(), filled);
}

#[test]
fn cases_with_fields_grow_too() {
    // ["q", {"Receipt": [1, 2, 3]}]: a receipt with one field more.
    let body = b"\x92\xa1q\x81\xa7Receipt\x93\x01\x02\x03";
    let ack = Ack { queue: "q".into(), which: AckWhich::Receipt { id: 1, token: 2 }, if_token: None };
    assert_eq!(decode::<Ack>("Ack", body).unwrap(), ack);
}

#[test]
fn a_missing_field_of_the_first_version_is_an_error() {
    let message = error_of::<Enqueue>(b"\x91\xa1q");
    assert!(message.contains("expected struct Enqueue with"), "{message}");
}

#[test]
fn the_error_names_the_field() {
    assert!(error_of::<Enqueue>(b"\x92\xa1q\xc3").starts_with("Thing in Enqueue.body: "));
    assert!(error_of::<Dequeue>(b"\x93\xa1q\xcf\0\0\0\x01\0\0\0\0\0").starts_with("Thing in Dequeue.visibility_ms: "));
    assert!(error_of::<Old>(b"\x92\xa1q\x91\x91\xc3").starts_with("Thing in OldInner.count: "));
}

#[test]
fn a_struct_as_a_map_is_refused() {
    let message = error_of::<Enqueue>(b"\x82\xa5queue\xa1q\xa4body\xc4\x01b");
    assert!(message.contains("map"), "{message}");
}

#[test]
fn bytes_behind_the_message_are_refused_whatever_they_are() {
    let body = encode(&Enqueue { queue: "q".into(), body: Bytes::new(), ..Enqueue::default() });
    for byte in 0..=u8::MAX {
        let longer = [&body[..], &[byte]].concat();
        assert!(error_of::<Enqueue>(&longer).contains("bytes follow"), "{byte:#04x}");
    }
}

#[test]
fn nesting_is_refused_at_its_limit_and_far_beyond_it() {
    // Behind the fields, where anything is skipped: the message's own array is the first level.
    let nested = |depth: usize| [&b"\x92\xa1k"[..], &vec![0x91; depth][..], &b"\xc0"[..]].concat();
    assert!(decode::<crate::cache::Get>("Get", &nested(BODY_DEPTH_MAX - 1)).is_ok());
    for depth in [BODY_DEPTH_MAX, 10_000, 1_000_000] {
        assert!(error_of::<crate::cache::Get>(&nested(depth)).contains("nested deeper than 32"), "{depth}");
    }
    assert!(!error_of::<Enqueue>(&[0x91; 10_000]).is_empty());
    assert!(!error_of::<Enqueue>(&[0x81; 10_000]).is_empty());
}

#[test]
fn claimed_lengths_are_not_believed() {
    for body in [&b"\xdd\xff\xff\xff\xff"[..], b"\x92\xa1q\xc6\xff\xff\xff\xff", b"\x92\xdb\xff\xff\xff\xffq"] {
        assert!(error_of::<Enqueue>(body).contains("ends too early"), "{body:x?}");
    }
    assert!(error_of::<Vec<u64>>(b"\xdd\xff\xff\xff\xff\x01").contains("ends too early"));
}

#[test]
fn a_list_reserves_room_only_in_proportion_to_its_bytes() {
    struct Room;
    impl<'de> serde::de::Visitor<'de> for Room {
        type Value = Option<usize>;
        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("a list")
        }
        fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
            let room = items.size_hint();
            while items.next_element::<u64>()?.is_some() {}
            Ok(room)
        }
    }
    for (item, room) in [(0, 104), (u64::MAX, 800)] {
        let body = encode(&vec![item; 800]);
        let mut decoder = Decoder::new(&body, UnknownFields::Skip);
        assert_eq!(serde::Deserializer::deserialize_seq(&mut decoder, Room).unwrap(), Some(room));
    }
}

#[test]
fn a_long_list_of_a_request_is_refused_before_its_first_item() {
    // The items are no MessagePack, so reading one would be `MalformedBody`.
    let keys = |head: u8, items: usize| {
        [&b"\x92\x90\x91"[..], &[head], &(items as u32).to_be_bytes(), &vec![0xc1; items]].concat()
    };
    let (array, bin) = (0xdd, 0xc6);
    for head in [array, bin] {
        let error = |items| Request::decode(Command::MultiGet, &keys(head, items)).unwrap_err();
        assert_eq!(error(LIST_MAX).code, ErrorCode::MalformedBody);
        for items in [LIST_MAX + 1, 4_000_000] {
            assert_eq!(error(items).code, ErrorCode::InvalidArgument);
            assert!(error(items).message.contains(&format!("MultiGet.keys: the list has {items} items")));
        }
    }
}

#[test]
fn answers_and_bytes_are_longer_than_the_lists_of_requests() {
    let keys = vec!["k".to_owned(); 2 * LIST_MAX];
    assert_eq!(decode::<Vec<String>>("Keys", &encode(&keys)).unwrap(), keys);
    let numbers = encode(&([0; 0], ("q", vec![7; 2 * LIST_MAX])));
    let (_, request, items) = decode_request_with_items(Command::Enqueue.code(), &numbers).unwrap();
    assert_eq!((request.effect().payload_bytes, items), (2 * LIST_MAX, 0));
    let longest = encode(&([0; 0], [&keys[..LIST_MAX]]));
    assert_eq!(decode_request_with_items(Command::MultiGet.code(), &longest).unwrap().2, LIST_MAX);
}

#[test]
fn an_error_does_not_quote_the_whole_input() {
    let mut body = b"\x92\xa1q\x81\xdb\0\x01\0\0".to_vec();
    body.extend(vec![b'x'; 0x10000]);
    body.push(0xc0);
    assert!(error_of::<Ack>(&body).len() < 300);
}

#[test]
fn commands_are_found_by_their_codes() {
    let header = RequestHeader { remaining_ms: 1, session: 2, sequence: 3, acked_below: 4 };
    let request = Request::from(Enqueue { queue: "q".into(), body: Bytes::from_static(b"b"), ..Enqueue::default() });
    let decoded = decode_request(Command::Enqueue.code(), &request.encode_body(&header)).unwrap();
    assert_eq!(decoded, (header, request));
    assert_eq!(decode_request(0x7777, b"").unwrap_err().code, ErrorCode::UnknownCommand);
    assert_eq!(decode_response(0x7777, b"").unwrap_err().code, ErrorCode::UnknownCommand);
    let error = decode_request(Command::Enqueue.code(), b"\xc0").unwrap_err();
    assert!(error.message.starts_with("Enqueue"), "{}", error.message);
}

#[test]
fn a_header_may_be_cut_after_any_field() {
    let message = b"\x92\xa1q\xc4\0";
    for (header, length) in [(&b"\x90"[..], 0), (b"\x91\x07", 1), (b"\x92\x07\x08", 2), (b"\x93\x07\x08\x09", 3)] {
        let body = [&b"\x92"[..], header, message].concat();
        let (header, _) = Request::decode(Command::Enqueue, &body).unwrap();
        let fields = [u64::from(header.remaining_ms), header.session, header.sequence, header.acked_below];
        assert_eq!(fields[..length], [7, 8, 9, 10][..length]);
        assert_eq!(fields[length..], [0; 4][length..]);
    }
}

proptest! {
    #[test]
    fn no_body_makes_a_decoder_panic(command in 0..Command::ALL.len(), body in proptest::collection::vec(any::<u8>(), 0..120)) {
        let _ = Request::decode(Command::ALL[command], &body);
        let _ = Response::decode(Command::ALL[command], &body);
        let _ = decode::<Error>("Error", &body);
        let _ = decode::<crate::handshake::Hello>("Hello", &body);
        let _ = decode::<crate::handshake::Welcome>("Welcome", &body);
    }
}

#[test]
fn a_request_states_only_a_level_above_that_of_its_command() {
    let begun = |level| {
        let mut bytes = Vec::new();
        begin_request(Command::Amend, level, &FullHeader::default(), &mut bytes);
        bytes
    };
    assert_eq!(begun(3), [0x92, 0x94, 0, 0, 0, 0]);
    assert_eq!(begun(4), [0x93, 4, 0x94, 0, 0, 0, 0]);
}

//! A small reader of MessagePack that finds where a value ends and which type it has, to change the fields of a body.
//! It is independent of the library that encodes the bodies, so it can disagree with it.

use std::ops::Range;

/// The type of a value, in the words of the contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Nil,
    Bool,
    Integer,
    Text,
    Bytes,
    Array(usize),
    Map(usize),
}

fn number(bytes: &[u8], at: usize, width: usize) -> usize {
    bytes[at..at + width].iter().fold(0, |value, byte| value << 8 | usize::from(*byte))
}

/// The type of the value at an offset, where its content starts, and how many bytes that has.
pub(crate) fn head(bytes: &[u8], at: usize) -> (Type, usize, usize) {
    let wide = |width: usize| (number(bytes, at + 1, width), at + 1 + width);
    let first = bytes[at];
    match first {
        0x00..=0x7f | 0xe0..=0xff => (Type::Integer, at + 1, 0),
        0xcc..=0xcf => (Type::Integer, at + 1, 1 << (first - 0xcc)),
        0xc0 => (Type::Nil, at + 1, 0),
        0xc2 | 0xc3 => (Type::Bool, at + 1, 0),
        0xa0..=0xbf => (Type::Text, at + 1, usize::from(first & 0x1f)),
        0xd9..=0xdb => {
            let (length, start) = wide(1 << (first - 0xd9));
            (Type::Text, start, length)
        }
        0xc4..=0xc6 => {
            let (length, start) = wide(1 << (first - 0xc4));
            (Type::Bytes, start, length)
        }
        0x90..=0x9f => (Type::Array(usize::from(first & 0x0f)), at + 1, 0),
        0xdc => (Type::Array(number(bytes, at + 1, 2)), at + 3, 0),
        0x80..=0x8f => (Type::Map(usize::from(first & 0x0f)), at + 1, 0),
        other => panic!("the contract uses no value that starts with {other:#04x}"),
    }
}

/// Where the value at an offset ends.
pub(crate) fn end(bytes: &[u8], at: usize) -> usize {
    let (kind, start, length) = head(bytes, at);
    let inner = match kind {
        Type::Array(count) => count,
        Type::Map(count) => 2 * count,
        _ => 0,
    };
    (0..inner).fold(start + length, |at, _| end(bytes, at))
}

/// The byte ranges of the elements of the array at an offset.
pub(crate) fn elements(bytes: &[u8], at: usize) -> Vec<Range<usize>> {
    let (Type::Array(count), mut start, _) = head(bytes, at) else { panic!("no array at {at} of {bytes:x?}") };
    let element = |_| {
        let range = start..end(bytes, start);
        start = range.end;
        range
    };
    (0..count).map(element).collect()
}

/// The same array with its elements from `keep` on replaced by these bytes, `more` of them.
pub(crate) fn with_elements(bytes: &[u8], at: usize, keep: usize, more: usize, elements_more: &[u8]) -> Vec<u8> {
    let ranges = elements(bytes, at);
    let (_, start, _) = head(bytes, at);
    let cut = if keep == 0 { start } else { ranges[keep - 1].end };
    let count = u8::try_from(keep + more).unwrap();
    let marker = if count < 16 { vec![0x90 | count] } else { vec![0xdc, 0, count] };
    [&bytes[..at], &marker, &bytes[start..cut], elements_more, &bytes[end(bytes, at)..]].concat()
}

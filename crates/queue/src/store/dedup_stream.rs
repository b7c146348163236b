//! Deduplication ids that a client makes up for safe retries, and that the queue can forget early.
//!
//! An ordinary id is remembered for minutes, so the bound on ids would bound the rate of sends. But a client needs its
//! own id only until the send has ended. So it numbers its sends, and tells in each id which of them have ended:
//!
//! ```text
//!   trine:seq:00c0ffee00c0ffee:00000000002a:000000000028:9f3b61d2
//!             stream           number       floor        random
//! ```
//!
//! All sends of the stream below the *floor* have ended. The queue forgets their ids, and from then on refuses a late
//! copy of such a send, which it could no longer tell from a new one. Numbers have a fixed width, so the ids of a stream
//! sort by their numbers, and its last remembered id has the highest floor. Nothing else has to be stored.

use std::collections::BTreeMap;

const PREFIX: &str = "trine:seq:";
/// The hex digits of the stream, the number, the floor and the random part.
const DIGITS: [usize; 4] = [16, 12, 12, 8];

/// The parts of such an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamId<'a> {
    /// What all ids of the stream begin with, up to the number.
    pub(crate) stream: &'a str,
    pub(crate) number: &'a str,
    pub(crate) floor: &'a str,
}

impl<'a> StreamId<'a> {
    /// None for an ordinary id.
    pub(crate) fn parse(id: &'a str) -> Option<Self> {
        let mut parts = id.strip_prefix(PREFIX)?.split(':');
        let mut next_part = |digits: usize| {
            let is_hex = |part: &str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            parts.next().filter(|part| part.len() == digits && is_hex(part))
        };
        let [stream, number, floor, random] = DIGITS.map(&mut next_part);
        let (stream, number, floor, _) = (stream?, number?, floor?, random?);
        let stream = &id[..PREFIX.len() + stream.len() + 1];
        (parts.next().is_none() && floor <= number).then_some(Self { stream, number, floor })
    }
}

/// Whether one of these ids says that the send of another one has ended.
pub(crate) fn contradict<'a>(ids: impl Iterator<Item = &'a str>) -> bool {
    // For each stream, its lowest number and its highest floor.
    let mut streams = BTreeMap::new();
    for StreamId { stream, number, floor } in ids.filter_map(StreamId::parse) {
        let (lowest_number, highest_floor) = streams.entry(stream).or_insert((number, floor));
        *lowest_number = number.min(lowest_number);
        *highest_floor = floor.max(highest_floor);
    }
    streams.values().any(|(lowest_number, highest_floor)| lowest_number < highest_floor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_id_of_exactly_this_form_belongs_to_a_stream() {
        let id = "trine:seq:00c0ffee00c0ffee:00000000002a:000000000028:9f3b61d2";
        let parts = StreamId { stream: "trine:seq:00c0ffee00c0ffee:", number: "00000000002a", floor: "000000000028" };
        assert_eq!(StreamId::parse(id), Some(parts));
        for end in 0..id.len() {
            assert_eq!(StreamId::parse(&id[..end]), None);
        }
        let others = [format!("{id}:0"), id.replace('a', "A"), id.replace("28", "2b"), id.replace("9f", "é")];
        for other in others {
            assert_eq!(StreamId::parse(&other), None, "{other}");
        }
    }
}

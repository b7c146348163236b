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
//!
//! The id of a batch stands for one id for each of its messages: the same, with the message's position added to the
//! number.

use std::collections::BTreeMap;

const PREFIX: &str = "trine:seq:";
/// The hex digits of the stream, the number, the floor and the random part.
const DIGITS: [usize; 4] = [16, 12, 12, 8];

/// The parts of such an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamId<'a> {
    /// What all ids of the stream begin with, up to the number.
    pub stream: &'a str,
    /// The number of the send.
    pub number: &'a str,
    /// All sends with a lower number have ended.
    pub floor: &'a str,
    random: &'a str,
}

impl<'a> StreamId<'a> {
    /// None for an ordinary id.
    pub fn parse(id: &'a str) -> Option<Self> {
        Self::split(id).filter(|id| id.floor <= id.number)
    }

    /// Whether the text has all the parts, whatever their values.
    pub fn has_form(text: &'a str) -> bool {
        Self::split(text).is_some()
    }

    fn split(id: &'a str) -> Option<Self> {
        let mut parts = id.strip_prefix(PREFIX)?.split(':');
        let mut next_part = |digits: usize| {
            let is_hex = |part: &str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            parts.next().filter(|part| part.len() == digits && is_hex(part))
        };
        let [stream, number, floor, random] = DIGITS.map(&mut next_part);
        let (stream, number, floor, random) = (stream?, number?, floor?, random?);
        let stream = &id[..PREFIX.len() + stream.len() + 1];
        parts.next().is_none().then_some(Self { stream, number, floor, random })
    }

    /// The number as an integer.
    pub fn position(self) -> u64 {
        u64::from_str_radix(self.number, 16).expect("it has twelve hex digits")
    }

    /// The floor as an integer.
    pub fn floor_position(self) -> u64 {
        Self { number: self.floor, ..self }.position()
    }

    /// Whether so many sends from this one on all have a number.
    pub fn has_room_for(self, sends: usize) -> bool {
        self.position() + sends as u64 <= 1 << (4 * DIGITS[1])
    }

    /// The id of the message at this position of a batch that has this id.
    pub fn of_message(self, position: usize) -> String {
        let Self { stream, floor, random, .. } = self;
        format!("{stream}{:012x}:{floor}:{random}", self.position() + position as u64)
    }

    /// The position that a message with this id has in a batch with the other id, if it could be in that batch.
    pub fn position_in(self, batch: Self) -> Option<u64> {
        self.position().checked_sub(batch.position()).filter(|_| self.differs_only_in_number(batch))
    }

    /// Whether both could be of one batch.
    pub fn differs_only_in_number(self, other: Self) -> bool {
        self == Self { number: self.number, ..other }
    }
}

/// Whether one of these ids says that the send of another one has ended.
pub fn contradict<'a>(ids: impl Iterator<Item = &'a str>) -> bool {
    // For each stream, its lowest number and its highest floor.
    let mut streams = BTreeMap::new();
    for StreamId { stream, number, floor, .. } in ids.filter_map(StreamId::parse) {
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
        let stream = "trine:seq:00c0ffee00c0ffee:";
        let parts = StreamId { stream, number: "00000000002a", floor: "000000000028", random: "9f3b61d2" };
        assert_eq!(StreamId::parse(id), Some(parts));
        for end in 0..id.len() {
            assert_eq!(StreamId::parse(&id[..end]), None);
        }
        let others = [format!("{id}:0"), id.replace('a', "A"), id.replace("28", "2b"), id.replace("9f", "é")];
        for other in others {
            assert_eq!(StreamId::parse(&other), None, "{other}");
        }
    }

    #[test]
    fn the_messages_of_a_batch_count_up_from_its_number() {
        let batch = StreamId::parse("trine:seq:00c0ffee00c0ffee:0000000000fe:000000000028:9f3b61d2").unwrap();
        let third = batch.of_message(2);
        assert_eq!(third, "trine:seq:00c0ffee00c0ffee:000000000100:000000000028:9f3b61d2");
        assert_eq!(StreamId::parse(&third).unwrap().position_in(batch), Some(2));
        assert_eq!(batch.position_in(StreamId::parse(&third).unwrap()), None);
        let of_a_clone = third.replace("9f3b", "0000");
        assert_eq!(StreamId::parse(&of_a_clone).unwrap().position_in(batch), None);
        let last = StreamId { number: "ffffffffffff", ..batch };
        assert!(last.has_room_for(1) && !last.has_room_for(2));
    }
}

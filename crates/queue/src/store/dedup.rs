//! Deduplication: which message was the first with an id that the client chose.
//!
//! An id is remembered in elapsed time, for the window of its queue, counted from the first message. It outlives the
//! message and the queue, because a client may retry after both are gone. The ids are part of the snapshot.
//! An id that was sent with `dedup_ms` counts in log time.
//!
//! The ids that a client makes up for its own retries form a *stream*, and are forgotten earlier: see `dedup_stream`.
//! Each has a number and a *floor*, below which all sends of the stream have ended.
//!
//! # Caveats
//! - An id that arrives in the first seconds after every replica was down counts in log time: the lag of elapsed time is
//!   not known yet.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Ledger, Table};
use trine_primitives::record::{self, BadRecord, Change};
use trine_protocol::{Error, ErrorCode};

use super::dedup_stream::StreamId;
use super::stored::{self, Kind};
use super::tracked::Tracked;
use crate::time::{Clock, Deadline, Time, TimerSet};

/// Remembered ids of one group; a message with one more gets `Overloaded`. Each takes about 380 bytes.
pub const DEDUP_IDS_MAX: usize = 1_000_000;

/// A new id of a stream lets the group forget up to so many old ones. More than one, so that it catches up after a
/// slow send has held the floor back. Replicas must agree on it: another number needs a new feature level.
const FORGETS_PER_ID: usize = 8;

/// One remembered id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remembered {
    queue: String,
    id: String,
    /// When it is forgotten: elapsed time, or log time if `by_log` is set.
    until_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    by_log: bool,
    /// Who pays for it. See [`Remembered::encode`].
    #[serde(default, skip_serializing)]
    identity: Identity,
}

impl Remembered {
    pub(crate) fn new(queue: &str, id: &str, until: Deadline, identity: Identity) -> Self {
        let by_log = until.clock == Clock::Log;
        Self { queue: queue.to_owned(), id: id.to_owned(), until_ms: until.ms, by_log, identity }
    }

    /// When it is forgotten.
    fn deadline(&self) -> Deadline {
        Deadline { clock: if self.by_log { Clock::Log } else { Clock::Elapsed }, ms: self.until_ms }
    }

    /// A record knows its fields by their positions, so `by_log` cannot be left out if `identity` follows.
    fn encode(&self) -> Vec<u8> {
        let Self { queue, id, until_ms, by_log, identity } = self;
        if identity.is_nobody() {
            record::encode(self)
        } else {
            record::encode(&(queue, id, until_ms, by_log, identity))
        }
    }
}

/// The remembered ids of one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dedup {
    /// By the first message with the id.
    by_message: Tracked<Index, Remembered>,
    by_name: BTreeMap<(String, String), Index>,
    /// When each id is forgotten.
    expiries: TimerSet,
}

impl Dedup {
    /// The first message with this id in this queue.
    pub(crate) fn find(&self, queue: &str, id: &str) -> Option<Index> {
        if id.is_empty() || self.by_name.is_empty() {
            return None;
        }
        self.by_name.get(&(queue.to_owned(), id.to_owned())).copied()
    }

    pub(crate) fn fill(&self) -> Fill {
        Table::DedupIds.at(self.by_message.len(), DEDUP_IDS_MAX)
    }

    pub(crate) fn check_room(&self, ledger: &Ledger, ids: usize) -> Result<(), Error> {
        ledger.check_or(self.fill(), ids, || {
            let message = format!("the group remembers {DEDUP_IDS_MAX} ids of messages, as many as it may");
            Error::new(ErrorCode::Overloaded, message).retry_after(1_000)
        })
    }

    /// Ids with a time of their own may stay for days, so they must leave room for the others.
    pub(crate) fn check_room_for_lasting(&self) -> Result<(), Error> {
        let max = DEDUP_IDS_MAX / 2;
        if self.expiries.count_on(Clock::Log) < max {
            return Ok(());
        }
        let message =
            format!("the group remembers {max} ids with a dedup_ms, as many as it may: wait until some expire");
        Err(Error::new(ErrorCode::Overloaded, message).retry_after(1_000))
    }

    /// Refuses a late copy of a send that its client has ended, because its id may be forgotten.
    pub(crate) fn check_not_ended(&self, queue: &str, id: &str) -> Result<(), Error> {
        let Some(StreamId { stream, number, .. }) = StreamId::parse(id) else { return Ok(()) };
        // 'g' sorts after all hex digits, so this bound includes every id of the stream.
        let newest = self.of_stream(queue, stream, "g").next_back();
        let floor = newest.and_then(|(id, _)| StreamId::parse(id)).map_or("", |newest| newest.floor);
        if number < floor {
            let why =
                format!("the sends below {floor} of the stream of id '{id}' have ended: give a new send a new id");
            return Err(Error::new(ErrorCode::InvalidArgument, why));
        }
        Ok(())
    }

    /// Forgets some of the ids that a new id of their stream declares as ended.
    pub(crate) fn forget_ended(&mut self, ledger: &mut Ledger, queue: &str, id: &str) {
        let Some(StreamId { stream, floor, .. }) = StreamId::parse(id) else { return };
        let ended = self.of_stream(queue, stream, floor).take(FORGETS_PER_ID);
        for message in Vec::from_iter(ended.map(|(_, message)| message)) {
            self.remove(ledger, message);
        }
    }

    /// The ids of a stream below a number, with their messages.
    fn of_stream(&self, queue: &str, stream: &str, below: &str) -> impl DoubleEndedIterator<Item = (&str, Index)> {
        let range = (queue.to_owned(), stream.to_owned())..(queue.to_owned(), format!("{stream}{below}"));
        self.by_name.range(range).map(|((_, id), message)| (id.as_str(), *message))
    }

    pub(crate) fn remember(&mut self, ledger: &mut Ledger, message: Index, remembered: Remembered) {
        self.index(ledger, message, &remembered);
        self.by_message.insert(message, remembered);
    }

    fn index(&mut self, ledger: &mut Ledger, message: Index, remembered: &Remembered) {
        ledger.add(Table::DedupIds, &remembered.identity, 1);
        self.by_name.insert((remembered.queue.clone(), remembered.id.clone()), message);
        self.expiries.insert(remembered.deadline(), message);
    }

    /// All ids with their first messages and their deadlines.
    pub(crate) fn newest_first(&self) -> impl Iterator<Item = (Index, &str, Deadline)> {
        self.by_message.iter().rev().map(|(message, known)| (*message, known.id.as_str(), known.deadline()))
    }

    /// Changes when the id of a message is forgotten.
    pub(crate) fn set_deadline(&mut self, message: Index, until: Deadline) {
        let remembered = self.by_message.get_mut(&message).expect("the id is remembered");
        self.expiries.remove(remembered.deadline(), message);
        (remembered.until_ms, remembered.by_log) = (until.ms, until.clock == Clock::Log);
        self.expiries.insert(until, message);
    }

    /// Forgets the ids whose window has ended, up to `count_max` on each clock.
    pub(crate) fn expire(&mut self, ledger: &mut Ledger, time: &Time, count_max: usize) {
        for clock in [Clock::Elapsed, Clock::Log] {
            let now_ms = time.read(clock, time.now);
            for _ in 0..count_max {
                let Some((_, message)) = self.expiries.first_due(clock, now_ms) else { break };
                self.remove(ledger, message);
            }
        }
    }

    /// Forgets up to `count_max` ids of a queue. Returns whether more may be left.
    pub(crate) fn forget_queue(&mut self, ledger: &mut Ledger, queue: &str, count_max: usize) -> bool {
        let ids = self.by_name.range((queue.to_owned(), String::new())..).take_while(|((name, _), _)| name == queue);
        let messages: Vec<Index> = ids.map(|(_, message)| *message).take(count_max).collect();
        for message in &messages {
            self.remove(ledger, *message);
        }
        messages.len() == count_max
    }

    fn remove(&mut self, ledger: &mut Ledger, message: Index) {
        let remembered = self.by_message.remove(&message).expect("the id is remembered");
        self.expiries.remove(remembered.deadline(), message);
        ledger.remove(Table::DedupIds, &remembered.identity, 1);
        self.by_name.remove(&(remembered.queue, remembered.id));
    }

    /// When the next id is forgotten by this clock.
    pub(crate) fn next_due_ms(&self, clock: Clock) -> Option<u64> {
        self.expiries.next_ms(clock)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_message.len()
    }

    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        self.by_message.take_changes(|message| stored::message_key(Kind::Dedup, *message), Remembered::encode)
    }

    pub(crate) fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.by_message.records(|message| stored::message_key(Kind::Dedup, *message), Remembered::encode)
    }

    pub(crate) fn restore(
        &mut self,
        ledger: &mut Ledger,
        key: &[u8],
        message: Index,
        remembered: Remembered,
    ) -> Result<(), BadRecord> {
        if self.by_name.contains_key(&(remembered.queue.clone(), remembered.id.clone())) {
            return Err(BadRecord { key: key.to_vec(), why: format!("id '{}' is there twice", remembered.id) });
        }
        self.index(ledger, message, &remembered);
        self.by_message.restore(message, remembered);
        Ok(())
    }

    pub(crate) fn check_invariants(&self) {
        assert_eq!(self.by_name.len(), self.by_message.len(), "ids by name and by message");
        assert_eq!(self.expiries.len(), self.by_message.len(), "ids that are forgotten some time");
        for (message, remembered) in self.by_message.iter() {
            let Remembered { queue, id, .. } = remembered;
            assert_eq!(self.by_name.get(&(queue.clone(), id.clone())), Some(message), "id {id} of queue {queue}");
            let expires = self.expiries.contains(remembered.deadline(), *message);
            assert!(expires, "id {id} of queue {queue} is remembered for ever");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Instants;

    #[test]
    fn an_id_that_is_forgotten_makes_room_for_another() {
        let (mut dedup, mut ledger) = (Dedup::default(), Ledger::default());
        let remembered = Remembered {
            queue: String::new(),
            id: String::new(),
            until_ms: 5,
            by_log: false,
            identity: Identity::default(),
        };
        dedup.remember(&mut ledger, 0, remembered.clone());
        // The others only take room, so they need no index.
        for message in 1..DEDUP_IDS_MAX as u64 {
            dedup.by_message.restore(message, remembered.clone());
        }
        assert_eq!(dedup.check_room(&ledger, 1).unwrap_err().code, ErrorCode::Overloaded);
        assert_eq!(dedup.check_room(&ledger, 0), Ok(()), "a message without an id needs no room");
        let time = Time { now: Instants { log_ms: 0, elapsed_ms: 5 }, ..Time::default() };
        dedup.expire(&mut ledger, &time, 1);
        assert_eq!(dedup.check_room(&ledger, 1), Ok(()));
    }

    #[test]
    fn lasting_ids_get_half_of_the_table() {
        let mut dedup = Dedup::default();
        let until = Deadline { clock: Clock::Log, ms: 5 };
        (1..DEDUP_IDS_MAX as u64 / 2).for_each(|message| dedup.expiries.insert(until, message));
        assert_eq!(dedup.check_room_for_lasting(), Ok(()));
        dedup.expiries.insert(until, 0);
        assert_eq!(dedup.check_room_for_lasting().unwrap_err().code, ErrorCode::Overloaded);
    }

    #[test]
    fn a_stream_needs_room_only_for_its_open_sends() {
        let (mut dedup, mut ledger) = (Dedup::default(), Ledger::default());
        let until = Deadline { clock: Clock::Elapsed, ms: 300_000 };
        let mut send = |dedup: &mut Dedup, number: u64, floor: u64| {
            let id = format!("trine:seq:00000000000000aa:{number:012x}:{floor:012x}:00000000");
            dedup.remember(&mut ledger, number, Remembered::new("q", &id, until, Identity::default()));
            dedup.forget_ended(&mut ledger, "q", &id);
        };
        // One slow send holds the floor back for a thousand others.
        (0..1_000).for_each(|number| send(&mut dedup, number, 0));
        assert_eq!(dedup.len(), 1_000);
        (1_000..1_200).for_each(|number| send(&mut dedup, number, number - 9));
        assert_eq!(dedup.len(), 10);
        dedup.check_invariants();
    }
}

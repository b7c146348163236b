//! Deduplication: which message was the first with an id that the client chose.
//!
//! An id is remembered in elapsed time, for the window of its queue, counted from the first message. It outlives the
//! message and the queue, because a client may retry after both are gone. The ids are part of the snapshot.
//! An id that was sent with `dedup_ms` counts in log time.
//!
//! The ids that a client makes up for its own retries form a *stream*, and are forgotten earlier: see
//! [`trine_protocol::queue::dedup_stream`]. Each has a number and a *floor*, below which all sends of the stream have ended.
//! Messages of one batch with consecutive numbers share one remembered id: that of the first, with their count.
//!
//! # Caveats
//! - An id that arrives in the first seconds after every replica was down counts in log time: the lag of elapsed time is
//!   not known yet.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Ledger, Table};
use trine_primitives::record::{self, BadRecord, Change};
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::queue::dedup_stream::StreamId;
use trine_protocol::{Error, ErrorCode};
use xxhash_rust::xxh3::xxh3_128;

use super::packed::Packed;
use super::stored::{self, Kind};
use super::tracked::Tracked;
use crate::history::{Erasure, HASH_PREFIX};
use crate::rules::Rules;
use crate::time::{Clock, Deadline, Time, TimerSet};

/// Remembered ids of one group; a message with one more gets `Overloaded`. Each takes about 380 bytes.
pub const DEDUP_IDS_MAX: usize = 1_000_000;

/// A new id of a stream lets the group forget up to so many old ones. More than one, so that it catches up after a
/// slow send has held the floor back. Replicas must agree on it: another number needs a new feature level.
const FORGETS_PER_ID: usize = 8;

/// One remembered id.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "StoredId")]
pub(crate) struct Remembered {
    queue: Arc<str>,
    id: Arc<str>,
    /// When it is forgotten.
    until: Deadline,
    /// Who pays for it.
    identity: Identity,
    /// How many of the following numbers of its stream it also stands for, with the following messages.
    following: u32,
}

/// The messages of a remembered id.
#[derive(Clone, Copy, Debug)]
struct Messages {
    first: Index,
    /// [`Remembered::following`].
    following: u32,
}

/// A [`Remembered`] in a record.
#[derive(Deserialize)]
struct StoredId {
    queue: String,
    id: String,
    /// Elapsed time, or log time if `by_log` is set.
    until_ms: u64,
    #[serde(default)]
    by_log: bool,
    #[serde(default)]
    identity: Identity,
    #[serde(default)]
    following: u32,
}

impl From<StoredId> for Remembered {
    fn from(StoredId { queue, id, until_ms, by_log, identity, following }: StoredId) -> Self {
        let until = Deadline { clock: if by_log { Clock::Log } else { Clock::Elapsed }, ms: until_ms };
        Self { queue: queue.into(), id: id.into(), until, identity, following }
    }
}

/// Writes a [`StoredId`], without the last fields while they have their defaults.
impl Serialize for Remembered {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (queue, id, until_ms) = (&*self.queue, &*self.id, self.until.ms);
        let by_log = self.until.clock == Clock::Log;
        if self.following > 0 {
            (queue, id, until_ms, by_log, &self.identity, self.following).serialize(serializer)
        } else if !self.identity.is_nobody() {
            (queue, id, until_ms, by_log, &self.identity).serialize(serializer)
        } else if by_log {
            (queue, id, until_ms, by_log).serialize(serializer)
        } else {
            (queue, id, until_ms).serialize(serializer)
        }
    }
}

impl Remembered {
    pub(crate) fn new(queue: &Arc<str>, id: &str, until: Deadline, identity: Identity) -> Self {
        Self { queue: Arc::clone(queue), id: id.into(), until, identity, following: 0 }
    }

    /// Its queue and its id.
    pub(crate) fn names(&self) -> (Arc<str>, Arc<str>) {
        (Arc::clone(&self.queue), Arc::clone(&self.id))
    }

    pub(crate) fn with_following(self, following: u32) -> Self {
        Self { following, ..self }
    }
}

/// The remembered ids of one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dedup {
    /// By the first message with the id.
    packed: Packed<Remembered>,
    /// The same for those that were sent below feature level 7.
    unpacked: Tracked<Index, Remembered>,
    /// The first message of each id, by queue. No queue is here without ids.
    by_name: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Messages>>,
    /// When each id is forgotten.
    expiries: TimerSet,
    /// The number of ids that an erasure has replaced with their hashes.
    hashed: usize,
}

/// What stands for the id of an erased job.
fn hashed(id: &str) -> String {
    format!("{HASH_PREFIX}{:032x}", xxh3_128(id.as_bytes()))
}

impl Dedup {
    /// The first message with this id in this queue.
    pub(crate) fn find(&self, queue: &str, id: &str) -> Option<Index> {
        if id.is_empty() {
            return None;
        }
        let of_queue = self.by_name.get(queue)?;
        let by_hash = || if self.hashed > 0 { of_queue.get(hashed(id).as_str()) } else { None };
        if let Some(known) = of_queue.get(id).or_else(by_hash) {
            return Some(known.first);
        }
        let id = StreamId::parse(id)?;
        let mut batches = self.that_may_cover(queue, id, 1).filter(|(_, messages)| messages.following > 0);
        batches.find_map(|(first_id, messages)| {
            let position = id.position_in(StreamId::parse(first_id)?)?;
            (position <= messages.following.into()).then_some(messages.first + position)
        })
    }

    /// The same for each id that the id of a batch with so many messages stands for.
    pub(crate) fn find_each(&self, queue: &str, batch: StreamId<'_>, count: usize) -> Vec<Option<Index>> {
        let mut found = vec![None; count];
        for (first_id, messages) in self.that_may_cover(queue, batch, count as u64) {
            let Some(first_id) = StreamId::parse(first_id).filter(|id| id.differs_only_in_number(batch)) else {
                continue;
            };
            let start = first_id.position();
            for number in start.max(batch.position())..=start + u64::from(messages.following) {
                let Some(slot) = found.get_mut((number - batch.position()) as usize) else { break };
                *slot = Some(messages.first + (number - start));
            }
        }
        found
    }

    /// The ids of a stream that may stand for one of `count` numbers, from that of `id` on.
    fn that_may_cover(&self, queue: &str, id: StreamId<'_>, count: u64) -> impl Iterator<Item = (&str, Messages)> {
        let lowest = id.position().saturating_sub(u64::from(BATCH_MAX) - 1);
        let highest = id.position() + count - 1;
        // 'g' sorts after the colon that follows a number.
        self.of_stream(queue, id.stream, &format!("{lowest:012x}"), &format!("{highest:012x}g"))
    }

    pub(crate) fn fill(&self) -> Fill {
        Table::DedupIds.at(self.len(), DEDUP_IDS_MAX)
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
        let newest = self.of_stream(queue, stream, "", "g").next_back();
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
        let Some(newest) = StreamId::parse(id) else { return };
        let has_ended = |(id, messages): &(&str, Messages)| {
            let last_number = || StreamId::parse(id).map(|first| first.position() + u64::from(messages.following));
            messages.following == 0 || last_number() < Some(newest.floor_position())
        };
        let ended = self.of_stream(queue, newest.stream, "", newest.floor).take(FORGETS_PER_ID).filter(has_ended);
        for message in Vec::from_iter(ended.map(|(_, messages)| messages.first)) {
            self.remove(ledger, message);
        }
    }

    /// The ids of a stream from one number on and below another, with their messages.
    fn of_stream<'a>(
        &'a self,
        queue: &str,
        stream: &str,
        from: &str,
        below: &str,
    ) -> impl DoubleEndedIterator<Item = (&'a str, Messages)> + use<'a> {
        let (start, end) = ([stream, from].concat(), [stream, below].concat());
        let ids = self.by_name.get(queue).map(|ids| ids.range::<str, _>((Included(&*start), Excluded(&*end))));
        ids.into_iter().flatten().map(|(id, messages)| (&**id, *messages))
    }

    pub(crate) fn remember(&mut self, ledger: &mut Ledger, rules: &Rules, message: Index, mut remembered: Remembered) {
        self.index(ledger, message, &mut remembered);
        if rules.packs_dedup_ids {
            self.packed.insert(message, remembered);
        } else {
            self.unpacked.insert(message, remembered);
        }
    }

    /// Adds an id to the indexes, and lets it share the name of its queue. Returns false if it was there before.
    fn index(&mut self, ledger: &mut Ledger, message: Index, remembered: &mut Remembered) -> bool {
        ledger.add(Table::DedupIds, &remembered.identity, 1);
        self.expiries.insert(remembered.until, message);
        self.hashed += usize::from(remembered.id.starts_with(HASH_PREFIX));
        let of_queue = self.by_name.entry(Arc::clone(&remembered.queue));
        remembered.queue = Arc::clone(of_queue.key());
        let messages = Messages { first: message, following: remembered.following };
        of_queue.or_default().insert(Arc::clone(&remembered.id), messages).is_none()
    }

    /// The ids from below feature level 7, with their first messages and their deadlines.
    pub(crate) fn unpacked_newest_first(&self) -> impl Iterator<Item = (Index, &str, Deadline)> {
        self.unpacked.iter().rev().map(|(message, known)| (*message, &*known.id, known.until))
    }

    /// Changes when one of those is forgotten.
    pub(crate) fn set_deadline(&mut self, message: Index, until: Deadline) {
        let remembered = self.unpacked.get_mut(&message).expect("the id is remembered");
        self.expiries.remove(remembered.until, message);
        remembered.until = until;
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
        let ids = self.by_name.get(queue).into_iter().flatten();
        let messages: Vec<Index> = ids.map(|(_, messages)| messages.first).take(count_max).collect();
        for message in &messages {
            self.remove(ledger, *message);
        }
        messages.len() == count_max
    }

    /// Replaces the ids that senders have chosen for erased jobs with their hashes. It looks at up to `rows_max` messages
    /// from `first` on, and returns the last of them if more may follow.
    pub(crate) fn hash_ids(
        &mut self,
        ledger: &mut Ledger,
        rules: &Rules,
        erasure: &Erasure,
        first: Index,
        rows_max: usize,
    ) -> Option<Index> {
        // Those from below feature level 7 are the older ones.
        let rows = self.unpacked.range(first..=erasure.last).chain(self.packed.rows().range(first..=erasure.last));
        let rows = Vec::from_iter(rows.take(rows_max).map(|(message, known)| (*message, known.clone())));
        let through = rows.last().filter(|_| rows.len() == rows_max).map(|(message, _)| *message);
        for (message, known) in rows {
            let is_generated = known.id.starts_with("trine:") || StreamId::parse(&known.id).is_some();
            if !is_generated && erasure.covers(&known.queue) {
                self.remove(ledger, message);
                let id = hashed(&known.id);
                // A sender may have chosen that very text, whose row then stands for both.
                if self.by_name.get(&known.queue).is_none_or(|ids| !ids.contains_key(id.as_str())) {
                    self.remember(ledger, rules, message, Remembered { id: id.into(), ..known });
                }
            }
        }
        through
    }

    fn remove(&mut self, ledger: &mut Ledger, message: Index) {
        let remembered = self.unpacked.remove(&message).or_else(|| self.packed.remove(message));
        let Remembered { queue, id, until, identity, .. } = remembered.expect("the id is remembered");
        self.expiries.remove(until, message);
        self.hashed -= usize::from(id.starts_with(HASH_PREFIX));
        ledger.remove(Table::DedupIds, &identity, 1);
        let of_queue = self.by_name.get_mut(&queue).expect("the id is indexed");
        of_queue.remove(&id);
        if of_queue.is_empty() {
            self.by_name.remove(&queue);
        }
    }

    /// When the next id is forgotten by this clock.
    pub(crate) fn next_due_ms(&self, clock: Clock) -> Option<u64> {
        self.expiries.next_ms(clock)
    }

    pub(crate) fn len(&self) -> usize {
        self.packed.rows().len() + self.unpacked.len()
    }

    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = self.unpacked.take_changes(unpacked_key, record::encode);
        changes.extend(self.packed.take_changes(Kind::DedupBucket));
        changes
    }

    pub(crate) fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = self.unpacked.records(unpacked_key, record::encode);
        records.extend(self.packed.records(Kind::DedupBucket));
        records
    }

    pub(crate) fn restore_unpacked(&mut self, ledger: &mut Ledger, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let message = stored::message_id(key)?;
        let remembered = self.index_restored(ledger, key, message, record::decode(key, value)?)?;
        self.unpacked.restore(message, remembered);
        Ok(())
    }

    pub(crate) fn restore_bucket(&mut self, ledger: &mut Ledger, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        for (message, remembered) in Packed::decode(key, value)? {
            let remembered = self.index_restored(ledger, key, message, remembered)?;
            self.packed.restore(message, remembered);
        }
        Ok(())
    }

    fn index_restored(
        &mut self,
        ledger: &mut Ledger,
        key: &[u8],
        message: Index,
        mut remembered: Remembered,
    ) -> Result<Remembered, BadRecord> {
        let has_an_id = self.unpacked.contains_key(&message) || self.packed.rows().contains_key(&message);
        if has_an_id || !self.index(ledger, message, &mut remembered) {
            return Err(BadRecord { key: key.to_vec(), why: format!("id '{}' is there twice", remembered.id) });
        }
        Ok(remembered)
    }

    pub(crate) fn check_invariants(&self) {
        assert!(self.by_name.values().all(|ids| !ids.is_empty()), "a queue is indexed without ids");
        assert_eq!(self.by_name.values().map(BTreeMap::len).sum::<usize>(), self.len(), "ids by name and by message");
        assert_eq!(self.expiries.len(), self.len(), "ids that are forgotten some time");
        for (message, Remembered { queue, id, until, .. }) in self.unpacked.iter().chain(self.packed.rows()) {
            assert_eq!(self.find(queue, id), Some(*message), "id {id} of queue {queue}");
            assert!(self.expiries.contains(*until, *message), "id {id} of queue {queue} is remembered for ever");
        }
    }
}

fn unpacked_key(message: &Index) -> Vec<u8> {
    stored::message_key(Kind::Dedup, *message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Instants;

    #[test]
    fn an_id_that_is_forgotten_makes_room_for_another() {
        let (mut dedup, mut ledger) = (Dedup::default(), Ledger::default());
        let remembered =
            Remembered::new(&"q".into(), "a", Deadline { clock: Clock::Elapsed, ms: 5 }, Identity::default());
        dedup.remember(&mut ledger, &Rules::default(), 0, remembered.clone());
        // The others only take room, so they need no index.
        for message in 1..DEDUP_IDS_MAX as u64 {
            dedup.packed.restore(message, remembered.clone());
        }
        assert_eq!(dedup.check_room(&ledger, 1).unwrap_err().code, ErrorCode::Overloaded);
        assert_eq!(dedup.check_room(&ledger, 0), Ok(()), "a message without an id needs no room");
        let time = Time { now: Instants { log_ms: 0, elapsed_ms: 5 }, ..Time::default() };
        dedup.expire(&mut ledger, &time, 1);
        assert_eq!(dedup.check_room(&ledger, 1), Ok(()));
    }

    #[test]
    fn ids_of_both_formats_are_restored_and_forgotten_together() {
        let (mut dedup, mut ledger) = (Dedup::default(), Ledger::default());
        for (message, level, clock) in
            [(1, 6, Clock::Elapsed), (2, 6, Clock::Log), (3, 7, Clock::Elapsed), (4, 7, Clock::Log)]
        {
            let remembered =
                Remembered::new(&"q".into(), &format!("id-{message}"), Deadline { clock, ms: 5 }, Identity::default());
            dedup.remember(&mut ledger, &Rules::at(level), message, remembered);
        }
        let records = dedup.records();
        let [first, second, bucket] = records.as_slice() else { panic!("{records:?}") };
        assert_eq!(first.1, record::encode(&("q", "id-1", 5)));
        assert_eq!(second.1, record::encode(&("q", "id-2", 5, true)));

        let (mut restored, mut ledger) = (Dedup::default(), Ledger::default());
        restored.restore_bucket(&mut ledger, &bucket.0, &bucket.1).unwrap();
        [first, second]
            .into_iter()
            .for_each(|(key, value)| restored.restore_unpacked(&mut ledger, key, value).unwrap());
        restored.check_invariants();
        assert_eq!(restored.records(), records);
        assert!(restored.clone().restore_bucket(&mut ledger.clone(), &bucket.0, &bucket.1).is_err());

        assert!(!restored.forget_queue(&mut ledger, "q", 5));
        let removed = restored.take_changes().into_iter().filter(|change| change.value.is_none());
        assert_eq!(removed.count(), 3);
        restored.check_invariants();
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
            let remembered = Remembered::new(&"q".into(), &id, until, Identity::default());
            dedup.remember(&mut ledger, &Rules::default(), number, remembered);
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

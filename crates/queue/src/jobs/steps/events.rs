//! The stream of events that each job can emit.
//!
//! The events of one request are a *batch*, which is one value on disk. Memory has only its last offset and its number.
//!
//! # Invariants
//! - Offsets have no gap. The batches hold exactly those after `dropped`, up to `last`.
//! - Only a delivery in flight appends. A stream has an end exactly if its job has left the queue.
//! - A stream outlasts its job's tombstone. So a reader never takes a stream that was removed for an empty one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::Identity;
use trine_primitives::record;
use trine_primitives::refusal::invalid;
use trine_protocol::limits::{ENDING_MS_DEFAULT, STEPS_MAX, STREAM_BYTES_MAX, STREAM_MS_MIN, VALUE_BYTES_MAX};
use trine_protocol::queue::{EmitEvents, JobEvent, JobState, LargeValue, Receipt};
use trine_protocol::{Error, ErrorCode};

use super::Steps;
use super::values::weight;
use crate::history::Erasure;
use crate::request::transfer::Emitter;
use crate::store::Store;
use crate::store::side_table::{Row, SideTable};

/// Streams of one group. One more removes that of an ended job which would expire first.
pub const JOB_STREAMS_MAX: usize = 1_000_000;
/// Batches in one record.
const PAGE_BATCHES: usize = 64;
/// Batches in one answer, each of which may be a read from disk.
const READ_BATCHES_MAX: usize = 1_000;
/// The steps of one job whose events may yet be restarted: each step, and the code after it.
const EMITTERS_MAX: usize = 2 * STEPS_MAX + 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stream {
    /// The offset of the newest event.
    pub(crate) last: u64,
    /// The offset of the newest event that is no longer stored.
    pub(super) dropped: u64,
    /// The weight of its batches.
    pub(super) bytes: usize,
    /// The last delivery that has emitted, and how many events.
    writer: (u64, u64),
    /// The number of its rows in [`Streams::emitters`].
    pub(super) emitters: usize,
    /// See [`EmitEvents::keep_ms`].
    pub(super) keep_ms: u64,
    /// Who has emitted first, and pays for all of it.
    identity: Identity,
    pub(crate) end: Option<End>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct End {
    pub(crate) queue: String,
    pub(crate) state: JobState,
    /// The log time at which the stream is removed.
    until_ms: u64,
    /// Readers get no events any more, and the next entries remove them.
    is_erased: bool,
}

impl Stream {
    /// Its key in [`Streams::ended`], if it belongs there.
    fn ended_key(&self, id: Index) -> Option<(Identity, u64, Index)> {
        self.end.as_ref().filter(|_| self.bytes > 0).map(|end| (self.identity.clone(), end.until_ms, id))
    }

    /// The offset after which readers get events.
    pub(crate) fn readable_after(&self) -> u64 {
        if self.end.as_ref().is_some_and(|end| end.is_erased) { self.last } else { self.dropped }
    }
}

impl Row for Stream {
    const LETTER: u8 = b'Q';

    fn due_ms(&self) -> Option<u64> {
        self.end.as_ref().map(|end| if end.is_erased && self.bytes > 0 { 0 } else { end.until_ms })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    /// The offset of its last event.
    pub(super) last: u64,
    /// Its events, as MessagePack.
    pub(super) value: LargeValue,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Page(Vec<Batch>);

impl Row for Page {
    const LETTER: u8 = b'b';
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Streams {
    pub(super) by_job: SideTable<Index, Stream>,
    /// By the job, and the last offset of the first batch that the page has had.
    pub(super) pages: SideTable<(Index, u64), Page>,
    pub(super) emitters: SideTable<(Index, String), Emitter>,
    /// The streams of ended jobs that still have events, by their payers and the times of their removal.
    ended: BTreeSet<(Identity, u64, Index)>,
}

impl Streams {
    pub(crate) fn get(&self, id: Index) -> Option<&Stream> {
        self.by_job.get(&id)
    }

    fn pages_of(&self, id: Index) -> impl DoubleEndedIterator<Item = (&(Index, u64), &Page)> {
        self.pages.range((id, 0)..=(id, u64::MAX))
    }

    pub(super) fn batches_of(&self, id: Index) -> impl Iterator<Item = &Batch> {
        self.pages_of(id).flat_map(|(_, Page(batches))| batches)
    }

    pub(super) fn emitters_of(&self, id: Index) -> impl Iterator<Item = (&String, Emitter)> {
        let following = self.emitters.range((id, String::new())..);
        following.take_while(move |((job, _), _)| *job == id).map(|((_, step), emitter)| (step, *emitter))
    }

    /// The batches for one answer with the events after an offset, and the offset of their last event.
    pub(crate) fn read(&self, id: Index, after: u64) -> (Vec<LargeValue>, u64) {
        let first_key = self.pages.range((id, 0)..=(id, after)).next_back().map_or((id, 0), |(key, _)| *key);
        let batches = self.pages.range(first_key..=(id, u64::MAX)).flat_map(|(_, Page(batches))| batches);
        let mut bytes = 0;
        let mut values = Vec::new();
        let mut through = after;
        for batch in batches.skip_while(|batch| batch.last <= after).take(READ_BATCHES_MAX) {
            bytes += batch.value.bytes as usize;
            if bytes > VALUE_BYTES_MAX && !values.is_empty() {
                break;
            }
            values.push(batch.value);
            through = batch.last;
        }
        (values, through)
    }
}

/// While the job is in its queue.
impl Steps {
    /// Appends the events of a delivery in flight. Returns the offset of the stream's newest event.
    pub(crate) fn emit(&mut self, store: &Store, emit: &EmitEvents) -> Result<u64, Error> {
        let Receipt { id, token } = emit.receipt;
        let (writer, emitters) = self.streams.get(id).map_or(((0, 0), 0), |stream| (stream.writer, stream.emitters));
        let stored = if writer.0 == token { writer.1 } else { 0 };
        let emitted = emit.emitted.unwrap_or(stored);
        let Some(repeated) = stored.checked_sub(emitted) else {
            let why = format!("emitted is {emitted}, and this delivery has emitted {stored}: send its events in order");
            return Err(invalid(why));
        };
        let new_events = emit.events.get(repeated as usize..).unwrap_or_default();
        let is_new_emitter = |step: &String| !self.streams.emitters.contains(&(id, step.clone()));
        if emitters >= EMITTERS_MAX && new_events.iter().any(|event| is_new_emitter(&event.step)) {
            let why = format!("the events of job {id} have {EMITTERS_MAX} different steps: name the step that emits");
            return Err(Error::new(ErrorCode::TooLarge, why));
        }
        if self.streams.get(id).is_none() {
            self.make_room_for_data(store, id)?;
            self.add_stream(store, id, 0, 0);
        }

        let mut events = Vec::with_capacity(new_events.len());
        for event in new_events {
            self.add_event(emit.receipt, event, &mut events);
        }
        self.streams.by_job.update(&id, |stream| {
            stream.writer = (token, stored + new_events.len() as u64);
            stream.keep_ms = stream.keep_ms.max(emit.keep_ms);
        });
        Ok(self.append(id, events))
    }

    /// Adds an empty stream whose next event follows the offset `dropped`.
    pub(super) fn add_stream(&mut self, store: &Store, id: Index, dropped: u64, keep_ms: u64) {
        if self.streams.by_job.len() >= JOB_STREAMS_MAX
            && let Some(oldest) = self.streams.by_job.first_due(u64::MAX)
        {
            while self.drop_oldest_batch(oldest) {}
            self.streams.by_job.remove(&oldest);
        }
        let stream = Stream { last: dropped, dropped, keep_ms, identity: store.ledger.identity(), ..Stream::default() };
        self.streams.by_job.insert(id, stream);
    }

    /// Numbers events, and stores them as a batch. Returns the offset of the stream's newest event.
    pub(super) fn append(&mut self, id: Index, mut events: Vec<JobEvent>) -> u64 {
        let mut last = self.streams.get(id).expect("the job has a stream").last;
        for event in &mut events {
            last += 1;
            event.offset = last;
        }
        if !events.is_empty() {
            let value = self.values.put(record::encode(&events).into());
            self.push_batch(id, Batch { last, value });
        }
        last
    }

    pub(super) fn push_batch(&mut self, id: Index, batch: Batch) {
        let last_page = self.streams.pages_of(id).next_back();
        match last_page.filter(|(_, Page(batches))| batches.len() < PAGE_BATCHES).map(|(key, _)| *key) {
            Some(key) => drop(self.streams.pages.update(&key, |Page(batches)| batches.push(batch))),
            None => self.streams.pages.insert((id, batch.last), Page(vec![batch])),
        }
        self.streams.by_job.update(&id, |stream| {
            stream.last = batch.last;
            stream.bytes += weight(batch.value);
            self.values.charge(&stream.identity, weight(batch.value));
        });
        while self.streams.get(id).is_some_and(|stream| stream.bytes > STREAM_BYTES_MAX) {
            self.drop_oldest_batch(id);
        }
    }

    /// Returns false if the stream has no batch.
    fn drop_oldest_batch(&mut self, id: Index) -> bool {
        let Some(key) = self.streams.pages_of(id).next().map(|(key, _)| *key) else { return false };
        let taken = self.streams.pages.update(&key, |Page(batches)| (batches.remove(0), batches.is_empty()));
        let (batch, was_last_of_page) = taken.expect("the page was found");
        if was_last_of_page {
            self.streams.pages.remove(&key);
        }
        self.streams.by_job.update(&id, |stream| {
            if stream.bytes == weight(batch.value)
                && let Some(key) = stream.ended_key(id)
            {
                self.streams.ended.remove(&key);
            }
            stream.dropped = batch.last;
            stream.bytes -= weight(batch.value);
            self.values.refund(&stream.identity, weight(batch.value));
        });
        self.values.release(batch.value);
        true
    }
}

/// From the end of the job on.
impl Steps {
    /// Ends the stream of a job that is about to leave its queue.
    pub(super) fn end_stream(&mut self, store: &Store, id: Index, state: JobState) {
        let Some(stream) = self.streams.get(id) else { return };
        let of_job = store.job_options.get(&id).map_or(0, |options| options.keep_ms);
        let at_least =
            if matches!(state, JobState::Cancelled | JobState::Replaced) { ENDING_MS_DEFAULT } else { STREAM_MS_MIN };
        let until_ms = store.time.now.log_ms.saturating_add(stream.keep_ms.max(of_job).max(at_least));
        for step in Vec::from_iter(self.streams.emitters_of(id).map(|(step, _)| step.clone())) {
            self.streams.emitters.remove(&(id, step));
        }
        let end = End { queue: store.queue_of(id).name.to_string(), state, until_ms, is_erased: false };
        self.streams.by_job.update(&id, |stream| {
            (stream.end, stream.emitters) = (Some(end), 0);
            self.streams.ended.extend(stream.ended_key(id));
        });
    }

    /// Drops the events of the ended job of this payer that would expire first, or else, if `of_anyone`, those of
    /// another payer. Returns false if there are none.
    pub(super) fn drop_ended_stream(&mut self, payer: &Identity, of_anyone: bool) -> bool {
        let ended = &self.streams.ended;
        let of_payer = ended.range((payer.clone(), 0, 0)..).next().filter(|(owner, ..)| owner == payer);
        let Some(&(_, _, id)) = of_payer.or(ended.first().filter(|_| of_anyone)) else { return false };
        while self.drop_oldest_batch(id) {}
        true
    }

    /// Whether a stream is erased, and still has events.
    pub(crate) fn has_erased_events(&self) -> bool {
        self.streams.by_job.next_due_ms() == Some(0)
    }

    /// Erases the events of the ended jobs that an erasure is about.
    pub(crate) fn erase_streams(&mut self, erasure: &Erasure) {
        let in_range = self.streams.by_job.range(erasure.first..).take_while(|(id, _)| **id <= erasure.last);
        let is_covered = |stream: &Stream| stream.end.as_ref().is_some_and(|end| erasure.covers(&end.queue));
        let erased = in_range.filter(|(_, stream)| is_covered(stream)).map(|(id, _)| *id);
        for id in Vec::from_iter(erased) {
            self.streams.by_job.update(&id, |stream| stream.end.iter_mut().for_each(|end| end.is_erased = true));
        }
    }

    /// Removes a few batches of the stream that is due first, or else the stream itself.
    pub(super) fn expire_stream(&mut self, now_ms: u64) {
        // An entry calls this thousands of times.
        const BATCHES_AT_ONCE: usize = 8;
        let Some(id) = self.streams.by_job.first_due(now_ms) else { return };
        let dropped = (0..BATCHES_AT_ONCE).take_while(|_| self.drop_oldest_batch(id)).count();
        if dropped == 0 {
            self.streams.by_job.remove(&id);
        }
    }

    pub(super) fn rebuild_streams(&mut self) {
        for (&id, stream) in self.streams.by_job.iter() {
            self.streams.batches_of(id).for_each(|batch| self.values.restore(batch.value));
            self.values.charge(&stream.identity, stream.bytes);
            self.streams.ended.extend(stream.ended_key(id));
        }
    }

    pub(super) fn check_streams(&self, store: &Store) {
        for (&id, stream) in self.streams.by_job.iter() {
            assert_eq!(stream.end.is_none(), store.is_live(id), "the end of stream {id}");
            let offsets =
                Vec::from_iter([stream.dropped].into_iter().chain(self.streams.batches_of(id).map(|it| it.last)));
            assert!(offsets.is_sorted_by(|one, next| one < next) && offsets.ends_with(&[stream.last]), "stream {id}");
            assert_eq!(stream.bytes, self.streams.batches_of(id).map(|batch| weight(batch.value)).sum::<usize>());
            assert_eq!(stream.emitters, self.streams.emitters_of(id).count(), "emitters of stream {id}");
        }
        let ended = self.streams.by_job.iter().filter_map(|(id, stream)| stream.ended_key(*id));
        assert_eq!(self.streams.ended, ended.collect(), "the streams of ended jobs");
        assert!(self.streams.pages.iter().all(|((id, _), _)| self.streams.get(*id).is_some()), "a page of no stream");
        assert!(self.streams.emitters.iter().all(|((id, _), _)| store.is_live(*id)), "an emitter of no job");
    }
}

//! Carrying: copies the live records of an old, mostly dead segment to the end of the log, so that the segment can be
//! removed.
//!
//! A group that hardly writes would otherwise keep old segments forever. A few records are copied after each round;
//! when all live records of a segment have been copied or have died, the next count finds that the segment is no longer
//! needed. If hardly anything is written and all live records fit into one segment, records are carried regardless of
//! their age, so an idle node shrinks to the segment it writes and the spare one.

use std::collections::BTreeSet;

use trine_cache::JournalRecord;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::codec;

use super::format::{self, Carried, Kind, RECORD_HEADER_BYTES, Record};
use super::medium::Medium;
use super::{CARRY_AGE_SEGMENTS, CARRY_BYTES, Interval, SegmentLog};
use crate::StorageError;
use crate::fold::{Fold, RecordLocation};

/// An interval is quiet if no more than 1/`QUIET_SHARE` of a segment was written per second.
const QUIET_SHARE: u64 = 64;
/// The minimum length of an interval in microseconds. Choosing what to carry takes time in proportion to the live
/// records, so it happens at most once per interval.
const INTERVAL_US: u64 = 1_000_000;

impl<M: Medium> SegmentLog<M> {
    /// Decides whether to carry the live records of the oldest needed segment.
    pub(super) fn choose_what_to_carry(&mut self, needed: u64, quiet: bool) {
        let old = self.segment.number >= needed + CARRY_AGE_SEGMENTS;
        let is_wiped = needed < self.wiped_below;
        if !(old || quiet || is_wiped) || self.segment.number == needed || !self.carrying.is_empty() {
            return;
        }
        let mut live = 0;
        let mut live_there = 0;
        let mut there = BTreeSet::new();
        for (location, bytes) in self.groups.values().flat_map(Fold::locations) {
            live += bytes;
            if location.segment == needed {
                live_there += bytes;
                there.insert(location);
            }
        }
        let segments = self.segment.number - needed;
        let mostly_dead = live_there <= self.options.segment_bytes / 4;
        let too_much = segments * self.options.segment_bytes > 4 * (live + self.options.segment_bytes);
        let little = quiet && 4 * live <= 3 * self.options.segment_bytes;
        if is_wiped || little || (old && (mostly_dead || too_much)) {
            self.carrying = there.into_iter().collect();
        }
    }

    /// Returns true at the end of an interval in which hardly anything was written, if the log has more than one
    /// segment.
    pub(super) fn has_been_quiet(&mut self, now_us: u64) -> bool {
        let bytes = self.interval.bytes + self.bytes_since_idle;
        let passed_us = now_us.saturating_sub(self.interval.began_us);
        if passed_us < INTERVAL_US {
            self.interval.bytes = bytes;
            return false;
        }
        self.interval = Interval { began_us: now_us, bytes: 0 };
        let most = u128::from(self.options.segment_bytes / QUIET_SHARE) * u128::from(passed_us) / 1_000_000;
        u128::from(bytes) <= most && self.oldest < self.segment.number
    }

    /// Copies some of the chosen records to the end of the log.
    pub(super) fn carry(&mut self) -> Result<(), StorageError> {
        let mut left = CARRY_BYTES.max(self.bytes_since_idle);
        while left > 0
            && let Some(location) = self.carrying.pop_front()
        {
            // The segment may be gone already, if its records died in the meantime.
            if location.segment >= self.oldest {
                let carried = self.carry_record(location).inspect_err(|_| self.carrying.push_front(location))?;
                left = left.saturating_sub(carried);
            }
            self.recount |= self.carrying.is_empty();
        }
        Ok(())
    }

    /// Copies the live parts of one record and returns the number of bytes written.
    fn carry_record(&mut self, from: RecordLocation) -> Result<u64, StorageError> {
        let mut carried = self.read_record(from)?;
        let fold = self.groups.entry(carried.group).or_default();
        carried.entries.retain(|entry| fold.slot(entry.index).is_some_and(|slot| slot.location == from));
        carried.journal.retain(|record| match record {
            JournalRecord::Written { key, dirty } => {
                fold.journal.get(key).is_some_and(|live| live.location == from && live.dirty.version == dirty.version)
            }
            JournalRecord::Ended { .. } => false,
        });
        if carried.entries.is_empty() && carried.journal.is_empty() {
            return Ok(0);
        }
        mark(Rare::RecordCarried);
        let payload = trine_primitives::record::encode(&carried);
        let location = self.put(Kind::Carried, &payload)?;
        let fold = self.groups.entry(carried.group).or_default();
        fold.carry(&carried.entries, &carried.journal, location, false).map_err(|inconsistency| {
            StorageError::Corrupt {
                what: format!("{}: the carried records are inconsistent: {inconsistency}", carried.group),
            }
        })?;
        Ok(payload.len() as u64)
    }

    /// Reads a record that holds entries or journal records.
    fn read_record(&self, location: RecordLocation) -> Result<Carried, StorageError> {
        let damaged = |why: &str| StorageError::Corrupt {
            what: format!("{}: offset {}: {why}", self.directory.path_of(location.segment).display(), location.offset),
        };
        let header = self.directory.read_at(location.segment, location.offset, RECORD_HEADER_BYTES)?;
        let length = Record::peek_length(&header).ok_or_else(|| damaged("the record is gone"))?;
        let data = self.directory.read_at(location.segment, location.offset, RECORD_HEADER_BYTES + length)?;
        let record = Record::parse(&self.directory.owner, location.segment, location.offset, &data)
            .ok_or_else(|| damaged("the record is damaged"))?;
        match record.kind {
            Kind::Write => {
                let (write, _) = format::decode_write(record.payload).map_err(|error| damaged(&error))?;
                let entries = write.raft.map_or_else(Vec::new, |raft| raft.entries);
                Ok(Carried { group: write.group, entries, journal: write.journal })
            }
            Kind::Carried => codec::decode_stored(record.payload).map_err(|error| damaged(&error)),
            kind => Err(damaged(&format!("a record of kind {kind:?} holds no entries"))),
        }
    }
}

//! Recovers a log: finds the intact records, computes the state they lead to, and checks how the log ends.
//!
//! ```text
//!   segment n            segment n+1                      segment n+2, the last
//!   [header][Base][W][W][End]00   [header][Base][W]...[End]   [header][Base][W][W][Mark][W][to]00000
//!                                                                                        ^ cut here
//! ```
//!
//! The log ends at the first record that is damaged or does not chain to the one before. The bytes after that record
//! show whether the cause is a power cut or damage:
//! - It lies in a segment other than the last: damage, because a segment is synced before the next one begins.
//! - It lies in the last segment, and an intact record behind it says that the bad one was durable: damage.
//! - The file of the last segment is too short: damage, because its length is durable before it gets its name.
//! - Otherwise it belongs to a round that no sync covered. Nothing in that round was acknowledged, so it is truncated.
//!   Intact records of the same round may lie behind the bad one, since a disk writes its blocks in any order.
//!
//! The log writes a [`Kind::Mark`] after each round, so that a bit flip in the last round is also told apart from a
//! torn write.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::codec::decode_stored;

use super::format::{
    BadHeader, Base, Carried, GroupBase, Kind, Mark, RECORD_HEADER_BYTES, Record, SEGMENT_HEADER_BYTES, SegmentHeader,
    decode_write,
};
use super::medium::Medium;
use super::segment::{Directory, end_of_data};
use crate::StorageError;
use crate::fold::{Fold, Inconsistency, RecordLocation};

/// The state of a recovered log, and where writing continues.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// The state of each group's log.
    pub(super) groups: BTreeMap<GroupId, Fold>,
    /// The oldest existing segment.
    pub(super) oldest: u64,
    /// The oldest segment that is needed according to the log.
    pub(super) needed: u64,
    /// The last segment.
    pub(super) last: u64,
    /// The offset of the next record in the last segment.
    pub(super) offset: u64,
    /// The sequence of the next record.
    pub(super) next_sequence: u64,
    /// The CRC of the last record.
    pub(super) previous_crc: u32,
}

/// Reads all segments, which were created with `segment_bytes` at least. None if there are none.
pub(super) fn recover<M: Medium>(
    directory: &Directory<M>,
    segment_bytes: u64,
) -> Result<Option<Recovery>, StorageError> {
    let numbers = directory.numbers()?;
    let (Some(&oldest), Some(&last)) = (numbers.first(), numbers.last()) else {
        return Ok(None);
    };
    let mut recovery = Recovery { oldest, last, ..Recovery::default() };
    for (expected, number) in (oldest..).zip(&numbers) {
        if expected != *number {
            return Err(missing(directory, expected));
        }
        recovery.read_segment(directory, *number, segment_bytes)?;
    }
    if oldest > recovery.needed {
        return Err(missing(directory, recovery.needed));
    }
    Ok(Some(recovery))
}

fn missing<M: Medium>(directory: &Directory<M>, number: u64) -> StorageError {
    StorageError::Corrupt { what: format!("{}: the segment is missing", directory.path_of(number).display()) }
}

fn damaged<M: Medium>(directory: &Directory<M>, number: u64, offset: u64, why: &str) -> StorageError {
    mark(Rare::DamageFound);
    let path = directory.path_of(number);
    StorageError::Corrupt { what: format!("{}: offset {offset}: {why}", path.display()) }
}

impl Recovery {
    /// Reads the next segment.
    fn read_segment<M: Medium>(
        &mut self,
        directory: &Directory<M>,
        number: u64,
        bytes_min: u64,
    ) -> Result<(), StorageError> {
        let data = directory.read(number)?;
        let header = SegmentHeader::decode(&data, &directory.owner).map_err(|bad| match bad {
            BadHeader::Damaged => damaged(directory, number, 0, "the segment's header is damaged"),
            BadHeader::Foreign(why) => {
                StorageError::Refused { what: format!("{}: {why}", directory.path_of(number).display()) }
            }
        })?;
        if header.number != number {
            let why = format!("the header is that of segment {}", header.number);
            return Err(damaged(directory, number, 0, &why));
        }
        if number == self.oldest {
            self.next_sequence = header.first_sequence;
            self.previous_crc = header.chain;
        } else if (header.first_sequence, header.chain) != (self.next_sequence, self.previous_crc) {
            let why = format!("record {} is damaged, and the next segment follows record {}", self.next_sequence, {
                header.first_sequence.saturating_sub(1)
            });
            return Err(damaged(directory, number - 1, self.offset, &why));
        }
        self.offset = SEGMENT_HEADER_BYTES as u64;
        self.read_records(directory, number, &data)?;
        if self.offset == SEGMENT_HEADER_BYTES as u64 {
            return Err(damaged(directory, number, self.offset, "the segment's first record is damaged"));
        }
        let ends_here = data[self.position()..].first_chunk() == Some(&[0; RECORD_HEADER_BYTES]);
        if number == self.last && (data.len() as u64) < bytes_min && !ends_here {
            let why = format!("the segment is cut off: it has {} of {bytes_min} bytes", data.len());
            return Err(damaged(directory, number, self.offset, &why));
        }
        if number == self.last { self.check_end(directory, &data) } else { Ok(()) }
    }

    /// Applies records as long as they are intact and chain.
    fn read_records<M: Medium>(
        &mut self,
        directory: &Directory<M>,
        number: u64,
        data: &[u8],
    ) -> Result<(), StorageError> {
        while let Some(record) = Record::read(&directory.owner, number, data, self.position()) {
            let chains = record.sequence == self.next_sequence && record.previous_crc == self.previous_crc;
            if !chains || record.kind == Kind::End {
                break;
            }
            let first = self.offset == SEGMENT_HEADER_BYTES as u64;
            self.fold(number, &record, first).map_err(|why| damaged(directory, number, self.offset, &why))?;
            self.offset += record.bytes() as u64;
            self.next_sequence += 1;
            self.previous_crc = record.crc;
        }
        Ok(())
    }

    fn position(&self) -> usize {
        usize::try_from(self.offset).unwrap_or(usize::MAX)
    }

    /// Inspects what follows the last intact record of the last segment, and fails if that proves damage.
    fn check_end<M: Medium>(&self, directory: &Directory<M>, data: &[u8]) -> Result<(), StorageError> {
        let behind = |why: &str| Err(damaged(directory, self.last, self.offset, why));
        let from = self.position();
        if let Some(record) = Record::read(&directory.owner, self.last, data, from) {
            return match record.kind {
                Kind::End => Err(missing(directory, self.last + 1)),
                _ => behind("a record does not follow from the one before it"),
            };
        }
        // No higher sequence fits into the segment. A position with one outside this range holds no record, so its
        // checksum need not be computed.
        let sequences = self.next_sequence..self.next_sequence + data.len() as u64;
        // The kind of a record is never zero, so none begins among the zeros at the end.
        let end = end_of_data(data);
        for offset in from + 1..end {
            if Record::peek_sequence(data, offset).is_some_and(|sequence| sequences.contains(&sequence))
                && let Some(record) = Record::read(&directory.owner, self.last, data, offset)
            {
                if record.durable_through >= self.next_sequence {
                    let sequence = self.next_sequence;
                    return behind(&format!("record {sequence} is damaged: offset {offset} says that it was on disk"));
                }
                mark(Rare::WholeRecordCut);
            }
        }
        if end > from {
            mark(Rare::TailCut);
        }
        Ok(())
    }

    /// Applies one record. `first`: it is the first of its segment. The `true` passed to a group's `Fold` makes it keep
    /// the entries themselves, and not only their locations.
    fn fold(&mut self, segment: u64, record: &Record<'_>, first: bool) -> Result<(), String> {
        let location = RecordLocation { segment, offset: self.offset };
        if first != (record.kind == Kind::Base) {
            return Err("a segment must begin with its only base".to_owned());
        }
        match record.kind {
            Kind::Write => {
                let (write, suffix_kept) = decode_write(record.payload)?;
                let fold = self.groups.entry(write.group).or_default();
                fold.apply(&write, location, true, suffix_kept)
                    .map_err(|inconsistency| format!("{}: {inconsistency}", write.group))
            }
            Kind::Base => self.fold_base(decode_stored(record.payload)?, segment),
            Kind::Carried => {
                let carried: Carried = decode_stored(record.payload)?;
                let fold = self.groups.entry(carried.group).or_default();
                fold.carry(&carried.entries, &carried.journal, location, true).map_err(|Inconsistency(why)| why)
            }
            Kind::Mark => {
                self.needed = self.needed.max(decode_stored::<Mark>(record.payload)?.oldest);
                Ok(())
            }
            Kind::End => Err("an end record cannot be applied".to_owned()),
        }
    }

    /// Takes over the base of the first segment, and checks the base of each later one against the recovered state.
    fn fold_base(&mut self, base: Base, segment: u64) -> Result<(), String> {
        self.needed = self.needed.max(base.oldest);
        if segment == self.oldest {
            let groups = base.groups.into_iter();
            self.groups = groups
                .map(|start| (start.group, Fold::at_segment_start(start.hard_state, start.base, start.last_index)))
                .collect();
            return Ok(());
        }
        let folded = group_bases(&self.groups);
        if folded != base.groups {
            return Err(format!("the segments before lead to {folded:?}, but this one begins with {:?}", base.groups));
        }
        Ok(())
    }
}

/// The state of the groups for a [`Base`].
pub(super) fn group_bases(groups: &BTreeMap<GroupId, Fold>) -> Vec<GroupBase> {
    let one = |(group, fold): (&GroupId, &Fold)| GroupBase {
        group: *group,
        hard_state: fold.hard_state,
        base: fold.base.clone(),
        last_index: fold.last_index(),
    };
    groups.iter().map(one).collect()
}

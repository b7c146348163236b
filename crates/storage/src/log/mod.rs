//! The write-ahead log of one node: the hard state, entries and cache journal of all its groups, in one list of
//! segments.
//!
//! Acknowledgements rest on this log and on nothing else. [`SegmentLog::append`] adds a write to a buffer;
//! [`SegmentLog::sync`] hands the buffer to the operating system in one write and makes it durable with one fdatasync.
//! One [`Write`] is one record, so it survives a crash completely or not at all. `format.rs` defines the bytes,
//! `recover.rs` reads them back and tells a torn write from damage, and `fold.rs`, one level up, computes the state
//! that a sequence of writes leads to.
//!
//! A *round* is the writes that share one sync. The *hard state* is Raft's term and vote, and the *cache journal* has
//! the cache writes that are not written back to a majority yet. A record is *live* while a restart would need it.
//!
//! # Segments
//! Segments are files of a fixed size with preallocated blocks, so that a sync need not update the file's length. A
//! record that does not fit starts the next segment: the old segment is synced, the new one is written with its header
//! and its *base* (the state of each group so far) and synced, and only then gets its name. Its file is prepared ahead
//! of time, in [`SegmentLog::idle`].
//!
//! # Freeing space
//! Because each segment begins with a base, the oldest segments can go as soon as they hold no live entry or journal
//! record. The log first records the oldest segment still needed in a *mark*, and removes files only once that mark is
//! durable; so a missing segment is noticed. A group that hardly writes would keep old segments forever. Therefore the
//! live records of an old, mostly dead segment are *carried*: copied to the end of the log, a few after each round.
//! This keeps the files below about four times the live data plus [`CARRY_AGE_SEGMENTS`] segments, and shrinks an idle
//! log to one segment. A *wipe* begins a new segment, and carries the live records of all earlier ones.
//!
//! # Invariants
//! - Sequence numbers of records increase by one across all segments, and each record holds the CRC of the one before.
//! - A file with a segment's name begins with a complete header and base. All segments but the last are durable
//!   completely.
//! - The oldest existing segment is no newer than the oldest segment needed according to the last durable mark.
//! - A full disk changes nothing: a segment begins only if its file could be allocated, and a write that needs one is
//!   refused until then.
//! - Nothing is written after any other error: the kernel marks pages that a failed fsync dropped as clean, so a second
//!   fsync would report success (Rebello et al., ATC 2020). For the same reason the next start rewrites the last
//!   segment before it syncs it.
//!
//! # Caveats
//! - If a bit of the very last round flips and power fails before that round's mark is on disk, the damage looks like a
//!   torn write and is truncated. After a round of a [borrower](crate::writer::Loans), the mark is written up to 20 ms
//!   later, so a crash of the process in that time has the same effect.
//! - Startup reads the whole log, at about one second per GiB, and holds one segment in memory at a time.
//! - Carrying and rotation run on the writer's thread, so a round that comes at the same time takes a few milliseconds
//!   longer.
//! - A write into a segment needs no free space only if the file system overwrites in place. btrfs is asked to; ZFS
//!   cannot.
//! - The checksums detect accidents. Anyone who can write the files can forge them.

mod carry;
mod format;
mod medium;
mod recover;
mod segment;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

use trine_primitives::ids::GroupId;
use trine_primitives::marks::{Rare, mark};
use trine_replica::effect::Write;

use super::fold::{Fold, RecordLocation};
use super::identity::Identity;
use super::{LogRecovered, LogStore, StorageError};
use format::{Base, Kind, Mark, Owner, Position, RECORD_HEADER_BYTES, SEGMENT_HEADER_BYTES};
use format::{SegmentHeader, put_header, put_record};
pub use medium::{Folder, Medium, MediumFile};
pub use segment::segment_number;
use segment::{Directory, Segment, Spare};

/// The default size of a segment in bytes. It holds a few seconds of writes, so rotation is rare and files are freed
/// soon.
pub const SEGMENT_BYTES: u64 = 16 * 1024 * 1024;
/// Bytes buffered in memory before they are written without a sync; far more than a normal round.
const BUFFER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The memory of a larger write is not kept for the next one.
const PAYLOAD_KEPT_BYTES_MAX: usize = 1024 * 1024;
/// A segment's live records are carried only once this many segments follow it: most of them die by themselves before.
pub const CARRY_AGE_SEGMENTS: u64 = 4;
/// Bytes carried after one round, at least one record; more if the round itself was larger.
const CARRY_BYTES: u64 = 1024 * 1024;

/// The recovered log of each known group.
pub type LogsRecovered = BTreeMap<GroupId, LogRecovered>;

/// Options of the log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The size of a segment in bytes.
    pub segment_bytes: u64,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES }
    }
}

/// The log of one node, open for writing. See the module documentation.
#[derive(Debug)]
pub struct SegmentLog<M: Medium = Folder> {
    directory: Directory<M>,
    options: LogOptions,
    segment: Segment<M>,
    /// The file that is prepared for the next segment.
    spare: Option<Spare<M>>,
    /// Memory in which the next write is encoded.
    payload: Vec<u8>,
    /// The state of each group's log, which knows only the locations of its entries.
    groups: BTreeMap<GroupId, Fold>,
    next_sequence: u64,
    /// The CRC of the last record.
    previous_crc: u32,
    /// All records up to this sequence are on disk.
    durable_through: u64,
    /// The value of `durable_through` in the last mark.
    marked_through: u64,
    /// The number of the oldest segment file.
    oldest: u64,
    needed: Needed,
    /// Records were freed or a segment was started, so the oldest needed segment must be computed again.
    recount: bool,
    /// Records of the oldest segment that are still to be carried.
    carrying: VecDeque<RecordLocation>,
    /// The segments before this one have to go, whatever they hold.
    wiped_below: u64,
    bytes_since_idle: u64,
    /// The current interval of [`SegmentLog::has_been_quiet`].
    interval: Interval,
    failed: bool,
}

/// The oldest segment that is needed according to the log.
#[derive(Clone, Copy, Debug)]
struct Needed {
    segment: u64,
    /// The sequence of the record that states it.
    stated_by: u64,
}

/// An interval over which the log measures how much is written.
#[derive(Clone, Copy, Debug, Default)]
struct Interval {
    began_us: u64,
    bytes: u64,
}

impl SegmentLog {
    /// Opens the log in `path`, or creates it if the identity says that there has never been one. Returns what the log
    /// holds of each group. A torn tail is truncated.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if something durable is damaged or missing, with file and offset;
    /// [`StorageError::Refused`] if the segments belong to another node or have another format; otherwise any disk
    /// error.
    pub fn open(path: &Path, identity: &Identity, options: LogOptions) -> Result<(Self, LogsRecovered), StorageError> {
        let (found, recovered) = FoundLog::read(path, identity, &options)?;
        Ok((found.resume(options)?, recovered))
    }
}

/// A log that was read, and is still as it was found.
#[derive(Debug)]
pub(crate) struct FoundLog<M: Medium = Folder> {
    directory: Directory<M>,
    /// Without the entries. None if there has never been a log.
    recovery: Option<recover::Recovery>,
}

impl FoundLog {
    /// The first half of [`SegmentLog::open`], which finds all damage.
    pub(crate) fn read(
        path: &Path,
        identity: &Identity,
        options: &LogOptions,
    ) -> Result<(Self, LogsRecovered), StorageError> {
        if identity.ready && !path.is_dir() {
            return Err(StorageError::Corrupt { what: format!("{}: the log is missing", path.display()) });
        }
        Self::read_on(Folder::open(path)?, identity, options)
    }
}

impl<M: Medium> FoundLog<M> {
    fn read_on(medium: M, identity: &Identity, options: &LogOptions) -> Result<(Self, LogsRecovered), StorageError> {
        let path = medium.path().to_owned();
        let directory = Directory { medium, owner: Owner { node: identity.node, incarnation: identity.incarnation } };
        let mut recovery = recover::recover(&directory, options.segment_bytes)?;
        if recovery.is_none() && identity.ready {
            return Err(StorageError::Corrupt { what: format!("{}: the log has no segments", path.display()) });
        }
        let mut recovered = BTreeMap::new();
        for (group, fold) in recovery.iter_mut().flat_map(|recovery| &mut recovery.groups) {
            let index = fold.without_entries();
            let log = std::mem::replace(fold, index).into_recovered().map_err(|inconsistency| {
                StorageError::Corrupt { what: format!("{}: {group}: {inconsistency}", path.display()) }
            })?;
            recovered.insert(*group, log);
        }
        Ok((Self { directory, recovery }, recovered))
    }

    /// Opens the log for writing, and truncates a torn tail.
    pub(crate) fn resume(self, options: LogOptions) -> Result<SegmentLog<M>, StorageError> {
        let Self { directory, recovery } = self;
        directory.remove_spare()?;
        let Some(recovery) = recovery else { return SegmentLog::create(directory, options) };
        // The data just read may be only in the page cache, left by a process that was killed or whose sync failed. So
        // the last segment is written and synced again. The segments before it were synced before it began.
        let segment = directory.reopen(recovery.last, recovery.offset, options.segment_bytes)?;
        Ok(SegmentLog::new(directory, options, segment, recovery))
    }
}

impl<M: Medium> SegmentLog<M> {
    /// Opens the log on any [`Medium`].
    ///
    /// # Errors
    /// As [`SegmentLog::open`].
    pub fn open_on(medium: M, identity: &Identity, options: LogOptions) -> Result<(Self, LogsRecovered), StorageError> {
        let (found, recovered) = FoundLog::read_on(medium, identity, &options)?;
        Ok((found.resume(options)?, recovered))
    }

    /// Creates an empty log.
    fn create(directory: Directory<M>, options: LogOptions) -> Result<Self, StorageError> {
        let base = trine_primitives::record::encode(&Base { oldest: 1, groups: Vec::new() });
        let spare = directory.prepare(options.segment_bytes)?;
        let header = SegmentHeader { number: 1, first_sequence: 1, chain: 0 };
        let (start, previous_crc) = encode_start(&directory.owner, header, 0, &base);
        let segment = directory.promote(spare, 1, &start)?;
        let empty = recover::Recovery { oldest: 1, needed: 1, next_sequence: 2, previous_crc, ..Default::default() };
        Ok(Self { marked_through: 1, recount: false, ..Self::new(directory, options, segment, empty) })
    }

    /// A log that goes on in this segment, after records that are all durable.
    fn new(directory: Directory<M>, options: LogOptions, segment: Segment<M>, recovery: recover::Recovery) -> Self {
        let durable_through = recovery.next_sequence - 1;
        Self {
            directory,
            options,
            segment,
            spare: None,
            payload: Vec::new(),
            groups: recovery.groups,
            next_sequence: recovery.next_sequence,
            previous_crc: recovery.previous_crc,
            durable_through,
            marked_through: 0,
            oldest: recovery.oldest,
            needed: Needed { segment: recovery.needed, stated_by: durable_through },
            recount: true,
            carrying: VecDeque::new(),
            wiped_below: 0,
            bytes_since_idle: 0,
            interval: Interval::default(),
            failed: false,
        }
    }

    /// The number of segment files.
    pub fn segments(&self) -> u64 {
        self.segment.number - self.oldest + 1
    }

    /// Where the log ends: the number of the last segment, and the bytes used in it.
    pub fn end(&self) -> (u64, u64) {
        (self.segment.number, self.segment.offset())
    }

    /// Hands the appended records to the operating system, which is the first half of a sync. The simulator calls it
    /// separately, so that a crash can come between the two halves.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn hand_over(&mut self) -> Result<(), StorageError> {
        self.attempt(|log| log.segment.write())
    }

    /// Runs a step unless an earlier one failed, and remembers a failure.
    fn attempt<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T, StorageError>) -> Result<T, StorageError> {
        if self.failed {
            let what = "the log failed earlier and accepts no more writes".to_owned();
            return Err(StorageError::Corrupt { what });
        }
        let result = step(self);
        self.failed = result.as_ref().is_err_and(|error| !error.is_retryable());
        result
    }

    /// Appends one write.
    fn append_write(&mut self, write: &Write) -> Result<(), StorageError> {
        // The group is added only after its first write has a location: if that write starts a new segment, the
        // segment's base must not name the group.
        let suffix_kept = self.groups.get(&write.group).is_some_and(|fold| fold.will_keep_suffix(write));
        let mut payload = std::mem::take(&mut self.payload);
        format::encode_write(write, suffix_kept, &mut payload);
        let location = self.put(Kind::Write, &payload)?;
        if payload.len() <= PAYLOAD_KEPT_BYTES_MAX {
            self.payload = payload;
        }
        let forgets = |raft: &trine_raft::Persist| raft.snapshot.is_some() || raft.truncate_from.is_some();
        self.recount |= write.compact.is_some() || write.raft.as_ref().is_some_and(forgets);
        let fold = self.groups.entry(write.group).or_default();
        // `false`: only the locations of the entries stay in memory. `suffix_kept` says whether the entries after the
        // write's snapshot stay in the log.
        fold.apply(write, location, false, Some(suffix_kept)).map_err(|inconsistency| StorageError::Corrupt {
            what: format!("a write to the log of {} does not follow from those before: {inconsistency}", write.group),
        })
    }

    /// Adds a record to the end of the log, in a new segment if it does not fit.
    fn put(&mut self, kind: Kind, payload: &[u8]) -> Result<RecordLocation, StorageError> {
        if payload.len() > format::RECORD_BYTES_MAX {
            let bytes = payload.len();
            let most = format::RECORD_BYTES_MAX;
            let what = format!("a write of {bytes} bytes exceeds the limit of {most} bytes per record");
            return Err(StorageError::Refused { what });
        }
        // The segment's end record must fit as well.
        let bytes = (RECORD_HEADER_BYTES + payload.len() + RECORD_HEADER_BYTES) as u64;
        if self.segment.offset() + bytes > self.segment.bytes {
            self.rotate(bytes)?;
        } else if self.segment.buffer.len() > BUFFER_BYTES_MAX {
            self.segment.write()?;
        }
        let position = self.position();
        self.previous_crc = put_header(&mut self.segment.buffer, &self.directory.owner, position, kind, payload);
        self.segment.append(payload)?;
        self.next_sequence += 1;
        self.bytes_since_idle += bytes;
        Ok(RecordLocation { segment: position.segment, offset: position.offset })
    }

    /// The position of the next record.
    fn position(&self) -> Position {
        Position {
            segment: self.segment.number,
            offset: self.segment.offset(),
            sequence: self.next_sequence,
            durable_through: self.durable_through,
            previous_crc: self.previous_crc,
        }
    }

    /// Starts the next segment, with room for `bytes` after its base.
    fn rotate(&mut self, bytes: u64) -> Result<(), StorageError> {
        mark(Rare::Rotated);
        self.sync_segment()?;
        let needed = self.oldest_needed();
        let base = Base { oldest: needed, groups: recover::group_bases(&self.groups) };
        let number = self.segment.number + 1;
        let header = SegmentHeader { number, first_sequence: self.next_sequence, chain: self.previous_crc };
        let base = trine_primitives::record::encode(&base);
        let (start, crc) = encode_start(&self.directory.owner, header, self.durable_through, &base);
        let total = self.options.segment_bytes.max(start.len() as u64 + bytes);
        let spare = match self.spare.take() {
            Some(spare) if spare.bytes >= total => spare,
            _ => self.directory.prepare(total)?,
        };
        let next = self.directory.promote(spare, number, &start)?;
        let end = self.position();
        let mut old = std::mem::replace(&mut self.segment, next);
        put_record(&mut old.buffer, &self.directory.owner, end, Kind::End, &[]);
        // The end record proves that another segment followed, should that segment get lost. Nothing depends on it, so
        // it is not synced.
        old.write()?;
        self.needed = Needed { segment: needed, stated_by: self.next_sequence };
        self.durable_through = self.next_sequence;
        self.marked_through = self.next_sequence;
        self.next_sequence += 1;
        self.previous_crc = crc;
        self.recount = true;
        Ok(())
    }

    /// Makes all records durable.
    fn sync_segment(&mut self) -> Result<(), StorageError> {
        if self.durable_through + 1 < self.next_sequence {
            self.segment.sync()?;
            self.durable_through = self.next_sequence - 1;
        }
        Ok(())
    }

    /// The oldest segment that holds a live record.
    fn oldest_needed(&self) -> u64 {
        let locations = self.groups.values().flat_map(Fold::locations);
        locations.map(|(location, _)| location.segment).min().unwrap_or(self.segment.number)
    }

    /// Does the work of [`LogStore::idle`].
    fn tidy(&mut self, now_us: u64) -> Result<(), StorageError> {
        if self.segment.number < self.wiped_below {
            self.rotate(0)?;
        }
        let Needed { segment: mut needed, stated_by } = self.needed;
        while self.oldest < needed && stated_by <= self.durable_through {
            mark(Rare::SegmentRemoved);
            self.directory.remove(self.oldest)?;
            self.oldest += 1;
        }
        self.carry()?;
        let quiet = self.has_been_quiet(now_us);
        if std::mem::take(&mut self.recount) || quiet {
            needed = self.oldest_needed();
            self.choose_what_to_carry(needed, quiet);
        }
        if needed > self.needed.segment || self.marked_through < self.durable_through {
            let marked_through = std::mem::replace(&mut self.marked_through, self.durable_through);
            let marked = self
                .put(Kind::Mark, &trine_primitives::record::encode(&Mark { oldest: needed.max(self.needed.segment) }));
            if marked.is_err() {
                self.marked_through = marked_through;
                self.recount = true;
            }
            marked?;
            if needed > self.needed.segment {
                self.needed = Needed { segment: needed, stated_by: self.next_sequence - 1 };
            }
        }
        self.segment.write()?;
        self.bytes_since_idle = 0;
        if self.spare.is_none() {
            self.spare = Some(self.directory.prepare(self.options.segment_bytes)?);
        }
        Ok(())
    }
}

/// Encodes a segment's header and base; returns the bytes and the CRC of the base record.
fn encode_start(owner: &Owner, header: SegmentHeader, durable_through: u64, base: &[u8]) -> (Vec<u8>, u32) {
    let mut bytes = header.encode(owner).to_vec();
    let position = Position {
        segment: header.number,
        offset: SEGMENT_HEADER_BYTES as u64,
        sequence: header.first_sequence,
        durable_through,
        previous_crc: header.chain,
    };
    let crc = put_record(&mut bytes, owner, position, Kind::Base, base);
    (bytes, crc)
}

impl<M: Medium> LogStore for SegmentLog<M> {
    fn append(&mut self, write: &Write) -> Result<(), StorageError> {
        self.attempt(|log| log.append_write(write))
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.attempt(Self::sync_segment)
    }

    /// Removes segments that are no longer needed, carries live records, writes a mark and prepares the next segment.
    /// On a full disk it leaves the rest for the next time.
    fn idle(&mut self, now_us: u64) -> Result<(), StorageError> {
        match self.attempt(|log| log.tidy(now_us)) {
            Err(error) if error.is_retryable() => Ok(()),
            done => done,
        }
    }

    fn begin_wipe(&mut self) {
        self.wiped_below = self.segment.number + 1;
    }

    fn is_wiping(&self) -> bool {
        self.oldest < self.wiped_below
    }

    fn bytes_on_disk(&self) -> u64 {
        self.segments() * self.options.segment_bytes
    }
}

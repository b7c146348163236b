//! The log's directory and its segment files.
//!
//! A segment is prepared as the file `spare` and renamed only when its header and first record are on disk. So a file
//! with a segment's name that lacks either is damaged, not just new.
//!
//! A file system marks preallocated blocks as unwritten. The first write to such a block changes that mark, so its sync
//! also writes metadata, or commits the file system's journal. A segment therefore writes zeros ahead of its records,
//! and only one sync in many pays for that.

use std::path::PathBuf;

use crate::StorageError;
use crate::files::failed;

use super::format::Owner;
use super::medium::{Medium, MediumFile as _};

/// The extension of segment files.
const SUFFIX: &str = ".segment";
/// The file that is prepared for the next segment.
const SPARE: &str = "spare";
/// Bytes of zeros that a segment writes ahead of its records at a time.
const ZEROS_AHEAD_BYTES: usize = 128 * 1024;
static ZEROS: [u8; ZEROS_AHEAD_BYTES] = [0; ZEROS_AHEAD_BYTES];

/// The offset after the last byte that is not zero.
pub(super) fn end_of_data(segment: &[u8]) -> usize {
    // Most of the last segment is usually zeros, and comparing whole pages is much faster than testing each byte.
    let empty_pages = segment.rchunks(4_096).take_while(|page| **page == ZEROS[..page.len()]);
    let empty_bytes: usize = empty_pages.map(<[u8]>::len).sum();
    let rest = &segment[..segment.len() - empty_bytes];
    rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}
/// Zeros are written ahead only after a *round* (the records of one sync) of up to this size. For larger rounds,
/// writing each block twice costs more than the metadata.
const SMALL_ROUND_BYTES_MAX: u64 = 16 * 1024;

/// A payload of this length skips the buffer.
const UNBUFFERED_BYTES_MIN: usize = 128 * 1024;

/// The directory with the segments of one node's log.
#[derive(Debug)]
pub(super) struct Directory<M> {
    pub(super) medium: M,
    /// The node that the segments belong to.
    pub(super) owner: Owner,
}

fn name_of(number: u64) -> String {
    format!("{number:020}{SUFFIX}")
}

/// The segment number in a file name; None if the file is not a segment.
pub fn segment_number(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}

impl<M: Medium> Directory<M> {
    /// Removes the unused spare file of an earlier process.
    pub(super) fn remove_spare(&self) -> Result<(), StorageError> {
        if self.medium.names()?.iter().any(|name| name == SPARE) { self.medium.remove(SPARE) } else { Ok(()) }
    }

    /// Returns the numbers of the existing segments in ascending order. Files with other names are not ours and stay.
    pub(super) fn numbers(&self) -> Result<Vec<u64>, StorageError> {
        let names = self.medium.names()?;
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// The path of a segment, for messages.
    pub(super) fn path_of(&self, number: u64) -> PathBuf {
        self.medium.path().join(name_of(number))
    }

    /// Reads a whole segment.
    pub(super) fn read(&self, number: u64) -> Result<Vec<u8>, StorageError> {
        self.medium.read(&name_of(number))
    }

    /// Preallocates a file for a future segment.
    ///
    /// # Errors
    /// [`StorageError::NoSpace`] if the disk is full, otherwise any disk error.
    pub(super) fn prepare(&self, bytes: u64) -> Result<Spare<M>, StorageError> {
        match self.medium.allocate(SPARE, bytes) {
            Ok(file) => Ok(Spare { file, bytes }),
            Err(error) if error.is_full() => {
                let what = format!("{}: the next segment needs {bytes} bytes", self.medium.path().display());
                Err(StorageError::NoSpace { what })
            }
            Err(error) => Err(error),
        }
    }

    /// Turns a prepared file into the segment `number`, with `start` as its first bytes. It is durable when this
    /// returns.
    pub(super) fn promote(&self, spare: Spare<M>, number: u64, start: &[u8]) -> Result<Segment<M>, StorageError> {
        let Spare { file, bytes } = spare;
        let from = self.medium.path().join(SPARE);
        file.write_at(start, 0).and_then(|()| file.sync_bytes()).map_err(failed("write", &from))?;
        self.medium.rename(SPARE, &name_of(number))?;
        self.medium.sync_names()?;
        let path = self.path_of(number);
        Ok(Segment::new(number, file, path, bytes, start.len() as u64))
    }

    /// Opens a segment to continue writing at `written`; it is durable when this returns. The data before that offset
    /// is written again: after a failed sync the operating system may hold it in memory and regard it as clean, so
    /// another sync would succeed without writing it. The data after that offset is overwritten with zeros.
    pub(super) fn reopen(&self, number: u64, written: u64, bytes_min: u64) -> Result<Segment<M>, StorageError> {
        let path = self.path_of(number);
        let file = self.medium.open(&name_of(number))?;
        let mut data = self.read(number)?;
        let bytes = (data.len() as u64).max(bytes_min).max(written);
        let used = usize::try_from(written).unwrap_or(usize::MAX).min(data.len());
        let end = end_of_data(&data).max(used);
        data[used..].fill(0);
        file.write_at(&data[..end], 0).map_err(failed("rewrite", &path))?;
        file.sync_length(bytes).map_err(failed("sync", &path))?;
        self.medium.sync_names()?;
        Ok(Segment::new(number, file, path, bytes, written))
    }

    /// Removes a segment durably, so that segments always disappear from the oldest on.
    pub(super) fn remove(&self, number: u64) -> Result<(), StorageError> {
        self.medium.remove(&name_of(number))?;
        self.medium.sync_names()
    }

    /// Reads up to `bytes` bytes of a segment from `offset` on; fewer if the segment ends before.
    pub(super) fn read_at(&self, number: u64, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError> {
        self.medium.read_at(&name_of(number), offset, bytes)
    }
}

/// A preallocated file that will become a segment.
#[derive(Debug)]
pub(super) struct Spare<M: Medium> {
    file: M::File,
    /// The length of the file.
    pub(super) bytes: u64,
}

/// The segment that is being written.
#[derive(Debug)]
pub(super) struct Segment<M: Medium> {
    /// The number of the segment.
    pub(super) number: u64,
    pub(super) file: M::File,
    path: PathBuf,
    /// The length of the file.
    pub(super) bytes: u64,
    /// The number of bytes written, without the buffer.
    written: u64,
    /// The value of `written` at the last sync.
    synced: u64,
    /// Where the zeros end that were written ahead.
    pub(super) zeroed: u64,
    /// Records that are not written yet.
    pub(super) buffer: Vec<u8>,
}

impl<M: Medium> Segment<M> {
    fn new(number: u64, file: M::File, path: PathBuf, bytes: u64, written: u64) -> Self {
        Self { number, file, path, bytes, written, synced: written, zeroed: written, buffer: Vec::new() }
    }

    /// The offset of the next record.
    pub(super) fn offset(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Adds bytes. A large payload skips the buffer, because a system call costs less than copying it.
    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        if bytes.len() < UNBUFFERED_BYTES_MIN {
            self.buffer.extend_from_slice(bytes);
            return Ok(());
        }
        self.write()?;
        self.file.write_at(bytes, self.written).map_err(failed("write", &self.path))?;
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Hands the buffer to the operating system.
    pub(super) fn write(&mut self) -> Result<(), StorageError> {
        self.file.write_at(&self.buffer, self.written).map_err(|error| failed("write", &self.path)(error))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Makes all records durable.
    pub(super) fn sync(&mut self) -> Result<(), StorageError> {
        self.write()?;
        self.write_zeros_ahead()?;
        self.synced = self.written;
        self.file.sync_bytes().map_err(|error| failed("sync", &self.path)(error))
    }

    /// Writes zeros behind the last record if the next small round might reach an unwritten block. They replace zeros,
    /// so a crash finds the same bytes with or without them.
    fn write_zeros_ahead(&mut self) -> Result<(), StorageError> {
        let from = self.zeroed.max(self.written);
        let to = from + ZEROS_AHEAD_BYTES as u64;
        let is_small = self.written - self.synced <= SMALL_ROUND_BYTES_MAX;
        if !is_small || from > self.written + SMALL_ROUND_BYTES_MAX || to > self.bytes {
            return Ok(());
        }
        self.file.write_at(&ZEROS, from).map_err(failed("write", &self.path))?;
        self.zeroed = to;
        Ok(())
    }
}

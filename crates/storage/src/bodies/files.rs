//! The files that hold message bodies, and the count of live bodies in each.
//!
//! ```text
//! NNNNNNNNNN.bodies: consecutive records, followed by zeros
//!    0  u32 CRC32C of the file's number, the record's offset and everything after this field
//!    4  u32 length of the body                   20  the body
//!    8  u32 group                                all numbers are big-endian
//!   12  u64 log index, which is the message's id
//! ```
//! As in the log, a record is valid only where it was written, because the checksum covers its location.
//!
//! To *carry* a file is to copy its live bodies to the file that is being written, so that it can be removed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::ids::{GroupId, Index};
use trine_primitives::record::BLOB_FIRST;

use super::index::{BodyLocation, Living, Turnover};
use super::{BodyBytes, FILES_SPARE};
use crate::StorageError;
use crate::files::failed;
use crate::log::{Medium, MediumFile as _};

/// The extension of body files.
const SUFFIX: &str = ".bodies";
/// The length of a record's header in bytes.
pub(super) const HEADER_BYTES: usize = 20;
/// Maximum bytes buffered in memory before they are handed to the operating system.
const BUFFER_BYTES_MAX: usize = 1024 * 1024;

/// The file name for a file number.
pub(super) fn name_of(number: u64) -> String {
    format!("{number:010}{SUFFIX}")
}

fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}

/// A record as stored in a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub(super) group: GroupId,
    pub(super) id: Index,
    pub(super) body: &'a [u8],
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// The length of the body whose record starts here; None if the header is incomplete.
pub(super) fn peek_bytes(data: &[u8]) -> Option<usize> {
    data.get(..HEADER_BYTES).map(|header| u32_at(header, 4) as usize)
}

fn checksum(number: u64, offset: u64, rest: &[u8], body: &[u8]) -> u32 {
    let mut location = [0; 16];
    location[..8].copy_from_slice(&number.to_be_bytes());
    location[8..].copy_from_slice(&offset.to_be_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(&location), rest), body)
}

impl<'a> Record<'a> {
    /// Reads the record at the start of `data`, which was read from this location; None if there is no intact record.
    pub(super) fn parse(number: u64, offset: u64, data: &'a [u8]) -> Option<Self> {
        let bytes = peek_bytes(data)?;
        let body = data.get(HEADER_BYTES..HEADER_BYTES.checked_add(bytes)?)?;
        if checksum(number, offset, &data[4..HEADER_BYTES], body) != u32_at(data, 0) {
            return None;
        }
        let id = u64::from_be_bytes(data[12..HEADER_BYTES].try_into().expect("eight bytes"));
        Some(Self { group: GroupId(u32_at(data, 8)), id, body })
    }

    fn put(&self, buffer: &mut Vec<u8>, number: u64, offset: u64) {
        let mut header = [0; HEADER_BYTES];
        let bytes = u32::try_from(self.body.len()).expect("a body is far below 4 GiB");
        header[4..8].copy_from_slice(&bytes.to_be_bytes());
        header[8..12].copy_from_slice(&self.group.0.to_be_bytes());
        header[12..].copy_from_slice(&self.id.to_be_bytes());
        let crc = checksum(number, offset, &header[4..], self.body);
        header[..4].copy_from_slice(&crc.to_be_bytes());
        buffer.extend_from_slice(&header);
        buffer.extend_from_slice(self.body);
    }
}

/// Reads a part of a file. A bad sector gives no bytes, so that it counts as damage of the bodies in it.
pub(super) fn read_unless_bad<M: Medium>(
    medium: &M,
    number: u64,
    offset: u64,
    bytes: usize,
) -> Result<Vec<u8>, StorageError> {
    match medium.read_at(&name_of(number), offset, bytes) {
        Err(error) if error.is_damage() => Ok(Vec::new()),
        read => read,
    }
}

/// Reads the body at a location.
pub(super) fn read_body<M: Medium>(
    medium: &M,
    group: GroupId,
    id: Index,
    location: BodyLocation,
) -> Result<Bytes, StorageError> {
    let data = read_unless_bad(medium, location.file, location.offset, HEADER_BYTES + location.bytes as usize)?;
    checked_body(medium, group, id, location, &data)?;
    Ok(Bytes::from(data).slice(HEADER_BYTES..))
}

/// The body in the record at the start of `data`, which was read from this location.
pub(super) fn checked_body<'a, M: Medium>(
    medium: &M,
    group: GroupId,
    id: Index,
    location: BodyLocation,
    data: &'a [u8],
) -> Result<&'a [u8], StorageError> {
    match Record::parse(location.file, location.offset, data) {
        Some(record) if (record.group, record.id) == (group, id) => Ok(record.body),
        _ => {
            let why = match id {
                BLOB_FIRST.. => format!("values of the cache of {group} are damaged"),
                _ => format!("the body of message {id} of {group} is damaged"),
            };
            let what = damaged(medium, location.file, location.offset, &why).to_string();
            Err(StorageError::DamagedBody { group, id, what })
        }
    }
}

/// The error for a damaged file.
fn damaged<M: Medium>(medium: &M, number: u64, offset: u64, why: &str) -> StorageError {
    let path = medium.path().join(name_of(number));
    StorageError::Corrupt { what: format!("{}: offset {offset}: {why}", path.display()) }
}

/// The size and the live bodies of a file.
#[derive(Clone, Copy, Debug, Default)]
struct FileUsage {
    /// The length of the file; 0 if it is referred to but missing.
    bytes: u64,
    living: Living,
    /// The end of the last record that was appended, or that was live at startup.
    end: u64,
    /// All its live bodies are damaged, so there is nothing to carry.
    has_only_damage: bool,
    /// It has to go, however little of it is dead.
    is_wiped: bool,
}

/// The file that is being written.
#[derive(Debug)]
struct Active<M: Medium> {
    number: u64,
    file: M::File,
    bytes: u64,
    /// The number of bytes handed to the operating system. The buffer follows them.
    written: u64,
    buffer: Vec<u8>,
    synced: bool,
}

/// All body files of a node.
#[derive(Debug)]
pub(super) struct BodyFiles<M: Medium> {
    /// A group has left, whose bodies lie between those of the others. Files are carried until few dead bytes remain.
    pub(super) is_shrinking: bool,
    medium: Arc<M>,
    file_bytes: u64,
    active: Option<Active<M>>,
    usage: BTreeMap<u64, FileUsage>,
    next: u64,
    /// The part of the live bytes that belongs to the cache.
    cache_bytes: u64,
}

impl<M: Medium> BodyFiles<M> {
    /// Finds the existing files. None of them is written again.
    pub(super) fn open(medium: M, file_bytes: u64) -> Result<Self, StorageError> {
        let mut usage = BTreeMap::new();
        for number in medium.names()?.iter().filter_map(|name| number_of(name)) {
            let bytes = medium.length(&name_of(number))?;
            usage.insert(number, FileUsage { bytes, ..FileUsage::default() });
        }
        let next = usage.last_key_value().map_or(1, |(number, _)| number + 1);
        Ok(Self {
            medium: Arc::new(medium),
            file_bytes,
            active: None,
            usage,
            next,
            cache_bytes: 0,
            is_shrinking: false,
        })
    }

    /// Counts a body that the state refers to, at startup.
    pub(super) fn count_up(&mut self, id: Index, location: BodyLocation) {
        if id >= BLOB_FIRST {
            self.cache_bytes += u64::from(location.bytes);
        }
        let usage = self.usage.entry(location.file).or_default();
        usage.living.add(location);
        usage.end = usage.end.max(location.offset + HEADER_BYTES as u64 + u64::from(location.bytes));
    }

    /// Checks that every counted body lies within its file.
    pub(super) fn check(&self) -> Result<(), StorageError> {
        for (number, usage) in &self.usage {
            if usage.end > usage.bytes {
                let why = format!(
                    "the state refers to bodies up to offset {}, but the file has {} bytes",
                    usage.end, usage.bytes
                );
                return Err(damaged(&*self.medium, *number, usage.bytes, &why));
            }
        }
        Ok(())
    }

    /// The directory of the files, for concurrent readers.
    pub(super) fn medium(&self) -> &Arc<M> {
        &self.medium
    }

    /// The size of a file, unless a single body is larger.
    pub(super) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Bytes that still fit into the current file.
    pub(super) fn left_in_active(&self) -> u64 {
        let left = |active: &Active<M>| active.bytes - active.written - active.buffer.len() as u64;
        self.active.as_ref().map_or(0, left)
    }

    /// Appends a body. It is durable and readable after the next [`BodyFiles::sync`].
    pub(super) fn append(&mut self, group: GroupId, id: Index, body: &[u8]) -> Result<BodyLocation, StorageError> {
        let record = HEADER_BYTES as u64 + body.len() as u64;
        if record > self.left_in_active() {
            self.begin(record)?;
        }
        if self.active.as_ref().is_some_and(|active| active.buffer.len() + record as usize > BUFFER_BYTES_MAX) {
            self.write()?;
        }
        let active = self.active.as_mut().expect("it was begun");
        let offset = active.written + active.buffer.len() as u64;
        Record { group, id, body }.put(&mut active.buffer, active.number, offset);
        active.synced = false;
        let number = active.number;
        self.usage.entry(number).or_default().end = offset + record;
        Ok(BodyLocation { file: number, offset, bytes: u32::try_from(body.len()).expect("a body is far below 4 GiB") })
    }

    /// Starts a new file with room for a record of `record` bytes.
    fn begin(&mut self, record: u64) -> Result<(), StorageError> {
        self.sync()?;
        let number = self.next;
        let bytes = self.file_bytes.max(record);
        // The checkpoint that needs the file is taken again; what it has appended so far is referred to by nothing.
        let file = self.medium.allocate(&name_of(number), bytes).map_err(|error| match error.is_full() {
            true => {
                StorageError::NoSpace { what: format!("{}: {bytes} bytes are needed", self.medium.path().display()) }
            }
            false => error,
        })?;
        self.medium.sync_names()?;
        self.next += 1;
        self.usage.insert(number, FileUsage { bytes, ..FileUsage::default() });
        self.active = Some(Active { number, file, bytes, written: 0, buffer: Vec::new(), synced: true });
        Ok(())
    }

    /// Makes all appended bodies readable.
    pub(super) fn write(&mut self) -> Result<(), StorageError> {
        let Some(active) = &mut self.active else { return Ok(()) };
        if !active.buffer.is_empty() {
            let path = self.medium.path().join(name_of(active.number));
            active.file.write_at(&active.buffer, active.written).map_err(failed("write", &path))?;
            active.written += active.buffer.len() as u64;
            active.buffer.clear();
            // Frees the memory that an unusually large checkpoint needed.
            active.buffer.shrink_to(BUFFER_BYTES_MAX);
        }
        Ok(())
    }

    /// Makes all appended bodies durable.
    pub(super) fn sync(&mut self) -> Result<(), StorageError> {
        self.write()?;
        let Some(active) = self.active.as_mut().filter(|active| !active.synced) else { return Ok(()) };
        let path = self.medium.path().join(name_of(active.number));
        active.file.sync_bytes().map_err(failed("sync", &path))?;
        active.synced = true;
        Ok(())
    }

    /// Updates the live counts after the state has changed its references.
    pub(super) fn turn_over(&mut self, turnover: &Turnover) {
        self.cache_bytes = self.cache_bytes.saturating_add_signed(turnover.cache_bytes);
        for (number, added) in &turnover.added {
            let living = &mut self.usage.entry(*number).or_default().living;
            living.bodies += added.bodies;
            living.bytes += added.bytes;
        }
        for (number, removed) in &turnover.removed {
            let living = &mut self.usage.get_mut(number).expect("every referenced file is counted").living;
            assert!(
                living.bodies >= removed.bodies,
                "{} bodies of file {number} removed, but only {living:?} live",
                removed.bodies
            );
            living.bodies -= removed.bodies;
            living.bytes -= removed.bytes;
        }
    }

    /// Returns the files without live bodies, and makes sure that nothing more is appended to them.
    pub(super) fn take_dead(&mut self) -> Vec<u64> {
        let dead: Vec<u64> =
            self.usage.iter().filter(|(_, usage)| usage.living.bodies == 0).map(|(number, _)| *number).collect();
        if self.active.as_ref().is_some_and(|active| dead.contains(&active.number)) {
            self.active = None;
        }
        dead
    }

    /// Removes a file. If a power cut brings it back, the next start removes it again.
    pub(super) fn remove(&mut self, number: u64) -> Result<(), StorageError> {
        self.usage.remove(&number);
        self.medium.remove(&name_of(number))
    }

    /// Marks the files that have a dead body, and appends to none of them any more.
    pub(super) fn begin_wipe(&mut self) -> Result<(), StorageError> {
        self.sync()?;
        for (number, usage) in &mut self.usage {
            let live_bytes = usage.living.bytes + usage.living.bodies * HEADER_BYTES as u64;
            // Of a file from before the start, only the live records are known.
            let after_end = read_unless_bad(&*self.medium, *number, usage.end, HEADER_BYTES)?;
            usage.is_wiped = live_bytes < usage.end || after_end.iter().any(|byte| *byte != 0);
        }
        self.active.take_if(|active| self.usage.get(&active.number).is_some_and(|usage| usage.is_wiped));
        Ok(())
    }

    pub(super) fn is_wiping(&self) -> bool {
        self.usage.values().any(|usage| usage.is_wiped)
    }

    /// The file to carry: one that a wipe has marked, or else the one with the fewest live bytes, if the dead bytes
    /// exceed the live ones by more than [`FILES_SPARE`] files.
    pub(super) fn emptiest(&self) -> Option<u64> {
        let is_due = |usage: &FileUsage| usage.is_wiped && usage.living.bodies > 0 && !usage.has_only_damage;
        if let Some((number, _)) = self.usage.iter().find(|(_, usage)| is_due(usage)) {
            return Some(*number);
        }
        let BodyBytes { disk, live } = self.body_bytes();
        let dead_max = if self.is_shrinking { live / 8 } else { live };
        if disk <= live + dead_max + FILES_SPARE * self.file_bytes {
            return None;
        }
        let active = self.active.as_ref().map(|active| active.number);
        let sealed = self.usage.iter().filter(|(number, usage)| Some(**number) != active && usage.living.bodies > 0);
        let sealed = sealed.filter(|(_, usage)| !usage.has_only_damage);
        sealed.min_by_key(|(_, usage)| usage.living.bytes).map(|(number, _)| *number)
    }

    /// Keeps a file from being carried again. It is removed once its bodies are repaired or deleted.
    pub(super) fn note_only_damage(&mut self, number: u64) {
        self.usage.entry(number).or_default().has_only_damage = true;
    }

    /// The number of live bodies in a file.
    pub(super) fn living_in(&self, number: u64) -> u64 {
        self.usage.get(&number).map_or(0, |usage| usage.living.bodies)
    }

    /// Reads a body.
    pub(super) fn read(&self, group: GroupId, id: Index, location: BodyLocation) -> Result<Bytes, StorageError> {
        read_body(&*self.medium, group, id, location)
    }

    /// Bytes of the live bodies that belong to the cache.
    pub(super) fn cache_bytes(&self) -> u64 {
        self.cache_bytes
    }

    /// The disk space of all bodies.
    pub(super) fn body_bytes(&self) -> BodyBytes {
        let disk = self.usage.values().map(|usage| usage.bytes).sum();
        BodyBytes { disk, live: self.usage.values().map(|usage| usage.living.bytes).sum() }
    }
}

//! The compacted entries that a leader keeps for a follower that is away or behind.
//!
//! Each group's archive is a temporary file without a name, so it ends with the process and needs no sync. Nothing
//! depends on it: after any failure it is dropped, and the follower gets a snapshot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use trine_primitives::ids::{GroupId, Index};
use trine_primitives::record;
use trine_raft::{ArchiveIo, Entry};
use trine_replica::effect::SnapshotIoDone;
use xxhash_rust::xxh3::xxh3_64;

/// A read waits for the checkpoints before it, so it has to bring more than a busy group adds during one of them.
const READ_BYTES: usize = 12 * 1024 * 1024;
/// An archive does not grow into the last so many bytes of its disk, so that it is never the cause of a shortage.
const FREE_BYTES_MIN: u64 = 512 * 1024 * 1024;

/// The archives of a node's groups.
#[derive(Debug, Default)]
pub(crate) struct Archives(BTreeMap<GroupId, Archive>);

#[derive(Debug)]
struct Archive {
    bytes: Medium,
    /// One for each append, in order.
    parts: Vec<Part>,
}

#[derive(Debug)]
enum Medium {
    File(File),
    /// For a simulated disk.
    Memory(Vec<u8>),
}

#[derive(Debug)]
struct Part {
    last_index: Index,
    offset: u64,
    length: usize,
    checksum: u64,
}

impl Archives {
    /// Does what a leader asks for. Without a `directory`, the entries stay in memory.
    pub(crate) fn work(
        &mut self,
        directory: Option<&Path>,
        group: GroupId,
        work: &ArchiveIo,
    ) -> Option<SnapshotIoDone> {
        let done = match work {
            ArchiveIo::Append(entries) => self.append(directory, group, entries).map(|()| None),
            ArchiveIo::Read { from } => {
                self.read(group, *from).map(|entries| Some(SnapshotIoDone::FromArchive { from: *from, entries }))
            }
            ArchiveIo::Discard => {
                self.0.remove(&group);
                Ok(None)
            }
        };
        done.unwrap_or_else(|_| {
            self.0.remove(&group);
            Some(SnapshotIoDone::ArchiveLost)
        })
    }

    fn append(&mut self, directory: Option<&Path>, group: GroupId, entries: &[Entry]) -> io::Result<()> {
        let Some(last) = entries.last() else { return Ok(()) };
        if let Some(directory) = directory {
            let disk = rustix::fs::statvfs(directory)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        let archive = match self.0.entry(group) {
            std::collections::btree_map::Entry::Occupied(known) => known.into_mut(),
            std::collections::btree_map::Entry::Vacant(unknown) => {
                let file = directory.map(tempfile::tempfile_in).transpose()?;
                unknown
                    .insert(Archive { bytes: file.map_or(Medium::Memory(Vec::new()), Medium::File), parts: Vec::new() })
            }
        };
        let encoded = record::encode(&entries);
        let offset = archive.parts.last().map_or(0, |part| part.offset + part.length as u64);
        match &mut archive.bytes {
            Medium::File(file) => file.write_all_at(&encoded, offset)?,
            Medium::Memory(bytes) => bytes.extend(&encoded),
        }
        archive.parts.push(Part { last_index: last.index, offset, length: encoded.len(), checksum: xxh3_64(&encoded) });
        Ok(())
    }

    fn read(&self, group: GroupId, from: Index) -> io::Result<Vec<Entry>> {
        let archive = self.0.get(&group).ok_or(io::ErrorKind::NotFound)?;
        let first = archive.parts.partition_point(|part| part.last_index < from);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for part in &archive.parts[first..] {
            entries.extend(archive.entries_of(part)?.into_iter().filter(|entry| entry.index >= from));
            bytes += part.length;
            if bytes >= READ_BYTES {
                break;
            }
        }
        // After a failed append, the leader may have added later entries before it heard of the failure.
        let begins_there = entries.first().is_some_and(|first| first.index == from);
        if begins_there { Ok(entries) } else { Err(io::ErrorKind::NotFound.into()) }
    }
}

impl Archive {
    fn entries_of(&self, part: &Part) -> io::Result<Vec<Entry>> {
        let mut encoded = vec![0; part.length];
        match &self.bytes {
            Medium::File(file) => file.read_exact_at(&mut encoded, part.offset)?,
            Medium::Memory(bytes) => encoded.copy_from_slice(&bytes[part.offset as usize..][..part.length]),
        }
        if xxh3_64(&encoded) != part.checksum {
            return Err(io::ErrorKind::InvalidData.into());
        }
        trine_protocol::codec::decode_stored(&encoded).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn entries(indexes: RangeInclusive<Index>) -> Vec<Entry> {
        let entry = |index: Index| {
            let data = index.to_string().into();
            Entry { index, term: 1, log_ms: index, elapsed_ms: index, data, membership: None }
        };
        indexes.map(entry).collect()
    }

    fn read(archives: &mut Archives, from: Index) -> Option<SnapshotIoDone> {
        archives.work(None, GROUP, &ArchiveIo::Read { from })
    }

    fn with_two_parts(directory: &Path) -> Archives {
        let mut archives = Archives::default();
        for part in [5..=7, 8..=9] {
            assert_eq!(archives.work(Some(directory), GROUP, &ArchiveIo::Append(entries(part))), None);
        }
        archives
    }

    #[test]
    fn entries_come_back_from_any_index_and_leave_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let mut archives = with_two_parts(directory.path());
        for from in 5..=9 {
            assert_eq!(
                read(&mut archives, from),
                Some(SnapshotIoDone::FromArchive { from, entries: entries(from..=9) })
            );
        }
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn an_entry_that_is_missing_or_damaged_costs_the_archive() {
        let directory = tempfile::tempdir().unwrap();
        for from in [4, 10] {
            assert_eq!(read(&mut with_two_parts(directory.path()), from), Some(SnapshotIoDone::ArchiveLost));
        }
        let mut archives = with_two_parts(directory.path());
        let Medium::File(file) = &archives.0[&GROUP].bytes else { panic!("it has a directory") };
        file.write_all_at(b"\x07", 3).unwrap();
        assert_eq!(read(&mut archives, 5), Some(SnapshotIoDone::ArchiveLost));
        assert!(archives.0.is_empty());
    }
}

//! One segment, and the files of one group's segments.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use trine_primitives::ids::Index;
use trine_primitives::record;
use trine_queue::history::{Sent, What};

use super::format::{self, Contents, Header};
use crate::Draft;

/// A segment takes new jobs until it has so many, or these bytes, or this age. A lookup reads a whole segment.
const JOBS_MAX: usize = 4_096;
const OPEN_BYTES_MAX: u64 = 2 << 20;
pub(super) const OPEN_MS_MAX: u64 = 3_600_000;
/// A smaller segment takes jobs at any age. Otherwise a queue with one job an hour would have a file for each.
pub(super) const SMALL_BYTES_MAX: u64 = 16 * 1024;
/// Enough for the header, and for the start of each send that a small segment has taken.
const START_BYTES: u64 = SMALL_BYTES_MAX + 4_096;
/// By how much the time of a file may be behind the cluster's wall clock.
const SKEW_MS_MAX: u64 = 300_000;
pub(super) const JOBS: &str = "jobs";
pub(super) const KEYS: &str = "keys";

#[derive(Clone, Debug, Default)]
pub(super) struct Segment {
    pub(super) first_id: Index,
    pub(super) owner: Arc<str>,
    /// Its jobs were sent from this elapsed time to the next one.
    pub(super) first_ms: u64,
    pub(super) last_ms: u64,
    pub(super) bytes: u64,
    pub(super) has_keys: bool,
    /// Whether it was begun since the start, and none of its jobs has a key. Its index then needs no reading.
    pub(super) is_keyless: bool,
    /// Its number of jobs, and the last of them. After a start, that is read only if it is needed.
    pub(super) filling: Option<(usize, Index)>,
    pub(super) checked_ms: u64,
    /// The entry up to which the group had come at the last append, and its time.
    pub(super) written_index: Index,
    pub(super) written_ms: u64,
    /// The wall-clock time of the file at the start.
    pub(super) modified_ms: u64,
    /// Whether it may still have the bytes of an erased job.
    pub(super) has_erased: bool,
}

/// The files of one group.
#[derive(Clone, Debug)]
pub(super) struct Folder {
    pub(super) path: PathBuf,
    pub(super) seed: u64,
}

impl Segment {
    /// Whether it takes a job at this time, given its jobs and its bytes with those that are not written yet.
    pub(super) fn is_open(&self, jobs: usize, bytes: u64, at_ms: u64) -> bool {
        let is_young = at_ms <= self.first_ms + OPEN_MS_MAX;
        jobs < JOBS_MAX && bytes < if is_young { OPEN_BYTES_MAX } else { SMALL_BYTES_MAX }
    }

    /// An elapsed time after which it has no event.
    pub(super) fn changed_ms(&self, wall_offset_ms: i64) -> u64 {
        let at_start_ms = (self.modified_ms + SKEW_MS_MAX).saturating_add_signed(wall_offset_ms.saturating_neg());
        if self.written_index > 0 { self.written_ms } else { at_start_ms }
    }
}

impl Folder {
    pub(super) fn file(&self, first_id: Index, kind: &str) -> PathBuf {
        self.path.join(format!("{first_id}.{kind}"))
    }

    /// As much of a segment as can be read. [`Contents`] notices what is missing.
    pub(super) fn read(&self, segment: &Segment) -> Vec<u8> {
        format::read(&self.file(segment.first_id, JOBS), segment.bytes).unwrap_or_default()
    }

    pub(super) fn header(&self, queue: &str, segment: &Segment) -> Vec<u8> {
        let header = Header { queue: queue.to_owned(), owner: segment.owner.to_string(), first_ms: segment.first_ms };
        format::block(&record::encode(&header), self.seed)
    }

    pub(super) fn load(&self, first_id: Index) -> Option<(String, Segment)> {
        let path = self.file(first_id, JOBS);
        let start = format::read(&path, START_BYTES).ok()?;
        let Header { queue, owner, first_ms } = rmp_serde::from_slice(format::first_block(&start, self.seed)?).ok()?;
        let metadata = fs::metadata(path).ok()?;
        let modified_ms = metadata.modified().ok()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let last_ms = format::latest_ms(&start).max(first_ms + OPEN_MS_MAX);
        let segment = Segment { first_id, owner: owner.into(), first_ms, last_ms, ..Segment::default() };
        Some((queue, Segment { bytes: metadata.len(), modified_ms, ..segment }))
    }

    pub(super) fn append(&self, queue: &str, segment: &mut Segment, events: &[u8]) -> io::Result<()> {
        let is_new = segment.bytes == 0;
        let mut bytes = format::block(events, self.seed);
        if is_new {
            fs::create_dir_all(&self.path)?;
            bytes.splice(0..0, self.header(queue, segment));
        }
        let mut file = OpenOptions::new().append(true).create(is_new).open(self.file(segment.first_id, JOBS))?;
        file.write_all(&bytes)?;
        segment.bytes += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn replace(&self, path: PathBuf, bytes: &[u8], syncs: bool) -> io::Result<()> {
        fs::create_dir_all(&self.path)?;
        let draft = Draft::write(self.path.join("draft"), bytes)?;
        let replaced = if syncs { draft.replace(&path) } else { draft.replace_without_sync(&path) };
        replaced.map(drop)
    }

    pub(super) fn drop_keys(&self, segment: &mut Segment) {
        if std::mem::take(&mut segment.has_keys) {
            let _ = fs::remove_file(self.file(segment.first_id, KEYS));
        }
    }

    pub(super) fn write_keys(&self, segment: &mut Segment) {
        let hashes = if segment.is_keyless { Some(Vec::new()) } else { self.read_key_hashes(segment) };
        // Without the file, a search reads the segment itself, and notices any damage.
        if let Some(hashes) = hashes {
            let _ = fs::write(self.file(segment.first_id, KEYS), format::block(&hashes, self.seed));
        }
        segment.has_keys = true;
    }

    /// None if the segment is damaged.
    fn read_key_hashes(&self, segment: &Segment) -> Option<Vec<u8>> {
        let file = self.read(segment);
        let contents = Contents::of(&file, segment.bytes, self.seed);
        let mut hashes = Vec::new();
        for event in contents.events.iter().filter(|event| event.is_send()) {
            if let Some(What::Sent(sent)) = event.what() {
                hashes.extend(keys_of(&sent).flat_map(format::key_hash));
            }
        }
        (!contents.is_damaged).then_some(hashes)
    }

    pub(super) fn filling(&self, segment: &mut Segment) -> (usize, Index) {
        if let Some(filling) = segment.filling {
            return filling;
        }
        let file = self.read(segment);
        let sends = Contents::of(&file, segment.bytes, self.seed).events.into_iter().filter(|event| event.is_send());
        let filling = sends.fold((0, segment.first_id), |(jobs, last_id), send| (jobs + 1, last_id.max(send.id)));
        *segment.filling.insert(filling)
    }
}

/// The keys by which a job can be looked up.
pub(super) fn keys_of(sent: &Sent) -> impl Iterator<Item = &str> {
    [sent.unique.as_str(), sent.task_id.as_str()].into_iter().filter(|key| !key.is_empty())
}

//! Fills the gaps of a group's history with the jobs of another replica.
//!
//! Replicas cut their segments at different jobs, so they exchange events and not files. The receiver appends those that
//! it lacks, as if it had recorded them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_primitives::ledger::Identity;
use trine_queue::history::{Copied, CopiedJobs, Event, Gap, Lacks, Point, Wanted, What};

use super::erased::Erased;
use super::format::{self, Contents, Stored};
use super::group::GroupHistory;
use super::segment::{Folder, JOBS, Segment};

/// A page ends with the job that brings it to these bytes, or after so many segments.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_SEGMENTS_MAX: usize = 256;
/// A job that has failed without end takes no more of a page. It loses the events in its middle.
const JOB_BYTES_MAX: usize = 1 << 20;

/// A page for another replica that is ready to read its files.
#[derive(Debug)]
pub struct Page {
    folder: Folder,
    erased: Arc<Erased>,
    /// Each with the time of its last send.
    segments: Vec<(Arc<str>, Segment, u64)>,
    from: (String, Index),
    copied: Copied,
}

/// The files to which a page was appended.
#[derive(Debug)]
pub struct Appended(Vec<PathBuf>);

/// The sending side.
impl GroupHistory {
    /// Prepares a page. It has no job for a gap that this replica has too. This reads no file.
    pub fn page(&self, wanted: &Wanted) -> Page {
        let lacks_too = |gap: &Gap| self.gaps().iter().any(|own| own.from_ms <= gap.from_ms && gap.to_ms <= own.to_ms);
        let gaps = Vec::from_iter(wanted.gaps.iter().filter(|gap| !lacks_too(gap)));
        let (first_queue, first_id) = &wanted.from;
        let mut page = Page {
            folder: self.folder.clone(),
            erased: Arc::clone(&self.erased),
            segments: Vec::new(),
            from: wanted.from.clone(),
            copied: Copied { lacks: self.coverage.lacks(), ..Copied::default() },
        };
        for (queue, segments) in self.queues.range(Arc::<str>::from(first_queue.as_str())..) {
            let with_first_id = segments.range(..=first_id).next_back().filter(|_| **queue == **first_queue);
            for (id, segment) in segments.range(with_first_id.map_or(0, |(id, _)| *id)..) {
                let changed_ms = segment.changed_ms(self.wall_offset_ms);
                let is_in_gap = gaps.iter().any(|gap| segment.first_ms <= gap.to_ms && gap.from_ms <= changed_ms);
                if !is_in_gap || changed_ms < wanted.changed_since_ms {
                    continue;
                }
                if page.segments.len() == PAGE_SEGMENTS_MAX {
                    page.copied.next = Some((queue.to_string(), *id));
                    return page;
                }
                page.segments.push((Arc::clone(queue), segment.clone(), self.last_ms(segment)));
            }
        }
        page
    }
}

impl Page {
    /// Reads the files.
    pub fn read(mut self) -> Copied {
        let mut bytes = 0;
        for (queue, segment, last_ms) in &self.segments {
            let file = self.folder.read(segment);
            let contents = Contents::of(&file, segment.bytes, self.folder.seed);
            if contents.is_damaged {
                self.copied.lacks.gaps.push(Gap { from_ms: segment.first_ms, to_ms: *last_ms });
            }
            let first_id = if **queue == *self.from.0 { self.from.1 } else { 0 };
            let mut by_job = BTreeMap::<Index, Vec<Stored<'_>>>::new();
            for event in contents.events.iter().filter(|it| it.id >= first_id && !self.erased.has(queue, it.id)) {
                by_job.entry(event.id).or_default().push(*event);
            }
            let (mut events, mut next) = (Vec::new(), None);
            for (id, of_job) in by_job {
                if bytes + events.len() >= PAGE_BYTES {
                    next = Some((queue.to_string(), id));
                    break;
                }
                push_job(&mut events, of_job);
            }
            bytes += events.len();
            let owner = segment.owner.to_string();
            self.copied.jobs.push(CopiedJobs { queue: queue.to_string(), owner, events: events.into() });
            if next.is_some() {
                return Copied { next, ..self.copied };
            }
        }
        self.copied
    }
}

/// Adds the events of one job, its send first.
fn push_job(events: &mut Vec<u8>, mut of_job: Vec<Stored<'_>>) {
    of_job.sort_by_key(|event| !event.is_send());
    let total: usize = of_job.iter().map(|event| event.bytes.len()).sum();
    let mut offset = 0;
    for event in of_job {
        if offset < JOB_BYTES_MAX / 2 || total - offset <= JOB_BYTES_MAX / 2 + event.bytes.len() {
            events.extend_from_slice(event.bytes);
        }
        offset += event.bytes.len();
    }
}

/// The receiving side.
impl GroupHistory {
    /// The times in which this replica may have missed events of any queue.
    pub fn gaps(&self) -> &[Gap] {
        &self.coverage.gaps
    }

    /// The last entry whose events were appended.
    pub fn written(&self) -> Point {
        self.written
    }

    /// Appends the events of another replica that this one lacks.
    pub fn add_copied(&mut self, copied: &[CopiedJobs]) -> Appended {
        let mut paths = Vec::new();
        for CopiedJobs { queue, owner, events } in copied {
            let theirs = Vec::from_iter(format::events_in(events));
            let (Some(first), Some(last)) = (theirs.first(), theirs.last()) else { continue };
            let files = self.files_with(queue, first.id, last.id);
            let contents = files.iter().map(|file| Contents::of(file, 0, self.folder.seed));
            let mut known = BTreeSet::from_iter(contents.flat_map(|contents| contents.events));
            let (queue, sender) = (Arc::<str>::from(queue.as_str()), Identity::named(owner));
            let new = theirs.into_iter().filter(|event| known.insert(*event)).filter_map(|event| {
                let mut what = event.what()?;
                if let What::Sent(sent) = &mut what {
                    sent.sender = sender.clone();
                }
                Some(Event { queue: Arc::clone(&queue), id: event.id, at_ms: event.at_ms, what })
            });
            let first_ids = self.append(new.collect());
            paths.extend(first_ids.into_iter().map(|first_id| self.folder.file(first_id, JOBS)));
        }
        paths.extend((!paths.is_empty()).then(|| self.folder.path.clone()));
        Appended(paths)
    }

    /// The bytes of the segments that may have jobs with these ids.
    fn files_with(&self, queue: &str, first_id: Index, last_id: Index) -> Vec<Vec<u8>> {
        let Some(segments) = self.queues.get(queue) else { return Vec::new() };
        let from = segments.range(..=first_id).next_back().map_or(first_id, |(id, _)| *id);
        segments.range(from..=last_id.max(from)).map(|(_, segment)| self.folder.read(segment)).collect()
    }

    /// Notes that all pages of another replica are appended and durable.
    pub fn fill_gaps(&mut self, other: &Lacks) {
        self.coverage.fill(other);
    }
}

impl Appended {
    /// Makes the files durable. This needs no lock on the history.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn sync(self) -> io::Result<()> {
        self.0.into_iter().try_for_each(|path| match File::open(path) {
            // The segment was evicted or erased meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            file => trine_platform::sync_all(&file?),
        })
    }
}

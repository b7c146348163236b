//! The segments of one group: appends events to them, and deletes what was erased or has expired.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_primitives::record;
use trine_queue::history::{Batch, Erasure, Event, Life, Point, Retentions, Sent, Start, What};

use super::coverage::Coverage;
use super::format::{self, Contents, HEADER_BYTES_MAX, Header};
use crate::Draft;

/// A segment takes new jobs until it has so many, or these bytes, or this age. A lookup reads a whole segment.
const SEGMENT_JOBS_MAX: usize = 4_096;
const SEGMENT_OPEN_BYTES_MAX: u64 = 2 << 20;
const SEGMENT_OPEN_MS_MAX: u64 = 3_600_000;
/// Jobs can fail without end. So from this size on a segment takes no tracebacks, and from the next only ends.
const TRACEBACKS_UP_TO_BYTES: u64 = 32 << 20;
const ATTEMPTS_UP_TO_BYTES: u64 = 48 << 20;
/// Time between two checks of a segment for expired jobs. Most are done with after the first one.
const EXPIRY_EVERY_MS: u64 = 3_600_000;
/// Segments that one round of upkeep reads for each of its two tasks. Appends wait meanwhile.
const UPKEEP_SEGMENTS_MAX: usize = 16;
/// The system has written an append to disk after this time. Linux takes up to 35 s by default.
const WRITE_BACK_MS: u64 = 60_000;
const COVERAGE_FILE: &str = "coverage";
pub(super) const JOBS: &str = "jobs";
pub(super) const KEYS: &str = "keys";

/// A job that is old and has not ended, as far as the history knows. Its end may have fallen into a gap.
pub type Unfinished = (Arc<str>, Index);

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
    is_keyless: bool,
    /// Its number of jobs, and the last of them. After a start, that is read only if it is needed.
    filling: Option<(usize, Index)>,
    checked_ms: u64,
    /// The entry up to which the group had come at the last append.
    written_index: Index,
}

/// The files of one group.
#[derive(Clone, Debug)]
pub(super) struct Folder {
    path: PathBuf,
    pub(super) seed: u64,
}

#[derive(Debug)]
pub struct GroupHistory {
    pub(super) folder: Folder,
    /// The segments of each queue, by their first ids.
    pub(super) queues: BTreeMap<Arc<str>, BTreeMap<Index, Segment>>,
    pub(super) coverage: Coverage,
    saved: Coverage,
    /// The last entry whose events were appended.
    written: Point,
    /// An earlier `written`, and the monotonic time from which it is durable.
    settling: (Point, u64),
    /// None until the group keeps a history. No file is written then.
    pub(super) retentions: Option<Arc<Retentions>>,
    pub(super) wall_offset_ms: i64,
    /// The last error of a file, for the log.
    pub error: Option<io::Error>,
}

impl Folder {
    pub(super) fn file(&self, first_id: Index, kind: &str) -> PathBuf {
        self.path.join(format!("{first_id}.{kind}"))
    }

    /// As much of a segment as can be read. [`Contents`] notices what is missing.
    pub(super) fn read(&self, segment: &Segment) -> Vec<u8> {
        format::read(&self.file(segment.first_id, JOBS), segment.bytes).unwrap_or_default()
    }

    fn header(&self, queue: &str, segment: &Segment) -> Vec<u8> {
        let header = Header { queue: queue.to_owned(), owner: segment.owner.to_string(), first_ms: segment.first_ms };
        format::block(&record::encode(&header), self.seed)
    }

    fn load(&self, first_id: Index) -> Option<(String, Segment)> {
        let path = self.file(first_id, JOBS);
        let start = format::read(&path, HEADER_BYTES_MAX).ok()?;
        let Header { queue, owner, first_ms } = rmp_serde::from_slice(format::first_block(&start, self.seed)?).ok()?;
        let bytes = fs::metadata(path).ok()?.len();
        let last_ms = first_ms + SEGMENT_OPEN_MS_MAX;
        Some((queue, Segment { first_id, owner: owner.into(), first_ms, last_ms, bytes, ..Segment::default() }))
    }

    fn append(&self, queue: &str, segment: &mut Segment, events: &[u8]) -> io::Result<()> {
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

    fn replace(&self, path: PathBuf, bytes: &[u8], syncs: bool) -> io::Result<()> {
        fs::create_dir_all(&self.path)?;
        let draft = Draft::write(self.path.join("draft"), bytes)?;
        let replaced = if syncs { draft.replace(&path) } else { draft.replace_without_sync(&path) };
        replaced.map(drop)
    }

    fn drop_keys(&self, segment: &mut Segment) {
        if std::mem::take(&mut segment.has_keys) {
            let _ = fs::remove_file(self.file(segment.first_id, KEYS));
        }
    }

    fn write_keys(&self, segment: &mut Segment) {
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

    fn filling(&self, segment: &Segment) -> (usize, Index) {
        segment.filling.unwrap_or_else(|| {
            let file = self.read(segment);
            let sends =
                Contents::of(&file, segment.bytes, self.seed).events.into_iter().filter(|event| event.is_send());
            sends.fold((0, segment.first_id), |(jobs, last_id), send| (jobs + 1, last_id.max(send.id)))
        })
    }
}

impl GroupHistory {
    pub(super) fn open(path: PathBuf, seed: u64) -> Self {
        let stored = fs::read(path.join(COVERAGE_FILE)).unwrap_or_default();
        let saved: Coverage =
            format::first_block(&stored, seed).and_then(|bytes| rmp_serde::from_slice(bytes).ok()).unwrap_or_default();
        let mut names = BTreeSet::from_iter(crate::names_in(&path).unwrap_or_default());
        let ids = Vec::from_iter(names.iter().filter_map(|name| name.strip_suffix(".jobs")?.parse::<Index>().ok()));
        let mut group = Self {
            folder: Folder { path, seed },
            queues: BTreeMap::new(),
            coverage: saved.clone(),
            written: saved.durable,
            settling: (saved.durable, 0),
            saved,
            retentions: None,
            wall_offset_ms: 0,
            error: None,
        };
        for first_id in ids {
            let Some((queue, mut segment)) = group.folder.load(first_id) else {
                // Nothing says which jobs it had.
                group.note_damage(0, group.written.at_ms);
                continue;
            };
            names.remove(&format!("{first_id}.{JOBS}"));
            segment.has_keys = names.remove(&format!("{first_id}.{KEYS}"));
            group.queues.entry(queue.into()).or_default().insert(first_id, segment);
        }
        if group.bytes() < std::mem::take(&mut group.coverage.closed_bytes) {
            group.note_damage(0, group.written.at_ms);
        }
        for leftover in names.iter().filter(|name| *name != COVERAGE_FILE) {
            let _ = fs::remove_file(group.folder.path.join(leftover));
        }
        for segments in group.queues.values_mut() {
            let mut next_ms = u64::MAX;
            for segment in segments.values_mut().rev() {
                segment.last_ms = segment.last_ms.min(next_ms);
                next_ms = segment.first_ms;
            }
        }
        group
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = (&Arc<str>, &Segment)> {
        self.queues.iter().flat_map(|(queue, segments)| segments.values().map(move |segment| (queue, segment)))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments().map(|(_, segment)| segment.bytes).sum()
    }

    /// The elapsed time. An idle group has no entries that would tell it.
    pub(super) fn now_ms(&self, wall_ms: u64) -> u64 {
        self.written.at_ms.max(wall_ms.saturating_add_signed(self.wall_offset_ms.saturating_neg()))
    }

    /// When the last job of a segment was sent at the latest.
    pub(super) fn last_ms(&self, segment: &Segment) -> u64 {
        segment.last_ms.min(self.written.at_ms).max(segment.first_ms)
    }

    /// Appends a batch, and performs its erasures. Without `has_room`, its events leave a gap.
    pub fn write(&mut self, mut batch: Batch, has_room: bool) {
        if let Some(start) = &batch.start {
            let performed = self.written.index.min(start.after.index);
            batch.erasures.retain(|erasure| erasure.index > performed);
            self.start(start);
        }
        self.coverage.since_ms = self.coverage.since_ms.max(batch.began_ms);
        self.retentions = batch.retentions;
        self.wall_offset_ms = batch.wall_offset_ms;
        if batch.through.index > self.written.index {
            self.written = batch.through;
        }
        if has_room {
            self.append(batch.events);
        } else if !batch.events.is_empty() {
            self.coverage.add_gap(0, batch.through.at_ms);
        }
        batch.erasures.iter().for_each(|erasure| self.erase(erasure));
    }

    fn start(&mut self, start: &Start) {
        if start.forgotten_index > self.written.index {
            let _ = fs::remove_dir_all(&self.folder.path);
            *self = Self::open(self.folder.path.clone(), self.folder.seed);
            self.queues.clear();
        }
        if start.after.index > self.written.index {
            self.coverage.add_gap(self.written.at_ms, start.after.at_ms);
        } else if start.after.index > 0 {
            // The replay writes erased jobs again, so their erasures no longer count as performed.
            self.written = start.after;
        }
    }

    fn append(&mut self, events: Vec<Event>) {
        // The encoded events for each segment, by its first id.
        let mut blocks = BTreeMap::<Index, (Arc<str>, Vec<u8>)>::new();
        for Event { queue, id, at_ms, mut what } in events {
            if let What::Sent(sent) = &mut what {
                sent.read_body();
                let unwritten = |first_id| blocks.get(&first_id).map_or(0, |(_, block)| block.len() as u64);
                self.place_job(&queue, id, at_ms, sent, &unwritten);
            }
            let Some((_, segment)) = self.queues.get(&queue).and_then(|segments| segments.range(..=id).next_back())
            else {
                continue;
            };
            let is_beyond = segment.filling.is_some_and(|(_, last_id)| id > last_id);
            if !is_beyond && make_fit(&mut what, segment.bytes) {
                let (_, block) = blocks.entry(segment.first_id).or_insert_with(|| (queue, Vec::new()));
                format::push_event(block, id, at_ms, &what);
            }
        }
        for (first_id, (queue, block)) in blocks {
            let Some(segment) = self.queues.get_mut(&queue).and_then(|it| it.get_mut(&first_id)) else { continue };
            segment.written_index = self.written.index;
            if let Err(error) = self.folder.append(&queue, segment, &block) {
                self.give_up(&queue, first_id, error);
            }
        }
    }

    /// Counts a job in the segment before it, or begins a segment with it.
    fn place_job(&mut self, queue: &Arc<str>, id: Index, at_ms: u64, sent: &Sent, unwritten: &dyn Fn(Index) -> u64) {
        let is_keyless = keys_of(sent).next().is_none();
        let segments = self.queues.entry(Arc::clone(queue)).or_default();
        if let Some((_, segment)) = segments.range_mut(..=id).next_back() {
            let (jobs, last_id) = self.folder.filling(segment);
            let is_open = jobs < SEGMENT_JOBS_MAX
                && segment.bytes + unwritten(segment.first_id) < SEGMENT_OPEN_BYTES_MAX
                && at_ms <= segment.first_ms + SEGMENT_OPEN_MS_MAX;
            let is_repeated = id <= last_id;
            if is_open || is_repeated {
                segment.filling = Some((jobs + usize::from(!is_repeated), last_id.max(id)));
                segment.last_ms = if is_repeated { segment.last_ms } else { at_ms };
                segment.is_keyless &= is_keyless;
                return self.folder.drop_keys(segment);
            }
            segment.last_ms = segment.last_ms.min(at_ms);
        }
        let first = Segment {
            first_id: id,
            owner: sent.sender.as_str().into(),
            first_ms: at_ms,
            last_ms: at_ms,
            ..Segment::default()
        };
        segments.insert(id, Segment { filling: Some((1, id)), is_keyless, ..first });
    }

    fn note_damage(&mut self, from_ms: u64, to_ms: u64) {
        self.coverage.add_gap(from_ms, to_ms);
        self.error = Some(io::Error::other(format!("a file in {} is damaged or missing", self.folder.path.display())));
    }

    /// Deletes a segment that cannot be written. That also frees room, if the disk is full.
    fn give_up(&mut self, queue: &str, first_id: Index, error: io::Error) {
        self.error = Some(error);
        if let Some(segment) = self.remove(queue, first_id) {
            self.coverage.add_gap(segment.first_ms, self.last_ms(&segment));
        }
    }

    pub(super) fn remove(&mut self, queue: &str, first_id: Index) -> Option<Segment> {
        let segments = self.queues.get_mut(queue)?;
        let mut segment = segments.remove(&first_id)?;
        if segments.is_empty() {
            self.queues.remove(queue);
        }
        self.folder.drop_keys(&mut segment);
        if let Err(error) = fs::remove_file(self.folder.file(first_id, JOBS)) {
            self.error.get_or_insert(error);
        }
        Some(segment)
    }

    fn erase(&mut self, erasure: &Erasure) {
        for queue in Vec::from_iter(self.queues.keys().filter(|queue| erasure.covers(queue)).cloned()) {
            let mut reached = Vec::from_iter(self.queues[&queue].range(..=erasure.last).map(|(first_id, _)| *first_id));
            if let Some(newest) = reached.pop() {
                self.retain(&queue, newest, &mut |id, _| !(erasure.first..=erasure.last).contains(&id));
            }
            for first_id in reached.into_iter().filter(|first_id| *first_id >= erasure.first) {
                self.remove(&queue, first_id);
            }
        }
    }

    /// Rewrites a segment with only these jobs, and without any damage.
    fn retain(&mut self, queue: &str, first_id: Index, keeps: &mut dyn FnMut(Index, &Life) -> bool) {
        let mut segment = self.queues[queue][&first_id].clone();
        let file = self.folder.read(&segment);
        let contents = Contents::of(&file, segment.bytes, self.folder.seed);
        let lives = contents.lives(queue, &|_| true);
        let kept = BTreeSet::from_iter(lives.filter(|(id, life)| keeps(*id, life)).map(|(id, _)| id));
        let events = Vec::from_iter(contents.events.iter().filter(|it| kept.contains(&it.id)).map(|it| it.bytes));
        if contents.is_damaged {
            self.note_damage(segment.first_ms, self.last_ms(&segment));
        }
        if events.is_empty() {
            self.remove(queue, first_id);
        } else if contents.is_damaged || events.len() < contents.events.len() {
            let bytes =
                [self.folder.header(queue, &segment), format::block(&events.concat(), self.folder.seed)].concat();
            // The coverage says that these jobs are on disk, so the old file has to stay until the new one is.
            if let Err(error) = self.folder.replace(self.folder.file(first_id, JOBS), &bytes, true) {
                return self.give_up(queue, first_id, error);
            }
            segment.bytes = bytes.len() as u64;
            self.folder.drop_keys(&mut segment);
            self.queues.entry(queue.into()).or_default().insert(first_id, segment);
        }
    }

    /// Deletes expired jobs, indexes full segments, and saves the coverage. Call this about every second.
    pub fn upkeep(&mut self, wall_ms: u64, mono_ms: u64) -> Vec<Unfinished> {
        let Some(retentions) = self.retentions.clone() else { return Vec::new() };
        let now_ms = self.now_ms(wall_ms);
        let unfinished = self.expire(&retentions, now_ms);
        let full = self.queues.values_mut().flat_map(|segments| segments.values_mut().rev().skip(1));
        for segment in full.filter(|segment| !segment.has_keys).take(UPKEEP_SEGMENTS_MAX) {
            self.folder.write_keys(segment);
        }
        self.coverage.evicted_ms.retain(|queue, sent_ms| *sent_ms + retentions.of(queue).keep_ms > now_ms);
        if mono_ms >= self.settling.1 {
            self.coverage.durable = self.settling.0;
            self.settling = (self.written, mono_ms + WRITE_BACK_MS);
        }
        self.save_coverage();
        unfinished
    }

    fn expire(&mut self, retentions: &Retentions, now_ms: u64) -> Vec<Unfinished> {
        let mut due = Vec::new();
        for (queue, segments) in &mut self.queues {
            let keep_ms = retentions.age_ms_max(queue, now_ms);
            // Most jobs end within a minute, and then the whole segment can go without a rewrite.
            let is_due = |it: &&mut Segment| {
                keep_ms == 0
                    || now_ms > (it.last_ms + keep_ms + keep_ms.min(60_000)).max(it.checked_ms + EXPIRY_EVERY_MS)
            };
            for segment in segments.values_mut().filter(is_due).take(UPKEEP_SEGMENTS_MAX - due.len()) {
                segment.checked_ms = now_ms;
                due.push((Arc::clone(queue), segment.first_id, keep_ms));
            }
        }
        let mut unfinished = Vec::new();
        for (queue, first_id, keep_ms) in due {
            self.retain(&queue, first_id, &mut |id, life| {
                if life.left_ms.is_none() {
                    unfinished.push((Arc::clone(&queue), id));
                }
                !has_expired(life, keep_ms, now_ms)
            });
        }
        unfinished
    }

    fn save_coverage(&mut self) {
        if self.coverage == self.saved {
            return;
        }
        let bytes = format::block(&record::encode(&self.coverage), self.folder.seed);
        match self.folder.replace(self.folder.path.join(COVERAGE_FILE), &bytes, false) {
            Ok(()) => self.saved = self.coverage.clone(),
            Err(error) => self.error = Some(error),
        }
    }

    /// Makes everything durable, so that a restart leaves no gap.
    pub fn close(&mut self) {
        if self.retentions.is_none() {
            return;
        }
        self.coverage.closed_bytes = self.bytes();
        let recent = self.segments().filter(|(_, segment)| segment.written_index > self.coverage.durable.index);
        let files = Vec::from_iter(recent.map(|(_, segment)| self.folder.file(segment.first_id, JOBS)));
        let folder = Some(self.folder.path.clone()).filter(|path| path.exists());
        match files.into_iter().chain(folder).try_for_each(|path| trine_platform::sync_all(&File::open(path)?)) {
            Ok(()) => self.coverage.durable = self.written,
            Err(error) => self.error = Some(error),
        }
        self.save_coverage();
    }
}

/// The keys by which a job can be looked up.
fn keys_of(sent: &Sent) -> impl Iterator<Item = &str> {
    [sent.unique.as_str(), sent.task_id.as_str()].into_iter().filter(|key| !key.is_empty())
}

/// A job that is in its queue never expires, however long it waits or lies dead.
pub(super) fn has_expired(life: &Life, keep_ms: u64, now_ms: u64) -> bool {
    keep_ms == 0 || life.left_ms.is_some_and(|left_ms| left_ms + keep_ms < now_ms)
}

/// Shortens an event for a segment of this size. Returns false if it is left out.
fn make_fit(what: &mut What, segment_bytes: u64) -> bool {
    let is_full = segment_bytes >= ATTEMPTS_UP_TO_BYTES;
    match what {
        What::Reported(report) if segment_bytes >= TRACEBACKS_UP_TO_BYTES => report.traceback.clear(),
        What::Ended { state, ending, .. } if is_full => {
            ending.iter_mut().for_each(|ending| ending.steps.clear());
            return *state != trine_protocol::queue::JobState::Dead;
        }
        What::Missing => return true,
        _ => {}
    }
    !is_full
}

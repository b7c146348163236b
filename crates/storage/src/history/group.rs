//! The segments of one group: appends events to them, and deletes what was erased or has expired.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_primitives::record;
use trine_queue::history::{Batch, Erasure, Event, Life, Point, Retentions, Sent, Start, What};

use super::coverage::Coverage;
use super::erased::Erased;
use super::format::{self, Contents};
use super::segment::{Folder, JOBS, KEYS, OPEN_MS_MAX, Segment, keys_of};
use super::{Cause, Loss};

/// Jobs can fail without end. So from this size on a segment takes no tracebacks or logs, and from the next only ends.
const TRACEBACKS_UP_TO_BYTES: u64 = 32 << 20;
const ATTEMPTS_UP_TO_BYTES: u64 = 48 << 20;
/// Time between two checks of a segment for expired jobs. Most are done with after the first one.
const EXPIRY_EVERY_MS: u64 = 3_600_000;
/// Segments that one round of upkeep reads for each of its two tasks. Appends wait meanwhile.
const UPKEEP_SEGMENTS_MAX: usize = 16;
/// The system has written an append to disk after this time. Linux takes up to 35 s by default.
const WRITE_BACK_MS: u64 = 60_000;
const COVERAGE_FILE: &str = "coverage";
/// Once files wait for so many erasures, they are rewritten without being asked. The group's state has to remember all of
/// them until then.
const WAITING_ERASURES_MAX: usize = 2_000;

/// A job that is old and has not ended, as far as the history knows. Its end may have fallen into a gap.
pub type Unfinished = (Arc<str>, Index);

#[derive(Debug)]
pub struct GroupHistory {
    pub(super) folder: Folder,
    /// The segments of each queue, by their first ids.
    pub(super) queues: BTreeMap<Arc<str>, BTreeMap<Index, Segment>>,
    pub(super) coverage: Coverage,
    saved: Coverage,
    /// The last entry whose events were appended.
    pub(super) written: Point,
    pub(super) erased: Arc<Erased>,
    /// `erased` or the files have the erasures up to this entry.
    erased_through: Index,
    /// The erasures since no file last had an erased job.
    waiting_erasures: usize,
    /// An earlier `written`, and the monotonic time from which it is durable.
    settling: (Point, u64),
    /// None until the group keeps a history. No file is written then.
    pub(super) retentions: Option<Arc<Retentions>>,
    pub(super) wall_offset_ms: i64,
    /// What was dropped since somebody has last taken this.
    pub losses: Vec<Loss>,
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
            erased: Arc::default(),
            erased_through: saved.erasing_after.unwrap_or(Index::MAX).min(saved.durable.index),
            waiting_erasures: 0,
            settling: (saved.durable, 0),
            saved,
            retentions: None,
            wall_offset_ms: 0,
            losses: Vec::new(),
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

    /// Appends a batch, and hides the jobs of its erasures. Without `has_room`, its events leave a gap.
    pub fn write(&mut self, mut batch: Batch, has_room: bool) {
        let mut performed = 0;
        if let Some(start) = &batch.start {
            performed = self.erased_through.min(start.after.index);
            self.start(start);
        }
        self.coverage.since_ms = self.coverage.since_ms.max(batch.began_ms);
        self.retentions = batch.retentions.take();
        self.wall_offset_ms = batch.wall_offset_ms;
        if batch.through.index > self.written.index {
            self.written = batch.through;
        }
        batch.dropped.iter().for_each(|(queue, gap)| self.coverage.add_dropped(queue, *gap));
        for erasure in &batch.erasures {
            Arc::make_mut(&mut self.erased).add(erasure);
            if erasure.index > performed {
                self.erase(erasure);
            }
        }
        self.erased_through = self.written.index;
        if has_room {
            batch.read_bodies();
            self.append(batch.events);
        } else if !batch.events.is_empty() {
            self.coverage.add_gap(0, batch.through.at_ms);
            self.lose(Cause::Disk, batch.bytes() as u64, "new events, because the disk is nearly full".to_owned());
        }
    }

    fn start(&mut self, start: &Start) {
        if start.forgotten_index > self.erased_through {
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

    /// Appends events whose bodies are read. Returns the first ids of the segments that have got some.
    pub(super) fn append(&mut self, events: Vec<Event>) -> Vec<Index> {
        // The encoded events for each segment, by its first id.
        let mut blocks = BTreeMap::<Index, (Arc<str>, Vec<u8>)>::new();
        for Event { queue, id, at_ms, mut what } in events {
            if self.erased.has(&queue, id) {
                continue;
            }
            if let What::Sent(sent) = &what {
                let unwritten = |first_id| blocks.get(&first_id).map_or(0, |(_, block)| block.len() as u64);
                self.place_job(&queue, id, at_ms, sent, &unwritten);
            }
            let segments = self.queues.get_mut(&queue);
            let Some((_, segment)) = segments.and_then(|segments| segments.range_mut(..=id).next_back()) else {
                continue;
            };
            let (_, last_id) = self.folder.filling(segment);
            if id <= last_id && make_fit(&mut what, segment.bytes) {
                let (_, block) = blocks.entry(segment.first_id).or_insert_with(|| (queue, Vec::new()));
                format::push_event(block, id, at_ms, &what);
                if let What::Sent(sent) = what
                    && let Some(original) = sent.original
                {
                    format::push_event(block, id, at_ms, &What::Original(Box::new(original)));
                }
            }
        }
        for (first_id, (queue, block)) in &blocks {
            let Some(segment) = self.queues.get_mut(queue).and_then(|it| it.get_mut(first_id)) else { continue };
            segment.written_ms = segment.changed_ms(self.wall_offset_ms).max(self.written.at_ms);
            segment.written_index = self.written.index;
            if let Err(error) = self.folder.append(queue, segment, block) {
                self.give_up(queue, *first_id, &error);
            }
        }
        blocks.into_keys().collect()
    }

    /// Counts a job in the segment before it, or begins a segment with it.
    fn place_job(&mut self, queue: &Arc<str>, id: Index, at_ms: u64, sent: &Sent, unwritten: &dyn Fn(Index) -> u64) {
        let is_keyless = keys_of(sent).next().is_none();
        let segments = self.queues.entry(Arc::clone(queue)).or_default();
        if let Some((_, segment)) = segments.range_mut(..=id).next_back() {
            let (jobs, last_id) = self.folder.filling(segment);
            // A segment that went on after a gap would later get all jobs of that gap, however many they are.
            let follows_gap = self.coverage.gaps.iter().any(|gap| segment.first_ms < gap.to_ms && gap.to_ms <= at_ms);
            let is_open = !follows_gap && segment.is_open(jobs, segment.bytes + unwritten(segment.first_id), at_ms);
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
            written_index: self.written.index,
            ..Segment::default()
        };
        segments.insert(id, Segment { filling: Some((1, id)), is_keyless, ..first });
    }

    pub(super) fn lose(&mut self, cause: Cause, bytes: u64, what: String) {
        match self.losses.iter_mut().find(|loss| loss.cause == cause) {
            Some(loss) => loss.bytes += bytes,
            None => self.losses.push(Loss { cause, bytes, what }),
        }
    }

    fn note_error(&mut self, bytes: u64, error: &io::Error) {
        self.lose(Cause::Damage, bytes, format!("a file in {}: {error}", self.folder.path.display()));
    }

    fn note_damage(&mut self, from_ms: u64, to_ms: u64) {
        self.coverage.add_gap(from_ms, to_ms);
        self.note_error(0, &io::Error::other("it is damaged or missing"));
    }

    /// Deletes a segment that cannot be written. That also frees room, if the disk is full.
    fn give_up(&mut self, queue: &str, first_id: Index, error: &io::Error) {
        self.note_error(self.queues[queue][&first_id].bytes, error);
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
            self.note_error(0, &error);
        }
        Some(segment)
    }

    /// Deletes the segments that have only jobs of an erasure, and marks those that have others too.
    fn erase(&mut self, erasure: &Erasure) {
        let mut is_waiting = self.has_erased_jobs();
        let following = self.queues.range(Arc::<str>::from(erasure.queue.as_str())..).map(|(queue, _)| queue);
        let named = following.take_while(|queue| queue.starts_with(&erasure.queue));
        for queue in Vec::from_iter(named.filter(|queue| erasure.covers(queue)).cloned()) {
            let segments = self.queues.get_mut(&queue).expect("the queue was found");
            let mut reached = segments.range_mut(..=erasure.last).rev();
            let Some((_, newest)) = reached.next() else { continue };
            newest.has_erased = true;
            let older = Vec::from_iter(reached.map(|(first_id, _)| *first_id).take_while(|id| *id >= erasure.first));
            older.into_iter().for_each(|first_id| drop(self.remove(&queue, first_id)));
            let before = erasure.index.saturating_sub(1);
            self.coverage.erasing_after = Some(self.coverage.erasing_after.unwrap_or(before).min(before));
            is_waiting = true;
        }
        // Those that touch no file count too, because they push the others out of the group's state.
        self.waiting_erasures += usize::from(is_waiting);
    }

    /// Whether a file may still have the bytes of an erased job.
    pub fn has_erased_jobs(&self) -> bool {
        self.waiting_erasures > 0
    }

    /// Rewrites a few of the files that have erased jobs, each once for all its erasures. Returns whether more are left.
    pub fn remove_erased(&mut self) -> bool {
        if !self.has_erased_jobs() {
            return false;
        }
        let marked = self.segments().filter(|(_, segment)| segment.has_erased).take(UPKEEP_SEGMENTS_MAX);
        let marked = Vec::from_iter(marked.map(|(queue, segment)| (Arc::clone(queue), segment.first_id)));
        for (queue, first_id) in &marked {
            self.retain(queue, *first_id, &mut |_, _| true);
        }
        if marked.len() < UPKEEP_SEGMENTS_MAX {
            self.waiting_erasures = 0;
            self.coverage.erasing_after = None;
        }
        self.has_erased_jobs()
    }

    /// Rewrites a segment with only these jobs, and without erased ones or any damage.
    fn retain(&mut self, queue: &str, first_id: Index, keeps: &mut dyn FnMut(Index, &Life) -> bool) {
        let segment = self.queues.get_mut(queue).and_then(|it| it.get_mut(&first_id)).expect("the segment is listed");
        segment.has_erased = false;
        let mut segment = segment.clone();
        let file = self.folder.read(&segment);
        let contents = Contents::of(&file, segment.bytes, self.folder.seed);
        let lives = contents.lives(queue, &|id| !self.erased.has(queue, id));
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
                return self.give_up(queue, first_id, &error);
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
        let is_due = self.waiting_erasures >= WAITING_ERASURES_MAX || self.erased.has_too_many();
        if is_due && !self.remove_erased() && self.erased.has_too_many() {
            self.erased = Arc::new(self.erased.newest());
        }
        let full = self.queues.values_mut().flat_map(|segments| segments.values_mut().rev().skip(1));
        for segment in full.filter(|segment| !segment.has_keys).take(UPKEEP_SEGMENTS_MAX) {
            self.folder.write_keys(segment);
        }
        self.coverage.evicted_ms.retain(|queue, sent_ms| *sent_ms + retentions.of(queue).keep_ms > now_ms);
        self.coverage.dropped.retain(|queue, gap| gap.to_ms + retentions.of(queue).keep_ms > now_ms);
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
                // A small segment goes on taking jobs, which must not keep its first ones.
                let sent_ms = it.last_ms.min(it.first_ms + OPEN_MS_MAX);
                keep_ms == 0 || now_ms > (sent_ms + keep_ms + keep_ms.min(60_000)).max(it.checked_ms + EXPIRY_EVERY_MS)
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
            Err(error) => self.note_error(0, &error),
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
            Err(error) => self.note_error(0, &error),
        }
        self.save_coverage();
    }
}

/// A job that is in its queue never expires, however long it waits or lies dead.
pub(super) fn has_expired(life: &Life, keep_ms: u64, now_ms: u64) -> bool {
    keep_ms == 0 || life.left_ms.is_some_and(|left_ms| left_ms + keep_ms < now_ms)
}

/// Shortens an event for a segment of this size. Returns false if it is left out.
fn make_fit(what: &mut What, segment_bytes: u64) -> bool {
    let is_full = segment_bytes >= ATTEMPTS_UP_TO_BYTES;
    match what {
        What::Reported(report) if segment_bytes >= TRACEBACKS_UP_TO_BYTES => {
            (report.traceback, report.log) = Default::default();
        }
        What::Ended { state, ending, .. } if is_full => {
            ending.iter_mut().for_each(|ending| ending.steps.clear());
            return *state != trine_protocol::queue::JobState::Dead;
        }
        What::Missing => return true,
        _ => {}
    }
    !is_full
}

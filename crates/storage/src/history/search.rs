//! Answers a query from the segments of one group, newest first. It works on a copy of their list, so appends go on.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use memchr::memmem::Finder;
use trine_primitives::ids::Index;
use trine_protocol::queue::{JobFilter, JobRecord};
use trine_queue::history::{Gap, Part, Position, Query, abridge};

use super::erased::Erased;
use super::format::{self, Contents};
use super::group::{GroupHistory, has_expired};
use super::segment::{Folder, KEYS, Segment};

/// A search decodes so many jobs at most only to say that it could not search their arguments.
const WITHOUT_ARGUMENTS_MAX: usize = 1_000;
/// The queues that a count names.
const COUNTED_QUEUES_MAX: usize = 50;

/// A search that is ready to read its files.
#[derive(Debug)]
pub struct Search {
    folder: Folder,
    erased: Arc<Erased>,
    /// Those that may have a match, by the time of their last job, newest first.
    candidates: Vec<Candidate>,
    now_ms: u64,
    wall_offset_ms: i64,
    part: Part,
    found: BTreeMap<Position, JobRecord>,
}

#[derive(Debug)]
struct Candidate {
    queue: Arc<str>,
    keep_ms: u64,
    segment: Segment,
    /// When its jobs were sent, by the wall clock.
    sent: Gap,
}

impl GroupHistory {
    /// Prepares a search. This reads no file.
    pub fn search(&self, group: u32, query: &Query, wall_ms: u64) -> Search {
        let Query { scope, filter, before, .. } = query;
        let retentions = self.retentions.clone().unwrap_or_default();
        let now_ms = self.now_ms(wall_ms);
        let wall = |elapsed_ms: u64| elapsed_ms.saturating_add_signed(self.wall_offset_ms);
        let latest_ms = before.as_ref().map_or(u64::MAX, |before| before.sent_ms);
        let latest_ms = latest_ms.min(filter.until_ms.wrapping_sub(1)).min(filter.ended_until_ms.wrapping_sub(1));
        let reads = query.count_max > 0 || query.counts;

        let kept_since_ms = retentions.complete_since_ms(&filter.queue, now_ms).max(self.coverage.since_ms);
        let (mut candidates, mut is_empty) = (Vec::new(), true);
        for (queue, segments) in self.queues.iter().filter(|(queue, _)| scope.has(queue)) {
            is_empty = false;
            let keep_ms = retentions.age_ms_max(queue, now_ms);
            let with_ids =
                BTreeSet::from_iter(filter.ids.iter().filter_map(|id| Some(*segments.range(..=id).next_back()?.0)));
            for segment in segments.values().filter(|it| filter.ids.is_empty() || with_ids.contains(&it.first_id)) {
                let sent = Gap { from_ms: wall(segment.first_ms), to_ms: wall(self.last_ms(segment)) };
                let has_late_event = wall(segment.changed_ms(self.wall_offset_ms)) >= filter.ended_since_ms;
                if reads && sent.to_ms >= filter.since_ms && sent.from_ms <= latest_ms && has_late_event {
                    candidates.push(Candidate { queue: Arc::clone(queue), keep_ms, segment: segment.clone(), sent });
                }
            }
        }
        candidates.sort_by_key(|candidate| Reverse(candidate.sent.to_ms));
        let evictions = self.coverage.evicted_ms.iter().filter(|(queue, _)| scope.has(queue));
        let kept_since_ms = wall(evictions.map(|(_, sent_ms)| *sent_ms).fold(kept_since_ms, u64::max));
        // Old gaps count too, because a job that was sent in one may have only just ended.
        let of_queues = self.coverage.dropped.iter().filter(|(queue, _)| scope.has(queue)).map(|(_, gap)| gap);
        let gaps = self.coverage.gaps.iter().chain(of_queues);
        let gaps = gaps.map(|gap| Gap { from_ms: wall(gap.from_ms), to_ms: wall(gap.to_ms) }).collect();
        Search {
            folder: self.folder.clone(),
            erased: Arc::clone(&self.erased),
            candidates,
            now_ms,
            wall_offset_ms: self.wall_offset_ms,
            part: Part { group, kept_since_ms, gaps, is_empty, ..Part::default() },
            found: BTreeMap::new(),
        }
    }
}

impl Search {
    /// Reads segments until the page is full, or `has_time` says no. It always reads those that reach the query's
    /// position, or the next page would begin at the same place.
    pub fn run(mut self, query: &Query, has_time: &dyn Fn() -> bool) -> Part {
        if query.counts {
            return self.count(has_time);
        }
        let clue = clue_of(&query.filter);
        let start_ms = query.before.as_ref().map_or(u64::MAX, |before| before.sent_ms);
        for candidate in std::mem::take(&mut self.candidates) {
            let last_ms = candidate.sent.to_ms;
            if self.lowest_of_full_page(query).is_some_and(|lowest| lowest.sent_ms > last_ms) {
                break;
            }
            if last_ms + 1 < start_ms && !has_time() {
                self.part.unsearched_ms = Some(last_ms);
                break;
            }
            if self.may_have_key(&candidate.segment, &query.filter.unique) {
                self.read(&candidate, query, &clue);
            }
        }
        Part { jobs: self.found.into_values().collect(), ..self.part }
    }

    /// Counts the records, also expired ones that a file still has.
    fn count(mut self, has_time: &dyn Fn() -> bool) -> Part {
        let count = &mut self.part.count;
        for Candidate { queue, segment, .. } in &self.candidates {
            if !has_time() {
                count.is_partial = true;
                break;
            }
            let file = self.folder.read(segment);
            let events = Contents::of(&file, segment.bytes, self.folder.seed).events.into_iter();
            let sends = events.filter(|event| event.is_send() && !self.erased.has(queue, event.id));
            let jobs = BTreeSet::from_iter(sends.map(|send| send.id)).len() as u64;
            count.records += jobs;
            if jobs > 0 && count.queues.insert(queue.to_string()) && count.queues.len() > COUNTED_QUEUES_MAX {
                count.queues.pop_last();
                count.is_partial = true;
            }
        }
        self.part
    }

    fn lowest_of_full_page(&self, query: &Query) -> Option<&Position> {
        self.found.keys().next().filter(|_| self.found.len() >= query.count_max)
    }

    fn may_have_key(&self, segment: &Segment, key: &str) -> bool {
        if key.is_empty() || !segment.has_keys {
            return true;
        }
        let file = std::fs::read(self.folder.file(segment.first_id, KEYS)).unwrap_or_default();
        let has_key = |hashes| memchr::memmem::find(hashes, &format::key_hash(key)).is_some();
        format::first_block(&file, self.folder.seed).is_none_or(has_key)
    }

    fn read(&mut self, Candidate { queue, keep_ms, segment, sent }: &Candidate, query: &Query, clue: &str) {
        let file = self.folder.read(segment);
        let contents = Contents::of(&file, segment.bytes, self.folder.seed);
        if contents.is_damaged {
            self.part.gaps.push(*sent);
        }
        let wanted = match query.filter.ids.as_slice() {
            [] if clue.is_empty() => None,
            [] => Some(jobs_with(&contents, clue)),
            ids => Some(ids.iter().copied().collect()),
        };
        let mut abridged = BTreeSet::new();
        if !query.filter.text.is_empty() && self.part.without_arguments_ms.len() < WITHOUT_ARGUMENTS_MAX {
            abridged.extend(contents.events.iter().filter(|event| event.may_lack_arguments()).map(|send| send.id));
        }
        let is_wanted = |id| wanted.as_ref().is_none_or(|wanted| wanted.contains(&id)) || abridged.contains(&id);
        for (_, mut life) in contents.lives(queue, &|id| is_wanted(id) && !self.erased.has(queue, id)) {
            if has_expired(&life, *keep_ms, self.now_ms) {
                continue;
            }
            let (has_whole_arguments, rerun) = (life.has_whole_arguments(), life.take_rerun());
            let mut job = life.into_record(self.wall_offset_ms);
            if !query.matches_without_text(&job) {
                continue;
            }
            let position = Position::of(&job);
            if query.before.as_ref().is_some_and(|before| position >= *before) {
                continue;
            }
            if self.lowest_of_full_page(query).is_some_and(|lowest| position < *lowest) {
                return;
            }
            if !query.matches(&job) {
                let without_arguments_ms = &mut self.part.without_arguments_ms;
                let is_counted = !has_whole_arguments && without_arguments_ms.len() < WITHOUT_ARGUMENTS_MAX;
                without_arguments_ms.extend(is_counted.then_some(job.sent_ms));
                continue;
            }
            if query.wants_rerun {
                self.part.rerun = Some(rerun);
            }
            if !query.is_whole {
                abridge(&mut job);
            }
            self.found.insert(position, job);
            if self.found.len() > query.count_max {
                self.found.pop_first();
            }
        }
    }
}

/// A text that some event of every match has, apart from the case of ASCII letters. It may be empty.
fn clue_of(filter: &JobFilter) -> String {
    // Other letters change their bytes with their case, and JSON escapes some. The error of a timeout is in no event.
    let varies = |letter: char| {
        if letter.is_ascii() {
            matches!(letter, '"' | '\\')
        } else {
            letter.is_lowercase() || !letter.is_alphanumeric()
        }
    };
    let of_text =
        filter.text.split(varies).max_by_key(|piece| piece.len()).filter(|piece| !"timed out".contains(piece));
    let by_rarity = [&filter.unique, of_text.unwrap_or_default(), &filter.schedule, &filter.task];
    by_rarity.into_iter().find(|clue| !clue.is_empty()).unwrap_or_default().to_ascii_lowercase()
}

fn jobs_with(contents: &Contents<'_>, clue: &str) -> BTreeSet<Index> {
    let finder = Finder::new(clue);
    let mut jobs = BTreeSet::new();
    let mut lower = Vec::new();
    for event in &contents.events {
        lower.clear();
        lower.extend(event.bytes.iter().map(u8::to_ascii_lowercase));
        if finder.find(&lower).is_some() {
            jobs.insert(event.id);
        }
    }
    jobs
}

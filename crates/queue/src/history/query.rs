//! A question to the histories of replicas, and the merge of their answers. Both travel between nodes, so new fields go
//! last. Times are wall-clock times, because they compare between groups.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::limits::REASON_BYTES_MAX;
use trine_protocol::placement::{partition, placement_key};
use trine_protocol::queue::{JobFilter, JobRecord, StepState};
use trine_task_formats::{cut, escaped};

use super::Original;

/// A set of queues, each with its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    pub names: Vec<String>,
    pub prefixes: Vec<String>,
    /// The queues with these placement keys.
    #[serde(default)]
    pub placement_keys: Vec<String>,
}

/// The place of a job in a search, which goes from the highest to the lowest.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub sent_ms: u64,
    pub queue: String,
    pub id: Index,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The groups to search, each with the entry that a replica must have applied. So it knows every earlier erasure.
    pub groups: Vec<(u32, Index)>,
    pub scope: Scope,
    /// Its text is in lower case.
    pub filter: JobFilter,
    /// Only jobs below this position.
    pub before: Option<Position>,
    pub count_max: usize,
    /// Whether whole records are wanted, and not those of [`abridge`].
    pub is_whole: bool,
    /// Asks for a [`Count`] of the scope in place of any job.
    #[serde(default)]
    pub counts: bool,
    /// Asks for the [`Rerun`] of the one job that matches.
    #[serde(default)]
    pub wants_rerun: bool,
}

/// What a history has of some queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// The first ones that have records.
    pub queues: BTreeSet<String>,
    pub records: u64,
    /// Whether it leaves some out.
    pub is_partial: bool,
}

/// What running a job again takes beside its record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rerun {
    pub original: Option<Box<Original>>,
    pub has_values: bool,
    pub is_given_up: bool,
}

/// A time in which a replica may have missed events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub from_ms: u64,
    pub to_ms: u64,
}

/// The answer of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub group: u32,
    /// The highest matches.
    pub jobs: Vec<JobRecord>,
    /// Jobs that were sent at this time or earlier have yet to be searched.
    pub unsearched_ms: Option<u64>,
    /// From when the limits of age and bytes have left all jobs. Other replicas have about the same limits.
    pub kept_since_ms: u64,
    /// The gaps since then, which other replicas may not have.
    pub gaps: Vec<Gap>,
    /// Whether the replica has no file for any queue of the scope.
    #[serde(default)]
    pub is_empty: bool,
    /// When the jobs were sent that meet all criteria but the text, and whose arguments are not kept whole.
    #[serde(default)]
    pub without_arguments_ms: Vec<u64>,
    #[serde(default)]
    pub count: Count,
    #[serde(default)]
    pub rerun: Option<Rerun>,
}

/// The answer of all groups.
#[derive(Clone, Debug, Default)]
pub struct Merged {
    pub jobs: Vec<JobRecord>,
    /// The `before` of the next page.
    pub next: Option<Position>,
    pub complete_since_ms: u64,
    /// The number of jobs on the way to `next` whose arguments could not be searched whole.
    pub without_arguments: u64,
    pub count: Count,
    pub rerun: Option<Rerun>,
}

impl Scope {
    pub fn all() -> Self {
        Self::under("")
    }

    pub fn under(prefix: &str) -> Self {
        Self { prefixes: vec![prefix.to_owned()], ..Self::default() }
    }

    pub fn one(queue: &str) -> Self {
        Self { names: vec![queue.to_owned()], ..Self::default() }
    }

    pub fn has(&self, queue: &str) -> bool {
        let whole = partition(queue).map_or(queue, |(whole, _)| whole);
        self.prefixes.iter().any(|prefix| queue.starts_with(prefix))
            || self.names.iter().any(|name| name == queue || name == whole)
            || self.placement_keys.iter().any(|key| key == placement_key(whole))
    }
}

impl Position {
    pub fn of(job: &JobRecord) -> Self {
        Self { sent_ms: job.sent_ms, queue: job.queue.clone(), id: job.id }
    }
}

pub fn is_unfinished(state: &str) -> bool {
    matches!(state, "waiting" | "delayed" | "running")
}

impl Query {
    /// Whether a job meets the filter. The history does not tell the states of unfinished jobs apart.
    pub fn matches(&self, job: &JobRecord) -> bool {
        self.matches_without_text(job) && (self.filter.text.is_empty() || has_text(job, &self.filter.text))
    }

    /// The same for all other criteria.
    pub fn matches_without_text(&self, job: &JobRecord) -> bool {
        let filter = &self.filter;
        let meets = |criterion: &str, value: &str| criterion.is_empty() || criterion == value;
        (filter.ids.is_empty() || filter.ids.contains(&job.id))
            && (meets(&filter.unique, &job.unique) || filter.unique == job.task_id)
            && meets(&filter.task, &job.task)
            && meets(&filter.schedule, &job.schedule)
            && (filter.accepts_state(&job.state) || (is_unfinished(&filter.state) && is_unfinished(&job.state)))
            && filter.lineage.as_ref().is_none_or(|lineage| lineage.accepts(job.parent.as_ref()))
            && job.sent_ms >= filter.since_ms
            && (filter.until_ms == 0 || job.sent_ms < filter.until_ms)
            && filter.accepts_end(job.ended_ms)
            && meets(&filter.tenant, &job.tenant)
    }
}

fn has_text(job: &JobRecord, needle: &str) -> bool {
    let failed_steps = job.steps.iter().filter(|step| step.state == StepState::Failed);
    let errors = job.attempts.iter().map(|attempt| &attempt.error).chain(failed_steps.map(|step| &step.value));
    let mut texts = [&job.arguments, &job.unique, &job.key, &job.tenant, &job.error].into_iter().chain(errors);
    // A random id contains many short texts, so it counts only as a whole.
    [&job.task_id, &job.trace_id].iter().any(|id| id.eq_ignore_ascii_case(needle))
        || texts.any(|text| text.to_lowercase().contains(needle))
        || (job.arguments.contains('\\') && job.arguments.to_lowercase().contains(&escaped(needle)))
}

/// Leaves what a list shows of a job.
pub fn abridge(job: &mut JobRecord) {
    job.arguments = cut(&job.arguments, REASON_BYTES_MAX);
    job.result = String::new();
    job.attempts.drain(..job.attempts.len().saturating_sub(1));
    for last in &mut job.attempts {
        (last.traceback, last.log) = Default::default();
    }
    job.steps = Vec::new();
    job.children = Vec::new();
    job.earlier = Vec::new();
}

/// Makes one page of the answers of any number of replicas for each group.
pub fn merge(mut parts: Vec<Part>, count_max: usize) -> Merged {
    // A replica with a gap may have missed how a job has ended, so it counts only if all have one.
    let whole_groups = Vec::from_iter(parts.iter().filter(|part| part.gaps.is_empty()).map(|part| part.group));
    parts.retain(|part| part.gaps.is_empty() || !whole_groups.contains(&part.group));
    let complete_since_ms = parts.iter().map(|part| complete_since_ms(&parts, part.group)).max().unwrap_or(0);
    let unsearched_ms = parts.iter().filter_map(|part| part.unsearched_ms).max();
    // Of two records of a job, the one that knows more.
    let knowledge = |job: &JobRecord| {
        (
            job.ended_ms != 0,
            job.state != "acknowledged",
            job.ended_ms,
            job.moved_to.is_some(),
            job.attempts.len(),
            job.attempt_count,
        )
    };
    let mut by_position = BTreeMap::new();
    for job in parts.iter_mut().flat_map(|part| part.jobs.drain(..)).filter(|job| Some(job.sent_ms) > unsearched_ms) {
        let position = Position::of(&job);
        if by_position.get(&position).is_none_or(|known| knowledge(known) < knowledge(&job)) {
            by_position.insert(position, job);
        }
    }
    let jobs = Vec::from_iter(by_position.into_values().rev().take(count_max));
    let next = match jobs.last() {
        Some(last) if jobs.len() == count_max => Some(Position::of(last)),
        _ => unsearched_ms.map(|ms| Position { sent_ms: ms + 1, ..Position::default() }),
    };
    let mut merged = Merged { jobs, next, complete_since_ms, ..Merged::default() };
    add_sums(&mut merged, parts);
    merged
}

/// Adds up the groups. Of the replicas of each, the one with the highest number counts.
fn add_sums(merged: &mut Merged, parts: Vec<Part>) {
    let first_ms = merged.next.as_ref().map_or(0, |next| next.sent_ms);
    let mut by_group = BTreeMap::<u32, (usize, u64)>::new();
    for part in parts {
        let (without_arguments, records) = by_group.entry(part.group).or_default();
        let on_this_page = part.without_arguments_ms.iter().filter(|sent_ms| **sent_ms >= first_ms);
        *without_arguments = on_this_page.count().max(*without_arguments);
        *records = part.count.records.max(*records);
        merged.count.queues.extend(part.count.queues);
        merged.count.is_partial |= part.count.is_partial;
        if merged.rerun.as_ref().is_none_or(|known| known.original.is_none()) {
            merged.rerun = part.rerun.or(merged.rerun.take());
        }
    }
    merged.without_arguments = by_group.values().map(|(jobs, _)| *jobs as u64).sum();
    merged.count.records = by_group.values().map(|(_, records)| records).sum();
}

/// The last moment that every replica of a group lacks. That is always the end of what one of them lacks.
fn complete_since_ms(parts: &[Part], group: u32) -> u64 {
    let replicas = || parts.iter().filter(|part| part.group == group);
    let lacks = |part: &Part, ms: u64| {
        ms <= part.kept_since_ms || part.gaps.iter().any(|gap| (gap.from_ms..=gap.to_ms).contains(&ms))
    };
    let ends = replicas().flat_map(|part| part.gaps.iter().map(|gap| gap.to_ms).chain([part.kept_since_ms]));
    ends.filter(|ms| replicas().all(|part| lacks(part, *ms))).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_step_is_found_although_the_job_has_caught_it() {
        let mut job = JobRecord::default();
        job.steps.push(Default::default());
        job.steps[0].value = "No carrier".into();
        for (state, is_found) in [(StepState::Failed, true), (StepState::Done, false)] {
            job.steps[0].state = state;
            assert_eq!(has_text(&job, "carrier"), is_found);
        }
    }

    #[test]
    fn replicas_fill_the_gaps_of_each_other() {
        let part = |group, from_ms, to_ms| Part {
            group,
            kept_since_ms: 5,
            gaps: vec![Gap { from_ms, to_ms }],
            ..Part::default()
        };
        assert_eq!(merge(vec![part(0, 10, 20), part(0, 30, 40)], 1).complete_since_ms, 5);
        assert_eq!(merge(vec![part(0, 10, 35), part(0, 30, 40)], 1).complete_since_ms, 35);
        assert_eq!(merge(vec![part(0, 10, 20), part(1, 30, 40)], 1).complete_since_ms, 40);
    }
}

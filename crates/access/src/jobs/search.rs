//! The search for jobs. It reads the history first, which has most jobs in every state, and needs no time of a replica.
//! Then it asks each queue for the messages that the history lacks, such as plain ones.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use trine_protocol::limits::JOBS_FOUND_MAX;
use trine_protocol::needs::Action;
use trine_protocol::operations::{ask, partition_count, partition_names};
use trine_protocol::placement::partition;
use trine_protocol::queue::{
    JobFilter, JobRecord, JobsFound, ListQueues, MessageFilter, QueueLine, SearchJobs, SearchMessages, SearchPlace,
    SearchState, Unsearched, Wanted,
};
use trine_protocol::{Error, ErrorCode};
use trine_queue::history::{Position, Query, Scope, abridge, is_unfinished};
use trine_runtime::clock;

use super::Finder;
use super::record::record_of;

/// A request asks the queues for this long.
const QUEUES_US_MAX: u64 = 300_000;

/// How far a search has come.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Cursor {
    complete_since_ms: u64,
    before: Option<Position>,
    /// Once the history is done: the first queue that is left, and the place in it.
    in_queues: Option<(String, Option<SearchPlace>)>,
    #[serde(default)]
    unsearched: Unsearched,
}

impl Cursor {
    fn read(text: &str) -> Result<Self, Error> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let read =
            URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| trine_primitives::record::decode(&[], &bytes).ok());
        read.ok_or_else(|| Error::new(ErrorCode::InvalidArgument, "`after` has to be `next` of an earlier answer"))
    }

    fn text(&self) -> String {
        URL_SAFE_NO_PAD.encode(trine_primitives::record::encode(self))
    }
}

/// Whether only the queues are asked. They have an index of their states, which the history has not.
fn lists_a_state(filter: &JobFilter) -> bool {
    is_unfinished(&filter.state) && filter.text.is_empty() && filter.unique.is_empty()
}

/// What a queue can check of a filter. None if no message in a queue meets it.
fn message_filter(filter: &JobFilter) -> Option<MessageFilter> {
    let mut messages = MessageFilter::of(match filter.state.as_str() {
        "" => None,
        "waiting" => Some(SearchState::Ready),
        "delayed" => Some(SearchState::Delayed),
        "running" => Some(SearchState::InFlight),
        "dead" | "finished" => Some(SearchState::Dead),
        _ => return None,
    });
    messages.ids.clone_from(&filter.ids);
    messages.unique.clone_from(&filter.unique);
    messages.task.clone_from(&filter.task);
    messages.tenant.clone_from(&filter.tenant);
    messages.text.clone_from(&filter.text);
    Some(messages)
}

impl Finder<'_> {
    pub(super) async fn search(&self, search: SearchJobs) -> Result<JobsFound, Error> {
        let SearchJobs { mut filter, after, count_max, .. } = search;
        let mut cursor = Cursor::read(&after)?;
        let of_messages = message_filter(&filter);
        filter.text = filter.text.to_lowercase();
        let scope = if filter.queue.is_empty() { self.scope(filter.action()) } else { Scope::one(&filter.queue) };
        let count_max = if count_max == 0 { JOBS_FOUND_MAX } else { count_max } as usize;
        let query = Query { scope, filter, count_max, before: cursor.before.take(), ..Query::default() };
        let named = self.with_partitions(&query.filter.queue).await?;

        let mut jobs = Vec::new();
        if cursor.in_queues.is_none() {
            let of_named = BTreeSet::from_iter(named.iter().map(|queue| self.ring.group_of_queue(queue)));
            let (groups, mut others): (Vec<u32>, Vec<u32>) =
                (0..self.ring.groups()).partition(|group| named.is_empty() || of_named.contains(group));
            // The other groups have the jobs of partitions that were removed since.
            if lists_a_state(&query.filter) || partition(&query.filter.queue).is_some() {
                others.clear();
            }
            let count_max = if lists_a_state(&query.filter) { 0 } else { count_max };
            let (page, silent) = self.history_with(groups, &others, Query { count_max, ..query.clone() }).await?;
            cursor.unsearched.jobs += page.without_arguments;
            cursor.unsearched.groups = cursor.unsearched.groups.max(silent);
            jobs = page.jobs;
            cursor.complete_since_ms = cursor.complete_since_ms.max(page.complete_since_ms);
            cursor.before = page.next;
        }
        match of_messages {
            Some(filter) if cursor.before.is_none() => {
                self.search_queues(&query, filter, named, &mut cursor, &mut jobs).await?
            }
            _ => cursor.in_queues = None,
        }
        self.refresh(&mut jobs, false).await?;
        jobs.retain(|job| query.filter.accepts_state(&job.state));
        jobs.iter_mut().for_each(|job| self.withhold(job));

        let mut found = JobsFound::default();
        found.jobs = jobs;
        found.complete_since_ms = cursor.complete_since_ms;
        found.unsearched = Some(cursor.unsearched).filter(|unsearched| *unsearched != Unsearched::default());
        if cursor.before.is_some() || cursor.in_queues.is_some() {
            found.next = cursor.text();
        }
        // Erasures and retentions take a prefix, so nobody may read this answer as saying that nothing is under one.
        if query.filter.queue.ends_with('*') && after.is_empty() && found.jobs.is_empty() && found.next.is_empty() {
            let why = "a search takes no prefix: name one queue, or leave the name out to search all";
            return Err(Error::new(ErrorCode::InvalidArgument, why));
        }
        Ok(found)
    }

    /// A queue and its partitions; nothing for the empty name.
    async fn with_partitions(&self, queue: &str) -> Result<BTreeSet<String>, Error> {
        if queue.is_empty() {
            return Ok(BTreeSet::new());
        }
        let partitions = partition_names(queue, partition_count(self.node, queue).await?);
        Ok(partitions.into_iter().chain([queue.to_owned()]).collect())
    }

    /// Lists the next queues of all groups from this name on, and returns the first name that is left out.
    /// To list all of them for each page would make a search quadratic.
    async fn list_from(&self, first: &str) -> Result<(Vec<QueueLine>, Option<String>), Error> {
        // A listing begins after a name, so it begins a little earlier.
        let mut before = first.to_owned();
        before.pop();
        let (mut lines, mut ends) = (Vec::new(), Vec::new());
        for group in 0..self.ring.groups() {
            let mut next = Some(before.clone());
            while let Some(after) = next.take() {
                let page = ask(self.node, ListQueues { group, after }).await?;
                match page.queues.last().filter(|_| page.more).map(|line| line.queue.clone()) {
                    Some(last) if last.as_str() <= first => next = Some(last),
                    last => ends.extend(last),
                }
                lines.extend(page.queues);
            }
        }
        // Every group is listed up to the earliest end.
        let end = ends.into_iter().min();
        lines.retain(|line| line.queue.as_str() >= first && end.as_ref().is_none_or(|end| line.queue < *end));
        Ok((lines, end))
    }

    /// Fills the page from these queues, or from the next ones of all if none is given.
    async fn search_queues(
        &self,
        query: &Query,
        filter: MessageFilter,
        mut queues: BTreeSet<String>,
        cursor: &mut Cursor,
        jobs: &mut Vec<JobRecord>,
    ) -> Result<(), Error> {
        let (first, place) = cursor.in_queues.take().unwrap_or_default();
        if queues.is_empty() {
            let (mut from, mut has_more) = (first.clone(), true);
            // The last queue becomes the cursor, which must not name one that the client may not see.
            while has_more && queues.len() < 2 {
                let (lines, end) = self.list_from(&from).await?;
                let used = lines.into_iter().filter(|line| line.ready + line.delayed + line.in_flight + line.dead > 0);
                queues.extend(used.map(|line| line.queue).filter(|queue| query.scope.has(queue)));
                has_more = end.is_some();
                from = end.unwrap_or_default();
            }
            if has_more {
                cursor.in_queues = queues.pop_last().map(|queue| (queue, None));
            }
        }
        let until_us = clock::mono_us() + QUEUES_US_MAX;
        let mut step = SearchMessages::new("", filter, Wanted::Messages);
        step.recorded_since_ms = (!lists_a_state(&query.filter)).then_some(cursor.complete_since_ms);
        let readable = self.scope(Action::QueueTake);
        for queue in queues.split_off(&first) {
            if query.filter.text.is_empty() {
                // A schedule's name narrows the search as a text, which would tell something about the bodies.
                step.filter.text = if readable.has(&queue) { query.filter.schedule.clone() } else { String::new() };
            }
            step.after = place.filter(|_| queue == first);
            step.queue = queue;
            loop {
                if jobs.len() >= query.count_max || clock::mono_us() >= until_us {
                    cursor.in_queues = Some((step.queue, step.after));
                    return Ok(());
                }
                step.count_max = (query.count_max - jobs.len()) as u32;
                let found = match ask(self.node, step.clone()).await {
                    Err(Error { code: ErrorCode::QueuePartitioned, .. }) => break,
                    found => found?,
                };
                let records = found.messages.into_iter().map(|message| record_of(&step.queue, message)).collect();
                jobs.extend(self.new_matches(query, &step.queue, records).await?);
                step.after = found.next;
                if step.after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Those of a queue's messages that meet the whole filter, and that the history has not returned.
    async fn new_matches(&self, query: &Query, queue: &str, mut jobs: Vec<JobRecord>) -> Result<Vec<JobRecord>, Error> {
        // The queue has found the text, perhaps in the part that a record cuts off.
        let mut without_text = query.clone();
        without_text.filter.text.clear();
        jobs.retain(|job| if job.arguments.ends_with('…') { &without_text } else { query }.matches(job));
        if jobs.is_empty() {
            return Ok(jobs);
        }
        let ids = jobs.iter().map(|job| job.id).collect();
        // Only the history knows the join of a member.
        let mut of_any_parent = query.filter.clone();
        let lineage = of_any_parent.lineage.take();
        let recorded = self.look_up(queue, ids, of_any_parent, false).await?.jobs;
        for job in &mut jobs {
            let record = recorded.iter().find(|other| other.id == job.id);
            job.recorded = record.is_some();
            job.parent = job.parent.take().or_else(|| record?.parent.clone());
            abridge(job);
        }
        jobs.retain(|job| lineage.as_ref().is_none_or(|lineage| lineage.accepts(job.parent.as_ref())));
        jobs.retain(|job| !job.recorded || lists_a_state(&query.filter));
        Ok(jobs)
    }
}

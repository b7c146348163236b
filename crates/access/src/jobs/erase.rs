//! Erases finished jobs: first their results, and then what their groups and the histories have.
//!
//! A result is a key of the cache with the job's id and the placement key of its queue. Several queues may share that,
//! so the group, or else the history, is asked whose the id is. That is why the history goes last.

use trine_primitives::level;
use trine_protocol::cache::{Delete, Get, ListKeys};
use trine_protocol::limits::JOBS_FOUND_MAX;
use trine_protocol::needs::{Action, Need};
use trine_protocol::operations::{ask, traceback_key};
use trine_protocol::placement::{partition, placement_key};
use trine_protocol::queue::{EraseHistory, EraseJobs, JobPlace, JobsErased};
use trine_protocol::{Error, ErrorCode};
use trine_queue::history::{Count, Query, Scope};
use trine_queue::transfers::{Whereabouts, ask_whereabouts, list_in};
use trine_runtime::clock;

use super::record::seems_queued;
use super::{Finder, whole_of};

/// A request deletes results for this long.
const RESULTS_US_MAX: u64 = 300_000;

/// A key of the cache that belongs to a job.
struct JobKey {
    key: String,
    id: u64,
    /// The queue that the key is named after.
    named: String,
}

/// How far the deletion of results has come.
#[derive(Default)]
struct Cursor {
    /// Counts through the groups, and through the prefixes of keys in each.
    listing: usize,
    after: String,
}

impl Cursor {
    fn read(text: &str) -> Result<Self, Error> {
        let read = text.split_once(':').and_then(|(listing, after)| Some((listing.parse().ok()?, after.to_owned())));
        let read = read.map(|(listing, after)| Self { listing, after }).or_else(|| text.is_empty().then(Self::default));
        read.ok_or_else(|| Error::new(ErrorCode::InvalidArgument, "`after` has to be `next` of an earlier answer"))
    }
}

/// The starts of the keys that the jobs of these queues may have. A queue under a prefix may have any tag.
fn key_prefixes(pattern: &str) -> Vec<String> {
    if pattern.ends_with('*') {
        return vec!["{".to_owned()];
    }
    let key = placement_key(whole_of(pattern));
    vec![format!("{{{key}}}:job:"), format!("{{{}#", key.replace('}', ")"))]
}

impl Finder<'_> {
    pub(super) async fn erase(&self, EraseJobs { queue, id, after, .. }: EraseJobs) -> Result<JobsErased, Error> {
        match id {
            Some(id) => self.erase_one(JobPlace { queue, id }).await,
            // A script gets this from an empty variable before its `*`.
            None if queue == "*" => Err(Error::new(
                ErrorCode::InvalidArgument,
                "'*' would erase all queues: name one, or a prefix such as 'shop.*'",
            )),
            None => self.erase_all(&queue, Cursor::read(&after)?).await,
        }
    }

    async fn erase_one(&self, job: JobPlace) -> Result<JobsErased, Error> {
        let mut erased = JobsErased::default();
        let mut places = vec![job];
        let mut visited = 0;
        while let Some(place) = places.get(visited).cloned() {
            visited += 1;
            (self.permit)(&[Need::On(Action::QueueManage, &place.queue)])?;
            let Some(record) = self.show(&place.queue, place.id).await?.job else { continue };
            if seems_queued(&record) {
                let JobPlace { queue, id } = place;
                let why =
                    format!("job {id} is still in queue '{queue}': cancel it or let it finish, and then erase it");
                return Err(Error::new(ErrorCode::InvalidArgument, why));
            }
            erased.jobs.extend(record.recorded.then_some(place));
            for other in record.earlier.into_iter().chain(record.moved_to) {
                if !places.contains(&other) {
                    places.push(other);
                }
            }
        }
        // The named job goes last, so that a repetition still finds the others.
        for JobPlace { queue, id } in places.iter().rev() {
            let mut keys = Vec::new();
            for key in [self.ring.record_key(queue, *id), traceback_key(&self.ring, queue, *id)] {
                if ask(self.node, Get { key: key.clone() }).await?.value.is_some() {
                    keys.extend(self.job_key(key).await?.filter(|key| key.id == *id));
                }
            }
            // The client says whose the id is. That counts if nothing else does, and it could delete the key itself.
            let writable = self.scope(Action::CacheWrite);
            keys.iter_mut().filter(|key| writable.has(&key.key)).for_each(|key| key.named.clone_from(queue));
            erased.results += self.delete_keys(self.ring.group_of_queue(queue), keys, &Scope::one(queue)).await?;
            ask(self.node, EraseHistory::job(queue, *id)).await?;
        }
        erased.records = erased.jobs.len() as u64;
        Ok(erased)
    }

    async fn erase_all(&self, pattern: &str, mut cursor: Cursor) -> Result<JobsErased, Error> {
        let prefix = pattern.strip_suffix('*');
        let scope = prefix.map_or_else(|| Scope::one(pattern), Scope::under);
        let mut erased = JobsErased::default();
        // Below that level, the first group is about to refuse a prefix.
        if prefix.is_none() || self.level >= level::QUEUE_RULES_V7 {
            let prefixes = key_prefixes(pattern);
            let until_us = clock::mono_us() + RESULTS_US_MAX;
            while cursor.listing < prefixes.len() * self.ring.groups() as usize {
                erased.results += self.delete_page(&prefixes, &mut cursor, &scope).await?;
                if clock::mono_us() >= until_us {
                    erased.next = format!("{}:{}", cursor.listing, cursor.after);
                    return Ok(erased);
                }
            }
        }
        let groups = Vec::from_iter(0..self.ring.groups());
        let counting = Query { scope, counts: true, ..Query::default() };
        let Count { queues, records, is_partial } = self.history(groups.clone(), counting).await?.count;
        (erased.queues, erased.records, erased.is_estimate) = (Vec::from_iter(queues), records, is_partial);
        for group in groups {
            let mut erase = EraseHistory::queue(prefix.unwrap_or(pattern), group);
            erase.is_prefix = prefix.is_some();
            ask(self.node, erase).await?;
        }
        Ok(erased)
    }

    /// Deletes the results of the scope among the next keys, and returns their number.
    async fn delete_page(&self, prefixes: &[String], cursor: &mut Cursor, scope: &Scope) -> Result<u64, Error> {
        let group = (cursor.listing / prefixes.len()) as u32;
        let prefix = prefixes[cursor.listing % prefixes.len()].clone();
        let page = ask(self.node, ListKeys { group, prefix, after: std::mem::take(&mut cursor.after) }).await?;
        match page.keys.last().filter(|_| page.more) {
            Some(last) => cursor.after.clone_from(last),
            None => cursor.listing += 1,
        }
        let mut keys = Vec::new();
        for key in page.keys {
            keys.extend(self.job_key(key).await?);
        }
        self.delete_keys(group, keys, scope).await
    }

    /// Reads a key as that of a result, or of a traceback from before 0.6.0. The value of such a traceback begins with
    /// its job's id.
    async fn job_key(&self, key: String) -> Result<Option<JobKey>, Error> {
        let Some((tag, rest)) = key.strip_prefix('{').and_then(|key| key.split_once("}:job:")) else { return Ok(None) };
        let id = if rest.ends_with(":traceback") {
            let value = ask(self.node, Get { key: key.clone() }).await?.value.unwrap_or_default();
            let digits = value.split(|byte| !byte.is_ascii_digit()).next().unwrap_or_default();
            String::from_utf8_lossy(digits).parse()
        } else {
            rest.parse()
        };
        // The tag of a partition is its name, a dot and a number.
        let of_partition = tag.rsplit_once('.').map(|(name, _)| name).filter(|name| partition(name).is_some());
        let named = of_partition.unwrap_or(tag).to_owned();
        Ok(id.ok().map(|id| JobKey { key, id, named }))
    }

    /// Deletes those keys of one group whose jobs have left a queue of the scope, and returns their number.
    async fn delete_keys(&self, group: u32, keys: Vec<JobKey>, scope: &Scope) -> Result<u64, Error> {
        let mut deletions = Vec::new();
        for keys in keys.chunks(JOBS_FOUND_MAX as usize) {
            for (JobKey { key, .. }, queue) in keys.iter().zip(self.queues_left(group, keys).await?) {
                if queue.is_some_and(|queue| scope.has(&queue)) {
                    deletions.push(Delete { key: key.clone(), through: true, ..Delete::default() }.into());
                }
            }
        }
        let count = deletions.len() as u64;
        self.node.call_all(deletions).await.into_iter().try_for_each(|deleted| deleted.map(drop))?;
        Ok(count)
    }

    /// The queue that the job of each key has left; None if it is still in one.
    async fn queues_left(&self, group: u32, keys: &[JobKey]) -> Result<Vec<Option<String>>, Error> {
        let mut known = vec![Whereabouts::Unknown; keys.len()];
        if self.level >= level::QUEUE_RULES_V7 {
            known = list_in(&ask(self.node, ask_whereabouts(group, keys.iter().map(|key| key.id).collect())).await?)?;
        }
        let mut query = Query::default();
        for (key, _) in keys.iter().zip(&known).filter(|(_, known)| **known == Whereabouts::Unknown) {
            query.scope.placement_keys.push(placement_key(whole_of(&key.named)).to_owned());
            query.filter.ids.push(key.id);
        }
        query.scope.placement_keys.dedup();
        query.count_max = query.filter.ids.len();
        let recorded = if query.count_max == 0 { Vec::new() } else { self.history(vec![group], query).await?.jobs };
        let queue_of = |(key, known): (&JobKey, Whereabouts)| match known {
            Whereabouts::Queued => None,
            Whereabouts::Left(queue) => Some(queue),
            Whereabouts::Unknown => {
                Some(recorded.iter().find(|job| job.id == key.id).map_or(&key.named, |job| &job.queue).clone())
            }
        };
        Ok(keys.iter().zip(known).map(queue_of).collect())
    }
}

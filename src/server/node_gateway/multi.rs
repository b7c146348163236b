//! Reads of several keys, each like a request of its own, and the deletion of all keys with a prefix.

use std::time::Duration;
use std::vec::IntoIter;

use futures_util::future::join_all;
use trine_protocol::cache::{Delete, DeletePrefix, DeletedPrefix, Get, KeyWrite, ListKeys, MultiGet, MultiGot, OnlyIf};
use trine_protocol::limits::{MULTI_BYTES_MAX, MULTI_MAX};
use trine_protocol::operations::answer;
use trine_protocol::{Error, ErrorCode, Response};
use trine_storage::redis::{MemoryError, Server};

use crate::clock;
use crate::gateway::CallOptions;

use super::{Router, Submitted};

/// Misses of a multi-get before the size of any value is known. More misses take a second round trip.
const FIRST_MISSES_MAX: usize = 16;

/// A multi-get under way.
pub(super) struct Reads {
    first: Vec<Submitted>,
    /// The keys that are not submitted yet.
    keys: IntoIter<String>,
}

/// The number of deleted keys, and the first error. A key that cannot be deleted stops no other one.
#[derive(Default)]
struct Tally {
    deleted: u64,
    failed: Option<Error>,
}

impl Tally {
    fn add(&mut self, results: Vec<Result<bool, Error>>) {
        for result in results {
            match result {
                Ok(existed) => self.deleted += u64::from(existed),
                Err(error) => drop(self.failed.get_or_insert(error)),
            }
        }
    }

    fn end(self) -> Result<u64, Error> {
        self.failed.map_or(Ok(self.deleted), Err)
    }
}

impl Router {
    /// Submits the first reads, or none if the request is out of range.
    pub(super) fn submit_reads(&self, get: MultiGet, options: &CallOptions) -> Result<Box<Reads>, Error> {
        get.check()?;
        let mut keys = get.keys.into_iter();
        Ok(Box::new(Reads { first: self.submit_round(&mut keys, FIRST_MISSES_MAX, options), keys }))
    }

    /// Submits reads until so many are no hits.
    fn submit_round(&self, keys: &mut IntoIter<String>, mut misses: usize, options: &CallOptions) -> Vec<Submitted> {
        let mut round = Vec::with_capacity(keys.len());
        while misses > 0
            && let Some(key) = keys.next()
        {
            let read = self.submit(Get { key }.into(), options);
            misses -= usize::from(matches!(read, Submitted::Waiting(_)));
            round.push(read);
        }
        round
    }

    /// Reads in rounds, each with as many misses as the answer has room for if no value is larger than the earlier ones.
    /// All at once, large values would be fetched only to be refused.
    pub(super) async fn join_reads(&self, reads: Reads, options: &CallOptions) -> Result<Response, Error> {
        let began_us = clock::mono_us();
        let Reads { first: mut round, mut keys } = reads;
        let count = round.len() + keys.len();
        let (mut results, mut bytes, mut largest) = (Vec::with_capacity(count), 0, 1);
        while !round.is_empty() {
            for read in round {
                let got = self.answer(read, time_left(options.deadline, began_us)).await.and_then(answer::<Get>);
                let length = got.as_ref().ok().and_then(|got| got.value.as_ref()).map_or(0, bytes::Bytes::len);
                (bytes, largest) = (bytes + length, largest.max(length));
                if bytes > MULTI_BYTES_MAX {
                    let message = format!("the values up to this one have more than {MULTI_BYTES_MAX} bytes in all");
                    results.resize(count, Err(Error::new(ErrorCode::TooLarge, message)));
                    return Ok(Response::MultiGet(MultiGot { results }));
                }
                results.push(got);
            }
            let later = rest_of(options, began_us);
            round = self.submit_round(&mut keys, (MULTI_BYTES_MAX - bytes) / largest + 1, &later);
        }
        Ok(Response::MultiGet(MultiGot { results }))
    }

    /// Deletes the keys, in all groups at the same time. A failure in one group stops no other.
    pub(super) async fn delete_prefix(&self, delete: DeletePrefix, options: &CallOptions) -> Result<Response, Error> {
        super::check(&delete.clone().into(), options)?;
        let began_us = clock::mono_us();
        let groups = (0..self.ring.groups()).map(|group| self.delete_prefix_in(group, &delete.prefix, options));
        let mut results: Vec<Result<u64, Error>> = join_all(groups).await;
        // A key leaves the log only when Redis has it, so in this order none is missed on its way.
        if let Some(redis) = &self.node.redis {
            let options = rest_of(options, began_us);
            let deleting = self.delete_prefix_in_redis(redis, &delete.prefix, &options);
            let late =
                |_| Err(Error::new(ErrorCode::DeadlineExceeded, "the keys in Redis were not all deleted in time"));
            results.push(tokio::time::timeout(options.deadline, deleting).await.unwrap_or_else(late));
        }
        let deleted = results.into_iter().sum::<Result<u64, Error>>()?;
        Ok(Response::DeletePrefix(DeletedPrefix { deleted }))
    }

    /// Deletes the keys that only Redis has, like any other, so that their copies go too.
    async fn delete_prefix_in_redis(&self, redis: &Server, prefix: &str, options: &CallOptions) -> Result<u64, Error> {
        let began_us = clock::mono_us();
        let away = |error: MemoryError| Error::new(ErrorCode::MainMemoryAway, error.to_string()).retry_after(500);
        let mut scan = redis.scan(prefix).await.map_err(away)?;
        let mut tally = Tally::default();
        while let Some(page) = scan.page().await.map_err(away)? {
            for keys in page.chunks(MULTI_MAX) {
                tally.add(self.delete_listed(keys, &rest_of(options, began_us)).await);
            }
        }
        tally.end()
    }

    /// Deletes the keys of one group, page by page.
    async fn delete_prefix_in(&self, group: u32, prefix: &str, options: &CallOptions) -> Result<u64, Error> {
        let began_us = clock::mono_us();
        let mut tally = Tally::default();
        let mut after = Some(String::new());
        while let Some(last) = after {
            let list = ListKeys { group, prefix: prefix.to_owned(), after: last };
            let page = answer::<ListKeys>(self.execute(list.into(), rest_of(options, began_us)).await?)?;
            for keys in page.keys.chunks(MULTI_MAX) {
                tally.add(self.delete_listed(keys, &rest_of(options, began_us)).await);
            }
            after = page.keys.last().filter(|_| page.more).cloned();
        }
        tally.end()
    }

    /// Deletes keys, and returns for each, in any order, whether it existed. Another client may have deleted a key since it was
    /// listed.
    async fn delete_listed(&self, keys: &[String], options: &CallOptions) -> Vec<Result<bool, Error>> {
        let began_us = clock::mono_us();
        let submit = |keys: &[String], only_if| {
            let deletion = |key: &String| Delete { key: key.clone(), only_if, through: true, ..Delete::default() };
            let options = rest_of(options, began_us);
            self.submit_writes(keys.iter().map(deletion).map(KeyWrite::Delete).collect(), false, &options)
        };
        let first = submit(keys, OnlyIf::Present).join(self).await;
        // The newest value is unknown, so the condition cannot be checked. A deletion needs no value.
        let is_away =
            |result: &Result<_, Error>| result.as_ref().is_err_and(|error| error.code == ErrorCode::OwnerAway);
        let away: Vec<String> =
            keys.iter().zip(&first).filter(|(_, result)| is_away(result)).map(|(key, _)| key.clone()).collect();
        let second = submit(&away, OnlyIf::Anything).join(self).await;
        let existed = |result| match result {
            Ok(_) => Ok(true),
            Err(Error { code: ErrorCode::ConditionFailed, .. }) => Ok(false),
            Err(error) => Err(error),
        };
        first.into_iter().filter(|result| !is_away(result)).chain(second).map(existed).collect()
    }
}

/// The options for a later step of a request, which has only the time that is left.
pub(super) fn rest_of(options: &CallOptions, began_us: u64) -> CallOptions {
    CallOptions { deadline: time_left(options.deadline, began_us), ..options.clone() }
}

/// The time left of a deadline.
pub(super) fn time_left(deadline: Duration, began_us: u64) -> Duration {
    deadline.saturating_sub(Duration::from_micros(clock::mono_us().saturating_sub(began_us)))
}

//! Reads of several keys, each like a request of its own, and the deletion of all keys with a prefix.

use std::time::Duration;

use futures_util::future::join_all;
use trine_protocol::cache::{Delete, DeletePrefix, DeletedPrefix, Get, KeyWrite, ListKeys, MultiGet, MultiGot, OnlyIf};
use trine_protocol::limits::{MULTI_BYTES_MAX, MULTI_MAX};
use trine_protocol::operations::answer;
use trine_protocol::{Error, ErrorCode, Response};
use trine_storage::redis::{MemoryError, Server};

use crate::clock;
use crate::gateway::CallOptions;

use super::{Router, Submitted};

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
    /// Submits the read of every key, or of none if the request is out of range.
    pub(super) fn submit_reads(&self, get: MultiGet, options: &CallOptions) -> Result<Vec<Submitted>, Error> {
        get.check()?;
        Ok(get.keys.into_iter().map(|key| self.submit(Get { key }.into(), options)).collect())
    }

    /// Waits for the answers of all reads.
    pub(super) async fn join_reads(&self, reads: Vec<Submitted>, deadline: Duration) -> Result<Response, Error> {
        let began_us = clock::mono_us();
        let (mut results, mut bytes) = (Vec::with_capacity(reads.len()), 0);
        for read in reads {
            let got = self.answer(read, time_left(deadline, began_us)).await.and_then(answer::<Get>);
            results.push(got.and_then(|got| {
                bytes += got.value.as_ref().map_or(0, bytes::Bytes::len);
                if bytes > MULTI_BYTES_MAX {
                    let message = format!("the values up to this one have more than {MULTI_BYTES_MAX} bytes in all");
                    return Err(Error::new(ErrorCode::TooLarge, message));
                }
                Ok(got)
            }));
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
            let deadline = time_left(options.deadline, began_us);
            let options = CallOptions { deadline, ..options.clone() };
            let deleting = self.delete_prefix_in_redis(redis, &delete.prefix, &options);
            let late =
                |_| Err(Error::new(ErrorCode::DeadlineExceeded, "the keys in Redis were not all deleted in time"));
            results.push(tokio::time::timeout(deadline, deleting).await.unwrap_or_else(late));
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
                let options = CallOptions { deadline: time_left(options.deadline, began_us), ..options.clone() };
                tally.add(self.delete_listed(keys, &options).await);
            }
        }
        tally.end()
    }

    /// Deletes the keys of one group, page by page.
    async fn delete_prefix_in(&self, group: u32, prefix: &str, options: &CallOptions) -> Result<u64, Error> {
        let began_us = clock::mono_us();
        let remaining = || CallOptions { deadline: time_left(options.deadline, began_us), ..options.clone() };
        let mut tally = Tally::default();
        let mut after = Some(String::new());
        while let Some(last) = after {
            let list = ListKeys { group, prefix: prefix.to_owned(), after: last };
            let options = remaining();
            let submitted = self.submit(list.into(), &options);
            let page = answer::<ListKeys>(self.answer(submitted, options.deadline).await?)?;
            for keys in page.keys.chunks(MULTI_MAX) {
                tally.add(self.delete_listed(keys, &remaining()).await);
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
            let options = CallOptions { deadline: time_left(options.deadline, began_us), ..options.clone() };
            self.submit_writes(keys.iter().map(deletion).map(KeyWrite::Delete).collect(), false, &options)
        };
        let first = submit(keys, OnlyIf::Present).join(self).await;
        // The newest value is unknown, so the condition cannot be checked. A deletion needs no value.
        let is_away =
            |result: &Result<_, Error>| result.as_ref().is_err_and(|error| error.code == ErrorCode::OwnerAway);
        let away: Vec<String> =
            keys.iter().zip(&first).filter(|(_, it)| is_away(it)).map(|(key, _)| key.clone()).collect();
        let second = submit(&away, OnlyIf::Anything).join(self).await;
        let existed = |result| match result {
            Ok(_) => Ok(true),
            Err(Error { code: ErrorCode::ConditionFailed, .. }) => Ok(false),
            Err(error) => Err(error),
        };
        first.into_iter().filter(|result| !is_away(result)).chain(second).map(existed).collect()
    }
}

/// The time left of a deadline.
pub(super) fn time_left(deadline: Duration, began_us: u64) -> Duration {
    deadline.saturating_sub(Duration::from_micros(clock::mono_us().saturating_sub(began_us)))
}

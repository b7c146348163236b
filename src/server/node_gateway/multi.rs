//! Requests for several keys: each part goes to the group of its key like a request of its own, and one response
//! carries all the answers.

use std::time::Duration;

use futures_util::future::join_all;
use trine_protocol::cache::{Delete, DeletePrefix, DeletedPrefix, Get, ListKeys, MultiGot, MultiWritten, OnlyIf, Put};
use trine_protocol::limits::{MULTI_BYTES_MAX, MULTI_MAX};
use trine_protocol::operations::answer;
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_storage::redis::{MemoryError, Server};

use crate::clock;
use crate::gateway::CallOptions;

use super::{Router, Submitted};

/// The submitted parts in their order: all reads, or all writes.
pub(super) struct Batch {
    reads: bool,
    parts: Vec<Submitted>,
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
    /// Submits every part of a `MultiGet` or a `MultiPut`, or none if the whole request is out of range.
    pub(super) fn submit_batch(&self, whole: Request, options: &CallOptions) -> Result<Batch, Error> {
        // The check comes first: a frame has room for millions of keys, and a part costs far more than its key.
        super::check(&whole, options)?;
        let submit = |part: Request| self.submit(part, options);
        Ok(match whole {
            Request::MultiGet(get) => {
                Batch { reads: true, parts: get.keys.into_iter().map(|key| submit(Get { key }.into())).collect() }
            }
            Request::MultiPut(put) => {
                Batch { reads: false, parts: put.puts.into_iter().map(Request::from).map(submit).collect() }
            }
            other => unreachable!("the command {:?} has no parts", other.command()),
        })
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

    /// Deletes keys, and returns for each whether it existed. Another client may have deleted a key since it was
    /// listed.
    async fn delete_listed(&self, keys: &[String], options: &CallOptions) -> Vec<Result<bool, Error>> {
        let began_us = clock::mono_us();
        let submit = |key: &String, only_if, options: &CallOptions| {
            self.submit(Delete { key: key.clone(), only_if, through: true, ..Delete::default() }.into(), options)
        };
        let parts: Vec<Submitted> = keys.iter().map(|key| submit(key, OnlyIf::Present, options)).collect();
        let mut results = Vec::with_capacity(keys.len());
        for (key, part) in keys.iter().zip(parts) {
            let mut result = self.answer(part, time_left(options.deadline, began_us)).await;
            if matches!(&result, Err(error) if error.code == ErrorCode::OwnerAway) {
                // The newest value is unknown, so the condition cannot be checked. A deletion needs no value.
                let options = CallOptions { deadline: time_left(options.deadline, began_us), ..options.clone() };
                result = self.answer(submit(key, OnlyIf::Anything, &options), options.deadline).await;
            }
            results.push(match result {
                Ok(_) => Ok(true),
                Err(error) if error.code == ErrorCode::ConditionFailed => Ok(false),
                Err(error) => Err(error),
            });
        }
        results
    }
}

impl Batch {
    /// Waits for the answers of all parts.
    pub(super) async fn join(self, router: &Router, deadline: Duration) -> Result<Response, Error> {
        let began_us = clock::mono_us();
        let mut results = Vec::with_capacity(self.parts.len());
        for part in self.parts {
            results.push(router.answer(part, time_left(deadline, began_us)).await);
        }
        if !self.reads {
            let results = results.into_iter().map(|result| answer::<Put>(result?));
            return Ok(Response::MultiPut(MultiWritten { results: results.collect() }));
        }
        let mut bytes = 0;
        let results = results.into_iter().map(|result| {
            let got = answer::<Get>(result?)?;
            bytes += got.value.as_ref().map_or(0, bytes::Bytes::len);
            if bytes > MULTI_BYTES_MAX {
                let message = format!("the values up to this one have more than {MULTI_BYTES_MAX} bytes in all");
                return Err(Error::new(ErrorCode::TooLarge, message));
            }
            Ok(got)
        });
        Ok(Response::MultiGet(MultiGot { results: results.collect() }))
    }
}

/// The time left of a deadline.
fn time_left(deadline: Duration, began_us: u64) -> Duration {
    deadline.saturating_sub(Duration::from_micros(clock::mono_us().saturating_sub(began_us)))
}

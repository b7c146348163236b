//! The deletion of all keys with a prefix, page by page.
//!
//! # Invariants
//! - A key or a group that fails stops no other one.
//! - No page begins in the last tenth of the deadline, so that the client hears how far the deletion got.

use std::time::Duration;

use futures_util::future::join_all;
use trine_gateway::CallOptions;
use trine_protocol::cache::{Delete, DeletePrefix, DeletedPrefix, EndFills, KeyWrite, Keys, ListKeys, OnlyIf};
use trine_protocol::limits::MULTI_MAX;
use trine_protocol::operations::answer;
use trine_protocol::{Error, ErrorCode, Response};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;

use super::Router;
use super::multi::rest_of;

/// One request.
struct Deletion<'a> {
    router: &'a Router,
    prefix: String,
    options: &'a CallOptions,
    began_us: u64,
    tally: Mutex<Tally>,
}

#[derive(Default)]
struct Tally {
    deleted: u64,
    failed: Option<Error>,
}

impl Tally {
    /// Keeps the first error, but prefers `DeadlineExceeded`: a client repeats the request after that one, and then
    /// meets a lasting error again.
    fn fail(&mut self, error: Error) {
        if self.failed.is_none() || error.code == ErrorCode::DeadlineExceeded {
            self.failed = Some(error);
        }
    }

    fn end(self) -> Result<Response, Error> {
        let deleted = self.deleted;
        let Some(mut error) = self.failed else { return Ok(Response::DeletePrefix(DeletedPrefix { deleted })) };
        error.message = format!("{deleted} keys are deleted, and a repeat deletes the rest: {}", error.message);
        Err(if error.code == ErrorCode::DeadlineExceeded { error.with_hint(deleted.to_string()) } else { error })
    }
}

impl Router {
    /// Deletes the keys, in all groups at the same time.
    pub(super) async fn delete_prefix(&self, delete: DeletePrefix, options: &CallOptions) -> Result<Response, Error> {
        super::check(&delete.clone().into(), options)?;
        let deletion = Deletion {
            router: self,
            prefix: delete.prefix,
            options,
            began_us: clock::mono_us(),
            tally: Mutex::default(),
        };
        let mut results = deletion.in_groups(true).await;
        // A key leaves the log only once Redis has it. With Redis first, a key could move there after the scan, and
        // leave the log before its group is listed.
        if self.node.redis.is_some() {
            results.extend(deletion.in_groups(false).await);
        }
        let mut tally = std::mem::take(&mut *deletion.tally.lock());
        results.into_iter().filter_map(Result::err).for_each(|error| tally.fail(error));
        tally.end()
    }
}

fn out_of_time() -> Error {
    Error::new(ErrorCode::DeadlineExceeded, "the deadline is too short for all keys")
}

impl Deletion<'_> {
    fn rest(&self) -> CallOptions {
        rest_of(self.options, self.began_us)
    }

    fn check_time(&self) -> Result<(), Error> {
        if self.rest().deadline > self.options.deadline / 10 { Ok(()) } else { Err(out_of_time()) }
    }

    /// With `ends_fills`, it deletes the keys that the log has or is about to get. Otherwise it deletes the listed
    /// keys.
    async fn in_groups(&self, ends_fills: bool) -> Vec<Result<(), Error>> {
        join_all((0..self.router.ring.groups()).map(|group| self.in_group(group, ends_fills))).await
    }

    async fn in_group(&self, group: u32, ends_fills: bool) -> Result<(), Error> {
        let mut after = String::new();
        loop {
            match self.page(group, after.clone(), ends_fills).await {
                Err(error) if error.code == ErrorCode::NotReady && self.check_time().is_ok() => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                page => {
                    let Keys { mut keys, more } = page?;
                    self.delete_page(&keys).await;
                    let Some(last) = keys.pop().filter(|_| more) else { return Ok(()) };
                    after = last;
                    self.check_time()?;
                }
            }
        }
    }

    async fn page(&self, group: u32, after: String, ends_fills: bool) -> Result<Keys, Error> {
        let (router, prefix) = (self.router, self.prefix.clone());
        if !ends_fills {
            return answer::<ListKeys>(router.execute(ListKeys { group, prefix, after }.into(), self.rest()).await?);
        }
        answer::<EndFills>(router.execute(EndFills { group, prefix, after }.into(), self.rest()).await?)
    }

    async fn delete_page(&self, keys: &[String]) {
        join_all(keys.chunks(MULTI_MAX).map(|keys| self.delete(keys))).await;
    }

    /// Deletes keys, and counts those that existed.
    async fn delete(&self, keys: &[String]) {
        let deletion = |key: &String, only_if| {
            KeyWrite::Delete(Delete { key: key.clone(), only_if, through: true, ..Delete::default() })
        };
        let write = |writes| self.router.submit_writes(writes, false, &self.rest()).join(self.router);
        let results = write(keys.iter().map(|key| deletion(key, OnlyIf::Present)).collect()).await;
        // The keys to delete again without a condition, each with what it adds to the count.
        let mut again = Vec::new();
        for (key, result) in keys.iter().zip(results) {
            match result.as_ref().map_err(|error| error.code) {
                // The newest value is unknown, so the condition cannot be checked. A deletion needs no value.
                Err(ErrorCode::OwnerAway) => again.push((key, 1)),
                // With Redis, "absent" may have come from this node's own line while a fill of the key is under way.
                Err(ErrorCode::ConditionFailed) => again.extend(self.router.node.redis.is_some().then_some((key, 0))),
                _ => self.count(result.map(|_| 1)),
            }
        }
        let results = write(again.iter().map(|(key, _)| deletion(key, OnlyIf::Anything)).collect()).await;
        again.iter().zip(results).for_each(|((_, count), result)| self.count(result.map(|_| *count)));
    }

    fn count(&self, result: Result<u64, Error>) {
        let mut tally = self.tally.lock();
        match result {
            Ok(count) => tally.deleted += count,
            Err(error) => tally.fail(error),
        }
    }
}

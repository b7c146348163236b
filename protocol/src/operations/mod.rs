//! Operations on a queue by its own name, whether or not it has partitions.
//!
//! A command addresses one group. An operation is the sequence of commands that does one thing for a user. The Rust
//! client, the command line and REST all run these functions over [`Call`], so they give the same results.
//!
//! # Partitions
//! The queue `orders` with 3 partitions consists of the queues `orders#0`, `orders#1` and `orders#2`, which belong to
//! consecutive groups (see [`crate::placement`]). `orders` itself holds no message and refuses most commands with
//! `QueuePartitioned`. The hint of that error has the number of partitions, so an operation learns the number without
//! the permission `queue:look`.
//!
//! | file | operations |
//! | --- | --- |
//! | `messages` | [`Queue`]: send, submit, receive, acknowledge by body |
//! | `batches` | [`Queue::send_batch`], [`Queue::submit_if_declared`], [`ack_all`], [`Queue::ack_and_receive`] |
//! | `manage` | [`declare`], [`amend`], [`undeclare`], [`delete`], [`set_flow`], [`purge`], [`redrive`] |
//! | `queries` | [`show`], [`list`], [`peek`], [`explain`] |
//! | `figures` | [`dead_groups`], [`peek_dead`], [`consumers`] |
//! | `search` | [`search()`], [`change`], [`bury`], [`history`] |
//! | `topics` | [`publish`], [`unsubscribe_queue`], [`topics()`], [`delete_topic`] |
//! | `jobs` | [`show_job`], [`await_job`], [`cancel_job`], [`run_job`], [`join`], [`members`], [`hold`] |
//! | `job_data` | [`read_events`], [`EventReader`], [`read_job_value`], [`traceback`] |
//! | `job_history` | [`finished`], [`tasks`], [`set_retention`], [`has_history`], [`erase_jobs`], [`erase_queue`] |
//! | `reruns` | [`rerun`], [`plan_reruns`], [`rerun_all`] |
//! | `workers` | [`step`], [`call`], [`signal`], [`fail`], [`report_log`], [`decline`], [`suspicion`] |
//! | `cache` | [`write_key`], [`set_ttl`] |
//! | `prefix_watch` | [`await_keys`] |
//! | `schedules` | [`put_schedule`], [`schedules()`], [`show_schedule`], [`run_schedule`], [`change_schedule`] |
//!
//! # Caveats
//! - An operation on several partitions is not atomic. Repeat one that fails half-way.
//! - Ids and receipts belong to one partition. Priorities, fair shares and limits apply to each partition separately.

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;

use crate::command::{Command, Request, Response, Rpc};
use crate::error::{Error, ErrorCode};
pub use crate::placement::partition_names;
use crate::queue::{Delivery, Dequeue, QueueShown, ShowQueue};

mod batches;
mod cache;
mod children;
mod fences;
mod figures;
mod job_data;
mod job_history;
mod jobs;
mod manage;
mod messages;
mod prefix_watch;
mod probe;
mod queries;
mod reruns;
mod schedules;
mod search;
mod topics;
mod workers;

pub(crate) use batches::has_room;
pub use batches::{Acks, Each, ack_all};
pub use cache::{set_ttl, write_key};
pub use children::{Descendants, Family, children, descendants, holdup};
pub use fences::{force_release, list_fences, unfence_prefix};
pub use figures::{DeadGroups, consumers, dead_groups, peek_dead, sources};
pub use job_data::{EventReader, TRACEBACKS_MAX, read_events, read_job_value, traceback, traceback_key};
pub use job_history::{Finished, erase_jobs, erase_queue, finished, has_history, set_retention, tasks};
pub use jobs::{
    Found, Job, Joined, MemberPage, PROGRESS_MS_DEFAULT, PROGRESS_TYPE, RESULT_MS_DEFAULT, RESULT_TYPE, await_job,
    cancel_job, hold, join, members, progress_steps, result_steps, run_job, show_job,
};
pub use manage::{
    Deleted, Progress, Replaced, amend, check_empty, declare, declare_with_limits, delete, delete_if_empty, purge,
    redrive, redrive_noted, set_flow, start_move, undeclare,
};
pub use messages::{Executed, Queue, Received, Sent, execute, plain};
pub use prefix_watch::{KeySet, await_keys, poll_prefix};
pub use probe::{is_probing, probe};
pub use queries::{AnyCause, Explanation, Page, cause_name, explain, feeds, list, peek, show};
pub use reruns::{RERUNS_MAX, RerunPlan, plan_reruns, rerun, rerun_all};
pub use schedules::{
    Scheduled, change_schedule, put_schedule, put_schedule_within, run_schedule, schedule_page, schedules,
    show_schedule,
};
pub use search::{Changed, Cursor, History, Searched, bury, change, history, search};
pub use topics::{
    Kind, Publication, delete_topic, describe_topic, kind_of, publish, publish_counted, topics, unsubscribe_queue,
    with_kinds,
};
pub use workers::{
    Retries, call, decline, decline_with_delay, fail, finish_call, is_called, reject_unstored, report_log,
    result_wanted_ms, signal, step, suspicion,
};

/// Deliveries, and the name of the queue or partition that they are from.
pub type Taken = (String, Vec<Delivery>);

/// The way of an operation to the cluster.
pub trait Call: Sync {
    /// Executes one request. A request gets its [`Request::wait_ms`] in addition to the deadline.
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>>;

    /// Executes requests side by side, those of one group in their order, and returns the result of each.
    fn call_all(&self, requests: Vec<Request>) -> BoxFuture<'_, Vec<Result<Response, Error>>> {
        Box::pin(join_all(Vec::from_iter(requests.into_iter().map(|request| self.call(request)))))
    }

    /// Waits at several queues, and returns the first deliveries. The default drops the other calls, so it suits only
    /// an implementation that gives back the deliveries of a dropped call.
    fn first_deliveries(&self, queues: Vec<String>, dequeue: Dequeue) -> BoxFuture<'_, Result<Option<Taken>, Error>> {
        let mut waiting = FuturesUnordered::new();
        for queue in queues {
            let call = self.call(Dequeue { queue: queue.clone(), ..dequeue.clone() }.into());
            waiting.push(async move { (queue, call.await) });
        }
        Box::pin(async move {
            while let Some((queue, result)) = waiting.next().await {
                let deliveries = answer::<Dequeue>(result?)?.deliveries;
                if !deliveries.is_empty() {
                    return Ok(Some((queue, deliveries)));
                }
            }
            Ok(None)
        })
    }
}

/// Executes one command, and returns its answer.
///
/// # Errors
/// Those of the command.
pub async fn ask<R: Rpc>(node: &dyn Call, request: R) -> Result<R::Answer, Error> {
    answer::<R>(node.call(request.into()).await?)
}

/// The answer in a response.
///
/// # Errors
/// `Internal` if the response belongs to another command.
pub fn answer<R: Rpc>(response: Response) -> Result<R::Answer, Error> {
    let command = response.command();
    R::answer(response).ok_or_else(|| answered_with(command))
}

/// The error for a response that belongs to another command: a bug of the node.
pub fn mismatch(response: &Response) -> Error {
    answered_with(response.command())
}

fn answered_with(command: Command) -> Error {
    Error::new(ErrorCode::Internal, format!("the node answered with {}", command.name()))
}

/// Reads how many partitions a queue has; 1 for a queue without partitions.
///
/// # Errors
/// Those of `ShowQueue`.
pub async fn partition_count(node: &dyn Call, queue: &str) -> Result<u32, Error> {
    Ok(count_of(&show_one(node, queue).await?))
}

/// Executes one idempotent request for each queue. Starts none unless all are valid.
///
/// # Errors
/// The first error of a request.
pub async fn call_each(
    node: &dyn Call,
    queues: &[String],
    request: impl Fn(String) -> Request,
) -> Result<Vec<Response>, Error> {
    let requests: Vec<Request> = queues.iter().cloned().map(request).collect();
    requests.iter().try_for_each(Request::check)?;
    node.call_all(requests).await.into_iter().collect()
}

async fn show_one(node: &dyn Call, queue: &str) -> Result<QueueShown, Error> {
    ask(node, ShowQueue { queue: queue.to_owned() }).await
}

fn count_of(shown: &QueueShown) -> u32 {
    shown.policy.as_ref().map_or(1, |policy| policy.partitions.max(1))
}

/// The number of partitions, if this is the refusal of a partitioned queue.
fn count_in_refusal(error: &Error) -> Option<u32> {
    let counts = 2..=crate::limits::PARTITIONS_MAX;
    error.hint.parse().ok().filter(|count| error.code == ErrorCode::QueuePartitioned && counts.contains(count))
}

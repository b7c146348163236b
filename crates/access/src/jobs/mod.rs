//! Finds, erases and repeats jobs in all queues, from the histories of the replicas and from the queues themselves.
//!
//! The history knows a job's past, and the leader its present. This module asks both with the node's own rights, and
//! then leaves out what the client may not see. So the replicas know nothing of permissions.
//!
//! # Invariants
//! - An answer has only jobs of queues on which the client has a permission.
//! - A part of a record needs the permission that the same part needs while the job is in its queue.

mod erase;
mod record;
mod rerun;
mod search;
mod workers;

use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use trine_gateway::inquiry::{Granted, Inquired, JobsReport, Question};
use trine_protocol::needs::{Action, Need};
use trine_protocol::operations::{Call, answer, ask, traceback_key};
use trine_protocol::placement::{Ring, partition};
use trine_protocol::queue::{JobFilter, JobRecord, RetentionLine, Retentions, ShowRetention};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_queue::history::{Merged, Query, Scope, merge};
use trine_queue::transfers::{ask_retentions, list_in};

/// How long a search waits for a group in which its queue has no partition today.
const OTHER_GROUP_MAX: Duration = Duration::from_millis(300);

type Inquire<'a> = dyn Fn(Question) -> BoxFuture<'a, Result<Inquired, Error>> + Sync + 'a;
type Permit<'a> = dyn Fn(&[Need<'_>]) -> Result<(), Error> + Sync + 'a;

/// The node, for one request that its client is permitted to make.
pub(super) struct Finder<'a> {
    pub(super) node: &'a dyn Call,
    pub(super) inquire: &'a Inquire<'a>,
    pub(super) permit: &'a Permit<'a>,
    pub(super) ring: Ring,
    pub(super) level: u32,
    /// The client's permissions; None if it has all.
    pub(super) granted: Option<Vec<Granted>>,
}

/// Whether a request is for [`Finder::answer`].
pub(super) fn is_about_jobs(request: &Request) -> bool {
    matches!(request, Request::SearchJobs(_) | Request::ShowJobRecord(_) | Request::ListWorkers(_))
        || matches!(request, Request::EraseJobs(_) | Request::RerunJob(_) | Request::ListRetentions(_))
}

/// The queue of a partition, or else the name itself.
fn whole_of(queue: &str) -> &str {
    partition(queue).map_or(queue, |(whole, _)| whole)
}

impl Finder<'_> {
    pub(super) fn answer(&self, request: Request, deadline: Duration) -> BoxFuture<'_, Result<Response, Error>> {
        let answering = async move {
            match request {
                Request::SearchJobs(search) => self.search(search).await.map(Response::SearchJobs),
                Request::ShowJobRecord(show) => self.show(&show.queue, show.id).await.map(Response::ShowJobRecord),
                Request::ListWorkers(list) => self.workers(&list.queue).await.map(Response::ListWorkers),
                Request::EraseJobs(erase) => self.erase(erase).await.map(Response::EraseJobs),
                Request::RerunJob(rerun) => self.rerun(rerun).await.map(Response::RerunJob),
                Request::ListRetentions(_) => self.retentions().await.map(Response::ListRetentions),
                other => Err(Error::new(ErrorCode::Internal, format!("{} finds no jobs", other.command().name()))),
            }
        };
        let why = "not every group has answered in time: try again, or name a queue";
        let late = move |_| Error::new(ErrorCode::DeadlineExceeded, why);
        Box::pin(async move { tokio::time::timeout(deadline, answering).await.map_err(late)? })
    }

    /// The queues on which the client has a permission.
    fn scope(&self, action: Action) -> Scope {
        let Some(granted) = &self.granted else { return Scope::all() };
        let mut scope = Scope::default();
        for Granted { name, is_prefix, .. } in granted.iter().filter(|it| it.action == action) {
            let list = if *is_prefix { &mut scope.prefixes } else { &mut scope.names };
            list.push(name.clone());
        }
        scope
    }

    async fn reports(&self, question: Question) -> Result<Vec<JobsReport>, Error> {
        Ok((self.inquire)(question).await?.reports.into_iter().filter_map(|report| report.jobs).collect())
    }

    /// The settings that bear on a queue at which the client may look.
    async fn retentions(&self) -> Result<Retentions, Error> {
        let scope = self.scope(Action::QueueLook);
        let is_visible = |RetentionLine { queue, .. }: &RetentionLine| match queue.strip_suffix('*') {
            Some(prefix) => {
                scope.has(prefix) || scope.names.iter().chain(&scope.prefixes).any(|it| it.starts_with(prefix))
            }
            None => queue.is_empty() || scope.has(queue),
        };
        let mut listed = Retentions::default();
        listed.retentions = list_in(&ask(self.node, ask_retentions()).await?)?;
        listed.retentions.retain(is_visible);
        Ok(listed)
    }

    /// Asks the histories of these groups, as they are at least now.
    async fn history(&self, groups: Vec<u32>, query: Query) -> Result<Merged, Error> {
        Ok(self.history_with(groups, &[], query).await?.0)
    }

    /// The same, and also asks other groups, which need not answer. Returns how many of those have not.
    async fn history_with(&self, groups: Vec<u32>, others: &[u32], mut query: Query) -> Result<(Merged, u32), Error> {
        let requests = groups.iter().map(|group| ShowRetention::new(*group, "").into()).collect();
        let entry_of = async |group: &u32| {
            let shown = tokio::time::timeout(OTHER_GROUP_MAX, ask(self.node, ShowRetention::new(*group, ""))).await;
            Some((*group, shown.ok()?.ok()?.index))
        };
        let (responses, of_others) = join(self.node.call_all(requests), join_all(others.iter().map(entry_of))).await;
        for (group, response) in groups.iter().zip(responses) {
            query.groups.push((*group, answer::<ShowRetention>(response?)?.index));
        }
        query.groups.extend(of_others.into_iter().flatten());
        let count_max = query.count_max;
        let reports = self.reports(Question::Jobs(Box::new(query))).await?;
        let mut parts = Vec::from_iter(reports.into_iter().flat_map(|report| report.parts));
        let is_silent = |group: &&u32| parts.iter().all(|part| part.group != **group);
        if let Some(group) = groups.iter().find(is_silent) {
            let why =
                format!("no replica of group {group} has searched its history in time: try again, or name a queue");
            return Err(Error::new(ErrorCode::Overloaded, why).retry_after(500));
        }
        let silent = others.iter().filter(is_silent).count() as u32;
        // What a group lacks does not count if it has never had the queue.
        let with_queue = Vec::from_iter(parts.iter().filter(|part| !part.is_empty).map(|part| part.group));
        parts.retain(|part| groups.contains(&part.group) || with_queue.contains(&part.group));
        Ok((merge(parts, count_max), silent))
    }

    /// Those of some jobs of one partition that meet a filter in the history.
    async fn look_up(
        &self,
        queue: &str,
        ids: Vec<u64>,
        mut filter: JobFilter,
        is_whole: bool,
    ) -> Result<Merged, Error> {
        let count_max = ids.len();
        filter.queue = queue.to_owned();
        filter.ids = ids;
        let query = Query { scope: Scope::one(queue), filter, count_max, is_whole, ..Query::default() };
        self.history(vec![self.ring.group_of_queue(queue)], query).await
    }

    /// Takes out of a record what the client may not read.
    fn withhold(&self, job: &mut JobRecord) {
        if self.granted.is_none() {
            return;
        }
        let may_take = self.scope(Action::QueueTake).has(&job.queue);
        if !may_take {
            [&mut job.task, &mut job.arguments, &mut job.trace_id].into_iter().for_each(String::clear);
            job.steps.iter_mut().for_each(|step| step.value.clear());
            job.attempts.iter_mut().for_each(|attempt| attempt.log.clear());
            job.withheld.push("arguments".to_owned());
        }
        let readable = self.scope(Action::CacheRead);
        // Celery keeps both under a key of its own, which has the same prefix as its queues. Where that prefix
        // ends is unknown, so the queue has to be the client's own too.
        let has_celery_key = |(end, _)| readable.has(&format!("{}celery-task-meta-{}", &job.queue[..end], job.task_id));
        let may_read = |key: String| {
            if job.task_id.is_empty() {
                readable.has(&key)
            } else {
                may_take && job.queue.char_indices().any(has_celery_key)
            }
        };
        if !may_read(self.ring.record_key(&job.queue, job.id)) {
            job.result.clear();
            job.withheld.push("result".to_owned());
        }
        if !may_read(traceback_key(&self.ring, &job.queue, job.id)) {
            job.attempts.iter_mut().for_each(|attempt| attempt.traceback.clear());
            job.withheld.push("tracebacks".to_owned());
        }
    }
}

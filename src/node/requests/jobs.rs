//! This node's part in the history of jobs and in the list of workers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use trine_gateway::CallOptions;
use trine_gateway::inquiry::{Inquired, JobsReport, Question, Report};
use trine_protocol::cluster::Role;
use trine_protocol::queue::{AnnounceWorker, WorkerAnnounced};
use trine_protocol::{Error, Response};
use trine_queue::history::{Query, Scope, Wanted};
use trine_runtime::clock;

use super::{NodeGateway, NodeInfo};

/// How long a search waits for this node before it asks the others too, and then for all. A disk may hang.
const OWN_ANSWER_MAX: Duration = Duration::from_secs(1);
const ANSWERS_MAX: Duration = Duration::from_secs(2);

/// How long it waits for further answers once each group has two. They rarely have the same gap.
const THIRD_ANSWER_MAX: Duration = Duration::from_millis(100);

/// Whether the reports have, for every group of a query, a part without a gap, or else so many parts.
fn covers(reports: &[Report], query: &Query, count: usize) -> bool {
    query.groups.iter().all(|(group, _)| {
        let parts = reports.iter().flat_map(|report| &report.jobs).flat_map(|jobs| &jobs.parts);
        let mut own = parts.filter(|part| part.group == *group);
        own.clone().count() >= count || own.any(|part| part.gaps.is_empty())
    })
}

impl NodeGateway {
    pub(super) fn announce(&self, announce: AnnounceWorker, options: &CallOptions) -> Result<Response, Error> {
        announce.check()?;
        let identity = options.payer.identity();
        self.router.workers.lock().announce(identity.as_str(), announce, clock::mono_us() / 1_000)?;
        Ok(Response::AnnounceWorker(WorkerAnnounced::default()))
    }

    pub(super) fn own_workers(&self, scope: &Scope) -> JobsReport {
        self.router.workers.lock().report(scope, clock::mono_us() / 1_000)
    }

    fn is_member_of(&self, group: u32) -> bool {
        self.router.groups.get(group as usize).is_some_and(|group| group.health.borrow().status.role != Role::Outside)
    }

    pub(super) async fn own_history(&self, wanted: Wanted) -> JobsReport {
        let history = Arc::clone(&self.router.node.history);
        let copied = if self.is_member_of(wanted.group) { history.page(wanted).await } else { None };
        JobsReport { copied, ..JobsReport::default() }
    }

    pub(super) async fn own_jobs(&self, mut query: Query) -> JobsReport {
        query.groups.retain(|(group, _)| self.is_member_of(*group));
        JobsReport { parts: Arc::clone(&self.router.node.history).search(query).await, ..JobsReport::default() }
    }

    /// Collects answers until each group has one without a gap. Usually this node's own is enough.
    pub(super) async fn find_jobs(&self, query: Box<Query>) -> Result<Inquired, Error> {
        let NodeInfo { others, identity, .. } = &self.router.node;
        let question = Question::Jobs(query.clone());
        let is_whole = |reports: &[Report]| covers(reports, &query, usize::MAX);
        let mut answers = FuturesUnordered::<futures_util::future::BoxFuture<'_, _>>::new();
        answers.push(Box::pin(async { Some(self.clone().report(question.clone()).await) }));
        let mut reports =
            Vec::from_iter(tokio::time::timeout(OWN_ANSWER_MAX, answers.next()).await.ok().flatten().flatten());
        if !is_whole(&reports) {
            let (_turn, inquiries) = others.search(identity, &question).await;
            answers.extend(inquiries);
            let mut patience = std::pin::pin!(tokio::time::sleep(ANSWERS_MAX));
            while !is_whole(&reports) {
                tokio::select! {
                    answer = answers.next() => match answer {
                        Some(report) => reports.extend(report),
                        None => break,
                    },
                    () = &mut patience, if covers(&reports, &query, 1) => break,
                    () = tokio::time::sleep(THIRD_ANSWER_MAX), if covers(&reports, &query, 2) => break,
                }
            }
        }
        Ok(Inquired { reports })
    }
}

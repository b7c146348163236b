//! Runs finished jobs again.

use trine_protocol::operations::{self, RERUNS_MAX, RerunPlan};
use trine_protocol::queue::{JobFilter, JobPlace, JobRerun};
use trine_protocol::{Error, ErrorCode};

use super::common::ID;
use super::form::{FLAG, NUMBER, TEXT, range};
use super::job_history::{FILTER, LINK, QUEUE_OR_PARTITION};

answers! {
    pub(super) RERUN = JobRerun(rerun: JobRerun) {
        job: LINK, "The new job." => rerun.job.clone().unwrap_or_default();
        duplicate?: FLAG, "Nothing was sent, because that job holds the unique key.";
        given_up?: FLAG, "The caller of the finished job had gone on without it, and may have compensated it.";
    };
    pub(super) RERUNS = JobsRerun(plan: RerunPlan, sent: u64) {
        count: NUMBER, "The matches that can run again." => plan.jobs.len() as u64;
        *sent: NUMBER, "The jobs that were sent. That leaves out those whose unique key another job holds.";
        given_up: NUMBER, "The matches that are left out because their callers have given them up.";
        refused: NUMBER, "The matches that cannot run again.";
        first_refusal?: TEXT, "Why the first of those cannot.";
    };
}

routes! {
    /// Sends a finished job once more, with its body, tenant, key and priority. Each request sends another job.
    changes "/v1/job/rerun" {
        example: r#"{"queue": "jobs", "id": 17}"#,
        request: RerunJobRequest(job: JobPlace) { queue: QUEUE_OR_PARTITION; id: ID },
        answer: RERUN,
        execute: |caller| operations::rerun(caller.node, job).await?,
    }

    /// Counts the finished jobs of a search that can run again, and with `confirm` sends them, oldest first.
    changes "/v1/job/rerun-all" {
        example: r#"{"queue": "jobs", "task": "shop:ship"}"#,
        request: RerunAllRequest(filter: JobFilter, confirm: Option<u32>) {
            ..FILTER;
            *confirm?: range(1, RERUNS_MAX as u32), "`count` of the answer before. If that has changed, nothing is sent.";
        },
        answer: RERUNS,
        execute: |caller| {
            let plan = operations::plan_reruns(caller.node, filter, &caller.has_time()).await?;
            let sent = match confirm {
                None => 0,
                Some(count) if count as usize == plan.jobs.len() => operations::rerun_all(caller.node, &plan).await?,
                Some(count) => Err(changed(count, &plan))?,
            };
            (plan, sent)
        },
    }
}

fn changed(confirmed: u32, plan: &RerunPlan) -> Error {
    let why = format!("{} jobs can run again, and not {confirmed}: nothing was sent", plan.jobs.len());
    Error::new(ErrorCode::VersionMismatch, why)
}

//! Runs finished jobs again: one, or all that a search finds.

use std::collections::BTreeSet;

use super::{Call, ask};
use crate::error::{Error, ErrorCode};
use crate::placement::partition;
use crate::queue::{JobFilter, JobPlace, JobRerun, RerunJob, SearchJobs};

/// The jobs that one search may run again. Each costs two lookups in the history.
pub const RERUNS_MAX: usize = 10_000;

/// What running a search again would do.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RerunPlan {
    /// The jobs to send, oldest first.
    pub jobs: Vec<JobPlace>,
    /// The number of matches that are left out because their callers have given them up.
    pub given_up: u64,
    /// The number of matches that cannot run again.
    pub refused: u64,
    /// Why the first of those cannot.
    pub first_refusal: String,
}

impl RerunPlan {
    fn refuse(&mut self, why: String) {
        self.refused += 1;
        if self.first_refusal.is_empty() {
            self.first_refusal = why;
        }
    }
}

/// Sends a finished job once more.
///
/// # Errors
/// Those of `RerunJob`.
pub async fn rerun(node: &dyn Call, job: JobPlace) -> Result<JobRerun, Error> {
    let random =
        getrandom::u64().map_err(|error| Error::new(ErrorCode::Internal, format!("no random number: {error}")))?;
    ask(node, RerunJob { dedup_id: format!("rerun:{random:016x}"), ..RerunJob::new(job) }).await
}

/// Finds the finished jobs that meet a filter, and checks each. This sends nothing.
///
/// # Errors
/// Those of `SearchJobs` and `RerunJob`; `TooLarge` above [`RERUNS_MAX`] matches; `DeadlineExceeded` once `has_time`
/// returns false.
pub async fn plan_reruns(
    node: &dyn Call,
    mut filter: JobFilter,
    has_time: &(dyn Fn() -> bool + Sync),
) -> Result<RerunPlan, Error> {
    if filter.state.is_empty() {
        "finished".clone_into(&mut filter.state);
    }
    let mut plan = RerunPlan::default();
    // A job that has moved has a record in each queue, and runs only once.
    let mut origins = BTreeSet::new();
    // Only one job with a unique key can wait, and that must not be a stale one. The newest comes first.
    let mut unique_keys = BTreeSet::new();
    for (job, unique) in find_all(node, filter, has_time).await? {
        let whole = partition(&job.queue).map_or(job.queue.as_str(), |(whole, _)| whole).to_owned();
        check_time(has_time)?;
        match ask(node, RerunJob::new(job.clone())).await {
            Ok(checked) if !origins.insert((checked.origin.queue.clone(), checked.origin.id)) => {}
            Ok(checked) if checked.given_up => plan.given_up += 1,
            Ok(_) if !unique.is_empty() && !unique_keys.insert((whole, unique.clone())) => {
                plan.refuse(format!("job {} of '{}' has the unique key of a newer one", job.id, job.queue));
            }
            Ok(_) => plan.jobs.push(job),
            Err(error) if matches!(error.code, ErrorCode::InvalidArgument | ErrorCode::NoSuchJob) => {
                plan.refuse(error.message);
            }
            Err(error) => return Err(error),
        }
    }
    plan.jobs.reverse();
    Ok(plan)
}

/// Sends the jobs of a plan, one after the other, so that those with one key keep their order. Returns how many were
/// sent, which leaves out those whose unique key another job holds.
///
/// # Errors
/// Those of `RerunJob`. After the first job, `OutcomeUnknown` with the job at which it has stopped.
pub async fn rerun_all(node: &dyn Call, plan: &RerunPlan) -> Result<u64, Error> {
    let mut sent = 0;
    for job in &plan.jobs {
        match rerun(node, job.clone()).await {
            Ok(new) => sent += u64::from(!new.duplicate),
            Err(error) if sent == 0 => return Err(error),
            Err(error) => {
                let JobPlace { queue, id } = job;
                let why = format!("the oldest {sent} jobs are sent again, up to job {id} of '{queue}': {error}");
                return Err(Error::new(ErrorCode::OutcomeUnknown, why));
            }
        }
    }
    Ok(sent)
}

/// The matches, newest first, each with the unique key that it would be sent with.
async fn find_all(
    node: &dyn Call,
    filter: JobFilter,
    has_time: &(dyn Fn() -> bool + Sync),
) -> Result<Vec<(JobPlace, String)>, Error> {
    let mut search = SearchJobs::new(filter, 0);
    let mut jobs = Vec::new();
    loop {
        let page = ask(node, search.clone()).await?;
        for job in page.jobs {
            let unique = if job.schedule.is_empty() { job.unique } else { String::new() };
            jobs.push((JobPlace { queue: job.queue, id: job.id }, unique));
        }
        if jobs.len() > RERUNS_MAX {
            let why = format!("more than {RERUNS_MAX} jobs match: narrow the search, as by the time of the send");
            return Err(Error::new(ErrorCode::TooLarge, why));
        }
        if page.next.is_empty() {
            return Ok(jobs);
        }
        check_time(has_time)?;
        search.after = page.next;
    }
}

fn check_time(has_time: &(dyn Fn() -> bool + Sync)) -> Result<(), Error> {
    let why = "the search takes too long, and nothing was sent: narrow it, or use `trine job rerun`";
    if has_time() { Ok(()) } else { Err(Error::new(ErrorCode::DeadlineExceeded, why)) }
}

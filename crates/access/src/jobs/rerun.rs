//! Sends a finished job once more, from its record.

use trine_protocol::limits::RECORDED_BYTES_MAX;
use trine_protocol::operations::Queue;
use trine_protocol::queue::{
    Enqueue, EnqueueOptions, JobFilter, JobPlace, JobRecord, JobRerun, RerunJob, SendJob, Submit, Unique,
};
use trine_protocol::{Error, ErrorCode};
use trine_queue::history::{Original, Query, Scope, is_unfinished};

use super::{Finder, whole_of};

/// How many of a job's moves are followed to see whether it has come back.
const MOVES_MAX: usize = 8;

fn refusal(job: &JobRecord, why: &str) -> Error {
    Error::new(ErrorCode::InvalidArgument, format!("job {} of '{}' cannot run again: {why}", job.id, job.queue))
}

fn why_it_has_no_body(job: &JobRecord, has_values: bool) -> String {
    if !has_values {
        "its queue has kept no arguments. `trine job retention` turns that on for later jobs".to_owned()
    } else if !job.task_id.is_empty() {
        "it is a task of Celery, whose message the history does not keep".to_owned()
    } else {
        format!("the history lacks its body, as for one above {RECORDED_BYTES_MAX} bytes, a join, or a job from 0.5.0")
    }
}

fn send_of(job: JobRecord, original: Original, dedup_id: String) -> SendJob {
    let Original { body, headers, priority, max_deliveries, back_off, keep_ms } = original;
    let (key, tenant) = (job.key, job.tenant);
    let options = EnqueueOptions { priority, key, tenant, dedup_id, max_deliveries, back_off, ..Default::default() };
    let enqueue = Enqueue { queue: job.queue, body, if_token: None, options: Some(Box::new(options)) };
    // A schedule's unique key would make this job stand in for its next run.
    let unique =
        (!job.unique.is_empty() && job.schedule.is_empty()).then(|| Unique { key: job.unique, ..Unique::default() });
    SendJob::new(Submit { headers, unique, keep_ms, ..Submit::new(enqueue) })
}

impl Finder<'_> {
    pub(super) async fn rerun(&self, RerunJob { queue, id, dedup_id, .. }: RerunJob) -> Result<JobRerun, Error> {
        let mut query = Query { scope: Scope::one(&queue), count_max: 1, is_whole: true, ..Query::default() };
        (query.filter.queue, query.filter.ids, query.wants_rerun) = (queue.clone(), vec![id], true);
        let mut history = self.history(vec![self.ring.group_of_queue(&queue)], query).await?;
        let (Some(mut job), Some(rerun)) = (history.jobs.pop().filter(|job| job.queue == queue), history.rerun) else {
            return Err(Error::new(ErrorCode::NoSuchJob, format!("the history has no job {id} of '{queue}'")));
        };
        self.refresh(std::slice::from_mut(&mut job), true).await?;
        self.check_has_ended_here(&job).await?;
        let Some(original) = rerun.original else {
            return Err(refusal(&job, &why_it_has_no_body(&job, rerun.has_values)));
        };

        let mut answer = JobRerun::default();
        answer.origin = job.earlier.first().cloned().unwrap_or_else(|| JobPlace { queue: queue.clone(), id });
        answer.given_up = job.given_up || rerun.is_given_up;
        if !dedup_id.is_empty() {
            let sent = Queue::new(whole_of(&queue)).send_job(self.node, &send_of(job, *original, dedup_id)).await?;
            answer.duplicate = sent.submitted.duplicate;
            answer.job = Some(JobPlace { queue: sent.queue, id: sent.submitted.id });
        }
        Ok(answer)
    }

    /// A job that has moved has a record in each queue. Only the last one in a queue with its workers may run again.
    async fn check_has_ended_here(&self, job: &JobRecord) -> Result<(), Error> {
        let elsewhere = |how: &str, JobPlace { queue, id }: &JobPlace| {
            Err(refusal(job, &format!("it {how} job {id} of '{queue}', so name that one")))
        };
        if is_unfinished(&job.state) {
            return Err(refusal(job, &format!("it is still {}", job.state)));
        }
        match (&job.moved_to, job.earlier.last()) {
            (Some(target), _) if job.state == "moved" => return elsewhere("has moved on, and is", target),
            (_, Some(source)) if job.attempt_count == 0 && whole_of(&source.queue) != whole_of(&job.queue) => {
                return elsewhere("has never run in this queue, and was", source);
            }
            _ => {}
        }
        let mut next = job.moved_to.clone();
        for _ in 0..MOVES_MAX {
            let Some(place) = next else { break };
            if whole_of(&place.queue) == whole_of(&job.queue) {
                return elsewhere("has come back as", &place);
            }
            let mut later = self.look_up(&place.queue, vec![place.id], JobFilter::default(), false).await?.jobs;
            next = later.pop().and_then(|later| later.moved_to);
        }
        Ok(())
    }
}

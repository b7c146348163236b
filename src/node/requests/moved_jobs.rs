//! Follows a job to the queue that it has moved to, so that no client has to.
//!
//! A group knows only where a job has gone, and not whether it still exists. So a node asks the next groups: to take a
//! cancel or a signal there, and to tell which job a unique key names.
//!
//! The client needs permissions only for the queue that it names. Its retry gets the first refusal from its session, and
//! so comes the same way again.
//!
//! A *trace* is a group's record of where a job has gone. A job is *in transit* from its departure until its old group
//! knows whether the new queue has stored it.

use std::time::Duration;

use trine_gateway::CallOptions;
use trine_primitives::ids::Index;
use trine_protocol::operations::{answer, partition_names};
use trine_protocol::placement::{partition, partition_name};
use trine_protocol::queue::{JobPlace, JobState, ReadTransfer, ShowJob, WhichJob};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_queue::transfers::{Located, locate, located};

use super::{Router, Submitted};

/// The moves of one job that a node follows.
pub(super) const MOVES_MAX: usize = 32;
/// A job is in transit for a few commits. After so many tries, the client gets the refusal and tries again itself.
const TRIES_MAX: usize = 16;
const TRANSIT_PAUSE: Duration = Duration::from_millis(20);

/// The last known place of a job that has moved.
struct Found {
    /// Its id in the queue that the client has named.
    first_id: Index,
    place: JobPlace,
    exists: bool,
}

/// The queue and the job that a request changes.
fn job_of(request: &mut Request) -> Option<(&mut String, &mut WhichJob)> {
    match request {
        Request::CancelJob(cancel) => Some((&mut cancel.queue, &mut cancel.job)),
        Request::Signal(signal) => Some((&mut signal.queue, &mut signal.job)),
        _ => None,
    }
}

/// The refusal for a job that has moved has one of two states as its hint.
fn may_have_moved(error: &Error) -> bool {
    error.code == ErrorCode::NoSuchJob && [JobState::Dead.name(), JobState::Removed.name()].contains(&&*error.hint)
}

impl Router {
    /// Waits for the result of a request, and follows its job if that has moved.
    pub(super) async fn follow_job(
        &self,
        mut request: Request,
        submitted: Submitted,
        options: CallOptions,
    ) -> Result<Response, Error> {
        let mut result = self.answer(submitted, options.deadline).await;
        if let Request::ShowJob(show) = request {
            return self.check_shown(show, result?, CallOptions::within(options.deadline)).await;
        }
        // A client with a session has to repeat a refused command itself, or it could be executed twice.
        let mut may_repeat = options.session.is_none();
        let options = CallOptions { session: None, ..options };
        for _ in 0..TRIES_MAX {
            let (Err(error), Some((queue, job))) = (&result, job_of(&mut request)) else { break };
            let is_unknown_key = error.code == ErrorCode::NoSuchJob && matches!(job, WhichJob::Unique(_));
            if may_have_moved(error) || is_unknown_key {
                let found = if may_have_moved(error) {
                    self.find_moved(queue, job, &options).await?
                } else {
                    self.find_in_former_partitions(queue, job, &options).await?
                };
                // A job that has ended gets the command too, so that a second cancel succeeds.
                let Some(Found { place, .. }) = found else { break };
                *queue = place.queue;
                *job = place.id.into();
                may_repeat = true;
            } else if error.code == ErrorCode::Overloaded && may_repeat {
                tokio::time::sleep(TRANSIT_PAUSE).await;
            } else {
                break;
            }
            result = self.execute(request.clone(), options.clone()).await;
        }
        result
    }

    /// Replaces the answer for a unique key if it shows a moved job that no longer exists.
    async fn check_shown(&self, show: ShowJob, response: Response, options: CallOptions) -> Result<Response, Error> {
        let Response::ShowJob(shown) = &response else { return Ok(response) };
        // A wait ends with the job that it has found.
        if show.wait_ms > 0 || shown.moves.as_ref().is_none_or(|moves| moves.to.is_none()) {
            return Ok(response);
        }
        let Ok(found) = self.find_moved(&show.queue, &show.job, &options).await else { return Ok(response) };
        // The id 0 gives the answer for a key that names no job.
        let id = found.filter(|found| found.exists).map_or(0, |found| found.first_id);
        if id == shown.id {
            return Ok(response);
        }
        self.execute(ShowJob { job: id.into(), ..show }.into(), options).await
    }

    /// The newest job of this name that exists, or else the newest one.
    async fn find_moved(&self, queue: &str, job: &WhichJob, options: &CallOptions) -> Result<Option<Found>, Error> {
        if self.has_holder_in_other_partition(queue, job, options).await? {
            return Ok(None);
        }
        self.follow_traces(queue, job, options).await
    }

    async fn follow_traces(&self, queue: &str, job: &WhichJob, options: &CallOptions) -> Result<Option<Found>, Error> {
        let mut newest = None;
        for (first_id, place) in self.locate(queue, job, options).await?.next {
            let mut found = Found { first_id, place, exists: false };
            for _ in 0..MOVES_MAX {
                let mut there = self.locate(&found.place.queue, &found.place.id.into(), options).await?;
                if there.is_here {
                    return Ok(Some(Found { exists: true, ..found }));
                }
                let Some((_, next)) = there.next.pop() else { break };
                found.place = next;
            }
            newest.get_or_insert(found);
        }
        Ok(newest)
    }

    /// A client asks only the partitions that a queue has now, but a dead letter may have left an earlier one.
    async fn find_in_former_partitions(
        &self,
        queue: &str,
        job: &WhichJob,
        options: &CallOptions,
    ) -> Result<Option<Found>, Error> {
        let whole = partition(queue).map_or(queue, |(whole, _)| whole);
        // `widest` is the most partitions that the queue has had.
        let Located { partitions, widest, .. } = self.locate(whole, job, options).await?;
        let is_current = |number: u32| partitions > 1 && number < partitions;
        let removed = (0..widest).filter(|number| widest > 1 && !is_current(*number));
        let unpartitioned = (partitions > 1).then(|| whole.to_owned());
        let former = Vec::from_iter(removed.map(|number| partition_name(whole, number)).chain(unpartitioned));
        for name in former {
            if let Some(found) = self.follow_traces(&name, job, options).await?.filter(|found| found.exists) {
                return Ok((!self.has_holder_in_other_partition(queue, job, options).await?).then_some(found));
            }
        }
        Ok(None)
    }

    /// A client asks one partition after the other for a unique key, and stops at the first job. After a change of
    /// partitions that could be an old dead letter, although a living job holds the key.
    async fn has_holder_in_other_partition(
        &self,
        queue: &str,
        job: &WhichJob,
        options: &CallOptions,
    ) -> Result<bool, Error> {
        let (Some((whole, _)), WhichJob::Unique(_)) = (partition(queue), job) else { return Ok(false) };
        for other in partition_names(whole, self.locate(whole, job, options).await?.partitions) {
            if other != queue && self.locate(&other, job, options).await?.is_here {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn locate(&self, queue: &str, job: &WhichJob, options: &CallOptions) -> Result<Located, Error> {
        let question = locate(self.ring.group_of_queue(queue), queue, job, &options.payer);
        located(&answer::<ReadTransfer>(self.execute(question.into(), options.clone()).await?)?)
    }
}

//! The command that sends a job.
//!
//! To add an option, append a field with a default to [`SendJob`], give it a builder method, and state its rules and its
//! `level` in `specs!` below.

use serde::{Deserialize, Serialize};

use super::{Durability, Header, Submit, Submitted};
use crate::error::Error;
use crate::limits::{HEADERS_BYTES_MAX, HEADERS_MAX};
use crate::lock::Fence;
use crate::spec::specs;
use crate::validate::{self, holds};

/// Sends a job, as [`Submit`] does, with further options. New options of a send are added here, as fields at the end.
///
/// Errors: those of [`Submit`]; with `fence`, also those of [`Fence`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SendJob {
    /// The job.
    pub job: Box<Submit>,
    /// A token to present in the same log entry, as in [`super::SubmitFenced`]: either both the job and the fence take
    /// effect, or neither does. The resource must be in the group of the queue.
    #[serde(default)]
    pub fence: Option<Fence>,
    /// If the holder of the job's [`super::Unique`] key has begun, the job runs after it instead of being a duplicate.
    /// The job must be unique, and must not be a join. This has the same effect as the header `trine:again` in `job`.
    /// The job is stored with that header, which counts toward the limits on headers.
    #[serde(default)]
    pub again: bool,
    /// Remembers the job's `dedup_id` for at least this many milliseconds, if the queue's window is shorter. The time
    /// stands still while all replicas are down. At most seven days; 0 uses the queue's window alone. Such ids may fill
    /// half of the group's table of ids, and beyond that the error is `Overloaded`.
    #[serde(default)]
    pub dedup_ms: u32,
    /// Accepts the job while a node is below its reserve of disk or memory, until half of the reserve is used. This is
    /// for a worker that has to pass on the outcome of a job in order to drain its queue. Limits of queues and quotas
    /// still apply.
    #[serde(default)]
    pub uses_reserve: bool,
}

/// Answer to [`SendJob`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobSent {
    /// The answer for the job.
    pub job: Submitted,
    /// As in [`super::Enqueued::reached`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<Durability>,
}

impl SendJob {
    /// Sends this job with no further option.
    pub fn new(job: Submit) -> Self {
        Self { job: Box::new(job), fence: None, again: false, dedup_ms: 0, uses_reserve: false }
    }

    /// Presents a fencing token together with the job.
    pub fn fence(mut self, fence: Fence) -> Self {
        self.fence = Some(fence);
        self
    }

    /// Lets a unique job run once more if the holder of its key has begun.
    pub fn again(mut self) -> Self {
        self.again = true;
        self
    }

    /// Remembers the job's deduplication id for at least this long, not counting outages.
    pub fn dedup_ms(mut self, dedup_ms: u32) -> Self {
        self.dedup_ms = dedup_ms;
        self
    }

    /// Lets a worker send the job while a node is short of space.
    pub fn uses_reserve(mut self) -> Self {
        self.uses_reserve = true;
        self
    }

    /// The job as the queue stores it. `again` becomes a header, because headers stay with a job that moves to another
    /// queue. The other options are not part of the job.
    #[doc(hidden)]
    pub fn into_job(self) -> Submit {
        if self.again { self.job.again() } else { *self.job }
    }

    /// The text that chooses the partition, as in [`Submit::partition_key`].
    pub fn partition_key(&self) -> Option<&str> {
        match self.job.partition_key() {
            // Only the first partition is sure to be in the group of the queue's name, and so in that of the fence.
            None if self.fence.is_some() => Some(""),
            key => key,
        }
    }
}

impl JobSent {
    /// The answer for a job with this result.
    pub fn new(job: Submitted) -> Self {
        Self { job, reached: None }
    }
}

/// Checks that a job can have the option `again`.
fn check_again(job: &Submit) -> Result<(), Error> {
    holds(job.unique.is_some(), "again applies only to a unique job: add a unique key, or leave again out")?;
    holds(job.join.is_none(), "a join cannot run again after a running job: leave again out")?;
    if job.runs_again() {
        // The job has the header already, and its own check has counted it.
        return Ok(());
    }
    let count = job.headers.len() + 1;
    validate::in_range("the number of headers, with one for again,", count, 0, HEADERS_MAX)?;
    let bytes = Header::bytes(&job.headers) + Header::AGAIN.len() + Header::AGAIN_VALUE.len();
    validate::at_most("the list of headers, with one for again,", bytes, HEADERS_BYTES_MAX)
}

fn has_dedup_id(job: &Submit) -> bool {
    job.enqueue.options.as_ref().is_some_and(|options| !options.dedup_id.is_empty())
}

specs! {
    SendJob { job, fence, again, dedup_ms, uses_reserve } {
        check: [
            job.check(),
            fence.as_ref().map_or(Ok(()), Fence::check),
            if *again { check_again(job) } else { Ok(()) },
            in_range("dedup_ms", *dedup_ms, 0, DEDUP_WINDOW_MS_MAX),
            holds(*dedup_ms == 0 || has_dedup_id(job), "dedup_ms applies to a dedup_id: add one, or leave dedup_ms out"),
        ],
        needs: [&**job, fence.as_ref()],
        routing: Names,
        class: {
            sends: job.sends(),
            // A worker uses the reserve to pass on the outcome of a task that it has run.
            begins_work: job.begins_work() && !uses_reserve,
            frees_room: false,
            applies_to_topic: job.applies_to_topic(),
        },
        effect: job.effect(),
        level: job.level(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::Ring;
    use crate::queue::{Enqueue, Join, SubmitFenced, Unique};
    use crate::{ErrorCode, Request};

    fn job() -> Submit {
        Submit::new(Enqueue { queue: "mail".into(), ..Enqueue::default() })
    }

    fn unique_job() -> Submit {
        Submit { unique: Some(Unique { key: "digest".into(), ..Unique::default() }), ..job() }
    }

    fn fence(resource: &str) -> Fence {
        Fence { resource: resource.into(), token: 7 }
    }

    #[test]
    fn again_needs_a_unique_job_that_is_not_a_join() {
        assert_eq!(SendJob::new(unique_job()).again().check(), Ok(()));

        let error = SendJob::new(job()).again().check().unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidArgument);
        assert!(error.message.contains("add a unique key"), "{error}");

        let join = Submit { join: Some(Join::default()), ..unique_job() };
        let error = SendJob::new(join).again().check().unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidArgument);
        assert!(error.message.contains("a join cannot"), "{error}");
    }

    #[test]
    fn the_option_again_and_its_header_give_the_same_job() {
        let with_header = unique_job().again();
        assert_eq!(SendJob::new(unique_job()).again().into_job(), with_header);
        assert_eq!(SendJob::new(with_header.clone()).into_job(), with_header);
        assert_eq!(SendJob::new(with_header.clone()).again().into_job(), with_header);
        assert_eq!(SendJob::new(unique_job()).into_job(), unique_job());
    }

    #[test]
    fn again_is_refused_exactly_if_its_header_does_not_fit() {
        let many = |count: usize| (0..count).map(|number| Header::new(number.to_string(), "")).collect();
        let large = |bytes: usize| vec![Header::new("a", "x".repeat(bytes - 1))];
        let free_bytes = HEADERS_BYTES_MAX - Header::bytes(&job().again().headers);
        let cases = [
            (many(HEADERS_MAX - 1), None),
            (many(HEADERS_MAX), Some(ErrorCode::InvalidArgument)),
            (large(free_bytes), None),
            (large(free_bytes + 1), Some(ErrorCode::TooLarge)),
        ];
        for (headers, expected) in cases {
            let job = Submit { headers, ..unique_job() };
            let with_option = SendJob::new(job.clone()).again();
            let with_both = SendJob::new(job.again()).again();
            assert_eq!(with_option.check().err().map(|error| error.code), expected);
            assert_eq!(with_both.check().err().map(|error| error.code), expected);
        }
    }

    #[test]
    fn permissions_and_routing_are_those_of_submit_and_submit_fenced() {
        assert_eq!(Request::from(SendJob::new(job())).needs(), Request::from(job()).needs());

        let ring = Ring::new(64).unwrap();
        for (resource, is_colocated) in [("{mail}row", true), ("{other}row", false)] {
            let send = Request::from(SendJob::new(job()).fence(fence(resource)));
            let older = Request::from(SubmitFenced::new(job(), fence(resource)));
            assert_eq!(send.needs(), older.needs());
            assert_eq!(ring.group_of_request(&send), ring.group_of_request(&older));
            assert_eq!(ring.check_colocated(&send).is_ok(), is_colocated);
        }
    }
}

//! Jobs, limits and schedules: the [operations](crate::operations) as methods. They take a queue by its own name, with
//! or without partitions; an id needs the name of its partition, which [`Sent::queue`] has.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::call::Call;
use super::{Client, clock};
use crate::command::{Request, Response};
use crate::error::Error;
use crate::operations::{self, Deleted, Found, Job, Joined, Queue, Scheduled, Sent};
use crate::queue::{
    Amended, Held, Hold, JobCancelled, JobReadied, ListMembers, ListSchedules, MemberLine, PutSchedule, QueueReceipt,
    Receipt, SaveProgress, Schedule, ScheduleChange, ScheduleLine, ScheduleShown, SendJob, Setting, Snooze, Snoozed,
    Submit, WhichJob,
};

/// The client with the cache of any node: the record of a job must not depend on the node that a program has chosen.
struct Anywhere<'a>(&'a Client);

impl operations::Call for Anywhere<'_> {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            request.check()?;
            Call::new(&self.0.shared, &request, &self.0.cache).anywhere().run().await
        })
    }
}

answers! {
    /// Puts a delivery off without using an attempt. With `hold`, all messages that share its limit wait as long.
    snooze(queue: impl Into<String>, receipt: impl Into<Receipt>, delay_ms: u64, hold: bool) -> Snoozed {
        Snooze { queue: queue.into(), receipt: receipt.into(), delay_ms, hold }
    }
}

impl Client {
    /// Sends a job, which may be unique or have its end remembered.
    ///
    /// # Errors
    /// Those of [`Submit`].
    pub async fn submit(&self, job: Submit) -> Result<Sent, Error> {
        Queue::new(job.enqueue.queue.as_str()).submit(self, &job).await
    }

    /// Sends a job with further options, such as a fence.
    ///
    /// # Errors
    /// Those of [`SendJob`].
    pub async fn send_job(&self, send: SendJob) -> Result<Sent, Error> {
        Queue::new(send.job.enqueue.queue.as_str()).send_job(self, &send).await
    }

    /// Sends a job that runs when these members are done, and the members.
    ///
    /// # Errors
    /// Those of [`operations::join`].
    pub async fn join(&self, job: Submit, members: Vec<Submit>) -> Result<Joined, Error> {
        operations::join(self, self.ring(), job, members).await
    }

    /// Reads the members of a join and their results, while the join is in its queue.
    ///
    /// # Errors
    /// Those of [`operations::members`].
    pub async fn members(&self, queue: &str, id: u64) -> Result<Vec<(MemberLine, Option<Bytes>)>, Error> {
        let (mut all, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            let list = ListMembers { queue: queue.to_owned(), id, from };
            let page = operations::members(&Anywhere(self), self.ring(), list).await?;
            all.extend(page.members);
            next = page.next;
        }
        Ok(all)
    }

    /// Shows a job by its id or unique key, with its progress or result.
    ///
    /// # Errors
    /// Those of [`operations::show_job`].
    pub async fn job(&self, queue: &str, job: impl Into<WhichJob>) -> Result<Job, Error> {
        operations::show_job(&Anywhere(self), self.ring(), queue, &job.into()).await
    }

    /// Waits until a job is dead or has left its queue, at most for `wait`, and shows the job then.
    ///
    /// # Errors
    /// Those of [`operations::await_job`].
    pub async fn job_result(&self, queue: &str, job: impl Into<WhichJob>, wait: Duration) -> Result<Job, Error> {
        let began = clock::now();
        let left_ms = || u64::try_from(wait.saturating_sub(clock::now() - began).as_millis()).unwrap_or(u64::MAX);
        operations::await_job(&Anywhere(self), self.ring(), queue, &job.into(), &left_ms).await
    }

    /// Removes a job in any state.
    ///
    /// # Errors
    /// Those of [`operations::cancel_job`].
    pub async fn cancel_job(&self, queue: &str, job: impl Into<WhichJob>) -> Result<Found<JobCancelled>, Error> {
        operations::cancel_job(self, queue, &job.into()).await
    }

    /// Makes a delayed or dead job ready now.
    ///
    /// # Errors
    /// Those of [`operations::run_job`].
    pub async fn run_job(&self, queue: &str, job: impl Into<WhichJob>) -> Result<Found<JobReadied>, Error> {
        operations::run_job(self, queue, &job.into()).await
    }

    /// Ends a job's wait for a signal.
    ///
    /// # Errors
    /// Those of [`operations::signal`].
    pub async fn signal(&self, signal: &crate::queue::Signal) -> Result<Found<crate::queue::Signalled>, Error> {
        operations::signal(self, signal).await
    }

    /// Saves the progress of a delivery for `keep_ms`, 0 for as long as its job exists.
    ///
    /// # Errors
    /// Those of [`SaveProgress`]; `StaleReceipt` if the job is cancelled or another worker has it.
    pub async fn save_progress(
        &self,
        queue: &str,
        receipt: impl Into<Receipt>,
        progress: impl Into<Bytes>,
        keep_ms: u64,
    ) -> Result<(), Error> {
        let save = SaveProgress { keep_ms, ..SaveProgress::new(queue, receipt.into(), progress) };
        operations::ask(self, save).await.map(drop)
    }

    /// Acknowledges a delivery and stores its result for `keep_ms`, 0 for no limit, in one step. On a subscription, give
    /// [`operations::result_steps`] to `ack_with`.
    ///
    /// # Errors
    /// Those of [`Client::transact`].
    pub async fn ack_result(
        &self,
        queue: &str,
        receipt: impl Into<Receipt>,
        result: impl Into<Bytes>,
        keep_ms: u64,
    ) -> Result<(), Error> {
        let delivery = QueueReceipt { queue: queue.to_owned(), receipt: receipt.into() };
        let steps = operations::result_steps(self.ring(), delivery, result.into(), keep_ms);
        operations::ask(&Anywhere(self), steps).await.map(drop)
    }

    /// Stops the deliveries of a queue, a key or a tenant for a time.
    ///
    /// # Errors
    /// Those of [`Hold`].
    pub async fn hold(&self, hold: Hold) -> Result<Held, Error> {
        operations::hold(self, &hold).await
    }

    /// Changes some settings of a queue, such as its rate, and keeps the others.
    ///
    /// # Errors
    /// Those of [`operations::amend`].
    pub async fn amend(&self, queue: &str, settings: Vec<Setting>) -> Result<Amended, Error> {
        operations::amend(self, queue, &settings).await
    }

    /// Deletes a queue with its messages and partitions.
    ///
    /// # Errors
    /// Those of [`operations::delete`].
    pub async fn delete_queue(&self, queue: &str) -> Result<Deleted, Error> {
        operations::delete(self, queue, &|| true).await
    }

    /// Creates a schedule, replaces it, or moves it to this queue.
    ///
    /// # Errors
    /// Those of [`operations::put_schedule`].
    pub async fn put_schedule(&self, name: &str, queue: &str, definition: Schedule) -> Result<Scheduled, Error> {
        let put = PutSchedule { queue: queue.to_owned(), schedule: name.to_owned(), definition: Box::new(definition) };
        operations::put_schedule(self, self.ring().groups(), &put).await
    }

    /// Lists the schedules of the queues whose names begin so.
    ///
    /// # Errors
    /// Those of [`ListSchedules`].
    pub async fn schedules(&self, queue_prefix: &str) -> Result<Vec<ScheduleLine>, Error> {
        let list = ListSchedules { queue_prefix: queue_prefix.to_owned(), ..ListSchedules::default() };
        operations::schedules(self, self.ring().groups(), list).await
    }

    /// Shows a schedule. The queue is needed only if several have one of this name.
    ///
    /// # Errors
    /// Those of [`operations::show_schedule`].
    pub async fn show_schedule(&self, name: &str, queue: Option<&str>) -> Result<ScheduleShown, Error> {
        operations::show_schedule(self, self.ring().groups(), name, queue).await
    }

    /// Sends the message of a schedule now.
    ///
    /// # Errors
    /// Those of [`operations::run_schedule`].
    pub async fn run_schedule(&self, name: &str, queue: Option<&str>) -> Result<Sent, Error> {
        operations::run_schedule(self, self.ring().groups(), name, queue).await
    }

    /// Pauses, resumes or removes a schedule. Returns its queue, and whether it was paused before.
    ///
    /// # Errors
    /// Those of [`operations::change_schedule`].
    pub async fn change_schedule(
        &self,
        name: &str,
        queue: Option<&str>,
        change: ScheduleChange,
    ) -> Result<(String, bool), Error> {
        operations::change_schedule(self, self.ring().groups(), name, queue, change).await
    }
}

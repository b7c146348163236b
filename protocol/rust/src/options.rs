//! The options of one send, and those of a map.

use std::time::{Duration, SystemTime};

use trine_protocol::lock::IfToken;
use trine_protocol::queue::{BackOff, EnqueueOptions, Header, QueueReceipt, Submit, Unique};

use crate::clock::{ms, unix_ms};
use crate::error::Error;

/// The options of a job, for [`Task::send_with`](crate::Task::send_with).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct SendOptions {
    /// The job, without what its task and its arguments add.
    pub(crate) job: Submit,
    pub(crate) replaces: bool,
    pub(crate) runs_again: bool,
    /// On the wire, an empty id is none. So only this tells that the program has asked for one.
    pub(crate) has_empty_dedup_id: bool,
    /// On the wire, a priority of 0 is none, for which a child gets that of its parent.
    pub(crate) has_priority: bool,
    pub(crate) max_attempts: Option<u32>,
}

impl SendOptions {
    /// No options.
    pub fn new() -> Self {
        Self::default()
    }

    fn message(&mut self) -> &mut EnqueueOptions {
        self.job.enqueue.options.get_or_insert_default()
    }

    /// For a `sender` that sends the job later, when the caller's lock or delivery says nothing any more.
    pub(crate) fn refuse_guards(&self, sender: &str) -> Result<(), Error> {
        if self.job.if_delivery.is_some() || self.job.enqueue.if_token.is_some() {
            return Err(Error::invalid(format!("{sender} sends its jobs later: leave out if_token and if_delivery")));
        }
        Ok(())
    }

    /// Puts the first attempt off for this time.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.message().delay_ms = ms(delay);
        self
    }

    /// Puts the first attempt off until this time.
    pub fn at(mut self, time: SystemTime) -> Self {
        self.message().at_ms = unix_ms(time);
        self
    }

    /// Lets the job expire if it has not started within this time.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.message().ttl_ms = ms(ttl).max(1);
        self
    }

    /// 0 to 31; higher priorities start first. By default, a called or mapped job has that of its parent.
    pub fn priority(mut self, priority: u8) -> Self {
        self.has_priority = true;
        self.message().priority = priority;
        self
    }

    /// Makes the jobs that share this key run in order, one at a time.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.message().key = key.into();
        self
    }

    /// Whose share the job counts for in a fair queue. By default, a called or mapped job has that of its parent.
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.message().tenant = tenant.into();
        self
    }

    /// Drops a later job with the same id within the queue's window. A send refuses an empty id.
    pub fn dedup_id(mut self, id: impl Into<String>) -> Self {
        let id = id.into();
        self.has_empty_dedup_id = id.is_empty();
        self.message().dedup_id = id;
        self
    }

    /// A key that only one unfinished job of the queue has.
    pub fn unique(mut self, key: impl Into<String>) -> Self {
        self.job.unique = Some(Unique { key: key.into(), ..Unique::default() });
        self
    }

    /// With [`unique`](Self::unique): replaces a waiting job with that key, or runs after one that is running.
    pub fn replace(mut self) -> Self {
        self.replaces = true;
        self
    }

    /// With [`unique`](Self::unique): runs after a job with that key that has begun, instead of being its duplicate.
    pub fn again(mut self) -> Self {
        self.runs_again = true;
        self
    }

    /// Overrides the attempts of the task.
    #[doc(alias = "attempts")]
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.max_attempts = Some(attempts);
        self
    }

    /// Overrides the back-off of the task.
    pub fn back_off(mut self, back_off: BackOff) -> Self {
        self.message().back_off = Some(back_off);
        self
    }

    /// Sets a header, such as `traceparent`, for [`Job::header`](crate::Job::header).
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let header = Header::new(name.into(), value.into());
        self.job.headers.retain(|other| other.name != header.name);
        self.job.headers.push(header);
        self
    }

    /// For [`Job::call_with`](crate::Job::call_with): lets the job go on when its caller is cancelled or removed.
    pub fn detached(mut self) -> Self {
        self.job = self.job.detached();
        self
    }

    /// Sends only while a job is still its worker's: see [`Job::if_delivery`](crate::Job::if_delivery).
    pub fn if_delivery(mut self, delivery: QueueReceipt) -> Self {
        self.job.if_delivery = Some(delivery);
        self
    }

    /// Sends only while a lock is still held.
    pub fn if_token(mut self, grant: IfToken) -> Self {
        self.job.enqueue.if_token = Some(grant);
        self
    }
}

/// The options of [`Job::map_with`](crate::Job::map_with).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct MapOptions {
    pub(crate) at_once: Option<u32>,
    pub(crate) is_detached: bool,
    pub(crate) send_options: SendOptions,
}

impl MapOptions {
    /// No options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets at most so many of the jobs run at a time, across all workers. They then cannot have a `delay` or an `at`.
    pub fn at_once(mut self, jobs: u32) -> Self {
        self.at_once = Some(jobs);
        self
    }

    /// Lets the jobs go on when their parent is cancelled or removed.
    pub fn detached(mut self) -> Self {
        self.is_detached = true;
        self
    }

    /// The options of each job. They cannot have `dedup_id`, `unique`, `if_token` or `if_delivery`.
    pub fn send_options(mut self, options: SendOptions) -> Self {
        self.send_options = options;
        self
    }
}

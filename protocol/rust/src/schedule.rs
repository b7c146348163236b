//! Schedules, by which the cluster sends a task at recurring times.

use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;
use trine_protocol::client::Client;
use trine_protocol::queue::{CatchUp, PutSchedule, Schedule, ScheduleChange, ScheduleWindow, Timing};
use trine_protocol::{ErrorCode, operations};

use crate::arguments;
use crate::clock::{ms, unix_ms};
use crate::error::Error;
use crate::options::SendOptions;
use crate::task::Task;

/// The fire times of a schedule and the options of its jobs, for [`Task::schedule`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ScheduleOptions {
    /// The schedule, without what its task and its arguments add.
    schedule: Schedule,
    window: ScheduleWindow,
    send_options: SendOptions,
}

impl ScheduleOptions {
    /// Fires by a crontab's five fields, six with the second first, or a word such as `@daily`.
    pub fn cron(expression: impl Into<String>) -> Self {
        Self::with_timing(Timing { cron: expression.into(), ..Timing::default() })
    }

    /// Fires at each multiple of this time since 1970.
    pub fn every(interval: Duration) -> Self {
        Self::with_timing(Timing { every_ms: ms(interval), ..Timing::default() })
    }

    fn with_timing(timing: Timing) -> Self {
        let schedule = Schedule { timing, ..Schedule::default() };
        Self { schedule, window: ScheduleWindow::default(), send_options: SendOptions::new() }
    }

    /// The time zone of the cron expression, such as `Europe/Berlin`. By default it is UTC.
    #[doc(alias = "zone")]
    pub fn timezone(mut self, name: impl Into<String>) -> Self {
        self.schedule.timing.zone = name.into();
        self
    }

    /// No fire time is before this one.
    pub fn start(mut self, time: SystemTime) -> Self {
        self.window.start_ms = unix_ms(time);
        self
    }

    /// No fire time is after this one.
    pub fn end(mut self, time: SystemTime) -> Self {
        // 0 would mean no end.
        self.window.end_ms = unix_ms(time).max(1);
        self
    }

    /// Delays each job by up to this time.
    pub fn jitter(mut self, jitter: Duration) -> Self {
        self.window.jitter_ms = ms(jitter);
        self
    }

    /// Skips a fire time while the last job is unfinished.
    pub fn skip_if_unfinished(mut self) -> Self {
        self.schedule.skip_if_unfinished = true;
        self
    }

    /// What becomes of the fire times that an outage has passed. By default, one job makes up for all of them.
    pub fn catch_up(mut self, rule: CatchUp) -> Self {
        self.schedule.catch_up = rule;
        self
    }

    /// The options of each job. They cannot have `at`, `dedup_id`, `unique`, `if_token` or `if_delivery`.
    pub fn send_options(mut self, options: SendOptions) -> Self {
        self.send_options = options;
        self
    }
}

impl<Args: Serialize + DeserializeOwned, Output> Task<Args, Output> {
    /// Makes the cluster send the task at recurring times. This replaces the schedule of that name, so a program may
    /// call it at each start. If the task's queue has changed, the schedule moves there.
    ///
    /// The schedule is stored in the cluster, and keeps firing until you call [`Task::unschedule`].
    ///
    /// # Errors
    /// `InvalidArgument` for wrong options; those of [`Task::send`].
    pub async fn schedule(
        &self,
        client: &Client,
        name: &str,
        args: &Args,
        options: &ScheduleOptions,
    ) -> Result<(), Error> {
        // Unlike a send, a schedule does not continue a handler's trace, which would then never end.
        let job = self.settings.job(arguments::pack(self.settings.name, args)?, &options.send_options)?;
        if job.unique.is_some() {
            return Err(Error::invalid("the jobs of a schedule take no unique key: use skip_if_unfinished"));
        }
        options.send_options.refuse_guards("a schedule")?;
        let definition = Box::new(Schedule {
            body: job.enqueue.body,
            headers: job.headers,
            options: job.enqueue.options,
            keep_ms: job.keep_ms,
            // A put moves the schedule of the same name and source out of any other queue.
            source: self.settings.name.into(),
            ..options.schedule.clone()
        });
        let put = PutSchedule { queue: job.enqueue.queue, schedule: name.into(), definition };
        operations::put_schedule_within(client, client.ring().groups(), &put, options.window).await?;
        Ok(())
    }

    /// Deletes a schedule of the task's queue, if there is one. The jobs that it has sent stay.
    ///
    /// # Errors
    /// [`Error::Request`].
    pub async fn unschedule(&self, client: &Client, name: &str) -> Result<(), Error> {
        match client.change_schedule(name, Some(&self.settings.queue), ScheduleChange::Remove).await {
            Err(error) if error.code != ErrorCode::NoSuchSchedule => Err(error.into()),
            _ => Ok(()),
        }
    }
}

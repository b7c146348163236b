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

/// The words with which the clients begin the source of a schedule.
const LANGUAGES: [&str; 4] = ["go", "node", "python", "rust"];

/// Names this program in the source of its schedules. Its directory may change with each release.
fn program() -> String {
    let executable = std::env::current_exe().unwrap_or_default();
    let file_name = executable.file_name().unwrap_or_default().to_string_lossy();
    // Linux appends this once a deploy has replaced the file.
    format!("rust:{}", file_name.trim_end_matches(" (deleted)").replace(' ', "_"))
}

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
    /// A program is known by the file name of its executable. A schedule of another program never moves, and is not
    /// replaced by one of another task.
    ///
    /// The schedule is stored in the cluster, and keeps firing until you call [`Task::unschedule`].
    ///
    /// # Errors
    /// `InvalidArgument` for wrong options, or if another program has that schedule; those of [`Task::send`].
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
        let program = program();
        self.refuse_if_taken(client, name, &job.enqueue.queue, &program).await?;
        let definition = Box::new(Schedule {
            body: job.enqueue.body,
            headers: job.headers,
            options: job.enqueue.options,
            keep_ms: job.keep_ms,
            // A put moves the schedule of the same name and source out of any other queue.
            source: format!("{program} {}", self.settings.name),
            ..options.schedule.clone()
        });
        let put = PutSchedule { queue: job.enqueue.queue, schedule: name.into(), definition };
        operations::put_schedule_within(client, client.ring().groups(), &put, options.window).await?;
        Ok(())
    }

    /// Fails if another program uses the schedule's name in this queue for another task.
    async fn refuse_if_taken(&self, client: &Client, name: &str, queue: &str, program: &str) -> Result<(), Error> {
        let source = match trine_protocol::operations::probe(client.show_schedule(name, Some(queue))).await {
            Ok(shown) => shown.definition.source,
            Err(error) if matches!(error.code, ErrorCode::NoSuchSchedule | ErrorCode::Forbidden) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let (owner, task) = source.split_once(' ').unwrap_or((&source, ""));
        let names_program = owner.split_once(':').is_some_and(|(language, _)| LANGUAGES.contains(&language));
        if names_program && owner != program && task != self.settings.name {
            return Err(Error::invalid(format!(
                "the schedule '{name}' of queue '{queue}' belongs to {owner}: choose another name, or unschedule it first"
            )));
        }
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

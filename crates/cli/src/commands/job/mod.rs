//! `trine job`: the history of jobs, and the list of workers.
//!
//! The node puts searches and records together, so this only pages through them and prints them.
//!
//! # Caveats
//! - A change of the retention, or the erasure of a queue, goes to each group. If it fails, some groups may have it
//!   already, and the command has to be repeated.

mod record;
mod rerun;
pub(super) mod search;

use clap::builder::NonEmptyStringValueParser as NonEmpty;
use clap::{ArgGroup, Args, Subcommand};
use trine_http::v1::objects;
use trine_protocol::operations::{self, ask};
use trine_protocol::queue::{
    EraseJobs, JobsErased, ListRetentions, ListWorkers, ListedWorker, RetentionLine, SetRetention, ShowRetention,
};
use trine_protocol::words::counted;
use trine_text::duration;

use super::queue::history::or_dash;
use super::queue::jobs::{Id, id};
use crate::terminal::client::{ClientArgs, one_of};
use crate::terminal::human::span;
use crate::terminal::{Exit, Failure, layout, print_error};

const SWITCH: [(&str, bool); 2] = [("on", true), ("off", false)];

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum JobCommand {
    /// Finds waiting, running and finished jobs in all queues; exit code 3 if it finds none.
    Search(Box<search::SearchArgs>),
    /// Shows a job's arguments, attempts, steps and end; exit code 3 if nothing is known of it.
    Show {
        /// Name of the queue.
        queue: String,
        /// The job's id, such as 21, or 21#1 in a partition.
        #[arg(value_parser = id)]
        id: Id,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Sends a finished job once more, or all that a search finds.
    Rerun(Box<rerun::RerunArgs>),
    /// Lists the worker processes with their queues, versions and running jobs.
    Workers {
        /// Only the workers of this queue.
        #[arg(value_parser = NonEmpty::new())]
        queue: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Shows or changes what the history keeps, for one queue or for all without a setting of their own.
    Retention(RetentionArgs),
    /// Erases finished jobs with their results and streams, on all nodes; exit code 3 if there were none.
    #[command(group(ArgGroup::new("jobs").required(true).args(["id", "all"])))]
    Erase {
        /// Name of the queue. With --all, 'shop.*' stands for all queues that begin with `shop.`.
        queue: String,
        /// The job's id, such as 21, or 21#1 in a partition.
        #[arg(value_parser = id)]
        id: Option<Id>,
        /// Erase all jobs that were sent to the queue so far.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct RetentionArgs {
    /// Name of the queue, or a prefix such as 'shop.*'; by default all.
    #[arg(value_parser = NonEmpty::new())]
    queue: Option<String>,
    /// How long a job is kept after it has left its queue. 0s turns the history off, and deletes it.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    keep: Option<u64>,
    /// Whether plain messages are kept too, and not only the jobs of tasks.
    #[arg(long, value_name = "SWITCH", value_parser = one_of(&SWITCH))]
    messages: Option<bool>,
    /// Whether the arguments, results and logs of later jobs are kept.
    #[arg(long, value_name = "SWITCH", value_parser = one_of(&SWITCH))]
    values: Option<bool>,
    /// Remove the earlier settings.
    #[arg(long)]
    reset: bool,
    /// List the settings of all queues and prefixes.
    #[arg(long, conflicts_with_all = ["queue", "keep", "messages", "values", "reset"])]
    list: bool,
    #[command(flatten)]
    client: ClientArgs,
}

impl JobCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Search(args) => args.run().await,
            Self::Show { queue, id, client } => record::show(id.place(&queue), &client).await,
            Self::Workers { queue, client } => workers(queue.unwrap_or_default(), &client).await,
            Self::Retention(args) => args.run().await,
            Self::Rerun(args) => args.run().await,
            Self::Erase { queue, id, client, .. } => erase(&queue, id, &client).await,
        }
    }
}

async fn erase(queue: &str, id: Option<Id>, client: &ClientArgs) -> Result<Exit, Failure> {
    let job = id.map(|id| id.place(queue));
    let request =
        job.as_ref().map_or_else(|| EraseJobs::new(queue, None), |job| EraseJobs::new(&job.queue, Some(job.id)));
    let erased = operations::erase_jobs(&client.connect().await?, request).await?;
    let JobsErased { jobs, queues, records, is_estimate, results, .. } = &erased;
    let named = if job.is_some() { record::places(job.as_slice()) } else { format!("'{queue}'") };
    if *records == 0 && *results == 0 && !is_estimate {
        let line = format!("{named} has no history and no result; any stream that it had is erased");
        return Err(Failure::new(Exit::Nothing, line));
    }
    let mut removed = Vec::new();
    if !jobs.is_empty() {
        removed.push(format!("the history of {}", record::places(jobs)));
    } else if *records > 0 || *is_estimate {
        let (least, more) = if *is_estimate { ("at least ", " and perhaps others") } else { ("", "") };
        removed.push(format!(
            "the history of {least}{} in '{}'{more}",
            counted(*records, "job", "jobs"),
            queues.join("', '")
        ));
    }
    removed.extend((*results > 0).then(|| counted(*results, "result", "results")));
    client.answer(format!("erased {}", removed.join(", and ")), &objects::erased(&erased))
}

async fn list_retentions(client: &ClientArgs) -> Result<Exit, Failure> {
    let listed = ask(&client.connect().await?, ListRetentions::default()).await?;
    let switch = |is_on: Option<bool>| is_on.map_or("-", |is_on| if is_on { "on" } else { "off" }).to_owned();
    let row = |RetentionLine { queue, keep_ms, messages, values, .. }: &RetentionLine| {
        let name = if queue.is_empty() { "(default)" } else { queue };
        [
            name.to_owned(),
            or_dash(&keep_ms.map(duration::text_of).unwrap_or_default()),
            switch(*messages),
            switch(*values),
        ]
    };
    let table = layout::headed(["QUEUE", "KEEP", "MESSAGES", "VALUES"], listed.retentions.iter().map(row));
    client.answer_lines(table.trim_end(), &objects::retentions(&listed))
}

impl RetentionArgs {
    async fn run(self) -> Result<Exit, Failure> {
        if self.list {
            return list_retentions(&self.client).await;
        }
        let connected = self.client.connect().await?;
        let mut set = SetRetention::default();
        set.keep_ms = self.keep;
        set.messages = self.messages;
        set.values = self.values;
        set.reset = self.reset;
        let changes = set != SetRetention::default();
        set.queue = self.queue.unwrap_or_default();
        let retention = if changes {
            operations::set_retention(&connected, connected.ring().groups(), &set).await?
        } else {
            ask(&connected, ShowRetention::new(0, set.queue)).await?
        };
        let which = if retention.messages { "all messages" } else { "the jobs of tasks" };
        let with = if retention.values { "with" } else { "without" };
        let sentence = match retention.keep_ms {
            0 => "no history is kept".to_owned(),
            ms => format!("{which} are kept for {}, {with} arguments and results", duration::text_of(ms)),
        };
        self.client.answer(sentence, &objects::retention(&retention))
    }
}

async fn workers(queue: String, client: &ClientArgs) -> Result<Exit, Failure> {
    let mut list = ListWorkers::default();
    list.queue = queue;
    let listed = ask(&client.connect().await?, list).await?;
    if listed.more {
        print_error("there are more workers than fit an answer: name a queue");
    }
    let row = |ListedWorker { worker, .. }: &ListedWorker| {
        let jobs = worker.running.iter().map(|job| format!("{} {} ({})", job.queue, job.id, span(job.for_ms)));
        let running = or_dash(&Vec::from_iter(jobs).join(", "));
        [worker.name.clone(), worker.version.clone(), span(worker.uptime_ms), worker.queues.join(", "), running]
    };
    let table = layout::headed(["WORKER", "VERSION", "UP", "QUEUES", "RUNNING"], listed.workers.iter().map(row));
    client.answer_lines(table.trim_end(), &objects::workers(&listed))
}

//! `trine job`: the history of jobs, and the list of workers.
//!
//! The node puts searches and records together, so this only pages through them and prints them.
//!
//! # Caveats
//! - A change of the retention, or the erasure of a queue, goes to each group. If it fails, some groups may have it
//!   already, and the command has to be repeated.

mod record;
pub(super) mod search;

use clap::builder::NonEmptyStringValueParser as NonEmpty;
use clap::{ArgGroup, Args, Subcommand};
use trine_http::v1::objects;
use trine_protocol::operations::{self, ask};
use trine_protocol::queue::{JobPlace, ListWorkers, ListedWorker, SetRetention, ShowRetention};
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
    /// Erases the history of a finished job or of a queue, on all nodes.
    #[command(group(ArgGroup::new("jobs").required(true).args(["id", "all"])))]
    Erase {
        /// Name of the queue.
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
    /// Name of the queue; by default all.
    #[arg(value_parser = NonEmpty::new())]
    queue: Option<String>,
    /// How long a job is kept after it has left its queue. 0s turns the history off, and deletes it.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    keep: Option<u64>,
    /// Whether plain messages are kept too, and not only the jobs of tasks.
    #[arg(long, value_name = "SWITCH", value_parser = one_of(&SWITCH))]
    messages: Option<bool>,
    /// Whether the arguments and results of later jobs are kept.
    #[arg(long, value_name = "SWITCH", value_parser = one_of(&SWITCH))]
    values: Option<bool>,
    /// Remove the earlier settings.
    #[arg(long)]
    reset: bool,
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
            Self::Erase { queue, id: Some(id), client, .. } => erase_job(id.place(&queue), &client).await,
            Self::Erase { queue, client, .. } => {
                let connected = client.connect().await?;
                operations::erase_queue(&connected, connected.ring().groups(), &queue).await?;
                client.answer(format!("erased the history of queue '{queue}'"), &objects::erased(&Vec::new()))
            }
        }
    }
}

async fn erase_job(job: JobPlace, client: &ClientArgs) -> Result<Exit, Failure> {
    let erased = operations::erase_job(&client.connect().await?, job.clone()).await?;
    if erased.is_empty() {
        return Err(Failure::new(
            Exit::Nothing,
            format!("{} has no history; any stream that it had is erased", record::places(&[job])),
        ));
    }
    client.answer(format!("erased the history of {}", record::places(&erased)), &objects::erased(&erased))
}

impl RetentionArgs {
    async fn run(self) -> Result<Exit, Failure> {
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

//! `trine job rerun`.

use clap::{ArgGroup, Args};
use trine_http::v1::objects;
use trine_protocol::operations::{self, RerunPlan};
use trine_protocol::queue::JobPlace;
use trine_protocol::words::counted;

use super::record::places;
use super::search::Criteria;
use crate::commands::queue::jobs::{Id, id};
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, print_error, prompt};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("jobs").required(true).args(["name", "all"])))]
pub(in crate::commands) struct RerunArgs {
    /// Name of the queue.
    #[arg(value_name = "QUEUE", requires = "job", conflicts_with_all = ["Criteria", "text", "confirm"])]
    name: Option<String>,
    /// The job's id, such as 21, or 21#1 in a partition.
    #[arg(value_name = "ID", value_parser = id)]
    job: Option<Id>,
    /// Run all finished jobs again that meet the criteria, which are those of `trine job search`.
    #[arg(long)]
    all: bool,
    /// Only jobs with this text in their arguments, errors or keys, in any case.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    text: Option<String>,
    #[command(flatten)]
    criteria: Criteria,
    /// Send them without asking, if they are exactly so many.
    #[arg(long, value_name = "COUNT")]
    confirm: Option<usize>,
    #[command(flatten)]
    client: ClientArgs,
}

impl RerunArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let client = &self.client;
        if let (Some(queue), Some(id)) = (&self.name, self.job) {
            return rerun_one(id.place(queue), client).await;
        }
        let connected = client.connect().await?;
        let plan = operations::plan_reruns(&connected, self.criteria.filter(self.text), &|| true).await?;
        tell_of_left_out(&plan);
        let count = plan.jobs.len();
        let jobs = counted(count as u64, "job", "jobs");
        let is_confirmed = match self.confirm {
            _ if count == 0 => return Err(Failure::new(Exit::Nothing, "no job that matches can run again")),
            Some(confirmed) => confirmed == count,
            None => !client.json && prompt::can_ask() && prompt::confirm(&format!("Run {jobs} again?")).await,
        };
        if !is_confirmed {
            return Err(Failure::usage(format!("nothing was sent: to run {jobs} again, add --confirm {count}")));
        }
        let sent = operations::rerun_all(&connected, &plan).await?;
        let mut sentence = format!("sent {} again", counted(sent, "job", "jobs"));
        if sent < count as u64 {
            sentence += &format!("; other jobs hold the unique keys of {}", count as u64 - sent);
        }
        client.answer(sentence, &objects::reruns(&(plan, sent)))
    }
}

async fn rerun_one(job: JobPlace, client: &ClientArgs) -> Result<Exit, Failure> {
    let rerun = operations::rerun(&client.connect().await?, job).await?;
    if rerun.given_up {
        print_error("its caller had gone on without it, and may have compensated it");
    }
    let new = places(rerun.job.as_slice());
    let sentence =
        if rerun.duplicate { format!("nothing was sent: {new} holds its unique key") } else { format!("sent {new}") };
    client.answer(sentence, &objects::rerun(&rerun))
}

fn tell_of_left_out(plan: &RerunPlan) {
    if plan.given_up > 0 {
        print_error(&format!("left out, because their callers have given them up: {}", plan.given_up));
    }
    if plan.refused > 0 {
        print_error(&format!(
            "left out, because they cannot run again: {}. The first: {}",
            plan.refused, plan.first_refusal
        ));
    }
}

//! `trine job search`.

use clap::Args;
use clap::builder::{NonEmptyStringValueParser as NonEmpty, PossibleValuesParser};
use trine_http::v1::objects;
use trine_protocol::limits::JOBS_FOUND_MAX;
use trine_protocol::operations::ask;
use trine_protocol::queue::{JobFilter, JobRecord, Lineage, SearchJobs, Unsearched};
use trine_protocol::words::counted;
use trine_runtime::clock;
use trine_text::duration;

use crate::commands::queue::history::{ago, or_dash};
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, layout, print_error};

// What a search selects by, beside its text.
#[derive(Debug, Args)]
pub(super) struct Criteria {
    /// Only jobs of this queue.
    #[arg(long, value_parser = NonEmpty::new())]
    queue: Option<String>,
    /// Only jobs with this id; may be repeated.
    #[arg(long = "id", value_name = "ID")]
    ids: Vec<u64>,
    /// Only jobs with this unique key or Celery task id.
    #[arg(long, value_parser = NonEmpty::new())]
    unique: Option<String>,
    /// Only jobs of this task.
    #[arg(long, value_parser = NonEmpty::new())]
    task: Option<String>,
    /// Only jobs in this state. `finished` is all but `waiting`, `delayed` and `running`.
    #[arg(long, value_parser = PossibleValuesParser::new(JobFilter::STATES))]
    state: Option<String>,
    /// Only jobs that this schedule has sent.
    #[arg(long, value_parser = NonEmpty::new())]
    schedule: Option<String>,
    /// Only jobs without a parent.
    #[arg(long)]
    roots: bool,
    /// Only jobs that were sent at most so long ago, such as 2h.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    since: Option<u64>,
    /// Only jobs that were sent at least so long ago.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    until: Option<u64>,
    /// Only jobs that have ended at most so long ago.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    ended_since: Option<u64>,
    /// Only jobs that have ended at least so long ago.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    ended_until: Option<u64>,
    /// Only jobs of this tenant.
    #[arg(long, value_parser = NonEmpty::new())]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
pub(in crate::commands) struct SearchArgs {
    /// A text in the arguments, errors or keys, in any case.
    #[arg(value_parser = NonEmpty::new())]
    text: Option<String>,
    #[command(flatten)]
    criteria: Criteria,
    /// Most jobs to show, up to 100.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=i64::from(JOBS_FOUND_MAX)))]
    count: u32,
    /// Go on where an earlier search has stopped.
    #[arg(long, value_name = "CURSOR", value_parser = NonEmpty::new())]
    after: Option<String>,
    /// Stop after this time, and say where to go on.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration::milliseconds)]
    within: u64,
    #[command(flatten)]
    client: ClientArgs,
}

impl Criteria {
    pub(super) fn filter(self, text: Option<String>) -> JobFilter {
        let mut filter = JobFilter::default();
        let texts = [text, self.queue, self.unique, self.task, self.state, self.schedule, self.tenant];
        [filter.text, filter.queue, filter.unique, filter.task, filter.state, filter.schedule, filter.tenant] =
            texts.map(Option::unwrap_or_default);
        filter.ids = self.ids;
        filter.lineage = self.roots.then_some(Lineage::Roots);
        let date = |ago_ms: u64| clock::wall_ms().saturating_sub(ago_ms).max(1);
        [filter.since_ms, filter.until_ms, filter.ended_since_ms, filter.ended_until_ms] =
            [self.since, self.until, self.ended_since, self.ended_until].map(|ago_ms| ago_ms.map_or(0, date));
        filter
    }
}

impl SearchArgs {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        let mut search = SearchJobs::new(self.criteria.filter(self.text), self.count);
        search.after = self.after.unwrap_or_default();
        list(search, self.within, &self.client).await
    }
}

/// Prints the matches, of as many pages as it takes to have enough of them.
pub(in crate::commands) async fn list(
    mut search: SearchJobs,
    within_ms: u64,
    client: &ClientArgs,
) -> Result<Exit, Failure> {
    let (connected, began_us) = (client.connect().await?, clock::mono_us());
    let mut jobs = Vec::new();
    let mut found = loop {
        let mut page = ask(&connected, search.clone()).await?;
        search.count_max = search.count_max.saturating_sub(page.jobs.len() as u32);
        jobs.append(&mut page.jobs);
        if page.next.is_empty() || search.count_max == 0 || (clock::mono_us() - began_us) / 1_000 >= within_ms {
            break page;
        }
        search.after = page.next;
    };
    found.jobs = jobs;
    let mut extent = completeness(found.complete_since_ms);
    let Unsearched { jobs, groups, .. } = found.unsearched.unwrap_or_default();
    if jobs > 0 {
        extent += &format!(", but lacks the whole arguments of {} that may match", counted(jobs, "job", "jobs"));
    }
    if groups > 0 {
        extent +=
            &format!("; no answer came from {}, which may have earlier partitions", counted(groups, "group", "groups"));
    }
    if !found.next.is_empty() {
        extent += &format!("; `trine job search` goes on with the same criteria and --after {}", found.next);
    }
    if found.jobs.is_empty() {
        return Err(Failure::new(
            Exit::Nothing,
            format!("no job matches: {extent}; `trine job retention` says what it keeps"),
        ));
    }
    let table = layout::headed(["QUEUE", "ID", "STATE", "SENT", "TASK", "ARGUMENTS"], found.jobs.iter().map(row));
    let exit = client.answer_lines(table.trim_end(), &objects::jobs_found(&found));
    if !client.json {
        print_error(&extent);
    }
    exit
}

pub(super) fn completeness(since_ms: u64) -> String {
    format!("the history is complete since {}", ago(since_ms))
}

fn row(job: &JobRecord) -> [String; 6] {
    [
        job.queue.clone(),
        job.id.to_string(),
        job.state.clone(),
        ago(job.sent_ms),
        or_dash(&job.task),
        or_dash(&job.arguments),
    ]
}

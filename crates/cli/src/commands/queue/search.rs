//! `trine queue search`, `causes`, `count`, `remove`, `retry` and `bury`, which select messages by the same criteria.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser as NonEmpty;
use clap::{Args, Subcommand};
use trine_http::v1::objects;
use trine_protocol::client::Client;
use trine_protocol::limits::BATCH_MAX;
use trine_protocol::operations::{self, Changed, Cursor, Searched};
use trine_protocol::queue::{
    CauseGroup, FoundMessage, JobFilter, JobState, MessageFilter, SearchJobs, SearchMessages, SearchState, StepFilter,
    Wanted,
};
use trine_protocol::words::counted;
use trine_runtime::clock;
use trine_text::duration;

use super::admin::warn_if_missing;
use super::history::{ago, id_text};
use super::jobs::{Id, id};
use crate::terminal::client::{ClientArgs, one_of};
use crate::terminal::human::span;
use crate::terminal::{Exit, Failure, layout, print_error};

/// The words for the state of a message. `trine queue state` prints the last two for a job.
pub(super) const STATES: [(&str, SearchState); 8] = [
    ("ready", SearchState::Ready),
    ("delayed", SearchState::Delayed),
    ("scheduled", SearchState::Scheduled),
    ("retrying", SearchState::Retrying),
    ("in-flight", SearchState::InFlight),
    ("dead", SearchState::Dead),
    (JobState::Waiting.name(), SearchState::Ready),
    (JobState::Running.name(), SearchState::InFlight),
];

/// How long a deletion looks for half-done jobs (those that have begun their steps) to warn of.
const WARNING_MS: u64 = 1_000;
const STEP_FILTERS: [(&str, StepFilter); 2] = [("begun", StepFilter::Begun), ("waiting", StepFilter::Waiting)];

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(in crate::commands) enum SearchCommand {
    /// Finds the messages that meet all criteria, newest first; exit code 3 if it finds none.
    Search {
        #[command(flatten)]
        chosen: Chosen,
        /// Most messages to show.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=i64::from(BATCH_MAX)))]
        count: u32,
        /// Go on where an earlier search has stopped.
        #[arg(long, value_name = "CURSOR", value_parser = cursor)]
        after: Option<Cursor>,
        /// Stop after this time, and say where to go on.
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration::milliseconds)]
        within: u64,
    },
    /// Groups failures by their cause, by default those of the dead messages; exit code 3 if there is none.
    Causes(Chosen),
    /// Counts the messages that meet all criteria. With --json it prints the `as_of` for `remove` and `retry` too.
    Count(Chosen),
    /// Deletes the messages that meet all criteria. Without --accept-loss, it says how many these are.
    Remove {
        #[command(flatten)]
        chosen: Chosen,
        /// Leave the messages that have come or changed their state since this count or search.
        #[arg(long, value_name = "CURSOR", value_parser = cursor)]
        as_of: Option<Cursor>,
        /// Confirm that the messages are lost.
        #[arg(long)]
        accept_loss: bool,
    },
    /// Makes the dead messages that meet all criteria ready again, or with `--state retrying` ends their back-off.
    Retry {
        #[command(flatten)]
        chosen: Chosen,
        /// Leave the messages that have come or changed their state since this count or search.
        #[arg(long, value_name = "CURSOR", value_parser = cursor)]
        as_of: Option<Cursor>,
        /// Messages per second; 0 for all at once.
        #[arg(long, default_value_t = 0)]
        per_second: u32,
    },
    /// Makes the retrying messages that meet all criteria dead, so that they wait for `retry`.
    Bury {
        #[command(flatten)]
        chosen: Chosen,
        /// Leave the messages that have come or changed their state since this count or search.
        #[arg(long, value_name = "CURSOR", value_parser = cursor)]
        as_of: Option<Cursor>,
    },
}

// A queue, and criteria for its messages. An empty text is refused, because an unset variable would select all.
#[derive(Debug, Args)]
pub(in crate::commands) struct Chosen {
    queue: String,
    /// Only messages in this state. `delayed` is `scheduled` and `retrying` together. `waiting` means `ready`, and
    /// `running` means `in-flight`. Only `search` takes `finished`, and then answers like `trine job search`.
    #[arg(long, value_parser = states())]
    state: Option<State>,
    /// Only the message with this id, such as 21, or 21#1 in a partition; may be repeated.
    #[arg(long = "id", value_name = "ID", value_parser = id)]
    ids: Vec<Id>,
    /// Only jobs with this unique key.
    #[arg(long, value_parser = NonEmpty::new())]
    unique: Option<String>,
    /// Only jobs of this task.
    #[arg(long, value_parser = NonEmpty::new())]
    task: Option<String>,
    /// Only messages with this key.
    #[arg(long, value_parser = NonEmpty::new())]
    key: Option<String>,
    /// Only messages of this tenant.
    #[arg(long, value_parser = NonEmpty::new())]
    tenant: Option<String>,
    /// Only messages with this text in their body, headers, keys, tenant or reasons, in any case.
    #[arg(long, value_parser = NonEmpty::new())]
    text: Option<String>,
    /// Only messages that have failed of this cause, as `causes` prints it.
    #[arg(long, value_parser = NonEmpty::new())]
    cause: Option<String>,
    /// Only half-done jobs, or only jobs that wait in their steps. The cause of those is what they wait for.
    #[arg(long, value_parser = one_of(&STEP_FILTERS))]
    steps: Option<StepFilter>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Queued(SearchState),
    Finished,
}

fn states() -> clap::builder::ValueParser {
    let queued = STATES.map(|(word, state)| (word, State::Queued(state)));
    one_of(&[&queued[..], &[("finished", State::Finished)]].concat())
}

fn cursor(text: &str) -> Result<Cursor, String> {
    Cursor::read(text).ok_or_else(|| "expected what an earlier command has printed, such as 0_12.11.0.0".to_owned())
}

impl SearchCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Search { chosen, count, after: None, within } if chosen.state == Some(State::Finished) => {
                chosen.list_finished(count, within).await
            }
            Self::Search { chosen, count, after, within } => {
                chosen.list(count, after.unwrap_or_default(), within).await
            }
            Self::Causes(chosen) if chosen.steps == Some(StepFilter::Waiting) => chosen.causes().await,
            Self::Causes(chosen) => chosen.of_dead().causes().await,
            Self::Count(chosen) => {
                let searched = chosen.search_all(Wanted::Count, None).await?;
                chosen.client.answer(searched.matched.to_string(), &objects::counted(&searched))
            }
            Self::Remove { chosen, as_of, accept_loss: true } => chosen.change(None, as_of).await,
            Self::Remove { chosen, as_of, .. } => {
                let Searched { matched, cursor, .. } = chosen.search_all(Wanted::Count, as_of).await?;
                let (messages, as_of) = (counted(matched, "message", "messages"), cursor.as_of());
                let confirm = format!("repeat the command with --accept-loss --as-of {as_of} to delete no others");
                let warning = chosen.half_done_warning().await;
                Err(Failure::usage(format!("this deletes {messages} for good{warning}: {confirm}")))
            }
            Self::Retry { chosen, as_of, per_second } => chosen.of_dead().change(Some(per_second), as_of).await,
            Self::Bury { chosen, as_of } => chosen.bury(as_of.unwrap_or_default()).await,
        }
    }
}

impl Chosen {
    /// All messages of a queue that are in this state.
    pub(super) fn in_state(queue: String, state: impl Into<Option<SearchState>>, client: ClientArgs) -> Self {
        Self {
            queue,
            state: state.into().map(State::Queued),
            ids: Vec::new(),
            unique: None,
            task: None,
            key: None,
            tenant: None,
            text: None,
            cause: None,
            steps: None,
            client,
        }
    }

    /// Says how many of the messages are half-done jobs. Empty if there are none, or the cluster does not tell in time.
    pub(super) async fn half_done_warning(&self) -> String {
        let count = async {
            let mut search = SearchMessages::new(self.target().ok()?, self.filter(), Wanted::Count);
            search.filter.steps.get_or_insert(StepFilter::Begun);
            let connected = self.client.connect().await.ok()?;
            let until_us = clock::mono_us() + WARNING_MS * 1_000;
            operations::search(&connected, &search, Cursor::default(), &|| clock::mono_us() < until_us).await.ok()
        };
        match tokio::time::timeout(Duration::from_millis(2 * WARNING_MS), count).await {
            Ok(Some(Searched { matched: matched @ 1.., cursor, .. })) => {
                let at_least = if cursor.next().is_some() { "at least " } else { "" };
                format!(
                    ", including {at_least}{} (see `search --steps begun`)",
                    counted(matched, "half-done job", "half-done jobs")
                )
            }
            _ => String::new(),
        }
    }

    /// Selects the dead messages, unless a state is given.
    fn of_dead(self) -> Self {
        Self { state: self.state.or(Some(State::Queued(SearchState::Dead))), ..self }
    }

    fn filter(&self) -> MessageFilter {
        let mut filter =
            MessageFilter::of(if let Some(State::Queued(state)) = self.state { Some(state) } else { None });
        filter.steps = self.steps;
        filter.ids = self.ids.iter().map(|id| id.0).collect();
        let texts = [&self.unique, &self.task, &self.key, &self.tenant, &self.text, &self.cause];
        [filter.unique, filter.task, filter.key, filter.tenant, filter.text, filter.cause] =
            texts.map(|text| text.clone().unwrap_or_default());
        filter
    }

    /// The queue, or the partition that the ids name.
    fn target(&self) -> Result<String, Failure> {
        if self.state == Some(State::Finished) {
            return Err(Failure::usage(
                "finished jobs are in the history, and not in their queue: use `trine job search` or `trine job erase`",
            ));
        }
        match self.ids.first() {
            Some(first) if self.ids.iter().any(|id| id.1 != first.1) => {
                Err(Failure::usage("the ids have to be of one partition: use a command for each"))
            }
            first => Ok(first.map_or_else(|| self.queue.clone(), |id| id.with_partition(&self.queue))),
        }
    }

    async fn search(&self, search: &SearchMessages, cursor: Cursor, within_ms: u64) -> Result<Searched, Failure> {
        let (connected, began_us) = (self.client.connect().await?, clock::mono_us());
        let has_time = || (clock::mono_us() - began_us) / 1_000 < within_ms;
        let searched = operations::search(&connected, search, cursor, &has_time).await?;
        if searched.total == 0 {
            warn_if_missing(&connected, &self.queue).await;
        }
        Ok(searched)
    }

    async fn search_all(&self, wants: Wanted, as_of: Option<Cursor>) -> Result<Searched, Failure> {
        self.search(&SearchMessages::new(self.target()?, self.filter(), wants), as_of.unwrap_or_default(), u64::MAX)
            .await
    }

    pub(super) async fn list(&self, count: u32, after: Cursor, within_ms: u64) -> Result<Exit, Failure> {
        let mut search = SearchMessages::new(self.target()?, self.filter(), Wanted::Messages);
        search.count_max = count;
        let searched = self.search(&search, after, within_ms).await?;
        let rest = searched.cursor.next().map(|next| format!("; go on with --after {next}"));
        let extent =
            format!("{} of {} looked at{}", searched.examined, searched.total, rest.as_deref().unwrap_or_default());
        if searched.messages.is_empty() {
            return Err(Failure::new(Exit::Nothing, format!("no message of queue '{}' matches: {extent}", self.queue)));
        }
        let heading = ["ID", "STATE", "AGE", "DELIVERIES", "REASON", "BODY"];
        let exit = self.client.answer_lines(
            layout::headed(heading, searched.messages.iter().map(row)).trim_end(),
            &objects::page(&searched),
        );
        if rest.is_some() && !self.client.json {
            print_error(&extent);
        }
        exit
    }

    async fn list_finished(self, count: u32, within_ms: u64) -> Result<Exit, Failure> {
        if self.key.is_some() || self.tenant.is_some() || self.cause.is_some() || self.steps.is_some() {
            return Err(Failure::usage(
                "finished jobs are found by --id, --unique, --task and --text: leave the other criteria out",
            ));
        }
        let chosen = Self { state: None, ..self };
        let MessageFilter { ids, unique, task, text, .. } = chosen.filter();
        let mut filter = JobFilter::default();
        (filter.ids, filter.unique, filter.task, filter.text) = (ids, unique, task, text);
        filter.queue = chosen.target()?;
        filter.state = "finished".to_owned();
        crate::commands::job::search::list(SearchJobs::new(filter, count), within_ms, &chosen.client).await
    }

    async fn causes(&self) -> Result<Exit, Failure> {
        let searched = self.search_all(Wanted::Causes, None).await?;
        if searched.causes.is_empty() && self.steps == Some(StepFilter::Waiting) {
            return Err(Failure::new(
                Exit::Nothing,
                format!("no such job of queue '{}' waits in its steps", self.queue),
            ));
        }
        if searched.causes.is_empty() {
            let hint = "try --state retrying, or --state ready for a dead-letter queue";
            return Err(Failure::new(
                Exit::Nothing,
                format!("no such message of queue '{}' has failed: {hint}", self.queue),
            ));
        }
        // A table would cut the cause, which `--cause` needs whole.
        let lines = |(CauseGroup { cause, count, first_ms, example, id }, partition): &(CauseGroup, Option<u32>)| {
            let (first, last, id) = (ago(*first_ms), ago(example.at_ms), id_text(*id, *partition));
            let [cause, reason] = [cause, &example.reason].map(|text| trine_text::printable::escaped(text));
            format!("{count}\t{cause}\n\tfirst {first}, last {last}, message {id}: {reason}")
        };
        self.client
            .answer_lines(Vec::from_iter(searched.causes.iter().map(lines)).join("\n"), &objects::causes(&searched))
    }

    /// Retries the chosen messages at the rate `per_second` (0 for all at once), or deletes them if that is None.
    pub(super) async fn change(&self, per_second: Option<u32>, as_of: Option<Cursor>) -> Result<Exit, Failure> {
        let (connected, cursor) = (self.client.connect().await?, as_of.unwrap_or_default());
        let changed =
            operations::change(&connected, &self.target()?, self.filter(), per_second, cursor, &|| true).await?;
        self.report(&connected, if per_second.is_some() { "retried" } else { "removed" }, &changed).await
    }

    async fn bury(mut self, as_of: Cursor) -> Result<Exit, Failure> {
        self.state.get_or_insert(State::Queued(SearchState::Retrying));
        let connected = self.client.connect().await?;
        let changed = operations::bury(&connected, &self.target()?, self.filter(), as_of, &|| true).await?;
        self.report(&connected, "buried", &changed).await
    }

    async fn report(&self, connected: &Client, verb: &str, changed: &Changed) -> Result<Exit, Failure> {
        if changed.messages == 0 {
            warn_if_missing(connected, &self.queue).await;
        }
        let spared = match changed.spared {
            0 => String::new(),
            spared => format!("; {spared} have changed meanwhile, or cannot be {verb}: `explain --message` says why"),
        };
        self.client.answer(format!("{verb} {}{spared}", changed.messages), &objects::changed(changed))
    }
}

fn row((found, partition): &(FoundMessage, Option<u32>)) -> [String; 6] {
    let (state, _) = STATES.iter().find(|(_, state)| *state == found.state()).expect("each state has its name");
    [
        id_text(found.message.id, *partition),
        (*state).to_owned(),
        span(found.message.age_ms),
        found.message.deliveries.to_string(),
        match (&found.wait, &found.failure) {
            (Some(wait), _) => format!("{}, since {}", wait.what, ago(wait.since_ms)),
            (None, Some(failure)) => failure.reason.clone(),
            (None, None) => "-".to_owned(),
        },
        String::from_utf8_lossy(&found.message.body).into_owned(),
    ]
}

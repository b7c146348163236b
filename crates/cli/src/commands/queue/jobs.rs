//! Commands on one job, by its id or its unique key, and on joins and holds.
//!
//! An id of a queue with partitions is written with its partition, as in `21#1`.

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use trine_protocol::limits::TTL_MS_MAX;
use trine_protocol::operations::{self, Found, Job, Joined, Sent};
use trine_protocol::placement::{partition, partition_name};
use trine_protocol::queue::{
    Enqueue, Header, Hold, JobPlace, JobShown, JobState, Join, LimitBy, OnCancelled, OnDead, QueueReceipt, Signal,
    StepLine, Submit, Unique, WhichJob,
};
use trine_text::duration;
use trine_text::printable::escaped;

use super::admin::warn_if_missing;
use super::children;
use super::messages::read_receipt;
use super::queries::{message_json, with_partition};
use crate::terminal::client::{ClientArgs, one_of, value_or_input, with_text};
use crate::terminal::output::{is_for_people, shown_body};
use crate::terminal::{Exit, Failure, human, layout, print, print_data, print_error};

const COUNT_PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum JobCommand {
    /// Shows whether a job is waiting, delayed, running or dead, or how it has ended; exit code 3 if it is gone.
    State(JobArgs),
    /// Removes a job with its children. The writes of their workers are refused from then on.
    Cancel {
        #[command(flatten)]
        job: JobArgs,
        /// Only print how many jobs this would stop.
        #[arg(long)]
        dry_run: bool,
    },
    /// Lists the children of a job or a map: the failed ones first, then those that are unfinished longest.
    Children {
        queue: String,
        #[arg(value_parser = id)]
        id: Id,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Makes a delayed or dead job ready now.
    Run(JobArgs),
    /// Ends a job's wait for a signal, also one that the job has not reached yet. Exit code 4 if the wait has timed out.
    Signal {
        #[command(flatten)]
        job: JobArgs,
        /// The name of the wait.
        #[arg(long)]
        name: String,
        /// What the wait returns.
        #[arg(long, value_name = "JSON", value_parser = json_text)]
        value: Option<String>,
    },
    /// Waits for the end of a job and prints its result.
    ///
    /// The exit code is 0 if the job is done; 3 if it is unknown; 4 if it is dead, cancelled, replaced or removed; and 5
    /// if it is unfinished after --wait.
    Result {
        #[command(flatten)]
        job: JobArgs,
        /// The longest wait, such as 30s; by default there is no limit.
        #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
        wait: Option<u64>,
    },
    /// Puts a delivery off without using an attempt.
    Snooze {
        queue: String,
        /// The receipt that `pull` printed.
        receipt: String,
        /// The time until the message comes again, such as 30s.
        #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(0..=TTL_MS_MAX))]
        delay: u64,
        /// Also hold the messages that share its limit or its key, as after a 429.
        #[arg(long)]
        hold: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Saves the progress of a delivery, which `state` shows.
    Progress {
        queue: String,
        /// The receipt that `pull` printed.
        receipt: String,
        /// The progress, which Python reads as JSON; by default all of standard input.
        value: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Stops the deliveries of a queue, a key or a tenant for a time.
    Hold {
        queue: String,
        /// The time, such as 30s. A longer hold stays. 0 ends the hold; that of a key or tenant needs its option.
        #[arg(long = "for", value_name = "TIME", value_parser = duration::within::<u64>(0..=TTL_MS_MAX))]
        for_ms: u64,
        /// Hold only the messages with this key.
        #[arg(long, conflicts_with = "tenant")]
        key: Option<String>,
        /// Hold only the messages of this tenant.
        #[arg(long)]
        tenant: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Sends a job that runs when its members are done, and the members. Prints the id of the job.
    Join(JoinArgs),
    /// Lists the members of a join: position, id, state and result.
    Members {
        queue: String,
        /// The id of the join.
        #[arg(value_parser = id)]
        id: Id,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// The id of a job, and its partition if it names one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Id(pub(super) u64, pub(super) Option<u32>);

pub(in crate::commands) fn id(text: &str) -> Result<Id, String> {
    let (id, number) = partition(text).map_or((text, None), |(id, number)| (id, Some(number)));
    let wrong = |_| format!("'{text}' is not an id, such as 21, or 21#1 in a partition; a key needs --unique");
    Ok(Id(id.parse().map_err(wrong)?, number))
}

pub(super) fn json_text(text: &str) -> Result<String, String> {
    let checked = serde_json::from_str::<Value>(text).map(|_| text.to_owned());
    checked.map_err(|error| format!("it is not JSON, such as true or '\"yes\"': {error}"))
}

impl Id {
    pub(in crate::commands) fn place(self, queue: &str) -> trine_protocol::queue::JobPlace {
        trine_protocol::queue::JobPlace { queue: self.with_partition(queue), id: self.0 }
    }

    fn text(self) -> String {
        self.with_partition(&self.0.to_string())
    }

    /// Appends the partition to a name.
    pub(super) fn with_partition(self, name: &str) -> String {
        self.1.map_or_else(|| name.to_owned(), |number| partition_name(name, number))
    }
}

// Names one job.
#[derive(Debug, Args)]
pub(crate) struct JobArgs {
    queue: String,
    /// The id that `push` printed; with its partition if the queue has several, as in 21#1.
    #[arg(value_parser = id, required_unless_present = "unique", conflicts_with = "unique")]
    id: Option<Id>,
    /// Instead of an id: the job that holds this unique key.
    #[arg(long, value_name = "KEY")]
    unique: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

impl JobArgs {
    fn named(&self) -> (String, WhichJob) {
        match self.id {
            Some(id) => (id.with_partition(&self.queue), WhichJob::Id(id.0)),
            None => (self.queue.clone(), WhichJob::Unique(self.unique.clone().unwrap_or_default())),
        }
    }

    fn changed(&self, status: &str, queue: &str, Id(id, partition): Id, was: JobState) -> Result<Exit, Failure> {
        let was = was.name();
        let partition = partition.or(self.id.and_then(|id| id.1));
        let json = with_partition(json!({ "status": status, "queue": queue, "id": id, "was": was }), partition);
        let already = if status == was { " already" } else { "" };
        self.client.answer(format!("{status} {}, which was {was}{already}", Id(id, partition).text()), &json)
    }
}

// What makes a message a job.
#[derive(Debug, Args)]
pub(crate) struct JobOptions {
    /// Send nothing while a job with this key is unfinished, and print the id of that job.
    #[arg(long, value_name = "KEY")]
    unique: Option<String>,
    /// Replace the job with that key if it still waits, or else run after it. With --delay, this debounces.
    #[arg(long, requires = "unique")]
    replace: bool,
    /// If the job with that key has begun, run once more after it.
    #[arg(long, requires = "unique")]
    again: bool,
    /// End the delay at most this long after the first of the replaced jobs; by default ten delays, at least a minute.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(1..=TTL_MS_MAX), requires = "replace")]
    latest: Option<u64>,
    /// Remember for this long how the job has ended, for `state` and `result`.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(0..=TTL_MS_MAX))]
    keep: Option<u64>,
}

impl JobOptions {
    pub(super) fn job(self, enqueue: Enqueue, headers: Vec<Header>) -> Submit {
        let Self { unique, replace, again, latest, keep } = self;
        let unique = unique.map(|key| Unique { key, replace, latest_ms: latest.unwrap_or(0) });
        let job = Submit { unique, headers, keep_ms: keep.unwrap_or(0), ..Submit::new(enqueue) };
        if again { job.again() } else { job }
    }
}

/// The id of a job that was sent, as the other commands take it.
pub(crate) fn sent_id(sent: &Sent) -> String {
    Id(sent.submitted.id, sent.partition).text()
}

pub(crate) fn sent_json(Sent { queue, partition, submitted, reached }: &Sent) -> Value {
    let status = if submitted.duplicate { "duplicate" } else { "enqueued" };
    let mut json = json!({ "status": status, "queue": queue, "id": submitted.id });
    if let Some(reached) = reached {
        (json["replicas"], json["flushed"]) = (reached.replicas.into(), reached.flushed.into());
    }
    if submitted.running {
        json["running"] = true.into();
    }
    if submitted.replaced > 0 {
        json["replaced"] = submitted.replaced.into();
    }
    with_partition(json, *partition)
}

const ON_DEAD: &[(&str, OnDead)] = &[("fail", OnDead::Fail), ("count", OnDead::Count), ("wait", OnDead::Wait)];
const ON_CANCELLED: &[(&str, OnCancelled)] = &[("fail", OnCancelled::Fail), ("count", OnCancelled::Count)];

// A join and its members.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    queue: String,
    /// The message of the job that waits.
    message: String,
    /// The messages of the members; by default, each line of standard input is one.
    members: Vec<String>,
    /// The queue of the members, which must be in the group of QUEUE; by default QUEUE itself.
    #[arg(long, value_name = "QUEUE")]
    members_queue: Option<String>,
    /// A unique key for the join. With it, the command may be repeated, and sends only the missing members.
    #[arg(long, value_name = "KEY")]
    unique: Option<String>,
    /// Remember for this long how the join and its members have ended.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(0..=TTL_MS_MAX))]
    keep: Option<u64>,
    /// A dead member makes the join dead, counts as finished, or is waited for until it is redriven and done.
    #[arg(long, value_parser = one_of(ON_DEAD), default_value = "fail")]
    on_dead: OnDead,
    /// A cancelled member makes the join dead, or counts as finished.
    #[arg(long, value_parser = one_of(ON_CANCELLED), default_value = "fail")]
    on_cancelled: OnCancelled,
    /// Let the members go on when the join is cancelled or removed.
    #[arg(long)]
    detached: bool,
    #[command(flatten)]
    client: ClientArgs,
}

impl JoinArgs {
    async fn run(self) -> Result<Exit, Failure> {
        let Self { queue, message, members, members_queue, unique, keep, on_dead, on_cancelled, detached, client } =
            self;
        let mut bodies: Vec<_> = members.into_iter().map(Bytes::from).collect();
        if bodies.is_empty() {
            let input = value_or_input(None)?;
            let lines = input.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            bodies.extend(lines.map(Bytes::copy_from_slice));
        }
        let job = |queue: &str, body| {
            let enqueue = Enqueue { queue: queue.to_owned(), body, ..Enqueue::default() };
            Submit { keep_ms: keep.unwrap_or(0), ..Submit::new(enqueue) }
        };
        let members = bodies.into_iter().map(|body| job(members_queue.as_ref().unwrap_or(&queue), body));
        let members = members.map(|member| if detached { member.detached() } else { member }).collect();
        let join = Some(Join { on_dead, on_cancelled, ..Join::default() });
        let unique = unique.map(|key| Unique { key, ..Unique::default() });
        let fan_in = Submit { join, unique, ..job(&queue, message.into()) };
        let Joined { join, members } = client.connect().await?.join(fan_in, members).await?;
        let mut json = sent_json(&join);
        json["members"] = members.iter().map(sent_json).collect();
        client.answer(sent_id(&join), &json)
    }
}

impl JobCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::State(args) => {
                let (queue, which) = args.named();
                let job = args.client.connect().await?.job(&queue, which).await?;
                args.client.answer_lines(job_text(&job), &job_json(&job))?;
                Ok(if job.shown.state == JobState::Gone { Exit::Nothing } else { Exit::Done })
            }
            Self::Cancel { job, dry_run } => cancel(&job, dry_run).await,
            Self::Children { queue, id, client } => {
                children::list(&client, &JobPlace { queue: id.with_partition(&queue), id: id.0 }).await
            }
            Self::Run(args) => {
                let (queue, which) = args.named();
                let Found { queue, partition, answer } = args.client.connect().await?.run_job(&queue, which).await?;
                let status =
                    if matches!(answer.was, JobState::Delayed | JobState::Dead) { "readied" } else { "unchanged" };
                args.changed(status, &queue, Id(answer.id, partition), answer.was)
            }
            Self::Signal { job, name, value } => {
                let (queue, which) = job.named();
                let signal = Signal::new(queue, which, &name, value.unwrap_or_default());
                let Found { queue, answer, .. } = job.client.connect().await?.signal(&signal).await?;
                if answer.late {
                    return Err(Failure::new(Exit::Refused, format!("the wait '{name}' has timed out")));
                }
                let status = if answer.duplicate { "duplicate" } else { "signalled" };
                let json = json!({ "status": status, "queue": queue, "id": answer.id });
                job.client.answer(format!("{status} {}", answer.id), &json)
            }
            Self::Result { job, wait } => result(&job, wait.map_or(Duration::MAX, Duration::from_millis)).await,
            Self::Snooze { queue, receipt, delay, hold, client } => {
                let QueueReceipt { queue, receipt } = read_receipt(&queue, &receipt)?;
                let held = client.connect().await?.snooze(queue.as_str(), receipt, delay, hold).await?.held;
                let held = held.map(LimitBy::name);
                let too = held.map(|by| format!(", and held its {by}")).unwrap_or_default();
                let json = json!({ "status": "snoozed", "queue": queue, "id": receipt.id, "held": held });
                client.answer(format!("snoozed {}{too}", receipt.id), &json)
            }
            Self::Progress { queue, receipt, value, client } => {
                let QueueReceipt { queue, receipt } = read_receipt(&queue, &receipt)?;
                let value = value_or_input(value)?;
                client.connect().await?.save_progress(&queue, receipt, value, 0).await?;
                client.answer("saved", &json!({ "status": "saved", "queue": queue, "id": receipt.id }))
            }
            Self::Hold { queue, for_ms, key, tenant, client } => {
                let of = key.map(|key| (LimitBy::Key, key)).or(tenant.map(|tenant| (LimitBy::Tenant, tenant)));
                let (by, subject) = of.unwrap_or_default();
                let hold = Hold { queue: queue.clone(), by, subject, for_ms };
                let connected = client.connect().await?;
                warn_if_missing(&connected, &queue).await;
                let left_ms = connected.hold(hold).await?.left_ms;
                let (status, text) = match left_ms {
                    0 => ("free", "free".to_owned()),
                    _ if is_for_people() => ("held", format!("held for {}", human::span(left_ms))),
                    _ => ("held", format!("held for {}", duration::text_of(left_ms))),
                };
                client.answer(text, &json!({ "status": status, "queue": queue, "left_ms": left_ms }))
            }
            Self::Join(join) => join.run().await,
            Self::Members { queue, id, client } => members(&client, &id.with_partition(&queue), id.0).await,
        }
    }
}

async fn cancel(args: &JobArgs, dry_run: bool) -> Result<Exit, Failure> {
    let (queue, which) = args.named();
    let connected = args.client.connect().await?;
    let counted = children::count(&connected, &queue, &which);
    if dry_run {
        let stops = counted.await?;
        let json = json!({ "descendants": stops.count, "at_least": stops.is_at_least });
        return args.client.answer(format!("would cancel the job and {}", children::describe(stops)), &json);
    }
    // A client may be allowed to cancel a job without looking at its queue, and a count must not hold up the cancel.
    let stops = tokio::time::timeout(COUNT_PATIENCE, operations::probe(counted)).await.ok().and_then(Result::ok);
    let Found { queue, partition, answer } = connected.cancel_job(&queue, which).await?;
    if let Some(stops) = stops.filter(|stops| stops.count > 0) {
        print_error(&format!("this also stops {}", children::describe(stops)));
    }
    args.changed("cancelled", &queue, Id(answer.id, partition), answer.was)
}

async fn result(args: &JobArgs, wait: Duration) -> Result<Exit, Failure> {
    let (queue, which) = args.named();
    let job = args.client.connect().await?.job_result(&queue, which.clone(), wait).await?;
    if args.client.json || job.result.is_some() {
        args.client.answer_data(shown_body(job.result.as_deref().unwrap_or_default()), &job_json(&job))?;
    }
    exit_by_state(&which, job.shown.state, &job.shown.summary)
}

/// The outcome of a command that has waited for the end of a job.
pub(super) fn exit_by_state(job: &WhichJob, state: JobState, summary: &str) -> Result<Exit, Failure> {
    let exit = match state {
        JobState::Done => return Ok(Exit::Done),
        JobState::Gone => Exit::Nothing,
        JobState::Waiting | JobState::Delayed | JobState::Running => Exit::NotDone,
        JobState::Dead | JobState::Cancelled | JobState::Replaced | JobState::Removed => Exit::Refused,
    };
    Err(Failure::new(exit, format!("{job} is {}: {summary}", state.name())))
}

async fn members(client: &ClientArgs, queue: &str, id: u64) -> Result<Exit, Failure> {
    let members = client.connect().await?.members(queue, id).await?;
    if is_for_people() && !client.json {
        let rows = members.iter().map(|(member, result)| {
            let result = String::from_utf8_lossy(result.as_deref().unwrap_or_default()).into_owned();
            [member.place.to_string(), member.id.to_string(), member.state.name().to_owned(), result]
        });
        return print(layout::headed(["PLACE", "ID", "STATE", "RESULT"], rows).as_bytes()).map(|()| Exit::Done);
    }
    for (member, result) in members {
        let (place, id, state) = (member.place, member.id, member.state.name());
        let line = if client.json {
            let json = json!({ "place": place, "queue": member.queue, "id": id, "state": state });
            format!("{}\n", with_bytes(json, "result", result.as_ref())).into_bytes()
        } else {
            [format!("{place}\t{id}\t{state}\t").as_bytes(), &result.unwrap_or_default(), b"\n"].concat()
        };
        if !print_data(&line, client.json)? {
            break;
        }
    }
    Ok(Exit::Done)
}

fn with_bytes(json: Value, name: &str, bytes: Option<&Bytes>) -> Value {
    bytes.iter().fold(json, |json, bytes| with_text(json, name, bytes))
}

fn earlier_steps(job: &JobShown) -> Option<u32> {
    job.run.as_ref()?.earlier_steps
}

fn job_text(job: &Job) -> String {
    let mut lines = vec![job.shown.state.name().to_owned(), escaped(&job.shown.summary).into_owned()];
    if !job.shown.unique.is_empty() {
        lines.push(format!("job {} with the unique key '{}'", job.shown.id, escaped(&job.shown.unique)));
    }
    lines.extend(earlier_steps(&job.shown).map(|count| format!("earlier steps that are left out: {count}")));
    for StepLine { name, kind, state, value, large, .. } in job.shown.steps() {
        let rest = large.map(|large| format!(" ({} bytes)", large.bytes)).unwrap_or_default();
        let line = format!("step {name} ({}): {} {value}{rest}", kind.name(), state.name().replace('_', " "));
        lines.push(escaped(line.trim_end()).into_owned());
    }
    for (name, value) in [("progress", &job.progress), ("result", &job.result)] {
        lines.extend(value.iter().map(|value| format!("{name} {}", escaped(&String::from_utf8_lossy(value)))));
    }
    lines.join("\n")
}

fn job_json(Job { queue, partition, shown, progress, result }: &Job) -> Value {
    let mut json = shown.message.as_deref().map_or_else(|| json!({}), message_json);
    if let Value::Object(object) = &mut json {
        // The answer has no body and no headers.
        object.retain(|name, _| !["message", "headers"].contains(&name.as_str()));
    }
    (json["queue"], json["id"], json["state"]) = (queue.as_str().into(), shown.id.into(), shown.state.name().into());
    json["summary"] = shown.summary.as_str().into();
    json["unique"] = Some(shown.unique.as_str()).filter(|key| !key.is_empty()).into();
    json["replaced_by"] = Some(shown.replaced_by).filter(|id| *id > 0).into();
    json["join"] = json!(shown.join);
    if let Some(to) = shown.moves.as_ref().and_then(|moves| moves.to.as_ref()) {
        json["moved_to"] = json!(to);
    }
    if !shown.steps().is_empty() {
        let step = |StepLine { name, kind, state, value, left_ms, age_ms, job, large, unique: _ }: &StepLine| {
            let (kind, state) = (kind.name(), state.name());
            let mut json = json!({
                "name": name, "kind": kind, "state": state, "value": value, "left_ms": left_ms, "age_ms": age_ms,
                "job": job,
            });
            if let Some(large) = large {
                json["value_bytes"] = large.bytes.into();
            }
            json
        };
        json["steps"] = shown.steps().iter().map(step).collect();
    }
    if let Some(count) = earlier_steps(shown) {
        json["earlier_steps"] = count.into();
    }
    let json = with_bytes(json, "progress", progress.as_ref());
    with_partition(with_bytes(json, "result", result.as_ref()), *partition)
}

//! Runs the scripts in `scripts/`. Each command is one log entry, and the output shows its result.

use std::error::Error;
use std::fmt::Write as _;

use bytes::Bytes;
use trine_primitives::ids::At;
use trine_primitives::ledger::Payer;
use trine_protocol::queue::{
    About, Ack, AckAndDequeue, AckBatch, AckMany, AckWhich, Acked, AckedBatch, AckedMany, Amend, BatchMessage,
    CancelJob, ChangeSchedule, Declare, Declared, Decline, DeleteQueue, Dequeue, Enqueue, EnqueueBatch, EnqueuedBatch,
    Extend, Extended, Flow, FlowSet, GiveBack, GivenBack, Hold, ListMembers, ListSchedules, MessageState, Nack, Nacked,
    Peek, PeekedMessage, Purge, Purged, Receipt, Redriven, RefusedMessages, Repartition, Repartitioned, RunJob,
    SetFlow, ShowJobs, Snooze, Undeclare, Undeclared,
};

use super::SwitchRules;
use super::disk::Disk;
use super::job_steps::{self, Words};
use super::profile_steps::{self, condition};
use super::steps::{self, Step, expand, parse_state, parse_token};
use crate::store::Store;
use crate::store::stored::{self, Kind, StoredMessage};
use crate::{Answer, Command, Firing, Instants, Rules, State, Waiters};

/// The state that a script drives. `steps` lists the commands. A name or body such as `x@600` stands for 600 times `x`,
/// and a token of another generation is written as `GENERATION:INDEX`.
pub(super) struct Runner {
    state: State,
    disk: Disk,
    at: At,
    /// The firing that `plan` has held up.
    planned: Option<Firing>,
    payer: Option<Payer>,
}

type Outcome = Result<String, Box<dyn Error>>;

impl Runner {
    fn new() -> Self {
        let at = At { index: 0, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        Self { state: State::default(), disk: Disk::default(), at, planned: None, payer: None }
    }

    /// Applies the next log entry: its time first, then its command.
    fn entry(&mut self, command: Option<Command>) -> String {
        self.at.index += 1;
        let mut output = String::new();
        let before = self.state.totals();
        let expired = self.state.expire(self.at.log_ms, self.at.elapsed_ms);
        let after = self.state.totals();
        let index = self.at.index;
        if expired > 0 {
            writeln!(output, "{index}: {expired} timed out").unwrap();
        }
        for (what, before, after) in [
            ("buried", before.counts.buried, after.counts.buried),
            ("expired", before.counts.expired, after.counts.expired),
        ] {
            if after > before {
                writeln!(output, "{index}: {} {what}", after - before).unwrap();
            }
        }
        let Some(command) = command else { return output };
        write!(output, "{index}: ").unwrap();
        if self.payer.is_some() {
            self.state.ledger().set_payer(self.payer.clone());
        }
        match self.state.apply(self.at, &command) {
            Ok(answer) => writeln!(output, "{}", describe(&answer)).unwrap(),
            Err(error) if error.retry_after_ms > 0 => {
                writeln!(output, "{error} (again in {} ms)", error.retry_after_ms).unwrap();
            }
            Err(error) => writeln!(output, "{error}").unwrap(),
        }
        if let Command::EnqueueBatch(batch) = &command {
            self.state.use_ids(batch);
        }
        output
    }

    fn checkpoint(&mut self) -> String {
        let changes = self.disk.checkpoint(&mut self.state);
        let mut output = String::new();
        for change in &changes {
            match &change.value {
                Some(value) => output += &record("put ", &change.key, value),
                None => writeln!(output, "delete {}", name_of(&change.key)).unwrap(),
            }
        }
        if changes.is_empty() { "nothing changed\n".into() } else { output }
    }

    fn stats(&self) -> String {
        let one = |stats: crate::Stats<'_>| {
            let crate::Stats { queue, ready, in_flight, delayed, dead, oldest_enqueued_ms, bytes } = stats;
            let more = match (delayed, dead) {
                (0, 0) => String::new(),
                (delayed, dead) => format!(", {delayed} delayed, {dead} dead"),
            };
            format!(
                "{queue}: {ready} ready, {in_flight} in flight{more}, oldest from {oldest_enqueued_ms} ms, {bytes} bytes\n"
            )
        };
        let all: String = self.state.stats().map(one).collect();
        if all.is_empty() { "no queue\n".into() } else { all }
    }

    fn instants(&self) -> Instants {
        Instants { log_ms: self.at.log_ms, elapsed_ms: self.at.elapsed_ms }
    }
}

/// `5`, or `1:5` in generation 1.
fn token(token: u64) -> String {
    let generation = token >> 48;
    let index = token & ((1 << 48) - 1);
    if generation == 0 { index.to_string() } else { format!("{generation}:{index}") }
}

/// Describes an answer.
fn describe(answer: &Answer) -> String {
    let more = |more: &bool| if *more { ", more to come" } else { "" };
    match answer {
        Answer::Enqueued { id, duplicate: false } => format!("enqueued {id}"),
        Answer::Enqueued { id, duplicate: true } => format!("a duplicate of {id}"),
        Answer::Acked(Acked { id }) => format!("acked {id}"),
        Answer::Delivered(handed) if handed.is_empty() => "empty".into(),
        Answer::Delivered(handed) => {
            let all = handed.iter().map(|one| {
                let attributes = one.attributes.as_ref().map(|of| {
                    let key = if of.key.is_empty() { String::new() } else { format!(", key {}", of.key) };
                    let tenant = if of.tenant.is_empty() { String::new() } else { format!(", tenant {}", of.tenant) };
                    let priority = if of.priority == 0 { String::new() } else { format!(", priority {}", of.priority) };
                    format!("{priority}{key}{tenant}")
                });
                format!(
                    "{} (token {}, x{}{})",
                    one.id,
                    token(one.token),
                    one.deliveries,
                    attributes.unwrap_or_default()
                )
            });
            format!("delivered {}", all.collect::<Vec<_>>().join(", "))
        }
        Answer::Extended(Extended { id }) => format!("extended {id}"),
        Answer::Nacked(Nacked { state }) => format!("given back, {}", state_name(*state)),
        Answer::AckedMany(AckedMany { refused }) if refused.is_empty() => "acked all".into(),
        Answer::AckedMany(AckedMany { refused }) => {
            let all = refused.iter().map(|one| format!("{} {}", one.place, one.code.name()));
            format!("acked all but {}", all.collect::<Vec<_>>().join(", "))
        }
        Answer::GivenBack(GivenBack { refused }) if refused.is_empty() => "back".into(),
        Answer::GivenBack(GivenBack { refused }) => {
            let all = refused.iter().map(|one| format!("{} {}", one.place, one.code.name()));
            format!("back, but for {}", all.collect::<Vec<_>>().join(", "))
        }
        Answer::Declared(Declared { made: true }) => "declared".into(),
        Answer::Declared(Declared { made: false }) => "declared anew".into(),
        Answer::Undeclared(Undeclared { was_declared: true }) => "undeclared".into(),
        Answer::Undeclared(Undeclared { was_declared: false }) => "was not declared".into(),
        Answer::Repartitioned(Repartitioned { token: 0, .. }) => "done".into(),
        Answer::Repartitioned(Repartitioned { token, partitions, widest }) => {
            format!("token {token}, {partitions} partitions, at most {widest}")
        }
        Answer::FlowSet(FlowSet { before }) => format!("was {before:?}"),
        Answer::Purged(Purged { messages, more: left }) => format!("purged {messages}{}", more(left)),
        Answer::Redriven(Redriven { messages, more: left }) => format!("redriven {messages}{}", more(left)),
        Answer::EnqueuedBatch(EnqueuedBatch { first_id, matched, refused, .. }) => {
            let matched =
                matched.iter().map(|it| format!("\n  {}: {}", it.place, describe(&Answer::Submitted(it.submitted))));
            format!("enqueued from {first_id}{}{}", matched.collect::<String>(), describe_refused(refused))
        }
        Answer::AckedBatch(AckedBatch { refused }) => format!("acked{}", describe_refused(refused)),
        Answer::AckedAndDelivered(acked, handed) => {
            format!("acked, and {}{}", describe(&Answer::Delivered(handed.clone())), describe_refused(&acked.refused))
        }
        Answer::Received(got) => {
            let died = if got.died > 0 { format!("; {} died", got.died) } else { String::new() };
            let dates = got.dates.iter().filter(|it| it.first_delivery_ms > 0);
            let dates =
                dates.map(|it| format!("\n  {}: sent at {}, first at {}", it.id, it.sent_ms, it.first_delivery_ms));
            format!("{}{died}{}", describe(&Answer::Delivered(got.messages.clone())), dates.collect::<String>())
        }
        Answer::Retimed(retimed) => format!("retimed{}", describe_refused(&retimed.refused)),
        other => job_steps::describe(other),
    }
}

fn describe_refused(refused: &[RefusedMessages]) -> String {
    refused.iter().map(|run| format!("\n  {:?}: {}", run.place..run.place + run.count, run.error)).collect()
}

fn parse_batch(
    queue: &str,
    messages: &str,
    atomic: bool,
    when: &str,
    dedup_id: &str,
) -> Result<EnqueueBatch, Box<dyn Error>> {
    let message = |text: &str| {
        let mut words = text.split_whitespace();
        let body = expand(words.next().unwrap_or_default());
        let words = words.filter_map(|word| word.split_once('=')).map(|(word, value)| (word.into(), value.into()));
        job_steps::submit(queue, &body, Words(words.collect())).map(BatchMessage::from)
    };
    let messages = messages.split(',').map(message).collect::<Result<Vec<_>, _>>()?;
    Ok(EnqueueBatch {
        atomic,
        if_queue: condition(when)?,
        dedup_id: dedup_id.into(),
        ..EnqueueBatch::new(queue, messages)
    })
}

fn state_name(state: MessageState) -> &'static str {
    match state {
        MessageState::Ready => "ready",
        MessageState::Delayed => "delayed",
        MessageState::InFlight => "in flight",
        MessageState::Dead => "dead",
    }
}

/// Describes the key of a record.
fn name_of(key: &[u8]) -> String {
    match stored::kind_of(key).expect("a key of ours") {
        Kind::Bucket => format!("bucket {}", u64::from_be_bytes(key[1..].try_into().unwrap())),
        Kind::Attributes => format!("attributes of {}", stored::message_id(key).unwrap()),
        Kind::Dedup => format!("id of {}", stored::message_id(key).unwrap()),
        Kind::DedupBucket => format!("ids of bucket {}", u64::from_be_bytes(key[2..].try_into().unwrap())),
        Kind::Pass => {
            let (queue, tenant) = stored::pass_entry(key).unwrap();
            format!("pass of '{tenant}' in {queue}")
        }
        Kind::Position => format!("position of {}", stored::message_id(key).unwrap()),
        Kind::Turn => format!("turn {:?}", stored::turn_entry(key).unwrap()),
        Kind::IdOffset => "id offset".into(),
        Kind::Job => format!("row of table {}", char::from(key[2])),
        Kind::Payer => format!("payer of {}", stored::queue_name(key).unwrap()),
        Kind::Mark => format!("mark of {}", stored::queue_name(key).unwrap()),
        Kind::Queue => format!("declaration of {}", stored::queue_name(key).unwrap()),
    }
}

fn record(prefix: &str, key: &[u8], value: &[u8]) -> String {
    if stored::kind_of(key).expect("a key of ours") != Kind::Bucket {
        return format!("{prefix}{}\n", name_of(key));
    }
    let (bucket, content) = stored::decode_bucket(key, value).expect("a record of ours");
    let message = |message: &StoredMessage| {
        let id = stored::id_of(bucket, message.offset);
        let delivery = message.delivery.as_ref().map_or("waiting".into(), |delivery| {
            let until = match delivery.deadline_ms {
                Some(deadline_ms) if delivery.is_void() => format!("given back until {deadline_ms} ms"),
                Some(deadline_ms) => format!("until {deadline_ms} ms"),
                None if delivery.is_void() => "given back".into(),
                None => "ready again".into(),
            };
            format!("token {}, x{}, {until}", token(delivery.token), delivery.count)
        });
        let queue = &content.queues[usize::from(message.queue)];
        let bytes = message.bytes;
        let enqueued_ms = message.enqueued_ms;
        format!("  {id}: {queue}, {bytes} bytes from {enqueued_ms} ms, {delivery}\n")
    };
    format!("{prefix}bucket {bucket}\n{}", content.messages.iter().map(message).collect::<String>())
}

fn page(messages: &[PeekedMessage], more: bool) -> String {
    let mut output = String::new();
    for message in messages {
        let PeekedMessage { id, state, age_ms, deliveries, token: newest, consumer, due_in_ms, dead, history, .. } =
            message;
        write!(output, "{id}: {}, {age_ms} ms old, x{deliveries}", state_name(*state)).unwrap();
        if *newest > 0 {
            write!(output, ", token {}", token(*newest)).unwrap();
        }
        if !consumer.is_empty() {
            write!(output, ", by {consumer}").unwrap();
        }
        if *due_in_ms > 0 {
            write!(output, ", due in {due_in_ms} ms").unwrap();
        }
        if let Some(dead) = dead {
            write!(output, ", {:?} '{}' at {} ms", dead.reason, dead.note, dead.since_ms).unwrap();
        }
        writeln!(output).unwrap();
        for attempt in history {
            writeln!(output, "  token {}: {:?} at {} ms", token(attempt.token), attempt.end, attempt.ended_ms).unwrap();
        }
    }
    if more {
        output += "and more\n";
    }
    if output.is_empty() { "nothing\n".into() } else { output }
}

/// A step is a log entry, or a query of the state.
#[expect(clippy::large_enum_variant, reason = "most steps are entries")]
enum What {
    Entry(Option<Command>),
    Look(String),
}

impl goldenscript::Runner for Runner {
    type Command = Step;

    fn run(&mut self, step: &Step, _: &goldenscript::Context) -> Outcome {
        match self.what(step)? {
            What::Entry(command) => Ok(self.entry(command)),
            What::Look(output) => Ok(output),
        }
    }

    fn end_command(&mut self, _: &Step, _: &goldenscript::Context) -> Outcome {
        self.state.check_invariants();
        Ok(String::new())
    }

    fn end_script(&mut self) -> Result<(), Box<dyn Error>> {
        self.disk.checkpoint(&mut self.state);
        // A restored replica must have the same records, whatever the script did.
        let restored = self.disk.restore(self.state.engine.store.capacity);
        restored.check_invariants();
        assert_eq!(restored.records(), self.state.records());
        Ok(())
    }
}

fn receipt(id: u64, token: &str) -> Result<Receipt, Box<dyn Error>> {
    Ok(Receipt { id, token: parse_token(token)? })
}

fn receipts(which: &str) -> Result<Vec<Receipt>, Box<dyn Error>> {
    let one = |text: &str| -> Result<Receipt, Box<dyn Error>> {
        let (id, token) = text.split_once('/').ok_or("a receipt is ID/TOKEN")?;
        receipt(id.parse()?, token)
    };
    which.split_whitespace().map(one).collect()
}

impl Runner {
    fn what(&mut self, step: &Step) -> Result<What, Box<dyn Error>> {
        let command = match step {
            Step::Enqueue { queue, body, options } => {
                let body = Bytes::from(expand(body));
                let options = steps::options(options)?;
                Command::Enqueue(Enqueue { queue: expand(queue), body, options, ..Enqueue::default() })
            }
            Step::Dequeue { queue, count, visibility, by, holds_back_from } => Command::Dequeue(Dequeue {
                holds_back_from: *holds_back_from,
                queue: expand(queue),
                visibility_ms: *visibility,
                count_max: *count,
                wait_ms: 0,
                consumer: expand(by),
            }),
            Step::Ack(queue, id, token) => {
                let which = AckWhich::Receipt { id: *id, token: parse_token(token)? };
                Command::Ack(Ack { queue: expand(queue), which, if_token: None })
            }
            Step::AckBody(queue, body) => Command::Ack(Ack {
                queue: expand(queue),
                which: AckWhich::Body(Bytes::from(expand(body))),
                if_token: None,
            }),
            Step::AckMany { queue, receipts: which } => {
                Command::AckMany(AckMany { queue: expand(queue), receipts: receipts(which)?, if_token: None })
            }
            Step::Batch { queue, messages, atomic, when, dedup } => {
                Command::EnqueueBatch(parse_batch(queue, messages, *atomic, when, dedup)?)
            }
            Step::AckBatch { queue, receipts: which, atomic, in_time, then, from } => {
                let (receipts, atomic, in_time) = (receipts(which)?, *atomic, *in_time);
                let ack = AckBatch { queue: queue.clone(), receipts, atomic, in_time, if_token: None };
                let queue = from.as_ref().unwrap_or(queue).clone();
                match then.map(|count_max| Dequeue { queue, count_max, ..Dequeue::default() }) {
                    Some(dequeue) => Command::AckAndDequeue(Box::new(AckAndDequeue { ack, dequeue })),
                    None => Command::AckBatch(ack),
                }
            }
            Step::GiveBack { queue, receipts: which } => {
                Command::GiveBack(GiveBack { queue: expand(queue), receipts: receipts(which)? })
            }
            Step::Extend { queue, id, token, visibility } => Command::Extend(Extend {
                queue: expand(queue),
                receipt: receipt(*id, token)?,
                visibility_ms: *visibility,
            }),
            Step::Nack { queue, id, token, delay, reason } => Command::Nack(Nack {
                queue: expand(queue),
                receipt: receipt(*id, token)?,
                delay_ms: *delay,
                reason: expand(reason),
                reject: false,
                if_token: None,
            }),
            Step::Reject { queue, id, token, reason } => Command::Nack(Nack {
                queue: expand(queue),
                receipt: receipt(*id, token)?,
                delay_ms: None,
                reason: expand(reason),
                reject: true,
                if_token: None,
            }),
            Step::Declare { queue, policy } => {
                Command::Declare(Declare { queue: expand(queue), policy: steps::policy(policy)? })
            }
            Step::Undeclare(queue) => Command::Undeclare(Undeclare { queue: expand(queue) }),
            Step::Repartition { queue, step, token, partitions } => Command::Repartition(Repartition {
                queue: expand(queue),
                step: steps::repartition(step, *token, *partitions)?,
            }),
            Step::Flow(queue, flow) => {
                let flow = match flow.as_str() {
                    "open" => Flow::Open,
                    "paused" => Flow::Paused,
                    "draining" => Flow::Draining,
                    other => return Err(format!("no flow: {other}").into()),
                };
                Command::SetFlow(SetFlow { queue: expand(queue), flow })
            }
            Step::Purge { queue, state } => {
                let state = if state.is_empty() { None } else { Some(parse_state(state)?) };
                Command::Purge(Purge { queue: expand(queue), state })
            }
            Step::Redrive { queue, words } => Command::Redrive(steps::redrive(expand(queue), words)?),
            Step::Tick => return Ok(What::Entry(None)),
            other => return self.what_of_jobs(other),
        };
        Ok(What::Entry(Some(command)))
    }

    fn what_of_jobs(&mut self, step: &Step) -> Result<What, Box<dyn Error>> {
        let command = match step.clone() {
            Step::Submit { queue, body, words } => Command::Submit(job_steps::submit(&queue, &body, Words(words))?),
            Step::Send { queue, body, words } => Command::SendJob(job_steps::send(&queue, &body, Words(words))?),
            Step::Cancel(queue, job) => Command::CancelJob(CancelJob { queue, job: job_steps::which(&job)? }),
            Step::Run(queue, job) => Command::RunJob(RunJob { queue, job: job_steps::which(&job)? }),
            Step::Amend { queue, mut words } => {
                let if_queue = condition(&words.remove("when").unwrap_or_default())?;
                Command::Amend(Amend { queue, settings: job_steps::settings(&Words(words))?, if_queue })
            }
            Step::Snooze { queue, id, token, ms, hold } => Command::Snooze(Snooze {
                queue,
                receipt: Receipt { id, token: parse_token(&token)? },
                delay_ms: ms,
                hold,
            }),
            Step::Decline { queue, id, token, reason, waits_for_suspect } => {
                let receipt = Receipt { id, token: parse_token(&token)? };
                Command::Decline(Decline::new(queue, receipt, reason).waits_for_suspect(waits_for_suspect))
            }
            Step::Hold(queue, by, subject, for_ms) => {
                Command::Hold(Hold { queue, by: job_steps::limit_by(&by)?, subject, for_ms })
            }
            Step::Delete { queue, when, keep, if_empty } => Command::DeleteQueue(DeleteQueue {
                queue,
                if_queue: condition(&when)?,
                keeps_declaration: keep,
                if_empty,
            }),
            Step::Schedule { name, queue, words } => job_steps::put_schedule(queue, name, Words(words))?,
            Step::Change(schedule, queue, change) => {
                Command::ChangeSchedule(ChangeSchedule { queue, schedule, change: job_steps::change(&change)? })
            }
            _ => match profile_steps::command(step)? {
                Some(command) => command,
                None => return self.look_at_jobs(step).map(What::Look),
            },
        };
        Ok(What::Entry(Some(command)))
    }

    /// Applies the entry of a schedule.
    fn fire(&mut self, firing: &Firing) -> String {
        let output = self.entry(None);
        self.state.fire(self.at, firing);
        let instant = firing
            .job
            .as_ref()
            .and_then(|job| job.headers.last())
            .filter(|_| self.state.is_live(self.state.engine.store.first_id(self.at)));
        let sent = instant.map_or("sends nothing".to_owned(), |instant| format!("sends for {}", instant.value));
        format!("{output}{}: {} {sent}\n", self.at.index, firing.key.0)
    }

    fn look_at_jobs(&mut self, step: &Step) -> Outcome {
        let now_ms = self.state.engine.store.time.known_wall_ms(self.instants()).unwrap_or_default();
        let mut output = String::new();
        match step.clone() {
            Step::Fire { awake } => {
                let ahead = self.state.schedules_ahead(Default::default(), now_ms).filter(|(_, is_ahead)| *is_ahead);
                let keys = self.state.due_schedules(now_ms).chain(ahead.map(|(key, _)| key));
                let firings: Vec<Firing> = keys.filter_map(|key| self.state.plan_firing(key, now_ms, awake)).collect();
                output.extend(firings.iter().map(|firing| self.fire(firing)));
            }
            Step::Plan(name, queue) => self.planned = self.state.plan_firing(&(name, queue), now_ms, 0),
            Step::FirePlanned => output = self.planned.take().map(|firing| self.fire(&firing)).ok_or("no plan")?,
            Step::Payer(identity, share) => self.payer = Some(profile_steps::payer(&identity, share)),
            Step::Gap(before_gap) => self.state.expect_gap(before_gap),
            Step::Deliverable(queue) => output = format!("{} deliverable\n", self.state.deliverable(&queue)),
            Step::Date(ahead_ms) => self.state.set_wall_offset(ahead_ms),
            Step::Schedules => output.extend(
                self.state
                    .list_schedules(&ListSchedules::default(), None, now_ms)
                    .schedules
                    .iter()
                    .map(job_steps::line),
            ),
            Step::State(queue, job) => {
                output = job_steps::shown(&self.state.show_job(self.instants(), &queue, &job_steps::which(&job)?)?)
            }
            Step::States(queue, ids) => {
                let ids: Vec<u64> = ids.split(' ').map(str::parse).collect::<Result<_, _>>()?;
                let jobs = self.state.show_jobs(&ShowJobs::new(queue, ids.clone()))?.jobs;
                let lines = ids.iter().zip(jobs);
                output.extend(lines.map(|(id, job)| format!("{id} is {}, {:?}\n", job.state.name(), job.suspicion)));
            }
            Step::SetAside(queue, consumer) => {
                let (count, may_take) = self.state.set_aside(&queue);
                output = format!("{count} set aside, {consumer} may take one: {}\n", may_take(&consumer));
            }
            Step::Members(queue, id) => {
                let members = self.state.list_members(&ListMembers { queue, id, from: 0 })?.members;
                output.extend(
                    members.iter().map(|it| format!("member {}: {} is {}\n", it.place, it.id, it.state.name())),
                );
            }
            _ => return self.look(step),
        }
        Ok(output)
    }

    /// Runs the steps that are not log entries.
    fn look(&mut self, step: &Step) -> Outcome {
        match step {
            Step::Advance(ms) => {
                self.at.log_ms += ms;
                self.at.elapsed_ms += ms;
            }
            Step::Wall(ms) => self.at.elapsed_ms += ms,
            Step::Skip(count) => self.at.index += count,
            Step::Generation(generation) => self.at.generation = *generation,
            Step::Limits { messages, queues, budget } => {
                let limits = &mut self.state.engine.store.capacity;
                limits.budget.changes_max = budget.unwrap_or(limits.budget.changes_max);
                limits.messages_max = messages.unwrap_or(limits.messages_max);
                limits.queues_max = queues.unwrap_or(limits.queues_max);
            }
            Step::Checkpoint => return Ok(self.checkpoint()),
            Step::Restart => {
                self.disk.checkpoint(&mut self.state);
                let Store { capacity, rules, time, .. } = self.state.engine.store;
                self.state = self.disk.restore(capacity);
                // The replica keeps these in records of its own.
                self.state.set_rules(rules);
                self.state.engine.store.time.wall_offset_ms = time.wall_offset_ms;
            }
            Step::Level(level) => self.state.set_rules(Rules::at(*level)),
            Step::BelowLevel4(below_level_4) => self.state.set_below_level_4(*below_level_4),
            Step::Records => {
                let all: String = self.state.records().iter().map(|(key, value)| record("", key, value)).collect();
                return Ok(if all.is_empty() { "no records\n".into() } else { all });
            }
            Step::Stats => return Ok(self.stats()),
            Step::Deadline => {
                let due = |at_ms: Option<u64>, clock: &str| at_ms.map(|at_ms| format!("due at {at_ms} ms{clock}\n"));
                let log = due(self.state.next_deadline_ms(), "");
                let wall = due(self.state.next_elapsed_ms(), " of the wall");
                let all: String = log.into_iter().chain(wall).collect();
                return Ok(if all.is_empty() { "nothing is due\n".into() } else { all });
            }
            Step::Live(after, through) => {
                let ids = self.state.live_bodies(*after, *through);
                assert!(ids.iter().all(|id| self.state.is_live(*id)), "is_live agrees");
                return Ok(format!("{ids:?}\n"));
            }
            Step::Peek { queue, state, after, count } => {
                let queue = expand(queue);
                let state = parse_state(state)?;
                let peek = Peek { queue, state, after: *after, count_max: if *count == 0 { 100 } else { *count } };
                return Ok(match self.state.peek(self.instants(), &peek) {
                    Ok((messages, more)) => page(&messages, more),
                    Err(error) => format!("{error}\n"),
                });
            }
            Step::List { after, count } => {
                let lines = self.state.list(self.instants(), after, if *count == 0 { 100 } else { *count });
                let lines: String = lines.iter().map(|line| format!("{line:?}\n")).collect();
                return Ok(if lines.is_empty() { "no queue\n".into() } else { lines });
            }
            Step::Explain { queue, id, consumer, waiting, since } => {
                let about = match (*id, consumer.as_str()) {
                    (0, "") => About::Queue,
                    (0, consumer) => About::Consumer(consumer.to_owned()),
                    (id, _) => About::Message(id),
                };
                let waiters = Waiters { waiting: *waiting, consumer_since_ms: *since };
                let explained = self.state.explain(self.instants(), &expand(queue), &about, waiters);
                let further = explained.further.iter().map(|cause| format!("- {}: {}\n", cause.kind, cause.sentence));
                let causes = further.chain(explained.causes.iter().map(|cause| format!("- {cause}\n")));
                return Ok(format!("{}\n{}", explained.summary, causes.collect::<String>()));
            }
            _ => return profile_steps::look(&mut self.state, step),
        }
        Ok(String::new())
    }
}

test_each_file::test_each_path! { in "crates/queue/src/scripts" as scripts => run_script }

/// With `UPDATE_GOLDENFILES=1`, this records the actual output in the script. Review the diff before you commit it.
fn run_script(path: &std::path::Path) {
    goldenscript::run(&mut Runner::new(), path).unwrap();
}

#[test]
fn scripts_added_since_the_build() {
    trine_primitives::testing::run_new_scripts(
        &trine_primitives::testing::scripts(env!("CARGO_MANIFEST_DIR"), 250),
        run_script,
    );
}

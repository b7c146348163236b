//! The tasks of the driver, and the acts that they perform.

use std::env;
use std::future::{pending, ready};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use trine_protocol::cache::Add;
use trine_protocol::queue::{CacheWrite, Transact};
use trine_worker::{BackOff, Branch, Error, Failure, Job, MapOptions, SendOptions, Task, Worker};

use crate::{opened, say};

const HOUR: Duration = Duration::from_hours(1);
const SOON: BackOff = BackOff::Fixed { ms: 100 };

/// A task with one argument by position.
type Plain = Task<Value, Value>;

const EMPTY: Plain = Task::new("empty");
const ECHO: Plain = Task::new("echo").keep(HOUR);
const ADDED: Plain = Task::new("added").keep(HOUR).max_attempts(1);
const PLAY: Plain = Task::new("play").keep(HOUR);
const BRIEF: Plain = Task::new("brief").max_attempts(2).back_off(SOON);
const TIMED: Plain = Task::new("timed").keep(HOUR).max_attempts(2).back_off(SOON).timeout(Duration::from_secs(1));
const STRICT: Task<Named, String> = Task::new("strict").keep(HOUR).max_attempts(1);
const LENIENT: Task<Named, String> = Task::new("lenient").keep(HOUR).max_attempts(1).ignore_unknown_fields();
const PAINT: Task<Colour> = Task::new("paint");

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Colour {
    Red,
}

#[derive(Serialize, Deserialize)]
struct Named {
    label: String,
}

#[derive(Serialize, Deserialize)]
struct Payment {
    id: i64,
    rate: f64,
    cards: Vec<Card>,
}

#[derive(Serialize, Deserialize)]
struct Card {
    brand: String,
}

#[derive(Deserialize)]
struct Play {
    label: String,
    acts: Vec<Act>,
}

#[derive(Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
enum Act {
    Pause {
        ms: u64,
    },
    Gate {
        gate: PathBuf,
    },
    Block {
        gate: PathBuf,
    },
    Hang,
    Crash,
    Fail {
        text: String,
        until: Option<u32>,
        cut: Option<bool>,
    },
    Reject {
        text: String,
    },
    Add {
        key: String,
    },
    Send {
        queue: String,
        task: String,
        arg: Value,
    },
    Lock {
        lock: String,
    },
    Snooze {
        ms: u64,
    },
    Step {
        name: String,
        acts: Option<Vec<Act>>,
        attempts: Option<u32>,
        length: Option<usize>,
    },
    Emit {
        #[serde(default)]
        value: Value,
        length: Option<usize>,
    },
    Patched {
        name: String,
    },
    Bookmark,
    Save {
        #[serde(default)]
        value: Value,
    },
    IsLast,
    Charge {
        name: String,
    },
    Sleep {
        name: String,
        ms: u64,
    },
    Wait {
        name: String,
        timeout_ms: Option<u64>,
        typed: Option<bool>,
    },
    Call {
        name: String,
        queue: String,
        task: String,
        arg: Value,
        typed: Option<bool>,
        #[serde(default)]
        detached: bool,
    },
    Map {
        name: String,
        queue: String,
        task: String,
        args: Vec<Value>,
        at_once: Option<u32>,
        #[serde(default)]
        detached: bool,
    },
    Try {
        acts: Vec<Act>,
        catch: Vec<Act>,
        rethrow: Option<bool>,
    },
    All {
        branches: Vec<Play>,
    },
    First {
        name: String,
        branches: Vec<Play>,
    },
}

/// The task of this name, for a sender.
pub(crate) fn named(name: &str, queue: &str) -> Plain {
    let task = match name {
        "empty" => EMPTY,
        "echo" => ECHO,
        "added" => ADDED,
        "play" => PLAY,
        "brief" => BRIEF,
        "timed" => TIMED,
        other => Task::new(other.to_owned().leak()).keep(HOUR),
    };
    task.in_queue(queue)
}

pub(crate) fn serve(worker: Worker, queue: &str) -> Worker {
    let worker = worker
        .handle(&EMPTY.in_queue(queue), async |_, _| Ok(Value::Null))
        .handle(&ECHO.in_queue(queue), echo)
        .handle(&PLAY.in_queue(queue), play)
        .handle(&BRIEF.in_queue(queue), play)
        .handle(&TIMED.in_queue(queue), play)
        .handle(&PAINT.in_queue(queue), async |_, _| Ok(()))
        .handle(&STRICT.in_queue(queue), label)
        .handle(&LENIENT.in_queue(queue), label);
    let is_newer = env::var("DRIVER_RELEASE").is_ok_and(|release| release == "2");
    if is_newer { worker.handle(&ADDED.in_queue(queue), echo) } else { worker }
}

async fn echo(arg: Value, _: Job) -> Result<Value, Failure> {
    Ok(arg)
}

async fn label(Named { label }: Named, job: Job) -> Result<String, Failure> {
    tell_start(&job, &label);
    Ok(label)
}

fn tell(job: &Job, label: &str, mut event: Value) {
    event["label"] = label.into();
    event["attempt"] = job.attempt().into();
    event["token"] = job.token().to_string().into();
    say(&event);
}

fn tell_start(job: &Job, label: &str) {
    let event = json!({"event": "started", "traceparent": job.header("traceparent")});
    tell(job, label, event);
}

async fn play(arg: Value, mut job: Job) -> Result<Value, Failure> {
    let Play { label, acts } = serde_json::from_value(arg)?;
    tell_start(&job, &label);
    perform_all(&mut job, &label, acts).await
}

type Performing<'a> = Pin<Box<dyn Future<Output = Result<Value, Failure>> + Send + 'a>>;

/// Performs acts outside any step.
fn perform_all<'a>(job: &'a mut Job, label: &'a str, acts: Vec<Act>) -> Performing<'a> {
    Box::pin(async move {
        let mut values = Vec::new();
        for act in acts {
            values.push(match act {
                Act::Sleep { name, ms } => job.sleep(&name, Duration::from_millis(ms)).await?.into(),
                Act::Wait { name, typed: Some(true), .. } => json!(job.wait::<Payment>(&name, None).await?),
                Act::Wait { name, timeout_ms, .. } => {
                    job.wait(&name, timeout_ms.map(Duration::from_millis)).await?.unwrap_or_else(|| json!("timed out"))
                }
                Act::Call { name, queue, task, arg, typed, detached } => {
                    let options = if detached { SendOptions::new().detached() } else { SendOptions::new() };
                    if typed == Some(true) {
                        let task = Task::<Value, Payment>::new(task.leak()).in_queue(&queue);
                        json!(job.call_with(&name, &task, &arg, &options).await?)
                    } else {
                        job.call_with(&name, &named(&task, &queue), &arg, &options).await?
                    }
                }
                Act::Map { name, queue, task, args, at_once, detached } => {
                    let mut options = if detached { MapOptions::new().detached() } else { MapOptions::new() };
                    if let Some(jobs) = at_once {
                        options = options.at_once(jobs);
                    }
                    let outcomes = job.map_with(&name, &named(&task, &queue), &args, &options).await?;
                    outcomes.into_iter().map(show_outcome).collect()
                }
                Act::Try { acts, catch, rethrow } => match perform_all(job, label, acts).await {
                    Ok(tried) => tried,
                    Err(failure) => {
                        let caught = perform_all(job, label, catch).await?;
                        if rethrow == Some(true) {
                            return Err(failure);
                        }
                        caught
                    }
                },
                Act::All { branches } => {
                    let ended = job.all(to_branches(label, branches)).await?;
                    ended.into_iter().map(|(_, value)| value).collect()
                }
                Act::First { name, branches } => json!(job.first(&name, to_branches(label, branches)).await?),
                other => perform(job, label, other).await?,
            });
        }
        Ok(values.into())
    })
}

fn show_outcome(outcome: Result<Value, Error>) -> Value {
    match outcome {
        Ok(value) => json!({"value": value}),
        Err(Error::NoResult { reason, .. }) => json!({"error": reason}),
        Err(error) => json!({"error": error.to_string()}),
    }
}

fn to_branches(label: &str, plays: Vec<Play>) -> Vec<Branch<'_, Value>> {
    let to_branch = |play: Play| {
        Branch::new(play.label, move |mut job| async move { perform_all(&mut job, label, play.acts).await })
    };
    plays.into_iter().map(to_branch).collect()
}

/// Performs an act that may be inside a step.
fn perform<'a>(job: &'a Job, label: &'a str, act: Act) -> Performing<'a> {
    Box::pin(async move {
        match act {
            Act::Pause { ms } => tokio::time::sleep(Duration::from_millis(ms)).await,
            Act::Gate { gate } => tokio::select! {
                () = opened(&gate) => {}
                stop = job.stopped() => {
                    tell(job, label, json!({"event": "stopped"}));
                    return Err(stop.into());
                }
            },
            Act::Block { gate } => while !gate.exists() {},
            Act::Hang => pending().await,
            Act::Crash => kill_process(getpid(), Signal::KILL)?,
            Act::Fail { until: Some(until), .. } if job.attempt() >= until => {}
            Act::Fail { text, cut, .. } => {
                let half_an_emoji = if cut == Some(true) { &"😀".as_bytes()[..2] } else { &[] };
                return Err(Failure::from(text + &String::from_utf8_lossy(half_an_emoji)));
            }
            Act::Reject { text } => return Err(Failure::reject(text)),
            Act::Add { key } => {
                let add = Transact::write(CacheWrite::Add(Add { key, by: 1, ..Add::default() }));
                let done = job.client().transact(Transact { if_delivery: Some(job.if_delivery()), ..add }).await?;
                tell(job, label, json!({"event": "added", "sum": done.sum}));
            }
            Act::Send { queue, task, arg } => drop(named(&task, &queue).send(job.client(), &arg).await?),
            Act::Lock { lock } => {
                let guard = job.client().lock(&lock).acquire().await?;
                guard.release().await?;
            }
            Act::Snooze { ms } => return Err(Failure::snooze(Duration::from_millis(ms))),
            Act::IsLast => {
                let is_last = job.is_last_attempt();
                tell(job, label, json!({"event": "asked", "last": is_last}));
                return Ok(is_last.into());
            }
            Act::Charge { name } => {
                let payment = Payment { id: i64::MAX, rate: 0.985_690_694_632_869_5, cards: Vec::new() };
                return Ok(json!(job.step(&name, |_| ready(Ok(payment))).await?));
            }
            Act::Emit { length: Some(length), .. } => job.emit(&"x".repeat(length)).await?,
            Act::Emit { value, .. } => job.emit(&value).await?,
            Act::Bookmark => return Ok(job.progress().await?.unwrap_or_default()),
            Act::Save { value } => job.save_progress(&value).await?,
            Act::Patched { name } => return Ok(job.patched(&name).await?.into()),
            Act::Step { name, acts, attempts, length } => {
                let name = &name;
                let step = job.step_with_attempts(name, attempts.unwrap_or(0), move |key| async move {
                    tell(job, label, json!({"event": "step", "name": name, "key": key}));
                    for act in acts.unwrap_or_default() {
                        perform(job, label, act).await?;
                    }
                    Ok(Value::from(length.map_or_else(|| env::var("DRIVER_NAME"), |length| Ok("x".repeat(length)))?))
                });
                let value = step.await?;
                return Ok(if length.is_some() { value.as_str().map(str::len).into() } else { value });
            }
            Act::Sleep { .. }
            | Act::Wait { .. }
            | Act::Call { .. }
            | Act::Map { .. }
            | Act::Try { .. }
            | Act::All { .. }
            | Act::First { .. } => {
                return Err("a step that waits cannot be inside a step: the compiler refuses that".into());
            }
        }
        Ok(Value::Null)
    })
}

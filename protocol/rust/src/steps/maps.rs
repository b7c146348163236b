//! The step that sends a job for each of many items, and ends with their outcomes.
//!
//! The jobs leave in batches, and each answer names the first item that the map still lacks. So a later attempt goes on
//! where an earlier one has stopped. The outcomes come only with the history of a later delivery, where they may be
//! spread over private steps, the *pages*.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use trine_protocol::limits::{BATCH_MAX, ENQUEUE_BATCH_BYTES_MAX, JOIN_MEMBERS_MAX, VALUE_BYTES_MAX};
use trine_protocol::operations::ask;
use trine_protocol::queue::{BatchMessage, MapJobs, StepKind, StepLine, StepName, StepState};
use trine_protocol::{ErrorCode, Request};

use super::branch::Halt;
use super::calls::{failed_call, unless_full};
use super::history::StoredSteps;
use crate::arguments;
use crate::error::{Error, from_json};
use crate::job::{Job, continue_trace};
use crate::options::MapOptions;
use crate::retry::until_answered;
use crate::task::{Settings, Task};

/// The headers that the node adds to each job: its caller and its position.
const ADDED_HEADERS: usize = 2;
/// The room in a batch for what the node adds to each job.
const ADDED_BYTES_MAX: usize = 512;

/// The value of a map's step.
#[derive(Deserialize)]
struct StoredMap {
    /// The names of the steps whose lists come before `outcomes`.
    #[serde(default)]
    pages: Vec<String>,
    outcomes: Vec<Box<RawValue>>,
}

impl Job {
    /// A step that runs a task once for each item, and returns the outcomes in the order of the items. Until all jobs
    /// have ended, this one waits as in [`Job::sleep`].
    ///
    /// An item whose job is dead or cancelled has [`Error::NoResult`] in its place. A dead one can be redriven until the
    /// map is complete. After that, every replay gets the same outcomes, so use [`Failure::reject`](crate::Failure::reject)
    /// to give up on one.
    ///
    /// The jobs are children, as in [`Job::call`]. Their results count in the 64 MiB of this job's steps. If one cannot
    /// be stored, this job is dead, because that item's work is done and must not count as failed.
    ///
    /// Every replay has to pass the same items, so compute them in a step if they could change.
    ///
    /// # Errors
    /// Those of [`Job::sleep`]; `InvalidArgument` above 100,000 items.
    pub async fn map<A, O>(
        &mut self,
        name: &str,
        task: &Task<A, O>,
        items: &[A],
    ) -> Result<Vec<Result<O, Error>>, Error>
    where
        A: Serialize + DeserializeOwned,
        O: DeserializeOwned,
    {
        self.map_with(name, task, items, &MapOptions::new()).await
    }

    /// [`Job::map`] with options.
    ///
    /// # Errors
    /// Those of [`Job::map`].
    pub async fn map_with<A, O>(
        &mut self,
        name: &str,
        task: &Task<A, O>,
        items: &[A],
        options: &MapOptions,
    ) -> Result<Vec<Result<O, Error>>, Error>
    where
        A: Serialize + DeserializeOwned,
        O: DeserializeOwned,
    {
        let count = items.len();
        if count > JOIN_MEMBERS_MAX as usize {
            let why = format!("map '{name}' has {count} items, and the limit is {JOIN_MEMBERS_MAX}");
            return Err(Error::invalid(why + ": put several into each item"));
        }
        let (attempt, step) = (&self.attempt, StepName { kind: StepKind::Call, name: name.to_owned() });
        if count == 0 {
            // A map without items stores no step, so one that is stored had some.
            if !self.branch.or_halt(attempt.history().await).await.contains(&step) {
                return Ok(Vec::new());
            }
            let why = format!("step '{name}': the map has no items, but had some: compute the items in a step");
            return self.branch.or_halt(Err(attempt.steps.fail(why))).await;
        }
        let send = async {
            // Once the map has all its jobs, a request only asks about it.
            let is_sent = attempt.history().await?.get(&step).step.job.is_some();
            let bodies = encode(task.settings.name, if is_sent { &items[..1] } else { items });
            let bodies = bodies.map_err(|error| match error {
                Error::Request(error) => attempt.steps.refused(name, &error),
                error => attempt.steps.fail(format!("step '{name}': {error}")),
            })?;
            self.send_map(name, &task.settings, options, count, &bodies).await
        };
        let line = self.take(&step, send).await?;
        if line.state == StepState::Failed {
            return Err(failed_call(line.value));
        }
        let history = self.branch.or_halt(attempt.history().await).await;
        let halt = match read_outcomes(history, &line.value, count) {
            Ok(outcomes) => return Ok(outcomes),
            Err(why) => attempt.steps.fail(format!("step '{name}': {why}")),
        };
        self.branch.or_halt(Err(halt)).await
    }

    /// Sends the jobs that the map lacks, and returns its step.
    async fn send_map(
        &self,
        name: &str,
        task: &Settings,
        options: &MapOptions,
        count: usize,
        bodies: &[Bytes],
    ) -> Result<StepLine, Halt> {
        let (attempt, steps) = (&self.attempt, &self.attempt.steps);
        let blank = blank_message(task, options).map_err(|error| steps.fail(format!("step '{name}': {error}")))?;
        let mut map = MapJobs::new(&attempt.delivery.queue, attempt.delivery.receipt, name, &task.queue, count as u32);
        map.at_once = options.at_once.unwrap_or(0);
        map.has_priority = options.send_options.has_priority;
        attempt.flush_events().await?;
        loop {
            map.messages = next_batch(&blank, bodies.get(map.from as usize..).unwrap_or_default());
            let answer = until_answered(|| unless_full(ask(&attempt.client, map.clone()))).await;
            let mapped = answer.flatten().map_err(|error| steps.refused(name, &error))?;
            let Some(next) = mapped.next else { return Ok(mapped.step) };
            attempt.stop.check().map_err(|stop| steps.fail(stop))?;
            map.from = next;
        }
    }
}

/// Encodes all items before the first is sent, so that a bad one leaves no part of a map running.
fn encode<A: Serialize + DeserializeOwned>(task: &str, items: &[A]) -> Result<Vec<Bytes>, Error> {
    let encode_one = |(position, item)| {
        let body = arguments::pack(task, item)?;
        if body.len() > VALUE_BYTES_MAX {
            let why = format!("item {position} has {} bytes, and the limit is {VALUE_BYTES_MAX}", body.len());
            return Err(trine_protocol::Error::new(ErrorCode::TooLarge, why).into());
        }
        Ok(body)
    };
    items.iter().enumerate().map(encode_one).collect()
}

/// What all jobs of a map have in common, which is all but the body.
fn blank_message(task: &Settings, options: &MapOptions) -> Result<BatchMessage, Error> {
    if options.at_once == Some(0) {
        return Err(Error::invalid("at_once is 0: allow at least 1, or leave it out for no limit"));
    }
    options.send_options.refuse_guards("a map")?;
    let mut job = task.job(Bytes::new(), &options.send_options)?;
    if options.is_detached {
        job = job.detached();
    }
    // The step stores the results, so the jobs need not.
    job.keep_ms = 0;
    continue_trace(&mut job.headers, ADDED_HEADERS);
    Request::from(job.clone()).check()?;
    Ok(job.into())
}

/// The messages for as many of the first bodies as fit into one request.
fn next_batch(blank: &BatchMessage, bodies: &[Bytes]) -> Vec<BatchMessage> {
    let (overhead, mut bytes) = (blank.payload_bytes() + ADDED_BYTES_MAX, 0);
    let fitting = bodies.iter().take(BATCH_MAX as usize).take_while(|body| {
        bytes += body.len() + overhead;
        bytes <= ENQUEUE_BATCH_BYTES_MAX
    });
    fitting.map(|body| BatchMessage { body: body.clone(), ..blank.clone() }).collect()
}

/// The error says why the stored outcomes do not fit the handler.
fn read_outcomes<O: DeserializeOwned>(
    history: &StoredSteps,
    value: &str,
    count: usize,
) -> Result<Vec<Result<O, Error>>, String> {
    let unreadable = |error| format!("cannot read the outcomes of the map: {error}");
    let stored: StoredMap = serde_json::from_str(value).map_err(unreadable)?;
    let mut all: Vec<&RawValue> = Vec::with_capacity(count);
    for name in stored.pages {
        let page = StepName { kind: StepKind::Run, name };
        let (_, entry) = history.resumed(&page).ok_or_else(|| format!("the page '{}' is missing", page.name))?;
        all.append(&mut serde_json::from_str(&entry.step.value).map_err(unreadable)?);
    }
    all.extend(stored.outcomes.iter().map(AsRef::as_ref));
    if all.len() != count {
        let advice = "compute the items in a step, so that every replay has the same ones";
        return Err(format!("the map has {count} items, but an earlier run has sent {}: {advice}", all.len()));
    }
    let read = |(position, json)| read_outcome(json).map_err(|error| format!("item {position}: {error}"));
    all.into_iter().enumerate().map(read).collect()
}

/// An outcome is `[RESULT]`, or a text that says why there is none.
fn read_outcome<O: DeserializeOwned>(outcome: &RawValue) -> Result<Result<O, Error>, Error> {
    let json = outcome.get().as_bytes();
    if json.starts_with(b"\"") {
        return Ok(Err(failed_call(from_json("the reason", json)?)));
    }
    from_json("the result", json).map(|(result,)| Ok(result))
}

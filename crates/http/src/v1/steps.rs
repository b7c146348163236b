//! The steps of a job, and signals.

use bytes::Bytes;
use trine_protocol::limits::{LIST_MAX, NAME_BYTES_MAX, STEP_ERROR_BYTES_MAX, STEP_NAME_BYTES_MAX, TTL_MS_MAX};
use trine_protocol::operations::{self, Retries};
use trine_protocol::placement::partition_name;
use trine_protocol::queue::{
    CallJob, JobSteps, JobValue, QueueReceipt, ReadJobValue, ResumeSteps, Signal, Signalled, StepAction, StepChange,
    StepEntry, StepFailure, StepHistory, StepKind, StepLine, StepName, StepState, StepsResumed, Submit, TakeStep,
    UpdateSteps,
};
use trine_protocol::{Error, ErrorCode};

use super::common::{DELIVERY, ENCODING, ID, QUEUE};
use super::deliveries::DEFAULTS;
use super::form::{DATA, FLAG, Form, NUMBER, TEXT, choice, nonempty, range, text};
use super::jobs::{IN_PARTITION, JOB_LOCATION, Named, OF_JOB, TIME_MS};
use super::node::Caller;
use super::send::CHILD;
use super::trace;

pub(super) const NAME: Form = nonempty(STEP_NAME_BYTES_MAX);
pub(super) const STATE: Form = choice("StepState", &["waiting", "done", "timed_out", "failed"]);

words! {
    pub(super) KIND = StepKind(StepKind) { Run => "run", Sleep => "sleep", Wait => "wait", Call => "call", };
}

/// A step as a request names it.
enum Asked {
    Result(Bytes),
    Action(StepAction),
    Call(Box<Called>),
}

/// A call as a request names it.
#[derive(Default)]
struct Called {
    job: Submit,
    may_wait: bool,
    has_priority: bool,
}

pub(super) const HAS_PRIORITY: Form = FLAG.about("Keeps a priority of 0, instead of taking the caller's.");

requests! {
    WAIT = WaitStep(timeout_ms: u64) { *timeout_ms = TTL_MS_MAX: TIME_MS, "By default ten years." };
    CALL = CallStep(called: Called) {
        queue: QUEUE => called.job.enqueue.queue = queue;
        ..CHILD => called.job;
        may_wait?: FLAG, "Waits up to a second for the result, so that a short job does not suspend its caller.";
        has_priority?: HAS_PRIORITY;
    };
    STEP_NAME = StepName(step: StepName) { kind: KIND, "The step's kind."; name: NAME, "The step's name." };
}

answers! {
    pub(super) STEP = Step(step: StepLine) {
        name: TEXT, "With the kind, it identifies the step.";
        kind: KIND, "Its kind.";
        state: STATE, "`failed`: its function has no attempt left, or the called job is dead or gone." => step.state.name();
        value?: DATA, "Its result, or the value of its signal."
            => (step.state == StepState::Done && step.large.is_none() && !step.value.is_empty())
                .then(|| Bytes::from(step.value.clone()));
        value_bytes?: NUMBER, "The length of a value that is left out for its size. `/v1/queue/step-value` returns it."
            => step.large.map(|large| large.bytes);
        left_ms?: NUMBER, "Present while it waits: the `delay_ms` for `/v1/queue/snooze`."
            => (step.state == StepState::Waiting).then_some(step.left_ms);
        age_ms: NUMBER, "Since it has got this state.";
        job?: JOB_LOCATION, "The job that it has called.";
        reason?: TEXT, "Why it has failed." => (step.state == StepState::Failed).then(|| step.value.clone());
    };
    ENTRY = StepEntry(entry: StepEntry) {
        ..STEP => entry.step;
        failures: NUMBER, "How often its function has failed.";
        handled: FLAG, "Whether it has failed, and that is final.";
        awaited: FLAG, "Whether this delivery waits for it already, so that the worker only has to snooze.";
        abandoned: FLAG, "Whether the job has gone on without the branch that waited here. A replay stops that branch.";
        early?: FLAG, "Present for a signal that no run has waited for yet. Take the wait when the task reaches it."
            => entry.early.then_some(true);
    };
}

routes! {
    /// Begins the steps of a delivery's job, and returns those that are stored.
    changes "/v1/queue/steps" {
        example: r#"{"queue": "jobs", "receipt": "a-c"}"#,
        request: StepsRequest(delivery: QueueReceipt) { ..DELIVERY; ..ENCODING },
        answer: Steps(begun: JobSteps) {
            key: TEXT, "With a colon and a step's name, the idempotency key of that step in every attempt.";
            steps: STEP.list(), "In the order of their first use.";
        },
        execute: |caller| caller.ask(TakeStep::new(delivery.queue, delivery.receipt, "", StepAction::Begin)).await?,
    }

    /// Like `/v1/queue/steps`, for a worker that stores failures. With `from`, the steps come in pages.
    changes "/v1/queue/resume-steps" {
        example: r#"{"queue": "jobs", "receipt": "a-c"}"#,
        request: ResumeStepsRequest(delivery: QueueReceipt, from: Option<u32>, known: String) {
            ..DELIVERY;
            *from?: range(0, u32::MAX), "0 for the first page, and then `next` of the page before. Read all pages.";
            *known?: text(NAME_BYTES_MAX),
                "With `from`, on every page: the `version` of the steps that the worker has kept from an earlier \
                 delivery of this job. The answer then leaves out the outcomes that it has.";
            ..ENCODING;
        },
        answer: StepHistory(resumed: StepsResumed) {
            key: TEXT, "With a colon and a step's name, the idempotency key of that step in every attempt."
                => resumed.history.key;
            steps: ENTRY.list(), "In the order of their first use." => resumed.history.steps;
            wait_ms?: NUMBER, "Present if the job may not begin yet: the `delay_ms` for `/v1/queue/snooze`."
                => resumed.history.wait_ms;
            next?: NUMBER, "Present if another page follows: its `from`.";
            version?: TEXT, "That of the first page names the steps of all pages, for `known`.";
            aged_ms?: NUMBER,
                "Present if the `known` steps still count: by how much they have aged. A step of these pages replaces \
                 the known one of its kind and name.";
        },
        execute: |caller| resume(caller, delivery, from, known).await?,
    }

    /// Counts a failed attempt of a step's function. If the step still waits, nack with its `left_ms` and no `defaults`.
    changes "/v1/queue/fail-step" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "name": "ship", "reason": "no carrier"}"#,
        request: FailStepRequest(delivery: QueueReceipt, failure: StepFailure, defaults: Option<Retries>) {
            ..DELIVERY;
            name: NAME, "The step's name." => failure.name = name;
            reason: nonempty(STEP_ERROR_BYTES_MAX), "Stored if this was the last attempt." => failure.error = reason;
            attempts?: range(1, u32::MAX), "The attempts of this step; by default as many as its job has."
                => failure.attempts_max = attempts;
            *defaults?: DEFAULTS, "The limits of the task. Each counts unless the message or its queue has one.";
            ..ENCODING;
        },
        answer: ENTRY,
        execute: |caller| fail(caller, delivery, failure, defaults.unwrap_or_default()).await?,
    }

    /// Makes a failure final, before the task begins its next step. Unless the answer says `handled`, snooze instead.
    changes "/v1/queue/handle-step" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "kind": "run", "name": "ship"}"#,
        request: HandleStepRequest(delivery: QueueReceipt, step: StepName) {
            ..DELIVERY;
            ..STEP_NAME => *step;
            ..ENCODING;
        },
        answer: HandledStep(entry: StepEntry) {
            handled: FLAG, "Whether the failure is final now.";
            left_ms: NUMBER, "Otherwise the `delay_ms` for `/v1/queue/snooze`." => entry.step.left_ms;
        },
        execute: |caller| update(caller, delivery, StepChange::Handle(step)).await?.steps.pop().unwrap_or_default(),
    }

    /// Says that a job has gone on without these steps, so that they no longer wake it.
    changes "/v1/queue/ignore-steps" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "steps": [{"kind": "sleep", "name": "deadline"}]}"#,
        request: IgnoreStepsRequest(delivery: QueueReceipt, steps: Vec<StepName>, abandon: bool) {
            ..DELIVERY;
            *steps: STEP_NAME.list_of(0, LIST_MAX), "The steps.";
            *abandon?: FLAG, "Also marks them as `abandoned`.";
        },
        answer: IgnoredSteps(id: u64) { *id: ID },
        execute: |caller| {
            let id = delivery.receipt.id;
            let change = if abandon { StepChange::Abandon(steps) } else { StepChange::Ignore(steps) };
            update(caller, delivery, change).await?;
            id
        },
    }

    /// Acknowledges a job that a step has called, and stores its result for the caller.
    changes "/v1/queue/finish-call" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "result": {"json": "parcel 7"}}"#,
        request: FinishCallRequest(delivery: QueueReceipt, result: Bytes) {
            ..DELIVERY;
            *result?: DATA, "The JSON that the call returns.";
        },
        answer: FinishedCall(id: u64) { *id: ID },
        execute: |caller| {
            operations::finish_call(caller.node, caller.ring()?, &delivery, json_text(result)?).await?;
            delivery.receipt.id
        },
    }

    /// Takes one step, and may be repeated: the first outcome is final. If the step waits, snooze for its `left_ms`.
    changes "/v1/queue/step" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "name": "charge", "result": {"json": {"paid": true}}}"#,
        request: StepRequest(delivery: QueueReceipt, name: String, asked: Vec<Asked>) {
            ..DELIVERY;
            *name: NAME, "The step's name.";
            result?: DATA, "Stores the JSON that a function has returned." => asked.push(Asked::Result(result));
            sleep_ms?: TIME_MS, "Waits for this time." => asked.push(Asked::Action(StepAction::Sleep(sleep_ms)));
            wait?: WAIT, "Waits for the signal with this name." => asked.push(Asked::Action(StepAction::Wait(wait)));
            call?: CALL, "Sends this job once, and waits for its result." => asked.push(Asked::Call(Box::new(call)));
            ..ENCODING;
        },
        answer: STEP,
        execute: |caller| take(caller, &delivery, &name, asked).await?,
    }

    /// Reads the value of one step, for which `/v1/queue/state` has only `value_bytes`.
    reads "/v1/queue/step-value" {
        example: r#"{"queue": "jobs", "id": 1, "kind": "run", "name": "charge"}"#,
        request: StepValueRequest(queue: String, id: u64, step: StepName) {
            *queue: QUEUE;
            partition?: IN_PARTITION => *queue = partition_name(queue, partition);
            *id: NUMBER, "The job's id.";
            ..STEP_NAME => *step;
            ..ENCODING;
        },
        answer: StepValue(value: Option<Bytes>) {
            *value?: DATA, "Absent if the step has none, or if the job has left its queue.";
        },
        execute: |caller| {
            let read = ReadJobValue::new(queue, id, JobValue::Step(step));
            operations::read_job_value(caller.node, &read).await?.value.filter(|value| !value.is_empty())
        },
    }

    /// Tells of a step that begins beside a wait and cannot run any more. A job that still waits is dead then.
    changes "/v1/queue/late-step" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "name": "ask"}"#,
        request: LateStepRequest(delivery: QueueReceipt, name: String) { ..DELIVERY; *name: NAME, "The step's name." },
        answer: LateStep(id: u64) { *id: ID },
        execute: |caller| {
            caller.ask(TakeStep::new(delivery.queue, delivery.receipt, name, StepAction::Late)).await?;
            delivery.receipt.id
        },
    }

    /// Ends a job's wait with this name, also one that the job has not reached yet. The first signal counts.
    changes "/v1/queue/signal" {
        example: r#"{"queue": "jobs", "job": {"id": 1}, "name": "approved", "value": {"json": true}}"#,
        request: SignalRequest(named: Named, name: String, value: Bytes) {
            ..OF_JOB;
            *name: NAME, "The name of the wait.";
            *value?: DATA, "The JSON that the wait returns.";
        },
        answer: Signalled(signalled: Signalled) {
            id: ID;
            duplicate: FLAG, "Whether an earlier signal has this name, so that this one is not stored.";
            late: FLAG, "Whether the wait has timed out, so that this one is not stored.";
        },
        execute: |caller| {
            let signal = Signal::new(named.target(), named.job().clone(), name, json_text(value)?);
            operations::signal(caller.node, &signal).await?.answer
        },
    }
}

fn invalid(why: &str) -> Error {
    Error::new(ErrorCode::InvalidArgument, why)
}

/// Checks that a step's value is JSON or empty. A stored value is final, so one that no worker can read would fail its
/// job in every attempt.
pub(super) fn json_text(value: Bytes) -> Result<String, Error> {
    let is_json = |text: &String| text.is_empty() || serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
    let text = String::from_utf8(value.into()).ok().filter(is_json);
    text.ok_or_else(|| invalid(r#"the value of a step is JSON: send it as {"json": ...}"#))
}

async fn update(caller: Caller<'_>, of: QueueReceipt, change: StepChange) -> Result<StepHistory, Error> {
    caller.ask(UpdateSteps::new(of.queue, of.receipt, change)).await
}

async fn resume(caller: Caller<'_>, of: QueueReceipt, from: Option<u32>, known: String) -> Result<StepsResumed, Error> {
    match from {
        Some(from) => {
            let mut resume = ResumeSteps::new(of.queue, of.receipt);
            (resume.from, resume.known) = (from, known);
            caller.ask(resume).await
        }
        None if known.is_empty() => {
            Ok(StepsResumed { history: update(caller, of, StepChange::Resume).await?, ..StepsResumed::default() })
        }
        None => Err(invalid("known needs from, which is 0 for the first page")),
    }
}

async fn fail(
    caller: Caller<'_>,
    of: QueueReceipt,
    mut failure: StepFailure,
    task: Retries,
) -> Result<StepEntry, Error> {
    failure.task_attempts_max = task.max_deliveries;
    failure.task_back_off = task.back_off;
    Ok(update(caller, of, StepChange::Fail(failure)).await?.steps.pop().unwrap_or_default())
}

async fn take(caller: Caller<'_>, of: &QueueReceipt, name: &str, asked: Vec<Asked>) -> Result<StepLine, Error> {
    let Ok([asked]) = <[Asked; 1]>::try_from(asked) else {
        return Err(invalid("a step has exactly one of result, sleep_ms, wait and call"));
    };
    match asked {
        Asked::Result(value) => operations::step(caller.node, of, name, StepAction::Run(json_text(value)?)).await,
        Asked::Action(action) => operations::step(caller.node, of, name, action).await,
        Asked::Call(called) => {
            let Called { mut job, may_wait, has_priority } = *called;
            trace::add(&trace::of(caller), &mut job.headers);
            let mut call = CallJob::new(&of.queue, of.receipt, name, job);
            (call.may_wait, call.has_priority) = (may_wait, has_priority);
            Ok(caller.ask(call).await?.step)
        }
    }
}

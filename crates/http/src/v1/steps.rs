//! The steps of a job, and signals.

use bytes::Bytes;
use trine_protocol::limits::{LIST_MAX, STEP_ERROR_BYTES_MAX, STEP_NAME_BYTES_MAX, TTL_MS_MAX};
use trine_protocol::operations::{self, Retries};
use trine_protocol::queue::{
    JobSteps, QueueReceipt, Signal, Signalled, StepAction, StepChange, StepEntry, StepFailure, StepHistory, StepKind,
    StepLine, StepName, StepState, Submit, TakeStep, UpdateSteps,
};
use trine_protocol::{Error, ErrorCode};

use super::common::{DELIVERY, ENCODING, ID, QUEUE};
use super::deliveries::DEFAULTS;
use super::form::{DATA, FLAG, Form, NUMBER, TEXT, choice, nonempty, range};
use super::jobs::{JOB_LOCATION, Named, OF_JOB, TIME_MS};
use super::node::Caller;
use super::send::MESSAGE;
use super::trace;

const NAME: Form = nonempty(STEP_NAME_BYTES_MAX);
pub(super) const STATE: Form = choice("StepState", &["waiting", "done", "timed_out", "failed"]);

words! {
    pub(super) KIND = StepKind(StepKind) { Run => "run", Sleep => "sleep", Wait => "wait", Call => "call", };
}

/// A step as a request names it.
enum Asked {
    Result(Bytes),
    Action(StepAction),
    Call(Box<Submit>),
}

requests! {
    WAIT = WaitStep(timeout_ms: u64) { *timeout_ms = TTL_MS_MAX: TIME_MS, "By default ten years." };
    CALL = CallStep(job: Submit) { queue: QUEUE => job.enqueue.queue = queue; ..MESSAGE };
    STEP_NAME = StepName(step: StepName) { kind: KIND, "The step's kind."; name: NAME, "The step's name." };
}

answers! {
    pub(super) STEP = Step(step: StepLine) {
        name: TEXT, "With the kind, it identifies the step.";
        kind: KIND, "Its kind.";
        state: STATE, "`failed`: its function has no attempt left, or the called job is dead or gone." => step.state.name();
        value?: DATA, "Its result, or the value of its signal."
            => (step.state == StepState::Done && !step.value.is_empty()).then(|| Bytes::from(step.value.clone()));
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

    /// Like `/v1/queue/steps`, for a worker that stores failures.
    changes "/v1/queue/resume-steps" {
        example: r#"{"queue": "jobs", "receipt": "a-c"}"#,
        request: ResumeStepsRequest(delivery: QueueReceipt) { ..DELIVERY; ..ENCODING },
        answer: StepHistory(history: StepHistory) {
            key: TEXT, "With a colon and a step's name, the idempotency key of that step in every attempt.";
            steps: ENTRY.list(), "In the order of their first use.";
            wait_ms?: NUMBER, "Present if the job may not begin yet: the `delay_ms` for `/v1/queue/snooze`.";
        },
        execute: |caller| update(caller, delivery, StepChange::Resume).await?,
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
fn json_text(value: Bytes) -> Result<String, Error> {
    let is_json = |text: &String| text.is_empty() || serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
    let text = String::from_utf8(value.into()).ok().filter(is_json);
    text.ok_or_else(|| invalid(r#"the value of a step is JSON: send it as {"json": ...}"#))
}

async fn update(caller: Caller<'_>, of: QueueReceipt, change: StepChange) -> Result<StepHistory, Error> {
    caller.ask(UpdateSteps::new(of.queue, of.receipt, change)).await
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
        Asked::Call(mut job) => {
            trace::add(&trace::of(caller), &mut job.headers);
            operations::call(caller.node, caller.ring()?, of, name, *job).await
        }
    }
}

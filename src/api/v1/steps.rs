//! The steps of a job, and signals.

use bytes::Bytes;
use trine_protocol::limits::{STEP_NAME_BYTES_MAX, TTL_MS_MAX};
use trine_protocol::operations;
use trine_protocol::queue::{
    JobSteps, QueueReceipt, Signal, Signalled, StepAction, StepLine, StepState, Submit, TakeStep,
};
use trine_protocol::{Error, ErrorCode};

use super::common::{DELIVERY, ENCODING, ID, QUEUE};
use super::form::{DATA, FLAG, Form, NUMBER, TEXT, choice, nonempty};
use super::jobs::{JOB_LOCATION, Named, OF_JOB, TIME_MS};
use super::node::Caller;
use super::send::MESSAGE;
use super::trace;

const NAME: Form = nonempty(STEP_NAME_BYTES_MAX);
const KIND: Form = choice("StepKind", &["run", "sleep", "wait", "call"]);
const STATE: Form = choice("StepState", &["waiting", "done", "timed_out", "failed"]);

/// A step as a request names it.
enum Asked {
    Result(Bytes),
    Action(StepAction),
    Call(Box<Submit>),
}

requests! {
    WAIT = WaitStep(timeout_ms: u64) { *timeout_ms = TTL_MS_MAX: TIME_MS, "By default ten years." };
    CALL = CallStep(job: Submit) { queue: QUEUE => job.enqueue.queue = queue; ..MESSAGE };
}

answers! {
    pub(super) STEP = Step(step: StepLine) {
        name: TEXT, "With the kind, it identifies the step.";
        kind: KIND, "Its kind." => step.kind.name();
        state: STATE, "`failed`: the called job is dead or gone. That is final once the delivery snoozes." => step.state.name();
        value?: DATA, "Its result, or the value of its signal."
            => (step.state == StepState::Done && !step.value.is_empty()).then(|| Bytes::from(step.value.clone()));
        left_ms?: NUMBER, "Present while it waits: the `delay_ms` for `/v1/queue/snooze`."
            => (step.state == StepState::Waiting).then_some(step.left_ms);
        age_ms: NUMBER, "Since it has got this state.";
        job?: JOB_LOCATION, "The job that it has called.";
        reason?: TEXT, "Why it has failed." => (step.state == StepState::Failed).then(|| step.value.clone());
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

/// An outcome is final, so one that no worker can read would fail its job in every attempt.
fn json_text(value: Bytes) -> Result<String, Error> {
    let is_json = |text: &String| text.is_empty() || serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
    let text = String::from_utf8(value.into()).ok().filter(is_json);
    text.ok_or_else(|| invalid(r#"the value of a step is JSON: send it as {"json": ...}"#))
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
            operations::call(caller.node, &caller.ring()?, of, name, *job).await
        }
    }
}

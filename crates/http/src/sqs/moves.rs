//! The actions on move tasks, which empty a dead-letter queue.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use trine_protocol::ErrorCode;
use trine_protocol::limits::MOVES_KEPT_MAX;
use trine_protocol::needs::Action;
use trine_protocol::queue::{CancelMove, MoveState, MoveTask, StartMove};

use super::context::{Context, queue_of_arn};
use super::fault::{Fault, Kind};
use super::input::{self, Input};
use super::listing::sources_of;
use super::message::uuid;
use super::output::object;
use super::queue::{Queue, is_fifo};

const PER_SECOND_MAX: u32 = 500;

/// The queue whose ARN is in this parameter.
async fn named(cx: &Context<'_>, input: Input<'_>, parameter: &str, action: Action) -> Result<Queue, Fault> {
    let name = cx.permitted(action, queue_of_arn(parameter, input.required(parameter)?)?)?;
    cx.find(name).await?.ok_or_else(|| Kind::NotFound.of(format!("{parameter} names '{name}', which does not exist")))
}

fn task_id(cx: &Context<'_>, queue: &str, task: u64) -> String {
    uuid(cx.seeds.of(queue, task), &format!("move {task}@{queue}"))
}

/// As on AWS, a handle is JSON in base64.
fn handle_of(cx: &Context<'_>, queue: &str, task: u64) -> String {
    STANDARD.encode(json!({ "taskId": task_id(cx, queue, task), "sourceArn": cx.arn(queue) }).to_string())
}

pub(super) async fn start(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let per_second = input.number("MaxNumberOfMessagesPerSecond", 1..=PER_SECOND_MAX)?.unwrap_or(0);
    let queue = named(cx, input, "SourceArn", Action::QueueManage).await?.line.queue;
    let has_sources = !sources_of(cx, cx.unchecked, &queue, "", 0).await?.is_empty();
    Kind::InvalidValue.unless(has_sources, "SourceArn has to be the dead-letter queue of another queue")?;
    let to = match input.text("DestinationArn")? {
        None | Some("") => String::new(),
        Some(_) => named(cx, input, "DestinationArn", Action::QueueSend).await?.line.queue,
    };
    Kind::InvalidValue.unless(to.is_empty() || is_fifo(&to) == is_fifo(&queue), "both queues are FIFO, or neither")?;
    match cx.ask(StartMove { queue: queue.clone(), to, per_second }).await {
        Ok(started) => Ok(object([("TaskHandle", handle_of(cx, &queue, started.task).into())])),
        Err(error) if error.code == ErrorCode::VersionMismatch => Err(Kind::InvalidValue.of(error.message)),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn cancel(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let handle = STANDARD.decode(input.required("TaskHandle")?).ok().and_then(|bytes| input::json(&bytes).ok());
    let handle = handle.ok_or_else(|| Kind::InvalidValue.of("TaskHandle has to be that of StartMessageMoveTask"))?;
    let queue = named(cx, Input(&handle), "sourceArn", Action::QueueManage).await?;
    let task = queue.profile.running().filter(|task| handle["taskId"] == task_id(cx, queue.name(), task.task));
    let task = task.ok_or_else(|| Kind::NotFound.of("no task with this handle is running"))?.task;
    let cancelled = cx.ask(CancelMove { queue: queue.line.queue, task }).await?;
    Ok(object([("ApproximateNumberOfMessagesMoved", cancelled.moved.into())]))
}

pub(super) async fn list(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let count = input.number("MaxResults", 1..=MOVES_KEPT_MAX as u32)?.unwrap_or(1);
    let queue = named(cx, input, "SourceArn", Action::QueueLook).await?;
    let show = |MoveTask { task, to, per_second, started_ms, messages, moved, state, trouble, .. }: &MoveTask| {
        let status = match state {
            MoveState::Running => "RUNNING",
            MoveState::Cancelling => "CANCELLING",
            MoveState::Completed => "COMPLETED",
            MoveState::Cancelled => "CANCELLED",
            MoveState::Failed => "FAILED",
        };
        let reason = if trouble.starts_with(ErrorCode::NoSuchQueue.name()) { Kind::NoQueue.code() } else { trouble };
        object([
            ("TaskHandle", (*state == MoveState::Running).then(|| handle_of(cx, queue.name(), *task)).into()),
            ("Status", status.into()),
            ("SourceArn", cx.arn(queue.name()).into()),
            ("DestinationArn", (!to.is_empty()).then(|| cx.arn(to)).into()),
            ("MaxNumberOfMessagesPerSecond", (*per_second > 0).then_some(*per_second).into()),
            ("ApproximateNumberOfMessagesMoved", (*moved).into()),
            ("ApproximateNumberOfMessagesToMove", (*messages).into()),
            ("FailureReason", (*state == MoveState::Failed).then_some(reason).into()),
            ("StartedTimestamp", (*started_ms).into()),
        ])
    };
    Ok(object([("Results", queue.profile.moves.iter().take(count as usize).map(show).collect())]))
}

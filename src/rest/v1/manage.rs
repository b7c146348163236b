//! Administers a whole queue, with all its partitions.

use trine_protocol::limits::{BATCH_MAX, REDRIVE_MAX};
use trine_protocol::queue::{Declare, MessageState, Policy, Purge, Redrive, RedriveFilter, SetFlow, Undeclare};
use trine_protocol::{Error, ErrorCode, Response};

use super::common::{OF_QUEUE, QUEUE};
use super::input::Input;
use super::json::Json;
use super::node::{Caller, answer};
use super::policy::{self, POLICY};
use super::queries::{FLOWS, REASONS, STATES};
use super::send::{ORDER_KEY, TENANT};
use super::shape::{Kind, NUMBER, Shape, optional, range, required};
use super::{Answer, Route, partitions};

const IDS: Kind = Kind::List { of: &NUMBER, min: 1, max: BATCH_MAX as usize };
const PROGRESS: Shape = Shape::new(
    "Progress",
    &[&[
        required("messages", NUMBER, "How many messages the request has moved or removed."),
        required("more", Kind::Flag, "Whether some may be left. Repeat the request for them."),
    ]],
);

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/declare",
        summary: "Declares a queue, or replaces its whole policy. Repeat it if it fails half-way.",
        changes: true,
        request: &Shape::new("DeclareRequest", &[&[QUEUE, optional("policy", POLICY, "How the queue behaves.")]]),
        example: r#"{"queue": "jobs", "policy": {"max_deliveries": 5, "back_off": {"fixed_ms": 1000}}}"#,
        response: &Shape::new("Declared", &[&[required("made", Kind::Flag, "False if it was declared before.")]]),
        handler: |caller, input| Box::pin(declare(caller, input)),
    },
    Route {
        path: "/v1/queue/set-flow",
        summary: "Opens, pauses or drains a queue. Repeat it if it fails half-way.",
        changes: true,
        request: &Shape::new(
            "SetFlowRequest",
            &[&[QUEUE, required("flow", FLOWS.kind, "`paused` delivers nothing, `draining` accepts nothing.")]],
        ),
        example: r#"{"queue": "jobs", "flow": "open"}"#,
        response: &Shape::new("FlowSet", &[&[required("before", FLOWS.kind, "The flow before.")]]),
        handler: |caller, input| Box::pin(set_flow(caller, input)),
    },
    Route {
        path: "/v1/queue/redrive",
        summary: "Makes the dead letters ready again that meet all criteria.",
        changes: true,
        request: &Shape::new(
            "RedriveRequest",
            &[&[
                QUEUE,
                optional("reason", REASONS.kind, "Only those that died of this."),
                optional("key", ORDER_KEY, "Only those with this key."),
                optional("tenant", TENANT, "Only those of this tenant."),
                optional("ids", IDS, "Only these. With partitions, `queue` must name one, as in `jobs#2`."),
                optional("count_max", range(1, REDRIVE_MAX), "The most messages; by default 10,000."),
                optional("per_second", range(1, u32::MAX), "The rate in each partition; by default all at once."),
            ]],
        ),
        example: r#"{"queue": "jobs", "reason": "rejected"}"#,
        response: &PROGRESS,
        handler: |caller, input| Box::pin(redrive(caller, input)),
    },
    Route {
        path: "/v1/queue/purge",
        summary: "Removes messages.",
        changes: true,
        request: &Shape::new("PurgeRequest", &[&[QUEUE, optional("state", STATES.kind, "By default all states.")]]),
        example: r#"{"queue": "jobs", "state": "dead"}"#,
        response: &PROGRESS,
        handler: |caller, input| Box::pin(purge(caller, input)),
    },
    Route {
        path: "/v1/queue/delete",
        summary: "Removes all messages of a queue, and then its declaration. Repeat it if it fails half-way.",
        changes: true,
        request: &OF_QUEUE,
        example: r#"{"queue": "jobs"}"#,
        response: &PROGRESS,
        handler: |caller, input| Box::pin(delete(caller, input)),
    },
];

async fn declare(caller: Caller<'_>, input: &mut Input) -> Answer {
    let queue = input.text("queue");
    let policy = input.part("policy").map(policy::read).unwrap_or_default();
    let (shown, parts) = partitions::show(caller, &queue).await?;
    if !parts.is_empty() && parts.len() != policy.partitions as usize {
        // Keys would move, and nobody would read the partitions that fall away.
        let what = format!("queue '{queue}' has {} partitions: give that number, or delete it first", parts.len());
        return Err(Error::new(ErrorCode::QueuePartitioned, what).with_hint(parts.len().to_string()).into());
    }
    if policy.partitions > 1 {
        let messages = shown.line.ready + shown.line.delayed + shown.line.in_flight + shown.line.dead;
        if messages > 0 {
            let what = format!("queue '{queue}' has {messages} messages, which no partition would have: consume them");
            return Err(Error::new(ErrorCode::InvalidArgument, what).into());
        }
        // They come first, so that nobody finds the queue without them.
        let part = |queue| Declare { queue, policy: Policy { partitions: 0, ..policy.clone() } }.into();
        caller.call_each(partitions::names(&queue, policy.partitions).into_iter().map(part).collect()).await?;
    }
    let declared = answer!(Declare, caller.call(Declare { queue, policy }.into()).await?);
    Ok(Json::new().flag("made", declared.made).reply())
}

async fn set_flow(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, flow) = (input.text("queue"), input.choice("flow", &FLOWS).unwrap_or_default());
    let (_, parts) = partitions::show(caller, &queue).await?;
    caller.call_each(parts.into_iter().map(|queue| SetFlow { queue, flow }.into()).collect()).await?;
    let set = answer!(SetFlow, caller.call(SetFlow { queue, flow }.into()).await?);
    Ok(Json::new().text("before", FLOWS.of(set.before)).reply())
}

/// How far a purge or a redrive has come.
#[derive(Default)]
struct Progress {
    messages: u32,
    more: bool,
}

impl Progress {
    /// Counts a step. Once something is done, no error may say that nothing was.
    fn count(&mut self, result: Result<Response, Error>) -> Result<(), Error> {
        let (messages, more) = match result {
            Ok(Response::Purge(purged)) => (purged.messages, purged.more),
            Err(error) if self.messages > 0 => {
                let what = format!("stopped after {} messages: {error}", self.messages);
                return Err(Error::new(ErrorCode::OutcomeUnknown, what));
            }
            result => {
                let redriven = answer!(Redrive, result?);
                (redriven.messages, redriven.more)
            }
        };
        *self = Self { messages: self.messages.saturating_add(messages), more };
        Ok(())
    }

    fn show(&self) -> Json {
        Json::new().number("messages", self.messages).flag("more", self.more)
    }
}

async fn redrive(caller: Caller<'_>, input: &mut Input) -> Answer {
    let ids: Vec<u64> = input.entries("ids").iter_mut().filter_map(|(_, id)| id.take_number()).collect();
    let by_id = !ids.is_empty();
    let reason = input.choice("reason", &REASONS);
    let filter = RedriveFilter { reason, key: input.text("key"), tenant: input.text("tenant"), ids };
    let redrive = Redrive {
        queue: input.text("queue"),
        filter: Some(filter).filter(|filter| *filter != RedriveFilter::default()),
        count_max: input.number_if("count_max").unwrap_or(REDRIVE_MAX),
        per_second: input.number("per_second"),
    };
    let mut progress = Progress::default();
    let result = caller.call(redrive.clone().into()).await;
    // Two partitions may have the same id.
    let Some(count) = partitions::refused(&result).filter(|_| !by_id) else {
        progress.count(result)?;
        return Ok(progress.show().reply());
    };
    for queue in partitions::names(&redrive.queue, count) {
        let count_max = redrive.count_max.saturating_sub(progress.messages);
        progress.more |= count_max == 0;
        if progress.more {
            break;
        }
        progress.count(caller.call(Redrive { queue, count_max, ..redrive.clone() }.into()).await)?;
    }
    Ok(progress.show().reply())
}

/// Removes messages until none is left or the time is over. Also returns the names of the partitions.
async fn remove(
    caller: Caller<'_>,
    queue: &str,
    state: Option<MessageState>,
) -> Result<(Progress, Vec<String>), Error> {
    let deadline = caller.deadline();
    let (mut progress, mut parts) = (Progress::default(), Vec::new());
    let mut left = vec![queue.to_owned()];
    while let Some(name) = left.pop() {
        let result = caller.call(Purge { queue: name.clone(), state }.into()).await;
        if let Some(count) = partitions::refused(&result).filter(|_| parts.is_empty()) {
            parts = partitions::names(queue, count);
            left.clone_from(&parts);
            continue;
        }
        progress.count(result)?;
        if progress.more {
            left.push(name);
        }
        if progress.messages > 0 && deadline.is_over() {
            break;
        }
    }
    Ok((Progress { more: !left.is_empty(), ..progress }, parts))
}

async fn purge(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (progress, _) = remove(caller, &input.text("queue"), input.choice("state", &STATES)).await?;
    Ok(progress.show().reply())
}

async fn delete(caller: Caller<'_>, input: &mut Input) -> Answer {
    let queue = input.text("queue");
    let (progress, parts) = remove(caller, &queue, None).await?;
    if !progress.more {
        // The queue itself comes last, so that a repeated request still finds its partitions.
        caller.call_each(parts.into_iter().map(|queue| Undeclare { queue }.into()).collect()).await?;
        caller.call(Undeclare { queue }.into()).await?;
    }
    Ok(progress.show().reply())
}

//! Administers a whole queue, with all its partitions.

use trine_protocol::limits::{BATCH_MAX, REDRIVE_MAX};
use trine_protocol::operations::{self, Progress};
use trine_protocol::queue::{Redrive, RedriveFilter};

use crate::text::missing::{if_no_queue, no_queue};

use super::common::{OF_QUEUE, QUEUE};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::policy::{self, LIMITS, POLICY, SETTINGS};
use super::queries::{FLOWS, NOTE, REASONS, STATES};
use super::send::{ORDER_KEY, TENANT};
use super::shape::{Kind, Member, NUMBER, Shape, optional, range, required};
use super::{Answer, Route};

const IDS: Kind = Kind::List { of: &NUMBER, min: 1, max: BATCH_MAX as usize };
const WARNING: Member = optional("warning", Kind::Text, "Says that there was no such queue, and names the nearest.");
const MADE: Member = required("made", Kind::Flag, "False if it was declared before.");
const PROGRESS: Shape = Shape::new(
    "Progress",
    &[&[
        required("messages", NUMBER, "How many messages the request has moved or removed."),
        required("more", Kind::Flag, "Whether some may be left. Repeat the request for them."),
        WARNING,
    ]],
);

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/declare",
        summary: "Declares a queue, or replaces its whole policy. Repeat it if it fails half-way.",
        changes: true,
        request: &Shape::new(
            "DeclareRequest",
            &[&[
                QUEUE,
                optional("policy", POLICY, "How the queue behaves."),
                optional("limits", LIMITS, "Replaces all limits; if absent, they stay."),
            ]],
        ),
        example: r#"{"queue": "jobs", "policy": {"max_deliveries": 5, "back_off": {"fixed_ms": 1000}}}"#,
        response: &Shape::new("Declared", &[&[MADE]]),
        handler: |caller, input| Box::pin(declare(caller, input)),
    },
    Route {
        path: "/v1/queue/amend",
        summary: "Changes some settings of a queue in one step, and keeps the others. Repeat it if it fails half-way.",
        changes: true,
        request: &Shape::new("AmendRequest", &[&[QUEUE, required("settings", SETTINGS, "The settings to change.")]]),
        example: r#"{"queue": "jobs", "settings": {"rate": {"count": 10}, "limit_by": "key"}}"#,
        response: &Shape::new(
            "Amended",
            &[&[MADE, required("policy", POLICY, "The policy now."), required("limits", LIMITS, "The limits now.")]],
        ),
        handler: |caller, input| Box::pin(amend(caller, input)),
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
        response: &Shape::new("FlowSet", &[&[required("before", FLOWS.kind, "The flow before."), WARNING]]),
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
                NOTE,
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
        summary: "Deletes a queue with its messages and deduplication ids. Repeat it if it fails half-way.",
        changes: true,
        request: &OF_QUEUE,
        example: r#"{"queue": "jobs"}"#,
        response: &PROGRESS,
        handler: |caller, input| Box::pin(delete(caller, input)),
    },
];

async fn declare(caller: Caller<'_>, input: &mut Input) -> Answer {
    let queue = input.text("queue");
    let (policy, _) = input.part("policy").map(policy::read).unwrap_or_default();
    let limits = input.part("limits").map(|limits| policy::read(limits).1);
    let declared = operations::declare_with_limits(caller.node, &queue, &policy, limits).await?;
    Ok(Json::new().flag("made", declared.made).reply())
}

async fn amend(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, settings) = (input.text("queue"), input.part("settings").map(policy::settings).unwrap_or_default());
    let amended = operations::amend(caller.node, &queue, &settings).await?;
    let made = Json::new().flag("made", amended.made).object("policy", policy::show(&amended.policy));
    Ok(made.object("limits", policy::show_limits(amended.limits)).reply())
}

async fn set_flow(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, flow) = (input.text("queue"), input.choice("flow", &FLOWS).unwrap_or_default());
    let warning = if_no_queue(caller.node, caller.groups(), &queue).await.unwrap_or_default();
    let before = operations::set_flow(caller.node, &queue, flow).await?;
    Ok(Json::new().text("before", FLOWS.of(before)).text_if("warning", &warning).reply())
}

fn reply(progress: Progress, warning: Option<String>) -> Answer {
    let done = Json::new().number("messages", progress.messages).flag("more", progress.more);
    Ok(done.text_if("warning", &warning.unwrap_or_default()).reply())
}

/// The same, and asks whether the queue exists if no message was touched.
async fn reply_about(caller: Caller<'_>, queue: &str, progress: Progress) -> Answer {
    reply(progress, if progress.messages == 0 { if_no_queue(caller.node, caller.groups(), queue).await } else { None })
}

async fn redrive(caller: Caller<'_>, input: &mut Input) -> Answer {
    let ids: Vec<u64> = input.entries("ids").iter_mut().filter_map(|(_, id)| id.take_number()).collect();
    let reason = input.choice("reason", &REASONS);
    let filter = RedriveFilter { reason, key: input.text("key"), tenant: input.text("tenant"), ids };
    let redrive = Redrive {
        queue: input.text("queue"),
        filter: Some(filter).filter(|filter| *filter != RedriveFilter::default()),
        count_max: input.number_if("count_max").unwrap_or(REDRIVE_MAX),
        per_second: input.number("per_second"),
    };
    let progress = operations::redrive_noted(caller.node, &redrive, input.text_if("note").as_deref()).await?;
    reply_about(caller, &redrive.queue, progress).await
}

async fn purge(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, state) = (input.text("queue"), input.choice("state", &STATES));
    let progress = operations::purge(caller.node, &queue, state, &caller.has_time()).await?;
    reply_about(caller, &queue, progress).await
}

async fn delete(caller: Caller<'_>, input: &mut Input) -> Answer {
    let queue = input.text("queue");
    let deleted = operations::delete(caller.node, &queue, &caller.has_time()).await?;
    reply(
        deleted.progress,
        if deleted.existed { None } else { Some(no_queue(caller.node, caller.groups(), &queue).await) },
    )
}

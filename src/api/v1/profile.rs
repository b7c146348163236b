//! The profile of a queue: its attributes, its dead-letter queue, and moves of its messages.

use trine_protocol::limits::{ATTRIBUTES_BYTES_MAX, ATTRIBUTES_MAX, NAME_BYTES_MAX};
use trine_protocol::operations::ask;
use trine_protocol::queue::{CancelMove, Header, MoveState, MoveTask, Profile, Setting, StartMove};

use super::common::{NAME, QUEUE};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::shape::{Kind, Member, NUMBER, Shape, Words, list, name, optional, range, required, text, words};
use super::{Answer, Route};

const ATTRIBUTE_NAME: Kind = name(ATTRIBUTES_BYTES_MAX);
const ATTRIBUTES: Kind = Kind::Map { names: &ATTRIBUTE_NAME, of: &text(ATTRIBUTES_BYTES_MAX), max: ATTRIBUTES_MAX };
/// The members that [`settings`] reads.
pub(super) const OF_PROFILE: &[Member] = &[
    optional("dead_to", text(NAME_BYTES_MAX), "The declared queue to which dead letters move; if empty, they stay."),
    optional("attributes", ATTRIBUTES, "Sets these attributes. The others stay."),
    optional(
        "remove_attributes",
        Kind::List { of: &ATTRIBUTE_NAME, min: 0, max: ATTRIBUTES_MAX },
        "Removes these attributes first.",
    ),
];

const STATES: Words<MoveState> = words!("MoveState":
    MoveState::Running => "running",
    MoveState::Cancelling => "cancelling",
    MoveState::Completed => "completed",
    MoveState::Cancelled => "cancelled",
    MoveState::Failed => "failed",
);
const TASK: Member = required("task", NUMBER, "The id of the move.");
const MOVED: Member = required("moved", NUMBER, "The messages that have moved so far.");
const TARGET: &[Member] = &[
    optional("to", NAME, "A declared queue; if absent, each message goes back to the queue in which it died."),
    optional("per_second", range(1, u32::MAX), "The most messages a second; by default 500."),
];
const MOVE: Shape = Shape::new(
    "MoveTask",
    &[
        &[TASK],
        TARGET,
        &[
            required("state", STATES.kind, "How far it is."),
            required("started_ms", NUMBER, "Milliseconds since 1970."),
            required("messages", NUMBER, "The messages that were ready then."),
            MOVED,
            optional("trouble", Kind::Text, "Why it has failed or waits."),
        ],
    ],
);
pub(super) const PROFILE: Kind = Kind::Object(&Shape::new(
    "Profile",
    &[&[
        required("created_ms", NUMBER, "When the queue got its profile, in milliseconds since 1970."),
        required("changed_ms", NUMBER, "When it was amended last."),
        required("attributes", ATTRIBUTES, "Texts that clients have stored with the queue."),
        optional("dead_to", NAME, "The queue to which dead letters move."),
        optional("trouble", Kind::Text, "Why that queue has refused the last one."),
        required("moves", list(&Kind::Object(&MOVE)), "The last moves of ready messages, newest first."),
    ]],
));

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/start-move",
        summary: "Starts to move the ready messages of a declared queue to another one. `show` tells how far it is.",
        changes: true,
        request: &Shape::new("StartMoveRequest", &[&[QUEUE], TARGET]),
        example: r#"{"queue": "failed", "to": "jobs", "per_second": 100}"#,
        response: &Shape::new("MoveStarted", &[&[TASK]]),
        handler: |caller, input| Box::pin(start_move(caller, input)),
    },
    Route {
        path: "/v1/queue/cancel-move",
        summary: "Stops a move. The messages that have moved stay at their target.",
        changes: true,
        request: &Shape::new("CancelMoveRequest", &[&[QUEUE, TASK]]),
        example: r#"{"queue": "failed", "task": 17}"#,
        response: &Shape::new("MoveCancelled", &[&[MOVED]]),
        handler: |caller, input| Box::pin(cancel_move(caller, input)),
    },
];

async fn start_move(caller: Caller<'_>, input: &mut Input) -> Answer {
    let start = StartMove { queue: input.text("queue"), to: input.text("to"), per_second: input.number("per_second") };
    let started = ask(caller.node, start).await?;
    Ok(Json::new().number("task", started.task).reply())
}

async fn cancel_move(caller: Caller<'_>, input: &mut Input) -> Answer {
    let cancelled = ask(caller.node, CancelMove { queue: input.text("queue"), task: input.number("task") }).await?;
    Ok(Json::new().number("moved", cancelled.moved).reply())
}

pub(super) fn settings(input: &mut Input) -> Vec<Setting> {
    let mut all = Vec::from_iter(input.text_if("dead_to").map(Setting::DeadTo));
    all.extend(input.texts("remove_attributes").into_iter().map(Setting::NoAttribute));
    let attributes = input.entries("attributes").iter_mut();
    all.extend(attributes.map(|(name, value)| Setting::Attribute(Header::new(name.as_str(), value.take_text()))));
    all
}

pub(super) fn show(profile: &Profile) -> Json {
    Json::new()
        .number("created_ms", profile.created_ms)
        .number("changed_ms", profile.changed_ms)
        .object("attributes", profile.attributes.iter().fold(Json::new(), |all, one| all.text(&one.name, &one.value)))
        .text_if("dead_to", &profile.dead_to)
        .text_if("trouble", &profile.trouble)
        .list("moves", &mut profile.moves.iter().map(show_move))
}

fn show_move(task: &MoveTask) -> Json {
    Json::new()
        .number("task", task.task)
        .text_if("to", &task.to)
        .number_if("per_second", task.per_second)
        .text("state", STATES.of(task.state))
        .number("started_ms", task.started_ms)
        .number("messages", task.messages)
        .number("moved", task.moved)
        .text_if("trouble", &task.trouble)
}

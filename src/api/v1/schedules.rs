//! Schedules, which send a message at recurring instants.

use trine_protocol::Error;
use trine_protocol::limits::{CRON_BYTES_MAX, EVERY_MS_MIN, NAME_BYTES_MAX, SCHEDULE_NAME_BYTES_MAX, TTL_MS_MAX};
use trine_protocol::operations::{self, Scheduled};
use trine_protocol::queue::{
    Attributes, CatchUp, ListSchedules, PutSchedule, Schedule, ScheduleChange, ScheduleLine, ScheduleShown, Submit,
    Timing,
};

use crate::text::missing;

use super::common::{ENCODING, Encoding, NAME, QUEUE};
use super::deliveries::{CONTENT, content};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::send::{self, KEEP_MS, MESSAGE, SENT};
use super::shape::{Kind, Member, NUMBER, Rule, Shape, Words, list, name, optional, required, text, words};
use super::{Answer, Route};

const CATCH_UPS: Words<CatchUp> = words!("CatchUp": CatchUp::One => "one", CatchUp::Skip => "skip");
const SCHEDULE: Member = required("schedule", name(SCHEDULE_NAME_BYTES_MAX), "Name of the schedule.");
const NAMED: &[Member] = &[SCHEDULE, optional("queue", NAME, "Its queue; needed only if several have the name.")];
const OF_SCHEDULE: Shape = Shape::new("ScheduleRequest", &[NAMED]);
const EXAMPLE: &str = r#"{"schedule": "nightly", "queue": "jobs"}"#;
const TIMING: &[Member] = &[
    optional("cron", name(CRON_BYTES_MAX), "Five fields, six with the second first, or a word such as `@daily`."),
    optional("zone", name(CRON_BYTES_MAX), "The time zone of `cron`, such as `Europe/Berlin`; by default UTC."),
    optional(
        "every_ms",
        Kind::Integer { min: EVERY_MS_MIN as i64, max: TTL_MS_MAX as i64 },
        "In place of `cron`: each multiple of this time since 1970.",
    ),
    optional(
        "source",
        name(SCHEDULE_NAME_BYTES_MAX),
        "The program that owns it. A put moves only one of the same source.",
    ),
];
const RULES: &[Member] = &[
    optional("catch_up", CATCH_UPS.kind, "Whether one message makes up for an outage; by default `one`."),
    optional("skip_if_unfinished", Kind::Flag, "Skips an instant while the last job is unfinished."),
    KEEP_MS,
];
const RUNS: &[Member] = &[
    required("paused", Kind::Flag, "Whether it is paused."),
    optional("next_ms", NUMBER, "The next instant, in milliseconds since 1970."),
    optional("last_ms", NUMBER, "The instant of the last message."),
    optional("last_id", NUMBER, "The id of that message."),
    required("sent", NUMBER, "Messages that it has sent."),
    required("skipped", NUMBER, "Instants at which the last job was unfinished."),
    required("missed", NUMBER, "Instants that got no message because of an outage."),
    optional("trouble", Kind::Text, "Why the queue refuses its message. The leader keeps trying."),
];
const CHANGED: Shape =
    Shape::new("ScheduleChanged", &[&[QUEUE, required("was_paused", Kind::Flag, "Whether it was paused before.")]]);
const SUMMARY: Shape = Shape::new("ScheduleSummary", &[&[SCHEDULE, QUEUE], TIMING, RUNS]);
/// The name and the queue of the last schedule on a page.
const POSITION: Kind = Kind::Object(&Shape::new("SchedulePosition", &[&[SCHEDULE, QUEUE]]));
const INSTANT: Shape = Shape::new("Instant", &[&[required("at_ms", NUMBER, "Milliseconds since 1970.")]]);

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/schedule/put",
        summary: "Creates a schedule, replaces it, or moves it to this queue. Repeat it if it fails half-way.",
        changes: true,
        request: &Shape::new(
            "PutScheduleRequest",
            &[
                &[SCHEDULE, QUEUE],
                TIMING,
                &[required(
                    "message",
                    Kind::Object(&Shape::new("Message", &[MESSAGE])),
                    "With at most 16 KiB of body, and without `at_ms` and `dedup_id`.",
                )],
                RULES,
            ],
        )
        .with(Rule::NotBoth("cron", "every_ms")),
        example: r#"{"schedule": "nightly", "queue": "jobs", "cron": "0 3 * * *", "message": {"body": {"json": {}}}}"#,
        response: &Shape::new(
            "SchedulePut",
            &[&[
                required("made", Kind::Flag, "False if the queue had the schedule."),
                required("changed", Kind::Flag, "False if it had this very definition."),
                required("moved_from", list(&Kind::Text), "The queues that no longer have the schedule."),
            ]],
        ),
        handler: |caller, input| Box::pin(put(caller, input)),
    },
    Route {
        path: "/v1/schedule/show",
        summary: "Shows a schedule with its message and its next instants.",
        changes: false,
        request: &Shape::new("ShowScheduleRequest", &[NAMED, &[ENCODING]]),
        example: EXAMPLE,
        response: &Shape::new(
            "ScheduleShown",
            &[
                &[SCHEDULE, QUEUE],
                TIMING,
                RUNS,
                RULES,
                &[
                    required("message", Kind::Object(&Shape::new("ScheduledMessage", &[CONTENT])), "What it sends."),
                    required("upcoming", list(&Kind::Object(&INSTANT)), "The next five instants, unless it is paused."),
                ],
            ],
        ),
        handler: |caller, input| Box::pin(show(caller, input)),
    },
    Route {
        path: "/v1/schedule/list",
        summary: "Lists the schedules.",
        changes: false,
        request: &Shape::new(
            "ListSchedulesRequest",
            &[&[
                optional("queue_prefix", text(NAME_BYTES_MAX), "The start of the names of their queues."),
                optional("after", POSITION, "`next` of the page before."),
            ]],
        ),
        example: r#"{"queue_prefix": "jo"}"#,
        response: &Shape::new(
            "SchedulePage",
            &[&[
                required("items", list(&Kind::Object(&SUMMARY)), "Ordered by name and queue."),
                optional("next", POSITION, "Present if more follow."),
            ]],
        ),
        handler: |caller, input| Box::pin(page(caller, input)),
    },
    Route {
        path: "/v1/schedule/run",
        summary: "Sends the message of a schedule now. Its instants stay as they are.",
        changes: true,
        request: &OF_SCHEDULE,
        example: EXAMPLE,
        response: &SENT,
        handler: |caller, input| Box::pin(run(caller, input)),
    },
    Route {
        path: "/v1/schedule/pause",
        summary: "Stops a schedule until it is resumed.",
        changes: true,
        request: &OF_SCHEDULE,
        example: EXAMPLE,
        response: &CHANGED,
        handler: |caller, input| Box::pin(change(caller, input, ScheduleChange::Pause)),
    },
    Route {
        path: "/v1/schedule/resume",
        summary: "Lets a paused schedule send again, from its next instant on.",
        changes: true,
        request: &OF_SCHEDULE,
        example: EXAMPLE,
        response: &CHANGED,
        handler: |caller, input| Box::pin(change(caller, input, ScheduleChange::Resume)),
    },
    Route {
        path: "/v1/schedule/delete",
        summary: "Removes a schedule. The messages that it has sent stay.",
        changes: true,
        request: &OF_SCHEDULE,
        example: EXAMPLE,
        response: &CHANGED,
        handler: |caller, input| Box::pin(change(caller, input, ScheduleChange::Remove)),
    },
];

async fn put(caller: Caller<'_>, input: &mut Input) -> Answer {
    let message = input.part("message").expect("the shape demands it");
    // Without the trace of this request, which the runs are no part of.
    let Submit { enqueue, headers, .. } = send::read_job(String::new(), &[], message)?;
    let definition = Schedule {
        timing: Timing { cron: input.text("cron"), zone: input.text("zone"), every_ms: input.number("every_ms") },
        body: enqueue.body,
        headers,
        options: enqueue.options,
        keep_ms: input.number("keep_ms"),
        catch_up: input.choice("catch_up", &CATCH_UPS).unwrap_or_default(),
        skip_if_unfinished: input.flag("skip_if_unfinished"),
        source: input.text("source"),
    };
    let put =
        PutSchedule { queue: input.text("queue"), schedule: input.text("schedule"), definition: definition.into() };
    let Scheduled { put, moved_from } = operations::put_schedule(caller.node, caller.groups(), &put).await?;
    Ok(Json::new().flag("made", put.made).flag("changed", put.changed).texts("moved_from", &moved_from).reply())
}

/// Reads the members of [`NAMED`].
fn named(input: &mut Input) -> (String, Option<String>) {
    (input.text("schedule"), Some(input.text("queue")).filter(|queue| !queue.is_empty()))
}

/// The result, or its error with the nearest name.
async fn found<T>(caller: Caller<'_>, name: &str, result: Result<T, Error>) -> Result<T, Error> {
    match result {
        Err(error) => Err(missing::with_near_schedule(caller.node, caller.groups(), name, error).await),
        found => found,
    }
}

fn position(line: &ScheduleLine) -> Json {
    Json::new().text("schedule", &line.schedule).text("queue", &line.queue)
}

fn summary(line: &ScheduleLine) -> Json {
    let ScheduleLine { timing, runs, .. } = line;
    position(line)
        .text_if("cron", &timing.cron)
        .text_if("zone", &timing.zone)
        .number_if("every_ms", timing.every_ms)
        .text_if("source", &line.source)
        .flag("paused", line.paused)
        .number_if("next_ms", line.next_ms)
        .number_if("last_ms", runs.last_ms)
        .number_if("last_id", runs.last_id)
        .number("sent", runs.sent)
        .number("skipped", runs.skipped)
        .number("missed", runs.missed)
        .text_if("trouble", &runs.trouble)
}

async fn show(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (name, queue) = named(input);
    let shown = operations::show_schedule(caller.node, caller.groups(), &name, queue.as_deref()).await;
    let ScheduleShown { line, definition, upcoming_ms } = found(caller, &name, shown).await?;
    let Schedule { body, headers, options, keep_ms, catch_up, skip_if_unfinished, .. } = *definition;
    let options = *options.unwrap_or_default();
    let attributes = Attributes { priority: options.priority, key: options.key, tenant: options.tenant, headers };
    Ok(summary(&line)
        .text("catch_up", CATCH_UPS.of(catch_up))
        .flag("skip_if_unfinished", skip_if_unfinished)
        .number_if("keep_ms", keep_ms)
        .object("message", content(Json::new(), Encoding::read(input).show(&body), &attributes))
        .list("upcoming", &mut upcoming_ms.into_iter().map(|at_ms| Json::new().number("at_ms", at_ms)))
        .reply())
}

async fn page(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (after_schedule, after_queue) = input.part("after").map(named).unwrap_or_default();
    let (queue_prefix, after_queue) = (input.text("queue_prefix"), after_queue.unwrap_or_default());
    let list = ListSchedules { queue_prefix, after_schedule, after_queue, ..ListSchedules::default() };
    let page = operations::schedule_page(caller.node, caller.groups(), &list).await?;
    let next = page.schedules.last().filter(|_| page.more).map(position);
    Ok(Json::new().list("items", &mut page.schedules.iter().map(summary)).object("next", next).reply())
}

async fn run(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (name, queue) = named(input);
    let sent = operations::run_schedule(caller.node, caller.groups(), &name, queue.as_deref()).await;
    Ok(send::show_job(&found(caller, &name, sent).await?).reply())
}

async fn change(caller: Caller<'_>, input: &mut Input, change: ScheduleChange) -> Answer {
    let (name, queue) = named(input);
    let changed = operations::change_schedule(caller.node, caller.groups(), &name, queue.as_deref(), change).await;
    let (queue, was_paused) = found(caller, &name, changed).await?;
    Ok(Json::new().text("queue", &queue).flag("was_paused", was_paused).reply())
}

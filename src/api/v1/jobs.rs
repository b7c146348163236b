//! One job by its id or unique key, its progress and result, joins and holds.

use trine_protocol::limits::{BATCH_MAX, JOIN_MEMBERS_MAX, PARTITIONS_MAX, TTL_MS_MAX, WAIT_MS_MAX};
use trine_protocol::operations::{self, Job, Joined, PROGRESS_MS_DEFAULT, ask};
use trine_protocol::placement::partition_name;
use trine_protocol::queue::{Hold, JobState, LimitBy, ListMembers, QueueReceipt, Snooze, Submit, WhichJob};

use crate::clock;

use super::common::{DATA, ENCODING, Encoding, ID, NAME, PARTITION, QUEUE, RECEIPT, TTL_MS, data, delivery};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::policy::LIMIT_BY;
use super::queries::{COURSE, course};
use super::send::{self, JOIN_RULE, KEEP_MS, MESSAGE, ORDER_KEY, SENT, TENANT, UNIQUE, UNIQUE_KEY};
use super::shape::{Kind, Member, NUMBER, Rule, Shape, list, optional, range, required};
use super::{Answer, Route};

const RESULT_WAIT_MS_DEFAULT: u64 = 10_000;

const TIME_MS: Kind = Kind::Integer { min: 0, max: TTL_MS_MAX as i64 };
const STATE: Kind = Kind::Choice {
    name: "JobState",
    words: &["waiting", "delayed", "running", "dead", "done", "cancelled", "replaced", "removed", "gone"],
};
const WHICH: Shape = Shape::new(
    "WhichJob",
    &[&[
        optional("id", NUMBER, "The job with this id."),
        optional("unique", UNIQUE_KEY, "The job that holds this key."),
    ]],
)
.with(Rule::ExactlyOne);
const IN_PARTITION: Member =
    optional("partition", range(0, PARTITIONS_MAX - 1), "The partition that `send` has named; an id needs it.");
const NAMED: &[Member] = &[QUEUE, required("job", Kind::Object(&WHICH), "The job."), IN_PARTITION];
const OF_JOB: Shape = Shape::new("JobRequest", &[NAMED]);
const CHANGED: Shape = Shape::new("JobChanged", &[&[ID, PARTITION, required("was", STATE, "Its state before.")]]);
const JOIN: Shape = Shape::new(
    "JoinProgress",
    &[&[
        required("members", NUMBER, "All members."),
        required("sent", NUMBER, "Those that were sent."),
        required("unfinished", NUMBER, "Those that are waiting, delayed or running."),
        required("dead", NUMBER, "Those that are dead."),
        required("done", NUMBER, "Those that were acknowledged."),
    ]],
);
const RESULT: Member = optional("result", DATA, "The result that its acknowledgement has stored.");
const JOB: Shape = Shape::new(
    "Job",
    &[&[
        required("state", STATE, "`gone`: it never existed, or its end is not remembered."),
        required("summary", Kind::Text, "Why it is in this state, for a person."),
        optional("id", NUMBER, "Its id, unless no job holds the unique key."),
        PARTITION,
        optional("unique", Kind::Text, "The unique key that it holds."),
        optional("replaced_by", NUMBER, "The job that has taken its place."),
        optional("message", Kind::Object(&Shape::new("JobMessage", &[COURSE])), "Present while it is in its queue."),
        optional("traceback", Kind::Text, "Present if it is dead, and its last worker has left one."),
        optional("join", Kind::Object(&JOIN), "Present if it is a join."),
        optional("progress", DATA, "What its worker has saved last."),
        RESULT,
    ]],
);
const MEMBER: Shape =
    Shape::new("MemberMessage", &[&[optional("queue", NAME, "By default that of the join."), KEEP_MS], MESSAGE]);
const MEMBERS: Kind = Kind::List { of: &Kind::Object(&MEMBER), min: 0, max: BATCH_MAX as usize };
const LISTED_MEMBER: Shape = Shape::new(
    "JoinMember",
    &[&[required("place", NUMBER, "From 0."), QUEUE, ID, required("state", STATE, "Its state."), RESULT]],
);

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/state",
        summary: "Shows one job, with its progress or its result.",
        changes: false,
        request: &Shape::new("JobStateRequest", &[NAMED, &[ENCODING]]),
        example: r#"{"queue": "jobs", "job": {"unique": "index:42"}}"#,
        response: &JOB,
        handler: |caller, input| Box::pin(state(caller, input)),
    },
    Route {
        path: "/v1/queue/result",
        summary: "Waits until a job is dead or has left its queue, and shows it. Repeat it while the job is unfinished.",
        changes: false,
        request: &Shape::new(
            "JobResultRequest",
            &[NAMED, &[optional("wait_ms", range(0, WAIT_MS_MAX), "How long to wait; by default 10,000."), ENCODING]],
        ),
        example: r#"{"queue": "jobs", "job": {"id": 1}, "wait_ms": 500}"#,
        response: &JOB,
        handler: |caller, input| Box::pin(result(caller, input)),
    },
    Route {
        path: "/v1/queue/cancel",
        summary: "Removes one job in any state. The receipt of a running job is void.",
        changes: true,
        request: &OF_JOB,
        example: r#"{"queue": "jobs", "job": {"id": 1}}"#,
        response: &CHANGED,
        handler: |caller, input| Box::pin(cancel(caller, input)),
    },
    Route {
        path: "/v1/queue/run",
        summary: "Makes a delayed or dead job ready now.",
        changes: true,
        request: &OF_JOB,
        example: r#"{"queue": "jobs", "job": {"unique": "index:42"}}"#,
        response: &CHANGED,
        handler: |caller, input| Box::pin(run(caller, input)),
    },
    Route {
        path: "/v1/queue/progress",
        summary: "Saves the progress of a delivery, unless another worker has the job or it is cancelled.",
        changes: true,
        request: &Shape::new(
            "ProgressRequest",
            &[&[
                QUEUE,
                RECEIPT,
                required("progress", DATA, "Python reads it as JSON."),
                optional("keep_ms", TTL_MS, "How long it stays; by default a week."),
            ]],
        ),
        example: r#"{"queue": "jobs", "receipt": "a-c", "progress": {"json": {"page": 7}}}"#,
        response: &Shape::new("ProgressSaved", &[&[ID]]),
        handler: |caller, input| Box::pin(progress(caller, input)),
    },
    Route {
        path: "/v1/queue/snooze",
        summary: "Puts a delivery off without using an attempt.",
        changes: true,
        request: &Shape::new(
            "SnoozeRequest",
            &[&[
                QUEUE,
                RECEIPT,
                required("delay_ms", TIME_MS, "Until the message comes again."),
                optional("hold", Kind::Flag, "Also holds the messages that share its limit or its key."),
            ]],
        ),
        example: r#"{"queue": "jobs", "receipt": "a-c", "delay_ms": 30000}"#,
        response: &Shape::new("Snoozed", &[&[ID, optional("held", LIMIT_BY.kind, "What `hold` has held.")]]),
        handler: |caller, input| Box::pin(snooze(caller, input)),
    },
    Route {
        path: "/v1/queue/hold",
        summary: "Stops the deliveries of a queue, a key or a tenant for a time.",
        changes: true,
        request: &Shape::new(
            "HoldRequest",
            &[&[
                QUEUE,
                required("for_ms", TIME_MS, "A longer hold stays; 0 ends any."),
                optional("key", ORDER_KEY, "Only the messages with this key."),
                optional("tenant", TENANT, "Only those of this tenant, in a fair queue."),
            ]],
        )
        .with(Rule::NotBoth("key", "tenant")),
        example: r#"{"queue": "jobs", "key": "example.org", "for_ms": 30000}"#,
        response: &Shape::new("Held", &[&[required("left_ms", NUMBER, "Until the hold ends.")]]),
        handler: |caller, input| Box::pin(hold(caller, input)),
    },
    Route {
        path: "/v1/queue/join",
        summary: "Sends a job that runs when its members are done, and the members. With `unique`, it may be repeated.",
        changes: true,
        request: &Shape::new(
            "JoinRequest",
            &[
                &[QUEUE, required("members", MEMBERS, "Their queues must be in the group of `queue`.")],
                MESSAGE,
                &[UNIQUE, KEEP_MS],
                JOIN_RULE,
            ],
        ),
        example: r#"{"queue": "jobs", "body": {"text": "sum"}, "members": [{"body": {"text": "one"}}]}"#,
        response: &Shape::new(
            "Joined",
            &[&[
                required("join", Kind::Object(&SENT), "The job that waits."),
                required("members", list(&Kind::Object(&SENT)), "By place."),
            ]],
        ),
        handler: |caller, input| Box::pin(join(caller, input)),
    },
    Route {
        path: "/v1/queue/members",
        summary: "Reads a page of the members of a join with their results, while the join is in its queue.",
        changes: false,
        request: &Shape::new(
            "MembersRequest",
            &[&[
                QUEUE,
                required("id", NUMBER, "The id of the join."),
                IN_PARTITION,
                optional("after", range(0, JOIN_MEMBERS_MAX), "`next` of the page before."),
                ENCODING,
            ]],
        ),
        example: r#"{"queue": "jobs", "id": 1}"#,
        response: &Shape::new(
            "MemberPage",
            &[&[
                required("members", list(&Kind::Object(&LISTED_MEMBER)), "By place."),
                optional("next", NUMBER, "Present if more may follow."),
            ]],
        ),
        handler: |caller, input| Box::pin(members(caller, input)),
    },
];

/// Reads `queue` and `partition`.
fn place(input: &mut Input) -> (String, Option<u32>) {
    let (queue, partition) = (input.text("queue"), input.number_if("partition"));
    (partition.map(|number| partition_name(&queue, number)).unwrap_or(queue), partition)
}

/// Reads the members of [`NAMED`].
fn named(input: &mut Input) -> (String, Option<u32>, WhichJob) {
    let (queue, partition) = place(input);
    let job = input.part("job").expect("the shape demands it");
    (queue, partition, job.number_if("id").map_or_else(|| WhichJob::Unique(job.text("unique")), WhichJob::Id))
}

async fn show(caller: Caller<'_>, job: &Job, partition: Option<u32>, encoding: Encoding) -> Answer {
    let traceback = operations::traceback(caller.node, &caller.ring()?, job).await.unwrap_or_default();
    let Job { shown, progress, result, .. } = job;
    let join = shown.join.map(|line| {
        let sent = Json::new().number("members", line.members).number("sent", line.sent);
        sent.number("unfinished", line.unfinished).number("dead", line.dead).number("done", line.done)
    });
    Ok(Json::new()
        .text("state", shown.state.name())
        .text("summary", &shown.summary)
        .number_if("id", shown.id)
        .maybe("partition", job.partition.or(partition).map(i128::from))
        .text_if("unique", &shown.unique)
        .number_if("replaced_by", shown.replaced_by)
        .object("message", shown.message.as_deref().map(|message| course(Json::new(), message)))
        .text_if("traceback", &traceback)
        .object("join", join)
        .object("progress", progress.as_deref().map(|progress| encoding.show(progress)))
        .object("result", result.as_deref().map(|result| encoding.show(result)))
        .reply())
}

async fn state(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, partition, job) = named(input);
    let job = operations::show_job(caller.node, &caller.ring()?, &queue, &job).await?;
    show(caller, &job, partition, Encoding::read(input)).await
}

async fn result(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, partition, job) = named(input);
    let until_us = clock::mono_us() + input.number_if("wait_ms").unwrap_or(RESULT_WAIT_MS_DEFAULT) * 1_000;
    let left_ms = || until_us.saturating_sub(clock::mono_us()) / 1_000;
    let job = operations::await_job(caller.node, &caller.ring()?, &queue, &job, &left_ms).await?;
    show(caller, &job, partition, Encoding::read(input)).await
}

fn changed(id: u64, partition: Option<u32>, was: JobState) -> Answer {
    Ok(Json::new().number("id", id).maybe("partition", partition.map(i128::from)).text("was", was.name()).reply())
}

async fn cancel(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, partition, job) = named(input);
    let found = operations::cancel_job(caller.node, &queue, &job).await?;
    changed(found.answer.id, found.partition.or(partition), found.answer.was)
}

async fn run(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, partition, job) = named(input);
    let found = operations::run_job(caller.node, &queue, &job).await?;
    changed(found.answer.id, found.partition.or(partition), found.answer.was)
}

async fn progress(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (delivery, keep_ms) = (delivery(input), input.number_if("keep_ms").unwrap_or(PROGRESS_MS_DEFAULT));
    let id = delivery.receipt.id;
    let steps = operations::progress_steps(&caller.ring()?, delivery, data(input, "progress")?, keep_ms);
    ask(caller.node, steps).await?;
    Ok(Json::new().number("id", id).reply())
}

async fn snooze(caller: Caller<'_>, input: &mut Input) -> Answer {
    let QueueReceipt { queue, receipt } = delivery(input);
    let snooze = Snooze { queue, receipt, delay_ms: input.number("delay_ms"), hold: input.flag("hold") };
    let held = ask(caller.node, snooze).await?.held;
    Ok(Json::new().number("id", receipt.id).text_if("held", held.map_or("", LimitBy::name)).reply())
}

async fn hold(caller: Caller<'_>, input: &mut Input) -> Answer {
    let given = [(LimitBy::Key, input.text("key")), (LimitBy::Tenant, input.text("tenant"))];
    let (by, subject) = given.into_iter().find(|(_, subject)| !subject.is_empty()).unwrap_or_default();
    let hold = Hold { queue: input.text("queue"), by, subject, for_ms: input.number("for_ms") };
    let held = operations::hold(caller.node, &hold).await?;
    Ok(Json::new().number("left_ms", held.left_ms).reply())
}

async fn join(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, trace) = (input.text("queue"), send::trace(caller));
    let mut members = Vec::new();
    for (place, member) in input.entries("members") {
        let own = Some(member.text("queue")).filter(|own| !own.is_empty());
        let job = send::read_job(own.unwrap_or_else(|| queue.clone()), &trace, member);
        members.push(job.map_err(|failure| failure.in_item("members", place))?);
    }
    let rule = send::read_join_rule(input);
    let job = Submit { join: Some(rule), ..send::read_job(queue, &trace, input)? };
    let Joined { join, members } = operations::join(caller.node, &caller.ring()?, job, members).await?;
    Ok(Json::new()
        .object("join", send::show_job(&join))
        .list("members", &mut members.iter().map(send::show_job))
        .reply())
}

async fn members(caller: Caller<'_>, input: &mut Input) -> Answer {
    let list = ListMembers { queue: place(input).0, id: input.number("id"), from: input.number("after") };
    let (page, encoding) = (operations::members(caller.node, &caller.ring()?, list).await?, Encoding::read(input));
    let mut members = page.members.iter().map(|(line, result)| {
        let member = Json::new().number("place", line.place).text("queue", &line.queue).number("id", line.id);
        member.text("state", line.state.name()).object("result", result.as_deref().map(|result| encoding.show(result)))
    });
    Ok(Json::new().list("members", &mut members).maybe("next", page.next.map(i128::from)).reply())
}

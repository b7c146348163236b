//! Looks into a queue without changing it.

use trine_protocol::limits::{BATCH_MAX, REASON_BYTES_MAX};
use trine_protocol::operations;
use trine_protocol::queue::{
    About, AttemptEnd, DeadReason, FindDead, Flow, MessageState, Peek, PeekedMessage, QueueLine,
};
use trine_protocol::{Error, ErrorCode};

use super::common::{ENCODING, Encoding, ID, OF_QUEUE, PAIR, PARTITION, QUEUE, pair};
use super::deliveries::{CONSUMER, CONTENT, content};
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::policy::{self, LIMITS, POLICY};
use super::profile::{self, PROFILE};
use super::shape::{Kind, Member, NUMBER, Rule, Shape, Words, list, optional, range, required, text, words};
use super::{Answer, Route};

const PEEKED_DEFAULT: u32 = 10;

pub(super) const STATES: Words<MessageState> = words!("MessageState":
    MessageState::Ready => "ready",
    MessageState::Delayed => "delayed",
    MessageState::InFlight => "in_flight",
    MessageState::Dead => "dead",
);
pub(super) const REASONS: Words<DeadReason> = words!("DeadReason":
    DeadReason::MaxDeliveries => "max_deliveries",
    DeadReason::Rejected => "rejected",
    DeadReason::Expired => "expired",
    DeadReason::TooOld => "too_old",
);
pub(super) const FLOWS: Words<Flow> =
    words!("Flow": Flow::Open => "open", Flow::Paused => "paused", Flow::Draining => "draining");

pub(super) const NOTE: Member =
    optional("note", text(REASON_BYTES_MAX), "Only dead letters with exactly this note; if empty, those without one.");

/// The object that [`summary`] writes.
pub(super) const QUEUE_SUMMARY: Kind = Kind::Object(&Shape::new("QueueSummary", &[HEAD, COUNTS]));
const HEAD: &[Member] = &[
    QUEUE,
    required("declared", Kind::Flag, "Whether it was declared."),
    required("flow", FLOWS.kind, "Whether it accepts and delivers messages."),
];
/// The members that [`counts`] writes.
pub(super) const COUNTS: &[Member] = &[
    required("ready", NUMBER, "Messages that are ready."),
    required("held_by_key", NUMBER, "Those of them that wait for an earlier one with the same key."),
    required("delayed", NUMBER, "Messages that are not due yet."),
    required("in_flight", NUMBER, "Messages that are delivered and not acknowledged."),
    required("dead", NUMBER, "Dead letters."),
    required("bytes", NUMBER, "Bytes of all bodies."),
    required("oldest_ready_ms", NUMBER, "Age of the oldest ready message."),
    required("waiting", NUMBER, "Consumers that wait; 0 for an empty queue that is not declared."),
    required("sent", NUMBER, "Messages accepted. This count and the next four start at 0 with each new leader."),
    required("delivered", NUMBER, "Deliveries, repeated ones included."),
    required("acknowledged", NUMBER, "Messages acknowledged."),
    required("failed", NUMBER, "Deliveries that were nacked or timed out."),
    required("died", NUMBER, "Messages that became dead letters."),
];
const DEATH: Shape = Shape::new(
    "DeadLetter",
    &[&[
        required("reason", REASONS.kind, "Why it is dead."),
        optional("note", Kind::Text, "The reason that the last consumer gave."),
        required("since_ms", NUMBER, "Milliseconds since 1970."),
    ]],
);
const ATTEMPT: Shape = Shape::new(
    "Attempt",
    &[&[
        required("end", Kind::Choice { name: "AttemptEnd", words: &["timed_out", "nacked"] }, "How it ended."),
        optional("reason", Kind::Text, "The reason that the consumer gave."),
        optional("consumer", Kind::Text, "The consumer, if it gave its name."),
        required("ended_ms", NUMBER, "Milliseconds since 1970."),
    ]],
);
pub(super) const COURSE: &[Member] = &[
    required("deliveries", NUMBER, "How often it has been delivered."),
    required("age_ms", NUMBER, "Its time in the queue."),
    optional("due_in_ms", NUMBER, "Until it is ready, if it is delayed or in flight."),
    optional("consumer", Kind::Text, "Who has it, or had it last."),
    optional("dead", Kind::Object(&DEATH), "Present if it is a dead letter."),
    required("history", list(&Kind::Object(&ATTEMPT)), "Its last failed deliveries, if it can die of them."),
];
const MESSAGE: Shape = Shape::new("PeekedMessage", &[&[ID], CONTENT, COURSE]);
const CAUSE: Shape = Shape::new(
    "Cause",
    &[&[
        QUEUE,
        required("name", Kind::Text, "Its name in the native protocol, such as `Paused`."),
        required("sentence", Kind::Text, "The same for a person."),
    ]],
);

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/peek",
        summary: "Reads a page of the messages in one state, such as the dead letters, without taking them.",
        changes: false,
        request: &Shape::new(
            "PeekRequest",
            &[&[
                QUEUE,
                optional("state", STATES.kind, "By default `ready`; with `reason` or `note` only `dead`."),
                optional("reason", REASONS.kind, "Only dead letters that died of this."),
                NOTE,
                optional("after", PAIR, "`next` of the page before."),
                optional("count_max", range(1, BATCH_MAX), "The most messages; by default 10."),
                ENCODING,
            ]],
        ),
        example: r#"{"queue": "jobs", "state": "dead"}"#,
        response: &Shape::new(
            "Peeked",
            &[&[
                required("messages", list(&Kind::Object(&MESSAGE)), "Ordered by id."),
                PARTITION,
                optional("next", PAIR, "Present if more may follow."),
            ]],
        ),
        handler: |caller, input| Box::pin(peek(caller, input)),
    },
    Route {
        path: "/v1/queue/show",
        summary: "Counts the messages of a queue in all its partitions, and shows its policy.",
        changes: false,
        request: &OF_QUEUE,
        example: r#"{"queue": "jobs"}"#,
        response: &Shape::new(
            "QueueShown",
            &[
                HEAD,
                COUNTS,
                &[
                    optional("policy", POLICY, "Present if it is declared."),
                    optional("limits", LIMITS, "Present if it has some."),
                    optional("profile", PROFILE, "Present once it has had attributes, a dead-letter queue or a move."),
                ],
            ],
        ),
        handler: |caller, input| Box::pin(show(caller, input)),
    },
    Route {
        path: "/v1/queue/explain",
        summary: "Explains why a queue, a message or a consumer makes no progress.",
        changes: false,
        request: &Shape::new(
            "ExplainQueueRequest",
            &[&[
                QUEUE,
                optional("id", NUMBER, "Explains this message."),
                optional("consumer", CONSUMER, "Explains this consumer."),
            ]],
        )
        .with(Rule::NotBoth("id", "consumer")),
        example: r#"{"queue": "jobs"}"#,
        response: &Shape::new(
            "QueueExplained",
            &[&[required("causes", list(&Kind::Object(&CAUSE)), "For each partition, the most important one first.")]],
        ),
        handler: |caller, input| Box::pin(explain(caller, input)),
    },
];

async fn peek(caller: Caller<'_>, input: &mut Input) -> Answer {
    let (queue, encoding) = (input.text("queue"), Encoding::read(input));
    let (state, reason, note) =
        (input.choice("state", &STATES), input.choice("reason", &REASONS), input.text_if("note"));
    let count_max = input.number_if("count_max").unwrap_or(PEEKED_DEFAULT);
    let (from, after) = pair(&input.text("after")).unwrap_or_default();
    let from = u32::try_from(from).unwrap_or(u32::MAX);
    let page = if reason.is_none() && note.is_none() {
        let peek = Peek { queue, state: state.unwrap_or(MessageState::Ready), after, count_max };
        operations::peek(caller.node, &peek, Some(from)).await?
    } else if state.is_none_or(|state| state == MessageState::Dead) {
        let find = FindDead { queue, reason, note, after, count_max };
        operations::peek_dead(caller.node, &find, from, &caller.has_time()).await?
    } else {
        let why = "only dead letters have a reason and a note: leave `state` out, or make it `dead`";
        return Err(Error::new(ErrorCode::InvalidArgument, why).into());
    };
    let next = page.next.map(|(partition, id)| format!("{partition}.{id}")).unwrap_or_default();
    let shown = Json::new().list("messages", &mut page.messages.iter().map(|one| message(one, encoding)));
    Ok(shown.maybe("partition", page.partition.map(i128::from)).text_if("next", &next).reply())
}

fn message(message: &PeekedMessage, encoding: Encoding) -> Json {
    course(content(Json::new().number("id", message.id), encoding.show(&message.body), &message.attributes), message)
}

/// Adds the members of [`COURSE`].
pub(super) fn course(object: Json, message: &PeekedMessage) -> Json {
    let dead = message.dead.as_ref().map(|dead| {
        let reason = Json::new().text("reason", REASONS.of(dead.reason));
        reason.text_if("note", &dead.note).number("since_ms", dead.since_ms)
    });
    let mut history = message.history.iter().map(|attempt| {
        let end = match &attempt.end {
            AttemptEnd::TimedOut => Json::new().text("end", "timed_out"),
            AttemptEnd::GivenBack(reason) => Json::new().text("end", "nacked").text_if("reason", reason),
        };
        end.text_if("consumer", &attempt.consumer).number("ended_ms", attempt.ended_ms)
    });
    object
        .number("deliveries", message.deliveries)
        .number("age_ms", message.age_ms)
        .number_if("due_in_ms", message.due_in_ms)
        .text_if("consumer", &message.consumer)
        .object("dead", dead)
        .list("history", &mut history)
}

pub(super) fn summary(line: &QueueLine) -> Json {
    let named = Json::new().text("queue", &line.queue).flag("declared", line.declared);
    counts(named.text("flow", FLOWS.of(line.flow)), line)
}

/// Adds the members of [`COUNTS`].
pub(super) fn counts(object: Json, line: &QueueLine) -> Json {
    let traffic = line.traffic.unwrap_or_default();
    object
        .number("ready", line.ready)
        .number("held_by_key", line.held_by_key)
        .number("delayed", line.delayed)
        .number("in_flight", line.in_flight)
        .number("dead", line.dead)
        .number("bytes", line.bytes)
        .number("oldest_ready_ms", line.oldest_ready_ms)
        .number("waiting", line.waiting)
        .number("sent", traffic.sent)
        .number("delivered", traffic.delivered)
        .number("acknowledged", traffic.acknowledged)
        .number("failed", traffic.failed)
        .number("died", traffic.died)
}

async fn show(caller: Caller<'_>, input: &mut Input) -> Answer {
    let queue = input.text("queue");
    let shown = operations::show(caller.node, &queue).await?;
    let all = QueueLine { queue, ..shown.line };
    Ok(summary(&all)
        .object("policy", shown.policy.as_deref().map(policy::show))
        .object("limits", shown.limits.map(policy::show_limits))
        .object("profile", shown.profile.as_deref().map(profile::show))
        .reply())
}

async fn explain(caller: Caller<'_>, input: &mut Input) -> Answer {
    let queue = input.text("queue");
    let about = match (input.number_if("id"), input.text("consumer")) {
        (Some(id), _) => About::Message(id),
        (None, consumer) if consumer.is_empty() => About::Queue,
        (None, consumer) => About::Consumer(consumer),
    };
    let mut causes = Vec::new();
    for explanation in operations::explain(caller.node, &queue, &about).await? {
        for cause in explanation.causes() {
            let named = Json::new().text("queue", &explanation.queue).text("name", &cause.name());
            causes.push(named.text("sentence", &cause.to_string()));
        }
    }
    Ok(Json::new().list("causes", &mut causes.into_iter()).reply())
}

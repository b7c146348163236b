//! Figures for a person who watches queues: a ranking with sums, dead letters by their cause, and consumers.

use trine_protocol::limits::{NAME_BYTES_MAX, QUEUES_LISTED_MAX};
use trine_protocol::operations::{self, ask};
use trine_protocol::queue::{QueueRanking, RankBy, RankPlace, RankQueues};

use super::common::OF_QUEUE;
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::queries::{COUNTS, QUEUE_SUMMARY, REASONS, counts, summary};
use super::shape::{Kind, Member, NUMBER, Pattern, Shape, Words, list, optional, range, required, text, words};
use super::{Answer, Route};

const RANKED_DEFAULT: u32 = 100;

const SORTS: Words<RankBy> = words!("QueueSort":
    RankBy::Name => "name",
    RankBy::Ready => "ready",
    RankBy::Delayed => "delayed",
    RankBy::InFlight => "in_flight",
    RankBy::Dead => "dead",
    RankBy::OldestReady => "oldest_ready_ms",
    RankBy::Bytes => "bytes",
    RankBy::Waiting => "waiting",
    RankBy::Sent => "sent",
);
const CURSOR: Kind = Kind::Pattern(&Pattern {
    regex: "^[0-9]{1,19}(-[0-9]{1,19})*:",
    fits: |text| Cursor::read(text).is_some(),
    expected: "`next` of an earlier answer, such as \"12:mail\"",
});
const MORE: Member = required("more", Kind::Flag, "Whether some are left out.");
const DEAD_GROUP: Shape = Shape::new(
    "DeadGroup",
    &[&[
        required("reason", REASONS.kind, "Why they are dead."),
        optional("note", Kind::Text, "The reason that their last consumer gave."),
        required("count", NUMBER, "How many they are."),
        required("newest_ms", NUMBER, "The last time of death, in milliseconds since 1970."),
        required("ids", list(&NUMBER), "Up to ten of them, the highest id first."),
        optional("partition", NUMBER, "The partition of these ids, if the queue has several."),
    ]],
);
const CONSUMER: Shape = Shape::new(
    "ConsumerSummary",
    &[&[
        required("consumer", Kind::Text, "Its name; empty for all that give none."),
        required("in_flight", NUMBER, "Messages that it holds."),
        required("waiting", NUMBER, "Its requests that wait for a message."),
    ]],
);

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/rank",
        summary: "Sorts, filters and sums up the queues. Each partition is an item of its own.",
        changes: false,
        request: &Shape::new(
            "RankQueuesRequest",
            &[&[
                optional("contains", text(NAME_BYTES_MAX), "Only queues whose names contain this text."),
                optional("sort", SORTS.kind, "By default `name`, which also decides between equal numbers."),
                optional("descending", Kind::Flag, "Whether the highest comes first."),
                optional("after", CURSOR, "`next` of the page before, with the same order."),
                optional("count_max", range(1, QUEUES_LISTED_MAX as u32), "The most queues; by default 100."),
            ]],
        ),
        example: r#"{"sort": "ready", "descending": true, "count_max": 10}"#,
        response: &Shape::new(
            "QueueRanking",
            &[&[
                required("items", list(&QUEUE_SUMMARY), "In their order."),
                optional("next", Kind::Text, "Present if more follow."),
                required("total", NUMBER, "How many queues match, on all pages."),
                required("sums", Kind::Object(&Shape::new("QueueSums", &[COUNTS])), "Their sums, and the highest age."),
            ]],
        ),
        handler: |caller, input| Box::pin(rank(caller, input)),
    },
    Route {
        path: "/v1/queue/dead-reasons",
        summary: "Counts the newest 10,000 dead letters of each partition by reason and note.",
        changes: false,
        request: &OF_QUEUE,
        example: r#"{"queue": "jobs"}"#,
        response: &Shape::new(
            "DeadReasons",
            &[&[required("groups", list(&Kind::Object(&DEAD_GROUP)), "Up to 100, the largest first."), MORE]],
        ),
        handler: |caller, input| Box::pin(dead_reasons(caller, input)),
    },
    Route {
        path: "/v1/queue/consumers",
        summary: "Lists the consumers that hold messages of a queue or wait for some.",
        changes: false,
        request: &OF_QUEUE,
        example: r#"{"queue": "jobs"}"#,
        response: &Shape::new(
            "ConsumerPage",
            &[&[required("items", list(&Kind::Object(&CONSUMER)), "Up to 1,000, ordered by name."), MORE]],
        ),
        handler: |caller, input| Box::pin(consumers(caller, input)),
    },
];

/// The end of a page, written `RANK-CLOCK-CLOCK:NAME`.
struct Cursor {
    place: RankPlace,
    /// For an order by age, each group's log time at the first page. Against the present time, queues would age past
    /// the cursor between two pages.
    clocks_ms: Vec<u64>,
}

impl Cursor {
    fn read(text: &str) -> Option<Self> {
        let (numbers, queue) = text.split_once(':')?;
        let number = |text: &str| text.parse().ok().filter(|_| text.len() <= 19 && !text.starts_with('+'));
        let mut numbers = numbers.split('-').map(number);
        let place = RankPlace { rank: numbers.next()??, queue: queue.to_owned() };
        Some(Self { place, clocks_ms: numbers.collect::<Option<_>>()? })
    }

    fn write(&self) -> String {
        let clocks = String::from_iter(self.clocks_ms.iter().map(|clock_ms| format!("-{clock_ms}")));
        format!("{}{clocks}:{}", self.place.rank, self.place.queue)
    }
}

async fn rank(caller: Caller<'_>, input: &mut Input) -> Answer {
    let cursor = Cursor::read(&input.text("after"));
    let mut clocks_ms = cursor.as_ref().map(|cursor| cursor.clocks_ms.clone()).unwrap_or_default();
    clocks_ms.resize(caller.groups() as usize, 0);
    let mut request = RankQueues {
        contains: input.text("contains"),
        by: input.choice("sort", &SORTS).unwrap_or_default(),
        descending: input.flag("descending"),
        after: cursor.map(|cursor| cursor.place),
        count_max: input.number_if("count_max").unwrap_or(RANKED_DEFAULT),
        ..RankQueues::default()
    };
    let (mut all, mut share) = (QueueRanking::default(), caller.node.share());
    // One group at a time, so that only one page is kept while the request waits.
    for (group, clock_ms) in (0..).zip(&mut clocks_ms) {
        (request.group, request.as_of_ms) = (group, *clock_ms);
        loop {
            share.hold(all.queues.iter().map(|ranked| size_of_val(ranked) + ranked.line.queue.len()).sum())?;
            let part = ask(caller.node, request.clone()).await?;
            if !all.absorb(part, &mut request) {
                break;
            }
        }
        *clock_ms = all.as_of_ms;
    }
    clocks_ms.retain(|_| request.by == RankBy::OldestReady);
    let last = all.queues.last().filter(|_| all.more);
    let next = last.map(|it| Cursor { place: RankPlace { rank: it.rank, queue: it.line.queue.clone() }, clocks_ms });
    Ok(Json::new()
        .list("items", &mut all.queues.iter().map(|ranked| summary(&ranked.line)))
        .text_if("next", &next.map(|next| next.write()).unwrap_or_default())
        .number("total", all.total)
        .object("sums", counts(Json::new(), &all.sums))
        .reply())
}

async fn dead_reasons(caller: Caller<'_>, input: &mut Input) -> Answer {
    let dead = operations::dead_groups(caller.node, &input.text("queue")).await?;
    let mut groups = dead.groups.iter().map(|(group, partition)| {
        Json::new()
            .text("reason", REASONS.of(group.reason))
            .text_if("note", &group.note)
            .number("count", group.count)
            .number("newest_ms", group.newest_ms)
            .numbers("ids", &group.ids)
            .maybe("partition", partition.map(i128::from))
    });
    Ok(Json::new().list("groups", &mut groups).flag("more", dead.more).reply())
}

async fn consumers(caller: Caller<'_>, input: &mut Input) -> Answer {
    let listed = operations::consumers(caller.node, &input.text("queue")).await?;
    let mut items = listed.consumers.iter().map(|line| {
        Json::new().text("consumer", &line.consumer).number("in_flight", line.in_flight).number("waiting", line.waiting)
    });
    Ok(Json::new().list("items", &mut items).flag("more", listed.more).reply())
}

//! Figures for a person who watches queues: a ranking with sums, dead letters by their cause, and consumers.

use trine_protocol::Error;
use trine_protocol::limits::{NAME_BYTES_MAX, QUEUES_LISTED_MAX};
use trine_protocol::operations::{self, DeadGroups};
use trine_protocol::queue::{
    ConsumerLine, Consumers, DeadGroup, QueueLine, QueueRanking, RankBy, RankPlace, RankQueues,
};

use super::common::OF_QUEUE;
use super::form::{FLAG, Form, NUMBER, TEXT, plain, range, text};
use super::input::digits;
use super::lists::NEXT;
use super::node::Caller;
use super::queries::{COUNTS, QUEUE_SUMMARY, REASONS};
use super::shape::{Kind, Pattern};

const CURSOR: Form = plain(Kind::Pattern(&Pattern {
    regex: "^[0-9]{1,19}(-[0-9]{1,19})*:",
    fits: |text| Cursor::read(text).is_some(),
    expected: "`next` of an earlier answer, such as \"12:mail\"",
}));
const MORE: Form = FLAG.about("Whether some are left out.");

words! {
    SORTS = QueueSort(RankBy) {
        Name => "name",
        Ready => "ready",
        Delayed => "delayed",
        InFlight => "in_flight",
        Dead => "dead",
        OldestReady => "oldest_ready_ms",
        Bytes => "bytes",
        Waiting => "waiting",
        Sent => "sent",
        Retrying => "retrying",
        Scheduled => "scheduled",
    };
}

answers! {
    DEAD_GROUP = DeadGroup(group: DeadGroup, partition: Option<u32>) {
        reason: REASONS, "Why they are dead.";
        note?: TEXT, "The reason that their last consumer gave. If those differ, their cause, with `*` for what varies.";
        count: NUMBER, "How many they are.";
        newest_ms: NUMBER, "The last time of death, in milliseconds since 1970.";
        ids: NUMBER.list(), "Up to ten of them, the highest id first.";
        *partition?: NUMBER, "The partition of these ids, if the queue has several.";
    };
    CONSUMER = ConsumerSummary(line: ConsumerLine) {
        consumer: TEXT, "Its name; empty for all that give none.";
        in_flight: NUMBER, "Messages that it holds.";
        waiting: NUMBER, "Its requests that wait for a message.";
    };
}

routes! {
    /// Sorts, filters and sums up the queues. Each partition is an item of its own.
    reads "/v1/queue/rank" {
        example: r#"{"sort": "ready", "descending": true, "count_max": 10}"#,
        request: RankQueuesRequest(request: RankQueues, after: String) {
            contains?: text(NAME_BYTES_MAX), "Only queues whose names contain this text.";
            sort?: SORTS, "By default `name`, which also decides between equal numbers." => request.by = sort;
            descending?: FLAG, "Whether the highest comes first.";
            *after?: CURSOR, "`next` of the page before, with the same order.";
            count_max = 100: range(1, QUEUES_LISTED_MAX as u32), "The most queues; by default 100.";
        },
        answer: QueueRanking(ranking: QueueRanking, next: Option<Cursor>, items: Vec<(QueueLine, operations::Kind)>) {
            *items: QUEUE_SUMMARY.list(), "In their order.";
            next?: NEXT => next.as_ref().map(Cursor::write);
            total: NUMBER, "How many queues match, on all pages.";
            sums: COUNTS, "Their sums, and the highest age.";
        },
        execute: |caller| {
            let (mut ranking, next) = rank(caller, request, Cursor::read(&after)).await?;
            let lines = ranking.queues.drain(..).map(|ranked| ranked.line).collect();
            (ranking, next, operations::with_kinds(caller.node, 0..caller.groups(), lines).await?)
        },
    }

    /// Counts the newest 10,000 dead letters of each partition by reason and by the cause in their note.
    reads "/v1/queue/dead-reasons" {
        example: r#"{"queue": "jobs"}"#,
        request: OF_QUEUE(queue),
        answer: DeadReasons(dead: DeadGroups) {
            groups: DEAD_GROUP.list(), "Up to 100, the largest first.";
            more: MORE;
        },
        execute: |caller| operations::dead_groups(caller.node, &queue).await?,
    }

    /// Lists the queues whose dead letters move to this one.
    reads "/v1/queue/sources" {
        example: r#"{"queue": "failed"}"#,
        request: OF_QUEUE(queue),
        answer: Sources(queues: Vec<String>) { *queues: TEXT.list(), "Ordered by name; up to 1,000 of each group." },
        execute: |caller| operations::sources(caller.node, caller.groups(), &queue).await?,
    }

    /// Lists the consumers that hold messages of a queue or wait for some.
    reads "/v1/queue/consumers" {
        example: r#"{"queue": "jobs"}"#,
        request: OF_QUEUE(queue),
        answer: ConsumerPage(listed: Consumers) {
            items: CONSUMER.list(), "Up to 1,000, ordered by name." => listed.consumers;
            more: MORE;
        },
        execute: |caller| operations::consumers(caller.node, &queue).await?,
    }
}

/// The end of a page, written `RANK-CLOCK-CLOCK:NAME`.
struct Cursor {
    position: RankPlace,
    /// For an order by age, each group's log time at the first page. If ages were measured against the present time,
    /// queues would age past the cursor between two pages.
    clocks_ms: Vec<u64>,
}

impl Cursor {
    fn read(text: &str) -> Option<Self> {
        let (numbers, queue) = text.split_once(':')?;
        let mut numbers = numbers.split('-').map(digits);
        let position = RankPlace { rank: numbers.next()??, queue: queue.to_owned() };
        Some(Self { position, clocks_ms: numbers.collect::<Option<_>>()? })
    }

    fn write(&self) -> String {
        let clocks: String = self.clocks_ms.iter().map(|clock_ms| format!("-{clock_ms}")).collect();
        format!("{}{clocks}:{}", self.position.rank, self.position.queue)
    }
}

async fn rank(
    caller: Caller<'_>,
    mut request: RankQueues,
    after: Option<Cursor>,
) -> Result<(QueueRanking, Option<Cursor>), Error> {
    let mut clocks_ms = after.as_ref().map(|cursor| cursor.clocks_ms.clone()).unwrap_or_default();
    clocks_ms.resize(caller.groups() as usize, 0);
    request.after = after.map(|cursor| cursor.position);
    let (mut all, mut memory) = (QueueRanking::default(), caller.node.memory());
    // One group at a time, so that only one page is kept while the request waits.
    for (group, clock_ms) in (0..).zip(&mut clocks_ms) {
        (request.group, request.as_of_ms) = (group, *clock_ms);
        loop {
            memory.hold(all.queues.iter().map(|ranked| size_of_val(ranked) + ranked.line.queue.len()).sum())?;
            let part = caller.ask(request.clone()).await?;
            // `absorb` advances the request, and returns whether the group has more.
            if !all.absorb(part, &mut request) {
                break;
            }
        }
        *clock_ms = all.as_of_ms;
    }
    clocks_ms.retain(|_| request.by == RankBy::OldestReady);
    let last = all.queues.last().filter(|_| all.more);
    let position = last.map(|last| RankPlace { rank: last.rank, queue: last.line.queue.clone() });
    Ok((all, position.map(|position| Cursor { position, clocks_ms })))
}

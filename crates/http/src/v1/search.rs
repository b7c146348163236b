//! Finds messages, counts them by their cause, and removes or retries exactly those that were counted.

use trine_protocol::Error;
use trine_protocol::limits::{BATCH_MAX, REASON_BYTES_MAX, UNIQUE_KEY_BYTES_MAX};
use trine_protocol::operations::{self, Changed, Cursor, Searched};
use trine_protocol::queue::{
    CauseGroup, FoundMessage, MessageFailure, MessageFilter, SearchMessages, SearchState, StepFilter, StepWait, Wanted,
};
use trine_runtime::clock;

use super::common::{ENCODING, ID, NAME, PARTITION, QUEUE};
use super::form::{Form, NUMBER, TEXT, choice, nonempty, plain, range};
use super::node::Caller;
use super::queries::MESSAGE;
use super::send::{ORDER_KEY, TENANT};
use super::shape::{Kind, Pattern};

/// A search answers after this time, with what it has found so far.
const SEARCH_MS: u64 = 400;

pub(super) const CAUSE: Form = nonempty(REASON_BYTES_MAX);
const CURSOR: Form = plain(Kind::Pattern(&Pattern {
    regex: r"^[0-9]{1,19}(_[0-9]{1,19}(\.[0-9]{1,19}){3}){1,64}$",
    fits: |text| Cursor::read(text).is_some(),
    expected: "`next` or `as_of` of an earlier answer, such as \"0_12.11.0.0\"",
}));
const AFTER: Form = CURSOR.about("`next` of the answer before, with the same criteria.");
const NEXT: Form = CURSOR.about("Present until the search has ended. Repeat the request with it as `after`.");

words! {
    STATES = SearchState(SearchState) {
        Ready => "ready",
        Delayed => "delayed",
        Scheduled => "scheduled",
        Retrying => "retrying",
        InFlight => "in_flight",
        Dead => "dead",
    };
}

const STEPS: Form = choice("StepFilter", &["begun", "waiting"]);

requests! {
    FILTER = MessageFilter(filter: MessageFilter) {
        state?: STATES, "By default any. `delayed` is `scheduled` and `retrying` together.";
        ids?: NUMBER.list_of(1, BATCH_MAX as usize), "Only these.";
        unique?: nonempty(UNIQUE_KEY_BYTES_MAX), "Only those with this unique key.";
        task?: NAME, "Only the jobs of this task.";
        key?: ORDER_KEY, "Only those with this key.";
        tenant?: TENANT, "Only those of this tenant.";
        text?: nonempty(REASON_BYTES_MAX), "A text in their body, headers, keys, tenant or reasons, in any case.";
        cause?: CAUSE, "Only those that have failed of this `cause`, as `/v1/queue/causes` names it.";
        steps?: STEPS, "Only half-done jobs, or only jobs that wait in their steps, whose cause is then that wait."
            => filter.steps = Some(step_filter(steps));
    };
    SEARCH = SearchRequest(search: SearchMessages, after: String) {
        queue: QUEUE;
        ..FILTER => search.filter;
        *after?: AFTER;
    };
    CHANGE = ChangeRequest(search: SearchMessages, as_of: String) {
        queue: QUEUE;
        ..FILTER => search.filter;
        *as_of?: CURSOR, "`as_of` of a search or a count, or `next` of the answer before. A message that has come or \
            changed its state since then stays. By default, the start of this request.";
    };
}

answers! {
    FAILURE = MessageFailure(failure: MessageFailure) {
        reason: TEXT, "The reason that its consumer gave, or else words of the cluster.";
        at_ms?: NUMBER, "Milliseconds since 1970, if that is known.";
    };
    WAIT = StepWait(wait: StepWait) {
        what: TEXT, "In words, such as `waits for the signal 'approved'`.";
        cause: TEXT, "The same without the parts that differ between jobs.";
        since_ms: NUMBER, "When the wait has begun, in milliseconds since 1970.";
    };
    FOUND = FoundMessage(found: FoundMessage, partition: Option<u32>) {
        ..MESSAGE => found.message;
        *partition?: PARTITION;
        state: STATES, "Never `delayed`." => found.state();
        task?: TEXT, "Its task.";
        unique?: TEXT, "Its unique key.";
        failure?: FAILURE, "Why it has died, here or before it became a dead letter, or else why its last attempt failed.";
        wait?: WAIT, "What it waits for in its steps.";
    };
    GROUP = CauseGroup(group: CauseGroup, partition: Option<u32>) {
        cause: TEXT, "The class and the source location of the failures, or their reason with `*` for numbers and ids.";
        count: NUMBER, "The messages with this cause.";
        first_ms?: NUMBER, "The earliest of their failures, in milliseconds since 1970.";
        example: FAILURE, "The latest.";
        id: ID;
        *partition?: PARTITION;
    };
    EXTENT = SearchExtent(searched: Searched) {
        examined: NUMBER, "Messages that this request has looked at.";
        total: NUMBER, "Messages that the whole search looks at.";
        as_of: CURSOR, "For `remove`, `retry` and `bury`." => searched.cursor.as_of().to_string();
        next?: NEXT => searched.cursor.next().map(Cursor::to_string);
    };
    pub(super) PAGE = SearchPage(searched: Searched) {
        messages: FOUND.list(), "Newest first: by id, or for the state `dead` by the time of death.";
        ..EXTENT;
    };
    pub(super) CAUSES = Causes(searched: Searched) {
        groups: GROUP.list(), "Up to 100, the largest first." => searched.causes;
        ..EXTENT;
    };
    pub(super) COUNTED = Counted(searched: Searched) {
        messages: NUMBER, "Those that match. Add up the answers until `next` is absent." => searched.matched;
        ..EXTENT;
    };
    pub(super) CHANGED = MessagesChanged(changed: Changed) {
        messages: NUMBER, "How many messages the request has changed.";
        spared: NUMBER, "Matching ones that have changed at the last moment, or that cannot be retried.";
        next?: CURSOR, "Present if some may be left. Repeat the request with it as `as_of`."
            => changed.cursor.next().map(Cursor::to_string);
    };
}

routes! {
    /// Finds the messages that meet all criteria. It answers after 0.4 s at most, so a page may be empty although more follow.
    reads "/v1/queue/search" {
        example: r#"{"queue": "jobs", "state": "dead", "text": "ada@example.org"}"#,
        request: SearchPageRequest(asked: (SearchMessages, String), count_max: u32) {
            ..SEARCH;
            *count_max = 10: range(1, BATCH_MAX), "The most messages; by default 10.";
            ..ENCODING;
        },
        answer: PAGE,
        execute: |caller| search(caller, asked.0, Wanted::Messages, count_max, &asked.1).await?,
    }

    /// Groups the failures of the matching messages by their cause, from the newest on, for 0.4 s at most.
    reads "/v1/queue/causes" {
        example: r#"{"queue": "jobs", "state": "retrying"}"#,
        request: SEARCH(request, after),
        answer: CAUSES,
        execute: |caller| search(caller, request, Wanted::Causes, 0, &after).await?,
    }

    /// Counts the messages that meet all criteria, for 0.4 s at most. Its last `as_of` limits a removal to these.
    reads "/v1/queue/count" {
        example: r#"{"queue": "jobs", "state": "dead"}"#,
        request: SEARCH(request, after),
        answer: COUNTED,
        execute: |caller| search(caller, request, Wanted::Count, 0, &after).await?,
    }

    /// Removes the messages that meet all criteria, for good. With `ids` and partitions, `queue` must name one.
    changes "/v1/queue/remove" {
        example: r#"{"queue": "jobs", "state": "dead", "cause": "order * was declined"}"#,
        request: CHANGE(request, as_of),
        answer: CHANGED,
        execute: |caller| change(caller, request, None, &as_of).await?,
    }

    /// Makes the matching messages of the state `dead` or `retrying` ready, oldest first. Dead ones get fresh attempts.
    changes "/v1/queue/retry" {
        example: r#"{"queue": "jobs", "state": "retrying", "per_second": 100}"#,
        request: RetryRequest(asked: (SearchMessages, String), per_second: u32) {
            ..CHANGE;
            *per_second?: range(1, u32::MAX), "The rate; by default all at once.";
        },
        answer: CHANGED,
        execute: |caller| change(caller, asked.0, Some(per_second), &asked.1).await?,
    }

    /// Makes the matching messages of the state `retrying` dead, so that they wait until somebody retries them.
    changes "/v1/queue/bury" {
        example: r#"{"queue": "jobs", "state": "retrying", "cause": "order * was declined"}"#,
        request: CHANGE(request, as_of),
        answer: CHANGED,
        execute: |caller| {
            let cursor = Cursor::read(&as_of).unwrap_or_default();
            operations::bury(caller.node, &request.queue, request.filter, cursor, &caller.has_time()).await?
        },
    }
}

fn step_filter(word: String) -> StepFilter {
    if word == "waiting" { StepFilter::Waiting } else { StepFilter::Begun }
}

async fn search(
    caller: Caller<'_>,
    mut request: SearchMessages,
    wants: Wanted,
    count_max: u32,
    after: &str,
) -> Result<Searched, Error> {
    (request.wants, request.count_max) = (wants, count_max);
    let until_us = clock::mono_us() + SEARCH_MS * 1_000;
    operations::search(caller.node, &request, Cursor::read(after).unwrap_or_default(), &|| clock::mono_us() < until_us)
        .await
}

/// Retries the matching messages at the rate `per_second` (0 for all at once), or removes them if that is None.
async fn change(
    caller: Caller<'_>,
    SearchMessages { queue, filter, .. }: SearchMessages,
    per_second: Option<u32>,
    as_of: &str,
) -> Result<Changed, Error> {
    let cursor = Cursor::read(as_of).unwrap_or_default();
    operations::change(caller.node, &queue, filter, per_second, cursor, &caller.has_time()).await
}

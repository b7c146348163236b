//! Looks into a queue without changing it.

use trine_protocol::limits::{BATCH_MAX, REASON_BYTES_MAX};
use trine_protocol::operations::{self, Kind, Page};
use trine_protocol::queue::{
    About, Attempt, AttemptEnd, DeadLetter, DeadReason, ExplainQueue, Failing, Feed, Feeds, FindDead, Flow, Looping,
    MessageState, Peek, PeekedMessage, QueueHealth, QueueLine, QueueShown, QueueTraffic,
};
use trine_protocol::{Error, ErrorCode};

use super::common::{ENCODING, ID, OF_QUEUE, PAIR, PARTITION, QUEUE};
use super::deliveries::{ATTRIBUTES, BODY, CONSUMER};
use super::form::{FLAG, Form, NUMBER, TEXT, choice, range, text};
use super::node::Caller;
use super::policy::{SHOWN_LIMITS, SHOWN_POLICY};
use super::profile::PROFILE;
use super::shape::Rule;

pub(super) const NOTE: Form =
    text(REASON_BYTES_MAX).about("Only dead letters with this `note` of `dead-reasons`; if empty, those without one.");

words! {
    pub(super) STATES = MessageState(MessageState) {
        Ready => "ready",
        Delayed => "delayed",
        InFlight => "in_flight",
        Dead => "dead",
    };
    pub(super) REASONS = DeadReason(DeadReason) {
        MaxDeliveries => "max_deliveries",
        Rejected => "rejected",
        Expired => "expired",
        TooOld => "too_old",
    };
    KINDS = QueueKind(Kind) { Queue => "queue", Topic => "topic" };
    pub(super) FLOWS = Flow(Flow) { Open => "open", Paused => "paused", Draining => "draining" };
}

answers! {
    pub(super) QUEUE_SUMMARY = QueueSummary(line: QueueLine, kind: Kind) {
        queue: QUEUE;
        *kind: KINDS, "The messages of a topic are its backlog.";
        declared: FLAG, "Whether it was declared.";
        flow: FLOWS, "Whether it accepts and delivers messages.";
        ..COUNTS;
        ..HEALTH => line.health.as_deref().cloned().unwrap_or_default();
    };
    pub(super) FEED = Feed(feed: Feed) {
        kind: TEXT, "`topic`, `dead_letters`, `move` or `schedule`.";
        name?: TEXT, "The topic, queue or schedule, if you may look at it.";
        waiting: NUMBER, "The messages that wait there for this queue.";
        error?: TEXT, "Why they do not arrive.";
        sentence: TEXT, "All of that, for people to read." => feed.to_string();
    };
    FAILING = Failing(failing: Failing) {
        failed: NUMBER, "The attempts that have failed.";
        attempts: NUMBER, "The last attempts, up to 64.";
        for_ms: NUMBER, "The time since the failures began.";
        reason: TEXT, "That of the last failure.";
    };
    LOOPING = Looping(looping: Looping) {
        id: ID;
        attempts: NUMBER, "Its failed attempts.";
        for_ms: NUMBER, "Its age.";
        reason: TEXT, "That of its last failure.";
    };
    HEALTH = QueueHealth(health: QueueHealth) {
        failing?: FAILING, "Present while most attempts fail.";
        looping?: LOOPING, "Present while a message without a limit of attempts fails again and again.";
        paused_ms?: NUMBER, "For how long it has been paused.";
    };
    pub(super) COUNTS = QueueSums(line: QueueLine) {
        ready: NUMBER, "Messages that are ready.";
        held_by_key: NUMBER, "Those of them that wait for an earlier one with the same key.";
        delayed: NUMBER, "Messages that are not due yet.";
        retrying: NUMBER, "Those of them that back off after a failed attempt." => line.retrying();
        in_flight: NUMBER, "Messages that are delivered and not acknowledged.";
        dead: NUMBER, "Dead letters.";
        bytes: NUMBER, "Bytes of all bodies.";
        oldest_ready_ms: NUMBER, "Age of the oldest ready message.";
        waiting: NUMBER, "Consumers that wait; 0 for an empty queue that is not declared.";
        ..TRAFFIC => line.traffic.unwrap_or_default();
    };
    TRAFFIC = Traffic(traffic: QueueTraffic) {
        sent: NUMBER, "Messages accepted. This count and the next four start at 0 with each new leader.";
        delivered: NUMBER, "Deliveries, repeated ones included.";
        acknowledged: NUMBER, "Messages acknowledged.";
        failed: NUMBER, "Deliveries that were nacked or timed out.";
        died: NUMBER, "Messages that became dead letters.";
    };
    DEATH = DeadLetter(dead: DeadLetter) {
        reason: REASONS, "Why it is dead.";
        note?: TEXT, "The reason that the last consumer gave.";
        since_ms: NUMBER, "Milliseconds since 1970.";
    };
    ATTEMPT = Attempt(attempt: Attempt) {
        end: choice("AttemptEnd", &["timed_out", "nacked"]), "How it ended." => match attempt.end {
            AttemptEnd::TimedOut => "timed_out",
            AttemptEnd::GivenBack(_) => "nacked",
        };
        reason?: TEXT, "The reason that the consumer gave." => match &attempt.end {
            AttemptEnd::TimedOut => String::new(),
            AttemptEnd::GivenBack(reason) => reason.clone(),
        };
        consumer?: TEXT, "The consumer, if it gave its name.";
        ended_ms: NUMBER, "Milliseconds since 1970.";
    };
    pub(super) COURSE = JobMessage(message: PeekedMessage) {
        deliveries: NUMBER, "How often it has been delivered.";
        age_ms: NUMBER, "Its time in the queue.";
        due_in_ms?: NUMBER, "Until it is ready, if it is delayed or in flight.";
        consumer?: TEXT, "Who has it, or had it last.";
        dead?: DEATH, "Present if it is a dead letter.";
        history: ATTEMPT.list(), "Its last failed deliveries, if it can die of them.";
    };
    pub(super) MESSAGE = PeekedMessage(message: PeekedMessage) {
        id: ID;
        body: BODY;
        ..ATTRIBUTES => message.attributes;
        ..COURSE;
    };
    CAUSE = Cause(queue: String, name: String, sentence: String) {
        *queue: QUEUE;
        *name: TEXT, "Its name in the native protocol, such as `Paused`.";
        *sentence: TEXT, "The same for a person.";
    };
}

routes! {
    /// Reads a page of the messages in one state, such as the dead letters, without taking them.
    reads "/v1/queue/peek" {
        example: r#"{"queue": "jobs", "state": "dead"}"#,
        request: PeekRequest(find: FindDead, state: Option<MessageState>, partition: u64) {
            queue: QUEUE;
            *state?: STATES, "By default `ready`; with `reason` or `note` only `dead`.";
            reason?: REASONS, "Only dead letters that died of this.";
            note?: NOTE;
            after?: PAIR, "`next` of the page before." => (*partition, find.after) = after;
            count_max = 10: range(1, BATCH_MAX), "The most messages; by default 10.";
            ..ENCODING;
        },
        answer: Peeked(page: Page) {
            messages: MESSAGE.list(), "Ordered by id.";
            partition?: PARTITION;
            next?: PAIR, "Present if more may follow." => page.next.map(|(partition, id)| format!("{partition}.{id}"));
        },
        execute: |caller| peek(caller, find, state, partition.try_into().unwrap_or(u32::MAX)).await?,
    }

    /// Counts the messages of a queue in all its partitions, and shows its policy.
    reads "/v1/queue/show" {
        example: r#"{"queue": "jobs"}"#,
        request: OF_QUEUE(queue),
        answer: QueueShown(shown: QueueShown, kind: Kind, feeds: Feeds) {
            ..QUEUE_SUMMARY => (shown.line.clone(), *kind);
            feeds: FEED.list(), "Up to 16 sources from which the cluster sends messages here." => feeds.feeds;
            more_feeds: FLAG, "Whether there may be others, as in a group that does not answer." => feeds.more;
            policy?: SHOWN_POLICY, "Present if it is declared.";
            limits?: SHOWN_LIMITS, "Present if it has some.";
            profile?: PROFILE, "Present once it has had attributes, a dead-letter queue or a move.";
        },
        execute: |caller| {
            let shown = operations::show(caller.node, &queue).await?;
            let kind = operations::kind_of(caller.node, &shown.line).await?;
            let feeds = operations::feeds(caller.node, caller.groups(), &queue).await;
            (QueueShown { line: QueueLine { queue, ..shown.line }, ..shown }, kind, feeds)
        },
    }

    /// Explains why a queue, a message or a consumer makes no progress.
    reads "/v1/queue/explain" {
        example: r#"{"queue": "jobs"}"#,
        request: ExplainQueueRequest(explain: ExplainQueue) {
            queue: QUEUE;
            id?: NUMBER, "Explains this message." => explain.about = About::Message(id);
            consumer?: CONSUMER, "Explains this consumer." => explain.about = About::Consumer(consumer);
        } where Rule::NotBoth("id", "consumer"),
        answer: QueueExplained(causes: Vec<(String, String, String)>) {
            *causes: CAUSE.list(), "For each partition, the most important one first.";
        },
        execute: |caller| {
            let mut causes = Vec::new();
            for explanation in operations::explain(caller.node, &explain.queue, &explain.about).await? {
                for cause in explanation.causes() {
                    causes.push((explanation.queue.clone(), cause.name(), cause.to_string()));
                }
            }
            causes
        },
    }
}

async fn peek(caller: Caller<'_>, find: FindDead, state: Option<MessageState>, partition: u32) -> Result<Page, Error> {
    if find.reason.is_none() && find.note.is_none() {
        let FindDead { queue, after, count_max, .. } = find;
        let peek = Peek { queue, state: state.unwrap_or(MessageState::Ready), after, count_max };
        operations::peek(caller.node, &peek, Some(partition)).await
    } else if state.is_none_or(|state| state == MessageState::Dead) {
        operations::peek_dead(caller.node, &find, partition, &caller.has_time()).await
    } else {
        let why = "only dead letters have a reason and a note: leave `state` out, or make it `dead`";
        Err(Error::new(ErrorCode::InvalidArgument, why))
    }
}

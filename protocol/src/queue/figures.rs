//! Figures for a person who watches queues: their traffic, a ranking, the causes of death, and the consumers.
//!
//! Each read scans a bounded number of queues or messages, so none holds up its group for long.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::admin::{DeadReason, Redrive};
use super::queries::QueueLine;
use crate::error::Error;
use crate::limits::{NAME_BYTES_MAX, REASON_BYTES_MAX};
use crate::needs::{Action, Need};
use crate::small_code::SharedSort;
use crate::spec::specs;
use crate::validate;

/// What has happened in a queue. The counts are not stored: they start at 0 when the group elects a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueTraffic {
    /// Messages that were accepted, without duplicates.
    pub sent: u64,
    /// Deliveries, repeated ones included.
    pub delivered: u64,
    /// Messages that were acknowledged.
    pub acknowledged: u64,
    /// Deliveries that were nacked or timed out.
    pub failed: u64,
    /// Messages that became dead.
    pub died: u64,
}

impl QueueLine {
    /// The delayed messages that back off after a failed attempt.
    pub fn retrying(&self) -> u64 {
        self.health.as_ref().map_or(0, |health| health.retrying)
    }

    /// Adds the numbers of another queue. The age is the higher of the two.
    pub fn add(&mut self, other: &Self) {
        self.ready += other.ready;
        self.held_by_key += other.held_by_key;
        self.delayed += other.delayed;
        self.in_flight += other.in_flight;
        self.dead += other.dead;
        self.bytes += other.bytes;
        self.oldest_ready_ms = self.oldest_ready_ms.max(other.oldest_ready_ms);
        self.waiting = self.waiting.saturating_add(other.waiting);
        if let Some(other) = other.traffic {
            let own = self.traffic.get_or_insert_default();
            own.sent += other.sent;
            own.delivered += other.delivered;
            own.acknowledged += other.acknowledged;
            own.failed += other.failed;
            own.died += other.died;
        }
        if let Some(other) = &other.health {
            self.health.get_or_insert_default().add(other);
        }
    }
}

/// Sums up the queues of a group, and returns the first ones in an order. Queues that became empty a short while ago
/// are among them. One request scans [`crate::limits::QUEUES_RANKED_MAX`] names: repeat it with `from` for the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankQueues {
    /// The group.
    pub group: u32,
    /// Only these queues; nil for all.
    #[serde(default)]
    pub within: Option<QueueNames>,
    /// Only queues whose names contain this text.
    #[serde(default)]
    pub contains: String,
    /// The order. Queues with the same rank are ordered by name, ascending.
    #[serde(default)]
    pub by: RankBy,
    /// Whether the highest rank comes first, or the last name.
    #[serde(default)]
    pub descending: bool,
    /// Returns only queues after this position: for the next page, that of the last queue of the previous one.
    #[serde(default)]
    pub after: Option<RankPlace>,
    /// Maximum number of queues, up to [`crate::limits::QUEUES_LISTED_MAX`]; 0 for the sums alone.
    #[serde(default)]
    pub count_max: u32,
    /// `rest` of the answer before; empty at first.
    #[serde(default)]
    pub from: String,
    /// `as_of_ms` of the group's first answer, so that ages keep their rank from page to page; 0 at first.
    #[serde(default)]
    pub as_of_ms: u64,
}

/// A part of all queues.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QueueNames {
    /// The queues whose names begin so.
    Beginning(String),
    /// This queue and its partitions.
    Whole(String),
    /// This queue without its partitions.
    Alone(String),
}

impl QueueNames {
    /// The text with which all of these names begin.
    pub fn start(&self) -> &str {
        let (Self::Beginning(start) | Self::Whole(start) | Self::Alone(start)) = self;
        start
    }
}

fn need_of(within: Option<&QueueNames>) -> Need<'_> {
    match within {
        Some(QueueNames::Whole(queue) | QueueNames::Alone(queue)) => Need::On(Action::QueueLook, queue),
        Some(QueueNames::Beginning(start)) => Need::OnAll(Action::QueueLook, start),
        None => Need::OnAll(Action::QueueLook, ""),
    }
}

/// The figure of a [`QueueLine`] that gives a queue its rank.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RankBy {
    /// None: the name decides.
    #[default]
    Name,
    /// Ready messages.
    Ready,
    /// Delayed messages.
    Delayed,
    /// Messages in flight.
    InFlight,
    /// Dead messages.
    Dead,
    /// The age of the oldest ready message.
    OldestReady,
    /// Bytes of all bodies.
    Bytes,
    /// Dequeues that wait.
    Waiting,
    /// Messages that were sent.
    Sent,
    /// Delayed messages that back off after a failed attempt.
    Retrying,
    /// The other delayed messages.
    Scheduled,
}

/// A position in a ranking.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankPlace {
    /// The `rank` of a [`RankedQueue`].
    pub rank: u64,
    /// Its name.
    pub queue: String,
}

/// Answer to [`RankQueues`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueRanking {
    /// In their order.
    pub queues: Vec<RankedQueue>,
    /// Whether more queues follow in that order.
    pub more: bool,
    /// Number of queues that match, on all pages.
    pub total: u64,
    /// Their numbers added up, with the highest age.
    pub sums: QueueLine,
    /// The first name that was not scanned; empty if there is none.
    pub rest: String,
    /// The log time for which ages were ranked.
    pub as_of_ms: u64,
}

/// A queue in a ranking.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankedQueue {
    /// A number that grows with the figure of the order.
    pub rank: u64,
    /// The queue.
    pub line: QueueLine,
}

impl RankQueues {
    /// Compares two queues by rank and name. The lesser one comes first.
    pub fn order(&self, one: (u64, &str), other: (u64, &str)) -> Ordering {
        match (self.descending, self.by) {
            (false, _) => one.cmp(&other),
            (true, RankBy::Name) => other.cmp(&one),
            (true, _) => other.0.cmp(&one.0).then_with(|| one.1.cmp(other.1)),
        }
    }
}

impl QueueRanking {
    /// Adds the answer to a request. Returns whether the request, which this changes, has to be sent again.
    pub fn absorb(&mut self, part: Self, request: &mut RankQueues) -> bool {
        let count_max = request.count_max as usize;
        self.queues.extend(part.queues);
        self.queues
            .shared_sort_by(|one, other| request.order((one.rank, &one.line.queue), (other.rank, &other.line.queue)));
        self.more |= part.more || self.queues.len() > count_max;
        self.queues.truncate(count_max);
        self.total += part.total;
        self.sums.add(&part.sums);
        (self.as_of_ms, request.as_of_ms, request.from) = (part.as_of_ms, part.as_of_ms, part.rest);
        !request.from.is_empty()
    }
}

/// Counts the newest [`crate::limits::MESSAGES_EXAMINED_MAX`] dead messages of a queue by reason and note.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountDead {
    /// Name of the queue.
    pub queue: String,
}

/// Answer to [`CountDead`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadCounted {
    /// The largest first; at most [`crate::limits::DEAD_GROUPS_MAX`].
    pub groups: Vec<DeadGroup>,
    /// Whether the queue has dead messages that these groups do not count.
    pub more: bool,
}

/// Dead messages with the same reason and note. Their notes only need to have one cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadGroup {
    /// Their reason.
    pub reason: DeadReason,
    /// The reason that their last consumer gave. If those differ, their [`super::CauseGroup::cause`].
    pub note: String,
    /// Their number.
    pub count: u64,
    /// The last time of death, in milliseconds since 1970.
    pub newest_ms: u64,
    /// Up to ten of them, the highest id first.
    pub ids: Vec<u64>,
}

/// Finds dead messages by reason and note. Scans [`crate::limits::MESSAGES_EXAMINED_MAX`] at most.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindDead {
    /// Name of the queue.
    pub queue: String,
    /// Only those that died of this; nil for any.
    #[serde(default)]
    pub reason: Option<DeadReason>,
    /// Only those with exactly this note, or with this cause; nil for any.
    #[serde(default)]
    pub note: Option<String>,
    /// Only messages with a higher id: for the next page, `next` of the previous one.
    #[serde(default)]
    pub after: u64,
    /// Maximum number of messages, 1 to [`crate::limits::BATCH_MAX`]; 0 means 1.
    #[serde(default)]
    pub count_max: u32,
}

/// Answer to [`FindDead`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadFound {
    /// In ascending order.
    pub ids: Vec<u64>,
    /// The last id that was scanned, if more dead messages follow.
    pub next: Option<u64>,
}

/// A [`Redrive`] of only those dead messages that have a certain note.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedriveNoted {
    /// The queue, the other criteria, and the pace.
    pub redrive: Redrive,
    /// The whole note, or a cause; empty for the messages without a note.
    pub note: String,
}

/// Answer to [`RedriveNoted`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotedRedriven {
    /// Number of redriven messages.
    pub messages: u32,
    /// Whether more messages match. Repeat the request for them.
    pub more: bool,
}

/// Lists the consumers that hold messages of a queue or wait for some. Scans
/// [`crate::limits::MESSAGES_EXAMINED_MAX`] deliveries at most.
///
/// Errors: `QueuePartitioned`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListConsumers {
    /// Name of the queue.
    pub queue: String,
}

/// Answer to [`ListConsumers`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumers {
    /// Ordered by name; at most [`crate::limits::CONSUMERS_LISTED_MAX`].
    pub consumers: Vec<ConsumerLine>,
    /// Whether consumers or deliveries are left out.
    pub more: bool,
}

/// All consumers of a queue that have the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerLine {
    /// Their name; empty for those that give none.
    pub consumer: String,
    /// Messages in flight to them.
    pub in_flight: u64,
    /// Their dequeues that wait at the leader.
    pub waiting: u32,
}

fn name_or_empty(field: &str, name: Option<&str>) -> Result<(), Error> {
    validate::at_most(field, name.map_or(0, str::len), NAME_BYTES_MAX)
}

fn note_fits(note: Option<&str>) -> Result<(), Error> {
    validate::at_most("note", note.map_or(0, str::len), REASON_BYTES_MAX)
}

specs! {
    RankQueues { group, within, contains, by, descending, after, count_max, from, as_of_ms } {
        check: [
            name_or_empty("within", within.as_ref().map(QueueNames::start)),
            name_or_empty("contains", Some(contains)),
            name_or_empty("after", after.as_ref().map(|position| position.queue.as_str())),
            name_or_empty("from", Some(from)),
            in_range("count_max", *count_max, 0, QUEUES_LISTED_MAX as u32),
        ],
        needs: [need_of(within.as_ref())],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect::NONE,
        level: if matches!(by, RankBy::Retrying | RankBy::Scheduled) { 4 } else { 1 },
    }
    CountDead { queue } {
        check: [name("queue", queue)],
        needs: [On(QueueLook, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    // Its use is to peek at what it finds.
    FindDead { queue, reason, note, after, count_max } {
        check: [name("queue", queue), note_fits(note.as_deref()), in_range("count_max", *count_max, 0, BATCH_MAX)],
        needs: [On(QueueTake, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
    RedriveNoted { redrive, note } {
        check: [redrive.check(), note_fits(Some(note))],
        needs: [redrive],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: crate::spec::Spec::effect(redrive),
    }
    ListConsumers { queue } {
        check: [name("queue", queue)],
        needs: [On(QueueLook, queue)],
        routing: Names,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
}

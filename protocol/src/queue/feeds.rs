//! What the cluster itself sends to a queue. The sources may be in any group, so each group lists its own.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::spec::specs;
use crate::words::counted;

/// Lists the topics, queues and schedules of a group that send messages to one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListFeeds {
    /// The group.
    pub group: u32,
    /// The queue that they feed.
    pub queue: String,
    /// Its [`super::Profile::dead_to`], by which a group finds a move of dead letters back to it.
    #[serde(default)]
    pub dead_to: String,
}

/// Answer to [`ListFeeds`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Feeds {
    /// At most [`crate::limits::CAUSES_MAX`], those with the most waiting messages first.
    pub feeds: Vec<Feed>,
    /// Whether there may be others.
    pub more: bool,
}

/// A source of a queue's messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Feed {
    /// `topic`, `dead_letters`, `move` or `schedule`. Later versions add kinds.
    pub kind: String,
    /// The name of the topic, the queue or the schedule; empty if the client may not look at it.
    pub name: String,
    /// The messages that wait there for the queue. A move back to several queues counts the messages for all of them.
    pub waiting: u64,
    /// Why they do not arrive; empty if nothing holds them up.
    pub error: String,
}

impl ListFeeds {
    /// Asks this group.
    pub fn new(group: u32, queue: impl Into<String>, dead_to: impl Into<String>) -> Self {
        Self { group, queue: queue.into(), dead_to: dead_to.into() }
    }
}

impl Feeds {
    /// Adds a feed at its place in the order, and keeps the list within its limit.
    pub fn add(&mut self, feed: Feed) {
        let place = self.feeds.partition_point(|other| other.waiting >= feed.waiting);
        self.feeds.insert(place, feed);
        if self.feeds.len() > crate::limits::CAUSES_MAX {
            self.feeds.pop();
            self.more = true;
        }
    }
}

impl Feed {
    /// A topic to which the queue is subscribed.
    pub const TOPIC: &str = "topic";
    /// A queue whose dead letters move here.
    pub const DEAD_LETTERS: &str = "dead_letters";
    /// A queue with a running move.
    pub const MOVE: &str = "move";
    /// A schedule of the queue.
    pub const SCHEDULE: &str = "schedule";

    /// A feed of one of these kinds.
    pub fn new(kind: &str, name: &str, waiting: u64, error: &str) -> Self {
        Self { kind: kind.to_owned(), name: name.to_owned(), waiting, error: error.to_owned() }
    }

    /// The source in words, such as `the topic 'orders'`.
    pub fn source(&self) -> String {
        let named = |noun: &str| match self.name.as_str() {
            "" => format!("a {noun} that you may not look at"),
            name => format!("the {noun} '{name}'"),
        };
        match self.kind.as_str() {
            Self::DEAD_LETTERS => format!("the dead-letter setting of {}", named("queue")),
            Self::MOVE => format!("a move from {}", named("queue")),
            kind => named(kind),
        }
    }
}

/// A sentence for people to read.
impl fmt::Display for Feed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} sends to this queue", self.source())?;
        if self.waiting > 0 {
            write!(formatter, ", and {} there", counted(self.waiting, "message waits", "messages wait"))?;
        }
        if self.error.is_empty() { Ok(()) } else { write!(formatter, ": {}", self.error) }
    }
}

specs! {
    ListFeeds { group, queue, dead_to } {
        check: [name("queue", queue), at_most("dead_to", dead_to.len(), NAME_BYTES_MAX)],
        needs: [On(QueueLook, queue)],
        routing: Group(*group),
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: true },
        effect: Effect::NONE,
    }
}

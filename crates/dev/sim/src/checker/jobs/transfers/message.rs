//! What the checker knows about one stay of a job in a queue, and about the moves that may end it.

use std::collections::BTreeSet;

use bytes::Bytes;
use trine_protocol::queue::{BatchMessage, EnqueueOptions, Header, JobPlace, MessageState};

use super::Name;
use crate::workload::transfers::whole;

/// What a job keeps wherever it goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) body: Bytes,
    pub(super) options: EnqueueOptions,
    pub(super) unique: Option<String>,
    keep_ms: u64,
    routing_key: Option<String>,
}

fn header(message: &BatchMessage, name: &str) -> Option<String> {
    Header::find(&message.headers, name).map(str::to_owned)
}

impl Content {
    pub(super) fn of(message: &BatchMessage) -> Self {
        let job = message.job.clone().unwrap_or_default();
        Self {
            body: message.body.clone(),
            options: EnqueueOptions { dedup_id: String::new(), ..*message.options.clone().unwrap_or_default() },
            unique: job.unique.map(|unique| unique.key).or_else(|| header(message, Header::UNIQUE)),
            keep_ms: job.keep_ms,
            routing_key: header(message, Header::ROUTING_KEY),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Transit {
    /// None for a job that goes back to a queue of its past without being a dead letter.
    pub(super) to: Option<String>,
    /// Whether the earlier jobs with its key go to the same place, if they are wanted too.
    pub(super) keeps_order: bool,
    /// Where it has arrived.
    pub(super) copy: Option<JobPlace>,
    pub(super) is_purged: bool,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) queue: Name,
    pub(super) content: Content,
    pub(super) died_in: Option<String>,
    pub(super) died_of: Option<String>,
    pub(super) signals: BTreeSet<String>,
    /// The subscription that has brought it here.
    pub(super) subscription: Option<usize>,
    /// Its state and the token of its last delivery, when a peek last showed it.
    pub(super) state: MessageState,
    pub(super) token: u64,
    /// Whether it has been in any other state than ready, so that a move task may have passed it.
    pub(super) was_unready: bool,
    /// Set while no consumer can reach it.
    pub(super) transit: Option<Transit>,
}

impl Message {
    pub(super) fn new(queue: Name, sent: &BatchMessage) -> Self {
        Self {
            queue,
            content: Content::of(sent),
            died_in: header(sent, Header::DIED_IN),
            died_of: header(sent, Header::DIED_OF),
            ..Self::default()
        }
    }

    /// Whether this message has to arrive before a later one of its queue.
    pub(super) fn goes_before(&self, later: &Self) -> bool {
        let key = &self.content.options.key;
        let has_same_key = self.queue == later.queue && !key.is_empty() && *key == later.content.options.key;
        let is_wanted_too = (&self.died_in, &self.died_of) == (&later.died_in, &later.died_of);
        // A job stays behind if its unique key is held at the target.
        let may_stay = self.was_unready || self.content.unique.is_some();
        let has_left = self.transit.as_ref().is_some_and(|transit| transit.copy.is_some() || transit.is_purged);
        has_same_key && is_wanted_too && !may_stay && !has_left
    }
}

/// A move task that runs, and is not cancelled.
#[derive(Debug)]
pub(super) struct RunningMove {
    /// The first id that it does not take.
    pub(super) number: u64,
    /// None if it takes jobs back.
    pub(super) to: Option<String>,
    pub(super) cause: Option<String>,
    pub(super) source: Option<String>,
}

impl RunningMove {
    pub(super) fn wants(&self, id: u64, message: &Message) -> bool {
        let has_cause = self.cause.is_none() || self.cause == message.died_of;
        let has_source = match (&self.source, &message.died_in) {
            (Some(source), Some(died_in)) => source == whole(died_in),
            _ => true,
        };
        id < self.number && has_cause && has_source
    }

    /// Whether it may not complete without this message.
    pub(super) fn owes(&self, id: u64, message: &Message) -> bool {
        let is_source_known = self.source.is_none() || message.died_in.is_some();
        let is_purged = message.transit.as_ref().is_some_and(|transit| transit.is_purged);
        self.wants(id, message) && is_source_known && !message.was_unready && !is_purged
    }
}

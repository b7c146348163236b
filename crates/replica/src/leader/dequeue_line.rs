//! The dequeues that wait at one queue, indexed so that choosing some costs nothing for the others.
//!
//! Thousands of idle consumers may wait at a queue, and the leader chooses among them for every message.

use std::collections::BTreeSet;

use trine_protocol::Request;
use trine_protocol::queue::{IfQueue, Receive};

/// How far a dequeue is on its way to messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It gets the next messages in its turn.
    Idle,
    /// Its node has not repeated it in time, so it is passed over until the node does.
    Silent,
    /// Messages are kept for it while the leader waits for a repeat. Its node last sent it at this instant.
    Probed { heard_us: u64 },
    /// Its entry is in the log, but not applied yet.
    Proposed,
}

/// The tickets of the dequeues at one queue. A lower ticket has arrived earlier.
#[derive(Debug, Default)]
pub(super) struct DequeueLine {
    pub(super) all: BTreeSet<u64>,
    pub(super) idle: BTreeSet<u64>,
    /// The probed ones, by the instant at which they were last heard.
    pub(super) probed: BTreeSet<(u64, u64)>,
    pub(super) proposed: BTreeSet<u64>,
    /// How many messages the probed and the proposed ones may take.
    pub(super) promised: u64,
    /// The idle receives that have a condition. Those whose condition fails are answered at once, so few conditions stay.
    by_condition: Vec<(IfQueue, BTreeSet<u64>)>,
    /// The idle receives that have a name, under which an earlier receive may have taken messages.
    pub(super) named: BTreeSet<u64>,
}

/// How many of the queue's messages a dequeue may take.
pub(super) fn messages_for(request: &Request) -> u64 {
    request.dequeue().map_or(1, |dequeue| dequeue.count_max.max(1)).into()
}

impl DequeueLine {
    /// Adds a dequeue to the indexes of a stage.
    pub(super) fn enter(&mut self, ticket: u64, stage: Stage, request: &Request) {
        match stage {
            Stage::Idle => self.enter_idle(ticket, request),
            Stage::Silent => {}
            Stage::Probed { heard_us } => {
                self.probed.insert((heard_us, ticket));
                self.promised += messages_for(request);
            }
            Stage::Proposed => {
                self.proposed.insert(ticket);
                self.promised += messages_for(request);
            }
        }
    }

    /// Removes a dequeue from the indexes of a stage.
    pub(super) fn leave(&mut self, ticket: u64, stage: Stage, request: &Request) {
        match stage {
            Stage::Idle => {
                self.idle.remove(&ticket);
                self.named.remove(&ticket);
                self.by_condition.retain_mut(|(_, tickets)| {
                    tickets.remove(&ticket);
                    !tickets.is_empty()
                });
            }
            Stage::Silent => {}
            Stage::Probed { heard_us } => {
                self.probed.remove(&(heard_us, ticket));
                self.promised -= messages_for(request);
            }
            Stage::Proposed => {
                self.proposed.remove(&ticket);
                self.promised -= messages_for(request);
            }
        }
    }

    fn enter_idle(&mut self, ticket: u64, request: &Request) {
        self.idle.insert(ticket);
        let Request::Receive(receive) = request else { return };
        if !receive.attempt.is_empty() {
            self.named.insert(ticket);
        }
        let Some(condition) = receive.if_queue else { return };
        match self.by_condition.iter_mut().find(|(known, _)| *known == condition) {
            Some((_, tickets)) => drop(tickets.insert(ticket)),
            None => self.by_condition.push((condition, BTreeSet::from([ticket]))),
        }
    }

    /// The idle receives whose condition fails. `answers_at_once` says so of a receive that has no name.
    pub(super) fn refused(&self, answers_at_once: impl Fn(&Receive) -> bool) -> impl Iterator<Item = u64> {
        let fails = move |condition| answers_at_once(&Receive { if_queue: Some(condition), ..Receive::default() });
        let failed = self.by_condition.iter().filter(move |(condition, _)| fails(*condition));
        failed.flat_map(|(_, tickets)| tickets).copied()
    }
}

//! Keeps the order of commands on their way to the leader.
//!
//! Messages that one connection sends to one queue must keep their order, although commands are lost, repeated, or
//! rejected by an overloaded leader. So a node numbers the commands that it sends to a leader: each has a *stream* and
//! a position in it, from 1. The leader accepts a position only after all before it, and otherwise answers
//! [`GroupMessage::OutOfOrder`](crate::message::GroupMessage::OutOfOrder). The node then starts a new stream with
//! all commands that have no answer, oldest first.
//!
//! ```text
//!   node ── 7.1 A, 7.2 B (lost), 7.3 C ──▶ leader: accepts A, C is out of order
//!   node ◀── out of order: 7 ──            pauses
//!   node ── 8.1 B, 8.2 C, 8.3 D ──▶        accepts B, C, D
//! ```
//!
//! A leader that is overloaded loses one stream after the other, and each new one brings all commands again. So the
//! pause before the next stream doubles each time that a stream is lost soon after it began.
//!
//! # Invariants
//! - A leader that accepts a position has accepted all lower ones of the stream. A new leader knows no stream, so each
//!   node starts a new one.
//! - A stream in which a command was rejected for good accepts nothing new. So no late duplicate executes a command
//!   whose client was told that it was not executed.
//! - An accepted position is accepted again: the command has a (session, sequence), and the log executes it once.
//!
//! # Caveats
//! - One lost command delays everything that its node has sent to the group since, by a pause and a round trip.
//! - While a node opens its own session, commands in that session and commands in clients' sessions are not ordered
//!   among each other.

use std::collections::{BTreeMap, VecDeque};

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;

/// Position of a command among those that its node sends to one leader. Position 0 has no order: it is always accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Position {
    /// Number of the stream. No other stream of the node has it.
    pub stream: u64,
    /// From 1.
    pub position: u64,
}

/// The sender's side: the current stream of this node.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    last: Position,
    /// The highest position of the stream that the leader has answered.
    answered: u64,
    /// When the next stream starts, because a command of this one is missing.
    restart_us: Option<u64>,
    /// When the current stream started.
    began_us: u64,
    /// Streams in a row that were lost soon after they began.
    short_lived: u32,
}

/// A stream that lives for less than this many of the shortest pauses is short-lived.
const SHORT_LIFE_PAUSES: u64 = 50;
/// How often the pause doubles at most.
const DOUBLINGS_MAX: u32 = 5;

impl Outgoing {
    /// `first` must not be near the streams of earlier runs of the node.
    pub(crate) fn new(first: u64) -> Self {
        Self { last: Position { stream: first, position: 0 }, ..Self::default() }
    }

    /// The position of the next command. None if a new stream is about to start; the command then waits for that.
    pub(crate) fn next(&mut self) -> Option<Position> {
        if self.restart_us.is_some() {
            return None;
        }
        self.last.position += 1;
        Some(self.last)
    }

    /// Whether a position belongs to the current stream.
    pub(crate) fn is_current(&self, position: Position) -> bool {
        self.restart_us.is_none() && position.stream == self.last.stream
    }

    /// Notes that the leader has answered the command at this position.
    pub(crate) fn note_answer(&mut self, position: Position) {
        if position.stream == self.last.stream {
            self.answered = self.answered.max(position.position);
        }
    }

    /// Whether a position belongs to the current stream, and the leader has answered neither it nor a later one.
    pub(crate) fn is_beyond_answers(&self, position: Position) -> bool {
        self.is_current(position) && position.position > self.answered
    }

    /// Starts a new stream.
    pub(crate) fn begin(&mut self, now_us: u64) {
        self.last = Position { stream: self.last.stream + 1, position: 0 };
        self.answered = 0;
        self.restart_us = None;
        self.began_us = now_us;
    }

    /// Schedules a new stream after a pause, because the leader misses a command of this one.
    pub(crate) fn lost(&mut self, stream: u64, now_us: u64, pause_us: u64) {
        if stream != self.last.stream || self.restart_us.is_some() {
            return;
        }
        let short = now_us < self.began_us + SHORT_LIFE_PAUSES * pause_us;
        self.short_lived = if short { (self.short_lived + 1).min(DOUBLINGS_MAX + 1) } else { 0 };
        let doublings = self.short_lived.saturating_sub(1);
        self.restart_us = Some(now_us + (pause_us << doublings));
    }

    /// Whether it is time to start the next stream.
    pub(crate) fn is_due(&self, now_us: u64) -> bool {
        self.restart_us.is_some_and(|restart_us| restart_us <= now_us)
    }
}

/// Closed streams that are remembered for each node. Late duplicates of rejected commands arrive while theirs is still
/// remembered.
const CLOSED_MAX: usize = 16;

/// The leader's side: how far the leader has accepted each node's stream.
#[derive(Debug, Default)]
pub(crate) struct Incoming {
    accepted: BTreeMap<NodeId, Position>,
    /// The last streams of each node in which a command was rejected for good.
    closed: BTreeMap<NodeId, VecDeque<u64>>,
}

impl Incoming {
    /// Whether a command can be accepted now.
    pub(crate) fn admits(&self, from: NodeId, at: Position) -> bool {
        let accepted = self.accepted.get(&from).filter(|accepted| accepted.stream == at.stream);
        let closed = self.closed.get(&from).is_some_and(|streams| streams.contains(&at.stream));
        let last_accepted = accepted.map_or(0, |accepted| accepted.position);
        // A closed stream accepts only duplicates.
        let position_max = if closed { last_accepted } else { last_accepted + 1 };
        bugs::has(Bug::CommandsTakenOutOfOrder) || at.position <= position_max
    }

    /// Whether this command was accepted before, and so is in the log.
    pub(crate) fn has(&self, from: NodeId, at: Position) -> bool {
        let accepted = self.accepted.get(&from).filter(|accepted| accepted.stream == at.stream);
        accepted.is_some_and(|accepted| (1..=accepted.position).contains(&at.position))
    }

    /// Notes that a command is in the log.
    pub(crate) fn accept(&mut self, from: NodeId, at: Position) {
        if at.position == 0 {
            return;
        }
        let accepted = self.accepted.entry(from).or_default();
        if accepted.stream != at.stream || accepted.position < at.position {
            *accepted = at;
        }
    }

    /// Closes the stream of a command that was rejected for good. Neither a late duplicate of it nor a later command of
    /// the stream is accepted; the later ones come again in the next stream.
    pub(crate) fn close(&mut self, from: NodeId, at: Position) {
        if at.position == 0 {
            return;
        }
        let closed = self.closed.entry(from).or_default();
        if !closed.contains(&at.stream) {
            closed.push_back(at.stream);
        }
        if closed.len() > CLOSED_MAX {
            closed.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node() -> NodeId {
        NodeId::numbered(1)
    }

    fn at(stream: u64, position: u64) -> Position {
        Position { stream, position }
    }

    #[test]
    fn after_a_refusal_a_stream_takes_nothing_new_and_the_next_does() {
        let mut incoming = Incoming::default();
        incoming.accept(node(), at(7, 1));
        incoming.close(node(), at(7, 2));
        assert!(!incoming.admits(node(), at(7, 2)), "a late duplicate");
        assert!(incoming.admits(node(), at(7, 1)), "it is in the log");
        assert!(incoming.admits(node(), at(8, 1)));
        incoming.accept(node(), at(8, 1));
        incoming.close(node(), at(9, 1));
        assert!(!incoming.admits(node(), at(9, 1)), "a late duplicate of a stream's first");
        assert!(!incoming.admits(node(), at(7, 1)), "of a stream before the last");
        for stream in 20..40 {
            incoming.close(node(), at(stream, 1));
        }
        assert_eq!(incoming.closed[&node()].len(), CLOSED_MAX);
    }

    #[test]
    fn a_leader_takes_positions_in_order_and_again_but_never_one_too_early() {
        let mut incoming = Incoming::default();
        assert!(!incoming.admits(node(), at(7, 2)));
        for position in 1..=3 {
            assert!(incoming.admits(node(), at(7, position)));
            incoming.accept(node(), at(7, position));
        }
        assert!(incoming.admits(node(), at(7, 1)));
        incoming.accept(node(), at(7, 1));
        assert!(incoming.has(node(), at(7, 3)) && !incoming.has(node(), at(7, 4)) && !incoming.has(node(), at(6, 1)));
        assert!(incoming.admits(node(), at(7, 4)) && !incoming.admits(node(), at(7, 5)));
        assert!(incoming.admits(node(), at(0, 0)));
        incoming.accept(node(), at(0, 0));
        assert!(incoming.admits(node(), at(7, 4)));
        incoming = Incoming::default();
        assert!(!incoming.admits(node(), at(7, 4)));
    }

    #[test]
    fn a_new_stream_begins_at_its_first_position() {
        let mut incoming = Incoming::default();
        incoming.accept(node(), at(7, 1));
        assert!(!incoming.admits(node(), at(8, 2)));
        assert!(incoming.admits(node(), at(8, 1)));
        incoming.accept(node(), at(8, 1));
        assert!(!incoming.admits(node(), at(7, 2)));
    }

    #[test]
    fn a_stream_that_lost_its_order_waits_and_a_word_about_an_older_one_is_nothing() {
        let mut outgoing = Outgoing::new(5);
        assert_eq!((outgoing.next(), outgoing.next()), (Some(at(5, 1)), Some(at(5, 2))));
        outgoing.lost(4, 0, 10);
        assert!(outgoing.is_current(at(5, 2)) && !outgoing.is_due(u64::MAX));
        outgoing.lost(5, 0, 10);
        outgoing.lost(5, 20, 10);
        assert!(!outgoing.is_current(at(5, 2)) && outgoing.next().is_none());
        assert!(!outgoing.is_due(9) && outgoing.is_due(10));
        outgoing.begin(10);
        assert_eq!(outgoing.next(), Some(at(6, 1)));
    }

    #[test]
    fn streams_that_are_lost_one_after_the_other_come_ever_more_slowly() {
        let mut outgoing = Outgoing::new(1);
        let mut now_us = 1_000_000;
        let mut pause = |outgoing: &mut Outgoing, lives_us: u64| {
            outgoing.begin(now_us);
            now_us += lives_us;
            outgoing.lost(outgoing.last.stream, now_us, 10);
            let lost_us = now_us;
            while !outgoing.is_due(now_us) {
                now_us += 1;
            }
            now_us - lost_us
        };
        assert_eq!([(); 8].map(|()| pause(&mut outgoing, 1)), [10, 20, 40, 80, 160, 320, 320, 320]);
        assert_eq!([(); 2].map(|()| pause(&mut outgoing, 500)), [10, 10], "these have lived for a while");
    }
}

//! Which ready message goes first: the one with the highest priority, and among equals the oldest.
//!
//! If a message is delivered for the first time, it was ready from its enqueue until then. So a dequeue in between must
//! have delivered only messages that go before it. That dequeue must also have taken as many as it asked for, or it
//! would have taken this one too.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::checker::Check;

/// A ready message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ready {
    pub(super) priority: u8,
    pub(super) id: u64,
    /// When it was known to be accepted.
    pub(super) known_us: u64,
}

impl Ready {
    /// The message with the smallest position goes first.
    pub(super) fn position(&self) -> (Reverse<u8>, u64) {
        (Reverse(self.priority), self.id)
    }
}

/// The messages dequeued from one queue.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// For each dequeue's log index: the last message that it delivered, and whether it delivered as many as it was
    /// asked for.
    taken: BTreeMap<u64, (Ready, bool)>,
    /// For each dequeue's log index: the messages that it delivered for the first time and that were ready since their
    /// enqueue.
    firsts: BTreeMap<u64, Vec<Ready>>,
    /// Dequeues that found nothing: when each was sent and answered.
    empty: Vec<(u64, u64)>,
}

impl Order {
    /// A dequeue found nothing in a queue that was not paused.
    pub(super) fn found_nothing(&mut self, sent_us: u64, answered_us: u64) {
        self.empty.push((sent_us, answered_us));
    }

    /// The dequeue at this log index delivered messages, `last` being the last of them.
    pub(super) fn handed_out(&mut self, at: u64, last: Ready, all_asked_for: bool) -> Check {
        self.taken.insert(at, (last, all_asked_for));
        let later = self.firsts.range(at + 1..).flat_map(|(_, firsts)| firsts);
        later.filter(|first| first.id < at).try_for_each(|first| check_left_behind(at, last, all_asked_for, first))
    }

    /// The dequeue at this log index delivered a message for the first time, which was ready since its enqueue.
    pub(super) fn first_delivery(&mut self, at: u64, sent_us: u64, first: Ready) -> Check {
        self.firsts.entry(at).or_default().push(first);
        // An id is at or above the index of its entry, so all of these came after the enqueue.
        let between = self.taken.range(at.min(first.id + 1)..at);
        between.into_iter().try_for_each(|(earlier, (last, all))| check_left_behind(*earlier, *last, *all, &first))?;
        let in_vain = |(from_us, to_us): &&(u64, u64)| first.known_us < *from_us && *to_us < sent_us;
        match self.empty.iter().find(in_vain) {
            Some((from_us, _)) => Err(format!("{} was ready, and a dequeue at {from_us} us found nothing", first.id)),
            None => Ok(()),
        }
    }
}

/// Checks a dequeue that left a ready message. It must have taken as many as it was asked for, and all of them must go
/// before that message.
fn check_left_behind(at: u64, last: Ready, all_asked_for: bool, left: &Ready) -> Check {
    if !all_asked_for {
        return Err(format!("{} was ready, and token {at} took fewer than it was asked for", left.id));
    }
    if last.position() > left.position() {
        return Err(format!(
            "{} of priority {} was ready, and token {at} took {} of priority {}",
            left.id, left.priority, last.id, last.priority
        ));
    }
    Ok(())
}

//! The last changes of state on this node, with their causes, for a person who asks about a key.

use std::collections::VecDeque;

use trine_protocol::cache::{Explained, Transition};
use trine_protocol::limits::TRANSITIONS_MAX;
use trine_protocol::placement;

use super::slot::State;
use super::{Agent, AgentTurn};

/// Changes that one group on one node remembers, of all keys together.
const REMEMBERED_MAX: usize = 4_096;

/// The last changes, and the cause of the next ones.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentChanges {
    changes: VecDeque<Change>,
    now_us: u64,
    cause: &'static str,
}

#[derive(Clone, Copy, Debug)]
struct Change {
    at_us: u64,
    /// The key's hash.
    key: u64,
    from: &'static str,
    to: &'static str,
    cause: &'static str,
}

impl RecentChanges {
    /// Names the cause of the changes that follow.
    pub(super) fn set_cause(&mut self, now_us: u64, cause: &'static str) {
        self.now_us = now_us;
        self.cause = cause;
    }

    /// Notes that a key changes its state. Successive changes with one cause count as one.
    pub(super) fn note(&mut self, key: &str, from: &'static str, to: &'static str) {
        let key = placement::hash(key.as_bytes());
        let at_us = self.now_us;
        let cause = self.cause;
        if let Some(last) = self.changes.back_mut()
            && (last.key, last.at_us, last.cause, last.to) == (key, at_us, cause, from)
        {
            last.to = to;
            if last.from == to {
                self.changes.pop_back();
            }
            return;
        }
        if from == to {
            return;
        }
        if self.changes.len() == REMEMBERED_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(Change { at_us, key, from, to, cause });
    }

    fn of(&self, key: &str, now_us: u64) -> Vec<Transition> {
        let hash = placement::hash(key.as_bytes());
        let newest = self.changes.iter().rev().filter(|change| change.key == hash).take(TRANSITIONS_MAX);
        let mut transitions: Vec<Transition> = newest
            .map(|change| Transition {
                ago_ms: now_us.saturating_sub(change.at_us) / 1_000,
                from: change.from.to_owned(),
                to: change.to.to_owned(),
                why: change.cause.to_owned(),
            })
            .collect();
        transitions.reverse();
        transitions
    }
}

impl Agent {
    /// Names the cause of the changes that follow in this turn.
    pub(super) fn set_cause(&mut self, turn: &AgentTurn<'_>, cause: &'static str) {
        self.history.set_cause(turn.now_us, cause);
    }

    /// Explains the state of a key on this node.
    pub fn explain(&self, key: &str, now_us: u64) -> Explained {
        let slot = self.lines.get(key);
        let version = match slot.map(|slot| &slot.state) {
            Some(State::Clean(clean)) => Some(clean.value.version),
            Some(State::Owned(owned)) => Some(owned.value.version),
            Some(State::Leaving(leaving)) => Some(leaving.value.version),
            _ => None,
        };
        let waiting = slot.map_or(0, |slot| slot.waiting.len()) + self.filling(key);
        Explained {
            node: self.node.to_string(),
            group: self.group.0,
            state: self.state_name(key).to_owned(),
            version,
            dirty: slot.is_some_and(|slot| slot.state.dirty_value().is_some()),
            waiting: u32::try_from(waiting).unwrap_or(u32::MAX),
            lease_ms: self.lease_left_us(now_us) / 1_000,
            transitions: self.history.of(key, now_us),
            home: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_of_one_change_are_one_and_what_leads_back_is_none() {
        let mut history = RecentChanges::default();
        history.set_cause(1_000, "SnoopInv");
        history.note("k", "M", "I");
        history.note("k", "I", "MI");
        history.note("other", "S", "I");
        history.set_cause(5_000, "Get");
        history.note("k", "MI", "I");
        history.note("k", "I", "MI");
        let texts = |history: &RecentChanges| -> Vec<String> {
            let of = history.of("k", 9_000);
            of.iter().map(|it| format!("{} {}>{} {}", it.ago_ms, it.from, it.to, it.why)).collect()
        };
        assert_eq!(texts(&history), ["8 M>MI SnoopInv"]);
        for number in 0..REMEMBERED_MAX as u64 {
            history.set_cause(6_000 + number, "again");
            history.note("k", "I", "S");
        }
        assert_eq!(history.changes.len(), REMEMBERED_MAX);
        assert_eq!(texts(&history).len(), TRANSITIONS_MAX);
    }
}

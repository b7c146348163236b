//! The writes of a replica to the log. Raft and the cache's journal share them, and learn when each is durable.

use std::collections::VecDeque;

use trine_primitives::ids::Now;
use trine_raft::Persist;

use crate::durability::Durability;
use crate::effect::Write;
use crate::group::Group;
use crate::step::Step;

/// The durable part of raft's writes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Durable {
    /// All writes up to this one.
    Writes(u64),
    /// The terms and votes of all writes up to this one.
    Votes(u64),
}

/// A write that is not durable yet, with the notices that raft and the agent get once it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unflushed {
    pub(crate) sequence: u64,
    raft: Option<Durable>,
    /// The agent's records up to this one are in this write, or in an earlier one.
    pub(crate) ticket: u64,
    /// When it was handed out, if it has records of the cache's journal.
    pub(crate) journal_since_us: Option<u64>,
}

/// The writes of a replica, numbered from 1.
#[derive(Debug, Default)]
pub(super) struct Writes {
    last: u64,
    /// Those that are not durable yet, oldest first.
    unflushed: VecDeque<Unflushed>,
}

impl Writes {
    pub(super) fn are_durable(&self) -> bool {
        self.unflushed.is_empty()
    }
}

impl Durability {
    pub(crate) fn unflushed_count(&self) -> usize {
        self.writes.unflushed.len()
    }

    /// The sequence of the oldest write with records of the cache's journal that is not durable yet.
    pub(crate) fn oldest_of_journal(&self) -> Option<u64> {
        self.writes.unflushed.iter().find(|write| write.journal_since_us.is_some()).map(|write| write.sequence)
    }

    /// Numbers a write and hands it out.
    pub(super) fn write(&mut self, step: &mut Step, mut write: Write, raft: Option<Durable>) {
        self.writes.last += 1;
        write.sequence = self.writes.last;
        let ticket = self.writes.unflushed.back().map_or(0, |unflushed| unflushed.ticket);
        self.writes.unflushed.push_back(Unflushed { sequence: self.writes.last, raft, ticket, journal_since_us: None });
        // A plain `push` would allocate room for four writes, which is too large for the allocator's fast path.
        step.effects.persist.reserve_exact(1);
        step.effects.persist.push(write);
    }

    /// Hands out a write of raft. While a snapshot is being restored, only its term and vote leave: the next leader
    /// waits for them, and they do not depend on the snapshot.
    pub(crate) fn write_raft(&mut self, group: &Group, step: &mut Step, mut persist: Persist) {
        let sequence = persist.sequence;
        let Some(restoring) = &mut self.restoring else {
            let write = Write { raft: Some(persist), ..empty_write(group) };
            return self.write(step, write, Some(Durable::Writes(sequence)));
        };
        // The held write must not keep the term and vote: it is written later, and would overwrite newer ones.
        let hard_state = persist.hard_state.take();
        restoring.held.push(persist);
        if hard_state.is_some() {
            let ahead = Persist { sequence, hard_state, ..Persist::default() };
            let write = Write { raft: Some(ahead), ..empty_write(group) };
            self.write(step, write, Some(Durable::Votes(sequence)));
        }
    }

    /// Hands out the step's records of the cache's journal. `ticket` is the agent's number for the last one.
    pub(crate) fn write_journal(&mut self, group: &Group, step: &mut Step, ticket: u64) {
        if !step.journal.is_empty() {
            let journal = std::mem::take(&mut step.journal);
            match step.effects.persist.last_mut() {
                Some(write) => write.journal.extend(journal),
                None => self.write(step, Write { journal, ..empty_write(group) }, None),
            }
        }
        // The step's last write makes all journal records so far durable.
        if let Some(write) = step.effects.persist.last()
            && let Some(unflushed) = self.writes.unflushed.back_mut()
            && write.sequence == unflushed.sequence
        {
            unflushed.ticket = ticket;
            unflushed.journal_since_us = if write.journal.is_empty() { None } else { Some(step.now.mono_us) };
        }
    }

    /// Takes the oldest write if its sequence is at most `durable`, and tells raft.
    pub(crate) fn take_durable(&mut self, group: &mut Group, now: Now, durable: u64) -> Option<Unflushed> {
        let write = *self.writes.unflushed.front().filter(|write| write.sequence <= durable)?;
        self.writes.unflushed.pop_front();
        match write.raft {
            Some(Durable::Writes(sequence)) => group.raft.persisted(now, sequence),
            Some(Durable::Votes(sequence)) => group.raft.votes_persisted(now, sequence),
            None => {}
        }
        Some(write)
    }
}

pub(super) fn empty_write(group: &Group) -> Write {
    Write { group: group.setup.group, sequence: 0, raft: None, journal: Vec::new(), compact: None }
}

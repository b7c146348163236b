//! Runs everything that follows from an input: bus messages, raft, writes to disk.

use std::collections::VecDeque;

use crate::raft::Persist;

use crate::node::effect::Write;
use crate::node::message::GroupMessage;
use crate::node::{Replica, Step};

/// The durable part of raft's writes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Durable {
    /// All writes up to this one.
    Writes(u64),
    /// The terms and votes of all writes up to this one.
    Votes(u64),
}

/// A write that is not durable yet, with the notices that raft and the agent get once it is.
#[derive(Clone, Copy, Debug)]
struct Unflushed {
    sequence: u64,
    raft: Option<Durable>,
    ticket: u64,
    /// When it was handed out, if it has records of the cache's journal.
    journal_since_us: Option<u64>,
}

/// The writes of a replica, numbered from 1.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    last: u64,
    /// Those that are not durable yet, oldest first.
    unflushed: VecDeque<Unflushed>,
}

impl Writes {
    pub(crate) fn are_durable(&self) -> bool {
        self.unflushed.is_empty()
    }

    pub(crate) fn unflushed_count(&self) -> usize {
        self.unflushed.len()
    }

    /// The sequence of the oldest write with records of the cache's journal that is not durable yet.
    pub(crate) fn oldest_of_journal(&self) -> Option<u64> {
        self.unflushed.iter().find(|write| write.journal_since_us.is_some()).map(|write| write.sequence)
    }
}

impl Replica {
    pub(crate) fn persisted(&mut self, step: &mut Step, sequence: u64) {
        while let Some(&write) = self.writes.unflushed.front()
            && write.sequence <= sequence
        {
            self.writes.unflushed.pop_front();
            if let Some(since_us) = write.journal_since_us {
                self.health.journal_written(write.sequence, step.now.mono_us.saturating_sub(since_us));
            }
            match write.raft {
                Some(Durable::Writes(raft)) => self.member.raft.persisted(step.now, raft),
                Some(Durable::Votes(raft)) => self.member.raft.votes_persisted(step.now, raft),
                None => {}
            }
            self.with_agent(step, |agent, turn| agent.flushed(turn, write.ticket));
        }
    }

    /// Runs the bus and raft until nothing more follows, then hands out the journal and a checkpoint if one is due.
    pub(crate) fn settle(&mut self, step: &mut Step) {
        loop {
            self.settle_bus(step);
            self.propose_batched(step);
            self.serve_arriving(step);
            let may_have_more = self.raft_ready(step);
            if !may_have_more && step.is_quiet() {
                break;
            }
        }
        if !step.journal.is_empty() {
            let journal = std::mem::take(&mut step.journal);
            match step.effects.persist.last_mut() {
                Some(write) => write.journal.extend(journal),
                None => self.write(step, Write { journal, ..self.empty_write() }, None),
            }
        }
        // The step's last write makes all journal records so far durable.
        if let Some(write) = step.effects.persist.last()
            && let Some(unflushed) = self.writes.unflushed.back_mut()
            && write.sequence == unflushed.sequence
        {
            unflushed.ticket = self.agent.ticket();
            unflushed.journal_since_us = if write.journal.is_empty() { None } else { Some(step.now.mono_us) };
        }
        self.checkpoint_if_due(step);
    }

    /// Runs the bus until nothing more follows, but leaves raft's output for later.
    pub(crate) fn settle_bus(&mut self, step: &mut Step) {
        loop {
            self.follow_leader(step);
            self.update_redis(step);
            self.deliver_bus(step);
            self.propose_for_home(step);
            self.serve_watches(step);
            if step.is_quiet() {
                break;
            }
        }
    }

    pub(crate) fn empty_write(&self) -> Write {
        Write { group: self.setup.group, sequence: 0, raft: None, journal: Vec::new(), compact: None }
    }

    /// Numbers a write and hands it out.
    pub(crate) fn write(&mut self, step: &mut Step, mut write: Write, raft: Option<Durable>) {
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
    pub(crate) fn write_raft(&mut self, step: &mut Step, mut persist: Persist) {
        let sequence = persist.sequence;
        let Some(restoring) = &mut self.member.restoring else {
            let write = Write { raft: Some(persist), ..self.empty_write() };
            return self.write(step, write, Some(Durable::Writes(sequence)));
        };
        // The held write must not keep the term and vote: it is written later, and would overwrite newer ones.
        let hard_state = persist.hard_state.take();
        restoring.held.push(persist);
        if hard_state.is_some() {
            let ahead = Persist { sequence, hard_state, ..Persist::default() };
            let write = Write { raft: Some(ahead), ..self.empty_write() };
            self.write(step, write, Some(Durable::Votes(sequence)));
        }
    }

    /// Carries out raft's pending output. Returns whether that may have led to more.
    fn raft_ready(&mut self, step: &mut Step) -> bool {
        let member = &mut self.member;
        let Some(ready) = member.raft.ready_if_any(step.now) else { return false };
        let only_leaves = ready.only_leaves();
        let last_index = member.raft.last_index();
        member.wants_snapshot |= ready.snapshot_wanted;
        self.begin_snapshot_io(step, ready.piece_wanted, ready.discard, ready.stage);
        step.effects.send.reserve_exact(ready.messages.len());
        for (to, message) in ready.messages {
            step.send(to, GroupMessage::Raft(message));
        }
        if let Some(snapshot) = ready.restore {
            // First, because the write that carries the snapshot has to wait until the restore is done.
            self.begin_restore(step, &snapshot);
        }
        if let Some(persist) = ready.persist {
            self.write_raft(step, persist);
        }
        let applied_term = self.member.machine.applied().term;
        for entry in ready.committed {
            self.apply(step, &entry);
        }
        if self.member.machine.applied().term != applied_term {
            self.join_new_home(step);
        }
        self.wake_dequeues(step);
        for ticket in ready.reads {
            self.answer_read(step, ticket);
        }
        !only_leaves || self.member.raft.last_index() != last_index
    }
}

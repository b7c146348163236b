//! The operations of this node's clients, and the writes and write-backs that follow from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_protocol::cache::{Added, Got, LineState, Source, TtlGot, Version, Written, WrittenBack};
use trine_protocol::{Error, ErrorCode, Response};

use super::large::{has_large_value, is_large};
use super::slot::{CacheOperation, Callers, Clean, Leaving, Owned, Reading, State, UnflushedWrite, Writing};
use super::{Agent, AgentTurn};
use crate::eviction::Visits;
use crate::journal::JournalRecord;
use crate::line::Line;
use crate::message::{Snooped, ToHome, Versioned, WriteId};
use crate::mutation::{Mutation, NewValue};

impl Agent {
    /// Takes a client's operation. The answer comes in [`super::AgentOut::reply`], now or later.
    pub fn operation(&mut self, turn: &mut AgentTurn<'_>, caller: u64, key: &str, mut operation: CacheOperation) {
        if let CacheOperation::Write(mutation) = &mut operation {
            mutation.through |= self.config.through.iter().any(|prefix| key.starts_with(prefix.as_str()));
        }
        self.check_lapse(turn);
        self.set_cause(turn, operation.name());
        if self.valid_tag(turn.now_us).is_none() {
            let error = self.no_lease();
            return turn.out.reply.push((caller, Err(error)));
        }
        if self.draining && matches!(operation, CacheOperation::Write(_) | CacheOperation::WriteBack) {
            let error = Error::new(ErrorCode::ShuttingDown, format!("{} is about to stop", self.node));
            return turn.out.reply.push((caller, Err(error)));
        }
        let waiting = &mut self.lines.get_or_insert(key).waiting;
        if waiting.len() >= self.config.waiting_max {
            let what = format!("{} requests wait for key '{key}' on {} already", waiting.len(), self.node);
            return turn.out.reply.push((caller, Err(Error::new(ErrorCode::Overloaded, what).retry_after(100))));
        }
        waiting.push_back((caller, operation));
        self.callers.insert(caller, key.to_owned());
        self.serve_waiting(turn, key);
        if bugs::has(Bug::WriteBeforeJournal) {
            self.flushed(turn, self.journaled);
        }
    }

    /// Forgets a client that no longer waits for its answer.
    pub fn abandon(&mut self, turn: &mut AgentTurn<'_>, caller: u64) {
        self.set_cause(turn, "nobody waits any more");
        self.full_write_backs.retain(|write_back| write_back.caller != caller);
        self.abandon_fill(caller);
        let Some(key) = self.callers.remove(&caller) else { return };
        let Some(slot) = self.lines.get_mut(key.as_str()) else { return };
        if let Some(position) = slot.waiting.iter().position(|(other, _)| *other == caller) {
            slot.waiting.remove(position);
            if let State::Reading(reading) = &mut slot.state {
                reading.usable -= usize::from(position < reading.usable);
            }
        }
        if let State::Writing(writing) = &slot.state
            && !is_awaited(&writing.callers, &self.callers)
        {
            // The write may still be done. This node will ignore the answer, and take no ownership from it.
            turn.sequences.done(writing.write.session, writing.write.sequence);
            self.set(&key, State::Invalid);
        }
        self.serve_waiting(turn, &key);
    }

    /// When the value may expire, if the line is here in that version and nothing in progress would change it.
    pub fn stable_until_us(&self, key: &str, version: Version) -> Option<u64> {
        let slot = self.lines.get(key)?;
        let until_us = match &slot.state {
            State::Clean(clean) if clean.value.version == version => clean.until_us,
            State::Owned(owned) if owned.value.version == version && owned.unflushed.is_empty() && !owned.leaving => {
                u64::MAX
            }
            _ => return None,
        };
        slot.waiting.iter().all(|(_, operation)| operation.reads()).then_some(until_us)
    }

    /// The journal is on disk up to this ticket. Its writes become visible, if the lease, checked again now, is valid.
    pub fn flushed(&mut self, turn: &mut AgentTurn<'_>, ticket: u64) {
        if !bugs::has(Bug::GrantWithoutLeaseCheck) {
            self.check_lapse(turn);
        }
        self.set_cause(turn, "the journal is on disk");
        while let Some((ticket, key)) = self.flushing.pop_front_if(|(flushed, _)| *flushed <= ticket) {
            self.show_flushed(turn, &key, ticket);
        }
        // The new values may take more room than the old ones.
        self.evict(turn);
    }

    /// Shows the write of that journal record to readers, and answers its client.
    fn show_flushed(&mut self, turn: &mut AgentTurn<'_>, key: &str, ticket: u64) {
        let Some(write) = self.lines.note_flushed(key, ticket, turn.now_us, &self.config) else { return };
        self.publish(turn, key);
        self.reply(turn, write.caller, Ok(written(write.version, write.sum)));
        if write.leaves {
            self.hand_over(turn, key, write.leaving_for);
        }
        self.serve_waiting(turn, key);
    }

    /// Serves the operations that wait for the key, in order, as far as the line's state allows.
    pub(super) fn serve_waiting(&mut self, turn: &mut AgentTurn<'_>, key: &str) {
        while let Some(slot) = self.lines.get(key) {
            let Some((caller, operation)) = slot.waiting.front().cloned() else { break };
            if !self.serve(turn, key, caller, &operation) {
                break;
            }
            if let Some(slot) = self.lines.get_mut(key) {
                slot.waiting.pop_front();
            }
        }
        self.lines.tidy(key);
    }

    /// Serves one operation. False if it has to wait, for the home or for the journal.
    fn serve(&mut self, turn: &mut AgentTurn<'_>, key: &str, caller: u64, operation: &CacheOperation) -> bool {
        match self.lines.state(key) {
            Some(State::Invalid) => match operation {
                CacheOperation::Write(mutation) => self.ask_to_write(turn, key, caller, mutation.clone()),
                CacheOperation::Get
                | CacheOperation::GetOrFill(_)
                | CacheOperation::GetTtl
                | CacheOperation::WriteBack => {
                    self.ask_to_read(turn, key);
                    false
                }
            },
            Some(State::Clean(clean)) if turn.now_us >= clean.until_us => {
                turn.out.retract(key);
                self.set(key, State::Invalid);
                self.serve(turn, key, caller, operation)
            }
            Some(State::Clean(_)) => {
                if matches!(operation, CacheOperation::WriteBack) {
                    self.settle_line(turn, key);
                }
                self.serve_clean(turn, key, caller, operation)
            }
            Some(State::Owned(_)) => self.serve_owned(turn, key, caller, operation),
            Some(State::Reading(_) | State::Writing(_) | State::Leaving(_)) | None => false,
        }
    }

    fn serve_clean(&mut self, turn: &mut AgentTurn<'_>, key: &str, caller: u64, operation: &CacheOperation) -> bool {
        let Some(slot) = self.lines.get(key) else { return false };
        let State::Clean(clean) = &slot.state else { return false };
        match operation {
            CacheOperation::Get | CacheOperation::GetOrFill(_) => {
                let answer = got(&clean.value, clean.state, Source::LocalCache);
                self.lines.count_visit(slot);
                self.answer_read(turn, key, caller, operation, answer);
            }
            CacheOperation::GetTtl => {
                let answer = ttl_got(&clean.value, clean.expires_us, turn.now_us);
                self.reply(turn, caller, Ok(answer));
            }
            CacheOperation::WriteBack => {
                let answer = self.written_last(key, &clean.value, clean.writer, clean.state);
                self.reply(turn, caller, answer);
            }
            CacheOperation::Write(mutation) => match mutation.apply_to(key, &clean.value) {
                // Only the home knows whether the grant of an ephemeral value has just ended.
                Err(error) if !clean.value.is_ephemeral() => self.reply(turn, caller, Err(error)),
                _ => return self.ask_to_write(turn, key, caller, mutation.clone()),
            },
        }
        true
    }

    fn serve_owned(&mut self, turn: &mut AgentTurn<'_>, key: &str, caller: u64, operation: &CacheOperation) -> bool {
        let Some(slot) = self.lines.get(key) else { return false };
        let State::Owned(owned) = &slot.state else { return false };
        match operation {
            CacheOperation::Get | CacheOperation::GetOrFill(_) => {
                let answer = got(&owned.value, LineState::M, Source::LocalCache);
                self.lines.count_visit(slot);
                self.answer_read(turn, key, caller, operation, answer);
            }
            CacheOperation::GetTtl => {
                let answer = ttl_got(&owned.value, u64::MAX, turn.now_us);
                self.reply(turn, caller, Ok(answer));
            }
            CacheOperation::WriteBack => {
                self.leave(turn, key, None);
                return false;
            }
            CacheOperation::Write(_) if owned.leaving => return false,
            CacheOperation::Write(mutation)
                if mutation.is_write_through()
                    || mutation.outgrows(owned.first_bytes)
                    || self.lines.dirty().exceeds(self.config.dirty_bytes_max, mutation) =>
            {
                self.leave(turn, key, None);
                return false;
            }
            CacheOperation::Write(mutation) => match mutation.apply_to(key, owned.newest()) {
                Ok(new) => {
                    self.lines.count_visit(slot);
                    self.write_locally(turn, key, caller, new);
                }
                // The value that forbids it may be a write that is not on disk yet, and may never be.
                Err(_) if !owned.unflushed.is_empty() => return false,
                Err(error) => self.reply(turn, caller, Err(error)),
            },
        }
        true
    }

    fn write_locally(&mut self, turn: &mut AgentTurn<'_>, key: &str, caller: u64, new: NewValue) {
        let Some(State::Owned(owned)) = self.lines.state_mut(key) else { return };
        self.journaled += 1;
        let ticket = self.journaled;
        let newest = owned.newest().version;
        let version = Version { epoch: newest.epoch, count: newest.count + 1 };
        let sum = new.sum;
        let value = new.at(version);
        owned.written_us = turn.now_us;
        owned.unflushed.push_back(UnflushedWrite { ticket, value: value.clone(), sum, caller });
        self.flushing.push_back((ticket, key.to_owned()));
        if bugs::has(Bug::ShownBeforeJournal) {
            let tag = self.lease.tag().unwrap_or_default();
            let line =
                Line { state: LineState::M, value: value.clone(), tag, until_us: u64::MAX, visits: Visits::default() };
            turn.out.publish(key.into(), line);
        }
        turn.out.journal.push(JournalRecord::Written { key: key.to_owned(), dirty: value });
        if self.lines.get(key).is_some_and(|slot| slot.due_us.is_none()) {
            self.lines.schedule(key, Some(turn.now_us + self.config.dirty_us_max / 2));
        }
    }

    /// Drops the line and sends the write to the home. False if the node has no session yet.
    fn ask_to_write(&mut self, turn: &mut AgentTurn<'_>, key: &str, caller: u64, mutation: Mutation) -> bool {
        let Some((session, sequence)) = turn.sequences.take() else {
            self.lines.schedule(key, Some(turn.now_us + self.config.retry_us));
            return false;
        };
        let held = match self.set(key, State::Invalid) {
            State::Clean(clean) => clean.state,
            _ => LineState::I,
        };
        if !bugs::has(Bug::UpgradeBeforeRetract) {
            turn.out.retract(key);
        }
        let write = WriteId { session, sequence };
        let (mutation, callers) = match self.take_run(key) {
            Some(run) => (run.combined(), Callers::Run(run)),
            None => (mutation, Callers::One(caller)),
        };
        let may_keep = if mutation.keeps_line { LineState::M } else { LineState::I };
        let writing =
            Writing { write, mutation, held, callers, sends: 0, first_request: 0, may_keep, large_sent_us: None };
        self.set(key, State::Writing(Box::new(writing)));
        self.send_write(turn, key);
        true
    }

    fn send_write(&mut self, turn: &mut AgentTurn<'_>, key: &str) {
        let Some(tag) = self.valid_tag(turn.now_us) else { return };
        let Some(State::Writing(writing)) = self.lines.state(key) else { return };
        if self.awaits_last_copy(turn, writing.large_sent_us) {
            return self.lines.schedule(key, Some(turn.now_us + self.config.retry_us));
        }
        let request = self.next_request();
        let Some(State::Writing(writing)) = self.lines.state_mut(key) else { return };
        writing.large_sent_us = is_large(writing.mutation.bytes()).then_some(turn.now_us);
        writing.sends += 1;
        if writing.sends == 1 {
            writing.first_request = request;
        }
        turn.out.to_home.push(ToHome::BusRdX {
            request,
            write: writing.write,
            acked_below: turn.sequences.acked_below(),
            key: key.to_owned(),
            mutation: writing.mutation.clone(),
            held: writing.held,
            tag,
            again: writing.sends > 1,
        });
        self.lines.schedule(key, Some(turn.now_us + self.config.retry_us));
    }

    fn ask_to_read(&mut self, turn: &mut AgentTurn<'_>, key: &str) {
        let Some(tag) = self.valid_tag(turn.now_us) else { return };
        let request = self.next_request();
        let Some(slot) = self.lines.get(key) else { return };
        let reading = match &slot.state {
            State::Reading(reading) => Reading { request, ..reading.clone() },
            _ => Reading {
                asked_us: turn.now_us,
                first_request: request,
                request,
                usable: slot.waiting.len(),
                poisoned_through: 0,
            },
        };
        self.set(key, State::Reading(reading));
        turn.out.to_home.push(ToHome::BusRd { request, key: key.to_owned(), tag });
        self.lines.schedule(key, Some(turn.now_us + self.config.retry_us));
    }

    /// Gives an owned line up as soon as nothing is unflushed, for the transaction that asked or of the node's own
    /// accord.
    pub(super) fn leave(&mut self, turn: &mut AgentTurn<'_>, key: &str, transaction: Option<u64>) {
        let Some(State::Owned(owned)) = self.lines.state_mut(key) else { return };
        if owned.unflushed.is_empty() {
            return self.hand_over(turn, key, transaction);
        }
        owned.leaving = true;
        owned.leaving_for = transaction.or(owned.leaving_for);
    }

    /// M becomes MI: the line is retracted, and its value sent to the home.
    fn hand_over(&mut self, turn: &mut AgentTurn<'_>, key: &str, transaction: Option<u64>) {
        let State::Owned(owned) = self.take(key) else { return };
        if !bugs::has(Bug::HandedOverAndShown) {
            turn.out.retract(key);
        }
        let leaving = Leaving {
            epoch: owned.epoch,
            dirty: owned.is_dirty(),
            dirty_since_us: Some(owned.dirty_since_us),
            value: owned.value,
            poisoned: false,
            callers: Vec::new(),
            large_sent: None,
        };
        self.set(key, State::Leaving(Box::new(leaving)));
        match transaction {
            Some(transaction) => self.answer_snoop(turn, key, transaction),
            None => self.send_write_back(turn, key),
        }
    }

    /// Answers a transaction's snoop with the value of a line in MI.
    pub(super) fn answer_snoop(&mut self, turn: &mut AgentTurn<'_>, key: &str, transaction: u64) {
        let Some(State::Leaving(leaving)) = self.lines.state(key) else { return };
        // The first answer to a transaction never waits, because a write-back does not end it.
        let answered = leaving.large_sent.filter(|(_, answered)| *answered == Some(transaction));
        if self.awaits_last_copy(turn, answered.map(|(sent_us, _)| sent_us)) {
            return self.lines.schedule(key, Some(turn.now_us + 5 * self.config.retry_us));
        }
        let Some(State::Leaving(leaving)) = self.lines.state_mut(key) else { return };
        leaving.note_sent(turn.now_us, Some(transaction));
        let snooped = if leaving.dirty { Snooped::Dirty(leaving.value.clone()) } else { Snooped::Clean };
        let version = leaving.value.version;
        self.acknowledge(turn, transaction, key, snooped);
        self.lines.schedule(key, Some(turn.now_us + 5 * self.config.retry_us));
        if bugs::has(Bug::HandedOverAndForgotten) {
            turn.out.journal.push(JournalRecord::Ended { key: key.to_owned(), version });
            self.set(key, State::Invalid);
        }
    }

    /// Sends the value of a line in MI, which ends the ownership, or in M, which keeps it.
    pub(super) fn send_write_back(&mut self, turn: &mut AgentTurn<'_>, key: &str) {
        let Some(tag) = self.valid_tag(turn.now_us) else { return };
        let large_sent_us = match self.lines.state(key) {
            Some(State::Leaving(leaving)) => leaving.large_sent.map(|(sent_us, _)| sent_us),
            Some(State::Owned(owned)) => owned.write_back_us.filter(|_| has_large_value(&owned.value)),
            _ => None,
        };
        if self.awaits_last_copy(turn, large_sent_us) {
            return self.lines.schedule(key, Some(turn.now_us + self.config.retry_us));
        }
        let request = self.next_request();
        let (epoch, dirty, end) = match self.lines.state_mut(key) {
            Some(State::Leaving(leaving)) => {
                leaving.note_sent(turn.now_us, None);
                (leaving.epoch, leaving.dirty.then(|| leaving.value.clone()), true)
            }
            Some(State::Owned(owned)) => {
                owned.write_back_us = Some(turn.now_us);
                (owned.epoch, owned.is_dirty().then(|| owned.value.clone()), false)
            }
            _ => return,
        };
        turn.out.to_home.push(ToHome::WriteBack { request, key: key.to_owned(), epoch, dirty, end, tag });
        self.lines.schedule(key, Some(turn.now_us + self.config.retry_us));
    }

    /// A key's time has come: sends again what was not answered, and writes back what is dirty.
    pub(super) fn on_due(&mut self, turn: &mut AgentTurn<'_>, key: &str) {
        match self.lines.state(key) {
            Some(State::Reading(_)) => self.ask_to_read(turn, key),
            Some(State::Writing(_)) => self.send_write(turn, key),
            Some(State::Leaving(_)) => self.send_write_back(turn, key),
            // A line in M has not been written for a while, or a write waits for the node's session.
            Some(State::Invalid | State::Clean(_)) => {
                self.settle_line(turn, key);
                self.serve_waiting(turn, key);
            }
            Some(State::Owned(owned)) => {
                let half_us = self.config.dirty_us_max / 2;
                let is_idle = owned.unflushed.is_empty() && turn.now_us >= owned.written_us + half_us;
                if is_idle {
                    return self.leave(turn, key, None);
                }
                let is_old = owned.is_dirty() && turn.now_us >= owned.dirty_since_us + half_us;
                let retry_us = self.config.retry_us;
                if is_old && owned.write_back_us.is_none_or(|sent_us| turn.now_us >= sent_us + retry_us) {
                    self.send_write_back(turn, key);
                }
                self.lines.schedule(key, Some(turn.now_us + half_us / 4));
            }
            None => {}
        }
    }

    /// Shows readers the line as it is now.
    pub(super) fn publish(&mut self, turn: &mut AgentTurn<'_>, key: &str) {
        let (Some(tag), Some((key, slot))) = (self.lease.tag(), self.lines.get_key_value(key)) else { return };
        let (state, value, until_us) = match &slot.state {
            State::Owned(owned) => (LineState::M, owned.value.clone(), u64::MAX),
            State::Clean(clean) => (clean.state, clean.value.clone(), clean.until_us),
            _ => return,
        };
        let visits = slot.line_index.map(|index| self.lines.order().visits(index).clone()).unwrap_or_default();
        turn.out.publish(Arc::clone(key), Line { state, value, tag, until_us, visits });
    }

    /// The answer to the write-back of a line that is clean here.
    pub(super) fn written_last(
        &self,
        key: &str,
        value: &Versioned,
        writer: Option<NodeId>,
        state: LineState,
    ) -> Result<Response, Error> {
        // The home forgets the writer of a value once Redis has it.
        let only_redis_has_it = writer.is_none() && value.value.is_some();
        let is_remembered = only_redis_has_it && self.written_epochs.contains(&value.version.epoch);
        if writer == Some(self.node) || is_remembered {
            return Ok(Response::WriteBack(WrittenBack { state }));
        }
        let who = writer.map_or("nobody".to_owned(), |writer| writer.to_string());
        let what = format!("key '{key}' was written last by {who}, not by {}", self.node);
        Err(Error::new(ErrorCode::NotWrittenHere, what).with_hint(who))
    }

    /// The node owns the key from now on: M.
    pub(super) fn own(&mut self, turn: &mut AgentTurn<'_>, key: &str, value: Versioned) {
        self.set(key, State::Owned(Box::new(Owned::new(value, turn.now_us))));
        self.publish(turn, key);
        self.lines.schedule(key, Some(turn.now_us + self.config.dirty_us_max / 2));
        if self.draining {
            self.leave(turn, key, None);
        }
        self.evict(turn);
    }

    /// The node keeps a clean copy.
    pub(super) fn keep_copy(&mut self, turn: &mut AgentTurn<'_>, key: &str, clean: Clean) {
        self.set(key, State::Clean(clean));
        self.lines.schedule(key, None);
        self.publish(turn, key);
        self.evict(turn);
    }
}

/// Whether any client of a write is among those that still wait.
fn is_awaited(callers: &Callers, waiting: &BTreeMap<u64, String>) -> bool {
    match callers {
        Callers::One(caller) => waiting.contains_key(caller),
        Callers::Run(run) => run.callers().any(|caller| waiting.contains_key(&caller)),
    }
}

/// The answer to a read.
pub(super) fn got(value: &Versioned, state: LineState, source: Source) -> Got {
    let content_type = value.content_type.clone();
    Got { value: value.value.clone(), version: value.version, state, source, content_type }
}

/// The answer to the question when a value ends.
pub(super) fn ttl_got(value: &Versioned, expires_us: u64, now_us: u64) -> Response {
    let ttl_ms = if expires_us == u64::MAX { 0 } else { (expires_us.saturating_sub(now_us) / 1_000).max(1) };
    let version = value.value.as_ref().map(|_| value.version);
    Response::GetTtl(TtlGot { version, ttl_ms, ephemeral: value.is_ephemeral() })
}

/// The answer to a write; with the sum if it was an addition.
pub(super) fn written(version: Version, sum: Option<i64>) -> Response {
    match sum {
        Some(sum) => Response::Add(Added { sum, version }),
        None => Response::Put(Written { version }),
    }
}

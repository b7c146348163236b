//! The table of sessions: which commands were executed, and with which results. This is how the log executes a command
//! once.
//!
//! Every command carries (session, sequence). The table keeps its result until the client confirms by `acked_below`
//! that the result has arrived, and a repeated command gets that result again. A late duplicate of a command below
//! `acked_below` is rejected, because its sender has abandoned it. Sessions expire by log time, at the same entry on
//! every replica.
//!
//! An error with the outcome `NotDone`, such as `QueueFull`, is kept like any result: its client may have reported it,
//! so a late duplicate must not succeed. The answer says so ([`STORED`](trine_protocol::error::STORED)), and the client
//! tries again under a new sequence.
//!
//! A purge or a redrive can take several entries. The table keeps its progress, and each repetition resumes from there.
//!
//! # Offered sessions
//! A node offers each new client a session, which its first command opens. A late duplicate of that command must not
//! open the session again after it has expired, or the command would run twice. So an offer names the next index of the
//! log, and the table remembers the highest offer among the sessions that have expired. Offers up to that one have
//! *lapsed*, and open nothing. All offered sessions have the same timeout, so no offer lapses sooner than that.
//!
//! # Caveats
//! - If many sessions are due at once, they expire one after the other, and a command still renews any of them but the
//!   oldest.
//! - If a client uses a sequence for two commands, the second is refused: the table keeps a digest of the first. A
//!   session from before feature level 2 has none, and refuses the second only if the result cannot be its own
//!   (`Operation::can_have`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::{Fill, Identity, Ledger, Table, Usage};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::handshake::offers::OFFERED_SESSION_MS;
use trine_protocol::queue::{AckedMany, GivenBack, PublishedBatch, RefusedMessages};
use trine_protocol::{Error, ErrorCode};

use crate::machine::command::{Answer, Stored};
use crate::machine::session_id;

/// Set in the sequence of a command that a node adds to a client's session.
pub(crate) const BY_NODE: u64 = 1 << 63;

use trine_lock as lock;
use trine_primitives::record::{self, BadRecord, Change, prefix};
use trine_queue as queue;

/// A session expires after this many milliseconds of log time without a command, unless it was opened with another
/// timeout. Longer than any failover.
pub const SESSION_TIMEOUT_MS: u32 = 60_000;
/// Sessions of one group; one more gets `Overloaded`. Each costs about 200 bytes when idle.
pub const SESSIONS_MAX: usize = 100_000;
/// Results kept for one session; a command beyond gets `Overloaded`. Enough for five seconds at 10,000 commands a
/// second behind one lost answer.
pub const WINDOW_MAX: usize = 65_536;
/// Bytes of the results kept for one session. Above this, the leader refuses commands whose results can be large. Those
/// that are already on their way may still exceed it.
const KEPT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Bytes of the results kept for the sessions of all identities. Sessions without an identity do not count.
const ANSWER_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// A session with fewer bytes of results accepts small commands even if its identity has used up its quota. So a client
/// that acknowledges its answers keeps its session and its locks.
const FEW_BYTES: usize = 4096;
/// The fixed cost of a result, besides its contents.
const RESULT_BYTES: usize = 64;
/// The same for a delivery or a holder in a result.
const ITEM_BYTES: usize = 32;
/// The same for the attributes of a delivery, or a previous grant.
const DETAILS_BYTES: usize = 96;
/// The cost of a refused receipt.
const REFUSED_BYTES: usize = 8;
/// The cost of an error's message. A long one repeats the hint, which counts too.
const MESSAGE_BYTES: usize = 256;
/// Dropping this many results costs about as much as expiring a lease.
const RESULTS_PER_STEP: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Session {
    used_ms: u64,
    acked_below: u64,
    results: BTreeMap<u64, Stored>,
    /// The session expires after this many milliseconds without a command.
    #[serde(default = "usual_timeout_ms")]
    timeout_ms: u32,
    /// The fingerprint of each result's command (`Once::fingerprint`). None in a session from before feature level 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fingerprints: Option<BTreeMap<u64, u64>>,
    /// The commands whose results are not final. See [`Session::encode`].
    #[serde(default, skip_serializing)]
    unfinished: BTreeMap<u64, queue::Progress>,
    /// Who pays for the session and its results.
    #[serde(default, skip_serializing)]
    identity: Identity,
    /// The offer that opened the session; 0 for none.
    #[serde(default, skip_serializing)]
    offer: Index,
    /// The sum of the results' bytes.
    #[serde(skip)]
    bytes: usize,
}

fn usual_timeout_ms() -> u32 {
    SESSION_TIMEOUT_MS
}

impl Session {
    /// The fields of a record are identified by position, so `fingerprints` cannot be left out if `unfinished` follows.
    fn encode(&self) -> Vec<u8> {
        let Self { used_ms, acked_below, results, timeout_ms, fingerprints, unfinished, identity, offer, bytes: _ } =
            self;
        if *offer != 0 {
            record::encode(&(used_ms, acked_below, results, timeout_ms, fingerprints, unfinished, identity, offer))
        } else if !identity.is_nobody() {
            record::encode(&(used_ms, acked_below, results, timeout_ms, fingerprints, unfinished, identity))
        } else if !unfinished.is_empty() {
            record::encode(&(used_ms, acked_below, results, timeout_ms, fingerprints, unfinished))
        } else {
            record::encode(self)
        }
    }

    fn ends_ms(&self) -> u64 {
        self.used_ms.saturating_add(u64::from(self.timeout_ms))
    }

    fn store(&mut self, ledger: &mut Ledger, sequence: u64, result: Stored) {
        self.bytes += bytes_of(&result);
        ledger.add(Table::AnswerBytes, &self.identity, bytes_of(&result));
        if let Some(before) = self.results.insert(sequence, result) {
            self.bytes -= bytes_of(&before);
            ledger.remove(Table::AnswerBytes, &self.identity, bytes_of(&before));
        }
    }
}

/// About how much memory a result takes. Replicas refuse commands by this number, so it must be the same in every
/// build: it uses neither the size of a type nor the wording of an error, and another rule needs a new feature level.
fn bytes_of(result: &Stored) -> usize {
    let delivered = |messages: &[queue::DeliveredMessage]| {
        let attributes = messages.iter().filter_map(|message| message.attributes.as_ref());
        let details = attributes.map(|attributes| DETAILS_BYTES + attributes.key.len() + attributes.tenant.len());
        messages.len() * ITEM_BYTES + details.sum::<usize>()
    };
    // Each refused item counts, not each run of equal errors, because the runs depend on the wording.
    let errors =
        |refused: &[RefusedMessages]| refused.iter().map(|run| run.count as usize * MESSAGE_BYTES).sum::<usize>();
    let variable = match result {
        Ok(Answer::Queue(queue::Answer::Delivered(messages))) => delivered(messages),
        Ok(Answer::Queue(queue::Answer::EnqueuedBatch(batch))) => {
            batch.matched.len() * ITEM_BYTES + errors(&batch.refused)
        }
        Ok(Answer::Queue(queue::Answer::PublishedBatch(PublishedBatch { batch, subscriptions, .. }))) => {
            batch.matched.len() * ITEM_BYTES + errors(&batch.refused) + size_of_val(&subscriptions[..])
        }
        Ok(Answer::Queue(queue::Answer::Received(received))) => {
            delivered(&received.messages) + received.dates.len() * ITEM_BYTES
        }
        Ok(Answer::Queue(queue::Answer::JobSteps(job))) => {
            job.steps.iter().map(|step| DETAILS_BYTES + step.name.len() + step.value.len()).sum()
        }
        Ok(Answer::Queue(queue::Answer::Retimed(retimed))) => errors(&retimed.refused),
        Ok(Answer::Queue(queue::Answer::AckedBatch(acked))) => errors(&acked.refused),
        Ok(Answer::Queue(queue::Answer::AckedAndDelivered(acked, messages))) => {
            errors(&acked.refused) + delivered(messages)
        }
        Ok(Answer::Queue(
            queue::Answer::AckedMany(AckedMany { refused, .. }) | queue::Answer::GivenBack(GivenBack { refused, .. }),
        )) => refused.len() * REFUSED_BYTES,
        Ok(Answer::Written(done)) => done.failed.len() * MESSAGE_BYTES,
        Ok(Answer::Lock(lock::Answer::Granted(granted))) => {
            let previous = granted.previous.iter();
            previous.map(|grant| DETAILS_BYTES + grant.lock.len() + grant.client.len() + grant.left.len()).sum()
        }
        Ok(Answer::Lock(lock::Answer::ForceReleased(forced))) => {
            forced.holders.iter().map(|holder| ITEM_BYTES + holder.len()).sum()
        }
        Ok(_) => 0,
        Err(error) => MESSAGE_BYTES + error.hint.len(),
    };
    RESULT_BYTES + variable
}

/// The sessions of one group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sessions {
    table: BTreeMap<u64, Session>,
    /// By the log time at which each expires without another command.
    by_end: BTreeSet<(u64, u64)>,
    changed: BTreeSet<u64>,
    /// Commands that still waited for their result when the client abandoned them.
    abandoned: Vec<(u64, u64)>,
    /// The highest offer of a session that has expired.
    pub(super) lapsed_offer: Index,
    pub(super) ledger: Ledger,
}

/// Whether a command should be executed.
#[derive(Clone, Debug, PartialEq)]
pub enum Admission {
    /// Yes, for the first time. Then call [`Sessions::store_result`].
    New,
    /// No, the command has this result already.
    Repeated(Stored),
    /// No, for this reason.
    Refused(Error),
}

impl Sessions {
    /// Opens a session that expires after this many milliseconds without a command; 0 for the default. A repeated
    /// request finds the session open. With `fingerprints`, the session detects a reused sequence.
    ///
    /// # Errors
    /// `Overloaded` if there are too many sessions, `NotReady` if a random id is taken.
    pub fn open(&mut self, at: At, id: u64, timeout_ms: u32, fingerprints: bool) -> Result<u64, Error> {
        if let Some(session) = self.table.get(&id) {
            if session.fingerprints.is_some() && (session.acked_below > 1 || !session.results.is_empty()) {
                let what = format!("session {id} is in use: open one with another number");
                return Err(Error::new(ErrorCode::NotReady, what).retry_after(1));
            }
            return Ok(id);
        }
        self.ledger.check_or(self.fill(), 1, || {
            let what = format!("the group has {SESSIONS_MAX} sessions; unused ones end after {SESSION_TIMEOUT_MS} ms");
            Error::new(ErrorCode::Overloaded, what).retry_after(1_000)
        })?;
        let identity = self.ledger.identity();
        self.ledger.add(Table::Sessions, &identity, 1);
        let timeout_ms = if timeout_ms == 0 { SESSION_TIMEOUT_MS } else { timeout_ms };
        let fingerprints = if fingerprints { Some(BTreeMap::new()) } else { None };
        let session =
            Session { used_ms: at.log_ms, acked_below: 1, timeout_ms, fingerprints, identity, ..Session::default() };
        self.by_end.insert((session.ends_ms(), id));
        self.table.insert(id, session);
        self.changed.insert(id);
        Ok(id)
    }

    /// Opens an offered session, unless it is open already.
    ///
    /// # Errors
    /// `SessionExpired` if the offer has lapsed, or no node can have made it. Those of [`Sessions::open`].
    pub fn open_offered(&mut self, at: At, id: u64, offer: Index) -> Result<(), Error> {
        if let Some(session) = self.table.get(&id) {
            // Otherwise another client has drawn the same random id.
            return if session.offer == offer { Ok(()) } else { Err(session_id::expired(id)) };
        }
        let has_lapsed = offer <= self.lapsed_offer && !bugs::has(Bug::ExpiredSessionReopened);
        if has_lapsed || offer > at.index || !session_id::is_random_of_client(id) {
            return Err(session_id::expired(id));
        }
        self.open(at, id, OFFERED_SESSION_MS, true)?;
        self.table.get_mut(&id).expect("it was just opened").offer = offer;
        Ok(())
    }

    /// Decides whether a command is executed, and keeps its session alive.
    pub fn admit(&mut self, at: At, id: u64, sequence: u64, acked_below: u64) -> Admission {
        // The first session that is due may have lost some of its locks already.
        let is_expiring = self.by_end.first().is_some_and(|(ends_ms, first)| *first == id && *ends_ms <= at.log_ms);
        let session = match self.table.get_mut(&id) {
            Some(session) if !is_expiring => session,
            _ => return Admission::Refused(session_id::expired(id)),
        };
        if session.used_ms != at.log_ms {
            self.by_end.remove(&(session.ends_ms(), id));
            session.used_ms = at.log_ms;
            self.by_end.insert((session.ends_ms(), id));
        }
        self.changed.insert(id);
        if acked_below > session.acked_below {
            session.acked_below = acked_below;
            session.unfinished.retain(|sequence, _| *sequence >= acked_below);
            // One by one: usually a single result goes, and splitting the maps would allocate for every command.
            let mut forget = |sequence: u64, stored: &Stored| {
                session.bytes -= bytes_of(stored);
                self.ledger.remove(Table::AnswerBytes, &session.identity, bytes_of(stored));
                if matches!(stored, Ok(Answer::Lock(lock::Answer::Waiting))) {
                    self.abandoned.push((id, sequence));
                }
            };
            while let Some(first) = session.results.first_entry().filter(|first| *first.key() < acked_below) {
                let (sequence, stored) = first.remove_entry();
                forget(sequence, &stored);
            }
            if let Some(fingerprints) = &mut session.fingerprints {
                while let Some(first) = fingerprints.first_entry().filter(|first| *first.key() < acked_below) {
                    first.remove();
                }
                // The commands that nodes added are dropped with the client's commands to which they belong.
                while session.results.last_key_value().is_some_and(|(last, _)| *last >= BY_NODE)
                    && let Some((&sequence, stored)) = session.results.range(BY_NODE..BY_NODE | acked_below).next()
                {
                    forget(sequence, stored);
                    session.results.remove(&sequence);
                }
            }
        }
        if let Some(result) = session.results.get(&sequence) {
            mark(Rare::CommandRepeated);
            return Admission::Repeated(result.clone());
        }
        if sequence < session.acked_below {
            mark(Rare::CommandGivenUp);
            let what = format!("sequence {sequence} was given up: everything below {} is", session.acked_below);
            return Admission::Refused(Error::new(ErrorCode::OutcomeUnknown, what));
        }
        if session.results.len() >= WINDOW_MAX {
            let what = format!("session {id} has {WINDOW_MAX} results that are not acknowledged");
            return Admission::Refused(Error::new(ErrorCode::Overloaded, what).retry_after(100));
        }
        Admission::New
    }

    /// Stores the result of a new command, and its fingerprint.
    pub fn store_result(&mut self, id: u64, sequence: u64, result: Stored, fingerprint: impl FnOnce() -> Option<u64>) {
        let Some(session) = self.table.get_mut(&id) else { return };
        session.store(&mut self.ledger, sequence, result);
        if let Some(fingerprints) = &mut session.fingerprints
            && let Some(fingerprint) = fingerprint()
        {
            fingerprints.insert(sequence, fingerprint);
        }
    }

    /// The progress of a command whose result is not final.
    pub fn unfinished(&self, id: u64, sequence: u64) -> Option<queue::Progress> {
        self.table.get(&id)?.unfinished.get(&sequence).copied()
    }

    /// Notes the progress of a command that this entry has admitted; None if its result is final.
    pub fn set_unfinished(&mut self, id: u64, sequence: u64, progress: Option<queue::Progress>) {
        let Some(session) = self.table.get_mut(&id) else { return };
        match progress {
            Some(progress) => session.unfinished.insert(sequence, progress),
            None => session.unfinished.remove(&sequence),
        };
    }

    /// The fingerprint of the command that has this sequence, if the session keeps one.
    pub fn fingerprint(&self, id: u64, sequence: u64) -> Option<u64> {
        self.table.get(&id)?.fingerprints.as_ref()?.get(&sequence).copied()
    }

    fn fill(&self) -> Fill {
        Table::Sessions.at(self.table.len(), SESSIONS_MAX)
    }

    fn answers_fill(&self) -> Fill {
        Fill { table: Table::AnswerBytes, used: self.ledger.sum(Table::AnswerBytes), max: ANSWER_BYTES_MAX as u64 }
    }

    /// How full the tables are, by identity.
    pub fn usage(&self) -> impl Iterator<Item = Usage> {
        [self.fill(), self.answers_fill()].into_iter().flat_map(|fill| self.ledger.usage(fill))
    }

    /// Checks that the payer's quota has room for the result of a new command.
    ///
    /// # Errors
    /// `Overloaded` until its clients acknowledge results, or their sessions expire.
    pub fn check_quota(&self, id: u64, is_large: bool) -> Result<(), Error> {
        let is_counted = |session: &Session| !session.identity.is_nobody() && (is_large || session.bytes >= FEW_BYTES);
        if self.ledger.payer().is_nobody() || !self.table.get(&id).is_some_and(is_counted) {
            return Ok(());
        }
        self.ledger.check(self.answers_fill(), RESULT_BYTES)
    }

    /// Checks that a session has room for another large result. A command that was executed gets its result again in
    /// any case.
    ///
    /// # Errors
    /// `Overloaded` until the client acknowledges some of its results.
    pub fn check_room(&self, id: u64, sequence: u64, acked_below: u64) -> Result<(), Error> {
        let Some(session) = self.table.get(&id).filter(|session| session.bytes >= KEPT_BYTES_MAX) else {
            return Ok(());
        };
        let acknowledged = session.results.range(..acked_below.max(session.acked_below));
        let bytes = session.bytes - acknowledged.map(|(_, result)| bytes_of(result)).sum::<usize>();
        if bytes < KEPT_BYTES_MAX || session.results.contains_key(&sequence) {
            return Ok(());
        }
        let what = format!("session {id} has {bytes} bytes of results that are not acknowledged: raise `acked_below`");
        Err(Error::new(ErrorCode::Overloaded, what).retry_after(100))
    }

    /// Replaces the stored result of a command that waited or was resumed, unless the client has abandoned it.
    pub fn replace_result(&mut self, id: u64, sequence: u64, result: Stored) {
        let session = self.table.get_mut(&id).filter(|session| session.results.contains_key(&sequence));
        if let Some(session) = session {
            session.store(&mut self.ledger, sequence, result);
            self.changed.insert(id);
        }
    }

    /// The stored result of a command.
    pub fn result(&self, id: u64, sequence: u64) -> Option<&Stored> {
        self.table.get(&id)?.results.get(&sequence)
    }

    /// Stores the result of a command that has not arrived yet, so that it is not executed when it does. An abandoned
    /// command needs none.
    pub fn preset_result(&mut self, id: u64, sequence: u64, result: Stored) {
        let Some(session) = self.table.get_mut(&id) else { return };
        let known = sequence < session.acked_below || session.results.contains_key(&sequence);
        if !known && session.results.len() < WINDOW_MAX {
            session.store(&mut self.ledger, sequence, result);
        }
    }

    /// Drops the keys and tenants of some messages from the deliveries that clients have not confirmed yet. A client that
    /// has ended never does, and an erased job must not stay here until its session expires.
    pub(super) fn forget_attributes(&mut self, is_gone: &dyn Fn(Index) -> bool) {
        for (id, session) in &mut self.table {
            for result in session.results.values_mut() {
                let before = bytes_of(result);
                let messages = match result {
                    Ok(Answer::Queue(queue::Answer::Delivered(messages))) => messages,
                    Ok(Answer::Queue(queue::Answer::AckedAndDelivered(_, messages))) => messages,
                    Ok(Answer::Queue(queue::Answer::Received(received))) => &mut received.messages,
                    _ => continue,
                };
                messages.iter_mut().filter(|message| is_gone(message.id)).for_each(|message| message.attributes = None);
                let freed = before - bytes_of(result);
                if freed > 0 {
                    session.bytes -= freed;
                    self.ledger.remove(Table::AnswerBytes, &session.identity, freed);
                    self.changed.insert(*id);
                }
            }
        }
    }

    /// The commands that still waited for their result when the client abandoned them, since the last call.
    pub fn take_abandoned(&mut self) -> Vec<(u64, u64)> {
        std::mem::take(&mut self.abandoned)
    }

    /// The expired sessions, oldest first: as many as can be dropped in about `steps_max` steps.
    pub fn due(&self, log_ms: u64, steps_max: usize) -> Vec<u64> {
        let mut due = Vec::new();
        let mut steps = 0;
        for (ends_ms, id) in &self.by_end {
            if *ends_ms > log_ms || steps >= steps_max {
                break;
            }
            steps += 1 + self.table[id].results.len() / RESULTS_PER_STEP;
            due.push(*id);
        }
        due
    }

    /// Postpones the expiry of every session by `ms`.
    pub(super) fn postpone(&mut self, ms: u64) {
        for session in self.table.values_mut() {
            session.used_ms = session.used_ms.saturating_add(ms);
        }
        self.by_end = self.table.iter().map(|(id, session)| (session.ends_ms(), *id)).collect();
        self.changed.extend(self.table.keys());
    }

    /// Removes these sessions.
    pub fn end(&mut self, ids: &[u64]) {
        for id in ids {
            let Some(session) = self.table.remove(id) else { continue };
            mark(Rare::SessionExpired);
            self.lapsed_offer = self.lapsed_offer.max(session.offer);
            self.ledger.remove(Table::Sessions, &session.identity, 1);
            self.ledger.remove(Table::AnswerBytes, &session.identity, session.bytes);
            self.by_end.remove(&(session.ends_ms(), *id));
            self.changed.insert(*id);
        }
    }

    /// The log time at which the next session expires.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.by_end.first().map(|(ends_ms, _)| *ends_ms)
    }

    /// The idle time after which a session expires, in milliseconds.
    pub fn timeout_ms(&self, id: u64) -> Option<u32> {
        self.table.get(&id).map(|session| session.timeout_ms)
    }

    /// The commands whose stored result is `Waiting`, as (session, sequence), in order.
    pub fn waiting(&self) -> impl Iterator<Item = (u64, u64)> {
        self.table.iter().flat_map(|(id, session)| {
            let waits =
                session.results.iter().filter(|(_, stored)| **stored == Ok(Answer::Lock(lock::Answer::Waiting)));
            waits.map(move |(sequence, _)| (*id, *sequence))
        })
    }

    /// Number of open sessions.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether no session is open.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// The records that changed since the last call.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|id| Change { key: key(id), value: self.table.get(&id).map(Session::encode) }).collect()
    }

    /// All records.
    pub fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.table.iter().map(|(id, session)| (key(*id), session.encode())).collect()
    }

    /// Restores one record.
    ///
    /// # Errors
    /// If it is not the record of a session.
    pub fn restore(&mut self, bytes: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let id = bytes.get(1..).and_then(|id| id.try_into().ok()).map(u64::from_be_bytes);
        let id = id.ok_or_else(|| BadRecord::new(bytes, "no session id"))?;
        let mut session: Session = record::decode(bytes, value)?;
        session.bytes = session.results.values().map(bytes_of).sum();
        self.ledger.add(Table::Sessions, &session.identity, 1);
        self.ledger.add(Table::AnswerBytes, &session.identity, session.bytes);
        self.by_end.insert((session.ends_ms(), id));
        self.table.insert(id, session);
        Ok(())
    }
}

fn key(id: u64) -> Vec<u8> {
    [&[prefix::SESSION], id.to_be_bytes().as_slice()].concat()
}

#[cfg(test)]
mod tests {
    use trine_protocol::lock::ForceReleased;
    use trine_protocol::queue::{Attributes, RefusedReceipt};

    use super::*;

    fn at(index: u64, log_ms: u64) -> At {
        At { index, log_ms, elapsed_ms: 0, generation: 0, token_floor: 0 }
    }

    fn open() -> (Sessions, u64) {
        let mut sessions = Sessions::default();
        let id = sessions.open(at(5, 1_000), 5, 0, true).unwrap();
        (sessions, id)
    }

    #[test]
    fn a_repeated_command_gets_its_first_result_in_any_order() {
        let (mut sessions, id) = open();
        for sequence in [2, 1] {
            assert_eq!(sessions.admit(at(6, 1_000), id, sequence, 1), Admission::New);
            sessions.store_result(id, sequence, Err(Error::new(ErrorCode::LockHeld, sequence.to_string())), || None);
        }
        let again = sessions.admit(at(8, 1_000), id, 2, 1);
        assert_eq!(again, Admission::Repeated(Err(Error::new(ErrorCode::LockHeld, "2"))));
    }

    #[test]
    fn a_late_copy_of_a_command_that_was_given_up_is_not_executed() {
        let (mut sessions, id) = open();
        assert_eq!(sessions.admit(at(6, 1_000), id, 2, 2), Admission::New);
        assert!(
            matches!(sessions.admit(at(7, 1_000), id, 1, 1), Admission::Refused(e) if e.code == ErrorCode::OutcomeUnknown)
        );
    }

    #[test]
    fn a_session_ends_by_log_time_and_not_before() {
        let (mut sessions, id) = open();
        assert!(sessions.due(1_000 + u64::from(SESSION_TIMEOUT_MS) - 1, 1).is_empty());
        assert_eq!(sessions.admit(at(6, 2_000), id, 1, 1), Admission::New);
        assert_eq!(sessions.next_deadline_ms(), Some(2_000 + u64::from(SESSION_TIMEOUT_MS)));
        sessions.end(&sessions.due(2_000 + u64::from(SESSION_TIMEOUT_MS), 1));
        assert!(
            matches!(sessions.admit(at(7, 0), id, 2, 1), Admission::Refused(e) if e.code == ErrorCode::SessionExpired)
        );
    }

    #[test]
    fn results_are_bounded_by_their_bytes_and_acknowledging_some_makes_room() {
        let (mut sessions, id) = open();
        let message = queue::DeliveredMessage { id: 1, token: 2, deliveries: 1, attributes: None, terms: None };
        let delivered = Ok(Answer::Queue(queue::Answer::Delivered(vec![message; 256])));
        let mut sequence = 0;
        while sessions.check_room(id, sequence + 1, 1).is_ok() {
            sequence += 1;
            assert_eq!(sessions.admit(at(6, 1_000), id, sequence, 1), Admission::New);
            sessions.store_result(id, sequence, delivered.clone(), || None);
        }
        assert!(sequence * 256 * 32 > 16 * 1024 * 1024, "only {sequence} results have room");
        let bytes: usize = sessions.records().iter().map(|(_, value)| value.len()).sum();
        assert!(bytes <= KEPT_BYTES_MAX, "{bytes} bytes of records");
        assert_eq!(sessions.check_room(id, 1, 1), Ok(()), "a repeated command gets its result");
        assert_eq!(sessions.admit(at(7, 1_000), id, sequence + 1, 1), Admission::New, "others have small results");
        assert_eq!(sessions.check_room(id, sequence + 2, 3), Ok(()), "it acknowledges two results");
        assert_eq!(sessions.check_room(id, sequence + 2, 1).map_err(|error| error.code), Err(ErrorCode::Overloaded));
        sessions.admit(at(8, 1_000), id, sequence + 2, sequence + 2);
        assert_eq!(sessions.table[&id].bytes, 0);
    }

    #[test]
    fn the_cost_of_a_result_counts_its_lists_and_is_the_same_in_every_build() {
        let error = |message: &str| Err(Error::new(ErrorCode::Deadlock, message).with_hint("a→l→a"));
        assert_eq!([bytes_of(&error("")), bytes_of(&error("the wording of another version"))], [329, 329]);
        let attributes = Some(Box::new(Attributes { key: "key".into(), ..Attributes::default() }));
        let message = queue::DeliveredMessage { id: 1, token: 2, deliveries: 1, attributes, terms: None };
        let refused = || vec![RefusedReceipt { place: 0, code: ErrorCode::NotInFlight }; 256];
        let results = [
            Answer::Queue(queue::Answer::Delivered(vec![message; 2])),
            Answer::Queue(queue::Answer::AckedMany(AckedMany { refused: refused() })),
            Answer::Queue(queue::Answer::GivenBack(GivenBack { refused: refused() })),
            Answer::Lock(lock::Answer::ForceReleased(ForceReleased { holders: vec!["w1".into(); 10], token: 1 })),
        ];
        assert_eq!(results.map(|answer| bytes_of(&Ok(answer))), [326, 2_112, 2_112, 404]);
    }

    #[test]
    fn a_number_that_is_in_use_opens_no_second_session() {
        let (mut sessions, id) = open();
        assert_eq!(sessions.open(at(6, 1_100), id, 0, true), Ok(id), "the same request again");
        sessions.admit(at(7, 1_200), id, 1, 1);
        sessions.store_result(id, 1, Ok(Answer::Kept), || None);
        assert_eq!(sessions.open(at(8, 1_300), id, 0, true).unwrap_err().code, ErrorCode::NotReady);
    }

    #[test]
    fn what_a_node_added_goes_with_the_command_that_it_belongs_to() {
        let (mut sessions, id) = open();
        for sequence in [BY_NODE | 5, BY_NODE | 6] {
            sessions.admit(at(7, 1_200), id, sequence, 1);
            sessions.store_result(id, sequence, Ok(Answer::Kept), || None);
        }
        sessions.admit(at(8, 1_300), id, 6, 6);
        assert_eq!(
            (sessions.result(id, BY_NODE | 5), sessions.result(id, BY_NODE | 6)),
            (None, Some(&Ok(Answer::Kept)))
        );
    }

    #[test]
    fn records_bring_back_the_same_table() {
        let (mut sessions, id) = open();
        sessions.admit(at(6, 1_500), id, 1, 1);
        sessions.store_result(id, 1, Ok(Answer::Kept), || None);
        let mut restored = Sessions::default();
        for (key, value) in sessions.records() {
            restored.restore(&key, &value).unwrap();
        }
        sessions.take_changes();
        assert_eq!(restored, sessions);
    }
}

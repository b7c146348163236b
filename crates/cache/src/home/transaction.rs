//! The life of a bus transaction, from the arrival of a request to the end.
//!
//! ```text
//!   take_request ─▶ enqueue ─▶ advance ─▶ start ─▶ … committed, snoop_answered, redis_answered … ─┬─▶ finish ───────┬─▶ advance
//!                                 ▲                                                       │       └─▶ written_back ─┘
//!                                 └── the command was void, or not accepted: start again ◀┘
//! ```
//!
//! `written_back` ends a transaction that stores the owner's value in main memory, such as a read of an owned key.
//!
//! Every step may arrive late, twice or never. So each one first checks whether the key still has the transaction that
//! it belongs to, and [`Home::repeat`] sends again what was not answered.

use std::collections::BTreeMap;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::Version;
use trine_protocol::{Error, ErrorCode};

use super::directory::{BusRequest, Done, EndingOwnership, Phase, RequestKind, Sharer, Transaction};
use super::write::was_refused;
use super::{Committed, Home, HomeTurn, Proposal, expiry, fill_leases};
use crate::memory::{Applied, Command, Memory, Owner, RedisStage, WriteDone};
use crate::message::ToNode;

/// The outcome of a transaction's command in the log.
enum Verdict {
    /// It was applied. The transaction ends when no copy is left.
    Done(Done),
    /// Main memory has the owner's value.
    WrittenBack,
    /// The write was done before, and another one came after it: its node gets the answer, and not the line.
    Overwritten(WriteDone),
    /// The request is refused. With `stored`, so is each of its duplicates.
    Refused { error: Error, stored: bool },
    /// The state that the command depended on had changed: the request starts again.
    Void,
}

impl Verdict {
    fn of(key: &str, transaction: &Transaction, committed: Committed) -> Self {
        let (applied, repeated) = match committed {
            Committed::Applied(applied) => (applied, false),
            Committed::Repeated(applied) => (applied, true),
            Committed::Refused(error) => return Self::Refused { error, stored: false },
            Committed::RefusedBefore(error) => return Self::Refused { error, stored: true },
        };
        match &transaction.phase {
            Phase::Commit { .. } => Self::of_command(key, &transaction.request, applied, repeated),
            Phase::Refusal(error) => match applied.write() {
                Some(write) if repeated => {
                    mark(Rare::WriteRepeated);
                    Self::Overwritten(write)
                }
                None if applied == Applied::Refused => Self::Refused { error: error.clone(), stored: false },
                _ => Self::Void,
            },
            // These transactions have proposed nothing yet.
            Phase::Owner(_) | Phase::Holder(..) | Phase::Redis { .. } | Phase::Held => Self::Void,
        }
    }

    fn of_command(key: &str, request: &BusRequest, applied: Applied, repeated: bool) -> Self {
        match (applied, &request.kind) {
            (Applied::Removed, _) if !repeated => Self::Done(Done::Removed),
            (Applied::Noted, RequestKind::Import) => Self::Done(Done::Dropped),
            (Applied::WrittenBack, _) if !repeated => Self::WrittenBack,
            // An earlier duplicate was refused, when the key had another value. That stands.
            (Applied::Refused, RequestKind::Write { mutation, .. }) if repeated => {
                mark(Rare::RefusedComesAgain);
                Self::Refused { error: was_refused(key, mutation), stored: false }
            }
            _ => {
                let Some(write) = applied.write() else { return Self::Void };
                if repeated {
                    // It was done under an ownership that is over.
                    mark(Rare::WriteRepeated);
                }
                Self::Done(Done::Wrote { write, owns: !repeated })
            }
        }
    }
}

impl Home {
    /// Takes a request for a key. The home may ignore it: the node repeats it until it gets an answer.
    pub(super) fn take_request(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        if !self.is_serving(turn) {
            return;
        }
        if !self.holds_lease(request.node, request.tag, turn.now_us()) {
            return turn.send(request.node, ToNode::Lapsed { tag: request.tag });
        }
        self.enqueue(turn, key, request);
        self.advance(turn, key);
    }

    /// Puts a request behind the others of its key. A duplicate replaces the request that it repeats.
    fn enqueue(&mut self, turn: &mut HomeTurn<'_>, key: &str, mut request: BusRequest) {
        let lease = self.leases.get(request.node);
        let is_new = lease.is_none_or(|lease| request.number > lease.newest_taken);
        let maybe_refused = lease.is_some_and(|lease| request.number <= lease.newest_refused);
        // The home has taken this number or a higher one under this lease, so the write may be a late duplicate of an
        // executed one.
        if let RequestKind::Write { again, .. } = &mut request.kind
            && !is_new
        {
            *again = true;
        }
        let entry = self.directory.entry(key);
        if let Some(transaction) = &mut entry.transaction
            && transaction.request.repeats(&request)
        {
            return transaction.request.continue_as(&request);
        }
        // The node was told that this request was not executed, so the home drops late duplicates. The node resends a
        // request that was only delayed.
        let is_fill = matches!(request.kind, RequestKind::FillLease { .. });
        if maybe_refused && !is_fill {
            mark(Rare::RefusedComesAgain);
            return;
        }
        if let Some(earlier) = entry.waiting.iter_mut().find(|other| other.repeats(&request)) {
            *earlier = request;
        } else if entry.waiting.len() < self.config.waiting_max {
            self.leases.note_taken(request.node, request.number);
            entry.waiting.push_back(request);
        } else if is_new {
            // The home refuses only new requests: an older number may be a duplicate of a request that it has accepted.
            let what = format!("too many requests wait for key '{key}' at its home");
            let error = Error::new(ErrorCode::Overloaded, what).retry_after(100);
            self.refuse(turn, key, &request, error);
        }
    }

    /// Starts the key's next requests, until one of them begins a transaction.
    pub(super) fn advance(&mut self, turn: &mut HomeTurn<'_>, key: &str) {
        loop {
            let Some(entry) = self.directory.get_mut(key) else { return };
            if let Some(transaction) = &entry.transaction {
                // A held key is not busy until a request meets it.
                if matches!(transaction.phase, Phase::Held) {
                    self.busy.insert(key.to_owned());
                }
                return;
            }
            if entry.waiting.front().is_some_and(|next| expiry::would_read_expired(turn, key, next)) {
                return self.remove_before_request(turn, key);
            }
            let Some(request) = entry.waiting.pop_front() else {
                self.directory.settle(key, turn.memory.is_backed_by_redis());
                self.busy.remove(key);
                return;
            };
            self.start(turn, key, request);
        }
    }

    /// Answers a request at once, or begins its transaction.
    pub(super) fn start(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        // Without the leader lease the request is dropped, and its node repeats it. Nobody would repeat a hold.
        if !turn.leader.may_act() && !matches!(request.kind, RequestKind::Hold(_)) {
            return;
        }
        match turn.memory.owner(key).copied() {
            Some(owner) => self.start_owned(turn, key, request, owner),
            None => self.start_unowned(turn, key, request),
        }
    }

    fn start_owned(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest, owner: Owner) {
        match &request.kind {
            RequestKind::WriteBack { epoch, dirty, end } if self.is_owner(request.node, *epoch, &owner) => {
                let dirty = dirty.clone();
                let end = *end;
                let copy = Some(Sharer { lease: request.tag.number, request: request.number });
                let phase = Phase::commit(Some(EndingOwnership { owner, copy }), BTreeMap::new());
                let id = self.begin(turn, key, request, phase);
                self.propose_write_back(turn, key, id, &owner, dirty, end);
            }
            // That ownership is over, and the node has not heard of it yet.
            RequestKind::WriteBack { epoch, .. } => {
                turn.send(request.node, self.ownership_ended(turn.memory, key, *epoch))
            }
            // The write is done, and its answer was lost.
            RequestKind::Write { write, .. } if owner.write == *write => {
                let done = WriteDone { epoch: owner.epoch, sum: owner.sum, steps: None };
                let owns = owner.node == request.node;
                answer_write(turn, key, &request, done, owns);
            }
            // A key that has an owner was written, which ended its fill lease.
            RequestKind::Write { mutation, .. } if mutation.fill > 0 => {
                self.refuse_write(turn, key, request, fill_leases::is_over(key));
            }
            // These requests are for keys without an owner. This key has one, so a later write has made them obsolete.
            RequestKind::Expire { .. } | RequestKind::Refresh | RequestKind::Import => {}
            RequestKind::Read
            | RequestKind::Write { .. }
            | RequestKind::FillLease { .. }
            | RequestKind::Hold(_)
            | RequestKind::Recall => self.snoop_owner(turn, key, request, owner),
        }
    }

    fn start_unowned(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        if matches!(request.kind, RequestKind::Read)
            && let Some(holder) = self.holder_other_than(request.node, key, turn.now_us())
        {
            return self.snoop_holder(turn, key, request, holder);
        }
        if self.needs_redis(turn, key, &request) {
            return self.fetch(turn, key, request);
        }
        match request.kind {
            RequestKind::WriteBack { epoch, .. } => {
                turn.send(request.node, self.ownership_ended(turn.memory, key, epoch))
            }
            RequestKind::Refresh => self.drop_copies_from_redis(turn, key, request),
            RequestKind::Import => self.import(turn, key, request),
            RequestKind::Recall => {}
            RequestKind::Hold(_) => self.hold(turn, key, request),
            RequestKind::Read => self.answer_read(turn, key, &request),
            RequestKind::FillLease { lease_ms } => self.request_fill_lease(turn, key, &request, lease_ms),
            RequestKind::Write { .. } => self.write(turn, key, request),
            // A value that Redis has is deleted there first. The request then starts again, with `left_redis`.
            RequestKind::Expire { version, left_redis: false } if is_reminder(turn.memory, key, version) => {
                self.expire_in_redis(turn, key, request, version);
            }
            RequestKind::Expire { version, .. } => self.remove(turn, key, request, version),
        }
    }

    /// Gives the key a transaction. Returns its number.
    pub(super) fn begin(&mut self, turn: &HomeTurn<'_>, key: &str, request: BusRequest, phase: Phase) -> u64 {
        self.last_transaction += 1;
        let id = self.last_transaction;
        self.busy.insert(key.to_owned());
        let entry = self.directory.entry(key);
        assert!(entry.transaction.is_none(), "key '{key}' has a transaction already");
        entry.transaction = Some(Box::new(Transaction { id, request, phase, sent_us: turn.now_us() }));
        id
    }

    /// A proposal was committed, with this result.
    pub fn committed(&mut self, turn: &mut HomeTurn<'_>, proposal: &Proposal, committed: Committed) {
        self.all_committed(turn, [(proposal, committed)]);
    }

    /// Like [`Home::committed`], for all proposals of one entry. They are about different keys.
    pub fn all_committed<'a>(
        &mut self,
        turn: &mut HomeTurn<'_>,
        results: impl IntoIterator<Item = (&'a Proposal, Committed)>,
    ) {
        let mut has_changed_keys = false;
        let mut removed = 0;
        for (proposal, committed) in results {
            if self.finish_standalone(turn, &proposal.command) {
                continue;
            }
            if matches!(committed, Committed::Applied(Applied::Removed)) {
                removed += 1;
            }
            self.take_result(turn, proposal, committed);
            has_changed_keys = true;
        }
        if has_changed_keys {
            self.remove_backlog(turn, removed);
            self.after_commit(turn);
        }
    }

    /// Keys have changed: they may be ready for Redis, and there may be more room or less.
    pub(super) fn after_commit(&mut self, turn: &mut HomeTurn<'_>) {
        if turn.memory.is_backed_by_redis() {
            self.store_unflushed(turn);
            self.continue_scan(turn);
        }
        self.count_evicted(turn.memory);
        self.admit_batches(turn);
        self.tend_eviction(turn, false);
    }

    /// Continues the transaction that a proposal belongs to, if it is still under way.
    fn take_result(&mut self, turn: &mut HomeTurn<'_>, proposal: &Proposal, committed: Committed) {
        let key = proposal.key.as_str();
        let Some(entry) = self.directory.get_mut(key) else { return };
        let Some(transaction) = &mut entry.transaction else { return };
        if transaction.id != proposal.transaction {
            return;
        }
        match Verdict::of(key, transaction, committed) {
            Verdict::Done(result) => {
                if let Phase::Commit { done, .. } = &mut transaction.phase {
                    *done = Some(result);
                }
                let left_redis = matches!(transaction.request.kind, RequestKind::Expire { left_redis: true, .. });
                match result {
                    Done::Wrote { owns: true, .. } => self.tell_former_owner(turn, key),
                    Done::Removed => self.removed(turn, key, left_redis),
                    Done::Wrote { owns: false, .. } | Done::Dropped => {}
                }
                self.finish(turn, key);
            }
            Verdict::WrittenBack => self.written_back(turn, key),
            Verdict::Overwritten(write) => {
                if let Some(request) = entry.abort() {
                    answer_write(turn, key, &request, write, false);
                }
            }
            Verdict::Refused { error, stored } => {
                if let Some(request) = entry.abort() {
                    self.send_refusal(turn, key, &request, error, stored);
                }
            }
            Verdict::Void => {
                mark(Rare::CommandVoid);
                if let Some(request) = entry.abort() {
                    entry.waiting.push_front(request);
                }
            }
        }
        self.advance(turn, key);
    }

    /// A proposal did not get into the log. Its node asks again if it still wants an answer.
    pub fn rejected(&mut self, turn: &mut HomeTurn<'_>, proposal: &Proposal) {
        if self.finish_standalone(turn, &proposal.command) {
            return;
        }
        let Some(entry) = self.directory.get_mut(&proposal.key) else { return };
        let is_current = entry.transaction.as_ref().is_some_and(|transaction| transaction.id == proposal.transaction);
        if !is_current {
            return;
        }
        let Some(request) = entry.abort() else { return };
        match request.kind {
            // The next tick tries again.
            RequestKind::Hold(_) => entry.waiting.push_front(request),
            // The next request would begin the same removal at once.
            RequestKind::Expire { .. } if !entry.waiting.is_empty() => {}
            _ => self.advance(turn, &proposal.key),
        }
    }

    /// Finishes a command that belongs to no transaction. Returns false if it belongs to one.
    fn finish_standalone(&mut self, turn: &mut HomeTurn<'_>, command: &Command) -> bool {
        match command {
            Command::Join { node, .. } => self.leases.finish_join(*node),
            Command::Release { node, .. } => self.leases.finish_release(*node),
            Command::Leave { node, .. } => self.leases.finish_leave(*node),
            Command::UseRedis => self.stage_change_ended(turn, RedisStage::AllKeys),
            Command::ChangeRedisStage { to, .. } => self.stage_change_ended(turn, *to),
            Command::Flushed(flushed) => self.flushed(&flushed.key),
            Command::Own(_)
            | Command::WriteBack(_)
            | Command::Remove(_)
            | Command::DropReminder(_)
            | Command::Import(_) => return false,
        }
        true
    }

    /// Ends the transaction once its command is applied and no copy is left, and answers a write. Proposes a write that
    /// waited for the copies.
    pub(super) fn finish(&mut self, turn: &mut HomeTurn<'_>, key: &str) {
        let Some(entry) = self.directory.get_mut(key) else { return };
        let Some(transaction) = entry.transaction.as_deref_mut() else { return };
        let Phase::Commit { ending, copies, done, held } = &mut transaction.phase else { return };
        let copies_are_gone = copies.is_empty();

        // A write with steps has waited for the copies, and may enter the log.
        if copies_are_gone && let Some(write) = held.take() {
            let (own, acked_below) = *write;
            return turn.propose_write(transaction.id, own, acked_below);
        }

        // A hold has no command of its own. Its transaction lasts until the batch ends.
        if let RequestKind::Hold(batch) = transaction.request.kind
            && copies_are_gone
            && ending.is_none()
        {
            transaction.phase = Phase::Held;
            return self.key_is_held(turn, batch);
        }

        let Some(done) = *done else { return };
        if !copies_are_gone && !bugs::has(Bug::WriteBeforeCopiesAreGone) {
            return;
        }
        let Some(transaction) = entry.transaction.take() else { return };
        entry.copied = None;
        entry.modified = None;
        if let Done::Wrote { write, owns } = done {
            // A write-through begins no ownership, and one that began may have ended while the copies were dropped.
            let still_owns = owns && turn.memory.owner(key).is_some_and(|owner| owner.epoch == write.epoch);
            let keeps_line = owns && self.grant_line(turn, key, &transaction.request, write.epoch);
            if !keeps_line {
                answer_write(turn, key, &transaction.request, write, still_owns);
            }
        }
        self.end_fill_lease(turn, key);
        self.advance(turn, key);
    }

    /// Repeats the snoops that were not answered in time, and no longer waits for nodes whose lease has expired.
    pub(super) fn repeat(&mut self, turn: &mut HomeTurn<'_>, key: &str) {
        let now_us = turn.now_us();
        let Some(entry) = self.directory.get_mut(key) else { return };
        let Some(transaction) = &mut entry.transaction else { return };
        let id = transaction.id;
        let overdue = now_us >= transaction.sent_us + self.config.retry_us;
        if overdue {
            transaction.sent_us = now_us;
        }
        match &mut transaction.phase {
            Phase::Owner(owner) => {
                let owner = *owner;
                if !self.leases.is_present(&owner, now_us) {
                    if let Some(transaction) = entry.transaction.take() {
                        self.owner_away(turn, key, transaction.request, owner);
                    }
                    return;
                }
                if overdue {
                    self.send_owner_snoop(turn, key, id, &owner);
                }
            }
            Phase::Holder(holder, copy) => {
                if !self.leases.may_serve(*holder, copy.lease, now_us) {
                    self.holder_yielded(key);
                } else if overdue {
                    turn.send(*holder, ToNode::SnoopRd { transaction: id, key: key.to_owned(), owner: None });
                }
            }
            Phase::Commit { copies, .. } => {
                let before = copies.len();
                copies.retain(|node, copy| self.leases.may_serve(*node, copy.lease, now_us));
                if copies.len() < before {
                    mark(Rare::SharerCountedOut);
                }
                if overdue {
                    for node in copies.keys() {
                        turn.send(*node, ToNode::SnoopInv { transaction: id, key: key.to_owned(), owner: None });
                    }
                }
                self.finish(turn, key);
            }
            Phase::Redis { .. } | Phase::Refusal(_) | Phase::Held => {}
        }
    }
}

/// Whether main memory has only a reminder of this version of the key.
fn is_reminder(memory: &Memory, key: &str, version: Version) -> bool {
    !memory.is_authoritative(key) && memory.version(key) == version
}

/// Tells a node that its write is done, and whether the node owns the key with it.
fn answer_write(turn: &mut HomeTurn<'_>, key: &str, request: &BusRequest, done: WriteDone, owns: bool) {
    let WriteDone { epoch, sum, steps } = done;
    let RequestKind::Write { write, .. } = request.kind else { return };
    let key = key.to_owned();
    turn.send(request.node, ToNode::Owned { write, key, tag: request.tag, epoch, owns, sum, steps });
}

//! Writes, and whatever else ends copies: the command is on its way into the log while the copies are being dropped.
//!
//! The home evaluates a write in its key's transaction, so nothing else changes the key until it is through. A write
//! that is not allowed is refused at once, unless it was sent before; then only the log can say whether it was done.
//!
//! # Invariants
//! - A write's condition is checked against the newest value there is: the log's, or that of Redis if the log has none.
//! - A transaction ends when no node may serve a copy any more and its command is applied, whichever comes later.
//! - A write with steps enters the log only after the copies are gone. Its steps show at once, so the next holder of a
//!   lock that it releases would otherwise read the old value.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_primitives::ledger::Table;
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::{OnlyIf, Version};
use trine_protocol::{Error, ErrorCode};

use super::directory::{BusRequest, EndingOwnership, Phase, RequestKind};
use super::evict::Fits;
use super::redis::takes_lock_unasked;
use super::{Home, HomeTurn, fill_leases};
use crate::memory::{Command, Own, RedisStage, Remove};
use crate::message::{FillAnswer, ToNode};
use crate::mutation::{Expires, Mutation, MutationKind, NewValue};

/// The error for a write that the log has recorded as refused. The key's state at that time is no longer known, so the
/// reason is derived from the kind of write.
pub(super) fn was_refused(key: &str, mutation: &Mutation) -> Error {
    const NO_SPACE: (ErrorCode, &str) = (ErrorCode::TooLarge, "main memory had no space for the value");
    if mutation.fill > 0 {
        return fill_leases::is_over(key);
    }
    let (code, what) = match mutation.kind {
        _ if !mutation.depends_on_value() => NO_SPACE,
        MutationKind::Add(_) if mutation.only_if == OnlyIf::Present => {
            (ErrorCode::ConditionFailed, "it was missing or not a number")
        }
        MutationKind::Add(_) | MutationKind::AddExpiring { .. } => {
            (ErrorCode::NotANumber, "the value was not a number")
        }
        MutationKind::PutKeepingTtl { .. } if mutation.only_if == OnlyIf::Anything => NO_SPACE,
        MutationKind::Put { .. }
        | MutationKind::PutEphemeral { .. }
        | MutationKind::PutKeepingTtl { .. }
        | MutationKind::Delete
        | MutationKind::SetTtl(_) => (ErrorCode::ConditionFailed, "the write's condition did not hold"),
    };
    Error::new(code, format!("key '{key}': {what} when it was first checked, and that answer was lost"))
}

impl Home {
    /// Starts a write of a key that has no owner, so main memory has the newest value.
    pub(super) fn write(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        let RequestKind::Write { mutation, .. } = &request.kind else { return };
        if mutation.keeps_line && self.repeat_grant(turn, key, &request) {
            return;
        }
        match self.evaluate(turn, key, mutation) {
            Ok(new) => self.invalidate_and_own(turn, key, request, new, None),
            Err(error) => self.refuse_write(turn, key, request, error),
        }
    }

    /// Checks a write against the key's fill lease and its newest value, and returns what the write would store.
    fn evaluate(&self, turn: &HomeTurn<'_>, key: &str, mutation: &Mutation) -> Result<NewValue, Error> {
        self.check_fill_lease(turn.leader, key, mutation.fill)?;
        let newest = self.newest(turn.memory, key);
        let new = mutation.apply_to(key, &newest)?;
        // The entry for a new time to live needs the value only if that comes from Redis.
        if let MutationKind::SetTtl(ttl_ms) = mutation.kind
            && turn.memory.is_authoritative(key)
        {
            let expires = Expires::SetTtl(ttl_ms);
            return Ok(NewValue { value: None, content_type: String::new(), expires, sum: None });
        }
        Ok(new)
    }

    /// Refuses a write that is not allowed now. If it may have been done already, the log is asked.
    pub(super) fn refuse_write(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest, error: Error) {
        let RequestKind::Write { write, acked_below, again, .. } = request.kind else { return };
        if !again {
            return self.refuse(turn, key, &request, error);
        }
        mark(Rare::RefusalAsksTheLog);
        let Some(incarnation) = self.leases.get(request.node).map(|lease| lease.incarnation) else { return };
        let refusal = Own::refusal(key.to_owned(), request.node, incarnation, write);
        let transaction = self.begin(turn, key, request, Phase::Refusal(error));
        turn.propose_write(transaction, refusal, acked_below);
    }

    /// Tells a node that its request was not done. From then on no late duplicate is executed either.
    pub(super) fn refuse(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: &BusRequest, error: Error) {
        self.send_refusal(turn, key, request, error, false);
    }

    /// Sends a refusal to the request's node. `stored` means that the error is the result that the log has for the
    /// request.
    pub(super) fn send_refusal(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        request: &BusRequest,
        error: Error,
        stored: bool,
    ) {
        let number = request.number;
        let key = key.to_owned();
        let message = match &request.kind {
            RequestKind::Read => ToNode::ReadFailed { request: number, key, error },
            RequestKind::Write { write, mutation, .. } => {
                let stored = stored && mutation.steps.is_some();
                ToNode::WriteFailed { request: number, write: *write, key, error, stored }
            }
            RequestKind::FillLease { .. } => {
                let answer = FillAnswer::Refused(error);
                return turn.send(request.node, ToNode::FillAnswered { request: number, key, answer });
            }
            // A write-back is repeated until it is done.
            RequestKind::WriteBack { .. }
            | RequestKind::Expire { .. }
            | RequestKind::Refresh
            | RequestKind::Import
            | RequestKind::Recall
            | RequestKind::Hold(_) => {
                return;
            }
        };
        self.leases.note_refused(request);
        turn.send(request.node, message);
    }

    /// Removes an expired value. The copies go while the removal is on its way into the log.
    pub(super) fn remove(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest, version: Version) {
        if turn.memory.version(key) != version {
            return;
        }
        // Redis may have a newer or a prolonged value by now, which a deletion in the log would hide.
        let is_reminder = !turn.memory.is_authoritative(key) && turn.memory.redis_stage() != RedisStage::AllKeys;
        let command = if is_reminder { Command::DropReminder } else { Command::Remove };
        let transaction = self.invalidate(turn, key, request, None);
        turn.propose(key, transaction, command(Remove { key: key.to_owned(), version }));
    }

    /// Does a write. The copies go while the ownership is on its way into the log.
    pub(super) fn invalidate_and_own(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        request: BusRequest,
        new: NewValue,
        ending: Option<EndingOwnership>,
    ) {
        let RequestKind::Write { write, acked_below, mutation, .. } = &request.kind else { return };
        let payer = &mutation.payer;
        let new_size = if new.value.is_some() { key.len() + new.bytes() } else { 0 };
        let growth = turn.memory.growth(key, new_size, payer);
        let is_evictable = turn.memory.evictable().has_prefix_of(key);
        let fits = self.ask_for_space(turn, payer, growth.more, is_evictable);
        if fits == Fits::AfterEviction {
            // The write gets no answer, so its node sends it again. Meanwhile eviction frees the space.
            return;
        }
        // The home does not see an owner's local writes. So in the last fifth of a payer's quota, writes go through to
        // main memory and leave no owner.
        let used = turn.memory.ledger.of(Table::CacheBytes, payer.identity());
        let used_after = used + growth.more as u64;
        let waits_for_redis = turn.memory.is_backed_by_redis() && !new.is_coordination(key);
        let is_nearly_full = match turn.memory.check_room(payer, growth, self.bytes_max_for(waits_for_redis)) {
            Ok(fill) => payer.is_limited_in(Table::CacheBytes) && used_after > payer.quota(used, fill) / 5 * 4,
            // Main memory is above its bound, but eviction has freed space for this write.
            Err(_) if fits == Fits::Now && !waits_for_redis => true,
            Err(error) if error.code == ErrorCode::Overloaded => return self.refuse(turn, key, &request, error),
            Err(error) => return self.refuse_write(turn, key, request, error),
        };
        let Some(incarnation) = self.leases.get(request.node).map(|lease| lease.incarnation) else { return };
        turn.note_write(key, &mutation.kind);
        let acked_below = *acked_below;
        let own = Own {
            key: key.to_owned(),
            node: request.node,
            incarnation,
            write: *write,
            value: if bugs::has(Bug::OwnershipWithoutValue) { turn.memory.stored(key).value } else { new.value },
            replaces: ending.map(|ending| ending.owner.epoch),
            content_type: new.content_type,
            expires: new.expires,
            through: mutation.is_write_through() || is_nearly_full,
            sum: new.sum,
            refused: false,
            if_token: mutation.if_token.clone(),
            steps: mutation.steps.clone(),
            count: mutation.combined.earlier,
            stays_evictable: mutation.keeps_ttl(),
            spares_redis: takes_lock_unasked(turn, key, mutation),
            payer: mutation.payer.clone(),
        };
        let transaction = self.invalidate(turn, key, request, ending);
        let waits_for_copies = own.steps.is_some() && !bugs::has(Bug::StepsBeforeCopiesAreGone);
        if waits_for_copies
            && let Some(Phase::Commit { copies, held, .. }) = self.directory.phase_mut(key)
            && !copies.is_empty()
        {
            // `finish` proposes it when the last copy is gone.
            *held = Some(Box::new((own, acked_below)));
        } else {
            turn.propose_write(transaction, own, acked_below);
        }
    }

    /// Begins a transaction that ends when no copy is left and its command is applied. Returns its number.
    pub(super) fn invalidate(
        &mut self,
        turn: &mut HomeTurn<'_>,
        key: &str,
        request: BusRequest,
        ending: Option<EndingOwnership>,
    ) -> u64 {
        let entry = self.directory.entry(key);
        entry.exclusive = None;
        let mut copies = std::mem::take(&mut entry.sharers);
        // A writer dropped its copy before it asked; one that it was given for a later request must be invalidated.
        // So must the line that an earlier duplicate of the same write may have been granted.
        let has_dropped = match &request.kind {
            RequestKind::Write { mutation, again, .. } => !(*again && mutation.keeps_line),
            _ => false,
        };
        copies.retain(|node, copy| {
            let dropped_by_writer = has_dropped && *node == request.node && copy.request < request.number;
            !dropped_by_writer && self.leases.may_serve(*node, copy.lease, turn.now_us())
        });
        let nodes: Vec<NodeId> = copies.keys().copied().collect();
        let phase = Phase::commit(ending, copies);
        let transaction = self.begin(turn, key, request, phase);
        for node in nodes {
            turn.send(node, ToNode::SnoopInv { transaction, key: key.to_owned(), owner: None });
        }
        transaction
    }
}

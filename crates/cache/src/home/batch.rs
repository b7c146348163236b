//! Writes of many keys in one entry. The home *holds* all keys of a batch, and then proposes it.
//!
//! ```text
//!   take_batch ─▶ waits for space ─▶ a Hold behind the requests of each key ─▶ all are held ─▶ the log ─▶ batch_ended
//!                                     owned: its value goes to main memory
//!                                     shared: its copies go
//! ```
//!
//! # Invariants
//! - No node serves a copy of a held key, and none gets one. So a batch takes effect at the instant of its commit, all
//!   keys at once, and whichever home answers it.
//! - A batch is *admitted* by joining the queues of all its keys in one step. So no two batches wait for each other.
//! - No condition sees an expired value. If one expires while its key is held, the batch lets go of its keys and begins
//!   again. The log cannot always tell: it knows neither an outage that is not counted yet, nor which grants have ended.
//! - No node repeats a `Hold`, so the home never drops one.
//! - A batch for which the home has found space keeps that space: the log does not check again, as for a single write.
//!   The log checks the other batches, write by write.
//!
//! # Caveats
//! - A node that is silent holds up all keys of a batch until its lease has expired, if it has a copy of one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_primitives::ledger::{Identity, Payer};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::cache::{KeyWrite, OnlyIf, WriteKeys};

use super::directory::{BusRequest, Phase, RequestKind, Transaction};
use super::evict::Fits;
use super::{Home, HomeTurn, expiry};
use crate::memory::coordination::is_coordination;
use crate::memory::{Batch, BatchDone, size_of};
use crate::message::WriteId;

/// The batches that have arrived at a home, and have not ended yet.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct PendingBatches {
    /// Those that are not admitted yet, oldest first.
    arrived: VecDeque<(WriteId, Batch, Payer)>,
    admitted: BTreeMap<WriteId, Admitted>,
    /// The space reserved for the admitted batches, by the identity that pays for it.
    reserved: BTreeMap<Identity, Reserved>,
}

/// The most that some admitted batches add to main memory.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Reserved {
    pub(super) bytes: u64,
    /// The part of them that can be evicted afterwards.
    pub(super) evictable_bytes: u64,
}

impl Reserved {
    fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, evictable_bytes: self.evictable_bytes + other.evictable_bytes }
    }
}

impl PendingBatches {
    pub(super) fn rests(&self) -> bool {
        self.arrived.is_empty()
    }

    pub(super) fn reserved(&self) -> Reserved {
        self.reserved.values().copied().fold(Reserved::default(), Reserved::plus)
    }

    pub(super) fn reserved_by(&self, identity: &Identity) -> Reserved {
        self.reserved.get(identity).copied().unwrap_or_default()
    }

    fn set_reserved(&mut self, identity: Identity, reserved: Reserved) {
        if reserved.bytes == 0 {
            self.reserved.remove(&identity);
        } else {
            self.reserved.insert(identity, reserved);
        }
    }
}

/// A batch that holds each of its keys, or waits in the key's queue.
#[derive(Clone, Debug, Hash)]
struct Admitted {
    keys: Vec<Arc<str>>,
    /// How many keys are not held yet.
    missing: usize,
    identity: Identity,
    reserved: Reserved,
    /// None once it is proposed.
    batch: Option<Batch>,
    /// What it needs to begin again, if it has conditions.
    conditional: Option<(Batch, Payer)>,
}

impl Home {
    /// Takes a batch whose keys are distinct. It comes out in [`HomeOut::batches`](super::HomeOut) when the log may have
    /// it. The caller passes each id once until [`Home::batch_ended`].
    pub fn take_batch(&mut self, turn: &mut HomeTurn<'_>, id: WriteId, from: NodeId, payer: Payer, request: WriteKeys) {
        let bytes_max = Some(self.config.memory_bytes_max as u64);
        let batch = Batch { request, writer: from, bytes_max, stale_fills: Vec::new() };
        self.batches.arrived.push_back((id, batch, payer));
        self.admit_batches(turn);
        self.tend_eviction(turn, false);
    }

    /// Admits the batches for which main memory has space, and those for which eviction cannot make any. The others
    /// wait.
    pub(super) fn admit_batches(&mut self, turn: &mut HomeTurn<'_>) {
        if self.batches.arrived.is_empty() || !self.is_serving(turn) {
            return;
        }
        // One identity at its quota holds up no other, and no batch that needs no space.
        let mut waiting: Vec<Payer> = Vec::new();
        for (id, batch, payer) in std::mem::take(&mut self.batches.arrived) {
            let writes = &batch.request.writes;
            if turn.memory.is_backed_by_redis() && !writes.iter().all(is_for_the_log) {
                // Nothing is evicted, so the log checks the space.
                let bytes_max = Some(self.bytes_max_for(true) as u64);
                self.admit(turn, id, Batch { bytes_max, ..batch }, &payer);
                continue;
            }
            let growth = |write: &KeyWrite| turn.memory.growth(write.key(), size_of(write), &payer).more;
            if waiting.contains(&payer) && writes.iter().any(|write| growth(write) > 0) {
                self.batches.arrived.push_back((id, batch, payer));
                continue;
            }
            // The exact growth costs a search for each key, and matters only near the bound.
            let growth_max = writes.iter().map(size_of).sum();
            let has_plenty = self.has_plenty_of_space(turn.memory, &payer, growth_max);
            let more = if has_plenty { growth_max } else { writes.iter().map(growth).sum() };
            let has_evictable_prefix = |write: &KeyWrite| turn.memory.evictable().has_prefix_of(write.key());
            let is_evictable = batch.request.evictable || writes.iter().any(has_evictable_prefix);
            match self.ask_for_space(turn, &payer, more, is_evictable) {
                Fits::Now => self.admit(turn, id, Batch { bytes_max: None, ..batch }, &payer),
                // The batch keeps its bound, so the log refuses the writes that do not fit.
                Fits::Never => self.admit(turn, id, batch, &payer),
                Fits::AfterEviction => {
                    waiting.push(payer.clone());
                    self.batches.arrived.push_back((id, batch, payer));
                }
            }
        }
    }

    /// Reserves space for a batch, and holds each of its keys or queues a hold for it.
    fn admit(&mut self, turn: &mut HomeTurn<'_>, id: WriteId, batch: Batch, payer: &Payer) {
        let keys: Vec<Arc<str>> = batch.request.writes.iter().map(|write| write.key().into()).collect();
        // The whole values count, because those that they replace may be gone by then.
        let mut reserved = Reserved::default();
        for write in &batch.request.writes {
            let bytes = size_of(write) as u64;
            reserved.bytes += bytes;
            if batch.request.evictable || turn.memory.evictable().has_prefix_of(write.key()) {
                reserved.evictable_bytes += bytes;
                turn.note_batch_write(write);
            }
        }
        let identity = payer.identity().clone();
        let sum = self.batches.reserved_by(&identity).plus(reserved);
        self.batches.set_reserved(identity.clone(), sum);
        let has_conditions = batch.request.writes.iter().any(|write| write.only_if() != OnlyIf::Anything);
        let conditional = has_conditions.then(|| (batch.clone(), payer.clone()));
        // One extra key counts as missing until this function ends, so that the loop below cannot propose the batch.
        let admitted =
            Admitted { keys: Vec::new(), missing: keys.len() + 1, identity, reserved, batch: Some(batch), conditional };
        self.batches.admitted.insert(id, admitted);
        let request = BusRequest::of_home(self.node, RequestKind::Hold(id));
        // No message names this transaction, so it takes an id that none has.
        let hold = Arc::new(Transaction { id: u64::MAX, request, phase: Phase::Held, sent_us: turn.now_us() });
        for key in &keys {
            let has_expired = has_conditions && expiry::would_read_expired(turn, key, &hold.request);
            let needs_transaction = has_expired || turn.memory.owner(key).is_some();
            if !needs_transaction && self.directory.try_hold(key, &hold) {
                self.key_is_held(turn, id);
            } else {
                mark(Rare::BatchMeetsLine);
                self.directory.entry(key).waiting.push_back(hold.request.clone());
                self.advance(turn, key);
            }
        }
        self.batches.admitted.get_mut(&id).expect("inserted above").keys = keys;
        self.key_is_held(turn, id);
    }

    /// Begins to hold a key that has no owner, or whose owner is away.
    pub(super) fn hold(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        self.invalidate(turn, key, request, None);
        if bugs::has(Bug::BatchBeforeCopiesAreGone)
            && let Some(Phase::Commit { copies, .. }) = self.directory.phase_mut(key)
        {
            copies.clear();
        }
        self.finish(turn, key);
    }

    /// One more key of a batch is held. Hands the batch out if that was the last one.
    pub(super) fn key_is_held(&mut self, turn: &mut HomeTurn<'_>, id: WriteId) {
        let admitted = self.batches.admitted.get_mut(&id).expect("a batch ends after all its keys are held");
        admitted.missing -= 1;
        if admitted.missing > 0 {
            return;
        }
        let Some(mut batch) = admitted.batch.take() else { return };
        // Fill leases are not replicated, so the entry has to say which of them are over.
        for (index, write) in (0..).zip(&batch.request.writes) {
            if let Some(put) = write.put()
                && self.check_fill_lease(turn.leader, &put.key, put.fill).is_err()
            {
                batch.stale_fills.push(index);
            }
        }
        turn.out.batches.push((id, batch));
    }

    /// Checks a batch at the instant at which it is about to enter the log. If one of its conditions would see an
    /// expired value, the batch begins again and comes out once more later. Returns whether it does.
    pub fn restart_batch_if_expired(&mut self, turn: &mut HomeTurn<'_>, id: WriteId) -> bool {
        let Some(admitted) = self.batches.admitted.get_mut(&id) else { return false };
        let hold = BusRequest::of_home(self.node, RequestKind::Hold(id));
        let sees_expired = |write: &KeyWrite| {
            write.only_if() != OnlyIf::Anything && expiry::would_read_expired(turn, write.key(), &hold)
        };
        let must_restart = |(batch, _): &mut (Batch, Payer)| batch.request.writes.iter().any(sees_expired);
        let Some((batch, payer)) = admitted.conditional.take_if(must_restart) else { return false };
        self.batch_ended(turn, id, None);
        self.take_batch(turn, id, batch.writer, payer, batch.request);
        true
    }

    /// The log has applied a batch with this result; None if it wrote nothing, or did not get into the log.
    pub fn batch_ended(&mut self, turn: &mut HomeTurn<'_>, id: WriteId, done: Option<&BatchDone>) {
        let Some(admitted) = self.batches.admitted.remove(&id) else { return };
        let mut left = self.batches.reserved_by(&admitted.identity);
        left.bytes -= admitted.reserved.bytes;
        left.evictable_bytes -= admitted.reserved.evictable_bytes;
        self.batches.set_reserved(admitted.identity, left);
        for (index, key) in admitted.keys.iter().enumerate() {
            // A key that was only held has no waiting request and no fill lease.
            let was_only_held = self.directory.release(key);
            if was_only_held {
                continue;
            }
            if let Some(entry) = self.directory.get_mut(key) {
                entry.transaction = None;
                entry.copied = None;
            }
            if done.is_some_and(|done| done.has_written(index)) {
                self.end_fill_lease(turn, key);
            }
            self.advance(turn, key);
        }
        self.after_commit(turn);
    }
}

/// Whether a write adds no value that has to wait for Redis.
fn is_for_the_log(write: &KeyWrite) -> bool {
    write.put().is_none_or(|put| is_coordination(&put.key, put.content_type.as_bytes(), 0))
}
